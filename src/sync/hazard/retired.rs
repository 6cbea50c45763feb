//! Memory that was unlinked, and is freed once no hazard pointer points into it.

use core::ptr;

use super::Protected;
use crate::sync::atomic::{AtomicPtr, CasLoop, Ordering};

/// The owner of unlinked memory. Dropping it frees the memory, and runs no code of the user's.
pub(crate) trait Retired: Send {
    /// Returns whether a reader that has announced this address may use the memory.
    fn contains(&self, address: usize) -> bool;

    /// Frees the memory. A model may mark it instead, to detect a later use.
    fn free(self: Box<Self>) {}
}

/// A lock-free stack of retired memory. A reclaimer takes the whole stack, so there is no ABA.
pub(crate) struct RetiredList {
    head: AtomicPtr<Node>,
}

struct Node {
    memory: Box<dyn Retired>,
    next: *mut Node,
}

impl Default for RetiredList {
    fn default() -> Self {
        Self { head: AtomicPtr::new(ptr::null_mut()) }
    }
}

impl RetiredList {
    /// Adds memory that no reader can find any more.
    pub(crate) fn push(&self, memory: Box<dyn Retired>) {
        let node = Box::into_raw(Box::new(Node { memory, next: ptr::null_mut() }));
        let link = |head| {
            // SAFETY: no other thread has the node until the CAS succeeds.
            unsafe { (*node).next = head };
            Some(node)
        };
        // Release: pairs with `reclaim`. Relaxed on failure: the head is only linked.
        let _ = self.head.cas_loop(Ordering::Release, Ordering::Relaxed, link);
    }

    /// Frees all that a scan finds unprotected. The rest, at most one for each hazard pointer, waits for the next call.
    pub(crate) fn reclaim(&self, scan: &dyn Fn() -> Protected) {
        // Take the stack first: a scan says nothing about memory that is unlinked after it.
        // Acquire: pairs with `push`, so that the unlinking comes before the scan.
        let mut next = self.head.swap(ptr::null_mut(), Ordering::Acquire);
        let protected = scan();
        while !next.is_null() {
            // SAFETY: every node is a box of `push`, and only this thread has taken it.
            let node = unsafe { Box::from_raw(next) };
            next = node.next;
            if protected.0.iter().any(|(address, _)| node.memory.contains(*address as usize)) {
                self.push(node.memory);
            } else {
                node.memory.free();
            }
        }
    }
}

impl Drop for RetiredList {
    fn drop(&mut self) {
        // Relaxed: dropping comes after all that other threads did.
        let mut next = self.head.swap(ptr::null_mut(), Ordering::Relaxed);
        while !next.is_null() {
            // SAFETY: as in `reclaim`.
            next = unsafe { Box::from_raw(next) }.next;
        }
    }
}
