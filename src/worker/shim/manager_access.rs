//! What the daemon leaves with its shim, so that the shim can connect to a manager as the node.

use std::collections::VecDeque;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use skep_base::pki::{self, NodeIdentity, PrivateKey, Trust};
use skep_base::types::api::Hello;
use skep_base::types::object::Sensitive;
use skep_base::types::workload::instance::Instance;
use skep_base::types::{Lineage, NodeId, Status};
use skep_transport::client::{Client, ClientError, TlsTarget};

/// It holds the node's private key, so it is kept only in memory. A new field needs a default.
#[derive(Debug, Serialize, Deserialize)]
pub struct ManagerAccess {
    pub instance: Instance,
    /// The history of the swarm that the daemon's lists are from.
    pub lineage: Lineage,
    /// The id and the address of each manager but this node, the one to ask first in front.
    pub managers: VecDeque<(NodeId, String)>,
    /// The node's certificate chain, in PEM.
    pub chain: String,
    /// Its private key, in PEM.
    pub key: Sensitive,
    /// The trusted roots, in PEM.
    pub roots: String,
    /// Managers expect it first from a node that has a manager's certificate.
    pub hello: Option<Hello>,
}

impl ManagerAccess {
    /// Returns the bytes for the shim. They are empty if there is no manager to ask, and the shim then keeps no key.
    pub fn encode(&self) -> Sensitive {
        if self.managers.is_empty() {
            return Sensitive::default();
        }
        Sensitive(serde_json::to_vec(self).expect("it has no map, so it is always JSON"))
    }

    pub(super) fn decode(bytes: &Sensitive) -> Option<Self> {
        serde_json::from_slice(&bytes.0).ok()
    }

    pub(super) fn connect(&self, manager: NodeId, addr: &str) -> Result<Client, Status> {
        let key = PrivateKey::from_pem(str::from_utf8(&self.key.0).unwrap_or_default(), "node key")?;
        let identity = NodeIdentity::new(&self.chain, key)?;
        let target = TlsTarget {
            addr: addr.to_owned(),
            server_name: pki::manager_name(),
            config: pki::client_config(Some(&identity), Trust::Roots(self.roots.clone()))?,
            expected: Some(manager),
            hello: self.hello.clone(),
        };
        Client::tls(target, CONNECT_TIMEOUT).map_err(ClientError::into_status)
    }
}

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
