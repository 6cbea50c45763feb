//! Scripts of calls on `Leases`, for the searching tests in `fast_path` and `panics` and for the `leases` fuzz target.
//!
//! A [`Driver`] runs a script through the public API, logs what the calls return, and checks the documented guarantees.

mod driver;
mod guarantees;
pub(crate) mod held;

use std::time::Duration;

use crate::support::schedules::Draw;
use crate::support::{TERM, TICK};
use fastrand::Rng;

pub(crate) use self::driver::Driver;

/// The name and term of each holder.
const HOLDERS: [(&str, Duration); 4] = [
    ("ann", TERM),
    ("bob", TERM),
    ("cat", Duration::from_secs(8)),
    ("dan", Duration::from_secs(48)),
];
pub(crate) const KEYS: u64 = 3;
/// The limit of every request for a permit.
const PERMITS: usize = 2;
/// After this time, a page must be replaced before it can grant again.
pub(crate) const AGE: Duration = Duration::from_secs(50 * 86_400);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Plain,
    Reacquire,
    Permit,
    Shared,
    Exclusive,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Limit {
    Unlimited,
    IfFree,
    Timeout(Duration),
    MaxWaiters(usize),
}

/// The holder's index, the key, and the options.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Request(pub usize, pub u64, pub Kind, pub Limit);

/// A step of a script. A lease, watch or task is selected by its position among the live ones, modulo their number, so
/// every sequence of actions is valid.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Action {
    /// Makes a request in a task, and polls it once.
    Ask(Request),
    /// Makes a request in a task, and does not poll it.
    Prepare(Request),
    /// Calls `wait`, with a timeout of at most one tick.
    Block(Request),
    /// Calls `acquire_all` or `exclusive_all` for the keys whose bits are set in the request's key.
    AskAll(Request),
    /// Polls a task, whether or not it was woken.
    Poll(usize),
    /// Polls a task with a new waker.
    Migrate(usize),
    /// Polls the tasks that were woken, until none is.
    RunWoken,
    Cancel(usize),
    /// Completes the future that a task of `Run` or `RenewUntil` awaits.
    Complete(usize),

    Check(usize),
    Renew(usize),
    RenewFor(usize, Duration),
    RenewUntil(usize),
    Run(usize),
    Ended(usize),
    Watch(usize),
    Release(usize),
    Drop(usize),
    /// Drops a lease while the thread unwinds.
    Unwind(usize),
    Leak(usize),
    CheckWatch(usize),
    AwaitWatch(usize),
    DropWatch(usize),

    EndHolder(usize),
    /// Drops a holder, and makes a new one with the same name.
    Restart(usize),
    Revoke(u64, Duration),
    RevokeOwners(u64, Duration),
    RevokeAll(Duration),
    Close,

    Owner(u64),
    Owners(u64),
    Holdings,
    Deadlocks,
    Stats,
    /// Opens a reader of ends, or reads from the open one.
    Ends,
    DropEnds,
    /// Starts a recording, or exports the running one.
    Record,

    /// Moves the clock forward without a sweep.
    Advance(Duration),
    StepBack(Duration),
    Sweep,
    /// Moves the clock forward in eight steps, each with a sweep.
    Pass(Duration),
    /// Makes a holder acquire so many other keys.
    Hoard(usize, u64),
    DropHoard,
    /// Acquires, contends for and releases so many new keys, which fills pages.
    Churn(u64),
    /// Calls `shrink_to_fit` and `memory_bytes`.
    Shrink,
}

/// Returns a random script. Each has its own mix of actions: leaving some out lets queues grow deep, or lets leases stay
/// unobserved, as the fast path needs.
pub(crate) fn random(random: &mut Rng, length: usize) -> Vec<Action> {
    let seeds: Vec<_> = (0..length).map(|_| random.u16(..)).collect();
    from_seeds(random, &seeds)
}

/// Returns a script with a random mix, and one action for each seed. A fuzzer can then change one action at a time.
///
/// A shrink changes no outcome, so it takes no action's place. It follows one action in [`SHRINK_ONE_IN`].
pub(crate) fn from_seeds(random: &mut Rng, seeds: &[u16]) -> Vec<Action> {
    let mix = Mix {
        keys: random.u64(1..=KEYS),
        kinds: random.pick::<&[Kind]>(&[
            &[Kind::Plain],
            &[Kind::Plain],
            &[Kind::Plain, Kind::Plain, Kind::Plain, Kind::Reacquire],
            &[
                Kind::Plain,
                Kind::Plain,
                Kind::Reacquire,
                Kind::Permit,
                Kind::Shared,
                Kind::Exclusive,
            ],
            &[Kind::Permit, Kind::Permit, Kind::Shared, Kind::Shared, Kind::Exclusive],
        ]),
    };
    let mut menu = Vec::new();
    for (index, &(weight, make)) in MENU.iter().enumerate() {
        let factor = if index < ALWAYS { random.usize(1..4) } else { *random.pick(&[0, 0, 1, 2]) };
        menu.extend(std::iter::repeat_n(make, weight * factor));
    }
    let mut script = Vec::new();
    for &seed in seeds {
        let random = &mut Rng::with_seed(seed.into());
        script.push(random.pick(&menu)(random, &mix));
        if seed % SHRINK_ONE_IN == 0 {
            script.push(Action::Shrink);
        }
    }
    script
}

