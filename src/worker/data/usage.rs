//! Finds the disks that hold the tasks' data, and counts what fills a disk with little room.
//!
//! The daemon's sandbox hides `/home` and the files of other users, so a helper of the shim or `skep doctor` runs this.
//! It touches no network file system, and its work is bounded in files and in time.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use rustix::fs::FileType;
use serde_json::Value;

use super::containers::text;
use super::disks::{Directories, measure};
use super::read_only::stopped_devices;
use super::stores::Backing;
use crate::docker::{Engine, Records};
use crate::oci::bundle::{ANONYMOUS_VOLUMES, Bundle, WRITABLE};
use crate::oci::host_paths::{MountTable, Resolved};
use crate::oci::volumes::{DATA, Volumes};
use crate::shim::Record;
use crate::shim::layout::Layout;
use skep_base::sys::metrics::Gauge;
use skep_base::sys::order::Order as _;
use skep_base::sys::queue::{Received, bounded};
use skep_base::sys::time::{Instant, monotonic};
use skep_base::sys::{thread, walk};
use skep_base::types::object::MountKind;
use skep_base::types::workload::disk::{Consumer, ConsumerKind, Content, Disk};

/// Measures the disks that have the node's `own` directories or the tasks' data. If `counts` is set, it also finds what
/// takes the most space on each disk that is nearly full.
///
/// An engine or an unknown kind of file system may hang. The function then fails after a timeout, and leaves a thread
/// behind.
pub fn examine(data_dir: &Path, own: Directories, counts: bool) -> io::Result<Vec<Disk>> {
    let data_dir = data_dir.to_owned();
    let (sender, result) = bounded(1, Gauge::default());
    let run = move || {
        let disks = Inventory::take(&data_dir, &own).disks(own, counts);
        // The caller may have given up.
        let _ = sender.try_send(disks);
    };
    let _thread = thread::spawn("disk-usage", run)?;
    match result.recv_until(monotonic() + TIMEOUT) {
        Received::Item(disks) => Ok(disks),
        Received::TimedOut | Received::Closed => bail!("a file system or the engine does not answer"),
    }
}

/// Returns the paths that were pinned to the node when it last asked a manager.
pub fn claimed_paths(data_dir: &Path) -> BTreeSet<String> {
    let json = fs::read(Layout::of(data_dir).claimed_paths()).unwrap_or_default();
    serde_json::from_slice(&json).unwrap_or_default()
}

/// Saves the paths that are pinned to the node, unless they are unchanged. If the disk is full, the former list stays.
pub fn save_claimed_paths(data_dir: &Path, paths: &BTreeSet<String>) -> io::Result<()> {
    if claimed_paths(data_dir) == *paths {
        return Ok(());
    }
    let layout = Layout::of(data_dir);
    let staged = layout.claimed_paths().with_extension("new");
    layout.create()?;
    fs::write(&staged, serde_json::to_vec(paths)?)?;
    fs::rename(staged, layout.claimed_paths())
}

/// All files and directories to which skep and its tasks write.
struct Inventory {
    mounts: MountTable,
    trees: Vec<Tree>,
}

/// A file or a directory whose size is reported as one item. A `Tree` that lies inside it is counted separately.
struct Tree {
    kind: ConsumerKind,
    name: String,
    path: PathBuf,
    device: u64,
    /// The name to show instead of `path`. It is set if `path` begins with `/proc/PID/root`, which would not help a
    /// user to find the disk.
    device_name: Option<String>,
}

