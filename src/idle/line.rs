//! Probes the wanted relays of one thread, at the pace of its executor. `docs/internals/idle.md` has the reasons.
//!
//! 1. The sweeper marks the members that are due as probed, and wakes only one of them: the *scout*.
//! 2. The scout becomes the pacer of the [batch](super::batch) of the others, and wakes them from the executor's own thread.
//! 3. The sweeper *settles* the batch. A task that has answered is due again in a term, and the others get strikes.
//! 4. If nothing happens for a while, the sweeper tries another scout, and doubles its patience.
//! 5. After a whole term of silence, the executor counts as blocked, and the sweeper *floods* it: all members get strikes.
//!
//! A relay is in one place at a time: among the members, the scouts or the stranded, or in the batch.

use super::backlog::Backlog;
use super::batch::Delivery;
use super::members::{Member, Members};
use super::relay::{PREFETCH_DISTANCE, Probes, Relay, prefetch_relay, with_relay};
use super::word::Phase;
use crate::sync::std_arc::{Arc, Weak};

/// The most members that one turn of the sweeper marks, settles or floods.
const BATCH_MAX: usize = 1024;
/// A smaller batch is not worth a pacer, and would have no witness for a [stranded](Stranded) probe.
const BATCH_MIN: usize = 2;
/// How often per term the sweeper checks a line that has probes out.
const CHECKS_PER_TERM: u64 = 16;
/// The patience with the first scout is this part of a term.
const PATIENCE_PER_TERM: u64 = 8;
/// A line that is too long for its first scouts to cover sends a probe so often per term. So its silence begins soon
/// after a block, and can last a whole term before the flood.
const PROBES_PER_TERM_MIN: u64 = 4;
/// For how many terms a [stranded](Stranded) probe gets no strikes at most.
const STRANDED_TERMS_MAX: u64 = 16;

pub(super) struct Line {
    thread: u32,
    /// The shortest term of any member so far, in ticks.
    term: u64,
    members: Members,
    /// The probes that the sweeper has sent itself, and that are unanswered.
    scouts: Vec<Scout>,
    batch: Option<SentBatch>,
    stranded: Vec<Stranded>,
    backlog: Arc<Backlog>,
    /// Members that have answered on another thread, for the caller to pass to that thread's line.
    migrants: Vec<(u32, Member)>,
    /// Whether the latest scout and its batch are still out. The next ones wait for that.
    is_expecting: bool,
    checked_at: u64,
    /// The tick of the latest sign of life.
    answered_at: Option<u64>,
    /// For how long the executor has owed an answer, without any sign of life.
    silent_for: u64,
    /// The time since the latest scout or sign of life.
    waited: u64,
    /// After so much of `waited`, the sweeper gives up on the latest scout.
    patience: u64,
}

struct Scout {
    relay: Weak<Relay>,
    sent_at: u64,
    /// The number of the latest overdue probe before it, in the [`Backlog`].
    behind: u64,
    /// A later scout has answered, so this one is hung and not queued.
    is_overtaken: bool,
}

struct SentBatch {
    probes: Arc<Probes>,
    pacer: Weak<Relay>,
    sent_at: u64,
    turns_seen: usize,
}

/// An unanswered probe whose pacer has not come back. tokio puts a task that is woken on a worker into a slot that other
/// workers cannot steal from, so it may be healthy behind a blocked pacer. It gets no strikes until a later scout answers on
/// the pacer's thread, or the whole executor is silent.
struct Stranded {
    relay: Weak<Relay>,
    thread: u32,
    since: u64,
}

/// What has become of a probe.
enum Reply {
    /// The task has polled its wait, on this thread.
    Answered(u32),
    /// The task has ended its wait.
    Finished,
    Pending,
    /// The task has not polled, and its wait keeps no lease any more.
    Moot,
}

fn reply_of(relay: &Weak<Relay>) -> Reply {
    let Some(state) = with_relay(relay, |relay| relay.word.load()) else { return Reply::Finished };
    match state.phase() {
        Phase::Waiting | Phase::Woken if state.is_probed() => Reply::Pending,
        Phase::Waiting | Phase::Woken => Reply::Answered(state.thread()),
        _ if state.is_probed() => Reply::Moot,
        _ => Reply::Finished,
    }
}

