//! Finds the file systems that a node depends on, and measures them. It needs no privilege, and starts no program.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::read_only::{refuses_writes, stopped_devices};
use crate::executor::choice::ContainerKind;
use crate::executor::stores::engine_roots;
use crate::oci::bundle::{IMAGES_DIR, VOLUMES_DIR};
use crate::oci::host_paths::MountTable;
use crate::shim::layout::Layout;
use skep_base::types::workload::disk::{Content, Disk, Space};

/// Directories of the node, each with the kind of content that it has.
pub type Directories = Vec<(Content, PathBuf)>;

/// Returns the directories that the node depends on, with their links resolved. Those that are missing or on a network
/// file system are left out. `on_error` is called for each directory that this process may not look at.
pub fn directories(data_dir: &Path, on_error: impl Fn(io::Error)) -> Directories {
    let mounts = MountTable::load();
    let resolve_local = |(content, path): (Content, PathBuf)| {
        let resolved = mounts.follow(&path).map_err(&on_error).ok()?;
        Some((content, resolved.path()?.to_owned()))
    };
    let Some((_, data_dir)) = resolve_local((Content::Data, data_dir.to_owned())) else { return Vec::new() };
    let own = [
        (Content::Data, data_dir.clone()),
        (Content::Log, data_dir.join("raft")),
        (Content::Tasks, Layout::of(&data_dir).root),
        (Content::Volumes, data_dir.join(VOLUMES_DIR)),
        (Content::Images, data_dir.join(IMAGES_DIR)),
    ];
    let uses_engine = ContainerKind::load(&data_dir) == Some(ContainerKind::Engine);
    let engines = if uses_engine { engine_roots(&data_dir) } else { Vec::new() };
    own.into_iter().chain(engines.into_iter().map(|root| (Content::Engine, root))).filter_map(resolve_local).collect()
}

/// Measures each file system that has one of the `directories`. The disks are in the order of their first directory.
pub fn measure(directories: &[(Content, PathBuf)]) -> Vec<Disk> {
    let stopped = stopped_devices();
    // Each disk with its device number.
    let mut disks: Vec<(u64, Disk)> = Vec::new();
    for (content, path) in directories {
        let Ok(device) = fs::metadata(path).map(|dir| dir.dev()) else { continue };
        if let Some((_, disk)) = disks.iter_mut().find(|(known, _)| *known == device) {
            disk.holds.insert(*content);
        } else if let Ok(stat) = rustix::fs::statvfs(path) {
            let space = Space {
                free_bytes: stat.f_bavail.saturating_mul(stat.f_frsize),
                total_bytes: stat.f_blocks.saturating_mul(stat.f_frsize),
                free_inodes: stat.f_favail,
                total_inodes: stat.f_files,
                is_pooled: rustix::fs::statfs(path).is_ok_and(|it| it.f_type as u32 == ZFS_MAGIC),
            };
            let is_read_only = stopped.contains(&device) || refuses_writes(*content, path);
            let path = path.display().to_string();
            disks.push((device, Disk { holds: [*content].into(), path, space, consumers: Vec::new(), is_read_only }));
        }
    }
    disks.into_iter().map(|(_, disk)| disk).collect()
}

const ZFS_MAGIC: u32 = 0x2fc1_2fc1;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_on_one_file_system_are_one_disk() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("raft")).unwrap();
        std::os::unix::fs::symlink("/proc/sys", dir.path().join(VOLUMES_DIR)).unwrap();
        let disks = measure(&directories(dir.path(), |why| panic!("{why}")));
        let holds: Vec<_> = disks.iter().map(|disk| disk.holds.clone().into_iter().collect::<Vec<_>>()).collect();
        assert_eq!(holds, [vec![Content::Data, Content::Log], vec![Content::Volumes]]);
        assert!(disks[0].space.total_bytes > 0 && disks[1].path == "/proc/sys");
    }
}
