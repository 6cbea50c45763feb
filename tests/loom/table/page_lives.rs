//! Threads without a pin that look at a lease while its page begins another life. What they read counts only if it
//! belongs to the lease (invariant P4).

use leasehold::{Look, PageModel, Part};
use loom::sync::Arc;

use crate::support::{Outcomes, Racer, explore};

/// Returns what one thread finds that looks at the page, while the other one begins its next life.
fn against_a_life<T: 'static>(
    outcomes: &Outcomes,
    page: PageModel,
    begin: fn(&PageModel),
    look: impl Fn(&PageModel) -> Option<T> + 'static,
) -> Option<T> {
    let page = Arc::new(page);
    let other = page.clone();
    let begin: Racer<_> = Box::new(move || {
        begin(&other);
        None
    });
    let [found, _] = outcomes.race([Box::new(move || look(&page)), begin]);
    found
}

fn look_at(part: Part) {
    let lives: [fn(&PageModel); 4] = [
        |page| page.begin(2, 1),
        |page| page.begin(2, 2),
        |page| page.begin_with_copy(2, true),
        |page| page.begin_with_copy(2, false),
    ];
    for begin in lives {
        explore(2, &["life 1", "life 2", "neither"], move |outcomes| {
            let found =
                against_a_life(outcomes, PageModel::new(), begin, move |page| page.look(part));
            let Some((lease, part)) = found else { return outcomes.reach("neither") };
            assert_eq!(part, lease, "a part of another life");
            outcomes.reach(format!("life {lease}"));
        });
    }
}

#[test]
fn key_against_another_life() {
    look_at(Part::Key);
}

#[test]
fn incarnation_against_another_life() {
    look_at(Part::Incarnation);
}

#[test]
fn holder_against_another_life() {
    look_at(Part::Holder);
}

/// The lease is over. With the base of the next life it would seem to be valid.
#[test]
fn time_against_another_life() {
    for look in [Look::Check, Look::Refuse] {
        explore(2, &["over", "life 2"], move |outcomes| {
            let count = move |page: &PageModel| page.life_that_counts(look);
            let found = against_a_life(outcomes, PageModel::new(), |page| page.begin(2, 1), count);
            assert_ne!(found, Some(1), "it was over");
            outcomes.reach(if found.is_some() { "life 2" } else { "over" });
        });
    }
}

/// A draft that was thrown away has a copy of a lease. When the page is opened in its next life, the copy is gone.
#[test]
fn lost_draft_against_another_life() {
    for look in [Look::Check, Look::Refuse, Look::Find] {
        explore(2, &["none", "life 2"], move |outcomes| {
            let count = move |page: &PageModel| page.life_that_counts(look);
            let page = PageModel::lost_draft();
            let found = against_a_life(outcomes, page, |page| page.begin(2, 1), count);
            assert_ne!(found, Some(1), "it was never in use");
            outcomes.reach(if found.is_some() { "life 2" } else { "none" });
        });
    }
}

/// A copy counts only when its page is in use (invariant P7).
#[test]
fn release_against_a_draft() {
    explore(2, &["life 1", "none"], |outcomes| {
        let found = against_a_life(
            outcomes,
            PageModel::new(),
            |page| page.begin_with_copy(2, true),
            PageModel::releasable_life,
        );
        assert_ne!(found, Some(2), "the page is a draft");
        outcomes.reach(if found.is_some() { "life 1" } else { "none" });
    });
}

#[test]
fn release_against_a_draft_that_is_opened() {
    explore(2, &["life 1", "life 2", "none"], |outcomes| {
        let begin: fn(&PageModel) = |page| {
            page.begin_with_copy(2, true);
            page.open();
        };
        let found = against_a_life(outcomes, PageModel::new(), begin, PageModel::releasable_life);
        outcomes.reach(found.map_or("none".into(), |life| format!("life {life}")));
    });
}
