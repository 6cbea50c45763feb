//! A worker pauses for longer than its term, and another one takes over. Once the successor has presented its token, the
//! first worker's late write is rejected, in memory and in a database.

use std::time::Duration;

use leasehold::{Fenced, Leases, Token};

/// The program's run: tokens begin again with each. Take it from a sequence of the database.
const RUN: u64 = 1;

/// A row of a database, with columns for the run and the token. The statement that writes compares them:
///
/// `UPDATE reports SET text = ?, run = ?, token = ? WHERE id = ? AND (run, token) <= (?, ?)`
struct Row {
    text: &'static str,
    written_by: (u64, u64),
}

impl Row {
    /// Returns how many rows were written.
    fn update(&mut self, text: &'static str, token: Token) -> usize {
        let writer = (RUN, token.get());
        if self.written_by > writer {
            return 0;
        }
        *self = Self { text, written_by: writer };
        1
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let leases = Leases::new();
    let term = Duration::from_millis(200);
    let (report, mut row) = (Fenced::new(""), Row { text: "", written_by: (0, 0) });

    let slow = leases.holder("slow", term).acquire("report").wait()?;
    // The slow worker pauses here. The next one waits until the lease expires.
    let mut next = leases.holder("next", term).acquire("report").wait()?;
    report.write(next.renew()?, |text| *text = "by the next worker")?;
    assert_eq!(row.update("by the next worker", next.renew()?), 1);

    // The slow worker goes on, and does not know that it has lost its lease.
    let late = report.write(slow.token(), |text| *text = "by the slow worker");
    println!("in memory: {}", late.unwrap_err());
    println!("in the database: {} rows written", row.update("by the slow worker", slow.token()));
    println!("both reports are {:?} and {:?}", report.into_inner(), row.text);
    Ok(())
}
