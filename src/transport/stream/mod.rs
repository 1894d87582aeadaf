//! Streams: connections of their own for everything interactive or bulky, with blocking threads at both ends.
//!
//! A stream carries the messages of [`skep_base::types::workload::stream`], each behind its length (u32, little-endian).
//! A length of 0 is a keep-alive. One thread may receive while others send. Nothing is queued: a sender blocks while the
//! receiver does not read, so back-pressure reaches from end to end.
//!
//! The requester ends a stream by closing it, once it has the last message or wants no more. The server never closes
//! first, because a close with unread input may discard what it has sent. So a server that sees its requester gone can
//! drop everything at once, and the close travels along all relays.
//!
//! `net` accepts a stream by its ALPN name, and hands it to a thread that blocks on it, so bulk data never delays a heartbeat.
//!
//! Not here: how a stream is opened (`client`), accepted (`net`) and served (`node`, `worker`).

pub mod backup;
pub mod files;
mod keeper;
#[cfg(test)]
mod tests;
mod transfer;

use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use socket2::Socket;
pub use transfer::{join_socket, relay};

use skep_base::sys::error::describe;
use skep_base::sys::mutex::lock;
use skep_base::sys::socket::{WithoutSigpipe, shut_down};
use skep_base::types::workload::stream::{CHUNK_BYTES, Message};
use skep_base::types::{Code, Status};

/// One end of a stream. Clones share it, and the last one closes it.
#[derive(Clone)]
pub struct Stream(Arc<Shared>);

struct Shared {
    socket: Socket,
    /// Never locked during a system call, so that a blocked write does not hold up reads.
    tls: Option<Mutex<rustls::Connection>>,
    input: Mutex<Input>,
    /// Held for a whole message. It is the buffer for TLS records.
    output: Mutex<Vec<u8>>,
    /// `None` once the stream is closed.
    on_close: Mutex<Option<Vec<CloseHook>>>,
    /// Why this end has closed the stream.
    verdict: OnceLock<String>,
    /// See [`Stream::ignore_expiry`].
    ignores_expiry: AtomicBool,
}

type CloseHook = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct Input {
    /// Plaintext that arrived with the handshake.
    early: io::Cursor<Vec<u8>>,
    /// TLS records. Those in `unread` have not been decrypted.
    records: Vec<u8>,
    unread: std::ops::Range<usize>,
}

impl Stream {
    /// `socket` must be blocking. `early` is the plaintext that was already read from it.
    pub fn new(socket: impl Into<Socket>, mut tls: Option<rustls::Connection>, early: Vec<u8>) -> Self {
        if let Some(tls) = &mut tls {
            tls.set_buffer_limit(None);
        }
        Self(Arc::new(Shared {
            socket: socket.into(),
            tls: tls.map(Mutex::new),
            input: Mutex::new(Input { early: io::Cursor::new(early), ..Input::default() }),
            output: Mutex::default(),
            on_close: Mutex::new(Some(Vec::new())),
            verdict: OnceLock::new(),
            ignores_expiry: AtomicBool::new(false),
        }))
    }

    /// Makes this the requester's end. Every server but a helper of the shim sends keep-alives, so silence ends the stream.
    pub fn begin_requesting(&self) {
        self.set_silence(Some(SILENCE));
        // A reset overtakes input that the server has not read. Without the option, a keep-alive finds the end closed.
        let _ = self.0.socket.set_linger(Some(Duration::ZERO));
        if self.0.tls.is_some() {
            keeper::watch(self, keeper::Role::Requester);
        }
    }

    /// Makes this the server's end. It is closed soon after the requester is gone, even if no thread reads it.
    pub fn begin_serving(&self) {
        // A local requester may be stopped for any time, and the kernel tells when it has died.
        self.set_silence(self.0.tls.as_ref().map(|_| SILENCE));
        keeper::watch(self, keeper::Role::Server);
    }

    /// Closes the stream once `check` fails. It is called about twice a second, and must not block.
    pub fn guard(&self, check: impl FnMut() -> Result<(), String> + Send + 'static) {
        keeper::watch(self, keeper::Role::Guard(Box::new(check)));
    }

