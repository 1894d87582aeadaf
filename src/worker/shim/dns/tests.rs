#![allow(clippy::unwrap_used)]

use std::net::{IpAddr, TcpStream};
use std::time::Duration;

use proptest::prelude::*;
use simple_dns::rdata::{OPT, RData};
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};

use super::forward::{forward, host_servers, read_message, write_message};
use super::message::{Decision, Transport, decide, failure};
use super::zone::{Forwarding, Upstream};
use super::*;
use crate::overlay::Names;
use crate::shim::networks::{NetworkState, Resolver};
use crate::types::NodeId;
use crate::types::workload::network::{EndpointState, Overlay, OverlayEndpoint, OverlayNode, OverlayService};

const NODE: NodeId = NodeId(1);
/// Tasks are numbered as the last byte of their addresses.
const ON_FRONT: (u8, u8) = (1, 10);
const ON_BOTH: (u8, u8) = (1, 20);
const ON_BACK: (u8, u8) = (2, 30);

/// Network 1 is `front` and network 2 the internal `back`. `web` is on both and `db` on `back`.
fn state() -> NetworkState {
    let overlay = |number: u8, name: &str, services, tasks: &[(u8, u128, EndpointState)]| Overlay {
        id: ObjectId(number.into()),
        name: name.to_owned(),
        subnet: [127, 0, number, 0].into(),
        prefix_len: 24,
        vxlan_id: 4096 + u32::from(number),
        mtu: None,
        internal: number == 2,
        nodes: vec![OverlayNode { id: NODE, host: String::new(), address: [127, 0, number, 254].into() }],
        services,
        endpoints: Vec::from_iter(tasks.iter().map(|&(task, service, state)| OverlayEndpoint {
            task: ObjectId(task.into()),
            service: Some(ObjectId(service)),
            node: NODE,
            address: [127, 0, number, task].into(),
            names: vec![format!("task.{task}")],
            state,
        })),
    };
    let service = |id, names: &[&str], virtual_ip: Option<[u8; 4]>| OverlayService {
        id: ObjectId(id),
        names: names.iter().map(|name| (*name).to_owned()).collect(),
        virtual_ip: virtual_ip.map(Ipv4Addr::from),
        lists_unready: false,
        process_hosts: Vec::new(),
    };
    use EndpointState::{Ready, Starting, Stopping};
    let front = vec![service(1, &["App_web", "web"], Some([127, 0, 1, 2])), service(3, &["idle"], None)];
    let back = vec![service(1, &["web"], Some([127, 0, 2, 2])), service(2, &["db"], None)];
    let overlays = vec![
        overlay(1, "front", front, &[(10, 9, Ready), (20, 1, Ready), (21, 1, Starting), (22, 1, Stopping)]),
        overlay(2, "back", back, &[(20, 1, Ready), (30, 2, Ready), (31, 2, Ready)]),
    ];
    NetworkState { node: NODE, overlays, resolvers: BTreeMap::new() }
}

fn zone(state: &NetworkState) -> Zone {
    Zone::new(state, &[("worker".to_owned(), IpAddr::from([192, 0, 2, 7]))].into())
}

fn place(network: u8) -> Place {
    Place::Overlay { network: ObjectId(network.into()), namespace: PathBuf::new(), address: Ipv4Addr::UNSPECIFIED }
}

fn query(name: &str, kind: TYPE) -> Packet<'_> {
    let mut packet = Packet::new_query(7);
    packet.questions.push(Question::new(Name::new_unchecked(name), kind.into(), CLASS::IN.into(), false));
    packet
}

fn ask(state: &NetworkState, (network, task): (u8, u8), query: &[u8], transport: Transport) -> Decision {
    let zone = zone(state);
    decide(&zone, zone.view(&place(network), [127, 0, network, task].into()), query, transport, 0)
}

/// The records of an answer, or its error.
fn summary(answer: &[u8]) -> String {
    let packet = Packet::parse(answer).unwrap();
    assert_eq!(packet.id(), 7);
    let records = packet.answers.iter().map(|record| match &record.rdata {
        RData::A(record) => Ipv4Addr::from(record.address).to_string(),
        RData::PTR(name) => name.0.to_string(),
        other => panic!("{other:?}"),
    });
    match packet.rcode() {
        RCODE::NoError => records.collect::<Vec<_>>().join(" "),
        code => format!("{code:?}"),
    }
}

