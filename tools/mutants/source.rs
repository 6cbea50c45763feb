//! The files of the library, and the copy in which all mutants are compiled.
//!
//! All mutants are in one build, and an environment variable chooses one of them when a test program starts. So a build
//! serves for all mutants:
//!
//! ```text
//! a < b      becomes      (if crate::mutant::is(7) { a <= b } else { a < b })
//! ```

use std::collections::HashSet;
use std::fmt::Write as _;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::{fs, io};

use proc_macro2::{LineColumn, Span};
use syn::visit::{self, Visit};

use crate::sites::{self, Change, Drawn, Mutant};

/// The environment variable by which a test program finds its mutant.
pub(crate) const VARIABLE: &str = "LEASEHOLD_MUTANT";

/// The folders in which mutants are made.
const CORE: [&str; 16] = [
    "collections",
    "counters",
    "idle",
    "key",
    "leases/fast_path",
    "leases/index",
    "leases/state",
    "mem",
    "sync",
    "table/engine",
    "table/events",
    "table/expiry",
    "table/store",
    "table/waiting",
    "threads",
    "timers",
];

/// Parts of the paths of files that only tests and models are built with.
const FOR_MODELS: [&str; 3] = ["tests.rs", "modelled", "sync/weakened.rs"];

/// The environment variable with the file to which a test program writes the mutants that it comes past.
pub(crate) const REACHED: &str = "LEASEHOLD_REACHED";

/// The module that is added to the copy. Mutant 0 is none.
///
/// It allocates nothing after the first call, as some tests count allocations.
const SWITCH: &str = r#"
/// Chooses one of the changes that were made to the source.
pub(crate) mod mutant {
    use std::fs::File;
    use std::io::Write;
    use std::sync::OnceLock;
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

    struct Choice {
        number: u32,
        /// Only a run without a mutant writes these.
        reached: Option<File>,
    }

    static CHOICE: OnceLock<Choice> = OnceLock::new();
    static SEEN: [AtomicBool; 1 << 16] = [const { AtomicBool::new(false) }; 1 << 16];

    #[inline]
    pub(crate) fn is(number: u32) -> bool {
        let choice = CHOICE.get_or_init(choose);
        if let Some(file) = &choice.reached {
            reach(file, number);
        }
        number == choice.number
    }

    fn reach(mut file: &File, number: u32) {
        let seen = &SEEN[number as usize % SEEN.len()];
        if !seen.load(Relaxed) && !seen.swap(true, Relaxed) {
            let _ = file.write_all(&number.to_le_bytes());
        }
    }

    #[cold]
    fn choose() -> Choice {
        let number = std::env::var("LEASEHOLD_MUTANT").ok().and_then(|number| number.parse().ok());
        let path = std::env::var_os("LEASEHOLD_REACHED");
        let open = |path| File::options().create(true).append(true).open(path).ok();
        Choice { number: number.unwrap_or(0), reached: path.and_then(open) }
    }
}
"#;

/// A file of the library's core.
pub(crate) struct Source {
    pub(crate) path: String,
    pub(crate) text: String,
    pub(crate) syntax: syn::File,
    lines: Vec<usize>,
    /// The `const` functions of the library that need not be `const`. A mutant cannot be in one that must.
    free: HashSet<String>,
}

impl Source {
    pub(crate) fn offset(&self, at: LineColumn) -> usize {
        sites::offset(&self.lines, &self.text, at)
    }

    pub(crate) fn range(&self, span: Span) -> Range<usize> {
        self.offset(span.start())..self.offset(span.end())
    }

    /// Returns whether a `const` function can do without `const`.
    pub(crate) fn is_free(&self, function: &str) -> bool {
        self.free.contains(function)
    }
}

fn files_below(folder: &Path, found: &mut Vec<PathBuf>) -> io::Result<()> {
    let mut entries = fs::read_dir(folder)?.collect::<Result<Vec<_>, _>>()?;
    entries.sort_by_key(fs::DirEntry::path);
    for entry in entries {
        if entry.file_type()?.is_dir() {
            files_below(&entry.path(), found)?;
        } else if entry.path().extension().is_some_and(|end| end == "rs") {
            found.push(entry.path());
        }
    }
    Ok(())
}

/// Reads the core of the library.
pub(crate) fn read(root: &Path) -> io::Result<Vec<Source>> {
    let mut files = Vec::new();
    files_below(&root.join("src"), &mut files)?;
    let (mut sources, mut needed, mut bodies) = (Vec::new(), HashSet::new(), Vec::new());
    for file in files {
        let text = fs::read_to_string(&file)?;
        let path = file.strip_prefix(root).expect("it is below").to_string_lossy().into_owned();
        let syntax =
            syn::parse_file(&text).map_err(|error| io::Error::other(format!("{path}: {error}")))?;
        let is_core = CORE.iter().any(|folder| path.starts_with(&format!("src/{folder}/")));
        let constants = sites::names_in_constants(&syntax, is_core);
        needed.extend(constants.names);
        bodies.extend(constants.bodies);
        if is_core && !FOR_MODELS.iter().any(|part| path.contains(part)) {
            let lines =
                [0].into_iter().chain(text.match_indices('\n').map(|(at, _)| at + 1)).collect();
            sources.push(Source { path, text, syntax, lines, free: HashSet::new() });
        }
    }
    // A function that must be `const` calls only functions that must be `const`, too.
    while bodies.iter().any(|(name, used)| needed.contains(name) && !used.is_subset(&needed)) {
        for (name, used) in &bodies {
            if needed.contains(name) {
                needed.extend(used.iter().cloned());
            }
        }
    }
    let free: HashSet<String> =
        bodies.into_iter().map(|(name, _)| name).filter(|name| !needed.contains(name)).collect();
    sources.iter_mut().for_each(|source| source.free.clone_from(&free));
    Ok(sources)
}

