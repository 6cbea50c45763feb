//! The shapes of the keys that the crate derives. A plain lease on such a key would block the lease that it stands for.

use super::connection::ScopeLink;
use crate::grantor::Pool;
use crate::leases::common::error::AcquireError;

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
    let Some(("permit" | "shared", rest)) = key.split_once('/') else { return false };
    let Some((_, last)) = rest.rsplit_once('/') else { return false };
    // "07" parses as 7, but is another key.
    let is_slot = |slot: u16| slot < Pool::MAX_SLOTS && slot.to_string() == last;
    last == "gate" || last.parse().is_ok_and(is_slot)
}

/// Returns whether the key belongs to some election, registry, scope or shard group.
fn is_of_name(key: &str) -> bool {
    let Some((kind, rest)) = key.split_once('/') else { return false };
    let Some((name, own)) = rest.split_once('/') else { return false };
    let is_of_kind = match kind {
        "registry" | "scope" => true,
        "election" => own == "leader",
        // A member reads a shard count from whatever follows "-of-".
        "shards" => own.starts_with("member/") || own.contains("-of-"),
        _ => false,
    };
    is_of_kind && !name.is_empty()
}
