//! Building the table and its model, or predicting why neither is built.

use std::time::Duration;

use leasehold::clock::ManualClock;
use leasehold::table::{
    BuildError, Builder, Causes, EndCause, Grant, LeaseTable, Lost, RenewError,
};
use std::hash::BuildHasher;

use super::ends::Heard;
use super::hold::Hold;
use super::input::{CapacityMax, Listener, Retention, Settings, Shards, Spread, Start, TermMax};
use super::model::{Limits, Model};
use super::subject::{Paced, Subject};
use super::{Table, tick_at};
use crate::clock::Rate;

const DAY: Duration = Duration::from_secs(86_400);

/// The longest term, as the builder documents it.
fn longest_term(rate: Rate) -> Duration {
    rate.duration_floor(1 << 41).min(13 * DAY)
}

/// The longest retention, as the builder documents it.
fn longest_retention(rate: Rate) -> Duration {
    rate.duration_floor(1 << 39).min(3 * DAY)
}

/// The settings, resolved.
struct Resolved {
    rate: Rate,
    shards: usize,
    capacity: usize,
    max_capacity: Option<usize>,
    max_term: Option<Duration>,
    retention: Duration,
    /// Whether the retention is left at its default, so that new keys are on probation.
    probation: bool,
    /// `None`: the default.
    causes: Option<Causes>,
    listener: bool,
}

impl Resolved {
    fn of(settings: &Settings) -> Self {
        let (_, rate) = settings.pace.rates();
        let near = |max: Duration, by: i8| {
            rate.duration_ceil(rate.ticks_floor(max).saturating_add_signed(by.into()))
        };
        Self {
            rate,
            shards: match settings.shards {
                Shards::One => 1,
                Shards::Two => 2,
                Shards::Other(shards) => shards.into(),
            },
            // A page each in the tiny build, of which every walk looks at all.
            capacity: (settings.capacity % 24).into(),
            max_capacity: match settings.max_capacity {
                CapacityMax::None => None,
                CapacityMax::Few(max) => Some((max % 8).into()),
                CapacityMax::Many(max) => Some(max.into()),
            },
            max_term: match settings.max_term {
                TermMax::Default => None,
                TermMax::Ticks(ticks) => Some(rate.duration_ceil(ticks.into())),
                TermMax::LongestBy(by) => Some(near(longest_term(rate), by)),
            },
            retention: match settings.retention {
                Retention::Zero => Duration::ZERO,
                Retention::Ticks(ticks) => rate.duration_ceil(ticks.into()),
                Retention::Default | Retention::TenSeconds => Duration::from_secs(10),
                Retention::LongestBy(by) => near(longest_retention(rate), by),
            },
            probation: matches!(settings.retention, Retention::Default),
            causes: causes_of(settings.causes),
            listener: matches!(settings.listener, Listener::Some),
        }
    }

    /// What the table tells of. Some tables have no subscriptions, so that releases take the fast path.
    fn told(&self) -> Causes {
        self.causes.unwrap_or(if self.listener { Causes::ALL } else { Causes::NONE })
    }

    /// Why no table is built.
    fn error(&self) -> Option<BuildError> {
        let Self { rate, shards, capacity, max_capacity, max_term, retention, .. } = *self;
        if !shards.is_power_of_two() || shards > 4096 {
            return Some(BuildError::Shards { shards });
        }
        match max_capacity {
            Some(0) => return Some(BuildError::MaxCapacityZero),
            Some(max_capacity) if capacity > max_capacity => {
                return Some(BuildError::CapacityAboveMax { capacity, max_capacity });
            }
            _ => {}
        }
        if let Some(requested) = max_term {
            if rate.ticks_floor(requested) == 0 {
                return Some(BuildError::MaxTermZero);
            }
            let max = longest_term(rate);
            if requested > max {
                return Some(BuildError::MaxTermTooLong { requested, max });
            }
        }
        let max = longest_retention(rate);
        if retention > max {
            return Some(BuildError::RetentionTooLong { requested: retention, max });
        }
        (self.causes == Some(Causes::NONE)).then_some(BuildError::NoCauses)
    }

