//! The actor of a run, which fails at random and records its steps.

use std::future::pending;
use std::panic::resume_unwind;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use fastrand::Rng;
use leasehold_actors::{Actor, Actors, Context, Fatal, Handler, Step, StopReason};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use super::history::{Entry, Event, Instance, Method, Outcome, Request, Target};
use crate::harness::Name;

/// What a seed selects for a whole run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    pub(super) is_exact: bool,
    pub(super) term: Duration,
    pub(super) processes: usize,
    pub(super) keys: u8,
    pub(super) max_actors: usize,
    pub(super) mailbox_capacity: usize,
    pub(super) idle_timeout: Duration,
    /// How many steps of 1,000 fail.
    pub(super) faults: u32,
    pub(super) outage: Option<Outage>,
    pub(super) has_revocations: bool,
    /// Whether a process is shut down under load.
    pub(super) has_shutdown: bool,
}

/// A time in which one kind of step always fails in the first process.
#[derive(Clone, Copy, Debug)]
pub(super) struct Outage {
    pub(super) step: Step,
    pub(super) from: Duration,
    pub(super) length: Duration,
}

/// What the actors and the clients of all processes share.
pub(super) struct Run {
    pub(super) settings: Settings,
    origin: Instant,
    entries: Mutex<Vec<Entry>>,
    random: Mutex<Rng>,
    last_id: AtomicU32,
    pub(super) messages: Census,
    pub(super) replies: Census,
    pub(super) actors: Census,
    pub(super) shared: Census,
}

/// Counts the values that hold a clone of it.
#[derive(Clone, Default)]
pub(super) struct Census(Arc<()>);

impl Census {
    pub(super) fn count(&self) -> usize {
        Arc::strong_count(&self.0) - 1
    }
}

impl Run {
    pub(super) fn new(settings: Settings, random: Rng) -> Arc<Self> {
        Arc::new(Self {
            settings,
            origin: Instant::now(),
            entries: Mutex::default(),
            random: Mutex::new(random),
            last_id: AtomicU32::new(0),
            messages: Census::default(),
            replies: Census::default(),
            actors: Census::default(),
            shared: Census::default(),
        })
    }

    pub(super) fn record(&self, event: Event) {
        self.entries.lock().unwrap().push(Entry { at: self.origin.elapsed(), event });
    }

    pub(super) fn entries(&self) -> Vec<Entry> {
        self.entries.lock().unwrap().clone()
    }

    pub(super) fn next_id(&self) -> u32 {
        self.last_id.fetch_add(1, Relaxed)
    }

    pub(super) fn below(&self, bound: u32) -> u32 {
        self.random.lock().unwrap().u32(..bound)
    }

    /// Returns a time below so many hundredths of a term.
    pub(super) fn time_below(&self, hundredths: u32) -> Duration {
        self.settings.term / 100 * self.below(hundredths)
    }

    pub(super) fn any_key(&self) -> u8 {
        self.below(self.settings.keys.into()) as u8
    }

    /// Returns whether this kind of step is in an outage.
    fn is_down(&self, process: usize, step: Step) -> bool {
        self.settings.outage.is_some_and(|outage| {
            let time = outage.from..outage.from + outage.length;
            outage.step == step && process == 0 && time.contains(&self.origin.elapsed())
        })
    }

    /// Records that a message is about to be posted, and returns it.
    pub(super) fn message(
        &self,
        to: Target,
        method: Method,
        max_wait: Option<Duration>,
    ) -> Message {
        let id = self.next_id();
        self.record(Event::Sending { id, to, method, max_wait });
        Message { id, _census: self.messages.clone() }
    }
}

pub(super) fn name_of(key: u8) -> Name {
    Name::of(&key.to_string())
}

pub(super) fn key_of(name: &Name) -> u8 {
    name.as_str().parse().unwrap()
}

/// What the actors of one process share.
pub(super) struct Shared {
    pub(super) run: Arc<Run>,
    pub(super) process: usize,
    pub(super) _census: Census,
}

pub(super) struct Message {
    pub(super) id: u32,
    _census: Census,
}

pub(super) struct Reply {
    pub(super) id: u32,
    _census: Census,
}

pub(super) struct Erratic {
    _census: Census,
}

/// Sends a one-way message, and records the outcome. `from` is the key of the step that sends it, if one does.
pub(super) fn send(actors: &Actors<Erratic>, to: Target, from: Option<Target>) {
    let run = &actors.shared().run;
    let message = run.message(to, Method::Send, None);
    let id = message.id;
    let result = actors.send(&name_of(to.key), message);
    run.record(Event::Sent { id });
    if from == Some(to) {
        run.record(Event::SentToSelf { id });
    }
    let outcome = match result {
        Ok(()) => Outcome::Accepted,
        Err(rejected) => {
            let error = rejected.error.clone();
            Outcome::Error { error, is_returned: rejected.into_message().id == id }
        }
    };
    run.record(Event::Ended { id, outcome });
}

