//! Writes the entries of an archive into the directory of a layer, in the format of overlayfs.
//!
//! The kernel resolves the parent of each entry as if the layer were `/`, and the last component is never followed. Nothing
//! else writes to the directory meanwhile. `volume` writes the contents of a volume in the same way.

pub mod volume;

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufRead, Write as _};
use std::num::NonZeroU64;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{self, AtFlags, FileType, Gid, Mode, OFlags, ResolveFlags, Timespec, Timestamps, Uid, XattrFlags};
use rustix::io::Errno;

use crate::linux::user::is_in_user_namespace;
use skep_base::image::archive::{Archive, Entry, Kind, invalid};
use skep_base::image::error::printable;
use skep_base::image::space::{SPACE_CHECK_BYTES, check_space};
use skep_base::sys::error::describe;
use skep_base::sys::tree;

/// Fills the empty directory `dir`. `lowers` are the layers below, lowest first. Returns the size of the files.
pub fn unpack(input: impl BufRead, dir: &Path, lowers: &[PathBuf]) -> io::Result<u64> {
    let open = |dir: &Path| fs::open(dir, DIRECTORY, Mode::empty());
    let lowers = lowers.iter().rev().map(|dir| open(dir)).collect::<Result<_, _>>()?;
    let mut layer = Layer::new(dir, lowers, MAX_ENTRIES)?;
    // Docker gives every container this root, whatever the archive says.
    fs::fchmod(&layer.root, Mode::from_raw_mode(0o755))?;
    let mut archive = Archive::new(input);
    let mut parent = None;
    while let Some(entry) = archive.next_entry()? {
        layer.add(&entry, &mut archive, &mut parent).map_err(|error| at_path(&entry.path, &error))?;
    }
    Ok(layer.size_bytes)
}

/// Names the entry that an error is about.
pub fn at_path(path: &[u8], error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {}", printable(&String::from_utf8_lossy(path)), describe(error)))
}

/// The path of an entry below the root, without `.` and `..`.
pub fn clean(path: &[u8]) -> io::Result<PathBuf> {
    let mut clean = PathBuf::new();
    for name in path.split(|byte| *byte == b'/') {
        match name {
            b"" | b"." => {}
            b".." if clean.pop() => {}
            b".." => return Err(invalid("the path leads out of the archive")),
            name => clean.push(OsStr::from_bytes(name)),
        }
    }
    Ok(clean)
}

struct Layer<'a> {
    dir: &'a Path,
    root: OwnedFd,
    /// Highest first.
    lowers: Vec<OwnedFd>,
    size_bytes: u64,
    /// Written since free space was last checked.
    unchecked_bytes: u64,
    entries: u64,
    max_entries: u64,
}

/// A directory that is being filled. Dropping it restores its time, which each new entry changes.
struct Parent {
    path: PathBuf,
    dir: File,
    modified: (i64, u32),
}

impl Parent {
    fn new(path: &Path, dir: OwnedFd) -> io::Result<Self> {
        let dir = File::from(dir);
        Ok(Self { path: path.to_owned(), modified: modified(&dir.metadata()?), dir })
    }
}

impl Drop for Parent {
    fn drop(&mut self) {
        let _ = fs::futimens(&self.dir, &times(self.modified));
    }
}

impl<'a> Layer<'a> {
    fn new(dir: &'a Path, lowers: Vec<OwnedFd>, max_entries: u64) -> io::Result<Self> {
        let root = fs::open(dir, DIRECTORY, Mode::empty())?;
        Ok(Self { dir, root, lowers, size_bytes: 0, unchecked_bytes: 0, entries: 0, max_entries })
    }

