//! The lock-free store: from a key to the 64-bit word that is its lease.
//!
//! The store does not know when a lease may be granted, which requests wait, or which ends are reported: the engine
//! decides that. The terms of the code, such as *stamp*, *incarnation* and *life*, are defined in `docs/internals/protocol.md`,
//! in the section "The data". From the bottom up:
//!
//! - [`word`]: one lease in 64 bits, and the rules by which it changes
//! - [`incarnations`]: the numbers of insertions, which order tokens
//! - [`slot`]: a word with its key and its holder. Every compare-exchange of a word is here
//! - [`page`]: an array of slots. Keys are inserted, and the table grows, by pages
//! - [`successors`]: the pages that replace a page, and the proposal to merge two
//! - [`due`], [`due_pages`]: when the sweeper must look at a page, and the stack by which it gets the page
//! - [`horizon`]: a tick before which no page is due
//! - [`memory`]: the memory of pages, and their next lives
//! - [`directory`]: from a hash to its page
//! - [`cursor`]: the position of a walk through all pages
//! - [`slot_ref`], [`handle`]: pointers to a slot, and what a holder keeps of its lease
//! - [`steps`]: how much work a call has done, for tests

pub(crate) mod admission;
pub(crate) mod capacity;
pub(crate) mod cloning;
pub(crate) mod cursor;
pub(crate) mod directory;
pub(crate) mod due;
pub(crate) mod due_pages;
pub(crate) mod handle;
pub(crate) mod hash;
pub(crate) mod hash_range;
pub(crate) mod horizon;
pub(crate) mod incarnations;
pub(crate) mod insertion;
pub(crate) mod memory;
pub(crate) mod page;
pub(crate) mod slot;
pub(crate) mod slot_ref;
pub(crate) mod steps;
pub(crate) mod successors;
pub(crate) mod word;
