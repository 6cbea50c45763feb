//! The files that are checked.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use crate::lexer;

pub(crate) struct Source {
    /// The path from the root of the repository, with slashes.
    pub(crate) path: String,
    pub(crate) text: String,
    code: OnceLock<Vec<String>>,
}

impl Source {
    pub(crate) fn of(path: &str, text: &str) -> Self {
        Self { path: path.into(), text: text.into(), code: OnceLock::new() }
    }

    pub(crate) fn read(path: &str) -> Self {
        let text = fs::read_to_string(root().join(path));
        Self::of(path, &text.unwrap_or_else(|error| panic!("{path}: {error}")))
    }

    /// Returns its lines without comments and literals.
    pub(crate) fn code(&self) -> &[String] {
        self.code.get_or_init(|| lexer::code_of(&self.text))
    }

    /// Returns the line after which there are only tests.
    pub(crate) fn tests_from(&self) -> usize {
        if self.path.ends_with("tests.rs") {
            return 0;
        }
        let is_mark = |line: &str| line.starts_with("#[cfg(all(test") || line == "#[cfg(test)]";
        self.text.lines().position(is_mark).unwrap_or(usize::MAX)
    }
}

/// Returns the folder of the library, also in a program whose package is in a folder below it.
pub(crate) fn root() -> PathBuf {
    let mut folders = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    folders.find(|folder| folder.join("src/lib.rs").exists()).expect("it is there").into()
}

/// Returns the Rust files below some folders. A folder that does not exist has none.
pub(crate) fn all(folders: &[&str]) -> Vec<Source> {
    let mut found = Vec::new();
    for folder in folders {
        collect(&root().join(folder), &mut found);
    }
    found
}

fn collect(folder: &Path, found: &mut Vec<Source>) {
    for entry in fs::read_dir(folder).into_iter().flatten() {
        let path = entry.expect("a folder of this repository can be read").path();
        // Files that cargo-fuzz builds and finds.
        let is_made = ["target", "corpus", "artifacts"].iter().any(|made| path.ends_with(made));
        if path.is_dir() && !is_made {
            collect(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(Source::read(&relative(&path)));
        }
    }
}

fn relative(path: &Path) -> String {
    let path = path.strip_prefix(root()).expect("found below the root");
    path.components().map(|part| part.as_os_str().to_string_lossy()).collect::<Vec<_>>().join("/")
}

/// Returns the pages of the manual.
pub(crate) fn pages() -> Vec<Source> {
    pages_in(&["docs", "docs/internals"])
}

/// Returns the pages, and that of the benchmarks, which rustdoc shows too.
pub(crate) fn manual() -> impl Iterator<Item = Source> {
    pages().into_iter().chain([Source::read("benches/README.md")])
}

/// Returns the Markdown files in some folders.
pub(crate) fn pages_in(folders: &[&str]) -> Vec<Source> {
    let list = |folder| fs::read_dir(root().join(folder)).expect("the pages are there");
    let files = folders.iter().flat_map(list);
    let paths = files.map(|file| relative(&file.expect("it can be read").path()));
    paths.filter(|path| path.ends_with(".md")).map(|path| Source::read(&path)).collect()
}

/// Returns the pages, the documents in the root folder, and those beside code.
pub(crate) fn documents() -> impl Iterator<Item = Source> {
    let at_root = ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md"].map(Source::read);
    pages().into_iter().chain(at_root).chain(pages_in(&["benches", "examples/demos/service"]))
}