    /// `last` is the parent of the previous entry, which most entries share.
    fn add(&mut self, entry: &Entry, archive: &mut Archive<impl BufRead>, last: &mut Option<Parent>) -> io::Result<()> {
        self.count_entry()?;
        let path = clean(&entry.path)?;
        let levels = path.iter().count();
        if levels > MAX_LEVELS {
            return Err(invalid(&format!("the path has {levels} levels, and the limit is {MAX_LEVELS}")));
        }
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Ok(()) };
        // Bookkeeping of AUFS, in old images.
        if parent.as_os_str().as_bytes().starts_with(b".wh..wh.") {
            return Ok(());
        }
        let dir = self.enter(parent, last)?;
        match name.as_bytes().strip_prefix(b".wh.") {
            Some(b".wh..opq") => make_opaque(dir),
            Some(b"" | b"." | b"..") => Err(invalid("the whiteout names no file")),
            Some(hidden) if hidden.starts_with(b".wh.") => Ok(()),
            // In a directory that it merges with no other, overlayfs would list the whiteout.
            Some(_) if find_dir(&self.lowers, parent).is_none() => Ok(()),
            Some(hidden) => white_out(dir, OsStr::from_bytes(hidden)),
            None => self.create(dir, name, entry, archive),
        }
    }

    fn enter<'p>(&mut self, parent: &Path, last: &'p mut Option<Parent>) -> io::Result<&'p File> {
        last.take_if(|last| last.path != parent);
        Ok(match last {
            Some(last) => &last.dir,
            None => &last.insert(Parent::new(parent, self.open_or_imply(parent)?)?).dir,
        })
    }

    fn create(&mut self, dir: &File, name: &OsStr, entry: &Entry, from: &mut Archive<impl BufRead>) -> io::Result<()> {
        let node = |kind, major, minor| {
            replacing(dir, name, || fs::mknodat(dir, name, kind, Mode::empty(), fs::makedev(major, minor)))
        };
        match &entry.kind {
            Kind::Directory => return set_metadata(&make_dir(dir, name)?, entry),
            Kind::File => {
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                let file = File::from(replacing(dir, name, || fs::openat(dir, name, flags, Mode::RUSR | Mode::WUSR))?);
                self.fill(&file, from)?;
                return set_metadata(&file, entry);
            }
            Kind::HardLink(target) => {
                self.link(dir, name, &clean(target)?)?;
                return set_link_metadata(dir, name, entry);
            }
            Kind::Symlink(target) => replacing(dir, name, || fs::symlinkat(&target[..], dir, name))?,
            Kind::Fifo => node(FileType::Fifo, 0, 0)?,
            // The kernel refuses them there. Docker leaves them out too.
            Kind::CharacterDevice(..) | Kind::BlockDevice(..) if is_in_user_namespace() => return Ok(()),
            Kind::CharacterDevice(major, minor) => node(FileType::CharacterDevice, *major, *minor)?,
            Kind::BlockDevice(major, minor) => node(FileType::BlockDevice, *major, *minor)?,
        }
        let uid = Uid::from_raw(entry.uid);
        let gid = Gid::from_raw(entry.gid);
        fs::chownat(dir, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
        // `chmod` would follow a link.
        if !matches!(entry.kind, Kind::Symlink(_)) {
            fs::chmodat(dir, name, Mode::from_raw_mode(entry.mode), AtFlags::empty())?;
        }
        Ok(fs::utimensat(dir, name, &times(entry.modified), AtFlags::SYMLINK_NOFOLLOW)?)
    }

    fn fill(&mut self, mut file: &File, from: &mut Archive<impl BufRead>) -> io::Result<()> {
        let mut written_bytes = 0;
        let mut flushed_bytes = 0;
        let mut sparse = from.take_sparse();
        from.content(|piece| {
            self.count_bytes(piece.len() as u64)?;
            match &mut sparse {
                Some(sparse) => sparse.write(file, piece)?,
                None => file.write_all(piece)?,
            }
            written_bytes += piece.len() as u64;
            if written_bytes - flushed_bytes >= WRITE_BACK_BYTES {
                // This makes the kernel begin to write, which shortens the sync at the end of the pull.
                let length = NonZeroU64::new(written_bytes - flushed_bytes);
                let _ = fs::fadvise(file, flushed_bytes, length, fs::Advice::DontNeed);
                flushed_bytes = written_bytes;
            }
            Ok(())
        })?;
        self.size_bytes += written_bytes;
        sparse.map_or(Ok(()), |sparse| file.set_len(sparse.size_bytes))
    }

    fn link(&self, dir: &File, name: &OsStr, target: &Path) -> io::Result<()> {
        let link = || {
            let (from, from_name) = target.parent().zip(target.file_name()).ok_or(Errno::NOENT)?;
            fs::linkat(self.open(from)?, from_name, dir, name, AtFlags::empty())
        };
        replacing(dir, name, link).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => invalid("the target of the hard link is not in its archive"),
            _ => error,
        })
    }

    fn open(&self, path: &Path) -> Result<OwnedFd, Errno> {
        let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
        let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS | ResolveFlags::NO_XDEV;
        let open = || fs::openat2(&self.root, path, DIRECTORY, Mode::empty(), resolve);
        // The kernel asks for a retry if any mount or rename on the machine coincides with a `..`.
        let mut attempts = std::iter::repeat_with(open).take(100);
        attempts.find(|opened| !matches!(opened, Err(Errno::AGAIN))).unwrap_or(Err(Errno::AGAIN))
    }

    /// Opens a directory, and creates those of its path that had no entry.
    fn open_or_imply(&mut self, path: &Path) -> io::Result<OwnedFd> {
        let mut missing = Vec::new();
        let mut ancestors = path.ancestors();
        let mut dir = loop {
            let ancestor = ancestors.next().ok_or(Errno::NOENT)?;
            match self.open(ancestor) {
                Err(Errno::NOENT | Errno::NOTDIR) => missing.push(ancestor),
                Err(Errno::NOSYS) => return Err(io::Error::other("unpacking needs Linux 5.6 or later")),
                opened => break opened?,
            }
        };
        for path in missing.into_iter().rev() {
            self.count_entry()?;
            dir = self.imply(&Parent::new(path, dir)?.dir, path)?.into();
        }
        Ok(dir)
    }

    /// The new directory hides the metadata of the same one in the layers below, so it takes that over.
    fn imply(&self, parent: &File, path: &Path) -> io::Result<File> {
        let name = path.file_name().ok_or(Errno::NOENT)?;
        if fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW).is_ok_and(|it| !is_whiteout(&it)) {
            return Err(invalid("a parent is neither a directory nor a link to one in its archive"));
        }
        // The search costs a system call for each level, and the paths of a volume have no limit of depth.
        let below =
            if self.lowers.is_empty() { None } else { find_dir([&self.root].into_iter().chain(&self.lowers), path) };
        let dir = make_dir(parent, name)?;
        let Some(below) = below.map(File::from) else {
            let uid = rustix::process::geteuid();
            let gid = rustix::process::getegid();
            fs::fchown(&dir, Some(uid), Some(gid))?;
            fs::fchmod(&dir, Mode::from_raw_mode(0o755))?;
            return Ok(dir);
        };
        let it = below.metadata()?;
        let mode = it.mode() & 0o7777;
        let uid = it.uid();
        let gid = it.gid();
        let modified = modified(&it);
        let entry = Entry { path: Vec::new(), kind: Kind::Directory, mode, uid, gid, modified, xattrs: xattrs(&below) };
        set_metadata(&dir, &entry).map(|()| dir)
    }

    fn count_entry(&mut self) -> io::Result<()> {
        self.entries += 1;
        if self.entries > self.max_entries {
            return Err(invalid(&format!("the layer has more than {} entries", self.max_entries)));
        }
        self.count_bytes(ENTRY_BYTES)
    }

    fn count_bytes(&mut self, bytes: u64) -> io::Result<()> {
        self.unchecked_bytes += bytes;
        if self.unchecked_bytes >= SPACE_CHECK_BYTES {
            self.unchecked_bytes = 0;
            check_space(self.dir, SPACE_CHECK_BYTES)?;
        }
        Ok(())
    }
}