#[track_caller]
fn check(state: &NetworkState, client: (u8, u8), name: &str, kind: TYPE, expected: &str) {
    let found = match ask(state, client, &query(name, kind).build_bytes_vec().unwrap(), Transport::Udp) {
        Decision::Answer(answer) => summary(&answer),
        other => format!("{other:?}"),
    };
    assert_eq!(found, expected, "{name}");
}

#[test]
fn services_aliases_and_tasks_have_names() {
    let state = state();
    for name in ["app_web", "WEB", "web.front"] {
        check(&state, ON_FRONT, name, TYPE::A, "127.0.1.2");
    }
    check(&state, ON_FRONT, "tasks.web", TYPE::A, "127.0.1.20");
    check(&state, ON_FRONT, "task.21", TYPE::A, "127.0.1.21");
    check(&state, ON_FRONT, "21.1.0.127.in-addr.arpa", TYPE::PTR, "task.21.front");
    check(&state, ON_FRONT, "99.1.0.127.in-addr.arpa", TYPE::PTR, "NameError");
    check(&state, ON_FRONT, "web", TYPE::AAAA, "");
    check(&state, ON_FRONT, "idle", TYPE::A, "NameError");
    check(&state, ON_BACK, "db", TYPE::A, "127.0.2.30 127.0.2.31");
}

#[test]
fn a_service_may_list_unready_tasks_or_the_hosts_of_its_processes() {
    let mut state = state();
    state.overlays[0].services[0].lists_unready = true;
    state.overlays[0].services[1].process_hosts.push("worker".to_owned());
    check(&state, ON_FRONT, "tasks.web", TYPE::A, "127.0.1.20 127.0.1.21");
    check(&state, ON_FRONT, "idle", TYPE::A, "192.0.2.7");
}

#[test]
fn a_host_name_yields_to_a_service_and_that_of_a_stopping_task_to_its_successor() {
    let mut state = state();
    for endpoint in &mut state.overlays[0].endpoints[2..] {
        endpoint.names.extend(["web", "idle", "peer"].map(str::to_owned));
    }
    check(&state, ON_FRONT, "web", TYPE::A, "127.0.1.2");
    check(&state, ON_FRONT, "peer", TYPE::A, "127.0.1.21");
    check(&state, ON_FRONT, "idle", TYPE::A, "127.0.1.21");
}

#[test]
fn a_task_sees_only_its_own_networks() {
    let state = state();
    check(&state, ON_FRONT, "db", TYPE::A, "Forward(Host)");
    check(&state, ON_FRONT, "web.back", TYPE::A, "Forward(Host)");
    check(&state, ON_BOTH, "db", TYPE::A, "127.0.2.30 127.0.2.31");
    check(&state, ON_BOTH, "web", TYPE::A, "127.0.1.2");
    check(&state, (2, 20), "web", TYPE::A, "127.0.2.2");
    check(&state, (1, 99), "web", TYPE::A, "Refused");
}

#[test]
fn other_names_go_to_the_servers_of_the_service_but_never_out_of_internal_networks() {
    let mut state = state();
    check(&state, ON_BACK, "example.org", TYPE::A, "NameError");
    state.overlays[1].subnet = [10, 0, 2, 0].into();
    let (outside, inside) = (IpAddr::from([192, 0, 2, 53]), IpAddr::from([10, 0, 2, 53]));
    let servers = Resolver::Servers(vec![[127, 0, 0, 11].into(), outside, inside]);
    state.resolvers.extend([20, 30].map(|task| (ObjectId(task), servers.clone())));
    let from = Some((Names::new(NODE, ObjectId(2)).path(), [127, 0, 2, 254].into()));
    let outside = Upstream { address: (outside, 53).into(), from: None };
    let inside = Upstream { address: (inside, 53).into(), from };
    for (client, expected) in [(ON_BOTH, vec![outside, inside.clone()]), (ON_BACK, vec![inside])] {
        check(&state, client, "example.org", TYPE::A, &format!("{:?}", Decision::Forward(Forwarding::To(expected))));
    }
}