    /// Keeps the stream open when the other side's certificate expires. A guard must then decide about that.
    pub fn ignore_expiry(&self) {
        self.0.ignores_expiry.store(true, Relaxed);
    }

    /// As [`Self::guard`], and sends the error to the other end if that does not block.
    pub fn permit_while(&self, check: impl FnMut() -> Result<(), Status> + Send + 'static) {
        keeper::watch(self, keeper::Role::Permit(Box::new(check)));
    }

    /// Sets how long a receive waits for the next byte.
    pub fn set_silence(&self, limit: Option<Duration>) {
        // It fails only for a descriptor that is no socket.
        let _ = self.0.socket.set_read_timeout(limit);
    }

    pub fn send(&self, message: &Message) -> Result<(), Status> {
        self.send_frame(&frame(message)?)
    }

    /// Sends what `source` yields as [`Message::Data`], and tells `sent` each amount. The inner error is the source's.
    pub fn send_all(&self, mut source: impl io::Read, mut sent: impl FnMut(usize)) -> Result<io::Result<()>, Status> {
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            match source.read(&mut buffer) {
                Ok(0) => return Ok(Ok(())),
                Ok(count) => self.send(&Message::Data(buffer[..count].to_vec())).map(|()| sent(count))?,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Ok(Err(error)),
            }
        }
    }

    /// [`Message::Failed`] is returned as the error.
    pub fn receive(&self) -> Result<Message, Status> {
        let mut frame = Vec::new();
        self.receive_frame(&mut frame)?;
        match decode(&frame[LENGTH_BYTES..])? {
            Message::Failed(status) => Err(status),
            message => Ok(message),
        }
    }

    /// Ends a server's work: sends the error, if there is one, and waits until the requester closes the stream.
    pub fn finish(&self, result: Result<(), Status>) {
        if result.err().is_none_or(|status| self.send(&Message::Failed(status)).is_ok()) {
            let mut frame = Vec::new();
            while self.receive_frame(&mut frame).is_ok() {}
        }
        self.close();
    }

    /// Makes every send and receive fail, also those that block now.
    pub fn close(&self) {
        shut_down(&self.0.socket);
        let hooks = lock(&self.0.on_close).take();
        for hook in hooks.into_iter().flatten() {
            hook();
        }
    }

    /// As [`Self::close`], with the whole error for the other threads of this end.
    pub fn abort(&self, why: String) {
        self.0.verdict.get_or_init(|| why);
        self.close();
    }

    /// Calls `hook` when [`Self::close`] is called, or now if it was. The hook must not block.
    pub fn on_close(&self, hook: impl FnOnce() + Send + 'static) {
        let mut hooks = lock(&self.0.on_close);
        match &mut *hooks {
            Some(hooks) => hooks.push(Box::new(hook)),
            None => {
                drop(hooks);
                hook();
            }
        }
    }

    pub fn is_closed(&self) -> bool {
        lock(&self.0.on_close).is_none()
    }

    /// Empty without TLS.
    pub fn peer_certificates(&self) -> Vec<CertificateDer<'static>> {
        self.0.tls.as_ref().and_then(|tls| lock(tls).peer_certificates().map(<[_]>::to_vec)).unwrap_or_default()
    }

    fn send_frame(&self, frame: &[u8]) -> Result<(), Status> {
        self.write(&mut lock(&self.0.output), frame).map_err(|error| self.lost(&error))
    }

    fn write(&self, records: &mut Vec<u8>, frame: &[u8]) -> io::Result<()> {
        let Some(tls) = &self.0.tls else { return WithoutSigpipe(&self.0.socket).write_all(frame) };
        let mut tls = lock(tls);
        records.clear();
        tls.writer().write_all(frame)?;
        while tls.wants_write() {
            tls.write_tls(records)?;
        }
        drop(tls);
        WithoutSigpipe(&self.0.socket).write_all(records)
    }

    /// Replaces `frame` with the next message and its length.
    fn receive_frame(&self, frame: &mut Vec<u8>) -> Result<(), Status> {
        let mut input = lock(&self.0.input);
        let mut receive = || {
            let mut header = [0; LENGTH_BYTES];
            while header == KEEP_ALIVE {
                self.read_exact(&mut input, &mut header)?;
            }
            let length = u32::from_le_bytes(header) as usize;
            if length > MAX_MESSAGE_BYTES {
                return Err(io::Error::other("a message is too long"));
            }
            frame.resize(LENGTH_BYTES + length, 0);
            frame[..LENGTH_BYTES].copy_from_slice(&header);
            self.read_exact(&mut input, &mut frame[LENGTH_BYTES..])
        };
        receive().map_err(|error| self.lost(&error))
    }

    fn read_exact(&self, input: &mut Input, mut buffer: &mut [u8]) -> io::Result<()> {
        while !buffer.is_empty() {
            match self.read(input, buffer) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(count) => buffer = &mut buffer[count..],
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn read(&self, input: &mut Input, buffer: &mut [u8]) -> io::Result<usize> {
        if let count @ 1.. = input.early.read(buffer)? {
            return Ok(count);
        }
        let Some(tls) = &self.0.tls else { return (&self.0.socket).read(buffer) };
        loop {
            let mut session = lock(tls);
            match session.reader().read(buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                result => return result,
            }
            if !input.unread.is_empty() {
                input.unread.start += session.read_tls(&mut &input.records[input.unread.clone()])?;
                session.process_new_packets().map_err(io::Error::other)?;
                continue;
            }
            drop(session);
            input.records.resize(CHUNK_BYTES, 0);
            input.unread = 0..(&self.0.socket).read(&mut input.records)?;
            if input.unread.is_empty() {
                return Ok(0);
            }
        }
    }

    fn lost(&self, error: &io::Error) -> Status {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, TimedOut, UnexpectedEof, WouldBlock};
        let why = match error.kind() {
            WouldBlock | TimedOut => "it has stopped responding".to_owned(),
            UnexpectedEof | ConnectionReset | BrokenPipe => "it has closed the connection".to_owned(),
            _ => describe(error),
        };
        Status::new(Code::Unavailable, self.0.verdict.get().cloned().unwrap_or_else(|| format!("{LOST}{why}")))
    }
}

