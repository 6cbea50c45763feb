//! TLS against a real server. Where libpq's rules apply, `psql` must get the same result.

use std::env;
use std::path::Path;
use std::process::Command;

use leasehold_postgres::{ConnectError, connect};
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::pooler::Pooler;
use crate::support::{LONG, PASSWORD, Server, command, program, run, server, write};

/// Creates all certificates. The CAs have their own keys, and the rest share `key`.
pub(crate) const CERTIFICATES: &str = r"set -ef; umask 077
printf '[req]\ndistinguished_name=dn\n[dn]\n[ca]\ndefault_ca=own\n[own]\ndatabase=index\nserial=serial\n' >cnf
printf 'crlnumber=serial\ndefault_md=sha256\nnew_certs_dir=.\npolicy=any\n[any]\ncommonName=supplied\n' >>cnf
export OPENSSL_CONF=cnf; touch index; echo 10 >serial
for key in key ca.key other.key; do openssl ecparam -name prime256v1 -genkey -noout -out $key; done
root() { openssl req -x509 -key $2 -subj /CN=$3 -addext basicConstraints=CA:TRUE -out $1; }
request() { openssl req -new -key key -subj /CN=$1; }
sign() { openssl x509 -req -CA ca -CAkey ca.key -CAcreateserial $@; }
root ca ca.key ca; root other other.key other; root self key localhost
echo subjectAltName=DNS:localhost,DNS:remote,IP:127.0.0.1 >names; request alias | sign -extfile names -out signed
named() { echo subjectAltName=$3 >own; request $2 | sign -extfile own -out $1; }
named only_ip localhost IP:192.0.2.1; named only_dns 127.0.0.1 DNS:alias; named ip_as_dns alias DNS:127.0.0.1
named both 127.0.0.1 DNS:alias,IP:192.0.2.1; named wildcard '*.db.example' IP:192.0.2.1
request localhost | sign -out bare; request certified | sign -out client
openssl ecparam -name secp521r1 -genkey -noout -out p521.key
openssl req -new -key p521.key -subj /CN=alias | sign -extfile names -out p521
openssl pkey -in key -outform der -out key.der; openssl pkey -in key -out key.pkcs8
request localhost >csr
openssl ca -batch -selfsign -keyfile key -in csr -startdate 200101000000Z -enddate 200102000000Z -notext -out expired
openssl ca -cert ca -keyfile ca.key -gencrl -crldays 9 -out empty.crl
openssl ca -cert ca -keyfile ca.key -revoke signed
openssl ca -cert ca -keyfile ca.key -gencrl -crldays 9 -out revoked.crl";

const HBA: &str = "hostssl all certified all cert
hostssl all encrypted all trust
hostnossl all plain all trust
host all postgres all scram-sha-256
local all all trust
";

/// Whether the session is encrypted, or a part of the error.
type Outcome = Result<bool, &'static str>;

