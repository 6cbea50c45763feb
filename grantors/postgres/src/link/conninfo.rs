//! Parses libpq's text formats: URLs, `key=value` strings, password files and service files.
//!
//! The parser of `tokio-postgres` rejects most TLS parameters, and cannot tell an omitted parameter from its default,
//! which the environment variables need. A general URL parser rejects host lists. The fuzzer includes this file, so it
//! imports nothing from the crate.

use std::borrow::Cow;
use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;

/// Every known parameter, and the environment variable that supplies its default.
pub(super) const PARAMETERS: &[(&str, Option<&str>)] = &[
    ("application_name", Some("PGAPPNAME")),
    ("channel_binding", Some("PGCHANNELBINDING")),
    ("client_encoding", None),
    ("connect_timeout", Some("PGCONNECT_TIMEOUT")),
    ("dbname", Some("PGDATABASE")),
    ("fallback_application_name", None),
    ("gssdelegation", None),
    ("gssencmode", Some("PGGSSENCMODE")),
    ("gsslib", None),
    ("host", Some("PGHOST")),
    ("hostaddr", Some("PGHOSTADDR")),
    ("keepalives", None),
    ("keepalives_count", None),
    ("keepalives_idle", None),
    ("keepalives_interval", None),
    ("krbsrvname", None),
    ("load_balance_hosts", Some("PGLOADBALANCEHOSTS")),
    ("options", Some("PGOPTIONS")),
    ("passfile", Some("PGPASSFILE")),
    ("password", Some("PGPASSWORD")),
    ("port", Some("PGPORT")),
    ("require_auth", Some("PGREQUIREAUTH")),
    ("requirepeer", Some("PGREQUIREPEER")),
    ("service", Some("PGSERVICE")),
    ("ssl_max_protocol_version", Some("PGSSLMAXPROTOCOLVERSION")),
    ("ssl_min_protocol_version", Some("PGSSLMINPROTOCOLVERSION")),
    ("sslcert", Some("PGSSLCERT")),
    ("sslcertmode", Some("PGSSLCERTMODE")),
    ("sslcompression", None),
    ("sslcrl", Some("PGSSLCRL")),
    ("sslcrldir", Some("PGSSLCRLDIR")),
    ("sslkey", Some("PGSSLKEY")),
    ("sslmode", Some("PGSSLMODE")),
    ("sslnegotiation", Some("PGSSLNEGOTIATION")),
    ("sslpassword", None),
    ("sslrootcert", Some("PGSSLROOTCERT")),
    ("sslsni", Some("PGSSLSNI")),
    ("target_session_attrs", None),
    ("tcp_user_timeout", None),
    ("user", Some("PGUSER")),
];

/// Values by parameter name. They are bytes because a password need not be UTF-8.
pub(super) type Values = BTreeMap<&'static str, Vec<u8>>;

/// Why a text was rejected. It holds nothing that may be part of a password.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ParseError {
    Malformed,
    Unknown(String),
    /// An unknown parameter that may be the rest of an unescaped password.
    UnknownInPassword,
}

/// Parses a URL or a `key=value` string.
pub(super) fn parse(text: &str) -> Result<Values, ParseError> {
    // A URL that comes from a file often ends with a newline.
    let url = text.trim_start().trim_end_matches(['\r', '\n']);
    let values = match url.strip_prefix("postgres://").or(url.strip_prefix("postgresql://")) {
        Some(url) => parse_url(url)?,
        None => collect(keyword_pairs(text).ok_or(ParseError::Malformed)?)?,
    };
    // After a wrong separator, as in `host=db;password=x`, DNS or the server's error would get the password.
    let swallows = |(name, value): (&&str, &Vec<u8>)| {
        !["password", "sslpassword", "options"].contains(name)
            && value.windows(9).any(|it| it.eq_ignore_ascii_case(b"password="))
    };
    if values.iter().any(swallows) { Err(ParseError::Malformed) } else { Ok(values) }
}

fn known(name: &str) -> Option<&'static str> {
    PARAMETERS.iter().map(|(known, _)| *known).find(|known| *known == name)
}

fn decode(text: &str) -> Vec<u8> {
    percent_decode_str(text).collect()
}

fn decode_name(text: &str) -> Cow<'_, str> {
    percent_decode_str(text).decode_utf8_lossy()
}

