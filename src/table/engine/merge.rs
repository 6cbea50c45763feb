//! The replacements of a shrinker: two sparse pages by one, or one page by a copy that is never split.
//!
//! A merge has the steps of [any replacement](super::replace), for both halves of a range at once:
//!
//! 1. Freeze both pages. From here on, any thread may replace either of them alone.
//! 2. Copy both into one draft.
//! 3. Store a [proposal](crate::table::store::successors) in each, and commit it with one CAS.
//! 4. Move the directory's entries, and retire both pages.
//!
//! None of this hashes a key. See "Merging pages" in `docs/internals/protocol.md`.

use core::ptr::{self, NonNull};

use crate::counters::stripes::Counter;
use crate::key::Key;
use crate::sync::IS_MODEL;
use crate::sync::std_arc::Arc;
use crate::table::engine::replace::{Copier, Draft, Evict, ReplacementPlan};
use crate::table::engine::shard::{Ctx, Shard};
use crate::table::store::cloning::cloning;
use crate::table::store::hash_range::HashRange;
use crate::table::store::memory::arena::Blank;
use crate::table::store::page::{Page, SPARSE_KEYS_MAX};
use crate::table::store::slot::SLOTS;
use crate::table::store::successors::{Outcome, Succession, Verdict};

/// The context of a shrinker, which has no hasher.
pub(crate) type ShrinkCtx<'a, K> = Ctx<'a, K, ()>;

/// A frozen page, and what is copied of it.
struct Source<'a, K> {
    page: &'a Page<K>,
    plan: ReplacementPlan<K>,
}

/// Decides what a shrinker keeps of a page: its leases, and the keys that the retention covers.
pub(super) fn plan_to_shrink<K: Key>(page: &Page<K>, ctx: &ShrinkCtx<'_, K>) -> ReplacementPlan<K> {
    let mut plan = ReplacementPlan::of(page, ctx, Evict::Stale);
    if !ctx.admission.is_unconditional() {
        plan.evict_on_probation();
    }
    plan
}

impl<K: Key> Shard<K> {
    /// Returns how many keys a merged page may have. That is half as many as would split it again.
    pub(super) fn merged_keys_max(&self, ctx: &ShrinkCtx<'_, K>) -> usize {
        match self.is_sparse(ctx.limits) {
            _ if IS_MODEL => SLOTS,
            true => SPARSE_KEYS_MAX / 2,
            false => SPARSE_KEYS_MAX,
        }
    }

    /// Replaces the pages of both halves of a range by one. Returns its number of keys, or `None` if they stay apart.
    pub(super) fn try_merge(&self, range: HashRange, ctx: &ShrinkCtx<'_, K>) -> Option<usize> {
        let pinned = ctx.pinned.nested();
        let halves = <[HashRange; 2]>::from(range.halves());
        let pages = halves.map(|half| self.directory.page(half.prefix, &pinned));
        if pages.map(Page::hash_range) != halves {
            return None;
        }

        // 1. Freeze both pages.
        for page in pages {
            page.freeze();
        }

        // 2. and 3.
        let Some(keys) = self.try_commit_merge(pages, range, ctx) else {
            for page in pages {
                self.rewrite(page, None, ctx);
            }
            return None;
        };

        // 4. Only this thread retires the pages, so they need no protection. That leaves the thread's own hazard pointers
        //    to `advance`.
        let pages = pages.map(NonNull::from);
        drop(pinned);
        self.directory.advance(range, &self.due_pages, ctx.pinned);
        for page in pages {
            self.arena.retire(page);
        }
        Some(keys)
    }

    /// Merges two pages, as a thread does that is suspended when it has moved the entries of the lower half.
    #[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle, leasehold_tiny))))]
    pub(crate) fn merge_halfway(&self, range: HashRange, ctx: &ShrinkCtx<'_, K>) {
        let (low, high) = range.halves();
        let pages = [low, high].map(|half| self.directory.page(half.prefix, ctx.pinned));
        pages.into_iter().for_each(Page::freeze);
        self.try_commit_merge(pages, range, ctx).expect("the pages are sparse");
        self.directory.advance(low, &self.due_pages, ctx.pinned);
    }

