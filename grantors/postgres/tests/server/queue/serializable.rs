//! SERIALIZABLE transactions for different keys or jobs do not abort each other.

use leasehold::Lease;
use leasehold_postgres::claims::{Claim, Claims, PushOptions};
use leasehold_postgres::guard;
use leasehold_postgres::tokio_postgres::{Client, IsolationLevel, Transaction};

use crate::support::{LONG, server};

const TRANSACTIONS: usize = 8;

/// What each transaction calls. In SQL, `{n}` is its number, and `{job}` and `{lease}` are its keys with their tokens.
#[derive(Clone, Copy, Debug)]
enum Calls {
    Sql(&'static str),
    /// `guard`, `push_in` and `finish_in`. All jobs have the same key, in different queues.
    GuardPushFinish(PushOptions),
    /// `finish_in` for several jobs that share a page with those of the other transactions.
    FinishBatch,
}

const CALLS: &[Calls] = &[
    Calls::Sql("finish({job})"),
    Calls::Sql("guard({job}), finish({job})"),
    Calls::Sql("guard({lease}), finish({job})"),
    Calls::Sql("guard({lease}), push('', 'new {n}', '')"),
    Calls::Sql(
        "push('', 'ready {n}', ''), try_push('', 'buried {n}', ''), push('', 'new {n}', '')",
    ),
    Calls::Sql("rerun('', 'new {n}', '')"),
    Calls::Sql("rerun('', 'ready {n}', ''), rerun('', 'claimed {n}', '')"),
    Calls::Sql("finish({job}), rerun('', 'claimed {n}', '')"),
    Calls::Sql("remove('', 'ready {n}')"),
    Calls::Sql("remove('late', 'ready {n}'), remove('', 'missing {n}')"),
    Calls::Sql("unbury('', 'buried {n}')"),
    Calls::Sql("guard({lease}), revoke_lease('lease {n}', '', '1 hour')"),
    Calls::GuardPushFinish(PushOptions::new()),
    Calls::GuardPushFinish(PushOptions::new().rerun()),
    Calls::FinishBatch,
];

/// The rows of one transaction.
struct Own {
    lease: Lease,
    /// In the shared queue.
    jobs: Vec<Claim>,
    /// In a queue of its own.
    namesake: Claim,
}

impl Calls {
    async fn make(self, transaction: &Transaction<'_>, number: usize, own: &Own, queue: &Claims) {
        match self {
            Self::Sql(calls) => {
                let job = &own.jobs[0];
                let calls = calls
                    .replace("{job}", &format!("'{}', {}", job.key(), job.token()))
                    .replace("{lease}", &format!("'{}', {}", own.lease.key(), own.lease.token()))
                    .replace("{n}", &number.to_string());
                // A failure shows when the transaction is checked.
                let _ = transaction.batch_execute(&format!("SELECT {calls}")).await;
            }
            Self::GuardPushFinish(options) => {
                let _ = guard(transaction, &own.namesake).await;
                let _ = queue.push_in(transaction, format!("new {number}"), "", options).await;
                let _ = own.namesake.finish_in(transaction).await;
            }
            Self::FinishBatch => {
                for job in &own.jobs {
                    let _ = job.finish_in(transaction).await;
                }
            }
        }
    }
}

/// Overlaps the transactions, and returns how many commit.
async fn commits(calls: Calls, clients: &mut [Client], owns: &[Own], queue: &Claims) -> usize {
    let mut transactions = Vec::new();
    for (number, client) in clients.iter_mut().enumerate() {
        let builder = client.build_transaction().isolation_level(IsolationLevel::Serializable);
        let transaction = builder.start().await.unwrap();
        calls.make(&transaction, number, &owns[number], queue).await;
        transactions.push(transaction);
    }
    let mut count = 0;
    for transaction in transactions {
        // COMMIT succeeds after an error, by rolling back.
        let is_open = transaction.batch_execute("SELECT").await.is_ok();
        count += usize::from(is_open && transaction.commit().await.is_ok());
    }
    count
}

#[tokio::test]
async fn transactions_for_different_keys_all_commit_in_tables_of_any_size() {
    let connect = || server().connect(LONG).schema("serial");
    let me = connect().await.unwrap().holder("ann", LONG);
    let queue = connect().claims().await.unwrap();
    let mut clients = Vec::new();
    let mut owns = Vec::new();
    for number in 0..TRANSACTIONS {
        let client = server().client().await;
        client.batch_execute("SET search_path = serial").await.unwrap();
        clients.push(client);
        let mut jobs = Vec::new();
        for key in ["claimed", "second", "third", "fourth"] {
            queue.push(format!("{key} {number}"), "").await.unwrap();
            jobs.push(queue.worker("ann", LONG).next().await.unwrap());
        }
        let own_queue = connect().name_space(number.to_string()).claims().await.unwrap();
        own_queue.push("namesake", "").await.unwrap();
        let namesake = own_queue.worker("ann", LONG).next().await.unwrap();
        owns.push(Own {
            lease: me.acquire(format!("lease {number}")).await.unwrap(),
            jobs,
            namesake,
        });
    }
    let admin = server().client().await;
    let setup = "SET search_path = serial;
        SELECT push('', 'ready ' || n, ''), push('', 'buried ' || n, '') FROM generate_series(0, 7) n;
        UPDATE item SET due = 'infinity' WHERE key LIKE 'buried%';
        ALTER TABLE item SET (autovacuum_enabled = off);
        ALTER TABLE lease SET (autovacuum_enabled = off);
        CREATE TEMPORARY TABLE items AS TABLE item;
        CREATE TEMPORARY TABLE leases AS TABLE lease";
    admin.batch_execute(setup).await.unwrap();

    let mut aborted = Vec::new();
    for (size, analysis) in [(0, ""), (0, "ANALYZE"), (200, "ANALYZE"), (5_000, "ANALYZE")] {
        for calls in CALLS {
            let analysis = analysis.replace("ANALYZE", "ANALYZE item, lease, follow_up, idle;");
            // The statistics do not know the queue `late`.
            let restore = format!(
                "TRUNCATE item, lease, follow_up; INSERT INTO item TABLE items; INSERT INTO lease TABLE leases;
                INSERT INTO item (key, space, item, priority, due, max_attempts)
                    SELECT n, '', '', 0, now(), 1 FROM generate_series(1, {size}) n;
                {analysis} SELECT push('late', 'ready ' || n, '') FROM generate_series(0, 7) n"
            );
            admin.batch_execute(&restore).await.unwrap();
            let count = commits(*calls, &mut clients, &owns, &queue).await;
            if count < TRANSACTIONS {
                aborted.push(format!("{count} commit: {calls:?} beside {size} jobs {analysis}"));
            }
        }
    }
    assert!(aborted.is_empty(), "{aborted:#?}");
}

#[tokio::test]
async fn reruns_and_unburials_have_the_same_effect_as_at_other_levels() {
    let queue = server().connect(LONG).name_space("serial").claims().await.unwrap();
    let me = queue.worker("ann", LONG);
    queue.push("buried", "kept").await.unwrap();
    me.next().await.unwrap().bury("bad").await.unwrap();
    queue.push("ready", "old").await.unwrap();

    let mut client = server().client().await;
    let builder = client.build_transaction().isolation_level(IsolationLevel::Serializable);
    let transaction = builder.start().await.unwrap();
    for (key, is_buried) in
        [(Some("missing"), false), (None, false), (Some("ready"), false), (Some("buried"), true)]
    {
        let row = transaction.query_one("SELECT leasehold.unbury('serial', $1)", &[&key]).await;
        assert_eq!(row.unwrap().get::<_, bool>(0), is_buried, "{key:?}");
    }
    for key in ["ready", "new"] {
        queue.push_in(&transaction, key, "rerun", PushOptions::new().rerun()).await.unwrap();
    }
    transaction.commit().await.unwrap();

    let jobs = me.next_batch(10).await.unwrap();
    let jobs: Vec<_> = jobs.iter().map(|job| format!("{} {}", job.key(), job.item())).collect();
    assert_eq!(jobs, ["ready rerun", "buried kept", "new rerun"]);
    assert_eq!(queue.stats().await.unwrap().buried, 0);
}
