//! The value and the [pin](crate::grantor#pins) of a grant, on their way to the grantor.

use core::task::Waker;

use crate::grantor::Payload;

/// How far the pin of a grant has come.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum PinState {
    #[default]
    Unwanted,
    Due,
    /// All messages from the one with this number on carry it.
    Sent(u64),
    Stored,
}

/// The value and the pin of one grant. Every message about the grant carries them until one of those is acknowledged.
#[derive(Default)]
pub(super) struct Publication {
    /// The newest value, unless the grantor is known to have stored it.
    pending: Option<Payload>,
    /// The highest version that the grantor is known to have stored.
    pub(super) stored: u64,
    /// The version in flight, and the number of the first message that carried it.
    sent: Option<(u64, u64)>,
    pin: PinState,
    /// The futures that wait for an acknowledgement.
    wakers: Vec<Waker>,
}

impl Publication {
    pub(super) fn new(first: Option<Payload>) -> Self {
        Self { pending: first, ..Self::default() }
    }

    pub(super) fn version(&self) -> u64 {
        self.pending.as_ref().map_or(self.stored, Payload::version)
    }

    /// Replaces the value, unless there is a newer one.
    pub(super) fn set(&mut self, value: Payload) {
        if value.version() > self.version() {
            self.pending = Some(value);
        }
    }

    /// Returns whether a message should be sent now. While one is in flight, newer values are coalesced.
    pub(super) fn is_due(&self) -> bool {
        self.pending.is_some() && self.sent.is_none() || self.pin == PinState::Due
    }

    /// Returns whether the grantor has yet to acknowledge the value or the pin.
    pub(super) fn is_pending(&self) -> bool {
        self.pending.is_some() || matches!(self.pin, PinState::Due | PinState::Sent(_))
    }

    /// Makes the next messages pin the grant, unless earlier ones have.
    pub(super) fn pin(&mut self) {
        if self.pin == PinState::Unwanted {
            self.pin = PinState::Due;
        }
    }

    /// Returns whether the grantor is known to have stored the pin.
    pub(super) fn is_pinned(&self) -> bool {
        self.pin == PinState::Stored
    }

    /// Returns whether the message with this number pins the grant.
    pub(super) fn attach_pin(&mut self, number: u64) -> bool {
        if self.pin == PinState::Due {
            self.pin = PinState::Sent(number);
        }
        matches!(self.pin, PinState::Sent(_))
    }

    /// Takes a waker for the next acknowledgement, unless an equal one is kept already.
    pub(super) fn register(&mut self, waker: &mut Option<Waker>) {
        let new = waker.take_if(|new| !self.wakers.iter().any(|known| known.will_wake(new)));
        self.wakers.extend(new);
    }

    /// Returns the value for the message with this number.
    pub(super) fn attach(&mut self, number: u64) -> Option<Payload> {
        let value = self.pending.clone()?;
        self.sent.get_or_insert((value.version(), number));
        Some(value)
    }

    /// Records that the grantor accepted a message. All messages since `sent` carry that version or a newer one.
    pub(super) fn acknowledge(&mut self, number: u64, wakers: &mut Vec<Waker>) {
        if let Some((version, _)) = self.sent.take_if(|(_, first)| *first <= number) {
            self.stored = version;
            self.pending.take_if(|value| value.version() == version);
            wakers.append(&mut self.wakers);
        }
        // The response to an earlier message says nothing about the pin.
        if matches!(self.pin, PinState::Sent(first) if first <= number) {
            self.pin = PinState::Stored;
            wakers.append(&mut self.wakers);
        }
    }
}
