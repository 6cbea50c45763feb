//! Elections, registries and shards across connections. The conformance suite covers the rules for values and listing.

use std::time::{Duration, Instant};

use leasehold::Leases;
use leasehold::leadership::Election;
use leasehold::registry::{FoundOrRegistered, Registry};
use leasehold::shards::Shards;
use leasehold_postgres::{GuardError, guard, guard_leader, guard_watch};
use tokio::time::timeout;

use crate::pooler::Pooler;
use crate::proxy::Proxy;
use crate::support::{DEADLINE, LONG, Server, eventually, server, to, until};

async fn open(port: u16, promise: Duration, space: &str) -> Leases {
    to(port, promise).name_space(space).await.unwrap()
}

async fn sees(election: &Election<String>, value: Option<&str>) {
    eventually("a change of leader", async || {
        election.leader().as_ref().map(|it| &**it.value()) == value
    })
    .await;
}

/// An observer must learn of each change by a notice, well before its periodic listing.
async fn observe_an_election(port: u16, promise: Duration) {
    let space = format!("*observed*{promise:?}");
    let (here, there) = (open(port, promise, &space).await, open(port, promise, &space).await);
    let election = Election::<String>::on(&here, "100%_\\").await.unwrap();
    let observer = Election::<String>::on(&there, "100%_\\").await.unwrap();
    let begun = Instant::now();
    let lead = election.candidate("ann", LONG).campaign("first".into()).await.unwrap();
    sees(&observer, Some("first")).await;
    lead.proclaim("second\0".into()).unwrap();
    sees(&observer, Some("second\0")).await;
    drop(lead);
    sees(&observer, None).await;
    assert!(begun.elapsed() < promise / 4);
}

#[tokio::test]
async fn a_standby_leads_when_the_leaders_runtime_is_blocked_but_its_connection_is_healthy() {
    const TERM: Duration = Duration::from_secs(2);
    let port = server().port();
    let (here, there) = (open(port, LONG, "blocked").await, open(port, LONG, "blocked").await);
    let election = Election::<String>::on(&here, "leader").await.unwrap();
    let standby = Election::<String>::on(&there, "leader").await.unwrap();
    let mut lead = election.candidate("ann", TERM).campaign("first".into()).await.unwrap();
    let mut campaign = Box::pin(standby.candidate("bob", LONG).campaign("second".into()));

    // While its runtime runs, the leader is probed and stays.
    let mut leading = Box::pin(lead.renew_until(std::future::pending::<()>()));
    tokio::select! {
        lost = &mut leading => panic!("{lost:?}"),
        _ = &mut campaign => panic!("the standby leads too"),
        () = tokio::time::sleep(TERM * 3) => {}
    }

    // Nothing polls it any more.
    let blocked = Instant::now();
    let _next = timeout(DEADLINE, campaign).await.expect("no failover").unwrap();
    println!("failover after {:.2} terms", blocked.elapsed().div_duration_f64(TERM));
    assert!(leading.await.is_err());
    assert!(here.holder("ann", LONG).acquire("another key").await.is_ok());
}

#[tokio::test]
async fn a_standby_that_selects_over_the_changes_and_a_new_campaign_leads() {
    let port = server().port();
    let (here, there) = (open(port, LONG, "select").await, open(port, LONG, "select").await);
    let election = Election::<String>::on(&here, "leader").await.unwrap();
    let standby = Election::<String>::on(&there, "leader").await.unwrap();
    let lead = election.candidate("ann", LONG).campaign("first".into()).await.unwrap();
    let bob = standby.candidate("bob", LONG);
    let mut changes = standby.observe();
    let stand_by = async {
        for _ in 0..20 {
            tokio::select! {
                biased;
                _ = changes.recv_async() => {}
                won = bob.campaign("second".into()) => return won.unwrap(),
            }
        }
        panic!("each change of leader cancels the campaign that has caused it");
    };
    let resign = async {
        until(&server().client().await, "SELECT FROM leasehold.waiter WHERE space = 'select'")
            .await;
        lead.resign().unwrap();
    };
    let (next, ()) = tokio::join!(timeout(DEADLINE, stand_by), resign);
    let next = next.expect("no failover");
    // The observer can first see the grant of a campaign that was dropped before its response arrived.
    let token = next.check().unwrap();
    let is_seen = async || election.leader().is_some_and(|leader| leader.token() == token);
    eventually("the new leader", is_seen).await;
}

