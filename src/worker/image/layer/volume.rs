//! Writes the entries of an archive into the directory of a volume. Unlike a layer it has no whiteouts, and keeps its root's
//! metadata, holes and all attributes that are not the host's.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufRead};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use rustix::fs::{self, AtFlags, FileType, Gid, Mode, OFlags, Uid, XattrFlags};
use rustix::io::Errno;

use super::{DIRECTORY, Layer, Parent, at_path, clean, is_allowed, replacing, times};
use crate::linux::user::is_in_user_namespace;
use skep_base::image::archive::{Archive, Entry, Kind, invalid};
use skep_base::types::workload::volumes::transfer::Summary;

/// Fills the empty directory `dir`, and reads `input` to its end. Only an archive that `is_trusted` gets device files, and the
/// attributes that instruct the kernel. The summary has no digest.
pub fn unpack_volume(input: impl BufRead, dir: &Path, is_trusted: bool) -> io::Result<Summary> {
    let mut volume = Volume {
        tree: Layer::new(dir, Vec::new(), u64::MAX)?,
        is_trusted,
        is_root: rustix::process::geteuid().is_root(),
        has_default_acl: false,
        closed_dirs: BTreeMap::new(),
        summary: Summary::default(),
    };
    let mut archive = Archive::of_volume(input);
    let mut parent = None;
    while let Some(entry) = archive.next_entry()? {
        volume.add(&entry, &mut archive, &mut parent).map_err(|error| at_path(&entry.path, &error))?;
    }
    drop(parent);
    for (path, mode) in volume.closed_dirs.iter().rev() {
        fs::fchmod(volume.tree.open(path)?, Mode::from_raw_mode(*mode))?;
    }
    Ok(volume.summary)
}

struct Volume<'a> {
    tree: Layer<'a>,
    is_trusted: bool,
    /// Any other user owns all files itself.
    is_root: bool,
    /// From then on a new file may inherit an ACL that its entry does not have.
    has_default_acl: bool,
    /// Without root: the directories that get their mode last, because it keeps their owner from filling them.
    closed_dirs: BTreeMap<PathBuf, u32>,
    summary: Summary,
}

impl Volume<'_> {
    fn add(&mut self, entry: &Entry, archive: &mut Archive<impl BufRead>, last: &mut Option<Parent>) -> io::Result<()> {
        self.tree.count_entry()?;
        self.summary.entries += 1;
        let path = clean(&entry.path)?;
        let mut mode = entry.mode;
        if entry.kind == Kind::Directory && !self.is_root && mode & 0o700 != 0o700 {
            self.closed_dirs.insert(path.clone(), mode);
            mode |= 0o700;
        }
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
            if entry.kind != Kind::Directory {
                return Err(invalid("the root of the archive is no directory"));
            }
            *last = None;
            return self.set_metadata(&self.tree.root.try_clone()?.into(), OsStr::new("."), entry, mode);
        };
        let dir = self.tree.enter(parent, last)?;
        let node = |kind, major, minor| {
            replacing(dir, name, || fs::mknodat(dir, name, kind, Mode::empty(), fs::makedev(major, minor)))
        };
        let has_devices = self.is_trusted && self.is_root && !is_in_user_namespace();
        match &entry.kind {
            Kind::Directory if fs::openat(dir, name, DIRECTORY | OFlags::NOFOLLOW, Mode::empty()).is_ok() => {}
            Kind::Directory => replacing(dir, name, || fs::mkdirat(dir, name, Mode::RWXU))?,
            Kind::File => {
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                let file = replacing(dir, name, || fs::openat(dir, name, flags, Mode::RUSR | Mode::WUSR))?;
                self.tree.fill(&file.into(), archive)?;
            }
            // tar writes a file that it was given twice as a link to itself.
            Kind::HardLink(target) if clean(target)? == path => return Ok(()),
            Kind::HardLink(target) => return self.tree.link(dir, name, &clean(target)?),
            Kind::Symlink(target) => replacing(dir, name, || fs::symlinkat(&target[..], dir, name))?,
            Kind::Fifo => node(FileType::Fifo, 0, 0)?,
            Kind::CharacterDevice(major, minor) if has_devices => node(FileType::CharacterDevice, *major, *minor)?,
            Kind::BlockDevice(major, minor) if has_devices => node(FileType::BlockDevice, *major, *minor)?,
            Kind::CharacterDevice(..) | Kind::BlockDevice(..) => {
                self.summary.skipped_devices += 1;
                return Ok(());
            }
        }
        self.set_metadata(dir, name, entry, mode)
    }

    /// The owner comes first, because changing it clears the setuid bit and file capabilities. The mode follows the
    /// attributes, because an ACL changes it, and because it may forbid setting them.
    fn set_metadata(&mut self, dir: &File, name: &OsStr, entry: &Entry, mode: u32) -> io::Result<()> {
        if self.is_root {
            let uid = Uid::from_raw(entry.uid);
            let gid = Gid::from_raw(entry.gid);
            fs::chownat(dir, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
        }
        let path = || Path::new(&format!("/proc/self/fd/{}", dir.as_raw_fd())).join(name);
        if self.has_default_acl {
            // Most files have neither.
            let _ = [ACCESS_ACL, DEFAULT_ACL].map(|acl| fs::lremovexattr(path(), acl));
        }
        // The label of SELinux is the host's to give.
        for (key, value) in entry.xattrs.iter().filter(|(key, _)| key != b"security.selinux") {
            // The kernel would store an empty capability, and then refuse to execute the file.
            let is_plain = key.starts_with(b"user.") || is_allowed(key) && !value.is_empty();
            let set = || fs::lsetxattr(path(), &key[..], value, XattrFlags::empty());
            match (self.is_trusted || is_plain).then(set) {
                Some(Ok(())) => self.has_default_acl |= key == DEFAULT_ACL,
                None | Some(Err(Errno::OPNOTSUPP | Errno::PERM)) => self.summary.skipped_attributes += 1,
                Some(Err(errno)) => return Err(errno.into()),
            }
        }
        // `chmod` would follow a link.
        if !matches!(entry.kind, Kind::Symlink(_)) {
            fs::chmodat(dir, name, Mode::from_raw_mode(mode), AtFlags::empty())?;
        }
        Ok(fs::utimensat(dir, name, &times(entry.modified), AtFlags::SYMLINK_NOFOLLOW)?)
    }
}

const ACCESS_ACL: &[u8] = b"system.posix_acl_access";
const DEFAULT_ACL: &[u8] = b"system.posix_acl_default";
