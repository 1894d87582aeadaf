//! Walks a directory tree without following symbolic links, also while a task changes the tree.
//!
//! skep walks volumes as root. A task can replace any directory with a link at any moment, so a path that was checked
//! may lead out of the volume when it is used. A [`Walker`] therefore resolves one name at a time, relative to the
//! descriptor of the current directory, and with `O_NOFOLLOW` (see open(2)). Its paths are only for messages and names.
//!
//! | To | Use |
//! |---|---|
//! | visit every file with its status, and a directory after its contents | [`visit_bottom_up`] |
//! | look at every name in a tree of any depth, and go on after unreadable directories | [`scan`] |
//! | decide each step, as the removal of a tree and the archive of a volume do | [`Walker`] |
//!
//! Invariants: the names of a directory come in the kernel's order, without `.` and `..`. The walker does not recurse,
//! so a deep tree cannot overflow the stack. It touches no entry unless the caller asks, because even the `stat` of a
//! mount point can hang.

use std::ffi::{CStr, CString, OsStr};
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, Stat, Statx, StatxFlags, fstat, openat, statat, statx};
use rustix::io::Errno;

use super::error::describe;

/// A position in a tree: the current directory, and the way back to the directory in which the walk began.
///
/// Call [`Walker::step`] until it returns `None`. The walker descends only where the caller calls [`Walker::enter`].
pub struct Walker {
    current: OpenDirectory,
    /// The subdirectories of the current directory that were passed to `postpone`.
    postponed: Vec<CString>,
    /// The directories above the current one, outermost first.
    parents: Vec<Parent>,
    /// The path of the current directory, relative to the directory in which the walk began.
    path: PathBuf,
    max_open_parents: usize,
    /// The only mount that may be opened, or `None` if the walk may cross mount points.
    only_mount: Option<Mount>,
}

/// What a walker found next. Each name is that of an entry of the current directory.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// The current directory has an entry with this name.
    Entry(CString),
    /// The rest of the current directory cannot be read. The walk can go on without it.
    Unreadable(Errno),
    /// All entries were read, and it is the turn of this postponed subdirectory.
    Postponed(CString),
    /// The walker has finished this subdirectory, and is back in its parent.
    Left(CString),
}

