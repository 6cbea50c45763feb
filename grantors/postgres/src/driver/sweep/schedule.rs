//! The order, size and pace of a sweep's steps.

use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::time::Duration;

use super::statements::{Outcome, Scan, Step, TABLES, Table};

/// The mean time between two passes.
pub(super) const PERIOD: Duration = Duration::from_secs(600);
/// The pause after a first failure, and after a step that another client's step has kept out.
const RETRY: Duration = Duration::from_secs(1);
/// The pause after a step, as a multiple of its duration. Requests keep three quarters of the connection's time.
const PAUSE_FACTOR: u32 = 3;
/// The pages of a segment, and so the most that one step reads: 8 MB by default.
const SEGMENT_PAGES: u32 = 1_024;
/// The pages of the first step.
const FIRST_PAGES: u32 = 128;
/// How many rows a step may delete for each page of its size, so that a smaller step also deletes fewer.
const ROWS_PER_PAGE: u32 = 32;
const MAX_ROWS: u32 = 4_096;
/// From this many failures in a row, each is a warning.
const FAILURES_TO_WARN: u32 = 3;

/// Pages that the current pass has yet to read.
struct Segment {
    table: &'static Table,
    pages: Range<u32>,
}

/// What the last step has led to.
#[derive(Clone, Copy, PartialEq)]
enum State {
    /// The pass is complete, or another client is sweeping.
    Waiting,
    /// The pass has more steps.
    Advancing,
    /// This many steps in a row have failed.
    Failing(u32),
}

pub(super) struct Schedule {
    state: State,
    /// The rest of the pass. The last segment is next.
    segments: Vec<Segment>,
    scan: Scan,
    /// The size of a step, which adapts so that the server needs at most `target` for it.
    pages: u32,
    target: Duration,
    /// The time of the steps and their pauses, since the pass began or was last reported as slow.
    spent: Duration,
    warning: Option<String>,
}

impl Schedule {
    pub(super) fn new(target: Duration) -> Self {
        Self {
            state: State::Waiting,
            segments: Vec::new(),
            scan: Scan::TidList,
            pages: FIRST_PAGES,
            target,
            spent: Duration::ZERO,
            warning: None,
        }
    }

    /// Returns the next step over pages, or `None` if a pass has to begin.
    pub(super) fn next(&self) -> Option<Step> {
        let Segment { table, pages } = self.segments.last()?;
        Some(Step {
            table,
            scan: self.scan,
            pages: pages.start..pages.end.min(pages.start.saturating_add(self.pages)),
            max_rows: (self.pages * ROWS_PER_PAGE).min(MAX_ROWS),
        })
    }

    pub(super) fn is_advancing(&self) -> bool {
        self.state == State::Advancing
    }

    /// Returns why the sweep cannot keep up, if that is to be logged now.
    pub(super) fn take_warning(&mut self) -> Option<String> {
        self.warning.take()
    }

    /// Records a step whose round trip took `elapsed`. Returns the pause before the next one.
    pub(super) fn advance(&mut self, outcome: &Outcome, elapsed: Duration) -> Duration {
        self.state = State::Waiting;
        let has_more = match *outcome {
            Outcome::Contended => return jittered(RETRY),
            Outcome::SweptTables { has_more } => {
                self.segments.clear();
                has_more
            }
            Outcome::Measured { ref pages, scan } => {
                self.segments = shuffled_segments(pages);
                self.scan = scan;
                !self.segments.is_empty()
            }
            Outcome::SweptPages { next_page, server_time } => {
                self.skip_to(next_page);
                self.resize(server_time);
                !self.segments.is_empty()
            }
        };
        if !has_more {
            self.spent = Duration::ZERO;
            return jittered(PERIOD);
        }
        self.state = State::Advancing;
        let pause = elapsed * PAUSE_FACTOR;
        self.spend(elapsed + pause);
        pause
    }

