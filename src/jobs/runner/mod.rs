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
//! | returns `Ok` after [`Job::repeat_in`] | runs again after that delay | |
//! | returns `Err`, or panics | is retried after a [backoff](Runner::backoff) | yes |
//! | returns a [`RetryIn`] error with a delay above zero | runs again after that delay | only if `max_attempts` is set |
//! | hangs: neither returns nor [renews](Job::renew) within the term | is retried after a backoff | yes |
//! | returns a [`Permanent`] error | is buried (dead-lettered) | yes |
//! | [gives the job back](Job::give_back) | goes back to the queue | no |
//! | returns `Err`, or runs out of grace, after its lease was revoked | goes back to the queue | no |
//! | is still running at the [shutdown](Running::shutdown) deadline | goes back to the queue | no |
//!
//! A job that has used all its attempts is buried, unless it [repeats](Job::repeat_in). Delivery is at least once, so make the
//! handler idempotent, fence its writes with [`Job::token`], or publish its result with [`Job::on_finish`].

// To follow a job, read `shared` and then `worker`. The workers and the supervisor are all tasks, or all threads.
//
// | file            | job                                                         | runs on                            |
// |-----------------|-------------------------------------------------------------|------------------------------------|
// | `builder`       | configures and starts a runner                              | the caller                         |
// | `running`       | the handle, which awaits the result or begins a shutdown    | the caller                         |
// | `settings`      | what the builder has set                                    |                                    |
// | `report`        | the failures and the summary that users see                 |                                    |
// | `backend`       | the traits that a queue implements                          |                                    |
// | `source`        | a queue's `next`, with its types erased                     | a worker                           |
// | `shared`        | the lock, and the rule for who ends a claim                 | any thread                         |
// | `state`         | what is under that lock                                     | any thread                         |
// | `slot`          | one worker's part of the state                              | any thread                         |
// | `worker`        | **the loop**: claims a job, runs it, and ends its claim     | a worker                           |
// | `request`       | a request for a job, which the backstop can withdraw        | a worker                           |
// | `interrupts`    | ends the waits of a dismissed worker                        | a worker                           |
// | `tally`         | turns a handler's result into an outcome                    | a worker                           |
// | `backoff`       | when a failed job runs next                                 | a worker, the handler              |
// | `error_text`    | turns an error into text                                    | a worker                           |
// | `retry`         | the errors that choose a retry                              | the handler, a worker              |
// | `job`           | the handler's argument                                      | the handler                        |
// | `renew_until`   | the future of a handler's wait                              | the handler                        |
// | `waits`         | keeps a job's lease while any wait is pending               | the handler, a sender, the sweeper |
// | `claim_cell`    | a claim that the handler and the runner share               | any thread                         |
// | `alarm`         | tells the supervisor of a lost lease                        | the sweeper, or whoever finds it   |
// | `supervisor`    | starts and replaces workers, and enforces a shutdown        | the supervisor                     |
// | `backstop`      | enforces a shutdown if the executor is blocked              | the sweeper                        |
// | `backstop_step` | the progress of the backstop                                |                                    |
//
// A worker alternates between *idle* and *busy* until it is *dismissed*. Then it claims no further job, and exits:
//
// | it is dismissed as     | when                                                        | its job                     |
// |------------------------|-------------------------------------------------------------|-----------------------------|
// | the runner has stopped | a shutdown begins, or the queue is closed or has run empty  | runs on, until the deadline |
// | it is *retired*        | it is an idle thread that the load no longer needs          | runs on, if it just got one |
// | it is *abandoned*      | its lease is lost, its thread hangs, or the deadline passes | is taken out of its slot    |
//
// The other terms are not states. To *disturb* a worker is to wake it, so that it checks the state. If it is dismissed, an
// *interrupt* can then end its wait. A handler is *cancelled* when that drops its future. A *stranded* task was woken, but
// is queued on a blocked thread: see `patterns::lifo`.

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
mod retry;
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

pub(crate) use backoff::DEFAULT_ATTEMPTS;
pub use builder::{Runner, Task};
pub use job::Job;
pub use report::{Failure, Summary};
pub use retry::{Permanent, RetryIn};
pub use running::Running;
pub(crate) use source::{NextJob, NextOptions, into_job};

pub use crate::threads::RunError;

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
pub(crate) use shared::LOCKS_TAKEN;
