//! Threads whose code is compiled once per result type. `std` compiles over a thousand lines of IR for each closure.

use std::thread::{self, JoinHandle, Scope, ScopedJoinHandle};

type Work<'a, T> = Box<dyn FnOnce() -> T + Send + 'a>;

/// Does the same as [`thread::spawn`].
pub fn spawn<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    thread::spawn(Box::new(work) as Work<'static, T>)
}

/// Does the same as [`Scope::spawn`].
pub fn spawn_in<'scope, T: Send + 'scope>(
    scope: &'scope Scope<'scope, '_>,
    work: impl FnOnce() -> T + Send + 'scope,
) -> ScopedJoinHandle<'scope, T> {
    scope.spawn(Box::new(work) as Work<'scope, T>)
}
