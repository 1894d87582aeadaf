//! The settings that a user gives a service as labels under `skep.`, because the released spec has no field for them.
//!
//! Each is one row of `table.rs`. Validation, feature levels, the replacement of tasks, `skep help labels` and `docs/reference/labels.md`
//! all come from [`ALL`]. Code that acts on a setting reads its row: `labels::DRAIN.of(&task.service_annotations.labels)`.
//!
//! Not here: rules that involve the rest of a spec (`manager/control`, `manager/settings`), and the labels that skep writes itself.
//!
//! # Adding a setting
//!
//! 1. Add a row to `table.rs`. `DRAIN` is one that nodes read, and `DNS_UNREADY` one that only managers read. Parsers go below the table.
//!    Test the bounds of a new one in `manager/settings/mod.rs`. A label's level is the floor by default. Give a new label the level of
//!    the release that adds it, because the previous release would not obey it.
//! 2. Run `SKEP_BLESS=1 cargo test --lib -- label settings`. It tests every row, and writes `docs/reference/labels.md`.
//!
//! Then use the value: `ROW.of(&service.spec.annotations.labels)` on a manager, or `ROW.of(&task.service_annotations.labels)` on a node.
//! If some specs leave it without effect, warn in `manager/settings/warnings.rs`.

pub mod duration;
pub mod schedule;
mod table;

use std::collections::BTreeMap;
use std::ops::Bound;

pub use table::*;

use crate::types::{Code, Status};

/// One setting. `R` is a [`Reader`] in a named row, and hides the type of the value in [`ALL`].
pub struct Label<R: ?Sized = dyn AnyReader> {
    pub key: &'static str,
    /// The feature level that the managers need. A row that states none has `OLDEST_LEVEL`.
    pub level: u32,
    /// The level that a task's node needs, and what `why` says that an older node is too old for. A row that
    /// states none runs on every node.
    pub node: Option<(u32, &'static str)>,
    pub on_change: OnChange,
    pub syntax: &'static str,
    /// A value whose effect is not the default.
    pub example: &'static str,
    pub default: &'static str,
    pub help: &'static str,
    /// The flags and Compose keys that write the label.
    pub set_by: Option<&'static str>,
    /// Relative to `docs/`.
    pub page: Option<&'static str>,
    pub reader: R,
}

/// What a new value does to the tasks that exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnChange {
    /// Read such a label from the service, because a task's copy may be stale.
    Keeps,
    /// A task keeps the value that it was created with, among its service labels.
    Replaces,
    /// Only for [`PROXY_PROTOCOL`]. Older tasks have stale copies of it, so `manager::settings::proxy_protocol` tracks it.
    ReplacesIfProxied,
    /// Only for [`ROUTE`]. It is read from the service, but a task cannot get another port.
    ReplacesIfPortIsNew,
}

/// Turns the text of a label into its value.
pub struct Reader<T> {
    parse: fn(&str) -> Result<T, String>,
    absent: fn() -> T,
    /// For stored text that another version accepted and this one cannot parse.
    unreadable: fn() -> T,
    is_family: bool,
}

/// A [`Reader`] of any type.
pub trait AnyReader: Sync {
    /// The error says what is wrong with the text.
    fn check(&self, text: &str) -> Result<(), String>;
    /// Whether two texts have the same value. `None` is an absent label.
    fn is_same(&self, left: Option<&str>, right: Option<&str>) -> bool;
    /// Whether a service may also have any number of labels `KEY.NAME`.
    fn is_family(&self) -> bool;
}

impl<T> Label<Reader<T>> {
    /// The value among the labels of a service, or the default.
    pub fn of(&self, labels: &BTreeMap<String, String>) -> T {
        self.reader.read(labels.get(self.key).map(String::as_str))
    }
}

impl Label {
    /// Whether a label with this key belongs to the row.
    pub fn has_key(&self, key: &str) -> bool {
        key.strip_prefix(self.key)
            .is_some_and(|rest| rest.is_empty() || self.reader.is_family() && rest.starts_with('.'))
    }