/// Resolves aliases and repetitions. The last value wins, except that repeated hosts form a list with their ports.
fn collect(pairs: Vec<(impl AsRef<str>, Vec<u8>)>) -> Result<Values, ParseError> {
    let is_list = pairs.iter().filter(|(name, _)| name.as_ref() == "host").count() > 1;
    let (mut values, mut previous) = (Values::new(), "");
    for (name, value) in pairs {
        let name = name.as_ref();
        let is_word = |c: char| c.is_ascii_alphanumeric() || "_-.".contains(c);
        let (name, value) = match (name, &value[..]) {
            // These only ask for TLS. They do not set `sslmode`, as `require` could turn verification off.
            ("ssl", b"true") | ("requiressl", b"1") => ("requiressl", b"1".to_vec()),
            ("sslmode", [_, ..]) => {
                values.remove("requiressl");
                ("sslmode", value)
            }
            ("requiressl", b"0") => {
                values.remove("requiressl");
                ("sslmode", b"prefer".to_vec())
            }
            ("keepalives_retries", _) => ("keepalives_count", value),
            _ if name.is_empty() || !name.chars().all(is_word) => {
                return Err(ParseError::Malformed);
            }
            _ => match known(name) {
                Some(name) => (name, value),
                None if previous.ends_with("password") => {
                    return Err(ParseError::UnknownInPassword);
                }
                None => return Err(ParseError::Unknown(name.into())),
            },
        };
        match values.get_mut(name) {
            Some(list) if is_list && ["host", "hostaddr", "port"].contains(&name) => {
                list.push(b',');
                list.extend(value);
            }
            _ => drop(values.insert(name, value)),
        }
        previous = name;
    }
    Ok(values)
}

/// Splits `a=1 b = 'two words'`. A backslash escapes the next character.
fn keyword_pairs(mut text: &str) -> Option<Vec<(&str, Vec<u8>)>> {
    let mut pairs = Vec::new();
    while !text.trim_ascii_start().is_empty() {
        let (name, rest) = text.split_once('=')?;
        let quoted = rest.trim_ascii_start().strip_prefix('\'');
        let (mut chars, mut value) =
            (quoted.unwrap_or(rest.trim_ascii_start()).chars(), String::new());
        loop {
            match (chars.next(), quoted.is_some()) {
                (None, true) => return None,
                (None, false) | (Some('\''), true) => break,
                // C's `isspace`, which includes the vertical tab.
                (Some(' ' | '\t'..='\r'), false) => break,
                (Some('\\'), _) => value.extend(chars.next()),
                (Some(c), _) => value.push(c),
            }
        }
        pairs.push((name.trim(), value.into_bytes()));
        text = chars.as_str();
    }
    Some(pairs)
}

fn split(text: &str, at: char) -> (&str, &str) {
    text.split_once(at).unwrap_or((text, ""))
}

/// Parses `[user[:password]@][host][:port][,...][/dbname][?name=value[&...]]`.
fn parse_url(url: &str) -> Result<Values, ParseError> {
    let (credentials, rest) = split_credentials(url)?;
    let (user, password) = split(credentials, ':');
    let (location, query) = split(rest, '?');
    // The first @ may have been inside the password, whose rest would then be taken for the host.
    if !credentials.is_empty() && location.contains('@') {
        return Err(ParseError::Malformed);
    }
    let (authority, dbname) = split(location, '/');
    let (hosts, ports) = hosts_and_ports(authority).ok_or(ParseError::Malformed)?;
    let pairs = query.split('&').filter(|pair| !pair.is_empty());
    let pairs = pairs
        .map(|pair| pair.split_once('=').map(|(name, value)| (decode_name(name), decode(value))));
    let mut values = match collect(pairs.collect::<Option<_>>().ok_or(ParseError::Malformed)?) {
        Err(ParseError::Unknown(name))
            if password.contains(&name) || (!credentials.is_empty() && query.contains('@')) =>
        {
            Err(ParseError::UnknownInPassword)
        }
        values => values,
    }?;
    let parts = [
        ("user", user),
        ("password", password),
        ("host", &hosts),
        ("port", &ports),
        ("dbname", dbname),
    ];
    for (name, value) in parts.into_iter().filter(|(_, value)| !value.is_empty()) {
        values.entry(name).or_insert_with(|| decode(value));
    }
    Ok(values)
}

