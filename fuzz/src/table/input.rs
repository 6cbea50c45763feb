//! The input: how the table is built, and the operations on it.

use arbitrary::Arbitrary;

use crate::choice::choice;

/// A whole run.
#[derive(Arbitrary, Clone, Debug)]
pub struct Input {
    pub(super) settings: Settings,
    pub(super) ops: Vec<Op>,
}

/// How the table is built. Most settings are valid.
#[derive(Arbitrary, Clone, Copy, Debug)]
pub(super) struct Settings {
    pub(super) keys: Keys,
    pub(super) key_space: KeySpace,
    pub(super) spread: Spread,
    pub(super) pace: Pace,
    pub(super) start: Start,
    pub(super) shards: Shards,
    pub(super) capacity: u8,
    pub(super) max_capacity: CapacityMax,
    pub(super) retention: Retention,
    pub(super) max_term: TermMax,
    /// The causes of the ends that are reported, one bit each. If other bits are set, the default.
    pub(super) causes: u8,
    pub(super) listener: Listener,
}

/// A power of two and a distance from it.
#[derive(Arbitrary, Clone, Copy, Debug)]
pub(super) struct Boundary {
    pub(super) bit: u8,
    pub(super) by: i8,
}

choice! {
    pub(super) enum Keys {
        /// `u64`: copied, nothing to drop.
        Numbers,
        /// `String`: owned memory, looked up as `str`.
        Texts,
    }

    /// The number of keys.
    pub(super) enum KeySpace {
        Few,
        Some,
        Many,
    }

    /// How well the hasher distributes the keys.
    pub(super) enum Spread {
        Constant,
        FourValues,
        Well,
    }

    /// How long a tick of the clock lasts.
    pub(super) enum Pace {
        Microsecond,
        /// Near the rate of the default clock, but not a whole number of nanoseconds.
        Counter,
        Nanosecond,
        Second,
    }

    /// Where the clock starts.
    pub(super) enum Start {
        Usual,
        Beside(Boundary),
    }

    pub(super) enum Shards {
        One,
        Two,
        Other(u8),
    }

    pub(super) enum CapacityMax {
        None,
        Few(u8),
        Many(u8),
    }

    pub(super) enum Retention {
        Zero,
        Ticks(u8),
        /// Not set: ten seconds, for keys that are reused.
        Default,
        TenSeconds,
        LongestBy(i8),
    }

    pub(super) enum TermMax {
        Default,
        Ticks(u16),
        LongestBy(i8),
    }

    pub(super) enum Listener {
        None,
        Some,
    }

    /// One operation. A byte that selects an item is taken modulo the number of items.
    pub(super) enum Op {
        Acquire {
            key: u8,
            holder: u8,
            term: Span,
            way: Way,
        },
        /// Acquires many keys in a row; the guards are forgotten, or dropped at once.
        Fill {
            from: u8,
            count: u8,
            holder: u8,
            term: Span,
            forget: bool,
        },
        Resolve {
            key: u8,
        },
        Hold {
            hold: u8,
            act: Act,
        },
        /// Releases with a token at or near the newest one of this key, or of another.
        ReleaseByKey {
            key: u8,
            token_of: Option<u8>,
            by: i8,
        },
        Revoke {
            key: u8,
            grace: Option<Span>,
            resolved: bool,
        },
        Inspect {
            key: u8,
            resolved: bool,
        },
        Walk,
        Shrink,
        Time(Move),
        Sweep {
            budget: u8,
        },
        /// Sweeps until there is no more to do.
        SweepAll {
            budget: u8,
        },
        /// Moves the clock to when the next sweep is due, so many times.
        Follow {
            times: u8,
        },
        Subscribe {
            which: u8,
            capacity: u8,
        },
        Receive {
            which: u8,
            at_most: u8,
        },
        Unsubscribe {
            which: u8,
        },
    }

    /// How a lease is acquired.
    pub(super) enum Way {
        Borrowed,
        Resource(u8),
        /// Also if the holder has the lease already.
        Again,
        ResourceAgain(u8),
    }

    /// An operation on a guard or a grant.
    pub(super) enum Act {
        Check,
        Status,
        Remaining,
        Key,
        Renew(Span),
        Release,
        /// Releases by key and token, and keeps the guard or grant.
        ReleaseByKey,
        Drop,
        Forget,
        IntoGrant,
        FromGrant,
        Copy,
        /// Passes a grant to another table.
        Abroad(Span),
    }

    /// A term or a grace.
    pub(super) enum Span {
        Ticks(u8),
        Thousands(u16),
        /// The longest term, plus or minus some ticks.
        LongestBy(i8),
        Odd(Odd),
    }

    pub(super) enum Odd {
        Zero,
        /// A nanosecond less than a tick.
        BelowTick,
        Endless,
    }

    /// A step of the clock.
    pub(super) enum Move {
        Ticks(u8),
        Thousands(u16),
        Days(u8),
        Year,
        BackTicks(u8),
        BackThousands(u16),
        BackDays(u8),
        BackYear,
        /// To a deadline, or close to it.
        Deadline {
            hold: u8,
            by: i8,
        },
        Boundary(Boundary),
    }
}
