//! A value on its way to the grantor.

use core::task::Waker;

use crate::grantor::Payload;

/// The value of one grant. Every message about the grant carries it until one of them is acknowledged.
#[derive(Default)]
pub(super) struct Publication {
    /// The newest value, unless the grantor is known to have stored it.
    pub(super) pending: Option<Payload>,
    /// The highest version that the grantor is known to have stored.
    pub(super) stored: u64,
    /// The version in flight, and the number of the first message that carried it.
    sent: Option<(u64, u64)>,
    /// The futures that wait for an acknowledgement.
    pub(super) wakers: Vec<Waker>,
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
        self.pending.is_some() && self.sent.is_none()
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
    }
}
