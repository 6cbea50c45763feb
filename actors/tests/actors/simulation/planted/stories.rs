//! Plants the faults that concern one-way messages and timers. Each test tells a valid story, and then changes one thing.

use std::collections::VecDeque;
use std::time::Duration;

use leasehold_actors::{CallError, DropReason, FailureKind, Step, StopReason};

use super::{KEY, commit, error, failure, sending, valid};
use crate::harness::{ms, secs};
use crate::simulation::history::Event::{
    Began, Ended, Faulted, MessagesDropped, Reported, Requested, Running, Sent, SentToSelf,
    ShutdownBegan, ShutdownEnded, Started, StopAsked, StopEnded, Stopping, TimerDropped, TimerRang,
};
use crate::simulation::history::{
    Entry, Event, History, Instance, Losses, Method, Outcome, Request, Target, Totals,
};
use crate::simulation::oracle::check;
use crate::simulation::rules::Rule;

/// Writes an exact history of `KEY`, in which time passes only by [`pass`](Self::pass).
struct Story {
    history: History,
    now: Duration,
    /// The latest instance.
    by: Instance,
    /// The messages that were accepted and have not begun.
    unread: VecDeque<u32>,
    next_id: u32,
    /// Whether the set has `max_actors` at each failure.
    is_full: bool,
}

impl Story {
    /// Begins a story with so many processes, and an idle timeout of a second.
    fn of(processes: usize) -> Self {
        let totals = vec![Totals::default(); processes];
        let history = History { entries: vec![], totals, ..valid() };
        let by = Instance { target: KEY, token: 0 };
        Self {
            history,
            now: Duration::ZERO,
            by,
            unread: VecDeque::new(),
            next_id: 0,
            is_full: false,
        }
    }

    /// Begins a story with an instance that has handled one message.
    fn running() -> Self {
        Self::of(1).send().start().succeed(Step::Start).handle()
    }

    /// Begins a story with an instance whose timer is due in half a second.
    fn with_timer() -> Self {
        Self::running().send().begin().ask(Request::SetTimer(ms(500))).succeed(Step::Message)
    }

    /// Begins a story with a message that waits, as `start` has just failed.
    fn in_outage() -> Self {
        Self::of(1).send().start().fail(Step::Start)
    }

    fn then(mut self, event: Event) -> Self {
        self.history.entries.push(Entry { at: self.now, event });
        self
    }

    fn pass(mut self, millis: u64) -> Self {
        self.now += ms(millis);
        self
    }

    fn post(mut self, method: Method, outcome: Outcome) -> Self {
        let id = self.next_id;
        self.next_id += 1;
        self.then(sending(id, method, None)).then(Sent { id }).then(Ended { id, outcome })
    }

    fn send(mut self) -> Self {
        self.unread.push_back(self.next_id);
        self.post(Method::Send, Outcome::Accepted)
    }

    fn send_to_self(self) -> Self {
        let id = self.next_id;
        let mut story = self.send();
        let accepted = story.history.entries.pop().unwrap().event;
        story.then(SentToSelf { id }).then(accepted)
    }

    /// Starts an instance that sends itself a message, and lets its first message fail.
    fn spin(self) -> Self {
        self.start().send_to_self().succeed(Step::Start).begin().fail(Step::Message)
    }

    fn start(self) -> Self {
        self.start_in(0)
    }

    fn start_in(mut self, process: usize) -> Self {
        let by = Instance { target: Target { process, ..KEY }, token: self.by.token + 1 };
        self.by = by;
        self.history.totals[process].starts += 1;
        self.then(Started(by))
    }

    fn begin(mut self) -> Self {
        let event = Began { id: self.unread.pop_front().unwrap(), by: self.by };
        self.then(event)
    }

    fn ring(self) -> Self {
        let by = self.by;
        self.then(TimerRang(by))
    }

    fn ask(self, request: Request) -> Self {
        let by = self.by;
        self.then(Requested(by, request))
    }

    fn succeed(self, step: Step) -> Self {
        let by = self.by;
        self.then(commit(by, step, None))
    }

    fn fail(mut self, step: Step) -> Self {
        let by = self.by;
        let report = Reported { of: KEY, step, is_cancelled: false, was_full: self.is_full };
        self.history.totals[0].failures += 1;
        self.then(Faulted(by)).then(report)
    }

