//! A socket with its TLS session, frame parser and send queues.

use std::io::{self, IoSlice, Read, Write};

use mio::event::Source;
use mio::net::{TcpStream, UnixStream};
use mio::{Interest, Registry, Token};

use super::wire::{Parser, SendQueues};
use skep_base::sys::socket::WithoutSigpipe;

/// Bytes read from a socket with one system call.
pub(super) const READ: usize = 64 << 10;
/// The most plaintext bytes that one read can yield, including a partial record that TLS had buffered.
pub(super) const PLAIN: usize = READ + (32 << 10);
/// The target size of one write. An urgent frame waits behind at most this many bytes plus one frame.
const WRITE: usize = 128 << 10;
/// The capacity that the write buffer may keep after a flush.
const KEEP: usize = 1 << 20;

/// A connected stream socket.
#[derive(Debug)]
pub(super) enum Socket {
    Tcp(TcpStream),
    Unix(UnixStream),
}

/// Why a link failed.
#[derive(Debug)]
pub(super) enum LinkError {
    /// The socket failed.
    Socket(io::Error),
    /// TLS failed, or the other side sent an alert.
    Tls(rustls::Error),
}

impl From<io::Error> for LinkError {
    fn from(error: io::Error) -> Self {
        Self::Socket(error)
    }
}

/// The result of one read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Received {
    /// Bytes read from the socket.
    pub raw: usize,
    /// Plaintext bytes now in the buffer.
    pub plain: usize,
    /// The socket is empty until its next readiness event.
    pub drained: bool,
    /// The other side has closed its sending half.
    pub ended: bool,
}

/// What a flush did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Sent {
    /// Bytes written to the socket.
    pub raw: usize,
    /// Frames taken from the send queues.
    pub frames: u64,
    /// The number of system calls made.
    pub calls: u64,
    /// The socket's send buffer is full.
    pub blocked: bool,
}

/// A socket, its TLS state if it has any, and frames on their way in and out.
#[derive(Debug)]
pub(super) struct Link {
    socket: Socket,
    tls: Option<Box<rustls::Connection>>,
    pub parser: Parser,
    /// Frames that wait to be sent.
    pub lanes: SendQueues,
    /// The rest of a short write; the bytes before `unsent_start` have been sent since. Unused with TLS, which has its
    /// own buffer.
    unsent: Vec<u8>,
    unsent_start: usize,
    /// The socket is registered for writable events.
    waits_for_room: bool,
}

impl Link {
    pub(super) fn new(socket: Socket, tls: Option<rustls::Connection>) -> Self {
        Self {
            socket,
            tls: tls.map(|mut tls| {
                // Lift rustls's buffer limit. `flush` bounds the buffer instead: it adds no data while TLS has unsent
                // output.
                tls.set_buffer_limit(None);
                Box::new(tls)
            }),
            parser: Parser::default(),
            lanes: SendQueues::default(),
            unsent: Vec::new(),
            unsent_start: 0,
            waits_for_room: false,
        }
    }

    pub(super) const fn socket(&self) -> &Socket {
        &self.socket
    }

    /// The TLS state; `None` on the local socket.
    pub(super) fn tls(&self) -> Option<&rustls::Connection> {
        self.tls.as_deref()
    }

