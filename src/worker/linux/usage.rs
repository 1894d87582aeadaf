//! What the processes of a cgroup use, and the traffic of their network namespace.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use serde::{Deserialize, Serialize};

/// Counters that the kernel lacks are 0.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Usage {
    pub cpu_ns: u64,
    /// With the page cache.
    pub memory_bytes: u64,
    /// The part of the page cache that the kernel reclaims first.
    pub inactive_file_bytes: u64,
    pub threads: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
    /// By interface: bytes and packets received, then bytes and packets sent.
    pub links: BTreeMap<String, [u64; 4]>,
}

impl Usage {
    /// `cgroup` is a path of [`super::cgroup::Cgroup::of_container`], and `pid` one of its processes.
    pub fn of(cgroup: &Path, pid: i32) -> Self {
        let cgroup = cgroup.strip_prefix("/").unwrap_or(cgroup);
        let read = |hierarchy: &str, file: &str| {
            fs::read_to_string(Path::new(super::cgroup::ROOT).join(hierarchy).join(cgroup).join(file)).ok()
        };
        let links = links(&fs::read_to_string(format!("/proc/{pid}/net/dev")).unwrap_or_default());
        Self { links, ..Self::from_files(read) }
    }

    /// `read` takes a hierarchy of version 1, or an empty name for version 2.
    fn from_files(read: impl Fn(&str, &str) -> Option<String>) -> Self {
        let number = |hierarchy, file| read(hierarchy, file)?.trim().parse::<u64>().ok();
        // The sum of the numbers that follow `key`.
        let sum = |hierarchy, file, key: &str| {
            let text = read(hierarchy, file)?;
            let words = Vec::from_iter(text.split([' ', '=', '\n']));
            Some(words.windows(2).filter(|it| it[0] == key).filter_map(|it| it[1].parse::<u64>().ok()).sum::<u64>())
        };
        let io = |v2, v1| sum("", "io.stat", v2).or_else(|| sum("blkio", "blkio.throttle.io_service_bytes", v1));
        let [cpu_ns, memory_bytes, inactive_file_bytes, threads, read_bytes, written_bytes] = [
            sum("", "cpu.stat", "usage_usec").map(|us| us * 1000).or_else(|| number("cpuacct", "cpuacct.usage")),
            number("", "memory.current").or_else(|| number("memory", "memory.usage_in_bytes")),
            sum("", "memory.stat", "inactive_file").or_else(|| sum("memory", "memory.stat", "total_inactive_file")),
            number("", "pids.current").or_else(|| number("pids", "pids.current")),
            io("rbytes", "Read"),
            io("wbytes", "Write"),
        ]
        .map(Option::unwrap_or_default);
        Self { cpu_ns, memory_bytes, inactive_file_bytes, threads, read_bytes, written_bytes, links: BTreeMap::new() }
    }
}

/// Reads `/proc/PID/net/dev`, without the loopback.
fn links(table: &str) -> BTreeMap<String, [u64; 4]> {
    let row = |line: &str| {
        let (name, counters) = line.trim().split_once(':').filter(|(name, _)| *name != "lo")?;
        let counters = Vec::from_iter(counters.split_whitespace().filter_map(|it| it.parse::<u64>().ok()));
        Some((name.to_owned(), [*counters.first()?, *counters.get(1)?, *counters.get(8)?, *counters.get(9)?]))
    };
    table.lines().filter_map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_versions_of_cgroups_give_the_same_usage() {
        let check = |files: &[(&str, &str, &str)]| {
            let read = |hierarchy: &str, file: &str| {
                files.iter().find(|it| (it.0, it.1) == (hierarchy, file)).map(|it| it.2.to_owned())
            };
            let it = Usage::from_files(read);
            [it.cpu_ns, it.memory_bytes, it.inactive_file_bytes, it.threads, it.read_bytes, it.written_bytes]
        };
        let v2 = [
            ("", "cpu.stat", "usage_usec 7\nuser_usec 3\n"),
            ("", "memory.current", "100\n"),
            ("", "memory.stat", "active_file 1\ninactive_file 40\n"),
            ("", "pids.current", "2\n"),
            ("", "io.stat", "8:0 rbytes=1 wbytes=5 rios=9\n8:16 rbytes=2 wbytes=0\n"),
        ];
        let v1 = [
            ("cpuacct", "cpuacct.usage", "7000\n"),
            ("memory", "memory.usage_in_bytes", "100\n"),
            ("memory", "memory.stat", "inactive_file 1\ntotal_inactive_file 40\n"),
            ("pids", "pids.current", "2\n"),
            ("blkio", "blkio.throttle.io_service_bytes", "8:0 Read 3\n8:0 Write 5\n8:0 Total 8\nTotal 8\n"),
        ];
        assert_eq!([check(&v2), check(&v1)], [[7000, 100, 40, 2, 3, 5]; 2]);
    }

    #[test]
    fn the_loopback_is_no_traffic() {
        let table = "Inter-| Receive\n face |bytes\n    lo: 9 9 0 0 0 0 0 0 9 9 0\n  eth0: 1 2 0 0 0 0 0 0 3 4 0\n";
        assert_eq!(links(table), [("eth0".to_owned(), [1, 2, 3, 4])].into());
    }
}
