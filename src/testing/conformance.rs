//! A conformance test suite for implementations of [`Grantor`].
//!
//! It sends the requests that several processes would, and checks the responses and their timing. Each rule has its own
//! test, which uses fresh keys, so you can reuse a database. A grantor may keep the waiters of silent processes, or
//! [drop them](crate::grantor#the-rules): both pass.

mod bench;
mod checks;
#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests;

use core::fmt;
use core::time::Duration;

use self::bench::Bench;
use crate::grantor::{Grantor, Timing, TimingError};

/// A rule of the grantor [contract](crate::grantor#the-rules).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Rule {
    /// `submit` returns immediately, even if the request has to wait.
    DoesNotBlock,
    /// A request that is retried with the same id finds its own grant, or its place in the queue.
    FindsItsOwnGrant,
    /// Each grant of a resource has a larger token than the one before, even if that has expired.
    TokensRise,
    /// Requests that wait are granted in the order in which they arrived.
    ServesInOrder,
    /// No other request is granted a resource until the latest promise has elapsed.
    KeepsPromises,
    /// A grant that is not renewed ends, and the next request gets the resource.
    GrantsWhatExpired,
    /// A grant expires by its own promise, and not by the settings of the process that asks next.
    ExpiresByItsOwnPromise,
    /// A release ends the grant with its id, and no other.
    ReleasesOnlyItsOwn,
    /// A renewal that arrives after the release does not bring the grant back.
    StaysReleased,
    /// A request that is released while it waits is not granted.
    ForgetsWhoLeft,
    /// A grant that is revoked is not renewed. Its holder learns of it, and the revoker learns of the end.
    Revokes,
    /// A revocation does not shorten a promise.
    RevokesGently,
    /// A request takes over from a holder with the same name only, before the requests that wait. The former holder
    /// learns of it.
    TakesOver,
    /// A query for the holder returns its name and token.
    FindsHolders,
    /// A listing has exactly the live grants under a literal prefix, each with its id, holder and token.
    ListsLiveGrants,
    /// A value is stored unchanged with its grant, even if the request had to wait, and ends with the grant.
    StoresValues,
    /// The highest version of a value wins, even during the grace of a revocation.
    KeepsTheNewestValue,
    /// A grant that is [draining](crate::grantor::Renew::draining) ends a promise after its last renewal. A grantor
    /// that never responds that way passes.
    DrainsByItsPromise,
    /// A pool has no more permits than its limit, and readers or one writer, in FIFO order and with rising tokens.
    GrantsPools,
    /// A pool's gate and slots are ordinary resources, and a release of the gate's key ends a slot with its id.
    SharesPools,
    /// A takeover of a pinned grant revokes it, and waits for its promise at the front of the queue. The pin ends with the
    /// grant.
    KeepsPins,
}

impl Rule {
    /// The rules for every grantor.
    pub const ALL: [Self; 14] = [
        Self::DoesNotBlock,
        Self::FindsItsOwnGrant,
        Self::TokensRise,
        Self::ServesInOrder,
        Self::KeepsPromises,
        Self::GrantsWhatExpired,
        Self::ExpiresByItsOwnPromise,
        Self::ReleasesOnlyItsOwn,
        Self::StaysReleased,
        Self::ForgetsWhoLeft,
        Self::Revokes,
        Self::RevokesGently,
        Self::TakesOver,
        Self::FindsHolders,
    ];

    /// The additional rules for a grantor that [lists](Grantor::lists).
    pub const LISTING: &[Self] =
        &[Self::ListsLiveGrants, Self::StoresValues, Self::KeepsTheNewestValue];

    /// The additional rule for a grantor that renews [during a grace](crate::grantor::Renew::draining).
    pub const DRAINING: &[Self] = &[Self::DrainsByItsPromise];

    /// The additional rules for a grantor with [pools](Grantor::pools).
    pub const POOLS: &[Self] = &[Self::GrantsPools, Self::SharesPools];

    /// The additional rule for a grantor with [pins](Grantor::pins).
    pub const PINS: &[Self] = &[Self::KeepsPins];
}

