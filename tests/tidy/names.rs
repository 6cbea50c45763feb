//! Public names that mean different things in different modules.
//!
//! A program that imports two modules with `*` cannot use a name that both define. So a new name breaks such programs if
//! another module has it already, although `cargo semver-checks` passes.

use std::collections::{BTreeMap, BTreeSet};

use crate::sources::Source;

/// The clashes that were released, and so must stay. Do not add to them: choose another name.
const RELEASED: &str = "\
Builder: crate pool table
Change: leadership registry
Event: registry testing::history
Find: grantor registry
Leader: flights leadership
Lost: crate table
Outcome: runner::backend testing::history
Pool: crate grantor pool
Report: lock runner::backend
Request: grantor lock
Revoke: crate grantor table
Run: flights pool
Stats: claims crate metrics pool
Summary: runner testing::history
Value: crate metrics";

/// Modules that are not part of the API.
const EXEMPT: [&str; 3] = ["docs", "fuzzing", "wheel"];

/// A name that a file defines or imports at its top level.
struct Binding {
    name: String,
    is_public: bool,
    /// What it imports, as written. Empty for a definition.
    path: Vec<String>,
}

/// The bindings of each module, by its path from `crate`.
struct Crate(BTreeMap<String, Vec<Binding>>);

/// Returns the bindings of a tree such as `a::{self, b::C as D}`.
fn imports(tree: &str, is_public: bool) -> Vec<Binding> {
    let spaced =
        tree.replace('{', " { ").replace('}', " , } ").replace(',', " , ").replace("::", " ");
    let (mut found, mut groups, mut leaf) = (Vec::new(), Vec::new(), Vec::new());
    for token in spaced.split_whitespace().chain([","]) {
        match token {
            "{" => groups.push(std::mem::take(&mut leaf)),
            "}" => drop(groups.pop()),
            "," if leaf.is_empty() => {}
            "," => {
                let words = [groups.concat(), std::mem::take(&mut leaf)].concat();
                let words = words.strip_suffix(&["self"]).unwrap_or(&words);
                let path = words.iter().take_while(|word| **word != "as").map(|it| it.to_string());
                found.push(Binding {
                    name: words[words.len() - 1].into(),
                    is_public,
                    path: path.collect(),
                });
            }
            word => leaf.push(word),
        }
    }
    found
}

fn bindings(source: &Source) -> Vec<Binding> {
    let (code, mut found) = (source.code(), Vec::new());
    for (at, line) in code.iter().enumerate().filter(|(_, line)| !line.starts_with(' ')) {
        let is_public = line.starts_with("pub ");
        let words = Vec::from_iter(line.split(|c: char| !c.is_alphanumeric() && c != '_'));
        let kinds = ["struct", "enum", "trait", "type", "fn", "const", "static", "mod"];
        if words.contains(&"use") && (line.starts_with("use ") || line.starts_with("pub")) {
            let lines = code[at..].iter().position(|line| line.contains(';')).unwrap_or(0);
            let statement = code[at..=at + lines].concat();
            let tree = statement.split_once("use ").map_or("", |(_, tree)| tree);
            found.extend(imports(tree.trim_end().trim_end_matches(';'), is_public));
        } else if let (true, Some(name)) =
            (is_public, words.windows(2).find(|it| kinds.contains(&it[0]) && it[1] != "fn"))
        {
            found.push(Binding { name: name[1].into(), is_public, path: Vec::new() });
        }
    }
    found
}

impl Crate {
    fn of(sources: &[Source]) -> Self {
        let module = |source: &Source| {
            let path = source.path.trim_end_matches(".rs").trim_end_matches("/mod");
            path.trim_end_matches("/lib").replacen("src", "crate", 1).replace('/', "::")
        };
        Self(sources.iter().map(|source| (module(source), bindings(source))).collect())
    }

    /// Follows a path from a module, and returns where its item is defined.
    fn resolve(&self, module: &str, path: &[String]) -> String {
        path.iter().fold(module.to_owned(), |module, word| match word.as_str() {
            "crate" => "crate".into(),
            "self" | "*" => module,
            "super" => module.rsplit_once("::").map_or("", |(parent, _)| parent).into(),
            _ => {
                let mut known = self.0.get(&module).into_iter().flatten();
                let own = format!("{module}::{word}");
                match known.find(|it| it.name == *word && it.path.len() > 1) {
                    Some(import) if !self.0.contains_key(&own) => {
                        self.resolve(&module, &import.path)
                    }
                    _ => own,
                }
            }
        })
    }

    /// Returns the name, the definition and the public module of all that users can import from `module` and below it.
    fn exports(&self, module: &str, shown_as: &str) -> Vec<[String; 3]> {
        let mut found = Vec::new();
        let public = self.0.get(module).into_iter().flatten().filter(|it| it.is_public);
        for Binding { name, path, .. } in public.filter(|it| !EXEMPT.contains(&it.name.as_str())) {
            let item = if path.is_empty() {
                format!("{module}::{name}")
            } else {
                self.resolve(module, path)
            };
            if name == "*" {
                found.extend(self.exports(&item, shown_as));
            } else {
                found.extend(
                    self.exports(
                        &item,
                        format!("{shown_as}::{name}").trim_start_matches("crate::"),
                    ),
                );
                found.push([name.clone(), item, shown_as.into()]);
            }
        }
        found
    }
}

/// Returns a line for each name with several definitions, which lists the modules that export it.
fn clashes(sources: &[Source]) -> Vec<String> {
    let mut names = BTreeMap::<_, (BTreeSet<_>, BTreeSet<_>)>::new();
    for [name, item, module] in Crate::of(sources).exports("crate", "crate") {
        let (items, modules) = names.entry(name).or_default();
        items.insert(item);
        modules.insert(module);
    }
    names.retain(|_, (items, _)| items.len() > 1);
    let line = |(name, (_, modules)): (_, (_, BTreeSet<String>))| {
        format!("{name}: {}", Vec::from_iter(modules).join(" "))
    };
    names.into_iter().map(line).collect()
}

#[test]
fn a_new_public_name_is_not_used_in_another_module() {
    let (found, released) = (clashes(&crate::LIBRARY), Vec::from_iter(RELEASED.lines()));
    let new = found.iter().filter(|line| !released.contains(&line.as_str()));
    crate::assert_none(new.map(|line| format!("ambiguous under glob imports: {line}")).collect());
    assert_eq!(found, released, "the check has missed a known clash");
}

#[test]
fn only_different_items_of_public_modules_clash() {
    let clashes = |lib| {
        clashes(&[
            Source::of("src/lib.rs", lib),
            Source::of(
                "src/a.rs",
                "pub struct Pool;\npub const fn new() {}\npub(crate) enum Key {}",
            ),
            Source::of("src/b/mod.rs", "pub use self::c::{\n    Key, Other as Pool,\n};"),
            Source::of("src/b/c.rs", "pub use super::super::d::Key;\npub struct Other;"),
            Source::of("src/d.rs", "pub trait Key {}\npub fn new() {}"),
        ])
    };
    assert_eq!(clashes("pub mod a;\npub mod b;"), ["Pool: a b"]);
    assert_eq!(clashes("pub use a::{self, Pool};\npub use b::*;"), ["Pool: a crate"]);
    assert_eq!(clashes("pub mod a;\npub mod d;"), ["new: a d"]);
    assert_eq!(clashes("mod a;\npub mod b;\npub mod d;\npub use d::Key;"), [""; 0]);
}
