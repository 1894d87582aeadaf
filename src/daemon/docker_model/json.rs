//! JSON as Go's `encoding/json` treats it.
//!
//! On reading, keys match without case, unknown keys are ignored, and `null` means absent. serde's derive does neither the
//! first nor the last, so [`model!`] implements [`FromJson`] instead. On writing, a field that has its default value is left
//! out; a field that must appear as zero is an `Option`.

use std::collections::BTreeMap;

use serde::{Serialize, Serializer};
use serde_json::Value;

use super::error::{ApiError, Result};
use skep_base::types::base64;

/// Declares structs whose fields are written `"JsonKey" name: Type`.
macro_rules! model {
    ($($(#[$doc:meta])* struct $name:ident { $($key:literal $field:ident: $type:ty,)* })*) => {$(
        $(#[$doc])*
        #[derive(Default, PartialEq, serde::Serialize)]
        pub struct $name {
            $(
                #[serde(rename = $key, skip_serializing_if = "crate::docker_model::json::is_default")]
                pub $field: $type,
            )*
        }

        impl $crate::docker_model::json::FromJson for $name {
            fn from_value(value: serde_json::Value) -> $crate::docker_model::error::Result<Self> {
                let mut object = Self::default();
                for (key, value) in $crate::docker_model::json::members(value)? {
                    $(if key.eq_ignore_ascii_case($key) {
                        object.$field = $crate::docker_model::json::field($key, value)?;
                        continue;
                    })*
                }
                Ok(object)
            }
        }
    )*};
}
pub(crate) use model;

/// Gives the variants of stored enums their words in the API.
macro_rules! words {
    ($($type:ty { $($word:literal $variant:ident,)* })*) => {$(
        impl $crate::docker_model::json::Words for $type {
            const WORDS: &[(&str, Self)] = &[$(($word, Self::$variant)),*];

            fn word(self) -> &'static str {
                match self {
                    $(Self::$variant => $word,)*
                }
            }
        }
    )*};
}
pub(crate) use words;

pub trait FromJson: Default {
    /// `value` is not `null`.
    fn from_value(value: Value) -> Result<Self>;
}

/// Reads a request's body. serde_json refuses nesting deeper than 128.
pub fn parse<T: FromJson>(body: &[u8]) -> Result<T> {
    nullable(serde_json::from_slice(body).map_err(|error| ApiError::invalid(format!("invalid JSON: {error}")))?)
}

pub fn field<T: FromJson>(key: &str, value: Value) -> Result<T> {
    nullable(value).map_err(|error| error.within(key))
}

pub fn members(value: Value) -> Result<serde_json::Map<String, Value>> {
    match value {
        Value::Object(members) => Ok(members),
        _ => Err(expected("an object")),
    }
}

pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// `None` for a default value.
pub fn non_default<T: Default + PartialEq>(value: T) -> Option<T> {
    (!is_default(&value)).then_some(value)
}

/// `{}`.
#[derive(Default, PartialEq, Serialize)]
pub struct Empty {}

impl FromJson for Empty {
    fn from_value(value: Value) -> Result<Self> {
        members(value).map(|_| Self {})
    }
}

/// A stored duration in milliseconds, which the API counts in nanoseconds. Rounded up, since zero often means "default".
#[derive(Clone, Copy, Default, PartialEq)]
pub struct Millis(pub u64);

impl FromJson for Millis {
    fn from_value(value: Value) -> Result<Self> {
        let nanos = value.as_u64().ok_or_else(|| expected("a duration in nanoseconds, 0 or more"))?;
        Ok(Self(nanos.div_ceil(1_000_000)))
    }
}

impl Serialize for Millis {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        serializer.serialize_i64(self.0.saturating_mul(1_000_000).try_into().unwrap_or(i64::MAX))
    }
}

/// Bytes in standard base64.
#[derive(Default, PartialEq)]
pub struct Base64(pub Vec<u8>);

impl FromJson for Base64 {
    fn from_value(value: Value) -> Result<Self> {
        let text = zeroize::Zeroizing::new(String::from_value(value)?);
        // Go skips line breaks, so the output of `base64 FILE` is valid.
        let text = zeroize::Zeroizing::new(text.replace(['\r', '\n'], ""));
        base64::decode(&text).map(Self).ok_or_else(|| expected("base64"))
    }
}

impl Serialize for Base64 {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        serializer.serialize_str(&base64::encode(&self.0))
    }
}

/// An enum with a word for each variant; see [`words!`].
pub trait Words: Copy + 'static {
    const WORDS: &[(&str, Self)];

    fn word(self) -> &'static str;

    fn from_word(text: &str) -> Result<Self> {
        let found = Self::WORDS.iter().find(|(word, _)| word.eq_ignore_ascii_case(text));
        found.map(|(_, value)| *value).ok_or_else(|| {
            let words: Vec<&str> = Self::WORDS.iter().map(|(word, _)| *word).collect();
            ApiError::invalid(format!("{text:.80?} is not one of {}", words.join(", ")))
        })
    }
}

/// An enum field. `None` if it is absent or `""`.
#[derive(Clone, Copy, PartialEq)]
pub struct Word<T>(pub Option<T>);

impl<T: Default> Word<T> {
    pub fn or_default(self) -> T {
        self.0.unwrap_or_default()
    }
}

impl<T> Default for Word<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T> From<T> for Word<T> {
    fn from(value: T) -> Self {
        Self(Some(value))
    }
}

impl<T: Words> FromJson for Word<T> {
    fn from_value(value: Value) -> Result<Self> {
        non_default(String::from_value(value)?).map(|text| T::from_word(&text)).transpose().map(Self)
    }
}

impl<T: Words> Serialize for Word<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        serializer.serialize_str(self.0.map_or("", T::word))
    }
}

impl FromJson for Value {
    fn from_value(value: Value) -> Result<Self> {
        Ok(value)
    }
}

impl<T: FromJson> FromJson for Option<T> {
    fn from_value(value: Value) -> Result<Self> {
        T::from_value(value).map(Some)
    }
}

impl<T: FromJson> FromJson for Vec<T> {
    fn from_value(value: Value) -> Result<Self> {
        match value {
            Value::Array(items) if items.len() > MAX_ITEMS => Err(expected(&format!("at most {MAX_ITEMS} items"))),
            Value::Array(items) => items.into_iter().map(nullable).collect(),
            _ => Err(expected("an array")),
        }
    }
}

impl<T: FromJson> FromJson for BTreeMap<String, T> {
    fn from_value(value: Value) -> Result<Self> {
        members(value)?.into_iter().map(|(key, value)| Ok((key, nullable(value)?))).collect()
    }
}

macro_rules! scalars {
    ($($type:ty: $what:literal,)*) => {$(
        impl FromJson for $type {
            fn from_value(value: Value) -> Result<Self> {
                // serde's message would quote the value, which may be secret.
                serde_json::from_value(value).map_err(|_| expected($what))
            }
        }
    )*};
}

scalars! {
    String: "a string",
    bool: "true or false",
    u32: "a whole number from 0 to 4294967295",
    u64: "a whole number, 0 or more",
    i64: "a whole number",
    f32: "a number",
}

fn nullable<T: FromJson>(value: Value) -> Result<T> {
    if value.is_null() { Ok(T::default()) } else { T::from_value(value) }
}

fn expected(what: &str) -> ApiError {
    ApiError::invalid(format!("expected {what}"))
}

/// An item such as `{}` takes hundreds of bytes once it is read. No spec within its size limit has more items.
const MAX_ITEMS: usize = 16_384;
