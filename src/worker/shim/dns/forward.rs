//! Asks other DNS servers. Everything here blocks.

use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use simple_dns::{RCODE, header_buffer};
use socket2::{Domain, Socket, Type};

use super::PORT;
use super::message::{Transport, failure};
use super::zone::{Forwarding, Upstream};
use crate::overlay::in_namespace;

/// Returns the first useful answer, or else a failure.
pub fn forward(forwarding: Forwarding, query: &[u8], transport: Transport) -> Vec<u8> {
    let upstreams = match forwarding {
        Forwarding::Nowhere => Vec::new(),
        Forwarding::Host => host_servers(&std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default()),
        Forwarding::To(upstreams) => upstreams,
    };
    let ask = |upstream: &Upstream| {
        let answer = exchange(upstream, query, transport);
        answer.inspect_err(|error| log::debug!("no answer from the DNS server {}: {error}", upstream.address)).ok()
    };
    let is_useful = |answer: &Vec<u8>| {
        answer.get(..2) == query.get(..2)
            && header_buffer::rcode(answer).is_ok_and(|code| !matches!(code, RCODE::ServerFailure | RCODE::Refused))
    };
    let answer = upstreams.iter().take(MAX_UPSTREAMS).filter_map(ask).find(is_useful);
    answer.unwrap_or_else(|| failure(query, RCODE::ServerFailure))
}

/// Reads a message that follows its length, as on TCP.
pub fn read_message(mut stream: &TcpStream) -> io::Result<Vec<u8>> {
    let mut length = [0; 2];
    stream.read_exact(&mut length)?;
    let mut message = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut message)?;
    Ok(message)
}

pub fn write_message(mut stream: &TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), message].concat())
}

pub(super) fn host_servers(resolv_conf: &str) -> Vec<Upstream> {
    let server = |line: &str| line.strip_prefix("nameserver")?.split_whitespace().next()?.parse::<IpAddr>().ok();
    resolv_conf
        .lines()
        .filter_map(server)
        .map(|server| Upstream { address: (server, PORT).into(), from: None })
        .collect()
}

fn exchange(upstream: &Upstream, query: &[u8], transport: Transport) -> io::Result<Vec<u8>> {
    let socket = open(upstream, transport)?;
    socket.connect_timeout(&upstream.address.into(), PATIENCE)?;
    socket.set_read_timeout(Some(PATIENCE))?;
    socket.set_write_timeout(Some(PATIENCE))?;
    if transport == Transport::Tcp {
        let stream = TcpStream::from(socket);
        write_message(&stream, query)?;
        return read_message(&stream);
    }
    let (socket, mut answer) = (UdpSocket::from(socket), vec![0; u16::MAX.into()]);
    socket.send(query)?;
    let count = socket.recv(&mut answer)?;
    answer.truncate(count);
    Ok(answer)
}

fn open(upstream: &Upstream, transport: Transport) -> io::Result<Socket> {
    let kind = if transport == Transport::Tcp { Type::STREAM } else { Type::DGRAM };
    let create = || Socket::new(Domain::for_address(upstream.address), kind, None);
    let Some((namespace, source)) = &upstream.from else { return create() };
    let socket = in_namespace(namespace, || Ok(create())).map_err(io::Error::other)??;
    socket.bind(&SocketAddr::from((*source, 0)).into())?;
    Ok(socket)
}

/// As in resolv.conf(5).
const MAX_UPSTREAMS: usize = 3;
/// A client waits five seconds, in which the next server should get its turn.
const PATIENCE: Duration = Duration::from_secs(2);
