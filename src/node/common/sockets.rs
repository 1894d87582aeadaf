//! Binds a node's listeners: the peer port, the control socket and the HTTP port.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};

use super::{Config, StartError, StartFailure};
use skep_base::sys::files::RealDisk;
use skep_base::sys::lookup;
use skep_consensus::wal;

/// The capacity of `sun_path`, without the terminating NUL.
const MAX_SOCKET_PATH: usize = 107;

/// Everything a node listens on.
#[derive(Debug)]
pub struct Sockets {
    /// The peer listener. `None` on a worker, and after the manager has taken it.
    pub listen: Option<TcpListener>,
    /// The control socket.
    pub unix: UnixListener,
    /// The control socket is open to the group of `--socket-group`.
    pub of_group: bool,
    /// The path of the control socket.
    pub path: PathBuf,
    /// The listener for health probes and metrics.
    pub http: Option<TcpListener>,
    /// The address advertised to other nodes.
    pub advertise: String,
}

impl Sockets {
    /// Whether the advertised address names no host, as `0.0.0.0:4242`.
    pub fn is_advertise_unspecified(&self) -> bool {
        self.advertise.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified())
    }
}

/// An `O_PATH` descriptor that keeps the control socket reachable after its file is removed.
#[derive(Debug)]
pub struct SocketAnchor(Option<OwnedFd>);

impl SocketAnchor {
    pub fn new(socket: &Path) -> Self {
        Self(rustix::fs::open(socket, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).ok())
    }

    /// Returns a `/proc` path to the socket if its file was removed.
    pub fn substitute(&self) -> Option<String> {
        let file = self.0.as_ref().filter(|file| rustix::fs::fstat(file).is_ok_and(|stat| stat.st_nlink == 0))?;
        Some(format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd()))
    }
}

/// What a node has been before this start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It has nothing to serve yet, so an address that the machine lacks is an error.
    Newcomer,
    Worker,
    Manager,
}

/// Binds all listeners; a worker gets no peer listener. Call this before writing any state, so that a port in use does
/// not leave a half-initialized node behind.
pub fn bind(config: &Config, standing: Standing, former_port: Option<u16>) -> Result<Sockets, StartError> {
    let (listen, advertise) = match standing {
        Standing::Worker => (None, String::new()),
        _ => bind_listen(config, standing, former_port).map(|(listen, advertise)| (Some(listen), advertise))?,
    };
    let http = config.http.as_deref().map(|addr| bind_tcp(addr, "--http", standing)).transpose()?;
    let (unix, path) = bind_unix(config)?;
    let of_group = config.socket_group.is_some();
    Ok(Sockets { listen, unix, of_group, path, http, advertise })
}

/// Binds the peer listener. Also returns the address to advertise. A node that asks for any port tries its former one first.
pub fn bind_listen(
    config: &Config,
    standing: Standing,
    former_port: Option<u16>,
) -> Result<(TcpListener, String), StartError> {
    let former = config.listen.strip_suffix(":0").zip(former_port);
    let listen = match former.map(|(host, port)| bind_tcp(&format!("{host}:{port}"), "--listen", standing)) {
        Some(Ok(listen)) => listen,
        Some(Err(_)) | None => bind_tcp(&config.listen, "--listen", standing)?,
    };
    let local = listen.local_addr().map_err(|error| internal(format!("cannot listen on {}", config.listen), error))?;
    let advertise = advertise(config, local);
    Ok((listen, advertise))
}

/// The port to try first at the next start, if the node has asked for any.
pub fn chosen_port(config: &Config, listen: &TcpListener) -> Option<u16> {
    if !config.listen.ends_with(":0") {
        return None;
    }
    Some(listen.local_addr().ok()?.port())
}

fn internal(what: String, error: impl std::fmt::Display) -> StartError {
    StartError::new(StartFailure::Internal, what, error, "")
}

fn bind_tcp(addr: &str, flag: &str, standing: Standing) -> Result<TcpListener, StartError> {
    let what = format!("cannot listen on {addr}");
    let addresses: Vec<SocketAddr> = lookup::socket_addresses(addr)
        // Report `Internal` rather than `Refused`, because a retry may help: the name may resolve later, once the
        // network is up.
        .map_err(|error| StartError::new(StartFailure::Internal, &what, error, format!("give {flag} an IP address")))?;
    let bound = match (TcpListener::bind(&addresses[..]), addresses.first()) {
        // The router may be off. A member must resume its tasks and serve its own copy of the maps all the same.
        (Err(error), Some(first))
            if error.kind() == io::ErrorKind::AddrNotAvailable && standing != Standing::Newcomer =>
        {
            warn!(
                "this machine does not have the address {} of {flag}; the node answers there once it does",
                first.ip()
            );
            bind_absent(*first)
        }
        (bound, _) => bound,
    };
    bound.and_then(with_system_backlog).map_err(|error| {
        let hint = match error.kind() {
            io::ErrorKind::AddrInUse => {
                format!("another process listens there: see `ss -ltnp`, or choose another port with {flag}")
            }
            io::ErrorKind::AddrNotAvailable => {
                format!("this machine has no such address: choose one of its addresses with {flag}")
            }
            io::ErrorKind::PermissionDenied => format!(
                "ports below 1024 need CAP_NET_BIND_SERVICE (under systemd: in CapabilityBoundingSet=): choose another with {flag}"
            ),
            _ => String::new(),
        };
        let why = match error.kind() {
            io::ErrorKind::AddrInUse => "the port is in use".to_owned(),
            io::ErrorKind::AddrNotAvailable => "the address is not available".to_owned(),
            _ => error.to_string(),
        };
        StartError::new(StartFailure::Internal, &what, why, hint)
    })
}