/// A violation of a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Broken {
    /// The rule.
    pub rule: Rule,
    /// What the test has found.
    pub found: String,
}

impl fmt::Display for Broken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.rule, self.found)
    }
}

/// Tests a grantor with text keys against all [rules](Rule) that apply to it.
///
/// # Example
///
/// On the system clock, this takes about twenty promises. Give it connections to one store, each of which stands for a
/// process:
///
/// ```no_run
/// use leasehold::testing::conformance::Conformance;
/// use leasehold::testing::store::Store;
///
/// let store = Store::new(); // Yours.
/// Conformance::new(move |timing| store.connect(timing)).assert();
/// ```
///
/// A store with a manual clock is tested without waiting:
///
/// ```
/// use leasehold::clock::ManualClock;
/// use leasehold::testing::conformance::{Conformance, Rule};
/// use leasehold::testing::store::Store;
///
/// let clock = ManualClock::new();
/// let store = Store::<String>::breaking(Rule::TokensRise, clock.clone());
/// let connections = store.clone();
/// let suite = Conformance::new(move |timing| connections.connect(timing)).by_hand(move |time| {
///     clock.advance(time);
///     store.run();
/// });
/// let broken = suite.run();
/// assert!(broken.iter().any(|it| it.rule == Rule::TokensRise), "{broken:?}");
/// ```
pub struct Conformance<G> {
    connect: Box<dyn Fn(Timing) -> G>,
    pass: Option<Box<dyn Fn(Duration)>>,
    promise: Duration,
}

impl<G: Grantor<String>> Conformance<G> {
    /// Creates a suite for the grantor to which this function connects. Each connection stands for a process.
    pub fn new(connect: impl Fn(Timing) -> G + 'static) -> Self {
        Self { connect: Box::new(connect), pass: None, promise: Duration::from_secs(1) }
    }

    /// Sets the promise of most connections. Default: 1 s. Choose a longer one if your service takes more than a tenth
    /// of it to respond.
    #[must_use]
    pub fn promise(self, promise: Duration) -> Self {
        Self { promise, ..self }
    }

    /// Sets a function that advances time instead of sleeping. It must move the grantor's clock and run whatever is
    /// due. Responses must be complete when `submit` or this function returns.
    #[must_use]
    pub fn by_hand(self, pass: impl Fn(Duration) + 'static) -> Self {
        Self { pass: Some(Box::new(pass)), ..self }
    }

    /// Runs all tests, and returns the rules that were broken.
    ///
    /// # Panics
    ///
    /// If the promise is [too short](TimingError::TooShort), or if the grantor panics.
    #[must_use]
    pub fn run(&self) -> Vec<Broken> {
        let timing = Timing::new(self.promise);
        let timing = timing.unwrap_or_else(|error: TimingError| panic!("{error}"));
        let bench = Bench::new(&*self.connect, self.pass.as_deref(), timing);
        let grantor = (self.connect)(timing);
        let listing = if grantor.lists() { Rule::LISTING } else { &[] };
        let pools = if grantor.pools() { Rule::POOLS } else { &[] };
        let pins = if grantor.pins() { Rule::PINS } else { &[] };
        drop(grantor);
        let rules = [&Rule::ALL, Rule::DRAINING, listing, pools, pins].concat();
        let found = rules.into_iter().map(|rule| (rule, checks::check(rule, &bench)));
        found.filter_map(|(rule, found)| Some(Broken { rule, found: found.err()? })).collect()
    }

    /// Runs all tests, and panics if a rule is broken.
    ///
    /// # Panics
    ///
    /// Panics with a list of all broken rules, if there are any. Also panics if the promise is [too
    /// short](TimingError::TooShort), or if the grantor panics.
    pub fn assert(&self) {
        let broken: Vec<String> = self.run().iter().map(Broken::to_string).collect();
        assert!(broken.is_empty(), "the grantor breaks rules:\n{}", broken.join("\n"));
    }
}

impl<G> fmt::Debug for Conformance<G> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Conformance").field("promise", &self.promise).finish_non_exhaustive()
    }
}
