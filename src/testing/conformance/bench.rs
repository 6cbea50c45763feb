//! The processes of the suite: they send messages as leases do, and note the answers.

use core::cell::Cell;
use core::time::Duration;
use std::time::Instant;

use crate::grantor::message::{Answer, Client, Message};
use crate::grantor::{
    Ask, Find, Grantor, List, Listed, Payload, Pool, Release, Renew, Request, RequestId, Revoke,
    Timing,
};
use crate::id::Token;
use crate::sync::std_arc::{Arc, Weak};
use crate::sync::std_atomic::{AtomicU64, Ordering};
use crate::sync::{Mutex, time};

/// What a check has found, if the rule is broken.
pub(super) type Checked<T = ()> = Result<T, String>;

/// Where the checks run: connections to one grantor, and the time.
pub(super) struct Bench<'a, G> {
    connect: &'a dyn Fn(Timing) -> G,
    pass: Option<&'a dyn Fn(Duration)>,
    pub(super) timing: Timing,
    /// From when all processes count the time. `None`: it passes by hand.
    start: Option<Instant>,
    /// How much time has passed by hand.
    passed: Arc<AtomicU64>,
}

impl<'a, G: Grantor<String>> Bench<'a, G> {
    pub(super) fn new(
        connect: &'a dyn Fn(Timing) -> G,
        pass: Option<&'a dyn Fn(Duration)>,
        timing: Timing,
    ) -> Self {
        let start = pass.is_none().then(time::now);
        Self { connect, pass, timing, start, passed: Arc::default() }
    }

    /// Returns the name of a resource that was never held.
    pub(super) fn key(&self) -> String {
        format!("conformance {}", RequestId::mint())
    }

    /// Returns a process with the usual promise.
    pub(super) fn process(&self) -> Process<G> {
        self.process_with(self.timing)
    }

    pub(super) fn process_with(&self, timing: Timing) -> Process<G> {
        let (start, passed) = (self.start, self.passed.clone());
        let client = RecordingClient { start, passed, answers: Mutex::default() };
        Process { grantor: (self.connect)(timing), client: Arc::new(client), timing }
    }

    /// Lets time pass.
    pub(super) fn pass(&self, time: Duration) {
        match self.pass {
            None => std::thread::sleep(time),
            Some(pass) => {
                // In steps, so that what happens has its time.
                for _ in 0..16 {
                    // Relaxed: one thread moves the time.
                    self.passed.fetch_add((time / 16).as_micros() as u64, Ordering::Relaxed);
                    pass(time / 16);
                }
            }
        }
    }

    /// Waits for an answer, as long as that may take.
    pub(super) fn answer(&self, sent: &Sent<'_, G>) -> Checked<Answer> {
        let begun = time::now();
        loop {
            if let Some((_, answer)) = sent.answer() {
                return Ok(answer);
            }
            let patience = self.timing.promise() * 2 + Duration::from_secs(5);
            if self.pass.is_some() || begun.elapsed() > patience {
                return Err(format!("there is no answer to {}", sent.what));
            }
            std::thread::sleep(Duration::from_millis(1));
            sent.repeat_if_dropped();
        }
    }

    /// Returns the grants under a prefix, sorted by key.
    pub(super) fn list(&self, process: &Process<G>, prefix: &str) -> Checked<Vec<Listed>> {
        let write = |message| List { message, notice: None }.into();
        let sent = process.send((RequestId::mint(), prefix), "a listing".into(), write);
        let mut grants = match self.answer(&sent)? {
            Answer::Listed(grants) => grants.to_vec(),
            other => return Err(format!("a listing was answered {other:?}")),
        };
        grants.sort_by(|a, b| a.key.cmp(&b.key));
        Ok(grants)
    }

    /// Waits for a grant.
    pub(super) fn token(&self, sent: &Sent<'_, G>) -> Checked<Token> {
        match self.answer(sent)? {
            Answer::Granted { token, .. } => Ok(token),
            other => Err(format!("{} was answered {other:?}, and not granted", sent.what)),
        }
    }
}

/// The answers to one process, with their times.
struct RecordingClient {
    /// `None`: the time passes by hand.
    start: Option<Instant>,
    passed: Arc<AtomicU64>,
    answers: Mutex<Vec<(RequestId, u64, u64, Answer)>>,
}

impl Client<String> for RecordingClient {
    fn now(&self) -> u64 {
        let micros = self.start.map(|start| (time::now() - start).as_micros() as u64);
        // Relaxed: as in `Bench::pass`.
        micros.unwrap_or_else(|| self.passed.load(Ordering::Relaxed))
    }

    fn receive(&self, message: &Message<String>, answer: Answer) {
        let now = self.now();
        self.answers.lock().push((message.id, message.number, now, answer));
    }

    fn renew_now(&self, _: &Message<String>) {}
}

/// A process that is connected to the grantor.
pub(super) struct Process<G> {
    grantor: G,
    client: Arc<RecordingClient>,
    pub(super) timing: Timing,
}

type Write<'a> = Box<dyn Fn(Message<String>) -> Request<String> + 'a>;

/// A message that was sent.
pub(super) struct Sent<'a, G> {
    process: &'a Process<G>,
    pub(super) id: RequestId,
    key: String,
    number: Cell<u64>,
    write: Write<'a>,
    /// Names the message in a report.
    pub(super) what: String,
    /// When it was sent last, in microseconds.
    pub(super) at: Cell<u64>,
}