/// Marks a member as probed and returns it, if its task waits and its lease is wanted. Otherwise it leaves the line.
fn mark(member: Weak<Relay>) -> Option<Weak<Relay>> {
    // Whatever the phase is now: a woken task may poll before the next step, and then does not ask for itself.
    let is_wanted = |relay: &Arc<Relay>| {
        relay.word.load().is_always_wanted()
            || relay.subject().is_some_and(|subject| subject.is_wanted(relay))
    };
    // If the subject panics, the task is probed.
    let is_wanted = with_relay(&member, is_wanted) != Some(false);
    with_relay(&member, |relay| relay.word.probe_or_leave(is_wanted))?.then_some(member)
}

impl Line {
    pub(super) fn new(thread: u32, backlog: Arc<Backlog>) -> Self {
        Self {
            thread,
            term: u64::MAX,
            members: Members::default(),
            scouts: Vec::new(),
            batch: None,
            stranded: Vec::new(),
            backlog,
            migrants: Vec::new(),
            is_expecting: false,
            checked_at: 0,
            answered_at: None,
            silent_for: 0,
            waited: 0,
            patience: 0,
        }
    }

    pub(super) fn admit(&mut self, member: Member, term: u64) {
        self.term = self.term.min(term);
        self.members.admit(member, self.checked_at);
    }

    pub(super) fn term(&self) -> u64 {
        self.term
    }

    pub(super) fn checked_at(&self) -> u64 {
        self.checked_at
    }

    /// Removes the members that belong to other lines, each with its thread.
    pub(super) fn take_migrants(&mut self) -> Vec<(u32, Member)> {
        core::mem::take(&mut self.migrants)
    }

    /// Collects answers and sends probes. Returns the tick of the next check, or `None` if the line has nothing left.
    pub(super) fn check(&mut self, now: u64) -> Option<u64> {
        // 1. Count the time. As with strikes, a pause of the process counts as a third of a term at most.
        let elapsed = now.saturating_sub(self.checked_at).min(self.term / 3 + 1);
        self.checked_at = now;
        self.waited += elapsed;
        if self.is_owed_an_answer() {
            self.silent_for += elapsed;
        }

        // 2. Find what the executor has done since.
        self.collect_scouts();
        self.collect_batch();
        self.collect_stranded(now);

        // 3. Send what is due.
        if self.is_blocked() {
            self.flood();
        } else if self.is_owed_an_answer() && self.waited >= self.patience {
            self.settle_batch();
            if let Some(scout) = self.mark_another_scout().or_else(|| self.mark_first()) {
                self.send(scout);
            }
        } else if !self.is_expecting && (self.has_due_member() || self.is_quiet_for_too_long()) {
            if let Some(scout) = self.mark_first() {
                self.send(scout);
            }
        }
        self.members.shrink();
        self.next_check()
    }

    fn is_owed_an_answer(&self) -> bool {
        self.is_expecting || !self.stranded.is_empty()
    }

    fn is_blocked(&self) -> bool {
        self.is_owed_an_answer() && self.silent_for >= self.term
    }

    /// Returns whether a member is due before the next check would come.
    fn has_due_member(&self) -> bool {
        let soon = self.checked_at.saturating_add(self.term / CHECKS_PER_TERM);
        self.members.first_due().is_some_and(|due| due <= soon)
    }

    /// Returns the time until a long line must probe its first member, even if that is early.
    fn quiet_time_left(&self) -> Option<u64> {
        let left = (self.term / PROBES_PER_TERM_MIN).saturating_sub(self.waited);
        (self.members.len() > BATCH_MIN).then_some(left)
    }

    fn is_quiet_for_too_long(&self) -> bool {
        self.quiet_time_left() == Some(0)
    }

    fn next_check(&self) -> Option<u64> {
        let now = self.checked_at;
        let after = |ticks: u64| Some(now.saturating_add(ticks.max(1)));
        if self.is_blocked() || !self.is_expecting && self.has_due_member() {
            // This turn has used up its budget.
            Some(now)
        } else if self.is_owed_an_answer() || !self.scouts.is_empty() {
            // The batches of a long line follow each other within one such interval, if the executor keeps up.
            let batches =
                if self.has_due_member() { 1 + self.members.len() / BATCH_MAX } else { 1 };
            after(self.term / CHECKS_PER_TERM / batches as u64)
        } else {
            let until_due = self.members.first_due()?.saturating_sub(now);
            after(until_due.min(self.quiet_time_left().unwrap_or(self.term)))
        }
    }
}

