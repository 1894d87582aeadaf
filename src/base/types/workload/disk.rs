//! When a file system is nearly full, and what a node reports of those that are. `skep doctor` and the alerts share this judgement.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::base::types::NodeId;
use crate::base::types::record::Record;
use crate::base::types::size::binary_size;

pub const LEVEL: u32 = 5;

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
    /// Has neither paths nor numbers, so anybody may see it, and it stays the same while the disk fills.
    pub fn summary(&self, node_name: &str) -> String {
        let names = Vec::from_iter(self.full.iter().map(Disk::contents)).join(" and ");
        let subject = if self.full.len() > 1 { format!("disks of {names} are") } else { format!("disk of {names} is") };
        let only_inodes = self.full.iter().all(|it| it.space.lacks_inodes() && !it.space.lacks_bytes());
        format!(
            "on node {node_name} the {subject} {}",
            if only_inodes { "nearly out of inodes" } else { "nearly full" }
        )
    }

    pub fn hint(&self) -> String {
        "free space on that node, or enlarge the disk; `skep doctor --all` shows its path and what is left".to_owned()
    }

    pub fn detail(&self) -> String {
        Vec::from_iter(self.full.iter().map(|it| format!("{} at {}", it.space.describe(), it.path))).join("; ")
    }
}

impl Disk {
    /// The most general thing that it holds, such as `the volumes`.
    pub fn contents(&self) -> &'static str {
        match self.holds.first() {
            Some(Content::Data) => "the data directory",
            Some(Content::Log) => "the Raft log",
            Some(Content::Tasks) => "the tasks' files",
            Some(Content::Volumes) => "the volumes",
            Some(Content::Images) => "the images",
            Some(Content::Engine) => "the container engine",
            Some(Content::Other) | None => "skep's files",
        }
    }
}

impl Space {
    pub fn is_nearly_full(&self) -> bool {
        self.lacks_bytes() || self.lacks_inodes()
    }

    /// Whether it has a quarter more than it needs. Below that, a disk that was nearly full still counts as such.
    pub fn has_recovered(&self) -> bool {
        let (free_bytes, free_inodes) = (self.free_bytes / 5 * 4, self.free_inodes / 5 * 4);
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
            let disk = Disk { holds: [Content::Images, Content::Volumes].into(), path: "/srv/x".to_owned(), space };
            DiskReport { node: NodeId(1), full: vec![disk] }.summary("n1")
        };
        assert_eq!(check(space(1, 9000)), "on node n1 the disk of the volumes is nearly full");
        let few = Space { free_inodes: 49, total_inodes: 1000, ..space(8000, 9000) };
        assert_eq!(check(few), "on node n1 the disk of the volumes is nearly out of inodes");
    }
}