/// A function that returns the mount id of a descriptor. A device number is not enough, because a bind mount shares it
/// with its source.
pub type MountIdSource = fn(BorrowedFd<'_>) -> io::Result<u64>;

impl Walker {
    /// Begins in the parent directory of `top`, and returns the name of `top`. The other entries of the parent are not
    /// read. Links in the path of the parent are followed.
    pub fn above(top: &Path) -> io::Result<(Self, CString)> {
        let name = top.file_name().ok_or(io::ErrorKind::InvalidInput)?;
        let name = CString::new(name.as_bytes())?;
        let parent = match top.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => parent,
            _ => Path::new("."),
        };
        let handle = rustix::fs::open(parent, HANDLE | OFlags::DIRECTORY, Mode::empty())?;
        Ok((Self::new(OpenDirectory::Handle(handle)), name))
    }

    /// Begins with the entries of the directory `top`, which may be an `O_PATH` descriptor.
    pub fn inside(top: BorrowedFd<'_>) -> io::Result<Self> {
        Ok(Self::new(OpenDirectory::list(top, true)?))
    }

    fn new(current: OpenDirectory) -> Self {
        Self {
            current,
            postponed: Vec::new(),
            parents: Vec::new(),
            path: PathBuf::new(),
            max_open_parents: usize::MAX,
            only_mount: None,
        }
    }

    /// Keeps only the outermost `count` parents open, so that a tree of any depth needs a fixed number of descriptors.
    ///
    /// The walker returns to a closed parent through `..`, and fails if that is another directory by then. It cannot
    /// read on in a closed directory, so the caller must [`Walker::postpone`] each subdirectory instead of entering it
    /// at once.
    pub fn with_max_open_parents(self, count: usize) -> Self {
        Self { max_open_parents: count, ..self }
    }

    /// Confines the walk to the mount of the current directory. Opening a directory of another mount fails with
    /// `EBUSY`.
    pub fn within_mount(self, id_of: MountIdSource) -> io::Result<Self> {
        let id = id_of(self.dir())?;
        Ok(Self { only_mount: Some(Mount { id, id_of }), ..self })
    }

    /// Goes one step further. Returns `None` at the end of the walk, and an error if the way back to a parent is lost.
    pub fn step(&mut self) -> io::Result<Option<Step>> {
        match self.current.next_name() {
            Some(Ok(name)) => return Ok(Some(Step::Entry(name))),
            Some(Err(errno)) => return Ok(Some(Step::Unreadable(errno))),
            None => {}
        }
        if let Some(name) = self.postponed.pop() {
            return Ok(Some(Step::Postponed(name)));
        }

        let Some(parent) = self.parents.pop() else { return Ok(None) };
        self.current = match parent.directory {
            ParentDirectory::Open(directory) => directory,
            ParentDirectory::Closed(identity) => self.reopen_parent(identity)?,
        };
        self.postponed = parent.postponed;
        self.path.pop();
        Ok(Some(Step::Left(parent.child_name)))
    }

    /// Returns the descriptor of the current directory, for a system call on one of its entries.
    pub fn dir(&self) -> BorrowedFd<'_> {
        self.current.fd()
    }

    /// Returns the path of the current directory, relative to the directory in which the walk began.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the path of an entry, relative to the directory in which the walk began.
    pub fn path_of(&self, name: &CStr) -> PathBuf {
        self.path.join(OsStr::from_bytes(name.to_bytes()))
    }

    /// Returns a path of an entry that leads through the descriptor of the current directory, for a system call that
    /// takes no descriptor. The path stays in this directory even if a task replaces a directory above it with a link.
    pub fn pinned_path(&self, name: &CStr) -> PathBuf {
        Path::new(&path_in_proc(self.dir())).join(OsStr::from_bytes(name.to_bytes()))
    }

    /// Returns the status of an entry. For a link it is the status of the link itself.
    pub fn status(&self, name: &CStr) -> io::Result<Status> {
        Ok(Status::from(statat(self.dir(), name, AtFlags::SYMLINK_NOFOLLOW)?))
    }

    /// Returns an `O_PATH` descriptor of an entry of any type. It only names the file, so no device or FIFO is opened.
    pub fn open(&self, name: &CStr) -> io::Result<OwnedFd> {
        self.open_handle(name, OFlags::empty())
    }

    /// Returns an `O_PATH` descriptor of a subdirectory. Any other entry, also a link to a directory, fails with
    /// `ENOTDIR`.
    pub fn open_directory(&self, name: &CStr) -> io::Result<OwnedFd> {
        self.open_handle(name, OFlags::DIRECTORY)
    }

    /// Makes a subdirectory the current directory. `handle` is the descriptor that was opened for `name`, so the walker
    /// enters the very directory that the caller has looked at. After an error the walker is where it was.
    pub fn enter(&mut self, name: &CStr, handle: OwnedFd) -> io::Result<()> {
        let keeps_parent_open = self.parents.len() < self.max_open_parents;
        let child = OpenDirectory::list(handle.as_fd(), keeps_parent_open)?;
        let directory = if keeps_parent_open {
            ParentDirectory::Open(std::mem::replace(&mut self.current, child))
        } else {
            assert!(!self.current.has_unread_names(), "a directory that is closed would lose its unread names");
            let identity = Identity::of(self.dir())?;
            self.current = child;
            ParentDirectory::Closed(identity)
        };
        let postponed = std::mem::take(&mut self.postponed);
        self.parents.push(Parent { directory, postponed, child_name: name.to_owned() });
        self.path.push(OsStr::from_bytes(name.to_bytes()));
        Ok(())
    }

    /// Asks for a [`Step::Postponed`] with this name once the current directory has been read. The last name comes
    /// first.
    pub fn postpone(&mut self, name: &CStr) {
        self.postponed.push(name.to_owned());
    }

    fn open_and_enter(&mut self, name: &CStr) -> io::Result<()> {
        let handle = self.open_directory(name)?;
        self.enter(name, handle)
    }

    fn open_handle(&self, name: &CStr, flags: OFlags) -> io::Result<OwnedFd> {
        let handle = openat(self.dir(), name, HANDLE | OFlags::NOFOLLOW | flags, Mode::empty())?;
        // The check follows the open, because something may be mounted between a check and an open.
        if let Some(mount) = &self.only_mount
            && (mount.id_of)(handle.as_fd())? != mount.id
        {
            return Err(Errno::BUSY.into());
        }
        Ok(handle)
    }

    fn reopen_parent(&self, expected: Identity) -> io::Result<OpenDirectory> {
        let handle = self.open_directory(c"..")?;
        if Identity::of(handle.as_fd())? != expected {
            return Err(io::Error::other(DirectoryMoved));
        }
        Ok(OpenDirectory::Handle(handle))
    }
}

/// The error inside the `io::Error` of a walker whose current directory was moved out of a closed parent.
#[derive(Debug, thiserror::Error)]
#[error("a directory was moved during the walk")]
pub struct DirectoryMoved;

/// The fields of stat(2) that are needed to measure a tree, in types that are the same on all machines.
#[derive(Clone, Copy, Debug)]
pub struct Status {
    pub kind: FileType,
    pub device: u64,
    pub inode: u64,
    /// The number of hard links.
    pub links: u64,
    pub size_bytes: u64,
    /// The space that the file takes on disk, in blocks of 512 bytes.
    pub blocks: u64,
}

