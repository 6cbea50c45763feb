//! Large, undecodable and unstorable text, and the limits.

use std::collections::BTreeMap;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use leasehold::grantor::Timing;
use leasehold_postgres::claims::{Claims, MAX_ITEM, NextError, PushError, PushOptions};
use leasehold_postgres::connect;
use leasehold_postgres::tokio_postgres::Client;
use serde::{Deserialize, Serialize};

use crate::logged;
use crate::proxy::Proxy;
use crate::support::{AMPLE, DEADLINE, LONG, client, server, to, until};

async fn in_encoding(encoding: &str) -> (Claims, Client) {
    let name = format!("queue_{}", encoding.to_lowercase());
    let url = server().database(&name, &format!("ENCODING '{encoding}'")).await;
    let jobs = connect(&url).migrate().timing(Timing::new(LONG).unwrap()).claims();
    (jobs.await.unwrap(), client(&url).await)
}

#[tokio::test]
async fn values_at_the_limits_are_kept_and_larger_ones_rejected() {
    let random = |length| (0..length).map(|_| fastrand::alphanumeric()).collect::<String>();
    let (name, key, item) = (random(600), random(2_000), "x".repeat(MAX_ITEM));
    let jobs = server().connect(LONG).name_space(&name).claims().await.unwrap();
    let after = |days: u64| PushOptions::new().delay(Duration::from_secs(days * 86_400));
    for (pushed, reason) in [
        (jobs.push(random(2_001), ""), "key has 2001 bytes"),
        (jobs.push("a", item.clone() + "x"), "item has 16777217 bytes"),
        (jobs.push("a", "\0"), "NUL"),
        (jobs.push_with("a", "", after(366_001)), "1000 years"),
        (jobs.json().push("a", BTreeMap::from([((1, 2), 3)])), "cannot be serialized"),
    ] {
        let pushed = pushed.await;
        assert!(
            matches!(&pushed, Err(PushError::Invalid(text)) if text.contains(reason)),
            "{pushed:?}"
        );
    }
    let client = server().client().await;
    for call in [
        "push(repeat('x', 601), '', '')",
        "push('limits', repeat('x', 2001), '')",
        "rerun('limits', '', repeat(repeat('x', 4096), 4096) || 'x')",
        "push('limits', '', '', '366001 days')",
    ] {
        let error = client.batch_execute(&format!("SELECT leasehold.{call}")).await.unwrap_err();
        assert_eq!(error.code().unwrap().code(), "54000", "{call}");
    }
    let unnamed = jobs.worker(random(8_001), LONG).next().timeout(Duration::ZERO).await;
    assert!(matches!(unnamed, Err(NextError::Failed(text)) if text.contains("8001 bytes")));

    jobs.push(&key, &item).await.unwrap();
    jobs.push("small", "").await.unwrap();
    let me = jobs.worker(random(8_000), LONG);
    let [job] = me.next_batch(2).await.unwrap().try_into().unwrap();
    assert!(job.key() == key && *job.item() == item);
    job.bury("€".repeat(30_000)).await.unwrap();
    let error = jobs.buried().await.unwrap().remove(0).last_error.unwrap();
    assert!(error == "€".repeat(21_845));

    me.next().await.unwrap().retry_in(Duration::from_secs(730 * 86_400), "later").await.unwrap();
    jobs.push_with("latest", "", after(366_000)).await.unwrap();
    let days = "SELECT array_agg((date_part('epoch', due - now()) / 86400)::int ORDER BY due)
        FROM leasehold.item WHERE space = $1 AND due < 'infinity'";
    assert_eq!(
        client.query_one(days, &[&name]).await.unwrap().get::<_, Vec<i32>>(0),
        [730, 366_000]
    );
}

