//! What nodes are told, and which get tasks, when traffic is encrypted.

use super::*;
use skep_base::types::finding::{Cause, Impact};
use skep_base::types::workload::tunnel::{Encryption, End, Report};
use skep_base::types::workload::wire::EncryptionChange;
use skep_base::types::{NodeId, Status};
use skep_manager::allocator::networks;
use skep_manager::control::findings;

/// Returns a swarm with a network `secret` that is encrypted.
fn with_secret(nodes: u128) -> World {
    let mut world = World::new(1, nodes);
    let driver = Driver { name: "overlay".into(), options: [("encrypted".into(), String::new())].into() };
    world.try_create_network("secret", "", |spec| spec.driver = Some(driver)).unwrap();
    world
}

/// Makes a node prepared, unless it has an error.
fn report(world: &mut World, number: usize, link_mtu: u32, error: Option<&str>) {
    let end = End { public_key: format!("{number:A>42}A="), port: 4243, link_mtu };
    let report = Report {
        end: error.is_none().then_some(end),
        error: error.map(str::to_owned),
        follows: error.is_none().then_some((Encryption::Preparing, 0)),
        ..Report::default()
    };
    world.change_node(number, |node| node.description.update_facts(|facts| facts.tunnel = report));
    world.settle();
}

fn set(world: &mut World, encryption: Encryption) -> Result<(), Status> {
    let change = EncryptionChange { encryption: Some(encryption), ..EncryptionChange::default() };
    world.try_write(WorkloadWrite::ChangeEncryption { change, if_version: None })?;
    world.settle();
    Ok(())
}

fn peers(world: &mut World, number: usize) -> Vec<u128> {
    world.node(number).tunnel.iter().flat_map(|state| state.peers.keys()).map(|NodeId(id)| *id).collect()
}

#[test]
fn only_nodes_with_a_tunnel_get_tasks_and_only_those_that_share_them_are_peers() {
    let mut world = with_secret(4);
    let secret = networks::all(&world.state()).find(|it| it.name() == "secret").unwrap().id;
    world.create(&Spec::new("a", ServiceMode::Global).in_container().network(secret).constraint("node.hostname!=n4"));
    report(&mut world, 2, 1500, Some("install wireguard-go"));
    let why = world.why("a").join("\n");
    assert!(why.contains("(install wireguard-go)") && why.contains("(it has made no key yet)"), "{why}");
    assert_eq!(world.spread("a"), [0; 4]);

    for (node, mtu) in [(1, 1500), (2, 1500), (4, 1400)] {
        report(&mut world, node, mtu, None);
    }
    assert_eq!(
        (world.spread("a"), [1, 2, 4].map(|it| peers(&mut world, it))),
        (vec![1, 1, 0, 0], [vec![2], vec![1], vec![]])
    );
    let overlay = &world.node(1).overlays[0];
    assert_eq!((overlay.encryption, overlay.tunnel_mtu), (Encryption::On, Some(1320)));
    world.restart_daemon(1);
    world.remove_node(2);
    world.settle();
    assert_eq!((peers(&mut world, 1), world.node(1).overlays[0].encryption), (vec![], Encryption::On));

    let refusal =
        world.try_write(WorkloadWrite::CreateService(Spec::replicated("b", 1).network(secret).0.into())).unwrap_err();
    assert!(refusal.message.contains("a process uses its node's own network"), "{refusal}");
}

#[test]
fn all_traffic_is_encrypted_only_when_every_node_can_follow_and_a_new_node_then_gets_encrypted_ingress_ports() {
    let mut world =
        settled(3, &Spec::replicated("a", 1).publish(PublishMode::Ingress, 80).constraint("node.hostname==n1"));
    for node in [1, 2] {
        report(&mut world, node, 1500, None);
    }
    set(&mut world, Encryption::Preparing).unwrap();
    assert_eq!(set(&mut world, Encryption::On).unwrap_err().message, "node n3 cannot follow: it has not prepared yet");
    report(&mut world, 3, 1500, None);
    set(&mut world, Encryption::On).unwrap();
    assert_eq!([1, 2, 3].map(|it| peers(&mut world, it)), [vec![2, 3], vec![1], vec![1]]);
    assert_eq!(world.node(2).ingress_ports[0].encryption, Encryption::On);
    let why = world.why("a").join("\n");
    assert!(why.contains("node n3 has not switched to encryption"), "its report is still that of before: {why}");

    world.add_node();
    world.run(5000);
    assert!(world.node(4).ingress_ports.is_empty(), "it cannot forward without a key");
    report(&mut world, 4, 1500, None);
    assert_eq!((world.node(4).ingress_ports[0].encryption, peers(&mut world, 4)), (Encryption::On, vec![1]));
    set(&mut world, Encryption::Off).unwrap();
    assert_eq!((world.node(4).ingress_ports[0].encryption, world.node(4).tunnel.is_none()), (Encryption::Off, true));
}

fn findings(world: &World) -> Vec<(Cause, Impact)> {
    findings::read(&world.state(), world.wall_ms()).findings.iter().map(|it| (it.cause, it.impact)).collect()
}

#[test]
fn an_older_swarm_has_a_notice_until_an_admin_chooses_either_value() {
    for choice in [Encryption::Off, Encryption::On] {
        let mut world = World::new(1, 2);
        let mut cluster = world.state().cluster().unwrap().clone();
        cluster.spec.annotations.labels.clear();
        world.commit(vec![skep_base::types::Operation::Update(cluster.into())]);
        assert_eq!(findings(&world), [(Cause::PlainTraffic, Impact::Notice)]);

        // A switch that fails chooses nothing.
        set(&mut world, Encryption::Preparing).unwrap();
        set(&mut world, Encryption::Off).unwrap();
        assert_eq!(findings(&world), [(Cause::PlainTraffic, Impact::Notice)]);

        for node in [1, 2] {
            report(&mut world, node, 1500, None);
        }
        set(&mut world, choice).unwrap();
        assert_eq!(findings(&world), []);
        set(&mut world, Encryption::Preparing).unwrap();
        set(&mut world, Encryption::Off).unwrap();
        assert_eq!(findings(&world), []);
    }
}

#[test]
fn a_lone_node_needs_no_tunnel_and_keeps_the_one_that_a_second_node_has_brought() {
    let mut world = settled(1, &Spec::replicated("a", 1).publish(PublishMode::Ingress, 80));
    set(&mut world, Encryption::On).unwrap();
    assert_eq!((world.node(1).ingress_ports[0].encryption, world.node(1).tunnel.is_none()), (Encryption::Off, true));

    world.add_node();
    world.run(5000);
    assert_eq!((world.node(1).ingress_ports[0].encryption, world.node(2).ingress_ports.len()), (Encryption::On, 0));
    report(&mut world, 1, 1500, None);
    report(&mut world, 2, 1500, Some("install wireguard-go"));
    assert_eq!(findings(&world), [(Cause::NoTunnel, Impact::Degraded)]);

    world.remove_node(2);
    world.settle();
    assert_eq!(world.node(1).ingress_ports[0].encryption, Encryption::On);
    report(&mut world, 1, 1500, Some("install wireguard-go"));
    assert_eq!((world.node(1).ingress_ports[0].encryption, findings(&world)), (Encryption::Off, vec![]));
}
