//! The proxy between real sockets on the loopback.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicU8, Ordering};

use super::*;
use skep_base::sys::time::monotonic;
use skep_base::types::NodeId;
use skep_base::types::workload::Backend;

mod surviving;

const PATIENCE: Duration = Duration::from_secs(30);
const PUBLISHED: u16 = 18_080;
const OTHER: u16 = 18_081;

/// A proxy on a loopback address of its own. The task of a backend is numbered by its port.
struct Fixture {
    proxy: Proxy,
    ip: IpAddr,
    dir: tempfile::TempDir,
}

impl Fixture {
    fn new() -> Self {
        static COUNT: AtomicU8 = AtomicU8::new(1);
        let [low, high, ..] = std::process::id().to_le_bytes();
        let ip = IpAddr::from([127, high | 0x80, low, COUNT.fetch_add(1, Ordering::Relaxed)]);
        let dir = tempfile::tempdir().unwrap();
        Self { proxy: Proxy::new(dir.path().join("routes"), Budget::of(1024), || {}), ip, dir }
    }

    fn publish(&mut self, protocol: Protocol, proxy_protocol: Option<u8>, backends: &[SocketAddr]) {
        self.proxy
            .publish(self.ip, vec![ingress_port(protocol, PUBLISHED, backends).with_proxy_protocol(proxy_protocol)]);
    }

    /// Publishes two services. The first may hold two connections or flows, and nobody waits for room.
    fn publish_two(&mut self, protocol: Protocol, [first, second]: [SocketAddr; 2]) {
        self.proxy.settings.budget.connections = 3;
        self.proxy.settings.budget.flows = 3;
        self.proxy.settings.patience = Duration::ZERO;
        self.proxy.publish(
            self.ip,
            vec![ingress_port(protocol, PUBLISHED, &[first]), ingress_port(protocol, OTHER, &[second])],
        );
    }

    fn listen(&self) -> (TcpListener, SocketAddr) {
        let listener = TcpListener::bind((self.ip, 0)).unwrap();
        socket2::SockRef::from(&listener).set_read_timeout(Some(PATIENCE)).unwrap();
        let address = listener.local_addr().unwrap();
        (listener, address)
    }

    fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect((self.ip, PUBLISHED)).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream
    }

    /// Asserts that the next client reaches `backend`.
    #[track_caller]
    fn check(&self, backend: &TcpListener) {
        let mut client = self.connect();
        backend.accept().unwrap().0.write_all(b"hello").unwrap();
        assert_eq!(read_all(&mut client), b"hello");
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.proxy.pause(Duration::ZERO);
    }
}

/// The service is numbered by its port.
fn ingress_port(protocol: Protocol, published_port: u16, backends: &[SocketAddr]) -> IngressPort {
    let backend = |to: &SocketAddr| Backend::new(ObjectId(to.port().into()), NodeId(1), to.ip().to_string(), to.port());
    let service = ObjectId(published_port.into());
    let backends = backends.iter().map(backend).collect();
    IngressPort::new(service, protocol, published_port, backends)
}

fn read_all(stream: &mut TcpStream) -> Vec<u8> {
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes).unwrap();
    bytes
}

#[test]
fn a_slow_reader_holds_the_sender_back_and_gets_every_byte_and_may_still_answer() {
    let mut fixture = Fixture::new();
    let (backend, address) = fixture.listen();
    fixture.publish(Protocol::Tcp, None, &[address]);
    let mut client = fixture.connect();
    let (mut server, _) = backend.accept().unwrap();
    let block: Vec<u8> = (0..251).cycle().take(251 * 256).collect();
    client.set_write_timeout(Some(Duration::from_millis(200))).unwrap();
    let mut sent = 0;
    while let Ok(count) = client.write(&block[sent % 251..]) {
        sent += count;
        assert!(sent < 256 << 20, "the proxy buffers without limit");
    }
    client.shutdown(Shutdown::Write).unwrap();
    let received = read_all(&mut server);
    assert_eq!(received.len(), sent);
    assert!(received.chunks(block.len()).all(|chunk| block.starts_with(chunk)));
    server.write_all(b"thanks").unwrap();
    drop(server);
    assert_eq!(read_all(&mut client), b"thanks");
}

#[test]
fn a_backend_that_refuses_or_is_silent_or_excluded_is_passed_over() {
    let mut fixture = Fixture::new();
    let [(good, good_address), (silent, silent_address), (_excluded, excluded_address), (refusing, refusing_address)] =
        [(); 4].map(|()| fixture.listen());
    drop(refusing);
    // A listener with a full backlog answers no more than a dead host does.
    socket2::SockRef::from(&silent).listen(0).unwrap();
    let _queued = TcpStream::connect(silent_address).unwrap();
    fixture.proxy.exclude(&[ObjectId(excluded_address.port().into())].into());
    fixture.publish(Protocol::Tcp, None, &[good_address, silent_address, excluded_address, refusing_address]);
    for _ in 0..8 {
        fixture.check(&good);
    }
}

