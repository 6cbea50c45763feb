//! The type of hash map that the library's modules share, as each other type compiles the whole table again.

use std::collections::HashMap;

use foldhash::fast::FixedState;

/// Maps numbers to indices of a slab. Its seed is fixed, so users must not be able to choose the numbers.
pub(crate) type Positions = HashMap<u64, usize, FixedState>;
