//! Connections through the virtual address of a service.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

use socket2::{Domain, Socket, Type};

use crate::frame::{Host, IMAGE, Lan, Network, eventually};

#[test]
fn a_connection_to_a_lost_node_is_reset_although_the_other_task_has_its_port_in_time_wait() {
    let Some(lan) = Lan::start() else { return };
    let m = lan.host("m");
    let w = lan.host("w");
    m.start_node("--containers builtin");
    w.join(&m, "worker", "--containers builtin");
    m.skep("network create net").ok();
    let create = "service create -q --stop-grace-period 0s --network net --hostname '{{.Node.Hostname}}'";
    m.skep(&format!("{create} --name web --mode global {IMAGE} httpd -f -h /etc")).ok();
    m.skep(&format!("{create} --name client --constraint node.hostname==m {IMAGE} sleep 1000")).ok();
    m.until("[ \"$(skep exec client wget -qO- web/hostname)\" = w ]");
    let (client, web) = find_client_and_web(&m);
    let connect = || eventually("the client's port is free", || client.run(|| connect_from_fixed_port(web)).ok());

    // The server closes first, so the task on `m` keeps the port in TIME_WAIT. The tasks take turns, so `w` is next.
    eventually("the task on m answers", || (ask_hostname(connect()).unwrap() == "m").then_some(()));
    let to_w = connect();
    m.until(&format!("skep exec web.w netstat -tn | grep ':{CLIENT_PORT} .*ESTABLISHED'"));

    lan.set_link(&w, "down");
    assert_eq!(ask_hostname(to_w).map_err(|error| error.kind()), Err(ErrorKind::ConnectionReset));
    assert_eq!(ask_hostname(connect()).unwrap(), "m");
}

#[test]
fn a_connection_to_the_only_task_is_reset_after_its_machine_has_lost_power_and_is_back() {
    let Some(lan) = Lan::start() else { return };
    let m = lan.host("m");
    let mut w = lan.host("w");
    m.start_node("--containers builtin");
    w.join(&m, "worker", "--containers builtin");
    m.skep("network create net").ok();
    let create = "service create -q --stop-grace-period 0s --network net --hostname '{{.Node.Hostname}}'";
    m.skep(&format!("{create} --name web --constraint node.hostname==w {IMAGE} httpd -f -h /etc")).ok();
    m.skep(&format!("{create} --name client --constraint node.hostname==m {IMAGE} sleep 1000")).ok();
    let answers = "[ \"$(skep exec client timeout 2 wget -qO- web/hostname)\" = w ]";
    m.until(answers);
    let (client, web) = find_client_and_web(&m);
    let from_before = client.run(|| connect_from_fixed_port(web)).unwrap();

    lan.reboot(&mut w);
    w.start_node("--containers builtin");
    m.until(answers);
    assert_eq!(ask_hostname(from_before).map_err(|error| error.kind()), Err(ErrorKind::ConnectionReset));
}

/// Returns the network of the task of `client`, and where that task reaches the service `web`.
#[track_caller]
fn find_client_and_web(host: &Host) -> (Network, SocketAddr) {
    let client = Network::of(host, host.until("pgrep --full '^sleep 1000'").parse().unwrap());
    let address = host.until("skep exec client nslookup -type=a web | sed -n 's/^Address: \\([0-9.]*\\)$/\\1/p'");
    (client, SocketAddr::new(address.parse().unwrap(), 80))
}

fn connect_from_fixed_port(server: SocketAddr) -> io::Result<TcpStream> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    socket.bind(&SocketAddr::from((Ipv4Addr::UNSPECIFIED, CLIENT_PORT)).into())?;
    socket.connect(&server.into())?;
    socket.set_read_timeout(Some(PATIENCE))?;
    Ok(socket.into())
}

fn ask_hostname(mut stream: TcpStream) -> io::Result<String> {
    stream.write_all(b"GET /hostname HTTP/1.0\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer.lines().last().unwrap_or_default().to_owned())
}

const CLIENT_PORT: u16 = 15_000;
/// Shorter than the minute of TIME_WAIT, and long enough for two retransmissions after the node is given up.
const PATIENCE: Duration = Duration::from_secs(45);
