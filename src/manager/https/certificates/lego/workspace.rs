//! The directory in which lego runs.
//!
//! Each file that skep puts there is a link to a file in memory, which only lego has inherited. So a directory that a
//! killed daemon leaves behind holds no secret.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, lchown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use super::render::{CHAIN_PATH, Input};
use skep_base::sys::confined::{self, LEGO_USER};
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::tree;

/// A private directory, which is removed when the value is dropped.
pub(super) struct Workspace {
    path: PathBuf,
    /// The user that lego runs as, or `None` for the daemon's own.
    user: Option<u32>,
}

impl Workspace {
    pub fn create() -> io::Result<Self> {
        Self::create_in(Path::new("/dev/shm")).or_else(|_| Self::create_in(&std::env::temp_dir()))
    }

    fn create_in(parent: &Path) -> io::Result<Self> {
        remove_abandoned(parent);
        let path = parent.join(format!("{PREFIX}{:032x}", OsEntropy.next_u128()));
        fs::DirBuilder::new().mode(0o700).create(&path)?;
        // In a user namespace, the daemon may have the capabilities but no such user. The change of the owner shows that.
        let has_own_user = confined::may_change_user() && lchown(&path, Some(LEGO_USER), Some(LEGO_USER)).is_ok();
        Ok(Self { path, user: has_own_user.then_some(LEGO_USER) })
    }

    /// Returns a command that runs the program in this directory.
    pub fn command(&self, program: &Path) -> Command {
        let mut command = super::command(program, self.user);
        command.current_dir(&self.path).env("HOME", &self.path).env("TMPDIR", &self.path);
        command
    }

    /// Lays out the files of an order. Returns lego's command, and the files that lego must inherit.
    pub fn prepare(&self, program: &Path, input: &Input, chain: &File) -> io::Result<(Command, Vec<File>)> {
        let mut command = self.command(program);
        command.args(&input.arguments);
        for (variable, value) in &input.environment {
            command.env(variable, OsStr::from_bytes(&value.0));
        }

        let chain = chain.try_clone()?;
        self.link(CHAIN_PATH, &chain)?;
        let mut files = vec![chain];
        for (variable, contents) in &input.named_files {
            let file = confined::memory_file(&contents.0)?;
            command.env(variable, confined::inherited_path(&file));
            files.push(file);
        }
        for (path, contents) in &input.placed_files {
            let file = confined::memory_file(&contents.0)?;
            self.link(path, &file)?;
            files.push(file);
        }
        Ok((command, files))
    }

    /// Makes `relative_path` lead to a file that lego inherits.
    fn link(&self, relative_path: &str, file: &File) -> io::Result<()> {
        let link = self.path.join(relative_path);
        let parent = link.parent().unwrap_or(&self.path);
        fs::DirBuilder::new().mode(0o700).recursive(true).create(parent)?;
        if self.user.is_some() {
            for directory in parent.ancestors().take_while(|directory| *directory != self.path) {
                lchown(directory, self.user, self.user)?;
            }
        }
        symlink(confined::inherited_path(file), &link)
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        let _ = tree::remove(&self.path);
    }
}

/// Removes the directories that killed daemons have left.
fn remove_abandoned(parent: &Path) {
    let Ok(entries) = fs::read_dir(parent) else { return };
    for entry in entries.flatten() {
        if !entry.file_name().as_bytes().starts_with(PREFIX.as_bytes()) {
            continue;
        }
        let Ok(modified) = entry.metadata().and_then(|metadata| metadata.modified()) else { continue };
        if modified.elapsed().is_ok_and(|age| age > ABANDONED_AFTER) {
            let _ = tree::remove(&entry.path());
        }
    }
}

const PREFIX: &str = "skep-lego-";
/// No order takes this long.
const ABANDONED_AFTER: Duration = Duration::from_secs(86_400);
