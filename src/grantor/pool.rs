//! What a request wants of a pool, and the keys of a pool's gate and slots.

/// A request for a permit, a shared or an exclusive lease, as one [`Ask`](super::Ask). See [pools](super#pools).
///
/// # Example
///
/// ```
/// use leasehold::grantor::Pool;
///
/// assert_eq!(Pool::Permit { limit: 4 }.slots(), 4);
/// assert_eq!(Pool::slot_key("permit/gpu/gate", 3), "permit/gpu/3");
/// assert_eq!(Pool::gate_of("permit/gpu/3").as_deref(), Some("permit/gpu/gate"));
/// assert!(Pool::is_gate("shared/doc/gate") && !Pool::is_gate("city/gate"));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pool {
    /// Requests any slot below `limit`.
    Permit {
        /// From 1 to [`MAX_SLOTS`](Self::MAX_SLOTS).
        limit: u16,
    },
    /// Requests any slot, while the gate is free.
    Shared,
    /// Requests the gate, while all slots are free.
    Exclusive,
}

impl Pool {
    /// The maximum number of slots in a pool. It is part of the stored format, because an older writer would miss
    /// further slots.
    pub const MAX_SLOTS: u16 = 64;

    /// Returns how many slots the request covers, starting from slot 0.
    #[must_use]
    pub fn slots(self) -> u16 {
        match self {
            Self::Permit { limit } => limit,
            Self::Shared | Self::Exclusive => Self::MAX_SLOTS,
        }
    }

    /// Returns whether a key is the gate of a pool.
    #[must_use]
    pub fn is_gate(key: &str) -> bool {
        split(key).is_some_and(|(_, last)| last == "gate")
    }

    /// Returns the key of a slot of the pool with this gate.
    #[must_use]
    pub fn slot_key(gate: &str, slot: u16) -> String {
        format!("{}{slot}", gate.strip_suffix("gate").unwrap_or(gate))
    }

    /// Returns the key of the gate, if `key` is a slot of a pool.
    #[must_use]
    pub fn gate_of(key: &str) -> Option<String> {
        let (stem, _) = split(key).filter(|(_, last)| last.parse::<u16>().is_ok())?;
        Some(format!("{stem}/gate"))
    }
}

fn split(key: &str) -> Option<(&str, &str)> {
    key.rsplit_once('/').filter(|_| key.starts_with("permit/") || key.starts_with("shared/"))
}
