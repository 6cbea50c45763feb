use super::*;

fn settings(text: &str, env: &str) -> Result<Settings, ConnectError> {
    let variables = || env.split(' ').filter_map(|pair| pair.split_once('='));
    Settings::new(text, &|name| variables().find(|it| it.0 == name).map(|it| it.1.into()))
}

/// Returns the servers, user, password, database and mode.
fn summary(text: &str, env: &str) -> String {
    let settings = settings(text, env).unwrap_or_else(|error| panic!("{text}: {error}"));
    let Settings { config, hosts, .. } = &settings;
    let tls = settings.tls_for(&hosts[0], hosts[0].address);
    let [user, dbname] = [config.get_user(), config.get_dbname()].map(|it| it.unwrap_or("-"));
    let password = config.get_password().unwrap_or(b"-").escape_ascii();
    format!("{} {user} {password} {dbname} {:?}", settings.servers(), tls.mode)
}

#[test]
fn connection_strings_are_read_as_intended() {
    for (text, expected) in [
        ("postgres://u:p@h/d\n", "h:5432 u p d VerifyFull"),
        ("postgresql://a:1,[::1]:2,c?ssl=true", "a:1, [::1]:2, c:5432 - - - VerifyFull"),
        ("postgres://h?sslmode=verify-ca&ssl=true", "h:5432 - - - VerifyCa"),
        ("postgres://h?sslrootcert=system", "h:5432 - - - VerifyFull"),
        ("postgres://h:1/d?user=u&password=top@secret", "h:1 u top@secret d VerifyFull"),
        ("postgres://h:1?user=me@box", "h:1 me@box - - VerifyFull"),
        ("postgres://u:p@h/d?application_name=me@box", "h:5432 u p d VerifyFull"),
        ("postgres://u:a#?:&+%zz%FF@h", "h:5432 u a#?:&+%zz\\xff - VerifyFull"),
        ("postgres://u:12/a+b==@h/d", "h:5432 u 12/a+b== d VerifyFull"),
        ("postgres://h/d@e", "h:5432 - - d@e VerifyFull"),
        ("postgres://a:1/d?host=b&port=2&dbname=e", "b:2 - - e VerifyFull"),
        ("host=a port=1 host=b port=2", "a:1, b:2 - - - VerifyFull"),
        ("host=a,b port=1 port=2", "a:2, b:2 - - - VerifyFull"),
        ("hostaddr=127.0.0.1 sslmode=allow", "127.0.0.1:5432 - - - Allow"),
        #[cfg(unix)]
        ("postgres://%2Frun/d", "/run/.s.PGSQL.5432 - - d Prefer"),
    ] {
        assert_eq!(summary(text, ""), expected, "{text}");
    }
}

#[test]
fn the_environment_supplies_only_what_the_string_omits() {
    let env = "PGHOST=H PGPORT=9 PGUSER=U PGPASSWORD=P PGDATABASE=D PGSSLMODE=require";
    assert_eq!(summary("", env), "H:9 U P D Require");
    assert_eq!(summary("postgres://u@h?sslmode=", env), "h:9 u P D Require");
    assert_eq!(summary("postgres://u:p@h:1/d?sslmode=prefer", env), "h:1 u p d Prefer");
    assert_eq!(summary("host=localhost", "PGREQUIRESSL=1 PGPORT="), "localhost:5432 - - - Require");
}

