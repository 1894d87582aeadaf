//! The named volumes of a process. They lie beside those of built-in containers, in the data directory.
//!
//! A task's user cannot enter that directory, so each volume is mounted in a directory of the task. A shim without root runs
//! its tasks as itself, and makes links instead.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::StatVfsMountFlags;
use rustix::mount::MountFlags;

use super::layout::Layout;
use super::record::Record;
use super::volume_owner::DefaultUsers;
use crate::linux::user::Credentials;
use crate::oci::bundle::Bundle;
use crate::oci::volumes::{DATA, Volumes};
use crate::oci::{emptied, path_markers};
use skep_base::sys::error::Context as _;
use skep_base::types::ObjectId;
use skep_base::types::object::{Mount, MountKind};

/// A volume that exists, and how a process gets it.
#[derive(Debug)]
pub struct Source {
    contents: PathBuf,
    /// The base name of its target.
    name: PathBuf,
    flags: MountFlags,
    /// Its root admits only its owner and its group.
    is_private: bool,
}

/// Finds or creates a volume. It waits while a launcher has the volume's lock, and then asks `go_on`. The working directory is
/// the shim's.
///
/// `owner` gets an empty volume, unless it is one of `default_users` and another of those has the volume.
pub fn prepare(
    mount: &Mount,
    owner: &Credentials,
    default_users: Option<DefaultUsers>,
    go_on: impl Fn() -> io::Result<()>,
) -> io::Result<Source> {
    let (MountKind::Volume(wanted), Some(base)) = (&mount.kind, Path::new(&mount.target).file_name()) else {
        bail!("a process can have only named volumes");
    };
    if mount.read_only && !rustix::process::geteuid().is_root() {
        bail!("a read-only volume needs a node that runs as root");
    }
    let all = Volumes::of(Path::new(".."));
    let (volume, _lock) = all.open(&mount.source, wanted)?;
    go_on()?;
    if !volume.options.is_empty() {
        bail!("volume {} has driver options, which need a container", mount.source);
    }
    let contents = all.dir(&mount.source)?.join(DATA);
    let prepare = || {
        fs::create_dir_all(&contents)?;
        let former_uid = fs::metadata(&contents)?.uid();
        let is_taken = default_users.is_some_and(|users| users.is_other(former_uid));
        if !mount.read_only && !is_taken && fs::read_dir(&contents)?.next().is_none() {
            chown(&contents, Some(owner.uid), Some(owner.gid))?;
            fs::set_permissions(&contents, Permissions::from_mode(0o700))?;
        }
        // A container may have left set-uid programs and devices there. A remount drops the flags that it does not repeat.
        let mut flags = MountFlags::NOSUID | MountFlags::NODEV;
        let own = rustix::fs::statvfs(&contents)?.f_flag;
        flags.set(MountFlags::RDONLY, mount.read_only || own.contains(StatVfsMountFlags::RDONLY));
        flags.set(MountFlags::NOEXEC, own.contains(StatVfsMountFlags::NOEXEC));
        let is_private = fs::metadata(&contents)?.permissions().mode() & libc::S_IRWXO == 0;
        contents.canonicalize().map(|contents| Source { contents, name: base.into(), flags, is_private })
    };
    prepare().context("cannot prepare the volume")
}

/// Creates `dir` with the volumes in it. Only `owner` may enter it. Root may change to any user, so its directory is open if
/// each volume keeps strangers out by itself.
pub fn attach(sources: &[Source], dir: &Path, owner: &Credentials) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(dir).context(format!("cannot create {}", dir.display()))?;
    for source in sources {
        attach_one(source, &dir.join(&source.name)).context(format!("cannot mount the volume {:?}", source.name))?;
    }
    let is_open = owner.uid == 0 && sources.iter().all(|source| source.is_private);
    // Not writable, so that data under a misspelt name does not go to the tmpfs.
    fs::set_permissions(dir, Permissions::from_mode(if is_open { 0o555 } else { 0o500 }))
        .and_then(|()| chown(dir, Some(owner.uid), Some(owner.gid)))
        .context(format!("cannot open {}", dir.display()))
}

fn attach_one(Source { contents, flags, .. }: &Source, point: &Path) -> std::io::Result<()> {
    if !rustix::process::geteuid().is_root() {
        return symlink(contents, point);
    }
    fs::create_dir(point)?;
    rustix::mount::mount_bind(contents, point)?;
    Ok(rustix::mount::mount_remount(point, MountFlags::BIND | *flags, "")?)
}

/// The process tasks of a node that have this volume now.
pub fn processes_with_volume(data_dir: &Path, name: &str) -> Vec<ObjectId> {
    let layout = Layout::of(data_dir);
    let has_volume = |record: Record| record.directories.volume_names.iter().any(|own| own == name);
    let is_live = |record: &Record| !record.status.state.is_terminal();
    let tasks = layout.task_ids().unwrap_or_default().into_iter();
    tasks.filter(|id| Record::load(&layout.task(*id)).filter(is_live).is_some_and(has_volume)).collect()
}

/// Whether a process or a built-in container of a node has this volume now.
pub fn is_volume_in_use(data_dir: &Path, name: &str) -> bool {
    let layout = Layout::of(data_dir);
    layout.task_ids().unwrap_or_default().into_iter().any(|id| {
        let dir = layout.task(id);
        let live_record = Record::load(&dir).filter(|record| !record.status.state.is_terminal());
        live_record.is_some_and(|record| volume_names(&record, &dir).iter().any(|own| own == name))
    })
}

/// Fails if a volume has lost its files while no task was using it. The working directory is the shim's.
pub fn check_not_emptied(name: &str) -> io::Result<()> {
    let data_dir = Path::new("..");
    let contents = Volumes::of(data_dir).dir(name)?.join(DATA);
    emptied::check(name, || emptied::look_before_start(&contents), || is_volume_in_use(data_dir, name))
}

/// Notes which volumes and paths of a task have files, once its processes have ended. The working directory is the shim's.
pub fn note_files(record: &Record, task_dir: &Path) {
    for name in volume_names(record, task_dir) {
        if let Some(contents) = Volumes::of(Path::new("..")).contents(&name) {
            emptied::note(&contents);
        }
    }
    for path in written_paths(task_dir) {
        path_markers::note(Path::new(".."), &path);
    }
}

/// Returns the directories of a node to which its built-in containers can write now.
pub fn paths_in_use(data_dir: &Path) -> Vec<PathBuf> {
    let layout = Layout::of(data_dir);
    let dirs = layout.task_ids().unwrap_or_default().into_iter().map(|id| layout.task(id));
    let live = dirs.filter(|dir| Record::load(dir).is_some_and(|record| !record.status.state.is_terminal()));
    live.flat_map(|dir| written_paths(&dir)).collect()
}

fn written_paths(task_dir: &Path) -> Vec<PathBuf> {
    Bundle(task_dir).plan().map(|plan| path_markers::written_paths(&plan.description.mounts)).unwrap_or_default()
}

/// Returns the named volumes of a process or a built-in container.
fn volume_names(record: &Record, task_dir: &Path) -> Vec<String> {
    let Ok(plan) = Bundle(task_dir).plan() else { return record.directories.volume_names.clone() };
    let volumes = plan.description.mounts.iter().filter(|mount| matches!(mount.kind, MountKind::Volume(_)));
    volumes.map(|mount| mount.source.clone()).collect()
}
