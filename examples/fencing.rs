//! A worker pauses for longer than its term, and another one takes over. Once the successor has presented its token, the
//! first worker's late write is rejected, in memory and in a database. A restart of the program is not fenced out.

use std::time::Duration;

use leasehold::{Fenced, Leases, Token};

/// A row of a database, with a `BIGINT` column for the token. The statement that writes compares it:
///
/// `UPDATE reports SET text = ?, token = ? WHERE id = ? AND token <= ?`
struct Row {
    text: &'static str,
    token: u64,
}

impl Row {
    /// Returns how many rows were written.
    fn update(&mut self, text: &'static str, token: Token) -> usize {
        if self.token > token.get() {
            return 0;
        }
        *self = Self { text, token: token.get() };
        1
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let leases = Leases::new();
    let term = Duration::from_millis(200);
    let report = Fenced::new("");
    let mut row = Row { text: "", token: 0 };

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

    // A restarted program has new leases, whose tokens are larger than the stored one.
    let restarted = Leases::new().holder("restarted", term).acquire("report").wait()?;
    assert_eq!(row.update("after a restart", restarted.token()), 1);
    Ok(())
}