#[test]
fn a_standalone_container_sees_the_networks_of_all_its_attachments() {
    let mut state = state();
    let namespace = PathBuf::from("/container");
    state.resolvers.extend([10, 30].map(|task| (ObjectId(task), Resolver::Engine { namespace: namespace.clone() })));
    let (zone, place) = (zone(&state), Place::Container { namespace });
    let view = zone.view(&place, Ipv4Addr::LOCALHOST.into()).unwrap();
    assert!(zone.places().contains(&place) && zone.find(view, "app_web").is_some() && zone.find(view, "db").is_some());
}

#[test]
fn a_long_answer_is_truncated_to_what_the_client_takes() {
    let mut state = state();
    let model = state.overlays[1].endpoints[1].clone();
    let more = (100..200).map(|last| OverlayEndpoint { address: [127, 0, 2, last].into(), ..model.clone() });
    state.overlays[1].endpoints.extend(more);
    let check = |edns_bytes: Option<u16>, transport, expected: (usize, bool)| {
        let mut query = query("db", TYPE::A);
        *query.opt_mut() = edns_bytes.map(|udp_packet_size| OPT { opt_codes: Vec::new(), udp_packet_size, version: 0 });
        let Decision::Answer(answer) = ask(&state, ON_BACK, &query.build_bytes_vec().unwrap(), transport) else {
            panic!("no answer")
        };
        let answer = Packet::parse(&answer).unwrap();
        assert_eq!((answer.answers.len(), answer.has_flags(PacketFlag::TRUNCATION)), expected);
    };
    check(None, Transport::Udp, (30, true));
    check(Some(4096), Transport::Udp, (75, true));
    check(None, Transport::Tcp, (102, false));
}

#[test]
fn the_server_answers_over_udp_and_tcp() {
    let mut state = state();
    state.overlays[0].endpoints[0].address = Ipv4Addr::LOCALHOST;
    let listener = Arc::new(Listener::bind(place(1), (Ipv4Addr::LOCALHOST, 0).into()).unwrap());
    let server = Server::start().unwrap();
    server.set(zone(&state), vec![listener.clone()]);
    let query = query("web", TYPE::A).build_bytes_vec().unwrap();

    let (socket, mut answer) = (UdpSocket::bind("127.0.0.1:0").unwrap(), [0; 512]);
    socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    socket.send_to(&query, listener.udp.local_addr().unwrap()).unwrap();
    let count = socket.recv(&mut answer).unwrap();
    assert_eq!(summary(&answer[..count]), "127.0.1.2");

    let stream = TcpStream::connect(listener.tcp.local_addr().unwrap()).unwrap();
    for _ in 0..2 {
        write_message(&stream, &query).unwrap();
        assert_eq!(summary(&read_message(&stream).unwrap()), "127.0.1.2");
    }
}

#[test]
fn a_server_that_refuses_is_passed_over() {
    let upstream = |code: RCODE| {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        std::thread::spawn(move || {
            let mut query = [0; 512];
            let (count, from) = socket.recv_from(&mut query).unwrap();
            socket.send_to(&failure(&query[..count], code), from).unwrap();
        });
        Upstream { address, from: None }
    };
    let query = query("example.org", TYPE::A).build_bytes_vec().unwrap();
    let ask = |upstreams| summary(&forward(Forwarding::To(upstreams), &query, Transport::Udp));
    assert_eq!(ask(vec![upstream(RCODE::Refused), upstream(RCODE::NameError)]), "NameError");
    assert_eq!(ask(vec![upstream(RCODE::Refused)]), "ServerFailure");
}

#[test]
fn the_servers_of_the_host_are_read_in_order() {
    let servers = host_servers("# nameserver 192.0.2.9\nsearch lan\nnameserver 192.0.2.1 # first\nnameserver\t::1\n");
    assert_eq!(Vec::from_iter(servers.iter().map(|it| it.address.to_string())), ["192.0.2.1:53", "[::1]:53"]);
}

proptest! {
    #[test]
    fn a_damaged_query_gets_a_short_answer_or_none(
        damage in prop::collection::vec((0..27_usize, any::<u8>()), 0..6),
        length in 0..40_usize,
    ) {
        let mut query = query("tasks.web", TYPE::A).build_bytes_vec().unwrap();
        damage.into_iter().for_each(|(at, byte)| query[at] = byte);
        query.truncate(length);
        if let Decision::Answer(answer) = ask(&state(), ON_BACK, &query, Transport::Udp) {
            prop_assert!(answer.len() <= 512 && answer[..2] == query[..2]);
        }
    }
}
