//! Tells whether the machine was restarted since a record was written, without asking the engine.

use std::fs;

use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use rustix::time::{ClockId, clock_gettime};

use super::record::Record;
use crate::linux::procfs;
use skep_base::sys::time::wall_ms;
use skep_base::types::object::ContainerStatus;

/// The present run of the machine.
#[derive(Clone, Debug)]
pub struct Boot {
    /// Empty if the kernel does not show it.
    pub id: String,
    /// In milliseconds since 1970. A step of the clock moves it.
    began_ms: u64,
}

impl Boot {
    pub fn current() -> Self {
        Self { id: procfs::boot_id(), began_ms: wall_ms().saturating_sub(uptime_ms()) }
    }

    /// Whether a record is from an earlier boot.
    ///
    /// A record of version 0.1.0 names no boot. Its age alone proves nothing, because the clock may have been set forward, so
    /// its process must be gone too.
    pub fn is_after(&self, record: &Record) -> bool {
        match record.boot_id.as_str() {
            "" => self.may_be_after(record) && record.status.process.as_ref().is_some_and(is_gone),
            boot_id => !self.id.is_empty() && boot_id != self.id,
        }
    }

    /// Whether a record names no boot, and is older than this boot by the wall clock.
    pub fn may_be_after(&self, record: &Record) -> bool {
        record.boot_id.is_empty() && record.status.time_ms < self.began_ms
    }
}

/// Milliseconds since the boot. All processes share this clock, and it cannot be set.
pub fn uptime_ms() -> u64 {
    let time = clock_gettime(ClockId::Boottime);
    time.tv_sec.unsigned_abs() * 1000 + time.tv_nsec.unsigned_abs() / 1_000_000
}

/// A hardened daemon cannot read the files of another user's process, and then knows only whether the pid is in use.
fn is_gone(process: &ContainerStatus) -> bool {
    match fs::read_to_string(format!("/proc/{}/cgroup", process.pid)) {
        Ok(cgroups) => !cgroups.contains(&process.container_id),
        Err(_) => Pid::from_raw(process.pid.max(0)).is_some_and(|pid| test_kill_process(pid) == Err(Errno::SRCH)),
    }
}