#[tokio::test]
async fn observers_are_notified() {
    observe_an_election(server().port(), LONG).await;
}

#[tokio::test]
async fn observers_behind_a_pooler_notice_changes_by_polling_a_digest() {
    let pooler = Pooler::start(server());
    // Three polls take 18 s, and the periodic listing comes after 32 s.
    observe_an_election(pooler.port, Duration::from_secs(120)).await;
}

#[tokio::test]
async fn an_observer_catches_up_on_notifications_that_were_lost_with_its_connection() {
    let proxy = Proxy::to(server().port());
    let (here, there) =
        (open(server().port(), LONG, "missed").await, open(proxy.port, LONG, "missed").await);
    let services = Registry::<String, String>::on(&here, "services").await.unwrap();
    let observer = Registry::<String, String>::on(&there, "services").await.unwrap();
    proxy.silence(true);
    let _entry =
        services.provider("ann", LONG).register("mail", "port 25".to_owned()).await.unwrap();
    services.refresh().await.unwrap();
    proxy.silence(false);
    proxy.cut();
    eventually("the entry", async || observer.get("mail").is_some()).await;
}

#[tokio::test]
async fn of_requests_on_several_connections_one_registers_and_one_replaces_it_after_a_hang() {
    const TERM: Duration = Duration::from_secs(2);
    let mut nodes = Vec::new();
    for name in ["ann", "bob", "carl"] {
        let leases = open(server().port(), LONG, "on demand").await;
        let registry = Registry::<String, String>::on(&leases, "rooms").await.unwrap();
        nodes.push((registry.provider(name, LONG), registry));
    }
    let race = async || {
        let requests = nodes.iter().cycle().take(9).map(|(node, _)| {
            tokio::spawn(node.find_or_register("lobby", node.name().to_owned()).timeout(DEADLINE))
        });
        let mut owners = Vec::new();
        let mut found = Vec::new();
        for request in Vec::from_iter(requests) {
            match request.await.unwrap().unwrap() {
                FoundOrRegistered::Found(entry) => found.push(entry.lease().token()),
                FoundOrRegistered::Registered(owned) => owners.push(owned),
            }
        }
        assert_eq!(owners.len(), 1);
        assert_eq!(found, [owners[0].token(); 8]);
        owners.remove(0)
    };
    let client = server().client().await;
    let no_waiter =
        "SELECT WHERE NOT EXISTS (SELECT FROM leasehold.waiter WHERE space = 'on demand')";

    let first = race().await;
    until(&client, no_waiter).await;
    let token = first.token();
    drop(first);

    let hung = nodes[0].1.provider("hung", TERM).register("lobby", String::new()).await.unwrap();
    assert!(hung.token() > token);
    hung.ended().await;
    for (_, registry) in &nodes {
        let is_gone = async || registry.refresh().await.is_ok() && registry.get("lobby").is_none();
        eventually("the end of the hung owner", is_gone).await;
    }
    let next = race().await;
    assert!(next.token() > hung.token());
    until(&client, no_waiter).await;
}

#[tokio::test]
async fn closing_hands_the_shards_over_although_the_member_is_not_polled() {
    for space in ["closed group", "closed connection"] {
        let port = server().port();
        let (here, there) = (open(port, LONG, space).await, open(port, LONG, space).await);
        let group = Shards::on(&here, "a", 16).await.unwrap();
        let mut idle = group.member("ann", LONG);
        let shard = idle.recv_async().await.unwrap();
        if space == "closed group" {
            drop(group.close());
        } else {
            drop(here.close());
        }
        drop(shard);
        let mut next = Shards::on(&there, "a", 16).await.unwrap().member("bob", LONG);
        let mut held = Vec::new();
        while held.len() < 16 {
            held.push(timeout(DEADLINE, next.recv_async()).await.expect(space).unwrap());
        }
    }
}

