//! A concurrent map whose values only the key's current lease can change.
//!
//! Start with [`LeasedMap`]. The [manual](crate::docs::values#caching) shows how to build a cache on it.

// A write borrows the value first (see `loan`), and checks the lease second. If the lease is valid then, no successor has
// been granted yet, and every successor will borrow after this loan. So the map needs no tokens and no tombstones.

mod error;
mod loan;

use core::borrow::Borrow;
use core::fmt;
use core::hash::Hash;
use core::time::Duration;
use std::collections::HashSet;

pub use self::error::{ReadError, UpdateError};
use self::loan::{Busy, Loan, Patience, Place, Stripe};
use super::striped::Striped;
use crate::collections::short_list::ShortList;
use crate::key::Key;
use crate::key::hasher::DefaultHashBuilder;
use crate::leases::{AcquireError, Holder, Lease, Leases};
use crate::sync::std_arc::Arc;

/// A concurrent map in which only a key's current lease can change its value. Clones share the values.
///
/// If a holder hangs, its lease expires and the next holder finds the value as it was last updated. The hung holder's
/// later writes fail, even if the successor has not written yet or has removed the key.
///
/// Values are accessed in short closures, which cannot `.await`. For slow work, hold the lease, [`get`](Self::get) a clone
/// and [`insert`](Self::insert) the result. A slow closure, `clone` or `drop` of a value does not block other keys.
///
/// Put large values in a `Box`: each call moves its value, and the map can keep room for 512 or more even when empty.
/// At 60 KB each, that is 31 MB.
///
/// Keys are compared and cloned under a lock, so their methods must not call the map. If one of them panics, the
/// operation has taken effect either completely or not at all.
///
/// Values need not be `Clone` or `Sync`.
///
/// # Slow or panicking closures
///
/// Closures on one key, including those of [`read`](Self::read), run one at a time, so keep them short and free of I/O.
///
/// - A panic in an update poisons its key.
/// - A closure that outlasts [`max_wait`](Self::max_wait) makes other calls on the key fail with `Hung`.
/// - A call from inside a closure to its own key always gets `Hung`.
///
/// [`reset`](Self::reset) makes such a key usable again, and discards a hung closure's value, even that of a `read`.
/// Without a reset, a slow closure's update counts. `contains_key`, `keys` and `len` do not wait for it, so a successor
/// can see the key appear.
///
/// # Example
///
/// ```
/// use leasehold::LeasedMap;
/// use std::time::Duration;
///
/// let visits = LeasedMap::<String, i32>::default();
/// let me = visits.leases().holder("worker 7", Duration::from_secs(30));
///
/// let lease = me.acquire("/index").wait()?; // In async code: `.await?`
/// visits.update(&lease, |count| *count.get_or_insert(0) += 1)?;
///
/// me.end(); // Or the worker hangs, and its lease expires.
/// assert!(visits.insert(&lease, 99).is_err());
/// assert_eq!(visits.get("/index")?, Some(1));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[doc(alias("lockmap", "LockableHashMap", "keyed mutex"))]
pub struct LeasedMap<K: Key, V> {
    leases: Leases<K>,
    stripes: Arc<Striped<Stripe<K, V>>>,
    max_wait: Duration,
}

impl<K: Key, V> LeasedMap<K, V> {
    /// Returns an empty map that accepts the plain leases of `leases`. Several maps can share one `Leases`. For a map
    /// with leases of its own, use [`default`](Self::default).
    ///
    /// # Panics
    ///
    /// Panics if `leases` are [remote](Leases::on), because other processes could not see the values.
    #[must_use]
    pub fn new(leases: &Leases<K>) -> Self {
        assert!(
            !leases.is_remote(),
            "a `LeasedMap` needs in-process leases; with remote ones, store the values remotely and fence the writes"
        );
        Self { leases: leases.clone(), stripes: Arc::default(), max_wait: Duration::from_secs(1) }
    }

