//! No error, stored reason or log record quotes an item.

use std::collections::BTreeMap;
use std::error::Error;
use std::iter::successors;
use std::time::Duration;

use leasehold_postgres::claims::PushOptions;
use leasehold_postgres::connect;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

use crate::logged;
use crate::support::{LONG, client, server};

const SECRET: &str = "4111222233334444";

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
enum Item {
    Number(u8),
    Pair(u8, u8),
    Card { number: String },
    Checked(Checked),
    Map(BTreeMap<u8, u8>),
}

/// Its errors quote its text. It can be written unless that starts with `!`, and never be read.
struct Checked(String);

impl Serialize for Checked {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.0.starts_with('!') {
            return Err(ser::Error::custom(&self.0));
        }
        serializer.serialize_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for Checked {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Err(de::Error::custom(String::deserialize(deserializer)?))
    }
}

/// Returns all that a program can print of an error.
fn printed(error: &(dyn Error + 'static)) -> String {
    let chain = successors(Some(error), |error| (*error).source());
    chain.map(|error| format!("{error} {error:?}")).collect::<Vec<_>>().join("\n")
}

fn assert_nothing_is_logged() {
    logged::flush();
    assert_eq!(logged::lines().iter().find(|line| line.contains(SECRET)), None);
}

#[tokio::test]
async fn the_reason_for_an_undecodable_item_has_only_a_kind_and_a_position() {
    let texts = server().connect(LONG).name_space("secret items").claims().await.unwrap();
    let worker = texts.json::<Item>().defer_undecodable(Duration::ZERO).worker("ann", LONG);
    for (item, kind) in [
        (r#"{"Number": "$"}"#, "invalid type"),
        (r#"{"Number": ", expected $"}"#, "invalid type"),
        (r#"{"Number": $}"#, "invalid value"),
        (r#"{"Pair": [1]}"#, "invalid length"),
        (r#"{"$": 1}"#, "unknown variant"),
        (r#"{"Card": {"$": 1}}"#, "unknown field"),
        (r#"{"Card": {}}"#, "missing field"),
        (r#"{"Card": {"number": "$", "number": ""}}"#, "duplicate field"),
        (r#"{"Map": {"$": 1}}"#, "invalid value"),
        (r#"{"Checked": "$"}"#, "custom error"),
        (r#"{"Checked": "missing field `$`"}"#, "missing field"),
        (r#"{"Number" $}"#, "expected `:`"),
        (r#"{"Checked": "$"#, "EOF while parsing a string"),
    ] {
        texts.push("bad", item.replace('$', SECRET)).await.unwrap();
        assert!(worker.next().timeout(Duration::ZERO).await.is_err());
        let reason = texts.buried().await.unwrap().remove(0).last_error.unwrap();
        let (start, column) = reason.rsplit_once(' ').unwrap();
        assert_eq!(start, format!("the item cannot be decoded: {kind} at line 1 column"), "{item}");
        assert!(column.parse::<u8>().is_ok(), "{reason}");
        texts.remove("bad").await.unwrap();
    }
    assert_nothing_is_logged();
}

#[tokio::test]
async fn a_push_that_its_type_rejects_quotes_nothing() {
    let jobs = server().connect(LONG).name_space("secret pushes").claims().await.unwrap();
    for (text, reason) in [(SECRET.into(), "decoded"), (format!("!{SECRET}"), "serialized")] {
        let error = jobs.json::<Item>().push("a", Item::Checked(Checked(text))).await.unwrap_err();
        let text = printed(&error);
        assert!(text.contains(reason) && !text.contains(SECRET), "{text}");
    }
}

#[tokio::test]
async fn a_push_that_the_database_rejects_quotes_nothing() {
    let url = server().database("secret_rows", "ENCODING 'LATIN1'").await;
    let jobs = connect(&url).migrate().claims().await.unwrap();
    let mut admin = client(&url).await;
    let check = "ALTER TABLE leasehold.item ADD CONSTRAINT short CHECK (length(item) < 9)";
    admin.batch_execute(check).await.unwrap();
    for (item, quote, reason) in [(SECRET, SECRET, "\"short\""), ("€", "0xe2", "encoding")] {
        let mut errors = vec![jobs.push("a", item).await];
        let transaction = admin.transaction().await.unwrap();
        errors.push(jobs.push_in(&transaction, "a", item, PushOptions::new()).await);
        #[cfg(feature = "sqlx")]
        {
            use sqlx::Connection;

            let mut client = sqlx::PgConnection::connect(&url).await.unwrap();
            let mut transaction = client.begin().await.unwrap();
            errors.push(jobs.push_in_sqlx(&mut transaction, "a", item, PushOptions::new()).await);
        }
        for error in errors {
            let text = printed(&error.unwrap_err());
            assert!(text.contains(reason) && !text.contains(quote), "{text}");
        }
    }
    assert_nothing_is_logged();
}
