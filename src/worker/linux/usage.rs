//! What a task uses: by its cgroups where it has them, and else by its processes.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use super::procfs;
use skep_base::types::workload::stream::Usage;

/// `pid` is the task's first process. The names of the task's own cgroups contain `cgroup_name`.
pub fn of_task(pid: i32, cgroup_name: &str) -> Usage {
    let memberships = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
    let read = |hierarchy: &str, file: &str| {
        let dir = own_cgroup(&memberships, hierarchy, cgroup_name)?;
        fs::read_to_string(Path::new(super::cgroup::ROOT).join(hierarchy).join(dir).join(file)).ok()
    };
    let mut usage = from_files(read);
    if usage.cpu_ns == 0 || usage.memory_bytes == 0 {
        add_processes(&mut usage, pid);
    }
    if !shares_network(pid) {
        usage.links = links(&fs::read_to_string(format!("/proc/{pid}/net/dev")).unwrap_or_default());
    }
    let machine = rustix::system::sysinfo();
    Usage {
        at_ms: procfs::uptime_ms(),
        node_cpus: std::thread::available_parallelism().map_or(1, |count| count.get() as u64),
        node_memory_bytes: (u128::from(machine.totalram) * u128::from(machine.mem_unit)) as u64,
        ..usage
    }
}

/// The processor time of one process.
pub fn cpu_seconds(pid: i32) -> u64 {
    (14..=15).map(stat_fields(pid)).sum::<u64>() / rustix::param::clock_ticks_per_second()
}

/// Gives the fields of a process by their numbers in proc_pid_stat(5); 0 if it is gone.
fn stat_fields(pid: i32) -> impl Fn(usize) -> u64 {
    let stat = fs::read(format!("/proc/{pid}/stat")).unwrap_or_default();
    let stat = String::from_utf8_lossy(&stat);
    let words = stat.rsplit_once(')').into_iter().flat_map(|(_, rest)| rest.split_whitespace());
    let fields: Vec<_> = words.map(|word| word.parse().unwrap_or(0)).collect();
    move |number| fields.get(number - 3).copied().unwrap_or(0)
}

/// Whether a process is in this process's network namespace.
pub fn shares_network(pid: i32) -> bool {
    fs::read_link(format!("/proc/{pid}/ns/net")).ok() == fs::read_link("/proc/self/ns/net").ok()
}

/// The task's cgroup below the root of a hierarchy. The process itself may be in one further down.
pub(super) fn own_cgroup(memberships: &str, hierarchy: &str, name: &str) -> Option<PathBuf> {
    let mut rows = memberships.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    let (_, path) = rows.find(|(controllers, _)| controllers.split(',').any(|it| it == hierarchy))?;
    let parts: Vec<_> = path.split('/').filter(|part| !part.is_empty()).collect();
    Some(parts[..=parts.iter().position(|part| part.contains(name))?].iter().collect())
}

/// Fills the figures that no cgroup gave. Memory is the PSS, which counts once what the task's processes share.
fn add_processes(usage: &mut Usage, pid: i32) {
    let mut ticks = 0;
    let mut threads = 0;
    let mut memory_kib = 0;
    for pid in procfs::descendants(pid).into_iter().map(|process| process.pid).chain([pid]) {
        let field = stat_fields(pid);
        // The times include those of reaped children.
        ticks += (14..=17).map(&field).sum::<u64>();
        threads += field(20);
        if usage.memory_bytes == 0 {
            let rollup = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).unwrap_or_default();
            let pss =
                rollup.lines().find_map(|line| line.strip_prefix("Pss:")?.split_whitespace().next()?.parse().ok());
            memory_kib += pss.unwrap_or(field(24) * rustix::param::page_size() as u64 / 1024);
        }
    }
    let cpu_ns = ticks * (1_000_000_000 / rustix::param::clock_ticks_per_second());
    let gaps =
        [(&mut usage.cpu_ns, cpu_ns), (&mut usage.memory_bytes, memory_kib << 10), (&mut usage.threads, threads)];
    for (figure, value) in gaps.into_iter().filter(|(figure, _)| **figure == 0) {
        *figure = value;
    }
}

/// `read` takes a hierarchy of version 1, or an empty name for version 2.
fn from_files(read: impl Fn(&str, &str) -> Option<String>) -> Usage {
    let number = |hierarchy, file| read(hierarchy, file)?.trim().parse::<u64>().ok();
    // The sum of the numbers that follow `key`.
    let sum = |hierarchy, file, key: &str| {
        let text = read(hierarchy, file)?;
        let words: Vec<_> = text.split([' ', '=', '\n']).collect();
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
    Usage { cpu_ns, memory_bytes, inactive_file_bytes, threads, read_bytes, written_bytes, ..Usage::default() }
}

/// Reads `/proc/PID/net/dev`, without the loopback. Each link has its received bytes and packets, and then its sent ones.
pub(crate) fn links(table: &str) -> BTreeMap<String, [u64; 4]> {
    let row = |line: &str| {
        let (name, counters) = line.trim().split_once(':').filter(|(name, _)| *name != "lo")?;
        let counters: Vec<_> = counters.split_whitespace().filter_map(|it| it.parse::<u64>().ok()).collect();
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
            let it = from_files(read);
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
