//! Copies a directory of an image into an empty volume.
//!
//! Nothing runs in the image yet, so it is read by path. Another container may change the volume meanwhile, so each write is
//! relative to a descriptor, follows no link and replaces nothing.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::io::{self, Read as _};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, FileType, Gid, Mode, OFlags, SeekFrom, Timespec, Timestamps, Uid, XattrFlags, openat};
use rustix::io::Errno;

use super::paths::{open_below, path_of};
use crate::linux::spawn::close;
use skep_base::image::space::check_space;
use skep_base::sys::tree;

/// Gives an empty volume the files, the owner and the mode of the image's directory `source`.
///
/// A copy that fails leaves the volume empty. With `staging`, a path on the volume's file system, so does one that is killed.
/// With `has_floor` the copy leaves as much free space as a pull does.
pub fn copy_up(source: &Path, volume: &Path, staging: Option<&Path>, has_floor: bool) -> io::Result<()> {
    let is_empty = |dir| fs::read_dir(dir).map(|mut entries| entries.next().is_none());
    let wanted = fs::metadata(source)?;
    let found = fs::metadata(volume)?;
    if !wanted.is_dir() || !is_empty(volume)? {
        return Ok(());
    }
    // An NFS server may refuse even a change to the same owner.
    if (wanted.uid(), wanted.gid(), wanted.mode()) != (found.uid(), found.gid(), found.mode()) {
        std::os::unix::fs::chown(volume, Some(wanted.uid()), Some(wanted.gid()))?;
        fs::set_permissions(volume, wanted.permissions())?;
    }
    if is_empty(source)? {
        return Ok(());
    }
    let Some(staging) = staging else { return copy(source, volume, has_floor) };
    tree::remove(staging)?;
    fs::create_dir(staging)?;
    copy(source, staging, has_floor).inspect_err(|_| drop(tree::remove(staging)))?;
    rustix::fs::syncfs(File::open(staging)?)?;
    // The directory itself stays, because a running container may have mounted it.
    for entry in fs::read_dir(staging)?.collect::<io::Result<Vec<_>>>()? {
        fs::rename(entry.path(), volume.join(entry.file_name()))?;
    }
    fs::remove_dir(staging)
}

/// Creates `target` as a durable copy of a volume that nothing writes to.
pub fn copy_volume(source: &Path, target: &Path) -> io::Result<()> {
    fs::create_dir(target)?;
    copy(source, target, true).map_err(|error| match error.kind() {
        io::ErrorKind::StorageFull => io::Error::new(error.kind(), "the node's disk has no room for a copy"),
        _ => error,
    })?;
    let dir = File::open(target)?;
    let wanted = fs::metadata(source)?;
    dir.set_modified(wanted.modified()?)?;
    let dir = OwnedFd::from(dir);
    set_metadata(&dir, source, &wanted)?;
    Ok(rustix::fs::syncfs(dir)?)
}

fn copy(source: &Path, target: &Path, has_floor: bool) -> io::Result<()> {
    let dir = File::open(target)?.into();
    let mut copier = Copier { source, target, has_floor, linked: BTreeMap::new(), created: Vec::new() };
    copier.fill(&dir, Path::new(".")).inspect_err(|_| copier.undo())
}

struct Copier<'a> {
    source: &'a Path,
    target: &'a Path,
    has_floor: bool,
    /// The first copy of each file with several names, by its device and inode.
    linked: BTreeMap<(u64, u64), PathBuf>,
    /// What this copy has made, in order, each with its inode.
    created: Vec<(PathBuf, u64)>,
}

