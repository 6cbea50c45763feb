//! Drives the service over loopback. Each check plays the bank and the mail server, so it decides how long a handler takes.
//!
//! A check shortens only the time that it wants to see pass. It waits for events, so a slow machine cannot fail it.

use crate::client::{Client, Sent};
use crate::harness::{LONG, run_checks};
use crate::provider::{Calls, Provider, ProviderError};
use crate::server::{Service, shut_down, start};
use crate::{App, Config};
use axum::BoxError;
use leasehold::claims::Unfinished;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

type Checked = Result<(), BoxError>;

const SHORT: Duration = Duration::from_millis(200);

/// Nothing expires, times out or fills up.
const PATIENT: Config = Config {
    payment_term: LONG,
    payment_timeout: LONG,
    queue_timeout: LONG,
    request_term: LONG,
    login_ttl: LONG,
    login_lifetime: LONG,
    job_term: LONG,
    grace: LONG,
    max_responses: 100,
    max_receipts: 100,
    max_attempts: 100,
};

pub(crate) async fn all() -> Checked {
    run_checks!(
        duplicates_share_one_payment().await,
        a_failed_payment_is_not_stored().await,
        an_empty_or_long_key_is_rejected().await,
        a_key_is_rejected_for_another_order().await,
        a_full_store_rejects_new_payments().await,
        a_slow_handler_and_its_successor_give_one_response().await,
        a_hung_handler_gets_its_successors_response().await,
        a_lone_hung_handler_times_out().await,
        a_disconnect_frees_the_key_and_the_permit().await,
        a_tenant_is_limited_across_routes_and_streams().await,
        a_hung_handler_loses_its_permit().await,
        a_silent_stream_loses_its_connection().await,
        a_limited_response_keeps_its_length().await,
        a_login_expires().await,
        a_receipt_is_retried_until_it_is_rejected().await,
        a_receipt_is_buried_after_its_last_attempt().await,
        a_hung_job_is_cancelled_and_retried().await,
        shutdown_finishes_requests_and_then_their_jobs().await,
        shutdown_gives_up_on_hung_requests_and_jobs().await,
        shutdown_ends_a_silent_stream().await,
    );
    Ok(())
}

/// A running service, a client that has logged in, and the calls that the service makes.
struct Scene {
    service: Service,
    client: Client,
    bank: Calls,
    mail: Calls,
}

impl Scene {
    async fn new(config: Config) -> Result<Self, BoxError> {
        let (bank, bank_calls) = Provider::scripted();
        let (mail, mail_calls) = Provider::scripted();
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let service = start(Arc::new(App::new(config, bank, mail)), listener)?;
        let client = Client::log_in(address, "7").await;
        Ok(Self { service, client, bank: bank_calls, mail: mail_calls })
    }

    /// Makes a payment that succeeds, and so queues a receipt.
    async fn pay(&mut self, key: &str) {
        let request = self.client.pay(key).await;
        self.bank.next().await.succeed("paid");
        assert_eq!(request.response().await, ok("paid"));
    }

    /// Requests a payment that must not reach the bank, and returns the status of the response.
    async fn status_without_charge(&mut self, key: &str, order: &str) -> u16 {
        let request = self.client.send("POST /pay", key, order).await;
        tokio::select! {
            (status, _) = request.response() => status,
            _ = self.bank.next() => panic!("the bank was called, for a key of {} bytes", key.len()),
        }
    }

    /// Shuts down while it accepts every receipt, and returns their texts.
    async fn finish(mut self) -> Result<Vec<String>, BoxError> {
        let mut shutdown = tokio::spawn(shut_down(self.service));
        let mut receipts = Vec::new();
        loop {
            tokio::select! {
                unsent = &mut shutdown => break assert!(unsent??.is_empty()),
                Some(call) = self.mail.try_next() => {
                    receipts.push(call.text.clone());
                    call.succeed("sent");
                }
            }
        }
        assert!(self.bank.is_empty(), "the bank got a call too many");
        Ok(receipts)
    }
}

