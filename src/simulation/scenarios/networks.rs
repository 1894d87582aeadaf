//! Networks and their addresses.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use super::*;
use skep_base::types::workload::network::{EndpointState, HOST_NETWORK_ID};
use skep_base::types::workload::wire::{
    AttachmentAction, AttachmentProgress, AttachmentRequest, WorkloadAnswer, WorkloadRead,
};
use skep_base::types::{ChangeId, Code, NodeId, ObjectId, Status};
use skep_manager::allocator::networks;
use skep_manager::control::workload::attachments;
use skep_transport::net::requests::Step;

fn listed(world: &World) -> Vec<(String, String)> {
    let read = WorkloadRead::Networks { filter: Default::default(), after: None };
    let Ok(WorkloadAnswer::Networks(page)) = world.read(&read) else { panic!() };
    let row = |it: &Network| (it.name().to_owned(), networks::subnet(it).map(|it| it.to_string()).unwrap_or_default());
    page.items.iter().map(row).collect::<BTreeSet<_>>().into_iter().collect()
}

fn rows(rows: &[(&str, &str)]) -> Vec<(String, String)> {
    rows.iter().map(|(name, subnet)| ((*name).to_owned(), (*subnet).to_owned())).collect()
}

fn remove_network(world: &mut World, network: &str) -> Result<(), Status> {
    world.try_write(WorkloadWrite::RemoveNetwork { network: network.to_owned() })
}

fn remove_service(world: &mut World, service: &str) {
    world.try_write(WorkloadWrite::RemoveService { service: service.to_owned(), if_version: None }).unwrap();
}

/// Repeats a request of a node until it is done.
fn request(world: &mut World, node: u128, network: &str, mut action: AttachmentAction) -> Result<ObjectId, Status> {
    for round in 0..100 {
        let change = ChangeId(u128::from(world.now_ms) << 32 | round);
        let request =
            AttachmentRequest { change, network: network.into(), container: "c0ffee".into(), action: action.clone() };
        match attachments::decide::<()>(&world.state(), NodeId(node), &request, 0, world.now_ms) {
            Step::Propose(change) => world.commit(change.operations),
            Step::Refuse(status) => return Err(status),
            Step::Answer(body) => {
                if let AttachmentProgress::Done { task, .. } = skep_base::codec::envelope::decode_v2(&body).unwrap() {
                    return Ok(task);
                }
            }
            other => panic!("{other:?}"),
        }
        if let AttachmentAction::Detach { is_repeated } = &mut action {
            *is_repeated = true;
        }
        world.run(50);
    }
    panic!("the request does not end");
}

fn attach(task: u128, address: Option<Ipv4Addr>) -> AttachmentAction {
    AttachmentAction::Attach { task, names: vec!["tool".to_owned()], address }
}

const DETACH: AttachmentAction = AttachmentAction::Detach { is_repeated: false };

#[test]
fn a_swarm_has_host_and_ingress_and_only_ingress_can_be_removed_and_replaced() {
    let mut world = World::new(1, 1);
    assert_eq!(listed(&world), rows(&[("host", ""), ("ingress", "10.0.0.0/24")]));
    assert_eq!(remove_network(&mut world, "host").unwrap_err().code, Code::PermissionDenied);
    assert_eq!(world.try_create_network("HOST", "", |_| {}).unwrap_err().code, Code::AlreadyExists);
    let as_ingress = |spec: &mut NetworkSpec| {
        spec.ingress = true;
        spec.attachable = false;
    };
    assert_eq!(world.try_create_network("in", "", as_ingress).unwrap_err().code, Code::AlreadyExists);
    remove_network(&mut world, "ingress").unwrap();
    world.settle();
    assert_eq!(listed(&world), rows(&[("host", "")]));
    let ingress = world.try_create_network("ingress", "10.9.0.0/16", as_ingress).unwrap();
    assert_eq!(listed(&world), rows(&[("host", ""), ("ingress", "10.9.0.0/16")]));
    let attached = Spec::replicated("a", 1).network(ingress);
    assert!(world.try_write(WorkloadWrite::CreateService(attached.0.into())).is_err());
}

