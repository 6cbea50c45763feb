//! A granted lease of any kind, behind one interface.

use std::ops::DerefMut;
use std::pin::Pin;
use std::time::Duration;

use leasehold::permits::{Permit, SharedLease};
use leasehold::{Cause, Key, Lease, Lost, Token, Watch};

use crate::support::Task;

pub(super) type Local<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;
pub(super) type Outcome = Result<(), Cause>;
/// The argument of [`Held::run`].
pub(super) type Work = Box<dyn for<'a> FnOnce(&'a mut dyn Held) -> Local<'a, ()>>;

pub(super) trait Held {
    fn token(&self) -> Token;
    fn check(&self) -> Outcome;
    fn renew(&mut self) -> Outcome;
    fn renew_for(&mut self, limit: Duration) -> Outcome;
    fn renew_until(&mut self, event: Local<'static, ()>) -> Local<'_, Outcome>;
    fn run(&mut self, work: Work) -> Local<'_, Outcome>;
    fn watch(&self) -> Box<dyn Watching>;

    fn ended(&self) -> Task<'static, Cause> {
        self.watch().ended()
    }
}

/// What others can do with a lease while its worker has borrowed it.
pub(super) trait Watching {
    fn check(&self) -> Outcome;
    fn ended(&self) -> Task<'static, Cause>;
}

impl<K: Key> Watching for Watch<K> {
    fn check(&self) -> Outcome {
        cause(self.check())
    }
    fn ended(&self) -> Task<'static, Cause> {
        Task::new(self.ended())
    }
}

pub(super) fn cause<T>(result: Result<T, Lost>) -> Outcome {
    result.map(drop).map_err(|lost| lost.cause)
}

/// Anything that dereferences to a `Lease`.
pub(super) struct Guard<T>(pub(super) T);

impl<K: Key, T: DerefMut<Target = Lease<K>>> Held for Guard<T> {
    fn token(&self) -> Token {
        self.0.token()
    }
    fn check(&self) -> Outcome {
        cause(self.0.check())
    }
    fn renew(&mut self) -> Outcome {
        cause(self.0.renew())
    }
    fn renew_for(&mut self, limit: Duration) -> Outcome {
        cause(self.0.renew_for(limit))
    }
    fn renew_until(&mut self, event: Local<'static, ()>) -> Local<'_, Outcome> {
        Box::pin(async { cause(self.0.renew_until(event).await) })
    }
    fn run(&mut self, work: Work) -> Local<'_, Outcome> {
        run(&mut self.0, work)
    }
    fn watch(&self) -> Box<dyn Watching> {
        Box::new(self.0.watch())
    }
}

fn run<K: Key>(lease: &mut Lease<K>, work: Work) -> Local<'_, Outcome> {
    Box::pin(async { cause(lease.run(async |lease| work(&mut Guard(lease)).await).await) })
}

macro_rules! held {
    ($($kind:ident),*) => {$(
        impl<K: Key> Held for $kind<K> {
            fn token(&self) -> Token {
                self.as_lease().token()
            }
            fn check(&self) -> Outcome {
                cause(self.check())
            }
            fn renew(&mut self) -> Outcome {
                cause(self.renew())
            }
            fn renew_for(&mut self, limit: Duration) -> Outcome {
                cause(self.renew_for(limit))
            }
            fn renew_until(&mut self, event: Local<'static, ()>) -> Local<'_, Outcome> {
                Box::pin(async { cause(self.renew_until(event).await) })
            }
            fn run(&mut self, work: Work) -> Local<'_, Outcome> {
                Box::pin(async { cause(self.run(async |held| work(held).await).await) })
            }
            fn watch(&self) -> Box<dyn Watching> {
                Box::new(self.as_lease().watch())
            }
        }
    )*};
}

held!(Permit, SharedLease);

/// The guard of a lock, with its token.
pub(super) struct Locked<G> {
    token: Token,
    _guard: G,
}

impl<G> Locked<G> {
    pub(super) fn new(token: Token, guard: G) -> Self {
        Self { token, _guard: guard }
    }
}

impl<G> Held for Locked<G> {
    fn token(&self) -> Token {
        self.token
    }
    fn check(&self) -> Outcome {
        Ok(())
    }
    fn renew(&mut self) -> Outcome {
        unreachable!("a lock has no term")
    }
    fn renew_for(&mut self, _: Duration) -> Outcome {
        unreachable!("a lock has no term")
    }
    fn renew_until(&mut self, _: Local<'static, ()>) -> Local<'_, Outcome> {
        unreachable!("a lock has no term")
    }
    fn run(&mut self, _: Work) -> Local<'_, Outcome> {
        unreachable!("a lock cannot be watched")
    }
    fn watch(&self) -> Box<dyn Watching> {
        unreachable!("a lock cannot be watched")
    }
}
