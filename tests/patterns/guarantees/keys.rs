//! Keys whose methods panic or call back, for the kinds whose key type the user chooses.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use super::kinds::{Kind, Subject};
use super::{SECOND, for_all_but};
use crate::support::channel::channel;
use crate::support::keys::planned_panic;
use crate::support::threads::spawn;
use crate::support::{RECLAIMED, TERM};

const FIXED_KEYS: [Kind; 2] = [Kind::Leadership, Kind::Shard];

fn survive<T>(step: impl FnOnce() -> T) -> Option<T> {
    match catch_unwind(AssertUnwindSafe(step)) {
        Err(panic) if panic.downcast_ref() != Some(&"planned") => std::panic::resume_unwind(panic),
        result => result.ok(),
    }
}

/// Takes a resource through a hand-over, an expiry and a revocation. A step that panics is left out.
fn life(it: &Subject, closes: bool) {
    let mut workers = Vec::from_iter(["ann", "bob", "cy", "di"].map(|name| Some(it.start(name))));
    let mut leases = Vec::new();
    for step in 0..5 {
        for worker in &mut workers {
            let Some((request, _)) = worker else { continue };
            let polled = survive(|| request.poll());
            if !matches!(polled, Some(None)) {
                leases.extend(polled.flatten().flatten());
                survive(|| *worker = None);
            }
        }
        let valid = leases.iter().filter(|it| survive(|| it.check()) == Some(Ok(()))).count();
        // Two readers are neighbours once the writer between them has panicked.
        assert!(valid <= if matches!(it.kind, Kind::Shared | Kind::RwLock) { 2 } else { 1 });
        match step {
            0 if closes => _ = (survive(|| it.base.close_table()), survive(|| drop(leases.pop()))),
            0 => _ = survive(|| drop(leases.pop())),
            1 => _ = survive(|| it.jump(RECLAIMED + SECOND)),
            2 => _ = (survive(|| drop((it.revoke)(SECOND))), survive(|| it.jump(TERM * 2))),
            _ => {}
        }
    }
    workers.into_iter().for_each(|worker| _ = survive(|| drop(worker)));
    leases.into_iter().for_each(|lease| _ = survive(|| drop(lease)));
}

#[test]
fn a_panic_in_any_call_of_a_key_propagates_and_leaves_the_resource_usable() {
    for_all_but(&FIXED_KEYS, &|kind| {
        for (closes, is_watched) in [(false, false), (true, false), (false, true)] {
            for fatal in 0.. {
                let (it, calls) = (Subject::new(kind), Arc::new(AtomicUsize::new(0)));
                let (counted, _reports) = (calls.clone(), is_watched.then(|| it.base.watch()));
                it.census.plan(move |_, _| {
                    if counted.fetch_add(1, SeqCst) == fatal {
                        planned_panic();
                    }
                });
                life(&it, closes);
                it.census.unplan();
                // A lease that was granted during the panic has no guard, and expires.
                (0..3).for_each(|_| it.jump(TERM * 2));
                let next = it.start("ed").0.poll();
                assert!(closes || matches!(next, Some(Some(_))), "after a panic in call {fatal}");
                if calls.load(SeqCst) <= fatal {
                    assert!(fatal > 0, "the key was never called");
                    break;
                }
            }
        }
    });
}

#[test]
fn a_key_may_call_the_reports() {
    for_all_but(&FIXED_KEYS, &|kind| {
        let (done, finished) = channel();
        // On a thread, so that a deadlock fails the test instead of hanging it.
        spawn(move || {
            for is_watched in [false, true] {
                let it = Subject::new(kind);
                let _reports = is_watched.then(|| it.base.watch());
                let (observe, is_inside) = (it.observe.clone(), AtomicBool::new(false));
                it.census.plan(move |_, _| {
                    if !is_inside.swap(true, SeqCst) {
                        observe();
                        is_inside.store(false, SeqCst);
                    }
                });
                life(&it, false);
                it.census.unplan();
            }
            done.send(()).unwrap();
        });
        finished.recv_timeout(SECOND * 20).unwrap();
    });
}

/// The hook stands for another thread that closes the leases at that moment.
#[test]
fn a_grant_that_races_with_close_fails_or_is_valid() {
    for_all_but(&[FIXED_KEYS, Kind::LOCKS].concat(), &|kind| {
        for moment in 0..12 {
            let (it, calls) = (Subject::new(kind), AtomicUsize::new(0));
            let close = it.close.clone();
            it.census.plan(move |_, _| {
                if calls.fetch_add(1, SeqCst) == moment {
                    close();
                }
            });
            let lease = it.start("ann").0.poll().flatten();
            it.census.unplan();
            assert_eq!(lease.map_or(Ok(()), |lease| lease.check()), Ok(()), "in call {moment}");
        }
    });
}
