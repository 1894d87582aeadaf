//! The ways to end a connection, which differ between Linux and macOS, and a way to write to one that has ended.
//!
//! The functions that the comments name are in `bsd/kern` and `bsd/netinet` of XNU, the kernel of macOS.

use std::io::{self, IoSlice, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::fd::AsFd;

use rustix::event::PollFlags;
use socket2::{SockRef, Socket};

/// A socket whose writes never raise SIGPIPE, which would end a program that has not ignored it.
///
/// rustls writes to a socket with writev(2), which raises that signal.
#[derive(Debug)]
pub struct WithoutSigpipe<S>(pub S);

impl<S: Read> Read for WithoutSigpipe<S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

impl<S: AsFd> Write for WithoutSigpipe<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        SockRef::from(&self.0).send_with_flags(bytes, NO_SIGNAL)
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        SockRef::from(&self.0).send_vectored_with_flags(slices, NO_SIGNAL)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(target_os = "linux")]
const NO_SIGNAL: i32 = libc::MSG_NOSIGNAL;
/// The standard library gives each socket the option `SO_NOSIGPIPE` there.
#[cfg(target_os = "macos")]
const NO_SIGNAL: i32 = 0;

/// Ends both directions, and wakes the threads that wait for either. It is no error if the peer is gone.
pub fn shut_down(socket: &Socket) {
    // If the peer has stopped sending, macOS fails before it ends the other direction (`soshutdownlock_final`).
    if socket.shutdown(Shutdown::Both).is_err() {
        let _ = socket.shutdown(Shutdown::Write);
    }
}

/// Resets a connection, even while other threads use it. It is no error if the connection has ended.
#[cfg(target_os = "linux")]
pub fn reset(socket: &TcpStream) {
    // Connecting to no address is the only call that does so.
    let _ = rustix::net::connect_unspec(socket);
}

/// Resets a connection, even while other threads use it. It is no error if the connection has ended.
#[cfg(target_os = "macos")]
#[allow(unsafe_code)]
pub fn reset(socket: &TcpStream) {
    use std::os::fd::AsRawFd as _;

    // With a linger time of zero, a disconnection sends a reset (`tcp_disconnect`).
    let _ = SockRef::from(socket).set_linger(Some(std::time::Duration::ZERO));
    // SAFETY: the call takes no pointer, and leaves the descriptor open.
    unsafe { libc::disconnectx(socket.as_raw_fd(), libc::SAE_ASSOCID_ANY, libc::SAE_CONNID_ANY) };
}

/// The event of poll(2) for a peer that has stopped sending, even if its data is still unread.
#[cfg(target_os = "linux")]
pub const PEER_HAS_CLOSED: PollFlags = PollFlags::RDHUP;
/// The event of poll(2) for a peer that has stopped sending, even if its data is still unread (`poll_callback`).
#[cfg(target_os = "macos")]
pub const PEER_HAS_CLOSED: PollFlags = PollFlags::HUP;