/// The server's certificate, the client's parameters, and the outcome. `~` is the folder of the certificates.
#[rustfmt::skip]
const AS_PSQL: &[(&str, &[(&str, Outcome)])] = &[
    ("self", &[
        ("sslmode=verify-full sslrootcert=~/self", Ok(true)),
        ("sslmode=verify-full sslrootcert=~/self host=alias", Err("not valid for name")),
        ("sslmode=verify-ca sslrootcert=~/ca", Err("invalid peer certificate")),
    ]),
    ("expired", &[("sslmode=verify-ca sslrootcert=~/expired", Err("Expired"))]),
    ("bare", &[("sslmode=require", Ok(true))]),
    // The common name counts unless an alternative name is of the host's kind.
    ("only_ip", &[
        ("sslmode=verify-full sslrootcert=~/ca", Ok(true)),
        ("sslmode=verify-full sslrootcert=~/ca host=alias", Err("not valid for name")),
    ]),
    ("only_dns", &[("sslmode=verify-full sslrootcert=~/ca host=127.0.0.1", Ok(true))]),
    ("both", &[("sslmode=verify-full sslrootcert=~/ca host=127.0.0.1", Err("not valid for name"))]),
    ("ip_as_dns", &[
        ("sslmode=verify-full sslrootcert=~/ca host=127.0.0.1", Ok(true)),
        ("sslmode=verify-full sslrootcert=~/ca host=127.0.0.2", Err("not valid for name")),
        ("sslmode=verify-full sslrootcert=~/other host=127.0.0.1", Err("UnknownIssuer")),
    ]),
    ("wildcard", &[
        ("sslmode=verify-full sslrootcert=~/ca host=one.DB.example", Ok(true)),
        ("sslmode=verify-full sslrootcert=~/ca host=db.example", Err("not valid for name")),
        ("sslmode=verify-full sslrootcert=~/ca host=two.one.db.example", Err("not valid for name")),
    ]),
    ("signed", &[
        ("gssencmode=disable client_encoding=utf8 keepalives_count=3", Ok(true)),
        ("sslmode=disable", Ok(false)),
        ("sslmode=allow", Ok(false)),
        ("sslmode=allow user=encrypted", Ok(true)),
        ("sslmode=prefer user=plain", Ok(false)),
        ("sslmode=prefer sslrootcert=~/other", Ok(false)),
        ("sslmode=prefer sslrootcert=~/other user=encrypted", Err("UnknownIssuer; then no pg_hba.conf")),
        ("sslmode=require", Ok(true)),
        ("sslmode=require user=plain", Err("no pg_hba.conf entry")),
        ("sslmode=require sslrootcert=~/other", Err("failed: invalid peer certificate: UnknownIssuer")),
        ("sslmode=require hostaddr='' host=~/data", Ok(false)),
        ("sslmode=verify-ca", Err("needs sslrootcert")),
        ("sslmode=verify-ca sslrootcert=~/ca host=alias", Ok(true)),
        ("sslmode=verify-ca sslrootcert=~/other host=alias", Err("UnknownIssuer")),
        ("sslmode=verify-full", Err("TLS to PostgreSQL")),
        ("sslmode=verify-full sslrootcert=~/ca", Ok(true)),
        ("sslmode=verify-full sslrootcert=~/ca host=alias", Err("not valid for name")),
        ("sslmode=verify-full sslrootcert=~/missing", Err("cannot read sslrootcert")),
        ("sslmode=verify-full sslrootcert=~/ca sslcrl=~/empty.crl", Ok(true)),
        ("sslmode=verify-full sslrootcert=~/ca sslcrl=~/revoked.crl", Err("Revoked")),
        ("sslmode=require user=certified sslcert=~/client sslkey=~/key", Ok(true)),
        ("sslmode=require user=certified sslcert=~/client sslkey=~/key.der", Ok(true)),
        ("sslmode=require sslcert=~/missing sslpassword=unused", Ok(true)),
        ("sslmode=require sslcert=~/client sslkey=~/missing", Err("cannot read sslkey")),
        ("sslmode=prefer sslcert=~/client sslkey=~/missing", Ok(false)),
        ("sslmode=prefer sslrootcert=~/missing", Ok(true)),
        ("sslmode=require user=certified", Err("requires a valid client certificate")),
    ]),
];

/// Cases in which rustls fails. `Ok` needs the feature `native-tls`.
#[rustfmt::skip]
const NATIVE: &[(&str, &[(&str, Outcome)])] = &[
    ("bare", &[
        ("sslmode=verify-full sslrootcert=~/ca", Ok(true)),
        ("sslmode=require ssl_max_protocol_version=TLSv1.2", Ok(true)),
        ("sslmode=verify-full sslrootcert=~/ca host=alias", Err("UnsupportedCertVersion")),
        ("sslmode=verify-ca sslrootcert=~/other", Err("UnsupportedCertVersion")),
    ]),
    ("p521", &[
        ("sslmode=require", Ok(true)),
        ("sslmode=verify-ca sslrootcert=~/ca host=other", Ok(true)),
        ("sslmode=verify-full sslrootcert=~/ca user=certified sslcert=~/client sslkey=~/key.pkcs8", Ok(true)),
        ("sslmode=require sslrootcert=~/other", Err("HandshakeFailure")),
        ("sslmode=verify-full", Err("HandshakeFailure")),
    ]),
];