    /// Lets a failed `start` fail again at the latest moments, until it has done so for this many milliseconds.
    fn keep_failing(mut self, millis: u64) -> Self {
        let mut lasted = 0;
        while lasted < millis {
            let pause = lasted.clamp(100, 10_000);
            lasted += pause;
            self = self.pass(pause).start().fail(Step::Start);
        }
        self
    }

    fn restart(self) -> Self {
        self.start().succeed(Step::Start)
    }

    fn handle(self) -> Self {
        self.begin().succeed(Step::Message)
    }

    fn begin_stop(self, reason: StopReason) -> Self {
        let by = self.by;
        self.then(Stopping(by, reason))
    }

    fn stop(self, reason: StopReason) -> Self {
        self.begin_stop(reason).succeed(Step::Stop)
    }

    fn drop_messages(mut self, reason: DropReason) -> Self {
        let count = self.unread.drain(..).count();
        self.history.totals[0].lost.messages += count;
        self.then(MessagesDropped { of: KEY, count, reason })
    }

    fn drop_timer(mut self, reason: DropReason) -> Self {
        self.history.totals[0].lost.timers += 1;
        self.then(TimerDropped { of: KEY, reason })
    }

    /// Begins a shutdown with a second of grace.
    fn close(self) -> Self {
        self.then(ShutdownBegan { process: 0, grace: secs(1) })
    }

    fn end_shutdown(self, failures: usize, lost: Losses) -> Self {
        self.then(ShutdownEnded { process: 0, failed: vec![KEY.key; failures], lost })
    }

    fn verdict(self) -> Result<(), Rule> {
        let history = self.then(Running(0)).history;
        check(&history).map(drop).map_err(|violation| violation.rule)
    }

    #[track_caller]
    fn assert_valid(self) {
        assert_eq!(self.verdict(), Ok(()));
    }

    #[track_caller]
    fn breaks(self, rule: Rule) {
        assert_eq!(self.verdict(), Err(rule));
    }

    /// Asserts that the story breaks this rule, even by what holds on real threads.
    #[track_caller]
    fn always_breaks(mut self, rule: Rule) {
        self.history.is_exact = false;
        self.breaks(rule);
    }
}

/// Returns a story in which `start` fails for one message, until the idle timeout has passed in a full set.
fn idle_outage() -> Story {
    Story { is_full: true, ..Story::in_outage() }.keep_failing(1_000)
}

#[test]
fn the_oracle_rejects_a_message_that_vanishes_or_is_reported_wrongly() {
    let dropped = |of, count| MessagesDropped { of, count, reason: DropReason::KeptFailing };
    idle_outage().drop_messages(DropReason::KeptFailing).assert_valid();
    idle_outage().always_breaks(Rule::Accounted);
    idle_outage().then(dropped(KEY, 2)).always_breaks(Rule::Accounted);
    idle_outage().then(dropped(Target { key: 1, ..KEY }, 1)).always_breaks(Rule::Accounted);
    Story::running()
        .stop(StopReason::Requested)
        .then(dropped(KEY, 0))
        .always_breaks(Rule::Accounted);

    // The counts add up, but a drop takes all unread messages, and none of them begins later.
    let first_is_dropped = idle_outage().send().then(dropped(KEY, 1));
    first_is_dropped.restart().handle().stop(StopReason::Requested).breaks(Rule::Accounted);
    let second_vanishes = idle_outage().then(dropped(KEY, 1)).send();
    second_vanishes.restart().handle().stop(StopReason::Requested).breaks(Rule::Accounted);
}

#[test]
fn the_oracle_rejects_messages_that_are_dropped_without_their_reason_or_too_late() {
    for reason in [DropReason::KeptFailing, DropReason::Elsewhere, DropReason::Shutdown] {
        Story::in_outage().drop_messages(reason).breaks(Rule::Reason);
    }
    idle_outage().pass(50).drop_messages(DropReason::KeptFailing).breaks(Rule::OnTime);
    let one_more = idle_outage().pass(1_000).start().fail(Step::Start);
    one_more.drop_messages(DropReason::KeptFailing).breaks(Rule::OnTime);
    let one_less = Story { is_full: true, ..Story::in_outage() }.keep_failing(800);
    one_less.drop_messages(DropReason::KeptFailing).breaks(Rule::Reason);

    // They wait for an hour if the set has room, or if a timer keeps the slot anyway.
    let gives_up =
        |millis| Story::in_outage().keep_failing(millis).drop_messages(DropReason::KeptFailing);
    gives_up(3_600_000).assert_valid();
    gives_up(1_000).breaks(Rule::Reason);
    gives_up(3_590_000).breaks(Rule::Reason);
    gives_up(3_610_000).breaks(Rule::OnTime);
    let with_timer =
        Story { is_full: true, ..Story::with_timer() }.send().begin().fail(Step::Message);
    let with_timer = with_timer.send().start().fail(Step::Start).keep_failing(1_000);
    with_timer.drop_messages(DropReason::KeptFailing).breaks(Rule::Reason);
}

