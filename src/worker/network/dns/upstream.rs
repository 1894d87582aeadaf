//! The DNS servers that queries are forwarded to, and the sockets to them.

use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::path::PathBuf;
use std::time::Duration;

use socket2::{Domain, Socket, Type};

use super::PORT;
use crate::linux::net::in_namespace;
use crate::network::resolv_conf::ResolvConf;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Upstream {
    pub address: SocketAddr,
    /// The zone of a link-local address: the name or the index of a link of the host.
    pub link: Option<String>,
    /// The namespace and the address to ask from; `None` is the host.
    pub from: Option<(PathBuf, IpAddr)>,
}

impl Upstream {
    /// A server that is asked from the host. `text` is as in resolv.conf(5), such as `192.0.2.1` or `fe80::1%eth0`.
    pub fn parse(text: &str) -> Option<Self> {
        let (address, link) = text.split_once('%').map_or((text, None), |(address, link)| (address, Some(link)));
        let address = address.parse::<IpAddr>().ok()?.to_canonical();
        Some(Self { address: (address, PORT).into(), link: link.map(str::to_owned), from: None })
    }

    /// The servers of the host's `/etc/resolv.conf`. A file without any means the host itself.
    pub fn of_host(file: &ResolvConf) -> Vec<Self> {
        let mut servers: Vec<Self> = file.nameservers.iter().filter_map(|text| Self::parse(text)).collect();
        if servers.is_empty() {
            servers.push(Self { address: (Ipv4Addr::LOCALHOST, PORT).into(), link: None, from: None });
        }
        servers
    }

    /// The socket does not block. Each has a random port of its own, which makes answers hard to forge.
    pub fn connect_udp(&self) -> io::Result<UdpSocket> {
        let (socket, address) = self.open(Type::DGRAM)?;
        socket.set_nonblocking(true)?;
        socket.connect(&address.into())?;
        Ok(socket.into())
    }

    /// Blocks until the server answers, or for `patience`.
    pub fn ask_over_tcp(&self, query: &[u8], patience: Duration) -> io::Result<Vec<u8>> {
        let (socket, address) = self.open(Type::STREAM)?;
        socket.connect_timeout(&address.into(), CONNECT_PATIENCE)?;
        socket.set_read_timeout(Some(patience))?;
        socket.set_write_timeout(Some(patience))?;
        let stream = TcpStream::from(socket);
        write_message(&stream, query)?;
        read_message(&stream)
    }

    /// Also returns the server's address, with the index of its link.
    fn open(&self, kind: Type) -> io::Result<(Socket, SocketAddr)> {
        let create = || Socket::new(Domain::for_address(self.address), kind, None);
        let socket = match &self.from {
            None => create()?,
            Some((namespace, source)) => {
                let socket = in_namespace(namespace, || Ok(create())).map_err(io::Error::other)??;
                socket.bind(&SocketAddr::new(*source, 0).into())?;
                socket
            }
        };
        let mut address = self.address;
        if let (SocketAddr::V6(address), Some(link)) = (&mut address, &self.link) {
            address.set_scope_id(link.parse().or_else(|_| rustix::net::netdevice::name_to_index(&socket, link))?);
        }
        Ok((socket, address))
    }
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

/// Allows for one lost packet. A server that is slow to answer still accepts at once.
const CONNECT_PATIENCE: Duration = Duration::from_secs(2);
