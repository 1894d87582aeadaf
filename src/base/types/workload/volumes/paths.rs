//! The rules for mounted paths on which clients, managers and nodes must agree.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Component, Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::sys::file_names::is_finder_file;
use crate::types::object::Task;
use crate::types::record::Record;
use crate::types::workload::survey::Found;

/// The directory for the relative paths of stacks whose project is not checked out on the node. For example, `./data`
/// of the stack `shop` becomes `/srv/skep/shop/data`.
pub const MANAGED_ROOT: &str = "/srv/skep";
/// The task label that lists the paths which must exist on the node, as JSON of [`ExpectedPaths`]. A manager adds it
/// when it sends the task, and does not store it.
pub const EXPECTED_LABEL: &str = "skep.existing-paths";

/// Maps the name of each claimed path, and each directory that a claimed volume binds, to the mount point of the file
/// system that had its data, if that is known.
pub type ExpectedPaths = BTreeMap<String, Option<String>>;

/// The record of where a stack keeps its data. It outlives the stack, as the data does.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StackData {
    pub stack: String,
    /// The project's directory in the last deploy by an admin. It is `None` until such a deploy has written `places`.
    pub directory: Option<PathBuf>,
    /// Maps each writable path, relative to the project, to its path on the node. Only an admin writes it.
    pub places: BTreeMap<PathBuf, PathBuf>,
    /// The claimed mounts that each service had most recently, including services that were removed since. Only the
    /// leader writes this list.
    pub mounts: Vec<DataMount>,
}

/// A volume or path to which a service writes.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct DataMount {
    pub service: String,
    pub target: PathBuf,
    /// The claim name that the mount has in the service's first slot.
    pub name: String,
    /// The subdirectory of the volume that is mounted. It is empty if the whole volume is mounted.
    pub subpath: String,
    /// The path on the node, for a bind mount and for a volume that binds a directory.
    pub path: Option<PathBuf>,
    /// The project's directory, from the service's label.
    pub directory: Option<PathBuf>,
}

impl Record for StackData {
    const KIND: &'static str = " skep.stack-data";

    fn key(&self) -> String {
        self.stack.clone()
    }
}

/// The reason why a claimed path no longer leads to its data.
#[derive(Debug, PartialEq, Eq)]
pub enum Absence {
    /// The path does not exist.
    Missing,
    /// The path's file system is no longer mounted at this mount point.
    Unmounted(String),
    /// The directory had files when a task last ended, and has none now.
    Emptied,
}

impl Absence {
    /// Compares what a node has `found` at a path with the `mount_point` that the path had before. Returns `None` if
    /// the data is still there, or if either mount point is unknown.
    pub fn of(found: Option<&Found>, mount_point: Option<&str>) -> Option<Self> {
        let Some(found) = found else { return Some(Self::Missing) };
        let recorded = mount_point?;
        let current = found.mount_point.as_deref()?;
        // After an unmount, the path belongs to a file system that is mounted further up.
        let is_unmounted = recorded != current && Path::new(recorded).starts_with(current);
        if is_unmounted { Some(Self::Unmounted(recorded.to_owned())) } else { None }
    }

    /// As [`Self::of`], but returns what keeps `task` from starting with `path`, which includes a directory that was emptied.
    ///
    /// Only a task that could begin anew in that directory waits. A job does not, because people take its output away.
    pub fn for_task(task: &Task, path: &str, found: Option<&Found>, mount_point: Option<&str>) -> Option<Self> {
        let mut mounts = task.spec.container().into_iter().flat_map(|container| &container.mounts);
        let is_written = mounts.any(|mount| {
            !mount.read_only && super::system::host_path(mount).is_some_and(|own| Path::new(own) == Path::new(path))
        });
        let is_job = task.job_iteration.is_some() && !task.is_one_off();
        let is_emptied = is_written && !is_job && found.is_some_and(|found| found.is_emptied);
        Self::of(found, mount_point).or(is_emptied.then_some(Self::Emptied))
    }

    /// Says what has happened to the claim `name` on the node `hostname`.
    pub fn describe(&self, name: &str, hostname: &str) -> String {
        let data = super::path_of(name).map_or_else(|| format!("volume {name}"), |path| format!("path {path}"));
        match self {
            Self::Missing => format!("the pinned {data} has vanished from {hostname}"),
            Self::Unmounted(point) => format!("the disk of the pinned {data} is not mounted at {point} on {hostname}"),
            Self::Emptied => {
                format!("the pinned {data} on {hostname} is empty, but had files when its last task ended")
            }
        }
    }

    /// Says what an operator can do about an absent path.
    pub fn hint(name: &str, hostname: &str) -> String {
        format!(
            "bring it back, or start without its data after `skep volume release {} --node {hostname}`",
            quoted(name)
        )
    }

