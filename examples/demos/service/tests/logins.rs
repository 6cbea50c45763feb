//! A login ends when it is idle, or when it is old.

use super::app_on_tokio;
use crate::logins::{log_in, tenant_of};
use crate::provider::Provider;
use crate::{App, Config, DAY};
use axum::extract::State;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Returns an app, and the id of a login.
async fn logged_in(config: Config) -> (Arc<App>, String) {
    let app =
        Arc::new(app_on_tokio(config, Provider::printing("bank"), Provider::printing("mail")));
    let id = log_in(State(app.clone()), "7".to_owned()).await.unwrap();
    (app, id)
}

#[tokio::test(start_paused = true)]
async fn a_login_expires_when_it_is_idle() {
    let (app, id) = logged_in(Config::default()).await;
    let ttl = app.config.login_ttl;
    for _ in 0..3 {
        sleep(ttl * 3 / 4).await;
        assert!(tenant_of(&app, &id).is_some());
    }
    sleep(ttl * 5 / 4).await;
    assert!(tenant_of(&app, &id).is_none());
}

#[tokio::test(start_paused = true)]
async fn a_login_in_steady_use_ends_with_its_lifetime() {
    let (app, id) = logged_in(Config::default()).await;
    let start = Instant::now();
    let pause = Duration::from_secs(7 * 60);
    while tenant_of(&app, &id).is_some() {
        assert!(start.elapsed() < DAY * 90, "the login is valid after 90 days");
        sleep(pause).await;
    }
    let lifetime = app.config.login_lifetime;
    assert!((lifetime..lifetime + pause).contains(&start.elapsed()));
    assert!(app.logins.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_lifetime_may_be_shorter_than_the_ttl() {
    let login_lifetime = Duration::from_secs(60);
    let (app, id) = logged_in(Config { login_lifetime, ..Config::default() }).await;
    sleep(login_lifetime * 2).await;
    assert!(app.logins.is_empty());
    assert!(tenant_of(&app, &id).is_none());
}
