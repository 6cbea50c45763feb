//! Why a member was rejected.

use core::error::Error;
use core::fmt;

use crate::grantor::OpenError;
use crate::sync::std_arc::Arc;

/// Why a member of a [group that spans processes](super::Shards::on) receives no shards.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MemberError {
    /// Another process has a different shard count, so one key could have two owners.
    #[non_exhaustive]
    ShardCount {
        /// The count of this process.
        ours: u64,
        /// The count of the other process.
        theirs: u64,
        /// The name of a member of that process.
        member: Arc<str>,
    },
    /// Another process assigns shards differently: only one of the two has called [`even`](super::Shards::even), or it
    /// uses a plan that this version does not know.
    #[non_exhaustive]
    Plan {
        /// The name of a member of that process.
        member: Arc<str>,
    },
    /// The member cannot be granted leases, for example because its name is too long. The text says why.
    Failed(Arc<str>),
}

impl fmt::Display for MemberError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.clone() {
            Self::ShardCount { ours, theirs, member } => {
                OpenError::ShardCount { ours, theirs, member }.fmt(f)
            }
            Self::Plan { member } => write!(
                f,
                "{member} uses a different shard plan; call `even` in all processes or in none"
            ),
            Self::Failed(reason) => f.write_str(&reason),
        }
    }
}

impl Error for MemberError {}