/// The `const` of each function that can do without.
struct Consts<'a>(&'a Source, Vec<Range<usize>>);

impl<'ast> Visit<'ast> for Consts<'_> {
    fn visit_signature(&mut self, signature: &'ast syn::Signature) {
        if let Some(constness) = signature.constness
            && self.0.is_free(&signature.ident.to_string())
        {
            self.1.push(self.0.range(constness.span));
        }
        visit::visit_signature(self, signature);
    }
}

/// Returns the text of a file with all of these mutants in it.
pub(crate) fn with_mutants(source: &Source, mutants: &[(u32, &Mutant)]) -> String {
    let mut consts = Consts(source, Vec::new());
    consts.visit_file(&source.syntax);
    let mut mutants = mutants.to_vec();
    // The outer one comes first.
    mutants.sort_by_key(|(number, mutant)| (mutant.at.start, usize::MAX - mutant.at.end, *number));
    let mut text = String::new();
    render(source, &consts.1, &mutants, 0..source.text.len(), &mut text);
    text
}

/// Writes a part of a file, with the mutants that are in it.
fn render(
    source: &Source,
    consts: &[Range<usize>],
    mutants: &[(u32, &Mutant)],
    part: Range<usize>,
    out: &mut String,
) {
    let inside = |at: &Range<usize>| part.start <= at.start && at.end <= part.end;
    let mutants: Vec<_> =
        mutants.iter().filter(|(_, mutant)| inside(&mutant.at)).copied().collect();
    let Some(&(number, mutant)) = mutants.first() else {
        let mut from = part.start;
        for removed in consts.iter().filter(|removed| inside(removed)) {
            out.push_str(&source.text[from..removed.start]);
            from = removed.end;
        }
        return out.push_str(&source.text[from..part.end]);
    };
    let Range { start, end } = mutant.at;
    let others = &mutants[1..];
    let write = |part: Range<usize>, out: &mut String| render(source, consts, others, part, out);
    write(part.start..start, out);
    let is_chosen = format!("crate::mutant::is({number})");
    match &mutant.change {
        Change::Operator { at, to } => {
            _ = write!(out, "(if {is_chosen} {{ ");
            out.push_str(&source.text[start..at.start]);
            _ = write!(out, " {to} ");
            out.push_str(&source.text[at.end..end]);
            out.push_str(" } else { ");
            write(start..end, out);
            out.push_str(" })");
        }
        Change::Value(value) => {
            _ = write!(out, "(if {is_chosen} {{ {value} }} else {{ ");
            write(start..end, out);
            out.push_str(" })");
        }
        Change::Unary { operand } => {
            _ = write!(out, "(if {is_chosen} {{ {} }} else {{ ", &source.text[*operand..end]);
            write(start..end, out);
            out.push_str(" })");
        }
        Change::Omit => {
            _ = write!(out, "if !{is_chosen} {{ ");
            write(start..end, out);
            out.push_str(" }");
        }
        Change::Return(value) => _ = write!(out, " if {is_chosen} {{ return {value}; }} "),
    }
    write(end..part.end, out);
}

/// Makes the copy. A file that has not changed keeps its time, so that cargo does not build it again.
pub(crate) fn copy(
    root: &Path,
    to: &Path,
    sources: &[Source],
    mutants: &[(u32, Drawn)],
) -> io::Result<()> {
    let listed = std::process::Command::new("git")
        .args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"])
        .current_dir(root)
        .output()?;
    for path in String::from_utf8_lossy(&listed.stdout).split_terminator('\0') {
        let Ok(mut bytes) = fs::read(root.join(path)) else { continue };
        if let Some(index) = sources.iter().position(|source| source.path == path) {
            let mutants: Vec<_> = mutants
                .iter()
                .filter(|(_, drawn)| drawn.file == index)
                .map(|(number, drawn)| (*number, &drawn.mutant))
                .collect();
            bytes = with_mutants(&sources[index], &mutants).into_bytes();
        }
        if path == "src/lib.rs" {
            bytes.extend_from_slice(SWITCH.as_bytes());
        }
        let to = to.join(path);
        if fs::read(&to).is_ok_and(|old| old == bytes) {
            continue;
        }
        fs::create_dir_all(to.parent().expect("it is in the copy"))?;
        fs::write(to, bytes)?;
    }
    Ok(())
}
