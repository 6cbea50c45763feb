//! Stalls the inserts that end overdue sessions as they replace a page. That takes thousands of keys, so one table serves
//! all places, and each key is checked on its own: it ends once, and neither early nor late.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use leasehold::Sessions;
use leasehold::clock::ManualClock;
use leasehold::sessions::Expiries;

use crate::sessions::stall::{Stalling, stall, stalling_keys};
use crate::support::keys::{Census, Odd};
use crate::support::schedules::for_seeds;

/// An insert that replaces no page has fewer places.
const FIRST_PLACE: usize = 8;
const LAST_PLACE: usize = 70;

struct Flood {
    sessions: Sessions<Odd, usize>,
    expired: Expiries<Odd, usize>,
    census: Arc<Census>,
    clock: ManualClock,
    /// In seconds. Every session lasts for one, unless it is renewed.
    now: Cell<u64>,
    /// By key. `None` while the insert runs, and once the value has come out.
    deadlines: RefCell<Vec<Option<u64>>>,
}

impl Flood {
    fn key(&self, number: usize) -> Odd {
        Odd::new(number as u64, &self.census)
    }

    fn insert(&self) {
        let number = self.deadlines.borrow().len();
        self.deadlines.borrow_mut().push(None);
        self.sessions.try_insert(self.key(number), number, Duration::from_secs(1)).unwrap();
        self.deadlines.borrow_mut()[number] = Some(self.now.get() + 1);
    }

    fn tick(&self) {
        self.clock.advance(Duration::from_secs(1));
        self.now.set(self.now.get() + 1);
    }

    fn receive(&self) {
        let mut deadlines = self.deadlines.borrow_mut();
        for expired in self.expired.try_iter() {
            assert_eq!(expired.key.id, expired.value as u64);
            let deadline = deadlines[expired.value].take().expect("a value came out twice");
            assert!(deadline <= self.now.get(), "a live session has expired");
        }
        assert!(deadlines.iter().flatten().all(|it| *it > self.now.get()), "an expiry is missing");
    }

    /// Renews enough of the latest keys to meet the frozen page.
    fn renew(&self) {
        for (number, deadline) in self.deadlines.borrow_mut().iter_mut().enumerate().rev().take(200)
        {
            let Some(deadline) = deadline else { continue };
            let renewed =
                self.sessions.with(&self.key(number), |it| it.renew(Duration::from_secs(2)));
            assert_eq!(renewed == Ok(Ok(())), *deadline > self.now.get());
            if renewed.is_ok() {
                *deadline = self.now.get() + 2;
            }
        }
    }
}

#[test]
fn stalled_inserts_that_end_overdue_sessions() {
    for_seeds(5, |seed| {
        let mut rng = Rng::with_seed(seed);
        let clock = ManualClock::new();
        let sessions = Sessions::builder().clock(Stalling(clock.clone())).sweep_by_hand().build();
        let flood = Rc::new(Flood {
            expired: sessions.expired(),
            sessions,
            census: stalling_keys(),
            clock,
            now: Cell::new(0),
            deadlines: RefCell::default(),
        });
        let mut stalls = 0;
        for nth in FIRST_PLACE..=LAST_PLACE {
            (0..300).for_each(|_| flood.insert());
            flood.tick();
            let action = rng.u8(..5);
            let stall_an_insert = |_| {
                let other = flood.clone();
                let meanwhile = move || match action {
                    0 => other.receive(),
                    1 => other.renew(),
                    2 => _ = other.sessions.len(),
                    // New sessions reuse the cells that the stalled insert has noted.
                    3 => {
                        other.receive();
                        (0..400).for_each(|_| other.insert());
                    }
                    _ => (0..200).for_each(|_| other.insert()),
                };
                stall(nth, meanwhile, || flood.insert()).1
            };
            stalls += usize::from((0..500).any(stall_an_insert));
        }
        assert!(stalls > 0);
        flood.tick();
        flood.tick();
        flood.receive();
        assert_eq!(flood.sessions.stats().expirations, flood.deadlines.borrow().len() as u64);
    });
}
