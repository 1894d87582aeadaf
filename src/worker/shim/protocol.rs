//! What the daemon and the shim say to each other: JSON messages, each after its length in four bytes, big-endian.
//!
//! The shim speaks first, with [`Event::Hello`]. A new field needs a default, and a new message goes only to a peer that is known
//! to understand it. Any other change needs a new [`VERSION`].

use std::collections::BTreeMap;
use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use zeroize::Zeroize as _;

use super::calls::{Answer, Call};
use super::spec::{ContainerSpec, ProcessSpec};
use crate::executor::status::Status;
use crate::executor::{Exposure, RoutePorts};
use crate::network::state::Peers;
use skep_base::types::object::Sensitive;
use skep_base::types::workload::difference::BackendChange;
use skep_base::types::workload::{IngressPort, ProxyCounts};
use skep_base::types::{NodeId, ObjectId};

pub const VERSION: u32 = 1;

/// From the daemon to the shim.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// The first request of a connection. It is repeated when the settings change.
    Configure(ShimSettings),
    Start(Box<ProcessSpec>),
    /// Only sent to a shim that has answered a job, and so is new enough.
    StartContainer(Box<ContainerSpec>),
    /// Answers [`Event::Prepared`]: the process may start until this uptime, in nanoseconds.
    Permit(ObjectId, u64),
    Stop(ObjectId),
    Remove(ObjectId),
    Publish(Vec<IngressPort>),
    /// Changes the ports that this connection has published, for a shim that `takes_differences`. A shim that has other ports
    /// ends the connection, and the next one begins with all ports.
    ChangeBackends(Vec<BackendChange>),
    /// With a number that the answer repeats.
    Call(u64, Call),
    /// The node has left the swarm: removes all tasks and closes all ports.
    Clear,
    /// Closes the published ports at these listeners of a daemon that is starting. It has a connection of its own, so it does
    /// no harm that an older shim ends the connection.
    LeaveFree(Vec<(String, SocketAddr)>),
}

/// What the shim must know of its node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ShimSettings {
    pub listen_ip: IpAddr,
    pub task_ports: RangeInclusive<u16>,
    #[serde(default)]
    pub node: NodeId,
    #[serde(default)]
    pub exposure: Exposure,
    #[serde(default)]
    pub peers: Peers,
    /// With `None` the shim keeps those that it has.
    #[serde(default)]
    pub route_ports: Option<RoutePorts>,
    /// The daemon understands [`Event::Prepared`].
    #[serde(default)]
    pub grants_permits: bool,
    /// Replaces what the shim keeps in memory for the next daemon. If it is empty, the shim keeps nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memo: Option<Sensitive>,
    /// Replaces the encoded `ManagerAccess` that the shim keeps in memory. If it is empty, the shim keeps none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub manager_access: Option<Sensitive>,
}

/// From the shim to the daemon.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    /// Has this form in every version. `unavailable` says why the shim cannot start tasks.
    Hello {
        version: u32,
        unavailable: Option<String>,
        /// The last [`ShimSettings::memo`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        memo: Option<Sensitive>,
        /// The shim understands [`Request::ChangeBackends`].
        #[serde(default)]
        takes_differences: bool,
        /// The shim uses [`ShimSettings::manager_access`].
        #[serde(default)]
        follows_managers: bool,
        /// The shim gives tasks their guards and their sockets for maps.
        #[serde(default)]
        has_guards: bool,
        /// One of its tasks has a socket for maps.
        #[serde(default)]
        serves_maps: bool,
    },
    /// All tasks. Follows `Hello`.
    Tasks(BTreeMap<ObjectId, Status>),
    Status(ObjectId, Status),
    /// A process has waited so long that it needs a [`Request::Permit`]. Repeated until it has a valid one.
    Prepared(ObjectId),
    PortErrors(BTreeMap<String, String>),
    Answer(u64, Result<Answer, String>),
    /// The shim starts no more tasks, and exits when those that it has have ended.
    Stopping,
    /// At most once a second.
    ProxyCounts(ProxyCounts),
}

/// One end of the socket. No method blocks.
#[derive(Debug)]
pub struct Connection {
    stream: UnixStream,
    input: Vec<u8>,
    output: Vec<u8>,
    written_bytes: usize,
}

