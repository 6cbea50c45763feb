#![doc = include_str!("../../docs/queue.md")]

mod backend;
mod claim;
mod deferral;
mod driver;
mod error;
mod item;
#[cfg(feature = "serde")]
mod json;
mod options;
mod payload;
mod queue;
mod receipt;
mod reporter;
mod worker;

pub use backend::JobExt;
pub use claim::Claim;
pub(crate) use driver::Driver;
pub use error::{EndError, PushError, QueueError};
pub use item::Item;
#[doc(no_inline)]
pub use leasehold::claims::NextError;
pub use options::{MAX_BATCH, MAX_ITEM, PushOptions};
pub use payload::IntoItem;
pub use queue::{Buried, Claims, Stats};
pub use worker::{Next, NextBatch, Worker};
