//! A faulty encoding of [`Odd`], for patterns on a remote backend. As a key, it prints only its last digit. As a value, it
//! decodes only "good", and panics at "panic".

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use leasehold::Value;

use super::keys::{Census, Odd, planned_panic};

impl fmt::Display for Odd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (self.id % 10).fmt(f)
    }
}

impl FromStr for Odd {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        Ok(Self::new(text.parse::<u8>()?.into(), &Census::new()))
    }
}

impl Value for Odd {
    fn encode(&self) -> Vec<u8> {
        b"good".into()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        match bytes {
            b"good" => Some(Self::new(0, &Census::new())),
            b"panic" => planned_panic(),
            _ => None,
        }
    }
}