#[test]
fn a_client_waits_for_a_backend_and_its_address_is_passed_on() {
    let mut fixture = Fixture::new();
    fixture.publish(Protocol::Tcp, Some(1), &[]);
    let mut client = fixture.connect();
    client.write_all(b"hello").unwrap();
    client.shutdown(Shutdown::Write).unwrap();
    let (backend, address) = fixture.listen();
    fixture.publish(Protocol::Tcp, Some(1), &[address]);
    let from = client.local_addr().unwrap();
    let expected = format!("PROXY TCP4 {} {} {} {PUBLISHED}\r\nhello", from.ip(), fixture.ip, from.port());
    assert_eq!(read_all(&mut backend.accept().unwrap().0), expected.as_bytes());
}

#[test]
fn data_behind_an_urgent_byte_arrives_without_a_further_event() {
    let mut fixture = Fixture::new();
    fixture.publish(Protocol::Tcp, None, &[]);
    let mut client = fixture.connect();
    client.set_nodelay(true).unwrap();
    client.write_all(b"ab").unwrap();
    socket2::SockRef::from(&client).send_out_of_band(b"!").unwrap();
    client.write_all(b"cd").unwrap();
    let (backend, address) = fixture.listen();
    fixture.publish(Protocol::Tcp, None, &[address]);
    let mut received = [0; 4];
    backend.accept().unwrap().0.read_exact(&mut received).unwrap();
    assert_eq!(&received, b"abcd");
}

#[test]
fn a_paused_proxy_serves_again_after_its_maintenance() {
    let mut fixture = Fixture::new();
    let (backend, address) = fixture.listen();
    fixture.publish(Protocol::Tcp, None, &[address]);
    fixture.proxy.finish();
    fixture.proxy.maintain();
    fixture.check(&backend);
}

#[test]
fn a_reset_is_not_turned_into_a_clean_end() {
    let mut fixture = Fixture::new();
    let (backend, address) = fixture.listen();
    fixture.publish(Protocol::Tcp, None, &[address]);
    let mut client = fixture.connect();
    client.write_all(b"ab").unwrap();
    // Closing with unread data resets the connection.
    backend.accept().unwrap().0.read_exact(&mut [0]).unwrap();
    assert_eq!(client.read(&mut [0]).unwrap_err().kind(), io::ErrorKind::ConnectionReset);
}

#[test]
fn a_port_in_use_is_reported_and_bound_once_it_is_free() {
    let mut fixture = Fixture::new();
    let other = TcpListener::bind((fixture.ip, PUBLISHED)).unwrap();
    let (backend, address) = fixture.listen();
    fixture.publish(Protocol::Tcp, None, &[address]);
    assert!(fixture.proxy.errors()["18080/tcp"].contains(":18080: Address already in use: `ss -lpn sport = :18080`"));
    drop(other);
    let deadline = monotonic() + PATIENCE;
    while !fixture.proxy.errors().is_empty() && monotonic() < deadline {
        fixture.proxy.maintain();
    }
    fixture.check(&backend);
}

#[test]
fn the_next_proxy_takes_over_the_ports_and_the_waiting_clients() {
    let mut fixture = Fixture::new();
    let (backend, address) = fixture.listen();
    fixture.publish(Protocol::Tcp, None, &[]);
    fixture.publish(Protocol::Tcp, None, &[address]);
    // A shim of 0.8.0 passes only the listeners.
    fixture.proxy.finish();
    let mut client = fixture.connect();
    let inherited = fixture.proxy.sockets().map(|socket| socket.try_clone_to_owned().unwrap()).collect();
    let path = fixture.dir.path().join("routes");
    fixture.proxy = Proxy::new(path.clone(), Budget::of(1024), || {});
    fixture.proxy.recover(inherited);
    backend.accept().unwrap().0.write_all(b"hello").unwrap();
    assert_eq!(read_all(&mut client), b"hello");
    drop(client);
    fixture.proxy.clear();
    assert!(!path.exists());
}