/// Cases that `psql` lacks, at least in older versions.
const BEYOND_PSQL: &[(&str, Outcome)] = &[
    ("channel_binding=require target_session_attrs=primary", Ok(true)),
    ("channel_binding=require sslmode=disable", Err("refuses: server did not use channel binding")),
    ("ssl=true ssl_max_protocol_version=TLSv1.2", Ok(true)),
    ("sslmode=verify-full sslrootcert=~/ca host=''", Ok(true)),
];

/// The end of an error that names the parameters for a private CA and for a trusted network.
const UNVERIFIED: Outcome =
    Err("set `sslrootcert=FILE` for a private CA, or `sslmode=prefer` on a trusted network");
const DECLINED: Outcome =
    Err("with `sslrootcert=FILE` for a private CA, or set `sslmode=disable` on a trusted network");

/// Strings without `sslmode`, for a server whose certificate names `remote`. Only `localhost` counts as loopback.
#[rustfmt::skip]
const DEFAULTS: &[(&str, Outcome)] = &[
    ("", Ok(true)),
    ("sslrootcert=~/ca", Ok(true)),
    ("sslrootcert=~/other", UNVERIFIED),
    ("host=remote", UNVERIFIED),
    ("host=remote ssl=true", UNVERIFIED),
    ("host=remote sslrootcert=~/ca", Ok(true)),
    ("host=remote sslrootcert=~/other", UNVERIFIED),
    ("host=remote sslrootcert=~/missing", Err("cannot read sslrootcert")),
    ("host=alias sslrootcert=~/ca", UNVERIFIED),
    ("host=remote sslmode=prefer", Ok(true)),
];

/// The same for a server without TLS.
#[rustfmt::skip]
const DEFAULTS_WITHOUT_TLS: &[(&str, Outcome)] = &[
    ("", Ok(false)),
    ("host=''", Ok(false)),
    ("sslrootcert=~/ca", DECLINED),
    ("host=remote", DECLINED),
    ("host=remote sslrootcert=~/ca", DECLINED),
    ("host=remote sslmode=disable", Ok(false)),
    ("host=remote requiressl=0", Ok(false)),
];

/// Returns a connection string. It has `hostaddr`, so the host is only the name to verify.
fn conninfo(server: &Server, parameters: &str) -> String {
    let host = if parameters.contains("host=") { "" } else { "host=localhost" };
    format!(
        "{host} hostaddr=127.0.0.1 port={} dbname=postgres user=postgres password='{PASSWORD}' connect_timeout=90 {}",
        server.port(),
        parameters.replace('~', server.folder().to_str().unwrap())
    )
}

pub(crate) fn present(server: &Server, certificate: &str) {
    let key = if certificate == "p521" { "p521.key" } else { "key" };
    let settings = format!(
        "ssl=on\nssl_cert_file='../{certificate}'\nssl_key_file='../{key}'\nssl_ca_file='../ca'\n"
    );
    write(&server.folder().join("data/postgresql.auto.conf"), &settings);
    server.control("reload");
}

