//! Which peers of the overlays are probed, and what the overlays look like without those that do not answer. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use rustc_hash::FxHashSet;

use crate::network::overlay::Hosts;
use crate::network::peers::{Path, Silence, Verdict};
use skep_base::types::workload::network::{EndpointState, Overlay, OverlayEndpoint};
use skep_base::types::workload::tunnel::Encryption;
use skep_base::types::{NodeId, ObjectId};

/// An address of another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    /// `None` for the network of the hosts.
    pub network: Option<ObjectId>,
    pub address: Ipv4Addr,
}

/// The targets that are not reachable.
pub type Verdicts = BTreeMap<Target, Verdict>;

/// The nodes that a virtual address or a name can lead to, each with what to report of it. A node without a ready task may
/// not have built the overlay yet, so it is probed only if it was found silent before.
pub fn targets(node: NodeId, overlays: &[Overlay], hosts: &Hosts, verdicts: &Verdicts) -> BTreeMap<Target, Silence> {
    let mut targets = Vec::new();
    for overlay in overlays {
        let ready = overlay.endpoints.iter().filter(|it| it.service.is_some() && it.state == EndpointState::Ready);
        let serving: FxHashSet<NodeId> = ready.map(|endpoint| endpoint.node).collect();
        let path = if overlay.encryption == Encryption::On { Path::EncryptedOverlay } else { Path::Overlay };
        for peer in overlay.nodes.iter().filter(|peer| peer.id != node) {
            let target = Target { network: Some(overlay.id), address: peer.address };
            if serving.contains(&peer.id) || verdicts.contains_key(&target) {
                targets.push((target, Silence { host: peer.host.clone(), path: path(overlay.name.clone()) }));
            }
        }
        let choices = overlay.services.iter().filter(|service| service.process_hosts.len() > 1);
        for host in choices.flat_map(|service| &service.process_hosts) {
            targets.extend(of_host(host, hosts).map(|it| (it, Silence { host: host.clone(), path: Path::Host })));
        }
    }
    targets.into_iter().collect()
}

/// Tasks on silent nodes count as stopping: they keep their own names, and leave those of their service. A service that
/// would have no ready task keeps all.
pub fn prefer_reachable(overlay: &mut Overlay, hosts: &Hosts, verdicts: &Verdicts) {
    let silent = nodes(overlay, verdicts, Verdict::Unreachable);
    let is_usable = |it: &&OverlayEndpoint| it.state == EndpointState::Ready && !silent.contains(&it.node);
    let served: BTreeSet<ObjectId> = overlay.endpoints.iter().filter(is_usable).filter_map(|it| it.service).collect();
    for endpoint in overlay.endpoints.iter_mut().filter(|endpoint| silent.contains(&endpoint.node)) {
        if endpoint.service.is_some_and(|service| served.contains(&service)) {
            endpoint.state = EndpointState::Stopping;
        }
    }
    let is_reachable = |host: &String| of_host(host, hosts).is_none_or(|target| !verdicts.contains_key(&target));
    for service in overlay.services.iter_mut().filter(|service| service.process_hosts.iter().any(is_reachable)) {
        service.process_hosts.retain(is_reachable);
    }
}

/// The tasks on lost nodes that get no new connections, after [`prefer_reachable`]. Their open ones would only hang.
pub fn abandoned(overlay: &Overlay, verdicts: &Verdicts) -> BTreeSet<Ipv4Addr> {
    let lost = nodes(overlay, verdicts, Verdict::Lost);
    let endpoints = overlay.endpoints.iter().filter(|it| it.state != EndpointState::Ready && lost.contains(&it.node));
    endpoints.map(|endpoint| endpoint.address).collect()
}

/// The nodes with that verdict or a worse one.
fn nodes(overlay: &Overlay, verdicts: &Verdicts, verdict: Verdict) -> BTreeSet<NodeId> {
    let found = |address| verdicts.get(&Target { network: Some(overlay.id), address }).copied().unwrap_or_default();
    overlay.nodes.iter().filter(|node| found(node.address) >= verdict).map(|node| node.id).collect()
}

