//! Examples on pages compile as GitHub shows them, so they have none of rustdoc's hidden lines. Excerpts match their source.

use crate::assert_none;
use crate::sources::{Source, all, documents, pages_in};

/// Returns whether rustdoc takes a block with this info string for Rust.
fn is_rust(info: &str) -> bool {
    let tags = ["", "rust", "no_run", "ignore", "should_panic", "compile_fail"];
    info.split(',').any(|tag| tags.contains(&tag.trim()))
}

fn hidden_lines(page: &Source) -> Vec<String> {
    let mut found = Vec::new();
    let mut open_block = None;
    for (at, line) in page.text.lines().map(str::trim).enumerate() {
        if let Some(info) = line.strip_prefix("```") {
            open_block = open_block.is_none().then_some(info);
        } else if open_block.is_some_and(is_rust) && (line == "#" || line.starts_with("# ")) {
            found.push(format!("{}:{}: only rustdoc hides `{line}`", page.path, at + 1));
        }
    }
    found
}

#[test]
fn pages_have_no_hidden_lines() {
    let of_crates = pages_in(&["actors", "grantors/postgres", "grantors/postgres/docs"]);
    assert_none(documents().chain(of_crates).flat_map(|page| hidden_lines(&page)).collect());
    let count = |text| hidden_lines(&Source::of("a.md", text)).len();
    assert_eq!(count("```rust,no_run\n# let a = 1;\n    #\n```\n```\n# }\n```"), 3);
    assert_eq!(count("```rust\n#[test]\n```\n# Heading\n```sh\n# Comment\n```"), 0);
}

/// Returns the `rust,ignore` blocks of a page that a program does not contain, whatever their indentation.
fn misquoted(page: &str, program: &str) -> Vec<String> {
    let unindented = |code: &str| Vec::from_iter(code.lines().map(str::trim)).join("\n");
    let program = unindented(program);
    let blocks = page.split("```rust,ignore\n").skip(1).filter_map(|rest| rest.split_once("```"));
    blocks.map(|(code, _)| unindented(code)).filter(|code| !program.contains(code)).collect()
}

#[test]
fn the_page_on_actors_quotes_its_example() {
    let page = include_str!("../../docs/actors.md");
    assert_none(misquoted(page, include_str!("../../examples/crawler.rs")));
    assert!(!misquoted(page, include_str!("../../examples/actors.rs")).is_empty());
}

#[test]
fn the_page_on_jobs_quotes_its_example() {
    let page = include_str!("../../docs/claims.md");
    assert_none(misquoted(page, include_str!("../../examples/remote_workers.rs")));
    assert!(!misquoted(page, include_str!("../../examples/jobs.rs")).is_empty());
}

#[test]
fn the_readme_of_actors_quotes_the_wallets() {
    let readme = include_str!("../../actors/README.md");
    let section = readme.split("\n## ").find(|it| it.contains("push_in")).unwrap();
    let node = include_str!("../../grantors/postgres/examples/wallets/node.rs");
    let wallet = include_str!("../../grantors/postgres/examples/wallets/wallet.rs");
    assert_none(misquoted(section, &[node, wallet].concat()));
    assert!(!misquoted(section, node).is_empty());
}

/// The library does not depend on the frameworks, so its doctests cannot compile these examples.
#[test]
fn the_page_on_frameworks_quotes_the_recipes() {
    // The page omits the methods through which a recipe's checks configure an actor.
    let is_hook = |item: &str| item.starts_with("    // Only for the checks.\n");
    let mut quoted = Vec::new();
    for section in include_str!("../../docs/frameworks.md").split("\n## ") {
        let heading = section.lines().next().unwrap();
        for rest in section.split("```rust,ignore").skip(1) {
            let (code, _) = rest.split_once("```").unwrap();
            let demo = Source::read(&format!("examples/demos/frameworks/{heading}.rs"));
            let items = demo.text.split_inclusive("\n\n").filter(|item| !is_hook(item));
            assert!(String::from_iter(items).contains(code), "{} lacks:{code}", demo.path);
            quoted.push(heading);
        }
    }
    assert_eq!(quoted, ["actix", "ractor", "kameo", "rayon"]);
}

#[test]
fn the_pages_on_the_web_service_quote_its_demo() {
    let sources = all(&["examples/demos/service"]);
    let readme = include_str!("../../examples/demos/service/README.md");
    let pages = [include_str!("../../docs/service.md"), readme];
    let blocks = Vec::from_iter(pages.iter().flat_map(|page| page.split("```rust").skip(1)));
    assert!(blocks.len() > 6, "each section has code");
    for rest in blocks {
        let (code, _) = rest.trim_start_matches(",ignore").split_once("```").unwrap();
        assert!(sources.iter().any(|source| source.text.contains(code)), "the demo lacks:{code}");
    }
}
