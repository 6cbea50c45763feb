//! Finds public futures whose docs do not say what a drop does.

use crate::sources::Source;

/// Returns whether an item's header declares a future. A function that returns a named one links to that type.
fn is_future(header: &str, source: &Source) -> bool {
    let Some(rest) = header.strip_prefix("pub struct ") else {
        return header.starts_with("pub async fn ") || header.contains(") -> impl Future");
    };
    let name = rest.split(['<', '(', ' ']).next().unwrap_or(rest);
    ['<', ' '].iter().any(|next| source.text.contains(&format!("Future for {name}{next}")))
}

/// Returns the public futures of a file that neither have a "Cancel safety" section nor link to one.
pub(crate) fn undocumented(source: &Source) -> Vec<String> {
    let lines = Vec::from_iter(source.text.lines().map(str::trim));
    let mut found = Vec::new();
    for (at, line) in lines.iter().enumerate() {
        if !["pub struct ", "pub fn ", "pub async fn "].iter().any(|it| line.starts_with(it)) {
            continue;
        }
        let last = lines[at..].iter().position(|it| it.contains('{') || it.ends_with(';'));
        let header = lines[at..=at + last.unwrap_or(0)].join(" ");
        let mut docs = lines[..at].iter().rev().take_while(|it| !it.is_empty());
        let marks = ["# Cancel safety", "#cancel-safety", "#[doc(hidden)]"];
        if is_future(&header, source) && !docs.any(|it| marks.iter().any(|mark| it.contains(mark)))
        {
            found.push(format!("{}:{}: {line}", source.path, at + 1));
        }
    }
    found
}
