//! Lists and deletes entries of the kernel's connection tracking over netlink, in the calling thread's namespace.
//!
//! The kernel translates all packets of a flow as it did the first, so a flow leaves a task only when its entry is deleted.
//! The `conntrack` program could do that, but few machines have it. The format is that of `nfnetlink_conntrack.h`.

use std::io;
use std::net::Ipv4Addr;

use skep_base::sys::netlink::{Netlink, array, find};

/// An IPv4 entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flow {
    /// The address that the client sends to.
    pub destination: Ipv4Addr,
    /// The address that this is translated to.
    pub backend: Ipv4Addr,
    /// It is a TCP or SCTP connection that the backend has answered, which no other backend can take over.
    pub is_established: bool,
    /// The port that the client sends to, if the flow is UDP.
    pub udp_port: Option<u16>,
}

/// Deletes the flows that `is_stale` selects.
pub fn delete_flows(is_stale: impl Fn(Flow) -> bool) -> io::Result<()> {
    delete_flows_through(&Netlink::netfilter()?, &is_stale)
}

/// The same in the namespace of a socket.
pub fn delete_flows_through(socket: &Netlink, is_stale: &dyn Fn(Flow) -> bool) -> io::Result<()> {
    // For a list the kernel visits every bucket of a table that all namespaces share, which takes milliseconds.
    if !has_flows(socket)? {
        return Ok(());
    }
    let key_if_stale = |body: &[u8]| {
        let (flow, key) = parse(body.get(IPV4_HEADER.len()..)?)?;
        is_stale(flow).then(|| [&IPV4_HEADER, key].concat())
    };
    socket.dump(GET, &IPV4_HEADER, key_if_stale)?.iter().try_for_each(|key| match socket.change(DELETE, key) {
        // It has expired meanwhile.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    })
}

/// Whether the namespace of a socket has any entry. One that has expired counts until the kernel collects it.
pub fn has_flows(socket: &Netlink) -> io::Result<bool> {
    let count = |body: &[u8]| array(body.get(IPV4_HEADER.len()..)?, &[STATISTICS_ENTRIES]).map(u32::from_be_bytes);
    Ok(socket.get(GET_STATISTICS, &IPV4_HEADER, count)? != Some(0))
}

/// A flow, and the attribute that names it in a request.
///
/// That is the tuple of its replies, which has the backend's address. The other tuple may name a new flow to another backend
/// by the time of the request, because a busy client soon uses its port again.
fn parse(entry: &[u8]) -> Option<(Flow, &[u8])> {
    let address = |tuple, side| array::<4>(entry, &[tuple, TUPLE_IP, side]).map(Ipv4Addr::from);
    let [protocol] = array(entry, &[TUPLE_ORIGINAL, TUPLE_PROTOCOL, PROTOCOL_NUMBER])?;
    let has_reply = u32::from_be_bytes(array(entry, &[STATUS])?) & SEEN_REPLY != 0;
    let port = array(entry, &[TUPLE_ORIGINAL, TUPLE_PROTOCOL, PROTOCOL_DESTINATION_PORT]).map(u16::from_be_bytes);
    let flow = Flow {
        destination: address(TUPLE_ORIGINAL, IP_DESTINATION)?,
        backend: address(TUPLE_REPLY, IP_SOURCE)?,
        is_established: has_reply && matches!(protocol.into(), libc::IPPROTO_TCP | libc::IPPROTO_SCTP),
        udp_port: if i32::from(protocol) == libc::IPPROTO_UDP { port } else { None },
    };
    Some((flow, find(entry, TUPLE_REPLY)?))
}

/// `nfgenmsg`.
const IPV4_HEADER: [u8; 4] = [libc::AF_INET as u8, 0, 0, 0];
const GET: u16 = 0x101;
const DELETE: u16 = 0x102;
const GET_STATISTICS: u16 = 0x105;
const STATISTICS_ENTRIES: u16 = 1;
const TUPLE_ORIGINAL: u16 = 1;
const TUPLE_REPLY: u16 = 2;
const STATUS: u16 = 3;
const TUPLE_IP: u16 = 1;
const TUPLE_PROTOCOL: u16 = 2;
const IP_SOURCE: u16 = 1;
const IP_DESTINATION: u16 = 2;
const PROTOCOL_NUMBER: u16 = 1;
const PROTOCOL_DESTINATION_PORT: u16 = 3;
const SEEN_REPLY: u32 = 1 << 1;

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::sys::netlink::{attribute, nested};
    use skep_base::sys::testing::skipped;

    const NEW: u16 = 0x100;
    const TIMEOUT: u16 = 7;
    const PROTOCOL_SOURCE_PORT: u16 = 2;
    const CLIENT: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 9);
    const SERVICE: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 2);
    const LOST_TASK: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 20);
    const OTHER_TASK: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 21);

    fn tuple(kind: u16, source: (Ipv4Addr, u16), destination: (Ipv4Addr, u16)) -> Vec<u8> {
        let addresses = [attribute(IP_SOURCE, &source.0.octets()), attribute(IP_DESTINATION, &destination.0.octets())];
        let protocol = [
            attribute(PROTOCOL_NUMBER, &[libc::IPPROTO_UDP as u8]),
            attribute(PROTOCOL_SOURCE_PORT, &source.1.to_be_bytes()),
            attribute(PROTOCOL_DESTINATION_PORT, &destination.1.to_be_bytes()),
        ];
        nested(kind, &[nested(TUPLE_IP, &addresses), nested(TUPLE_PROTOCOL, &protocol)])
    }

    /// Makes the client's port lead to `backend`, in place of where it has led.
    fn connect(socket: &Netlink, port: u16, backend: Ipv4Addr) {
        let key = [IPV4_HEADER.to_vec(), tuple(TUPLE_ORIGINAL, (CLIENT, port), (SERVICE, 80))].concat();
        // The port may have no flow yet.
        let _ = socket.change(DELETE, &key);
        let reply = tuple(TUPLE_REPLY, (backend, 80), (CLIENT, port));
        socket.create_new(NEW, &[key, reply, attribute(TIMEOUT, &60_u32.to_be_bytes())].concat()).unwrap();
    }

    #[test]
    fn a_new_flow_from_the_port_of_a_stale_one_is_not_deleted() {
        let in_new_namespace = || crate::linux::spawn::unshare_network().and_then(|()| Netlink::netfilter());
        let open_two = || Ok::<_, io::Error>((in_new_namespace()?, Netlink::netfilter()?));
        let Ok((socket, of_client)) = std::thread::scope(|scope| scope.spawn(open_two).join().unwrap()) else {
            return skipped("root");
        };
        connect(&of_client, 40_000, LOST_TASK);
        connect(&of_client, 40_001, LOST_TASK);

        let is_stale = |flow: Flow| {
            if flow.backend == LOST_TASK {
                connect(&of_client, 40_000, OTHER_TASK);
            }
            flow.backend == LOST_TASK
        };
        delete_flows_through(&socket, &is_stale).unwrap();

        let backend = |body: &[u8]| Some(parse(body.get(IPV4_HEADER.len()..)?)?.0.backend);
        assert_eq!(socket.dump(GET, &IPV4_HEADER, backend).unwrap(), [OTHER_TASK]);
    }
}
