//! JSON for a struct that gains fields and variants from release to release. The struct needs `#[serde(default)]`.
//!
//! A field that has its default is not written. A field that the reader does not know or cannot read is left out, and the
//! other fields still count.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

pub fn encode<T: Serialize + Default>(value: &T) -> String {
    update(EMPTY, &T::default(), value)
}

/// Text that is not JSON gives the default.
pub fn decode<T: DeserializeOwned + Default>(json: &str) -> T {
    serde_json::from_slice(json.as_bytes()).unwrap_or_else(|_| {
        let read = |fields: Fields| serde_json::from_slice::<T>(Value::from(fields).to_string().as_bytes()).ok();
        let mut fields: Fields = serde_json::from_slice(json.as_bytes()).unwrap_or_default();
        fields.retain(|name, value| {
            let alone: Fields = [(name.clone(), value.clone())].into_iter().collect();
            read(alone).is_some()
        });
        read(fields).unwrap_or_default()
    })
}

/// Writes into `json` the fields that differ between `before` and `after`. What a newer release has written there stays.
pub fn update<T: Serialize>(json: &str, before: &T, after: &T) -> String {
    let mut fields: Fields = serde_json::from_slice(json.as_bytes()).unwrap_or_default();
    let before = fields_of(before);
    fields.extend(fields_of(after).into_iter().filter(|(name, value)| before.get(name) != Some(value)));
    Value::from(fields).to_string()
}

/// The encoding of the default.
pub const EMPTY: &str = "{}";

type Fields = Map<String, Value>;

fn fields_of(value: &impl Serialize) -> Fields {
    let json = serde_json::to_vec(value).expect("it is plain data");
    serde_json::from_slice(&json).expect("it is a struct")
}
