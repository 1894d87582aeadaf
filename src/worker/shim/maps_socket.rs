//! The socket through which one task reaches its maps.
//!
//! The shim only checks that the caller belongs to the task, and passes the connection on to the daemon, which speaks HTTP
//! (`tasks::maps`). So the socket outlives the daemon, and no request is parsed on the shim's loop. The socket lies in a directory of
//! its own, because a container that had mounted the socket itself would lose it with the shim.

use std::collections::VecDeque;
use std::fs::{self, DirBuilder, Permissions};
use std::io::{self, IoSlice, IoSliceMut, Write as _};
use std::mem::MaybeUninit;
use std::net::Shutdown;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::os::unix::net::{UnixDatagram, UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
};
use socket2::SockRef;

use super::layout::Layout;
use crate::linux::procfs;
use skep_base::sys::credentials;
use skep_base::sys::time::Instant;
use skep_base::types::ObjectId;

#[derive(Debug)]
pub struct MapsSocket {
    task: ObjectId,
    listener: UnixListener,
    /// The task's directory, as `/proc` names it.
    task_dir: PathBuf,
    is_readable: bool,
    /// A connection for which the daemon had no room, and since when.
    waiting: Option<(UnixStream, Instant)>,
    /// Refused connections, each with the time at which it is closed. A client that could not send its request would not read
    /// the refusal.
    refused: VecDeque<(UnixStream, Instant)>,
}

impl MapsSocket {
    /// Listens in `dir`, or goes on with a listener that this shim has had before its upgrade.
    pub fn open(task: ObjectId, task_dir: &Path, dir: &Path, inherited: &mut Vec<OwnedFd>) -> io::Result<Self> {
        let path = dir.join(FILE);
        let is_bound_here = |socket: &OwnedFd| {
            SockRef::from(socket).local_addr().is_ok_and(|address| address.as_pathname() == Some(&path))
        };
        let listener = match inherited.iter().position(is_bound_here) {
            Some(index) => inherited.swap_remove(index).into(),
            None => bind(dir, &path)?,
        };
        listener.set_nonblocking(true)?;
        let task_dir = fs::canonicalize(task_dir)?;
        Ok(Self { task, listener, task_dir, is_readable: true, waiting: None, refused: VecDeque::new() })
    }

    pub fn listener(&self) -> BorrowedFd<'_> {
        self.listener.as_fd()
    }

    pub const fn set_readable(&mut self) {
        self.is_readable = true;
    }

    /// Returns when [`Self::advance`] has work, if no client connects before.
    pub fn deadline(&self, now: Instant) -> Option<Instant> {
        match &self.waiting {
            Some(_) => Some(now + RETRY_PAUSE),
            None if self.is_readable => Some(now),
            None => self.refused.front().map(|(_, close_at)| *close_at),
        }
    }

    /// Takes some new connections. `roots` are the task's main process and its health check.
    pub fn advance(&mut self, now: Instant, roots: &[i32]) {
        self.refused.retain(|(_, close_at)| now < *close_at);
        if let Some((client, since)) = self.waiting.take() {
            self.pass_on(client, since, now);
        }
        for _ in 0..CONNECTIONS_PER_TURN {
            if self.waiting.is_some() || !self.is_readable {
                return;
            }
            match self.listener.accept() {
                Ok((client, _)) if self.is_of_task(&client, roots) => self.pass_on(client, now, now),
                Ok((client, _)) => self.refuse(client, "403 Forbidden", "this socket is another task's", now),
                Err(_) => self.is_readable = false,
            }
        }
    }

    /// Whatever a task starts descends from its main process, which is a subreaper. The helper that runs an exec or a container's
    /// health check works in the task's directory, which only the shim's user can enter.
    fn is_of_task(&self, client: &UnixStream, roots: &[i32]) -> bool {
        let caller = credentials::of_peer(client).ok().and_then(|peer| peer.pid).map(i32::from);
        let mut ancestors = std::iter::successors(caller, |pid| procfs::stat(*pid).map(|stat| stat.parent));
        let inode = |path: &Path| fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
        // Another mount namespace can have a directory of the same name. The name comes first, because it needs no disk.
        let works_for_task = |pid| {
            let cwd = PathBuf::from(format!("/proc/{pid}/cwd"));
            fs::read_link(&cwd).is_ok_and(|dir| dir == self.task_dir)
                && inode(&cwd).is_some_and(|found| inode(&self.task_dir) == Some(found))
        };
        ancestors.by_ref().take(MAX_ANCESTORS).any(|pid| roots.contains(&pid) || works_for_task(pid))
    }

    fn pass_on(&mut self, client: UnixStream, since: Instant, now: Instant) {
        match send_to_daemon(self.task, &client) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock && now.since(since) < DAEMON_PATIENCE => {
                self.waiting = Some((client, since));
            }
            Err(_) => self.refuse(client, "503 Service Unavailable", "the node's daemon does not answer", now),
        }
    }

    fn refuse(&mut self, mut client: UnixStream, status: &str, why: &str, now: Instant) {
        let length = why.len() + 1;
        let answer = format!(
            "HTTP/1.1 {status}\r\nContent-Type: text/plain\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{why}\n"
        );
        // The answer fits into the buffer of a new socket, and the client may be gone.
        let _ = (client.write_all(answer.as_bytes()), client.shutdown(Shutdown::Write));
        if self.refused.len() >= MAX_REFUSED {
            self.refused.pop_front();
        }
        self.refused.push_back((client, now + LINGER));
    }
}

