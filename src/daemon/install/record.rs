//! What `install` has added to the machine that `uninstall` cannot tell from the operator's own.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};

use super::changes::Changes;
use super::firewall::Opened;
use skep_deploy::command::exit::{Failure, refusal};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// Those that were created for the files of `exceptions`.
    pub directories: BTreeSet<PathBuf>,
    /// The files that `skep node add` has brought, relative to the directory of the options.
    pub registry_files: BTreeSet<PathBuf>,
    pub firewall: Option<Opened>,
}

impl Record {
    pub fn load() -> Result<Self, Failure> {
        let record = match fs::read(RECORD_FILE) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            read => read.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)),
        };
        record.map_err(|error| {
            refusal(format!("cannot read {RECORD_FILE}: {error}"), "delete it; skep's rules then stay in the firewall")
        })
    }

    pub fn save(&self, changes: &mut Changes) -> Result<(), Failure> {
        if *self == Self::default() {
            return changes.remove(Path::new(RECORD_FILE));
        }
        let text = serde_json::to_string_pretty(self).map_err(|error| Failure::internal(error.to_string()))?;
        changes.write(Path::new(RECORD_FILE), format!("{text}\n").as_bytes(), 0o644)
    }

    /// Removes each tree of recorded directories that holds nothing else. Any other belongs to a package by now.
    pub fn remove_directories(&mut self) {
        let all = std::mem::take(&mut self.directories);
        let has_others =
            |dir: &PathBuf| fs::read_dir(dir).into_iter().flatten().flatten().any(|it| !all.contains(&it.path()));
        let used: Vec<_> = all.iter().filter(|dir| has_others(dir)).collect();
        for dir in all.iter().rev().filter(|dir| !used.iter().any(|used| dir.starts_with(used))) {
            // It stays if a directory in it does.
            let _ = fs::remove_dir(dir);
        }
    }
}

const RECORD_FILE: &str = "/etc/skep/installed.json";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_stays_if_its_program_has_been_installed_meanwhile() {
        let root = tempfile::tempdir().unwrap();
        let dirs = ["absent", "absent/conf.d", "present", "present/conf.d"].map(|name| root.path().join(name));
        for dir in &dirs {
            fs::create_dir(dir).unwrap();
        }
        fs::write(root.path().join("present/main.conf"), "").unwrap();
        Record { directories: dirs.clone().into(), ..Record::default() }.remove_directories();
        assert_eq!(dirs.map(|dir| dir.exists()), [false, false, true, true]);
    }
}
