//! Fencing for permits, with one fence per slot.

use crate::fence::{Fenced, StaleToken};
use crate::id::Token;

/// The fencing token of a [`Permit`](super::Permit), together with its slot.
///
/// Tokens compare only within a slot: one fence for all slots would reject every holder but the newest. So this type is
/// not `Ord`, and only [`FencedSlots`] accepts it:
///
/// ```compile_fail,E0308
/// fn write(value: &leasehold::Fenced<u32>, token: leasehold::permits::SlotToken) {
///     value.write(token, |value| *value += 1);
/// }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct SlotToken {
    pub(super) slot: usize,
    pub(super) token: Token,
}

impl SlotToken {
    /// Returns the slot and the token, for an external resource that keeps the highest token of each slot.
    #[must_use]
    pub fn into_parts(self) -> (usize, Token) {
        (self.slot, self.token)
    }
}

/// One [`Fenced`] value for each slot of a key, such as a pool of devices. Slots are locked independently.
/// [`Holder::permit`](crate::Holder::permit) has an example.
#[derive(Debug)]
pub struct FencedSlots<T>(Box<[Fenced<T>]>);

impl<T> FencedSlots<T> {
    /// Creates a slot for each value.
    pub fn new(values: impl IntoIterator<Item = T>) -> Self {
        Self(values.into_iter().map(Fenced::new).collect())
    }

    /// Returns the number of slots: the limit to pass to [`Holder::permit`](crate::Holder::permit).
    #[must_use]
    pub fn limit(&self) -> usize {
        self.0.len()
    }

    /// Calls `write` with the value of the token's slot.
    ///
    /// # Errors
    ///
    /// [`StaleToken`] if a later holder of that slot has written. `write` was not called.
    ///
    /// # Panics
    ///
    /// If the slot does not exist, because the permit was requested with more than [`limit`](Self::limit).
    #[track_caller]
    pub fn write<R>(
        &self,
        token: SlotToken,
        write: impl FnOnce(&mut T) -> R,
    ) -> Result<R, StaleToken> {
        self.slot(token.slot).write(token.token, write)
    }

    /// Calls `read` with the value of a slot. This needs no token.
    ///
    /// # Panics
    ///
    /// If the slot does not exist.
    #[track_caller]
    pub fn read<R>(&self, slot: usize, read: impl FnOnce(&T) -> R) -> R {
        self.slot(slot).read(read)
    }

    /// Returns the values in slot order.
    #[must_use]
    pub fn into_inner(self) -> Vec<T> {
        self.0.into_iter().map(Fenced::into_inner).collect()
    }

    #[track_caller]
    fn slot(&self, slot: usize) -> &Fenced<T> {
        let limit = self.limit();
        assert!(
            slot < limit,
            "slot {slot} does not exist: request permits with a limit of {limit}"
        );
        &self.0[slot]
    }
}
