//! Counts the steps of loops that must not grow with the table, so that tests need no timing.

/// Counts one step of the calling thread. Outside the unit tests this does nothing.
#[inline(always)]
pub(crate) fn count_step() {
    #[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
    STEPS.with(|steps| steps.set(steps.get() + 1));
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
crate::sync::locals! {
    static STEPS: core::cell::Cell<usize> = core::cell::Cell::new(0);
}

/// Returns how many steps a call takes.
#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
pub(crate) fn steps_of(call: impl FnOnce()) -> usize {
    let before = STEPS.with(core::cell::Cell::get);
    call();
    STEPS.with(core::cell::Cell::get) - before
}
