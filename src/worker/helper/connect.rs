//! Connects to a TCP port of a task from inside its network namespace, and passes the socket to the daemon.
//!
//! Only a socket that the task listens on is dialled. A task on the node's own network is therefore no way to the node's
//! other ports.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::linux::usage::shares_network;
use crate::oci::job::reply;
use crate::target::{Kind, Target};
use skep_base::sys::error::Context as _;
use skep_base::types::ObjectId;
use skep_base::types::object::Protocol;

pub fn answer(daemon: &UnixStream, task: ObjectId, port: u16) -> io::Result<()> {
    let socket = Target::find(task).and_then(|target| connect(&target, port));
    let descriptors: Vec<_> = socket.iter().map(|socket| socket.as_fd()).collect();
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !descriptors.is_empty() {
        control.push(SendAncillaryMessage::ScmRights(&descriptors));
    }
    rustix::net::sendmsg(daemon, &[IoSlice::new(&[0])], &mut control, SendFlags::empty())?;
    reply(daemon, socket.map(drop))
}

fn connect(target: &Target, port: u16) -> io::Result<TcpStream> {
    let pid = target.pid()?;
    let read = |table| fs::read_to_string(format!("/proc/{pid}/net/{table}")).unwrap_or_default();
    let mut found = listeners(&(read("tcp") + &read("tcp6")));
    if shares_network(pid) {
        let own = sockets_of(&target.processes());
        found.retain(|(_, inode)| own.contains(inode));
    } else {
        found.retain(|(address, _)| address.ip() != RESOLVER);
        let enter = || {
            let namespace = File::open(format!("/proc/{pid}/ns/net"))?;
            io::Result::Ok(move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?)
        };
        enter().context("cannot enter the task's network")?;
    }
    let on = |port: u16| found.iter().map(|(address, _)| *address).find(|address| address.port() == port);
    let Some(mut address) = assigned_port(target, port).and_then(on).or_else(|| on(port)) else {
        let ports: BTreeSet<_> = found.iter().map(|(address, _)| address.port()).collect();
        match ports.iter().take(20).map(u16::to_string).collect::<Vec<_>>().join(", ") {
            others if others.is_empty() => bail!("the task listens on no TCP port"),
            others => bail!("the task does not listen on port {port}, only on {others}"),
        }
    };
    if address.ip().is_unspecified() {
        address.set_ip(if address.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() });
    }
    // A namespace without IPv6 addresses still lets a program listen on `::`, which then takes IPv4.
    let fallback =
        (address.ip() == Ipv6Addr::LOCALHOST).then(|| SocketAddr::from((Ipv4Addr::LOCALHOST, address.port())));
    let dial = |address: SocketAddr| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT);
    let dialled = dial(address).or_else(|error| match fallback {
        Some(fallback) if error.kind() != io::ErrorKind::ConnectionRefused => dial(fallback),
        _ => Err(error),
    });
    dialled.context(format!("cannot connect to {address} in the task"))
}

/// A process listens on a port that it was given in place of a published target port.
fn assigned_port(target: &Target, port: u16) -> Option<u16> {
    let Kind::Process(record) = &target.kind else { return None };
    let mut ports = record.status.ports.iter();
    ports.find(|it| it.protocol == Protocol::Tcp && it.target_port == u32::from(port))?.published_port.try_into().ok()
}

/// The listening sockets in `/proc/net/tcp` and `tcp6`, with their inodes.
fn listeners(tables: &str) -> Vec<(SocketAddr, u64)> {
    let row = |line: &str| {
        let [_, local, _, "0A", _, _, _, _, _, inode, ..] = line.split_whitespace().collect::<Vec<_>>()[..] else {
            return None;
        };
        let (address, port) = local.split_once(':')?;
        // Each 32-bit word is printed in the machine's byte order.
        let word = |at| u32::from_str_radix(address.get(at..at + 8)?, 16).ok().map(u32::to_ne_bytes);
        let bytes = (0..address.len()).step_by(8).map(word).collect::<Option<Vec<_>>>()?.concat();
        let ip = <[u8; 4]>::try_from(&*bytes).map(IpAddr::from).or(<[u8; 16]>::try_from(&*bytes).map(IpAddr::from));
        Some((SocketAddr::new(ip.ok()?.to_canonical(), u16::from_str_radix(port, 16).ok()?), inode.parse().ok()?))
    };
    tables.lines().filter_map(row).collect()
}

/// The inodes of the sockets that these processes hold.
fn sockets_of(pids: &[i32]) -> BTreeSet<u64> {
    let entries = pids.iter().flat_map(|pid| fs::read_dir(format!("/proc/{pid}/fd"))).flatten().flatten();
    let inode = |entry: fs::DirEntry| {
        fs::read_link(entry.path()).ok()?.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
    };
    entries.filter_map(inode).collect()
}

/// The name server in a container's namespace is not the task's.
const RESOLVER: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11));
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listener_is_found_with_its_address_and_its_owner() {
        let listener = std::net::TcpListener::bind("127.0.0.7:0").expect("the loopback has a free port");
        let address = listener.local_addr().expect("it is bound");
        let found = listeners(&fs::read_to_string("/proc/self/net/tcp").expect("/proc is mounted"));
        let (_, inode) = found.iter().find(|(it, _)| *it == address).expect("it listens");
        assert!(sockets_of(&[std::process::id().cast_signed()]).contains(inode));
    }
}
