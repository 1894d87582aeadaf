//! What `/proc` says about processes.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};
use serde::{Deserialize, Serialize};

use skep_base::types::ObjectId;

/// Names a process within one boot. A pid alone may be reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessId {
    pub pid: i32,
    pub start_ticks: u64,
}

/// A part of `/proc/PID/stat`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stat {
    pub id: ProcessId,
    /// All its threads have exited.
    pub is_zombie: bool,
    pub parent: i32,
    pub session: i32,
}

impl ProcessId {
    /// `None` once the process has been reaped.
    pub fn stat(self) -> Option<Stat> {
        stat(self.pid).filter(|stat| stat.id == self)
    }

    pub fn is_alive(self) -> bool {
        self.stat().is_some_and(|stat| !stat.is_zombie)
    }
}

pub fn stat(pid: i32) -> Option<Stat> {
    parse_stat(pid, &String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/stat")).ok()?))
}

pub fn parse_stat(pid: i32, text: &str) -> Option<Stat> {
    // The name may contain anything. The numbers are those of proc_pid_stat(5).
    let fields: Vec<&str> = text.rsplit_once(')')?.1.split_ascii_whitespace().collect();
    let field = |number: usize| fields.get(number - 3).copied();
    Some(Stat {
        id: ProcessId { pid, start_ticks: field(22)?.parse().ok()? },
        is_zombie: matches!(field(3)?, "Z" | "X") && matches!(field(20)?, "0" | "1"),
        parent: field(4)?.parse().ok()?,
        session: field(6)?.parse().ok()?,
    })
}

pub fn own_pid() -> i32 {
    rustix::process::getpid().as_raw_nonzero().get()
}

pub fn kernel_version() -> (u32, u32) {
    version(&rustix::system::uname().release().to_string_lossy())
}

/// The first two numbers of a kernel's release.
pub fn version(release: &str) -> (u32, u32) {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(|number| number.parse().unwrap_or(0));
    (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
}

pub fn boot_id() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned()
}

/// Milliseconds since the boot, on a clock that all processes share and that never steps.
pub fn uptime_ms() -> u64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    now.tv_sec.unsigned_abs() * 1000 + now.tv_nsec.unsigned_abs() / 1_000_000
}

pub fn processes() -> impl Iterator<Item = Stat> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| stat(entry.file_name().to_str()?.parse().ok()?))
}

/// The children of the main thread, which must be the caller. The kernel gives it the orphans too.
pub fn children() -> Vec<i32> {
    let own = own_pid();
    match fs::read_to_string(format!("/proc/self/task/{own}/children")) {
        Ok(text) => text.split_ascii_whitespace().filter_map(|pid| pid.parse().ok()).collect(),
        // A kernel without CONFIG_PROC_CHILDREN.
        Err(_) => search_children(),
    }
}

/// The children of the calling thread. `/proc` names only the parent process, but a wait tells its threads apart.
fn search_children() -> Vec<i32> {
    let own = own_pid();
    let own_thread = WaitIdOptions::from_bits_retain(libc::__WNOTHREAD.cast_unsigned());
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT | own_thread;
    let is_own = |pid: &i32| Pid::from_raw(*pid).is_some_and(|pid| waitid(WaitId::Pid(pid), options).is_ok());
    processes().filter(|stat| stat.parent == own).map(|stat| stat.id.pid).filter(is_own).collect()
}

/// The live processes that descend from `pid`.
pub fn descendants(pid: i32) -> Vec<ProcessId> {
    let has_lists = Path::new("/proc/thread-self/children").exists();
    let all = if has_lists { Vec::new() } else { processes().collect() };
    let children = |parent: i32| -> Vec<Stat> {
        let threads = fs::read_dir(format!("/proc/{parent}/task")).into_iter().flatten().flatten();
        let lists: String = threads.filter_map(|it| fs::read_to_string(it.path().join("children")).ok()).collect();
        let listed = lists.split_ascii_whitespace().filter_map(|child| stat(child.parse().ok()?));
        listed.chain(all.iter().copied()).filter(|stat| stat.parent == parent && !stat.is_zombie).collect()
    };
    let mut found = Vec::new();
    let mut unvisited = children(pid);
    while let Some(stat) = unvisited.pop() {
        found.push(stat.id);
        unvisited.extend(children(stat.id.pid));
    }
    found
}

