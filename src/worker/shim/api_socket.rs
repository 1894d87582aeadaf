//! The socket that containers mount as `/var/run/docker.sock`. It forwards to the daemon's Docker API.
//!
//! A bind mount holds a socket's inode, and a restarted daemon binds a new one. This socket lasts as long as the shim, and
//! passes to the new binary in an upgrade.

use std::fs::{self, Permissions};
use std::io;
use std::net::Shutdown;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use socket2::SockRef;

use super::Layout;
use super::calls::ApiTarget;
use crate::client::connect_unix;
use crate::sys::thread;
use crate::sys::time::monotonic;

#[derive(Debug)]
pub struct ApiSocket {
    listener: Arc<UnixListener>,
}

impl ApiSocket {
    pub fn open(layout: &Layout, target: &ApiTarget, inherited: &mut Vec<OwnedFd>) -> io::Result<Self> {
        let path = layout.api_socket();
        let is_bound_here = |socket: &OwnedFd| {
            SockRef::from(socket).local_addr().is_ok_and(|address| address.as_pathname() == Some(&path))
        };
        let listener = Arc::new(match inherited.iter().position(is_bound_here) {
            Some(index) => inherited.swap_remove(index).into(),
            None => bind(&path, target.group)?,
        });
        let (accepting, daemon) = (listener.clone(), Arc::new(target.socket.clone()));
        thread::spawn("docker-socket", move || accept(&accepting, &daemon))?;
        Ok(Self { listener })
    }

    pub fn listener(&self) -> BorrowedFd<'_> {
        self.listener.as_fd()
    }

    pub fn close(self, layout: &Layout) {
        // Ends the thread that accepts. Neither call fails for a socket that is bound.
        let _ = SockRef::from(&*self.listener).shutdown(Shutdown::Both);
        let _ = fs::remove_file(layout.api_socket());
    }
}

fn bind(path: &Path, group: Option<u32>) -> io::Result<UnixListener> {
    // An earlier shim's socket. If it cannot be deleted, `bind` says so.
    let _ = fs::remove_file(path);
    let listener = UnixListener::bind(path)?;
    if let Err(error) = chown(path, None, group) {
        log::debug!("docker.sock keeps its group: {error}");
    }
    fs::set_permissions(path, Permissions::from_mode(0o660))?;
    Ok(listener)
}

/// Each connection holds a clone of `daemon`, which counts them. Clients beyond the limit wait in the backlog.
fn accept(listener: &UnixListener, daemon: &Arc<PathBuf>) {
    loop {
        while Arc::strong_count(daemon) > MAX_CONNECTIONS {
            std::thread::sleep(RETRY_PAUSE);
        }
        let daemon = daemon.clone();
        let served = listener.accept().and_then(|(client, _)| {
            thread::spawn("docker-request", move || {
                forward(client, &daemon).unwrap_or_else(|error| log::debug!("docker.sock lost a client: {error}"));
            })
        });
        match served {
            Ok(_) => {}
            // The listener was shut down.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => return,
            Err(_) => std::thread::sleep(RETRY_PAUSE),
        }
    }
}

fn forward(client: UnixStream, daemon: &Path) -> io::Result<()> {
    let streams = Arc::new((client, connect(daemon)?));
    let upstream = streams.clone();
    thread::spawn("docker-input", move || {
        // `docker exec -i` closes its input and still reads the output.
        let how = if io::copy(&mut &upstream.0, &mut &upstream.1).is_ok() { Shutdown::Write } else { Shutdown::Read };
        let _ = upstream.1.shutdown(how);
    })?;
    let copied = io::copy(&mut &streams.1, &mut &streams.0);
    // Ends the other thread. A socket whose peer is gone needs no shutdown.
    let _ = (streams.0.shutdown(Shutdown::Both), streams.1.shutdown(Shutdown::Both));
    copied.map(drop)
}

/// Waits for a daemon that is restarting.
fn connect(daemon: &Path) -> io::Result<UnixStream> {
    let deadline = monotonic() + CONNECT_PATIENCE;
    loop {
        match connect_unix(daemon, CONNECT_PATIENCE) {
            Ok(stream) => return stream.set_write_timeout(None).map(|()| stream),
            Err(error) if monotonic() >= deadline => return Err(error),
            Err(_) => std::thread::sleep(RETRY_PAUSE),
        }
    }
}

const MAX_CONNECTIONS: usize = 256;
const CONNECT_PATIENCE: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
