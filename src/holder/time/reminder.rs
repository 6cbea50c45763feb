//! A timer for something that is looked at from time to time, and the time for which it is set.

/// When something is looked at next, and the timer for that. Its owner has it under a lock.
///
/// A timer is set when the lock is free, so it can fire before it is stored here. Stored after that, it would pass for
/// one that is still to come. So the caller reserves the time first, and the timer is kept only if the reservation
/// stands.
pub(crate) struct Reminder<At, Timer> {
    at: Option<At>,
    timer: Option<Timer>,
    /// The number of the last reservation.
    number: u64,
}

impl<At, Timer> Default for Reminder<At, Timer> {
    fn default() -> Self {
        Self { at: None, timer: None, number: 0 }
    }
}

impl<At: Copy + Ord, Timer> Reminder<At, Timer> {
    /// Reserves a time for the next look, and returns the number for [`keep`](Self::keep). Returns `None` if there will
    /// be a look by then.
    pub(crate) fn reserve(&mut self, at: At) -> Option<u64> {
        if self.at.is_some_and(|set| set <= at) {
            return None;
        }
        self.at = Some(at);
        self.number += 1;
        Some(self.number)
    }

    /// Keeps the timer of a reservation. Returns a timer that is not needed: the caller cancels it when the lock is
    /// free.
    pub(crate) fn keep(&mut self, reserved: u64, timer: Timer) -> Option<Timer> {
        if self.at.is_some() && self.number == reserved {
            self.timer.replace(timer)
        } else {
            Some(timer)
        }
    }

    /// Ends the reservation, as the timer has fired or no look is needed. Returns the timer.
    pub(crate) fn clear(&mut self) -> Option<Timer> {
        self.at = None;
        self.timer.take()
    }

    /// Returns whether there will be a look.
    pub(crate) fn is_set(&self) -> bool {
        self.at.is_some()
    }

    /// Returns the timer, if it is stored by now.
    pub(crate) fn timer(&self) -> Option<&Timer> {
        self.timer.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use crate::holder::Reminder;

    #[test]
    fn a_timer_that_fired_before_it_was_kept_does_not_replace_a_later_one() {
        let mut reminder = Reminder::default();
        let first = reminder.reserve(5).unwrap();
        assert_eq!(reminder.clear(), None, "it fires");
        let second = reminder.reserve(5).unwrap();
        assert_eq!(reminder.keep(first, "first"), Some("first"));
        assert_eq!(reminder.keep(second, "second"), None);
        assert_eq!(reminder.reserve(5), None);
        assert_eq!(reminder.timer(), Some(&"second"));
    }

    #[test]
    fn an_earlier_time_replaces_a_later_one() {
        let mut reminder = Reminder::default();
        let late = reminder.reserve(9).unwrap();
        assert_eq!(reminder.keep(late, "late"), None);
        let early = reminder.reserve(5).unwrap();
        assert_eq!(reminder.reserve(7), None, "there will be a look by then");
        assert_eq!(reminder.keep(early, "early"), Some("late"));
    }
}
