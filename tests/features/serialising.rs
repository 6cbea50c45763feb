//! Ids, figures and reports as JSON, and back.

use std::collections::BTreeMap;
use std::fmt::Debug;

use leasehold::metrics::Stats;
use leasehold::table::{EndCause, EndEvent, HolderId, LeaseInfo, Waiting};
use leasehold::{Cause, End, Holding, Token};
use serde::de::value::{self, I64Deserializer, MapDeserializer};
use serde::de::{DeserializeOwned, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use crate::support::{TERM, Task, World};

#[track_caller]
fn round_trip<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T) -> String {
    let json = serde_json::to_string(value).unwrap();
    assert_eq!(&serde_json::from_str::<T>(&json).unwrap(), value, "{json}");
    json
}

#[test]
fn values_come_back_as_they_were() {
    let world = World::shared();
    let mut ends = world.leases.ends();
    let mut reports = world.table.subscribe(10).unwrap();
    let lease = world.acquire("ann", 1);
    let bob = world.holder("bob");
    let waiting = Task::waiting(bob.acquire(1));
    world.pass(TERM / 2);
    let holdings = world.leases.holdings();
    assert!(round_trip::<Vec<Holding<u64>>>(&holdings).contains(r#""holder":"ann""#));
    round_trip::<Vec<Waiting<u64>>>(&world.table.waiting());
    round_trip::<Option<LeaseInfo>>(&world.table.inspect(&1));
    drop((waiting, lease));
    assert!(round_trip::<End<u64>>(&ends.try_recv().unwrap()).contains(r#""cause":"released""#));
    round_trip::<EndEvent<u64>>(&reports.try_recv().unwrap());
    round_trip::<Stats>(&world.leases.stats());
}

#[test]
fn ids_are_numbers_and_wrong_ones_are_refused() {
    assert_eq!(round_trip(&HolderId::new(7).unwrap()), "7");
    assert_eq!(round_trip(&Token::new(9).unwrap()), "9");
    assert!(serde_json::from_str::<HolderId>("0").is_err());
    assert!(serde_json::from_str::<HolderId>(&u64::MAX.to_string()).is_err());
    assert!(serde_json::from_str::<Token>("0").is_err());
}

#[test]
fn a_token_that_a_double_could_round_is_a_string() {
    let token = |number| Token::new(number).unwrap();
    assert_eq!(round_trip(&token((1 << 53) - 1)), "9007199254740991");
    assert_eq!(round_trip(&token(1 << 53)), r#""9007199254740992""#);
    assert_eq!(round_trip(&token(u64::MAX)), r#""18446744073709551615""#);
    assert_eq!(round_trip(&BTreeMap::from([(token(7), 1)])), r#"{"7":1}"#);
    round_trip(&BTreeMap::from([(token(u64::MAX), 1)]));
}

#[test]
fn a_token_is_read_from_a_number_or_a_string() {
    for number in [1, 1 << 53, u64::MAX] {
        for json in [format!("{number}"), format!(r#""{number}""#)] {
            assert_eq!(serde_json::from_str::<Token>(&json).unwrap().get(), number);
        }
    }
    for json in [r#""0""#, r#""""#, r#""x""#, r#""18446744073709551616""#, "-1", "1.5", "null"] {
        assert!(serde_json::from_str::<Token>(json).is_err(), "{json}");
    }
    // Formats such as TOML have only signed integers.
    let signed = |number| Token::deserialize(I64Deserializer::<value::Error>::new(number)).ok();
    assert_eq!([7, 0, -7].map(signed), [Token::new(7), None, None]);
}

/// `quick-xml` presents `<token>7</token>` as a map.
#[test]
fn a_token_is_read_from_an_xml_element() {
    let read = |entries: &[(&str, &str)]| {
        Token::deserialize(MapDeserializer::<_, value::Error>::new(entries.iter().copied())).ok()
    };
    assert_eq!(read(&[("$text", "7")]), Token::new(7));
    assert_eq!(read(&[("@xmlns", "urn:a"), ("@id", "8"), ("$text", "7")]), Token::new(7));
    for entries in [&[][..], &[("$text", "0")], &[("@id", "7")], &[("$text", "7"), ("id", "8")]] {
        assert_eq!(read(entries), None, "{entries:?}");
    }
    assert_eq!([read(&[("id", "7")]), read(&[("$ne", "7")])], [None, None]);
}

/// A BSON document is built in the human-readable form, and read back from its bytes in the other one.
#[test]
fn a_binary_format_that_has_a_string_is_read() {
    struct Binary(&'static str);

    impl<'de> Deserializer<'de> for Binary {
        type Error = value::Error;

        fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, value::Error> {
            visitor.visit_str(self.0)
        }

        fn is_human_readable(&self) -> bool {
            false
        }

        serde::forward_to_deserialize_any! {
            bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct
            newtype_struct seq tuple tuple_struct map struct enum identifier ignored_any
        }
    }

    assert_eq!(Token::deserialize(Binary("9007199254740992")).ok(), Token::new(1 << 53));
}

#[test]
fn causes_have_the_names_of_the_labels() {
    assert_eq!(round_trip(&Cause::HolderEnded), r#""holder_ended""#);
    assert_eq!(round_trip(&EndCause::Expired), r#""expired""#);
}

#[test]
fn figures_of_an_older_version_can_be_read() {
    assert_eq!(serde_json::from_str::<Stats>(r#"{"grants":3}"#).unwrap().grants, 3);
}
