//! Probes the wanted relays of one executor, at its pace. `docs/internals/idle.md` has the reasons.
//!
//! A relay waits among the [active](super::activity) ones until its task is quiet. Then it is a *member*, and due at once.
//!
//! 1. The sweeper marks the members that are due as probed, and wakes only one of them: the *scout*.
//! 2. The scout becomes the pacer of the [batch](super::batch) of the others, and wakes them from the executor's own thread.
//! 3. The sweeper *settles* the batch. A task that has answered is due again in a term, and the others get strikes.
//! 4. If nothing happens for a while, the sweeper tries another scout, and doubles its patience.
//! 5. After up to a term of silence, the executor counts as blocked, and the sweeper *floods* it: all members get strikes.
//!
//! A relay is in one place at a time: among the active ones, the members, the scouts or the stranded, or in the batch.

use super::activity::{Activity, ROUNDS_PER_TERM, active_time};
use super::backlog::{Backlog, Position};
use super::batch::Delivery;
use super::members::{ActiveMembers, Member, Members};
use super::relay::{Executor, PREFETCH_DISTANCE, Probes, Relay, prefetch_relay, with_relay};
use super::word::{Marked, Phase};
use crate::sync::panics;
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
    executor: Executor,
    /// The shortest term of any member so far, in ticks.
    term: u64,
    active: ActiveMembers,
    members: Members,
    /// The probes that the sweeper has sent itself, and that are unanswered.
    scouts: Vec<Scout>,
    batch: Option<SentBatch>,
    stranded: Vec<Stranded>,
    backlog: Arc<Backlog>,
    /// Relays whose tasks have run on another executor, for the caller to pass to that one's line.
    migrants: Vec<(Executor, Arrival)>,
    /// How many members have got strikes from the current flood, or from one that the caller has not reported yet.
    flooded: Option<usize>,
    /// Whether the latest scout and its batch are still out. The next ones wait for that.
    is_expecting: bool,
    checked_at: u64,
    /// The earliest tick at which the executor can have blocked.
    alive_at: u64,
    /// For how long the executor has owed an answer, without any sign of life.
    silent_for: u64,
    /// The time since the latest scout or sign of life.
    waited: u64,
    /// After so much of `waited`, the sweeper gives up on the latest scout.
    patience: u64,
}

/// A relay that comes to a line.
pub(super) enum Arrival {
    /// From the watchdog.
    Active(Weak<Relay>),
    /// Its task has just become quiet.
    Quiet(Weak<Relay>),
    /// Its task has answered a probe a term before it is due.
    Answered(Member),
}

struct Scout {
    relay: Weak<Relay>,
    sent_at: u64,
    position: Position,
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
    /// The task has polled its wait, on this executor.
    Answered(Executor),
    /// The task has ended its wait.
    Finished,
    Pending,
    /// The task has not polled, and its wait keeps no lease any more.
    Moot,
}

fn reply_of(relay: &Weak<Relay>) -> Reply {
    let reply = |relay: &Arc<Relay>| {
        let state = relay.word.load();
        match state.phase() {
            Phase::Waiting | Phase::Woken if state.is_probed() => Reply::Pending,
            Phase::Waiting | Phase::Woken => Reply::Answered(relay.executor()),
            _ if state.is_probed() => Reply::Moot,
            _ => Reply::Finished,
        }
    };
    with_relay(relay, reply).unwrap_or(Reply::Finished)
}

/// Asks whether a member's lease is still wanted, and [marks](super::word::Word::mark) it.
fn mark_relay(relay: &Arc<Relay>, activity: Activity) -> Marked {
    // Whatever the phase is now: a woken task may poll before the next step, and then does not ask for itself.
    let is_wanted = || {
        relay.word.load().is_always_wanted()
            || relay.subject().is_some_and(|subject| subject.is_wanted(relay))
    };
    // If the subject panics, the task is probed.
    relay.word.mark(panics::catch(is_wanted) != Some(false), activity)
}