impl Connection {
    pub fn new(stream: UnixStream) -> io::Result<Self> {
        stream.set_nonblocking(true)?;
        Ok(Self { stream, input: Vec::new(), output: Vec::new(), written_bytes: 0 })
    }

    /// Adds a message to what [`Self::flush`] writes. Callers bound the buffer by waiting for [`Self::is_flushed`].
    pub fn queue(&mut self, message: &impl Serialize) {
        let start = self.output.len();
        self.output.extend([0; LENGTH_BYTES]);
        serde_json::to_writer(&mut self.output, message).expect("messages have only strings as keys");
        let length = u32::try_from(self.output.len() - start - LENGTH_BYTES).unwrap_or(u32::MAX);
        self.output[start..start + LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
    }

    /// Writes as much as the socket takes.
    pub fn flush(&mut self) -> io::Result<()> {
        while self.written_bytes < self.output.len() {
            match self.stream.write(&self.output[self.written_bytes..]) {
                Ok(count) => self.written_bytes += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        std::mem::take(&mut self.output).zeroize();
        self.written_bytes = 0;
        Ok(())
    }

    pub fn is_flushed(&self) -> bool {
        self.output.is_empty()
    }

    /// The next message, or `None` if it has not arrived whole. A closed connection is an error.
    pub fn receive<T: DeserializeOwned>(&mut self) -> io::Result<Option<T>> {
        if !self.fill(LENGTH_BYTES)? {
            return Ok(None);
        }
        let length = u32::from_be_bytes(*self.input.first_chunk().expect("the length was read")) as usize;
        if length > MAX_MESSAGE_BYTES {
            return Err(io::Error::new(io::ErrorKind::InvalidData, format!("a message has {length} bytes")));
        }
        if !self.fill(LENGTH_BYTES + length)? {
            return Ok(None);
        }
        let message = serde_json::from_slice(&self.input[LENGTH_BYTES..]);
        std::mem::take(&mut self.input).zeroize();
        // The parser's own text may quote the message, and with it a secret.
        let invalid = |error: serde_json::Error| format!("a message is invalid at byte {}", error.column());
        message.map(Some).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, invalid(error)))
    }

    /// Reads until the input has `size_bytes`; false if the socket has no more for now.
    fn fill(&mut self, size_bytes: usize) -> io::Result<bool> {
        let missing = size_bytes.saturating_sub(self.input.len());
        self.input.reserve_exact(missing);
        match (&self.stream).take(missing as u64).read_to_end(&mut self.input) {
            Ok(count) if count == missing => Ok(true),
            Ok(_) => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the connection was closed")),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
            Err(error) => Err(error),
        }
    }
}

impl AsFd for Connection {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}

const LENGTH_BYTES: usize = 4;
/// Room for hundreds of secrets of the largest size in one task.
const MAX_MESSAGE_BYTES: usize = 1 << 30;

#[cfg(test)]
mod tests {
    use super::*;

    fn pair() -> (Connection, Connection) {
        let (left, right) = UnixStream::pair().unwrap();
        (Connection::new(left).unwrap(), Connection::new(right).unwrap())
    }

    #[test]
    fn messages_larger_than_the_socket_buffer_arrive_whole_and_in_order() {
        let (mut sender, mut receiver) = pair();
        let sent = [Sensitive((0..=255).cycle().take(1 << 20).collect()), Sensitive(b"short".to_vec())];
        for message in &sent {
            sender.queue(message);
        }
        let mut received: Vec<Sensitive> = Vec::new();
        while received.len() < sent.len() {
            sender.flush().unwrap();
            received.extend(receiver.receive().unwrap());
        }
        assert_eq!(received, sent);
        drop(sender);
        assert_eq!(receiver.receive::<Sensitive>().unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }

    #[test]
    fn the_error_for_an_invalid_message_does_not_quote_it() {
        let (mut sender, mut receiver) = pair();
        sender.queue(&"hunter2");
        sender.flush().unwrap();
        let error = receiver.receive::<Request>().unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
        assert!(!error.to_string().contains("hunter2"));
    }
}
