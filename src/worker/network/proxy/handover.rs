//! Carries the open connections and flows from one proxy thread to the next, also into a new binary of the shim.
//!
//! A new binary inherits two descriptors. One is a file in memory, with a line of JSON and then the unsent bytes. The other is a
//! Unix socket, in which all sockets and pipes are in flight (unix(7), `SCM_RIGHTS`). So a binary that does not know this format
//! closes them all at once, and cannot mistake one of them for the listener of a port.
//!
//! The next release must read the JSON, so a new field needs a default.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, IoSlice, IoSliceMut, Read as _, Seek as _, Write as _};
use std::mem::MaybeUninit;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;

use rustix::fs::{MemfdFlags, memfd_create};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use serde::{Deserialize, Serialize};
use socket2::SockRef;

use super::Port;
use super::pktinfo::Local;
use crate::executor::container::Binding;
use skep_base::types::ObjectId;

/// What a thread has left open. Nobody moves its data, and dropping it resets the connections.
#[derive(Debug, Default)]
pub struct Suspended {
    pub connections: Vec<SavedConnection>,
    pub flows: Vec<SavedFlow>,
    /// Only for ports in host mode. The sockets of other ports are inherited one by one, as 0.8.0 expects.
    pub listeners: Vec<SavedListener>,
    pub store: Store,
}

/// Owns the descriptors and the bytes that the saved connections and flows refer to.
#[derive(Debug, Default)]
pub struct Store {
    descriptors: Vec<Option<OwnedFd>>,
    bytes: Vec<u8>,
}

/// The place of a descriptor in a [`Store`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Stored(usize);