/// The directory that an overlay of `layers`, highest first, shows at `path`. Follows no link.
fn find_dir<'a>(layers: impl IntoIterator<Item = &'a OwnedFd>, path: &Path) -> Option<OwnedFd> {
    for layer in layers {
        let mut hides_lower = false;
        let found = path.iter().try_fold(layer.try_clone().ok()?, |dir, name| {
            hides_lower |= fs::fgetxattr(&dir, opaque_xattr(), &mut [0; 1]).is_ok();
            fs::openat(&dir, name, DIRECTORY | OFlags::NOFOLLOW, Mode::empty())
        });
        if hides_lower || !matches!(found, Err(Errno::NOENT)) {
            return found.ok();
        }
    }
    None
}

/// Runs `create`, again after deleting an earlier entry of the same name.
fn replacing<T>(dir: &File, name: &OsStr, create: impl Fn() -> Result<T, Errno>) -> io::Result<T> {
    match create() {
        Err(Errno::EXIST) => {}
        created => return Ok(created?),
    }
    match fs::unlinkat(dir, name, AtFlags::empty()) {
        Err(Errno::ISDIR) => tree::remove(&Path::new(&format!("/proc/self/fd/{}", dir.as_raw_fd())).join(name))?,
        unlinked => unlinked?,
    }
    Ok(create()?)
}

/// Keeps an existing directory. One that replaces a file or a whiteout goes on hiding the layers below.
fn make_dir(parent: &File, name: &OsStr) -> io::Result<File> {
    let open = || fs::openat(parent, name, DIRECTORY | OFlags::NOFOLLOW, Mode::empty()).map(File::from);
    let create = || fs::mkdirat(parent, name, Mode::RWXU).and_then(|()| open());
    match create() {
        Err(Errno::EXIST) => open().or_else(|_| {
            let dir = replacing(parent, name, create)?;
            make_opaque(&dir).map(|()| dir)
        }),
        created => Ok(created?),
    }
}

