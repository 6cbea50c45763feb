//! The state of one claim, shared by its worker and the driver.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use leasehold::{Cause, Token, Watch};
use tokio::sync::oneshot;

use super::error::EndError;
use super::reporter::Reporter;
use crate::clock::now;

/// Counts a claim among those that run in this process, until the database has confirmed its end.
pub(super) type Presence = Arc<()>;

/// What the lease of a [`Claim`](super::Claim) is on. Its text is the key of the item.
///
/// # Example
///
/// ```
/// use leasehold::{Lease, Lost};
/// use leasehold_postgres::claims::Item;
///
/// fn draw(lease: &mut Lease<Item>) -> Result<(), Lost> {
///     for part in 0..10 {
///         lease.renew()?; // Before each step: another term, or stop.
///         println!("{}: part {part}", lease.key());
///     }
///     Ok(())
/// }
/// ```
#[derive(Clone)]
pub struct Item(Arc<Inner>);

struct Inner {
    grant: Grant,
    /// Set before a worker gets the item.
    content: OnceLock<Content>,
    state: Mutex<State>,
}

/// How the database identifies a claim.
pub(super) struct Grant {
    pub(super) id: u128,
    pub(super) token: Token,
    pub(super) attempt: u32,
    /// The item's place in the queue before the claim.
    pub(super) place: i64,
    /// When the claim was requested, by [`now`].
    pub(super) at: Duration,
}

impl Grant {
    /// Returns how long the item was ready before the claim. Its place and its token are both times of the server's clock.
    pub(super) fn lag(&self) -> Duration {
        Duration::from_micros(self.token.get().saturating_add_signed(-self.place))
    }
}

pub(super) struct Content {
    pub(super) key: String,
    pub(super) value: Arc<str>,
    pub(super) last_error: Option<String>,
}

#[derive(Default)]
struct State {
    /// Until this time of [`now`], only this process can end the claim.
    valid_until: Duration,
    is_leased: bool,
    outcome: Outcome,
    /// The handler has asked for a repeat, so the item is periodic however this run ends.
    has_asked_for_repeat: bool,
    /// A failure gives this run up, and the item repeats after this delay. That needs the default limit.
    repeat_if_failed: Option<Duration>,
    /// The position of the claim's end among the driver's updates. Once it is set, the outcome is final.
    end: Option<u64>,
    /// The end was sent and its response was lost.
    is_in_doubt: bool,
    /// `finish_in` has succeeded, in a transaction that may have committed.
    may_be_finished: bool,
    is_resolved: bool,
    presence: Option<Presence>,
    /// The name of the claim's worker, whose address identifies that worker.
    worker: Option<Arc<str>>,
    /// The lease, while the worker has the claim. A strong reference would be a cycle.
    watch: Option<Weak<dyn AnyWatch>>,
    /// Why the lease had ended when the worker dropped the claim.
    cause: Option<Cause>,
    caller: Option<oneshot::Sender<Result<(), EndError>>>,
}

/// A `Watch<Item>`. `Item` cannot contain that type, whose bounds would then depend on themselves.
trait AnyWatch: Send + Sync {
    fn cause(&self) -> Option<Cause>;
}

impl AnyWatch for Watch<Item> {
    fn cause(&self) -> Option<Cause> {
        self.check().err().map(|lost| lost.cause)
    }
}

