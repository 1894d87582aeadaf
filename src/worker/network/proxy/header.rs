//! Headers of HAProxy's PROXY protocol, which tell a backend the address of the client.

use std::net::{IpAddr, SocketAddr};

use skep_base::types::object::Protocol;

/// The header for a version; empty for none, and for UDP with version 1, which has no form for it.
pub fn encode(version: Option<u8>, protocol: Protocol, client: SocketAddr, local: SocketAddr) -> Vec<u8> {
    // A socket on `::` shows IPv4 clients with mapped addresses.
    let (source, destination) = match (client.ip().to_canonical(), local.ip().to_canonical()) {
        (source @ IpAddr::V4(_), IpAddr::V6(_)) => (source, IpAddr::from([0; 4])),
        addresses => addresses,
    };
    match (version, protocol) {
        (Some(1), Protocol::Tcp) => {
            let family = if source.is_ipv4() { "TCP4" } else { "TCP6" };
            format!("PROXY {family} {source} {destination} {} {}\r\n", client.port(), local.port()).into_bytes()
        }
        (Some(2), _) => {
            let octets = |address| match address {
                IpAddr::V4(address) => address.octets().to_vec(),
                IpAddr::V6(address) => address.octets().to_vec(),
            };
            let ports = [client.port(), local.port()].map(u16::to_be_bytes).concat();
            let addresses = [octets(source), octets(destination), ports].concat();
            let family = if source.is_ipv4() { 0x10 } else { 0x20 };
            let transport = if protocol == Protocol::Udp { 0x02 } else { 0x01 };
            [SIGNATURE, &[VERSION_2_PROXY, family | transport, 0, addresses.len() as u8], &addresses].concat()
        }
        _ => Vec::new(),
    }
}

const SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
const VERSION_2_PROXY: u8 = 0x21;

#[cfg(test)]
mod tests {
    use super::*;

    fn check(version: u8, protocol: Protocol, client: &str, local: &str) -> Vec<u8> {
        encode(Some(version), protocol, client.parse().unwrap(), local.parse().unwrap())
    }

    #[test]
    fn version_1_is_a_line_of_text() {
        assert_eq!(
            check(1, Protocol::Tcp, "[::ffff:1.2.3.4]:5", "[::ffff:6.7.8.9]:80"),
            b"PROXY TCP4 1.2.3.4 6.7.8.9 5 80\r\n"
        );
        assert_eq!(check(1, Protocol::Tcp, "[fd00::1]:5", "[::1]:80"), b"PROXY TCP6 fd00::1 ::1 5 80\r\n");
        assert_eq!(check(1, Protocol::Udp, "1.2.3.4:5", "6.7.8.9:80"), b"");
    }

    #[test]
    fn version_2_is_binary() {
        let header = check(2, Protocol::Tcp, "1.2.3.4:258", "6.7.8.9:80");
        assert_eq!(header, b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\x01\x02\x03\x04\x06\x07\x08\x09\x01\x02\0\x50");
        let header = check(2, Protocol::Udp, "[fd00::1]:5", "[::]:53");
        assert_eq!((&header[12..16], header.len()), (&[0x21, 0x22, 0, 36][..], 52));
    }
}
