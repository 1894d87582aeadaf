//! The nodes' own addresses and ports: what subnets, published ports and routes make of them.

use super::*;
use skep_base::types::workload::addresses::AddressCheck;
use skep_base::types::workload::network::PoolStart;
use skep_base::types::{Code, Operation, Status};
use skep_manager::allocator::{links, networks};
use skep_manager::records;

fn add_links(world: &mut World, node: usize, addresses: &[&str]) {
    let addresses: Vec<ipnet::IpNet> = addresses.iter().map(|address| address.parse().unwrap()).collect();
    world.change_node(node, |node| node.description.update_facts(|facts| facts.link_addresses.extend(addresses)));
}

fn next_subnet(world: &mut World) -> String {
    let id = world.create_network(&format!("net{}", world.state().networks().count()), "");
    networks::subnet(world.state().network(id).unwrap()).unwrap().to_string()
}

fn set_pool(world: &mut World, pools: &[&str], mask_length: Option<u32>) -> Result<(), Status> {
    let pools = pools.iter().map(|pool| (*pool).to_owned()).collect();
    world.try_write(WorkloadWrite::SetAddressPool { pools, mask_length, if_version: None })
}

#[test]
fn a_new_swarm_begins_high_in_its_pool_and_can_use_all_of_it() {
    let mut world = World::new(1, 2);
    let operations = records::put_admitted(&world.state(), &PoolStart::OF_NEW_SWARM);
    world.commit(operations);
    assert_eq!([next_subnet(&mut world), next_subnet(&mut world)], ["10.213.0.0/24", "10.213.1.0/24"]);
    add_links(&mut world, 2, &["10.128.0.2/9"]);
    assert_eq!(next_subnet(&mut world), "10.0.1.0/24");
    set_pool(&mut world, &["172.20.0.0/16"], None).unwrap();
    assert_eq!(next_subnet(&mut world), "172.20.1.0/24");
}

#[test]
fn subnets_avoid_the_networks_of_the_nodes_or_at_least_their_addresses() {
    let mut world = World::new(1, 2);
    // This node states no links.
    world.change_node(1, |node| node.status.addr = "10.0.1.77:4242".to_owned());
    add_links(&mut world, 2, &["10.0.2.9/23", "10.0.5.1/32", "fd00::1/64"]);
    assert_eq!([next_subnet(&mut world), next_subnet(&mut world)], ["10.0.4.0/24", "10.0.6.0/24"]);
    add_links(&mut world, 2, &["10.0.3.1/8"]);
    assert_eq!(next_subnet(&mut world), "10.0.7.0/24");
}

#[test]
fn subnets_avoid_the_routes_of_the_nodes_and_an_overlap_is_named() {
    let mut world = World::new(1, 2);
    let set_routes = |world: &mut World, routes: &[&str]| {
        let routes: Vec<String> = routes.iter().map(|route| (*route).to_owned()).collect();
        world.change_node(2, |node| node.description.update_facts(|facts| facts.routes = routes));
    };
    let overlaps = |world: &World| {
        let state = world.state();
        let routes = links::routes(state.nodes());
        state.networks().filter_map(|network| links::hidden_route(network, &routes)).collect::<Vec<_>>()
    };
    set_routes(&mut world, &["10.0.0.0/16"]);
    assert_eq!(next_subnet(&mut world), "10.1.0.0/24");
    assert_eq!(overlaps(&world), [""; 0]);

    // A VPN covers the whole pool. The narrower routes are still avoided.
    set_routes(&mut world, &["10.0.0.0/8", "10.0.0.0/16", "10.1.1.0/24"]);
    assert_eq!(next_subnet(&mut world), "10.1.2.0/24");
    let named = overlaps(&world);
    assert!(named.len() == 2 && named[0].contains("overlaps the route to 10.0.0.0/8 of node n2"), "{named:?}");
}

