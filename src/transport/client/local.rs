//! Connects to a Unix socket, even if its path is too long for a socket address.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use socket2::{Domain, SockAddr, Socket, Type};

/// The longest path that fits into a unix socket address with its terminating zero (unix(7)).
pub(super) const MAX_SOCKET_PATH: usize = 107;

/// Connects to the stream socket at `path`. On a node, a path that is too long for the system is reached through a
/// descriptor of its directory. The error is `InvalidInput` if the path cannot be made to fit.
pub fn connect_unix(path: &Path, timeout: Duration) -> io::Result<UnixStream> {
    connect_socket(Socket::new(Domain::UNIX, Type::STREAM, None)?, path, timeout)
}

/// As [`connect_unix`], from the abstract address `name`. The server can read it as its peer's address.
pub fn connect_unix_from(name: &str, path: &Path, timeout: Duration) -> io::Result<UnixStream> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.bind(&SockAddr::unix(format!("\0{name}"))?)?;
    connect_socket(socket, path, timeout)
}

fn connect_socket(socket: Socket, path: &Path, timeout: Duration) -> io::Result<UnixStream> {
    #[cfg(node)]
    if path.as_os_str().len() > MAX_SOCKET_PATH {
        return connect_long(socket, path, timeout);
    }
    connect_short(socket, path, timeout)
}

#[cfg(node)]
fn connect_long(socket: Socket, path: &Path, timeout: Duration) -> io::Result<UnixStream> {
    use std::os::fd::AsRawFd as _;

    use rustix::fs::{Mode, OFlags};

    let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
    let parent = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    let directory = rustix::fs::open(parent, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    let short = Path::new("/proc/self/fd").join(directory.as_raw_fd().to_string()).join(name);
    if short.as_os_str().len() > MAX_SOCKET_PATH {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "the socket's file name is too long for the system"));
    }
    connect_short(socket, &short, timeout)
}

fn connect_short(socket: Socket, path: &Path, timeout: Duration) -> io::Result<UnixStream> {
    // Bounds the wait for a place in the listener's backlog: unix(7) has no other timeout for connect.
    socket.set_write_timeout(Some(timeout.max(Duration::from_millis(1))))?;
    socket.connect(&SockAddr::unix(path)?)?;
    Ok(OwnedFd::from(socket).into())
}

#[cfg(all(test, node))]
mod tests {
    use super::*;
    use std::os::fd::AsRawFd as _;
    use std::os::unix::net::UnixListener;

    #[test]
    fn a_socket_below_a_long_path_is_reached_and_a_long_name_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let deep = dir.path().join("d".repeat(100)).join("e".repeat(100));
        std::fs::create_dir_all(&deep).unwrap();
        // Bind through the directory's descriptor too, because the full path does not fit in a socket address.
        let handle = std::fs::File::open(&deep).unwrap();
        let _listener = UnixListener::bind(format!("/proc/self/fd/{}/skep.sock", handle.as_raw_fd())).unwrap();
        assert!(deep.join("skep.sock").as_os_str().len() > MAX_SOCKET_PATH);
        connect_unix(&deep.join("skep.sock"), Duration::from_secs(1)).unwrap();

        let error = connect_unix(&deep.join("n".repeat(120)), Duration::from_secs(1)).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
    }
}
