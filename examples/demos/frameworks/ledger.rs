//! A stand-in for a database row that checks fencing tokens. A request to it can wait for a connection, be slow, get
//! stuck, or panic.

use leasehold::{AcquireError, Fenced, Holder, StaleToken, Token};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{error::Elapsed, timeout};

/// The balance of one account. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Ledger(Arc<State>);

#[derive(Default)]
struct State {
    balance: Fenced<u64>,
    next_fault: Mutex<Option<Fault>>,
    stuck: OnceLock<(Token, u64)>,
    paused: Notify,
    resumed: Notify,
}

/// A connection from the database's pool.
pub(crate) struct Connection<'a>(&'a State);

/// What happens to a request.
pub(crate) enum Fault {
    /// It gets no connection until [`Ledger::resume`], and fails if the pool times out first.
    Queue {
        pool_timeout: Duration,
    },
    /// It gets stuck on its way, so that its caller hangs.
    Hang,
    /// It waits for [`Ledger::resume`].
    Pause,
    Panic,
}

impl Connection<'_> {
    /// Adds to the balance, and returns the new one.
    pub(crate) async fn deposit(self, token: Token, amount: u64) -> Result<u64, StaleToken> {
        let fault = self.0.next_fault.lock().unwrap().take();
        match fault {
            Some(Fault::Hang) => {
                self.0.stuck.set((token, amount)).expect("only one request gets stuck");
                std::future::pending::<()>().await;
            }
            Some(Fault::Pause) => {
                self.0.paused.notify_one();
                self.0.resumed.notified().await;
            }
            // Unlike `panic!`, this prints nothing.
            Some(Fault::Panic) => std::panic::resume_unwind(Box::new("the driver crashes")),
            Some(Fault::Queue { .. }) | None => {}
        }
        self.0.balance.write(token, |balance| {
            *balance += amount;
            *balance
        })
    }
}

impl Ledger {
    /// Waits for a free connection, and fails after the pool's timeout.
    pub(crate) async fn connect(&self) -> Result<Connection<'_>, Elapsed> {
        let is_queue = |fault: &mut Fault| matches!(fault, Fault::Queue { .. });
        let fault = self.0.next_fault.lock().unwrap().take_if(is_queue);
        if let Some(Fault::Queue { pool_timeout }) = fault {
            self.0.paused.notify_one();
            timeout(pool_timeout, self.0.resumed.notified()).await?;
        }
        Ok(Connection(&self.0))
    }

    /// Sets the fault of the next request.
    pub(crate) fn inject(&self, fault: Fault) {
        *self.0.next_fault.lock().unwrap() = Some(fault);
    }

    /// Waits until a request has paused.
    pub(crate) async fn paused(&self) {
        self.0.paused.notified().await;
    }

    /// Lets the paused request continue.
    pub(crate) fn resume(&self) {
        self.0.resumed.notify_one();
    }

    /// Waits until a request has paused, and resumes it once a lease that `holder` acquires after that has expired.
    pub(crate) async fn resume_after_a_term(&self, holder: &Holder) -> Result<(), AcquireError> {
        self.paused().await;
        let timer = holder.acquire("timer").await?;
        timer.ended().await;
        self.resume();
        Ok(())
    }

    /// Lets the stuck request arrive. Cancelling its caller has not withdrawn it.
    pub(crate) async fn deliver_late(&self) -> Result<u64, StaleToken> {
        let &(token, amount) = self.0.stuck.get().expect("a request is stuck");
        Connection(&self.0).deposit(token, amount).await
    }
}