#[test]
fn default_subnets_avoid_given_ones_and_given_ones_may_not_overlap() {
    let mut world = World::new(1, 1);
    world.create_network("given", "10.0.2.0/23");
    world.create_network("a", "");
    world.create_network("b", "");
    assert_eq!(listed(&world)[..3], rows(&[("a", "10.0.1.0/24"), ("b", "10.0.4.0/24"), ("given", "10.0.2.0/23")]));
    for (subnet, expected) in [
        ("10.0.3.128/25", "overlaps 10.0.2.0/23 of network given"),
        ("10.0.0.0/8", "overlaps"),
        ("10.7.0.1/24", "does not begin"),
        ("10.7.0.0/31", "from 8 to 29"),
        ("127.0.0.0/24", "reserved"),
        ("fd00::/64", "not an IPv4 subnet"),
    ] {
        let refusal = world.try_create_network("c", subnet, |_| {}).unwrap_err();
        assert!(refusal.message.contains(expected), "{subnet}: {refusal}");
    }
}

#[test]
fn of_two_networks_that_are_created_at_once_one_is_decided_again() {
    let mut world = World::new(1, 1);
    let state = world.state();
    let creation = |id| {
        let mut network = Network { id: ObjectId(id), ..Network::default() };
        network.spec.annotations.name = format!("n{id}");
        let mut operations = skep_manager::allocator::allocate_subnet(&state, &mut network).unwrap();
        operations.push(skep_base::types::Operation::Create(skep_base::types::Object::Network(network.into())));
        operations
    };
    world.commit(creation(1));
    assert!(matches!(world.try_commit(creation(2)), skep_base::types::Outcome::Refused(_)));
}

#[test]
fn in_an_update_a_node_gets_only_differences_and_ends_with_the_same_as_in_whole_lists() {
    let mut world = World::new(1, 3);
    let back = world.create_network("back", "10.1.0.0/24");
    let web = Spec::replicated("web", 9).network(back).publish(PublishMode::Ingress, 80).in_container();
    world.create(&web);
    world.settle();
    for node in &mut world.nodes {
        node.whole_lists = 0;
    }
    world.update(&web.env("V=2"));
    world.run(100);
    world.restart_daemon(2);
    world.settle();
    world.restart_daemon(3);
    world.settle();
    let [current, reconnected, restarted] = &world.nodes[..] else { panic!() };
    assert_eq!([current, reconnected, restarted].map(|node| node.whole_lists), [0, 2, 2]);
    assert_eq!(restarted.ingress_ports[0].backends.len(), 9);
    for node in [current, reconnected] {
        assert_eq!((&node.overlays, &node.ingress_ports), (&restarted.overlays, &restarted.ingress_ports));
    }
}

#[test]
fn every_node_of_a_network_learns_its_services_and_containers_and_no_other_node_does() {
    let mut world = World::new(1, 3);
    let back = world.create_network("back", "10.1.0.0/24");
    let web = Spec::replicated("web", 2).network(back).constraint("node.hostname!=n3");
    let web = web.with(|spec| spec.task.networks[0].aliases = vec!["www".to_owned()]);
    world.create(&web.clone().in_container());
    world.create(&Spec::replicated("process", 1).network(back).constraint("node.hostname==n3"));
    world.create(&Spec::replicated("plain", 3).network(HOST_NETWORK_ID).in_container());
    world.settle();
    assert_eq!((world.serving("plain").len(), &world.nodes[2].overlays), (3, &Vec::new()));
    let [overlay] = &world.nodes[0].overlays[..] else { panic!() };
    assert_eq!(world.nodes[1].overlays, world.nodes[0].overlays);
    assert_eq!(overlay.nodes.iter().map(|it| it.host.as_str()).collect::<Vec<_>>(), ["10.0.0.1", "10.0.0.2"]);
    assert_eq!(overlay.endpoints.iter().map(|it| it.state).collect::<Vec<_>>(), [EndpointState::Ready; 2]);
    let service = |name: &str| overlay.services.iter().find(|it| it.names[0] == name).unwrap().clone();
    let of_web = service("web");
    let of_process = service("process");
    assert_eq!((&of_web.names[1], of_web.virtual_ip.is_some()), (&"www".to_owned(), true));
    assert_eq!((of_process.virtual_ip, of_process.process_hosts), (None, vec!["10.0.0.3".to_owned()]));

    world.update(&web.clone().in_container().env("V=2"));
    world.settle();
    assert!(world.nodes[0].overlays[0].services.contains(&of_web), "an update keeps the virtual address");
    let dnsrr = EndpointSpec { mode: ResolutionMode::DnsRoundRobin, ports: Vec::new() };
    world.update(&web.in_container().env("V=2").with(|spec| spec.endpoint = Some(dnsrr)));
    world.settle();
    assert!(world.nodes[0].overlays[0].services.iter().all(|it| it.virtual_ip.is_none()));
}

