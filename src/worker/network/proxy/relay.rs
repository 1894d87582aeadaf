//! Moves the bytes of one direction of a TCP connection.
//!
//! Small messages are copied through a buffer that all connections share. Bulk data is spliced through a pipe, and never
//! enters this process. A direction holds memory or a pipe only while its receiver is not ready, and reads nothing
//! meanwhile: that is the back-pressure.

use std::io::{self, Read as _, Write as _};
use std::net::Shutdown;
use std::os::fd::OwnedFd;

use mio::Interest;
use mio::event::Event;
use mio::net::TcpStream;
use rustix::io::Errno;
use rustix::net::{SendFlags, send};
use rustix::pipe::{PipeFlags, SpliceFlags, fcntl_setpipe_size, pipe_with, splice};

use super::handover::{SavedRelay, Store};
use crate::linux::budget::{Claim, Pool};

/// The events that a relay needs of its sockets.
pub const INTEREST: Interest = Interest::READABLE.add(Interest::WRITABLE).add(Interest::PRIORITY);

#[derive(Debug, Default)]
pub struct Relay {
    /// The source may have data, or have closed.
    pub is_readable: bool,
    /// A read stops short of urgent data, an error and the end of the stream. Until an event has announced one of those, a
    /// short read has emptied the socket, and whatever arrives later brings another event.
    must_drain: bool,
    /// The source has sent all its data, and closed in good order.
    is_ending: bool,
    /// Something has been given to the receiver's socket.
    pub has_begun: bool,
    /// Nothing more will be sent.
    pub is_done: bool,
    /// Data has been read or sent since [`Self::take_progress`].
    has_progressed: bool,
    /// The last read filled the buffer.
    is_bulk: bool,
    unsent: Vec<u8>,
    /// With the number of bytes in it.
    pipe: Option<(Pipe, usize)>,
}

/// What all relays share.
#[derive(Debug)]
pub struct Buffers {
    block: Vec<u8>,
    pipes: Vec<Pipe>,
    /// All pipes, spare or in use. Without a pipe, data is copied.
    pool: Pool,
}

#[derive(Debug)]
struct Pipe {
    reader: OwnedFd,
    writer: OwnedFd,
    _claim: Claim,
}

impl Relay {
    /// The first event of the source tells again whether it has data, or has closed.
    pub fn resume(saved: SavedRelay, store: &mut Store, buffers: &Buffers) -> Option<Self> {
        let SavedRelay { has_begun, is_done, unsent, pipe } = saved;
        let mut relay = Self { has_begun, is_done, unsent: store.bytes(unsent)?.to_vec(), ..Self::default() };
        if let Some((reader, writer, count)) = pipe {
            let pipe = Pipe { reader: store.take(reader)?, writer: store.take(writer)?, _claim: buffers.pool.force(1) };
            relay.pipe = Some((pipe, count));
        }
        Some(relay)
    }

    pub fn suspend(self, store: &mut Store) -> SavedRelay {
        SavedRelay {
            has_begun: self.has_begun,
            is_done: self.is_done,
            unsent: store.put_bytes(&self.unsent),
            pipe: self.pipe.map(|(pipe, count)| (store.put(pipe.reader), store.put(pipe.writer), count)),
        }
    }

    /// Returns whether data has moved since the last call.
    pub const fn take_progress(&mut self) -> bool {
        std::mem::replace(&mut self.has_progressed, false)
    }

    /// Whether data waits for the receiver.
    pub const fn is_blocked(&self) -> bool {
        !self.is_done && (!self.unsent.is_empty() || self.pipe.is_some())
    }

    /// Sends `bytes` ahead of the source's data.
    pub fn prepend(&mut self, bytes: Vec<u8>) {
        self.unsent = bytes;
        self.has_begun = true;
    }

    /// Takes an event of the source.
    pub fn on_event(&mut self, event: &Event) {
        self.is_readable |= event.is_readable() || event.is_error();
        self.must_drain |= event.is_read_closed() || event.is_priority() || event.is_error();
        self.is_ending = event.is_read_closed() && !event.is_error();
    }

