use super::app_on_tokio;
use crate::logins::tenant_of;
use crate::provider::Provider;
use crate::{Config, Tenant};
use tokio::time::sleep;

#[tokio::test(start_paused = true)]
async fn a_login_expires_only_when_it_is_idle() {
    let app =
        app_on_tokio(Config::default(), Provider::printing("bank"), Provider::printing("mail"));
    let ttl = app.config.login_ttl;
    app.logins.try_insert("id", Tenant(7), ttl).unwrap();
    for _ in 0..3 {
        sleep(ttl * 3 / 4).await;
        assert!(tenant_of(&app, "id").is_some());
    }
    sleep(ttl * 5 / 4).await;
    assert!(tenant_of(&app, "id").is_none());
}