#[tokio::test]
async fn an_oversized_item_on_a_stalled_link_holds_up_neither_renewals_nor_other_items() {
    let (proxy, client) = (Proxy::to(server().port()), server().client().await);
    let name = "stalled";
    let jobs = to(proxy.port, AMPLE).name_space(name).claims().await.unwrap();
    jobs.push("small", "").await.unwrap();
    let insert = "INSERT INTO leasehold.item (key, space, item, priority, due, max_attempts)
            VALUES ('big', $1, repeat(repeat('x', 1000), 17000), 1, now(), 1)";
    client.execute(insert, &[&name]).await.unwrap();
    proxy.stall_after(1_000_000);
    let me = jobs.worker("ann", LONG);
    let mut big = me.next().timeout(DEADLINE);
    assert!((&mut big).now_or_never().is_none());
    let small = me.next().timeout(DEADLINE).await.unwrap();
    let rows = format!("FROM leasehold.item WHERE space = '{name}'");
    let due: String =
        client.query_one(&format!("SELECT max(due)::text {rows}"), &[]).await.unwrap().get(0);
    until(&client, &format!("SELECT {rows} HAVING min(due) > '{due}'")).await;
    small.finish().await.unwrap();
    proxy.stall_after(usize::MAX);
    let big = big.await.unwrap();
    assert_eq!((big.item().len(), big.attempt()), (17_000_000, 1));
}

#[tokio::test]
async fn batches_and_listings_that_need_several_transfers_are_whole() {
    let jobs = server().connect(LONG).name_space("parts").claims().await.unwrap();
    let fill = "SELECT leasehold.push('parts', n::text, repeat(n::text, 20000)) FROM generate_series(100, 199) n";
    server().client().await.batch_execute(fill).await.unwrap();
    for job in jobs.worker("ann", LONG).next_batch(100).await.unwrap() {
        assert!(*job.item() == job.key().repeat(20_000));
        // Not awaited: the listing has to come after it all the same.
        job.bury("no use");
    }
    let buried = jobs.buried().await.unwrap();
    assert!(
        buried
            .into_iter()
            .map(|dead| dead.item)
            .eq((100..200).map(|n| n.to_string().repeat(20_000)))
    );
    assert_eq!(jobs.buried_page(None, 90).await.unwrap().len(), 90);
}

