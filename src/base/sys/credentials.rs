//! The credentials of a Unix socket's peer.

#![allow(unsafe_code)]

use std::io;
use std::num::NonZeroI32;
use std::os::fd::{AsFd, AsRawFd as _};

use rustix::process::Uid;

/// The process that connected.
#[derive(Clone, Copy, Debug)]
pub struct Credentials {
    pub uid: Uid,
    /// `None` for a process outside this one's PID namespace.
    pub pid: Option<NonZeroI32>,
}

/// Reads `SO_PEERCRED`. rustix's version cannot represent pid 0, which the kernel reports for a peer outside our PID
/// namespace.
pub fn of_peer(socket: impl AsFd) -> io::Result<Credentials> {
    let mut peer = libc::ucred { pid: 0, uid: libc::uid_t::MAX, gid: libc::gid_t::MAX };
    let (socket, mut length) = (socket.as_fd().as_raw_fd(), size_of_val(&peer) as libc::socklen_t);
    // SAFETY: the kernel writes at most `length` bytes, which is the size of `peer`, and any bytes are a valid `ucred`.
    if unsafe { libc::getsockopt(socket, libc::SOL_SOCKET, libc::SO_PEERCRED, (&raw mut peer).cast(), &mut length) }
        != 0
    {
        return Err(io::Error::last_os_error());
    }
    if peer.uid == libc::uid_t::MAX {
        return Err(io::ErrorKind::NotConnected.into());
    }
    Ok(Credentials { uid: Uid::from_raw(peer.uid), pid: NonZeroI32::new(peer.pid) })
}
