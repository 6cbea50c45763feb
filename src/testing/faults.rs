//! Seeded fault injection: delayed, lost, duplicated and reordered messages.

use core::fmt;
use core::time::Duration;
use std::collections::{BTreeMap, HashMap};

use crate::clock::Clock;
use crate::grantor::message::{Answer, Client, Message};
use crate::grantor::{Grantor, Request, RequestId, Timing};
use crate::sync::Mutex;
use crate::sync::std_arc::{Arc, Weak};

/// The faults to inject. Probabilities are percentages.
///
/// # Example
///
/// ```
/// use leasehold::testing::faults::Trouble;
/// use std::time::Duration;
///
/// let slow = Trouble::none().delay(Duration::from_millis(200));
/// let bad = slow.lose_requests(10).lose_answers(10).repeat(20);
/// # let _ = bad;
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trouble {
    is_blocked: bool,
    delay: Duration,
    lose_requests: u8,
    lose_answers: u8,
    repeat: u8,
}

impl Trouble {
    /// Returns no faults: all messages arrive immediately.
    #[must_use]
    pub const fn none() -> Self {
        let delay = Duration::ZERO;
        Self { is_blocked: false, delay, lose_requests: 0, lose_answers: 0, repeat: 0 }
    }

    /// Returns a network partition. Messages are held back until it is lifted, and then all arrive late.
    #[must_use]
    pub const fn blocked() -> Self {
        Self { is_blocked: true, ..Self::none() }
    }

    /// Delays each message by a random time of up to `most`, which also reorders them.
    #[must_use]
    pub const fn delay(self, most: Duration) -> Self {
        Self { delay: most, ..self }
    }

    /// Sets the chance that a request is lost, in per cent. The sender notices every second loss.
    #[must_use]
    pub const fn lose_requests(self, chance: u8) -> Self {
        Self { lose_requests: chance, ..self }
    }

    /// Sets the chance that a response is lost, in per cent: the grantor has executed the request. The sender notices
    /// every second loss.
    #[must_use]
    pub const fn lose_answers(self, chance: u8) -> Self {
        Self { lose_answers: chance, ..self }
    }

    /// Sets the chance that a message arrives twice, in per cent.
    #[must_use]
    pub const fn repeat(self, chance: u8) -> Self {
        Self { repeat: chance, ..self }
    }
}

impl Default for Trouble {
    fn default() -> Self {
        Self::none()
    }
}

/// A wrapper around a grantor that delays, loses, duplicates and reorders its messages. Clones share the connection.
///
/// The same seed and requests reproduce the same faults. Delayed messages arrive when they are due on the clock and
/// [`run`](Self::run) is called. A [`Cluster`](super::cluster::Cluster) advances the clock and calls `run` for you.
///
/// # Example
///
/// ```
/// use leasehold::clock::ManualClock;
/// use leasehold::grantor::Timing;
/// use leasehold::testing::faults::{Faults, Trouble};
/// use leasehold::testing::store::Store;
/// use leasehold::{AcquireError, Leases};
/// use std::time::Duration;
///
/// let timing = Timing::new(Duration::from_millis(80))?;
/// let faults = Faults::new(Store::new().connect(timing), ManualClock::new(), 7);
/// let leases = Leases::<String>::on(faults.clone());
///
/// let ann = leases.holder("ann", Duration::from_secs(5));
/// faults.set(Trouble::blocked());
/// // It is not known whether the resource is free.
/// assert_eq!(ann.acquire("report").if_free().wait().unwrap_err(), AcquireError::Unreachable);
/// faults.set(Trouble::none());
/// assert!(ann.acquire("report").wait().is_ok());
/// # Ok::<(), leasehold::grantor::TimingError>(())
/// ```
pub struct Faults<K> {
    network: Arc<Network<K>>,
}

impl<K> Clone for Faults<K> {
    fn clone(&self) -> Self {
        Self { network: self.network.clone() }
    }
}

struct Network<K> {
    grantor: Box<dyn Grantor<K>>,
    clock: Arc<dyn Clock>,
    own: Weak<Self>,
    state: Mutex<State<K>>,
}

struct State<K> {
    random: Random,
    trouble: Trouble,
    by_holder: HashMap<String, Trouble>,
    /// The holder that made a request.
    holders: HashMap<RequestId, Arc<str>>,
    /// The process, which receives the answers.
    client: Option<Weak<dyn Client<K>>>,
    /// The messages that have not arrived, by the tick at which they do and a number of their own.
    in_transit: BTreeMap<(u64, u64), Packet<K>>,
    count: u64,
    /// The process does not run: answers wait.
    is_paused: bool,
    /// How many messages are being delivered.
    deliveries: usize,
}

