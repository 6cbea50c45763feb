//! The result of a push, which is logged if it is a failure that its caller never reads.

use leasehold::Reply;
use tokio::sync::oneshot;
use tokio::task::unconstrained;

use super::error::PushError;
use crate::driver::exit::report_loss;

/// The longest key that a line of the log quotes, in characters. An invalid key can have any length.
const MAX_QUOTED: usize = crate::limits::MAX_KEY;

struct Receipt {
    queue: String,
    key: String,
    /// `None` once the caller has it.
    result: Option<Result<(), PushError>>,
}

impl Drop for Receipt {
    fn drop(&mut self) {
        let Self { queue, key, result } = self;
        match result {
            // After `Exists`, the queue has a job with this key.
            None | Some(Ok(()) | Err(PushError::Exists)) => {}
            Some(Err(error)) => {
                let key: String = key.chars().take(MAX_QUOTED).collect();
                report_loss(&format!(
                    "queue {queue:?} may have lost job {key:?}, whose push was not awaited: {error}"
                ));
            }
        }
    }
}

/// Sends the result of a push when it is dropped. That is [`PushError::Unanswered`] unless it has been given another.
pub(super) struct Sender(Option<(Receipt, oneshot::Sender<Receipt>)>);

impl Sender {
    pub(super) fn send(mut self, result: Result<(), PushError>) {
        if let Some((receipt, _)) = &mut self.0 {
            receipt.result = Some(result);
        }
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        if let Some((receipt, caller)) = self.0.take() {
            drop(caller.send(receipt));
        }
    }
}

/// Returns the two ends for the result of a push.
pub(super) fn channel(queue: &str, key: &str) -> (Sender, Reply<Result<(), PushError>>) {
    let result = Some(Err(PushError::Unanswered));
    let receipt = Receipt { queue: queue.into(), key: key.into(), result };
    let (caller, received) = oneshot::channel::<Receipt>();
    let reply = Reply::new(async {
        // A thread that blocks on this inside a tokio task would never get a new budget.
        let receipt = unconstrained(received).await.ok();
        receipt.and_then(|mut it| it.result.take()).unwrap_or(Err(PushError::Unanswered))
    });
    (Sender(Some((receipt, caller))), reply)
}
