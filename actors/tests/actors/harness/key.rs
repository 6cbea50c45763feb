//! The key of all tests.

use std::borrow::Borrow;
use std::cell::Cell;
use std::panic::resume_unwind;

/// A key whose `From` normalises it to lower case. A test can make its `Clone` panic, and its `Drop` run code.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct Name(String);

type DropHook = Box<dyn Fn(&str)>;

thread_local! {
    static CLONES_BEFORE_PANIC: Cell<Option<u32>> = const { Cell::new(None) };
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

impl Borrow<str> for Name {
    fn borrow(&self) -> &str {
        &self.0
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
