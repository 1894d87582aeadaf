//! The named volumes of a process. They lie beside those of built-in containers, in the data directory.
//!
//! A task's user cannot enter that directory, so each volume is mounted in a directory of the task. A shim without root runs
//! its tasks as itself, and makes links instead.

use std::fs::{self, DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _, chown, symlink};
use std::path::Path;

use rustix::mount::MountFlags;

use super::layout::Layout;
use super::record::Record;
use crate::base::types::ObjectId;
use crate::base::types::object::{Mount, MountKind};
use crate::worker::linux::user::Credentials;
use crate::worker::oci::paths::cannot;
use crate::worker::oci::volumes::{DATA, Volumes};

/// Creates `dir`, with each volume under the base name of its target. The working directory is the shim's.
pub fn attach(mounts: &[Mount], dir: &Path, owner: &Credentials) -> Result<(), String> {
    let created = DirBuilder::new().mode(0o700).create(dir);
    created.map_err(cannot(&format!("create {}", dir.display())))?;
    for mount in mounts {
        attach_one(mount, dir, owner).map_err(|why| format!("mount {}: {why}", mount.target))?;
    }
    // Only the shim may change its entries. Each volume has a mode of its own.
    fs::set_permissions(dir, Permissions::from_mode(0o755)).map_err(cannot(&format!("open {}", dir.display())))
}

fn attach_one(mount: &Mount, dir: &Path, owner: &Credentials) -> Result<(), String> {
    let (MountKind::Volume(wanted), Some(base)) = (&mount.kind, Path::new(&mount.target).file_name()) else {
        return Err("a process can have only named volumes".to_owned());
    };
    let (all, point) = (Volumes::of(Path::new("..")), dir.join(base));
    let (volume, _lock) = all.open(&mount.source, wanted)?;
    if !volume.options.is_empty() {
        return Err(format!("volume {} has driver options, which need a container", mount.source));
    }
    let contents = all.dir(&mount.source)?.join(DATA);
    let prepare = || {
        fs::create_dir_all(&contents)?;
        if !mount.read_only && fs::read_dir(&contents)?.next().is_none() {
            chown(&contents, Some(owner.uid), Some(owner.gid))?;
            fs::set_permissions(&contents, Permissions::from_mode(0o700))?;
        }
        contents.canonicalize()
    };
    let contents = prepare().map_err(cannot("prepare the volume"))?;
    if !rustix::process::geteuid().is_root() {
        return match mount.read_only {
            true => Err("a read-only volume needs a node that runs as root".to_owned()),
            false => symlink(contents, point).map_err(cannot("link the volume")),
        };
    }
    let bind = || {
        fs::create_dir(&point)?;
        rustix::mount::mount_bind(&contents, &point)?;
        if mount.read_only {
            rustix::mount::mount_remount(&point, MountFlags::BIND | MountFlags::RDONLY, "")?;
        }
        std::io::Result::Ok(())
    };
    bind().map_err(cannot("mount the volume"))
}

/// The process tasks of a node that have this volume now.
pub fn processes_with_volume(data_dir: &Path, name: &str) -> Vec<ObjectId> {
    let layout = Layout::of(data_dir);
    let has_volume = |record: Record| record.directories.volume_names.iter().any(|own| own == name);
    let is_live = |record: &Record| !record.status.state.is_terminal();
    let tasks = layout.task_ids().unwrap_or_default().into_iter();
    tasks.filter(|id| Record::load(&layout.task(*id)).filter(is_live).is_some_and(has_volume)).collect()
}
