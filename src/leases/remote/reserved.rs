//! The shapes of the keys that the crate derives. A plain lease on such a key would block the lease that it stands for.

use super::connection::ScopeLink;
use crate::grantor::Pool;
use crate::leases::common::error::AcquireError;

/// What is stored under `KIND/NAME/`. Each can be on a connection, or within a scope.
const NAMED_KINDS: [&str; 4] = ["election", "registry", "scope", "shards"];

/// Rejects a plain lease whose key a user has chosen, if it has such a shape. `stored` includes the prefix of the scope.
pub(super) fn check(stored: &str, scope: Option<&ScopeLink>) -> Result<(), AcquireError> {
    let key = match scope {
        None => stored,
        Some(ScopeLink { user_key_at: Some(at), .. }) => &stored[*at..],
        // A pattern has derived the key.
        Some(_) => return Ok(()),
    };
    // A scope has no pools, and its stored keys never look like one's.
    if is_of_name(key) || is_of_pool(stored) {
        Err(AcquireError::reserved_key(key))
    } else {
        Ok(())
    }
}

/// Returns whether the key is the gate or a slot of some key's permits, or of its readers and writer.
fn is_of_pool(key: &str) -> bool {
    Pool::is_gate(key) || Pool::gate_of(key).is_some()
}

/// Returns whether the key belongs to some election, registry, scope or shard group.
fn is_of_name(key: &str) -> bool {
    let Some((kind, rest)) = key.split_once('/') else { return false };
    NAMED_KINDS.contains(&kind) && rest.split_once('/').is_some_and(|(name, _)| !name.is_empty())
}
