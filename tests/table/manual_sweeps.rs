//! Manual sweeps of a table that also has a sweeper thread.

use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use leasehold::clock::{Clock, ManualClock, TickRate};
use leasehold::table::{LeaseTable, Sweeper};

use crate::support::channel::{Receiver, Sender, channel};
use crate::support::table::holder;

const LONG: Duration = Duration::from_secs(30);

/// Stops the sweeper thread at each reading, until the test resumes it or drops its ends of the channels.
struct Stepped(ManualClock, Mutex<(Sender<()>, Receiver<()>)>);

impl Clock for Stepped {
    fn now(&self) -> u64 {
        if thread::current().name() == Some("stepped") {
            let (stopped, resume) = &*self.1.lock().unwrap();
            _ = (stopped.send(()), resume.recv());
        }
        self.0.now()
    }

    fn rate(&self) -> TickRate {
        self.0.rate()
    }
}

#[test]
fn a_manual_sweep_does_not_hide_a_lease_from_a_sweeper_that_is_falling_asleep() {
    let (clock, (stopped, stops), (resume, resumes)) = (ManualClock::new(), channel(), channel());
    let stepped = Stepped(clock.clone(), Mutex::new((stopped, resumes)));
    let builder = crate::support::erased::on_clock(stepped).sweeper(Sweeper::new().name("stepped"));
    let table: LeaseTable<u64, _, _> = builder.build().unwrap();
    let mut ends = table.subscribe(1).unwrap();
    // Stop the thread after its first sweep, which finds nothing, and before it plans its sleep.
    while stops.recv_timeout(LONG).is_ok() && table.sweep(usize::MAX).is_err() {
        resume.send(()).unwrap();
    }
    let term = Duration::from_millis(10);
    table.try_acquire(&1, holder(1), term).unwrap().into_grant();
    assert_eq!(table.sweep(usize::MAX).unwrap().expired, 0);
    clock.advance(2 * term);
    drop(resume);
    assert_eq!(ends.recv_timeout(LONG).unwrap().key, 1);
}
