//! Resolves a path of the node without touching a network file system, on which any call may hang.

use std::fs::{self, Metadata};
use std::io;
use std::path::{Component, Path, PathBuf};

use skep_base::sys::error::Context as _;
use skep_base::types::workload::survey::{Found, SourceKind};
use skep_base::types::workload::volumes::paths::{has_only_placeholders, has_parent_step, split_managed};

/// The mount points of this process in the order of mounting, each with the type of its file system.
pub struct MountTable(Vec<(PathBuf, String)>);

/// What a path leads to.
pub enum Resolved {
    Missing,
    /// The path is on a network file system. Whether it exists there is unknown, because the server is not asked.
    Remote,
    /// The path leads to a local file or directory. The fields are its path without symbolic links, and its metadata.
    Local(PathBuf, Metadata),
}

impl MountTable {
    pub fn load() -> Self {
        Self::parse(&String::from_utf8_lossy(&fs::read("/proc/self/mounts").unwrap_or_default()))
    }

    /// Parses the format of `/proc/self/mounts`.
    pub fn parse(table: &str) -> Self {
        let entry = |line: &str| {
            let mut fields = line.split(' ');
            let point = unescape(fields.nth(1)?);
            Some((point.into(), fields.next()?.to_owned()))
        };
        Self(table.lines().filter_map(entry).collect())
    }

    /// Resolves a path, and stops as soon as it leads to a network file system.
    pub fn follow(&self, path: &Path) -> io::Result<Resolved> {
        let resolved = std::path::absolute(path).and_then(|path| self.walk(path));
        match resolved.context(format!("cannot look at {}", path.display()))? {
            // Resolving the path has triggered an automount. Only a reloaded mount table shows the new file system.
            Resolved::Local(path, _) if self.kind_at(&path) == "autofs" && Self::load().is_remote(&path) => {
                Ok(Resolved::Remote)
            }
            resolved => Ok(resolved),
        }
    }

    /// Returns what a survey reports about a path, except its writers. Returns `None` if the path is missing, or if a
    /// crash has left its contents incomplete.
    pub fn survey(&self, path: &Path) -> io::Result<Option<Found>> {
        if self.has_forbidden_link(path) {
            return Ok(Some(Found { has_forbidden_link: true, ..Found::default() }));
        }
        let resolved = self.follow(path)?;
        if resolved.path().is_some_and(|real| real.join(UNFINISHED_EXCHANGE).symlink_metadata().is_ok()) {
            return Ok(None);
        }
        let Some(mut found) = resolved.describe() else { return Ok(None) };
        let real = match resolved.path() {
            Some(real) => real,
            None if self.is_remote(path) => path,
            // The path is a link into a network file system. It was not resolved, so its mount point is unknown.
            None => return Ok(Some(found)),
        };
        found.mount_point = self.mount_at(real).map(|(point, _)| point.display().to_string());
        if real != path {
            found.real_path = Some(real.display().to_string());
        }
        if found.kind == SourceKind::Directory && self.point_below(real).is_none() {
            found.is_empty |= has_only_placeholders(real);
        }
        Ok(Some(found))
    }

    /// Returns whether a path below `/srv/skep/STACK` contains a symbolic link or `..`. The directory `/srv/skep/STACK`
    /// itself is allowed to be a link.
    pub fn has_forbidden_link(&self, path: &Path) -> bool {
        let Some((mut walked, rest)) = split_managed(path) else { return false };
        for name in rest {
            walked.push(name);
            if !self.is_remote(&walked) && walked.is_symlink() {
                return true;
            }
        }
        has_parent_step(path)
    }

    /// Returns the mount point of the file system that has `path`, or that would have it if it existed.
    pub fn point_of(&self, path: &Path) -> io::Result<Option<String>> {
        let resolved = self.follow(path)?;
        Ok(self.mount_at(resolved.path().unwrap_or(path)).map(|(point, _)| point.display().to_string()))
    }

    pub fn points(&self) -> impl Iterator<Item = &Path> {
        self.0.iter().map(|(point, _)| point.as_path())
    }

    /// Returns a mount point that lies strictly below `path`. The path must not contain symbolic links.
    pub fn point_below(&self, path: &Path) -> Option<&Path> {
        self.points().find(|point| point.starts_with(path) && *point != path)
    }

