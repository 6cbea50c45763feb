//! The key of all tests.

use std::borrow::Borrow;
use std::cell::Cell;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::panic::resume_unwind;

/// A key whose `From` normalises it to lower case. A test can make its `Clone` panic, and its `Hash` and `Drop` run code.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Name(String);

type DropHook = Box<dyn Fn(&str)>;
type HashHook = Box<dyn FnOnce()>;

thread_local! {
    static CLONES_BEFORE_PANIC: Cell<Option<u32>> = const { Cell::new(None) };
    static AFTER_HASHES: Cell<Option<(u32, HashHook)>> = const { Cell::new(None) };
    static ON_DROP: Cell<Option<DropHook>> = const { Cell::new(None) };
}

impl Name {
    pub(crate) fn of(text: &str) -> Self {
        Self(text.to_lowercase())
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Makes one clone on this thread panic, after `count` others. Returns whether the last such panic is still to come.
    pub(crate) fn panic_after_clones(count: Option<u32>) -> bool {
        CLONES_BEFORE_PANIC.replace(count).is_some()
    }

    /// Runs `hook` in one hash on this thread, after `count` others.
    pub(crate) fn after_hashes(count: u32, hook: HashHook) {
        AFTER_HASHES.set(Some((count, hook)));
    }

    /// Sets what each drop on this thread runs.
    pub(crate) fn on_drop(hook: Option<DropHook>) {
        ON_DROP.set(hook);
    }
}

impl From<String> for Name {
    fn from(text: String) -> Self {
        Self::of(&text)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Borrow<str> for Name {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl Hash for Name {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        match AFTER_HASHES.take() {
            Some((0, hook)) => hook(),
            Some((count, hook)) => AFTER_HASHES.set(Some((count - 1, hook))),
            None => {}
        }
        self.0.hash(hasher);
    }
}

impl Clone for Name {
    fn clone(&self) -> Self {
        match CLONES_BEFORE_PANIC.take() {
            Some(0) => resume_unwind(Box::new("the key's clone")),
            Some(count) => CLONES_BEFORE_PANIC.set(Some(count - 1)),
            None => {}
        }
        Self(self.0.clone())
    }
}

impl Drop for Name {
    fn drop(&mut self) {
        // The hook is taken out meanwhile, as it may drop keys itself.
        if let Ok(Some(hook)) = ON_DROP.try_with(Cell::take) {
            hook(&self.0);
            ON_DROP.set(Some(hook));
        }
    }
}
