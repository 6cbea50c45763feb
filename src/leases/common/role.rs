//! How a key is held: by a plain lease, a permit, or a shared or exclusive lease.
#![cfg_attr(not(feature = "distributed"), allow(dead_code, reason = "for remote leases"))]

/// The largest limit of [`Holder::permit`](crate::Holder::permit) in process. Remote backends allow [`MAX_REMOTE_HOLDERS`].
pub const MAX_PERMITS: usize = 1 << 16;

/// The most permits, and the most concurrent readers, of one key on a remote backend such as PostgreSQL.
pub const MAX_REMOTE_HOLDERS: usize = 64;
#[cfg(feature = "distributed")]
const _: () = assert!(MAX_REMOTE_HOLDERS == crate::grantor::Pool::MAX_SLOTS as usize);

/// The kind of a lease, as reported in [`Holding`](crate::Holding) and [`End`](crate::End).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "snake_case"))]
pub enum Mode {
    /// From [`Holder::acquire`](crate::Holder::acquire).
    #[default]
    Plain,
    /// From [`Holder::permit`](crate::Holder::permit).
    Permit {
        /// The permit's [slot](crate::permits::Permit::slot).
        slot: usize,
    },
    /// From [`RwHolder::shared`](crate::RwHolder::shared).
    Shared,
    /// From [`RwHolder::exclusive`](crate::RwHolder::exclusive).
    Exclusive,
}

/// What a request asks its backend for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Plain,
    /// In process, any slot up to this one. Remotely, exactly this slot, unless the grantor has pools.
    Permit(u16),
    /// Remotely, this slot. In process, readers have no slots.
    Shared(u16),
    /// Remotely, the same resource as [`SharedGate`](Self::SharedGate).
    Exclusive,
    /// The head of a remote queue for permits.
    PermitGate,
    /// The head of a remote queue of readers and writers, held by a reader.
    SharedGate,
}

/// Which of a key's two groups of holders a call concerns. They do not conflict with each other, or with its plain lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Group {
    Permits,
    ReadersAndWriter,
}

/// Follows the holder's name on a [`Role::SharedGate`], so that others can tell it from a writer.
pub(crate) const READER_MARK: &str = " (shared)";

impl Role {
    /// Three bits for the variant, and the slot above them.
    pub(crate) const BITS: u32 = 3 + u16::BITS;

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn bits(self) -> u32 {
        match self {
            Self::Plain => 0,
            Self::Permit(slot) => 1 | u32::from(slot) << 3,
            Self::Shared(slot) => 2 | u32::from(slot) << 3,
            Self::Exclusive => 3,
            Self::PermitGate => 4,
            Self::SharedGate => 5,
        }
    }

    #[inline]
    pub(crate) fn from_bits(bits: u32) -> Self {
        let slot = (bits >> 3) as u16;
        match bits & 0b111 {
            0 => Self::Plain,
            1 => Self::Permit(slot),
            2 => Self::Shared(slot),
            3 => Self::Exclusive,
            4 => Self::PermitGate,
            _ => Self::SharedGate,
        }
    }

    /// Returns the role of a permit or a reader in this slot. Other roles have no slots.
    pub(crate) fn with_slot(self, slot: u16) -> Self {
        match self {
            Self::Permit(_) => Self::Permit(slot),
            Self::Shared(_) => Self::Shared(slot),
            other => other,
        }
    }

    /// Returns the key under which a grantor stores the lease. Processes of all versions must agree on it.
    pub(crate) fn stored_key(self, key: &str) -> String {
        match self {
            Self::Plain => key.to_owned(),
            Self::Permit(slot) => format!("permit/{key}/{slot}"),
            Self::PermitGate => format!("permit/{key}/gate"),
            Self::Shared(slot) => format!("shared/{key}/{slot}"),
            Self::Exclusive | Self::SharedGate => format!("shared/{key}/gate"),
        }
    }
}
