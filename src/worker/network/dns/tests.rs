use std::net::{IpAddr, TcpStream};
use std::time::Duration;

use proptest::prelude::*;
use simple_dns::rdata::{OPT, RData};
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};

use super::fuzz::{ON_BACK, ON_BOTH, ON_FRONT, place, state, zone};
use super::message::{Decision, Transport, decide, failure};
use super::upstream::{Upstream, read_message, write_message};
use super::zone::Forwarding;
use super::*;
use crate::network::resolv_conf::ResolvConf;
use crate::network::state::{Container, NetworkState, Resolver};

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

/// Such as `ask 192.0.2.1, 10.0.2.53 from 10.0.2.254, host`.
fn describe(forwarding: &Forwarding) -> String {
    let server = |server: &Upstream| {
        let link = server.link.as_ref().map(|link| format!("%{link}")).unwrap_or_default();
        let from = server.from.as_ref().map(|(_, source)| format!(" from {source}")).unwrap_or_default();
        format!("{}{link}{from}", server.address.ip())
    };
    let servers = forwarding.servers.iter().map(server).chain(forwarding.then_host.then(|| "host".to_owned()));
    format!("ask {}", servers.collect::<Vec<_>>().join(", "))
}

#[track_caller]
fn check(state: &NetworkState, client: (u8, u8), name: &str, kind: TYPE, expected: &str) {
    let found = match ask(state, client, &query(name, kind).build_bytes_vec().unwrap(), Transport::Udp) {
        Decision::Answer(answer) => summary(&answer),
        Decision::Forward(forward) => describe(&forward.to),
        Decision::Ignore => panic!("no answer"),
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
fn a_zone_knows_whose_tasks_it_has_listed() {
    let state = state();
    let (network, task) = ON_FRONT;
    let check = |name| {
        let zone = zone(&state);
        zone.find(zone.view(&place(network), [127, 0, network, task].into()).unwrap(), name);
        zone.listed_services()
    };
    let web = state.overlays[0].services[0].id;
    assert_eq!(["web", "tasks.web", "tasks.app_web.front"].map(check), [vec![], vec![web], vec![web]]);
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
    check(&state, ON_FRONT, "db", TYPE::A, "ask host");
    check(&state, ON_FRONT, "web.back", TYPE::A, "ask host");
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
    let outside = IpAddr::from([192, 0, 2, 53]);
    let inside = IpAddr::from([10, 0, 2, 53]);
    let servers = Resolver::Servers(vec![[127, 0, 0, 11].into(), outside, inside]);
    state.resolvers.extend([20, 30].map(|task| (ObjectId(task), servers.clone())));
    check(&state, ON_BOTH, "example.org", TYPE::A, "ask 192.0.2.53, 10.0.2.53 from 127.0.2.254");
    check(&state, ON_BACK, "example.org", TYPE::A, "ask 10.0.2.53 from 127.0.2.254");
}

#[test]
fn the_servers_of_the_service_precede_those_of_the_engine_and_those_of_the_host() {
    let check = |client: (u8, u8), own: &[&str], of_engine: &[&str], expected: &str| {
        let owned = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
        let mut state = NetworkState { nameservers: owned(of_engine), ..state() };
        state.overlays[1].subnet = [10, 0, 2, 0].into();
        let container = Container { namespace: Some("/task".into()), nameservers: owned(own), ..Container::default() };
        state.containers.insert(ObjectId(client.1.into()), container);
        check(&state, client, "example.org", TYPE::A, expected);
    };
    check(ON_BOTH, &["fe80::1%eth0", "nonsense"], &["192.0.2.9"], "ask fe80::1%eth0");
    check(ON_BOTH, &[], &["127.0.0.53", "10.0.2.2"], "ask 127.0.0.53, 10.0.2.2 from 127.0.2.254");
    check(ON_BOTH, &["127.0.0.11"], &[], "ask host");
    check(ON_BOTH, &["127.0.0.53"], &[], "ask 127.0.0.53 from 127.0.0.53, 127.0.0.53, host");
    check(ON_BOTH, &["::1", "192.0.2.1"], &["192.0.2.9"], "ask ::1 from ::1, ::1, 192.0.2.1");
    check(ON_BACK, &["127.0.0.1"], &["127.0.0.53", "192.0.2.9"], "ask 127.0.0.1 from 127.0.0.1");
    check(ON_BACK, &[], &["192.0.2.9"], "NameError");
}

#[test]
fn only_a_task_that_asks_for_it_resolves_its_service_to_itself() {
    let mut state = state();
    state.containers.insert(ObjectId(21), Container { resolves_self: true, ..Container::default() });
    for name in ["app_web", "WEB", "web.front"] {
        check(&state, (1, 21), name, TYPE::A, "127.0.1.21");
        check(&state, (1, 20), name, TYPE::A, "127.0.1.2");
    }
    check(&state, (1, 21), "tasks.web", TYPE::A, "127.0.1.20");
}

#[test]
fn a_task_on_internal_networks_resolves_outside_names_if_a_port_gives_it_a_route_out() {
    let mut state = state();
    state.containers.insert(ObjectId(30), Container { publishes_ports: true, ..Container::default() });
    check(&state, ON_BACK, "example.org", TYPE::A, "ask host");
}

#[test]
fn an_alias_hides_only_the_addresses_of_a_public_name_and_only_while_it_has_some() {
    let mut state = state();
    state.overlays[0].services[0].names.push("shop.test".to_owned());
    state.overlays[0].services[1].names.push("idle.test".to_owned());
    for kind in [TYPE::TXT, TYPE::SOA, TYPE::SRV, TYPE::NS] {
        check(&state, ON_FRONT, "shop.test", kind, "ask host");
        check(&state, ON_BACK, "db", kind, "");
    }
    check(&state, ON_FRONT, "shop.test", TYPE::MX, "");
    check(&state, ON_FRONT, "shop.test", TYPE::AAAA, "");
    check(&state, ON_FRONT, "idle.test", TYPE::A, "ask host");
    check(&state, ON_FRONT, "tasks.idle.test", TYPE::A, "NameError");
    check(&state, ON_FRONT, "idle.front", TYPE::A, "NameError");

    // A client that caches would otherwise conclude that the name has no address either.
    let query = query("web", TYPE::TXT).build_bytes_vec().unwrap();
    let Decision::Forward(forward) = ask(&state, ON_FRONT, &query, Transport::Udp) else { panic!("not forwarded") };
    for found in [None, Some(failure(&query, RCODE::NameError))] {
        assert_eq!(summary(&forward.conclude(&query, found)), "");
    }
}

#[test]
fn a_running_task_gets_the_same_answers_in_its_own_namespace() {
    let mut state = state();
    let namespace = PathBuf::from("/task");
    let first_network = Some(ObjectId(2));
    let container = Container { namespace: Some(namespace.clone()), first_network, ..Container::default() };
    state.containers.insert(ObjectId(20), container);
    let zone = zone(&state);
    let own = Place::Container { namespace };
    let views = [zone.view(&own, Ipv4Addr::LOCALHOST.into()), zone.view(&place(2), [127, 0, 2, 20].into())];
    let [inside, outside] = views.map(|view| view.map(|it| (it.client, zone.find(it, "web"), &it.forwarding)).unwrap());
    assert_eq!(inside, outside);
    assert!(zone.places().contains(&own) && !zone.is_standalone(&own));
}

#[test]
fn a_standalone_container_has_its_names_before_it_starts_and_asks_the_engine_for_others() {
    let mut state = state();
    let container = Container { standalone: Some("tool".to_owned()), ..Container::default() };
    state.containers.extend([10, 30].map(|task| (ObjectId(task), container.clone())));
    check(&state, ON_FRONT, "db", TYPE::A, "127.0.2.30 127.0.2.31");
    check(&state, ON_FRONT, "local", TYPE::A, "ask ");
    state.resolvers.extend([10, 30].map(|task| (ObjectId(task), Resolver::Engine { namespace: "/tool".into() })));
    check(&state, ON_BACK, "app_web", TYPE::A, "127.0.1.2");
    check(&state, ON_BACK, "local", TYPE::A, "ask 127.0.0.11 from 127.0.0.12");
}

#[test]
fn a_standalone_container_sees_the_networks_of_all_its_attachments() {
    let mut state = state();
    let namespace = PathBuf::from("/container");
    state.resolvers.extend([10, 30].map(|task| (ObjectId(task), Resolver::Engine { namespace: namespace.clone() })));
    let zone = zone(&state);
    let place = Place::Container { namespace };
    let view = zone.view(&place, Ipv4Addr::LOCALHOST.into()).unwrap();
    assert!(zone.places().contains(&place) && zone.find(view, "app_web").is_some() && zone.find(view, "db").is_some());
}

#[test]
fn a_long_answer_is_truncated_to_what_the_client_takes() {
    let mut state = state();
    let model = state.overlays[1].endpoints[1].clone();
    let more = (100..200).map(|last| model.clone().with_address([127, 0, 2, last].into()));
    state.overlays[1].endpoints.extend(more);
    let check = |edns_bytes: Option<u16>, transport, expected: (usize, bool)| {
        let mut query = query("db", TYPE::A);
        *query.opt_mut() =
            edns_bytes.map(|udp_packet_size| OPT { opt_codes: Vec::new(), udp_packet_size, version: 0, flags: 0 });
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
    let server = Server::start(3).unwrap();
    server.set(zone(&state).into(), vec![listener.clone()]);
    let query = query("web", TYPE::A).build_bytes_vec().unwrap();

    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let mut answer = [0; 512];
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
fn a_query_waits_in_a_socket_that_is_handed_over() {
    use std::os::fd::AsRawFd as _;

    let place = super::Place::Container { namespace: "container".into() };
    let listener = Listener::bind(place.clone(), place.address()).unwrap();
    socket([127, 0, 0, 1]).send_to(b"query", listener.udp.local_addr().unwrap()).unwrap();
    let mut handover = super::Handover([(7, Arc::new(listener))].into());
    let other = socket([127, 0, 0, 1]);
    let list = format!("{},8:{1}:{1},nonsense", handover.list(), other.as_raw_fd());
    let Listener { udp, tcp, .. } = Arc::into_inner(handover.0.remove(&7).unwrap()).unwrap();
    let mut descriptors = vec![tcp.into(), other.into(), udp.into()];

    let mut inherited = super::Inherited::take(&list, &mut descriptors);
    let udp = inherited.listener(&place, 7).unwrap().udp;
    assert_eq!((descriptors.len(), inherited.is_empty()), (1, true));
    udp.set_nonblocking(false).and_then(|()| udp.set_read_timeout(Some(Duration::from_secs(60)))).unwrap();
    assert_eq!(udp.recv(&mut [0; 16]).unwrap(), 5);
}

/// A server on the loopback, whose clients have the given upstream servers.
struct Forwarder {
    address: SocketAddr,
    _server: Server,
}

impl Forwarder {
    fn start(lookups: usize, upstreams: &[&UdpSocket]) -> Self {
        let upstream = |it: &&UdpSocket| Upstream { address: it.local_addr().unwrap(), link: None, from: None };
        let forwarding = Forwarding { servers: upstreams.iter().map(upstream).collect(), then_host: false };
        let listener = Arc::new(Listener::bind(place(1), (Ipv4Addr::LOCALHOST, 0).into()).unwrap());
        let server = Server::start(lookups).unwrap();
        server.set(zone(&state()).forwarding_to(forwarding).into(), vec![listener.clone()]);
        Self { address: listener.udp.local_addr().unwrap(), _server: server }
    }

    /// Sends queries from a task of `front`, and returns the socket that gets the answers.
    fn send(&self, task: u8, name: &str, count: usize) -> UdpSocket {
        let socket = socket([127, 0, 1, task]);
        let query = query(name, TYPE::A).build_bytes_vec().unwrap();
        for _ in 0..count {
            assert!(socket.send_to(&query, self.address).is_ok());
        }
        socket
    }
}

fn socket(address: [u8; 4]) -> UdpSocket {
    let socket = UdpSocket::bind(SocketAddr::from((address, 0))).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    socket
}

fn receive(socket: &UdpSocket) -> (Vec<u8>, SocketAddr) {
    let mut message = [0; 512];
    let (count, from) = socket.recv_from(&mut message).unwrap();
    (message[..count].to_vec(), from)
}

/// Answers the next query, and returns its name.
fn answer(upstream: &UdpSocket, code: RCODE) -> String {
    let (query, from) = receive(upstream);
    upstream.send_to(&failure(&query, code), from).unwrap();
    Packet::parse(&query).unwrap().questions[0].qname.to_string()
}

#[test]
fn a_server_that_refuses_is_passed_over_and_an_answer_to_another_query_is_ignored() {
    let [first, second] = [[127, 0, 0, 1]; 2].map(socket);
    let forwarder = Forwarder::start(3, &[&first, &second]);
    let client = forwarder.send(10, "example.org", 1);
    let (query, from) = receive(&first);
    first.send_to(&failure(&[&[9, 9], &query[2..]].concat(), RCODE::NoError), from).unwrap();
    first.send_to(&failure(&query, RCODE::Refused), from).unwrap();
    answer(&second, RCODE::NameError);
    assert_eq!(summary(&receive(&client).0), "NameError");

    let client = forwarder.send(10, "example.org", 1);
    answer(&first, RCODE::ServerFailure);
    answer(&second, RCODE::Refused);
    assert_eq!(summary(&receive(&client).0), "ServerFailure");
}

#[test]
fn a_burst_beyond_the_share_of_a_task_waits_and_delays_no_other_task() {
    let upstream = socket([127, 0, 0, 1]);
    let forwarder = Forwarder::start(6, &[&upstream]);
    let busy = forwarder.send(10, "busy.test", 100);
    let held = [(); 4].map(|()| receive(&upstream));
    assert_eq!(summary(&receive(&forwarder.send(10, "web", 1)).0), "127.0.1.2");
    let other = forwarder.send(20, "other.test", 1);
    assert_eq!(answer(&upstream, RCODE::NameError), "other.test");
    assert_eq!(summary(&receive(&other).0), "NameError");

    for (query, from) in &held {
        let _ = upstream.send_to(&failure(query, RCODE::NameError), from);
    }
    let answers = std::thread::scope(|scope| {
        scope.spawn(|| while answer(&upstream, RCODE::NameError) != "last" {});
        let answers: Vec<_> = (0..100).map(|_| summary(&receive(&busy).0)).collect();
        forwarder.send(10, "last", 1);
        answers
    });
    assert_eq!(answers, ["NameError"; 100]);
}

#[test]
fn the_servers_of_the_host_may_have_a_zone_and_default_to_the_host_itself() {
    let check = |text: &str, expected: &str| {
        let servers = Upstream::of_host(&ResolvConf::parse(text));
        assert_eq!(describe(&Forwarding { servers, then_host: false }), expected);
    };
    check("nameserver 192.0.2.1\nnameserver fe80::1%eth0\nnameserver ::1\n", "ask 192.0.2.1, fe80::1%eth0, ::1");
    check("search lan\n", "ask 127.0.0.1");
}

proptest! {
    #[test]
    fn a_damaged_query_gets_a_short_answer_or_none(
        damage in prop::collection::vec((0..27_usize, any::<u8>()), 0..6),
        length in 0..40_usize,
    ) {
        let mut query = query("tasks.web", TYPE::A).build_bytes_vec().unwrap();
        for (at, byte) in damage { query[at] = byte; }
        query.truncate(length);
        if let Decision::Answer(answer) = ask(&state(), ON_BACK, &query, Transport::Udp) {
            prop_assert!(answer.len() <= 512 && answer[..2] == query[..2]);
        }
    }
}
