//! When a file system is nearly full, and what a node reports of those that are. `skep doctor` and the alerts share this judgement.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::volumes::is_name;
use crate::types::NodeId;
use crate::types::record::Record;
use crate::types::size::binary_size;

/// The file systems of a node that are nearly full. The record exists only while there is one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskReport {
    pub node: NodeId,
    pub full: Vec<Disk>,
}

/// A file system that skep depends on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Disk {
    pub holds: BTreeSet<Content>,
    /// The first of skep's directories on it.
    pub path: String,
    pub space: Space,
    /// What takes the most room, the largest first. Only a disk with little room is searched.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub consumers: Vec<Consumer>,
    /// Whether it refuses writes although it should take them, as after an error.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_read_only: bool,
}

/// Something that takes room on a disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Consumer {
    pub kind: ConsumerKind,
    /// The volume, the path or the service. It is empty for the other kinds.
    pub name: String,
    pub bytes: u64,
    pub files: u64,
    /// The count has left files out, so the numbers are lower bounds.
    pub is_partial: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ConsumerKind {
    Volume,
    /// The source of a bind mount.
    Path,
    /// What the containers of a service have written outside their mounts.
    ContainerFiles,
    AnonymousVolumes,
    Logs,
    Images,
    PushedImages,
    Engine,
    /// The rest of the data directory.
    State,
    Outside,
    /// What a partial count has left over, or a kind of a later version.
    #[default]
    #[serde(other)]
    Uncounted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Content {
    Data,
    Log,
    Tasks,
    Volumes,
    Images,
    Engine,
    /// A bind mount, or a volume with a device.
    Mounts,
    /// Of a later version.
    #[serde(other)]
    Other,
}

/// A total of 0 means that the file system has no such limit, as btrfs has none for inodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Space {
    pub free_bytes: u64,
    pub total_bytes: u64,
    pub free_inodes: u64,
    pub total_inodes: u64,
    /// As on ZFS, the total is what the file system uses plus what its pool has left. So a small total is no small disk.
    pub is_pooled: bool,
}

impl DiskReport {
    pub fn has_full_disk(&self) -> bool {
        self.full.iter().any(|disk| disk.space.is_full())
    }

    /// Describes the fullest disks. The text has neither paths nor numbers, so anybody may see it.
    pub fn summary(&self, node_name: &str) -> String {
        let mut names: Vec<&str> = self.fullest().map(Disk::contents).collect();
        let are_several = names.len() > 1;
        names.dedup();
        let names = names.join(" and ");
        let subject = if are_several { format!("disks of {names} are") } else { format!("disk of {names} is") };
        let degree = if self.has_full_disk() { "" } else { "nearly " };
        let lack = if self.fullest().all(|disk| disk.space.lacks_only_inodes()) { "out of inodes" } else { "full" };
        let cause = self.largest().map(|largest| format!("; the largest part is {}", largest.public_name()));
        format!("on node {node_name} the {subject} {degree}{lack}{}", cause.unwrap_or_default())
    }

    pub fn hint(&self) -> String {
        let remedy = self.fullest().find_map(Disk::remedy);
        let remedy = remedy.as_deref().unwrap_or("free space on that node, or enlarge the disk");
        format!("{remedy}; `skep doctor --all` shows the disk's path and what is left")
    }

    pub fn detail(&self) -> String {
        let describe = |disk: &Disk| format!("{} at {}{}", disk.space.describe(), disk.path, disk.usage());
        self.full.iter().map(describe).collect::<Vec<_>>().join("; ")
    }

    /// Returns what takes the most room on the first of the fullest disks.
    pub fn largest(&self) -> Option<&Consumer> {
        self.fullest().next()?.largest()
    }

    fn fullest(&self) -> impl Iterator<Item = &Disk> {
        let has_full_disk = self.has_full_disk();
        self.full.iter().filter(move |disk| disk.space.is_full() == has_full_disk)
    }
}