/// A delivery causes further messages, which are delivered within it. This bounds that recursion.
const DELIVERIES_MAX: usize = 64;

/// Counts a delivery until it returns or panics.
struct Delivery<'a, K>(&'a Mutex<State<K>>);

impl<K> Drop for Delivery<'_, K> {
    fn drop(&mut self) {
        self.0.lock().deliveries -= 1;
    }
}

/// A message on the network, in either direction.
enum Packet<K> {
    Request(Request<K>),
    Answer(Message<K>, Answer),
}

/// What happens to one message.
enum Fate {
    /// Arrives after so many ticks each time.
    Arrives(Vec<u64>),
    Lost {
        is_noticed: bool,
    },
}

/// Random numbers that depend on the seed alone.
pub(super) struct Random(pub(super) u64);

impl Random {
    /// Returns a number below a limit.
    pub(super) fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
        (mixed ^ mixed >> 31) % limit.max(1)
    }

    /// Returns `true` with a chance in per cent.
    fn happens(&mut self, chance: u8) -> bool {
        self.below(100) < u64::from(chance)
    }
}

impl<K> State<K> {
    /// Returns the trouble of the holder that made a request.
    fn trouble_of(&self, id: RequestId) -> Trouble {
        let holder = self.holders.get(&id);
        let own = holder.and_then(|holder| self.by_holder.get(&**holder));
        *own.unwrap_or(&self.trouble)
    }

    /// Chooses what happens to a message.
    fn fate(&mut self, trouble: Trouble, lose: u8, ticks: u64) -> Fate {
        if self.random.happens(lose) {
            return Fate::Lost { is_noticed: self.random.happens(50) };
        }
        let copies = 1 + u64::from(self.random.happens(trouble.repeat));
        Fate::Arrives((0..copies).map(|_| self.random.below(ticks + 1)).collect())
    }

    fn put(&mut self, tick: u64, packet: Packet<K>) {
        self.count += 1;
        self.in_transit.insert((tick, self.count), packet);
    }

    /// Takes out the first message that can arrive now.
    fn next(&mut self, now: u64) -> Option<Packet<K>> {
        let due = self.in_transit.range(..=(now, u64::MAX));
        let can_arrive = |packet: &Packet<K>| match packet {
            Packet::Request(request) => !self.trouble_of(request.message().id).is_blocked,
            Packet::Answer(message, _) => {
                !self.is_paused && !self.trouble_of(message.id).is_blocked
            }
        };
        let (&at, _) = due.into_iter().find(|(_, packet)| can_arrive(packet))?;
        self.in_transit.remove(&at)
    }
}

impl<K: Send + Sync + 'static> Network<K> {
    fn ticks(&self, time: Duration) -> u64 {
        self.clock.rate().ticks_floor(time)
    }

    fn run(&self) {
        loop {
            let now = self.clock.now();
            let mut state = self.state.lock();
            // Each of those calls looks for more messages after its delivery.
            if state.deliveries == DELIVERIES_MAX {
                return;
            }
            let Some(packet) = state.next(now) else { return };
            state.deliveries += 1;
            drop(state);
            let _delivery = Delivery(&self.state);
            match packet {
                Packet::Request(request) => self.grantor.submit(request),
                Packet::Answer(message, answer) => message.deliver(answer),
            }
        }
    }
}

impl<K: Send + Sync + 'static> Client<K> for Network<K> {
    fn now(&self) -> u64 {
        let client = self.state.lock().client.clone();
        client.and_then(|client| client.upgrade()).map_or(0, |client| client.now())
    }

    fn receive(&self, message: &Message<K>, answer: Answer) {
        let now = self.clock.now();
        let mut state = self.state.lock();
        let Some(client) = state.client.clone() else { return };
        let trouble = state.trouble_of(message.id);
        let fate = state.fate(trouble, trouble.lose_answers, self.ticks(trouble.delay));
        let (answer, delays) = match fate {
            Fate::Arrives(delays) => (answer, delays),
            Fate::Lost { is_noticed: true } => (Answer::Unknown, vec![0]),
            Fate::Lost { is_noticed: false } => return,
        };
        for delay in delays {
            let mut back = message.copy_for(client.clone());
            back.needs_answer = false;
            state.put(now + delay, Packet::Answer(back, answer.clone()));
        }
        drop(state);
        self.run();
    }

    // Bypasses the simulated network: it is no response, and must not consume the seed's random numbers.
    fn queued(&self, message: &Message<K>) {
        let client = self.state.lock().client.clone();
        if let Some(client) = client.and_then(|client| client.upgrade()) {
            client.queued(message);
        }
    }

    fn is_silent(&self, message: &Message<K>) -> bool {
        let state = self.state.lock();
        let trouble = state.trouble_of(message.id);
        let is_gone = state.client.as_ref().is_some_and(|client| client.strong_count() == 0);
        is_gone || state.is_paused || trouble.is_blocked || trouble.lose_requests >= 100
    }

    fn renew_now(&self, message: &Message<K>) {
        let state = self.state.lock();
        let is_heard = !state.is_paused && !state.trouble_of(message.id).is_blocked;
        let client = state.client.clone().filter(|_| is_heard);
        drop(state);
        // A notification may get lost.
        if let Some(client) = client.and_then(|client| client.upgrade()) {
            client.renew_now(message);
        }
    }
}

