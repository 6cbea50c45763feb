//! Properties of the parsers that hold for every text. The unit test and the fuzzer share them.

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::{PARAMETERS, Values, parse, password, service};

pub(crate) fn check(text: &str) {
    // No input panics.
    let _ = (parse(text), parse(&format!("postgres://{text}")));
    let _ = (password(text.as_bytes(), ["a"; 4]), service(format!("[a]\n{text}").as_bytes(), b"a"));
    escaped_passwords_round_trip(&format!("x{text}"));
    // A password that spells out a parameter cannot be told from one.
    let names = PARAMETERS.iter().map(|(name, _)| *name);
    if !names.chain(["ssl"]).any(|name| text.contains(name)) {
        unescaped_passwords_do_not_leak(&text.replace('x', "SECRET"));
    }
}

fn escaped_passwords_round_trip(secret: &str) {
    let encoded = utf8_percent_encode(secret, NON_ALPHANUMERIC);
    let escaped: String = secret.chars().flat_map(|c| ['\\', c]).collect();
    let quoted = secret.replace('\\', "\\\\").replace('\'', "\\'");
    let expected =
        [("user", "u"), ("password", secret), ("host", "h"), ("port", "1"), ("dbname", "d")];
    let expected = Ok(Values::from(expected.map(|(name, value)| (name, value.into()))));
    for text in [
        format!("postgres://u:{encoded}@h:1/d"),
        format!("postgresql://h:1/d?password={encoded}&user=u"),
        format!("user=u password={escaped} host=h port=1 dbname=d"),
        format!(" user = u password = '{quoted}' host=h\tport='1' dbname=d\n"),
    ] {
        assert_eq!(parse(&text), expected, "{text:?}");
    }
    if !secret.contains(['\r', '\n']) {
        let file = format!("h:2:*:*:no\n\\*:*:*:*:no\nh:*:d:{escaped}:{escaped}\r\n*:*:*:*:no");
        assert_eq!(password(file.as_bytes(), ["h", "1", "d", secret]), Some(secret.into()));
    }
}

fn unescaped_passwords_do_not_leak(secret: &str) {
    for text in [
        format!("postgres://u:{secret}@h/d"),
        format!("postgres://u:{secret}@h:1/d?sslmode=require"),
        format!("postgres://h:1/d?password={secret}"),
        format!("postgres://h:1?password={secret}&user=u"),
        format!("host=h password={secret} user=u"),
    ] {
        let shown = match parse(&text) {
            Ok(mut values) => {
                values.remove("password");
                values.values().map(|value| String::from_utf8_lossy(value)).collect()
            }
            Err(error) => format!("{error:?}"),
        };
        assert!(!shown.contains("SECRET"), "{text:?} shows {shown:?}");
    }
}

#[test]
fn hold_for_random_texts() {
    let alphabet: Vec<_> = "xxxx1é@@//??==&:,%#'\\[]* \n".chars().collect();
    let mut random = fastrand::Rng::with_seed(1);
    for length in (0..10).cycle().take(3_000) {
        check(&(0..length).filter_map(|_| random.choice(&alphabet)).collect::<String>());
    }
}