/// What becomes of an item whose claim ends.
#[derive(Clone, Default)]
pub(super) enum Outcome {
    /// No worker has seen it, or its worker is shutting down: it gets its place back.
    #[default]
    Restored,
    /// Its worker dropped the claim: it goes to the back.
    Dropped,
    /// Its worker cannot decode it, and leaves it to others: it is ready again after the delay.
    Deferred(Duration, Arc<Undecodable>),
    Finished,
    /// Finished, and due again after the delay.
    Repeated(Duration),
    Failed(Duration, Arc<str>),
    /// Its worker has chosen the delay. That is a failure only if the item has a limit of its own.
    Postponed(Duration, Arc<str>),
    /// Its worker panicked or hung, possibly over another item of the same batch.
    /// Without an error text, the cause is that of the lease's end.
    Lost(Duration, Option<&'static str>),
    Buried(Arc<str>),
}

/// What it takes to bury an item that does not decode. The database knows since when it has not.
pub(super) struct Undecodable {
    pub(super) patience: Duration,
    pub(super) reason: Arc<str>,
    pub(super) reporter: Reporter,
}

impl Outcome {
    /// Returns whether the item may be ready again at once.
    pub(super) fn is_return(&self) -> bool {
        match self {
            Self::Restored | Self::Dropped => true,
            Self::Deferred(delay, _)
            | Self::Postponed(delay, _)
            | Self::Repeated(delay)
            | Self::Failed(delay, _)
            | Self::Lost(delay, _) => delay.is_zero(),
            Self::Finished | Self::Buried(_) => false,
        }
    }
}

/// Returns an error text without NUL characters.
pub(super) fn storable(text: &str) -> Arc<str> {
    text.replace('\0', " ").into()
}

impl Item {
    pub(super) fn new(
        grant: Grant,
        content: Option<Content>,
        valid_until: Duration,
        presence: Option<Presence>,
    ) -> Self {
        let content = content.map_or_else(OnceLock::new, OnceLock::from);
        let state = Mutex::new(State { valid_until, presence, ..State::default() });
        Self(Arc::new(Inner { grant, content, state }))
    }

