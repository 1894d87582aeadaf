//! What a shim takes from the managers' lists, and what it keeps.

use super::*;
use EndpointState::{Ready, Stopping};
use skep_base::types::object::Protocol;
use skep_base::types::workload::network::{OverlayEndpoint, OverlayNode};
use skep_base::types::workload::tunnel::TunnelSettings;

const OWN: NodeId = NodeId(1);
const SERVICE: ObjectId = ObjectId(70);

/// Each task runs on the node of its own number. The task 1 is unattended.
fn routing(records: Vec<Assignment>) -> Routing {
    let mut routing = Routing::new(OWN);
    routing.apply(Assignment::UnattendedTasks([ObjectId(1)].into()));
    for record in records {
        routing.apply(record);
    }
    routing
}

fn port(tasks: &[u8], encryption: Encryption) -> IngressPort {
    let backend =
        |task: &u8| Backend::new(ObjectId((*task).into()), NodeId((*task).into()), format!("192.0.2.{task}"), 20_000);
    let backends = tasks.iter().map(backend).collect();
    IngressPort::new(SERVICE, Protocol::Tcp, 80, backends).with_encryption(encryption)
}

fn overlay(tasks: &[(u8, EndpointState)]) -> Overlay {
    let mut overlay = Overlay::sample();
    for &(task, state) in tasks {
        let node = NodeId(task.into());
        overlay.nodes.push(OverlayNode::new(node, format!("192.0.2.{task}"), [10, 0, 1, task].into()));
        overlay.endpoints.push(OverlayEndpoint::new(
            ObjectId(task.into()),
            Some(SERVICE),
            node,
            [10, 0, 1, 100 + task].into(),
            Vec::new(),
            state,
        ));
    }
    overlay
}

#[test]
fn a_port_takes_the_listed_tasks_and_keeps_unattended_ones_only_if_none_is_listed() {
    let check = |listed: Vec<IngressPort>, expected: &[u8]| {
        let mut served = port(&[1, 2], Encryption::On);
        routing(vec![Assignment::IngressPorts { service: SERVICE, ports: listed }]).update_port(&mut served);
        assert_eq!(served, port(expected, Encryption::On));
    };
    check(vec![port(&[3], Encryption::Off)], &[3]);
    check(vec![port(&[], Encryption::Off)], &[1]);
    check(vec![port(&[3], Encryption::Off).with_published_port(81)], &[1]);
    check(Vec::new(), &[1]);
}

#[test]
fn an_overlay_takes_the_listed_tasks_and_keeps_its_encryption_and_the_address_of_its_node() {
    let encrypted = |tasks: &[(u8, EndpointState)]| overlay(tasks).with_encryption(Encryption::On);
    let check = |listed: &[(u8, EndpointState)], expected: &[(u8, EndpointState)]| {
        let mut built = encrypted(&[(1, Ready), (2, Ready)]);
        routing(vec![Assignment::Overlay(overlay(listed).into())]).update_overlay(&mut built);
        assert_eq!(built, encrypted(expected));
    };
    check(&[(1, Stopping), (3, Ready)], &[(1, Stopping), (3, Ready)]);
    check(&[(1, Stopping), (2, Stopping)], &[(1, Ready), (2, Stopping)]);
    check(&[(3, Ready)], &[(1, Ready), (2, Ready)]);
}

#[test]
fn a_task_stays_unattended_after_the_managers_have_given_it_up() {
    let mut routing = routing(vec![Assignment::UnattendedTasks(BTreeSet::new())]);
    routing.restart();
    assert!(routing.is_unattended(ObjectId(1)));
}

#[test]
fn nothing_follows_in_the_clear_once_the_swarm_encrypts() {
    let settings = Some(TunnelSettings { encryption: Encryption::On, ..TunnelSettings::default() });
    let routing = routing(vec![
        Assignment::Tunnel { settings, host: String::new() },
        Assignment::IngressPorts { service: SERVICE, ports: vec![port(&[3], Encryption::Off)] },
        Assignment::Overlay(overlay(&[(1, Ready), (3, Ready)]).into()),
    ]);
    let mut served = port(&[2], Encryption::Off);
    routing.update_port(&mut served);
    assert_eq!(served, port(&[2], Encryption::Off));
    let mut built = overlay(&[(1, Ready)]);
    routing.update_overlay(&mut built);
    assert_eq!(built, overlay(&[(1, Ready)]));
}

#[test]
fn the_tunnel_gains_a_newcomer_and_loses_only_a_node_without_a_key() {
    let mut records = vec![
        Assignment::Tunnel { settings: Some(TunnelSettings::default()), host: String::new() },
        Assignment::EncryptedOverlay(overlay(&[(1, Ready), (4, Ready)]).into()),
    ];
    records.extend([1, 2, 4, 5].map(|node| Assignment::TunnelPeer { node: NodeId(node), peer: Some(Peer::default()) }));
    let peers = [2, 3].map(|node| (NodeId(node), Peer::default())).into();
    let tunnel = TunnelState { peers, ..TunnelState::default() };
    let peers: Vec<NodeId> = routing(records).tunnel_peers(&tunnel).unwrap().into_keys().collect();
    assert_eq!(peers, [NodeId(2), NodeId(4)]);
    assert_eq!(routing(Vec::new()).tunnel_peers(&tunnel), None);
}