#[test]
fn the_oracle_rejects_an_hour_that_does_not_count_from_the_newest_message() {
    let fails = |mut story: Story, times| {
        for _ in 0..times {
            story = story.pass(10_000).start().fail(Step::Start);
        }
        story.drop_messages(DropReason::KeptFailing)
    };
    let late = || Story::in_outage().keep_failing(3_590_000);
    fails(late().send(), 360).assert_valid();
    fails(late().send(), 1).breaks(Rule::Reason);
    fails(late().send(), 361).breaks(Rule::OnTime);

    // A message that `start` sends does not count.
    let own = || late().pass(10_000).start().send_to_self().fail(Step::Start);
    fails(own(), 0).assert_valid();
    fails(own(), 1).breaks(Rule::OnTime);
}

#[test]
fn the_oracle_rejects_a_wrong_backoff_from_own_messages() {
    let recovers = |mut story: Story| {
        story = story.restart();
        while !story.unread.is_empty() {
            story = story.handle();
        }
        story.stop(StopReason::Requested)
    };
    // What the first instance has sent is a finite backlog.
    let after_first = || Story::of(1).send().spin().spin();
    recovers(after_first()).assert_valid();
    recovers(after_first().pass(50)).breaks(Rule::OnTime);

    let once = || Story::in_outage().pass(100).spin();
    recovers(once()).assert_valid();
    recovers(once().pass(50)).breaks(Rule::OnTime);

    // Nor does what was unread at the first failure wait.
    let backlog = || once().spin();
    recovers(backlog()).assert_valid();
    recovers(backlog().pass(50)).breaks(Rule::OnTime);

    let twice = || backlog().spin();
    recovers(twice().pass(50)).assert_valid();
    recovers(twice().pass(40)).breaks(Rule::Backoff);
    recovers(twice().pass(110)).breaks(Rule::OnTime);

    // It grows, and a message from outside ends it.
    let long = || twice().pass(100).spin().pass(100).spin().pass(200).spin();
    recovers(long().pass(400)).assert_valid();
    recovers(long().pass(190)).breaks(Rule::Backoff);
    recovers(long().send()).assert_valid();
    recovers(long().send().pass(200)).breaks(Rule::OnTime);

    // There is none while a message from outside is unread, whenever that was sent.
    let sent_in_backoff = || long().send().spin();
    let sent_in_step = || {
        let refilled = twice().pass(100).start().send_to_self().succeed(Step::Start);
        refilled.begin().send().fail(Step::Message)
    };
    for story in [&sent_in_backoff as &dyn Fn() -> Story, &sent_in_step] {
        recovers(story()).assert_valid();
        let late = recovers(story().pass(100)).then(Running(0));
        let violation = check(&late.history).unwrap_err();
        assert!(violation.detail.contains("from outside is unread"), "{violation:?}");
    }

    // What a handler sends causes none.
    let resent = || once().restart().begin().send_to_self().fail(Step::Message);
    recovers(resent()).assert_valid();
    recovers(resent().pass(50)).breaks(Rule::OnTime);

    // Messages from outside cause none.
    let refilled = || once().restart().begin().send().fail(Step::Message);
    recovers(refilled()).assert_valid();
    recovers(refilled().pass(50)).breaks(Rule::OnTime);
}

