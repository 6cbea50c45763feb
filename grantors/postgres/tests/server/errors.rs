//! Errors say what to do, and no text has the password.

use std::net::TcpListener;
use std::time::Duration;

use leasehold_postgres::{ConnectError, connect};

use crate::support::{PASSWORD, server, url};
use crate::{logged, support};

const PROMISE: Duration = Duration::from_secs(2);

fn error(url: &str) -> ConnectError {
    connect(url).wait().unwrap_err()
}

#[test]
fn an_unreachable_server_is_named_with_the_reason() {
    let port = support::free_port();
    let text = error(&url(port)).to_string();
    assert!(
        text.starts_with(&format!("PostgreSQL at 127.0.0.1:{port} cannot be reached: ")),
        "{text}"
    );
    assert!(text.contains("refused"), "{text}");

    // It accepts the connection, and never answers.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("{}&connect_timeout=1", url(silent.local_addr().unwrap().port()));
    for connect in [connect(&url), connect(&url).migrate()] {
        let text = connect.wait().unwrap_err().to_string();
        assert!(text.contains("no answer within 1s"), "{text}");
    }
}

#[test]
fn missing_tables_and_other_versions_say_what_to_do() {
    let to = |schema: &str| connect(&server().url()).schema(schema);
    let text = to("nothing").wait().unwrap_err().to_string();
    assert!(
        text.contains("no tables for leases in the schema nothing: call `migrate` once"),
        "{text}"
    );

    assert!(to("versions").migrate().wait().is_ok());
    execute("DROP FUNCTION versions.revision");
    for (version, advice) in [
        (0, "call `migrate` once, as the schema's owner"),
        (99, "use a newer `leasehold-postgres`"),
    ] {
        execute(&format!(
            "CREATE OR REPLACE FUNCTION versions.version() RETURNS int LANGUAGE sql AS 'SELECT {version}'"
        ));
        let text = to("versions").wait().unwrap_err().to_string();
        assert!(text.ends_with(advice), "{text}");
    }
    assert!(to("versions").migrate().wait().is_err(), "the newer version stays");

    let text = to("a; b").wait().unwrap_err().to_string();
    assert!(text.contains("letters, digits"), "{text}");
}

fn execute(statements: &str) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async { server().client().await.batch_execute(statements).await.unwrap() });
}

#[test]
fn no_error_and_no_line_of_the_log_has_the_password() {
    let port = server().port();
    let good = url(port);
    let words = ["s3cret", "of the tests", "of%20the%20tests"];
    let urls = [
        good.replace("s3cret", "wrong%20s3cret"),
        good.replace("/postgres?", "/nothing?"),
        good.replace("s3cret", "s3cret@of the tests"),
        good.replace("postgres://", "postgres:/"),
        format!("{good}&sslmode=require"),
        format!("{good}&s3cret=1"),
        format!("host=127.0.0.1 port={port} user=postgres password={PASSWORD}"),
        url(support::free_port()),
    ];
    for url in urls {
        let failed = error(&url);
        let texts = format!("{failed} {failed:?} {:?}", connect(&url));
        assert!(!words.iter().any(|word| texts.contains(word)), "{texts}");
    }
    let leases = server().leases(PROMISE);
    assert!(leases.holder("ann", PROMISE).acquire("a secret").wait().is_ok());
    let lines = logged::lines();
    assert!(!lines.is_empty());
    let found = lines.iter().find(|line| words.iter().any(|word| line.contains(word)));
    assert_eq!(found, None);
}

#[test]
fn a_server_without_tls_and_a_wrong_password_are_different_errors() {
    let url = server().url();
    assert!(matches!(error(&format!("{url}&sslmode=require")), ConnectError::NoTls { .. }));
    let refused = error(&url.replace("s3cret", "wrong"));
    assert!(matches!(refused, ConnectError::Refused { .. }), "{refused}");
    assert!(refused.to_string().contains("password authentication failed"), "{refused}");
}
