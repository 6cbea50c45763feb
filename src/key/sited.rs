//! The key of a keyed lock's leases.

use core::hash::{Hash, Hasher};
use core::panic::Location;

pub(crate) type Site = &'static Location<'static>;

/// The user's key, and where it was locked. `Hash` and `Eq` ignore the site. Each request stores its own key anyway, so
/// a report finds the site at no further cost.
#[derive(Clone, Debug)]
pub struct Sited<K> {
    pub(crate) key: K,
    pub(crate) site: Site,
}

impl<K> Sited<K> {
    #[inline(always)]
    #[track_caller]
    pub(crate) fn here(key: K) -> Self {
        Self { key, site: Location::caller() }
    }
}

impl<K: Hash> Hash for Sited<K> {
    #[inline(always)]
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.key.hash(hasher);
    }
}

impl<K: PartialEq> PartialEq for Sited<K> {
    #[inline(always)]
    fn eq(&self, other: &Self) -> bool {
        self.key == other.key
    }
}

impl<K: Eq> Eq for Sited<K> {}
