//! An ordered map whose readers never block its writers.

#[cfg(any(leasehold_loom, leasehold_shuttle))]
pub(crate) use self::modelled::OrderedMap;

#[cfg(not(any(leasehold_loom, leasehold_shuttle)))]
pub(crate) struct OrderedMap<K, V>(Box<crossbeam_skiplist::SkipMap<K, V>>);

#[cfg(not(any(leasehold_loom, leasehold_shuttle)))]
impl<K: Ord + Copy + Send + 'static, V: Clone + Send + 'static> OrderedMap<K, V> {
    pub(crate) fn new() -> Self {
        Self(Box::default())
    }

    pub(crate) fn insert(&self, key: K, value: V) {
        self.0.insert(key, value);
    }

    pub(crate) fn remove(&self, key: K) {
        self.0.remove(&key);
    }

    /// Returns the entry with the largest key up to `key`.
    pub(crate) fn floor(&self, key: K) -> Option<(K, V)> {
        let entry = self.0.upper_bound(core::ops::Bound::Included(&key))?;
        Some((*entry.key(), entry.value().clone()))
    }

    pub(crate) fn values(&self) -> Vec<V> {
        core::iter::successors(self.0.front(), |entry| entry.next())
            .map(|it| it.value().clone())
            .collect()
    }
}

/// Models would not see the atomics of the skip list.
#[cfg(any(leasehold_loom, leasehold_shuttle))]
mod modelled {
    use std::collections::BTreeMap;

    use crate::sync::Lock;

    pub(crate) struct OrderedMap<K, V>(Lock<BTreeMap<K, V>>);

    impl<K: Ord + Copy, V: Clone> OrderedMap<K, V> {
        pub(crate) fn new() -> Self {
            Self(Lock::new(BTreeMap::new()))
        }

        pub(crate) fn insert(&self, key: K, value: V) {
            self.0.lock().insert(key, value);
        }

        pub(crate) fn remove(&self, key: K) {
            self.0.lock().remove(&key);
        }

        pub(crate) fn floor(&self, key: K) -> Option<(K, V)> {
            self.0.lock().range(..=key).next_back().map(|(key, value)| (*key, value.clone()))
        }

        pub(crate) fn values(&self) -> Vec<V> {
            self.0.lock().values().cloned().collect()
        }
    }
}