    /// Returns the description and the hint as one text, because the error of a task has no separate hint.
    pub fn explain(&self, name: &str, hostname: &str) -> String {
        let hint = match self {
            Self::Emptied => {
                format!("bring its data back, or start without it after `skep volume accept {}`", quoted(name))
            }
            Self::Missing | Self::Unmounted(_) => Self::hint(name, hostname),
        };
        format!("{}; {hint}", self.describe(name, hostname))
    }
}

/// Returns the directory of a stack below [`MANAGED_ROOT`].
pub fn managed_directory(stack: &str) -> PathBuf {
    Path::new(MANAGED_ROOT).join(stack)
}

/// Splits a path such as `/srv/skep/shop/data/db` into `/srv/skep/shop` and `data/db`. Returns `None` for a path that
/// is not below [`MANAGED_ROOT`].
pub fn split_managed(path: &Path) -> Option<(PathBuf, &Path)> {
    let mut rest = path.strip_prefix(MANAGED_ROOT).ok()?.components();
    let stack = rest.next()?;
    Some((Path::new(MANAGED_ROOT).join(stack), rest.as_path()))
}

/// Returns whether a path contains `..`.
pub fn has_parent_step(path: &Path) -> bool {
    path.components().any(|component| component == Component::ParentDir)
}

/// Returns the error for a path below [`MANAGED_ROOT`] that contains a link. Such a link is not followed, because a
/// task may have made it to reach other files of its node.
pub fn link_refusal(path: &str) -> String {
    format!(
        "{path} has a symbolic link or `..`, which is not followed below {MANAGED_ROOT}; put a directory in its place"
    )
}

/// Returns whether a tree contains only files such as `.gitkeep`, which make Git keep an empty directory. Returns false
/// if any directory in the tree is empty or cannot be read, because it may be a mount point whose data the caller does not see.
///
/// Finder's files are no data either, but a directory below the top that has only those counts as empty.
pub fn has_only_placeholders(directory: &Path) -> bool {
    let mut pending = vec![directory.to_owned()];
    let mut seen = 0;
    while let Some(next) = pending.pop() {
        let Ok(entries) = fs::read_dir(&next) else { return false };
        let mut has_own_entry = false;
        for entry in entries {
            let Ok(entry) = entry else { return false };
            seen += 1;
            if seen > MAX_PLACEHOLDERS {
                return false;
            }
            if is_finder_file(&entry.path()) {
                continue;
            }
            has_own_entry = true;
            let Ok(file) = entry.metadata() else { return false };
            let is_placeholder = file.is_file() && PLACEHOLDERS.iter().any(|name| entry.file_name() == *name);
            let is_data = !file.is_dir() && !is_placeholder;
            if is_data {
                return false;
            }
            if file.is_dir() {
                pending.push(entry.path());
            }
        }
        if !has_own_entry && next != directory {
            return false;
        }
    }
    seen > 0
}

/// Quotes a path for the shell if that is necessary, so that a command in a hint can be pasted.
pub fn quoted(text: &str) -> String {
    if text.chars().all(|it| it.is_ascii_alphanumeric() || "/:._-".contains(it)) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

const PLACEHOLDERS: [&str; 3] = [".keep", ".gitkeep", ".gitignore"];
/// The most entries that `has_only_placeholders` looks at. A larger tree counts as data.
const MAX_PLACEHOLDERS: usize = 200;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_that_keep_a_directory_in_git_are_no_data() {
        let top = tempfile::tempdir().unwrap();
        fs::create_dir(top.path().join("cache")).unwrap();
        fs::write(top.path().join(".keep"), "").unwrap();
        fs::write(top.path().join("cache/.gitignore"), "*").unwrap();
        assert!(has_only_placeholders(top.path()));
        fs::write(top.path().join("cache/rows"), "").unwrap();
        assert!(!has_only_placeholders(top.path()));
    }

    #[test]
    fn an_empty_directory_may_hide_data() {
        let top = tempfile::tempdir().unwrap();
        assert!(!has_only_placeholders(top.path()));
        fs::create_dir(top.path().join("disk")).unwrap();
        assert!(!has_only_placeholders(top.path()));
        fs::write(top.path().join("disk/.DS_Store"), "view").unwrap();
        assert!(!has_only_placeholders(top.path()));
    }

    #[test]
    fn a_directory_that_finder_has_shown_is_still_empty() {
        let top = tempfile::tempdir().unwrap();
        fs::write(top.path().join(".DS_Store"), "view").unwrap();
        assert!(has_only_placeholders(top.path()));
        fs::write(top.path().join("rows"), "").unwrap();
        assert!(!has_only_placeholders(top.path()));
    }

    #[test]
    fn only_a_disk_that_has_gone_is_an_absence() {
        let check = |before: &str, now: Option<&str>| {
            Absence::of(Some(&Found { mount_point: now.map(str::to_owned), ..Found::default() }), Some(before))
        };
        assert_eq!(check("/mnt", Some("/")), Some(Absence::Unmounted("/mnt".to_owned())));
        for now in [Some("/mnt"), Some("/mnt/db"), None] {
            assert_eq!(check("/mnt", now), None);
        }
    }
}
