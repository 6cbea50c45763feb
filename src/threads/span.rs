//! Carries the caller's span to the thread that runs or drops a closure, or logs an event.
//!
//! The registry of `tracing-subscriber` releases a span's references through the thread's default subscriber. If that is
//! another one, it panics or closes the wrong span. So the span's own is the default whenever the span is left or dropped.

use core::fmt::{self, Write};
use core::mem;

use tracing::Span;
use tracing::dispatcher::{self, DefaultGuard, Dispatch};
use tracing::span::EnteredSpan;
use tracing::subscriber::NoSubscriber;

pub(crate) struct CallerSpan(Span);

/// The span is left and dropped before the default is restored.
pub(crate) struct Entered {
    _span: EnteredSpan,
    _default: Option<DefaultGuard>,
}

impl CallerSpan {
    #[inline]
    pub(crate) fn current() -> Self {
        Self(Span::current())
    }

    #[inline]
    pub(crate) fn enter(mut self) -> Entered {
        let default = self.set_default();
        Entered { _span: self.take().entered(), _default: default }
    }

    #[inline]
    fn set_default(&self) -> Option<DefaultGuard> {
        self.0.with_subscriber(|(_, subscriber)| ensure_default(subscriber))?
    }

    #[inline]
    fn take(&mut self) -> Span {
        mem::replace(&mut self.0, Span::none())
    }
}

impl Drop for CallerSpan {
    #[inline]
    fn drop(&mut self) {
        let _default = self.set_default();
        drop(self.take());
    }
}

/// Makes a subscriber the calling thread's default, unless it is the global one and already in effect.
///
/// While any thread has set a default, `tracing` hides the subscriber from its own layers on all threads. They then find no
/// current span, and their events are lost. A program without a scoped subscriber must not get into that state.
pub(super) fn ensure_default(subscriber: &Dispatch) -> Option<DefaultGuard> {
    let is_in_effect = is_global(subscriber) && dispatcher::get_default(is_global);
    (!is_in_effect).then(|| dispatcher::set_default(subscriber))
}

/// Only the `Debug` output of a `Dispatch` tells whether it is global. Should that change, this returns `false`, with which
/// spans still close correctly.
fn is_global(subscriber: &Dispatch) -> bool {
    struct Variant {
        is_global: bool,
    }
    impl Write for Variant {
        fn write_str(&mut self, name: &str) -> fmt::Result {
            self.is_global = name.starts_with("Dispatch::Global");
            // Skip the fields.
            Err(fmt::Error)
        }
    }
    let mut variant = Variant { is_global: false };
    let _ = write!(variant, "{subscriber:?}");
    // `Dispatch::none` calls itself global too.
    variant.is_global && !subscriber.is::<NoSubscriber>()
}
