//! Open connections during an upgrade of the shim, and during a switch of the encryption.

use super::*;
use crate::executor::container::Binding;
use drain::DrainLimits;
use host_ports::HostPorts;

#[derive(Clone, Copy, Debug)]
enum Exec {
    Succeeds,
    Fails,
}

impl Fixture {
    /// Does to the proxy what an upgrade does.
    fn upgrade(&mut self, exec: Exec) {
        let mut inherited = self.proxy.hand_over();
        match exec {
            Exec::Succeeds => {
                inherited.extend(self.proxy.sockets().map(|socket| socket.try_clone_to_owned().unwrap()));
                self.proxy = Proxy::new(self.dir.path().join("routes"), Budget::of(1024), || {});
                self.proxy.recover(inherited);
            }
            Exec::Fails => drop(inherited),
        }
        self.proxy.maintain();
    }

    /// Publishes a port, and returns its backend with the two ends of a connection through it.
    fn open(&mut self) -> (TcpListener, TcpStream, TcpStream) {
        let (backend, address) = self.listen();
        self.publish(Protocol::Tcp, None, &[address]);
        let client = self.connect();
        let server = backend.accept().unwrap().0;
        (backend, client, server)
    }

    /// Turns encryption on, and pretends that the open connections lead to another node.
    fn drain(&mut self, limits: DrainLimits) {
        self.proxy.pause(Duration::ZERO);
        for connection in &mut self.proxy.suspended.connections {
            // This address is reserved for documentation (RFC 5737), and no packet is sent to it.
            connection.backend.as_mut().unwrap().address = ([192, 0, 2, 1], 80).into();
        }
        self.proxy.settings.drain = limits;
        self.switch(Encryption::On);
    }

    fn switch(&mut self, encryption: Encryption) {
        let ports = self.proxy.state.ingress_ports.iter().map(|port| port.clone().with_encryption(encryption));
        self.proxy.publish(self.ip, ports.collect());
    }