fn ok(body: &str) -> (u16, String) {
    (200, body.to_owned())
}

/// Returns the key of each receipt's payment, and how often the receipt has failed.
fn payments_and_attempts(unsent: &[Unfinished<String, String>]) -> Vec<(&str, u32)> {
    let mut receipts = Vec::new();
    for job in unsent {
        let (payment, _uuid) = job.key.rsplit_once('/').expect("a receipt's key has a suffix");
        receipts.push((payment, job.attempts));
    }
    receipts
}

async fn duplicates_share_one_payment() -> Checked {
    let mut scene = Scene::new(PATIENT).await?;
    let mut duplicates = JoinSet::new();
    for _ in 0..8 {
        duplicates.spawn(scene.client.pay("a").await.response());
    }
    scene.bank.next().await.succeed("first");
    assert_eq!(duplicates.join_all().await, vec![ok("first"); 8]);
    assert_eq!(scene.client.pay("a").await.response().await, ok("first"));

    // The same key of another tenant is another payment.
    let other = Client::log_in(scene.client.server, "8").await.pay("a").await;
    scene.bank.next().await.succeed("other");
    assert_eq!(other.response().await, ok("other"));
    assert_eq!(scene.finish().await?.len(), 2);
    Ok(())
}

async fn a_failed_payment_is_not_stored() -> Checked {
    let mut scene = Scene::new(PATIENT).await?;
    let request = scene.client.pay("a").await;
    scene.bank.next().await.fail(ProviderError::Unavailable);
    assert_eq!(request.response().await.0, 502);
    scene.pay("a").await;
    assert_eq!(scene.finish().await?, ["paid"]);
    Ok(())
}

async fn an_empty_or_long_key_is_rejected() -> Checked {
    let mut scene = Scene::new(PATIENT).await?;
    for key in [String::new(), " ".to_owned(), "k".repeat(256), "k".repeat(100_000)] {
        assert_eq!(scene.status_without_charge(&key, "two books").await, 400);
    }
    assert!(scene.service.app.responses.is_empty());
    scene.pay(&"k".repeat(255)).await;
    assert_eq!(scene.finish().await?, ["paid"]);
    Ok(())
}

async fn a_key_is_rejected_for_another_order() -> Checked {
    let mut scene = Scene::new(PATIENT).await?;
    scene.pay("a").await;
    assert_eq!(scene.status_without_charge("a", "a piano").await, 422);
    assert_eq!(scene.status_without_charge("a", "two books").await, 200);
    assert_eq!(scene.finish().await?, ["paid"]);
    Ok(())
}

async fn a_full_store_rejects_new_payments() -> Checked {
    let mut scene = Scene::new(Config { max_responses: 1, ..PATIENT }).await?;
    scene.pay("a").await;
    assert_eq!(scene.status_without_charge("b", "two books").await, 503);
    assert_eq!(scene.finish().await?, ["paid"]);
    Ok(())
}

async fn a_slow_handler_and_its_successor_give_one_response() -> Checked {
    let mut scene = Scene::new(Config { payment_term: SHORT, ..PATIENT }).await?;
    let slow = scene.client.pay("a").await;
    let slow_call = scene.bank.next().await;
    let duplicate = scene.client.pay("a").await;
    let successors_call = scene.bank.next().await;

    slow_call.succeed("first");
    assert_eq!(slow.response().await, ok("first"));
    successors_call.succeed("second");
    assert_eq!(duplicate.response().await, ok("first"));
    assert_eq!(scene.finish().await?, ["first"]);
    Ok(())
}

