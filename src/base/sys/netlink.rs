//! Kernel requests and change notifications over netlink(7). A socket belongs to the network namespace in which it was
//! opened.
//!
//! netlink-packet-route has the types of most messages of rtnetlink, and [`encode`] makes the body of a request from one.
//! [`attribute`] serves the other families.
//!
//! Not here: what the messages of each family mean.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use netlink_packet_core::{Emitable, NLM_F_DUMP_INTR, NetlinkBuffer};
use rustix::io::Errno;
use rustix::net::netlink::{GENERIC, NETFILTER, SOCK_DIAG, SocketAddrNetlink};
use rustix::net::sockopt::{Timeout, set_socket_send_buffer_size_force, set_socket_timeout};
use rustix::net::{AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType};

#[derive(Debug)]
pub struct Netlink(OwnedFd);

impl Netlink {
    /// For links, addresses and routes.
    pub fn route() -> io::Result<Self> {
        Self::open(None)
    }

    /// For nftables and connection tracking.
    pub fn netfilter() -> io::Result<Self> {
        Self::open(Some(NETFILTER))
    }

    /// For lists of sockets.
    pub fn sock_diag() -> io::Result<Self> {
        Self::open(Some(SOCK_DIAG))
    }

    /// For the families that modules register by name.
    pub fn generic() -> io::Result<Self> {
        Self::open(Some(GENERIC))
    }

    fn open(protocol: Option<Protocol>) -> io::Result<Self> {
        let socket = rustix::net::socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, protocol)?;
        set_socket_timeout(&socket, Timeout::Recv, Some(RECEIVE_TIMEOUT))?;
        Ok(Self(socket))
    }

    /// Lists the objects of a kind, and parses each message body with `read`. Retries if the list changed during the
    /// dump, because an object may then be missing.
    pub fn dump<T>(&self, kind: u16, body: &[u8], read: impl Fn(&[u8]) -> Option<T>) -> io::Result<Vec<T>> {
        let mut found = Vec::new();
        for _ in 0..DUMP_ATTEMPTS {
            found.clear();
            if self.call(kind, libc::NLM_F_DUMP, body, |body| found.extend(read(body)))? {
                break;
            }
        }
        Ok(found)
    }

    /// Asks for a change, and waits for the result.
    pub fn change(&self, kind: u16, body: &[u8]) -> io::Result<()> {
        self.call(kind, libc::NLM_F_ACK, body, |_| {}).map(drop)
    }

    /// As [`Self::change`], for an object that may not exist yet.
    pub fn create(&self, kind: u16, body: &[u8]) -> io::Result<()> {
        self.call(kind, libc::NLM_F_ACK | libc::NLM_F_CREATE, body, |_| {}).map(drop)
    }

    /// As [`Self::create`], but an object that exists stays as it is, which is an error.
    pub fn create_new(&self, kind: u16, body: &[u8]) -> io::Result<()> {
        self.call(kind, libc::NLM_F_ACK | libc::NLM_F_CREATE | libc::NLM_F_EXCL, body, |_| {}).map(drop)
    }

    /// Asks for one object, and parses the answer's body with `read`.
    pub fn get<T>(&self, kind: u16, body: &[u8], read: impl Fn(&[u8]) -> Option<T>) -> io::Result<Option<T>> {
        let mut found = None;
        self.call(kind, libc::NLM_F_ACK, body, |body| found = read(body))?;
        Ok(found)
    }

    /// Has a subsystem of netfilter apply all of these messages or none. Each has its type, its flags and its body.
    /// After an error, further errors may wait in the socket, so it must not be used again.
    pub fn transaction(&self, subsystem: u16, messages: &[(u16, i32, Vec<u8>)]) -> io::Result<()> {
        let bracket = |kind: i32| message(kind as u16, 0, &[[0, 0], subsystem.to_be_bytes()].concat());
        let mut batch = bracket(libc::NFNL_MSG_BATCH_BEGIN);
        for (index, (kind, flags, body)) in messages.iter().enumerate() {
            // The kernel answers after the batch: with its errors, and then with this one acknowledgement.
            let ack = if index + 1 == messages.len() { libc::NLM_F_ACK } else { 0 };
            batch.extend(message((subsystem << 8) | kind, flags | ack, body));
        }
        batch.extend(bracket(libc::NFNL_MSG_BATCH_END));
        if batch.len() > MAX_DATAGRAM_BYTES {
            // A batch is one datagram. If the buffer stays too small for it, `send` says so.
            let _ = set_socket_send_buffer_size_force(&self.0, batch.len());
        }
        self.exchange(&batch, &mut |_| {}).map(drop)
    }

    /// Subscribes the socket to the notifications of the multicast groups in the bit mask `groups`.
    pub fn subscribe(self, groups: u32) -> io::Result<Self> {
        rustix::net::bind(&self.0, &SocketAddrNetlink::new(0, groups))?;
        Ok(self)
    }

    /// Discards pending notifications without blocking, and returns whether there were any.
    pub fn take_notices(&self) -> bool {
        // `NOBUFS` means that the kernel dropped notifications, so treat this error as a notification.
        let take =
            || matches!(rustix::net::recv(&self.0, &mut [0; 1], RecvFlags::DONTWAIT), Ok(_) | Err(Errno::NOBUFS));
        (0..MAX_NOTICES).take_while(|_| take()).count() > 0
    }

    /// Sends a request, and passes each reply to `on_answer`. Returns false if a concurrent change interrupted a dump.
    fn call(&self, kind: u16, flags: i32, body: &[u8], mut on_answer: impl FnMut(&[u8])) -> io::Result<bool> {
        self.exchange(&message(kind, flags, body), &mut on_answer)
    }

    fn exchange(&self, request: &[u8], on_answer: &mut dyn FnMut(&[u8])) -> io::Result<bool> {
        rustix::net::send(&self.0, request, SendFlags::empty())?;
        let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
        let mut is_consistent = true;
        loop {
            let (length, _) =
                rustix::io::retry_on_intr(|| rustix::net::recv(&self.0, &mut buffer[..], RecvFlags::empty()))?;
            let mut rest = &buffer[..length];
            while !rest.is_empty() {
                let answer = NetlinkBuffer::new(rest).map_err(|_| io::ErrorKind::InvalidData)?;
                let body = answer.payload();
                is_consistent &= answer.flags() & NLM_F_DUMP_INTR == 0;
                if matches!(i32::from(answer.message_type()), libc::NLMSG_DONE | libc::NLMSG_ERROR) {
                    return match body.first_chunk().map_or(0, |code| i32::from_ne_bytes(*code)) {
                        code @ -4095..0 => Err(Errno::from_raw_os_error(-code).into()),
                        _ => Ok(is_consistent),
                    };
                }
                on_answer(body);
                rest = rest.get(answer.length().next_multiple_of(4) as usize..).unwrap_or_default();
            }
        }
    }
}

