//! Reads the source of a read-only bind mount into an archive, or finds why the mount cannot travel.

use std::collections::{BTreeSet, VecDeque};
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use skep_base::sys::error::describe;
use skep_base::sys::file_names::is_finder_file;
use skep_base::types::workload::archive::{Archive, Contents, Entry, MAX_BYTES, MAX_ENTRIES};

/// The user and the group that the label [`FILES_OWNER`] names.
pub(super) type Owner = (u32, u32);

/// The reason why a read-only bind mount cannot be turned into secrets.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("it does not exist on this machine")]
    Missing,
    #[error("it has more than {MAX_BYTES} bytes")]
    TooLarge,
    #[error("it has more than {MAX_ENTRIES} files and directories")]
    TooMany,
    #[error("a service writes to {}", .0.display())]
    Written(PathBuf),
    #[error("{} is a socket, a pipe or a device", .0.display())]
    Special(PathBuf),
    #[error("cannot read {}: {why}", path.display())]
    Unreadable { path: PathBuf, why: String },
    #[error("it is outside the project's directory")]
    Outside,
    #[error("the service was deployed with a bind mount there")]
    Deployed,
}

impl Obstacle {
    /// Returns whether the obstacle suggests that the mount holds data, such as a database, and not configuration.
    pub(super) const fn suggests_data(&self) -> bool {
        matches!(self, Self::Missing | Self::TooLarge | Self::TooMany | Self::Written(_) | Self::Outside)
    }
}

/// Reads the file or directory `root` into an archive. Parents come before their children, and the names in a directory
/// are sorted. With an `owner`, the archive does not depend on who has made the checkout.
pub(super) fn read(root: &Path, owner: Option<Owner>) -> Result<Archive, Obstacle> {
    // A node's build sends Finder's files by default, as released versions do. Leaving them out would replace tasks.
    let skips_finder_files = owner.is_some() || !cfg!(node);
    // This is a breadth-first walk. Each item of the queue is a path to read, with its parent's index in `entries`.
    let mut queue = VecDeque::from([(0, root.to_owned())]);
    let mut entries = Vec::new();
    let mut remaining_bytes = MAX_BYTES;
    while let Some((parent, path)) = queue.pop_front() {
        let metadata = fs::symlink_metadata(&path).map_err(|error| read_failure(&error, &path, root))?;
        let contents = read_contents(&path, &metadata, root, remaining_bytes)?;
        if metadata.is_dir() {
            let own_index = entries.len();
            let children =
                sorted_children(&path, skips_finder_files).map_err(|error| read_failure(&error, &path, root))?;
            for child in children {
                queue.push_back((own_index, child));
            }
        }

        // Check the limits.
        if let Contents::File(bytes) | Contents::Link(bytes) = &contents {
            remaining_bytes = remaining_bytes.checked_sub(bytes.len()).ok_or(Obstacle::TooLarge)?;
        }
        // The count includes this entry and the entries that are still queued.
        let entry_count = entries.len() + 1 + queue.len();
        if entry_count > MAX_ENTRIES {
            return Err(Obstacle::TooMany);
        }

        // The root's entry has no name.
        let file_name = path.file_name().unwrap_or_default();
        let name = if path == root { Vec::new() } else { file_name.to_owned().into_vec() };
        let mode = mode_of(&metadata, owner);
        let (uid, gid) = owner.unwrap_or((metadata.uid(), metadata.gid()));
        entries.push(Entry { parent, name, mode, uid, gid, contents });
    }
    Ok(Archive(entries))
}

/// Returns the mode that a file has in the container.
fn mode_of(metadata: &fs::Metadata, owner: Option<Owner>) -> u32 {
    if metadata.is_symlink() {
        // Every link has this mode on Linux, whereas macOS applies the umask.
        0o777
    } else if owner.is_some() {
        // The umasks 002 and 022 differ only in a write bit, and the mount is read-only.
        metadata.mode() & 0o755
    } else {
        metadata.mode() & 0o777
    }
}

/// Reads the contents of one entry of the archive of `root`. The children of a directory are not read.
fn read_contents(
    path: &Path,
    metadata: &fs::Metadata,
    root: &Path,
    remaining_bytes: usize,
) -> Result<Contents, Obstacle> {
    let to_obstacle = |error: io::Error| read_failure(&error, path, root);
    if metadata.is_dir() {
        return Ok(Contents::Directory);
    }
    if metadata.is_symlink() {
        // `real_path` has already resolved `root`. If `root` is still a link, the link's target does not exist.
        if path == root {
            return Err(Obstacle::Missing);
        }
        let link_target = fs::read_link(path).map_err(to_obstacle)?;
        return Ok(Contents::Link(link_target.into_os_string().into_vec()));
    }
    if !metadata.is_file() {
        return Err(Obstacle::Special(path.to_owned()));
    }

    // One byte more than the limit is read, so that the caller notices a file which is too large.
    let file = File::open(path).map_err(to_obstacle)?;
    let mut bytes = Vec::new();
    file.take(remaining_bytes as u64 + 1).read_to_end(&mut bytes).map_err(to_obstacle)?;
    Ok(Contents::File(bytes))
}

/// Returns the sorted paths in a directory. It stops after `MAX_ENTRIES` paths, which is already too many to pack.
fn sorted_children(directory: &Path, skips_finder_files: bool) -> io::Result<BTreeSet<PathBuf>> {
    let mut children = BTreeSet::new();
    for child in fs::read_dir(directory)? {
        let path = child?.path();
        if skips_finder_files && is_finder_file(&path) {
            continue;
        }
        children.insert(path);
        if children.len() == MAX_ENTRIES {
            break;
        }
    }
    Ok(children)
}

/// Returns the obstacle for an `error` in reading `path`, which is `root` or lies below it.
fn read_failure(error: &io::Error, path: &Path, root: &Path) -> Obstacle {
    if error.kind() == io::ErrorKind::NotFound && path == root {
        return Obstacle::Missing;
    }
    Obstacle::Unreadable { path: path.to_owned(), why: describe(error) }
}
