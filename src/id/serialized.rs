//! The `serde` forms of a [`Token`]: a number, or a string where a reader could round that number.

use core::fmt;

use serde::de::{Error, IgnoredAny, MapAccess, Unexpected, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::Token;

/// The largest integer that no other one rounds to as a double.
const EXACT_MAX: u64 = (1 << f64::MANTISSA_DIGITS) - 1;

impl Serialize for Token {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.get() > EXACT_MAX && serializer.is_human_readable() {
            serializer.collect_str(self)
        } else {
            serializer.serialize_u64(self.get())
        }
    }
}

impl<'de> Deserialize<'de> for Token {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            deserializer.deserialize_any(NumberOrString)
        } else {
            // A binary format may not store what type comes next. One that does, such as BSON, can have a string.
            deserializer.deserialize_u64(NumberOrString)
        }
    }
}

struct NumberOrString;

impl<'de> Visitor<'de> for NumberOrString {
    type Value = Token;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a fencing token: an integer from 1 to 2^64 - 1, as a number or a string")
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Token, E> {
        Token::new(number).ok_or_else(|| E::invalid_value(Unexpected::Unsigned(number), &self))
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<Token, E> {
        let token = u64::try_from(number).ok().and_then(Token::new);
        token.ok_or_else(|| E::invalid_value(Unexpected::Signed(number), &self))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Token, E> {
        text.parse().map_err(|_| E::invalid_value(Unexpected::Str(text), &self))
    }

    /// Reads an XML element, which is a map of its attributes and then its text, under a name such as `$text` or `#text`.
    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Token, A::Error> {
        let mut name: Option<String> = map.next_key()?;
        // Skip the attributes, such as `@xmlns`.
        while name.as_ref().is_some_and(|name| name.starts_with('@')) {
            map.next_value::<IgnoredAny>()?;
            name = map.next_key()?;
        }
        if matches!(name.as_deref(), Some("$text" | "$value" | "#text")) {
            let text: String = map.next_value()?;
            if map.next_key::<IgnoredAny>()?.is_none() {
                return self.visit_str(text.trim());
            }
        }
        Err(Error::invalid_type(Unexpected::Map, &self))
    }
}