impl AsFd for Netlink {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

fn message(kind: u16, flags: i32, body: &[u8]) -> Vec<u8> {
    let length = (HEADER_BYTES + body.len()) as u32;
    let flags = (libc::NLM_F_REQUEST | flags) as u16;
    [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8], body].concat()
}

/// Encodes the body of a request. Fails if an attribute exceeds 64 KiB.
pub fn encode(message: &impl Emitable) -> io::Result<Vec<u8>> {
    let mut body = Vec::new();
    message.emit(&mut body).map_err(|_| io::ErrorKind::InvalidInput)?;
    Ok(body)
}

/// The value of a nested attribute. `path` lists the attribute types from the outermost to the innermost.
pub fn value<'a>(attributes: &'a [u8], path: &[u16]) -> Option<&'a [u8]> {
    path.iter().try_fold(attributes, |inner, kind| find(inner, *kind)?.get(4..))
}

/// A [`value`] of a fixed size.
pub fn array<const N: usize>(attributes: &[u8], path: &[u16]) -> Option<[u8; N]> {
    value(attributes, path)?.try_into().ok()
}

/// A [`value`] that is a string; empty if there is none.
pub fn text(attributes: &[u8], path: &[u16]) -> String {
    String::from_utf8_lossy(value(attributes, path).unwrap_or_default()).trim_end_matches('\0').to_owned()
}

/// Finds the attribute of type `wanted`, and returns it including its header.
pub fn find(mut attributes: &[u8], wanted: u16) -> Option<&[u8]> {
    loop {
        let &[a, b, c, d] = attributes.first_chunk()?;
        let length = usize::from(u16::from_ne_bytes([a, b])).max(4);
        if u16::from_ne_bytes([c, d]) & libc::NLA_TYPE_MASK as u16 == wanted {
            return attributes.get(..length);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}

/// Encodes an attribute that is a string.
pub fn text_attribute(kind: u16, text: &str) -> Vec<u8> {
    attribute(kind, &[text.as_bytes(), &[0]].concat())
}

/// Encodes an attribute that consists of others.
pub fn nested(kind: u16, attributes: &[Vec<u8>]) -> Vec<u8> {
    attribute(kind | libc::NLA_F_NESTED as u16, &attributes.concat())
}

/// Encodes an attribute.
pub fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = 4 + value.len();
    let mut bytes = [&(length as u16).to_ne_bytes(), &kind.to_ne_bytes(), value].concat();
    bytes.resize(length.next_multiple_of(4), 0);
    bytes
}

/// The size of `nlmsghdr`.
const HEADER_BYTES: usize = 16;
/// The largest datagram that the kernel sends in a dump.
const MAX_DATAGRAM_BYTES: usize = 32_768;
const DUMP_ATTEMPTS: usize = 5;
/// The most notifications discarded in one call. A socket's buffer holds fewer.
const MAX_NOTICES: usize = 4096;
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attribute_is_found_after_the_padding_of_another() {
        let attributes = [text_attribute(1, "padded"), text_attribute(2, "abc")].concat();
        assert_eq!([1, 2, 3].map(|kind| text(&attributes, &[kind])), ["padded", "abc", ""]);
        assert_eq!(value(&attributes[..attributes.len() - 1], &[2]), None);
    }
}
