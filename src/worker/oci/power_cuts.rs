//! Notices that a volume had files when its machine lost power, and has none after the boot.
//!
//! While a task runs, the node looks into its pinned volumes now and then, and keeps a note beside each `_data` directory. A note
//! from another boot that says "has files" is evidence, if the volume is empty before its next task starts.
//!
//! A queue or a cache may have emptied its own volume since the last look. So files count only if two looks in a row have found
//! some, and a volume that has ever become empty under a running task is never suspected.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::volumes::{DATA, has_files};
use crate::linux::procfs::boot_id;
use skep_base::sys::files::{self, RealDisk};
use skep_base::sys::time::wall_ms;
use skep_base::types::Timestamp;

/// A volume of a running task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watched {
    pub contents: PathBuf,
    /// It has the files of a database with a recipe.
    pub is_database: bool,
    /// The last look has found files.
    pub had_files: bool,
}

/// What a look at a [`Watched`] volume has found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seen {
    pub has_files: bool,
    /// When a task has last started on the volume although a boot had emptied it.
    pub found_empty_at: Option<Timestamp>,
}

/// The file beside a volume's contents. It is written only when it changes, which is about once in a boot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Note {
    /// The boot in which a task that has not ended had files in the volume.
    filled_in: Option<String>,
    is_database: bool,
    /// The volume has become empty under a running task.
    empties_itself: bool,
    found_empty_at: Option<Timestamp>,
}

impl Note {
    fn is_of_other_boot(&self, boot: &str) -> bool {
        self.filled_in.as_ref().is_some_and(|filled_in| filled_in != boot)
    }

    fn look(&mut self, boot: &str, volume: &Watched, has_files: bool) {
        self.empties_itself |= volume.had_files && !has_files;
        if !has_files || self.empties_itself {
            self.filled_in = None;
        } else if volume.had_files {
            self.filled_in = Some(boot.to_owned());
            self.is_database = volume.is_database;
        }
    }

    fn start(&mut self, boot: &str, has_files: bool, now: Timestamp) {
        if !self.is_of_other_boot(boot) {
            return;
        }
        if has_files {
            self.filled_in = Some(boot.to_owned());
        } else if !self.is_database {
            self.filled_in = None;
            self.found_empty_at = Some(now);
        }
    }

    fn end(&mut self, boot: &str, has_files: bool) {
        // The end of a task that a boot has ended is noted after that boot.
        if !self.is_of_other_boot(boot) {
            self.empties_itself |= self.filled_in.is_some() && !has_files;
            self.filled_in = None;
        }
    }
}

/// Looks into the volume of a running task.
pub fn look(volume: &Watched) -> Seen {
    let has_files = has_files(&volume.contents);
    let note = update(&volume.contents, |note| note.look(&boot_id(), volume, has_files));
    Seen { has_files, found_empty_at: note.found_empty_at }
}

pub(super) fn note_start(contents: &Path) {
    update(contents, |note| note.start(&boot_id(), has_files(contents), Timestamp(wall_ms())));
}

pub(super) fn note_end(contents: &Path, has_files: bool) {
    update(contents, |note| note.end(&boot_id(), has_files));
}

/// Whether a database had files in the volume before this boot, and has not started since.
pub(super) fn had_database(contents: &Path) -> bool {
    let note = read(contents);
    note.is_database && note.is_of_other_boot(&boot_id())
}

pub(super) fn forget(contents: &Path) -> io::Result<()> {
    path_of(contents).filter(|path| path.exists()).map_or(Ok(()), fs::remove_file)
}

fn read(contents: &Path) -> Note {
    let bytes = path_of(contents).and_then(|path| fs::read(path).ok());
    bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

fn update(contents: &Path, change: impl FnOnce(&mut Note)) -> Note {
    let before = read(contents);
    let mut note = before.clone();
    change(&mut note);
    if note != before
        && let Some(path) = path_of(contents)
        && let Err(error) = files::replace(&RealDisk, &path, serde_json::json!(note).to_string().as_bytes())
    {
        debug!("cannot note whether {} has files: {error}", contents.display());
        // An outdated note could give a false alarm.
        let _ = forget(contents);
    }
    note
}

fn path_of(contents: &Path) -> Option<PathBuf> {
    contents.ends_with(DATA).then(|| contents.with_file_name(FILE))
}

const FILE: &str = "skep-in-use";

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq)]
    enum Outcome {
        Starts,
        IsReported,
        IsRefused,
    }

    /// A task runs with these results of looks. Then the power fails, and the volume comes back with or without files.
    fn after_cut(is_database: bool, looks: &[bool], has_files: bool) -> Outcome {
        let mut note = Note::default();
        let mut volume = Watched { contents: PathBuf::new(), is_database, had_files: false };
        for has_files in looks {
            note.look("one", &volume, *has_files);
            volume.had_files = *has_files;
        }
        note.end("two", has_files);
        note.start("two", has_files, Timestamp(1));
        if note.is_database && note.is_of_other_boot("two") {
            return Outcome::IsRefused;
        }
        if note.found_empty_at.is_some() { Outcome::IsReported } else { Outcome::Starts }
    }

    #[test]
    fn a_volume_that_a_boot_has_emptied_is_reported_and_starts_no_database() {
        assert_eq!(after_cut(false, &[false, true, true], false), Outcome::IsReported);
        assert_eq!(after_cut(true, &[false, true, true], false), Outcome::IsRefused);
    }

    #[test]
    fn ordinary_volumes_are_neither_reported_nor_refused() {
        for (case, looks, has_files) in [
            ("it has its files", &[true, true][..], true),
            ("a cache that keeps nothing on disk", &[false, false], false),
            ("a queue that was drained", &[true, true, false], false),
            ("a queue that has been drained before", &[true, false, true, true], false),
            ("a queue with its first job", &[false, false, true], false),
            ("a first start", &[], false),
        ] {
            for is_database in [false, true] {
                assert_eq!(after_cut(is_database, looks, has_files), Outcome::Starts, "{case}");
            }
        }
    }

    #[test]
    fn a_task_that_clears_its_volume_as_it_ends_leaves_no_suspicion() {
        let mut note = Note::default();
        note.look("one", &Watched { contents: PathBuf::new(), is_database: false, had_files: true }, true);
        note.end("one", false);
        note.start("two", false, Timestamp(1));
        assert_eq!(note, Note { empties_itself: true, ..Note::default() });
    }
}
