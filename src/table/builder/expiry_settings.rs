//! The settings about the ends of leases: sweeps and events.

use core::fmt;

use crate::table::builder::error::BuildError;
use crate::table::events::ended::Causes;
use crate::table::events::hub::Listener;
use crate::table::store::memory::grant_times::PageLayout;
use crate::timers::sweeper::{Sweeper, SweeperThread};

/// The settings of a builder for sweeps and events.
pub(crate) struct Expiry<K> {
    pub(crate) causes: Option<Causes>,
    pub(crate) listener: Option<Listener<K>>,
    /// The settings of the sweeper's thread. `None`: the defaults.
    pub(crate) sweeper: Option<Sweeper>,
    pub(crate) by_hand: bool,
}

impl<K> Default for Expiry<K> {
    fn default() -> Self {
        Self { causes: None, listener: None, sweeper: None, by_hand: false }
    }
}

impl<K> Clone for Expiry<K> {
    fn clone(&self) -> Self {
        let Self { causes, listener, sweeper, by_hand } = self;
        Self {
            causes: *causes,
            listener: listener.clone(),
            sweeper: sweeper.clone(),
            by_hand: *by_hand,
        }
    }
}

impl<K> fmt::Debug for Expiry<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Expiry")
            .field("causes", &self.causes)
            .field("listener", &self.listener.is_some())
            .field("sweeper", &self.sweeper)
            .field("by_hand", &self.by_hand)
            .finish()
    }
}

/// The parts of a table that these settings make.
pub(crate) struct ExpiryParts {
    pub(crate) causes: Causes,
    /// Whether the table stores when leases are granted.
    pub(crate) is_timed: bool,
    pub(crate) sweeper: SweeperThread,
    /// Whether the thread starts with the table, and not only when it is first needed.
    pub(crate) starts_with_table: bool,
}

impl ExpiryParts {
    /// Returns the layout of the table's pages.
    pub(crate) fn layout(&self) -> PageLayout {
        if self.is_timed { PageLayout::Timed } else { PageLayout::Plain }
    }

    /// Checks the settings of an [`Expiry`], and makes the parts of the table.
    pub(crate) fn new(
        causes: Option<Causes>,
        has_listener: bool,
        sweeper: Option<Sweeper>,
        by_hand: bool,
    ) -> Result<Self, BuildError> {
        if by_hand && sweeper.is_some() {
            return Err(BuildError::SweeperByHand);
        }
        if causes == Some(Causes::NONE) {
            return Err(BuildError::NoCauses);
        }
        // The listener is called by sweeps.
        let starts_with_table = sweeper.is_some() || has_listener && !by_hand;
        // A listener may block, and so needs a thread of its own.
        let is_shared = sweeper.is_none() && !has_listener;
        let sweeper = (!by_hand).then(|| sweeper.unwrap_or_default());
        if sweeper.as_ref().is_some_and(|sweeper| sweeper.name.as_bytes().contains(&0)) {
            return Err(BuildError::SweeperName);
        }
        let is_timed = causes.is_some() || has_listener;
        let causes = causes.unwrap_or(Causes::ALL);
        let sweeper = SweeperThread::new(sweeper, is_shared);
        Ok(Self { causes, is_timed, sweeper, starts_with_table })
    }
}
