//! Reads a mapping key by key. It remembers which keys were asked for, and reports any other key as an error.

use std::collections::BTreeMap;

use super::node::{Integer, Node, Value, Warnings};
use crate::syntax::values;
use skep_base::types::Status;

/// A mapping that is being read.
pub struct Fields<'a> {
    node: &'a Node,
    /// The keys that the reader has asked for so far.
    known: Vec<&'static str>,
}

/// Reads a mapping with `reader`, and then refuses the keys that `reader` did not ask for. Null is an empty mapping.
pub fn read<'a, T>(node: &'a Node, reader: impl FnOnce(&mut Fields<'a>) -> Result<T, Status>) -> Result<T, Status> {
    if !node.is_null() {
        // This call is made only for its error, which says that a mapping was expected.
        node.map()?;
    }
    let mut fields = Fields { node, known: Vec::new() };
    let result = reader(&mut fields)?;
    fields.refuse_unknown()?;
    Ok(result)
}

/// Reads some keys of a mapping. Unlike [`read`], it accepts unknown keys, because another reader checks them.
pub fn read_some<'a, T>(
    node: &'a Node,
    reader: impl FnOnce(&mut Fields<'a>) -> Result<T, Status>,
) -> Result<T, Status> {
    reader(&mut Fields { node, known: Vec::new() })
}

