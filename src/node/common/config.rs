//! How to start a node.

use std::path::PathBuf;

use skep_base::pki::UnlockKey;
use skep_base::types::object::{Profile, Sensitive};

/// How to start a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The data directory; created if it is missing.
    pub data_dir: PathBuf,
    /// Where to listen, `host:port`; port 0 takes a free one.
    pub listen: String,
    /// The address at which other nodes reach this one; `None` uses the listen address. Port 0 means the listen port.
    pub advertise: Option<String>,
    /// The `host:port` of a manager whose swarm to join. Without it, a node with an empty directory creates a new
    /// swarm.
    pub join: Option<String>,
    /// The join token.
    pub token: Option<Sensitive>,
    /// Managers to try besides those saved in the data directory, `host:port`.
    pub peers: Vec<String>,
    /// Refuse an empty directory, so that an unmounted disk does not lead to a new swarm.
    pub existing: bool,
    /// The control socket; `None`: `skep.sock` in the directory.
    pub socket: Option<PathBuf>,
    /// A group that may use the control socket, by name or number.
    pub socket_group: Option<String>,
    /// Where to serve `/healthz`, `/readyz` and `/metrics`; `None`: nowhere.
    pub http: Option<String>,
    /// The timing profile of a new swarm. A joining node adopts the swarm's profile.
    pub profile: Profile,
    /// The node's name; `None` uses the host name.
    pub name: Option<String>,
    /// The unlock key, for a data directory that autolock has sealed.
    pub unlock_key: Option<UnlockKey>,
}

impl Config {
    /// Configures a standalone node in `data_dir` that listens on a free loopback port.
    pub fn local(data_dir: impl Into<PathBuf>) -> Self {
        Self {
            data_dir: data_dir.into(),
            listen: "127.0.0.1:0".to_owned(),
            advertise: None,
            join: None,
            token: None,
            peers: Vec::new(),
            existing: false,
            socket: None,
            socket_group: None,
            http: None,
            profile: Profile::Lan,
            name: None,
            unlock_key: None,
        }
    }

    #[doc(hidden)]
    pub fn control_socket(&self) -> PathBuf {
        self.socket.clone().unwrap_or_else(|| self.data_dir.join("skep.sock"))
    }
}