    /// Sets how long a call blocks for another closure on the same key, by the system clock (default: 1 second).
    ///
    /// After that the call fails with `Hung`, and later calls fail immediately until the closure returns or the key is
    /// [reset](Self::reset). The setting applies to this handle and its future clones.
    ///
    /// The time counts from the end of a [wait outside the queue](crate::docs::holding#convoys), which adds at most 10 ms.
    #[must_use]
    pub fn max_wait(mut self, limit: Duration) -> Self {
        self.max_wait = limit;
        self
    }

    /// Returns the leases that guard the values. Writers get their [holders](Leases::holder) from them.
    #[must_use]
    pub fn leases(&self) -> &Leases<K> {
        &self.leases
    }

    /// Calls `change` with the value of the lease's key, and returns its result. `None` means that the key is absent:
    /// store `Some` to insert it, or `None` to remove it.
    ///
    /// The update takes effect if the lease is valid when `change` starts. This does not renew the lease.
    ///
    /// # Errors
    ///
    /// Returns [`Lost`](UpdateError::Lost) if the lease has ended, and [`ForeignLease`](UpdateError::ForeignLease) if it
    /// is neither from [`acquire`](Holder::acquire), `acquire_all`, `acquire_array` or `reacquire` on the map's `Leases`, nor a
    /// [`Registration`](crate::registry::Registration) of a registry on them. The other [errors](UpdateError) follow a closure that panicked or hung.
    ///
    /// # Panics
    ///
    /// A panic in `change` propagates, and poisons this key until it is [reset](Self::reset).
    #[inline]
    pub fn update<R>(
        &self,
        lease: &Lease<K>,
        change: impl FnOnce(&mut Option<V>) -> R,
    ) -> Result<R, UpdateError> {
        let place = self.place_of(lease)?;
        let mut loan = match place.take_or_reserve(Patience::GiveUp(Duration::ZERO)) {
            Ok(loan) => loan,
            Err(Busy(_)) => self.wait_for(&place, lease)?,
        };
        check_poison(&loan, lease)?;
        lease.check()?;
        apply(&mut loan, lease, change)
    }

    /// Sets the value of the lease's key, and returns the previous one.
    ///
    /// # Errors
    ///
    /// Fails like [`update`](Self::update), and then drops `value`.
    pub fn insert(&self, lease: &Lease<K>, value: V) -> Result<Option<V>, UpdateError> {
        self.update(lease, |old| old.replace(value))
    }

    /// Removes the lease's key, and returns its value.
    ///
    /// # Errors
    ///
    /// Fails like [`update`](Self::update).
    pub fn remove(&self, lease: &Lease<K>) -> Result<Option<V>, UpdateError> {
        self.update(lease, Option::take)
    }

    /// Updates a fixed number of keys atomically. `change` gets their values in the order of the leases.
    ///
    /// # Errors
    ///
    /// Fails like [`update_all`](Self::update_all).
    ///
    /// # Panics
    ///
    /// A panic in `change` propagates, and poisons all the keys.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::LeasedMap;
    /// use std::{error::Error, time::Duration};
    ///
    /// let balances = LeasedMap::<String, i32>::default();
    /// let me = balances.leases().holder("teller", Duration::from_secs(30));
    /// let transfer = |from: &str, to: &str, amount: i32| -> Result<(), Box<dyn Error>> {
    ///     let [from, to] = me.acquire_array([from, to]).wait()?;
    ///     Ok(balances.update_array([&from, &to], |[from, to]| {
    ///         *from.get_or_insert(0) -= amount;
    ///         *to.get_or_insert(0) += amount;
    ///     })?)
    /// };
    /// transfer("ann", "bob", 20)?;
    /// assert!(transfer("ann", "ann", 20).is_err());
    /// assert_eq!((balances.get("ann")?, balances.get("bob")?), (Some(-20), Some(20)));
    /// # Ok::<(), Box<dyn Error>>(())
    /// ```
    pub fn update_array<R, const N: usize>(
        &self,
        leases: [&Lease<K>; N],
        change: impl FnOnce([&mut Option<V>; N]) -> R,
    ) -> Result<R, UpdateError> {
        let mut loans = self.begin_update(&leases)?;
        let mut values = loans.iter_mut().map(|loan| &mut loan.value);
        let result = change(core::array::from_fn(|_| values.next().expect("one for each lease")));
        commit(&mut loans, &leases)?;
        Ok(result)
    }

