//! The default clock on a cycle counter that steps back.
//!
//! After `PR_SET_TSC`, each `rdtsc` of a thread and of the threads that it starts raises a signal. The handler emulates
//! the instruction, and adds an offset unless the OS clock is reading.
#![cfg(all(target_os = "linux", target_arch = "x86_64"))]

use std::arch::x86_64::_rdtsc;
use std::pin::Pin;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::task::{Context, Poll, Waker};
use std::thread::sleep;
use std::time::{Duration, Instant};

use leasehold::clock::{Clock, QuantaClock};
use leasehold::table::{EndCause, HolderId, LeaseTable};
use leasehold::{AcquireError, Leases, Sessions};

use super::fork::succeeds_in_child;
use crate::support::channel::channel;
use crate::support::own_process;
use crate::support::threads::spawn;

const TTL: Duration = Duration::from_millis(400);
/// The most by which the change of clocks moves time forward.
const WINDOW: Duration = Duration::from_millis(125);
/// Enough for an overloaded machine, and far less than the step.
const PATIENCE: Duration = Duration::from_secs(20);
const DAY: Duration = Duration::from_secs(24 * 3600);

/// What the handler adds to the counter.
static OFFSET: AtomicI64 = AtomicI64::new(0);
/// The number of readings that got the offset.
static READINGS: AtomicU64 = AtomicU64::new(0);
/// The addresses of the vDSO, where the OS clock reads the counter.
static VDSO: [AtomicU64; 2] = [const { AtomicU64::new(0) }; 2];

extern "C" fn emulate(_: libc::c_int, _: *mut libc::siginfo_t, context: *mut libc::c_void) {
    // SAFETY: the kernel passes the context of the interrupted thread, which nothing else uses meanwhile.
    let registers = unsafe { &mut (*context.cast::<libc::ucontext_t>()).uc_mcontext.gregs };
    let address = registers[libc::REG_RIP as usize] as u64;
    // SAFETY: the address is that of an instruction, and more code follows any `rdtsc`.
    let length = match unsafe { *(address as *const [u8; 3]) } {
        [0x0f, 0x31, _] => 2,
        // `rdtscp`, whose processor number the OS clock ignores.
        [0x0f, 0x01, 0xf9] => 3,
        _ => std::process::abort(),
    };
    trap_readings(false);
    // SAFETY: every x86-64 processor has the instruction.
    let mut count = unsafe { _rdtsc() };
    trap_readings(true);
    if !(VDSO[0].load(SeqCst)..VDSO[1].load(SeqCst)).contains(&address) {
        READINGS.fetch_add(1, SeqCst);
        count = count.wrapping_add_signed(OFFSET.load(SeqCst));
    }
    registers[libc::REG_RAX as usize] = i64::from(count as u32);
    registers[libc::REG_RDX as usize] = (count >> 32) as i64;
    registers[libc::REG_RIP as usize] += length;
}

fn trap_readings(is_on: bool) {
    let mode = if is_on { libc::PR_TSC_SIGSEGV } else { libc::PR_TSC_ENABLE };
    // SAFETY: it only sets a flag of this thread. The caller finds out if that had no effect.
    unsafe { libc::prctl(libc::PR_SET_TSC, mode as libc::c_ulong) };
}

fn install_handler() {
    let maps = std::fs::read_to_string("/proc/self/maps").unwrap_or_default();
    if let Some(line) = maps.lines().find(|line| line.ends_with("[vdso]")) {
        for (bound, hex) in VDSO.iter().zip(line.split(['-', ' '])) {
            bound.store(u64::from_str_radix(hex, 16).unwrap(), SeqCst);
        }
    }
    // SAFETY: all zeros is a valid `sigaction`. The handler has the signature for `SA_SIGINFO`, and neither locks nor
    // allocates.
    let status = unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = emulate as *const () as usize;
        action.sa_flags = libc::SA_SIGINFO;
        libc::sigaction(libc::SIGSEGV, &raw const action, std::ptr::null_mut())
    };
    assert_eq!(status, 0);
}

/// The default clock on the mocked counter.
struct Mock {
    clock: QuantaClock,
    counts_per_second: f64,
}