impl Inventory {
    /// Finds all trees: the node's `own` directories, the claimed paths, the volumes, and the files of each task.
    fn take(data_dir: &Path, own: &[(Content, PathBuf)]) -> Self {
        let mut inventory = Self { mounts: MountTable::load(), trees: Vec::new() };
        for (content, path) in own {
            let kind = match content {
                Content::Images => ConsumerKind::Images,
                Content::Engine => ConsumerKind::Engine,
                _ => ConsumerKind::State,
            };
            inventory.add(kind, "", path);
        }
        inventory.add(ConsumerKind::PushedImages, "", &data_dir.join("blobs"));
        for path in claimed_paths(data_dir) {
            inventory.add(ConsumerKind::Path, &path, Path::new(&path));
        }
        let volumes = Volumes::of(data_dir);
        for name in volumes.names() {
            let Ok(dir) = volumes.dir(&name) else { continue };
            let options = volumes.find(&name).ok().flatten().map(|volume| volume.options).unwrap_or_default();
            if let Backing::Directory(path) | Backing::Bound(path) = Backing::of(dir.join(DATA), &options) {
                inventory.add(ConsumerKind::Volume, &name, &path);
            }
        }
        let layout = Layout::of(data_dir);
        inventory.add(ConsumerKind::Logs, "", &layout.tasks());
        for task in layout.task_ids().unwrap_or_default() {
            inventory.add_builtin(&layout.task(task), &volumes);
        }
        for record in Records::of(data_dir).peek_all() {
            let target = format!("/containers/{}/json", record.container);
            if !record.container.is_empty()
                && let Ok(container) = Engine::unversioned(&record.engine).call("GET", &target, None)
            {
                inventory.add_of_engine(&container);
            }
        }
        inventory
    }

    /// Adds the trees of the built-in container whose bundle is `dir`.
    fn add_builtin(&mut self, dir: &Path, volumes: &Volumes) {
        let Ok(plan) = Bundle(dir).plan() else { return };
        let service = plan.description.labels.get(SERVICE_LABEL).map_or("", String::as_str);
        self.add(ConsumerKind::Logs, service, dir);
        self.add(ConsumerKind::ContainerFiles, service, &dir.join(WRITABLE));
        self.add(ConsumerKind::AnonymousVolumes, service, &dir.join(ANONYMOUS_VOLUMES));
        for mount in plan.description.mounts.iter().filter(|mount| !mount.read_only) {
            if matches!(mount.kind, MountKind::Bind(_)) {
                self.add(ConsumerKind::Path, &mount.source, Path::new(&mount.source));
            } else if let Ok(Some(volume)) = volumes.find(&mount.source)
                && Backing::of(PathBuf::new(), &volume.options) == Backing::Mounted
                && let Some(process) = Record::load(dir).and_then(|record| record.process)
                && process.is_alive()
            {
                // This file system is mounted only in the container's mount namespace.
                let path = PathBuf::from(format!("/proc/{}/root{}", process.pid, mount.target));
                let Ok(device) = fs::symlink_metadata(&path).map(|top| top.dev()) else { continue };
                if !path.is_symlink() && self.trees.iter().all(|tree| tree.device != device) {
                    let name = mount.source.clone();
                    let device_name = volume.options.get("device").map(|device| format!("{device} (volume {name})"));
                    self.trees.push(Tree { kind: ConsumerKind::Volume, name, path, device, device_name });
                }
            }
        }
    }

    /// Adds the trees of an engine's container, from the JSON that `docker inspect` prints. If a volume has a device,
    /// the engine mounts it at the volume's `Source`.
    fn add_of_engine(&mut self, container: &Value) {
        let service = text(&container["Config"]["Labels"][SERVICE_LABEL]);
        if let Some(dir) = container["GraphDriver"]["Data"]["UpperDir"].as_str() {
            self.add(ConsumerKind::ContainerFiles, &service, Path::new(dir));
        }
        if let Some(dir) = container["LogPath"].as_str().and_then(|log| Path::new(log).parent()) {
            self.add(ConsumerKind::Logs, &service, dir);
        }
        for mount in container["Mounts"].as_array().into_iter().flatten().filter(|mount| mount["RW"] != false) {
            let source = text(&mount["Source"]);
            match mount["Type"].as_str() {
                Some("volume") => self.add(ConsumerKind::Volume, &text(&mount["Name"]), Path::new(&source)),
                Some("bind") => self.add(ConsumerKind::Path, &source, Path::new(&source)),
                _ => {}
            }
        }
    }

    /// Adds `path` as a tree if it is a local file or directory that is not in the list yet.
    fn add(&mut self, kind: ConsumerKind, name: &str, path: &Path) {
        let Ok(Resolved::Local(path, file)) = self.mounts.follow(path) else { return };
        if (file.is_dir() || file.is_file()) && self.trees.iter().all(|tree| tree.path != path) {
            let name = name.chars().take(MAX_NAME_CHARS).collect();
            self.trees.push(Tree { kind, name, path, device: file.dev(), device_name: None });
        }
    }

