//! `psql` as the oracle: given the same string, files and variables, both get the same session, or neither does.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::{env, fs};

use leasehold_postgres::connect;

use crate::processes::report;
use crate::support::{LONG, PASSWORD, Server, client, command, eventually, program, run, server};
use crate::tls::{CERTIFICATES, present};

/// Describes the sessions of the test's roles, which all have `psql` in their names.
const SESSION: &str = "SELECT DISTINCT concat_ws(' ', usename, ssl, nullif(nullif(application_name, 'psql'), 'leasehold'))
    FROM pg_stat_activity JOIN pg_stat_ssl USING (pid) WHERE usename ~ 'psql'";

const SERVICE: &str = ".pg_service.conf";
const ROOT: &str = ".postgresql/root.crt";

/// The string, variables, a file in the home folder, its contents, and the session ("" if there is none). In contents,
/// `CA` is the root certificate, and `PW` the password.
type Case = (&'static str, &'static str, &'static str, &'static [u8], &'static str);

#[rustfmt::skip]
const WITH_TLS: &[Case] = &[
    ("service=a", "", SERVICE, b"[a]\nsslmode=require\nsslmode=disable\n", "psql t"),
    ("service=a", "", SERVICE, b"[a]\nsslmode=disable\nsslmode=require\n", "psql f"),
    ("service=a sslmode=prefer", "", SERVICE, b"[a]\nhost=nowhere.invalid\nhostaddr=127.0.0.1\nhost=other.invalid", "psql t"),
    ("service=a", "", SERVICE, b"[a]\nuser=psql2\n[a]\nuser=psql\nsslmode=disable", "psql2 t"),
    ("service=a", "", SERVICE, b"# caf\xe9\r\n  [a] # ours\r\n\tsslmode=disable  \r\n\r\n[b]\nnonsense", "psql f"),
    ("service=a", "", SERVICE, b"[a]\nconnect_timeout= 90\napplication_name=a=b #c", "psql t a=b #c"),
    ("service=a", "", SERVICE, b"[a]\nservice=b\n[b]\nsslmode=require", ""),
    ("service=a", "", SERVICE, b"[a]\nsslmode = require", ""),
    ("service=a", "", SERVICE, b"[A]\n[ab]\n", ""),
    ("sslmode=require", "PGSERVICE=a", SERVICE, b"[a]\nsslmode=disable\nuser=psql2", "psql2 t"),
    ("service=a", "PGSSLMODE=require", SERVICE, b"[a]\nsslmode=disable", "psql f"),
    ("service=a", "PGSYSCONFDIR=.", "pg_service.conf", b"[a]\nuser=psql2", "psql2 t"),
    ("", "PGPASSWORD=", ".pgpass", b"# caf\xe9\r\n*:*:*:psql2:wrong\r\n*:*:*:psql:PW\r\r\n", "psql t"),
    ("", "PGPASSWORD=", ".pgpass", b"*:*:*:*:wrong\n*:*:*:psql:PW", ""),
    ("", "PGPASSWORD=", ".pgpass", b"127.0.0.1:*:postgres:p\\sql:PW:comment", "psql t"),
    ("sslmode=verify-full", "", ROOT, b"\xef\xbb\xbfCA", "psql t"),
    ("sslmode=verify-full", "", ROOT, b"Ours, from the caf\xe9:\nCA\n\xef\xbb\xbfCA", "psql t"),
    ("sslmode=require", "", ROOT, b"not a certificate", ""),
    ("postgres://?application%5Fname=a%20b&ssl%6dode=disable", "", "", b"", "psql f a b"),
    ("postgres://?sslmode=disable&sslmode=require", "", "", b"", "psql t"),
    ("password=s3cret\\ of\\ the\\ tests\u{a0}", "", "", b"", ""),
    ("requirepeer=nobody", "", "", b"", "psql t"),
];

#[rustfmt::skip]
const WITHOUT_TLS: &[Case] = &[
    ("", "", ".postgresql/postgresql.crt", b"CA", "psql f"),
    ("", "", ROOT, b"not a certificate", "psql f"),
    ("sslmode=require requiressl=0", "", "", b"", "psql f"),
    ("requiressl=1 requiressl=0", "PGSSLMODE=require", "", b"", "psql f"),
    // No way to require TLS ends in plaintext.
    ("sslmode=require", "", ROOT, b"CA", ""),
    ("sslmode=disable requiressl=1", "", "", b"", ""),
    ("application_name=a\x0bsslmode=require", "", "", b"", ""),
    ("postgres://?sslmode=disable&ssl=true", "", "", b"", ""),
    ("channel_binding=require", "", "", b"", ""),
    ("", "PGSSLMODE=verify-full", ROOT, b"CA", ""),
    ("", "PGREQUIRESSL=1", "", b"", ""),
    ("service=a", "PGREQUIRESSL=1", SERVICE, b"[a]\nuser=psql2", ""),
    ("service=a", "PGSSLMODE=disable", SERVICE, b"[a]\nsslmode=require\nsslmode=disable", ""),
    ("service=a", "PGSERVICEFILE=missing PGSYSCONFDIR=.", "pg_service.conf", b"[a]\nuser=psql2", ""),
];

async fn compare(server: &Server, ca: &[u8], cases: &[Case]) {
    server.connect(LONG).await.unwrap();
    let admin = server.client().await;
    for role in ["psql", "psql2"] {
        let create = format!("CREATE USER {role} SUPERUSER PASSWORD '{PASSWORD}'");
        admin.batch_execute(&create).await.unwrap();
    }
    let home = server.folder().join("psql");
    for &(text, variables, file, contents, expected) in cases {
        let _ = fs::remove_dir_all(&home);
        fs::create_dir_all(home.join(".postgresql")).unwrap();
        if !file.is_empty() {
            let contents = replace(&replace(contents, b"PW", PASSWORD.as_bytes()), b"CA", ca);
            fs::write(home.join(file), contents).unwrap();
            fs::set_permissions(home.join(file), PermissionsExt::from_mode(0o600)).unwrap();
        }
        let session = async |program: &mut Command| {
            let defaults =
                [("PGHOST", "127.0.0.1"), ("PGUSER", "psql"), ("PGDATABASE", "postgres")];
            program.current_dir(&home).env_clear().env("HOME", &home).envs(defaults);
            program.env("CONNECT_TO", text).env("OBSERVE_AT", server.url());
            program.env("PGPORT", server.port().to_string()).env("PGCONNECT_TIMEOUT", "90");
            let variables = variables.split(' ').filter_map(|it| it.split_once('='));
            let output = program.env("PGPASSWORD", PASSWORD).envs(variables).output();
            eventually("its end", async || admin.query(SESSION, &[]).await.unwrap().is_empty())
                .await;
            let output = String::from_utf8(output.unwrap().stdout).unwrap();
            output.lines().find_map(|line| line.strip_prefix("> ")).unwrap_or_default().to_owned()
        };
        let query = format!("SELECT '> ' || s FROM ({SESSION}) own (s)");
        let theirs =
            session(Command::new(program("psql")).args(["-XAtwc", &query, "-d", text])).await;
        let mut child = Command::new(env::current_exe().unwrap());
        let ours = session(child.args(["psql::both_read", "--nocapture"])).await;
        assert_eq!([ours, theirs], [expected; 2], "{text} {variables} {}", contents.escape_ascii());
    }
}

fn replace(text: &[u8], word: &[u8; 2], with: &[u8]) -> Vec<u8> {
    match text.windows(2).position(|it| it == word) {
        Some(at) => [&text[..at], with, &replace(&text[at + 2..], word, with)].concat(),
        None => text.into(),
    }
}

#[tokio::test]
async fn both_read_strings_files_and_variables_alike() {
    if let [Ok(text), Ok(url)] = ["CONNECT_TO", "OBSERVE_AT"].map(env::var) {
        let _leases = connect(&text).await.unwrap();
        return report(client(&url).await.query_one(SESSION, &[]).await.unwrap().get(0));
    }
    let secure = Server::start();
    run(command(Path::new("sh"), secure.folder()).args(["-c", CERTIFICATES]));
    present(&secure, "signed");
    let ca = fs::read(secure.folder().join("ca")).unwrap();
    compare(&secure, &ca, WITH_TLS).await;
    compare(server(), &ca, WITHOUT_TLS).await;
}
