//! A try-lock for *upkeep*: the housekeeping that a request occasionally does for the whole index.
//!
//! The index grows by adding larger *levels*. After a burst it goes back to its small first level, which fits in the CPU's
//! cache, although some leases may remain on the others. So each cache line of the first level has *marks*, which tell a
//! request that its key may still be held above. "After a burst" in `docs/internals/index.md` has an example.
//!
//! There are four kinds of upkeep, in `levels.rs` and `levels/shrink.rs`:
//!
//! - A *sample* counts the keys in some lines, to find out whether the burst has ended.
//! - A *return* sets every mark, and then sends new requests to the first level.
//! - A *recheck* reads the upper levels for one line, and clears the marks that no remaining lease needs.
//! - A *shrink* makes a return and all rechecks at once, and purges the empty memory of the inactive levels.
//!
//! If a recheck overlapped a return, it could clear a mark that the return has just set, and a held key could be granted
//! again. This flag keeps them apart. A request that finds it taken skips the work, so a paused owner blocks nobody and
//! only delays further upkeep. Upkeep that a fork interrupts leaves only needless marks.

pub(super) use crate::threads::sole::{Sole as Upkeep, SoleFlag as UpkeepFlag};