impl Line {
    pub(super) fn new(executor: Executor, backlog: Arc<Backlog>) -> Self {
        Self {
            executor,
            term: u64::MAX,
            active: ActiveMembers::default(),
            members: Members::default(),
            scouts: Vec::new(),
            batch: None,
            stranded: Vec::new(),
            backlog,
            migrants: Vec::new(),
            flooded: None,
            is_expecting: false,
            checked_at: 0,
            alive_at: 0,
            silent_for: 0,
            waited: 0,
            patience: 0,
        }
    }

    pub(super) fn admit(&mut self, arrival: Arrival, term: u64, now: u64) {
        self.term = self.term.min(term);
        let (alive_at, member) = match arrival {
            Arrival::Active(relay) => {
                return self.active.admit(Member { relay, due: self.next_round(now) });
            }
            Arrival::Quiet(relay) => {
                let longest = active_time(self.term) + self.term / ROUNDS_PER_TERM;
                (now.saturating_sub(longest), Member::due_now(relay))
            }
            Arrival::Answered(member) => (member.due.saturating_sub(self.term), member),
        };
        // A line without members had no reason to ask for a sign of life.
        if self.members.len() == 0 && !self.is_owed_an_answer() {
            self.alive_at = self.alive_at.max(alive_at);
        }
        self.members.admit(member, now);
    }

    pub(super) fn term(&self) -> u64 {
        self.term
    }

    pub(super) fn checked_at(&self) -> u64 {
        self.checked_at
    }

    /// Removes the relays that belong to other lines, each with its executor.
    pub(super) fn take_migrants(&mut self) -> Vec<(Executor, Arrival)> {
        core::mem::take(&mut self.migrants)
    }

    /// Returns how many leases are at stake, once after each flood.
    #[cfg(feature = "tracing")]
    pub(super) fn take_flooded(&mut self) -> Option<usize> {
        let has_ended = !self.is_blocked();
        let flooded = self.flooded.take_if(|_| has_ended)?;
        Some(flooded + self.scouts.len()).filter(|leases| *leases > 0)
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
        self.collect_progress();
        self.collect_scouts();
        self.collect_batch();
        self.collect_stranded(now);
        self.collect_quiet();

        // 3. Send what is due.
        if self.is_blocked() {
            self.flood();
        } else if self.is_owed_an_answer() && self.waited >= self.patience {
            self.settle_batch();
            match self.mark_another_scout().or_else(|| self.mark_first()) {
                Some(scout) => self.send(scout),
                // Without a task that could answer, silence says nothing about the executor.
                None => self.is_expecting = self.queued_scouts() + self.members.len() > 0,
            }
        } else if !self.is_expecting
            && (self.has_due_member() || self.is_quiet_for_too_long())
            && let Some(scout) = self.mark_first()
        {
            self.send(scout);
        }
        self.members.shrink();
        self.active.shrink();
        match (self.next_check(), self.active.first_due()) {
            (Some(check), Some(round)) => Some(check.min(round)),
            (check, round) => check.or(round),
        }
    }

