//! ICMP echo over IPv4, for probes.

use std::io;
use std::net::Ipv4Addr;

use rustix::net::sockopt::{set_socket_recv_buffer_size_force, set_socket_send_buffer_size_force};
use socket2::{Domain, Protocol, Socket, Type};

use crate::sys::error::Context as _;

pub fn open() -> io::Result<Socket> {
    let open = || {
        let socket = Socket::new(Domain::IPV4, Type::RAW.nonblocking(), Some(Protocol::ICMPV4))?;
        // Probes to silent peers wait for ARP in the send buffer, and must leave room for those to the others. The default
        // sizes do for a few dozen peers.
        let _ = set_socket_send_buffer_size_force(&socket, BUFFER_BYTES);
        let _ = set_socket_recv_buffer_size_force(&socket, BUFFER_BYTES);
        io::Result::Ok(socket)
    };
    open().context("cannot open an ICMP socket")
}

/// The source of an IPv4 packet that is a reply to [`ECHO_REQUEST`].
pub fn replier(packet: &[u8]) -> Option<Ipv4Addr> {
    let source: [u8; 4] = packet.get(12..16)?.try_into().ok()?;
    let message = packet.get(usize::from(packet[0] & 0x0f) * 4..)?;
    (message.first() == Some(&0) && message.get(4..8) == ECHO_REQUEST.get(4..)).then(|| source.into())
}

/// Type 8, code 0, the checksum, and `skep` as the identifier and the sequence number (RFC 792). Zeros may follow it.
pub const ECHO_REQUEST: [u8; 8] = [8, 0, 0x1f, 0x24, b's', b'k', b'e', b'p'];
/// The identifier and the sequence number of [`ECHO_REQUEST`] and its reply.
pub const ECHO_TAG: u32 = u32::from_be_bytes(*b"skep");
const BUFFER_BYTES: usize = 4 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_request_has_a_valid_checksum() {
        let sum: u32 = ECHO_REQUEST.chunks(2).map(|word| u32::from(u16::from_be_bytes([word[0], word[1]]))).sum();
        assert_eq!((sum & 0xffff) + (sum >> 16), 0xffff);
    }

    #[test]
    fn only_a_reply_to_the_request_is_an_answer() {
        let header = [0x45, 0, 0, 28, 0, 0, 0, 0, 64, 1, 0, 0, 10, 0, 1, 2, 10, 0, 1, 1];
        let check = |message: &[u8]| replier(&[&header[..], message].concat());
        assert_eq!(check(b"\0\0\0\0skep"), Some([10, 0, 1, 2].into()));
        assert_eq!([&ECHO_REQUEST[..], b"\0\0\0\0ping", b""].map(check), [None; 3]);
        assert_eq!(replier(&header[..3]), None);
    }
}
