//! Starts a program that handles credentials: it gains no privilege, leaves no core dump, and dies with its parent.
//!
//! [`end_with_parent`] gives any other program the last of these alone.

#![allow(unsafe_code)]

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command};

use rustix::fs::MemfdFlags;
use rustix::io::FdFlags;
use rustix::process::{Pid, Resource, Rlimit, Signal, getpid, getppid};
use rustix::thread::{CapabilitySet, CapabilitySets};

/// The user and group of lego, if the daemon may change users. Neither Debian nor systemd assigns the number.
pub const LEGO_USER: u32 = 65_528;

/// Starts the program in a session of its own, without capabilities. It inherits `files` under their numbers, and is
/// killed when the calling thread ends.
pub fn spawn(mut command: Command, files: Vec<File>) -> io::Result<Child> {
    let parent = getpid();
    let prepare = move || {
        rustix::process::setsid()?;
        rustix::process::setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) })?;
        // Without this flag, a program of root would get all capabilities back when it starts (capabilities(7)).
        rustix::thread::set_no_new_privs(true)?;
        let none = CapabilitySet::empty();
        rustix::thread::set_capabilities(None, CapabilitySets { effective: none, permitted: none, inheritable: none })?;
        // A change of the user clears this signal (prctl(2)). `Command` has made that change already.
        set_death_signal(parent)?;
        for file in &files {
            rustix::io::fcntl_setfd(file, FdFlags::empty())?;
        }
        Ok(())
    };
    // SAFETY: the closure only makes system calls on data that was prepared before the fork. It neither allocates nor locks.
    unsafe { command.pre_exec(prepare) }.spawn()
}

/// Has the kernel kill the program of `command` when the thread that starts it ends.
pub fn end_with_parent(command: &mut Command) {
    let parent = getpid();
    // SAFETY: the closure only makes system calls. It neither allocates nor locks.
    unsafe { command.pre_exec(move || set_death_signal(parent)) };
}

/// Runs in a new child. It fails if `parent` has ended already, because no signal would come.
fn set_death_signal(parent: Pid) -> io::Result<()> {
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
    if getppid() != Some(parent) {
        return Err(io::Error::from_raw_os_error(libc::ESRCH));
    }
    Ok(())
}

/// Whether this process may run a program as another user, kill it, and remove its files. The daemon's unit of systemd
/// allows none of that.
pub fn may_change_user() -> bool {
    let needed = CapabilitySet::SETUID
        | CapabilitySet::SETGID
        | CapabilitySet::CHOWN
        | CapabilitySet::KILL
        | CapabilitySet::DAC_OVERRIDE
        | CapabilitySet::FOWNER;
    rustix::thread::capabilities(None).is_ok_and(|sets| sets.effective.contains(needed))
}

/// Returns a file that exists only in memory.
pub fn memory_file(contents: &[u8]) -> io::Result<File> {
    let mut file = File::from(rustix::fs::memfd_create("confined", MemfdFlags::CLOEXEC)?);
    file.write_all(contents)?;
    Ok(file)
}

/// Returns the path at which a program opens a file that it has inherited.
pub fn inherited_path(file: &File) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;

    use super::*;

    #[test]
    fn a_program_is_killed_when_its_parent_ends() {
        let mut command = Command::new("sleep");
        end_with_parent(command.arg("60"));
        let mut child = std::thread::spawn(move || command.spawn()).join().unwrap().unwrap();
        assert_eq!(child.wait().unwrap().signal(), Some(libc::SIGKILL));
    }
}
