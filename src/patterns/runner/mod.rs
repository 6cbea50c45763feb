//! A job runner that handles concurrency, retries, hung jobs and shutdown for your handler.
//!
//! The same runner and the same handler work on the [in-process queue](crate::claims::Claims::runner) and on the
//! PostgreSQL queue of `leasehold-postgres`, with threads or with tasks on any executor.
//!
//! ```
//! use leasehold::claims::Claims;
//! use leasehold::runner::{Job, Permanent};
//! use std::{error::Error, time::Duration};
//!
//! async fn resize(job: Job<String>) -> Result<(), Box<dyn Error>> {
//!     let width: u32 = job.item().parse().map_err(Permanent::new)?;
//!     job.renew()?; // A heartbeat before each long step.
//!     println!("resizing {} to {width} pixels", job.key());
//!     Ok(())
//! }
//!
//! # #[tokio::main] async fn main() -> Result<(), Box<dyn Error>> {
//! let images = Claims::new();
//! images.push("cat.png", "640".to_owned())?;
//! images.push("dog.png", "wide".to_owned())?;
//!
//! let runner = images.runner("resizer", Duration::from_secs(30)).concurrency(8);
//! let summary = runner.until_empty().spawn_tasks(tokio::spawn, resize)?.await?;
//! assert_eq!(summary.finished, 1);
//! assert_eq!(images.buried()[0].key, "dog.png");
//! # Ok(()) }
//! ```
//!
//! | The handler | The job | Counts an attempt |
//! |---|---|---|
//! | returns `Ok` | is finished | |
//! | returns `Err`, or panics | is retried after a [backoff](Runner::backoff) | yes |
//! | hangs: neither returns nor [renews](Job::renew) within the term | is retried after a backoff | yes |
//! | returns a [`Permanent`] error | is buried (dead-lettered) | yes |
//! | [gives the job back](Job::give_back) | goes back to the queue | no |
//! | returns `Err`, or runs out of grace, after its lease was revoked | goes back to the queue | no |
//! | is still running at the [shutdown](Running::shutdown) deadline | goes back to the queue | no |
//!
//! A job that has used all its attempts is buried. Delivery is at least once, so make the handler idempotent, fence
//! its writes with [`Job::token`], or publish its result with [`Job::on_finish`].

mod alarm;
pub mod backend;
mod backoff;
mod backstop;
mod backstop_step;
mod builder;
mod claim_cell;
mod error_text;
mod interrupts;
mod job;
mod renew_until;
mod report;
mod request;
mod running;
mod settings;
mod shared;
mod slot;
mod source;
mod state;
mod supervisor;
mod tally;
mod waits;
mod worker;

pub use builder::{Runner, Task};
pub use error_text::Permanent;
pub use job::Job;
pub use report::{Failure, Summary};
pub use running::Running;
pub(crate) use source::{NextJob, NextOptions, into_job};

pub use crate::threads::RunError;

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
pub(crate) use shared::LOCKS_TAKEN;
