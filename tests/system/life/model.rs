//! What the site's owner may expect after the commands so far.

use std::collections::BTreeMap;
use std::time::SystemTime;

use serde_json::Value;

use super::project::Version;
use super::timeline::Diary;

pub struct Model {
    /// The version that must answer.
    pub live: Version,
    /// The version of each revision since the stack was created.
    pub revisions: BTreeMap<u64, Version>,
    /// Whether the last change was a good deploy over another version, so that a rollback has a target for certain.
    pub can_roll_back: bool,
    pub has_gallery: bool,
    /// How often a person has run the yearly job.
    pub invoices: usize,
    pub began_s: u64,
    /// Since when the stack has been neither stopped nor removed.
    pub scheduled_since_s: u64,
    pub diary: Diary,
}

impl Model {
    pub fn begin() -> Self {
        Self {
            live: Version::FIRST,
            revisions: BTreeMap::new(),
            can_roll_back: false,
            has_gallery: false,
            invoices: 0,
            began_s: now_s(),
            scheduled_since_s: now_s(),
            diary: Diary::default(),
        }
    }

    /// Notes the new rows of `stack history`. A row that is no rollback has the version `deployed`.
    pub fn note_revisions(&mut self, history: &[Value], deployed: Version) {
        for row in history {
            let Some(revision) = row["revision"].as_u64() else { continue };
            let version = match row["rollback_to"].as_u64() {
                Some(target) => self.revisions[&target],
                None if row["outcome"] == "found" => self.live,
                None => deployed,
            };
            self.revisions.entry(revision).or_insert(version);
        }
    }
}

pub fn now_s() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs()
}
