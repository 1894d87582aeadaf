//! Collects facts about the addresses of this node's ports and of the swarm's nodes.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use super::facts::ManagerFacts;
use super::host_ports::PassingPorts;
use crate::advertise;
use skep_base::sys::error::describe;
use skep_base::types::api::{Filter, StatusReport};
use skep_base::types::object::{Node, NodeState};
use skep_base::types::workload::addresses::AddressCheck;
use skep_base::types::workload::tunnel::{Encryption, TunnelSettings};
use skep_base::types::{Kind, Object};
use skep_manager::allocator::links;
use skep_manager::constraint::{host, host_of};
use skep_manager::encryption;
use skep_node::PortNotes;
use skep_transport::client::Client;
use skep_worker::network::driver::NetworksClient;
use skep_worker::network::node_list::SavedList;
use skep_worker::network::paths::{self, Paths, Swarm};
use skep_worker::network::sandbox::passage::{self, ClosedChain};
use skep_worker::network::state::TunnelStatus;
use skep_worker::network::{firewall, proxy};
use skep_worker::shim::layout::Layout;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct AddressFacts {
    pub notes: PortNotes,
    /// The addresses of `--publish-addr` that the machine does not have.
    pub absent_ips: Vec<IpAddr>,
    /// Why the firewall rules for the containers' task ports could not be installed.
    pub firewall_error: Option<String>,
    pub passing_ports: PassingPorts,
    /// A message for each network whose subnet contains a node's address.
    pub subnet_conflicts: Vec<String>,
    /// A message for each other network whose subnet overlaps a node's route.
    pub hidden_routes: Vec<String>,
    pub is_ipv6_only: bool,
    /// The nodes whose advertised address was rejected, as (host name, advertised address, address in use).
    pub refused: Vec<(String, String, String)>,
    /// From this node's shim, if it has a tunnel.
    pub tunnel: Option<Result<TunnelStatus, String>>,
    /// On a manager: the other nodes' faults, each with a hint.
    pub tunnel_faults: Vec<(String, String)>,
    /// The hosts of the other nodes that are up, as far as this node knows them. A manager has its port.
    pub nodes: BTreeMap<String, Option<u16>>,
    pub paths: Paths,
    /// Read only while no packet can test the host's forwarding.
    pub closed_chains: Vec<ClosedChain>,
}

impl AddressFacts {
    /// `manager` is the control socket, if a manager answers there. The reads are stale, so no leader is needed.
    pub fn collect(dir: &Path, manager: Option<&Path>, timeout: Duration) -> Self {
        let notes = PortNotes::read(dir);
        let shim = NetworksClient::new(Layout::of(dir).network());
        let mut facts = Self {
            absent_ips: notes.absent_ips(),
            notes,
            is_ipv6_only: advertise::is_ipv6_only(),
            firewall_error: firewall::error(&Layout::of(dir).network()),
            passing_ports: PassingPorts::collect(dir),
            tunnel: shim.has_tunnel().then(|| shim.tunnel_status().map_err(|error| describe(&error))),
            ..Self::default()
        };
        let Some(mut client) = manager.and_then(|socket| Client::local(socket, timeout).ok()) else { return facts };
        let as_node = |object| if let Object::Node(node) = object { Some(*node) } else { None };
        let nodes = client.list(Kind::Node, &Filter::default(), true, timeout).unwrap_or_default();
        let nodes: Vec<Node> = nodes.into_iter().filter_map(as_node).collect();
        let networks = client.networks(&Filter::default(), true, timeout).unwrap_or_default();
        let routes = links::routes(nodes.iter());
        for network in &networks {
            match links::conflict(network, nodes.iter()) {
                Some(conflict) => facts.subnet_conflicts.push(conflict),
                None => facts.hidden_routes.extend(links::hidden_route(network, &routes)),
            }
        }
        let own = client.hello().node_id;
        facts.tunnel_faults = encryption::faults(nodes.iter(), |one, other| one != own && other != own);
        let encrypts =
            |it: &Object| matches!(it, Object::Cluster(it) if TunnelSettings::of(it).encryption == Encryption::On);
        let is_on =
            client.list(Kind::Cluster, &Filter::default(), true, timeout).unwrap_or_default().iter().any(encrypts);
        if is_on && encryption::spans_machines(nodes.iter()) {
            facts.tunnel_faults.extend(encryption::laggards(nodes.iter()));
            // The shim speaks for this node once it has been asked for a tunnel.
            let is_listed = |node: &&Node| node.id != own || facts.tunnel.is_none();
            for node in nodes.iter().filter(is_listed).filter(|node| encryption::carries_traffic(node)) {
                let Some(why) = node.description.tunnel_error() else { continue };
                let text = format!("node {} cannot encrypt traffic: {why}", node.description.hostname);
                let hint = "until it can, it runs and forwards no published port, route or overlay";
                facts.tunnel_faults.push((text, hint.to_owned()));
            }
        }
        for node in nodes.iter().filter(|node| node.id != own && node.status.state == NodeState::Ready) {
            facts.nodes.insert(host(node).to_owned(), None);
        }
        for node in &nodes {
            if let AddressCheck::Refused(stated) = node.description.address_check() {
                facts.refused.push((node.description.hostname.clone(), stated, host(node).to_owned()));
            }
        }
        facts
    }

    /// Sends packets to the other nodes. A worker that is not installed knows only its manager, and the nodes that it shares
    /// traffic with.
    pub fn with_paths(mut self, dir: &Path, manager: Option<&ManagerFacts>, worker: Option<&StatusReport>) -> Self {
        let own = manager.and_then(|it| it.status.as_ref()).map(|status| status.node_id);
        let members = manager.iter().flat_map(|it| &it.members).filter(|it| Some(it.node_id) != own).map(|it| &it.addr);
        for address in members.chain(worker.and_then(|status| Some(&status.manager.as_ref()?.1))) {
            let port = address.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
            self.nodes.insert(host_of(address).to_owned(), port);
        }
        self.nodes.remove("");
        let layout = Layout::of(dir);
        let tunnel = self.tunnel.as_ref().and_then(|status| status.as_ref().ok());
        let task_ports = listed_task_ports(&layout);
        for host in task_ports.keys() {
            self.nodes.entry(host.clone()).or_default();
        }
        self.paths = paths::test(&Swarm {
            task_ports,
            state: NetworksClient::new(layout.network()).saved_state(),
            nodes: self.nodes.clone(),
            backends: proxy::saved_tcp_backends(&layout.ingress_ports()),
            is_encrypted: tunnel.is_some_and(|it| matches!(it.report.follows, Some((Encryption::On, _)))),
        });
        if self.paths.forwarding.is_none() {
            self.closed_chains = passage::closed_chains();
        }
        self
    }
}

/// Returns the last task port of each other node that is ready, by the list of an installed node that runs tasks.
fn listed_task_ports(layout: &Layout) -> BTreeMap<String, u16> {
    let mut ports = BTreeMap::new();
    let Some(SavedList { own, list }) = SavedList::load(&layout.network()) else { return ports };
    if list.is_encrypted {
        return ports;
    }
    for node in list.nodes {
        if node.id != own
            && node.is_ready
            && let Some(range) = node.task_ports
        {
            ports.insert(node.host, *range.end());
        }
    }
    ports
}