/// A whiteout hides only what is in the layers below, so an entry of its own layer stays.
fn white_out(dir: &File, name: &OsStr) -> io::Result<()> {
    match fs::mknodat(dir, name, FileType::CharacterDevice, Mode::empty(), 0) {
        Err(Errno::EXIST) => match fs::openat(dir, name, DIRECTORY | OFlags::NOFOLLOW, Mode::empty()) {
            Ok(own) => make_opaque(&own.into()),
            Err(Errno::NOTDIR | Errno::LOOP) => Ok(()),
            Err(error) => Err(error.into()),
        },
        created => Ok(created?),
    }
}

fn is_whiteout(stat: &fs::Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode) == FileType::CharacterDevice && stat.st_rdev == 0
}

fn make_opaque(dir: &File) -> io::Result<()> {
    Ok(fs::fsetxattr(dir, opaque_xattr(), b"y", XattrFlags::empty())?)
}

/// A user namespace cannot set `trusted.` attributes. There the overlay is mounted with `userxattr`.
fn opaque_xattr() -> &'static str {
    if is_in_user_namespace() { "user.overlay.opaque" } else { "trusted.overlay.opaque" }
}

/// Like Docker, gives a file the owner and mode of its last hard link. The same ones would clear its capabilities.
fn set_link_metadata(dir: &File, name: &OsStr, entry: &Entry) -> io::Result<()> {
    let it = fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW)?;
    let is_same = (it.st_mode & 0o7777, it.st_uid, it.st_gid) == (entry.mode & 0o7777, entry.uid, entry.gid);
    if is_same || FileType::from_raw_mode(it.st_mode) != FileType::RegularFile {
        return Ok(());
    }
    let file = fs::openat(dir, name, OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?;
    set_metadata(&file.into(), entry)
}

/// The owner comes first, because changing it clears the setuid bit and file capabilities.
fn set_metadata(file: &File, entry: &Entry) -> io::Result<()> {
    std::os::unix::fs::fchown(file, Some(entry.uid), Some(entry.gid))?;
    fs::fchmod(file, Mode::from_raw_mode(entry.mode))?;
    // The kernel would store an empty capability, and then refuse to execute the file.
    let is_void = |name: &[u8], value: &[u8]| value.is_empty() && !name.starts_with(b"user.");
    for (name, value) in entry.xattrs.iter().filter(|(name, value)| is_allowed(name) && !is_void(name, value)) {
        match fs::fsetxattr(file, &name[..], value, XattrFlags::empty()) {
            // Like Docker, do without what the file system cannot store.
            Err(Errno::OPNOTSUPP) => {}
            Err(Errno::NOSPC | Errno::TOOBIG | Errno::RANGE) if name.starts_with(b"user.") => {}
            set => set?,
        }
    }
    Ok(fs::futimens(file, &times(entry.modified))?)
}

/// Other attributes instruct overlayfs, or the host's security modules.
fn is_allowed(xattr: &[u8]) -> bool {
    matches!(xattr, b"security.capability" | b"system.posix_acl_access" | b"system.posix_acl_default")
        || (xattr.starts_with(b"user.") && !xattr.starts_with(b"user.overlay."))
}

fn xattrs(file: &File) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut names = vec![0; MAX_XATTR_BYTES];
    let mut value = vec![0; MAX_XATTR_BYTES];
    let length = fs::flistxattr(file, &mut names[..]).unwrap_or(0);
    let read = |name: &[u8]| {
        let length = fs::fgetxattr(file, name, &mut value[..]).ok()?;
        Some((name.to_vec(), value[..length].to_vec()))
    };
    names[..length].split(|byte| *byte == 0).filter(|name| is_allowed(name)).filter_map(read).collect()
}

fn modified(metadata: &std::fs::Metadata) -> (i64, u32) {
    (metadata.mtime(), metadata.mtime_nsec().try_into().unwrap_or(0))
}

fn times((seconds, nanoseconds): (i64, u32)) -> Timestamps {
    let time = Timespec { tv_sec: seconds, tv_nsec: nanoseconds as _ };
    Timestamps { last_access: time, last_modification: time }
}

const DIRECTORY: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);
const MAX_ENTRIES: u64 = 4_000_000;
/// The most names in a path of a layer. Each implied directory is looked up from the root, so the work grows with the
/// square of the depth. The limit admits the `confdir3/confdir3/…` that gnulib's test of `getcwd` can leave behind, of
/// which 455 levels fit into a path.
const MAX_LEVELS: usize = 512;
/// About what an entry takes on disk beside its content.
const ENTRY_BYTES: u64 = 4096;
const WRITE_BACK_BYTES: u64 = 2 << 20;
/// The kernel's limit, for a value and for the list of names.
const MAX_XATTR_BYTES: usize = 64 << 10;
