//! Copies a volume almost instantly with reflinks, by which two files share their blocks. btrfs and XFS can do that.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, lchown};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, FileType, IFlags, Mode, Timestamps, XattrFlags};

use super::changes::{GoOn, Size, to_timespec};
use skep_base::sys::walk::{Entry, visit_bottom_up};

/// Whether a reflink copy is better than letting restic read the changes during the pause.
///
/// A reflink copy has two costs. Making it takes time for each file. And restic must then read all its files, because
/// their inodes are new. So a reflink copy is not worthwhile for a large volume in which few files change.
pub fn is_worthwhile(size: Size) -> bool {
    let is_busy = size.busy_bytes > 256 << 20;
    let is_small = size.entries <= 20_000 && size.bytes <= 8 << 30;
    is_busy || is_small
}

/// Whether `path` is on XFS or btrfs, and this process is root. Only root can give the copied files their owners.
pub fn may_work(path: &Path) -> bool {
    // The type of `f_type` differs between architectures.
    #[allow(clippy::unnecessary_cast)]
    let kind = rustix::fs::statfs(path).map(|found| found.f_type as u32);
    rustix::process::geteuid().is_root() && matches!(kind, Ok(XFS_MAGIC | BTRFS_MAGIC))
}

/// Tries to make a reflink in the empty directory `dir`. An XFS may have been created without support for reflinks.
pub fn works_in(dir: &Path) -> bool {
    let original = dir.join("a");
    let reflink = dir.join("b");
    let make_and_remove_reflink = || -> io::Result<()> {
        fs::write(&original, "a")?;
        rustix::fs::ioctl_ficlone(File::create(&reflink)?, File::open(&original)?)?;
        fs::remove_file(&original)?;
        fs::remove_file(&reflink)
    };
    make_and_remove_reflink().is_ok()
}

/// Copies the directory tree or file `top` into `dir`, where the copy gets the same name. No task may have access to
/// `dir`. Sockets are skipped, because restic ignores them too (restic's `internal/archiver/archiver.go`).
pub fn copy(top: &Path, dir: &Path, go_on: GoOn<'_>) -> io::Result<()> {
    // For each inode with several names, the path of its first copy.
    let mut first_copies = BTreeMap::<_, PathBuf>::new();
    let mut last_created_dir = PathBuf::new();
    visit_bottom_up(top, &mut |entry| {
        go_on()?;
        let target = dir.join(entry.path);

        // The walk visits a directory after its contents, so the target's parent may not exist yet.
        if let Some(parent) = target.parent()
            && parent != last_created_dir
        {
            create_private_dir(parent)?;
            last_created_dir = parent.to_owned();
        }

        // Preserve hard links: a file with several names is copied once, and its other names are linked to that copy.
        let stat = &entry.stat;
        if stat.stx_nlink > 1 && !matches!(entry.kind(), FileType::Directory | FileType::Socket) {
            let inode = (stat.stx_dev_major, stat.stx_dev_minor, stat.stx_ino);
            let first_copy = first_copies.entry(inode).or_insert_with(|| target.clone());
            if *first_copy != target {
                return fs::hard_link(first_copy, target);
            }
        }
        copy_entry(entry, &target)
    })
}

/// Creates `target` as a copy of one entry, with its attributes. A directory is copied without its contents.
fn copy_entry(entry: &Entry<'_>, target: &Path) -> io::Result<()> {
    match entry.kind() {
        FileType::Socket => Ok(()),
        FileType::Directory => {
            let source = File::from(entry.open()?);
            create_private_dir(target)?;
            copy_attributes(entry, Some(&source), target)
        }
        FileType::RegularFile => {
            let source = File::from(entry.open()?);
            share_blocks(&source, target)?;
            copy_attributes(entry, Some(&source), target)
        }
        FileType::Symlink => {
            let link_text = rustix::fs::readlinkat(entry.dir, entry.name, Vec::new())?;
            rustix::fs::symlink(link_text, target)?;
            copy_attributes(entry, None, target)
        }
        device_or_fifo => {
            let device = rustix::fs::makedev(entry.stat.stx_rdev_major, entry.stat.stx_rdev_minor);
            rustix::fs::mknodat(CWD, target, device_or_fifo, Mode::empty(), device)?;
            copy_attributes(entry, None, target)
        }
    }
}