#[derive(Debug, Serialize, Deserialize)]
pub struct SavedConnection {
    pub service: ObjectId,
    pub client: Stored,
    /// `None` between two attempts of a search.
    pub backend: Option<SavedBackend>,
    /// `None` once a backend has accepted.
    pub search: Option<SavedSearch>,
    pub upstream: SavedRelay,
    pub downstream: SavedRelay,
    pub is_doubted: bool,
    /// The client was the last to send data.
    pub awaits_answer: bool,
    /// How long no data has moved.
    pub silent_ms: u64,
    /// How much longer it may stay open, if it is [draining](super::drain).
    pub drain_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct SavedBackend {
    pub socket: Stored,
    pub address: SocketAddr,
    pub is_in_tunnel: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct SavedSearch {
    pub port: Port,
    pub client: SocketAddr,
    pub proxy_protocol: Option<u8>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct SavedRelay {
    pub has_begun: bool,
    pub is_done: bool,
    pub unsent: Range<usize>,
    /// The reading and the writing end of a pipe, and the number of bytes in it.
    pub pipe: Option<(Stored, Stored, usize)>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct SavedFlow {
    pub service: ObjectId,
    pub port: Port,
    pub client: SocketAddr,
    pub local: Option<Local>,
    /// The address of the socket at which the client's last datagram arrived.
    pub listener: Option<SocketAddr>,
    pub backend: SavedBackend,
    pub header: Vec<u8>,
    /// The client's next datagram takes this flow, and not a later one.
    pub is_current: bool,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct SavedListener {
    pub task: ObjectId,
    pub binding: Binding,
    pub container: Ipv4Addr,
    pub socket: Stored,
}

/// The first line of the file. The type is generic so that it can be written from references.
#[derive(Serialize, Deserialize)]
struct Manifest<C, F> {
    /// The number of the Unix socket.
    carrier: RawFd,
    /// Whether each place of the store has a descriptor.
    places: Vec<bool>,
    connections: C,
    flows: F,
    #[serde(default)]
    listeners: Vec<SavedListener>,
}

impl Suspended {
    pub const fn is_empty(&self) -> bool {
        self.connections.is_empty() && self.flows.is_empty()
    }

    /// Returns the descriptors that the next binary must inherit. `self` stays whole, in case that binary cannot be executed.
    pub fn export(&self, name: &str) -> io::Result<[OwnedFd; 2]> {
        let Store { descriptors, bytes } = &self.store;
        let open: Vec<BorrowedFd<'_>> = descriptors.iter().flatten().map(OwnedFd::as_fd).collect();
        let carrier = send_descriptors(&open)?;
        let manifest = Manifest {
            carrier: carrier.as_raw_fd(),
            places: descriptors.iter().map(Option::is_some).collect(),
            connections: &self.connections,
            flows: &self.flows,
            listeners: self.listeners.clone(),
        };
        let mut file = File::from(memfd_create(name, MemfdFlags::CLOEXEC)?);
        file.write_all(&serde_json::to_vec(&manifest)?)?;
        file.write_all(b"\n")?;
        file.write_all(bytes)?;
        file.rewind()?;
        Ok([file.into(), carrier])
    }

    /// Takes what [`Self::export`] has returned for this name out of `inherited`. The result is empty if there is nothing.
    pub fn import(name: &str, inherited: &mut Vec<OwnedFd>) -> Self {
        let Some(index) = inherited.iter().position(|descriptor| is_named(descriptor, name)) else {
            return Self::default();
        };
        let file = File::from(inherited.swap_remove(index));
        Self::read(file, inherited).unwrap_or_else(|error| {
            warn!("cannot take over the open connections of the published ports: {error}");
            Self::default()
        })
    }

    fn read(file: File, inherited: &mut Vec<OwnedFd>) -> io::Result<Self> {
        let mut reader = BufReader::new(file);
        let mut line = Vec::new();
        reader.read_until(b'\n', &mut line)?;
        let manifest: Manifest<Vec<SavedConnection>, Vec<SavedFlow>> = serde_json::from_slice(&line)?;
        let mut bytes = Vec::new();
        reader.read_to_end(&mut bytes)?;

        let index = inherited.iter().position(|descriptor| descriptor.as_raw_fd() == manifest.carrier);
        let carrier = inherited.swap_remove(index.ok_or(io::ErrorKind::NotFound)?);
        let mut received = receive_descriptors(&carrier)?.into_iter();
        let mut descriptors = Vec::new();
        for is_taken in manifest.places {
            descriptors.push(if is_taken { received.next() } else { None });
        }
        let Manifest { connections, flows, listeners, .. } = manifest;
        Ok(Self { connections, flows, listeners, store: Store { descriptors, bytes } })
    }
}

impl Store {
    pub fn put(&mut self, descriptor: impl Into<OwnedFd>) -> Stored {
        self.descriptors.push(Some(descriptor.into()));
        Stored(self.descriptors.len() - 1)
    }

    /// `None` if the new binary had no room for the descriptor.
    pub fn take(&mut self, stored: Stored) -> Option<OwnedFd> {
        self.descriptors.get_mut(stored.0)?.take()
    }

    pub fn put_bytes(&mut self, bytes: &[u8]) -> Range<usize> {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(bytes);
        start..self.bytes.len()
    }

    pub fn bytes(&self, range: Range<usize>) -> Option<&[u8]> {
        self.bytes.get(range)
    }
}

/// Returns a socket from which the descriptors can be received.
fn send_descriptors(descriptors: &[BorrowedFd<'_>]) -> io::Result<OwnedFd> {
    let (sender, carrier) = UnixStream::pair()?;
    // Nobody reads yet, so all messages must fit into the buffer. The kernel lowers the size to its maximum.
    SockRef::from(&sender).set_send_buffer_size(SEND_BUFFER_BYTES)?;
    for batch in descriptors.chunks(DESCRIPTORS_PER_MESSAGE) {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_PER_MESSAGE))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(batch));
        sendmsg(&sender, &[IoSlice::new(&[0])], &mut control, SendFlags::DONTWAIT)?;
    }
    Ok(carrier.into())
}

/// Returns the descriptors in their order, up to the first one for which this process has no room.
fn receive_descriptors(carrier: &OwnedFd) -> io::Result<Vec<OwnedFd>> {
    let mut descriptors = Vec::new();
    loop {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_PER_MESSAGE))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let flags = RecvFlags::CMSG_CLOEXEC | RecvFlags::DONTWAIT;
        match recvmsg(carrier, &mut [IoSliceMut::new(&mut [0])], &mut control, flags) {
            // The end of the stream does not show while a child process still has a copy of the sending socket.
            Ok(_) | Err(rustix::io::Errno::AGAIN) => {}
            Err(error) => return Err(error.into()),
        }
        let count_before = descriptors.len();
        for message in control.drain() {
            if let RecvAncillaryMessage::ScmRights(batch) = message {
                descriptors.extend(batch);
            }
        }
        if descriptors.len() - count_before < DESCRIPTORS_PER_MESSAGE {
            return Ok(descriptors);
        }
    }
}

/// Whether the descriptor is a file in memory with this name (memfd_create(2)).
fn is_named(descriptor: &OwnedFd, name: &str) -> bool {
    let target = fs::read_link(format!("/proc/self/fd/{}", descriptor.as_raw_fd()));
    target.is_ok_and(|target| target.to_string_lossy().starts_with(&format!("/memfd:{name}")))
}

/// The kernel's `SCM_MAX_FD`.
const DESCRIPTORS_PER_MESSAGE: usize = 253;
/// A message takes less than 1 KiB of it, and the largest [`Budget`](crate::linux::budget::Budget) needs 251 messages.
const SEND_BUFFER_BYTES: usize = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptors_keep_their_places_across_several_messages() {
        for count in [0, DESCRIPTORS_PER_MESSAGE, DESCRIPTORS_PER_MESSAGE + 2] {
            let mut suspended = Suspended::default();
            let gap = suspended.store.put(tempfile::tempfile().unwrap());
            drop(suspended.store.take(gap));
            let mut places = Vec::new();
            for length in 0..count as u64 {
                let file = tempfile::tempfile().unwrap();
                file.set_len(length).unwrap();
                places.push((length, suspended.store.put(file)));
            }
            let bytes = suspended.store.put_bytes(b"two\nlines");
            let mut inherited = Vec::from(suspended.export("test").unwrap());
            drop(suspended);

            let mut store = Suspended::import("test", &mut inherited).store;
            assert!(inherited.is_empty() && store.take(gap).is_none());
            assert_eq!(store.bytes(bytes), Some(&b"two\nlines"[..]));
            for (length, place) in places {
                assert_eq!(File::from(store.take(place).unwrap()).metadata().unwrap().len(), length);
            }
        }
    }
}
