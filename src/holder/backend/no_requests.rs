//! The backend of [unshared](crate::holder::unshared) leases. They are granted without a request and stored nowhere,
//! so it rejects every request and finds no lease by its key.

use core::task::Waker;
use core::time::Duration;

use crate::holder::error::{AcquireError, RevokeError, Unreachable};
use crate::holder::grant::Grant;
use crate::holder::reply::Reply;
use crate::holder::state::backend::{Backend, Control, Options, Place, Turn};
use crate::holder::state::{LeasesState, Tenure};
use crate::id::{HolderId, Token};
use crate::monitor::stats::Stats;
use crate::store::key::Key;
use crate::sync::std_arc::Arc;

pub(in crate::holder) struct NoRequests;

type Revoked = Reply<Result<(), RevokeError>>;

impl<K: Key> Backend<K> for NoRequests {
    fn ask(&self, _: &Tenure<K>, _: Options<'_>, _: &Waker) -> Result<Turn, AcquireError> {
        Err(AcquireError::Closed)
    }

    fn turn(&self, _: &Tenure<K>, _: Place, _: &Waker) -> Result<Turn, AcquireError> {
        Err(AcquireError::Closed)
    }

    fn leave(&self, _: &Tenure<K>, _: Place) -> (Option<Grant>, Option<Waker>) {
        (None, None)
    }
}

impl<K: Key> Control<K> for NoRequests {
    fn holder(&self, _: &K) -> Option<(HolderId, Option<Token>)> {
        None
    }

    fn owner(&self, _: &LeasesState<K>, _: K) -> Reply<Result<Option<Arc<str>>, Unreachable>> {
        Reply::new(async { Ok(None) })
    }

    fn revoke(&self, _: &LeasesState<K>, _: K, _: Duration) -> Revoked {
        Reply::new(async { Err(RevokeError::NotHeld) })
    }

    fn revoke_all(&self, _: &LeasesState<K>, _: Duration) -> Vec<Revoked> {
        Vec::new()
    }

    fn close(&self) {}

    fn stats(&self) -> Stats {
        Stats::default()
    }
}
