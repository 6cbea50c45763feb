//! A grant and a release of a key that never returns, against locked maps that remove a released key.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::hint::black_box;

use crossbeam_utils::CachePadded;
use foldhash::fast::RandomState;
use leasehold::clock::{Clock, QuantaClock};
use leasehold::table::{HolderId, LeaseTable};
use parking_lot::Mutex;

use crate::heaps::SHARDS;
use crate::leases::{TERM, holder};
use crate::measure::{Pace, Side, compare};
use crate::report::Report;
use crate::threads::together;

struct Shard {
    /// The holder, the token and the deadline of each lease.
    leases: HashMap<u64, (HolderId, u64, u64), RandomState>,
    tokens: u64,
}

pub(crate) fn one_off_keys(report: &mut Report, pace: Pace) {
    for threads in [1, 2] {
        let name = format!("one_off_u64_t{threads}/maps");
        if !report.wants(&name) {
            continue;
        }
        let table = LeaseTable::<u64>::new();
        let me = holder(0);
        let ours = |key| drop(black_box(table.try_acquire(&key, me, TERM).unwrap()));
        let sides = vec![side("ours", threads, ours), side("maps", threads, maps(me))];
        report.times(&name, compare(sides, pace)[0].1);
    }
}

/// Returns the peer's request.
fn maps(holder: HolderId) -> impl Fn(u64) + Sync {
    let shard = |_| CachePadded::new(Mutex::new(Shard { leases: HashMap::default(), tokens: 0 }));
    let shards = Vec::from_iter((0..SHARDS).map(shard));
    let hasher = RandomState::default();
    let clock = QuantaClock::new();
    let term = clock.rate().ticks_floor(TERM);
    move |key| {
        let shard = &shards[(hasher.hash_one(key) >> 32) as usize % SHARDS];
        let deadline = clock.now() + term;
        let mut locked = shard.lock();
        locked.tokens += 1;
        let lease = (holder, locked.tokens, deadline);
        assert!(locked.leases.insert(key, lease).is_none());
        drop(locked);
        assert_eq!(shard.lock().leases.remove(&key), Some(black_box(lease)));
    }
}

fn side<'a>(name: &'static str, threads: usize, request: impl Fn(u64) + Sync + 'a) -> Side<'a> {
    Side::new(name, move |round| {
        let request = &request;
        together(threads, round.operations, |_| {
            let mut rng = fastrand::Rng::new();
            move || request(rng.u64(..))
        })
    })
}
