//! Measures the node's free memory and disk space when a manager asks for them.

use std::fs;
use std::path::Path;

use super::disks;
use skep_base::types::workload::stream::{Capacity, MachineUsage, Message};

/// Returns the answer to a request for the machine's usage.
pub fn answer(data_dir: &Path) -> Message {
    // Errors are dropped, because the thread `disks` already warns of a directory that cannot be measured.
    let directories = disks::directories(data_dir, drop);
    let capacities = disks::measure(&directories)
        .into_iter()
        .map(|disk| Capacity { free_bytes: disk.space.free_bytes, total_bytes: disk.space.total_bytes });
    let usage = MachineUsage { memory: memory(), disk: fullest(capacities) };
    Message::Json(serde_json::json!(usage).to_string())
}

pub fn memory() -> Option<Capacity> {
    parse_memory(&fs::read_to_string("/proc/meminfo").ok()?)
}

/// Parses the format of proc_meminfo(5), in which `kB` means KiB.
fn parse_memory(meminfo: &str) -> Option<Capacity> {
    let bytes = |field: &str| {
        let value = meminfo.lines().find_map(|line| line.strip_prefix(field))?;
        value.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
    };
    Some(Capacity { free_bytes: bytes("MemAvailable:")?, total_bytes: bytes("MemTotal:")? })
}

/// Returns the disk with the smallest share of free space.
fn fullest(disks: impl IntoIterator<Item = Capacity>) -> Option<Capacity> {
    let sized = disks.into_iter().filter(|disk| disk.total_bytes > 0);
    sized.min_by_key(|disk| u128::from(disk.free_bytes) * 1000 / u128::from(disk.total_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_that_the_kernel_can_reclaim_counts_as_free() {
        let meminfo = "MemTotal:   8 kB\nMemFree:   1 kB\nMemAvailable:   4 kB\n";
        assert_eq!(parse_memory(meminfo), Some(Capacity { free_bytes: 4096, total_bytes: 8192 }));
        assert_eq!(parse_memory("MemTotal:   8 kB\n"), None);
    }

    #[test]
    fn the_fullest_disk_has_the_smallest_free_share() {
        let disks =
            [(0, 0), (5, 10), (100, 1000)].map(|(free_bytes, total_bytes)| Capacity { free_bytes, total_bytes });
        assert_eq!(fullest(disks), Some(disks[2]));
    }
}