impl Consumer {
    /// Names it without a path.
    pub fn public_name(&self) -> String {
        let name = &self.name;
        match self.kind {
            ConsumerKind::Volume => format!("the volume {name}"),
            ConsumerKind::Path => "a bind mount".to_owned(),
            ConsumerKind::ContainerFiles => format!("the files inside the containers of {name}"),
            ConsumerKind::AnonymousVolumes => format!("the anonymous volumes of {name}"),
            ConsumerKind::Logs if name.is_empty() => "the logs of tasks".to_owned(),
            ConsumerKind::Logs => format!("the logs of {name}"),
            ConsumerKind::Images => "the pulled images".to_owned(),
            ConsumerKind::PushedImages => "the pushed images".to_owned(),
            ConsumerKind::Engine => "the engine's images and other files".to_owned(),
            ConsumerKind::State => "skep's own state".to_owned(),
            ConsumerKind::Outside => "files outside skep".to_owned(),
            ConsumerKind::Uncounted => "files that were not counted".to_owned(),
        }
    }

    fn describe(&self, counts_files: bool) -> String {
        let name = if self.kind == ConsumerKind::Path { self.name.clone() } else { self.public_name() };
        let bound = if self.is_partial { "at least " } else { "" };
        let amount = if counts_files { format!("{} files", self.files) } else { binary_size(self.bytes) };
        format!("{name}: {bound}{amount}")
    }
}

impl Disk {
    /// Returns what takes the most room, if that is known.
    pub fn largest(&self) -> Option<&Consumer> {
        self.consumers.first().filter(|largest| largest.kind != ConsumerKind::Uncounted)
    }

    /// Lists the consumers in parentheses, for the end of a sentence. The text may have paths.
    pub fn usage(&self) -> String {
        let counts_files = self.space.lacks_only_inodes();
        let parts: Vec<String> = self.consumers.iter().map(|consumer| consumer.describe(counts_files)).collect();
        if parts.is_empty() { String::new() } else { format!(" ({})", parts.join(", ")) }
    }

    /// Says how to shrink the largest consumer. No command in it deletes a volume.
    pub fn remedy(&self) -> Option<String> {
        let Consumer { kind, name, .. } = self.largest()?;
        Some(match kind {
            ConsumerKind::Volume | ConsumerKind::Path => {
                "delete data there, or enlarge the disk; `skep volume ls` lists the pinned data with its services"
                    .to_owned()
            }
            ConsumerKind::PushedImages => "`skep image prune` deletes the versions that nothing uses".to_owned(),
            ConsumerKind::Engine => "`docker system df` on that node shows what the engine can free".to_owned(),
            // The name comes from a node, and goes into a command.
            _ if !is_name(name) => return None,
            // An update that starts the new task first needs room for it.
            ConsumerKind::ContainerFiles if self.space.is_full() => format!(
                "`skep service scale {name}=0` stops the service and deletes those files; if it is global or stops its \
                 old task first, use `skep service update --force {name}`"
            ),
            ConsumerKind::ContainerFiles => {
                format!("`skep service update --force {name}` replaces the containers, which lose those files")
            }
            ConsumerKind::Logs => {
                format!("`skep service logs --tail 20 {name}` shows what it writes; lower its log option max-size")
            }
            _ => return None,
        })
    }

    /// The most general thing that it holds, such as `the volumes`.
    pub fn contents(&self) -> &'static str {
        match self.holds.first() {
            Some(Content::Data) => "the data directory",
            Some(Content::Log) => "the Raft log",
            Some(Content::Tasks) => "the tasks' files",
            Some(Content::Volumes) => "the volumes",
            Some(Content::Images) => "the images",
            Some(Content::Engine) => "the container engine",
            Some(Content::Mounts) => "a service's data",
            Some(Content::Other) | None => "skep's files",
        }
    }
}

impl Space {
    /// Whether writes fail, or are about to. A file system refuses a large write before its last block is used.
    pub fn is_full(&self) -> bool {
        self.free_bytes < FULL_BYTES.min(self.total_bytes / 50)
            || self.free_inodes < FULL_INODES.min(self.total_inodes / 50)
    }

    pub fn lacks_only_inodes(&self) -> bool {
        self.lacks_inodes() && !self.lacks_bytes()
    }

    pub fn is_nearly_full(&self) -> bool {
        self.lacks_bytes() || self.lacks_inodes()
    }

    /// Whether it has a quarter more than it needs. Below that, a disk that was nearly full still counts as such.
    pub fn has_recovered(&self) -> bool {
        let free_bytes = self.free_bytes / 5 * 4;
        let free_inodes = self.free_inodes / 5 * 4;
        !Self { free_bytes, free_inodes, ..*self }.is_nearly_full()
    }

