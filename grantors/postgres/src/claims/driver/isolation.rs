//! Runs the jobs that may have killed their process apart from all others.
//!
//! When a process dies, the claims of all its jobs lapse, and nothing shows which job was at fault. The database calls a
//! job a *suspect* if that has happened twice in a row, or if its next attempt is its last. It leaves suspects out of
//! ordinary responses, and only says that it has seen one. Then the driver
//!
//! 1. stops claiming until its running jobs have ended;
//! 2. claims one job, which the database marks as isolated if it is a suspect;
//! 3. claims nothing else while that job runs.
//!
//! An isolated job that lapses has only itself to blame. Steps 1 and 3 end after [`PATIENCE`], so that a long job does not
//! stall the queue. However long it takes, a process runs only one suspect at a time, over all its queues.

use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use crate::claims::item::Presence;

/// The longest pause before and after a suspect is claimed.
const PATIENCE: Duration = Duration::from_secs(10);

/// The suspect that this process is claiming or running.
static SUSPECT: Mutex<Weak<()>> = Mutex::new(Weak::new());

#[derive(Default)]
pub(super) struct Isolation {
    phase: Phase,
    /// Each ordinary claim, and each statement that may return some, holds a clone.
    ordinary: Presence,
}

#[derive(Default)]
enum Phase {
    #[default]
    Open,
    Draining {
        until: Instant,
    },
    Isolating {
        until: Instant,
        suspect: Weak<()>,
    },
}

/// The permission for one statement to claim items.
#[derive(Default)]
pub(super) struct Admission {
    pub(super) ordinary: Presence,
    /// If set, the statement claims one item, which may be a suspect.
    pub(super) suspect: Option<Presence>,
}

impl Isolation {
    pub(super) fn is_open(&self) -> bool {
        matches!(self.phase, Phase::Open)
    }

    /// Starts to drain for a suspect that the database has seen, unless the process already has one.
    pub(super) fn make_room(&mut self) -> bool {
        let is_free = SUSPECT.lock().unwrap_or_else(PoisonError::into_inner).strong_count() == 0;
        if is_free {
            self.phase = Phase::Draining { until: Instant::now() + PATIENCE };
        }
        is_free
    }

    /// Returns until when nothing may be claimed, unless a claim ends before.
    pub(super) fn paused_until(&self) -> Option<Instant> {
        let (until, is_occupied) = match &self.phase {
            Phase::Open => return None,
            Phase::Draining { until } => (*until, Arc::strong_count(&self.ordinary) > 1),
            Phase::Isolating { until, suspect } => (*until, suspect.strong_count() > 0),
        };
        (is_occupied && Instant::now() < until).then_some(until)
    }

    /// Returns what the next statement may claim, if anything.
    pub(super) fn admit(&mut self) -> Option<Admission> {
        if self.paused_until().is_some() {
            return None;
        }
        let suspect = matches!(self.phase, Phase::Draining { .. }).then(take_turn).flatten();
        self.phase = suspect.as_ref().map_or(Phase::Open, |suspect| Phase::Isolating {
            until: Instant::now() + PATIENCE,
            suspect: Arc::downgrade(suspect),
        });
        Some(Admission { ordinary: self.ordinary.clone(), suspect })
    }
}

/// Takes the process's only place for a suspect, unless another queue has it.
fn take_turn() -> Option<Presence> {
    let mut current = SUSPECT.lock().unwrap_or_else(PoisonError::into_inner);
    let turn = (current.strong_count() == 0).then(Presence::default)?;
    *current = Arc::downgrade(&turn);
    Some(turn)
}

#[test]
fn long_jobs_end_the_pauses_but_two_suspects_never_overlap() {
    let (mut one, mut other) = (Isolation::default(), Isolation::default());
    let run_out = |isolation: &mut Isolation| match &mut isolation.phase {
        Phase::Draining { until } | Phase::Isolating { until, .. } => *until = Instant::now(),
        Phase::Open => panic!("it is not paused"),
    };
    let _long_job = one.admit().unwrap();
    assert!(one.make_room() && other.make_room() && one.admit().is_none());
    run_out(&mut one);
    let suspect = one.admit().unwrap().suspect.unwrap();
    assert!(one.admit().is_none() && other.admit().unwrap().suspect.is_none());
    run_out(&mut one);
    assert!(one.admit().unwrap().suspect.is_none() && !one.make_room());
    drop(suspect);
    assert!(other.make_room() && other.admit().unwrap().suspect.is_some());
}