    /// Measures the disks of the `directories` and of the tasks' mounts. See [`examine`] for `counts`.
    fn disks(&self, mut directories: Directories, counts: bool) -> Vec<Disk> {
        let stopped = stopped_devices();
        for tree in &self.trees {
            let is_of_task = matches!(tree.kind, ConsumerKind::Volume | ConsumerKind::Path);
            if is_of_task && (stopped.contains(&tree.device) || can_fill(&tree.path)) {
                directories.push((Content::Mounts, tree.path.clone()));
            }
        }
        let mut disks = measure(&directories);
        let crowded_disks = disks.iter().filter(|disk| !disk.space.has_recovered()).count() as u32;
        for disk in &mut disks {
            if counts && !disk.space.has_recovered() {
                disk.consumers = self.consumers(disk, MAX_FILES, COUNTING_TIME / crowded_disks).unwrap_or_default();
            }
            let tree = self.trees.iter().find(|tree| tree.path == Path::new(&disk.path));
            if let Some(name) = tree.and_then(|tree| tree.device_name.as_ref()) {
                disk.path.clone_from(name);
            }
        }
        disks
    }

    /// Returns what takes the most space on a disk. All used space outside the known trees is reported as one item.
    fn consumers(&self, disk: &Disk, max_files: u64, time: Duration) -> io::Result<Vec<Consumer>> {
        let mut consumers = self.count(fs::metadata(&disk.path)?.dev(), max_files, time);
        let stat = rustix::fs::statvfs(disk.path.as_str())?;
        let mut rest = Consumer {
            kind: ConsumerKind::Outside,
            bytes: stat.f_blocks.saturating_sub(stat.f_bfree).saturating_mul(stat.f_frsize),
            files: stat.f_files.saturating_sub(stat.f_ffree),
            ..Consumer::default()
        };
        for consumer in &consumers {
            rest.bytes = rest.bytes.saturating_sub(consumer.bytes);
            rest.files = rest.files.saturating_sub(consumer.files);
            if consumer.is_partial {
                rest.kind = ConsumerKind::Uncounted;
            }
        }
        consumers.push(rest);
        let amount = |consumer: &Consumer| if disk.space.lacks_only_inodes() { consumer.files } else { consumer.bytes };
        consumers.retain(|consumer| amount(consumer) > 0);
        consumers.order_by_key(|consumer| Reverse(amount(consumer)));
        consumers.truncate(NAMED_CONSUMERS);
        Ok(consumers)
    }

    /// Counts the trees on a device, and adds up those with the same kind and name.
    ///
    /// A first pass counts a few files of each tree, which is enough for the small trees. The large trees then get
    /// equal shares of the remaining time and of `max_files`. So one huge tree cannot use up the limits alone.
    fn count(&self, device: u64, max_files: u64, time: Duration) -> Vec<Consumer> {
        let deadline = monotonic() + time;
        let borders: BTreeSet<&Path> =
            self.trees.iter().map(|tree| tree.path.as_path()).chain(self.mounts.points()).collect();
        let mut first_pass: Vec<(&Tree, Consumer)> = Vec::new();
        for tree in self.trees.iter().filter(|tree| tree.device == device) {
            first_pass.push((tree, tree.count(&borders, SMALL_FILES.min(max_files), deadline)));
        }

        let large_trees = first_pass.iter().filter(|(_, found)| found.is_partial).count() as u32;
        let time_left = deadline.since(monotonic());
        let mut consumers: Vec<Consumer> = Vec::new();
        for (tree, mut found) in first_pass {
            if found.is_partial {
                let own_deadline = monotonic() + time_left / large_trees;
                let again = tree.count(&borders, max_files / u64::from(large_trees), own_deadline);
                found = std::cmp::max_by_key(found, again, |count| count.files);
            }
            match consumers.iter_mut().find(|known| known.kind == found.kind && known.name == found.name) {
                Some(known) => {
                    known.bytes += found.bytes;
                    known.files += found.files;
                    known.is_partial |= found.is_partial;
                }
                None => consumers.push(found),
            }
        }
        consumers
    }
}