    /// Updates any number of keys atomically. `change` gets their values in the order of the leases.
    ///
    /// [`acquire_all`](Holder::acquire_all) acquires the leases without risking a deadlock. It returns fewer leases than
    /// keys if a key is repeated. So if each key has its own role, as in a transfer, use
    /// [`update_array`](Self::update_array).
    ///
    /// # Errors
    ///
    /// Fails if [`update`](Self::update) would fail for any lease, or if a key occurs twice. If one key is reset while
    /// `change` hangs, the others are poisoned, since they hold only a part of the update.
    ///
    /// # Panics
    ///
    /// A panic in `change` propagates, and poisons all the keys.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::LeasedMap;
    /// use std::time::Duration;
    ///
    /// let counts = LeasedMap::<String, i32>::default();
    /// let me = counts.leases().holder("indexer", Duration::from_secs(30));
    /// let tags = me.acquire_all(["rust", "locks", "rust"]).wait()?;
    /// counts.update_all(&tags, |all| all.iter_mut().for_each(|count| *count.get_or_insert(0) += 1))?;
    /// assert_eq!((counts.get("rust")?, counts.get("locks")?), (Some(1), Some(1)));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn update_all<'a, R>(
        &self,
        leases: impl IntoIterator<Item = &'a Lease<K>>,
        change: impl FnOnce(&mut [&mut Option<V>]) -> R,
    ) -> Result<R, UpdateError> {
        let leases = ShortList::from_iter(leases);
        let mut loans = self.begin_update(&leases)?;
        let result = change(&mut Vec::from_iter(loans.iter_mut().map(|loan| &mut loan.value)));
        commit(&mut loans, &leases)?;
        Ok(result)
    }

    /// Returns a clone of a key's value. This needs no lease, and does not wait for one.
    ///
    /// # Errors
    ///
    /// Fails like [`read`](Self::read).
    pub fn get<Q: Hash + Eq + ?Sized>(&self, key: &Q) -> Result<Option<V>, ReadError>
    where
        K: Borrow<Q>,
        V: Clone,
    {
        self.read(key, V::clone)
    }

    /// Calls `view` with a key's value and returns its result, or `None` if the key is absent. This needs no lease.
    ///
    /// Closures on one key run one at a time, so keep `view` short. If it panics, the key is not poisoned.
    ///
    /// # Errors
    ///
    /// Fails if an update of the key has panicked, or another closure on it has hung.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::{LeasedMap, Leases};
    /// use std::time::Duration;
    ///
    /// let leases = Leases::new();
    /// let (me, carts) = (leases.holder("shop", Duration::from_secs(30)), LeasedMap::new(&leases));
    /// carts.insert(&me.acquire("cart 1").wait()?, vec!["tea", "milk"])?;
    /// assert_eq!(carts.read("cart 1", Vec::len)?, Some(2));
    /// assert_eq!(carts.read("cart 2", Vec::len)?, None);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn read<Q: Hash + Eq + ?Sized, R>(
        &self,
        key: &Q,
        view: impl FnOnce(&V) -> R,
    ) -> Result<Option<R>, ReadError>
    where
        K: Borrow<Q>,
    {
        match &mut self.place(key).take(Patience::DeclareHung(self.max_wait)) {
            Ok(Some(loan)) => {
                let result = match loan.is_poisoned {
                    true => Err(ReadError::Poisoned),
                    false => Ok(loan.value.as_ref().map(view)),
                };
                // Unlike in the drop, the loan can stay in registers here.
                loan.give_back();
                result
            }
            Ok(None) => Ok(None),
            Err(Busy(_)) => Err(ReadError::Hung),
        }
    }

    /// Returns whether the key has a value or is poisoned. This never waits for a closure.
    #[must_use]
    pub fn contains_key<Q: Hash + Eq + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.place(key).is_listed()
    }

    /// Returns the keys that have a value or are poisoned, in arbitrary order. Keys that are inserted or removed during
    /// the call may or may not be included.
    #[must_use]
    pub fn keys(&self) -> Vec<K> {
        let mut keys = Vec::new();
        self.stripes.iter().for_each(|stripe| keys.extend(stripe.lock().keys().cloned()));
        keys
    }

    /// Returns the number of [keys](Self::keys).
    #[must_use]
    pub fn len(&self) -> usize {
        self.stripes.iter().map(|stripe| stripe.lock().len()).sum()
    }

    /// Returns whether the map has no [keys](Self::keys).
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Removes the idle entries for which `keep` returns `false`. Use it to evict values.
    ///
    /// `holder` leases each key for one call of `keep`. Keys that are held, awaited, poisoned or hung are skipped, so
    /// this never waits for a lease.
    ///
    /// Do no I/O in `keep`: if it hangs, the value is out of reach. To save a value before you evict it, lease its key,
    /// save a copy and then [`remove`](Self::remove) it, as `examples/actors.rs` does.
    ///
    /// # Errors
    ///
    /// Fails if `holder` belongs to other `Leases` or cannot acquire any lease, for example after [`Leases::close`].
    ///
    /// # Panics
    ///
    /// A panic in `keep` propagates, and poisons that key.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::{LeasedMap, Leases};
    /// use std::time::Duration;
    ///
    /// let leases = Leases::new();
    /// let (me, sessions) = (leases.holder("server", Duration::from_secs(30)), LeasedMap::new(&leases));
    /// let busy = me.acquire("busy").wait()?;
    /// sessions.insert(&busy, 0)?;
    /// sessions.insert(&me.acquire("idle").wait()?, 0)?;
    /// sessions.retain(&me, |_, credit| *credit > 0)?;
    /// assert_eq!(sessions.keys(), ["busy"]);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn retain(
        &self,
        holder: &Holder<K>,
        mut keep: impl FnMut(&K, &mut V) -> bool,
    ) -> Result<(), AcquireError> {
        if !self.leases.has_holder(holder) {
            return Err(AcquireError::Failed("the holder is not of the map's `Leases`".into()));
        }
        for key in self.keys() {
            let lease = match holder.acquire(key).if_free().wait() {
                Err(AcquireError::Held { .. }) => continue,
                granted => granted?,
            };
            // An error skips the key.
            let _removed =
                self.update(&lease, |value| value.take_if(|value| !keep(lease.key(), value)));
        }
        Ok(())
    }

    /// Removes the lease's key even if it is poisoned or hung, so that it can be used again.
    ///
    /// For a poisoned key, this returns the value as the panic left it, which you can repair and [`insert`](Self::insert).
    /// For a hung key it returns `None`, because the closure still has the value. That closure's update will fail.
    ///
    /// # Errors
    ///
    /// Returns [`Lost`](UpdateError::Lost) or [`ForeignLease`](UpdateError::ForeignLease), like [`update`](Self::update).
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::{LeasedMap, Leases, map::ReadError};
    /// use std::panic::{AssertUnwindSafe, catch_unwind};
    /// use std::time::Duration;
    ///
    /// let leases = Leases::new();
    /// let (me, counts) = (leases.holder("worker", Duration::from_secs(30)), LeasedMap::new(&leases));
    /// let lease = me.acquire("jobs").wait()?;
    /// counts.insert(&lease, 7)?;
    /// let _ = catch_unwind(AssertUnwindSafe(|| counts.update(&lease, |_| panic!("a bug"))));
    /// assert_eq!(counts.get("jobs"), Err(ReadError::Poisoned));
    /// assert_eq!(counts.reset(&lease)?, Some(7));
    /// assert_eq!(counts.get("jobs"), Ok(None));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn reset(&self, lease: &Lease<K>) -> Result<Option<V>, UpdateError> {
        let place = self.place_of(lease)?;
        lease.check()?;
        loop {
            let borrowed = place.take(Patience::DeclareHung(self.max_wait));
            lease.check()?;
            match borrowed {
                Ok(None) => return Ok(None),
                Ok(Some(mut loan)) => {
                    let value = loan.value.take();
                    loan.is_poisoned = false;
                    let reset = || lost_or(lease, UpdateError::Reset);
                    return loan.give_back().then_some(value).ok_or_else(reset);
                }
                // The lease may end after the check. But while the same loan is out, no successor has used the key.
                Err(Busy(ticket)) => {
                    if let Some(value) = place.evict(ticket) {
                        return Ok(value);
                    }
                }
            }
        }
    }

    /// Waits for a value that is lent, unless the lease has ended.
    #[cold]
    fn wait_for<'a>(
        &self,
        place: &Place<'a, K, V>,
        lease: &Lease<K>,
    ) -> Result<Loan<'a, K, V>, UpdateError> {
        lease.check()?;
        let loan = place.take_or_reserve(Patience::DeclareHung(self.max_wait));
        loan.map_err(|_| lost_or(lease, UpdateError::Hung))
    }

    /// Borrows the values of an update of several keys, and checks its leases. The values are poisoned until [`commit`].
    fn begin_update<'a>(
        &'a self,
        leases: &[&'a Lease<K>],
    ) -> Result<Vec<Loan<'a, K, V>>, UpdateError> {
        let hashes = ShortList::from_iter(leases.iter().map(|it| self.stripes.hash(it.key())));
        if let Some(at) = first_repeated(leases, &hashes) {
            return Err(lost_or(leases[at], UpdateError::DuplicateKey));
        }
        if !leases.iter().all(|lease| self.leases.has_plain_lease(lease)) {
            return Err(UpdateError::ForeignLease);
        }
        let mut loans = self.borrow_all(leases, &hashes)?;
        leases.iter().try_for_each(|lease| lease.check().map(drop))?;
        loans.iter_mut().for_each(|loan| loan.is_poisoned = true);
        Ok(loans)
    }

    /// Borrows the values of distinct keys. The caller checks the leases afterwards.
    ///
    /// If one value is busy, this returns the others before it waits. So a slow closure delays no other key, and two
    /// calls cannot deadlock. Readers that are always busy with several of the keys would starve the call, so each round
    /// waits longer before it returns the values.
    fn borrow_all<'a>(
        &'a self,
        leases: &[&'a Lease<K>],
        hashes: &[u64],
    ) -> Result<Vec<Loan<'a, K, V>>, UpdateError> {
        let place = |at: usize| self.place_with(hashes[at], leases[at].key());
        // Boxed, to keep copies of a large value off the stack.
        let mut awaited: Option<(usize, Box<Loan<'a, K, V>>)> = None;
        let mut limit = Duration::ZERO;
        loop {
            let mut loans = Vec::with_capacity(leases.len());
            for (at, lease) in leases.iter().enumerate() {
                let taken = match awaited.take_if(|(position, _)| *position == at) {
                    Some((_, loan)) => Ok(*loan),
                    None => place(at).take_or_reserve(Patience::GiveUp(limit)),
                };
                let Ok(loan) = taken else { break };
                check_poison(&loan, lease)?;
                loans.push(loan);
            }
            let busy = loans.len();
            if busy == leases.len() {
                return Ok(loans);
            }
            drop((loans, awaited));
            leases.iter().try_for_each(|lease| lease.check().map(drop))?;
            awaited = Some((busy, self.wait_for(&place(busy), leases[busy]).map(Box::new)?));
            limit = limit.saturating_mul(2).max(Duration::from_millis(1));
        }
    }

    #[inline]
    fn place_of<'a>(&'a self, lease: &'a Lease<K>) -> Result<Place<'a, K, V>, UpdateError> {
        if !self.leases.has_plain_lease(lease) {
            return Err(UpdateError::ForeignLease);
        }
        Ok(self.place(lease.key()))
    }

    #[inline]
    fn place<'a, Q: Hash + ?Sized>(&'a self, key: &'a Q) -> Place<'a, K, V, Q> {
        self.place_with(self.stripes.hash(key), key)
    }

    #[inline]
    fn place_with<'a, Q: ?Sized>(&'a self, hash: u64, key: &'a Q) -> Place<'a, K, V, Q> {
        Place { stripe: self.stripes.get(hash), hash, key }
    }
}

