//! Pages on how to use leases, why the table is right, and what it costs.
//!
//! | page | |
//! |---|---|
//! | [`guide`] | leases, tokens, patterns, tests; what is promised, and what is not |
//! | [`holding`] | how work keeps its lease: threads, tasks, actors |
//! | [`terms`] | how long a lease should last, and how to measure it |
//! | [`watching`] | figures, alerts, and a picture of what happened |
//! | [`mistakes`] | what goes wrong: a checklist, with the code that avoids it |
//! | [`claims`] | a queue whose items are worked on under a lease |
//! | [`leadership`] | one leader, and observers that see every change |
//! | [`registry`] | values that live as long as their owner's lease |
//! | [`shards`] | a fixed number of shards, shared out among the members |
//! | [`reads`] | serving reads locally while a lease is safely held |
//! | [`places`] | leases for several processes |
//! | [`grantors`] | how to write a grantor for them |
//! | [`limits`] | every number, and what happens at it |
//! | [`performance`] | what is measured, and how |
//! | [`protocol`] | how the table works, and why it is right: for changes of its code |
//! | [`orderings`] | each atomic operation, its ordering, and the reason |
//!
//! In the repository they are `docs/*.md`.

/// Makes a module of a page.
///
/// The links at the end of a page are for readers of the repository. `links.md` has the same links for readers of this
/// documentation. It comes first, and the first definition of a link counts. Without it, failing examples are reported
/// with their lines in the page.
macro_rules! page {
    ($name:ident, $file:literal) => {
        #[cfg_attr(not(doctest), doc = include_str!("links.md"))]
        #[doc = include_str!($file)]
        pub mod $name {}
    };
}

page!(guide, "../docs/guide.md");
page!(holding, "../docs/holding.md");
page!(terms, "../docs/terms.md");
page!(watching, "../docs/watching.md");
page!(mistakes, "../docs/mistakes.md");
page!(claims, "../docs/claims.md");
page!(leadership, "../docs/leadership.md");
page!(registry, "../docs/registry.md");
page!(shards, "../docs/shards.md");
page!(reads, "../docs/reads.md");
page!(places, "../docs/places.md");
page!(grantors, "../docs/grantors.md");
page!(limits, "../docs/limits.md");
page!(performance, "../docs/performance.md");
page!(protocol, "../docs/internals/protocol.md");
page!(orderings, "../docs/internals/orderings.md");