    fn limits<K: Subject>(&self, spread: Spread) -> Limits {
        let max_term = self.max_term.unwrap_or_else(|| longest_term(self.rate));
        Limits {
            rate: self.rate,
            max_term,
            term_ticks: self.rate.ticks_floor(max_term),
            retention: self.rate.ticks_floor(self.retention),
            probation: self.probation,
            max_capacity: self.max_capacity,
            hash: Box::new(move |key| spread.hash_one(K::new(key))),
            causes: self.told(),
            listener: self.listener,
        }
    }
}

fn causes_of(bits: u8) -> Option<Causes> {
    use EndCause::{Expired, Released, Revoked, Taken};
    let all = [Released, Expired, Revoked, Taken];
    let chosen = all.into_iter().enumerate().filter(|(bit, _)| bits >> bit & 1 != 0);
    match bits % 64 {
        0..16 => Some(chosen.fold(Causes::NONE, |causes, (_, cause)| causes | cause)),
        16..40 => Some(Causes::ALL),
        _ => None,
    }
}

/// A table and its model; `None` if the settings are refused, for the reason that was expected.
pub(super) fn build<K: Subject>(settings: &Settings) -> Option<(Table<K>, Model, Heard<K>)> {
    let manual = match settings.start {
        Start::Usual => ManualClock::new(),
        Start::Beside(boundary) => ManualClock::starting_at(tick_at(boundary)),
    };
    let start = leasehold::clock::Clock::now(&manual);
    let resolved = Resolved::of(settings);
    let (rate, _) = settings.pace.rates();
    let builder = builder::<K>(&resolved, settings.spread, Paced { manual, rate });
    let heard = Heard::default();
    let builder = match resolved.listener {
        true => builder.listener(heard.listener()),
        false => builder,
    };
    match (builder.build(), resolved.error()) {
        (Ok(table), None) => {
            let model = Model::new(resolved.limits::<K>(settings.spread), start);
            Some((table, model, heard))
        }
        (Err(error), Some(expected)) => {
            assert_eq!(error, expected, "why {settings:?} make no table");
            None
        }
        (built, expected) => panic!("{:?}, not {expected:?}: {settings:?}", built.err()),
    }
}

fn builder<K: Subject>(
    resolved: &Resolved,
    spread: Spread,
    clock: Paced,
) -> Builder<K, Spread, Paced> {
    let Resolved { shards, capacity, max_capacity, max_term, retention, .. } = *resolved;
    let builder = LeaseTable::builder().hasher(spread).clock(clock).sweep_by_hand();
    let builder = builder.shards(shards).capacity(capacity);
    let builder = if resolved.probation { builder } else { builder.retention(retention) };
    let builder = match max_capacity {
        Some(max_capacity) => builder.max_capacity(max_capacity),
        None => builder,
    };
    let builder = match max_term {
        Some(max_term) => builder.max_term(max_term),
        None => builder,
    };
    match resolved.causes {
        Some(causes) => builder.events(causes),
        None => builder,
    }
}

/// Takes a grant to a table that did not make it, and that is like the one which did.
pub(super) fn go_abroad<K: Subject>(settings: &Settings, grant: Grant, term: Duration) {
    let Some((other, ..)) = build::<K>(settings) else { return };
    assert_ne!(grant.table(), other.id(), "two tables with one number");
    assert_eq!(other.check(grant), Err(Lost::Gone));
    assert_eq!(other.renew(grant, term), Err(RenewError::Lost(Lost::Gone)));
    assert_eq!(other.release(grant), Err(Lost::Gone));
    assert_eq!(Hold::from_grant(&other, grant).err(), Some(Lost::Gone));
    assert_eq!(other.stats(), Default::default(), "what another table counted");
}