/// Whether `pid` is this process or descends from it.
pub fn is_in_own_tree(pid: i32) -> bool {
    let own = own_pid();
    std::iter::successors(Some(pid), |pid| stat(*pid).map(|stat| stat.parent)).any(|ancestor| ancestor == own)
}

/// Whether `pid` is known to be in another pid namespace than this process, as the processes of a container are.
pub fn is_in_other_pid_namespace(pid: i32) -> bool {
    let Ok(own) = fs::read_link("/proc/self/ns/pid") else { return false };
    fs::read_link(format!("/proc/{pid}/ns/pid")).is_ok_and(|namespace| namespace != own)
}

/// The live processes of tasks that another shim started: those with a task's id in their environment, or in the session
/// that is given for the task.
pub fn orphans(tasks: &BTreeMap<ObjectId, Option<i32>>) -> Vec<i32> {
    let sessions: BTreeSet<i32> = tasks.values().flatten().copied().collect();
    let own = own_pid();
    processes()
        .filter(|stat| !stat.is_zombie && stat.id.pid != own)
        .filter(|stat| {
            sessions.contains(&stat.session) || task_of(stat.id.pid).is_some_and(|id| tasks.contains_key(&id))
        })
        .map(|stat| stat.id.pid)
        .collect()
}

/// The task that a process has in its environment.
pub fn task_of(pid: i32) -> Option<ObjectId> {
    let prefix = format!("{TASK_ID_VARIABLE}=");
    let environment = fs::read(format!("/proc/{pid}/environ")).ok()?;
    let id = environment.split(|byte| *byte == 0).find_map(|entry| entry.strip_prefix(prefix.as_bytes()))?;
    str::from_utf8(id).ok()?.parse().ok()
}

/// The path of this program. A symbolic link that it was started by is kept, because an upgrade may change the link.
pub fn own_program() -> io::Result<PathBuf> {
    let called = std::env::args_os().next().map(PathBuf::from);
    let called = called.filter(|path| path.is_absolute() && is_own_program(path) == Some(true));
    called.map_or_else(std::env::current_exe, Ok)
}

/// Whether the file at `path` is the one that this process runs; `None` if there is no such file.
pub fn is_own_program(path: &Path) -> Option<bool> {
    let file = fs::metadata(path).ok()?;
    let own = fs::metadata("/proc/self/exe").ok()?;
    Some((file.dev(), file.ino()) == (own.dev(), own.ino()))
}

/// Every process of a task inherits this variable, unless it clears its environment.
pub const TASK_ID_VARIABLE: &str = "SKEP_TASK_ID";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_name_cannot_forge_the_fields_after_it() {
        let stat = parse_stat(7, "7 (a) Z 1 (b) S 2 3 4 0 -1 0 0 0 0 0 0 0 0 0 20 0 1 0 555 0").unwrap();
        assert_eq!(stat, Stat { id: ProcessId { pid: 7, start_ticks: 555 }, is_zombie: false, parent: 2, session: 4 });
    }

    #[test]
    fn a_reused_pid_is_another_process() {
        let id = stat(own_pid()).unwrap().id;
        assert!(id.is_alive());
        assert!(!ProcessId { start_ticks: id.start_ticks + 1, ..id }.is_alive());
    }

    #[test]
    fn the_search_for_children_leaves_out_those_of_other_threads() {
        let mut child = std::process::Command::new("cat").stdin(std::process::Stdio::piped()).spawn().unwrap();
        let found = [search_children(), std::thread::scope(|scope| scope.spawn(search_children).join().unwrap())];
        assert!(child.wait().unwrap().success());
        assert_eq!(found.map(|found| found.contains(&child.id().cast_signed())), [true, false]);
    }
}