#[test]
fn a_task_without_an_address_says_why_and_starts_when_one_is_freed() {
    let mut world = World::new(1, 1);
    // Of its six addresses one is the gateway's, one the node's and two the services'.
    let small = world.create_network("small", "10.1.0.0/29");
    world.create(&Spec::replicated("a", 2).network(small).in_container());
    world.settle();
    world.create(&Spec::replicated("b", 1).network(small).in_container());
    world.settle();
    assert_eq!(world.why("b"), ["is waiting for an address: network small has no free address in 10.1.0.0/29"]);
    world.create(&Spec::replicated("c", 0).network(small).in_container());
    world.settle();
    assert_eq!(world.why("c"), ["the service waits for a free address in 10.1.0.0/29 of network small"]);
    world.scale("a", 0);
    world.settle();
    assert_eq!((world.serving("b").len(), world.why("b"), world.why("c")), (1, vec![], vec![]));
}

#[test]
fn a_removed_network_frees_its_name_at_once_and_its_subnet_when_its_tasks_have_ended() {
    let mut world = World::new(1, 1);
    let old = world.create_network("net", "");
    let slow = Spec::replicated("a", 1).runs(Program::Serve { stop_ms: 5000 }).in_container();
    world.create(&slow.clone().network(old));
    world.settle();
    assert!(remove_network(&mut world, "net").unwrap_err().message.contains("in use by the following service(s): a"));
    remove_service(&mut world, "a");
    remove_network(&mut world, "net").unwrap();
    let new = world.create_network("net", "");
    assert!(world.try_write(WorkloadWrite::CreateService(slow.clone().network(old).0.into())).is_err());
    world.create(&slow.network(new));
    world.run(1000);
    let subnets: BTreeSet<_> = world.nodes[0].overlays.iter().map(|it| (it.vxlan_id, it.subnet.to_string())).collect();
    assert_eq!(subnets, [(0x11_0001, "10.0.1.0".to_owned()), (0x11_0002, "10.0.2.0".to_owned())].into());
    world.settle();
    assert_eq!((world.state().network(old), world.nodes[0].overlays.len()), (None, 1));
}

#[test]
fn a_rollback_to_a_removed_network_is_refused() {
    let mut world = World::new(1, 1);
    let network = world.create_network("net", "");
    world.create(&Spec::replicated("a", 1).network(network).in_container());
    world.update(&Spec::replicated("a", 1).in_container());
    world.settle();
    remove_network(&mut world, "net").unwrap();
    let refusal = world.try_write(WorkloadWrite::RollbackService { service: "a".to_owned() }).unwrap_err();
    assert!(refusal.message.contains("network not found"), "{refusal}");
}

