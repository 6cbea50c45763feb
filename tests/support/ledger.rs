//! A ledger beside a table, in which threads notice that two leases were valid at once.
//!
//! A thread that was granted a lease enters it after the call. A thread that relies on a lease reads the ledger before
//! the call. If the ledger had a higher token before a call that finds a lower one's lease valid, both were valid at
//! once.

use std::collections::{HashMap, HashSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use leasehold::Token;
use leasehold::table::HolderId;

use super::table::{STAMP_BITS, STAMP_MAX};

/// What is known about one grant, in ticks of the clock.
#[derive(Clone, Copy, Debug)]
pub struct Entry {
    pub token: Token,
    pub holder: HolderId,
    /// The grant was made at this tick or earlier.
    pub granted_by: u64,
    /// The lease was found valid at this tick or later.
    pub valid_at: u64,
    /// The deadline is at this tick or later.
    pub deadline: u64,
    /// Whether the lease was ended or shortened before its deadline.
    pub ended: bool,
}

#[derive(Default)]
struct Page {
    newest: AtomicU64,
    /// The highest token whose lease is known to be over.
    over: AtomicU64,
    entries: Mutex<HashMap<u64, Entry>>,
    seen: Mutex<Vec<(Token, HolderId)>>,
    revoked: Mutex<HashSet<u64>>,
}

/// A page for each key.
pub struct Ledger(Vec<Page>);

/// What was known about a key before a call.
#[derive(Clone, Copy, Debug)]
pub struct Before {
    newest: u64,
    over: u64,
}

impl Before {
    /// The call found a lease with this token valid.
    #[track_caller]
    pub fn allows(self, token: Token) {
        assert!(token.get() >= self.newest, "{token:?} was valid after {self:?}");
        assert!(token.get() > self.over, "{token:?} was valid again after {self:?}");
    }

    /// The call was granted this token.
    #[track_caller]
    pub fn grants(self, token: Token) {
        assert!(token.get() > self.newest, "{token:?} was granted after {self:?}");
    }

    /// The call was refused because of the lease with this token. That lease may be over, but not replaced.
    #[track_caller]
    pub fn refuses(self, token: Token) {
        assert!(token.get() >= self.newest, "{token:?} stood in the way after {self:?}");
    }
}

impl Ledger {
    pub fn new(keys: usize) -> Self {
        Self((0..keys).map(|_| Page::default()).collect())
    }

    pub fn before(&self, key: u64) -> Before {
        let page = &self.0[key as usize];
        Before { over: page.over.load(SeqCst), newest: page.newest.load(SeqCst) }
    }

    pub fn granted(&self, key: u64, entry: Entry) {
        let page = &self.0[key as usize];
        let earlier = page.entries.lock().unwrap().insert(entry.token.get(), entry);
        assert!(earlier.is_none(), "{entry:?} was granted twice: {earlier:?}");
        page.newest.fetch_max(entry.token.get(), SeqCst);
    }

    pub fn update(&self, key: u64, token: Token, update: impl FnOnce(&mut Entry)) {
        let mut entries = self.0[key as usize].entries.lock().unwrap();
        update(entries.get_mut(&token.get()).expect("granted before"));
    }

    /// A revocation ended or shortened this lease.
    pub fn revoked(&self, key: u64, token: Token) {
        self.0[key as usize].revoked.lock().unwrap().insert(token.get());
    }

    /// The lease is over.
    pub fn is_over(&self, key: u64, token: Token) {
        self.0[key as usize].over.fetch_max(token.get(), SeqCst);
    }

    /// The table reported that `holder` has this token.
    pub fn saw(&self, key: u64, token: Token, holder: Option<HolderId>) {
        if let Some(holder) = holder {
            self.0[key as usize].seen.lock().unwrap().push((token, holder));
        }
    }

    pub fn grants(&self) -> u64 {
        self.0.iter().map(|page| page.entries.lock().unwrap().len() as u64).sum()
    }

    /// Checks what can only be known after all threads have ended.
    pub fn audit(&self, with_ticks: bool) {
        for page in &self.0 {
            let entries = page.entries.lock().unwrap();
            for (token, holder) in &*page.seen.lock().unwrap() {
                let entry = entries.get(&token.get());
                assert_eq!(entry.map(|e| e.holder), Some(*holder), "{token:?} has another holder");
            }
            let revoked = page.revoked.lock().unwrap();
            let mut entries: Vec<_> = entries.values().collect();
            entries.sort_unstable_by_key(|entry| entry.token);
            for pair in entries.windows(2).filter(|_| with_ticks) {
                let (one, next) = (pair[0], pair[1]);
                assert!(one.valid_at <= next.granted_by, "{one:?} was valid after {next:?}");
                let expired = next.granted_by > one.deadline;
                // If a holder acquires the resource again, this ends its own lease. With the last stamp of a slot that
                // is so even if another holder gets the next slot first, and the request is refused.
                let is_last = one.token.get() & ((1 << STAMP_BITS) - 1) == STAMP_MAX;
                let superseded = one.holder == next.holder || is_last;
                let ended = one.ended || superseded || revoked.contains(&one.token.get());
                assert!(ended || expired, "{one:?} ended early, for {next:?}");
            }
        }
    }
}