impl<G: Grantor<String>> Process<G> {
    /// Sends a message about a grant, which `write` makes.
    fn send<'a>(
        &'a self,
        (id, key): (RequestId, &str),
        what: String,
        write: impl Fn(Message<String>) -> Request<String> + 'a,
    ) -> Sent<'a, G> {
        // Each message has a number of its own, so that its answers can be distinguished.
        let (number, at) = (Cell::new(0), Cell::new(0));
        let write = Box::new(write);
        let sent = Sent { process: self, id, key: key.to_owned(), number, write, what, at };
        sent.repeat();
        sent
    }

    /// Asks for a resource, to wait for it.
    pub(super) fn ask(&self, holder: &str, key: &str) -> Sent<'_, G> {
        self.ask_as(holder, key, |ask| ask.queues = true)
    }

    pub(super) fn ask_if_free(&self, holder: &str, key: &str) -> Sent<'_, G> {
        self.ask_as(holder, key, |_| {})
    }

    /// Asks to take over a resource.
    pub(super) fn take_over(&self, holder: &str, key: &str) -> Sent<'_, G> {
        self.ask_as(holder, key, |ask| ask.takes_over = true)
    }

    /// Sends a request that does not queue and has no options, apart from those that `set` changes.
    pub(super) fn ask_as(
        &self,
        holder: &str,
        key: &str,
        set: impl Fn(&mut Ask<String>) + 'static,
    ) -> Sent<'_, G> {
        let name: Arc<str> = holder.into();
        self.send((RequestId::mint(), key), format!("the request of {holder}"), move |message| {
            let mut ask = Ask {
                message,
                holder: name.clone(),
                queues: false,
                takes_over: false,
                pins: false,
                value: None,
                pool: None,
            };
            set(&mut ask);
            ask.into()
        })
    }

    /// Asks for something of the pool with this gate.
    pub(super) fn ask_pool(&self, gate: &str, pool: Pool, queues: bool) -> Sent<'_, G> {
        self.send((RequestId::mint(), gate), format!("a request for {pool:?}"), move |message| {
            let (holder, pool) = ("ann".into(), Some(pool));
            Ask { message, holder, queues, takes_over: false, pins: false, value: None, pool }
                .into()
        })
    }

    pub(super) fn renew(&self, grant: &Sent<'_, G>, token: Token) -> Sent<'_, G> {
        let what = format!("a renewal after {}", grant.what);
        self.send((grant.id, &grant.key), what, move |message| {
            Renew { message, token, pins: false, value: None }.into()
        })
    }

    pub(super) fn pin(&self, grant: &Sent<'_, G>, token: Token) -> Sent<'_, G> {
        self.send((grant.id, &grant.key), "a renewal that pins".into(), move |message| {
            Renew { message, token, pins: true, value: None }.into()
        })
    }

    /// Asks for a resource with the first version of a value, and waits if it is held.
    pub(super) fn ask_with(&self, holder: &str, key: &str, value: &[u8]) -> Sent<'_, G> {
        let value = Payload::new(1, value);
        self.ask_as(holder, key, move |ask| {
            ask.queues = true;
            ask.value = Some(value.clone());
        })
    }

    pub(super) fn renew_with(
        &self,
        grant: &Sent<'_, G>,
        token: Token,
        value: Payload,
    ) -> Sent<'_, G> {
        self.send((grant.id, &grant.key), "a renewal with a value".into(), move |message| {
            Renew { message, token, pins: false, value: Some(value.clone()) }.into()
        })
    }

    pub(super) fn release(&self, grant: &Sent<'_, G>) -> Sent<'_, G> {
        self.release_id(grant.id, &grant.key)
    }

    pub(super) fn release_id(&self, id: RequestId, key: &str) -> Sent<'_, G> {
        self.send((id, key), "a release".into(), |message| Release { message }.into())
    }

    pub(super) fn revoke(&self, key: &str, token: Token, grace: Duration) -> Sent<'_, G> {
        self.send((RequestId::mint(), key), "a revocation".into(), move |message| {
            Revoke { message, token, grace }.into()
        })
    }

    pub(super) fn find(&self, key: &str) -> Sent<'_, G> {
        let about = (RequestId::mint(), key);
        self.send(about, "a question for the holder".into(), |message| Find { message }.into())
    }
}

impl<G: Grantor<String>> Sent<'_, G> {
    /// Sends the message again, with the same id.
    pub(super) fn repeat(&self) {
        static NUMBERS: AtomicU64 = AtomicU64::new(1);
        // Relaxed: it matters only that no two messages have the same number.
        self.number.set(NUMBERS.fetch_add(1, Ordering::Relaxed));
        let client = &self.process.client;
        self.at.set(client.now());
        let weak: Weak<RecordingClient> = Arc::downgrade(client);
        let message = Message {
            stored_key: None,
            client: weak,
            id: self.id,
            key: Arc::new(self.key.clone()),
            sender: None,
            number: self.number.get(),
            sent: self.at.get(),
            needs_answer: true,
        };
        self.process.grantor.submit((self.write)(message));
    }

    /// Sends the message again if the grantor has dropped it.
    fn repeat_if_dropped(&self) {
        let answers = self.process.client.answers.lock();
        let number = self.number.get();
        // Other answers may have come since the last look.
        let is_dropped = answers.iter().any(|it| (it.1, &it.3) == (number, &Answer::Unknown));
        drop(answers);
        if is_dropped {
            self.repeat();
        }
    }

    /// Returns the last answer to the last message, and when it came. "Unknown" is none.
    pub(super) fn answer(&self) -> Option<(u64, Answer)> {
        let answers = self.process.client.answers.lock();
        let own = answers.iter().filter(|(_, number, _, _)| *number == self.number.get());
        let known = own.filter(|(_, _, _, answer)| *answer != Answer::Unknown);
        known.last().map(|(_, _, at, answer)| (*at, answer.clone()))
    }
}
