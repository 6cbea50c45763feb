use super::app_on_tokio;
use crate::Config;
use crate::provider::{Provider, ProviderError};
use crate::receipts::{queue_receipt, start_mailer};
use tokio::time::Instant;

#[tokio::test(start_paused = true)]
async fn a_receipt_is_retried_after_a_hang_and_after_an_error() {
    let (mail, mut calls) = Provider::scripted();
    let app = app_on_tokio(Config::default(), Provider::printing("bank"), mail);
    let mailer = start_mailer(&app).unwrap();
    let start = Instant::now();
    queue_receipt(&app, "7/a", "paid");
    app.receipts.close();

    calls.next().await.cancelled().await;
    calls.next().await.fail(ProviderError::Unavailable);
    calls.next().await.succeed("sent");
    let summary = mailer.await.unwrap();
    assert_eq!((summary.finished, summary.failed), (1, 2));
    assert!((30..40).contains(&start.elapsed().as_secs())); // The term is 30 s.
}