async fn check(server: &Server, parameters: &str, expected: Outcome) {
    let name = format!("tls{}", fastrand::u64(..));
    let text = format!("{} application_name={name}", conninfo(server, parameters));
    match (connect(&text).await, expected) {
        (Ok(leases), Ok(is_encrypted)) => {
            let _lease = leases.holder("ann", LONG).acquire(&*name).await.unwrap();
            let query = "SELECT ssl FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) WHERE application_name = $1";
            let rows = server.client().await.query(query, &[&name]).await.unwrap();
            assert_eq!(rows[0].get::<_, bool>(0), is_encrypted, "{parameters}");
        }
        (Err(error), Err(text)) if error.to_string().contains(text) => {}
        (outcome, _) => panic!("{parameters}: expected {expected:?}, got {outcome:?}"),
    }
}

fn psql(server: &Server, parameters: &str) -> Option<bool> {
    let query = "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()";
    let mut psql = command(&program("psql"), server.folder());
    psql.env("HOME", server.folder()).args(["-XAtwc", query, &conninfo(server, parameters)]);
    let output = psql.output().unwrap();
    output.status.success().then(|| output.stdout == b"t\n")
}

#[allow(deprecated, reason = "the tests have one provider, which rustls picks")]
fn connector(root: &Path) -> MakeRustlsConnect {
    let mut roots = RootCertStore::empty();
    roots.add(PemObject::from_pem_file(root).unwrap()).unwrap();
    MakeRustlsConnect::new(
        ClientConfig::builder().with_root_certificates(roots).with_no_client_auth(),
    )
}

#[tokio::test]
async fn every_sslmode_encrypts_and_verifies_as_libpq_does() {
    let server = Server::start();
    run(command(Path::new("sh"), server.folder()).args(["-c", CERTIFICATES]));
    let users =
        ["certified", "encrypted", "plain"].map(|it| format!("CREATE USER {it} SUPERUSER;"));
    server.client().await.batch_execute(&users.concat()).await.unwrap();
    server.connect(LONG).await.unwrap();
    write(&server.folder().join("data/pg_hba.conf"), HBA);

    for &(certificate, cases) in NATIVE {
        present(&server, certificate);
        for &(parameters, expected) in cases {
            let remedy = Err("enable the feature `native-tls`");
            check(
                &server,
                parameters,
                if cfg!(feature = "native-tls") { expected } else { remedy },
            )
            .await;
            assert_eq!(psql(&server, parameters), expected.ok(), "psql: {parameters}");
        }
    }
    for &(certificate, cases) in AS_PSQL {
        present(&server, certificate);
        for &(parameters, expected) in cases {
            check(&server, parameters, expected).await;
            assert_eq!(psql(&server, parameters), expected.ok(), "psql: {parameters}");
        }
    }
    for &(parameters, expected) in BEYOND_PSQL {
        check(&server, parameters, expected).await;
    }

    // The user's connector decides whom to trust, and its rejection never leads to plaintext.
    let with = |parameters, root| {
        connect(&conninfo(&server, parameters)).tls(connector(&server.folder().join(root)))
    };
    with("sslmode=verify-full user=encrypted", "ca").await.unwrap();
    let rejected = with("sslmode=prefer", "other").await;
    assert!(matches!(rejected, Err(ConnectError::Tls { .. })), "{rejected:?}");
}

/// Starts a server whose certificate is signed by the private CA `~/ca`.
async fn with_private_ca() -> Server {
    let server = Server::start();
    run(command(Path::new("sh"), server.folder()).args(["-c", CERTIFICATES]));
    server.connect(LONG).await.unwrap();
    present(&server, "signed");
    server
}

#[tokio::test]
async fn without_sslmode_a_remote_server_must_prove_its_name() {
    let server = with_private_ca().await;
    for &(parameters, expected) in DEFAULTS {
        check(&server, parameters, expected).await;
    }
    let remote = || connect(&conninfo(&server, "host=remote"));
    assert!(matches!(remote().client().await, Err(ConnectError::Tls { .. })));
    remote().tls(connector(&server.folder().join("ca"))).client().await.unwrap();

    // Only native-tls accepts this key, and it verifies by the same rules.
    if cfg!(feature = "native-tls") {
        present(&server, "p521");
        for &(parameters, expected) in DEFAULTS {
            check(&server, parameters, expected).await;
        }
    }
}

