//! A backend's `next`, with its types erased.

use core::pin::Pin;

use super::job::Job;
use crate::patterns::next_error::NextError;
use crate::sync::std_arc::Arc;

pub(super) type Next<T, K> = dyn Fn(bool) -> NextJob<T, K> + Send + Sync;
pub(super) type Source<T, K> = Arc<Next<T, K>>;
pub(super) type NextJob<T, K> = Pin<Box<dyn Future<Output = Result<Job<T, K>, NextError>> + Send>>;
