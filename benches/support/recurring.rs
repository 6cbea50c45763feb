//! The operations of a lease table on recurring keys, for the table and its peers alike.

use std::borrow::Borrow;
use std::hint::black_box;
use std::mem;
use std::ops::Range;
use std::time::Duration;

use leasehold::Key;
use leasehold::table::HolderId;

use crate::leases::{Guard, Keys, Leases, TERM, holder};
use crate::threads::together;
use crate::workload::BenchKey;

/// A term of a tick or two, which has expired when its key's turn comes again.
const SHORT_TERM: Duration = Duration::from_micros(2);

#[derive(Clone, Copy)]
pub enum Operation {
    /// Grants and releases a random key. The threads share the keys.
    GrantRelease,
    /// The same, with a release by key and token.
    GrantReleaseByKey,
    /// The same, with a guard that one function returns and another takes by value.
    GrantReleasePassed,
    /// Renews a random lease of this thread, through the result of its grant.
    Renew,
    /// Renews a random lease of this thread, by its key and token.
    RenewByKey,
    /// Requests a random key that another holder has. The threads share the keys.
    Reject,
    /// Grants a key whose lease has expired. Each thread takes its own keys in turn.
    Takeover,
}

impl Operation {
    pub const ALL: [Self; 7] = [
        Self::GrantRelease,
        Self::GrantReleaseByKey,
        Self::GrantReleasePassed,
        Self::Renew,
        Self::RenewByKey,
        Self::Reject,
        Self::Takeover,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::GrantRelease => "grant_release",
            Self::GrantReleaseByKey => "grant_release_by_key",
            Self::GrantReleasePassed => "grant_release_passed",
            Self::Renew => "renew",
            Self::RenewByKey => "renew_by_key",
            Self::Reject => "reject",
            Self::Takeover => "takeover",
        }
    }
}

/// One timed run of an operation.
pub struct Batch<'k, K> {
    /// The result of [`BenchKey::first`].
    pub keys: &'k [K],
    pub threads: usize,
    pub seed: u64,
    /// The number of operations of each thread.
    pub operations: u64,
}

