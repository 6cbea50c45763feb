//! A call finds an integer's page, and stalls until that page is a draft with a copy of the lease.
//!
//! The draft may be thrown away, so the call must not change that copy (invariant P7).

use std::cell::Cell;
use std::rc::Rc;

use leasehold::clock::ManualClock;
use leasehold::table::LeaseTable;
use leasehold::{Token, stall_after_loads};
use loom::sync::mpsc::channel;
use loom::thread;

use super::stalling::{cancel_stall, results_of};
use super::waiters::pass_term;
use crate::support::{Identity, TERM, Table, holder};

/// A call has found its page within this many loads.
const LOADS_MAX: usize = 3;

/// Runs a call on the lease of key 1, and checks its effect.
type Call = fn(&Table, &ManualClock, Token);

/// Stalls the call while its page is replaced. A second replacement then stalls until the call has ended.
///
/// Returns `None` if that replacement has fewer loads, and otherwise whether it has reused the call's page.
fn stall_both(call: Call, call_loads: usize, replacer_loads: usize) -> Option<bool> {
    let clock = ManualClock::new();
    let builder = LeaseTable::builder().shards(1).hasher(Identity).clock(clock.clone());
    let table: Table = builder.retention(10 * TERM).sweep_by_hand().build().unwrap();
    let token = table.try_acquire(&1, holder(1), TERM).unwrap().into_grant().token();
    let first = table.place_of(&1).page;

    // The message says whether the replacer has stalled, or has ended before that.
    let (report, reports) = channel();
    let (resume, is_resumed) = channel();
    let other = table.clone();
    let replace = move || {
        other.replace_beside(&1);
        other.refill_spare_pages();
        let unsent = Rc::new(Cell::new(Some(report)));
        let report = unsent.clone();
        let wait = move || {
            report.take().unwrap().send(true).unwrap();
            is_resumed.recv().unwrap();
        };
        stall_after_loads(replacer_loads, Box::new(wait));
        other.replace_beside(&1);
        cancel_stall();
        if let Some(report) = unsent.take() {
            report.send(false).unwrap();
        }
    };
    let started = Rc::new(Cell::new(None));
    let result = started.clone();
    let start = move || result.set(Some((thread::spawn(replace), reports.recv().unwrap())));
    stall_after_loads(call_loads, Box::new(start));
    call(&table, &clock, token);

    let (replacer, has_stalled) = started.take().expect("the call has stalled");
    if has_stalled {
        resume.send(()).unwrap();
    }
    replacer.join().unwrap();
    has_stalled.then(|| table.place_of(&1).page == first)
}

fn in_a_draft(call: Call) {
    let mut was_reused = false;
    for call_loads in 0..LOADS_MAX {
        for replacer_loads in 0.. {
            let results = results_of(move || stall_both(call, call_loads, replacer_loads));
            if results.is_empty() {
                break;
            }
            was_reused |= results.contains(&true);
        }
    }
    assert!(was_reused, "the call's page was never a draft");
}

#[test]
fn takeover_in_a_draft() {
    in_a_draft(|table, clock, _| {
        pass_term(clock);
        let token = table.try_acquire(&1, holder(2), TERM).unwrap().into_grant().token();
        assert_eq!(table.inspect(&1).map(|info| info.token), Some(token));
    });
}

#[test]
fn renewal_by_key_in_a_draft() {
    in_a_draft(|table, _, token| {
        table.renew_by_key(&1, token, 2 * TERM).unwrap();
        assert_eq!(table.inspect(&1).unwrap().remaining, 2 * TERM);
    });
}

#[test]
fn release_by_key_in_a_draft() {
    in_a_draft(|table, _, token| {
        table.release_by_key(&1, token).unwrap();
        assert_eq!(table.inspect(&1), None);
    });
}
