//! Recognizes two traits of a Mac's files: what Finder leaves in directories, and names that differ only in case.
//!
//! The functions work on every system, because a Mac's files also reach Linux through Git and `rsync`.

use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

/// Returns whether macOS has made this file for itself.
///
/// Finder keeps the view of a folder in `.DS_Store`. Where a file system or an archive has no extended attributes,
/// those of `NAME` go into the AppleDouble file `._NAME`. Any other file with such a name is the user's.
pub fn is_finder_file(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().as_encoded_bytes();
    let is_view = name == b".DS_Store";
    if !is_view && !name.starts_with(b"._") {
        return false;
    }
    let is_file = path.symlink_metadata().is_ok_and(|metadata| metadata.is_file());
    is_file && (is_view || is_apple_double(path))
}

/// Returns the name in `directory` that differs from `name` only in case, unless `name` itself is listed.
///
/// A Mac opens that file when it is asked for `name`, and Linux finds none.
pub fn other_spelling(directory: &Path, name: &str) -> Option<String> {
    let lower_name = name.to_lowercase();
    let mut other = None;
    // The dot makes an empty path mean the working directory.
    for entry in fs::read_dir(directory.join(".")).ok()?.flatten() {
        let Ok(listed) = entry.file_name().into_string() else { continue };
        if listed == name {
            return None;
        }
        if listed.to_lowercase() == lower_name {
            other = Some(listed);
        }
    }
    other
}

fn is_apple_double(path: &Path) -> bool {
    let mut magic = [0; 4];
    // A node reads directories to which tasks write, so the file may have become a link or a pipe meanwhile.
    let opened = File::options().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path);
    let read = opened.and_then(|mut file| file.read_exact(&mut magic));
    read.is_ok() && magic == APPLE_DOUBLE_MAGIC
}

/// The first bytes of an AppleDouble file (RFC 1740, appendix B).
const APPLE_DOUBLE_MAGIC: [u8; 4] = [0x00, 0x05, 0x16, 0x07];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_macos_has_written_is_a_file_of_finder() {
        let dir = tempfile::tempdir().unwrap();
        let check = |name: &str, bytes: &[u8]| {
            fs::write(dir.path().join(name), bytes).unwrap();
            is_finder_file(&dir.path().join(name))
        };
        assert!(check(".DS_Store", b""));
        assert!(check("._ca.crt", &APPLE_DOUBLE_MAGIC));
        assert!(!check("._notes", b"the user's"));
        assert!(!check("ca.crt", &APPLE_DOUBLE_MAGIC));
    }

    #[test]
    fn neither_a_link_nor_a_pipe_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        fs::write(path("._file"), APPLE_DOUBLE_MAGIC).unwrap();
        std::os::unix::fs::symlink("._file", path("._link")).unwrap();
        assert!(std::process::Command::new("mkfifo").arg(path("._pipe")).status().unwrap().success());
        assert_eq!(["._file", "._link", "._pipe"].map(|name| is_apple_double(&path(name))), [true, false, false]);
    }

    #[test]
    fn a_name_in_another_case_is_found() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("config"), "").unwrap();
        assert_eq!(other_spelling(dir.path(), "Config").as_deref(), Some("config"));
        assert_eq!(other_spelling(dir.path(), "config"), None);
        assert_eq!(other_spelling(dir.path(), "data"), None);
    }
}
