//! An actor that does what its messages say, and logs its steps.

use std::collections::HashMap;
use std::fmt;
use std::future::pending;
use std::mem;
use std::panic::resume_unwind;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold_actors::{
    Actor, Actors, Builder, Context, DropReason, Failure, FailureKind, Fatal, Handler, Leases,
    Step, StopReason,
};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use super::{Gate, Name, TERM, poll_once};

/// Counts its messages, and replies with the count. Only `on_stop` saves it, so a reply shows whether state was lost.
pub(crate) struct Probe {
    count: u32,
}

/// What a step does.
#[derive(Clone, Debug)]
pub(crate) enum Act {
    Nothing,
    /// Logs a number.
    Note(u32),
    Sleep(Duration),
    /// Sleeps in `Context::wait`, whose limit is twice as long.
    Wait(Duration),
    /// Begins a `Context::wait` with this limit, and forgets its future.
    LeakWait(Duration),
    /// Calls this key, and awaits its reply in `Context::wait`.
    Call(&'static str),
    /// Does this in `Context::wait`, whose limit is 30 terms, and ignores the result.
    Attempt(Box<Act>),
    /// Blocks the thread.
    Block(Gate),
    Fail,
    Panic,
    Hang,
    /// Calls `Context::stop`.
    Stop,
    SetTimer(Duration),
    /// Waits for a permit outside `Context::wait`, and holds it for this long.
    Borrow(Arc<Semaphore>, Duration),
    Run(Code),
    All(Vec<Act>),
}

type Closure = dyn Fn(&Context<Probe>) + Send + Sync;

#[derive(Clone)]
pub(crate) struct Code(Arc<Closure>);

impl fmt::Debug for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Code")
    }
}

impl Act {
    pub(crate) fn run(code: impl Fn(&Context<Probe>) + Send + Sync + 'static) -> Self {
        Self::Run(Code(Arc::new(code)))
    }

    pub(crate) fn then(self, next: Self) -> Self {
        Self::All(vec![self, next])
    }

    async fn perform(self, cx: &Context<Probe>) -> Result<(), Fatal> {
        match self {
            Self::Nothing => {}
            Self::Note(number) => cx.shared().log(cx.key(), Event::Note(number)),
            Self::Sleep(time) => sleep(time).await,
            Self::Wait(time) => cx.wait(2 * time, sleep(time)).await?,
            Self::LeakWait(limit) => {
                let mut wait = Box::pin(cx.wait(limit, pending::<()>()));
                assert!(poll_once(&mut wait).await.is_pending());
                mem::forget(wait);
            }
            Self::Call(key) => {
                _ = cx.wait(30 * TERM, cx.actors().call(key, Self::Nothing)).await??;
            }
            Self::Attempt(act) => _ = cx.wait(30 * TERM, act.boxed(cx)).await,
            Self::Block(gate) => gate.block(),
            Self::Fail => return Err("the database is down".into()),
            // Unlike `panic!`, this prints nothing.
            Self::Panic => resume_unwind(Box::new("a bug")),
            Self::Hang => pending().await,
            Self::Stop => cx.stop(),
            Self::SetTimer(delay) => cx.set_timer(delay),
            Self::Borrow(pool, time) => {
                let _permit = pool.acquire().await?;
                sleep(time).await;
            }
            Self::Run(code) => code.0(cx),
            Self::All(acts) => {
                for act in acts {
                    act.boxed(cx).await?;
                }
            }
        }
        Ok(())
    }

    fn boxed(
        self,
        cx: &Context<Probe>,
    ) -> Pin<Box<dyn Future<Output = Result<(), Fatal>> + Send + '_>> {
        Box::pin(self.perform(cx))
    }
}

/// The beginning of a step other than a message, or an [`Act::Note`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Event {
    Start,
    Note(u32),
    Timer,
    Stop(StopReason),
}

/// What the probes of a set share. Clones see the same.
#[derive(Clone, Default)]
pub(crate) struct World(Arc<Mutex<Records>>);

#[derive(Default)]
struct Records {
    keys: HashMap<String, Record>,
    failures: Vec<Failure<Name>>,
}

#[derive(Default)]
struct Record {
    saved: u32,
    events: Vec<(Instant, Event)>,
    scripts: Vec<(Step, Act)>,
}

impl World {
    fn record<T>(&self, key: &str, visit: impl FnOnce(&mut Record) -> T) -> T {
        visit(self.0.lock().unwrap().keys.entry(key.to_owned()).or_default())
    }

