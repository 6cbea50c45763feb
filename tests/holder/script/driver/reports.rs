//! Logs reports, with the numbers of leases in place of tokens.

use std::collections::BTreeSet;

use crate::support::tiers::{comparable, events};
use leasehold::permits::Mode;
use leasehold::{Deadlock, End, Token};

use super::super::Action;
use super::{Driver, Numbered};

impl<K: Numbered> Driver<'_, K> {
    pub(super) fn report(&mut self, action: Action) {
        let (mut ends, mut recording) = (self.ends.take(), self.recording.take());
        let leases = &self.subject.leases;
        let lines = self.call(|| match action {
            Action::Holdings => self.holdings(),
            Action::Deadlocks => vec![format!("{:?}", holders(&leases.deadlocks()))],
            Action::Stats => {
                let lines = comparable(&leases.stats(), self.is_prompt, self.has_kept);
                if self.is_swept { lines } else { Vec::new() }
            }
            Action::Ends => {
                let ends = ends.get_or_insert_with(|| leases.ends());
                std::iter::from_fn(|| ends.try_recv()).map(|end| self.end(&end)).collect()
            }
            _ => events(&recording.get_or_insert_with(|| leases.record(10_000)).to_trace()),
        });
        (self.ends, self.recording) = (ends, recording);
        let mut lines = lines.unwrap_or_default();
        lines.sort();
        lines.iter().for_each(|line| self.log.note(line));
    }

    fn holdings(&self) -> Vec<String> {
        let holdings = self.subject.leases.holdings();
        assert!(holdings.is_sorted_by(|a, b| a.held_for >= b.held_for), "the oldest is first");
        let mut lines = Vec::new();
        for it in &holdings {
            let lease = self.name(&it.key, it.mode, it.token);
            lines.push(format!("{lease} of {}: {:?}", it.holder, (it.held_for, it.remaining)));
            // Any of several permits or readers of one age can list the waiters.
            if !it.waiting.is_empty() {
                let queue =
                    (&it.key, it.mode == Mode::Plain, matches!(it.mode, Mode::Permit { .. }));
                lines.push(format!("{queue:?} has the waiters {:?}", it.waiting));
            }
        }
        lines
    }

    fn end(&self, end: &End<K>) -> String {
        format!("{} of {}: {:?}", self.name(&end.key, end.mode, end.token), end.holder, end.cause)
    }

    fn name(&self, key: &K, mode: Mode, token: Token) -> String {
        let lease = self.guarantees.find(key.number(), mode, token.get());
        format!("lease {lease:?} on {key:?}, {mode:?}")
    }
}

/// Which cycles are reported is unspecified, but each holder in one is named.
fn holders<K>(cycles: &[Deadlock<K>]) -> BTreeSet<String> {
    cycles.iter().flat_map(|cycle| &cycle.waits).map(|(name, _)| name.to_string()).collect()
}