    /// Returns the tick at which the active relays are checked next. They share it, so that they share a turn of the sweeper.
    fn next_round(&self, now: u64) -> u64 {
        let interval = (self.term / ROUNDS_PER_TERM).max(1);
        (now - now % interval).saturating_add(interval)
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
        // The active relays count, as they all become members if the executor blocks.
        let len = self.members.len() + self.active.len();
        (self.members.len() > 0 && len > BATCH_MIN).then_some(left)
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
    /// Marks a member as probed and returns it, if its task is quiet and its lease is wanted.
    fn mark(&mut self, member: Weak<Relay>) -> Option<Weak<Relay>> {
        match with_relay(&member, |relay| mark_relay(relay, relay.activity()))? {
            Marked::Probed => return Some(member),
            Marked::Deferred => self.defer(member),
            Marked::Left => {}
        }
        None
    }

    fn defer(&mut self, relay: Weak<Relay>) {
        self.active.push_back(Member { relay, due: self.next_round(self.checked_at) });
    }

    /// Removes the first member, and [marks](Self::mark) it.
    fn mark_front(&mut self) -> Option<Weak<Relay>> {
        let member = self.members.pop_front()?;
        self.mark(member)
    }

    fn mark_first(&mut self) -> Option<Weak<Relay>> {
        (0..self.members.len().min(BATCH_MAX)).find_map(|_| self.mark_front())
    }

    /// Picks the scout after one that is late. The members next to that one may be hung too, for example if they share an
    /// executor that has stopped. So each attempt starts a third further from the end of the line, which has answered last.
    ///
    /// Returns `None` if no scout is late. Then only the pacer is, and the members that have waited longest come first.
    fn mark_another_scout(&mut self) -> Option<Weak<Relay>> {
        let len = self.members.len();
        let skipped = self.queued_scouts().checked_sub(1)? * len / 3;
        let index = |attempt: usize| len - 1 - (skipped + attempt) % len;
        (0..len.min(BATCH_MAX)).find_map(|attempt| {
            let member = self.members.take_at(index(attempt));
            self.mark(member)
        })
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
            others.extend(self.mark_front());
        }
        if others.len() < BATCH_MIN {
            others.into_iter().for_each(|relay| self.members.push_front(relay));
        } else {
            let probes = Arc::new(Probes::new(others, self.executor.waker_kind));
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

        // 4. A line that was short, or whose tasks were active, has sent nothing for up to a term. A whole term more would
        // delay its flood for too long.
        let unchecked_for = self.checked_at.saturating_sub(self.alive_at);
        let head_start = unchecked_for.min(self.term).saturating_sub(self.term / 2);
        if !self.is_owed_an_answer() {
            self.silent_for = head_start;
        }
        self.is_expecting = true;
        self.scouts.push(Scout {
            relay: scout,
            sent_at: self.checked_at,
            position: self.backlog.end(),
            is_overtaken: false,
        });
    }

    /// Starts the strikes of the next members, which wake their tasks. Those may have another executor, or still get to run.
    fn flood(&mut self) {
        self.settle_batch();
        let mut flooded = self.flooded.unwrap_or(0) + self.stranded.len();
        for stranded in core::mem::take(&mut self.stranded) {
            self.give_up_on(&stranded.relay);
        }
        for _ in 0..self.members.len().min(BATCH_MAX) {
            if let Some(relay) = self.mark_front() {
                self.give_up_on(&relay);
                flooded += 1;
            }
        }
        self.flooded = cfg!(feature = "tracing").then_some(flooded);

        // Otherwise the next turn continues, unless an answer comes.
        self.is_expecting = self.members.len() > 0;
        if !self.is_expecting {
            self.silent_for = 0;
        }
    }

    /// Starts the strikes of a task, unless it has answered or has them already.
    fn start_strikes(&self, relay: &Arc<Relay>) {
        if relay.word.make_overdue() {
            let (ticket, position) = self.backlog.issue();
            drop(relay.extras().ticket.swap(Some(Arc::new(ticket))));
            relay.extras().strikes.lock().position = Some(position);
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
        self.alive_at = self.checked_at;
        self.silent_for = 0;
        self.waited = 0;
        self.is_expecting = self.batch.is_some();
    }

    /// Ends the silence if the executor is working towards the first queued scout, for example through an earlier flood.
    /// Another flood would only queue behind that one.
    fn collect_progress(&mut self) {
        let queued = self.scouts.iter_mut().filter(|scout| !scout.is_overtaken);
        for (index, scout) in queued.enumerate() {
            // Each is asked, so that none reports old progress once it is the first.
            if scout.position.has_moved_up() && index == 0 {
                self.silent_for = 0;
            }
        }
    }

    fn collect_scouts(&mut self) {
        for scout in core::mem::take(&mut self.scouts) {
            match reply_of(&scout.relay) {
                Reply::Pending => {
                    with_relay(&scout.relay, |relay| self.start_strikes(relay));
                    self.scouts.push(scout);
                }
                Reply::Answered(executor) => {
                    scout.position.overtake();
                    self.release_stranded(executor);
                    self.take_back(scout, executor);
                }
                Reply::Finished => self.take_back(scout, self.executor),
                Reply::Moot => self.members.push_front(scout.relay),
            }
        }
    }

    /// Makes a scout whose task has run a member again.
    fn take_back(&mut self, scout: Scout, executor: Executor) {
        self.note_sign_of_life();
        if !scout.is_overtaken {
            // A later scout needs as long as this one did. With less patience, each would lose its batch before it runs.
            let delay = self.checked_at.saturating_sub(scout.sent_at);
            self.patience = self.patience.max(delay.min(self.term));
        }
        for earlier in &mut self.scouts {
            earlier.is_overtaken = true;
        }
        if self.batch.is_some() && self.has_due_member() && self.is_own_kind(executor) {
            // It is known to run, so it takes the next batch too.
            self.members.push_front(scout.relay);
        } else {
            self.requeue(scout.relay, executor, scout.sent_at);
        }
    }

    fn collect_batch(&mut self) {
        let Some(batch) = &mut self.batch else { return };
        let progress = batch.probes.progress();
        // A pacer that has ended its wait takes no more turns, so the rest of its batch needs another at once.
        let has_ended = matches!(reply_of(&batch.pacer), Reply::Finished);
        if progress.turns > batch.turns_seen || has_ended {
            batch.turns_seen = progress.turns;
            if batch.probes.is_done(progress) || has_ended {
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
                (Reply::Answered(executor), _) => answered.push((relay.clone(), executor)),
                (Reply::Finished | Reply::Moot, _) => answered.push((relay.clone(), self.executor)),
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
        for (relay, executor) in answered {
            self.requeue(relay, executor, sent_at);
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
                _ => self.requeue(stranded.relay, self.executor, stranded.since),
            }
        }
    }

    /// Checks the active relays whose round has come, and makes those members whose tasks have become quiet.
    fn collect_quiet(&mut self) {
        let now = self.checked_at;
        for _ in 0..BATCH_MAX {
            let Some(member) = self.active.pop_due(now) else { break };
            let Some((activity, executor)) =
                with_relay(&member, |it| (it.activity(), it.executor()))
            else {
                continue;
            };
            match activity {
                // Marking defers it again, unless its lease is no longer wanted.
                Activity::Active => {
                    if let Some(relay) = self.mark(member) {
                        self.admit(Arrival::Quiet(relay), self.term, now);
                    }
                }
                Activity::Quiet if executor == self.executor => {
                    self.admit(Arrival::Quiet(member), self.term, now);
                }
                Activity::Quiet => self.migrants.push((executor, Arrival::Quiet(member))),
            }
        }
    }

    /// Starts the strikes of the probes that were stranded on a thread, which has run a scout since.
    fn release_stranded(&mut self, executor: Executor) {
        for stranded in core::mem::take(&mut self.stranded) {
            if stranded.thread == executor.thread && self.is_own_kind(executor) {
                self.give_up_on(&stranded.relay);
            } else {
                self.stranded.push(stranded);
            }
        }
    }

    /// Makes a relay due a term after its probe, in the line of the executor on which it has answered.
    fn requeue(&mut self, relay: Weak<Relay>, executor: Executor, probed_at: u64) {
        let member = Member { relay, due: probed_at.saturating_add(self.term) };
        // While a probe is stranded, the others stay as witnesses that the executor is not blocked.
        let is_witness = !self.stranded.is_empty() && self.is_own_kind(executor);
        if executor == self.executor || is_witness {
            self.members.push_back(member);
        } else {
            self.migrants.push((executor, Arrival::Answered(member)));
        }
    }

    /// Returns whether an executor may be another worker of this line's runtime.
    fn is_own_kind(&self, executor: Executor) -> bool {
        executor.waker_kind == self.executor.waker_kind
    }
}
