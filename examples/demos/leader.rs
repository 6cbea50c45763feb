//! One thread of four leads: it collects measurements, and serves them to the others. They read without asking it, and
//! watch which thread leads. The first leader hangs, and is replaced.
//!
//! ```sh
//! cargo run --release -p demos --bin leader
//! ```

use leasehold::RecvTimeoutError;
use leasehold::leadership::{Candidate, Change, Election};
use leasehold::reads::ReadLease;
use std::sync::{Arc, Mutex};
use std::thread::{self, sleep};
use std::time::Duration;

type Measurements = Arc<Mutex<Vec<u32>>>;

const TERM: Duration = Duration::from_millis(200);

/// Leads, if it is this thread's turn, until it loses the lease or has nothing left to do.
fn lead(
    me: &Candidate,
    served: &ReadLease<Measurements, ()>,
) -> Result<(), Box<dyn std::error::Error>> {
    let mut lead = me.campaign(()).wait()?; // Waits until no other thread leads.
    let measurements = Measurements::default();
    served.serve(&lead, measurements.clone())?;
    for step in 1..=10 {
        lead.renew()?; // Before each step: another term, or step down.
        measurements.lock().unwrap().push(step);
        if me.name() == "thread 1" && step == 5 {
            sleep(TERM * 3); // It hangs.
        }
        sleep(TERM / 20);
    }
    Ok(lead.resign()?)
}

fn main() {
    let election = Election::new();
    let served = ReadLease::new();
    let mut changes = election.observe();
    thread::scope(|scope| {
        for number in 1..=4 {
            let me = election.candidate(format!("thread {number}"), TERM);
            let served = &served;
            scope.spawn(move || match lead(&me, served) {
                Ok(()) => println!("{} resigns", me.name()),
                Err(error) => println!("{} steps down: {error}", me.name()),
            });
        }
        drop(election); // Then the changes end with the last candidate.
        loop {
            match changes.recv_timeout(TERM / 4) {
                Ok(Change { leader: Some(leader), .. }) => println!("{} leads", leader.name()),
                Ok(Change { ended: Some(cause), .. }) => println!("the leader has gone: {cause}"),
                Ok(_) => println!("there is no leader yet"),
                // Reads what the leader serves, and does not ask it.
                Err(RecvTimeoutError::Timeout) => {
                    match served.read(|measurements| measurements.lock().unwrap().len()) {
                        Ok(answer) => println!("{} measurements so far", answer.value),
                        Err(redirect) => println!("nothing to read: {redirect}"),
                    }
                }
                Err(_) => return,
            }
        }
    });
}