#[tokio::test]
async fn an_item_that_does_not_decode_is_buried_with_the_reason() {
    let texts = server().connect(LONG).name_space("typed").claims().await.unwrap();
    let pairs = texts.json::<(String, u8)>().defer_undecodable(Duration::ZERO);
    texts.push("bad", r#"["ann", 300]"#).await.unwrap();
    pairs.push("good", ("a\0b".into(), 7)).await.unwrap();
    let job = pairs.worker("ann", LONG).next().timeout(Duration::ZERO).await.unwrap();
    assert_eq!(*job.item(), ("a\0b".into(), 7));
    let [dead] = pairs.buried().await.unwrap().try_into().unwrap();
    assert_eq!(dead.item, r#"["ann", 300]"#);
    assert!(dead.last_error.unwrap().ends_with("invalid value at line 1 column 11"));
    assert!(logged::lines().iter().any(|line| line.contains(r#""typed" buries job "bad""#)));
}

#[tokio::test]
async fn a_runner_reports_an_item_that_does_not_decode_once_its_patience_has_ended() {
    let texts = server().connect(LONG).name_space("undecodable").claims().await.unwrap();
    for patience in [Duration::ZERO, Duration::from_millis(300)] {
        texts.push("bad", "300").await.unwrap();
        let (began, (report, reports)) = (Instant::now(), mpsc::channel());
        let runner = texts.json::<u8>().defer_undecodable(patience).runner("ann", LONG);
        let runner = runner.on_failure(move |failure| _ = report.send(failure.to_string()));
        let running = runner.until_empty().spawn_threads(|_| Ok::<(), String>(()));
        assert_eq!(running.unwrap().await.unwrap().failed, 1);
        let [report] = reports.try_iter().collect::<Vec<_>>().try_into().unwrap();
        assert!(report.starts_with(r#"attempt 1 at job "bad" failed: the item cannot be decoded"#));
        assert!(began.elapsed() >= patience && texts.stats().await.unwrap().buried == 1);
        texts.remove("bad").await.unwrap();
    }
}

#[tokio::test]
async fn old_workers_leave_a_new_variant_to_new_ones() {
    #[derive(Deserialize)]
    enum Old {
        Mail,
    }
    #[derive(Serialize, Deserialize)]
    enum New {
        Mail,
        Fax,
    }
    let queue = async || server().connect(AMPLE).name_space("variants").claims().await.unwrap();
    let (old, new) = (queue().await.json::<Old>(), queue().await.json::<New>());
    for key in 0..=40 {
        let item = if key < 40 { New::Fax } else { New::Mail };
        new.push_with(key.to_string(), item, PushOptions::new().max_attempts(1)).await.unwrap();
    }
    let (finished, mut finishes) = tokio::sync::mpsc::unbounded_channel();
    let old = old.runner("old", LONG).concurrency(8).until_empty();
    let old = old.spawn_threads(move |_| finished.send(())).unwrap();
    finishes.recv().await.unwrap();
    let new = new.runner("new", LONG).until_empty().spawn_threads(|_| Ok::<(), String>(()));
    let (new, old) = (new.unwrap().await.unwrap(), old.await.unwrap());
    assert_eq!((new.finished, old.finished, old.failed), (40, 1, 0));
}

#[tokio::test]
async fn an_item_arrives_unchanged_or_is_rejected() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    enum Item {
        Floats(Vec<f64>, Vec<f32>),
        Optional { ratio: Option<f64>, patch: Option<Option<u8>> },
        Nested(Box<Item>),
    }
    let jobs = server().connect(LONG).name_space("exact").claims().await.unwrap().json::<Item>();
    let mut random = fastrand::Rng::with_seed(1);
    let doubles = (0..1_000).map(|_| f64::from_bits(random.u64(..))).filter(|it| it.is_finite());
    let doubles = doubles.chain([90.285_714_285_714_29, f64::MAX, 5e-324]).collect();
    let singles = (0..1_000).map(|_| f32::from_bits(random.u32(..))).filter(|it| it.is_finite());
    let none = Item::Optional { ratio: None, patch: None };
    for item in [Item::Floats(doubles, singles.collect()), none.clone()] {
        jobs.push("a", item.clone()).await.unwrap();
        let job = jobs.worker("ann", LONG).next().await.unwrap();
        assert!(*job.item() == item);
        job.finish().await.unwrap();
    }
    let mut client = server().client().await;
    let transaction = client.transaction().await.unwrap();
    for (item, reason) in [
        (Item::Floats(vec![f64::NAN], vec![]), "NaN"),
        (Item::Floats(vec![], vec![f32::INFINITY]), "NaN"),
        (Item::Optional { ratio: Some(f64::NAN), patch: None }, "would change"),
        (Item::Optional { ratio: None, patch: Some(None) }, "would change"),
        ((0..200).fold(none, |item, _| Item::Nested(item.into())), "recursion limit"),
    ] {
        let in_transaction = jobs.push_in(&transaction, "a", item.clone(), PushOptions::new());
        for pushed in [in_transaction.await, jobs.push("b", item).await] {
            let is_rejected = matches!(&pushed, Err(PushError::Invalid(it)) if it.contains(reason));
            assert!(is_rejected, "{pushed:?}");
        }
    }
}

#[tokio::test]
async fn bytes_that_are_not_utf8_fail_only_their_own_item() {
    let (jobs, client) = in_encoding("SQL_ASCII").await;
    let bad = "SELECT leasehold.push('', 'a', 'caf' || chr(233)), leasehold.push('', 'b' || chr(233), 'tea')";
    client.batch_execute(bad).await.unwrap();
    jobs.push("good", "café").await.unwrap();
    assert_eq!(&*jobs.worker("ann", LONG).next().await.unwrap().item(), "café");
    let mut removed = Vec::new();
    for dead in jobs.buried().await.unwrap() {
        assert!(dead.last_error.unwrap().contains("UTF-8"));
        removed.extend(jobs.remove(dead.key).await.unwrap());
    }
    assert_eq!(removed, [r"caf\351", "tea"]);
}

#[tokio::test]
async fn characters_that_the_database_lacks_are_escaped_in_errors_and_rejected_in_items() {
    let (jobs, _) = in_encoding("LATIN1").await;
    assert!(matches!(jobs.push("a", "5 €").await, Err(PushError::Database(_))));
    assert!(!jobs.unbury("€").await.unwrap());
    jobs.push("a", "café").await.unwrap();
    jobs.worker("Дима", LONG).next().await.unwrap().bury("café: 5 €!").await.unwrap();
    let [dead] = jobs.buried().await.unwrap().try_into().unwrap();
    assert_eq!((&*dead.item, dead.last_error.as_deref()), ("café", Some(r"café: 5 \xe2\x82\xac!")));
}