/// Changes a borrowed value, and returns it to its slot.
#[inline]
fn apply<K: Key, V, R>(
    loan: &mut Loan<'_, K, V>,
    lease: &Lease<K>,
    change: impl FnOnce(&mut Option<V>) -> R,
) -> Result<R, UpdateError> {
    // Stays set if `change` panics.
    loan.is_poisoned = true;
    let result = change(&mut loan.value);
    loan.is_poisoned = false;
    if loan.give_back() { Ok(result) } else { Err(lost_or(lease, UpdateError::Reset)) }
}

/// Returns the position of the first lease whose key an earlier one has too.
fn first_repeated<K: Key>(leases: &[&Lease<K>], hashes: &[u64]) -> Option<usize> {
    /// Up to so many keys, comparing all pairs is faster than a set.
    const PAIRWISE_MAX: usize = 16;

    if leases.len() <= PAIRWISE_MAX {
        let are_equal =
            |a: usize, b: usize| hashes[a] == hashes[b] && leases[a].key() == leases[b].key();
        return (1..leases.len()).find(|&at| (0..at).any(|earlier| are_equal(earlier, at)));
    }
    let mut keys = HashSet::with_capacity_and_hasher(leases.len(), DefaultHashBuilder::default());
    leases.iter().position(|lease| !keys.insert(lease.key()))
}

