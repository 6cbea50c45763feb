//! The targets of our types, and how the results of a run compare with them.
//!
//! A size is that of the worst burst. A time is the median of all bursts, as a shared machine disturbs some.

use std::fmt;

use bench_support::bursts::{Burst, Sample, Subject};

use crate::Keys;

/// How far `memory_bytes` may be from the resident memory: by this share, or by this many MiB.
const REPORTED_SHARE: f64 = 0.2;
const REPORTED_MIB: f64 = 1.0;

/// The targets that differ between our types.
struct Limits {
    /// The resident memory that stays, in percent of that at the peak.
    percent_kept: f64,
    idle_call_ms: f64,
    step: f64,
}

impl Limits {
    /// Returns `None` for a peer.
    fn of(subject: Subject) -> Option<Self> {
        let of_index = Self { percent_kept: 5.0, idle_call_ms: 15.0, step: 1.3 };
        match subject {
            Subject::Table | Subject::Sessions => {
                Some(Self { percent_kept: 10.0, idle_call_ms: 5.0, step: 2.2 })
            }
            Subject::Leases | Subject::Lock | Subject::RwLock | Subject::LockedMap => {
                Some(of_index)
            }
            Subject::Holders => Some(Self { percent_kept: 3.0, ..of_index }),
            Subject::Lockmap | Subject::Dashmap | Subject::Moka => None,
        }
    }
}

#[derive(Clone, Copy)]
enum Target {
    AtMost(f64),
    /// At most so far from 1.
    Within(f64),
}

/// A result and its target.
pub(crate) struct Check {
    name: &'static str,
    result: f64,
    target: Target,
}

impl Check {
    fn at_most(name: &'static str, result: f64, limit: f64) -> Self {
        Self { name, result, target: Target::AtMost(limit) }
    }

    /// Compares `memory_bytes` with the resident memory, in the burst that uses most of its tolerance.
    fn of_reported(name: &'static str, samples: impl Iterator<Item = Sample>) -> Option<Self> {
        let with_error = |sample: Sample| {
            let result = sample.reported? / sample.resident;
            let tolerance = REPORTED_SHARE.max(REPORTED_MIB / sample.resident);
            let check = Self { name, result, target: Target::Within(tolerance) };
            Some(((result - 1.0).abs() / tolerance, check))
        };
        let worst = samples.filter_map(with_error).max_by(|(a, _), (b, _)| a.total_cmp(b));
        worst.map(|(_, check)| check)
    }
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, result, target } = *self;
        let (is_met, target) = match target {
            Target::AtMost(limit) => (result <= limit, format!("at most {limit}")),
            Target::Within(tolerance) => {
                ((result - 1.0).abs() <= tolerance, format!("1 ± {tolerance:.2}"))
            }
        };
        let verdict = if is_met { "met" } else { "MISSED" };
        write!(f, "{name:<52} {result:7.2}   {target:<12} {verdict}")
    }
}

/// Returns the checks that a run's settings allow. A peer has none.
pub(crate) fn checks(subject: Subject, keys: Keys, bursts: &[Burst]) -> Vec<Check> {
    let Some(limits) = Limits::of(subject) else { return Vec::new() };
    let percent_kept =
        |it: &Burst| 100.0 * it.shrunk.resident.max(it.later.resident) / it.peak.resident;
    let mut checks = vec![
        Check::at_most(
            "resident afterwards, in % of the peak",
            bursts.iter().map(percent_kept).fold(0.0, f64::max),
            limits.percent_kept,
        ),
        Check::at_most(
            "the call, over the time to fill",
            median(bursts, |it| it.call.div_duration_f64(it.fill)),
            1.0,
        ),
        Check::at_most(
            "a call that has nothing to do, ms",
            median(bursts, |it| it.idle_call.as_secs_f64() * 1e3),
            limits.idle_call_ms,
        ),
        Check::at_most(
            "a step afterwards, over one before the first burst",
            median(bursts, |it| it.step_after_call),
            limits.step,
        ),
    ];
    if let [first, later @ ..] = bursts
        && !later.is_empty()
    {
        let ratio = median(later, |it| it.fill.div_duration_f64(first.fill));
        checks.push(Check::at_most("a later burst, over the first", ratio, 1.3));
    }
    if let [_, _, third, .., last] = bursts {
        let resident = last.later.resident / third.later.resident;
        checks.push(Check::at_most("resident after the last burst, over the third", resident, 1.1));
    }
    // `memory_bytes` leaves out the heap of the keys.
    if let Keys::Integers = keys {
        let peaks = bursts.iter().map(|it| it.peak);
        let afterwards = bursts.iter().flat_map(|it| [it.shrunk, it.later]);
        checks.extend(Check::of_reported("`memory_bytes` over resident, at the peak", peaks));
        checks.extend(Check::of_reported("`memory_bytes` over resident, afterwards", afterwards));
    }
    checks
}

/// Checks what stays allocated beyond the resident memory. Returns `None` if the kernel does not tell.
pub(crate) fn partly_purged(bursts: &[Burst]) -> Option<Check> {
    let percent = |it: &Burst| Some(100.0 * it.partly_purged? / it.peak.resident);
    let worst = bursts.iter().filter_map(percent).reduce(f64::max)?;
    Some(Check::at_most("in partly purged huge pages, in % of the peak", worst, 5.0))
}

fn median(bursts: &[Burst], value: impl Fn(&Burst) -> f64) -> f64 {
    let mut values = Vec::from_iter(bursts.iter().map(value));
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