    /// Moves data for one turn, and returns whether more can be moved at once. An error is the source's.
    pub fn pump(&mut self, source: &TcpStream, sink: &TcpStream, buffers: &mut Buffers) -> io::Result<bool> {
        for _ in 0..READS_PER_TURN {
            if self.is_done || !self.flush(sink, buffers) || !self.is_readable {
                return Ok(false);
            }
            self.is_bulk = self.is_bulk && self.splice_from(source, buffers)?;
            if !self.is_bulk {
                self.copy(source, sink, &mut buffers.block)?;
            }
        }
        Ok(true)
    }

    fn copy(&mut self, mut source: &TcpStream, sink: &TcpStream, block: &mut [u8]) -> io::Result<()> {
        match source.read(block) {
            Ok(0) => {
                self.is_done = true;
                self.has_begun = true;
                // If the receiver is gone, the other direction finds that out.
                let _ = sink.shutdown(Shutdown::Write);
            }
            Ok(count) => {
                self.is_bulk = count == block.len();
                self.has_begun = true;
                self.has_progressed = true;
                self.is_readable = self.is_bulk || self.must_drain;
                // The last data waits for the `shutdown` that follows, and shares its packet.
                let more = if self.is_ending { SendFlags::MORE } else { SendFlags::empty() };
                // `flush` meets an error again.
                let written = send(sink, &block[..count], more | SendFlags::NOSIGNAL).unwrap_or(0);
                self.unsent = block[written..count].to_vec();
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.is_readable = false,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// False if nothing was moved. A plain read then tells the end of the stream from an empty socket, and gets past
    /// urgent data, which stops `splice`.
    fn splice_from(&mut self, source: &TcpStream, buffers: &mut Buffers) -> io::Result<bool> {
        let Some(pipe) = buffers.take_pipe() else { return Ok(false) };
        match splice(source, None, &pipe.writer, None, PIPE_BYTES, SpliceFlags::NONBLOCK) {
            Ok(count @ 1..) => self.pipe = Some((pipe, count)),
            Ok(0) | Err(Errno::AGAIN | Errno::INTR | Errno::INVAL | Errno::NOSYS) => buffers.return_pipe(pipe),
            Err(error) => return Err(error.into()),
        }
        Ok(self.pipe.is_some())
    }

    /// Returns whether all that was read has been sent. A receiver that is gone ends only this direction, because its
    /// last answer may still be on the way back.
    fn flush(&mut self, sink: &TcpStream, buffers: &mut Buffers) -> bool {
        let result = self.try_flush(sink, buffers);
        self.is_done |= result.as_ref().is_err_and(|error| error.kind() != io::ErrorKind::WouldBlock);
        result.is_ok()
    }

    fn try_flush(&mut self, mut sink: &TcpStream, buffers: &mut Buffers) -> io::Result<()> {
        while !self.unsent.is_empty() {
            let written = sink.write(&self.unsent)?;
            self.unsent = self.unsent.split_off(written);
            self.has_progressed = true;
        }
        while let Some((pipe, count @ 1..)) = &mut self.pipe {
            *count -= splice(&pipe.reader, None, sink, None, *count, SpliceFlags::NONBLOCK)?;
            self.has_progressed = true;
        }
        if let Some((pipe, _)) = self.pipe.take() {
            buffers.return_pipe(pipe);
        }
        Ok(())
    }
}

impl Buffers {
    pub fn new(most_pipes: usize) -> Self {
        Self { block: vec![0; BLOCK_BYTES], pipes: Vec::new(), pool: Pool::new(most_pipes) }
    }

    fn take_pipe(&mut self) -> Option<Pipe> {
        self.pipes.pop().or_else(|| {
            let claim = self.pool.claim(1)?;
            let (reader, writer) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK).ok()?;
            // A smaller pipe works too.
            let _ = fcntl_setpipe_size(&writer, PIPE_BYTES);
            Some(Pipe { reader, writer, _claim: claim })
        })
    }

    /// The pipe must be empty.
    fn return_pipe(&mut self, pipe: Pipe) {
        if self.pipes.len() < SPARE_PIPES {
            self.pipes.push(pipe);
        }
    }
}

const BLOCK_BYTES: usize = 32 << 10;
const PIPE_BYTES: usize = 512 << 10;
const SPARE_PIPES: usize = 8;
/// Then the other connections get their turn.
const READS_PER_TURN: usize = 4;
