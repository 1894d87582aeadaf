//! The terminal of a container.
//!
//! The runtime creates it, and sends its master to a socket. A process of its own, the relay, copies from there to the
//! task's output. If the shim held the master, a killed shim would hang up on the container.

use std::fs::{self, File};
use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags};

use super::bundle::{Bundle, OWN_BINARY, PID, RELAY};
use crate::linux::invocation::HELPER_ARGUMENT;
use crate::linux::{cgroup, procfs};

/// Starts the relay from a launcher, and returns the path of its socket. The shim reaps it.
pub fn start_relay() -> io::Result<&'static str> {
    let listener = OwnedFd::from(UnixListener::bind(SOCKET)?);
    let relay = Command::new(OWN_BINARY).args([HELPER_ARGUMENT, "relay"]).stdin(listener).spawn()?;
    fs::write(RELAY, relay.id().to_string()).map(|()| SOCKET)
}

/// The relay. Its standard input is the listener.
pub fn relay() -> io::Result<()> {
    rustix::process::setsid()?;
    cgroup::leave_unit();
    let mut master = receive_master(&io::stdin().as_fd().try_clone_to_owned()?.into())?;
    let mut output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    loop {
        let has_ended =
            Bundle(Path::new(".")).pid(PID).is_some_and(|pid| procfs::stat(pid).is_none_or(|it| it.is_zombie));
        // Reading fails while no process has the terminal open, and one may open it again.
        let _ = io::copy(&mut master, &mut output);
        if has_ended {
            return Ok(());
        }
        std::thread::sleep(REOPEN_POLL);
    }
}

/// Waits for the runtime that has `listener` as its `--console-socket`.
pub fn receive_master(listener: &UnixListener) -> io::Result<File> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut name = [0; 4096];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    rustix::net::recvmsg(
        listener.accept()?.0,
        &mut [IoSliceMut::new(&mut name)],
        &mut control,
        RecvFlags::CMSG_CLOEXEC,
    )?;
    let master = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    master.map(File::from).ok_or_else(|| io::Error::other("the runtime has sent no terminal"))
}

/// In the bundle, whose own path may be too long for a socket.
pub const SOCKET: &str = "/proc/self/cwd/console.sock";
const REOPEN_POLL: Duration = Duration::from_millis(50);
