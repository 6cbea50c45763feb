//! Members and workers on real threads, with real time.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use leasehold::shards::{Member, Shards};

use crate::support::threads::spawn_in;

const SHARDS: usize = 12;
/// How often each member joins, at least, and how many steps each shard is worked on.
const LIVES: u64 = 12;
const STEPS: u64 = 50;

#[derive(Default)]
struct Records {
    /// By shard: how many workers it has, and how many steps they have made.
    inside: [AtomicU64; SHARDS],
    steps: [AtomicU64; SHARDS],
    lives: AtomicU64,
    is_over: AtomicBool,
}

impl Records {
    fn is_complete(&self) -> bool {
        let is_worked_on = |steps: &AtomicU64| steps.load(Relaxed) >= STEPS;
        self.lives.load(Relaxed) >= 3 * LIVES && self.steps.iter().all(is_worked_on)
    }

    /// Has each shard worked on by a thread of its own, for one life of a member.
    fn live<'scope>(&'scope self, mut member: Member, scope: &'scope thread::Scope<'scope, '_>) {
        while let Ok(mut shard) = member.recv_timeout(Duration::from_millis(7)) {
            spawn_in(scope, move || {
                let at = *shard.key() as usize;
                assert_eq!(self.inside[at].fetch_add(1, Relaxed), 0, "shard {at} has two workers");
                while shard.renew().is_ok() {
                    self.steps[at].fetch_add(1, Relaxed);
                    thread::sleep(Duration::from_micros(200));
                }
                self.inside[at].fetch_sub(1, Relaxed);
            });
        }
        self.lives.fetch_add(1, Relaxed);
    }
}

/// Members join and leave all the time. No shard ever has two workers, and each shard is worked on.
#[test]
fn shards_have_one_worker_at_a_time_while_members_come_and_go() {
    let shards = Shards::new(SHARDS as u64);
    let records = Records::default();
    thread::scope(|scope| {
        for number in 0..3 {
            let (shards, records) = (&shards, &records);
            spawn_in(scope, move || {
                while !records.is_over.load(Relaxed) {
                    let member = shards.member(format!("node {number}"), Duration::from_secs(60));
                    records.live(member, scope);
                }
            });
        }
        while !records.is_complete() {
            thread::sleep(Duration::from_millis(1));
        }
        records.is_over.store(true, Relaxed);
        shards.close().wait();
    });
}