async fn a_hung_handler_gets_its_successors_response() -> Checked {
    let mut scene = Scene::new(Config { payment_term: SHORT, ..PATIENT }).await?;
    let mut hung = tokio::spawn(scene.client.pay("a").await.response());
    let hung_call = scene.bank.next().await;
    scene.pay("a").await;

    // On a slow machine the successor outlasts its term too, and does not share its result. A later duplicate does.
    let response = loop {
        match timeout(SHORT, &mut hung).await {
            Ok(response) => break response?,
            Err(_) => assert_eq!(scene.client.pay("a").await.response().await, ok("paid")),
        }
    };
    assert_eq!(response, ok("paid"));
    hung_call.cancelled().await;
    assert_eq!(scene.finish().await?, ["paid"]);
    Ok(())
}

async fn a_lone_hung_handler_times_out() -> Checked {
    let config = Config { payment_term: SHORT, payment_timeout: SHORT * 3, ..PATIENT };
    let scene = Scene::new(config).await?;
    assert_eq!(scene.client.pay("a").await.response().await.0, 504);
    Ok(())
}

async fn a_disconnect_frees_the_key_and_the_permit() -> Checked {
    let mut scene = Scene::new(PATIENT).await?;
    // More often than the tenant has permits.
    for _ in 0..5 {
        let request = scene.client.pay("a").await;
        let call = scene.bank.next().await;
        drop(request);
        call.cancelled().await;
    }
    scene.pay("a").await;
    assert_eq!(scene.finish().await?, ["paid"]);
    Ok(())
}

/// Takes a permit with a response that streams until the request gets its second byte.
async fn start_stream(client: &Client) -> Sent {
    let mut stream = client.send_head("POST /echo", "", 2).await;
    stream.write("a").await;
    stream.response_started().await;
    stream
}

/// Three reports on concurrency limits: tokio-rs/axum#2582 (the limit applied per route), tower-rs/tower-http#447 (it
/// ended before a streamed body did) and tower-rs/tower#793 (excess requests waited without bound).
async fn a_tenant_is_limited_across_routes_and_streams() -> Checked {
    let mut scene = Scene::new(PATIENT).await?;
    scene.pay("a").await;
    let mut streams = Vec::new();
    for _ in 0..4 {
        streams.push(start_stream(&scene.client).await);
    }
    let mut burst = JoinSet::new();
    for target in ["POST /pay", "POST /echo"].into_iter().cycle().take(30) {
        burst.spawn(scene.client.send(target, "a", "two books").await.response());
    }

    // Sixteen wait, none runs, and another tenant is not delayed.
    for _ in 16..30 {
        assert_eq!(burst.join_next().await.ok_or("too few responses")??.0, 429);
    }
    let other = Client::log_in(scene.client.server, "8").await;
    assert_eq!(other.send("POST /echo", "", "other").await.response().await, ok("other"));
    assert!(burst.try_join_next().is_none());

    for mut stream in streams {
        stream.write("b").await;
        assert_eq!(stream.response().await, ok("ab"));
    }
    assert!(burst.join_all().await.iter().all(|(status, _)| *status == 200));
    assert_eq!(scene.finish().await?, ["paid"]);
    Ok(())
}

async fn a_hung_handler_loses_its_permit() -> Checked {
    let scene = Scene::new(Config { request_term: SHORT, ..PATIENT }).await?;
    // The fifth request needs the permit of a hung one.
    let mut requests = JoinSet::new();
    for key in ["a", "b", "c", "d", "e"] {
        requests.spawn(scene.client.pay(key).await.response());
    }
    assert_eq!(requests.join_all().await, vec![(504, String::new()); 5]);
    Ok(())
}

async fn a_silent_stream_loses_its_connection() -> Checked {
    let scene = Scene::new(Config { request_term: SHORT, ..PATIENT }).await?;
    // The request's body never arrives, so the echo has nothing to send.
    scene.client.send_head("POST /echo", "", 1).await.closed().await;
    Ok(())
}

