//! Runs passes against a model of a server with a synchronous standby.

use std::iter::repeat_n;
use std::time::Duration;

use fastrand::Rng;

use super::{Cost, Deleted, Outcome, Scan, Schedule, Step, TABLES};

/// The target that the default timing gives.
const TARGET: Duration = Duration::from_micros(62_500);
const SECOND: Duration = Duration::from_secs(1);
/// The WAL of a page's first change after a checkpoint.
const PAGE_BYTES: u32 = 8_192;
/// The WAL of locking and deleting a row.
const ROW_BYTES: u32 = 112;

#[derive(Clone, Copy)]
struct Page {
    old_rows: u32,
    /// Whether reading the page writes it.
    lacks_hints: bool,
}

fn pages(count: usize, old_rows: u32) -> Vec<Page> {
    vec![Page { old_rows, lacks_hints: false }; count]
}

#[derive(Clone, Copy, Debug)]
struct Standby {
    latency_ms: u64,
    mbit_per_s: u32,
}

impl Standby {
    fn commit(self, wal_bytes: u32) -> Duration {
        if wal_bytes == 0 {
            return Duration::ZERO;
        }
        let transfer = Duration::from_micros(8) * wal_bytes / self.mbit_per_s;
        Duration::from_millis(self.latency_ms) + transfer
    }
}

/// Does what `step.sql` does. Returns the outcome and the time taken.
fn execute(step: &Step, table: &mut [Page], standby: Standby) -> (Outcome, Duration) {
    let mut next_page = step.pages.start;
    let mut deleted = Deleted::Nothing;
    let mut rows = 0;
    let mut written = 0;
    let mut images = 0;
    while next_page < step.pages.end && deleted != Deleted::UpToLimit {
        let page = &mut table[next_page as usize];
        let taken = page.old_rows.min(step.max_rows - rows);
        images += u32::from(taken > 0 || page.lacks_hints);
        *page = Page { old_rows: page.old_rows - taken, lacks_hints: false };
        rows += taken;
        next_page += u32::from(rows < step.max_rows);
        if taken > 0 {
            written += 1;
            let is_at_limit = rows == step.max_rows || written == step.max_written;
            deleted = if is_at_limit { Deleted::UpToLimit } else { Deleted::All };
        }
    }
    let read = next_page - step.pages.start;
    let statement = Duration::from_micros((500 + 15 * read + 2 * rows).into());
    let commit = standby.commit(images * PAGE_BYTES + rows * ROW_BYTES);
    let cost = Cost { statement, commit };
    (Outcome::SweptPages { next_page, deleted, cost }, statement + commit)
}

#[derive(Debug, Default)]
struct Pass {
    duration: Duration,
    /// The longest step, for all of which a grant may have to wait.
    grant_delay: Duration,
}

/// Sweeps these leases, and one old row in each other table. The latency varies by a tenth.
fn sweep(mut schedule: Schedule, leases: Vec<Page>, standby: Standby, seed: u64) -> Pass {
    let mut random = Rng::with_seed(seed);
    let mut tables = vec![leases];
    tables.resize(TABLES.len(), pages(1, 1));
    let number_of = |table| TABLES.iter().position(|it| std::ptr::eq(it, table)).unwrap();
    let sizes = tables.iter().map(|table| table.len() as u32).collect();
    schedule.advance(&Outcome::Measured { pages: sizes, scan: Scan::TidRange }, Duration::ZERO);
    // Let the seed alone decide the order.
    schedule.segments.sort_by_key(|segment| (number_of(segment.table), segment.pages.start));
    random.shuffle(&mut schedule.segments);

    let mut pass = Pass::default();
    while let Some(step) = schedule.next() {
        let latency_ms = standby.latency_ms + random.u64(..=standby.latency_ms / 10);
        let table = &mut tables[number_of(step.table)];
        let (outcome, elapsed) = execute(&step, table, Standby { latency_ms, ..standby });
        let pause = schedule.advance(&outcome, elapsed);
        pass.grant_delay = pass.grant_delay.max(elapsed);
        pass.duration += elapsed;
        if schedule.is_advancing() {
            pass.duration += pause;
        }
    }
    assert!(tables.iter().flatten().all(|page| page.old_rows == 0), "seed {seed}");
    pass
}

