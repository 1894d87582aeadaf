//! What changes for a person who has called a command with sudo: the owner of new files, and the commands in hints.

use std::fs::File;
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::Path;

/// Gives a new private file to the user who has called sudo, if it lies in a directory of that user. Root's directories keep root's files.
pub fn give_to_caller(file: &File, path: &Path) {
    let caller = std::env::var("SUDO_UID").ok().and_then(|uid| uid.parse().ok());
    if let Some(uid) = caller
        && rustix::process::geteuid().is_root()
    {
        give_to(uid, file, path);
    }
}

fn give_to(uid: u32, file: &File, path: &Path) {
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    if let Ok(directory) = directory.metadata()
        && directory.uid() == uid
    {
        // On a file system without owners, the file stays as it is.
        let _ = fchown(file, Some(uid), Some(directory.gid()));
    }
}

/// A command that needs root, for a message.
pub fn as_root(command: &str) -> String {
    if std::env::var_os("SUDO_UID").is_some() { format!("sudo {command}") } else { command.to_owned() }
}
