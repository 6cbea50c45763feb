//! The index of held keys, as a data structure. It knows hashes and the addresses of roster slots, but no keys, holders
//! or tenures. The [fast path](super::fast_path) runs the protocol on it.
//!
//! | file | contents |
//! |---|---|
//! | `levels` | the index: taking a cell, raising a count, growths and returns, and scans |
//! | `levels/shrink`, `os_pages` | giving back the memory of the inactive levels; a level's lines by OS page |
//! | `level_word` | which level is active, and which is the top |
//! | `survey`, `upkeep` | when to return to the first level; the flag that a return holds |
//! | `level`, `line`, `cell` | an array of lines; one cache line of cells; the word that points to a lease |
//! | `key_hash` | the parts of a hash |
//! | `dues` | which lines a scan visits |
//! | `lease`, `lock` | a lease in a cell; a reader or writer in a cell |
//! | `queue`, `shelf` | the waiters behind a lease, and the hand-over; where a stripe keeps many queues |

pub(super) mod cell;
pub(super) mod dues;
pub(super) mod key_hash;
pub(super) mod lease;
mod level;
mod level_word;
pub(super) mod levels;
mod line;
pub(super) mod lock;
mod os_pages;
pub(super) mod queue;
mod shelf;
mod survey;
mod upkeep;