    pub(super) fn is_handshaking(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.is_handshaking())
    }

    /// Whether the first TLS message was processed, so that the handshake needs only one more from the other side.
    pub(super) fn has_answered(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.protocol_version().is_some())
    }

    pub(super) fn has_output(&self) -> bool {
        !self.lanes.is_empty() || !self.unsent.is_empty() || self.tls.as_ref().is_some_and(|tls| tls.wants_write())
    }

    /// Whether the last flush blocked on a full socket.
    pub(super) const fn waits_for_room(&self) -> bool {
        self.waits_for_room
    }

    /// Registers for readable events, and for writable events if `room` is set. A Unix socket reports writable after
    /// every read by the other side, so always registering for both would double the wake-ups.
    pub(super) fn register(&mut self, registry: &Registry, token: Token, room: bool) -> io::Result<()> {
        self.waits_for_room = room;
        let interest = if room { Interest::READABLE | Interest::WRITABLE } else { Interest::READABLE };
        registry.register(&mut self.socket, token, interest)
    }

    /// Turns writable events on or off.
    pub(super) fn want_room(&mut self, registry: &Registry, token: Token, room: bool) -> io::Result<()> {
        if room == self.waits_for_room {
            return Ok(());
        }
        self.waits_for_room = room;
        let interest = if room { Interest::READABLE | Interest::WRITABLE } else { Interest::READABLE };
        registry.reregister(&mut self.socket, token, interest)
    }

    /// Reads once from the socket; plain bytes land in `plain`, which must have room for [`PLAIN`].
    pub(super) fn read(&mut self, raw: &mut [u8], plain: &mut [u8]) -> Result<Received, LinkError> {
        let Some(tls) = self.tls.as_mut() else {
            let Some(length) = read_some(&mut self.socket, &mut plain[..READ])? else {
                return Ok(Received { drained: true, ..Received::default() });
            };
            return Ok(Received { raw: length, plain: length, drained: length < READ, ended: length == 0 });
        };
        let Some(length) = read_some(&mut self.socket, &mut raw[..READ])? else {
            return Ok(Received { drained: true, ..Received::default() });
        };
        let mut received = Received { raw: length, plain: 0, drained: length < READ, ended: length == 0 };
        let mut input = &raw[..length];
        while !input.is_empty() && !received.ended {
            received.ended = tls.read_tls(&mut input)? == 0;
            match tls.process_new_packets() {
                Ok(state) => received.ended |= state.peer_has_closed(),
                Err(error) => {
                    // Send the TLS alert, so that the other side learns the reason.
                    let _ = tls.write_tls(&mut self.socket);
                    return Err(LinkError::Tls(error));
                }
            }
            while received.plain < plain.len() {
                match tls.reader().read(&mut plain[received.plain..]) {
                    Ok(0) => break,
                    Ok(length) => received.plain += length,
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Ok(received)
    }

    /// Reads and discards input. Returns true at the end of the stream or on an error.
    pub(super) fn discard(&mut self, raw: &mut [u8]) -> bool {
        // Bounded, so that an endless sender cannot stall the loop. The deadline closes such a connection.
        for _ in 0..16 {
            match read_some(&mut self.socket, raw) {
                Ok(Some(0)) | Err(_) => return true,
                Ok(Some(_)) => {}
                Ok(None) => return false,
            }
        }
        false
    }

    /// Sends as much as the socket takes.
    pub(super) fn flush(&mut self, staging: &mut Vec<u8>) -> io::Result<Sent> {
        let mut sent = Sent::default();
        let result =
            if self.tls.is_some() { self.flush_tls(staging, &mut sent) } else { self.flush_plain(staging, &mut sent) };
        staging.clear();
        if staging.capacity() > KEEP {
            staging.shrink_to(KEEP);
        }
        result.map(|()| sent)
    }

    fn flush_plain(&mut self, staging: &mut Vec<u8>, sent: &mut Sent) -> io::Result<()> {
        loop {
            while self.unsent_start < self.unsent.len() {
                sent.calls += 1;
                match write_some(&mut self.socket, &self.unsent[self.unsent_start..])? {
                    Some(length) => {
                        self.unsent_start += length;
                        sent.raw += length;
                    }
                    None => {
                        sent.blocked = true;
                        return Ok(());
                    }
                }
            }
            // Free the buffer, so that idle connections hold no write memory.
            self.unsent = Vec::new();
            self.unsent_start = 0;
            staging.clear();
            sent.frames += self.lanes.fill(staging, WRITE);
            if staging.is_empty() {
                return Ok(());
            }
            let length = write_some(&mut self.socket, staging)?.unwrap_or(0);
            sent.calls += 1;
            sent.raw += length;
            self.unsent.extend_from_slice(&staging[length..]);
        }
    }

    fn flush_tls(&mut self, staging: &mut Vec<u8>, sent: &mut Sent) -> io::Result<()> {
        let Some(tls) = self.tls.as_mut() else { return Ok(()) };
        loop {
            while tls.wants_write() {
                sent.calls += 1;
                match tls.write_tls(&mut self.socket) {
                    Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                    Ok(length) => sent.raw += length,
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                        sent.blocked = true;
                        return Ok(());
                    }
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(error) => return Err(error),
                }
            }
            if tls.is_handshaking() {
                return Ok(());
            }
            staging.clear();
            sent.frames += self.lanes.fill(staging, WRITE);
            if staging.is_empty() {
                return Ok(());
            }
            // Write many frames at once, so that TLS encrypts few records.
            tls.writer().write_all(staging)?;
        }
    }

    /// Sends TLS `close_notify`, flushes once, and shuts the socket down for writing. Output that does not fit is lost.
    pub(super) fn end_output(&mut self, staging: &mut Vec<u8>) {
        if let Some(tls) = self.tls.as_mut() {
            tls.send_close_notify();
        }
        let _ = self.flush(staging);
        let _ = match &self.socket {
            Socket::Tcp(socket) => socket.shutdown(std::net::Shutdown::Write),
            Socket::Unix(socket) => socket.shutdown(std::net::Shutdown::Write),
        };
    }

    pub(super) fn into_parts(self) -> (Socket, Option<rustls::Connection>) {
        (self.socket, self.tls.map(|tls| *tls))
    }

    pub(super) fn deregister(&mut self, registry: &Registry) {
        // Closing the socket also deregisters it, so an error is harmless.
        let _ = registry.deregister(&mut self.socket);
    }
}

/// Returns `None` if the read would block.
fn read_some(socket: &mut Socket, buffer: &mut [u8]) -> io::Result<Option<usize>> {
    loop {
        match socket.read(buffer) {
            Ok(length) => return Ok(Some(length)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

/// Returns `None` if the write would block.
fn write_some(socket: &mut Socket, bytes: &[u8]) -> io::Result<Option<usize>> {
    loop {
        match socket.write(bytes) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(length) => return Ok(Some(length)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(socket) => socket.read(buffer),
            Self::Unix(socket) => socket.read(buffer),
        }
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(socket) => WithoutSigpipe(socket).write(bytes),
            Self::Unix(socket) => WithoutSigpipe(socket).write(bytes),
        }
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match self {
            Self::Tcp(socket) => WithoutSigpipe(socket).write_vectored(slices),
            Self::Unix(socket) => WithoutSigpipe(socket).write_vectored(slices),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Source for Socket {
    fn register(&mut self, registry: &Registry, token: Token, interests: Interest) -> io::Result<()> {
        match self {
            Self::Tcp(socket) => socket.register(registry, token, interests),
            Self::Unix(socket) => socket.register(registry, token, interests),
        }
    }

    fn reregister(&mut self, registry: &Registry, token: Token, interests: Interest) -> io::Result<()> {
        match self {
            Self::Tcp(socket) => socket.reregister(registry, token, interests),
            Self::Unix(socket) => socket.reregister(registry, token, interests),
        }
    }

    fn deregister(&mut self, registry: &Registry) -> io::Result<()> {
        match self {
            Self::Tcp(socket) => socket.deregister(registry),
            Self::Unix(socket) => socket.deregister(registry),
        }
    }
}
