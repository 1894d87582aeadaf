//! Keeps the swarm's containers from the status page.
//!
//! The page shows every stack, and knows no roles. A deployer's container must not read it at a node's address, past the password
//! of a proxy in front. The containers of another node arrive with that node's address, so the other nodes are refused too.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use skep_base::sys::mutex::lock;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::api::Filter;
use skep_base::types::workload::addresses::TaskPortClients;
use skep_base::types::{Kind, Object};
use skep_manager::constraint::host;
use skep_transport::client::{Client, ClientError};
use skep_worker::network::firewall::is_container_link;
use skep_worker::network::routes::{routes, routing_table};

pub(super) struct Visitors {
    /// The node's control socket.
    socket: PathBuf,
    /// The value of `--task-ports-allow`.
    allowed: Option<TaskPortClients>,
    /// The addresses of the other nodes, and until when they count as current.
    nodes: Mutex<(Instant, BTreeSet<IpAddr>)>,
}

impl Visitors {
    pub fn new(socket: PathBuf, allowed: Option<TaskPortClients>) -> Self {
        Self { socket, allowed, nodes: Mutex::default() }
    }

    pub fn admits(&self, client: IpAddr) -> bool {
        let client = client.to_canonical();
        let is_allowed = match &self.allowed {
            Some(TaskPortClients::All) => true,
            Some(TaskPortClients::Nodes(networks)) => networks.iter().any(|network| network.contains(&client)),
            None => false,
        };
        if is_allowed || client.is_loopback() {
            return true;
        }
        if skep_node::addresses().is_ok_and(|own| own.iter().any(|address| address.addr() == client)) {
            return true;
        }
        !is_container(client, &routing_table()) && !self.is_other_node(client)
    }

    fn is_other_node(&self, client: IpAddr) -> bool {
        let mut nodes = lock(&self.nodes);
        if nodes.0 <= monotonic() {
            // While the nodes cannot be read, no document can, and the last list stays.
            if let Ok(addresses) = self.read_nodes() {
                nodes.1 = addresses;
            }
            nodes.0 = monotonic() + LIFETIME;
        }
        nodes.1.contains(&client)
    }

    fn read_nodes(&self) -> Result<BTreeSet<IpAddr>, ClientError> {
        let mut client = Client::local(&self.socket, TIMEOUT)?;
        let own = client.hello().node_id;
        let mut addresses = BTreeSet::new();
        for object in client.list(Kind::Node, &Filter::default(), true, TIMEOUT)? {
            if let Object::Node(node) = object
                && node.id != own
            {
                addresses.extend(node.description.link_addresses().map(|link| link.addr()));
                addresses.extend(host(&node).parse::<IpAddr>());
            }
        }
        Ok(addresses)
    }
}

/// Returns whether the host reaches this client on a link of containers. Over IPv6 they have only link-local addresses.
fn is_container(client: IpAddr, routing_table: &str) -> bool {
    match client {
        IpAddr::V4(client) => {
            routes(routing_table).any(|(link, network)| network.contains(&client) && is_container_link(link))
        }
        IpAddr::V6(client) => client.is_unicast_link_local(),
    }
}

pub(super) const REFUSAL: &str = "the status page is closed to the swarm's containers, and so to its other nodes: \
                                  use a browser or a proxy elsewhere, or list this address in --task-ports-allow\n";
const LIFETIME: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(2);