impl From<Stat> for Status {
    #[allow(clippy::unnecessary_cast)]
    fn from(stat: Stat) -> Self {
        Self {
            kind: FileType::from_raw_mode(stat.st_mode),
            device: stat.st_dev as u64,
            inode: stat.st_ino as u64,
            links: stat.st_nlink as u64,
            size_bytes: stat.st_size as u64,
            blocks: stat.st_blocks as u64,
        }
    }
}

/// Calls `visit` for each name in the directory `top`, and in each subdirectory that `visit` passes to
/// [`Walker::postpone`]. Links in the path of `top` are followed.
///
/// An error of `visit` ends the scan at once. A directory that cannot be read is left out, and the first such error is
/// returned at the end. A directory that has vanished is no error.
pub fn scan(top: &Path, mut visit: impl FnMut(&mut Walker, &CStr) -> io::Result<()>) -> io::Result<()> {
    let handle = match rustix::fs::open(top, HANDLE | OFlags::DIRECTORY, Mode::empty()) {
        Err(Errno::NOENT) => return Ok(()),
        opened => opened?,
    };
    let mut walker = Walker::inside(handle.as_fd())?.with_max_open_parents(MAX_OPEN_PARENTS);
    let mut first_error = None;
    while let Some(step) = walker.step()? {
        let read = match step {
            Step::Entry(name) => {
                visit(&mut walker, &name)?;
                continue;
            }
            Step::Unreadable(errno) => Err(errno.into()),
            Step::Postponed(name) => walker.open_and_enter(&name),
            Step::Left(_) => continue,
        };
        if let Err(error) = read
            && error.kind() != io::ErrorKind::NotFound
        {
            first_error.get_or_insert(error);
        }
    }
    first_error.map_or(Ok(()), Err)
}

/// A file, a directory or a link that [`visit_bottom_up`] has found.
pub struct Entry<'a> {
    /// The directory that has the entry.
    pub dir: BorrowedFd<'a>,
    pub name: &'a CStr,
    /// The path of the entry, beginning with the name of the top of the tree.
    pub path: &'a Path,
    /// The status of the entry. That of a directory was read before its contents.
    pub stat: Statx,
}

impl Entry<'_> {
    pub fn kind(&self) -> FileType {
        kind_of(&self.stat)
    }

    /// Opens the entry for reading. It fails if the name has become a link, and does not block if it has become a FIFO.
    pub fn open(&self) -> rustix::io::Result<OwnedFd> {
        let mut flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        if self.kind() == FileType::Directory {
            flags |= OFlags::DIRECTORY;
        }
        openat(self.dir, self.name, flags, Mode::empty())
    }
}

/// Calls `visit` for `top` and everything below it, and for a directory after its contents.
///
/// An entry that vanishes is left out, and so is a directory that is replaced by another type of file. Any other error
/// ends the walk, and names the entry. The tree may have any depth.
pub fn visit_bottom_up(top: &Path, visit: &mut dyn FnMut(&Entry<'_>) -> io::Result<()>) -> io::Result<()> {
    let (walker, top_name) = Walker::above(top)?;
    let mut walker = walker.with_max_open_parents(MAX_OPEN_PARENTS);
    walker.postpone(&top_name);
    // The status of each directory that was entered and not yet left.
    let mut entered: Vec<Statx> = Vec::new();
    while let Some(step) = walker.step()? {
        let due = match step {
            Step::Entry(name) => match full_status(&walker, &name)? {
                Some(stat) if kind_of(&stat) == FileType::Directory => {
                    walker.postpone(&name);
                    None
                }
                found => found.map(|stat| (name, stat)),
            },
            Step::Postponed(name) => status_or_enter(&mut walker, &name, &mut entered)?.map(|stat| (name, stat)),
            Step::Left(name) => entered.pop().map(|stat| (name, stat)),
            Step::Unreadable(errno) => return Err(at_path(walker.path(), &errno.into())),
        };
        if let Some((name, stat)) = due {
            let path = walker.path_of(&name);
            let entry = Entry { dir: walker.dir(), name: &name, path: &path, stat };
            visit(&entry).map_err(|error| at_path(&path, &error))?;
        }
    }
    Ok(())
}

/// Returns the status of an entry that is no directory. Enters a directory instead, and adds its status to `entered`.
/// Returns `None` for a directory, and for an entry that has vanished.
fn status_or_enter(walker: &mut Walker, name: &CStr, entered: &mut Vec<Statx>) -> io::Result<Option<Statx>> {
    let Some(stat) = full_status(walker, name)? else { return Ok(None) };
    if kind_of(&stat) != FileType::Directory {
        return Ok(Some(stat));
    }
    match walker.open_and_enter(name) {
        Ok(()) => entered.push(stat),
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP)) => {}
        Err(error) => return Err(at_path(&walker.path_of(name), &error)),
    }
    Ok(None)
}