fn instance(cx: &Context<Erratic>) -> Instance {
    let target = Target { process: cx.shared().process, key: key_of(cx.key()) };
    Instance { target, token: cx.token().get() }
}

/// Records a request, and makes it.
fn request(cx: &Context<Erratic>, request: Request) {
    let run = &cx.shared().run;
    run.record(Event::Requested(instance(cx), request));
    match request {
        Request::SetTimer(delay) => cx.set_timer(delay),
        Request::SetTimerIfSooner(delay) => cx.set_timer_if_sooner(delay),
        Request::CancelTimer => cx.cancel_timer(),
        Request::Stop => cx.stop(),
    }
}

/// Runs the body of any step.
async fn work(cx: &Context<Erratic>, step: Step, id: Option<u32>) -> Result<(), Fatal> {
    let run = &cx.shared().run;
    let own = instance(cx).target;
    // Later steps end no timer, or none would last through a long outage.
    let is_early = run.origin.elapsed() < 10 * run.settings.term;
    match run.below(100) {
        0..30 => sleep(run.time_below(10)).await,
        30..33 => sleep(run.time_below(80)).await,
        // This can outlast the term, or time out.
        33..36 => _ = cx.wait(run.time_below(300), sleep(run.time_below(300))).await,
        36..46 => yield_now().await,
        46..54 => request(cx, Request::SetTimer(run.time_below(100))),
        54..57 => request(cx, Request::SetTimerIfSooner(run.time_below(100))),
        57..59 if is_early => request(cx, Request::CancelTimer),
        59..64 if is_early => request(cx, Request::Stop),
        // Keys that keep sending each other failing messages never back off, so an hour of that would take too long.
        64..72 if !is_early && run.is_down(own.process, Step::Message) => {
            send(cx.actors(), own, Some(own));
        }
        64..72 => send(cx.actors(), Target { key: run.any_key(), ..own }, Some(own)),
        72..76 => request(cx, Request::SetTimer(run.time_below(400))),
        // This can exceed the longest backoff.
        76 => request(cx, Request::SetTimer(run.time_below(2_000))),
        _ => {}
    }

    // Each successor then has another message that fails.
    if step == Step::Start && run.is_down(own.process, Step::Message) {
        send(cx.actors(), own, Some(own));
    }
    if run.is_down(own.process, step) || run.below(1_000) < run.settings.faults {
        return fail(cx).await;
    }

    // Under the lock, so that no successor can record its start between the check and the commit.
    let mut entries = run.entries.lock().unwrap();
    cx.watch().check()?;
    let event = Event::Committed { by: instance(cx), step, id };
    entries.push(Entry { at: run.origin.elapsed(), event });
    Ok(())
}

async fn fail(cx: &Context<Erratic>) -> Result<(), Fatal> {
    let run = &cx.shared().run;
    run.record(Event::Faulted(instance(cx)));
    match run.below(4) {
        0 => Err("an error".into()),
        1 => resume_unwind(Box::new("a panic")),
        2 if !run.settings.is_exact => {
            // It blocks its worker until it has lost its lease, and then claims success.
            while cx.watch().check().is_ok() {
                thread::sleep(run.settings.term / 2);
            }
            Ok(())
        }
        _ => pending().await,
    }
}

impl Actor for Erratic {
    type Key = Name;
    type Shared = Shared;

    async fn start(cx: &Context<Self>) -> Result<Self, Fatal> {
        let run = &cx.shared().run;
        run.record(Event::Started(instance(cx)));
        work(cx, Step::Start, None).await?;
        Ok(Self { _census: run.actors.clone() })
    }

    async fn on_timer(&mut self, cx: &Context<Self>) -> Result<(), Fatal> {
        cx.shared().run.record(Event::TimerRang(instance(cx)));
        work(cx, Step::Timer, None).await
    }

    async fn on_stop(self, cx: &Context<Self>, reason: StopReason) -> Result<(), Fatal> {
        cx.shared().run.record(Event::Stopping(instance(cx), reason));
        work(cx, Step::Stop, None).await
    }
}

impl Handler<Message> for Erratic {
    type Reply = Reply;

    async fn handle(&mut self, cx: &Context<Self>, message: Message) -> Result<Reply, Fatal> {
        let run = &cx.shared().run;
        run.record(Event::Began { id: message.id, by: instance(cx) });
        work(cx, Step::Message, Some(message.id)).await?;
        Ok(Reply { id: message.id, _census: run.replies.clone() })
    }
}
