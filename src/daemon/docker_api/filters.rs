//! The `filters` parameter of lists and events.

use std::collections::BTreeMap;

use regex_lite::RegexBuilder;
use serde_json::Value;

use crate::docker_model::error::{ApiError, Result};
use crate::docker_model::json::{self, FromJson, Words};
use skep_base::http::Query;
use skep_base::types::api::Filter;

/// An object must match every key, and any value of a key. Labels are the exception: it must have them all.
#[derive(Clone, Debug, Default)]
pub struct Filters(BTreeMap<String, Values>);

impl Filters {
    /// Refuses keys that are not in `keys`.
    pub fn parse(query: &Query, keys: &[&str]) -> Result<Self> {
        let filters = Self::parse_any(query)?;
        match filters.0.keys().find(|key| !keys.contains(&key.as_str())) {
            Some(key) => Err(ApiError::invalid(format!("invalid filter '{key:.80}': use {}", keys.join(", ")))),
            None => Ok(filters),
        }
    }

    /// For filters that go on to the engine.
    pub fn parse_any(query: &Query) -> Result<Self> {
        let Some(text) = query.get("filters").filter(|text| !text.is_empty()) else { return Ok(Self::default()) };
        Ok(Self(json::parse(text.as_bytes()).map_err(|error| error.within("invalid filter"))?))
    }

    /// Removes a key, and returns its values.
    pub fn take(&mut self, key: &str) -> Vec<String> {
        self.0.remove(key).unwrap_or_default().0
    }

    pub fn set(&mut self, key: &str, values: Vec<String>) {
        self.0.insert(key.to_owned(), Values(values));
    }

    /// As the engine takes them.
    pub fn to_json(&self) -> Value {
        let set = |values: &Values| values.0.iter().map(|value| (value.clone(), true)).collect::<Value>();
        self.0
            .iter()
            .filter(|(_, values)| !values.0.is_empty())
            .map(|(key, values)| (key.clone(), set(values)))
            .collect()
    }

    pub fn values(&self, key: &str) -> &[String] {
        self.0.get(key).map_or(&[], |values| &values.0)
    }

    /// The values of a key that names variants of an enum.
    pub fn words<T: Words>(&self, key: &str) -> Result<Vec<T>> {
        self.values(key).iter().map(|value| T::from_word(value).map_err(|error| error.within(key))).collect()
    }

    /// Whether a value of `key` matches, or it has none.
    pub fn allows(&self, key: &str, matches: impl Fn(&str) -> bool) -> bool {
        self.values(key).is_empty() || self.values(key).iter().any(|value| matches(value))
    }

    pub fn allows_exactly(&self, key: &str, actual: &str) -> bool {
        self.allows(key, |value| value == actual)
    }

    /// For networks, containers and volumes, whose filter `name` takes regular expressions. As in Docker, an invalid one
    /// matches only itself.
    pub fn allows_name(&self, name: &str) -> bool {
        let compile = |pattern: &str| RegexBuilder::new(pattern).size_limit(MAX_PATTERN_BYTES).build();
        self.allows("name", |pattern| pattern == name || compile(pattern).is_ok_and(|it| it.is_match(name)))
    }

    pub fn allows_labels(&self, key: &str, labels: &BTreeMap<String, String>) -> bool {
        self.values(key).iter().all(|wanted| match wanted.split_once('=') {
            Some((name, value)) => labels.get(name).is_some_and(|own| own == value),
            None => labels.contains_key(wanted),
        })
    }

    /// The values of `label`, as the managers take them: one for each key. [`Self::allows_labels`] checks them all.
    pub fn labels(&self) -> BTreeMap<String, Option<String>> {
        let split = |text: &String| match text.split_once('=') {
            Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
            None => (text.clone(), None),
        };
        self.values("label").iter().map(split).collect()
    }

    /// The keys `id`, `name`, `names` and `label`.
    pub fn to_stored(&self) -> Filter {
        Filter {
            names: self.values("names").to_vec(),
            name_prefixes: self.values("name").to_vec(),
            id_prefixes: self.values("id").to_vec(),
            labels: self.labels(),
            kinds: Vec::new(),
        }
    }
}

/// Go clients send `{"a":true}`, and others `["a"]`.
#[derive(Clone, Debug, Default)]
struct Values(Vec<String>);

impl FromJson for Values {
    fn from_value(value: Value) -> Result<Self> {
        match value {
            Value::Object(set) => Ok(Self(set.into_iter().map(|(key, _)| key).collect())),
            list => Vec::from_value(list).map(Self),
        }
    }
}

const MAX_PATTERN_BYTES: usize = 64 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Filters> {
        Filters::parse(&Query::default().with("filters", text), &["label", "name"])
    }

    #[test]
    fn both_spellings_mean_the_same_and_labels_must_all_match() -> Result<()> {
        for text in [r#"{"label":{"a=b=c":true,"d":false}}"#, r#"{"label":["a=b=c","d"],"name":null}"#] {
            let filters = parse(text)?;
            let mut labels = BTreeMap::from([("a".to_owned(), "b=c".to_owned())]);
            assert!(!filters.allows_labels("label", &labels));
            labels.insert("d".to_owned(), "e".to_owned());
            assert!(filters.allows_labels("label", &labels) && filters.allows_exactly("name", "any"));
            assert_eq!(filters.labels(), [("a".into(), Some("b=c".into())), ("d".into(), None)].into());
        }
        Ok(())
    }

    #[test]
    fn a_name_is_matched_by_a_regular_expression() -> Result<()> {
        let filters = parse(r#"{"name":["^web\\.", "db|cache", "("]}"#)?;
        let allowed = ["web.1", "web2.1", "my-cache", "(", "other"].map(|name| filters.allows_name(name));
        assert_eq!(allowed, [true, false, true, true, false]);
        Ok(())
    }

    #[test]
    fn an_unknown_key_or_bad_json_is_refused() {
        for text in [r#"{"colour":["red"]}"#, r#"{"name":"x"}"#, "{"] {
            assert!(parse(text).is_err_and(|error| error.status == 400 && error.message.starts_with("invalid filter")));
        }
    }
}