impl Tree {
    /// Counts the files and the bytes of the tree, without following links. The count is partial if it reaches a limit.
    ///
    /// `borders` has the other trees and the mount points. They are not touched, because even the `stat` of a mount
    /// point can hang.
    fn count(&self, borders: &BTreeSet<&Path>, max_files: u64, deadline: Instant) -> Consumer {
        let mut found = Consumer { kind: self.kind, name: self.name.clone(), ..Consumer::default() };
        if let Ok(file) = fs::symlink_metadata(&self.path)
            && file.is_file()
        {
            return Consumer { bytes: file.blocks() * BLOCK_BYTES, files: 1, ..found };
        }
        let scanned = walk::scan(&self.path, |walker, name| {
            if found.files >= max_files || monotonic() >= deadline {
                return Err(io::ErrorKind::TimedOut.into());
            }
            if borders.contains(self.path.join(walker.path_of(name)).as_path()) {
                return Ok(());
            }
            let Ok(file) = walker.status(name) else { return Ok(()) };
            let is_dir = file.kind == FileType::Directory;
            let links = if is_dir { 1 } else { file.links.max(1) };
            found.files += 1;
            found.bytes += file.blocks * BLOCK_BYTES / links;
            if is_dir && file.device == self.device {
                walker.postpone(name);
            }
            Ok(())
        });
        found.is_partial = scanned.is_err();
        found
    }
}

/// Returns whether the file system of `path` can fill up. A file system without a size, such as `/proc`, cannot. A
/// read-only file system cannot either, although it may always look full.
fn can_fill(path: &Path) -> bool {
    rustix::fs::statvfs(path)
        .is_ok_and(|stat| stat.f_blocks > 0 && !stat.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY))
}

const SERVICE_LABEL: &str = "com.docker.swarm.service.name";
const TIMEOUT: Duration = Duration::from_secs(5);
/// The total time for counting files. It is divided among the disks that are nearly full.
const COUNTING_TIME: Duration = Duration::from_secs(2);
/// The most files that are counted on one disk.
const MAX_FILES: u64 = 500_000;
/// The most files of a tree that the first pass counts.
const SMALL_FILES: u64 = 200;
const NAMED_CONSUMERS: usize = 3;
const MAX_NAME_CHARS: usize = 200;
/// The unit of `st_blocks`, according to stat(2).
const BLOCK_BYTES: u64 = 512;

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts a claimed path with five files, which has a volume with two files and a network mount inside it.
    fn check(max_files: u64) -> Vec<(ConsumerKind, u64, bool)> {
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().canonicalize().unwrap();
        for (name, files) in [("app", 5), ("app/db", 2), ("app/nfs", 9)] {
            fs::create_dir(top.join(name)).unwrap();
            for number in 0..files {
                fs::write(top.join(format!("{name}/{number}")), "data").unwrap();
            }
        }
        save_claimed_paths(&top, &[format!("{}/app", top.display())].into()).unwrap();
        let mut inventory = Inventory::take(&top, &[]);
        inventory.mounts = MountTable::parse(&format!("server:/ {}/app/nfs nfs4 rw", top.display()));
        inventory.add_of_engine(&serde_json::json!({"Mounts": [
            {"Type": "volume", "Name": "db", "Source": top.join("app/db"), "RW": true},
            {"Type": "bind", "Source": top.join("app/nfs"), "RW": true},
            {"Type": "bind", "Source": top, "RW": false},
        ]}));
        let consumers = inventory.count(fs::metadata(&top).unwrap().dev(), max_files, Duration::from_secs(3600));
        consumers
            .iter()
            .filter(|found| found.files > 0)
            .map(|found| (found.kind, found.files, found.is_partial))
            .collect()
    }

    #[test]
    fn each_file_counts_once_and_a_network_mount_is_left_alone() {
        assert_eq!(check(100), [(ConsumerKind::Path, 5, false), (ConsumerKind::Volume, 2, false)]);
    }

    #[test]
    fn a_large_tree_is_counted_in_part_and_hides_no_other() {
        assert_eq!(check(3), [(ConsumerKind::Path, 3, true), (ConsumerKind::Volume, 2, false)]);
    }
}
