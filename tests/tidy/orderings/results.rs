//! The results of `tools/orderings`: the model that fails without each ordering.
//!
//! ```text
//! src/table/store/slot.rs
//!   Slot::claim holder.store, release: no model fails in 5 s; the claim would have to be of the same stamp
//!   Slot::identity identity.load, acquire: refusal_against_reuse
//! ```
//!
//! The text after a semicolon is not generated. It says why no model can show the ordering.

use std::collections::BTreeMap;
use std::fmt::Write;

use super::sites::Site;

pub(crate) const PATH: &str = "tools/orderings/results.txt";

/// File, operation, and the part that is left out.
pub(crate) type Weakening = (String, String, String);

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Verdict {
    /// This model fails.
    Fails(String),
    /// All models that make the operation pass, after this number of seconds each.
    Passes(u64),
    /// No model makes the operation.
    Unreached,
    Untried,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Outcome {
    pub(crate) verdict: Verdict,
    /// Why no model fails, or nothing.
    pub(crate) reason: String,
}

#[derive(Default)]
pub(crate) struct Results(pub(crate) BTreeMap<Weakening, Outcome>);

const UNREACHED: &str = "no model makes it";
const UNTRIED: &str = "not tried";

impl Results {
    pub(crate) fn parse(text: &str) -> Self {
        let (mut file, mut all) = ("", BTreeMap::new());
        for line in text.lines().filter(|line| !line.is_empty()) {
            let Some(entry) = line.strip_prefix("  ") else {
                file = line;
                continue;
            };
            let parts = entry.split_once(": ").and_then(|(key, outcome)| {
                let (name, part) = key.rsplit_once(", ")?;
                Some((name, part, outcome))
            });
            let (name, part, outcome) = parts.unwrap_or_else(|| panic!("{PATH}: {line}"));
            let (verdict, reason) = outcome.split_once("; ").unwrap_or((outcome, ""));
            let seconds = verdict.strip_prefix("no model fails in ");
            let seconds = seconds.and_then(|rest| rest.strip_suffix(" s")?.parse().ok());
            let verdict = match (verdict, seconds) {
                (_, Some(seconds)) => Verdict::Passes(seconds),
                (UNREACHED, _) => Verdict::Unreached,
                (UNTRIED, _) => Verdict::Untried,
                (model, _) => Verdict::Fails(model.into()),
            };
            let key = (file.into(), name.into(), part.into());
            all.insert(key, Outcome { verdict, reason: reason.into() });
        }
        Self(all)
    }

    pub(crate) fn to_text(&self) -> String {
        let (mut text, mut file) = (String::new(), "");
        for ((path, name, part), Outcome { verdict, reason }) in &self.0 {
            if file != path {
                file = path;
                let _ = writeln!(text, "{file}");
            }
            let verdict = match verdict {
                Verdict::Fails(model) => model.clone(),
                Verdict::Passes(seconds) => format!("no model fails in {seconds} s"),
                Verdict::Unreached => UNREACHED.into(),
                Verdict::Untried => UNTRIED.into(),
            };
            let reason = if reason.is_empty() { String::new() } else { format!("; {reason}") };
            let _ = writeln!(text, "  {name}, {part}: {verdict}{reason}");
        }
        text
    }

    pub(crate) fn get(&self, site: &Site, part: &str) -> Option<&Outcome> {
        self.0.get(&(site.file.clone(), site.name.clone(), part.into()))
    }

    /// Returns whether a model fails without half of an AcqRel ordering. Then it is not tried without the whole.
    pub(crate) fn is_half_needed(&self, site: &Site) -> bool {
        let halves = ["acquire", "release"].map(|part| self.get(site, part));
        halves.into_iter().flatten().any(|half| matches!(half.verdict, Verdict::Fails(_)))
    }

    /// Returns whether a part needs no reason: it is a half of a SeqCst ordering that is needed as a whole.
    fn is_settled(&self, (file, name, part): &Weakening) -> bool {
        let whole = self.0.get(&(file.clone(), name.clone(), "seqcst".into()));
        part != "seqcst" && whole.is_some_and(|whole| matches!(whole.verdict, Verdict::Fails(_)))
    }

    /// Returns the orderings that have neither a model that fails without them nor a reason, also if they were not tried.
    pub(crate) fn unexplained(&self) -> impl Iterator<Item = String> {
        let is_open = |(key, outcome): &(&Weakening, &Outcome)| {
            outcome.reason.is_empty()
                && !matches!(outcome.verdict, Verdict::Fails(_))
                && !self.is_settled(key)
        };
        let open = self.0.iter().filter(is_open);
        open.map(|((file, name, part), _)| format!("{file} {name}, {part}"))
    }

    /// Adds the operations that are new in the source, and removes those that are not there any more.
    pub(crate) fn update(&mut self, sites: &[Site]) {
        let mut before = core::mem::take(&mut self.0);
        for site in sites {
            for part in site.parts() {
                let key = (site.file.clone(), site.name.clone(), part.to_owned());
                let untried = Outcome { verdict: Verdict::Untried, reason: String::new() };
                let outcome = before.remove(&key).unwrap_or(untried);
                self.0.insert(key, outcome);
            }
        }
        for site in sites {
            if self.is_half_needed(site) {
                self.0.remove(&(site.file.clone(), site.name.clone(), "both".into()));
            }
        }
    }
}
