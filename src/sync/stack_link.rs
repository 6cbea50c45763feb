//! The links of lock-free stacks whose nodes are freed while other threads push.
//!
//! A CAS compares only addresses, so such a stack has an ABA problem of provenance, even if it is always taken as a whole:
//!
//! 1. A push loads the head, and stores it as the link of its node.
//! 2. Another thread takes the stack, frees that head, and pushes a new node at the same address.
//! 3. The CAS of the first push succeeds. Its link has the right address, but the provenance of the freed node.
//!
//! Dereferencing that link is undefined behaviour. So every node passes through [`expose`] before it is linked, and every
//! link through [`follow`]. The push cannot repair its own link, as the new node may not exist until just before the CAS.
//!
//! A stack whose nodes live as long as the stack needs neither function.

use core::ptr;

/// Exposes the provenance of a node that is about to be linked, and returns the node.
#[inline(always)]
pub(crate) fn expose<T>(node: *mut T) -> *mut T {
    node.expose_provenance();
    node
}

/// Returns a pointer to the node that is now at a link's address, or null. The caller has taken the stack.
#[inline(always)]
pub(crate) fn follow<T>(link: *mut T) -> *mut T {
    ptr::with_exposed_provenance_mut(link.addr())
}

/// Each stack has a test whose name ends in `while_addresses_are_reused`. The workflow runs those under Miri, as only Miri
/// can detect a stale provenance.
#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
pub(crate) mod tests {
    const THREADS: usize = 3;
    const ROUNDS: usize = 150;
    /// The number of calls that [`race`] makes.
    pub(crate) const CALLS: usize = THREADS * ROUNDS;

    /// Calls `take_and_push` repeatedly on several threads.
    pub(crate) fn race(take_and_push: &(dyn Fn() + Sync)) {
        std::thread::scope(|scope| {
            for _ in 0..THREADS {
                scope.spawn(|| (0..ROUNDS).for_each(|_| take_and_push()));
            }
        });
    }
}
