use super::plan::guard;
use super::*;
use proptest::prelude::*;
use skep_base::types::workload::difference::testing::endpoints;
use skep_base::types::workload::network::{EndpointState, OverlayEndpoint, OverlayNode, OverlayService};

const NODE: NodeId = NodeId(1);

/// Nodes 1 and 2; service 10 at .2 with a task in each state; service 11 at .3 without tasks.
fn overlay() -> Overlay {
    let node = |id: u8| OverlayNode::new(NodeId(id.into()), format!("192.0.2.{id}"), [10, 0, 1, 250 + id].into());
    let service = |id: u128, last: u8| {
        OverlayService::new(ObjectId(id), Vec::new(), Some([10, 0, 1, last].into())).with_lists_unready(true)
    };
    let endpoint = |last: u8, state| {
        OverlayEndpoint::new(
            ObjectId(last.into()),
            Some(ObjectId(10)),
            NODE,
            [10, 0, 1, last].into(),
            Vec::new(),
            state,
        )
    };
    use EndpointState::{Ready, Starting, Stopping};
    Overlay::sample()
        .with_nodes(vec![node(1), node(2)])
        .with_services(vec![service(10, 2), service(11, 3)])
        .with_endpoints(vec![endpoint(20, Ready), endpoint(21, Starting), endpoint(22, Stopping), endpoint(23, Ready)])
}

fn plan_on(overlay: &Overlay, own_address: &str, mtu: u32) -> OverlayPlan {
    let hosts = overlay.nodes.iter().filter_map(|node| Some((node.host.clone(), node.host.parse().ok()?))).collect();
    let uplink = Link { mtu, addresses: own_address.parse().ok().into_iter().collect(), ..Link::default() };
    OverlayPlan::new(overlay, NODE, &hosts, &[uplink]).unwrap()
}

fn plan(overlay: &Overlay) -> OverlayPlan {
    plan_on(overlay, "192.0.2.1", 1500)
}

proptest::proptest! {
    #[test]
    fn a_plan_with_new_endpoints_is_that_of_the_whole_overlay(
        old in any::<u64>().prop_map(endpoints),
        new in any::<u64>().prop_map(endpoints),
    ) {
        let with = |endpoints| {
            let mut overlay = overlay().with_endpoints(endpoints);
            overlay.services[0].id = ObjectId(1);
            overlay
        };
        let new = with(new);
        proptest::prop_assert_eq!(plan(&with(old)).with_endpoints(&new), plan(&new));
    }
}

#[test]
fn the_way_to_another_node_is_learnt_when_a_task_there_begins_to_stop() {
    let mut overlay = overlay();
    overlay.endpoints[0].node = NodeId(2);
    let before = plan(&overlay);
    overlay.endpoints[0].state = EndpointState::Stopping;
    let after = plan(&overlay);
    let node = (Ipv4Addr::new(10, 0, 1, 252), IpAddr::from([192, 0, 2, 2]));
    assert_eq!(after.nodes_to_notify(Some(&before)), [node]);
    assert!(before.nodes_to_notify(None).is_empty() && after.nodes_to_notify(Some(&after)).is_empty());
}

#[test]
fn a_virtual_address_leads_to_ready_tasks_only() {
    let tasks = |tasks: &[u8]| tasks.iter().map(|last| Ipv4Addr::new(10, 0, 1, *last)).collect::<BTreeSet<_>>();
    let expected = [([10, 0, 1, 2].into(), tasks(&[20, 23])), ([10, 0, 1, 3].into(), tasks(&[]))];
    assert_eq!(plan(&overlay()).backends, expected.into());
}

#[test]
fn the_mtu_leaves_room_for_the_tunnel_unless_the_network_sets_one() {
    let mut overlay = overlay();
    assert_eq!([1400, 1500, 9000].map(|mtu| plan_on(&overlay, "192.0.2.1", mtu).mtu), [1350, 1450, 1450]);
    overlay.nodes[0].host = "2001:db8::1".to_owned();
    assert_eq!(plan_on(&overlay, "2001:db8::1", 1500).mtu, 1430);
    overlay.mtu = Some(8950);
    assert_eq!(plan(&overlay).mtu, 8950);
}

#[test]
fn containers_send_no_more_than_the_link_carries_whatever_the_network_sets() {
    let overlay = overlay().with_mtu(Some(1450));
    assert_eq!([1450, 1500, 9000].map(|mtu| plan_on(&overlay, "192.0.2.1", mtu).container_mtu), [1400, 1450, 1450]);
}

#[test]
fn packets_leave_from_the_advertised_address_if_the_host_has_it() {
    assert!(plan(&overlay()).vxlan_link().contains("id 4097 local 192.0.2.1 dstport"));
    assert!(plan_on(&overlay(), "172.16.0.5", 1500).vxlan_link().contains("id 4097 dstport"));
}

#[test]
fn each_vxlan_id_is_accepted_only_from_the_nodes_of_its_network() {
    let mut lonely = overlay().with_id(ObjectId(8)).with_vxlan_id(4098);
    lonely.nodes.truncate(1);
    let script = guard(NODE, [plan(&overlay()), plan(&lonely)].iter());
    let rules: Vec<&str> = script.lines().filter_map(|line| Some(line.split_once(" udp dport 4789 ")?.1)).collect();
    let drop = "@th,96,24 { 4097, 4098 } counter drop";
    assert_eq!(rules[..4], [drop, drop, "@th,96,24 4097 ip saddr { 192.0.2.2 } accept", drop]);
    let between_peers = "@th,96,24 4097 ip saddr { 192.0.2.2 } ip daddr { 192.0.2.2 } accept";
    assert_eq!(rules[4..], [drop, drop, between_peers, drop]);
    assert!(guard(NODE, [].iter()).lines().last().unwrap().starts_with("delete table inet skep-"));
}

