//! A directory on its own, for models. In a whole `Leases`, the fences of loom would hide its orderings.

use core::ptr::NonNull;

use super::RosterDirectory;
use crate::id::HolderId;
use crate::sync::hazard::domain::Domain;

/// A directory with one roster.
#[allow(missing_debug_implementations, reason = "only models use it")]
pub struct DirectoryModel {
    directory: RosterDirectory,
    hazards: Domain,
    id: HolderId,
}

impl Default for DirectoryModel {
    fn default() -> Self {
        let directory = RosterDirectory::default();
        let id = directory.claim(0).publish(NonNull::dangling());
        Self { directory, hazards: Domain::new(), id }
    }
}

impl DirectoryModel {
    /// Removes the roster.
    pub fn remove(&self) {
        self.directory.remove(self.id);
    }

    /// Returns whether a walk visits the roster.
    pub fn is_visited(&self) -> bool {
        let mut is_visited = false;
        self.directory.for_each(&self.hazards, &mut |_| is_visited = true);
        is_visited
    }
}