// ---- sending ----------------------------------------------------------------------------------------

impl Line {
    fn mark_first(&mut self) -> Option<Weak<Relay>> {
        core::iter::from_fn(|| self.members.pop_front()).take(BATCH_MAX).find_map(mark)
    }

    /// Picks the scout after one that is late. The members next to that one may be hung too, for example if they share an
    /// executor that has stopped. So each attempt starts a third further from the end of the line, which has answered last.
    fn mark_another_scout(&mut self) -> Option<Weak<Relay>> {
        let len = self.members.len();
        let skipped = self.queued_scouts().saturating_sub(1) * len / 3;
        let index = |attempt: usize| len - 1 - (skipped + attempt) % len;
        (0..len.min(BATCH_MAX)).map(|attempt| self.members.take_at(index(attempt))).find_map(mark)
    }

    /// Returns how many scouts may still be in the executor's queue.
    fn queued_scouts(&self) -> usize {
        self.scouts.iter().filter(|scout| !scout.is_overtaken).count()
    }

    /// Wakes a scout that is marked as probed, and gives it the members that are due.
    fn send(&mut self, scout: Weak<Relay>) {
        // 1. Mark the others. A single one is the next scout instead.
        let mut others = Vec::new();
        for _ in 0..BATCH_MAX {
            if !self.has_due_member() {
                break;
            }
            others.extend(self.members.pop_front().and_then(mark));
        }
        if others.len() < BATCH_MIN {
            others.into_iter().for_each(|relay| self.members.push_front(relay));
        } else {
            let probes = Arc::new(Probes::new(others));
            with_relay(&scout, |pacer| {
                drop(pacer.extras().batch.swap(Some(probes.clone())));
                pacer.word.make_pacer();
            });
            let pacer = scout.clone();
            self.batch = Some(SentBatch { probes, pacer, sent_at: self.checked_at, turns_seen: 0 });
        }

        // 2. Wake the scout, even if it has just answered, as it may have missed its batch.
        with_relay(&scout, |relay| relay.wake_task());

        // 3. Each scout that may still be queued doubles the patience. So they never outrun a slow executor.
        let doublings = self.queued_scouts().min(PATIENCE_PER_TERM.ilog2() as usize);
        self.patience = (self.term / PATIENCE_PER_TERM) << doublings;
        self.waited = 0;

        // 4. A short line has sent nothing for up to a term. If it has just grown, a whole term more would delay its flood
        // for too long.
        let quiet_for = self.answered_at.map_or(0, |at| self.checked_at.saturating_sub(at));
        let head_start = quiet_for.min(self.term).saturating_sub(self.term / 2);
        if !self.is_owed_an_answer() {
            self.silent_for = head_start;
        }
        self.is_expecting = true;
        self.scouts.push(Scout {
            relay: scout,
            sent_at: self.checked_at,
            behind: self.backlog.latest(),
            is_overtaken: false,
        });
    }

    /// Starts the strikes of the next members, which wake their tasks. Those may have another executor, or still get to run.
    fn flood(&mut self) {
        self.settle_batch();
        for stranded in core::mem::take(&mut self.stranded) {
            self.give_up_on(&stranded.relay);
        }
        for _ in 0..BATCH_MAX {
            if let Some(relay) = self.members.pop_front().and_then(mark) {
                self.give_up_on(&relay);
            }
        }
        // Otherwise the next turn continues, unless an answer comes.
        self.is_expecting = self.members.len() > 0;
        if !self.is_expecting {
            self.silent_for = 0;
        }
    }

    /// Starts the strikes of a task, unless it has answered or has them already.
    fn start_strikes(&self, relay: &Arc<Relay>) {
        if relay.word.make_overdue() {
            relay.extras().strikes.lock().ticket = Some(self.backlog.issue());
            relay.visit();
        }
    }

    /// Leaves a relay to its strikes. It joins a line again if its task runs.
    fn give_up_on(&self, relay: &Weak<Relay>) {
        with_relay(relay, |relay| {
            self.start_strikes(relay);
            relay.word.suspend();
            relay.visit();
        });
    }
}

// ---- collecting -------------------------------------------------------------------------------------

impl Line {
    fn note_sign_of_life(&mut self) {
        self.answered_at = Some(self.checked_at);
        self.silent_for = 0;
        self.waited = 0;
        self.is_expecting = self.batch.is_some();
    }

