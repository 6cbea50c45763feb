//! A process that is killed holds nothing for longer than one promise, in whatever state its leases were.

use std::future::pending;
use std::time::Duration;

use leasehold::leadership::Election;
use leasehold::registry::Registry;
use leasehold::shards::Shards;
use leasehold::{Cause, Leases, RwLeases};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::processes::{Process, role};
use crate::support::{DEADLINE, LONG, eventually, server, to, until};

const PROMISE: Duration = Duration::from_secs(6);
const TEST: &str = "crashes::a_successor_takes_over_within_a_promise_from_every_state";
const STATES: [&str; 5] = ["waiting", "held", "revoked", "draining", "closing"];

/// Takes a lease of every kind.
async fn take_all(
    leases: &Leases,
    rw: &RwLeases,
    name: &'static str,
) -> (JoinSet<Box<dyn Send>>, Shards) {
    let (me, mut all) = (leases.holder(name, LONG), JoinSet::<Box<dyn Send>>::new());
    let election = Election::<()>::on(leases, "a").await.unwrap();
    let registry = Registry::<String, String>::on(leases, "a").await.unwrap();
    let shards = Shards::on(leases, "a", 1).await.unwrap();
    let mut member = shards.member(name, LONG).drain_limit(Duration::MAX);
    let rw = rw.holder(name, LONG);
    // The victim reads, so its successor must write.
    let (plain, permit, writer) = (me.acquire("a"), me.permit("a", 1), rw.exclusive("a"));
    all.spawn(async { Box::new(plain.await.unwrap()) as _ });
    all.spawn(async { Box::new(permit.await.unwrap()) as _ });
    all.spawn(async { Box::new(writer.await.unwrap()) as _ });
    all.spawn(async move {
        match name {
            "victim" => Box::new(rw.shared("b").await.unwrap()) as _,
            _ => Box::new(rw.exclusive("b").await.unwrap()) as _,
        }
    });
    all.spawn(
        async move { Box::new(election.candidate(name, LONG).campaign(()).await.unwrap()) as _ },
    );
    all.spawn(async move {
        Box::new(registry.provider(name, LONG).register("a", String::new()).await.unwrap()) as _
    });
    all.spawn(async move { Box::new((member.recv_async().await.unwrap(), member)) as _ });
    (all, shards)
}

async fn open(port: u16, state: &str) -> (Leases, RwLeases) {
    let connect = || to(port, PROMISE).schema("crashes").name_space(state);
    (connect().await.unwrap(), connect().rw_leases().await.unwrap())
}

async fn victim(port: u16, state: &str) {
    let (leases, rw) = open(port, state).await;
    let (all, shards) = take_all(&leases, &rw, "victim").await;
    let _held = all.join_all().await;
    if state == "closing" {
        drop((shards.close(), leases.revoke_all(Duration::MAX), leases.close()));
        drop((rw.revoke_all(Duration::MAX), rw.close()));
    }
    pending::<()>().await;
}

async fn kill_when(state: &'static str) {
    let (port, admin) = (server().port(), server().client().await);
    let (first, first_rw) = open(port, state).await;
    let (successor, successor_rw) = open(port, state).await;
    let mut held = Vec::new();
    if state == "waiting" {
        held = take_all(&first, &first_rw, "first").await.0.join_all().await;
    }
    let process = Process::start(TEST, &format!("{port} {state}"));
    let rows = format!(
        "FROM crashes.lease WHERE space = '{state}' AND holder = 'victim' AND id IS NOT NULL"
    );
    let count = |rows: &str, count| format!("SELECT {rows} HAVING count(*) >= {count}");
    if state == "waiting" {
        let waiters =
            "FROM crashes.lease_waiters WHERE name_space = 'waiting' AND waiter = 'victim'";
        until(&admin, &count(waiters, 6)).await;
    } else {
        until(&admin, &count(&format!("{rows} AND key !~ '/member/'"), 7)).await;
    }
    if state == "revoked" {
        process.signal("STOP");
    }
    if ["revoked", "draining"].contains(&state) {
        let revoke = format!(
            "SELECT crashes.revoke_lease(key, space, '1000 years') {rows} AND key !~ '/member/'"
        );
        admin.batch_execute(&revoke).await.unwrap();
    }
    if ["draining", "closing"].contains(&state) {
        // They outlast the promise in which the grace began, also in their holder's view.
        let own = first.holder("first", LONG).acquire("own").await.unwrap();
        drop(first.revoke("own", Duration::MAX));
        let renewed = format!("{rows} AND grace_ends IS NOT NULL AND expires > clock_timestamp()");
        until(&admin, &count(&renewed, 7)).await;
        tokio::time::sleep(PROMISE + PROMISE / 6).await;
        assert_eq!(admin.query(&count(&renewed, 7), &[]).await.unwrap().len(), 1, "{state}");
        assert!(own.check().is_ok(), "{state}");
    }
    let (next, _shards) = take_all(&successor, &successor_rw, "successor").await;
    drop((process, held));
    let kept = format!(
        "SELECT {rows} AND expires > clock_timestamp() + '{PROMISE:?}'
            UNION SELECT FROM crashes.waiter WHERE expires > clock_timestamp() + '{PROMISE:?}'"
    );
    assert!(admin.query(&kept, &[]).await.unwrap().is_empty(), "{state}");
    timeout(DEADLINE, next.join_all()).await.expect(state);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_successor_takes_over_within_a_promise_from_every_state() {
    if let Some((port, state)) = role().as_deref().and_then(|role| role.split_once(' ')) {
        return victim(port.parse().unwrap(), state).await;
    }
    futures_util::future::join_all(STATES.map(kill_when)).await;
}

#[tokio::test]
async fn a_second_revocation_shortens_a_grace_but_not_a_promise() {
    let leases = server().connect(LONG).schema("shortened").await.unwrap();
    let (admin, mut lease) =
        (server().client().await, leases.holder("ann", LONG).acquire("a").await.unwrap());
    let revoke = async |grace: &str| {
        let revoke = format!("SELECT shortened.revoke_lease('a', '', '{grace}')");
        admin.batch_execute(&revoke).await.unwrap();
    };
    revoke("1 year").await;
    eventually("the revocation", async || lease.renew().is_err()).await;
    assert!(lease.renew().unwrap_err().left() > LONG * 1_000 && lease.remaining() < LONG);
    revoke("1 minute").await;
    eventually("a shorter grace", async || lease.remaining() <= Duration::from_secs(60)).await;
    let promised = "SELECT FROM shortened.lease WHERE expires > now() + '5 minutes'";
    assert_eq!(admin.query(promised, &[]).await.unwrap().len(), 1);
    revoke("0").await;
    assert_eq!(timeout(DEADLINE, lease.ended()).await, Ok(Cause::Revoked));
}
