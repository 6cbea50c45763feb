//! A queue whose items are worked on under a lease.
//!
//! A worker claims the next item, and has it as long as it makes progress. If the worker hangs, crashes or forgets the
//! item, the item goes to another worker, and the first one cannot finish it any more.
//!
//! ```
//! use leasehold::claims::Claims;
//! use std::time::Duration;
//!
//! let pages = Claims::new();
//! pages.push("home", "https://example.com/")?;
//!
//! let me = pages.worker("worker 7", Duration::from_secs(30)); // Who works, and for which term.
//! let mut page = me.next().wait()?; // In a task: `.await?`
//! for _part in page.item().split('/') {
//!     page.renew()?; // Before each step: another term, or stop.
//! }
//! page.finish()?; // Succeeds once for each item.
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! | to | use |
//! |---|---|
//! | add items, with a delay, a priority or a term | [`Claims::push`], [`PushOptions`] |
//! | run a handler for each item, with retries and shutdown | [`Claims::runner`] |
//! | slow down producers | [`Claims::max_capacity`], [`Claims::push_waiting`] |
//! | claim one item, or several | [`Worker::next`], [`Worker::next_batch`] |
//! | end a claim: the work is done, is to be tried again, or makes no sense | [`Claim`] |
//! | look after items that cannot be processed | [`Claims::buried`], [`Claims::unbury`] |
//! | end when all is done, or shut down before | [`Claims::close`], [`Claims::drain`] |
//!
//! [The page on claims](crate::docs::claims) says what happens when workers fail.

// Functions that are not generic but change a B-tree are `#[inline]`, so that only programs with a queue compile them.
mod backend;
mod claim;
mod dues;
mod entry;
mod error;
mod groups;
mod item;
mod line;
mod next;
mod push;
mod queue;
mod ready;
mod shared;
mod state;
mod worker;

pub use super::next_error::NextError;
pub use claim::Claim;
pub(crate) use claim::Ending;
pub use error::PushError;
pub use item::{PushOptions, Stats, Unfinished};
pub use next::{Next, NextBatch};
pub use push::Push;
pub use queue::Claims;
pub use worker::Worker;
