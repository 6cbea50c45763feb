//! Keys and values whose types contain a lifetime, and tasks to use them in.

use std::error::Error;
use std::time::Duration;

pub(crate) const TTL: Duration = Duration::from_secs(1);

pub(crate) trait Connection {}
pub(crate) trait Service: Send + Sync {}
pub(crate) type BoxError = Box<dyn Error + Send + Sync>;

/// Stands for a value of any type.
pub(crate) fn any<T>() -> T {
    unreachable!("this crate is only type-checked")
}

/// Repeats a block with the aliases `K` and `V`, for every sample key, and every sample value that meets a bound.
///
/// A key and a value fail independently, so each appears once.
macro_rules! for_samples {
    (V: Send, $block:block) => {
        for_samples!(String, Box<dyn $crate::samples::Connection + Send>, $block);
        for_samples!(V: Sync, $block);
    };
    (V: Sync, $block:block) => {
        for_samples!(String, $crate::samples::BoxError, $block);
        for_samples!(V: Clone, $block);
    };
    (V: Clone, $block:block) => {
        for_samples!(&'static str, std::sync::Arc<dyn $crate::samples::Service>, $block);
        for_samples!(std::borrow::Cow<'static, str>, &'static str, $block);
        for_samples!(
            (&'static str, u64),
            Result<u64, std::sync::Arc<dyn std::error::Error + Send + Sync>>,
            $block
        );
    };
    ($key:ty, $value:ty, $block:block) => {{
        type K = $key;
        type V = $value;
        $block
    }};
}
pub(crate) use for_samples;

/// Awaits a future in a spawned task, and holds its output across another await.
macro_rules! spawn {
    ($future:expr) => {
        tokio::spawn(async {
            let _output = $future.await;
            tokio::task::yield_now().await;
        })
    };
}
pub(crate) use spawn;

/// Holds a value of a type across an await in a spawned task.
macro_rules! assert_send {
    ($type:ty) => {{
        tokio::spawn(async {
            let _held = $crate::samples::any::<$type>();
            tokio::task::yield_now().await;
        });
    }};
}
pub(crate) use assert_send;

/// Does the same with an `Arc` of it, which needs `Send` and `Sync`.
macro_rules! assert_shared {
    ($type:ty) => {
        $crate::samples::assert_send!(std::sync::Arc<$type>)
    };
}
pub(crate) use assert_shared;

/// Fails with "type annotations needed" if an expression, or a type with one of some values, implements a trait.
macro_rules! assert_lacks {
    ($trait:ident for $value:expr) => {{
        // With the trait both impls apply, so `Impl` cannot be inferred.
        trait Lacks<Impl> {}
        impl<T> Lacks<()> for T {}
        impl<T: $trait> Lacks<bool> for T {}
        fn lacks<Impl>(_: impl Lacks<Impl>) {}
        lacks($value);
    }};
    ($type:ty: $trait:ident, V in [$($value:ty),*]) => {$(
        for_samples!(String, $value, { assert_lacks!($trait for $crate::samples::any::<$type>()) });
    )*};
}
pub(crate) use assert_lacks;
