//! Claims: an item claimed and finished, against a send and a receive of a channel, and with a long backlog.

use std::hint::black_box;
use std::time::{Duration, Instant};

use leasehold::claims::{Claims, Worker};

use crate::leases::TERM;
use crate::measure::{Pace, Side, compare};
use crate::report::Report;

/// The number of items that are claimed between two refills. Refills are not measured.
const BATCH: u64 = 10;
const BACKLOG: u64 = 1_000_000;

/// A queue that always has items waiting.
struct Queue {
    jobs: Claims<u64, u64>,
    worker: Worker<u64, u64>,
    pushed: u64,
    /// The number of different keys.
    keys: u64,
}

impl Queue {
    fn with(backlog: u64, keys: u64) -> Self {
        let jobs = Claims::default();
        let mut queue = Self { worker: jobs.worker("worker", TERM), jobs, pushed: 0, keys };
        queue.refill(backlog);
        queue
    }

    fn refill(&mut self, items: u64) {
        for item in self.pushed..self.pushed + items {
            self.jobs
                .push(item % self.keys, item)
                .expect("the last item with this key is finished");
        }
        self.pushed += items;
    }

    fn claim_and_finish(&mut self, name: &'static str) -> Side<'_> {
        Side::new(name, |round| {
            let batches = round.operations.div_ceil(BATCH);
            let mut took = Duration::ZERO;
            for _ in 0..batches {
                self.refill(BATCH);
                let start = Instant::now();
                for _ in 0..BATCH {
                    let claim = self.worker.next().wait().expect("items are waiting");
                    black_box(claim.item());
                    claim.finish().expect("the term is long");
                }
                took += start.elapsed();
            }
            took.mul_f64(round.operations as f64 / (batches * BATCH) as f64)
        })
    }
}

pub(crate) fn claims(report: &mut Report, pace: Pace) {
    let name = "claim_finish/channel";
    if report.wants(name) {
        against_channel(report, pace, name, Queue::with(BATCH, 1_000));
    }
    let name = "claim_finish_backlog1m/backlog10";
    if report.wants(name) {
        let (mut long, mut short) = (Queue::with(BACKLOG, u64::MAX), Queue::with(BATCH, u64::MAX));
        let sides = vec![long.claim_and_finish("long"), short.claim_and_finish("short")];
        for (_, figure) in compare(sides, pace) {
            report.times(name, figure);
        }
    }
}

fn against_channel(report: &mut Report, pace: Pace, name: &str, mut queue: Queue) {
    let (sender, receiver) = crossbeam_channel::unbounded();
    (0..BATCH).for_each(|item| sender.send(item).expect("it is open"));
    let send_and_receive = || {
        sender.send(black_box(1)).expect("it is open");
        black_box(receiver.recv().expect("it is open"));
    };
    let sides = vec![queue.claim_and_finish("ours"), Side::repeat("channel", send_and_receive)];
    for (_, figure) in compare(sides, pace) {
        report.times(name, figure);
    }
}