    fn log(&self, key: &Name, event: Event) {
        self.record(key.as_str(), |record| record.events.push((Instant::now(), event)));
    }

    /// Sets what the key's `start`, `on_timer` or `on_stop` does from now on.
    pub(crate) fn script(&self, key: &str, step: Step, act: Act) {
        self.record(key, |record| record.scripts.push((step, act)));
    }

    /// Logs the beginning of a step, and returns its script.
    fn begin(&self, key: &Name, step: Step, event: Event) -> Act {
        self.log(key, event);
        self.record(key.as_str(), |record| {
            let latest = record.scripts.iter().rfind(|(of, _)| *of == step);
            latest.map_or(Act::Nothing, |(_, act)| act.clone())
        })
    }

    /// Returns the count that the key's last `on_stop` has saved.
    pub(crate) fn saved(&self, key: &str) -> u32 {
        self.record(key, |record| record.saved)
    }

    pub(crate) fn events(&self, key: &str) -> Vec<Event> {
        self.record(key, |record| record.events.iter().map(|(_, event)| *event).collect())
    }

    pub(crate) fn notes(&self, key: &str) -> Vec<u32> {
        let number = |event| if let Event::Note(number) = event { Some(number) } else { None };
        self.events(key).into_iter().filter_map(number).collect()
    }

    /// Returns how long after `origin` each such event of the key has happened.
    pub(crate) fn times(&self, key: &str, event: Event, origin: Instant) -> Vec<Duration> {
        self.record(key, |record| {
            let matching = record.events.iter().filter(|(_, other)| *other == event);
            matching.map(|(at, _)| *at - origin).collect()
        })
    }

    /// Returns what `on_failure` has received.
    pub(crate) fn failures(&self) -> Vec<Failure<Name>> {
        self.0.lock().unwrap().failures.clone()
    }

    /// Returns the count and the reason of each report of one-way messages that the key has dropped.
    pub(crate) fn dropped_messages(&self, key: &str) -> Vec<(u64, DropReason)> {
        self.reports(key, |kind| match kind {
            FailureKind::MessagesDropped { count, reason, .. } => Some((count, reason)),
            _ => None,
        })
    }

    /// Returns the reason of each report of a timer that the key has dropped.
    pub(crate) fn dropped_timers(&self, key: &str) -> Vec<DropReason> {
        self.reports(key, |kind| match kind {
            FailureKind::TimerDropped { reason, .. } => Some(reason),
            _ => None,
        })
    }

    fn reports<T>(&self, key: &str, select: impl Fn(FailureKind) -> Option<T>) -> Vec<T> {
        let own = self.failures().into_iter().filter(|failure| failure.key.as_str() == key);
        own.filter_map(|failure| select(failure.kind)).collect()
    }
}

impl Actor for Probe {
    type Key = Name;
    type Shared = World;

    async fn start(cx: &Context<Self>) -> Result<Self, Fatal> {
        cx.shared().begin(cx.key(), Step::Start, Event::Start).boxed(cx).await?;
        Ok(Self { count: cx.shared().saved(cx.key().as_str()) })
    }

    async fn on_timer(&mut self, cx: &Context<Self>) -> Result<(), Fatal> {
        cx.shared().begin(cx.key(), Step::Timer, Event::Timer).boxed(cx).await
    }

    async fn on_stop(self, cx: &Context<Self>, reason: StopReason) -> Result<(), Fatal> {
        cx.shared().begin(cx.key(), Step::Stop, Event::Stop(reason)).boxed(cx).await?;
        cx.shared().record(cx.key().as_str(), |record| record.saved = self.count);
        Ok(())
    }
}

impl Handler<Act> for Probe {
    type Reply = u32;

    async fn handle(&mut self, cx: &Context<Self>, act: Act) -> Result<u32, Fatal> {
        self.count += 1;
        act.boxed(cx).await?;
        Ok(self.count)
    }
}

/// Returns a builder for the paused clock.
pub(crate) fn builder() -> Builder<Probe> {
    Actors::builder("probes", TERM).leases(Leases::on_tokio())
}

/// Builds a set whose failures go to its [`World`].
pub(crate) fn build(builder: Builder<Probe>) -> Actors<Probe> {
    let world = World::default();
    let records = world.0.clone();
    let report = move |failure: &Failure<Name>| {
        // Outside the lock, as the key's `Clone` may panic.
        let failure = failure.clone();
        records.lock().unwrap().failures.push(failure);
    };
    builder.on_failure(report).build(world)
}

/// Returns a set on the paused clock, with the default limits.
pub(crate) fn probes() -> Actors<Probe> {
    build(builder())
}