impl Mock {
    /// Mocks the counter of this process, which then seems to have been up for more than a day.
    ///
    /// Returns `None` if `quanta` does not read the TSC, or if readings cannot be trapped, as in an emulator.
    fn install() -> Option<Self> {
        let clock = QuantaClock::new();
        // SAFETY: every x86-64 processor has the instruction.
        let counts_per_tick =
            (unsafe { _rdtsc() } as f64 / clock.now() as f64).log2().round().exp2();
        let ticks_per_second = clock.rate().ticks_floor(Duration::from_secs(1)) as f64;
        let mock = Self { clock, counts_per_second: counts_per_tick * ticks_per_second };

        // A child tries it first, because an emulator that reads the counter itself may crash.
        let is_available = succeeds_in_child(|| {
            install_handler();
            trap_readings(true);
            // Not the clock under test, whose fault would then skip these tests.
            let _ = quanta::Clock::new().raw();
            // SAFETY: it ends the child without the message of a panic.
            unsafe { libc::_exit(i32::from(READINGS.load(SeqCst) == 0)) };
        });
        if !is_available {
            println!("skipped: the cycle counter cannot be mocked here");
            return None;
        }
        install_handler();
        trap_readings(true);
        OFFSET.store(mock.counts(DAY), SeqCst);
        Some(mock)
    }

    fn counts(&self, time: Duration) -> i64 {
        (time.as_secs_f64() * self.counts_per_second) as i64
    }

    fn now(&self) -> Duration {
        self.clock.rate().duration_floor(self.clock.now())
    }

    /// Returns whether the clock still uses the counter. No other thread may be reading it.
    fn reads_counter(&self) -> bool {
        let before = READINGS.load(SeqCst);
        self.clock.now();
        READINGS.load(SeqCst) > before
    }

    /// Lets the counter start from zero, as after a suspend.
    fn restart(&self) {
        // SAFETY: every x86-64 processor has the instruction.
        OFFSET.fetch_sub(unsafe { _rdtsc() } as i64, SeqCst);
    }

    /// Asserts that the clock follows the OS clock during `act`.
    fn assert_keeps_time(&self, act: impl FnOnce()) {
        let outer = Instant::now();
        let start = self.now();
        let inner = Instant::now();
        act();
        let least = inner.elapsed().mul_f64(0.9);
        let passed = self.now().checked_sub(start).expect("the clock has stepped back");
        let most = outer.elapsed().mul_f64(1.1) + WINDOW;
        assert!(least <= passed && passed <= most, "{passed:?} is not in {least:?}..={most:?}");
    }
}

/// Runs `start` before a restart of the counter and again after it. Then runs `finish` on each result, which must wait
/// until a TTL has passed.
fn assert_expires_around_a_restart<T>(
    mock: &Mock,
    mut start: impl FnMut(u64) -> T,
    mut finish: impl FnMut(u64, T),
) {
    let began = Instant::now();
    let before = start(1);
    mock.restart();
    finish(1, before);
    assert!(began.elapsed() >= TTL.mul_f64(0.9) - WINDOW, "early: {:?}", began.elapsed());

    let began = Instant::now();
    let after = start(2);
    finish(2, after);
    assert!(began.elapsed() >= TTL.mul_f64(0.9), "early: {:?}", began.elapsed());
}

fn assert_leases_of_a_table_expire(mock: &Mock) {
    let table = LeaseTable::<u64>::new();
    let mut ends = table.subscribe(8).unwrap();
    let grant = |key| table.try_acquire(&key, HolderId::mint(), TTL).unwrap().into_grant();
    assert_expires_around_a_restart(mock, grant, |key, grant| {
        let ended = ends.recv_timeout(PATIENCE).unwrap();
        assert_eq!((ended.key, ended.cause), (key, EndCause::Expired));
        assert!(table.check(grant).is_err());
        _ = table.try_acquire(&key, HolderId::mint(), DAY / 24).unwrap().into_grant();
    });
}

#[test]
fn leases_of_a_table_expire_and_are_reported_around_a_restart() {
    own_process!();
    let Some(mock) = Mock::install() else { return };
    assert_leases_of_a_table_expire(&mock);
}