const SHRINK_ONE_IN: u16 = 32;

struct Mix {
    keys: u64,
    kinds: &'static [Kind],
}

type Make = fn(&mut Rng, &Mix) -> Action;

/// Every script draws from so many entries at the start of the menu.
const ALWAYS: usize = 4;

/// Weights and actions.
const MENU: &[(usize, Make)] = &[
    (16, |r, mix| Action::Ask(request(r, mix))),
    (8, |_, _| Action::RunWoken),
    (6, |r, _| Action::Drop(position(r))),
    (4, |r, _| Action::Pass(time(r))),
    (2, |r, mix| Action::Prepare(request(r, mix))),
    (6, |r, mix| Action::Block(request(r, mix))),
    (4, |r, mix| {
        Action::AskAll(Request(holder(r), r.u64(..1 << KEYS), *r.pick(mix.kinds), limit(r)))
    }),
    (8, |r, _| Action::Poll(position(r))),
    (3, |r, _| Action::Migrate(position(r))),
    (6, |r, _| Action::Cancel(position(r))),
    (4, |r, _| Action::Complete(position(r))),
    (6, |r, _| Action::Check(position(r))),
    (8, |r, _| Action::Renew(position(r))),
    (4, |r, _| {
        Action::RenewFor(position(r), if r.one_in(8) { Duration::MAX } else { time(r) * 3 })
    }),
    (4, |r, _| Action::RenewUntil(position(r))),
    (4, |r, _| Action::Run(position(r))),
    (4, |r, _| Action::Ended(position(r))),
    (6, |r, _| {
        let actions = [Action::Watch, Action::CheckWatch, Action::AwaitWatch, Action::DropWatch];
        r.pick(&actions)(position(r))
    }),
    (8, |r, _| Action::Release(position(r))),
    (2, |r, _| Action::Unwind(position(r))),
    (2, |r, _| Action::Leak(position(r))),
    (3, |r, _| if r.one_in(3) { Action::EndHolder(holder(r)) } else { Action::Restart(holder(r)) }),
    (3, |r, mix| Action::Revoke(r.u64(..mix.keys), time(r))),
    (2, |r, mix| Action::RevokeOwners(r.u64(..mix.keys), time(r))),
    (1, |r, _| Action::RevokeAll(time(r))),
    (1, |r, _| if r.bool() { Action::Close } else { Action::Sweep }),
    (4, |r, mix| [Action::Owner, Action::Owners][r.usize(..2)](r.u64(..mix.keys))),
    (4, |_, _| Action::Holdings),
    (2, |_, _| Action::Deadlocks),
    (4, |_, _| Action::Stats),
    (4, |r, _| if r.one_in(8) { Action::DropEnds } else { Action::Ends }),
    (2, |_, _| Action::Record),
    (6, |r, _| Action::Advance(time(r))),
    (1, |_, _| Action::Advance(AGE)),
    (3, |r, _| Action::StepBack(time(r) * r.u32(1..4))),
    (4, |_, _| Action::Sweep),
    (1, |r, _| if r.one_in(3) { Action::DropHoard } else { Action::Hoard(holder(r), 20) }),
    (1, |r, _| Action::Churn(r.u64(1..60))),
];

fn request(random: &mut Rng, mix: &Mix) -> Request {
    Request(holder(random), random.u64(..mix.keys), *random.pick(mix.kinds), limit(random))
}

fn limit(random: &mut Rng) -> Limit {
    match random.u8(..8) {
        0 => Limit::IfFree,
        1 | 2 => Limit::Timeout(time(random)),
        3 => Limit::MaxWaiters(random.usize(..5)),
        _ => Limit::Unlimited,
    }
}

fn holder(random: &mut Rng) -> usize {
    random.usize(..HOLDERS.len())
}

/// Prefers the oldest, which is the holder of a key or the head of its queue.
fn position(random: &mut Rng) -> usize {
    if random.bool() { 0 } else { random.usize(..12) }
}

/// Returns a time that often ends on a deadline, or one tick beside it.
fn time(random: &mut Rng) -> Duration {
    let seconds = *random.pick(&[0, 1, 1, 2, 3, 3, 6, 8, 9, 10, 12, 24, 27, 30]);
    let whole = Duration::from_secs(seconds);
    match random.u8(..8) {
        0 => whole + TICK,
        1 => whole.saturating_sub(TICK),
        2 => random.up_to(TERM),
        _ => whole,
    }
}
