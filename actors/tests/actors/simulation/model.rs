//! A model of one key in one process: its one-way messages, its timer, and what must happen next.
//!
//! It replays an [exact](History::is_exact) history. All times count from the beginning of the run.

use std::collections::BTreeSet;
use std::time::Duration;

use leasehold_actors::{DropReason, Step, StopReason};

use super::history::{Entry, Event, History, Method, Outcome, Request, Target};
use super::rules::{Rule, Verdict, Violation, require};
use crate::harness::{ms, secs};

const HOUR: Duration = secs(3_600);
const BACKOFF_MIN: Duration = ms(100);
const BACKOFF_MAX: Duration = secs(10);
const NEVER: Duration = Duration::MAX;
const AT_ONCE: Duration = Duration::ZERO;

/// What a run must reach for the rules of the model to be tested.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Situation {
    MessageOutlivesFailedStart,
    MessagesOutlastIdleTimeout,
    MessagesWaitForAnHour,
    NewMessageExtendsTheHour,
    OwnMessagesBackOff,
    CallOverridesOwnMessages,
    SendOverridesOwnMessages,
    FullSetDropsMessages,
    TimerKeepsMessagesInFullSet,
    SuccessorWaitsForTimer,
    SuccessorWaitsLongestBackoff,
    TimerOutlivesFailedStop,
    StopEndsTimerInBackoff,
    TimerOutlivesFailure,
    FailedTimerRunsAgain,
    FailedStepChangesTimer,
    StartFailsForAnHour,
    TimerFailsForAnHour,
    EvictionBesideTimer,
    ShutdownRetriesStart,
    ShutdownShortensBackoff,
}

/// Checks one key, and adds the situations that it gets into to `reached`.
pub(super) fn check(history: &History, key: Target, reached: &mut BTreeSet<Situation>) -> Verdict {
    let mut model = Model { history, key, position: 0, now: AT_ONCE, state: State::new(), reached };
    for (position, entry) in history.entries.iter().enumerate() {
        model.advance(position, entry).map_err(|Violation { rule, detail }| {
            let detail = format!("{detail}, at entry {position}: {key:?} is in {:?}", model.state);
            Violation { rule, detail }
        })?;
    }
    Ok(())
}

/// When something is due. The jitter of a backoff makes that a range.
#[derive(Clone, Copy, Debug)]
struct Window {
    earliest: Duration,
    latest: Duration,
}

/// What the steps of a key have asked for.
#[derive(Clone, Copy, Debug, Default)]
struct Plan {
    timer: Option<Window>,
    wants_stop: bool,
}

/// A streak of failed messages, which have left only messages unread that `start` has sent.
#[derive(Clone, Copy, Debug)]
struct Spin {
    /// The failure since which the inbox has not become shorter.
    since: Duration,
    /// The number of unread messages at the last failure.
    unread: usize,
    /// What is left of the messages that were unread at the first one.
    backlog: usize,
}

impl Spin {
    fn after_message(self) -> Self {
        Self { backlog: self.backlog.saturating_sub(1), ..self }
    }

    fn after_failure(self, unread: usize, now: Duration) -> Self {
        let since = if unread < self.unread { now } else { self.since };
        Self { since, unread, ..self.after_message() }
    }

    /// Returns for how long it has lasted, if a failure that leaves so many messages unread causes a backoff.
    fn lasted(self, unread: usize, now: Duration) -> Option<Duration> {
        (unread >= self.unread && self.backlog == 0).then(|| now - self.since)
    }
}

#[derive(Debug, Default)]
struct Running {
    step: Option<Step>,
    /// Whether it has inherited one-way messages or the timer from an instance that has failed.
    is_successor: bool,
    /// Replaces the key's plan if the step succeeds.
    draft: Plan,
    /// Whether `Actors::stop` has found this instance.
    is_asked_to_stop: bool,
    /// The messages that have begun although the timer was due.
    ahead_of_timer: usize,
}

#[derive(Debug, Default)]
struct State {
    /// The time of the key's last event.
    changed: Duration,
    running: Option<Running>,
    plan: Plan,
    /// The messages that were posted, and have neither begun nor failed.
    posted: BTreeSet<u32>,
    /// The accepted one-way messages among them.
    unread: BTreeSet<u32>,
    /// Those of them that no `start` after a failure has sent.
    urgent: BTreeSet<u32>,
    /// Those that may need no backoff: they were ahead of a call that may have left, or it is unknown whether the
    /// `start` that has sent them follows a failure.
    maybe_urgent: BTreeSet<u32>,
    /// Whether the last instance has failed while a message was posted. A call then keeps the mailbox, unless it has left.
    may_have_successor: bool,
    /// The last message that the key has sent itself.
    own_message: Option<u32>,
    /// When it last accepted a one-way message from anyone else.
    newest_send: Duration,