#[test]
fn an_encrypted_overlay_knows_no_address_outside_the_tunnel() {
    use skep_base::types::workload::tunnel::{Encryption, address};
    let with = |encryption| plan(&overlay().with_encryption(encryption).with_tunnel_mtu(Some(1320)));
    let prepared = with(Encryption::Preparing);
    let encrypted = with(Encryption::On);
    assert_eq!([prepared.container_mtu, encrypted.container_mtu], [1270; 2]);
    assert_eq!(prepared.vxlan_link(), plan(&overlay()).vxlan_link());
    let peers = encrypted.peer_changes(&Default::default());
    assert!(peers.ends_with(&format!("dst {}\n", address(NodeId(2)))), "{peers}");
    assert!(!(peers + &encrypted.vxlan_link() + &guard(NODE, [&encrypted].into_iter())).contains("192.0.2."));
    let accept = format!("4097 ip saddr {{ {} }} accept", address(NodeId(2)));
    assert!(super::plan::tunnel_guard([&encrypted].into_iter()).contains(&accept));
}

#[test]
fn only_differences_are_applied() {
    let before = plan(&overlay());
    let mut overlay = overlay();
    assert_eq!(before.address_changes(&before.contents()) + &before.peer_changes(&before.contents()), "");
    assert!(before.moved_addresses(Some(&before)).is_empty());
    overlay.services[1].virtual_ip = Some([10, 0, 1, 4].into());
    overlay.nodes[1].host = "192.0.2.9".to_owned();
    overlay.endpoints[0].state = EndpointState::Stopping;
    let after = plan(&overlay);
    let addresses = "address delete 10.0.1.3/32 dev br0\naddress add 10.0.1.4/32 dev br0\n";
    assert_eq!(after.address_changes(&before.contents()), addresses);
    let peers = after.peer_changes(&before.contents());
    let [removed, added] = peers.lines().collect::<Vec<_>>()[..] else { panic!("{peers}") };
    assert!(removed.starts_with("fdb delete") && removed.ends_with("dst 192.0.2.2"));
    assert!(added.starts_with("fdb append") && added.ends_with("dst 192.0.2.9"));
    assert!(after.drops_backends(&before) && !before.drops_backends(&after));
}

#[test]
fn flows_leave_a_task_that_gets_no_traffic_unless_they_are_established() {
    let check = |destination: u8, backend: u8, is_established| {
        let [destination, backend] = [destination, backend].map(|last| [10, 0, 1, last].into());
        plan(&overlay()).must_move(conntrack::Flow { destination, backend, is_established, udp_port: None })
    };
    assert!(check(2, 22, false) && check(3, 20, false));
    assert!(!check(2, 22, true) && !check(2, 20, false) && !check(22, 22, false));
}

#[test]
fn an_established_connection_ends_with_its_task() {
    let before = plan(&overlay());
    let mut overlay = overlay();
    let ended = overlay.endpoints.remove(2);
    assert_eq!(ended.state, EndpointState::Stopping);
    let after = plan(&overlay);
    let destination = [10, 0, 1, 2].into();
    let flow = conntrack::Flow { destination, backend: ended.address, is_established: true, udp_port: None };
    assert!(after.drops_backends(&before) && after.must_move(flow));
    assert!(!before.drops_backends(&after) && !before.must_move(flow));
}

#[test]
fn an_address_with_a_new_holder_is_unlearnt() {
    let mut moved = overlay();
    moved.endpoints[0].task = ObjectId(99);
    moved.endpoints[0].node = NodeId(2);
    assert_eq!(plan(&moved).moved_addresses(Some(&plan(&overlay()))), [Ipv4Addr::new(10, 0, 1, 20)]);
    assert_eq!(mac([10, 0, 1, 20].into()), "02:42:0a:00:01:14");
}

#[test]
fn links_are_adopted_only_if_they_are_complete_and_have_the_same_settings() {
    let built = plan(&overlay());
    let ifalias = built.seal().split(' ').nth(5).unwrap().to_owned();
    let patch = Link { ifname: built.names.patch(), master: built.names.bridge(), ifalias, ..Link::default() };
    assert!(built.is_built(std::slice::from_ref(&patch)));
    assert!(!built.is_built(&[Link { ifalias: String::new(), ..patch.clone() }]));
    assert!(!built.is_built(&[Link { master: String::new(), ..patch.clone() }]));
    assert!(!plan(&overlay().with_vxlan_id(5000)).is_built(&[patch]));
}

#[test]
fn nodes_on_one_machine_have_distinct_names() {
    let own = Names::new(NODE, ObjectId(7));
    let other = Names::new(NodeId(2), ObjectId(7));
    assert!(own.bridge() != other.bridge() && own.bridge().len() <= 15 && gateway_bridge(NODE).len() <= 15);
    assert_eq!(Names::of_namespace(NODE, &own.namespace()), Some(own));
    assert_eq!(Names::of_namespace(NODE, &other.namespace()), None);
}