/// Returns the status of an entry, or `None` if the entry has vanished.
fn full_status(walker: &Walker, name: &CStr) -> io::Result<Option<Statx>> {
    match statx(walker.dir(), name, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::BASIC_STATS) {
        Ok(stat) => Ok(Some(stat)),
        Err(Errno::NOENT) => Ok(None),
        Err(errno) => Err(at_path(&walker.path_of(name), &errno.into())),
    }
}

/// Returns the mount id of a descriptor. statx(2) has it since Linux 5.8.
pub fn mount_id(file: BorrowedFd<'_>) -> io::Result<u64> {
    match statx(file, c"", AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC, StatxFlags::MNT_ID) {
        Ok(found) if found.stx_mask & StatxFlags::MNT_ID.bits() != 0 => Ok(found.stx_mnt_id),
        _ => mount_id_from_proc(file),
    }
}

/// Reads the mount id from `/proc/self/fdinfo`, which has it since Linux 3.15.
pub(super) fn mount_id_from_proc(file: BorrowedFd<'_>) -> io::Result<u64> {
    let text = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd())).unwrap_or_default();
    let id = text.lines().find_map(|line| line.strip_prefix("mnt_id:")?.trim().parse().ok());
    id.ok_or_else(|| io::Error::other("cannot tell mount points from directories: /proc/self/fdinfo is unreadable"))
}

/// Returns a path that leads to the very file of a descriptor, for the system calls that refuse an `O_PATH` descriptor.
pub fn path_in_proc(file: BorrowedFd<'_>) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

enum OpenDirectory {
    /// A directory whose names are read. `is_read` is set after the last name, or after an error.
    Listing { names: Dir, is_read: bool },
    /// An `O_PATH` descriptor of a directory whose names are not wanted, or were all read before it was closed.
    Handle(OwnedFd),
}

impl OpenDirectory {
    /// Opens the directory of `handle` for reading.
    ///
    /// Opening `.` needs the permission to search the directory, and so does leaving it through `..`. If the walker
    /// `can_leave` in another way, the permission to read is enough.
    fn list(handle: BorrowedFd<'_>, can_leave: bool) -> io::Result<Self> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let opened = match openat(handle, c".", flags, Mode::empty()) {
            Err(Errno::ACCESS) if can_leave => {
                rustix::fs::open(path_in_proc(handle), flags, Mode::empty()).map_err(|_| Errno::ACCESS)?
            }
            opened => opened?,
        };
        Ok(Self::Listing { names: Dir::new(opened)?, is_read: false })
    }

    fn fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Listing { names, .. } => names.fd().expect("on Linux an open directory always has a descriptor"),
            Self::Handle(handle) => handle.as_fd(),
        }
    }

    fn has_unread_names(&self) -> bool {
        matches!(self, Self::Listing { is_read: false, .. })
    }

    fn next_name(&mut self) -> Option<Result<CString, Errno>> {
        let Self::Listing { names, is_read } = self else { return None };
        while !*is_read {
            match names.read() {
                Some(Ok(entry)) if [c".", c".."].contains(&entry.file_name()) => {}
                Some(Ok(entry)) => return Some(Ok(entry.file_name().to_owned())),
                Some(Err(errno)) => {
                    *is_read = true;
                    return Some(Err(errno));
                }
                None => *is_read = true,
            }
        }
        None
    }
}

/// A directory above the current one.
struct Parent {
    directory: ParentDirectory,
    postponed: Vec<CString>,
    /// The name of the subdirectory that the walker has entered from here.
    child_name: CString,
}

enum ParentDirectory {
    Open(OpenDirectory),
    Closed(Identity),
}

/// Tells one directory from all others.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Identity {
    device: u64,
    inode: u64,
}

impl Identity {
    fn of(directory: BorrowedFd<'_>) -> io::Result<Self> {
        let Status { device, inode, .. } = Status::from(fstat(directory)?);
        Ok(Self { device, inode })
    }
}

/// The mount to which a walk is confined.
struct Mount {
    id: u64,
    id_of: MountIdSource,
}

fn kind_of(stat: &Statx) -> FileType {
    FileType::from_raw_mode(stat.stx_mode.into())
}

fn at_path(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{path:?}: {}", describe(error)))
}

/// The flags that open a file without needing any permission on it.
const HANDLE: OFlags = OFlags::PATH.union(OFlags::CLOEXEC);
/// How many parents `scan` and `visit_bottom_up` keep open. In a tree that is no deeper, a directory that is moved does
/// not end the walk.
const MAX_OPEN_PARENTS: usize = 32;

#[cfg(test)]
mod tests;