/// Splits `user:password@` off a URL.
///
/// libpq looks for an @ before the first slash. That takes the start of `user:pass/word@host`, and the end of
/// `host?password=top@secret`, for an address. Both are read as intended here.
fn split_credentials(url: &str) -> Result<(&str, &str), ParseError> {
    let Some((before, after)) = url.split_once('@') else { return Ok(("", url)) };
    let (location, query) = split(before, '?');
    let names = || query.split('&').filter_map(|pair| Some(decode_name(pair.split_once('=')?.0)));
    let has_query = names().next().is_some() && hosts_and_ports(split(location, '/').0).is_some();
    if split(before, ':').0.contains(['/', '?'])
        || names().any(|name| name == "password" || (has_query && known(&name).is_some()))
    {
        Ok(("", url))
    } else if has_query && location.contains('/') {
        // As in `host:5432/db?pasword=top@secret`: either side of the @ may be part of a password.
        Err(ParseError::UnknownInPassword)
    } else {
        Ok((before, after))
    }
}

/// Turns `a:1,[::1]:2` into `a,::1` and `1,2`.
fn hosts_and_ports(authority: &str) -> Option<(String, String)> {
    let (mut hosts, mut ports) = (Vec::new(), Vec::new());
    for address in authority.split(',') {
        let (host, port) = match address.strip_prefix('[') {
            Some(ipv6) => ipv6.split_once("]:").or_else(|| Some((ipv6.strip_suffix(']')?, "")))?,
            None => split(address, ':'),
        };
        if !port.is_empty() && decode_name(port).trim_ascii().parse::<u16>().is_err() {
            return None;
        }
        hosts.push(host);
        ports.push(port);
    }
    Some((hosts.join(","), ports.join(",")))
}

/// Returns the password of the first line of a password file that matches a host, port, database and user.
pub(super) fn password(file: &[u8], wanted: [&str; 4]) -> Option<Vec<u8>> {
    let mut lines = file.split(|byte| *byte == b'\n').filter(|line| !line.starts_with(b"#"));
    lines.find_map(|line| {
        let mut rest = &line[..line.iter().rposition(|byte| *byte != b'\r')? + 1];
        for wanted in wanted {
            let (field, next) = field(rest);
            rest = next.filter(|_| rest.starts_with(b"*:") || field == wanted.as_bytes())?;
        }
        Some(field(rest).0)
    })
}

/// Returns the first field of a line of a password file, unescaped, and what follows its colon.
fn field(mut line: &[u8]) -> (Vec<u8>, Option<&[u8]>) {
    let mut field = Vec::new();
    loop {
        match line {
            [] => return (field, None),
            [b':', rest @ ..] => return (field, Some(rest)),
            [b'\\', byte, rest @ ..] | [byte, rest @ ..] => {
                field.push(*byte);
                line = rest;
            }
        }
    }
}

/// Returns the first section `[name]` of a service file, if it has one. Of repeated parameters, the first wins.
///
/// An error comes with the number of its line.
pub(super) fn service(file: &[u8], name: &[u8]) -> Option<Result<Values, (usize, ParseError)>> {
    let header = [b"[", name, b"]"].concat();
    let lines = (1..).zip(file.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii));
    let mut lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with(b"#"));
    lines.find(|(_, line)| line.starts_with(&header))?;
    let mut pairs = Vec::new();
    let mut values = Values::new();
    for (number, line) in lines.take_while(|(_, line)| !line.starts_with(b"[")) {
        let mut parts = line.splitn(2, |byte| *byte == b'=');
        match (parts.next().map(String::from_utf8_lossy), parts.next()) {
            // Ignoring a nested service could drop its `sslmode`.
            (Some(name), Some(value)) if name != "service" => {
                if pairs.iter().any(|(earlier, _)| *earlier == name) {
                    continue;
                }
                pairs.push((name, value.to_vec()));
            }
            _ => return Some(Err((number, ParseError::Malformed))),
        }
        // After each line, so that an error is this line's. There are only a few dozen parameters.
        match collect(pairs.clone()) {
            Ok(collected) => values = collected,
            Err(error) => return Some(Err((number, error))),
        }
    }
    Some(Ok(values))
}

#[cfg(any(test, fuzzing))]
#[path = "conninfo/properties.rs"]
pub(super) mod properties;