#[test]
fn a_node_attaches_and_detaches_only_its_own_containers_on_attachable_networks() {
    let mut world = World::new(1, 2);
    world.try_create_network("closed", "", |spec| spec.attachable = false).unwrap();
    world.create_network("open", "10.1.0.0/24");
    assert_eq!(request(&mut world, 1, "closed", attach(1, None)).unwrap_err().code, Code::PermissionDenied);
    let wanted = Ipv4Addr::new(10, 1, 0, 77);
    let task = request(&mut world, 1, "open", attach(2, Some(wanted))).unwrap();
    world.settle();
    let endpoint = &world.nodes[0].overlays[0].endpoints[0];
    assert_eq!((endpoint.task, endpoint.address, &endpoint.names[..]), (task, wanted, &["tool".to_owned()][..]));
    assert_eq!(request(&mut world, 1, "open", attach(3, None)).unwrap_err().code, Code::AlreadyExists);
    let taken = request(&mut world, 2, "open", attach(4, Some(wanted))).unwrap_err();
    assert!(taken.message.contains("10.1.0.77 is not free"), "{taken}");
    assert_eq!(request(&mut world, 2, "open", DETACH).unwrap_err().code, Code::NotFound);
    assert!(remove_network(&mut world, "open").unwrap_err().message.contains("container tool on node n1"));
    request(&mut world, 1, "open", DETACH).unwrap();
    world.run(61_000);
    world.settle();
    assert_eq!((world.state().all_tasks().count(), world.nodes[0].overlays.len()), (0, 0));
    remove_network(&mut world, "open").unwrap();
}

#[test]
fn a_stopped_container_keeps_its_address_but_neither_its_names_nor_its_network() {
    let mut world = World::new(1, 1);
    world.create_network("open", "10.1.0.0/24");
    let wanted = Ipv4Addr::new(10, 1, 0, 77);
    let id = request(&mut world, 1, "open", attach(1, Some(wanted))).unwrap();
    world.settle();
    let mut task = world.state().task(id).unwrap().clone();
    "its container is stopped".clone_into(&mut task.status.error);
    world.commit(vec![skep_base::types::Operation::Update(task.into())]);
    world.run(100);
    let endpoint = &world.nodes[0].overlays[0].endpoints[0];
    assert_eq!((endpoint.address, endpoint.names.len()), (wanted, 0));
    remove_network(&mut world, "open").unwrap();
    world.settle();
    assert_eq!((world.state().all_tasks().count(), world.nodes[0].overlays.len()), (0, 0));
}

#[test]
fn a_process_with_only_internal_networks_is_refused() {
    let mut world = World::new(1, 1);
    let inner = world.try_create_network("inner", "", |spec| spec.internal = true).unwrap();
    let outer = world.create_network("outer", "");
    let isolated = Spec::replicated("a", 1).network(inner);
    let refusal = world.try_write(WorkloadWrite::CreateService(isolated.clone().0.into())).unwrap_err();
    assert!(refusal.message.contains("are internal") && refusal.hint.contains("container image"), "{refusal}");
    world.create(&Spec::replicated("b", 1).network(inner).network(outer));
    world.create(&isolated.clone().in_container());
    world.settle();
    assert_eq!((world.serving("a").len(), world.serving("b").len()), (1, 1));
    let state = world.state();
    let skep_base::types::Object::Service(old) = &state.by_name(skep_base::types::Kind::Service, "a").unwrap().object
    else {
        panic!()
    };
    let update = skep_manager::orchestrator::update::begin(&state, old, isolated.0, false, world.now_ms);
    assert_eq!(update.unwrap_err().message, refusal.message);
}

#[test]
fn options_of_the_ipam_driver_get_a_warning() {
    let with_option = |spec: &mut NetworkSpec| {
        spec.ipam.as_mut().unwrap().driver.options = [("a".to_owned(), "b".to_owned())].into();
        assert!(skep_manager::settings::warnings::of_network(spec)[0].starts_with("ipam-opt a has no effect"));
    };
    World::new(1, 1).try_create_network("net", "", with_option).unwrap();
}

#[test]
fn a_lost_node_stays_on_its_overlays_unless_a_recovery_has_dropped_it() {
    let mut world = World::new(1, 2);
    let network = world.create_network("back", "");
    world.create(&Spec::new("a", ServiceMode::Global).in_container().network(network));
    world.settle();
    world.cut(2);
    world.run(120_000);
    assert_eq!(world.node(1).overlays[0].nodes.len(), 2);
    world.change_node(2, |node| node.status.message = skep_base::types::object::Node::DROPPED.to_owned());
    world.run(5000);
    assert_eq!(world.node(1).overlays[0].nodes.len(), 1);
}