#[tokio::test]
async fn a_listing_has_the_live_leases_under_a_literal_prefix_in_its_name_space() {
    let port = server().port();
    let (here, there, apart) = (
        open(port, LONG, "list").await,
        open(port, LONG, "list").await,
        open(port, LONG, "apart").await,
    );
    let _apart = apart.holder("bob", LONG).acquire("a").await.unwrap();
    let (ann, keys) = (here.holder("ann", LONG), ["a%1", "a\\1", "a_1", "ab1", "a\u{10ffff}1"]);
    drop(ann.acquire("ab released").await.unwrap());
    let _held = ann.acquire_all(keys).await.unwrap();
    assert_eq!(there.list("").await.unwrap().len(), keys.len());
    for key in keys {
        let listed = there.list(key.trim_end_matches('1')).await.unwrap();
        assert_eq!(
            listed.iter().map(|it| (&*it.key, &*it.holder)).collect::<Vec<_>>(),
            [(key, "ann")]
        );
    }
}

#[tokio::test]
async fn holders_leaders_shard_owners_and_workers_guard_in_their_own_schema() {
    let connect = || server().connect(LONG).schema("Guarded");
    let (leases, jobs) = (connect().await.unwrap(), connect().claims().await.unwrap());
    let lease = leases.holder("ann", LONG).acquire("a").await.unwrap();
    let election = Election::<String>::on(&leases, "a").await.unwrap();
    let lead = election.candidate("ann", LONG).campaign(String::new()).await.unwrap();
    let shards = Shards::on(&leases, "a", 1).await.unwrap();
    let mut member = shards.member("ann", LONG);
    let shard = member.recv_async().await.unwrap();
    jobs.push("a", "").await.unwrap();
    let job = jobs.worker("ann", LONG).next().await.unwrap();

    let mut client = server().client().await;
    for is_valid in [true, false] {
        for kind in 0..7 {
            let transaction = client.transaction().await.unwrap();
            let guarded = match kind {
                0 => guard(&transaction, &lease).await,
                1 => guard_leader(&transaction, &lead).await,
                2 => guard(&transaction, &shard).await,
                3 => guard(&transaction, &job).await,
                4 => guard_watch(&transaction, &lease.watch()).await,
                5 => guard_watch(&transaction, &shard.watch()).await,
                _ => guard_watch(&transaction, &job.watch()).await,
            };
            assert!(
                matches!(
                    (is_valid, &guarded),
                    (true, Ok(())) | (false, Err(GuardError::Over { .. }))
                ),
                "{kind}: {guarded:?}"
            );
        }
        // Only the database knows that they have ended.
        let expire =
            r#"UPDATE "Guarded".lease SET expires = now(); UPDATE "Guarded".item SET due = now()"#;
        client.batch_execute(expire).await.unwrap();
    }
}

#[cfg(feature = "sqlx")]
#[tokio::test]
async fn a_leader_guards_an_sqlx_transaction() {
    use leasehold_postgres::guard_leader_sqlx;

    let leases = server().connect(LONG).schema("led").await.unwrap();
    let election = Election::<()>::on(&leases, "a").await.unwrap();
    let lead = election.candidate("ann", LONG).campaign(()).await.unwrap();
    let pool = sqlx::PgPool::connect(&server().url()).await.unwrap();
    let mut transaction = pool.begin().await.unwrap();
    guard_leader_sqlx(&mut transaction, &lead).await.unwrap();
    server().client().await.batch_execute("UPDATE led.lease SET expires = now()").await.unwrap();
    let stale = guard_leader_sqlx(&mut transaction, &lead).await;
    assert!(matches!(stale, Err(GuardError::Over { .. })), "{stale:?}");
}

#[tokio::test]
async fn observers_behind_a_pooler_pause_between_polls() {
    let quiet = Server::start();
    let (pooler, admin) = (Pooler::start(&quiet), quiet.client().await);
    let leases = to(pooler.port, LONG).await.unwrap();
    let _observer = Election::<String>::on(&leases, "leader").await.unwrap();
    let polls = "SELECT FROM pg_stat_activity \
        WHERE pid <> pg_backend_pid() AND query_start > clock_timestamp() - interval '1 second'";
    eventually("a second without a poll", async || {
        admin.query(polls, &[]).await.unwrap().is_empty()
    })
    .await;
}
