//! The shim's part in overlay networks and the tunnel: it has the privileges to build them, and it outlives the daemon to serve DNS.
//!
//! The daemon sends the [`NetworkState`] through [`NetworksClient`], on a socket of its own because each call waits
//! for the kernel. A connection carries one JSON request and one JSON answer. The `networks` thread keeps the state in a
//! file, applies it, and repairs it from time to time.
//!
//! Most changes concern only the endpoints on other nodes. A [`Feed`] sends those as differences, and the thread appends them to
//! a `journal` and updates only the virtual addresses and the names.

use std::io::{self, Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::files::StateFiles;
use super::state::{NetworkErrors, NetworkState, TunnelState, TunnelStatus};
use super::tunnel;
use crate::executor::access::Reply;
use skep_base::types::workload::difference::EndpointChange;
use skep_base::types::workload::network::Overlay;
use skep_base::types::workload::tunnel::Report;
use skep_base::types::{NodeId, ObjectId};
use skep_transport::client::connect_unix;

mod container_mtus;
mod cut_off;
mod feed;
pub(super) mod gateway;
mod hosts;
mod journal;
mod preference;
mod probes;
mod run;
mod watch;

pub use feed::Feed;
use journal::load;
pub use run::Networks;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    Probe {
        node: NodeId,
        overlay: Overlay,
    },
    Apply(NetworkState),
    SetTunnel(Option<TunnelState>),
    TunnelStatus,
    /// A shim of version 0.3.0 closes the connection.
    IsDropped(ObjectId),
    /// Answered as `Apply`, or with `null` if a change was made for another state. A shim of version 0.4.0 closes the connection.
    Change(Vec<EndpointChange>),
    /// A shim of version 0.8.0 closes the connection.
    IsCutOff(ObjectId),
}

/// The daemon's end. Its calls block; an `io::Error` means that no shim has answered.
#[derive(Clone, Debug)]
pub struct NetworksClient {
    files: StateFiles,
}

impl NetworksClient {
    pub const fn new(files: StateFiles) -> Self {
        Self { files }
    }

    /// The MTU that an overlay will have, or what the node lacks to build it.
    pub fn probe(&self, node: NodeId, overlay: &Overlay) -> io::Result<Reply<u32>> {
        self.call(&Request::Probe { node, overlay: overlay.clone() })
    }

    /// Returns when the kernel and DNS match the state.
    pub fn apply(&self, state: &NetworkState) -> io::Result<NetworkErrors> {
        self.call(&Request::Apply(state.clone()))
    }

    /// Whether a shim has overlays, or had them when it was killed.
    pub fn has_state(&self) -> bool {
        self.files.networks().exists()
    }

    /// What the shim was last sent.
    pub fn saved_state(&self) -> NetworkState {
        load(&self.files)
    }

    /// Returns when the tunnel matches the state, or has failed to.
    pub fn set_tunnel(&self, state: Option<TunnelState>) -> io::Result<TunnelStatus> {
        self.call(&Request::SetTunnel(state))
    }

    pub fn tunnel_status(&self) -> io::Result<TunnelStatus> {
        self.call(&Request::TunnelStatus)
    }

    /// Whether a shim has a state for the tunnel, or had one when it ended.
    pub fn has_tunnel(&self) -> bool {
        self.files.tunnel().exists()
    }

    pub fn saved_tunnel_report(&self) -> Report {
        tunnel::saved_report(&self.files)
    }

    /// Whether all nodes of its overlays have dropped a task of this node.
    pub fn is_dropped(&self, task: ObjectId, patience: Duration) -> io::Result<bool> {
        self.call_within(&Request::IsDropped(task), patience)
    }

    /// Fails unless the shim keeps a task from calling out. An older shim ignores that part of the state.
    pub fn check_cut_off(&self, task: ObjectId) -> io::Result<()> {
        let why = match self.call(&Request::IsCutOff(task)) {
            Ok(true) => return Ok(()),
            Ok(false) => "the shim has not loaded its rules".to_owned(),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => "the node's shim is too old".to_owned(),
            Err(error) => format!("the shim does not answer: {error}"),
        };
        bail!("cannot cut it off from the outside: {why}")
    }

    fn call<T: DeserializeOwned>(&self, request: &Request) -> io::Result<T> {
        self.call_within(request, PATIENCE)
    }

    fn call_within<T: DeserializeOwned>(&self, request: &Request, patience: Duration) -> io::Result<T> {
        let stream = connect_unix(&self.files.networks_socket(), patience)?;
        send(&stream, request)?;
        receive(&stream, patience)
    }
}

fn send(mut stream: &UnixStream, message: &impl Serialize) -> io::Result<()> {
    stream.set_write_timeout(Some(PATIENCE))?;
    stream.write_all(&serde_json::to_vec(message)?)?;
    stream.shutdown(Shutdown::Write)
}

fn receive<T: DeserializeOwned>(stream: &UnixStream, patience: Duration) -> io::Result<T> {
    stream.set_read_timeout(Some(patience))?;
    let mut bytes = Vec::new();
    stream.take(MAX_MESSAGE_BYTES).read_to_end(&mut bytes)?;
    Ok(serde_json::from_slice(&bytes)?)
}

const PATIENCE: Duration = Duration::from_secs(30);
/// Room for a million containers.
const MAX_MESSAGE_BYTES: u64 = 1 << 28;
