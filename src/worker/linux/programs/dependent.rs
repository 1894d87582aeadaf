//! Starts a program that ends with its parent, and that the kernel kills first when memory runs out.

#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command};

use rustix::fs::{Mode, OFlags};
use rustix::io::FdFlags;
use rustix::process::{Signal, getpid, getppid};

/// The program gets a session of its own, and inherits `files` under their numbers. It is killed when the calling thread ends.
/// With `yields` it leaves the processor and the disks to others.
pub fn spawn(mut command: Command, cgroup_files: Vec<File>, files: Vec<File>, yields: bool) -> io::Result<Child> {
    let parent = getpid();
    let prepare = move || {
        rustix::process::setsid()?;
        rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
        if getppid() != Some(parent) {
            return Err(io::Error::from_raw_os_error(libc::ESRCH));
        }
        files.iter().try_for_each(|file| rustix::io::fcntl_setfd(file, FdFlags::empty()))?;
        // A sandbox may refuse each of the rest, and the program works without it.
        for file in &cgroup_files {
            let _ = rustix::io::write(file, b"0");
        }
        let _ = rustix::fs::open(c"/proc/self/oom_score_adj", OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())
            .and_then(|file| rustix::io::write(file, b"1000"));
        if yields {
            let _ = rustix::process::nice(10);
            // SAFETY: the call takes no pointer.
            unsafe { libc::syscall(libc::SYS_ioprio_set, IOPRIO_WHO_PROCESS, 0, LOWEST_BEST_EFFORT) };
        }
        Ok(())
    };
    // SAFETY: the closure only makes system calls on data that was prepared before the fork. It neither allocates nor locks.
    unsafe { command.pre_exec(prepare) }.spawn()
}

const IOPRIO_WHO_PROCESS: libc::c_int = 1;
/// The idle class would starve on a busy disk.
const LOWEST_BEST_EFFORT: libc::c_int = (2 << 13) | 7;