#[test]
fn a_node_that_comes_with_an_address_inside_an_overlay_is_named() {
    let mut world = World::new(1, 2);
    let network = world.create_network("front", "10.9.0.0/24");
    world.create(&Spec::replicated("web", 1).in_container().network(network));
    world.settle();
    assert_eq!(world.why("web"), [""; 0]);
    add_links(&mut world, 2, &["10.9.0.77/16"]);
    assert!(
        world.why("web")[0]
            .starts_with("subnet 10.9.0.0/24 of network front contains the address 10.9.0.77 of node n2")
    );
}

#[test]
fn new_networks_come_from_the_pools_that_are_set() {
    let mut world = World::new(1, 1);
    for (pools, mask_length) in [
        (&["10.1.0.1/16"][..], None),
        (&["fd00::/64"], None),
        (&["127.0.0.0/8"], None),
        (&["8.0.0.0/6"], None),
        (&["10.1.0.0/24"], None),
        (&[], Some(30)),
    ] {
        assert_eq!(set_pool(&mut world, pools, mask_length).unwrap_err().code, Code::InvalidArgument, "{pools:?}");
    }
    set_pool(&mut world, &["172.30.0.0/24", "172.31.0.0/25"], Some(25)).unwrap();
    assert_eq!([next_subnet(&mut world), next_subnet(&mut world)], ["172.30.0.128/25", "172.31.0.0/25"]);
    assert_eq!(world.try_create_network("more", "", |_| {}).unwrap_err().code, Code::FailedPrecondition);
}

#[test]
fn a_port_of_a_daemon_is_not_published_and_stops_no_service_that_has_it() {
    let web = |port| Spec::replicated("web", 1).publish(PublishMode::Ingress, port);
    let mut world = settled(2, &web(8080));
    world.change_node(2, |node| {
        let ports =
            [(4242, "--listen"), (8080, "--http"), (30_000, "--http")].map(|(port, flag)| (port, flag.to_owned()));
        node.description.update_facts(|facts| facts.daemon_ports = ports.into());
    });
    world.scale("web", 2);
    let refusal = world.try_update(&web(4242)).unwrap_err();
    assert_eq!(refusal.message, "port 4242/tcp is already in use by skep itself, as --listen of node n2");
    world.update(&web(0));
    assert_eq!(world.summary("web").service.endpoint.unwrap().ports[0].published_port, 30_001);
}

#[test]
fn a_worker_that_does_not_connect_from_its_address_cannot_name_any_port_there() {
    let mut world =
        settled(2, &Spec::replicated("web", 1).constraint("node.hostname==n2").publish(PublishMode::Ingress, 80));
    let backends = |world: &mut World| {
        world.run(100);
        world.node(1).ingress_ports[0].backends.iter().map(|backend| backend.port).collect::<Vec<_>>()
    };
    world.change_node(2, |node| node.description.update_facts(|facts| facts.address_check = AddressCheck::Unconfirmed));
    assert_eq!(backends(&mut world), [20_000]);
    let mut task = world.tasks("web").remove(0);
    task.status.ports[0].published_port = 22;
    world.commit(vec![Operation::Update(task.into())]);
    assert_eq!(backends(&mut world), [0; 0]);
    assert!(world.why("web")[0].contains("gets no traffic on port 22"), "{:?}", world.why("web"));
    world.change_node(2, |node| node.description.update_facts(|facts| facts.address_check = AddressCheck::Trusted));
    assert_eq!(backends(&mut world), [22]);
}

#[test]
fn a_node_with_containers_knows_the_addresses_of_all_nodes() {
    let mut world = World::new(1, 2);
    let peers = |world: &mut World, node| {
        world.run(100);
        world.node(node).peers.as_ref().map(|hosts| hosts.join(" "))
    };
    assert_eq!(peers(&mut world, 1).unwrap(), "10.0.0.1 10.0.0.2");
    world.add_node();
    add_links(&mut world, 2, &["192.0.2.2/24"]);
    assert_eq!(peers(&mut world, 1).unwrap(), "10.0.0.1 10.0.0.2 10.0.0.3 192.0.2.2");
    world.remove_node(3);
    world.change_leader(100);
    world.settle();
    assert_eq!(peers(&mut world, 1).unwrap(), "10.0.0.1 10.0.0.2 192.0.2.2");
    assert_eq!(peers(&mut world, 2), peers(&mut world, 1));
}