impl AsFd for Stream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.socket.as_fd()
    }
}

impl std::fmt::Debug for Stream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Stream").finish_non_exhaustive()
    }
}

fn frame(message: &Message) -> Result<Vec<u8>, Status> {
    let mut frame = vec![0; LENGTH_BYTES];
    frame.reserve(bincode::serialized_size(message).unwrap_or(0) as usize);
    bincode::serialize_into(&mut frame, message).expect("a vector takes every write");
    let length = frame.len() - LENGTH_BYTES;
    if length > MAX_MESSAGE_BYTES {
        let why = format!("a message has {length} bytes, and the limit is {MAX_MESSAGE_BYTES}");
        return Err(Status::new(Code::InvalidArgument, why));
    }
    frame[..LENGTH_BYTES].copy_from_slice(&(length as u32).to_le_bytes());
    Ok(frame)
}

/// Names the other end in the error of a stream that broke. Any other status stays as it is.
pub fn naming(peer: &str, mut status: Status) -> Status {
    if let Some(why) = status.message.strip_prefix(LOST) {
        status.message = format!("lost {peer}: {why}");
    }
    status
}

/// The error for a message that the protocol does not allow here.
pub fn unexpected() -> Status {
    Status::new(Code::Internal, "the other end sent an unexpected message")
        .with_hint("use the same version of skep on all machines")
}

/// Reads the body of a frame. No length in it can claim more memory than a message has.
pub fn decode(body: &[u8]) -> Result<Message, Status> {
    use bincode::Options as _;
    let options = bincode::options().with_fixint_encoding().with_limit(MAX_MESSAGE_BYTES as u64);
    options.deserialize(body).map_err(|_| unexpected())
}

/// Four keep-alives may be missed.
const SILENCE: Duration = Duration::from_secs(20);
const LENGTH_BYTES: usize = 4;
const KEEP_ALIVE: [u8; LENGTH_BYTES] = [0; LENGTH_BYTES];
const MAX_MESSAGE_BYTES: usize = 1 << 20;
const LOST: &str = "lost the other end: ";