    /// Such as `312MiB of 7.4GiB are free`.
    pub fn describe(&self) -> String {
        let bytes = format!("{} of {}", binary_size(self.free_bytes), binary_size(self.total_bytes));
        match self.lacks_inodes() {
            true => format!("{} of {} inodes and {bytes} are free", self.free_inodes, self.total_inodes),
            false => format!("{bytes} are free"),
        }
    }

    fn lacks_bytes(&self) -> bool {
        let needed = (self.total_bytes / 20).clamp(LEAST_BYTES, MOST_BYTES);
        self.free_bytes < if self.is_pooled { needed } else { needed.min(self.total_bytes / 3) }
    }

    pub fn lacks_inodes(&self) -> bool {
        self.free_inodes < (self.total_inodes / 20).min(MOST_INODES)
    }
}

impl Record for DiskReport {
    const KIND: &'static str = " skep.disk-report";

    fn key(&self) -> String {
        self.node.to_string()
    }
}

/// Twice the floor at which pulls stop, and many times that at which a manager refuses writes, so it can still store the alert.
const LEAST_BYTES: u64 = 512 << 20;
/// A twentieth of 4 TB would be 200 GB.
const MOST_BYTES: u64 = 50 << 30;
const MOST_INODES: u64 = 500_000;
const FULL_BYTES: u64 = 16 << 20;
const FULL_INODES: u64 = 16;

#[cfg(test)]
mod tests {
    use super::*;

    fn space(free_mib: u64, total_mib: u64) -> Space {
        Space { free_bytes: free_mib << 20, total_bytes: total_mib << 20, ..Space::default() }
    }

    #[test]
    fn the_threshold_suits_a_card_and_a_large_disk() {
        for (total_mib, least_mib) in [(300, 100), (7_400, 512), (100_000, 5_000), (4_000_000, 51_200)] {
            assert!(space(least_mib - 1, total_mib).is_nearly_full(), "{total_mib}");
            let enough = space(least_mib, total_mib);
            assert!(!enough.is_nearly_full() && !enough.has_recovered(), "{total_mib}");
            assert!(space(least_mib * 5 / 4 + 1, total_mib).has_recovered(), "{total_mib}");
        }
        assert!(Space { is_pooled: true, ..space(400, 440) }.is_nearly_full());
        assert!(Space::default().has_recovered(), "it states no size");
    }

    #[test]
    fn a_summary_tells_inodes_from_bytes_and_has_no_path() {
        let check = |space| {
            let disk = Disk {
                holds: [Content::Images, Content::Volumes].into(),
                path: "/srv/x".to_owned(),
                space,
                ..Disk::default()
            };
            DiskReport { node: NodeId(1), full: vec![disk] }.summary("n1")
        };
        assert_eq!(check(space(1, 9000)), "on node n1 the disk of the volumes is full");
        assert_eq!(check(space(100, 9000)), "on node n1 the disk of the volumes is nearly full");
        let few = Space { free_inodes: 49, total_inodes: 1000, ..space(8000, 9000) };
        assert_eq!(check(few), "on node n1 the disk of the volumes is nearly out of inodes");
    }

    #[test]
    fn a_report_names_the_largest_consumer_and_only_its_detail_has_a_path() {
        let check = |kind, name: &str, free_mib| {
            let consumers = vec![Consumer { kind, name: name.to_owned(), bytes: 8 << 30, ..Consumer::default() }];
            let disk = Disk { space: space(free_mib, 9000), consumers, ..Disk::default() };
            DiskReport { node: NodeId(1), full: vec![disk] }
        };
        let path = check(ConsumerKind::Path, "/srv/db", 0);
        assert!(path.summary("n1").ends_with("is full; the largest part is a bind mount"));
        assert!(!path.hint().contains('/') && path.detail().contains("(/srv/db: 8"));
        assert!(check(ConsumerKind::ContainerFiles, "web", 0).hint().starts_with("`skep service scale web=0`"));
        assert!(check(ConsumerKind::ContainerFiles, "web", 99).hint().starts_with("`skep service update --force web`"));
        assert!(check(ConsumerKind::ContainerFiles, "a; b", 0).hint().starts_with("free space"));
    }
}
