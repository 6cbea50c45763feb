//! Items as JSON, and the check that a pushed item can be read back. No error quotes an item, as it may hold secrets.

use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::ser::{self, Serialize, Serializer};
use serde_json::Error;

use super::error::PushError;
use super::payload::{Decode, IntoItem, decode_safely};

/// How the messages of serde's own errors begin.
const KINDS: [&str; 7] = [
    "invalid type",
    "invalid value",
    "invalid length",
    "unknown variant",
    "unknown field",
    "missing field",
    "duplicate field",
];

/// Says why a text is not a `T`, by the kind of the error and its position.
fn describe<T: DeserializeOwned>(error: &Error, text: &str) -> String {
    let message = error.to_string();
    if !error.is_data() {
        // The parser's messages are constants, with a position.
        return message;
    }
    // A type can put anything into a message, so no part of it is copied.
    let kind = KINDS.into_iter().find(|kind| message.starts_with(kind)).unwrap_or("custom error");
    let (line, column) = match error.line() {
        0 => stopping_point::<T>(text.as_bytes()),
        line => (line, error.column()),
    };
    format!("{kind} at line {line} column {column}")
}

/// Returns the line and column at which decoding stops. An error lacks them if a type raises it after reading a value.
fn stopping_point<T: DeserializeOwned>(text: &[u8]) -> (usize, usize) {
    let mut unread = text;
    drop(serde_json::from_reader::<_, T>(&mut unread));
    let lines = text[..text.len() - unread.len()].split(|byte| *byte == b'\n');
    (lines.clone().count(), lines.map(<[u8]>::len).next_back().unwrap_or(0))
}

pub(super) fn decode<T: DeserializeOwned>(text: &Arc<str>) -> Result<Arc<T>, String> {
    let item = serde_json::from_str(text).map(Arc::new);
    item.map_err(|error| format!("the item cannot be decoded: {}", describe::<T>(&error, text)))
}

impl<T: Serialize> IntoItem<T> for T {
    fn into_item(self) -> Result<String, PushError> {
        serde_json::to_string(&self).map_err(unserializable)
    }

    fn into_checked_item(self, decode: Decode<T>) -> Result<String, PushError> {
        let text = serde_json::to_string(&self).map_err(unserializable)?;
        let hint = "JSON stores NaN, an infinity and `Some(None)` as null";
        let lost = if text.contains("null") { false_nulls(&self)? } else { 0 };
        match decode_safely(decode, &text.as_str().into()) {
            // A type may have its own way to read them back.
            Ok(read) if lost == 0 || false_nulls(&*read)? == lost => Ok(text),
            Ok(_) => Err(PushError::Invalid(format!("the item would change: {hint}"))),
            Err(reason) if lost > 0 => Err(PushError::Invalid(format!("{reason}; {hint}"))),
            Err(reason) => Err(PushError::Invalid(reason)),
        }
    }
}

fn unserializable(error: Error) -> PushError {
    let reason = if error.is_data() { "custom error".into() } else { error.to_string() };
    PushError::Invalid(format!("the item cannot be serialized: {reason}"))
}

/// Counts the values that JSON stores as null although they are something else.
fn false_nulls(value: &impl Serialize) -> Result<usize, PushError> {
    let mut counter = NullCounter(0);
    value.serialize(&mut counter).map_err(unserializable)?;
    Ok(counter.0)
}

/// A serializer whose result says whether a value becomes null.
struct NullCounter(usize);

impl NullCounter {
    fn count(&mut self, is_false_null: bool) -> Result<bool, Error> {
        self.0 += usize::from(is_false_null);
        Ok(is_false_null)
    }
}

macro_rules! scalars {
    ($is_null:literal: $($method:ident($($argument:ty),*))*) => {$(
        fn $method(self, $(_: $argument),*) -> Result<bool, Error> {
            Ok($is_null)
        }
    )*};
}

macro_rules! containers {
    ($($name:ident = $method:ident($($argument:ty),*))*) => {$(
        type $name = Self;

        fn $method(self, $(_: $argument),*) -> Result<Self, Error> {
            Ok(self)
        }
    )*};
}

impl Serializer for &mut NullCounter {
    type Ok = bool;
    type Error = Error;

    scalars!(true: serialize_none() serialize_unit() serialize_unit_struct(&str));
    scalars!(false:
        serialize_bool(bool) serialize_char(char) serialize_str(&str) serialize_bytes(&[u8])
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128)
        serialize_unit_variant(&str, u32, &str)
    );
    containers!(
        SerializeSeq = serialize_seq(Option<usize>)
        SerializeTuple = serialize_tuple(usize)
        SerializeTupleStruct = serialize_tuple_struct(&str, usize)
        SerializeTupleVariant = serialize_tuple_variant(&str, u32, &str, usize)
        SerializeMap = serialize_map(Option<usize>)
        SerializeStruct = serialize_struct(&str, usize)
        SerializeStructVariant = serialize_struct_variant(&str, u32, &str, usize)
    );

    fn serialize_f32(self, value: f32) -> Result<bool, Error> {
        self.count(!value.is_finite())
    }

    fn serialize_f64(self, value: f64) -> Result<bool, Error> {
        self.count(!value.is_finite())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<bool, Error> {
        let is_null = value.serialize(&mut *self)?;
        self.count(is_null)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &str,
        value: &T,
    ) -> Result<bool, Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        _: u32,
        _: &str,
        value: &T,
    ) -> Result<bool, Error> {
        value.serialize(self).map(|_| false)
    }
}

macro_rules! elements {
    ($($name:ident: $($method:ident($($key:ty)?)),+;)*) => {$(
        impl ser::$name for &mut NullCounter {
            type Ok = bool;
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $(_: $key,)? value: &T) -> Result<(), Error> {
                value.serialize(&mut **self).map(drop)
            })+

            fn end(self) -> Result<bool, Error> {
                Ok(false)
            }
        }
    )*};
}

elements! {
    SerializeSeq: serialize_element();
    SerializeTuple: serialize_element();
    SerializeTupleStruct: serialize_field();
    SerializeTupleVariant: serialize_field();
    SerializeMap: serialize_key(), serialize_value();
    SerializeStruct: serialize_field(&str);
    SerializeStructVariant: serialize_field(&str);
}