impl<K: Send + Sync + 'static> Faults<K> {
    /// Wraps one process's connection, initially with [no faults](Trouble::none).
    pub fn new(grantor: impl Grantor<K>, clock: impl Clock, seed: u64) -> Self {
        let state = State {
            random: Random(seed),
            trouble: Trouble::none(),
            by_holder: HashMap::new(),
            holders: HashMap::new(),
            client: None,
            in_transit: BTreeMap::new(),
            count: 0,
            is_paused: false,
            deliveries: 0,
        };
        let network = Arc::new_cyclic(|own: &Weak<Network<K>>| Network {
            grantor: Box::new(grantor),
            clock: Arc::new(clock),
            own: own.clone(),
            state: Mutex::new(state),
        });
        Self { network }
    }

    /// Sets the faults for all holders without an [override](Self::set_for), and delivers the messages that can now
    /// arrive.
    pub fn set(&self, trouble: Trouble) {
        self.network.state.lock().trouble = trouble;
        self.run();
    }

    /// Overrides the faults for holders with this name. `None` removes the override.
    pub fn set_for(&self, holder: &str, trouble: Option<Trouble>) {
        let mut state = self.network.state.lock();
        match trouble {
            Some(trouble) => state.by_holder.insert(holder.to_owned(), trouble),
            None => state.by_holder.remove(holder),
        };
        drop(state);
        self.run();
    }

    /// Delivers the messages that are due by now.
    pub fn run(&self) {
        self.network.run();
    }

    /// Sets whether answers are kept back, as the process is paused.
    pub(super) fn pause(&self, is_paused: bool) {
        self.network.state.lock().is_paused = is_paused;
    }
}

impl<K: Send + Sync + 'static> Grantor<K> for Faults<K> {
    fn submit(&self, mut request: Request<K>) {
        let now = self.network.clock.now();
        let own: Weak<dyn Client<K>> = self.network.own.clone();
        let mut state = self.network.state.lock();
        state.client.get_or_insert_with(|| request.message().client.clone());
        if let Request::Ask(ask) = &request {
            state.holders.insert(ask.id(), ask.holder.clone());
        }
        let trouble = state.trouble_of(request.message().id);
        if let Request::List(list) = &mut request {
            // Notices are lost as often as responses.
            list.notice.take_if(|_| state.random.happens(trouble.lose_answers));
        }
        let fate = state.fate(trouble, trouble.lose_requests, self.network.ticks(trouble.delay));
        if let Fate::Arrives(delays) = &fate {
            for delay in delays {
                let copy = request.map(|message| message.copy_for(own.clone()));
                state.put(now + delay, Packet::Request(copy));
            }
        }
        drop(state);
        if !matches!(fate, Fate::Lost { is_noticed: true }) {
            request.silence();
        }
        self.run();
    }

    fn timing(&self) -> Timing {
        self.network.grantor.timing()
    }

    fn lists(&self) -> bool {
        self.network.grantor.lists()
    }

    fn pools(&self) -> bool {
        self.network.grantor.pools()
    }

    fn pins(&self) -> bool {
        self.network.grantor.pins()
    }

    fn key_text(&self, key: &K) -> Option<String> {
        self.network.grantor.key_text(key)
    }

    fn store_name(&self) -> Option<&str> {
        self.network.grantor.store_name()
    }
}

impl<K> fmt::Debug for Faults<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.network.state.lock();
        let in_transit = state.in_transit.len();
        let mut fields = f.debug_struct("Faults");
        fields.field("trouble", &state.trouble).field("in_transit", &in_transit);
        fields.finish_non_exhaustive()
    }
}