    /// Returns an item that is never granted.
    pub(super) fn placeholder() -> Self {
        let token = Token::new(1).expect("not 0");
        Self::new(
            Grant { id: 0, token, attempt: 0, place: 0, at: Duration::ZERO },
            None,
            Duration::ZERO,
            None,
        )
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // No code that may panic runs under the lock.
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn grant(&self) -> &Grant {
        &self.0.grant
    }

    pub(crate) fn claim_id(&self) -> u128 {
        self.0.grant.id
    }

    pub(super) fn content(&self) -> &OnceLock<Content> {
        &self.0.content
    }

    /// Returns the key, or nothing while the content is being loaded.
    pub(super) fn key(&self) -> &str {
        self.0.content.get().map_or("", |content| &content.key)
    }

    // ---- the driver's side -------------------------------------------------------------------------------

    /// Returns how long a lease on the item may last, if that is more than `least`. An item gets only one lease.
    pub(super) fn begin_lease(&self, least: Duration) -> Option<Duration> {
        let mut state = self.state();
        let left = state.valid_until.saturating_sub(now());
        let was_leased = std::mem::replace(&mut state.is_leased, true);
        (!was_leased && !state.is_resolved && left > least).then_some(left)
    }

    pub(super) fn extend(&self, valid_until: Duration) {
        self.state().valid_until = valid_until;
    }

    /// Makes the outcome final. Returns the position of the end, which is `next` unless it already had one.
    pub(super) fn begin_end(&self, next: u64) -> u64 {
        *self.state().end.get_or_insert(next)
    }

    pub(super) fn is_ending(&self) -> bool {
        self.state().end.is_some()
    }

    pub(super) fn outcome(&self) -> Outcome {
        self.state().outcome.clone()
    }

    pub(super) fn has_asked_for_repeat(&self) -> bool {
        self.state().has_asked_for_repeat
    }

    pub(super) fn repeat_if_failed(&self) -> Option<Duration> {
        self.state().repeat_if_failed
    }

    /// Returns the worker of a claim that is ending, if it has lost the lease. Later calls return `None`.
    pub(super) fn take_hung_worker(&self) -> Option<Arc<str>> {
        let mut state = self.state();
        let is_lost = state.end.is_some() && matches!(state.outcome, Outcome::Lost(_, None));
        state.worker.take_if(|_| is_lost)
    }

    /// Returns why the lease was lost. This may call the grantor, so the driver's lock must not be held.
    pub(super) fn cause(&self) -> Option<Cause> {
        let watch = self.state().watch.as_ref().and_then(Weak::upgrade);
        let watched = watch.and_then(|watch| watch.cause());
        self.state().cause.or(watched)
    }

    /// Returns the error of a lost lease, or `None` if the database was at fault. It calls [`cause`](Self::cause).
    pub(super) fn loss(&self) -> Option<String> {
        match self.cause() {
            Some(Cause::Unreachable) if !self.may_be_finished() => None,
            Some(cause) => Some(format!("the worker lost its lease: {cause}")),
            None => Some("the worker lost its lease".to_owned()),
        }
    }

    /// Returns how long the claim is certainly valid in the database.
    pub(super) fn remaining(&self) -> Duration {
        self.state().valid_until.saturating_sub(now())
    }

    pub(super) fn mark_in_doubt(&self) {
        self.state().is_in_doubt = true;
    }

    pub(super) fn is_in_doubt(&self) -> bool {
        self.state().is_in_doubt
    }

    /// Returns the result for a claim that the database no longer has.
    pub(super) fn result_if_gone(&self) -> Result<(), EndError> {
        let (state, token) = (self.state(), self.0.grant.token);
        match state.is_in_doubt {
            // The statement whose response was lost has ended it: nothing else could have.
            true if now() <= state.valid_until => Ok(()),
            true => Err(EndError::Unknown { token }),
            false => Err(EndError::Over { token }),
        }
    }

    pub(super) fn is_resolved(&self) -> bool {
        self.state().is_resolved
    }

    /// Reports how the claim has ended to the caller that waits for it, if any.
    pub(super) fn resolve(&self, result: Result<(), EndError>) {
        let mut state = self.state();
        (state.is_resolved, state.presence) = (true, None);
        let caller = state.caller.take();
        drop(state);
        if let Some(caller) = caller {
            let _ = caller.send(result);
        }
    }

    // ---- the worker's side -------------------------------------------------------------------------------

    /// Sets what the end of the lease means, and who learns the result. Returns `false` if it is too late for that.
    pub(super) fn set_outcome(
        &self,
        outcome: Outcome,
        caller: Option<oneshot::Sender<Result<(), EndError>>>,
    ) -> bool {
        let mut state = self.state();
        let is_open = state.end.is_none() && !state.is_resolved && state.caller.is_none();
        if is_open {
            (state.outcome, state.caller) = (outcome, caller);
        }
        is_open
    }

    pub(super) fn set_repeat_if_failed(&self, delay: Option<Duration>) {
        let mut state = self.state();
        state.has_asked_for_repeat = true;
        state.repeat_if_failed = delay;
    }

    pub(super) fn set_owner(&self, worker: Arc<str>, watch: &Arc<Watch<Self>>) {
        let mut state = self.state();
        state.worker = Some(worker);
        state.watch = Some(Arc::<Watch<Self>>::downgrade(watch));
    }

    pub(super) fn set_cause(&self, cause: Cause) {
        self.state().cause = Some(cause);
    }

    pub(super) fn mark_finished_in_transaction(&self) {
        self.state().may_be_finished = true;
    }

    pub(super) fn may_be_finished(&self) -> bool {
        self.state().may_be_finished
    }
}

impl PartialEq for Item {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Item {}

impl Hash for Item {
    fn hash<H: Hasher>(&self, state: &mut H) {
        Arc::as_ptr(&self.0).hash(state);
    }
}

impl fmt::Display for Item {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.key())
    }
}

impl fmt::Debug for Item {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Item({:?})", self.key())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_answer_does_not_change_how_a_claim_ends() {
        let (item, (caller, mut ended)) = (Item::placeholder(), oneshot::channel());
        item.extend(Duration::MAX);
        assert!(item.begin_lease(Duration::ZERO).is_some());
        assert!(item.set_outcome(Outcome::Finished, Some(caller)));
        assert_eq!(item.begin_lease(Duration::ZERO), None);
        assert!(!item.set_outcome(Outcome::Dropped, None));
        assert!(matches!(item.outcome(), Outcome::Finished));
        item.resolve(Ok(()));
        assert_eq!(ended.try_recv(), Ok(Ok(())));
    }
}
