//! The OS clock that keeps counting while the machine is suspended.

use core::time::Duration;

use super::std_clock::{RATE, ticks};
use super::{Clock, TickRate};

/// A monotonic OS clock that includes the time for which the machine was suspended, in ticks of 1024 ns.
///
/// [Remote leases](crate::Leases::on) use it: the server's clock keeps running while a laptop's lid is closed, so the
/// holder must find its lease expired on resume. All instances in a process return the same ticks.
///
/// | System | Source | Counts suspension |
/// |---|---|---|
/// | Linux, Android | `CLOCK_BOOTTIME` | yes |
/// | macOS, iOS | `CLOCK_MONOTONIC_RAW` | yes |
/// | Windows | [`Instant`](std::time::Instant) | yes |
/// | others | [`Instant`](std::time::Instant) | unspecified |
///
/// A hypervisor can pause a virtual machine without any clock in the guest noticing. Only fencing tokens protect
/// against that.
///
/// # Example
///
/// ```
/// use leasehold::Leases;
/// use leasehold::clock::BootClock;
/// use leasehold::table::LeaseTable;
///
/// // In-process leases that expire during a suspend, too.
/// let leases = Leases::from(LeaseTable::<String>::builder().clock(BootClock::new()).build()?);
/// # Ok::<(), leasehold::table::BuildError>(())
/// ```
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct BootClock;

impl BootClock {
    /// Returns the clock. It has no state and needs no calibration.
    #[must_use]
    pub const fn new() -> Self {
        Self
    }
}

impl Clock for BootClock {
    #[inline]
    fn now(&self) -> u64 {
        ticks(read())
    }

    #[inline]
    fn rate(&self) -> TickRate {
        RATE
    }
}

#[cfg(all(any(target_os = "linux", target_os = "android", target_vendor = "apple"), not(miri)))]
fn read() -> Duration {
    #[cfg(not(target_vendor = "apple"))]
    use libc::CLOCK_BOOTTIME as CLOCK;
    // Apple derives `CLOCK_MONOTONIC` from the wall clock, so it can step back.
    #[cfg(target_vendor = "apple")]
    use libc::CLOCK_MONOTONIC_RAW as CLOCK;

    let mut time = core::mem::MaybeUninit::<libc::timespec>::zeroed();
    // SAFETY: the pointer is valid for a `timespec`, and all zeros is a valid one.
    let (status, time) =
        unsafe { (libc::clock_gettime(CLOCK, time.as_mut_ptr()), time.assume_init()) };
    // Every OS version that Rust supports has this clock. Returning zero instead would keep leases valid forever.
    assert_eq!(status, 0, "clock_gettime failed");
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

#[cfg(any(not(any(target_os = "linux", target_os = "android", target_vendor = "apple")), miri))]
fn read() -> Duration {
    use crate::sync::std_once::OnceLock;
    use std::time::Instant;

    static ORIGIN: OnceLock<Instant> = OnceLock::new();
    ORIGIN.get_or_init(Instant::now).elapsed()
}
