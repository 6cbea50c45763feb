//! Counts paraphrases of standard terms in the docs that rustdoc shows.

use crate::sources::Source;

/// Each paraphrase, what to write instead, and how often the public docs may have it.
pub(crate) const PARAPHRASES: [(&str, &str, usize); 10] = [
    ("answer", "response, result", 0),
    ("are over", "have ended, have expired", 0),
    ("elsewhere", "remote", 0),
    ("exchange", "CAS", 0),
    ("figure", "metric", 0),
    ("in line", "queued, FIFO", 0),
    ("is over", "has ended, has expired", 0),
    ("look", "check, scan, lookup", 0),
    ("refuse", "reject", 0),
    ("was over", "had ended, had expired", 0),
];

/// Returns the doc comments of a file's public items, and its own if it is a public module.
fn public_docs(source: &Source, is_public_module: bool) -> Vec<&str> {
    let (mut docs, mut pending) = (Vec::new(), Vec::new());
    // Variants and the items of a trait are public without `pub`.
    let mut members_are_public = false;
    for line in source.text.lines() {
        let code = line.trim_start();
        if let Some(doc) = code.strip_prefix("//!") {
            docs.extend(is_public_module.then_some(doc));
        } else if let Some(doc) = code.strip_prefix("///") {
            pending.push(doc);
        } else if code == "#[doc(hidden)]" {
            pending.clear();
        } else if !code.starts_with("#[") && !code.starts_with("//") {
            if line.starts_with(['}', 'p']) {
                members_are_public = line.starts_with("pub enum") || line.starts_with("pub trait");
            }
            if members_are_public || code.starts_with("pub ") || line.starts_with("impl") {
                docs.append(&mut pending);
            }
            pending.clear();
        }
    }
    docs
}

/// Returns the words of doc comments in lower case, without examples, inline code and link targets.
fn words_of(docs: &[&str]) -> Vec<String> {
    let text = docs.join(" ").to_lowercase();
    let prose: String = text.split("```").step_by(2).collect();
    let prose: String = prose.split('`').step_by(2).collect();
    let words = prose.split(|c: char| !c.is_alphanumeric() && !":_".contains(c));
    let words = words.map(|word| word.trim_end_matches(':')).filter(|word| !word.is_empty());
    words.map(str::to_owned).collect()
}

/// Returns the path of a file's module: `src/a` for `src/a.rs` and `src/a/mod.rs`, and `src` for the root.
fn module_of(source: &Source) -> &str {
    source.path.trim_end_matches(".rs").trim_end_matches("/mod").trim_end_matches("/lib")
}

/// The path of each file, with the words of its public docs.
pub(crate) struct PublicDocs(Vec<(String, Vec<String>)>);

impl PublicDocs {
    pub(crate) fn of(sources: &[Source]) -> Self {
        let mut public_modules = vec!["src".to_owned()];
        for source in sources {
            let names = source.text.lines().filter_map(|line| line.strip_prefix("pub mod "));
            let names = names.filter_map(|name| name.strip_suffix(';'));
            public_modules.extend(names.map(|name| format!("{}/{name}", module_of(source))));
        }
        let words = |source: &Source| {
            let is_public = public_modules.iter().any(|module| module == module_of(source));
            (source.path.clone(), words_of(&public_docs(source, is_public)))
        };
        Self(sources.iter().map(words).collect())
    }

    /// Returns the file of each use of a phrase, also with a regular ending on its last word.
    pub(crate) fn uses(&self, phrase: &str) -> Vec<&str> {
        let forms = ["", "s", "d", "ed", "ing"].map(|ending| format!("{phrase}{ending}"));
        let (first, mut found) = (phrase.split(' ').next().unwrap_or(phrase), Vec::new());
        for (path, words) in &self.0 {
            let runs = words.windows(phrase.split(' ').count());
            let is_use =
                |run: &&[String]| run[0].starts_with(first) && forms.contains(&run.join(" "));
            found.extend(runs.filter(is_use).map(|_| path.as_str()));
        }
        found
    }
}
