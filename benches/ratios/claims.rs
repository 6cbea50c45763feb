//! A job that is pushed, claimed and finished, against a send and a receive on a channel.

use bench_support::leases::TERM;
use leasehold::claims::Claims;

use crate::cells::pair;
use crate::measure::Pace;
use crate::report::Report;

/// The number of items that are always waiting.
const BACKLOG: u64 = 10;
const KEYS: u64 = 1_000;

pub(crate) fn claims(report: &Report, pace: Pace) {
    let jobs = Claims::<u64, u64>::default();
    let worker = jobs.worker("worker", TERM);
    let push = |item| jobs.push(item % KEYS, item).expect("the key's last job has finished");
    let finish = || {
        let claim = worker.next().wait().expect("items are waiting");
        let item = *claim.item();
        claim.finish().expect("the term is long");
        item
    };
    let (sender, receiver) = crossbeam_channel::unbounded();
    let send = |item| sender.send(item).expect("it is open");
    let receive = || receiver.recv().expect("it is open");
    pair(report, pace, "claim_finish/channel", cycle(push, finish), cycle(send, receive));
}

/// Returns an operation that adds an item to a queue, and takes the oldest.
fn cycle(push: impl Fn(u64), pop: impl Fn() -> u64) -> impl FnMut() {
    (0..BACKLOG).for_each(&push);
    let mut oldest = 0;
    move || {
        push(oldest + BACKLOG);
        assert_eq!(pop(), oldest);
        oldest += 1;
    }
}