impl<'a> Fields<'a> {
    /// Marks `key` as known, and returns its value unless that is absent or null.
    pub fn get(&mut self, key: &'static str) -> Option<&'a Node> {
        self.known.push(key);
        self.node.get(key)
    }

    /// Returns the value of the required `key`. If `key` is missing but seems to be misspelled, the error points to the
    /// misspelling.
    pub fn require(&mut self, key: &'static str) -> Result<&'a Node, Status> {
        if let Some(node) = self.get(key) {
            return Ok(node);
        }
        for (written_key, node) in self.entries() {
            if written_key != key && similarity(written_key, key) > SIMILAR {
                return Err(node.error("unknown key").with_hint(format!("did you mean {key}?")));
            }
        }
        Err(self.node.error(format!("{key} is missing")))
    }

    /// Returns the text of `key`, or an empty string if the key is absent.
    pub fn text(&mut self, key: &'static str) -> Result<String, Status> {
        let Some(node) = self.get(key) else { return Ok(String::new()) };
        Ok(node.text()?.to_owned())
    }

    /// Parses the text of `key` with `parser`. An unset variable expands to an empty string, so an empty string counts
    /// as an absent key.
    pub fn parse<T>(
        &mut self,
        key: &'static str,
        parser: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<Option<T>, Status> {
        match self.get(key) {
            Some(node) if !node.is_empty_text() => Ok(Some(node.parse(parser)?)),
            _ => Ok(None),
        }
    }

    pub fn duration_ms(&mut self, key: &'static str) -> Result<Option<u64>, Status> {
        self.parse(key, values::duration_ms)
    }

    pub fn integer<T: Integer>(&mut self, key: &'static str) -> Result<Option<T>, Status> {
        let Some(node) = self.get(key) else { return Ok(None) };
        Ok(Some(node.integer()?))
    }

    /// Returns the boolean value of `key`, or false if the key is absent.
    pub fn flag(&mut self, key: &'static str) -> Result<bool, Status> {
        self.flag_or(key, false)
    }

    /// Returns the boolean value of `key`, or `default` if the key is absent.
    pub fn flag_or(&mut self, key: &'static str, default: bool) -> Result<bool, Status> {
        self.get(key).map_or(Ok(default), Node::boolean)
    }

    /// Reads each item of the list under `key` with `read_item`. An absent key is an empty list.
    pub fn list<T>(
        &mut self,
        key: &'static str,
        read_item: impl FnMut(&'a Node) -> Result<T, Status>,
    ) -> Result<Vec<T>, Status> {
        let Some(node) = self.get(key) else { return Ok(Vec::new()) };
        node.list()?.iter().map(read_item).collect()
    }

    pub fn texts(&mut self, key: &'static str) -> Result<Vec<String>, Status> {
        self.list(key, |item| item.text().map(str::to_owned))
    }

    /// Returns the entries of the mapping under `key`. The user chooses the names in that mapping, so any name is
    /// allowed.
    pub fn named(
        &mut self,
        key: &'static str,
    ) -> Result<impl Iterator<Item = (&'a String, &'a Node)> + use<'a>, Status> {
        let map = match self.get(key) {
            Some(node) => Some(node.map()?),
            None => None,
        };
        Ok(map.into_iter().flatten())
    }

    /// Returns the mapping of strings under `key`, such as labels or options. A null value becomes an empty string.
    pub fn pairs(&mut self, key: &'static str) -> Result<BTreeMap<String, String>, Status> {
        let mut pairs = BTreeMap::new();
        for (name, node) in self.named(key)? {
            let value = if node.is_null() { "" } else { node.text()? };
            pairs.insert(name.clone(), value.to_owned());
        }
        Ok(pairs)
    }

    /// Reads the mapping under `key` with `reader`. Returns `None` if the key is absent.
    pub fn nested<T>(
        &mut self,
        key: &'static str,
        reader: impl FnOnce(&mut Self) -> Result<T, Status>,
    ) -> Result<Option<T>, Status> {
        let Some(node) = self.get(key) else { return Ok(None) };
        Ok(Some(read(node, reader)?))
    }

    /// Accepts `keys` without reading them. For each key that is present, the user is warned that the key has no
    /// effect.
    pub fn ignore(&mut self, keys: &[&'static str], warnings: &mut Warnings) {
        self.ignore_because(keys, "has no effect in a stack", warnings);
    }

    /// Accepts `keys`, and adds `warning` for each one that is present.
    pub fn ignore_because(&mut self, keys: &[&'static str], warning: &str, warnings: &mut Warnings) {
        for &key in keys {
            if let Some(node) = self.get(key) {
                warnings.remark(&node.location, warning);
            }
        }
    }

    /// Refuses keys of Compose that are not supported and cannot be ignored. Each pair is a key and the hint for it.
    /// A key whose value is false or an empty list asks for nothing, and is accepted.
    pub fn refuse(&mut self, keys: &[(&'static str, &str)]) -> Result<(), Status> {
        for (key, hint) in keys {
            if let Some(node) = self.get(key)
                && node.text().ok() != Some("false")
                && !node.list().is_ok_and(<[Node]>::is_empty)
            {
                return Err(node.error("not supported in a stack").with_hint(*hint));
            }
        }
        Ok(())
    }

    /// Returns the keys and values of the mapping. A value that is not a mapping has no entries.
    fn entries(&self) -> impl Iterator<Item = (&'a String, &'a Node)> + use<'a> {
        let map = if let Value::Map(map) = &self.node.value { Some(map) } else { None };
        map.into_iter().flatten()
    }

    /// Fails if the mapping has a key that the reader has not asked for. The error points to the first such key in the
    /// file. Keys that begin with `x-` are always allowed.
    fn refuse_unknown(&self) -> Result<(), Status> {
        let is_allowed = |key: &str| key.starts_with("x-") || self.known.contains(&key);
        let unknown_entries = self.entries().filter(|(key, _)| !is_allowed(key));
        let first_unknown = unknown_entries.min_by_key(|(_, node)| node.location.line);
        let Some((key, node)) = first_unknown else { return Ok(()) };
        Err(node.error("unknown key").with_hint(self.hint_for_unknown(key)))
    }

    /// Returns the hint for the error about `unknown_key`. The hint suggests the most similar known key, if any.
    fn hint_for_unknown(&self, unknown_key: &str) -> String {
        let mut most_similar = None;
        let mut best_score = SIMILAR;
        for known_key in &self.known {
            let score = similarity(unknown_key, known_key);
            if score > SIMILAR && score >= best_score {
                most_similar = Some(known_key);
                best_score = score;
            }
        }
        if let Some(known_key) = most_similar {
            return format!("did you mean {known_key}?");
        }
        if self.known.len() <= MAX_LISTED_KEYS {
            return format!("the keys here are {}", self.known.join(", "));
        }
        "check its indentation; a key of your own begins with x-".to_owned()
    }
}

/// Returns how similar two keys are, from 0 to 1. The case of `typed` is ignored.
fn similarity(typed: &str, known: &str) -> f64 {
    strsim::jaro(&typed.to_ascii_lowercase(), known)
}

/// A hint lists the known keys of a mapping only if there are at most this many.
const MAX_LISTED_KEYS: usize = 12;
/// The Jaro similarity above which a key is taken for a misspelling of another.
const SIMILAR: f64 = 0.85;
