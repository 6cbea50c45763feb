//! Containers and a sort, for the cases that those of `std` do not fit. They know nothing of leases.

#[cfg(feature = "values")]
pub(crate) mod dag;
pub(crate) mod deadlines;
#[cfg(any(feature = "jobs", feature = "pool"))]
pub(crate) mod id_map;
#[cfg(feature = "leases")]
pub(crate) mod key_index;
pub(crate) mod positions;
#[cfg(feature = "leases")]
pub(crate) mod short_list;
pub(crate) mod shrink;
#[cfg(feature = "leases")]
pub(crate) mod slots;
pub(crate) mod sort;
#[cfg(feature = "jobs")]
pub(crate) mod sorted_list;
#[cfg(feature = "values")]
pub(crate) mod split_table;
pub(crate) mod tree;
