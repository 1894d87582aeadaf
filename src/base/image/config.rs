//! An image's defaults for its containers: Docker's `Config`, in which any field may be `null`.

use std::collections::BTreeMap;

use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::types::object::{ContainerSpec, HealthConfig};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ImageConfig {
    #[serde(deserialize_with = "nullable")]
    pub user: String,
    #[serde(deserialize_with = "nullable")]
    pub working_dir: String,
    #[serde(deserialize_with = "nullable")]
    pub stop_signal: String,
    #[serde(deserialize_with = "words")]
    pub entrypoint: Vec<String>,
    #[serde(deserialize_with = "words")]
    pub cmd: Vec<String>,
    #[serde(deserialize_with = "words")]
    pub shell: Vec<String>,
    #[serde(deserialize_with = "nullable")]
    pub env: Vec<String>,
    #[serde(deserialize_with = "nullable")]
    pub labels: BTreeMap<String, String>,
    /// Paths in the container, sorted.
    #[serde(deserialize_with = "keys", serialize_with = "as_keys")]
    pub volumes: Vec<String>,
    /// Such as `80/tcp`, sorted.
    #[serde(deserialize_with = "keys", serialize_with = "as_keys")]
    pub exposed_ports: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub healthcheck: Option<ImageHealth>,
}

/// Times are in nanoseconds. Zero means unset.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ImageHealth {
    #[serde(deserialize_with = "words")]
    test: Vec<String>,
    #[serde(deserialize_with = "nullable")]
    interval: i64,
    #[serde(deserialize_with = "nullable")]
    timeout: i64,
    #[serde(deserialize_with = "nullable")]
    start_period: i64,
    #[serde(deserialize_with = "nullable")]
    start_interval: i64,
    #[serde(deserialize_with = "nullable")]
    retries: i64,
}

impl ImageConfig {
    /// The spec's check, with each unset field taken from the image, as Docker merges them.
    pub fn health_config(&self, spec: &ContainerSpec) -> HealthConfig {
        let own = spec.healthcheck.clone().unwrap_or_default();
        let image = self.healthcheck.clone().unwrap_or_default();
        let or_ms = |ms, ns: i64| if ms == 0 { u64::try_from(ns).unwrap_or(0).div_ceil(1_000_000) } else { ms };
        let mut test = if own.test.is_empty() { image.test } else { own.test };
        if !self.shell.is_empty() && test.first().is_some_and(|kind| kind == "CMD-SHELL") {
            test = [&["CMD".to_owned()], &self.shell[..], &test[1..]].concat();
        }
        HealthConfig {
            test,
            interval_ms: or_ms(own.interval_ms, image.interval),
            timeout_ms: or_ms(own.timeout_ms, image.timeout),
            retries: if own.retries == 0 { image.retries.try_into().unwrap_or(0) } else { own.retries },
            start_period_ms: or_ms(own.start_period_ms, image.start_period),
            start_interval_ms: or_ms(own.start_interval_ms, image.start_interval),
        }
    }
}

/// Go writes an empty list or map as `null`.
pub fn nullable<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(from: D) -> Result<T, D::Error> {
    Option::deserialize(from).map(Option::unwrap_or_default)
}

/// Docker takes a single string for a list of one.
fn words<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "a command is neither a string nor a list of strings")]
    enum Words {
        One(String),
        Many(Vec<String>),
    }
    Ok(match Option::deserialize(from)? {
        Some(Words::One(word)) if !word.is_empty() => vec![word],
        Some(Words::Many(words)) => words,
        _ => Vec::new(),
    })
}

fn keys<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    nullable::<_, BTreeMap<String, IgnoredAny>>(from).map(|map| map.into_keys().collect())
}

fn as_keys<S: Serializer>(keys: &[String], to: S) -> Result<S::Ok, S::Error> {
    to.collect_map(keys.iter().map(|key| (key, serde_json::Map::new())))
}