    #[track_caller]
    fn await_draining(&self, count: u64) {
        let deadline = monotonic() + PATIENCE;
        while self.proxy.draining_count() != count {
            assert!(monotonic() < deadline, "{} connections drain", self.proxy.draining_count());
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

#[track_caller]
fn pass(mut from: &TcpStream, mut to: &TcpStream) {
    let mut received = [0; 2];
    from.write_all(b"hi").unwrap();
    to.read_exact(&mut received).unwrap();
    assert_eq!(&received, b"hi");
}

/// Writes until the receiver holds the sender back, and returns what was written.
fn fill(mut stream: &TcpStream) -> Vec<u8> {
    let block: Vec<u8> = (0..251).cycle().take(251 * 256).collect();
    stream.set_write_timeout(Some(Duration::from_millis(200))).unwrap();
    let mut sent = Vec::new();
    while let Ok(count) = stream.write(&block[sent.len() % 251..]) {
        sent.extend_from_slice(&block[sent.len() % 251..][..count]);
    }
    sent
}

#[test]
fn unsent_bytes_of_both_directions_arrive_after_an_upgrade() {
    // Without a pipe, the bytes wait in memory.
    for (exec, pipes) in [(Exec::Succeeds, 0), (Exec::Succeeds, 8), (Exec::Fails, 8)] {
        let mut fixture = Fixture::new();
        fixture.proxy.settings.budget.pipes = pipes;
        let (_backend, mut client, mut server) = fixture.open();
        let uploaded = fill(&client);
        let downloaded = fill(&server);
        fixture.proxy.pause(Duration::ZERO);
        let saved = &fixture.proxy.suspended.connections[0];
        for relay in [&saved.upstream, &saved.downstream] {
            assert!(relay.pipe.is_some() || !relay.unsent.is_empty(), "the proxy holds no data");
        }
        fixture.upgrade(exec);
        fixture.upgrade(exec);
        client.shutdown(Shutdown::Write).unwrap();
        assert!(read_all(&mut server) == uploaded, "{exec:?} with {pipes} pipes");
        drop(server);
        assert!(read_all(&mut client) == downloaded, "{exec:?} with {pipes} pipes");
    }
}

#[test]
fn a_half_closed_connection_gets_its_answer_after_an_upgrade_even_without_its_port() {
    for exec in [Exec::Succeeds, Exec::Fails] {
        let mut fixture = Fixture::new();
        let (_backend, mut client, mut server) = fixture.open();
        client.shutdown(Shutdown::Write).unwrap();
        assert_eq!(read_all(&mut server), b"");
        fixture.proxy.clear();
        fixture.upgrade(exec);
        server.write_all(b"answer").unwrap();
        drop(server);
        assert_eq!(read_all(&mut client), b"answer");
    }
}

#[test]
fn a_client_that_waits_for_a_backend_gets_one_after_an_upgrade() {
    for has_silent_backend in [false, true] {
        let mut fixture = Fixture::new();
        // A listener with a full backlog leaves the proxy's attempt open.
        let (silent, silent_address) = fixture.listen();
        socket2::SockRef::from(&silent).listen(0).unwrap();
        let _queued = TcpStream::connect(silent_address).unwrap();
        fixture.publish(Protocol::Tcp, Some(1), has_silent_backend.then_some(silent_address).as_slice());
        let mut client = fixture.connect();
        client.write_all(b"hello").unwrap();
        client.shutdown(Shutdown::Write).unwrap();
        let deadline = monotonic() + PATIENCE;
        while fixture.proxy.counts().accepted == 0 {
            assert!(monotonic() < deadline);
            std::thread::yield_now();
        }

        fixture.upgrade(Exec::Succeeds);
        let (backend, address) = fixture.listen();
        fixture.publish(Protocol::Tcp, Some(1), &[address]);
        let from = client.local_addr().unwrap();
        let expected = format!("PROXY TCP4 {} {} {} {PUBLISHED}\r\nhello", from.ip(), fixture.ip, from.port());
        assert_eq!(read_all(&mut backend.accept().unwrap().0), expected.as_bytes());
    }
}

#[test]
fn a_binary_that_takes_over_no_connections_resets_them() {
    let mut fixture = Fixture::new();
    let (_backend, mut client, server) = fixture.open();
    pass(&server, &client);
    let inherited = fixture.proxy.hand_over();
    fixture.proxy = Proxy::new(fixture.dir.path().join("routes"), Budget::of(1024), || {});
    drop(inherited);
    assert_eq!(client.read(&mut [0]).unwrap_err().kind(), io::ErrorKind::ConnectionReset);
}

#[test]
fn a_udp_client_keeps_its_flow_and_gets_a_late_answer_after_an_upgrade() {
    let mut fixture = Fixture::new();
    let [client, backend] = [(); 2].map(|()| UdpSocket::bind((fixture.ip, 0)).unwrap());
    for socket in [&client, &backend] {
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
    }
    fixture.publish(Protocol::Udp, None, &[backend.local_addr().unwrap()]);
    client.send_to(b"?", (fixture.ip, PUBLISHED)).unwrap();
    let flow = backend.recv_from(&mut [0]).unwrap().1;
    fixture.upgrade(Exec::Succeeds);
    backend.send_to(b"!", flow).unwrap();
    assert_eq!(client.recv_from(&mut [0]).unwrap(), (1, (fixture.ip, PUBLISHED).into()));
    client.send_to(b"?", (fixture.ip, PUBLISHED)).unwrap();
    assert_eq!(backend.recv_from(&mut [0]).unwrap().1, flow);
}

#[test]
fn a_port_in_host_mode_keeps_its_clients_and_takes_new_ones_after_an_upgrade() {
    for exec in [Exec::Succeeds, Exec::Fails] {
        let fixture = Fixture::new();
        let (backend, SocketAddr::V4(address)) = fixture.listen() else { panic!("the fixture has IPv4") };
        let binding = Binding {
            protocol: Protocol::Tcp,
            ip: Some(fixture.ip),
            port: PUBLISHED,
            target: address.port(),
            is_public: true,
        };
        let mut ports = HostPorts::default();
        ports.open(ObjectId(1), *address.ip(), &[binding]).unwrap();
        let client = fixture.connect();
        let server = backend.accept().unwrap().0;

        let mut inherited = Vec::from(ports.hand_over().unwrap());
        match exec {
            Exec::Succeeds => ports = HostPorts::recover(&mut inherited),
            Exec::Fails => ports.resume(),
        }
        drop(inherited);
        pass(&server, &client);
        fixture.check(&backend);
        ports.retain(|_| false);
    }
}

#[test]
fn a_switch_does_not_concern_a_connection_to_the_own_node() {
    let mut fixture = Fixture::new();
    let (_backend, client, server) = fixture.open();
    for encryption in [Encryption::On, Encryption::Preparing] {
        fixture.switch(encryption);
        assert_eq!(fixture.proxy.encryption(), Some(encryption));
        pass(&client, &server);
    }
}

#[test]
fn a_switch_is_done_when_the_last_plain_connection_has_ended_even_across_an_upgrade() {
    let mut fixture = Fixture::new();
    let (_backend, client, server) = fixture.open();
    pass(&client, &server);
    fixture.drain(DrainLimits::default());
    assert_eq!(fixture.proxy.encryption(), Some(Encryption::Preparing));
    fixture.upgrade(Exec::Succeeds);
    assert_eq!(fixture.proxy.encryption(), Some(Encryption::Preparing));
    pass(&server, &client);
    drop((client, server));
    fixture.await_draining(0);
    assert_eq!(fixture.proxy.encryption(), Some(Encryption::On));
}

#[test]
fn a_switch_closes_an_idle_connection_and_waits_for_one_that_awaits_or_reads_an_answer() {
    let mut fixture = Fixture::new();
    let (backend, mut idle, idle_server) = fixture.open();
    let [(waiting, waiting_server), (mut slow, slow_server)] =
        [(); 2].map(|()| (fixture.connect(), backend.accept().unwrap().0));
    pass(&idle, &idle_server);
    pass(&idle_server, &idle);
    pass(&waiting, &waiting_server);
    let mut download = fill(&slow_server);

    fixture.drain(DrainLimits { total: PATIENCE * 2, idle: Duration::ZERO });
    assert_eq!(read_all(&mut idle), b"");
    fixture.await_draining(2);
    // Turning it off again lets both stay.
    fixture.switch(Encryption::Preparing);
    assert_eq!(fixture.proxy.draining_count(), 0);
    pass(&waiting_server, &waiting);
    slow.read_exact(&mut download).unwrap();
}

#[test]
fn a_connection_that_outlasts_the_limit_of_a_switch_is_reset() {
    let mut fixture = Fixture::new();
    let (_backend, mut client, server) = fixture.open();
    pass(&client, &server);
    fixture.drain(DrainLimits { total: Duration::ZERO, idle: PATIENCE * 2 });
    assert_eq!(client.read(&mut [0]).unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    fixture.await_draining(0);
}