    /// The keys and texts of the row among the labels of a service, without those that mean the same as no label.
    pub fn in_effect<'a>(&self, labels: &'a BTreeMap<String, String>) -> Vec<(&'a str, &'a str)> {
        let from_key = labels.range::<str, _>((Bound::Included(self.key), Bound::Unbounded));
        let mut found = Vec::new();
        for (key, text) in from_key.take_while(|(key, _)| key.starts_with(self.key)) {
            if self.has_key(key) && !self.reader.is_same(Some(text), None) {
                found.push((key.as_str(), text.as_str()));
            }
        }
        found
    }
}

impl<T> Reader<T> {
    const fn new(parse: fn(&str) -> Result<T, String>, default: fn() -> T) -> Self {
        Self { parse, absent: default, unreadable: default, is_family: false }
    }

    const fn family(parse: fn(&str) -> Result<T, String>, default: fn() -> T) -> Self {
        Self { parse, absent: default, unreadable: default, is_family: true }
    }

    fn read(&self, text: Option<&str>) -> T {
        text.map_or_else(self.absent, |text| (self.parse)(text.trim()).unwrap_or_else(|_| (self.unreadable)()))
    }
}

impl Reader<bool> {
    /// Any stored text turns the setting on, so that a value of a later version never removes a protection.
    const fn protection(parse: fn(&str) -> Result<bool, String>) -> Self {
        Self { parse, absent: || false, unreadable: || true, is_family: false }
    }
}

impl<T: PartialEq> AnyReader for Reader<T> {
    fn check(&self, text: &str) -> Result<(), String> {
        (self.parse)(text.trim()).map(drop)
    }

    fn is_same(&self, left: Option<&str>, right: Option<&str>) -> bool {
        left == right || self.read(left) == self.read(right)
    }

    fn is_family(&self) -> bool {
        self.is_family
    }
}

/// Refuses an unknown or malformed label under `skep.`.
pub fn check(labels: &BTreeMap<String, String>) -> Result<(), Status> {
    for (key, text) in labels.iter().filter(|(key, _)| key.starts_with(PREFIX)) {
        let refusal = |why: &str| Status::new(Code::InvalidArgument, format!("label {key:.80}: {why}"));
        let Some(label) = ALL.iter().find(|label| label.has_key(key)) else {
            let guess = most_similar(key).map(|known| format!("did you mean {known}? ")).unwrap_or_default();
            let hint = format!("{guess}`skep help labels` lists the settings");
            return Err(refusal("skep has no such setting").with_hint(hint));
        };
        let hint = || format!("the syntax is {key}={}; see `skep help labels`", label.syntax);
        let is_name = |name: &str| {
            (1..=63).contains(&name.len()) && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
        };
        if !key[label.key.len()..].strip_prefix('.').is_none_or(is_name) {
            let hint = format!("one label holds all options: {}.NAME={}", label.key, label.syntax);
            return Err(refusal("its name must be 1 to 63 letters, digits, hyphens and underscores").with_hint(hint));
        }
        label.reader.check(text).map_err(|why| refusal(&why).with_hint(hint()))?;
    }
    Ok(())
}

/// The labels that are part of a task.
pub fn of_tasks() -> impl Iterator<Item = &'static Label> {
    ALL.iter().copied().filter(|label| label.on_change == OnChange::Replaces)
}

/// The [`Label::node`] of each label that is in effect.
pub fn node_levels(labels: &BTreeMap<String, String>) -> impl Iterator<Item = (u32, &'static str)> {
    ALL.iter().filter_map(move |label| {
        let level = label.node?;
        (!label.in_effect(labels).is_empty()).then_some(level)
    })
}

/// Compares without the prefix, which would make all keys similar.
fn most_similar(key: &str) -> Option<&'static str> {
    let typed = format!("{:.80}", key.strip_prefix(PREFIX)?).to_ascii_lowercase();
    let scores = ALL.iter().map(|label| (strsim::jaro(&typed, &label.key[PREFIX.len()..]), label.key));
    scores.filter(|(score, _)| *score > SIMILAR).max_by(|a, b| a.0.total_cmp(&b.0)).map(|(_, key)| key)
}

const PREFIX: &str = "skep.";
/// The Jaro similarity above which a key is taken for a misspelling of another.
const SIMILAR: f64 = 0.8;