    /// Records a failed step, which is retried at a smaller size. Returns the backoff.
    pub(super) fn fail(&mut self, reason: String) -> Duration {
        let failures = if let State::Failing(earlier) = self.state { earlier + 1 } else { 1 };
        self.state = State::Failing(failures);
        self.pages = self.pages.div_ceil(8);
        let backoff = (RETRY * 2_u32.saturating_pow(failures - 1)).min(PERIOD);
        self.spend(backoff);
        if failures >= FAILURES_TO_WARN {
            self.warning = Some(reason);
        }
        backoff
    }

    fn skip_to(&mut self, page: u32) {
        match self.segments.last_mut() {
            Some(segment) if page < segment.pages.end => segment.pages.start = page,
            _ => drop(self.segments.pop()),
        }
    }

    fn resize(&mut self, server_time: Duration) {
        if server_time > self.target {
            self.pages = self.pages.div_ceil(2);
        } else if server_time < self.target / 2 {
            self.pages = (self.pages * 2).min(SEGMENT_PAGES);
        }
    }

    fn spend(&mut self, time: Duration) {
        self.spent += time;
        if self.spent > PERIOD {
            self.spent = Duration::ZERO;
            self.warning = Some(format!("a pass over the tables takes more than {PERIOD:?}"));
        }
    }
}

/// Divides tables with these numbers of pages into segments. The order is random, so that clients which never finish a
/// pass cover the tables between them.
fn shuffled_segments(sizes: &[u32]) -> Vec<Segment> {
    let mut segments = Vec::new();
    for (table, &size) in TABLES.iter().zip(sizes) {
        for start in (0..size).step_by(SEGMENT_PAGES as usize) {
            let end = start.saturating_add(SEGMENT_PAGES).min(size);
            segments.push(Segment { table, pages: start..end });
        }
    }
    segments.sort_by_cached_key(|_| random());
    segments
}

/// Returns 0.5 to 1.5 times the pause, so that clients which start together do not sweep together again.
fn jittered(pause: Duration) -> Duration {
    pause / 2 + pause * (random() % 1_000) / 1_000
}

fn random() -> u32 {
    RandomState::new().hash_one(()) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    const TARGET: Duration = Duration::from_millis(60);

    fn measured(pages: u32) -> Schedule {
        let mut schedule = Schedule::new(TARGET);
        schedule.advance(&Outcome::Measured { pages: vec![pages], scan: Scan::TidRange }, TARGET);
        schedule
    }

    #[test]
    fn a_pass_reads_every_page_once_whatever_its_steps_meet() {
        for seed in 0..100 {
            let mut random = fastrand::Rng::with_seed(seed);
            let size = random.u32(1..5_000);
            let mut schedule = measured(size);
            let mut read = Vec::new();
            while let Some(Step { pages, .. }) = schedule.next() {
                match random.u32(..20) {
                    0 => schedule.fail(String::new()),
                    1 => schedule.advance(&Outcome::Contended, TARGET),
                    _ => {
                        let next_page = random.u32(pages.start..=pages.end);
                        let server_time = TARGET * random.u32(..10) / 8;
                        read.extend(pages.start..next_page);
                        schedule.advance(&Outcome::SweptPages { next_page, server_time }, TARGET)
                    }
                };
            }
            read.sort_unstable();
            assert!(read.into_iter().eq(0..size), "seed {seed}");
        }
    }

    #[test]
    fn clients_begin_at_every_segment() {
        for segment in 0..4 {
            let mut first_steps = (0..1_000).filter_map(|_| measured(4 * SEGMENT_PAGES).next());
            assert!(first_steps.any(|step| step.pages.start == segment * SEGMENT_PAGES));
        }
    }

    #[test]
    fn only_a_pass_that_outlasts_its_period_warns() {
        for (per_page, expected) in [(Duration::from_micros(10), 0), (Duration::from_millis(2), 1)]
        {
            let mut schedule = measured(100_000);
            let mut warnings = 0;
            while let Some(Step { pages, .. }) = schedule.next() {
                let server_time = per_page * (pages.end - pages.start);
                let outcome = Outcome::SweptPages { next_page: pages.end, server_time };
                schedule.advance(&outcome, server_time);
                warnings += u32::from(schedule.take_warning().is_some());
            }
            assert_eq!(warnings, expected);
            assert!(per_page * schedule.pages <= TARGET);
        }
    }
}
