//! What a keyed lock needs of its private leases. Their clock is stopped, and nothing closes them or reads their ends or
//! metrics, so their fast paths skip all that.

use core::mem::ManuallyDrop;

use super::lease::Lease;
use crate::id::Token;
use crate::key::Key;
use crate::leases::fast_path::release;

/// The guard of a keyed lock: a plain lease, a reader or a writer.
pub(crate) struct LockLease<K: Key>(ManuallyDrop<Lease<K>>);

impl<K: Key> LockLease<K> {
    #[inline(always)]
    pub(in crate::leases) fn new(lease: Lease<K>) -> Self {
        Self(ManuallyDrop::new(lease))
    }

    pub(crate) fn key(&self) -> &K {
        self.0.key()
    }

    pub(crate) fn token(&self) -> Token {
        self.0.token()
    }

    /// Makes a writer a reader.
    pub(crate) fn downgrade(&self) {
        let tenure = self.0.tenure();
        tenure.holder.backend().downgrade(tenure.lease());
    }
}

impl<K: Key> Drop for LockLease<K> {
    #[inline]
    fn drop(&mut self) {
        // SAFETY: a lease was granted, and the field is not used again.
        unsafe {
            if !release::try_unlock(self.0.tenure()) {
                self.0.drop_slow();
            }
        }
    }
}
