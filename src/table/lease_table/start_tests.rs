//! A table that starts near any boundary of its words behaves like one that starts an hour after zero.
//!
//! Tokens and evictions depend on the layout, so the tables that are compared get the same seed and first incarnations.

use std::time::Duration;

use fastrand::Rng;
use foldhash::fast::FixedState;

use crate::clock::ManualClock;
use crate::id::HolderId;
use crate::sync::std_arc::Arc;
use crate::table::Revoke;
use crate::table::lease::LeaseGuard;
use crate::table::lease_table::LeaseTable;
use crate::table::store::slot::SLOTS;

fn holder(number: u64) -> HolderId {
    HolderId::new(number).unwrap()
}

/// Returns the results of a few hundred random operations, as text.
fn trace(start: u64, seed: u64) -> Vec<String> {
    let clock = ManualClock::starting_at(start);
    let builder = LeaseTable::builder().shards(2).hasher(FixedState::default());
    let mut table = builder.clock(clock.clone()).build().unwrap();
    let engine = Arc::get_mut(&mut table.engine).unwrap();
    engine.hasher.seed = seed;
    engine.count_incarnations_after(0);
    let mut rng = Rng::with_seed(seed);
    let mut grants = Vec::new();
    let mut trace = Vec::new();
    for step in 0..300 {
        let magnitude = rng.u64(..42);
        let term = Duration::from_micros(rng.u64(..1 << magnitude));
        let key = rng.u64(..3 * SLOTS as u64);
        let outcome = match rng.u64(..8) {
            0 => {
                clock.advance(term / 4);
                format!("{:?}", table.len())
            }
            1 => {
                for key in (1000 * (step + 1)..).take(SLOTS / 2) {
                    drop(table.try_acquire(&key, holder(9999), Duration::from_secs(10)).unwrap());
                }
                format!("{:?}", table.resource_count())
            }
            2 => format!("{:?}", table.revoke(&key, Revoke::After(term / 2))),
            3 => format!("{:?}", table.inspect(&key)),
            4 | 5 if !grants.is_empty() => {
                let grant = grants[rng.usize(..grants.len())];
                format!("{:?} {:?}", table.renew(grant, term), table.check(grant))
            }
            _ => {
                let outcome = table.try_acquire(&key, holder(1 + rng.u64(..3)), term);
                let text = format!("{outcome:?}");
                grants.extend(outcome.map(LeaseGuard::into_grant));
                text
            }
        };
        trace.push(outcome);
    }
    trace
}

#[test]
fn inv_24_every_start_behaves_like_the_first_hour() {
    let near = |tick: u64| [tick.wrapping_sub(1), tick, tick + 1];
    let mut starts = vec![0, 1, 2, 3, 4, 5];
    // Near retentions, steps of a page's top, terms, the range of a word and its multiples, and the end of the clock.
    for tick in [10_000_000, 1 << 20, 1 << 21, 1 << 22, 1 << 39, 1 << 40, 1 << 41, 1 << 42, 1 << 43]
    {
        starts.extend(near(tick));
    }
    starts.extend([3, 5, 1000, (1 << 21) - 1].into_iter().flat_map(|n| near(n << 42)));
    starts.extend(near(1 << 62));
    starts.extend([(1 << 63) - 1, (1 << 63) - (1 << 42), (1 << 63) - (1 << 41) + 1]);
    for seed in 0..3 {
        let expected = trace(ManualClock::START, seed);
        for &start in &starts {
            let actual = trace(start, seed);
            let differs = expected.iter().zip(&actual).position(|(a, b)| a != b);
            if let Some(step) = differs {
                panic!(
                    "seed {seed}, start {start}, step {step}: {} instead of {}",
                    actual[step], expected[step]
                );
            }
        }
    }
}
