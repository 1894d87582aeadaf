//! Finds the node's engine.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use super::engine::{Engine, EngineError};
use super::table::Shared;
use super::view::ExecutorView;
use skep_base::sys::child::find_program;
use skep_transport::client::connect_unix;

/// Where to look for the engine. Clones share what they have found.
#[derive(Clone, Debug)]
pub struct Discovery {
    candidates: Vec<PathBuf>,
    /// The node's own Docker API. A link to it may stand in the place of the engine's socket.
    own_socket: Option<PathBuf>,
    /// The engine that answered first. No other is used afterwards, because that one has the containers.
    chosen: Arc<OnceLock<PathBuf>>,
    /// The executor that runs tasks on that engine.
    executor: Arc<OnceLock<Weak<Shared>>>,
}

impl Discovery {
    /// Looks at these sockets, in order.
    pub fn at(candidates: Vec<PathBuf>) -> Self {
        Self { candidates, own_socket: None, chosen: Arc::default(), executor: Arc::default() }
    }

    /// Looks at the usual sockets of Docker and Podman.
    pub fn usual() -> Self {
        let user = std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from).filter(|dir| dir.is_absolute());
        let dirs = [PathBuf::from("/run")].into_iter().chain(user);
        Self::at(dirs.flat_map(|dir| [dir.join("docker.sock"), dir.join("podman/podman.sock")]).collect())
    }

    /// Whether this machine has an engine, which may start later than skep. A link in the place of a socket may be skep's own.
    pub fn is_engine_installed() -> bool {
        let has_socket =
            Self::usual().candidates.iter().any(|it| it.symlink_metadata().is_ok_and(|file| !file.is_symlink()));
        has_socket || Path::new("/snap/bin/docker").exists() || find_program("dockerd").is_ok()
    }

    /// Whether the program is installed. Many images of servers have it, so only its socket shows that somebody uses it.
    pub fn has_podman() -> bool {
        find_program("podman").is_ok()
    }

    pub fn skipping(self, own_socket: PathBuf) -> Self {
        Self { own_socket: Some(own_socket), ..self }
    }

    /// The first engine that answers. Blocks for up to ten seconds on one that hangs.
    pub fn find(&self) -> io::Result<Engine> {
        let candidates = self.chosen.get().map_or(self.candidates.as_slice(), std::slice::from_ref);
        let mut first_error = None;
        for socket in candidates.iter().filter(|socket| candidates.len() == 1 || socket.exists()) {
            let why = match (!self.is_own(socket)).then(|| Engine::connect(socket)) {
                Some(Ok(engine)) => {
                    self.choose(socket);
                    return Ok(engine);
                }
                Some(Err(EngineError::Unreachable(why) | EngineError::Refused { message: why, .. })) => why,
                None => "it is the socket of skep itself".to_owned(),
            };
            first_error.get_or_insert_with(|| format!("no engine answers at {}: {why}", socket.display()));
        }
        bail!("{}", first_error.as_deref().unwrap_or("found no socket of Docker or Podman"))
    }

    /// The first socket that takes a connection. Unlike [`Self::find`], it does not wait for an engine that hangs.
    pub fn listening_socket(&self) -> Option<PathBuf> {
        let candidates = self.chosen.get().map_or(self.candidates.as_slice(), std::slice::from_ref);
        let listens = |socket: &&PathBuf| !self.is_own(socket) && connect_unix(socket, Duration::from_secs(1)).is_ok();
        candidates.iter().find(listens).cloned()
    }

    /// The sockets that [`Self::find`] would try.
    pub fn sockets(&self) -> Vec<PathBuf> {
        let candidates = self.chosen.get().map_or(self.candidates.as_slice(), std::slice::from_ref);
        candidates.iter().filter(|socket| !self.is_own(socket)).cloned().collect()
    }

    /// `None` until the node has started, and on a node that runs no containers.
    pub fn executor(&self) -> Option<ExecutorView> {
        self.executor.get()?.upgrade().map(ExecutorView)
    }

    pub(super) fn set_executor(&self, shared: &Arc<Shared>) {
        self.executor.get_or_init(|| Arc::downgrade(shared));
    }

    /// Keeps to this socket, if it is a candidate and none was chosen before.
    pub(super) fn choose(&self, socket: &Path) {
        if self.candidates.iter().any(|candidate| candidate == socket) {
            self.chosen.get_or_init(|| socket.to_owned());
        }
    }

    fn is_own(&self, socket: &Path) -> bool {
        let identity = |path: &Path| std::fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
        self.own_socket.as_deref().and_then(identity).is_some_and(|own| identity(socket) == Some(own))
    }
}
