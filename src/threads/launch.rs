//! Starts threads, and reports when they have exited.

use core::cell::Cell;
use std::io;

#[cfg(feature = "_test_hooks")]
use crate::sync::std_arc::Arc;
use crate::sync::{IS_MODEL, panics, thread};

/// Is called before each thread starts, so that tests can make a spawn fail.
#[cfg(feature = "_test_hooks")]
type Gate = Arc<dyn Fn() -> io::Result<()> + Send + Sync>;

#[derive(Clone)]
pub(crate) struct ThreadSettings {
    /// The name of the workers.
    pub(crate) name: String,
    pub(crate) stack_size: Option<usize>,
    #[cfg(feature = "_test_hooks")]
    pub(crate) gate: Option<Gate>,
}

impl ThreadSettings {
    #[inline]
    pub(crate) fn new() -> Self {
        Self {
            name: "leasehold-job".into(),
            stack_size: None,
            #[cfg(feature = "_test_hooks")]
            gate: None,
        }
    }

    #[inline]
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        if self.name.contains('\0') { Err("a thread name cannot contain NUL") } else { Ok(()) }
    }

    #[inline]
    pub(super) fn spawn(&self, name: &str, run: Box<dyn FnOnce() + Send>) -> io::Result<()> {
        #[cfg(feature = "_test_hooks")]
        self.gate.as_ref().map_or(Ok(()), |gate| gate())?;
        let Some(bytes) = self.stack_size else { return thread::spawn(name, run) };
        std::thread::Builder::new().name(name.into()).stack_size(bytes).spawn(run).map(drop)
    }
}

/// Adds the public setters to a builder that has the field `thread_settings`.
macro_rules! thread_setters {
    () => {
        /// Sets the name of the worker threads (default: `leasehold-job`). Linux shows the first 15 bytes.
        pub fn thread_name(mut self, name: impl Into<String>) -> Self {
            self.thread_settings.name = name.into();
            self
        }

        /// Sets the stack size of the threads in bytes (default: that of [`std::thread`]).
        #[inline]
        pub fn thread_stack_size(mut self, bytes: usize) -> Self {
            self.thread_settings.stack_size = Some(bytes);
            self
        }

        /// Calls `gate` before each thread starts, and takes its error for the system's. This is for the crate's tests.
        #[cfg(feature = "_test_hooks")]
        #[doc(hidden)]
        pub fn thread_gate(
            mut self,
            gate: impl Fn() -> std::io::Result<()> + Send + Sync + 'static,
        ) -> Self {
            self.thread_settings.gate = Some(Arc::new(gate));
            self
        }
    };
}
pub(crate) use thread_setters;

struct OnExit(Cell<Option<Box<dyn FnOnce()>>>);

impl Drop for OnExit {
    #[inline]
    fn drop(&mut self) {
        // A panic in the destructor of a thread-local would abort.
        panics::catch(|| self.0.take().map(|on_exit| on_exit()));
    }
}

/// Runs the body of a new thread, and calls what that returns once the thread's thread-locals are destroyed.
pub(super) fn run_to_exit(body: impl FnOnce() -> Box<dyn FnOnce()>) {
    std::thread_local! {
        static ON_EXIT: OnExit = const { OnExit(Cell::new(None)) };
    }
    if IS_MODEL {
        return body()();
    }
    // Where thread-locals are destroyed in reverse order of their first use, this one goes last. `std` does that on
    // Linux, without promising it. In another order, a shutdown can reply before the other destructors have finished,
    // and nothing else changes. A join would be exact, but needs a thread that may block.
    ON_EXIT.with(|on_exit| on_exit.0.set(Some(body())));
}
