//! What the leases of a process have of the database.

use std::fmt;
use std::sync::Arc;

use leasehold::Key;
use leasehold::grantor::{Grantor, Request, Timing};
use tokio::sync::mpsc::UnboundedSender;

use crate::driver::event::Event;
use crate::driver::queue::Entry;

/// Longer ones do not fit into an index.
const LONGEST_KEY: usize = 2_000;

/// The connection of a process to the database: a [`Grantor`]. Its drop closes it when the releases have left.
///
/// [`connect`](crate::connect()) puts leases on it. Use it for tests that stand between the leases and the database.
///
/// # Example
///
/// ```no_run
/// use leasehold::Leases;
/// use leasehold::clock::ManualClock;
/// use leasehold::testing::faults::{Faults, Trouble};
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let connection = leasehold_postgres::connect("postgres://app@localhost/app").connection().await?;
/// let faults = Faults::new(connection, ManualClock::new(), 7);
/// let leases = Leases::<String>::on(faults.clone());
/// faults.set(Trouble::none().lose_answers(20)); // A fifth of all.
/// # Ok(())
/// # }
/// ```
pub struct Connection<K: Key = String> {
    pub(crate) events: UnboundedSender<Event<K>>,
    pub(crate) timing: Timing,
}

impl<K: Key + fmt::Display> Grantor<K> for Connection<K> {
    fn submit(&self, request: Request<K>) {
        let key = request.key().to_string();
        // What was granted has a key that can be stored. That of an item may be longer than that of a lease.
        let is_new = matches!(request, Request::Ask(_) | Request::Find(_));
        if !is_new || key.len() <= LONGEST_KEY && !key.contains('\0') {
            // If the worker is gone, the request is dropped: that means "unknown".
            let _ = self.events.send(Event::Request(Entry::new(Arc::from(key), request)));
        } else if let Request::Ask(ask) = request {
            ask.failed("the key is longer than 2000 bytes, or has a character 0: PostgreSQL cannot store it");
        } else if let Request::Find(find) = request {
            find.not_held();
        }
    }

    fn timing(&self) -> Timing {
        self.timing
    }
}

impl<K: Key> Drop for Connection<K> {
    fn drop(&mut self) {
        // The worker may be the thread that drops this, so it is not waited for here.
        let _ = self.events.send(Event::Close);
    }
}

impl<K: Key> fmt::Debug for Connection<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("timing", &self.timing).finish_non_exhaustive()
    }
}
