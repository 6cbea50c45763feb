//! The tables of `docs/internals/orderings.md`.

use std::fmt::Write;

use super::results::{Results, Verdict};
use super::sites::Site;

pub(crate) const PATH: &str = "docs/internals/orderings.md";
/// The tables are between these lines.
const BEGIN: &str =
    "<!-- `cargo run -p tools --bin orderings -- --page` writes what follows. -->\n";
const END: &str = "<!-- Until here. -->\n";

/// Returns the page with new tables.
pub(crate) fn with_tables(page: &str, sites: &[Site], results: &Results) -> String {
    let parts = page.split_once(BEGIN).and_then(|(before, rest)| {
        let (_, after) = rest.split_once(END)?;
        Some((before, after))
    });
    let (before, after) = parts.unwrap_or_else(|| panic!("{PATH} has no place for the tables"));
    format!("{before}{BEGIN}{}\n{END}{after}", tables(sites, results))
}

fn tables(sites: &[Site], results: &Results) -> String {
    let (mut text, mut file, mut last) = (String::new(), "", "");
    for site in sites {
        if file != site.file {
            (file, last) = (&site.file, "");
            let _ = write!(
                text,
                "\n## `{file}`\n\n| operation | ordering | reason | fails without it |\n"
            );
            text += "|---|---|---|---|\n";
        }
        let (function, operation) = site.name.split_once(' ').expect("both are in the name");
        let orderings = site.orderings.join(", ");
        let reason = if last == site.reason { "the same" } else { without_name(&site.reason) };
        let reason = reason.replace('|', "\\|");
        last = &site.reason;
        let fails = fails_without(site, results);
        let _ = writeln!(text, "| `{function}` `{operation}` | {orderings} | {reason} | {fails} |");
    }
    text
}

/// Returns a reason without the ordering before it, which has a column of its own.
fn without_name(reason: &str) -> &str {
    match reason.split_once(": ") {
        Some((name, rest)) if name.split(' ').count() < 3 => rest,
        _ => reason,
    }
}

/// Returns the last column.
fn fails_without(site: &Site, results: &Results) -> String {
    let parts = site.parts();
    let outcome = |part: &&str| {
        let outcome = results.get(site, part)?;
        let key = (site.file.clone(), site.name.clone(), (*part).to_owned());
        let text = match &outcome.verdict {
            Verdict::Fails(model) => format!("`{model}`"),
            _ if !outcome.reason.is_empty() => format!("— {}", outcome.reason),
            Verdict::Untried => "— not tried".into(),
            _ if results.is_settled(&key) => return None,
            _ => "— none".into(),
        };
        Some(if parts.len() == 1 { text } else { format!("{part}: {text}") })
    };
    let all: Vec<String> = parts.iter().filter_map(outcome).collect();
    if all.is_empty() { "—".into() } else { all.join("; ") }
}