    fn collect_scouts(&mut self) {
        for scout in core::mem::take(&mut self.scouts) {
            match reply_of(&scout.relay) {
                Reply::Pending => {
                    with_relay(&scout.relay, |relay| self.start_strikes(relay));
                    self.scouts.push(scout);
                }
                Reply::Answered(thread) => {
                    self.backlog.overtake(scout.behind);
                    self.release_stranded(thread);
                    self.take_back(scout, thread);
                }
                Reply::Finished => self.take_back(scout, self.thread),
                Reply::Moot => self.members.push_front(scout.relay),
            }
        }
    }

    /// Makes a scout whose task has run a member again.
    fn take_back(&mut self, scout: Scout, thread: u32) {
        self.note_sign_of_life();
        for earlier in &mut self.scouts {
            earlier.is_overtaken = true;
        }
        if self.batch.is_some() && self.has_due_member() {
            // It is known to run, so it takes the next batch too.
            self.members.push_front(scout.relay);
        } else {
            self.requeue(scout.relay, thread, scout.sent_at);
        }
    }

    fn collect_batch(&mut self) {
        let Some(batch) = &mut self.batch else { return };
        let progress = batch.probes.progress();
        if progress.turns > batch.turns_seen {
            batch.turns_seen = progress.turns;
            if batch.probes.is_done(progress) {
                self.settle_batch();
            }
            self.note_sign_of_life();
        }
    }

    /// Closes the batch, and puts each of its relays where it belongs.
    fn settle_batch(&mut self) {
        let Some(SentBatch { probes, pacer, sent_at, .. }) = self.batch.take() else { return };
        let progress = probes.close();
        with_relay(&pacer, |pacer| drop(pacer.extras().batch.swap(None)));

        // Those that have answered come last, so that `requeue` keeps them as witnesses if a probe is stranded.
        let mut answered = Vec::new();
        let mut unsent = Vec::new();
        for (index, relay) in probes.entries().iter().enumerate() {
            if let Some(later) = probes.entries().get(index + PREFETCH_DISTANCE) {
                prefetch_relay(later);
            }
            match (reply_of(relay), progress.delivery(index)) {
                (Reply::Answered(thread), _) => answered.push((relay.clone(), thread)),
                (Reply::Finished | Reply::Moot, _) => answered.push((relay.clone(), self.thread)),
                (Reply::Pending, Delivery::Confirmed) => self.give_up_on(relay),
                (Reply::Pending, Delivery::Unconfirmed) => self.stranded.push(Stranded {
                    relay: relay.clone(),
                    thread: progress.thread,
                    since: self.checked_at,
                }),
                (Reply::Pending, Delivery::Unsent) => unsent.push(relay.clone()),
            }
        }
        // They keep their order, or batches that are always closed early would never reach some of them.
        while let Some(relay) = unsent.pop() {
            self.members.push_front(relay);
        }
        for (relay, thread) in answered {
            self.requeue(relay, thread, sent_at);
        }
    }

    fn collect_stranded(&mut self, now: u64) {
        let longest = self.term.saturating_mul(STRANDED_TERMS_MAX);
        for stranded in core::mem::take(&mut self.stranded) {
            match reply_of(&stranded.relay) {
                Reply::Pending if now.saturating_sub(stranded.since) < longest => {
                    self.stranded.push(stranded);
                }
                Reply::Pending => self.give_up_on(&stranded.relay),
                _ => self.requeue(stranded.relay, self.thread, stranded.since),
            }
        }
    }

    /// Starts the strikes of the probes that were stranded on a thread, which has run a scout since.
    fn release_stranded(&mut self, thread: u32) {
        for stranded in core::mem::take(&mut self.stranded) {
            if stranded.thread == thread {
                self.give_up_on(&stranded.relay);
            } else {
                self.stranded.push(stranded);
            }
        }
    }

    /// Makes a relay due a term after its probe, in the line of the thread on which it has answered.
    fn requeue(&mut self, relay: Weak<Relay>, thread: u32, probed_at: u64) {
        let member = Member { relay, due: probed_at.saturating_add(self.term) };
        // While a probe is stranded, the others stay as witnesses that the executor is not blocked.
        if thread == self.thread || !self.stranded.is_empty() {
            self.members.push_back(member);
        } else {
            self.migrants.push((thread, member));
        }
    }
}