fn of_host(host: &str, hosts: &Hosts) -> Option<Target> {
    match hosts.get(host)? {
        IpAddr::V4(address) => Some(Target { network: None, address: *address }),
        // Names have only IPv4 addresses.
        IpAddr::V6(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use EndpointState::{Ready, Starting, Stopping};
    use skep_base::types::workload::network::{OverlayNode, OverlayService};

    /// Node N has the address .N, and the task at .NS belongs to the service S. Service 9 has processes on nodes 2 and 3.
    fn overlay() -> (Overlay, Hosts) {
        let host = |id: u8| format!("192.0.2.{id}");
        let node = |id: u8| OverlayNode::new(NodeId(id.into()), host(id), [10, 0, 1, id].into());
        let endpoint = |(last, state): (u8, EndpointState)| {
            OverlayEndpoint::new(
                ObjectId(last.into()),
                Some(ObjectId((last % 10).into())),
                NodeId((last / 10).into()),
                [10, 0, 1, last].into(),
                Vec::new(),
                state,
            )
        };
        let processes = OverlayService::new(ObjectId(9), Vec::new(), None).with_process_hosts(vec![host(2), host(3)]);
        let overlay = Overlay::sample()
            .with_nodes([1, 2, 3].map(node).into())
            .with_services(vec![processes])
            .with_endpoints([(11, Ready), (21, Ready), (22, Ready), (32, Starting)].map(endpoint).into());
        (overlay, [1, 2, 3].map(|id| (host(id), [192, 0, 2, id].into())).into())
    }

    fn on_overlay(node: u8) -> Target {
        Target { network: Some(ObjectId(7)), address: [10, 0, 1, node].into() }
    }

    fn on_hosts(node: u8) -> Target {
        Target { network: None, address: [192, 0, 2, node].into() }
    }

    #[test]
    fn only_nodes_that_get_traffic_or_were_found_silent_are_probed() {
        let (overlay, hosts) = overlay();
        let check = |verdicts| targets(NodeId(1), std::slice::from_ref(&overlay), &hosts, &verdicts).into_keys();
        assert_eq!(check(Verdicts::new()).collect::<Vec<_>>(), [on_hosts(2), on_hosts(3), on_overlay(2)]);
        assert_eq!(check([(on_overlay(3), Verdict::Lost)].into()).last(), Some(on_overlay(3)));
    }

    #[test]
    fn the_tasks_of_a_silent_node_are_left_out_unless_that_leaves_none() {
        let (mut overlay, hosts) = overlay();
        let verdicts = [on_overlay(2), on_hosts(2), on_hosts(3)].map(|it| (it, Verdict::Unreachable)).into();
        prefer_reachable(&mut overlay, &hosts, &verdicts);
        assert_eq!(overlay.endpoints.iter().map(|it| it.state).collect::<Vec<_>>(), [Ready, Stopping, Ready, Starting]);
        assert_eq!(overlay.services[0].process_hosts.len(), 2);
        prefer_reachable(&mut overlay, &hosts, &[(on_hosts(2), Verdict::Unreachable)].into());
        assert_eq!(overlay.services[0].process_hosts, ["192.0.2.3"]);
    }

    #[test]
    fn connections_are_given_up_only_after_a_long_silence_and_never_those_of_the_last_task() {
        let check = |verdict| {
            let (mut overlay, hosts) = overlay();
            let verdicts = [(on_overlay(2), verdict)].into();
            prefer_reachable(&mut overlay, &hosts, &verdicts);
            abandoned(&overlay, &verdicts).iter().map(|address| address.octets()[3]).collect::<Vec<_>>()
        };
        assert_eq!([Verdict::Unreachable, Verdict::Lost].map(check), [vec![], vec![21]]);
    }
}