    /// A history does not show when a call leaves the inbox without beginning. So this streak is certain, as it has seen no call.
    certain_spin: Option<Spin>,
    /// And this one is the longest that is possible.
    possible_spin: Option<Spin>,
    /// When a successor starts after a failure.
    retry: Option<Window>,
    /// The first of the failed starts since the last successful one.
    start_fails_since: Option<Duration>,
    /// The first of the failed runs of the timer, plus the time by which steps have postponed the further ones.
    timer_fails_since: Option<Duration>,
    last_timer_failure: Duration,
    /// The last failure must be followed by these reports, with `KeptFailing`.
    gives_up_messages: bool,
    gives_up_timer: bool,

    /// The middle of the grace period, once a shutdown has begun.
    half_grace: Duration,
    /// The failures that the shutdown must return.
    shutdown_failures: usize,
}

impl State {
    fn new() -> Self {
        Self { half_grace: NEVER, ..Self::default() }
    }

    fn is_closed(&self) -> bool {
        self.half_grace != NEVER
    }

    /// Returns whether the key has something that needs a successor, even if no caller waits.
    fn has_work(&self) -> bool {
        self.plan.timer.is_some() || !self.unread.is_empty()
    }

    fn has_pending_call(&self) -> bool {
        self.posted.len() > self.unread.len()
    }

    /// Applies a change to both streaks of failed messages.
    fn change_spins(&mut self, change: impl Fn(Spin) -> Option<Spin>) {
        self.certain_spin = self.certain_spin.and_then(&change);
        self.possible_spin = self.possible_spin.and_then(&change);
    }

    /// Continues each streak with a message that has failed now, or begins another.
    fn fail_message(&mut self, now: Duration) {
        let unread = self.unread.len();
        let first = Spin { since: now, unread, backlog: unread };
        let next = |spin: Option<Spin>| spin.map_or(first, |it| it.after_failure(unread, now));
        let is_certain = !self.unread.is_empty()
            && !self.has_pending_call()
            && self.unread.is_disjoint(&self.maybe_urgent);
        self.certain_spin = is_certain.then_some(next(self.certain_spin));
        self.possible_spin = (!self.posted.is_empty()).then_some(next(self.possible_spin));
    }

    /// Returns the longest backoff of a step that has been failing for so long.
    fn backoff(&self, lasted: Duration) -> Duration {
        lasted.clamp(BACKOFF_MIN, if self.is_closed() { BACKOFF_MIN } else { BACKOFF_MAX })
    }

    /// Returns whether an instance runs, and nobody has asked it to stop.
    fn is_staying(&self) -> bool {
        let stays = |it: &Running| it.step != Some(Step::Stop) && !it.is_asked_to_stop;
        self.running.as_ref().is_some_and(stays)
    }

    /// Returns whether an urgent message waits for a successor, although `start` has not failed.
    fn owes_a_successor(&self) -> bool {
        self.retry.is_some() && self.start_fails_since.is_none() && !self.urgent.is_empty()
    }

    /// Returns the time by which the key must have its next event.
    fn deadline(&self) -> Duration {
        if self.gives_up_messages || self.gives_up_timer {
            return AT_ONCE;
        }
        let next = match &self.running {
            None if self.is_closed() && self.unread.is_empty() && self.has_work() => AT_ONCE,
            None => self.retry.map_or(NEVER, |retry| retry.latest),
            Some(Running { step: Some(_), .. }) => NEVER,
            Some(_) if !self.unread.is_empty() || !self.is_staying() || self.is_closed() => AT_ONCE,
            Some(_) => self.plan.timer.map_or(NEVER, |timer| timer.latest),
        };
        if self.unread.is_empty() { next } else { next.min(self.half_grace) }
    }

    /// Forgets each streak of failures that no longer concerns anything.
    fn forget_failures(&mut self) {
        if self.plan.timer.is_none() {
            self.timer_fails_since = None;
        }
        if self.posted.is_empty() && self.running.is_none() {
            self.change_spins(|_| None);
        }
        if !self.has_work() {
            self.start_fails_since = None;
            self.retry = None;
        }
    }
}