    /// Builds the merged page of two frozen ones and publishes it. Returns its number of keys, or `None` if the merge is off.
    fn try_commit_merge(
        &self,
        pages: [&Page<K>; 2],
        range: HashRange,
        ctx: &ShrinkCtx<'_, K>,
    ) -> Option<usize> {
        // 2. The pages may have changed since the caller chose them. Only a page's own replacement reports its expiries.
        let sources = pages.map(|page| Source { page, plan: plan_to_shrink(page, ctx) });
        let [low, high] = sources.each_ref().map(|source| &source.plan);
        let keys = low.kept() + high.kept();
        if keys > self.merged_keys_max(ctx) || low.expired + high.expired > 0 {
            return None;
        }
        let draft = self.copy_all(&sources, range, None, ctx);

        // 3. Propose the draft to both pages. Another thread can only abort the merge, so the commit follows both proposals.
        let outcome = Arc::new(Outcome::default());
        let merged = ptr::from_ref(draft.page()).cast();
        let propose = |page: &Page<K>| {
            page.successors(ctx.pinned).is_none()
                && page.try_store(Succession::proposed(merged, outcome.clone()))
        };
        let wish =
            if pages.into_iter().all(propose) { Verdict::Committed } else { Verdict::Aborted };
        if outcome.decide(wish) == Verdict::Aborted {
            return None;
        }
        draft.into_page();
        self.remove_page();
        let evicted = low.evicted + high.evicted;
        ctx.capacity.release(evicted);
        ctx.stripes.add(Counter::Eviction, evicted);
        Some(keys)
    }

    /// Replaces a page by one copy, or finishes another thread's replacement. The copy goes into `memory`, if there is any.
    pub(super) fn rewrite(
        &self,
        page: &Page<K>,
        memory: Option<Blank<'_, K>>,
        ctx: &ShrinkCtx<'_, K>,
    ) {
        // The steps are those of `replace`.
        page.freeze();
        let has_won = page.successors(ctx.pinned).is_none() && {
            let source = Source { page, plan: plan_to_shrink(page, ctx).with_ends(page, ctx) };
            let low = self.copy_all(core::slice::from_ref(&source), page.hash_range(), memory, ctx);
            self.publish_draft(page, source.plan, Draft { low, high: None }, ctx)
        };
        self.directory.advance(page.hash_range(), &self.due_pages, ctx.pinned);
        if has_won {
            self.arena.retire(NonNull::from(page));
        }
    }

    /// Returns a draft with all that the plans keep, which fits into a page.
    fn copy_all<'a>(
        &'a self,
        sources: &[Source<'_, K>],
        range: HashRange,
        memory: Option<Blank<'a, K>>,
        ctx: &ShrinkCtx<'_, K>,
    ) -> Blank<'a, K> {
        let window = ctx.window().covering_all(sources.iter().filter_map(|it| it.plan.deadlines));
        let draft = match memory.and_then(|blank| blank.begin(window, range)) {
            Some(draft) => draft,
            None => self.arena.take(window, range, ctx.stripes, ctx.pinned),
        };
        let mut copier = Copier::new(sources[0].page, draft.page(), ctx.now);
        cloning(|| {
            for Source { page, plan } in sources {
                copier.turn_to(page, ctx.now);
                for index in (0..SLOTS).filter(|&index| plan.keeps(index)) {
                    // SAFETY: the slot was found published, in a page that the caller's pin protects.
                    let key = unsafe { page.slot(index).with_key(K::clone) };
                    // SAFETY: the draft is of this table, and not published yet.
                    unsafe { copier.copy(index, key, ctx) };
                }
            }
        });
        copier.finish();
        draft
    }
}
