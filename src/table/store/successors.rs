//! The pages that replace a page, and the proposal to merge two pages.
//!
//! One CAS of its `successor` pointer replaces a page. A merge replaces two pages at once, so it stores a [`Proposal`]
//! in each, and then takes effect with one CAS of the [`Outcome`] that they share. A thread that needs either page
//! replaced before that aborts the merge, with the same CAS. So no thread waits for the shrinker, or helps it.
//!
//! The pointers are untyped, so that this is compiled once. See "Merging pages" in `docs/internals/protocol.md`.

use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::once_box::OnceBox;
use crate::sync::std_arc::Arc;

/// The pages that replace a page: twice the same one, or one for each half of the hashes.
#[derive(Clone, Copy)]
pub(crate) struct Successors {
    pub(crate) low: *const (),
    pub(crate) high: *const (),
}

/// What the `successor` pointer of a page points to.
pub(crate) struct Succession {
    successors: Successors,
    /// Set if `successors` is a merged page, which counts only once the merge is committed.
    proposal: Option<Proposal>,
}

struct Proposal {
    outcome: Arc<Outcome>,
    /// The successors of this page alone, after an abort.
    instead: OnceBox<Successors>,
}

/// Decides a merge for both of its pages. It changes once.
#[derive(Default)]
pub(crate) struct Outcome(AtomicU64);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Committed = 1,
    Aborted,
}

const UNDECIDED: u64 = 0;

impl Outcome {
    /// Stores `wish` unless the merge is decided already. Returns the decision.
    pub(crate) fn decide(&self, wish: Verdict) -> Verdict {
        // Relaxed: the caller acts on a commit only after `is_committed`.
        let mut found = self.0.load(Ordering::Relaxed);
        if found == UNDECIDED {
            // Release: a thread that finds the merge committed finds the proposals of both pages, so it cannot retire the
            // merged page while an entry leads there. Relaxed on failure: as for the load.
            match self.0.compare_exchange(found, wish as u64, Ordering::Release, Ordering::Relaxed)
            {
                Ok(_) => return wish,
                Err(first) => found = first,
            }
        }
        if found == Verdict::Committed as u64 { Verdict::Committed } else { Verdict::Aborted }
    }

    fn is_committed(&self) -> bool {
        // Acquire: pairs with `decide`.
        self.0.load(Ordering::Acquire) == Verdict::Committed as u64
    }
}

impl Succession {
    #[inline]
    pub(crate) fn decided(successors: Successors) -> Self {
        Self { successors, proposal: None }
    }

    #[inline]
    pub(crate) fn proposed(merged: *const (), outcome: Arc<Outcome>) -> Self {
        let proposal = Proposal { outcome, instead: OnceBox::default() };
        Self { successors: Successors { low: merged, high: merged }, proposal: Some(proposal) }
    }

    /// Returns the successors, or `None` if the page has none yet.
    #[inline]
    pub(crate) fn successors(&self) -> Option<Successors> {
        match &self.proposal {
            None => Some(self.successors),
            Some(proposal) => proposal.successors(self.successors),
        }
    }

    /// Aborts a proposal that is undecided, and publishes `own` in its place. Returns `false` if the page has other
    /// successors.
    #[cold]
    pub(crate) fn overrule(&self, own: Successors) -> bool {
        let Some(proposal) = &self.proposal else { return false };
        if proposal.outcome.decide(Verdict::Aborted) == Verdict::Committed {
            return false;
        }
        // An earlier winner's page may have been retired since, and be the caller's draft now.
        if proposal.instead.get().is_some() {
            return false;
        }
        // The caller has had its draft since the box was empty, so no other winner has that address.
        proposal.instead.get_or_init(|| own).low == own.low
    }
}

impl Proposal {
    #[cold]
    fn successors(&self, merged: Successors) -> Option<Successors> {
        if self.outcome.is_committed() { Some(merged) } else { self.instead.get().copied() }
    }
}
