//! Tells skep's entries in a directory from foreign ones, so that a node never takes over another program's directory.

use std::io;
use std::path::Path;

use super::keys::KEY_FILE;
use super::node_file::NODE_FILE_HINT;
use super::{DataDir, IO_HINT, NODE_FILE, PORT_FILE, SERVED_FILE};
use crate::common::exposure::{DEFAULTS_FILE, NOTES_FILE};
use crate::common::{StartError, StartFailure};
use skep_worker::executor::choice::CHOICE_FILE;
use skep_worker::executor::stores::ENGINE_ROOT_FILE;
use skep_worker::oci::bundle::{IMAGES_DIR, VOLUMES_DIR};

impl DataDir {
    /// Refuses a directory without `node.json`, unless it counts as empty. `what` begins the error.
    pub(super) fn refuse_foreign(&self, what: &str) -> Result<(), StartError> {
        let internal = |error: io::Error| StartError::new(StartFailure::Internal, what, error, IO_HINT);
        if self.path.join(NODE_FILE).exists() {
            return Ok(());
        }
        let name = |entry: io::Result<std::fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
        let names: io::Result<Vec<String>> = std::fs::read_dir(&self.path).map_err(internal)?.map(name).collect();
        let names = names.map_err(internal)?;
        // Any of skep's files means a damaged directory, even beside foreign files. `pki` counts only with the key file
        // in it, because other programs use that name too.
        let is_ours = |name: &str| OURS.contains(&name) && (name != "pki" || self.path.join(KEY_FILE).exists());
        if let Some(name) = names.iter().find(|name| is_ours(name)) {
            let why = format!("it holds {name} but no node.json: some of its files were removed");
            return Err(StartError::new(StartFailure::Damaged, what, why, NODE_FILE_HINT));
        }
        match names.iter().find(|name| !is_harmless(&self.path, name)) {
            Some(name) => {
                let why = format!("it holds {name}, which does not belong to skep");
                Err(StartError::refused(what, why, "choose an empty directory with --data-dir"))
            }
            None => Ok(()),
        }
    }
}

/// Whether `dir` counts as empty although it holds `name`. Dot files with contents do not: they may mean a home
/// directory.
pub(crate) fn is_harmless(dir: &Path, name: &str) -> bool {
    let is_empty_file =
        || std::fs::symlink_metadata(dir.join(name)).is_ok_and(|file| file.is_file() && file.len() == 0);
    // A node that joins anew keeps its volumes. Docker's directory has `volumes` too, but nothing of a shim.
    let is_of_containers = [IMAGES_DIR, VOLUMES_DIR].contains(&name) && dir.join("shim").exists();
    is_of_containers
        || HARMLESS.contains(&name)
        || PLACEHOLDERS.contains(&name)
        || name.starts_with('.') && is_empty_file()
}

/// Entries that a data directory may hold and still count as empty. A stopping node may write some of them after the
/// operator has moved the other files away. A task shim with its own systemd unit creates its folder before the daemon
/// starts.
pub(super) const HARMLESS: [&str; 23] = [
    skep_worker::tasks::BOOT_FILE,
    skep_worker::tasks::BOOT_RESERVE,
    ".boot-memo.new",
    skep_manager::notify::OUTAGE_FILE,
    skep_base::history::HISTORY_DIR,
    skep_worker::backup::WORK_DIR,
    DEFAULTS_FILE,
    PORT_FILE,
    ".last-port.new",
    SERVED_FILE,
    CHOICE_FILE,
    ENGINE_ROOT_FILE,
    ".defaults.new",
    NOTES_FILE,
    "shim",
    "containers",
    "lost+found",
    "LOCK",
    "skep.sock",
    "docker.sock",
    ".node.json.new",
    "stopped.json",
    ".stopped.json.new",
];
/// What version control, packages, file managers and storage systems put into a directory that is otherwise empty.
const PLACEHOLDERS: [&str; 8] =
    [".keep", ".gitkeep", ".gitignore", ".placeholder", ".DS_Store", ".snapshot", ".snapshots", ".zfs"];
/// The entries that hold the state of a node.
pub(super) const OURS: [&str; 5] = [NODE_FILE, "peers.json", "managers.json", "pki", "raft"];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_do_not_make_a_directory_foreign_but_a_home_directory_is() {
        for (name, contents, is_usable) in
            [(".gitignore", "*", true), (".keep_skep-0", "", true), (".bashrc", "x", false), ("notes", "", false)]
        {
            let dir = tempfile::tempdir().expect("a temporary directory");
            std::fs::write(dir.path().join(name), contents).expect("it is writable");
            assert_eq!(
                DataDir::open(dir.path()).and_then(|dir| dir.refuse_foreign("test")).is_ok(),
                is_usable,
                "{name}"
            );
        }
    }
}