/// Ends an update of several keys. If one of them was reset meanwhile, the others stay poisoned.
fn commit<K: Key, V>(
    loans: &mut [Loan<'_, K, V>],
    leases: &[&Lease<K>],
) -> Result<(), UpdateError> {
    if let Some(at) = loans.iter().position(Loan::is_cancelled) {
        return Err(lost_or(leases[at], UpdateError::Reset));
    }
    // A reset from here on counts as one that came just after the update.
    loans.iter_mut().for_each(|loan| loan.is_poisoned = false);
    Ok(())
}

#[inline]
fn check_poison<K: Key, V>(loan: &Loan<'_, K, V>, lease: &Lease<K>) -> Result<(), UpdateError> {
    if loan.is_poisoned { Err(lost_or(lease, UpdateError::Poisoned)) } else { Ok(()) }
}

/// Prefers `Lost` to another error, because a holder without a lease must stop rather than repair the key.
#[cold]
fn lost_or<K: Key>(lease: &Lease<K>, error: UpdateError) -> UpdateError {
    lease.check().map_or_else(UpdateError::Lost, |_| error)
}

/// Returns an empty map with [leases](LeasedMap::leases) of its own.
impl<K: Key, V> Default for LeasedMap<K, V> {
    fn default() -> Self {
        Self::new(&Leases::default())
    }
}

impl<K: Key, V> Clone for LeasedMap<K, V> {
    fn clone(&self) -> Self {
        Self { leases: self.leases.clone(), stripes: self.stripes.clone(), max_wait: self.max_wait }
    }
}

impl<K: Key, V> fmt::Debug for LeasedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeasedMap").field("len", &self.len()).finish_non_exhaustive()
    }
}
