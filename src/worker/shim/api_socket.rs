//! The socket that containers mount as `/var/run/docker.sock`. It forwards to the daemon's Docker API.
//!
//! A bind mount holds a socket's inode, and a restarted daemon binds a new one. This socket lasts as long as the shim, and
//! passes to the new binary in an upgrade.
//!
//! Each connection tells the daemon which container it is for: see [`Relayed`].
//!
//! Each restricted access has a socket of its own. That begins each connection with a mark, and the daemon does the rest.

use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::net::Shutdown;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use socket2::SockRef;

use super::calls::ApiTarget;
use super::layout::Layout;
use crate::linux::budget::Shares;
use crate::linux::cgroup;
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::thread;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::workload::docker_socket::Relayed;
use skep_transport::client::connect_unix_from;

#[derive(Debug)]
pub struct ApiSocket {
    listener: Arc<UnixListener>,
    path: PathBuf,
}

impl ApiSocket {
    pub fn open(
        layout: &Layout,
        target: &ApiTarget,
        shares: Shares<String>,
        inherited: &mut Vec<OwnedFd>,
    ) -> io::Result<Self> {
        let path = layout.api_socket(target.access());
        let is_bound_here = |socket: &OwnedFd| {
            SockRef::from(socket).local_addr().is_ok_and(|address| address.as_pathname() == Some(&path))
        };
        let listener = Arc::new(match inherited.iter().position(is_bound_here) {
            Some(index) => inherited.swap_remove(index).into(),
            None => bind(&path, target.group)?,
        });
        let accepting = listener.clone();
        let daemon = Arc::new(target.clone());
        thread::spawn("docker-socket", move || accept(&accepting, &daemon, &shares))?;
        Ok(Self { listener, path })
    }

    pub fn listener(&self) -> BorrowedFd<'_> {
        self.listener.as_fd()
    }

    pub fn close(self) {
        // Ends the thread that accepts. Neither call fails for a socket that is bound.
        let _ = SockRef::from(&*self.listener).shutdown(Shutdown::Both);
        let _ = fs::remove_file(self.path);
    }
}

fn bind(path: &Path, group: Option<u32>) -> io::Result<UnixListener> {
    // An earlier shim's socket. If it cannot be deleted, `bind` says so.
    let _ = fs::remove_file(path);
    let listener = UnixListener::bind(path)?;
    if let Err(error) = chown(path, None, group) {
        debug!("docker.sock keeps its group: {error}");
    }
    fs::set_permissions(path, Permissions::from_mode(0o660))?;
    Ok(listener)
}

/// Each container has a share of the connections. Its cgroups name it.
fn accept(listener: &UnixListener, daemon: &Arc<ApiTarget>, shares: &Shares<String>) {
    let own_cgroups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let mut log_at = Instant::default();
    loop {
        let served = listener.accept().and_then(|(mut client, _)| {
            // A container that the shim cannot see has the pid 0.
            let pid = skep_base::sys::credentials::of_peer(&client).ok().and_then(|peer| peer.pid).map_or(0, i32::from);
            let cgroups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
            let container = container_of(&cgroups, &own_cgroups);
            let Some(permit) = shares.take(cgroups) else {
                if monotonic() >= log_at {
                    log_at = monotonic() + LOG_INTERVAL;
                    warn!("docker.sock refuses process {pid}: its container has its share of the connections");
                }
                // The reply fits into the buffer of a new socket, and the client may be gone.
                let _ = client.write_all(REFUSAL.as_bytes());
                return Ok(());
            };
            let daemon = daemon.clone();
            let serve = move || {
                forward(client, &daemon, &container)
                    .unwrap_or_else(|error| debug!("docker.sock lost a client: {error}"));
                drop(permit);
            };
            thread::spawn("docker-request", serve).map(drop)
        });
        match served {
            Ok(()) => {}
            // The listener was shut down.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => return,
            Err(_) => std::thread::sleep(RETRY_PAUSE),
        }
    }
}

