//! The heap of instances that live for long. This is a module of the binary `dropped`, whose allocator counts it.
#![cfg(not(any(leasehold_tiny, leasehold_shuttle)))]

mod bursts;
mod rows;
mod steady;

/// Returns the bytes that the process has allocated and not freed.
fn heap() -> isize {
    crate::ALLOCATED.load(std::sync::atomic::Ordering::SeqCst) as isize
}