#[test]
fn the_oracle_rejects_a_wrong_backoff() {
    let recovers = |story: Story| story.restart().handle().stop(StopReason::Requested);
    recovers(Story::in_outage().pass(50)).assert_valid();
    recovers(Story::in_outage().pass(100)).assert_valid();
    recovers(Story::in_outage().pass(40)).breaks(Rule::Backoff);
    recovers(Story::in_outage().pass(110)).breaks(Rule::OnTime);

    // It grows, and a one-way message does not end it.
    let retry = |story: Story| story.pass(100).start().fail(Step::Start);
    recovers(retry(retry(retry(Story::in_outage()))).pass(100)).breaks(Rule::Backoff);
    let story = Story::in_outage().send().restart().handle().handle();
    story.stop(StopReason::Requested).breaks(Rule::Backoff);

    // A call and a stop do, and a failed handler has none.
    let asked = || Story::in_outage().then(StopAsked { id: 9, to: KEY });
    let stopped = StopEnded { id: 9, found: Some(true) };
    recovers(asked()).then(stopped.clone()).assert_valid();
    recovers(asked().pass(50)).then(stopped).breaks(Rule::OnTime);
    let called = |millis| {
        let story = Story::in_outage().then(sending(9, Method::Call, None)).then(Sent { id: 9 });
        let outcome = error(CallError::StartFailed(FailureKind::Cancelled), true);
        story.pass(millis).start().fail(Step::Start).then(Ended { id: 9, outcome }).pass(100)
    };
    recovers(called(0)).assert_valid();
    recovers(called(50)).breaks(Rule::OnTime);
    let failed = || Story::running().send().send().begin().fail(Step::Message);
    recovers(failed()).assert_valid();
    recovers(failed().pass(50)).breaks(Rule::OnTime);

    // In a shutdown, it is the shortest.
    let closed = || Story::in_outage().keep_failing(5_000).close().start().fail(Step::Start);
    recovers(closed().pass(100)).assert_valid();
    recovers(closed().pass(40)).breaks(Rule::Backoff);
    recovers(closed().pass(110)).breaks(Rule::OnTime);
}

#[test]
fn the_oracle_rejects_a_wrong_wait_for_the_timer() {
    let failed = |millis| {
        let story = Story::running().send().begin().ask(Request::SetTimer(ms(millis)));
        story.succeed(Step::Message).send().begin().fail(Step::Message)
    };
    let stops = |story: Story| story.restart().stop(StopReason::Requested);
    for (timer, earliest, latest) in [(0, 50, 100), (500, 500, 500), (60_000, 5_000, 10_000)] {
        stops(failed(timer).pass(earliest)).assert_valid();
        stops(failed(timer).pass(latest)).assert_valid();
        stops(failed(timer).pass(earliest - 10)).breaks(Rule::Backoff);
        stops(failed(timer).pass(latest + 10)).breaks(Rule::OnTime);
    }

    // A call does not wait for it, whether it has come before the failure or after it.
    let call = |story: Story| story.then(sending(9, Method::Call, None)).then(Sent { id: 9 });
    let handles = |mut story: Story| {
        story.unread.push_back(9);
        let story = story.restart().begin().then(Ended { id: 9, outcome: Outcome::Dropped });
        story.succeed(Step::Message).stop(StopReason::Requested)
    };
    let before = || call(Story::with_timer().send().begin()).fail(Step::Message);
    for called in [&before as &dyn Fn() -> Story, &|| call(failed(500))] {
        handles(called()).assert_valid();
        handles(called().pass(50)).breaks(Rule::OnTime);
    }
}

#[test]
fn the_oracle_rejects_a_timer_that_is_early_late_or_not_set() {
    let rings = |story: Story| story.ring().succeed(Step::Timer).stop(StopReason::Requested);
    rings(Story::with_timer().pass(500)).assert_valid();
    rings(Story::with_timer().pass(490)).breaks(Rule::Timer);
    rings(Story::with_timer().pass(510)).breaks(Rule::OnTime);
    rings(Story::with_timer().pass(500).ring().succeed(Step::Timer)).breaks(Rule::Timer);

    let changed = |request| Story::with_timer().send().begin().ask(request).succeed(Step::Message);
    rings(changed(Request::CancelTimer).pass(500)).breaks(Rule::Timer);
    rings(changed(Request::SetTimer(ms(600))).pass(500)).breaks(Rule::Timer);
    rings(changed(Request::SetTimerIfSooner(ms(600))).pass(600)).breaks(Rule::OnTime);

    let busy = || Story::with_timer().send().begin().pass(600).send().succeed(Step::Message);
    rings(busy().handle()).assert_valid();
    rings(busy().send().handle().handle()).breaks(Rule::Timer);
}