#[test]
fn udp_clients_are_balanced_and_each_keeps_its_backend() {
    let mut fixture = Fixture::new();
    let ip = fixture.ip;
    let bind = |()| {
        let socket = UdpSocket::bind((ip, 0)).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        socket
    };
    let mut backends = [(); 2].map(bind);
    let clients = [(); 2].map(bind);
    backends.sort_by_key(|backend| backend.local_addr().unwrap());
    fixture.publish(Protocol::Udp, None, &backends.each_ref().map(|backend| backend.local_addr().unwrap()));
    let mut buffer = [0; 16];
    for (index, text) in [(0, &b"first"[..]), (1, b"second"), (1, b""), (0, b"fourth")] {
        clients[index].send_to(text, (ip, PUBLISHED)).unwrap();
        let (length, from) = backends[index].recv_from(&mut buffer).unwrap();
        backends[index].send_to(&buffer[..length], from).unwrap();
        let (length, from) = clients[index].recv_from(&mut buffer).unwrap();
        assert_eq!((&buffer[..length], from), (text, (ip, PUBLISHED).into()));
    }
}

#[test]
fn a_service_over_its_share_is_refused_and_reported_and_holds_up_no_other() {
    let mut fixture = Fixture::new();
    let [(hung, hung_address), (good, good_address)] = [(); 2].map(|()| fixture.listen());
    fixture.publish_two(Protocol::Tcp, [hung_address, good_address]);
    let _held = [(); 2].map(|()| (fixture.connect(), hung.accept().unwrap()));
    // The reset may overtake the end of `connect`.
    let refused = TcpStream::connect((fixture.ip, PUBLISHED)).and_then(|mut client| {
        client.set_read_timeout(Some(PATIENCE))?;
        client.read(&mut [0])
    });
    assert_eq!(refused.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    let _client = TcpStream::connect((fixture.ip, OTHER)).unwrap();
    good.accept().unwrap();
    fixture.proxy.maintain();
    assert_eq!(fixture.proxy.errors().keys().collect::<Vec<_>>(), ["18080/tcp"]);
    assert_eq!(fixture.proxy.counts().failed, 1);
}

#[test]
fn a_half_closed_connection_makes_room_for_a_new_client_and_an_open_one_stays() {
    let mut fixture = Fixture::new();
    let (backend, address) = fixture.listen();
    fixture.publish_two(Protocol::Tcp, [address; 2]);
    let [(mut open, mut open_server), (closed, mut closed_server)] =
        [(); 2].map(|()| (fixture.connect(), backend.accept().unwrap().0));
    drop(closed);
    assert_eq!(read_all(&mut closed_server), b"");
    fixture.check(&backend);
    open_server.write_all(b"!").unwrap();
    open.read_exact(&mut [0]).unwrap();
}

#[test]
fn the_udp_clients_of_one_service_do_not_end_the_flows_of_another() {
    let mut fixture = Fixture::new();
    let ip = fixture.ip;
    let bind = || {
        let socket = UdpSocket::bind((ip, 0)).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        socket
    };
    let busy = bind();
    let quiet = bind();
    let client = bind();
    fixture.publish_two(Protocol::Udp, [&busy, &quiet].map(|backend| backend.local_addr().unwrap()));
    let flow = |client: &UdpSocket, port, backend: &UdpSocket| {
        client.send_to(b"x", (ip, port)).unwrap();
        backend.recv_from(&mut [0]).unwrap().1
    };
    let first = flow(&client, OTHER, &quiet);
    for _ in 0..10 {
        flow(&bind(), PUBLISHED, &busy);
    }
    assert_eq!(flow(&client, OTHER, &quiet), first);
}

#[test]
fn a_port_that_finds_no_descriptor_says_which_limit_to_raise() {
    let mut fixture = Fixture::new();
    let all = fixture.proxy.settings.budget.descriptors.force(1024);
    fixture.publish(Protocol::Tcp, None, &[]);
    assert!(fixture.proxy.errors()["18080/tcp"].contains("LimitNOFILE"));
    drop(all);
    fixture.proxy.maintain();
    assert!(fixture.proxy.errors().is_empty());
}

#[test]
fn a_host_name_is_resolved_in_the_background() {
    let (sender, woken) = crossbeam_channel::bounded(1);
    let mut resolver = Resolver::new(Arc::new(move || sender.send(()).unwrap()));
    let backends = [Backend::new(ObjectId(1), NodeId(1), "localhost".to_owned(), 1)];
    assert!(!resolver.refresh(backends.iter()) && !resolver.has_looked_up(backends.iter()));
    woken.recv_timeout(PATIENCE).unwrap();
    assert!(resolver.refresh(backends.iter()) && resolver.has_looked_up(backends.iter()));
    assert!(resolver.get("localhost").unwrap().is_loopback());
}

fn exposure(publish_ips: &[IpAddr]) -> Exposure {
    Exposure { publish_ips: publish_ips.to_vec(), ..Exposure::default() }
}

#[test]
fn ports_move_to_the_addresses_of_a_new_daemon_even_to_one_that_the_host_lacks() {
    let mut fixture = Fixture::new();
    let other = Fixture::new();
    let (backend, address) = fixture.listen();
    fixture.publish(Protocol::Tcp, None, &[address]);
    fixture.proxy.configure(fixture.ip, &exposure(&[other.ip, [203, 0, 113, 201].into(), fixture.ip]));
    assert_eq!((fixture.proxy.errors().len(), fixture.proxy.sockets().count()), (0, 3));
    fixture.check(&backend);
    other.check(&backend);
    fixture.proxy.configure(fixture.ip, &exposure(&[other.ip]));
    other.check(&backend);
    assert_eq!(fixture.proxy.sockets().count(), 1);
}

#[test]
fn a_port_of_the_daemon_stays_free_also_under_the_next_proxy() {
    let mut fixture = Fixture::new();
    fixture.proxy.leave_free(vec![("--http".to_owned(), (fixture.ip, PUBLISHED).into())]);
    fixture.publish(Protocol::Tcp, None, &[]);
    let mut next = Proxy::new(fixture.dir.path().join("routes"), Budget::of(1024), || {});
    next.recover(Vec::new());
    for proxy in [&mut fixture.proxy, &mut next] {
        proxy.maintain();
        assert_eq!(proxy.errors()["18080/tcp"], "it is the port of the node's --http");
        assert_eq!(proxy.sockets().count(), 0);
    }
}

#[test]
fn a_datagram_is_answered_from_the_address_that_was_asked_and_its_header_names_that_address() {
    let mut fixture = Fixture::new();
    let backend = UdpSocket::bind((fixture.ip, 0)).unwrap();
    backend.set_read_timeout(Some(PATIENCE)).unwrap();
    let has_ipv6 = UdpSocket::bind("[::1]:0").is_ok();
    for wildcard in ["0.0.0.0", "::"] {
        // Port 0 is bound as any free port.
        fixture.proxy.configure(fixture.ip, &exposure(&[wildcard.parse().unwrap()]));
        let ingress = ingress_port(Protocol::Udp, 0, &[backend.local_addr().unwrap()]);
        fixture.proxy.publish(fixture.ip, vec![ingress.with_proxy_protocol(Some(2))]);
        let port = fixture.proxy.sockets.values().next().unwrap().local_addr().unwrap().as_socket().unwrap().port();
        let ipv6 = (has_ipv6 && wildcard == "::").then_some(("::1", "::1".parse().unwrap()));
        for (own, asked) in [("127.0.0.1", fixture.ip)].into_iter().chain(ipv6) {
            let client = UdpSocket::bind((own, 0)).unwrap();
            let mut buffer = [0; 100];
            client.set_read_timeout(Some(PATIENCE)).unwrap();
            client.send_to(b"?", (asked, port)).unwrap();
            let (length, flow) = backend.recv_from(&mut buffer).unwrap();
            let header = header::encode(Some(2), Protocol::Udp, client.local_addr().unwrap(), (asked, 0).into());
            assert_eq!(buffer[..length - 1], header);
            backend.send_to(b"!", flow).unwrap();
            assert_eq!(client.recv_from(&mut buffer).unwrap().1, (asked, port).into());
        }
    }
}

#[test]
fn the_name_of_another_node_does_not_lead_to_the_loopback() {
    let mut fixture = Fixture::new();
    let mut ingress = ingress_port(Protocol::Tcp, PUBLISHED, &[(fixture.ip, 1).into()]);
    ingress.backends[0].host = "localhost".to_owned();
    fixture.proxy.publish(fixture.ip, vec![ingress.clone()]);
    let deadline = monotonic() + PATIENCE;
    while fixture.proxy.backends(&ingress).is_empty() {
        assert!(monotonic() < deadline);
        fixture.proxy.maintain();
        std::thread::yield_now();
    }
    for (own, is_used) in [(NodeId(1), true), (NodeId(2), false)] {
        fixture.proxy.configure(fixture.ip, &Exposure { only_local_node: Some(own), ..Exposure::default() });
        assert_eq!(!fixture.proxy.backends(&ingress).is_empty(), is_used);
    }
}

#[test]
fn a_node_reaches_its_own_tasks_at_an_address_that_it_has() {
    let any = IpAddr::from(Ipv4Addr::UNSPECIFIED);
    let own = IpAddr::from([127, 0, 0, 9]);
    // This address is reserved for documentation (RFC 5737), and no packet is sent to it.
    let lost = IpAddr::from([192, 0, 2, 1]);
    assert_eq!(own_ip(Some(own), any), own);
    assert_eq!(own_ip(Some(lost), own), own);
    assert_eq!(own_ip(None, any), Ipv4Addr::LOCALHOST);
    assert!(is_local(own_ip(Some(lost), any)));
}
