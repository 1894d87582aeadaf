//! What the site's owner may expect after the commands so far.

use std::time::SystemTime;

use super::project::Version;
use super::timeline::Diary;

pub struct Model {
    /// The version that must answer.
    pub live: Version,
    /// The versions that successive rollbacks must return to, with the next one last. Each has its latest revision.
    earlier: Vec<(Version, usize)>,
    /// How many revisions the commands have made.
    revision: usize,
    /// Whether a deploy has failed, and none has succeeded since. Its alert stays open meanwhile.
    pub has_failed_deploy: bool,
    /// Since when the data has only grown. An older backup may lack rows that were acknowledged before it.
    pub grows_since_s: u64,
    /// Since when all code works with the database. An older backup may have a schema that needs newer code.
    pub schema_fits_since_s: u64,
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
            earlier: Vec::new(),
            revision: 0,
            has_failed_deploy: false,
            grows_since_s: now_s(),
            schema_fits_since_s: 0,
            has_gallery: false,
            invoices: 0,
            began_s: now_s(),
            scheduled_since_s: now_s(),
            diary: Diary::default(),
        }
    }

    pub fn note_creation(&mut self) {
        self.earlier.clear();
        self.has_failed_deploy = false;
        self.scheduled_since_s = now_s();
    }

    pub fn note_deploy(&mut self, version: Version) {
        self.has_failed_deploy = false;
        if version != self.live {
            self.earlier.push((self.live, self.revision));
            self.live = version;
            self.revision += 1;
        }
    }

    /// Notes a deploy that the next one has to finish.
    pub fn note_half_deploy(&mut self, version: Version) {
        self.note_deploy(version);
        self.revision += 1;
    }

    /// The failed deploy and its rollback are a revision each.
    pub fn note_undone_deploy(&mut self) {
        self.has_failed_deploy = true;
        self.revision += 2;
    }

    pub const fn note_extra_revision(&mut self) {
        self.revision += 1;
    }

    pub fn note_rollback(&mut self) {
        (self.live, _) = self.earlier.pop().unwrap();
        self.revision += 1;
    }

    /// Returns the version that a rollback must bring back, or `None` if it must be refused.
    pub fn previous(&self) -> Option<Version> {
        let (version, revision) = *self.earlier.last()?;
        (self.revision - revision < KEPT_REVISIONS).then_some(version)
    }
}

pub fn now_s() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs()
}

/// The manual says that a stack keeps so many revisions.
const KEPT_REVISIONS: usize = 10;

#[test]
fn each_rollback_goes_one_good_version_further_back_while_its_revision_is_kept() {
    let version = |code| Version { code, ..Version::FIRST };
    let mut model = Model::begin();
    assert_eq!(model.previous(), None);
    for code in [1, 2, 2] {
        model.note_deploy(version(code));
        model.note_undone_deploy();
    }
    assert_eq!(model.previous(), Some(version(1)));
    model.note_rollback();
    assert_eq!(model.previous(), Some(version(0)));
    model.note_undone_deploy();
    assert_eq!(model.previous(), None);
}