async fn a_limited_response_keeps_its_length() -> Checked {
    let mut scene = Scene::new(PATIENT).await?;
    scene.pay("a").await;
    for target in ["POST /pay", "POST /echo"] {
        let (head, body) = scene.client.send(target, "a", "two books").await.head_and_body().await;
        let length = format!("content-length: {}", body.len());
        assert!(head.lines().any(|line| line == length), "{target} has no length:\n{head}");
    }
    assert_eq!(scene.finish().await?, ["paid"]);
    Ok(())
}

async fn a_login_expires() -> Checked {
    let scene = Scene::new(Config { login_ttl: SHORT, ..PATIENT }).await?;
    while !scene.service.app.logins.is_empty() {
        sleep(SHORT).await;
    }
    assert_eq!(scene.client.send("POST /echo", "", "").await.response().await.0, 401);
    Ok(())
}

async fn a_receipt_is_retried_until_it_is_rejected() -> Checked {
    let mut scene = Scene::new(PATIENT).await?;
    scene.pay("a").await;
    scene.mail.next().await.fail(ProviderError::Unavailable);
    drop(scene.mail.next().await); // The handler panics.
    let third = scene.mail.next().await;

    let (_, metrics) = scene.client.send("GET /metrics", "", "").await.response().await;
    assert!(metrics.contains("leasehold_queue_retries_total{queue=\"receipts\"} 2"), "{metrics}");
    third.fail(ProviderError::Rejected);
    let unsent = shut_down(scene.service).await?;
    assert_eq!(payments_and_attempts(&unsent), [("7/a", 3)]);
    Ok(())
}

async fn a_receipt_is_buried_after_its_last_attempt() -> Checked {
    let mut scene = Scene::new(Config { max_attempts: 1, ..PATIENT }).await?;
    scene.pay("a").await;
    scene.mail.next().await.fail(ProviderError::Unavailable);
    let unsent = shut_down(scene.service).await?;
    assert_eq!(payments_and_attempts(&unsent), [("7/a", 1)]);
    Ok(())
}

async fn a_hung_job_is_cancelled_and_retried() -> Checked {
    let mut scene = Scene::new(Config { job_term: SHORT * 5, ..PATIENT }).await?;
    scene.pay("a").await;
    scene.mail.next().await.cancelled().await;
    // A slow machine can make a later attempt hang too.
    assert!(!scene.finish().await?.is_empty());
    Ok(())
}

async fn shutdown_finishes_requests_and_then_their_jobs() -> Checked {
    let mut scene = Scene::new(PATIENT).await?;
    let request = scene.client.pay("a").await;
    let call = scene.bank.next().await;
    let rest = async {
        call.succeed("paid");
        assert_eq!(request.response().await, ok("paid"));
        scene.mail.next().await.fail(ProviderError::Unavailable);
        scene.mail.next().await.succeed("sent");
    };
    // The shutdown is polled first, so it begins while the request is at the bank.
    let (unsent, ()) = tokio::join!(shut_down(scene.service), rest);
    assert!(unsent?.is_empty());
    Ok(())
}

async fn shutdown_gives_up_on_hung_requests_and_jobs() -> Checked {
    let mut scene = Scene::new(Config { grace: SHORT, ..PATIENT }).await?;
    scene.pay("a").await;
    let hung_job = scene.mail.next().await;
    let request = scene.client.pay("b").await;
    let hung_payment = scene.bank.next().await;

    let unsent = shut_down(scene.service).await?;
    assert_eq!(payments_and_attempts(&unsent), [("7/a", 0)]);
    assert_eq!(request.response().await.0, 504);
    hung_payment.cancelled().await;
    hung_job.cancelled().await;
    Ok(())
}

async fn shutdown_ends_a_silent_stream() -> Checked {
    let scene = Scene::new(Config { grace: SHORT, ..PATIENT }).await?;
    let stream = start_stream(&scene.client).await;
    shut_down(scene.service).await?;
    stream.closed().await;
    Ok(())
}
