//! Decides what the watcher of a map is told. The library, `skep map watch` and a task's socket all run this machine.
//!
//! It reads no clock and does no I/O. Its driver brings a snapshot, then each change, and says whether the manager has a leader.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::StoredEntry;
use crate::sys::time::Instant;
use crate::types::api::Action;
use crate::types::object::Sensitive;
use crate::types::record::Versioned;
use crate::types::{Object, Revision};

/// Follows the keys of one map that begin with a prefix.
#[derive(Debug)]
pub struct Follower {
    map: String,
    prefix: String,
    queued: VecDeque<Event>,
    is_cut_off: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// All entries, which replace what the watcher knows.
    All(BTreeMap<String, Versioned<Sensitive>>),
    Set(String, Versioned<Sensitive>),
    Removed(String),
    /// The watcher may miss changes from now on.
    CutOff,
    /// It gets them again.
    Connected,
}

impl Follower {
    pub fn new(map: &str, prefix: &str) -> Self {
        Self { map: map.to_owned(), prefix: prefix.to_owned(), queued: VecDeque::new(), is_cut_off: false }
    }

    pub fn map(&self) -> &str {
        &self.map
    }

    /// Takes a snapshot, which may have entries of other maps too.
    pub fn begin<'a>(&mut self, entries: impl IntoIterator<Item = StoredEntry<'a>>) {
        let own = entries.into_iter().filter(|entry| self.is_own(entry));
        let all = own.map(|entry| (entry.key.to_owned(), value_of(entry))).collect();
        self.queued.push_back(Event::All(all));
    }

    /// Takes one event of the store.
    pub fn change(&mut self, action: Action, object: &Object) {
        let Some(entry) = StoredEntry::of(object).filter(|entry| self.is_own(entry)) else { return };
        let key = entry.key.to_owned();
        let event = if action == Action::Remove { Event::Removed(key) } else { Event::Set(key, value_of(entry)) };
        self.queued.push_back(event);
    }

    /// Takes since when the manager has lacked a leader or its changes, if it does. A mere election is not reported.
    pub fn note_contact(&mut self, lost_since: Option<Instant>, now: Instant) {
        let is_cut_off = lost_since.is_some_and(|since| self.is_cut_off || since + ELECTION_PATIENCE <= now);
        if std::mem::replace(&mut self.is_cut_off, is_cut_off) != is_cut_off {
            self.queued.push_back(if is_cut_off { Event::CutOff } else { Event::Connected });
        }
    }

    pub fn has_events(&self) -> bool {
        !self.queued.is_empty()
    }

    pub fn take_event(&mut self) -> Option<Event> {
        self.queued.pop_front()
    }

    fn is_own(&self, entry: &StoredEntry<'_>) -> bool {
        entry.map == self.map && entry.key.starts_with(&self.prefix)
    }
}

/// One line of `skep map watch`, or of a watch on a task's socket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Line {
    Set(String, Versioned<Sensitive>),
    Remove(String, Revision),
    /// It is about the watch itself, and has the version up to which the watch has reported.
    Mark(&'static str, Revision),
}

impl Line {
    pub fn document(&self) -> serde_json::Value {
        match self {
            Self::Set(key, Versioned { value, version }) => {
                let mut document = StoredEntry { map: "", key, value: &value.0, version: *version }.document();
                document["action"] = "set".into();
                document
            }
            Self::Remove(key, version) => serde_json::json!({ "action": "remove", "key": key, "version": version }),
            Self::Mark(mark, version) => serde_json::json!({ "action": mark, "version": version }),
        }
    }
}

/// Turns events into lines. A reader of lines cannot replace all that it knows, so it gets a later snapshot as differences.
#[derive(Debug, Default)]
pub struct Lines {
    /// The version of each key that the reader has. It is `None` before the first snapshot.
    shown: Option<BTreeMap<String, Revision>>,
}

impl Lines {
    /// `position` is the revision that the event leads to.
    pub fn of(&mut self, event: Event, position: Revision) -> Vec<Line> {
        let is_first = self.shown.is_none();
        let shown = self.shown.get_or_insert_default();
        match event {
            Event::All(entries) => {
                let mut former = std::mem::take(shown);
                let mut lines = Vec::new();
                for (key, entry) in entries {
                    shown.insert(key.clone(), entry.version);
                    if former.remove(&key) != Some(entry.version) {
                        lines.push(Line::Set(key, entry));
                    }
                }
                lines.extend(former.into_keys().map(|key| Line::Remove(key, position)));
                lines.extend(is_first.then_some(Line::Mark("listed", position)));
                lines
            }
            Event::Set(key, entry) => {
                shown.insert(key.clone(), entry.version);
                vec![Line::Set(key, entry)]
            }
            Event::Removed(key) => {
                shown.remove(&key);
                vec![Line::Remove(key, position)]
            }
            Event::CutOff => vec![Line::Mark("cut-off", position)],
            Event::Connected => vec![Line::Mark("connected", position)],
        }
    }
}

fn value_of(entry: StoredEntry<'_>) -> Versioned<Sensitive> {
    Versioned { value: Sensitive(entry.value.to_vec()), version: entry.version }
}

/// An election after the loss of a leader is over by then.
pub const ELECTION_PATIENCE: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_snapshot_comes_as_differences_and_an_election_is_not_reported() {
        let entry = |map, key, version| StoredEntry { map, key, value: b"x", version: Revision(version) };
        let at = |seconds| Instant::default() + Duration::from_secs(seconds);
        let mut follower = Follower::new("doors", "a");
        follower.begin([entry("doors", "a1", 1), entry("doors", "a2", 2), entry("doors", "b", 3), entry("m", "a", 4)]);
        follower.note_contact(Some(at(10)), at(12));
        follower.note_contact(None, at(13));
        follower.note_contact(Some(at(20)), at(23));
        follower.note_contact(None, at(30));
        follower.begin([entry("doors", "a1", 1), entry("doors", "a3", 8)]);

        let mut lines = Lines::default();
        let events = std::iter::from_fn(|| follower.take_event());
        let documents = events.flat_map(|event| lines.of(event, Revision(9))).map(|line| line.document());
        let told: Vec<String> =
            documents.map(|it| format!("{} {}", it["action"], it["key"]).replace('"', "")).collect();
        assert_eq!(told, ["set a1", "set a2", "listed null", "cut-off null", "connected null", "set a3", "remove a2"]);
    }
}
