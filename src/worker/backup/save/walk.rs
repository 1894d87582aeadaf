//! Visits the files of a volume. A task may change them meanwhile, so no step follows a symbolic link.

use std::ffi::{CStr, CString, OsStr};
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, Statx, StatxFlags, openat, statx};
use rustix::io::Errno;

use crate::base::sys::error::describe;

pub struct Entry<'a> {
    pub dir: BorrowedFd<'a>,
    pub name: &'a CStr,
    /// Begins with the name of the top.
    pub path: &'a Path,
    pub stat: Statx,
}

impl Entry<'_> {
    pub fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.stat.stx_mode.into())
    }

    /// For reading. It does not block if the name has become a FIFO.
    pub fn open(&self) -> rustix::io::Result<OwnedFd> {
        let only = if self.kind() == FileType::Directory { OFlags::DIRECTORY } else { OFlags::empty() };
        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        openat(self.dir, self.name, flags | only, Mode::empty())
    }
}

/// Calls `visit` for `top` and all below it, for a directory after its contents. What vanishes is left out.
pub fn walk(top: &Path, visit: &mut dyn FnMut(&Entry<'_>) -> io::Result<()>) -> io::Result<()> {
    let (parent, name) = top.parent().zip(top.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    let dir = rustix::fs::open(parent, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    descend(dir.as_fd(), &CString::new(name.as_bytes())?, Path::new(name), 0, visit)
}

fn descend(
    dir: BorrowedFd<'_>,
    name: &CStr,
    path: &Path,
    depth: usize,
    visit: &mut dyn FnMut(&Entry<'_>) -> io::Result<()>,
) -> io::Result<()> {
    let at = |error: io::Error| io::Error::new(error.kind(), format!("{path:?}: {}", describe(&error)));
    let entry = match statx(dir, name, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::BASIC_STATS) {
        Err(Errno::NOENT) => return Ok(()),
        stat => Entry { dir, name, path, stat: stat.map_err(|errno| at(errno.into()))? },
    };
    if entry.kind() == FileType::Directory {
        if depth == MAX_DEPTH {
            return Err(io::Error::other(format!("it has more than {MAX_DEPTH} levels of directories")));
        }
        let mut entries = match entry.open().and_then(Dir::new) {
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => return Ok(()),
            opened => opened.map_err(|errno| at(errno.into()))?,
        };
        while let Some(child) = entries.read() {
            let child = child.map_err(|errno| at(errno.into()))?;
            let name = child.file_name();
            if name != c"." && name != c".." {
                descend(entries.fd()?, name, &path.join(OsStr::from_bytes(name.to_bytes())), depth + 1, visit)?;
            }
        }
    }
    visit(&entry).map_err(at)
}

/// Each level holds a descriptor.
const MAX_DEPTH: usize = 200;