fn create_private_dir(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

/// Creates `target` as a reflink of `source`. If the file system refuses that, it copies the bytes.
fn share_blocks(mut source: &File, target: &Path) -> io::Result<()> {
    let mut target = File::create_new(target)?;
    if rustix::fs::ioctl_ficlone(&target, source).is_ok() {
        return Ok(());
    }
    // Try again with the source's `NOCOW` flag, which database files often have. btrfs shares blocks only between files
    // that agree in that flag.
    if let Ok(source_flags) = rustix::fs::ioctl_getflags(source)
        && rustix::fs::ioctl_setflags(&target, source_flags & IFlags::NOCOW).is_ok()
        && rustix::fs::ioctl_ficlone(&target, source).is_ok()
    {
        return Ok(());
    }
    io::copy(&mut source, &mut target)?;
    Ok(())
}

/// Copies the owner, the extended attributes, the mode and the times. The owner comes first, because changing it drops
/// capabilities and the set-uid bit. Extended attributes are copied only if the entry is open as `source`.
fn copy_attributes(entry: &Entry<'_>, source: Option<&File>, target: &Path) -> io::Result<()> {
    let stat = &entry.stat;
    lchown(target, Some(stat.stx_uid), Some(stat.stx_gid))?;
    if let Some(source) = source {
        copy_extended_attributes(source, target)?;
    }
    if entry.kind() != FileType::Symlink {
        rustix::fs::chmod(target, Mode::from_raw_mode(stat.stx_mode.into()))?;
    }
    let times = Timestamps { last_access: to_timespec(stat.stx_atime), last_modification: to_timespec(stat.stx_mtime) };
    Ok(rustix::fs::utimensat(CWD, target, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}

fn copy_extended_attributes(source: &File, target: &Path) -> io::Result<()> {
    // Test with a one-byte buffer whether the file has extended attributes. Most files have none, and then the large
    // buffers below are not allocated.
    let has_no_attributes = rustix::fs::flistxattr(source, &mut [0_u8; 1][..]) == Ok(0);
    if has_no_attributes {
        return Ok(());
    }

    let mut names = vec![0_u8; XATTR_BYTES];
    let mut value = vec![0_u8; XATTR_BYTES];
    let names_length = rustix::fs::flistxattr(source, &mut names[..])?;
    // Each name in the list ends with a zero byte.
    for name in names[..names_length].split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        let name = std::ffi::OsStr::from_bytes(name);
        let value_length = rustix::fs::fgetxattr(source, name, &mut value[..])?;
        rustix::fs::lsetxattr(target, name, &value[..value_length], XattrFlags::empty())?;
    }
    Ok(())
}

const XFS_MAGIC: u32 = 0x5846_5342;
const BTRFS_MAGIC: u32 = 0x9123_683e;
/// The kernel's limit on the size of an extended attribute's value, and on the list of their names.
const XATTR_BYTES: usize = 1 << 16;

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn a_copy_keeps_contents_modes_times_and_links() {
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().join("top");
        let copies = dir.path().join("copies");
        for name in ["a/b", "empty"] {
            fs::create_dir_all(top.join(name)).unwrap();
        }
        fs::write(top.join("a/b/file"), "data").unwrap();
        let has_attribute = rustix::fs::setxattr(top.join("a/b/file"), "user.k", b"v", XattrFlags::empty()).is_ok();
        fs::set_permissions(top.join("a/b/file"), fs::Permissions::from_mode(0o4750)).unwrap();
        fs::hard_link(top.join("a/b/file"), top.join("same")).unwrap();
        symlink("/nowhere", top.join("link")).unwrap();
        rustix::fs::mknodat(CWD, top.join("fifo"), FileType::Fifo, Mode::RUSR, 0).unwrap();

        copy(&top, &copies, &|| Ok(())).unwrap();
        let copied = copies.join("top");
        for name in ["", "a", "a/b", "empty", "a/b/file", "same", "link", "fifo"] {
            let [old, new] = [&top, &copied].map(|top| top.join(name).symlink_metadata().unwrap());
            let [old, new] = [old, new].map(|it| (it.mode(), it.uid(), it.nlink(), it.modified().unwrap()));
            assert_eq!(old, new, "{name}");
        }
        assert_eq!(fs::read(copied.join("same")).unwrap(), b"data");
        assert_eq!(fs::read_link(copied.join("link")).unwrap(), Path::new("/nowhere"));
        assert_eq!(rustix::fs::getxattr(copied.join("same"), "user.k", &mut [0_u8; 1][..]).is_ok(), has_attribute);
    }
}