struct Model<'a> {
    history: &'a History,
    key: Target,
    position: usize,
    now: Duration,
    state: State,
    reached: &'a mut BTreeSet<Situation>,
}

impl Model<'_> {
    fn advance(&mut self, position: usize, entry: &Entry) -> Verdict {
        self.position = position;
        self.now = entry.at;
        // This rule depends on no streak, so it holds even if the model shares a mistake with the crate.
        let has_waited = self.now > self.state.changed + self.history.slack();
        let backs_off = has_waited && self.state.owes_a_successor();
        require!(OnTime, !backs_off, "it backs off while a message from outside is unread");

        let deadline = self.state.deadline().max(self.state.changed);
        let is_on_time = self.now <= deadline.saturating_add(self.history.slack());
        require!(OnTime, is_on_time, "its next event was due at {deadline:?}");

        let key = self.key;
        match entry.event {
            Event::Sending { id, to, method, .. } if to == key => self.post(id, method),
            Event::Ended { id, ref outcome } if self.state.posted.contains(&id) => {
                self.end_post(id, outcome)?;
            }
            Event::SentToSelf { id } if self.state.posted.contains(&id) => {
                self.state.own_message = Some(id);
            }
            Event::StopAsked { id, to } if to == key => self.ask_to_stop(id),
            Event::Started(by) if by.target == key => self.start()?,
            Event::Began { id, by } if by.target == key => self.begin_message(id)?,
            Event::TimerRang(by) if by.target == key => self.begin_timer()?,
            Event::Stopping(by, reason) if by.target == key => self.begin_stop(reason)?,
            Event::Requested(by, request) if by.target == key => self.request(request)?,
            Event::Committed { by, step, .. } if by.target == key => self.commit(step)?,
            Event::Reported { of, step, was_full, .. } if of == key => self.fail(step, was_full),
            Event::MessagesDropped { of, count, reason } if of == key => {
                self.drop_messages(count, reason)?;
            }
            Event::TimerDropped { of, reason } if of == key => self.drop_timer(reason)?,
            Event::ShutdownBegan { process, grace } if process == key.process => self.close(grace),
            Event::ShutdownEnded { process, ref failed, .. } if process == key.process => {
                require!(Shutdown, !self.state.has_work(), "it has outlived the shutdown");
                let returned = failed.iter().filter(|failed| **failed == key.key).count();
                require!(Shutdown, returned == self.state.shutdown_failures, "{returned} failures");
            }
            Event::Stopping(by, StopReason::Evicted) if by.target.process == key.process => {
                let rests = self.state.running.as_ref().is_some_and(|it| it.step.is_none());
                self.note(Situation::EvictionBesideTimer, rests && self.state.plan.timer.is_some());
                return Ok(());
            }
            _ => return Ok(()),
        }
        self.state.changed = self.now;
        self.state.forget_failures();
        Ok(())
    }

    fn note(&mut self, situation: Situation, is_reached: bool) {
        if is_reached {
            self.reached.insert(situation);
        }
    }

    fn running(&mut self) -> Result<&mut Running, Violation> {
        require!(Lifecycle, self.state.running.is_some(), "no instance runs");
        Ok(self.state.running.as_mut().unwrap())
    }

    fn end_backoff(&mut self) {
        if let Some(retry) = &mut self.state.retry {
            *retry = Window { earliest: AT_ONCE, latest: retry.latest.min(self.now) };
        }
    }

    fn post(&mut self, id: u32, method: Method) {
        self.state.posted.insert(id);
        if method != Method::Send {
            self.state.certain_spin = None;
            self.state.maybe_urgent = self.state.unread.clone();
        }
        // This holds for a full mailbox too.
        let ends_backoff = match method {
            Method::Call => true,
            Method::Send => {
                self.state.start_fails_since.is_none() && !self.history.is_distributed()
            }
            Method::CallIfRunning => false,
        };
        if ends_backoff && !self.state.is_closed() {
            self.end_backoff();
        }
    }

    fn end_post(&mut self, id: u32, outcome: &Outcome) -> Verdict {
        if !matches!(outcome, Outcome::Accepted) {
            self.state.posted.remove(&id);
            return Ok(());
        }
        let is_local = self.state.is_staying() || !self.history.is_distributed();
        require!(Local, is_local, "it has accepted a message");
        self.state.unread.insert(id);
        if self.state.own_message != Some(id) {
            self.state.urgent.insert(id);
            self.state.newest_send = self.now;
            return Ok(());
        }
        let Running { step, is_successor, .. } = *self.running()?;
        if step != Some(Step::Start) || !is_successor && !self.state.may_have_successor {
            self.state.urgent.insert(id);
            return Ok(());
        }
        if !is_successor {
            self.state.maybe_urgent.insert(id);
        }
        Ok(())
    }

    fn ask_to_stop(&mut self, id: u32) {
        // The result shows what becomes of the request.
        let found = self.history.events().skip(self.position).find_map(|event| match *event {
            Event::StopEnded { id: it, found } if it == id => found,
            _ => None,
        });
        if let Some(running) = &mut self.state.running {
            running.is_asked_to_stop = true;
        } else if found == Some(false) {
            let timer = self.state.plan.timer.take();
            self.note(Situation::StopEndsTimerInBackoff, timer.is_some());
        }
        self.end_backoff();
    }

    fn close(&mut self, grace: Duration) {
        if !self.state.is_closed() {
            self.state.half_grace = self.now + grace / 2;
            self.end_backoff();
        }
    }

    fn start(&mut self) -> Verdict {
        let is_successor = self.state.retry.is_some();
        let earliest = self.state.retry.take().map_or(AT_ONCE, |retry| retry.earliest);
        require!(Backoff, self.now >= earliest, "it has started before {earliest:?}");
        let is_needed = !self.state.is_closed() || !self.state.posted.is_empty();
        require!(Shutdown, is_needed, "it has started without a message");
        self.note(Situation::TimerOutlivesFailure, self.state.plan.timer.is_some());
        self.state.running = Some(Running { is_successor, ..Running::default() });
        self.begin(Step::Start)?;
        Ok(())
    }

    fn begin(&mut self, step: Step) -> Result<&mut Running, Violation> {
        let draft = self.state.plan;
        let running = self.running()?;
        running.step = Some(step);
        running.draft = draft;
        Ok(running)
    }

    fn begin_message(&mut self, id: u32) -> Verdict {
        let is_posted = self.state.posted.remove(&id);
        require!(Accounted, is_posted, "a message has begun after it was dropped");
        self.state.unread.remove(&id);
        self.state.urgent.remove(&id);

        let slack = self.history.slack();
        let is_in_time = self.now <= self.state.half_grace.saturating_add(slack);
        require!(Shutdown, is_in_time, "a message has begun in the second half of the grace");

        let is_due = self.state.plan.timer.is_some_and(|timer| timer.latest + slack < self.now);
        let running = self.begin(Step::Message)?;
        running.ahead_of_timer = if is_due { running.ahead_of_timer + 1 } else { 0 };
        require!(Timer, running.ahead_of_timer <= 1, "the timer has waited for two messages");
        Ok(())
    }

    fn begin_timer(&mut self) -> Verdict {
        let is_due = self.state.plan.timer.is_some_and(|timer| timer.earliest <= self.now);
        require!(Timer, is_due, "the timer has run although it was not due");
        self.note(Situation::FailedTimerRunsAgain, self.state.timer_fails_since.is_some());
        let running = self.begin(Step::Timer)?;
        running.draft.timer = None;
        running.ahead_of_timer = 0;
        Ok(())
    }

    fn begin_stop(&mut self, reason: StopReason) -> Verdict {
        let Plan { timer, .. } = std::mem::take(&mut self.state.plan);
        let is_on_purpose = matches!(reason, StopReason::Requested | StopReason::Shutdown);
        require!(Timer, timer.is_none() || is_on_purpose, "it has stopped with a timer");
        self.state.change_spins(|_| None);
        self.begin(Step::Stop)?;
        Ok(())
    }

    fn request(&mut self, request: Request) -> Verdict {
        let now = self.now;
        let running = self.running()?;
        let timer = &mut running.draft.timer;
        match (request, *timer) {
            (Request::SetTimerIfSooner(delay), Some(Window { earliest, latest })) => {
                let due = now + delay;
                *timer = Some(Window { earliest: earliest.min(due), latest: latest.min(due) });
            }
            (Request::SetTimer(delay) | Request::SetTimerIfSooner(delay), _) => {
                *timer = Some(Window { earliest: now + delay, latest: now + delay });
            }
            (Request::CancelTimer, _) => *timer = None,
            (Request::Stop, _) => running.draft.wants_stop = true,
        }
        Ok(())
    }

    fn commit(&mut self, step: Step) -> Verdict {
        // In the grace period of a revocation, a step can still write. It then fails, as it cannot renew its lease.
        let next = self.history.events().nth(self.position + 1);
        if matches!(next, Some(&Event::Reported { of, step: it, .. }) if of == self.key && it == step)
        {
            return Ok(());
        }

        let running = self.running()?;
        running.step = None;
        let draft = running.draft;
        match step {
            Step::Start => {
                self.state.may_have_successor = false;
                let has_failed = self.state.start_fails_since.take().is_some();
                let have_waited = has_failed && !self.state.unread.is_empty();
                self.note(Situation::MessageOutlivesFailedStart, have_waited);
            }
            Step::Message => self.state.change_spins(|spin| Some(spin.after_message())),
            Step::Timer => self.state.timer_fails_since = None,
            Step::Stop => {
                self.state.running = None;
                return Ok(());
            }
            _ => {}
        }
        if self.state.posted.is_empty() || !self.state.urgent.is_empty() {
            self.state.change_spins(|_| None);
        }
        self.state.plan = draft;
        Ok(())
    }

    fn fail(&mut self, step: Step, was_full: bool) {
        let now = self.now;
        let state = &mut self.state;
        let failed = state.running.take().unwrap_or_default();
        state.may_have_successor = !state.posted.is_empty();
        let has_changed_timer = failed.step == Some(Step::Message)
            && failed.draft.timer.is_some() != state.plan.timer.is_some();

        // `Context::stop` ends the timer, even if the instance fails first. An `Actors::stop` that fails ends nothing.
        if state.plan.wants_stop {
            state.plan = Plan::default();
            state.change_spins(|_| None);
        }

        if step == Step::Timer {
            if let (Some(since), Some(timer)) = (&mut state.timer_fails_since, state.plan.timer) {
                *since += timer.latest.saturating_sub(state.last_timer_failure + BACKOFF_MAX);
            }
            state.last_timer_failure = now;
        }

        // The backoff is as long as this step has been failing, with jitter.
        let lasted = match step {
            Step::Start => now - *state.start_fails_since.get_or_insert(now),
            Step::Timer => now - *state.timer_fails_since.get_or_insert(now),
            _ => Duration::ZERO,
        };
        let backoff = state.backoff(lasted);
        let window = Window { earliest: now + backoff / 2, latest: now + backoff };
        let has_timer = state.plan.timer.is_some();
        state.gives_up_timer = has_timer && lasted >= HOUR;
        if step == Step::Timer && has_timer {
            state.plan.timer = Some(window);
        }

        let holds_messages = step == Step::Start && !state.unread.is_empty();
        let is_idle = holds_messages && lasted >= self.history.idle_timeout;
        let frees_slot = is_idle && was_full && (!has_timer || state.gives_up_timer);
        let have_waited = holds_messages && lasted.min(now - state.newest_send) >= HOUR;
        state.gives_up_messages = frees_slot || have_waited;

        let is_retried = holds_messages && !state.gives_up_messages;
        let is_closed = state.is_closed();
        state.shutdown_failures += usize::from(is_closed && !is_retried);

        let gives_up_timer = state.gives_up_timer;
        self.state.retry = Some(match step {
            Step::Start => window,
            Step::Message => self.next_start_after_message(),
            _ => self.next_start(),
        });
        self.note(Situation::FailedStepChangesTimer, has_changed_timer);
        self.note(Situation::TimerOutlivesFailedStop, failed.is_asked_to_stop && has_timer);
        self.note(Situation::MessagesOutlastIdleTimeout, is_idle && !was_full);
        self.note(Situation::MessagesWaitForAnHour, have_waited);
        self.note(Situation::NewMessageExtendsTheHour, is_retried && lasted >= HOUR);
        self.note(Situation::FullSetDropsMessages, frees_slot && lasted < HOUR);
        self.note(Situation::TimerKeepsMessagesInFullSet, is_idle && was_full && is_retried);
        self.note(Situation::ShutdownRetriesStart, is_closed && is_retried);
        self.note(
            Situation::ShutdownShortensBackoff,
            is_retried && lasted > 2 * backoff && is_closed,
        );
        self.note(Situation::StartFailsForAnHour, gives_up_timer && step == Step::Start);
        self.note(Situation::TimerFailsForAnHour, gives_up_timer && step == Step::Timer);
    }

    /// Returns whether a call is certainly in the inbox. One that has not ended may have left it, but not if it begins later.
    fn has_call(&self) -> bool {
        let State { posted, unread, .. } = &self.state;
        let is_call = |id: &u32| posted.contains(id) && !unread.contains(id);
        let begins = |event: &Event| matches!(event, Event::Began { id, .. } if is_call(id));
        self.state.has_pending_call() && self.history.events().skip(self.position).any(begins)
    }

    /// Returns when a successor starts for this timer.
    fn start_for(&self, timer: Window) -> Window {
        let now = self.now;
        Window {
            earliest: timer.earliest.clamp(now + BACKOFF_MIN / 2, now + BACKOFF_MAX / 2),
            latest: timer.latest.clamp(now + BACKOFF_MIN, now + BACKOFF_MAX),
        }
    }

    /// Returns when a successor starts, if a message has just failed.
    fn next_start_after_message(&mut self) -> Window {
        let now = self.now;
        let lasted = |spin: Option<Spin>| spin?.lasted(self.state.unread.len(), now);
        let certain = lasted(self.state.certain_spin);
        let possible = lasted(self.state.possible_spin).filter(|_| !self.state.unread.is_empty());
        self.state.fail_message(now);
        let has_call = self.has_call();
        let has_send = !self.state.urgent.is_empty();
        if has_call || has_send {
            self.note(Situation::CallOverridesOwnMessages, has_call && possible.is_some());
            self.note(Situation::SendOverridesOwnMessages, has_send && certain.is_some());
            self.state.change_spins(|_| None);
            return self.next_start();
        }
        let Some(possible) = possible else { return self.next_start() };

        self.note(Situation::OwnMessagesBackOff, certain.is_some());
        let earliest = certain.map_or(AT_ONCE, |lasted| now + self.state.backoff(lasted) / 2);
        let latest = now + self.state.backoff(possible);
        let Some(timer) = self.state.plan.timer else { return Window { earliest, latest } };
        let for_timer = self.start_for(timer);
        Window { earliest: earliest.min(for_timer.earliest), latest: latest.min(for_timer.latest) }
    }

    /// Returns when a successor starts that needs no backoff, if a step other than `start` has just failed.
    fn next_start(&mut self) -> Window {
        let State { posted, unread, plan, .. } = &self.state;
        let Some(timer) = plan.timer.filter(|_| unread.is_empty() && !self.has_call()) else {
            return Window { earliest: AT_ONCE, latest: self.now };
        };

        let Window { earliest, latest } = self.start_for(timer);
        let earliest = if posted.is_empty() { earliest } else { AT_ONCE };
        self.note(Situation::SuccessorWaitsForTimer, earliest == latest);
        self.note(Situation::SuccessorWaitsLongestBackoff, latest < timer.earliest);
        Window { earliest, latest }
    }

    fn drop_messages(&mut self, count: usize, reason: DropReason) -> Verdict {
        let unread = std::mem::take(&mut self.state.unread);
        require!(Accounted, count == unread.len(), "{count} were dropped, of {unread:?}");
        self.state.posted.retain(|id| !unread.contains(id));
        self.state.urgent.clear();

        let gives_up = std::mem::take(&mut self.state.gives_up_messages);
        let has_reason = match reason {
            DropReason::KeptFailing => gives_up,
            DropReason::Elsewhere => self.runs_elsewhere(),
            _ => self.now >= self.state.half_grace,
        };
        require!(Reason, has_reason, "messages were dropped with {reason:?}");
        Ok(())
    }

    fn drop_timer(&mut self, reason: DropReason) -> Verdict {
        let timer = self.state.plan.timer.take();
        require!(Timer, timer.is_some(), "a timer was dropped that was not set");

        let gives_up = std::mem::take(&mut self.state.gives_up_timer);
        let state = &self.state;
        let has_reason = match reason {
            DropReason::KeptFailing => gives_up,
            DropReason::Elsewhere => self.runs_elsewhere(),
            _ => state.is_closed() && state.running.is_none() && state.unread.is_empty(),
        };
        require!(Reason, has_reason, "the timer was dropped with {reason:?}");
        Ok(())
    }

    /// Returns whether another process has an instance of the key at about this time.
    fn runs_elsewhere(&self) -> bool {
        let slack = self.history.slack();
        let is_peer = |it: Target| it.key == self.key.key && it != self.key;
        let mut peers = BTreeSet::new();
        for Entry { at, event } in self.history.entries.iter() {
            match *event {
                Event::Started(by) if is_peer(by.target) && *at <= self.now + slack => {
                    peers.insert(by.target);
                }
                _ if *at + slack < self.now => peers.retain(|peer| event.ends() != Some(*peer)),
                _ => {}
            }
        }
        !peers.is_empty()
    }
}
