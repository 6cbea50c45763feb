//! Where credentials come from, slow logins, and why a login fails.

use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use leasehold::grantor::Timing;
use leasehold_postgres::{ConnectError, connect};

use crate::pooler::Pooler;
use crate::proxy::Proxy;
use crate::support::{DEADLINE, LONG, PASSWORD, eventually, free_port, server, url, write};

#[cfg(unix)]
#[test]
fn the_environment_and_the_users_files_are_used() {
    // Each case runs this test again in a child process with its own environment.
    if let Ok(text) = env::var("CONNECT_TO") {
        return println!("{:?}", connect(&text).migrate().wait().map(drop));
    }
    let (port, home) = (server().port(), server().folder().join("home"));
    fs::create_dir(&home).unwrap();
    let passwords = format!("*:*:other:*:wrong\n127.0.0.1:{port}:postgres:postgres:{PASSWORD}\n");
    let services =
        format!("[other]\nuser=other\n[app]\n# Ours.\npassword={PASSWORD}\n[last]\ndbname=other\n");
    for (name, text, mode) in [
        (".pgpass", &passwords, 0o600),
        ("stale", &"*:*:*:*:wrong".into(), 0o600),
        (
            "broken",
            &"# Ours.\r\n[a]\r\n\r\nport 1\r\n[b]\nuser=b\nprot=1\n[c]\nuser = c\nport=1".into(),
            0o644,
        ),
        ("public", &passwords, 0o644),
        (".pg_service.conf", &services, 0o644),
    ] {
        fs::write(home.join(name), text).unwrap();
        fs::set_permissions(home.join(name), std::os::unix::fs::PermissionsExt::from_mode(mode))
            .unwrap();
    }
    let cases: [(&[(&str, &str)], &str); 14] = [
        (&[], "reason: \"password missing\""),
        (&[("PGPASSWORD", PASSWORD)], "Ok(())"),
        (&[("PGPASSWORD", PASSWORD), ("PGSSLMODE", "require")], "Err(NoTls"),
        (&[("HOME", ".")], "Ok(())"),
        (&[("HOME", "."), ("PGPASSWORD", "wrong")], "password authentication failed"),
        (&[("HOME", "."), ("PGPASSWORD", "wrong"), ("PGSERVICE", "app")], "Ok(())"),
        (&[("PGPASSFILE", ".pgpass")], "Ok(())"),
        (&[("PGPASSFILE", "stale")], "(28P01); the password is from the file stale"),
        (&[("PGPASSFILE", "stale"), ("PGPASSWORD", "wrong")], "(28P01)\" }"),
        (&[("PGSERVICEFILE", "broken"), ("PGSERVICE", "a")], "service file (broken, line 4)"),
        (&[("PGSERVICEFILE", "broken"), ("PGSERVICE", "b")], "not supported (broken, line 7)"),
        (&[("PGSERVICEFILE", "broken"), ("PGSERVICE", "c")], "service file (broken, line 9)"),
        (&[("PGSERVICEFILE", "broken"), ("PGSERVICE", "d")], "in any service file (broken"),
        (&[("PGPASSFILE", "public")], "Err(Refused"),
    ];
    for (variables, expected) in cases {
        let mut child = Command::new(env::current_exe().unwrap());
        child.args(["the_environment_and_the_users_files_are_used", "--nocapture"]);
        child.current_dir(&home).env_clear().envs(variables.iter().copied());
        child.env("CONNECT_TO", format!("postgres://postgres@127.0.0.1:{port}?connect_timeout=90"));
        let output = String::from_utf8(child.output().unwrap().stdout).unwrap();
        assert!(output.contains(expected), "{variables:?}: {output}");
    }
}

/// One attempt lasts 0.8 s.
fn timing() -> Timing {
    Timing::new(Duration::from_secs(4)).unwrap()
}

#[tokio::test]
async fn a_login_that_outlasts_an_attempt_reconnects() {
    server().connect(LONG).await.unwrap();
    let proxy = Proxy::to(server().port());
    let slow = format!("{}&connect_timeout=90&options=-c%20post_auth_delay%3D1", url(proxy.port));
    let leases = connect(&slow).timing(timing()).await.unwrap();
    proxy.cut();
    let _lease = leases.holder("ann", LONG).acquire("slow login").timeout(DEADLINE).await.unwrap();
}

#[tokio::test]
async fn a_lost_login_is_replaced_long_before_its_timeout() {
    let proxy = Proxy::to(server().port());
    let patient = format!("{}&connect_timeout=1000", url(proxy.port));
    let leases = connect(&patient).migrate().timing(timing()).await.unwrap();
    proxy.silence(true);
    proxy.cut();
    eventually("a second login", async || proxy.accepted() >= 2).await;
    proxy.silence(false);
    let _lease = leases.holder("ann", LONG).acquire("lost login").timeout(DEADLINE).await.unwrap();
}

#[test]
fn a_poolers_rejection_is_not_an_outage() {
    write(&server().folder().join("users"), &format!("\"postgres\" \"{PASSWORD}\"\n"));
    let pooler = Pooler::with_auth(server(), "auth_type = md5\nauth_file = users");
    connect(&url(pooler.port)).migrate().wait().unwrap();
    for (right, wrong) in [("s3cret", "wrong"), ("/postgres?", "/missing?")] {
        let error = connect(&url(pooler.port).replace(right, wrong)).wait().unwrap_err();
        assert!(matches!(error, ConnectError::Refused { .. }), "{error}");
    }
}

#[test]
fn a_host_that_is_down_does_not_hide_the_real_cause() {
    let error = |url: &str| connect(url).wait().unwrap_err();
    let and_down =
        |url: &str| url.replace("/postgres?", &format!(",127.0.0.1:{}/postgres?", free_port()));
    let read_only = format!("{}&options=-c%20default_transaction_read_only%3Don", server().url());
    assert!(matches!(error(&read_only), ConnectError::ReadOnly { .. }));
    let both = error(&and_down(&read_only)).to_string();
    assert!(both.contains("is read-only") && both.contains("refused"), "{both}");
    let wrong = error(&and_down(&server().url().replace("s3cret", "wrong")));
    assert!(matches!(wrong, ConnectError::Refused { .. }), "{wrong}");
}
