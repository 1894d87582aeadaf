//! The non-blocking connection of one benchmark client.

use std::io::{self, Read as _, Write as _};
use std::path::Path;
use std::time::Duration;

use mio::net::UnixStream;
use mio::{Interest, Registry, Token};

use skep_base::codec::frame::{self, FrameKind, HEADER, Header};
use skep_base::types::limits::MAX_FRAME_BYTES;
use skep_transport::client::connect_unix;

/// Frames in and out of one non-blocking socket.
pub struct Connection {
    socket: UnixStream,
    token: Token,
    received: Vec<u8>,
    unsent: Vec<u8>,
    /// Whether the socket is registered for writability.
    waits_to_write: bool,
    next_stream: u32,
}

impl Connection {
    /// Connects and registers for readability.
    pub fn open(path: &Path, timeout: Duration, registry: &Registry, token: Token) -> io::Result<Self> {
        let socket = connect_unix(path, timeout)?;
        socket.set_nonblocking(true)?;
        let mut socket = UnixStream::from_std(socket);
        registry.register(&mut socket, token, Interest::READABLE)?;
        let received = Vec::new();
        let unsent = Vec::new();
        Ok(Self { socket, token, received, unsent, waits_to_write: false, next_stream: 1 })
    }

    /// Sends a request on a new stream, and returns the stream's number.
    pub fn request(&mut self, registry: &Registry, body: &[u8]) -> io::Result<u32> {
        let stream = self.next_stream;
        self.next_stream = stream.checked_add(2).unwrap_or(1);
        self.send(registry, FrameKind::Request, stream, body)?;
        Ok(stream)
    }

    /// Queues a frame, and writes as much as the socket accepts.
    pub fn send(&mut self, registry: &Registry, kind: FrameKind, stream: u32, body: &[u8]) -> io::Result<()> {
        frame::write(&mut self.unsent, kind, 0, stream, body);
        self.flush(registry)
    }

    /// Writes queued bytes until none are left or the socket would block.
    pub fn flush(&mut self, registry: &Registry) -> io::Result<()> {
        let mut sent = 0;
        let blocked = loop {
            if sent == self.unsent.len() {
                break false;
            }
            match self.socket.write(&self.unsent[sent..]) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => sent += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break true,
                Err(error) => return Err(error),
            }
        };
        self.unsent.drain(..sent);
        if blocked != self.waits_to_write {
            self.waits_to_write = blocked;
            let interest = if blocked { Interest::READABLE | Interest::WRITABLE } else { Interest::READABLE };
            registry.reregister(&mut self.socket, self.token, interest)?;
        }
        Ok(())
    }

    /// Reads all available bytes, using `chunk` as a scratch buffer.
    pub fn fill(&mut self, chunk: &mut [u8]) -> io::Result<()> {
        loop {
            match self.socket.read(chunk) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(count) => {
                    self.received.extend_from_slice(&chunk[..count]);
                    if count < chunk.len() {
                        // A short read means that the socket is drained. Later data triggers a new event.
                        return Ok(());
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }

    /// Takes the receive buffer for parsing with [`next_frame`]. Return it with [`Self::give_back`].
    pub fn take(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.received)
    }

    /// Restores the buffer from [`Self::take`], and discards its first `used` bytes.
    pub fn give_back(&mut self, mut received: Vec<u8>, used: usize) {
        received.drain(..used);
        self.received = received;
    }
}

/// Removes and returns the first frame of `received`, if that frame is complete.
pub fn next_frame<'a>(received: &mut &'a [u8]) -> io::Result<Option<(Header, &'a [u8])>> {
    let Some((head, rest)) = received.split_first_chunk::<HEADER>() else { return Ok(None) };
    let header = Header::decode(head, MAX_FRAME_BYTES).map_err(io::Error::other)?;
    let Some((body, rest)) = rest.split_at_checked(header.length as usize) else { return Ok(None) };
    *received = rest;
    Ok(Some((header, body)))
}
