//! An actor whose steps a test chooses, and that logs them.

use std::collections::HashMap;
use std::future::pending;
use std::panic::resume_unwind;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use leasehold::{Lease, Leases, Token};
use tokio::sync::Notify;
use tokio::time::{advance, sleep, timeout};

use crate::on_demand::{Actor, Actors, CallError, Error, Settings};

pub(super) const TERM: Duration = Duration::from_secs(5);
pub(super) const IDLE: Duration = Duration::from_secs(60);
pub(super) const SETTINGS: Settings = Settings { term: TERM, idle: IDLE, max_actors: 10_000 };

/// What a start, a message or a stop does.
#[derive(Clone)]
pub(super) enum Step {
    Succeed,
    /// Sleeps, and succeeds.
    Work(Duration),
    Fail,
    Panic,
    Hang,
    /// Lets two terms pass without yielding, as a blocked thread or a paused process does.
    Block,
    /// Waits for a notification, without renewing.
    Await(Arc<Notify>),
    /// Runs a closure, which may block.
    Run(Arc<dyn Fn() + Send + Sync>),
    /// Sends a step to a key, and waits for at most three terms.
    Call(u64, Box<Step>),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Event {
    Starting,
    Started,
    /// The message with this id has begun.
    Began(u64),
    /// The message with this id has taken effect.
    Applied(u64),
    Stopped,
    /// The actor was dropped, with or without a stop.
    Dropped,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Record {
    pub(super) key: u64,
    pub(super) token: Token,
    pub(super) event: Event,
}

type Choice = Box<dyn Fn() -> Step + Send + Sync>;

pub(super) struct Script {
    start: Choice,
    stop: Choice,
    log: Arc<Mutex<Vec<Record>>>,
    /// The count of each key's messages, which only a stop saves.
    saved: Mutex<HashMap<u64, u64>>,
}

impl Script {
    pub(super) fn new() -> Self {
        Self {
            start: Box::new(|| Step::Succeed),
            stop: Box::new(|| Step::Succeed),
            log: Arc::default(),
            saved: Mutex::default(),
        }
    }

    pub(super) fn on_start(self, step: impl Fn() -> Step + Send + Sync + 'static) -> Self {
        Self { start: Box::new(step), ..self }
    }

    pub(super) fn on_stop(self, step: impl Fn() -> Step + Send + Sync + 'static) -> Self {
        Self { stop: Box::new(step), ..self }
    }

    /// Returns actors that follow this script on tokio's clock.
    pub(super) fn actors(self, settings: Settings) -> Puppets {
        Actors::new(Leases::on_tokio().into(), self, settings)
    }

    pub(super) fn log(&self) -> Vec<Record> {
        self.log.lock().unwrap().clone()
    }

    /// Returns the key of each occurrence of an event.
    pub(super) fn keys_of(&self, event: Event) -> Vec<u64> {
        self.log().iter().filter(|record| record.event == event).map(|record| record.key).collect()
    }

    pub(super) fn count(&self, event: Event) -> usize {
        self.keys_of(event).len()
    }

    pub(super) fn saved(&self, key: u64) -> u64 {
        self.saved.lock().unwrap().get(&key).copied().unwrap_or(0)
    }
}

#[derive(Debug, PartialEq)]
pub(super) enum Reply {
    /// The key's number of messages, including this one.
    Count(u64),
    /// A call to another actor has failed.
    CalleeFailed,
    /// A call to another actor has timed out.
    CalleeTimedOut,
}

/// The error of [`Step::Fail`].
#[derive(Debug, PartialEq)]
pub(super) enum Failure {
    Start,
    Message(u64),
    Stop,
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{self:?} has failed")
    }
}

impl std::error::Error for Failure {}

/// Returns the planned failure that a call has ended with, if any.
pub(super) fn failure(result: &Result<Reply, CallError>) -> Option<&Failure> {
    match result {
        Err(CallError::Failed(error)) => error.downcast_ref(),
        _ => None,
    }
}

pub(super) type Puppets = Arc<Actors<Puppet>>;

pub(super) struct Puppet {
    key: u64,
    token: Token,
    count: u64,
    log: Arc<Mutex<Vec<Record>>>,
}

impl Puppet {
    fn record(&self, event: Event) {
        self.log.lock().unwrap().push(Record { key: self.key, token: self.token, event });
    }
}

impl Drop for Puppet {
    fn drop(&mut self) {
        self.record(Event::Dropped);
    }
}

impl Actor for Puppet {
    type Key = u64;
    type Shared = Script;
    /// An id, and what to do.
    type Message = (u64, Step);
    type Reply = Reply;

    async fn start(actors: &Puppets, lease: &mut Lease<u64>) -> Result<Self, Error> {
        let script = &actors.shared;
        let key = *lease.key();
        let log = script.log.clone();
        let puppet = Self { key, token: lease.token(), count: script.saved(key), log };
        puppet.record(Event::Starting);
        perform((script.start)(), Failure::Start).await?;
        puppet.record(Event::Started);
        Ok(puppet)
    }

    async fn handle(
        &mut self,
        actors: &Puppets,
        lease: &mut Lease<u64>,
        (id, step): (u64, Step),
    ) -> Result<Reply, Error> {
        self.record(Event::Began(id));
        if let Step::Call(key, step) = step {
            let call = timeout(TERM * 3, actors.call(&key, (id + 1, *step)));
            return Ok(match lease.renew_until(call).await? {
                Ok(Ok(reply)) => reply,
                Ok(Err(_)) => Reply::CalleeFailed,
                Err(_) => Reply::CalleeTimedOut,
            });
        }
        perform(step, Failure::Message(id)).await?;
        self.count += 1;
        self.record(Event::Applied(id));
        Ok(Reply::Count(self.count))
    }

    async fn stop(self, actors: &Puppets, _lease: &mut Lease<u64>) -> Result<(), Error> {
        perform((actors.shared.stop)(), Failure::Stop).await?;
        actors.shared.saved.lock().unwrap().insert(self.key, self.count);
        self.record(Event::Stopped);
        Ok(())
    }
}

async fn perform(step: Step, failure: Failure) -> Result<(), Failure> {
    match step {
        Step::Succeed => {}
        Step::Work(time) => sleep(time).await,
        Step::Fail => return Err(failure),
        Step::Panic => resume_unwind(Box::new(failure)),
        Step::Hang => pending().await,
        // Its first poll moves the clock.
        Step::Block => _ = advance(TERM * 2).now_or_never(),
        Step::Await(notify) => notify.notified().await,
        Step::Run(closure) => closure(),
        Step::Call(..) => unreachable!("only a message calls an actor"),
    }
    Ok(())
}

/// Calls an actor. On the paused clock, a call that would never end fails the test instead.
pub(super) async fn call(
    actors: &Puppets,
    key: u64,
    id: u64,
    step: Step,
) -> Result<Reply, CallError> {
    timeout(TERM * 200, actors.call(&key, (id, step))).await.expect("the call never ends")
}

/// Lets all other tasks run until they wait.
pub(super) async fn settle() {
    sleep(Duration::from_millis(1)).await;
}
