//! The types that meet a burst, and their names.

/// A type, and how it is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    Table,
    Sessions,
    /// `Leases` with one holder.
    Leases,
    /// `Leases` with a holder per request.
    Holders,
    Lock,
    RwLock,
    LockedMap,
    Lockmap,
    Dashmap,
    Moka,
}

impl Subject {
    pub const ALL: [Self; 10] = [
        Self::Table,
        Self::Sessions,
        Self::Leases,
        Self::Holders,
        Self::Lock,
        Self::RwLock,
        Self::LockedMap,
        Self::Lockmap,
        Self::Dashmap,
        Self::Moka,
    ];

    /// Returns the name in options and cells.
    pub fn name(self) -> &'static str {
        match self {
            Self::Table => "table",
            Self::Sessions => "sessions",
            Self::Leases => "leases",
            Self::Holders => "holders",
            Self::Lock => "lock",
            Self::RwLock => "rw_lock",
            Self::LockedMap => "locked_map",
            Self::Lockmap => "lockmap",
            Self::Dashmap => "dashmap",
            Self::Moka => "moka",
        }
    }

    /// Returns the subject with a [`name`](Self::name).
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|subject| subject.name() == name)
    }
}
