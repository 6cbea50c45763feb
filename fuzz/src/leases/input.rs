//! The operations that an input chooses. Numbers are reduced to whatever exists when the operation runs.

use std::hash::{Hash, Hasher};

use arbitrary::Arbitrary;

use crate::choice::choice;

#[derive(Debug, Arbitrary)]
pub enum Input {
    Modelled(Calls),
    Scripted(Script),
}

/// The seeds of a script's mix and of each of its actions.
#[derive(Debug, Arbitrary)]
pub struct Script {
    pub(super) mix: u16,
    pub(super) collide: bool,
    pub(super) hang: bool,
    pub(super) tier: u8,
    /// Some values make the index grow first.
    pub(super) growth: u8,
    pub(super) actions: Vec<u16>,
}

#[derive(Debug, Arbitrary)]
pub struct Calls {
    pub(super) hashes: Hashes,
    pub(super) keys: u8,
    /// Turns the fast path off, and lets the table have callers of its own.
    pub(super) shares_table: bool,
    pub(super) ops: Vec<Op>,
}

choice! {
    pub(super) enum Hashes {
        Distinct,
        Triples,
        Constant,
    }

    pub(super) enum Kind {
        Plain,
        Reacquire,
        Permit,
        Shared,
        Exclusive,
    }

    pub(super) enum Op {
        Request { holder: u8, key: u8, kind: Kind, queues: bool },
        // The most common request has variants of its own, so that inputs choose it often.
        Acquire { holder: u8, key: u8 },
        AcquireAndDrop { holder: u8, key: u8 },
        AcquireFromTable { key: u8 },
        Poll(u8),
        PollAll,
        Drop(u8),
        Release(u8),
        Renew(u8),
        Check(u8),
        Revoke { key: u8, grace: u8, all: bool },
        EndHolder(u8),
        // The holder comes back under its old name.
        Restart(u8),
        Advance { time: u8, sweeps: bool },
        // To a tick near the end of a lease, for its holder or for others.
        AdvanceToEnd { of: u8, for_others: bool, offset: u8 },
        Owner(u8),
        Holdings,
        // An index that has grown returns to its first level, or for one value in eight grows further. Any other grows.
        ChangeLevel(u8),
        Shrink,
        // These change the rest of the run, so they happen only for one value in sixteen.
        ReadEnds(u8),
        Close(u8),
    }
}

/// A key on the heap, so that AddressSanitizer sees a use after its drop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Key {
    pub(super) number: Box<u8>,
    hash: u8,
}

impl Hash for Key {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.hash.hash(hasher);
    }
}

impl Calls {
    pub(super) fn key(&self, choice: u8) -> Key {
        let number = choice % (1 + self.keys % 16);
        let hash = match self.hashes {
            Hashes::Distinct => number,
            // A tiny page is too small for more keys with one hash.
            Hashes::Constant if !cfg!(leasehold_tiny) => 0,
            Hashes::Triples | Hashes::Constant => number / 3,
        };
        Key { number: Box::new(number), hash }
    }
}
