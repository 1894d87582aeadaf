//! A blocking HTTP/1.1 codec for both ends of the Docker Engine API.
//!
//! Wrap a connection in a `BufReader`. Read a [`Request`] or a [`Response`] from it, then its body through a [`Body`].
//! Both take exactly their own bytes, so the next message follows on the same reader. After `101 Switching Protocols`,
//! [`upgrade`] returns the connection and the bytes that were read ahead.
//!
//! Limits: a head has at most [`MAX_HEAD_BYTES`] and [`MAX_HEADERS`], and a log frame [`MAX_FRAME_BYTES`]. The caller of
//! [`Body::read_all`] names the limit of a body. Malformed input is an error of kind `InvalidData`, input past a limit
//! `FileTooLarge`, and a message that ends early `UnexpectedEof`. After any error the connection must be closed.
//!
//! httparse reads the heads and the chunk sizes. ureq-proto would not shorten the rest: it has none of these limits in bytes,
//! leaves buffering to its caller, and offers its decoder of chunks only inside two state machines, one for each end.
//!
//! Not here: sockets, timeouts, TLS, routing, and content encodings.

mod body;
mod frames;
mod head;
mod query;
#[cfg(test)]
mod tests;

use std::io::{self, BufReader};

pub use body::{Body, ChunkedWriter, Framing};
pub use frames::{Frame, Stream};
pub use head::{Headers, Request, Response};
pub use query::{Query, decode_path, encode_path};

/// The largest head, and the largest trailer of a chunked body. Registry credentials travel in a header.
pub(crate) const MAX_HEAD_BYTES: usize = 64 * 1024;
/// The most header lines in a head.
pub(crate) const MAX_HEADERS: usize = 100;
/// The largest payload of a log frame.
pub const MAX_FRAME_BYTES: usize = 4 * 1024 * 1024;

/// Ends HTTP on a connection. Returns the connection, and the bytes of the new protocol that were already read.
pub fn upgrade<S>(reader: BufReader<S>) -> (S, Vec<u8>) {
    let buffered = reader.buffer().to_vec();
    (reader.into_inner(), buffered)
}

fn malformed(what: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("malformed HTTP message: {what}"))
}

fn too_large(what: &str, limit: usize) -> io::Error {
    io::Error::new(io::ErrorKind::FileTooLarge, format!("{what} is larger than {limit} bytes"))
}

fn ended_early() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the connection closed in the middle of an HTTP message")
}
