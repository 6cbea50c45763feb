//! Jobs in the transactions of users.

use std::error::Error;
use std::time::Duration;

use leasehold::runner::Job;
use leasehold_postgres::claims::{JobExt, PushOptions};
use leasehold_postgres::guard;
use leasehold_postgres::tokio_postgres::IsolationLevel::RepeatableRead;

use crate::support::{LONG, server};

type Handled = Result<(), Box<dyn Error + Send + Sync>>;

#[tokio::test]
async fn finishing_under_an_old_snapshot_names_the_remedy_which_works() {
    let jobs = server().connect(LONG).schema("snapshots").claims().await.unwrap();
    let (mut client, other) = (server().client().await, server().client().await);
    let me = jobs.worker("ann", LONG);
    jobs.push("page", "first").await.unwrap();
    let job = me.next().await.unwrap();
    let renew = async |by: &str| {
        other
            .batch_execute(&format!("UPDATE snapshots.item SET due = now() + '{by}'"))
            .await
            .unwrap();
    };
    // In the second round, the claim looks expired to the snapshot.
    for seen in ["1 hour", "0"] {
        renew(seen).await;
        let transaction =
            client.build_transaction().isolation_level(RepeatableRead).start().await.unwrap();
        transaction.batch_execute("SELECT").await.unwrap();
        renew("1 hour").await;
        let error = job.finish_in(&transaction).await.unwrap_err().to_string();
        assert!(error.contains("first in the transaction (40001)"), "{error}");
    }
    let transaction =
        client.build_transaction().isolation_level(RepeatableRead).start().await.unwrap();
    guard(&transaction, &job).await.unwrap();
    job.finish_in(&transaction).await.unwrap();
    // The transaction cannot see this rerun, and must neither block nor lose it.
    jobs.push_with("page", "second", PushOptions::new().rerun()).await.unwrap();
    transaction.commit().await.unwrap();
    assert_eq!(&*me.next().timeout(Duration::ZERO).await.unwrap().item(), "second");
}

#[tokio::test]
async fn a_handler_finishes_its_job_only_if_its_transaction_commits() {
    async fn handle(job: Job<String>) -> Handled {
        let mut client = server().client().await;
        let transaction = client.transaction().await?;
        job.guard(&transaction).await?;
        job.finish_in(&transaction).await?;
        match job.attempt() {
            1 => return Err("rolled back".into()),
            2 => return Ok(()),
            _ => assert!(job.last_error().unwrap().contains("without committing")),
        }
        Ok(transaction.commit().await?)
    }
    let jobs = server().connect(LONG).name_space("handler").claims().await.unwrap();
    jobs.push("a", "").await.unwrap();
    let runner = jobs.runner("ann", LONG).backoff(Duration::ZERO..=Duration::ZERO).until_empty();
    let summary = runner.spawn_tasks(tokio::spawn, handle).unwrap().await.unwrap();
    let metrics = jobs.metrics().await.unwrap();
    assert_eq!((summary.finished, summary.failed, metrics.finished, metrics.retries), (1, 2, 1, 2));
}

#[cfg(feature = "sqlx")]
#[tokio::test]
async fn sqlx_transactions_push_guard_and_finish() -> Handled {
    use leasehold_postgres::claims::{PushError, Stats};
    use leasehold_postgres::{GuardError, guard_sqlx};

    let jobs = server().connect(LONG).name_space("sqlx").claims().await?.json::<u32>();
    let (pool, options) = (sqlx::PgPool::connect(&server().url()).await?, PushOptions::new());
    let mut transaction = pool.begin().await?;
    jobs.push_in_sqlx(&mut transaction, "a", 1, options).await?;
    transaction.rollback().await?;
    let mut transaction = pool.begin().await?;
    jobs.push_in_sqlx(&mut transaction, "a", 2, options).await?;
    let again = jobs.push_in_sqlx(&mut transaction, "a", 3, options).await;
    assert!(matches!(again, Err(PushError::Exists)), "{again:?}");
    jobs.push_in_sqlx(&mut transaction, "b", 4, options.priority(1)).await?;
    transaction.commit().await?;

    let job = jobs.worker("ann", LONG).next().await?;
    assert_eq!(*job.item(), 4);
    let mut transaction = pool.begin().await?;
    guard_sqlx(&mut transaction, &job).await?;
    job.finish_in_sqlx(&mut transaction).await?;
    transaction.commit().await?;
    let late = guard_sqlx(&mut pool.begin().await?, &job).await;
    assert!(matches!(late, Err(GuardError::Over { .. })), "{late:?}");

    let queue = jobs.clone();
    let running = jobs.runner("bob", LONG).until_empty().spawn_tasks(tokio::spawn, move |job| {
        let (pool, queue) = (pool.clone(), queue.clone());
        async move {
            let mut transaction = pool.begin().await?;
            job.guard_sqlx(&mut transaction).await?;
            job.finish_in_sqlx(&mut transaction).await?;
            transaction.commit().await?;
            assert_eq!((*job.item(), queue.stats().await?), (2, Stats::default()));
            Handled::Ok(())
        }
    });
    let summary = running?.await?;
    assert_eq!((summary.finished, summary.failed), (1, 0));
    Ok(())
}
