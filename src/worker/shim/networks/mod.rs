//! The shim's part in overlay networks: it has the privileges to build them, and it outlives the daemon to serve DNS.
//!
//! The daemon sends the whole [`NetworkState`] through [`NetworksClient`], on a socket of its own because each call waits
//! for the kernel. A connection carries one JSON request and one JSON answer. The `networks` thread keeps the state in a
//! file, applies it, and repairs it from time to time.

use std::collections::BTreeMap;
use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, Shutdown};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Layout;
use crate::base::types::workload::network::Overlay;
use crate::base::types::{NodeId, ObjectId};
use crate::transport::client::connect_unix;

mod gateway;
mod hosts;
mod preference;
mod probes;
mod resolv_conf;
mod run;

pub use resolv_conf::ResolvConf;
pub(super) use run::Networks;

/// What the shim must build and serve. A new field needs a default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkState {
    pub node: NodeId,
    /// The engine has a bridge for each.
    pub overlays: Vec<Overlay>,
    /// By task.
    pub resolvers: BTreeMap<ObjectId, Resolver>,
    /// By task. A daemon of version 0.1.0 sends none.
    #[serde(default)]
    pub containers: BTreeMap<ObjectId, Container>,
    /// The DNS servers of a task that names none, as in resolv.conf(5). If there are none, the host's are asked.
    #[serde(default)]
    pub nameservers: Vec<String>,
    /// What the node can carry, if the gateway network has a larger MTU.
    #[serde(default)]
    pub gateway_mtu: Option<u32>,
}

/// A container of this node on overlays.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Container {
    /// The file of its network namespace, once it runs.
    pub namespace: Option<PathBuf>,
    /// The id of a standalone container, which has a task for each of its networks.
    pub standalone: Option<String>,
    /// The overlay that answers first for a name.
    pub first_network: Option<ObjectId>,
    /// The DNS servers of its spec, as in resolv.conf(5).
    pub nameservers: Vec<String>,
    pub publishes_ports: bool,
}

/// Who resolves the names that are not on a task's networks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Resolver {
    /// The DNS servers of its spec, for a shim that does not know [`Container`].
    Servers(Vec<IpAddr>),
    /// The engine's resolver in the network namespace of a standalone container.
    Engine { namespace: PathBuf },
}

/// Why overlays and attachments do not work, by the id of the network or the task.
pub type NetworkErrors = BTreeMap<ObjectId, String>;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    Probe { node: NodeId, overlay: Overlay },
    Apply(NetworkState),
}

/// The daemon's end. Its calls block; an `io::Error` means that no shim has answered.
#[derive(Clone, Debug)]
pub struct NetworksClient {
    layout: Layout,
}

impl NetworksClient {
    pub fn new(data_dir: &Path) -> Self {
        Self { layout: Layout::of(data_dir) }
    }

    /// The MTU that an overlay will have, or what the node lacks to build it.
    pub fn probe(&self, node: NodeId, overlay: &Overlay) -> io::Result<Result<u32, String>> {
        self.call(&Request::Probe { node, overlay: overlay.clone() })
    }

    /// Returns when the kernel and DNS match the state.
    pub fn apply(&self, state: &NetworkState) -> io::Result<NetworkErrors> {
        self.call(&Request::Apply(state.clone()))
    }

    /// Whether a shim has overlays, or had them when it was killed.
    pub fn has_state(&self) -> bool {
        self.layout.networks().exists()
    }

    fn call<T: DeserializeOwned>(&self, request: &Request) -> io::Result<T> {
        let stream = connect_unix(&self.layout.networks_socket(), PATIENCE)?;
        send(&stream, request)?;
        receive(&stream)
    }
}

fn send(mut stream: &UnixStream, message: &impl Serialize) -> io::Result<()> {
    stream.set_write_timeout(Some(PATIENCE))?;
    stream.write_all(&serde_json::to_vec(message)?)?;
    stream.shutdown(Shutdown::Write)
}

fn receive<T: DeserializeOwned>(stream: &UnixStream) -> io::Result<T> {
    stream.set_read_timeout(Some(PATIENCE))?;
    let mut bytes = Vec::new();
    stream.take(MAX_MESSAGE_BYTES).read_to_end(&mut bytes)?;
    Ok(serde_json::from_slice(&bytes)?)
}

const PATIENCE: Duration = Duration::from_secs(30);
/// Room for a million containers.
const MAX_MESSAGE_BYTES: u64 = 1 << 28;
