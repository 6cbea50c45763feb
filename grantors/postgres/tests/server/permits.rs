//! Permits, and shared and exclusive leases, across connections.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold::grantor::{Grantor, Request, Timing};
use leasehold::permits::MAX_REMOTE_HOLDERS;
use leasehold::{AcquireError, Cause, Fenced, Leases, RwLeases};
use leasehold_postgres::{Connection, guard};
use tokio::task::JoinSet;

use crate::pooler::Pooler;
use crate::support::{AMPLE, DEADLINE, LONG, server, to, until};

const HELD: AcquireError = AcquireError::Held { by: None };

#[tokio::test]
async fn integer_and_text_keys_share_all_slots() {
    let connect = || server().connect(LONG).name_space("slots");
    let ann = connect().keys::<u64>().await.unwrap().holder("ann", LONG);
    let bob = connect().await.unwrap().holder("bob", LONG);
    let all = (0..MAX_REMOTE_HOLDERS).map(|_| ann.permit(7, MAX_REMOTE_HOLDERS).if_free());
    let mut held: Vec<_> =
        JoinSet::from_iter(all).join_all().await.into_iter().map(Result::unwrap).collect();
    assert_eq!(bob.permit("7", MAX_REMOTE_HOLDERS).if_free().await.unwrap_err(), HELD);
    assert!(bob.acquire("7").if_free().await.is_ok());

    let mut client = server().client().await;
    let transaction = client.transaction().await.unwrap();
    guard(&transaction, held[0].as_lease()).await.unwrap();
    transaction.commit().await.unwrap();

    let next = tokio::spawn(bob.permit("7", MAX_REMOTE_HOLDERS).timeout(DEADLINE));
    until(&client, "SELECT FROM leasehold.waiter WHERE key = 'permit/7/gate'").await;
    let old = held.pop().unwrap().token().into_parts();
    let new = next.await.unwrap().unwrap().token().into_parts();
    assert!(new.0 == old.0 && new.1 > old.1);
}

#[test]
fn threads_replace_a_hung_permit_and_a_hung_reader() {
    let short = Duration::from_millis(500);
    let rw = || server().connect(LONG).rw_leases().wait().unwrap();
    let permit = server().leases(LONG).holder("ann", short).permit("hung", 1).wait().unwrap();
    let reader = rw().holder("ann", short).shared("hung").wait().unwrap();
    let bob = server().leases(LONG).holder("bob", LONG);
    let _next = bob.permit("hung", 1).timeout(DEADLINE).wait().unwrap();
    assert_eq!(permit.check().unwrap_err().cause, Cause::Expired);
    let writer = rw().holder("bob", LONG).exclusive("hung").timeout(DEADLINE).wait().unwrap();
    let value = Fenced::new(());
    assert_eq!(reader.check().unwrap_err().cause, Cause::Expired);
    value.write(writer.token(), |()| ()).unwrap();
    assert!(value.read_shared(reader.token(), |()| ()).is_err());
}

#[tokio::test]
async fn a_writer_waits_for_guarded_readers_and_holds_back_new_ones() {
    let ann = server().connect(LONG).rw_leases().await.unwrap().holder("ann", LONG);
    let bob = server().connect(LONG).rw_leases().await.unwrap().holder("bob", LONG);
    let (first, second) = tokio::join!(ann.shared("ledger"), bob.shared("ledger"));
    let (first, second) = (first.unwrap(), second.unwrap());
    let (mut client, observer) = (server().client().await, server().client().await);
    let transaction = client.transaction().await.unwrap();
    guard(&transaction, first.as_lease()).await.unwrap();
    leasehold_postgres::guard_watch(&transaction, &first.as_lease().watch()).await.unwrap();
    let slot = first.as_lease().stored_key().unwrap();
    drop((first, second));
    until(&observer, &format!("SELECT FROM leasehold.lease WHERE key = '{slot}' AND id IS NULL"))
        .await;

    let writer = tokio::spawn(bob.exclusive("ledger").timeout(DEADLINE));
    until(&observer, "SELECT FROM leasehold.waiter WHERE key = 'shared/ledger/gate'").await;
    assert_eq!(ann.shared("ledger").if_free().await.unwrap_err(), HELD);
    assert!(!writer.is_finished());
    transaction.commit().await.unwrap();
    let writer = writer.await.unwrap().unwrap();
    guard(&client.transaction().await.unwrap(), &writer).await.unwrap();
}

/// Counts the requests of a connection, and can hide that it has pools.
struct Counted(Connection, Arc<Mutex<usize>>, bool);

impl Grantor<String> for Counted {
    fn submit(&self, request: Request<String>) {
        *self.1.lock().unwrap() += 1;
        self.0.submit(request);
    }

    fn timing(&self) -> Timing {
        self.0.timing()
    }

    fn pools(&self) -> bool {
        self.2 && self.0.pools()
    }
}

