//! Carries the caller's span to the thread that runs or drops a closure, or logs an event.
//!
//! The registry of `tracing-subscriber` releases a span's references through the thread's default subscriber. If that is
//! another one, it panics or closes the wrong span. So the span's own is the default whenever the span is left or dropped.

use core::mem;

use tracing::Span;
use tracing::dispatcher::{self, DefaultGuard};
use tracing::span::EnteredSpan;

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
        self.0.with_subscriber(|(_, subscriber)| dispatcher::set_default(subscriber))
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
