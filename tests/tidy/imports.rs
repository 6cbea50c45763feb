//! The imports of each file of `src`, and the layer in which the file is.
//!
//! The layers are those of the map in `src/lib.rs`. Unit tests may import anything, and re-exports are no imports.

use std::collections::BTreeMap;

use crate::sources::Source;

/// The layers from the lowest one up. Modules of one layer do not know each other.
const LAYERS: [&[&str]; 11] = [
    &["sync"],
    &["id"],
    &["clock", "wheel", "fence", "error"],
    &["store", "events", "time"],
    &["waiting", "expiry"],
    &["engine"],
    &["monitor"],
    &["table", "grantor"],
    &["holder"],
    &["patterns"],
    &["testing"],
];
/// These are above all layers, and nothing imports from them.
const ABOVE: [&str; 5] =
    ["src/lib.rs", "src/metrics.rs", "src/compat.rs", "src/docs.rs", "src/fuzzing.rs"];

type Module = Vec<String>;

/// Returns the module of a file: `store::page` for `src/store/page.rs` and for `src/store/page/mod.rs`.
fn module_of(path: &str) -> Module {
    let path = path.trim_start_matches("src/").trim_end_matches(".rs");
    let path = path.strip_suffix("/mod").unwrap_or(path);
    path.split('/').filter(|part| *part != "lib").map(str::to_owned).collect()
}

fn layer_of(module: &[String]) -> Option<usize> {
    let top = module.first()?;
    LAYERS.iter().position(|layer| layer.contains(&top.as_str()))
}

/// Splits code into identifiers, `::`, and single other characters.
fn tokens_of(code: &str) -> Vec<&str> {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let mut tokens = Vec::new();
    let mut rest = code.trim_start();
    while let Some(first) = rest.chars().next() {
        let len = if is_word(first) {
            rest.find(|c| !is_word(c)).unwrap_or(rest.len())
        } else if rest.starts_with("::") {
            2
        } else {
            first.len_utf8()
        };
        tokens.push(&rest[..len]);
        rest = rest[len..].trim_start();
    }
    tokens
}

/// Adds the paths of a tree such as `a::{b, c::D}` to `found`. Returns the position after it.
fn read_tree(tokens: &[&str], mut at: usize, before: &[&str], found: &mut Vec<Module>) -> usize {
    let mut path = before.to_vec();
    while let Some(&token) = tokens.get(at) {
        at += 1;
        if token == "{" {
            while tokens.get(at).is_some_and(|next| *next != "}") {
                at = read_tree(tokens, at, &path, found);
                at += usize::from(tokens.get(at) == Some(&","));
            }
            return at + 1;
        }
        path.push(token);
        if tokens.get(at) != Some(&"::") {
            break;
        }
        at += 1;
    }
    found.push(path.into_iter().map(str::to_owned).collect());
    // Skips the new name of an import.
    if tokens.get(at) == Some(&"as") { at + 2 } else { at }
}

/// Returns the paths in a file's code that begin with `crate`, `super` or `self`, from the root of the crate.
fn paths_in(source: &Source) -> Vec<Module> {
    let code = source.code();
    let until = source.tests_from().min(code.len());
    let code = code[..until].join("\n");
    let tokens = tokens_of(&code);
    let module = module_of(&source.path);
    let mut paths = Vec::new();
    let mut at = 0;
    let mut is_reexport = false;
    while at < tokens.len() {
        match tokens[at] {
            "use" => is_reexport = at > 0 && matches!(tokens[at - 1], "pub" | ")"),
            ";" => is_reexport = false,
            _ => {}
        }
        let begins = matches!(tokens[at], "crate" | "super" | "self")
            && tokens.get(at + 1) == Some(&"::")
            && (at == 0 || tokens[at - 1] != "::");
        if !begins {
            at += 1;
            continue;
        }
        let from = match tokens[at] {
            "crate" => &[][..],
            "super" => &module[..module.len().saturating_sub(1)],
            _ => &module[..],
        };
        let mut found = Vec::new();
        at = read_tree(&tokens, at + 2, &[], &mut found);
        if !is_reexport {
            paths.extend(found.into_iter().map(|path| [from, &path].concat()));
        }
    }
    paths
}