#[test]
fn the_oracle_rejects_a_timer_that_does_not_outlive_a_failure() {
    let rings = |story: Story| story.ring().succeed(Step::Timer).stop(StopReason::Requested);
    // The change of a step that fails does not count.
    let failed =
        || Story::with_timer().send().begin().ask(Request::CancelTimer).fail(Step::Message);
    rings(failed().pass(500).restart()).assert_valid();
    failed().pass(510).breaks(Rule::OnTime);
    failed().pass(500).restart().pass(1_000).stop(StopReason::Idle).breaks(Rule::OnTime);
    for reason in [DropReason::KeptFailing, DropReason::Elsewhere, DropReason::Shutdown] {
        failed().drop_timer(reason).breaks(Rule::Reason);
    }

    // Nor does that of a step which has written in the grace period of a revocation.
    let revoked = || {
        let story = Story::with_timer().send().begin().ask(Request::CancelTimer);
        let mut story = story.then(Event::Revoking { key: KEY.key }).succeed(Step::Message);
        story.history.totals[0].failures += 1;
        story.then(failure(Step::Message))
    };
    rings(revoked().pass(500).restart()).assert_valid();
    revoked().pass(510).breaks(Rule::OnTime);

    // A stop that the failure has preceded does not end it.
    let asked = || {
        let story = Story::with_timer().send().begin().then(StopAsked { id: 9, to: KEY });
        story.fail(Step::Message).then(StopEnded { id: 9, found: None })
    };
    rings(asked().pass(500).restart()).assert_valid();
    asked().pass(510).breaks(Rule::OnTime);

    // A failed run is repeated after a backoff, even if a message starts the successor at once.
    let failed =
        || Story::with_timer().pass(500).ring().fail(Step::Timer).send().restart().handle();
    rings(failed().pass(100)).assert_valid();
    rings(failed()).breaks(Rule::Timer);
    rings(failed().pass(110)).breaks(Rule::OnTime);
}

#[test]
fn the_oracle_rejects_a_timer_that_is_not_given_up_after_an_hour() {
    for step in [Step::Start, Step::Timer] {
        let attempt = |story: Story| match step {
            Step::Start => story.start().fail(step),
            _ => story.restart().ring().fail(step),
        };
        let fails_for = |time| {
            let mut story = Story::with_timer().pass(500).send().begin().fail(Step::Message);
            story = attempt(story.pass(100));
            let since = story.now;
            while story.now - since < time {
                story.now += (story.now - since).clamp(ms(100), secs(10));
                story = attempt(story);
            }
            story
        };
        fails_for(secs(3_600)).drop_timer(DropReason::KeptFailing).assert_valid();
        fails_for(secs(3_580)).drop_timer(DropReason::KeptFailing).breaks(Rule::Reason);
        fails_for(secs(3_620)).drop_timer(DropReason::KeptFailing).breaks(Rule::OnTime);
    }
}

#[test]
fn the_oracle_rejects_a_timer_that_outlives_a_stop() {
    let rings = |story: Story| {
        let story = story.send().restart().handle().pass(500);
        story.ring().succeed(Step::Timer).stop(StopReason::Requested)
    };
    let begun = || Story::with_timer().send().begin();
    let ask = StopAsked { id: 9, to: KEY };
    rings(begun().fail(Step::Message)).assert_valid();

    let stopped = Story::with_timer().stop(StopReason::Requested);
    let failed_to_stop = Story::with_timer().begin_stop(StopReason::Requested).fail(Step::Stop);
    let wanted_to = begun().ask(Request::Stop).succeed(Step::Message).fail(Step::Waiting);
    let in_backoff =
        begun().fail(Step::Message).then(ask).then(StopEnded { id: 9, found: Some(false) });
    for story in [stopped, failed_to_stop, wanted_to, in_backoff] {
        rings(story).breaks(Rule::Timer);
    }
    let stopped = Story::with_timer().close().stop(StopReason::Shutdown);
    stopped.drop_timer(DropReason::Shutdown).breaks(Rule::Timer);
}

#[test]
fn the_oracle_rejects_an_eviction_or_an_idle_stop_with_a_timer() {
    for reason in [StopReason::Evicted, StopReason::Idle] {
        Story::with_timer().stop(reason).always_breaks(Rule::Timer);
        let inherited = Story::with_timer().send().begin().fail(Step::Message);
        inherited.pass(500).restart().stop(reason).breaks(Rule::Timer);
    }
}

#[test]
fn the_oracle_rejects_a_step_after_a_reported_failure() {
    let revoked = Story::running().then(Event::Revoking { key: KEY.key });
    revoked.then(failure(Step::Waiting)).send().handle().breaks(Rule::Lifecycle);
}

