//! A stand-in for a database row that checks fencing tokens. A request to it can get stuck, and arrive late.

use leasehold::{Fenced, StaleToken, Token};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

/// The balance of one account. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Ledger(Arc<State>);

#[derive(Default)]
struct State {
    balance: Fenced<u64>,
    hangs_next: AtomicBool,
    stuck: OnceLock<(Token, u64)>,
}

impl Ledger {
    /// Adds to the balance, and returns the new one.
    pub(crate) async fn deposit(&self, token: Token, amount: u64) -> Result<u64, StaleToken> {
        if self.0.hangs_next.swap(false, Relaxed) {
            self.0.stuck.set((token, amount)).expect("only one request gets stuck");
            return std::future::pending().await;
        }
        self.0.balance.write(token, |balance| {
            *balance += amount;
            *balance
        })
    }

    /// Makes the next request get stuck on its way, so that its caller hangs.
    pub(crate) fn hang_next(&self) {
        self.0.hangs_next.store(true, Relaxed);
    }

    /// Lets the stuck request arrive. Cancelling its caller has not withdrawn it.
    pub(crate) async fn deliver_late(&self) -> Result<u64, StaleToken> {
        let &(token, amount) = self.0.stuck.get().expect("a request is stuck");
        self.deposit(token, amount).await
    }
}