/// The outermost container in `cgroups` that the shim is not in. A container may choose the names of the cgroups below its own.
fn container_of(cgroups: &str, own_cgroups: &str) -> Relayed {
    let is_id = |word: &&str| word.len() == 64 && word.bytes().all(|byte| byte.is_ascii_hexdigit());
    let container = |name: &str| match cgroup::task_of(name) {
        Some(task) => Some(Relayed::Task(task)),
        None => name.split(['-', '.']).find(is_id).map(|id| Relayed::Container(id.to_owned())),
    };
    cgroups
        .split(['/', '\n'])
        .filter(|name| !own_cgroups.contains(name))
        .find_map(container)
        .unwrap_or(Relayed::Unknown)
}

fn forward(client: UnixStream, daemon: &ApiTarget, container: &Relayed) -> io::Result<()> {
    let streams = Arc::new((client, connect(&daemon.socket, container)?));
    if let Some(mark) = daemon.access().mark() {
        (&streams.1).write_all(&[mark])?;
    }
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
fn connect(daemon: &Path, container: &Relayed) -> io::Result<UnixStream> {
    let deadline = monotonic() + CONNECT_PATIENCE;
    loop {
        match connect_unix_from(&container.address(OsEntropy.next_u64()), daemon, CONNECT_PATIENCE) {
            Ok(stream) => return stream.set_write_timeout(None).map(|()| stream),
            Err(error) if monotonic() >= deadline => return Err(error),
            Err(_) => std::thread::sleep(RETRY_PAUSE),
        }
    }
}

const REFUSAL: &str = "HTTP/1.1 503 Service Unavailable\r\nContent-Type: application/json\r\nConnection: close\r\n\r\n\
                       {\"message\":\"this container has its share of the connections to the Docker socket\"}\n";
const LOG_INTERVAL: Duration = Duration::from_secs(60);
const CONNECT_PATIENCE: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;
    use skep_base::types::workload::docker_socket::Access;

    #[test]
    fn the_daemon_is_told_the_outermost_container_below_the_shim() {
        let task = skep_base::types::ObjectId(77);
        let id = "a".repeat(64);
        let outer = "b".repeat(64);
        for (cgroups, expected) in [
            (format!("0::/skep.slice/skep-task-{task}.service/{id}\n"), Relayed::Task(task)),
            (format!("2:cpu:/\n1:pids:/skep-task-{task}\n"), Relayed::Task(task)),
            (format!("0::/system.slice/docker-{id}.scope/skep-task-{task}\n"), Relayed::Container(id.clone())),
            (format!("1:pids:/docker/{outer}/docker/{id}\n"), Relayed::Container(id.clone())),
            (String::new(), Relayed::Unknown),
        ] {
            let address = container_of(&cgroups, &format!("1:pids:/docker/{outer}\n")).address(u64::MAX);
            assert!(socket2::SockAddr::unix(format!("\0{address}")).is_ok(), "{address} is too long");
            assert_eq!(Relayed::from_address(address.as_bytes()), Some(expected), "{cgroups}");
        }
    }

    #[test]
    fn a_container_over_its_share_is_told_so_and_leaves_room_for_another() {
        let dir = tempfile::tempdir().unwrap();
        let mounted = dir.path().join("mounted");
        let target = Arc::new(ApiTarget::new(dir.path().join("daemon"), None, Access::Full));
        let listener = UnixListener::bind(&mounted).unwrap();
        let _daemon = UnixListener::bind(&target.socket).unwrap();
        let shares = Shares::new(3);
        let (refusal, has_room) = std::thread::scope(|scope| {
            scope.spawn(|| accept(&listener, &target, &shares));
            let [_first, _second, mut third] = [(); 3].map(|()| UnixStream::connect(&mounted).unwrap());
            third.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
            let mut refusal = String::new();
            let _ = third.read_to_string(&mut refusal);
            SockRef::from(&listener).shutdown(Shutdown::Both).unwrap();
            (refusal, shares.take("another".to_owned()).is_some())
        });
        assert!(refusal.starts_with("HTTP/1.1 503") && has_room, "{refusal}");
    }
}