#[test]
fn without_sslmode_only_this_machine_is_unverified() {
    use SslMode::{Disable, Prefer, Require, VerifyCa, VerifyFull};

    let cases: &[(&str, &str, &[SslMode])] = &[
        ("host=localhost,LocalHost,127.0.0.9,::1,::ffff:127.0.0.1,0.0.0.0", "", &[Prefer; 6]),
        ("host=db,localhost.example,127.0.0.1.example,192.0.2.1,2001:db8::1", "", &[VerifyFull; 5]),
        ("host=localhost,db", "", &[Prefer, VerifyFull]),
        ("hostaddr=::1,192.0.2.1", "", &[Prefer, VerifyFull]),
        ("host=localhost,db,/run hostaddr=192.0.2.1,::1,192.0.2.1", "", &[VerifyFull; 3]),
        ("host=localhost", "PGHOSTADDR=192.0.2.1", &[VerifyFull]),
        ("host=localhost,db sslrootcert=ca", "", &[VerifyCa, VerifyFull]),
        ("host=localhost,db", "PGSSLROOTCERT=system", &[VerifyFull; 2]),
        ("host=db sslnegotiation=direct", "", &[VerifyFull]),
        // A request for TLS never lowers the mode.
        ("host=localhost,db ssl=true", "", &[Require, VerifyFull]),
        ("host=localhost,db", "PGREQUIRESSL=1", &[Require, VerifyFull]),
        ("host=db ssl=true", "PGSSLMODE=verify-ca", &[VerifyCa]),
        ("host=db sslmode=disable ssl=true", "", &[Require]),
        ("host=db ssl=true sslmode=disable", "PGREQUIRESSL=1", &[Disable]),
    ];
    for (text, env, expected) in cases {
        let settings = settings(text, env).unwrap();
        let modes = settings.hosts.iter().map(|host| settings.tls_for(host, host.address).mode);
        assert_eq!(modes.collect::<Vec<_>>(), *expected, "{text} {env}");
    }
    let settings = settings("host=localhost", "").unwrap();
    let resolved = Some([192, 0, 2, 1].into());
    assert_eq!(settings.tls_for(&settings.hosts[0], resolved).mode, VerifyFull);
}

#[test]
fn the_drivers_parameters_reach_it() {
    let text = "user=u password=p dbname=d options='-c a=b' application_name=n keepalives=0 \
        keepalives_idle=1 keepalives_interval=2 keepalives_retries=3 tcp_user_timeout=4 channel_binding=require \
        target_session_attrs=read-write sslnegotiation=direct";
    let both = format!("host=a,b hostaddr=127.0.0.1,127.0.0.2 port=1,2 {text}");
    let settings = settings(&both, "PGSSLMODE=require").unwrap();
    for (number, name) in [(1_u8, "a"), (2, "b")] {
        let host = &settings.hosts[usize::from(number - 1)];
        assert_eq!(host.address, Some([127, 0, 0, number].into()));
        assert_eq!(
            settings.config_for(host),
            format!("host={name} port={number} {text}").parse().unwrap()
        );
    }
}

#[test]
fn errors_name_the_parameter_and_never_a_value() {
    for (text, env, expected) in [
        ("postgres://u:secret@h?pgbouncer=true", "", "`pgbouncer` is not supported"),
        ("sslmode=secret", "PGSSLMODE=require", "`sslmode` must be one of disable, allow,"),
        ("", "PGSSLMODE=secret", "`PGSSLMODE` must be one of"),
        ("", "PGREQUIREAUTH=md5", "`PGREQUIREAUTH` is not supported"),
        ("gssencmode=require", "", "`gssencmode` must be one of disable, prefer"),
        ("sslrootcert=system sslmode=require", "", "must be verify-full"),
        ("host=h,localhost sslnegotiation=direct", "", "needs sslmode=require"),
        ("port=secret", "", "`port` has an invalid value"),
        ("host=a port=1,2", "", "`port` must have"),
        ("host=a,b hostaddr=::1", "", "`hostaddr` must have"),
        ("service=secret", "", "`service` is not defined"),
        ("password=top secret=1", "", "`password` needs escaping"),
        ("postgres://h:1/d?pasword=top@secret", "", "`password` needs escaping"),
        ("postgres://u:top@secret@h", "", "%40"),
        ("host= password=secret", "", "%40"),
        ("postgres://h/d&password=secret", "", "%40"),
        ("password='secret", "", "%40"),
    ] {
        let error = settings(text, env).err().expect(text).to_string();
        assert!(error.contains(expected) && !error.contains("secret"), "{text}: {error}");
    }
}
