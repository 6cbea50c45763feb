//! Which `Leases` a holder or a lease belongs to, for patterns that accept them from the user.

use super::holder::Holder;
use super::lease::Lease;
use super::leases::Leases;
use super::role::Role;
use crate::store::key::Key;
use crate::sync::std_arc::Arc;

impl<K: Key> Leases<K> {
    /// Returns whether other processes share the leases. Constructors of in-process patterns reject such leases.
    pub(crate) fn is_remote(&self) -> bool {
        self.state().remote().is_some()
    }

    pub(crate) fn has_holder(&self, holder: &Holder<K>) -> bool {
        Arc::ptr_eq(&holder.state().leases, self.state())
    }

    /// Returns whether these leases granted `lease`, and not as a permit or a shared or exclusive lease.
    #[inline]
    pub(crate) fn has_plain_lease(&self, lease: &Lease<K>) -> bool {
        let tenure = lease.tenure();
        Arc::ptr_eq(&tenure.holder.leases, self.state()) && tenure.role() == Role::Plain
    }
}
