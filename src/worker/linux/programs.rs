//! Finds the programs of the system. A shim that a daemon has started has no `PATH`.

use std::io;
use std::path::{Path, PathBuf};

pub fn find(program: &str) -> io::Result<PathBuf> {
    let mut paths = PROGRAM_DIRS.iter().map(|dir| Path::new(dir).join(program));
    paths.find(|path| path.is_file()).ok_or_else(|| io::Error::other("it is not installed"))
}

const PROGRAM_DIRS: [&str; 7] =
    ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin", "/run/current-system/sw/bin"];
