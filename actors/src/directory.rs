//! The mailboxes by key: a striped hash table that can also be sampled for an eviction.

use std::borrow::Borrow;
use std::hash::{BuildHasher, Hash};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use crossbeam_utils::CachePadded;
use foldhash::fast::RandomState;
use hashbrown::HashTable;
use parking_lot::{Mutex, MutexGuard};

use crate::actor::Actor;
use crate::mailbox::Mailbox;

const STRIPE_BITS: u32 = 6;
const STRIPES: usize = 1 << STRIPE_BITS;

/// A stripe shrinks once it has more buckets per mailbox than this. That also bounds the buckets that a sample skips.
const BUCKETS_PER_MAILBOX_MAX: usize = 8;

/// A stripe with no more buckets than this does not shrink, so that a key that comes and goes does not reallocate it.
const BUCKETS_MIN: usize = 16;

pub(crate) struct Directory<A: Actor> {
    hasher: RandomState,
    stripes: Box<[CachePadded<Mutex<Stripe<A>>>]>,
    /// The stripe that is sampled next. It is only a hint, so its operations are relaxed.
    next_stripe: AtomicUsize,
}

impl<A: Actor> Directory<A> {
    pub(crate) fn new() -> Self {
        let stripe = || Stripe { mailboxes: HashTable::new(), next_bucket: 0 };
        Self {
            hasher: RandomState::default(),
            stripes: (0..STRIPES).map(|_| CachePadded::new(Mutex::new(stripe()))).collect(),
            next_stripe: AtomicUsize::new(0),
        }
    }

    pub(crate) fn hash<Q: Hash + ?Sized>(&self, key: &Q) -> u64 {
        self.hasher.hash_one(key)
    }

    /// Locks the stripe of a hash.
    pub(crate) fn stripe(&self, hash: u64) -> MutexGuard<'_, Stripe<A>> {
        // The table uses the highest and the lowest bits, so mix them, or they would be alike within a stripe.
        let mixed = (hash ^ (hash >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.stripes[(mixed >> (u64::BITS - STRIPE_BITS)) as usize].lock()
    }

    pub(crate) fn get<Q: Hash + Eq + ?Sized>(&self, key: &Q) -> Option<Arc<Mailbox<A>>>
    where
        A::Key: Borrow<Q>,
    {
        let hash = self.hash(key);
        self.stripe(hash).find(hash, key)
    }

    /// Returns all mailboxes. It copies one stripe at a time, so the caller runs without a lock.
    pub(crate) fn all(&self) -> impl Iterator<Item = Arc<Mailbox<A>>> {
        self.stripes
            .iter()
            .flat_map(|stripe| Vec::from_iter(stripe.lock().mailboxes.iter().cloned()))
    }

    /// Returns up to `count` mailboxes that have a rank, with that rank.
    ///
    /// It checks at most `count` mailboxes per stripe, and continues where the last sample has stopped. So its cost has a
    /// bound, and repeated samples reach every mailbox.
    pub(crate) fn sample<R>(
        &self,
        count: usize,
        rank_of: impl Fn(&Mailbox<A>) -> Option<R>,
    ) -> Vec<(R, Arc<Mailbox<A>>)> {
        let mut sample = Vec::with_capacity(count);
        let first = self.next_stripe.load(Relaxed);
        for offset in 0..STRIPES {
            let index = (first + offset) % STRIPES;
            let mut stripe = self.stripes[index].lock();
            for _ in 0..count.min(stripe.mailboxes.len()) {
                let mailbox = stripe.next_in_turn();
                if let Some(rank) = rank_of(mailbox) {
                    sample.push((rank, mailbox.clone()));
                }
                if sample.len() == count {
                    self.next_stripe.store(index + 1, Relaxed);
                    return sample;
                }
            }
        }
        sample
    }
}

/// A part of the directory. The only code of the user that runs under its lock is the comparison of keys.
pub(crate) struct Stripe<A: Actor> {
    mailboxes: HashTable<Arc<Mailbox<A>>>,
    /// The bucket that is sampled next.
    next_bucket: usize,
}

impl<A: Actor> Stripe<A> {
    pub(crate) fn find<Q: Eq + ?Sized>(&self, hash: u64, key: &Q) -> Option<Arc<Mailbox<A>>>
    where
        A::Key: Borrow<Q>,
    {
        self.mailboxes.find(hash, |mailbox| mailbox.key.borrow() == key).cloned()
    }

    /// Inserts the mailbox of a key that has none.
    pub(crate) fn insert(&mut self, mailbox: Arc<Mailbox<A>>) {
        self.mailboxes.insert_unique(mailbox.hash, mailbox, |other| other.hash);
    }

    /// Removes a mailbox. The caller has a reference to it, so this drops no key.
    pub(crate) fn remove(&mut self, mailbox: &Arc<Mailbox<A>>) {
        let is_same = |other: &Arc<Mailbox<A>>| Arc::ptr_eq(other, mailbox);
        if let Ok(entry) = self.mailboxes.find_entry(mailbox.hash, is_same) {
            entry.remove();
        }
        let len = self.mailboxes.len();
        if self.mailboxes.num_buckets() > BUCKETS_MIN.max(len * BUCKETS_PER_MAILBOX_MAX) {
            self.mailboxes.shrink_to(2 * len, |other| other.hash);
        }
    }

    /// Returns the mailboxes one after the other, in a cycle. The stripe must not be empty.
    fn next_in_turn(&mut self) -> &Arc<Mailbox<A>> {
        loop {
            let bucket = self.next_bucket % self.mailboxes.num_buckets();
            self.next_bucket = bucket + 1;
            if let Some(mailbox) = self.mailboxes.get_bucket(bucket) {
                return mailbox;
            }
        }
    }
}