impl Copier<'_> {
    /// `path` is that of `dir`, relative to both roots.
    fn fill(&mut self, dir: &OwnedFd, path: &Path) -> io::Result<()> {
        for entry in fs::read_dir(self.source.join(path))? {
            let name = entry?.file_name();
            match self.add(dir, &name, &path.join(&name)) {
                // A replica on another node may be filling the same share.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                added => added?,
            }
        }
        Ok(())
    }

    /// Removes what this copy has made, or the next task would take the volume for filled. The files of others stay.
    fn undo(&self) {
        for (path, inode) in self.created.iter().rev() {
            let Some((parent, name)) = path.parent().zip(path.file_name()) else { continue };
            let Ok(dir) = open_below(self.target, parent) else { continue };
            let entry = path_of(&dir).join(name);
            if let Some(found) = entry.symlink_metadata().ok().filter(|found| found.ino() == *inode) {
                // The task gets the error of the copy.
                let _ = if found.is_dir() { fs::remove_dir(entry) } else { fs::remove_file(entry) };
            }
        }
    }

    fn add(&mut self, dir: &OwnedFd, name: &OsStr, path: &Path) -> io::Result<()> {
        let source = self.source.join(path);
        let wanted = fs::symlink_metadata(&source)?;
        let mut note =
            || path_of(dir).join(name).symlink_metadata().map(|new| self.created.push((path.into(), new.ino())));
        if !wanted.is_dir() && wanted.nlink() > 1 {
            let first = self.linked.entry((wanted.dev(), wanted.ino())).or_insert_with(|| path.to_owned()).as_path();
            if first != path
                && let Some((parent, first_name)) = first.parent().zip(first.file_name())
            {
                rustix::fs::linkat(open_below(self.target, parent)?, first_name, dir, name, AtFlags::empty())?;
                return note();
            }
        }
        if self.has_floor {
            check_space(self.target, wanted.len().min(wanted.blocks().saturating_mul(512)))?;
        }
        let open = |flags: OFlags| openat(dir, name, flags | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::RWXU);
        let created = match FileType::from_raw_mode(wanted.mode()) {
            FileType::Directory => {
                match rustix::fs::mkdirat(dir, name, Mode::RWXU) {
                    Ok(()) => note()?,
                    Err(Errno::EXIST) => {}
                    Err(errno) => return Err(errno.into()),
                }
                let below = open(OFlags::DIRECTORY)?;
                self.fill(&below, path)?;
                below
            }
            FileType::RegularFile => {
                let file = File::from(open(OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?);
                note()?;
                copy_contents(&File::open(&source)?, &file, &wanted)?;
                // NFS and CIFS report a failed write only when a descriptor of the file is closed.
                close(file.try_clone()?.into())?;
                file.into()
            }
            FileType::Symlink => {
                rustix::fs::symlinkat(fs::read_link(&source)?, dir, name)?;
                note()?;
                open(OFlags::PATH)?
            }
            kind => {
                rustix::fs::mknodat(dir, name, kind, Mode::empty(), wanted.rdev())?;
                note()?;
                open(OFlags::PATH)?
            }
        };
        set_metadata(&created, &source, &wanted)?;
        let time = Timespec { tv_sec: wanted.mtime(), tv_nsec: wanted.mtime_nsec() as _ };
        let times = Timestamps { last_access: time, last_modification: time };
        Ok(rustix::fs::utimensat(dir, name, &times, AtFlags::SYMLINK_NOFOLLOW)?)
    }
}

/// Holes stay holes.
fn copy_contents(mut source: &File, mut target: &File, wanted: &Metadata) -> io::Result<()> {
    if wanted.blocks().saturating_mul(512) >= wanted.len() {
        return io::copy(&mut source, &mut target).map(drop);
    }
    let mut end = 0;
    loop {
        let start = match rustix::fs::seek(source, SeekFrom::Data(end)) {
            Err(Errno::NXIO) => return target.set_len(wanted.len()),
            found => found?,
        };
        end = rustix::fs::seek(source, SeekFrom::Hole(start))?;
        [source, target].into_iter().try_for_each(|file| rustix::fs::seek(file, SeekFrom::Start(start)).map(drop))?;
        io::copy(&mut source.take(end - start), &mut target)?;
    }
}

/// The owner comes first, because changing it clears the set-uid bit and file capabilities.
fn set_metadata(created: &OwnedFd, source: &Path, wanted: &Metadata) -> io::Result<()> {
    let found = rustix::fs::fstat(created)?;
    if FileType::from_raw_mode(found.st_mode) != FileType::from_raw_mode(wanted.mode()) {
        return Err(io::Error::other("a file was replaced during the copy"));
    }
    if (found.st_uid, found.st_gid) != (wanted.uid(), wanted.gid()) {
        let uid = Uid::from_raw(wanted.uid());
        let gid = Gid::from_raw(wanted.gid());
        rustix::fs::chownat(created, "", Some(uid), Some(gid), AtFlags::EMPTY_PATH)?;
    }
    if wanted.is_symlink() {
        return Ok(());
    }
    fs::set_permissions(path_of(created), wanted.permissions())?;
    let mut names = vec![0_u8; MAX_XATTR_BYTES];
    let mut value = vec![0_u8; MAX_XATTR_BYTES];
    let length = rustix::fs::llistxattr(source, &mut names[..]).unwrap_or(0);
    for name in names[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        // As `cp -a` does without what the file system cannot store.
        let _ = rustix::fs::lgetxattr(source, name, &mut value[..])
            .and_then(|length| rustix::fs::fsetxattr(created, name, &value[..length], XattrFlags::empty()));
    }
    Ok(())
}

/// The kernel's limit, for a value and for the list of names.
const MAX_XATTR_BYTES: usize = 64 << 10;

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_link_that_appears_in_the_volume_is_not_followed() {
        let [image, volume, outside] = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let image = image.path();
        let volume = volume.path();
        let outside = outside.path();
        fs::write(image.join("file"), "new").unwrap();
        fs::write(image.join("control"), "new").unwrap();
        symlink(outside.join("file"), volume.join("file")).unwrap();
        copy(image, volume, false).unwrap();
        assert_eq!(fs::read(volume.join("control")).unwrap(), b"new");
        fs::create_dir_all(image.join("dir/below")).unwrap();
        symlink(outside, volume.join("dir")).unwrap();
        assert_eq!(copy(image, volume, false).unwrap_err().kind(), io::ErrorKind::NotADirectory);
        assert_eq!(fs::read_dir(volume).unwrap().count(), 3, "a failed copy removes only its own files");
        assert_eq!(fs::read_dir(outside).unwrap().count(), 0);
    }
}
