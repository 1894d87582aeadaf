//! The directories of a task outside the data directory: its scratch directory, its secrets and configs, and the way to its
//! volumes.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _, chown, fchown};
use std::path::{Path, PathBuf};

use rustix::fs::{Access, StatVfsMountFlags};
use rustix::mount::{MountFlags, UnmountFlags};
use serde::{Deserialize, Serialize};

use super::user::Credentials;
use crate::executor::spec::FileSpec;
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::error::{Context as _, describe};
use skep_base::sys::tree;

/// The names are random, because other users can write to the parent directories.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Directories {
    pub scratch: Option<PathBuf>,
    /// On a tmpfs. Contains `secrets` and `configs`.
    pub files: Option<PathBuf>,
    /// On a tmpfs. Each entry is the mount of a named volume, or a link to one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volumes: Option<PathBuf>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volume_names: Vec<String>,
    /// On a tmpfs. Contains the socket for maps, and stays the shim's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub maps: Option<PathBuf>,
}

/// For a shim that cannot write to `/run`.
pub const SHARED_MEMORY: &str = "/dev/shm";
pub const SECRETS: &str = "secrets";
pub const CONFIGS: &str = "configs";

impl Directories {
    /// Chooses the paths, so that they can be recorded before they exist.
    pub fn choose(has_files: bool, volume_names: Vec<String>) -> io::Result<Self> {
        let scratch = ["/var/tmp", "/tmp"].into_iter().find(|dir| is_writable(dir));
        let scratch = scratch.context("cannot create a scratch directory: neither /var/tmp nor /tmp is writable")?;
        let [files, volumes] = [has_files, !volume_names.is_empty()].map(|has| has.then(choose_on_tmpfs).transpose());
        Ok(Self { scratch: Some(random_name(scratch)), files: files?, volumes: volumes?, volume_names, maps: None })
    }

    pub fn paths(&self) -> impl Iterator<Item = &Path> {
        self.scratch.iter().chain(&self.files).map(PathBuf::as_path)
    }

    /// The owner of each file is a pair of numbers by now.
    pub fn create(&self, secrets: &[FileSpec], configs: &[FileSpec], owner: &Credentials) -> io::Result<()> {
        let failed = |dir: &Path| format!("cannot create {}", dir.display());
        for dir in self.paths() {
            DirBuilder::new().mode(0o700).create(dir).context(failed(dir))?;
        }
        if let Some(root) = &self.files {
            for (name, files) in [(SECRETS, secrets), (CONFIGS, configs)] {
                let dir = root.join(name);
                let created =
                    fs::create_dir(&dir).and_then(|()| fs::set_permissions(&dir, Permissions::from_mode(0o755)));
                created.context(failed(&dir))?;
                for file in files {
                    write_file(&dir, file, owner)
                        .context(format!("cannot write {:?} in the task's {name}", file.target.name))?;
                }
            }
        }
        // Last, so that the task's user cannot put links in the way of the writes above.
        self.paths().try_for_each(|dir| chown(dir, Some(owner.uid), Some(owner.gid)).context(failed(dir)))
    }

    /// Deletes the secrets and configs, and an empty scratch directory. Returns a scratch directory that has contents,
    /// which may take long to delete.
    pub fn remove(self) -> Option<PathBuf> {
        for dir in self.files.iter().chain(&self.maps) {
            remove_tree(dir);
        }
        if let Some(Err(error)) = self.volumes.as_deref().filter(|dir| dir.exists()).map(detach_volumes) {
            warn!("cannot detach the volumes of a task: {}", describe(&error));
        }
        self.scratch.filter(|dir| fs::remove_dir(dir).is_err_and(|error| error.kind() != io::ErrorKind::NotFound))
    }
}

/// A volume that stays mounted loses nothing.
fn detach_volumes(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        // It fails for a link, and for a directory whose mount was never made.
        let _ = rustix::mount::unmount(entry?.path(), UnmountFlags::DETACH | UnmountFlags::NOFOLLOW);
    }
    tree::remove(dir)
}

/// A path for a new directory of secrets and configs.
pub fn choose_on_tmpfs() -> io::Result<PathBuf> {
    let is_tmpfs = |dir: &str| rustix::fs::statfs(dir).is_ok_and(|found| found.f_type == TMPFS_MAGIC);
    let tmpfs = ["/run", SHARED_MEMORY].into_iter().find(|dir| is_writable(dir) && is_tmpfs(dir));
    Ok(random_name(tmpfs.context("cannot write secrets and configs: neither /run nor /dev/shm is a writable tmpfs")?))
}

/// Lets a container execute the files of a new, empty directory. Most systems mount `/run` with `noexec`, and some engines keep
/// that flag on a bind mount. A mount of its own reaches an engine in another mount namespace, which a remount would not.
pub fn allow_execution(dir: &Path) {
    if rustix::fs::statvfs(dir).is_ok_and(|found| found.f_flag.contains(StatVfsMountFlags::NOEXEC)) {
        // Without root the files can still be read.
        let _ = rustix::mount::mount("tmpfs", dir, "tmpfs", MountFlags::NOSUID | MountFlags::NODEV, c"mode=700");
    }
}

/// Deletes a container's directory of secrets and configs, also after [`allow_execution`].
pub fn remove_files(dir: &Path) {
    // Most are no mount points.
    let _ = rustix::mount::unmount(dir, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW);
    remove_tree(dir);
}

fn is_writable(dir: &str) -> bool {
    rustix::fs::access(dir, Access::WRITE_OK).is_ok()
}

fn random_name(parent: &str) -> PathBuf {
    Path::new(parent).join(format!("skep-task-{:032x}", OsEntropy.next_u128()))
}

/// Deletes a directory, except what is mounted in it. A failure is logged.
pub fn remove_tree(dir: &Path) {
    if let Err(error) = tree::remove(dir) {
        warn!("cannot delete {}: {error}", dir.display());
    }
}

fn write_file(dir: &Path, file: &FileSpec, owner: &Credentials) -> io::Result<()> {
    let target = &file.target;
    let name = Path::new(&target.name).file_name().context("the target has no file name")?;
    let uid = target.uid.parse().unwrap_or(owner.uid);
    let gid = target.gid.parse().unwrap_or(owner.gid);
    let mut created = File::create_new(dir.join(name)).map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => io::Error::other("another target has the same file name"),
        _ => error,
    })?;
    created.write_all(&file.data.0)?;
    created.set_permissions(Permissions::from_mode(target.mode & 0o777))?;
    fchown(&created, Some(uid), Some(gid)).context(format!("cannot set its owner to {uid}:{gid}"))
}

const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;
