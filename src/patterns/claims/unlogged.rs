//! Carries a failed attempt out of the queue's lock, for its [events](crate::monitor::attempts).

use super::entry::{Entry, Outcome};
use crate::key::Key;
use crate::key::text::text_of;
use crate::monitor::attempts::failed_attempt;
use crate::sync::panics;
use crate::sync::std_arc::Arc;
use crate::threads::log::ExitDelay;

/// A failed attempt whose events are still to be emitted. It owns nothing of the user's.
pub(super) struct Unlogged {
    key: Option<String>,
    attempt: u32,
    error: Arc<str>,
    pub(super) is_buried: bool,
    /// A thread that sees the outcome may exit the process at once.
    _until_logged: ExitDelay,
}

impl Unlogged {
    /// Describes the current attempt at an entry, if this outcome fails it.
    pub(super) fn new<K: Key, T>(entry: &Entry<K, T>, outcome: &Outcome) -> Option<Self> {
        let (Outcome::Failed(error, _) | Outcome::Crashed(error) | Outcome::Buried(error)) =
            outcome
        else {
            return None;
        };
        Some(Self {
            key: text_of(&entry.item.key),
            attempt: entry.attempts().saturating_add(1),
            error: error.clone(),
            is_buried: false,
            _until_logged: ExitDelay::begin(),
        })
    }

    pub(super) fn emit(self) {
        let Self { key, attempt, error, is_buried, .. } = &self;
        // This asks the subscriber for the current span.
        panics::catch(|| failed_attempt(None, key.as_deref(), *attempt, error, *is_buried));
    }
}
