//! What a shim takes from the managers' lists, and what it keeps.

#![allow(clippy::unwrap_used)]

use super::*;
use crate::base::types::object::Protocol;
use crate::base::types::workload::network::{OverlayEndpoint, OverlayNode};
use crate::base::types::workload::tunnel::TunnelSettings;
use EndpointState::{Ready, Stopping};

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
    let backend = |task: &u8| Backend {
        task: ObjectId((*task).into()),
        node: NodeId((*task).into()),
        host: format!("192.0.2.{task}"),
        port: 20_000,
    };
    let backends = tasks.iter().map(backend).collect();
    IngressPort {
        service: SERVICE,
        protocol: Protocol::Tcp,
        published_port: 80,
        proxy_protocol: None,
        backends,
        encryption,
    }
}

fn overlay(tasks: &[(u8, EndpointState)]) -> Overlay {
    let mut overlay = Overlay::sample();
    for &(task, state) in tasks {
        let node = NodeId(task.into());
        overlay.nodes.push(OverlayNode { id: node, host: format!("192.0.2.{task}"), address: [10, 0, 1, task].into() });
        overlay.endpoints.push(OverlayEndpoint {
            task: ObjectId(task.into()),
            service: Some(SERVICE),
            node,
            address: [10, 0, 1, 100 + task].into(),
            names: Vec::new(),
            state,
        });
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
    check(vec![IngressPort { published_port: 81, ..port(&[3], Encryption::Off) }], &[1]);
    check(Vec::new(), &[1]);
}

#[test]
fn an_overlay_takes_the_listed_tasks_and_keeps_its_encryption_and_the_address_of_its_node() {
    let encrypted = |tasks: &[(u8, EndpointState)]| Overlay { encryption: Encryption::On, ..overlay(tasks) };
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