#[test]
fn the_oracle_rejects_a_distributed_set_that_is_wrong_about_where_a_key_runs() {
    let starting = || Story::of(2).post(Method::Call, Outcome::Dropped).start();
    let rejects = |story: Story| story.post(Method::Send, error(CallError::NotLocal, true));
    let handles = |story: Story| story.succeed(Step::Start).handle().stop(StopReason::Requested);
    handles(starting().send()).assert_valid();
    handles(rejects(Story::of(2)).start().send()).assert_valid();
    handles(Story::of(2).send().start()).breaks(Rule::Local);
    let stopping = starting().succeed(Step::Start).begin_stop(StopReason::Requested);
    handles(stopping.send().succeed(Step::Stop).start()).breaks(Rule::Local);

    let peer_runs = || starting().send().fail(Step::Start).start_in(1).succeed(Step::Start);
    let elsewhere = |story: Story| story.pass(100).drop_messages(DropReason::Elsewhere);
    elsewhere(peer_runs()).stop(StopReason::Requested).assert_valid();
    elsewhere(peer_runs().stop(StopReason::Requested)).breaks(Rule::Reason);
}

#[test]
fn the_oracle_rejects_a_shutdown_that_does_not_keep_its_schedule() {
    let ends = |story: Story| story.succeed(Step::Message).stop(StopReason::Shutdown);
    let stopping = || Story::running().close().begin_stop(StopReason::Shutdown);
    let cancelled = |millis| {
        let mut story = stopping().pass(millis);
        story.history.totals[0].failures += 1;
        story.then(Reported { of: KEY, step: Step::Stop, is_cancelled: true, was_full: false })
    };
    cancelled(1_000).end_shutdown(1, Losses::default()).assert_valid();
    cancelled(990).end_shutdown(1, Losses::default()).breaks(Rule::Shutdown);
    cancelled(1_010).end_shutdown(1, Losses::default()).breaks(Rule::Shutdown);
    stopping().pass(900).then(failure(Step::Stop)).breaks(Rule::Lifecycle);

    let busy = || Story::running().send().send().begin().close();
    ends(busy().pass(500).drop_messages(DropReason::Shutdown)).assert_valid();
    ends(busy().pass(490).drop_messages(DropReason::Shutdown)).breaks(Rule::Reason);
    ends(busy().pass(510).drop_messages(DropReason::Shutdown)).breaks(Rule::OnTime);
    let too_late = Story::running().send().begin().close().pass(510);
    ends(too_late.send().succeed(Step::Message).begin()).breaks(Rule::Shutdown);
    Story::running().close().pass(10).stop(StopReason::Shutdown).breaks(Rule::OnTime);

    let in_backoff = || Story::with_timer().send().begin().fail(Step::Message).close();
    in_backoff().drop_timer(DropReason::Shutdown).assert_valid();
    in_backoff().pass(10).drop_timer(DropReason::Shutdown).breaks(Rule::OnTime);
    in_backoff().restart().stop(StopReason::Shutdown).breaks(Rule::Shutdown);
    in_backoff().end_shutdown(0, Losses::default()).breaks(Rule::Shutdown);
}

#[test]
fn the_oracle_rejects_a_shutdown_that_is_wrong_about_its_losses() {
    let lossy = || {
        let story = Story::with_timer().send().send().begin().close().pass(500);
        story
            .drop_messages(DropReason::Shutdown)
            .fail(Step::Message)
            .drop_timer(DropReason::Shutdown)
    };
    lossy().end_shutdown(1, Losses { messages: 1, timers: 1 }).assert_valid();
    lossy().end_shutdown(0, Losses { messages: 1, timers: 1 }).breaks(Rule::Shutdown);
    lossy().end_shutdown(1, Losses { messages: 0, timers: 1 }).breaks(Rule::Shutdown);
    lossy().end_shutdown(1, Losses { messages: 1, timers: 0 }).breaks(Rule::Shutdown);

    // A failed start that is retried has lost nothing.
    let retried = || {
        let story = Story::in_outage().close().start().fail(Step::Start);
        story.pass(100).restart().handle().stop(StopReason::Shutdown)
    };
    retried().end_shutdown(0, Losses::default()).assert_valid();
    retried().end_shutdown(1, Losses::default()).breaks(Rule::Shutdown);
}
