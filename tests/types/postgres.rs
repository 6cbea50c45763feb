//! The same checks for the PostgreSQL backend.

use std::borrow::Cow;
use std::cell::Cell;
use std::rc::Rc;

use leasehold::leadership::Leadership;
use leasehold::runner::Job;
use leasehold::{Lease, Watch};
use leasehold_postgres::claims::{Claim, Claims, JobExt, Next, NextBatch, Worker};
use leasehold_postgres::{Connect, Connection, Guard, connect, guard, guard_leader, guard_watch};

use crate::samples::{any, assert_lacks, assert_send, assert_shared, for_samples, spawn};

fn handles() {
    for_samples!(V: Sync, {
        assert_send!((Connect<K>, Guard<'static, K>, Next<V>, NextBatch<V>));
        assert_shared!((Connection<K>, Claims<V>, Worker<V>, Claim<V>));
    });
    assert_lacks!(Claim<V>: Send, V in [Rc<u8>, Cell<u8>]);
    assert_lacks!(Claim<V>: Sync, V in [Rc<u8>, Cell<u8>]);
}

fn keys_and_items_that_are_stored_as_text() {
    macro_rules! check {
        ($text:ty) => {
            spawn!(connect("").keys::<$text>());
            spawn!(connect("").keys::<$text>().connection());
            spawn!(connect("").keys::<$text>().client());
            spawn!(guard(any(), &any::<Lease<$text>>()));
            spawn!(guard_watch(any(), &any::<Watch<$text>>()));
            spawn!(any::<Claims>().push_in(any(), any::<$text>(), any::<$text>(), any()));
            spawn!(any::<Claims<$text>>().push_in(any(), "key", any::<$text>(), any()));
            #[cfg(feature = "sqlx")]
            {
                spawn!(leasehold_postgres::guard_sqlx(any(), &any::<Lease<$text>>()));
                spawn!(leasehold_postgres::guard_watch_sqlx(any(), &any::<Watch<$text>>()));
                spawn!(any::<Claims>().push_in_sqlx(any(), any::<$text>(), any::<$text>(), any()));
            }
        };
    }
    check!(&'static str);
    check!(Cow<'static, str>);
}

fn jobs_and_leaders() {
    for_samples!(V: Sync, {
        spawn!(any::<Claim<V>>().renew_until(any::<Worker<V>>().next()));
        spawn!(any::<Claim<V>>().finish_in(any()));
        spawn!(any::<Job<V>>().finish_in(any()));
        spawn!(any::<Job<V>>().guard(any()));
        spawn!(guard_leader(any(), &any::<Leadership<V>>()));
        #[cfg(feature = "sqlx")]
        {
            spawn!(any::<Claim<V>>().finish_in_sqlx(any()));
            spawn!(any::<Job<V>>().finish_in_sqlx(any()));
            spawn!(any::<Job<V>>().guard_sqlx(any()));
            spawn!(leasehold_postgres::guard_leader_sqlx(any(), &any::<Leadership<V>>()));
        }
    });
}