/// Binds an address that the machine does not have yet. `IP_FREEBIND` also applies to IPv6 (ip(7)).
fn bind_absent(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = socket2::Socket::new(socket2::Domain::for_address(address), socket2::Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    socket.set_freebind_v4(true)?;
    socket.bind(&address.into())?;
    Ok(socket.into())
}

/// Raises the standard library's backlog of 128, which overflows when a rack of nodes reconnects at once. The kernel
/// caps the value at its own limit.
pub(crate) fn with_system_backlog(listener: TcpListener) -> io::Result<TcpListener> {
    socket2::SockRef::from(&listener).listen(i32::MAX).map(|()| listener)
}

/// The address to advertise, by default the listen address. Port 0 is replaced with the listen port.
fn advertise(config: &Config, local: SocketAddr) -> String {
    match config.advertise.as_deref() {
        None => local.to_string(),
        Some(addr) => match addr.rsplit_once(':') {
            Some((host, "0")) => format!("{host}:{}", local.port()),
            _ => addr.to_owned(),
        },
    }
}

fn bind_unix(config: &Config) -> Result<(UnixListener, PathBuf), StartError> {
    let path = config.control_socket();
    let name = SocketName { noun: "the control socket", flag: "--socket" };
    if config.socket_group.is_some() && path.starts_with(&config.data_dir) {
        let why = "the group of --socket-group has no access to the data directory";
        let hint = "put the socket elsewhere, such as --socket /run/skep/skep.sock";
        return Err(StartError::refused(name.attempt(&path), why, hint));
    }
    bind_private_socket(&path, config.socket_group.as_deref(), name, &config.data_dir).map(|listener| (listener, path))
}

/// How error messages refer to a Unix socket.
#[derive(Clone, Copy, Debug)]
pub struct SocketName {
    pub noun: &'static str,
    /// The flag that sets its path.
    pub flag: &'static str,
}

impl SocketName {
    fn attempt(self, path: &Path) -> String {
        format!("cannot make {} {}", self.noun, path.display())
    }
}

/// Binds a socket that only its owner and `group` can open. Replaces a stale socket file.
///
/// XFS and Btrfs need free space even for a socket, so one inside `data_dir` may use the reserve of that node's log.
pub fn bind_private_socket(
    path: &Path,
    group: Option<&str>,
    name: SocketName,
    data_dir: &Path,
) -> Result<UnixListener, StartError> {
    let what = name.attempt(path);
    let flag = name.flag;
    let (reach, _dir) = reachable(path, name)?;
    let reserve = path.starts_with(data_dir).then(|| data_dir.join("raft"));
    let reserve = reserve.as_deref();
    match UnixStream::connect(&reach) {
        Ok(_) => {
            let hint = format!("connect to that process, or choose another path with {flag}");
            return Err(StartError::refused(what, "another process is listening on it", hint));
        }
        // `connect` also fails with `ConnectionRefused` on a regular file. Only a socket may be deleted as stale.
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused && is_socket(path) => {
            with_room(reserve, || std::fs::remove_file(path)).map_err(|error| internal(what.clone(), error))?;
        }
        Err(_) => {}
    }
    let listener = with_room(reserve, || UnixListener::bind(&reach)).map_err(|error| {
        let hint = match error.kind() {
            io::ErrorKind::NotFound => "its directory does not exist: create it, or choose another path",
            io::ErrorKind::AddrInUse => "a file that is not a socket is in the way: move it, or choose another path",
            io::ErrorKind::StorageFull => "free some space on its disk, or choose another path",
            _ => "choose another path",
        };
        StartError::new(StartFailure::Internal, &what, error, format!("{hint} with {flag}"))
    })?;
    if let Some(group) = group {
        let id =
            group.parse().ok().or_else(|| lookup::group_id(group)).ok_or_else(|| {
                StartError::refused(&what, format!("there is no group {group}"), "see `getent group`")
            })?;
        std::os::unix::fs::chown(path, None, Some(id)).map_err(|error| {
            let hint =
                format!("run as a member of the group; under systemd, add SupplementaryGroups={group} to the unit");
            StartError::new(StartFailure::Internal, &what, error, hint)
        })?;
    }
    // Grant group access only after the socket has the right group.
    let mode = if group.is_some() { 0o660 } else { 0o600 };
    with_room(reserve, || std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)))
        .map_err(|error| internal(what.clone(), error))?;
    Ok(listener)
}

/// Runs `act`, on a full disk with the help of the reserve of the log in `reserve`.
fn with_room<T>(reserve: Option<&Path>, mut act: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    match reserve {
        Some(log_dir) => wal::with_reserve(&RealDisk, log_dir, act),
        None => act(),
    }
}

fn is_socket(path: &Path) -> bool {
    std::fs::symlink_metadata(path).is_ok_and(|metadata| metadata.file_type().is_socket())
}

/// Returns a path to the socket that fits in `sun_path`. A long path is shortened through a descriptor of its
/// directory, which the caller must keep open.
fn reachable(path: &Path, socket: SocketName) -> Result<(PathBuf, Option<std::fs::File>), StartError> {
    if path.as_os_str().len() <= MAX_SOCKET_PATH {
        return Ok((path.to_owned(), None));
    }
    let what = socket.attempt(path);
    let hint = &format!("choose a shorter path with {}", socket.flag);
    let (Some(dir), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(StartError::refused(what, "it has no file name", hint));
    };
    let dir = std::fs::File::open(dir).map_err(|error| StartError::new(StartFailure::Internal, &what, error, hint))?;
    let short = PathBuf::from(format!("/proc/self/fd/{}", dir.as_raw_fd())).join(name);
    if short.as_os_str().len() > MAX_SOCKET_PATH {
        return Err(StartError::refused(what, "its name is too long", hint));
    }
    Ok((short, Some(dir)))
}