#[tokio::test]
async fn each_request_of_a_burst_is_one_message_and_none_waits() {
    let sent = Arc::default();
    let connect = async || {
        let connection = server().connect(LONG).schema("burst").connection().await.unwrap();
        Counted(connection, Arc::clone(&sent), true)
    };
    let ann = Leases::on(connect().await).holder("ann", LONG);
    let bob = RwLeases::on(connect().await).holder("bob", LONG);
    let burst = || 0..MAX_REMOTE_HOLDERS;
    let reader = |n| if n < 8 { bob.shared("a") } else { bob.shared("a").if_free() };
    let (permits, readers, writers) = tokio::join!(
        JoinSet::from_iter(burst().map(|_| ann.permit("a", MAX_REMOTE_HOLDERS))).join_all(),
        JoinSet::from_iter(burst().map(reader)).join_all(),
        JoinSet::from_iter((0..10).map(|key| bob.exclusive(key.to_string()))).join_all(),
    );
    assert!(
        permits.iter().all(Result::is_ok)
            && readers.iter().all(Result::is_ok)
            && writers.iter().all(Result::is_ok)
    );
    let sent = *sent.lock().unwrap();
    assert_eq!(sent, 64 + 64 + 10);
    let state = "SELECT (SELECT is_called FROM burst.waiter_place_seq), count(*) FROM burst.lease WHERE key ~ '^shared/[0-9]'";
    let state = server().client().await.query_one(state, &[]).await.unwrap();
    assert_eq!(
        (state.get(0), state.get(1)),
        (false, 10_i64),
        "nothing has waited, and a writer has one row"
    );
}

#[tokio::test]
async fn readers_behind_a_writer_enter_together() {
    let pooler = Pooler::start(server());
    // The first poll of a waiter that is not hurried comes after a third of the promise.
    for (port, schema, promise) in
        [(server().port(), "convoy", LONG), (pooler.port, "pooled_convoy", AMPLE * 10)]
    {
        let open = async |name| {
            to(port, promise).schema(schema).rw_leases().await.unwrap().holder(name, LONG)
        };
        let ([ann, bob, carl], admin) =
            ([open("ann").await, open("bob").await, open("carl").await], server().client().await);
        let writer = ann.exclusive("a").await.unwrap();
        let readers = JoinSet::from_iter(
            (0..MAX_REMOTE_HOLDERS).map(|n| [&bob, &carl][n % 2].shared("a").timeout(DEADLINE)),
        );
        until(&admin, &format!("SELECT FROM {schema}.waiter HAVING count(*) = 64")).await;
        drop(writer);
        let readers = readers.join_all().await;
        assert!(readers.iter().all(Result::is_ok));
        let commits =
            format!("SELECT DISTINCT xmin::text FROM {schema}.lease WHERE id IS NOT NULL");
        let commits = admin.query(&commits, &[]).await.unwrap().len();
        assert!(commits <= 48, "{schema}: 64 readers took {commits} transactions");
        let left = format!(
            "SELECT id FROM {schema}.lease_slot_request UNION SELECT id FROM {schema}.lease_request"
        );
        assert!(admin.query(&left, &[]).await.unwrap().is_empty());
    }
}

/// Connections with and without pools contend, and cancel some requests.
#[tokio::test(flavor = "multi_thread")]
async fn contending_clients_of_both_kinds_never_overlap() {
    // The permits in use, the readers, and whether there is a writer; and a fence for those two.
    let state = Arc::new(Mutex::new(([false; 3], 0, false, Fenced::new(()))));
    let mut tasks = JoinSet::new();
    for pools in [true, true, false] {
        let connect = async || {
            let connection = server().connect(AMPLE).schema("mixed").connection().await.unwrap();
            Counted(connection, Arc::default(), pools)
        };
        let leases = Leases::on(connect().await);
        let rw_leases = RwLeases::on(connect().await);
        for _ in 0..4 {
            let (me, state) = (leases.holder("ann", LONG), state.clone());
            let rw = rw_leases.holder("ann", LONG);
            let mut random = fastrand::Rng::with_seed(tasks.len() as u64);
            tasks.spawn(async move {
                let hold = || tokio::time::sleep(Duration::from_millis(2));
                for _ in 0..if pools { 25 } else { 6 } {
                    let is_patient = random.u8(..4) > 0;
                    let limit =
                        if is_patient { DEADLINE } else { Duration::from_millis(random.u64(..4)) };
                    let outcome = match random.u8(..5) {
                        0 | 1 => {
                            async {
                                let permit = me.permit("a", 3).timeout(limit).await?;
                                assert!(!std::mem::replace(
                                    &mut state.lock().unwrap().0[permit.slot()],
                                    true
                                ));
                                hold().await;
                                state.lock().unwrap().0[permit.slot()] = false;
                                Ok(())
                            }
                            .await
                        }
                        2 | 3 => {
                            async {
                                let reader = rw.shared("a").timeout(limit).await?;
                                {
                                    let (_, readers, has_writer, fence) =
                                        &mut *state.lock().unwrap();
                                    assert!(
                                        !*has_writer
                                            && fence.read_shared(reader.token(), |()| ()).is_ok()
                                    );
                                    *readers += 1;
                                }
                                hold().await;
                                state.lock().unwrap().1 -= 1;
                                Ok(())
                            }
                            .await
                        }
                        _ => {
                            async {
                                let writer = rw.exclusive("a").timeout(limit).await?;
                                {
                                    let (_, readers, has_writer, fence) =
                                        &mut *state.lock().unwrap();
                                    assert!(
                                        !*has_writer
                                            && *readers == 0
                                            && fence.write(writer.token(), |()| ()).is_ok()
                                    );
                                    *has_writer = true;
                                }
                                hold().await;
                                state.lock().unwrap().2 = false;
                                Ok(())
                            }
                            .await
                        }
                    };
                    assert!(
                        outcome.is_ok() || !is_patient && outcome == Err(AcquireError::TimedOut),
                        "{outcome:?}"
                    );
                }
            });
        }
    }
    tasks.join_all().await;
    let begun = std::time::Instant::now();
    until(
        &server().client().await,
        "SELECT WHERE NOT EXISTS (TABLE mixed.live_leases) AND NOT EXISTS (TABLE mixed.waiter)",
    )
    .await;
    assert!(begun.elapsed() < AMPLE / 2, "a cancelled request has kept its grant until it expired");
}