impl<K: BenchKey> Batch<'_, K> {
    /// Returns the wall time of the batch. All keys are free before and after it.
    pub fn time<L: Leases<K>>(&self, leases: &L, operation: Operation) -> Duration {
        match operation {
            Operation::GrantRelease => self.grants(leases),
            Operation::GrantReleaseByKey => self.grants_by_key(leases),
            Operation::GrantReleasePassed => self.passed_guards(leases),
            Operation::Renew => self.while_held(leases, |held| self.renewals(leases, held)),
            Operation::RenewByKey => {
                self.while_held(leases, |held| self.renewals_by_key(leases, held))
            }
            Operation::Reject => self.while_held(leases, |_| self.rejections(leases)),
            Operation::Takeover => self.takeovers(leases),
        }
    }

    fn grants<L: Leases<K>>(&self, leases: &L) -> Duration {
        together(self.threads, self.operations, |thread| {
            let mut random = Keys::new(0..self.keys.len(), self.seed, thread);
            let holder = holder(thread);
            move || {
                let key = K::pick(self.keys, random.draw_index());
                // If threads draw the same key, one is rejected. This counts as an operation on every side.
                let granted = leases.grant_and_release(key.borrow(), holder);
                assert!(granted || self.threads > 1, "{}: rejected a free key", L::NAME);
            }
        })
    }

    fn grants_by_key<L: Leases<K>>(&self, leases: &L) -> Duration {
        together(self.threads, self.operations, |thread| {
            let mut random = Keys::new(0..self.keys.len(), self.seed, thread);
            let holder = holder(thread);
            move || {
                let key = &self.keys[random.draw_index()];
                match leases.acquire(key, holder, TERM) {
                    Ok(held) => leases.release_by_key(key, held),
                    // On one thread, this means that an earlier release has left the key held.
                    Err(_) => assert!(self.threads > 1, "{}: rejected a free key", L::NAME),
                }
            }
        })
    }

    fn passed_guards<L: Leases<K>>(&self, leases: &L) -> Duration {
        together(self.threads, self.operations, |thread| {
            let mut random = Keys::new(0..self.keys.len(), self.seed, thread);
            let holder = holder(thread);
            move || {
                let key = K::pick(self.keys, random.draw_index());
                match return_guard(leases, key.borrow(), holder) {
                    Some(guard) => consume_guard(guard),
                    None => assert!(self.threads > 1, "{}: rejected a free key", L::NAME),
                }
            }
        })
    }

    fn renewals<L: Leases<K>>(&self, leases: &L, held: &[L::Held<'_>]) -> Duration {
        together(self.threads, self.operations, |thread| {
            let mut random = Keys::new(self.share_of(thread), self.seed, thread);
            move || assert!(leases.renew(&held[random.draw_index()]), "{}: lost a lease", L::NAME)
        })
    }

    fn renewals_by_key<L: Leases<K>>(&self, leases: &L, held: &[L::Held<'_>]) -> Duration {
        let tokens = &Vec::from_iter(held.iter().map(L::token));
        together(self.threads, self.operations, |thread| {
            let mut random = Keys::new(self.share_of(thread), self.seed, thread);
            move || {
                let index = random.draw_index();
                let renewed = leases.renew_by_key(&self.keys[index], tokens[index]);
                assert!(renewed, "{}: lost a lease", L::NAME);
            }
        })
    }

    fn rejections<L: Leases<K>>(&self, leases: &L) -> Duration {
        together(self.threads, self.operations, |thread| {
            let mut random = Keys::new(0..self.keys.len(), self.seed, thread);
            let holder = holder(thread);
            move || {
                let outcome = leases.acquire(&self.keys[random.draw_index()], holder, TERM);
                assert!(black_box(&outcome).is_err(), "{}: granted a held key", L::NAME);
            }
        })
    }

    fn takeovers<L: Leases<K>>(&self, leases: &L) -> Duration {
        let expired_before = leases.expirations();
        let time = together(self.threads, self.operations, |thread| {
            let mut in_turn = self.keys[self.share_of(thread)].iter().cycle();
            let holder = holder(thread);
            move || {
                // Only a grant counts, so skip a key whose lease has not expired yet.
                for key in &mut in_turn {
                    if let Ok(held) = leases.acquire(key, holder, SHORT_TERM) {
                        black_box(L::token(&held));
                        mem::forget(held);
                        break;
                    }
                }
            }
        });
        if let (Some(before), Some(after)) = (expired_before, leases.expirations()) {
            // Only the first grant of each key can have found it released.
            let grants = self.operations * self.threads as u64;
            let takeovers = grants.saturating_sub(self.keys.len() as u64);
            assert!(after - before >= takeovers, "{}: took over too few leases", L::NAME);
        }
        // Let the last leases expire.
        std::thread::sleep(10 * SHORT_TERM);
        time
    }

    /// Grants all keys to a holder that is none of the threads, for the duration of `time`.
    fn while_held<'a, L: Leases<K>>(
        &'a self,
        leases: &'a L,
        time: impl FnOnce(&[L::Held<'a>]) -> Duration,
    ) -> Duration {
        let grant = |key| leases.acquire(key, holder(self.threads), TERM).expect("the key is free");
        let held = Vec::from_iter(self.keys.iter().map(grant));
        let time = time(&held);
        for lease in held {
            leases.release(lease);
        }
        time
    }

    /// Returns the indices of the keys that only this thread uses.
    fn share_of(&self, thread: usize) -> Range<usize> {
        let count = self.keys.len() / self.threads;
        thread * count..(thread + 1) * count
    }
}

/// Never inlined, so that every side's guard crosses a function boundary.
#[inline(never)]
fn return_guard<'a, K: Key, L: Leases<K>>(
    leases: &'a L,
    key: &'a K,
    holder: HolderId,
) -> Option<impl Guard> {
    leases.guard(key, holder)
}

/// Reads the token, and releases the lease. Never inlined, like [`return_guard`].
#[inline(never)]
fn consume_guard(guard: impl Guard) {
    black_box(guard.token());
}