/// Returns each file with the files that it imports from; `src/lib.rs` stands for a path that only the root knows.
fn imports(sources: &[Source]) -> BTreeMap<String, Vec<String>> {
    let files: BTreeMap<Module, &str> =
        sources.iter().map(|source| (module_of(&source.path), source.path.as_str())).collect();
    let file_of = |path: Module| {
        let known = (1..=path.len()).rev().find_map(|len| files.get(&path[..len]));
        known.copied().unwrap_or("src/lib.rs").to_owned()
    };
    let of = |source: &Source| {
        let mut found: Vec<String> = paths_in(source).into_iter().map(file_of).collect();
        found.sort();
        found.dedup();
        found.retain(|file| *file != source.path);
        found
    };
    let is_checked = |source: &&Source| {
        !ABOVE.contains(&source.path.as_str()) && !source.path.ends_with("tests.rs")
    };
    sources.iter().filter(is_checked).map(|source| (source.path.clone(), of(source))).collect()
}

/// Returns imports from a higher layer, from a neighbour on the same line, or from the root.
pub(crate) fn wrong_imports(sources: &[Source]) -> Vec<String> {
    let mut problems = Vec::new();
    for (file, imported) in imports(sources) {
        let module = module_of(&file);
        let Some(layer) = layer_of(&module) else {
            problems.push(format!("{file} is in no layer: add its module to `LAYERS`"));
            continue;
        };
        for other in imported {
            let module_of_other = module_of(&other);
            let is_below = layer_of(&module_of_other).is_some_and(|below| below < layer);
            let is_own = module_of_other.first() == module.first();
            if !is_below && !is_own {
                problems.push(format!("{file} imports from {other}, which is no layer below it"));
            }
        }
    }
    problems
}

/// Returns a loop of files that import from each other, if there is one.
pub(crate) fn import_loop(sources: &[Source]) -> Option<String> {
    let mut imports = imports(sources);
    // These files describe one object graph: leases list their holders, and holders their tenures.
    let is_state = |file: &str| file.starts_with("src/holder/state/");
    let outside = imports.iter().filter(|(file, _)| is_state(file)).flat_map(|(_, all)| all);
    let outside: Vec<String> = outside.filter(|file| !is_state(file)).cloned().collect();
    for (_, imported) in imports.iter_mut().filter(|(file, _)| is_state(file)) {
        imported.clone_from(&outside);
    }
    // Removes files that import from no file that is left, until there are none of these.
    loop {
        let before = imports.len();
        let left: Vec<String> = imports.keys().cloned().collect();
        imports.retain(|_, imported| imported.iter().any(|file| left.contains(file)));
        if imports.len() == before {
            break;
        }
    }
    let mut file = imports.keys().next()?;
    let mut seen = Vec::new();
    while !seen.contains(&file) {
        seen.push(file);
        file = imports[file].iter().find(|next| imports.contains_key(*next))?;
    }
    let start = seen.iter().position(|other| *other == file)?;
    let files: Vec<&str> = seen[start..].iter().map(|file| file.as_str()).collect();
    Some(format!("{} -> {}", files.join(" -> "), files[0]))
}

#[test]
fn paths_are_found() {
    let text = "use crate::a::{b, c::{D, e as f}};\npub(super) fn g() { super::h::i(self.j) }\n\
                pub use self::k::L;\n// crate::m\n#[cfg(test)]\nuse crate::n;\n";
    let found = paths_in(&Source::of("src/x/y.rs", text));
    let found: Vec<String> = found.into_iter().map(|path| path.join("::")).collect();
    assert_eq!(found, ["a::b", "a::c::D", "a::c::e", "x::h::i"]);
}