    /// Resolves an absolute path one component at a time. `done` is the resolved part, and `rest` is still to resolve.
    fn walk(&self, mut rest: PathBuf) -> io::Result<Resolved> {
        let mut done = PathBuf::new();
        let mut links = 0;
        while !self.is_remote(&done.join(&rest)) {
            let mut components = rest.components();
            let Some(next) = components.next() else {
                let file = fs::metadata(&done)?;
                return Ok(Resolved::Local(done, file));
            };
            let mut tail = components.as_path().to_owned();
            if next == Component::ParentDir {
                done.pop();
            } else if next != Component::CurDir {
                done.push(next);
            }
            match fs::symlink_metadata(&done) {
                Ok(file) if file.is_symlink() && links == MAX_LINKS => return Ok(Resolved::Missing),
                Ok(file) if file.is_symlink() => {
                    tail = fs::read_link(&done)?.join(tail);
                    links += 1;
                    done.pop();
                }
                Ok(_) => {}
                Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                    return Ok(Resolved::Missing);
                }
                Err(error) => return Err(error),
            }
            rest = tail;
        }
        Ok(Resolved::Remote)
    }

    fn is_remote(&self, path: &Path) -> bool {
        is_network_file_system(self.kind_at(path))
    }

    /// Returns the type of the file system that has `path`.
    fn kind_at(&self, path: &Path) -> &str {
        self.mount_at(path).map_or("", |(_, kind)| kind)
    }

    /// Returns the innermost mount that contains `path`. If several mounts have the same mount point, returns the last
    /// one, which hides the earlier ones.
    fn mount_at(&self, path: &Path) -> Option<&(PathBuf, String)> {
        let above = self.0.iter().filter(|(point, _)| path.starts_with(point));
        above.max_by_key(|(point, _)| point.as_os_str().len())
    }
}

impl Resolved {
    /// Returns the kind of the file and whether it is empty, as a survey reports them. Returns `None` for a missing
    /// path.
    pub fn describe(&self) -> Option<Found> {
        let (path, file) = match self {
            Self::Missing => return None,
            Self::Remote => return Some(Found { kind: SourceKind::Remote, ..Found::default() }),
            Self::Local(path, file) => (path, file),
        };
        let kind = match file.file_type() {
            kind if kind.is_dir() => SourceKind::Directory,
            kind if kind.is_file() => SourceKind::File,
            _ => SourceKind::Special,
        };
        Some(Found { kind, is_empty: file.is_dir() && is_empty(path), ..Found::default() })
    }

    /// Returns the resolved path of a local file.
    pub fn path(&self) -> Option<&Path> {
        if let Self::Local(path, _) = self { Some(path) } else { None }
    }
}

/// Returns whether `dir` is a directory without data. Returns false if `dir` cannot be read, because it may have data.
pub fn is_empty(dir: &Path) -> bool {
    let Ok(mut entries) = fs::read_dir(dir) else { return false };
    entries.all(|entry| entry.is_ok_and(|entry| !is_data(&entry)))
}

/// Returns whether an entry counts as data. Two kinds of entry in the top directory of a disk do not: an empty
/// `lost+found` of `fsck`, and the copies that skep makes inside a mount point.
pub fn is_data(entry: &fs::DirEntry) -> bool {
    let name = entry.file_name();
    let is_of_fsck = name == "lost+found" && fs::read_dir(entry.path()).is_ok_and(|mut found| found.next().is_none());
    !is_of_fsck && !name.to_string_lossy().starts_with(INNER_COPY_PREFIX)
}

/// Returns whether a type of file system, as the mount table names it, keeps its files on other machines.
pub fn is_network_file_system(kind: &str) -> bool {
    let kind = kind.strip_prefix("fuse.").unwrap_or(kind);
    NETWORK_FILE_SYSTEMS.split(' ').any(|known| known == kind)
}

/// Decodes a path in a mount table, in which a space, a tab and a backslash are octal escapes (getmntent(3)).
pub fn unescape(field: &str) -> String {
    field.replace(r"\040", " ").replace(r"\011", "\t").replace(r"\134", r"\")
}

const NETWORK_FILE_SYSTEMS: &str = "nfs nfs4 cifs smb3 ceph ceph-fuse glusterfs lustre beegfs gpfs afs gfs2 ocfs2 davfs sshfs \
                                    rclone s3fs gcsfuse juicefs seaweedfs mfs";
/// The start of the name of each copy that skep makes inside a mount point.
pub const INNER_COPY_PREFIX: &str = ".skep-copy-";
/// The file that marks a mount point whose contents are being exchanged, and are therefore incomplete.
pub const UNFINISHED_EXCHANGE: &str = ".skep-copy-unfinished";
/// The most symbolic links that one path may pass through. The kernel has the same limit (path_resolution(7)).
const MAX_LINKS: u32 = 40;