#[test]
fn a_waiter_replaces_a_hung_holder_around_a_restart() {
    own_process!();
    let Some(mock) = Mock::install() else { return };
    let leases = Leases::<u64>::default();
    let (hung, next) = (leases.holder("hung", TTL), leases.holder("next", PATIENCE));
    let grant = |key| hung.acquire(key).wait().unwrap();
    assert_expires_around_a_restart(&mock, grant, |key, mut lease| {
        let _successor = next.acquire(key).timeout(PATIENCE).wait().unwrap();
        assert!(lease.renew().is_err());
    });
}

#[test]
fn sessions_expire_and_are_reported_around_a_restart() {
    own_process!();
    let Some(mock) = Mock::install() else { return };
    let sessions = Sessions::<u64, u64>::new();
    let mut expiries = sessions.expired();
    let insert = |key| sessions.try_insert(key, 0, TTL).unwrap();
    assert_expires_around_a_restart(&mock, insert, |key, token| {
        let expired = expiries.recv_timeout(PATIENCE).unwrap();
        assert_eq!((expired.key, expired.token), (key, token));
        assert!(!sessions.contains_key(&key));
    });
}

/// Only an awaited request times out by the clock of the leases.
#[test]
fn timeouts_fire_around_a_restart() {
    own_process!();
    let Some(mock) = Mock::install() else { return };
    let leases = Leases::<u64>::default();
    let _held = leases.holder("holder", DAY / 24).acquire(0).wait().unwrap();
    let waiter = leases.holder("waiter", PATIENCE);
    let request = |_| {
        let mut request = waiter.acquire(0).timeout(TTL);
        // The first poll starts the timeout. If this thread stalls, that poll can also end it.
        let first = Pin::new(&mut request).poll(&mut Context::from_waker(Waker::noop()));
        async move {
            match first {
                Poll::Ready(result) => result,
                Poll::Pending => request.await,
            }
        }
    };
    assert_expires_around_a_restart(&mock, request, |_, request| {
        let (report, result) = channel();
        spawn(move || report.send(pollster::block_on(request).err()).unwrap());
        assert!(matches!(result.recv_timeout(PATIENCE).unwrap(), Some(AcquireError::TimedOut)));
    });
}

#[test]
fn the_idle_time_around_a_restart_counts() {
    own_process!();
    let Some(mock) = Mock::install() else { return };
    mock.assert_keeps_time(|| {
        sleep(TTL);
        mock.restart();
        sleep(TTL);
    });
    assert!(!mock.reads_counter());
}

#[test]
fn a_core_that_lags_makes_time_neither_race_nor_stop() {
    own_process!();
    let Some(mock) = Mock::install() else { return };
    let lag = mock.counts(Duration::from_secs(3600));
    mock.assert_keeps_time(|| {
        let mut latest = mock.now();
        for step in [-lag, lag].repeat(100) {
            OFFSET.fetch_add(step, SeqCst);
            sleep(Duration::from_millis(1));
            let now = mock.now();
            assert!(now > latest, "{now:?} after {latest:?}");
            latest = now;
        }
    });
}

#[test]
fn threads_idleness_and_forks_keep_a_sound_counter_in_use() {
    own_process!();
    let Some(mock) = Mock::install() else { return };
    sleep(TTL);
    assert!(succeeds_in_child(|| {
        mock.assert_keeps_time(|| sleep(TTL));
        assert!(mock.reads_counter());
    }));
    let read_for_a_while = || {
        let (clock, began) = (QuantaClock::new(), Instant::now());
        while began.elapsed() < TTL {
            clock.now();
        }
    };
    for thread in [(); 4].map(|()| spawn(read_for_a_while)) {
        thread.join().unwrap();
    }
    assert!(mock.reads_counter());
}

#[test]
fn a_child_changes_clocks_on_its_own_or_inherits_the_change() {
    own_process!();
    let Some(mock) = Mock::install() else { return };
    assert!(succeeds_in_child(|| assert_leases_of_a_table_expire(&mock)));
    assert!(mock.reads_counter());

    mock.restart();
    let before_fork = mock.now();
    assert!(succeeds_in_child(|| {
        assert!(mock.now() >= before_fork && !mock.reads_counter());
        mock.assert_keeps_time(|| sleep(TTL));
    }));
}