#[test]
fn small_tables_do_not_slow_the_sweep_behind_a_distant_standby() {
    let standby = Standby { latency_ms: 140, mbit_per_s: 1_000 };
    for seed in 0..20 {
        let pass = sweep(Schedule::new(TARGET), pages(1_270, 100), standby, seed);
        assert!(pass.duration < 30 * SECOND, "seed {seed}: {pass:?}");
    }
}

#[test]
fn clean_pages_do_not_lengthen_the_delay_of_a_grant() {
    let standby = Standby { latency_ms: 1, mbit_per_s: 20 };
    for clean in [0, 32, 288, 500] {
        let leases = [pages(clean, 0), pages(1_024 - clean, 1)].concat();
        let pass = sweep(Schedule::new(TARGET), leases, standby, 1);
        assert!(pass.grant_delay < SECOND / 3, "{clean} clean pages: {pass:?}");
    }
}

#[test]
fn hint_bits_delay_a_grant_for_less_than_a_second() {
    let standby = Standby { latency_ms: 1, mbit_per_s: 20 };
    for (clean, limit) in [(0, SECOND / 3), (288, SECOND)] {
        let mut leases = pages(clean, 0);
        leases.extend(repeat_n(Page { old_rows: 0, lacks_hints: true }, 3_000));
        let pass = sweep(Schedule::new(TARGET), leases, standby, 1);
        assert!(pass.grant_delay < limit, "{clean} clean pages: {pass:?}");
    }
}

#[test]
fn steps_grow_again_after_an_overload() {
    for latency_ms in [1, 140, 240, 400] {
        let standby = Standby { latency_ms, mbit_per_s: 1_000 };
        let mut overloaded = Schedule::new(TARGET);
        for _ in 0..3 {
            overloaded.fail(super::Cause::Overload, String::new());
        }
        let pass = sweep(overloaded, pages(2_000, 100), standby, 1);
        let usual = sweep(Schedule::new(TARGET), pages(2_000, 100), standby, 1);
        assert!(pass.duration < usual.duration * 3 / 2, "{standby:?}: {pass:?}, {usual:?}");
    }
}

/// Returns runs of pages, each with its own density of old rows.
fn random_table(random: &mut Rng) -> Vec<Page> {
    let mut table = Vec::new();
    for _ in 0..random.u32(1..12) {
        let rows = random.choice([0, 1, 5, 32, 100]).unwrap();
        let spacing = random.choice([1, 1, 3, 50]).unwrap();
        for _ in 0..random.u32(1..1_500) {
            let old_rows = if random.u32(..spacing) == 0 { rows } else { 0 };
            table.push(Page { old_rows, lacks_hints: false });
        }
    }
    table
}

#[test]
fn a_pass_keeps_up_and_lets_grants_through_at_any_latency_bandwidth_and_density() {
    for seed in 0..2_000 {
        let mut random = Rng::with_seed(seed);
        let latency_ms = random.u64(..=350) >> random.u32(..4);
        let mbit_per_s = random.choice([5, 10, 20, 100, 1_000]).unwrap();
        let standby = Standby { latency_ms, mbit_per_s };
        let leases = random_table(&mut random);

        // The yardstick has fixed steps of 32 pages, each followed by a pause of three times its length.
        let wal = |page: &Page| page.old_rows.min(1) * PAGE_BYTES + page.old_rows * ROW_BYTES;
        let commits = leases.chunks(32).map(|step| standby.commit(step.iter().map(wal).sum()));
        let yardstick = 4 * (commits.sum::<Duration>() + 5 * standby.commit(PAGE_BYTES) + SECOND);

        let pass = sweep(Schedule::new(TARGET), leases, standby, seed);
        let case = format!("seed {seed}, {standby:?}: {pass:?}, against {yardstick:?}");
        // A standby that is both distant and slow leaves little of a step's time for its WAL.
        let slack = if mbit_per_s < 20 { 4 } else { 2 };
        assert!(pass.duration < yardstick * slack, "{case}");
        assert!(pass.grant_delay < SECOND, "{case}");
    }
}