/// The daemon's end, at which the connections of all tasks arrive.
#[derive(Debug)]
pub struct MapsInlet(UnixDatagram);

impl MapsInlet {
    pub fn bind(layout: &Layout) -> io::Result<Self> {
        layout.create()?;
        // The data directory's path may be too long for a socket address.
        let root = fs::File::open(&layout.root)?;
        let path = Layout { root: format!("/proc/self/fd/{}", root.as_raw_fd()).into() }.maps_inlet();
        // An earlier daemon's socket. If it cannot be deleted, `bind` says so.
        let _ = fs::remove_file(&path);
        UnixDatagram::bind(path).map(Self)
    }

    pub fn socket(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }

    /// Returns the next connection with its task, without waiting.
    pub fn receive(&self) -> Option<(ObjectId, UnixStream)> {
        let mut task = [0; 16];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let flags = RecvFlags::DONTWAIT | RecvFlags::CMSG_CLOEXEC;
        rustix::net::recvmsg(&self.0, &mut [IoSliceMut::new(&mut task)], &mut control, flags).ok()?;
        let Some(RecvAncillaryMessage::ScmRights(mut descriptors)) = control.drain().next() else { return None };
        Some((ObjectId(u128::from_be_bytes(task)), descriptors.next()?.into()))
    }
}

fn send_to_daemon(task: ObjectId, client: &UnixStream) -> io::Result<()> {
    let socket = UnixDatagram::unbound()?;
    socket.connect(Layout::current().maps_inlet())?;
    let descriptors = [client.as_fd()];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&descriptors));
    rustix::net::sendmsg(&socket, &[IoSlice::new(&task.0.to_be_bytes())], &mut control, SendFlags::DONTWAIT)?;
    Ok(())
}

/// Any user may connect, because a task may change its user. Only the shim's user may replace the socket.
fn bind(dir: &Path, path: &Path) -> io::Result<UnixListener> {
    DirBuilder::new().recursive(true).create(dir)?;
    fs::set_permissions(dir, Permissions::from_mode(0o755))?;
    // An earlier shim's socket. If it cannot be deleted, `bind` says so.
    let _ = fs::remove_file(path);
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o666))?;
    Ok(listener)
}

/// The name of the socket in its directory.
pub const FILE: &str = "maps.sock";
const CONNECTIONS_PER_TURN: usize = 32;
const MAX_ANCESTORS: usize = 256;
const MAX_REFUSED: usize = 8;
const LINGER: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(2);
const DAEMON_PATIENCE: Duration = Duration::from_secs(5);