#[tokio::test]
async fn without_sslmode_only_a_loopback_server_may_decline_tls() {
    let server = Server::start();
    run(command(Path::new("sh"), server.folder()).args(["-c", CERTIFICATES]));
    server.connect(LONG).await.unwrap();
    for &(parameters, expected) in DEFAULTS_WITHOUT_TLS {
        check(&server, parameters, expected).await;
    }
    let remote = || connect(&conninfo(&server, "host=remote"));
    let own = || remote().tls(connector(&server.folder().join("ca")));
    for error in [
        remote().migrate().claims().await.err(),
        remote().client().await.err(),
        own().await.err(),
        own().client().await.err(),
    ] {
        assert!(matches!(error, Some(ConnectError::NoTls { .. })), "{error:?}");
    }

    // Each host has its own default.
    let both = "hostaddr=127.0.0.1,127.0.0.1";
    check(&server, &format!("{both} host=remote,other"), DECLINED).await;
    check(&server, &format!("{both} host=remote,localhost"), Ok(false)).await;
}

#[tokio::test]
async fn without_sslmode_a_remote_pooler_is_verified_too() {
    let server = with_private_ca().await;
    let tls =
        "client_tls_sslmode = allow\nclient_tls_cert_file = signed\nclient_tls_key_file = key";
    let secure = Pooler::with_auth(&server, &format!("auth_type = any\n{tls}"));
    let plain = Pooler::start(&server);
    let open = async |pooler: &Pooler, parameters: &str| {
        connect(&conninfo(&server, &format!("port={} {parameters}", pooler.port))).await
    };
    let leases = open(&secure, "host=remote sslrootcert=~/ca").await.unwrap();
    drop(leases.holder("ann", LONG).acquire("a").await.unwrap());
    assert!(matches!(open(&secure, "host=remote").await, Err(ConnectError::Tls { .. })));
    assert!(matches!(open(&plain, "host=remote").await, Err(ConnectError::NoTls { .. })));
    open(&plain, "").await.unwrap();
}

#[tokio::test]
async fn without_sslmode_a_host_from_the_environment_is_verified() {
    // Each case runs this test again in a child process with its own environment.
    if env::var_os("CONNECT_TO").is_some() {
        return println!("{:?}", connect("").client().await.map(drop));
    }
    let secure = with_private_ca().await;
    for (server, variables, expected) in [
        (&secure, "", "Err(Tls"),
        (&secure, "PGREQUIRESSL=1", "Err(Tls"),
        (&secure, "PGSSLROOTCERT=ca", "Ok(())"),
        // The system's roots.
        #[cfg(target_os = "linux")]
        (&secure, "SSL_CERT_FILE=ca", "Ok(())"),
        (server(), "", "Err(NoTls"),
        (server(), "PGSSLMODE=disable", "Ok(())"),
        (server(), "PGHOST=localhost", "Ok(())"),
        (server(), "PGHOST=localhost PGSSLROOTCERT=ca", "Err(NoTls"),
    ] {
        let mut child = Command::new(env::current_exe().unwrap());
        child.args(["a_host_from_the_environment_is_verified", "--nocapture"]);
        child.current_dir(secure.folder()).env_clear().env("HOME", secure.folder());
        child.env("CONNECT_TO", "").env("PGCONNECT_TIMEOUT", "90");
        child.env("PGHOST", "remote").env("PGHOSTADDR", "127.0.0.1");
        child.env("PGPORT", server.port().to_string());
        child.env("PGUSER", "postgres").env("PGPASSWORD", PASSWORD);
        child.envs(variables.split(' ').filter_map(|it| it.split_once('=')));
        let output = String::from_utf8(child.output().unwrap().stdout).unwrap();
        assert!(output.contains(expected), "{variables}: {output}");
    }
}
