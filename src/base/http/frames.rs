//! Docker's multiplexed log stream: a stream byte, three zero bytes, a big-endian length, and the payload.

use std::io::{self, Read};

use super::{MAX_FRAME_BYTES, ended_early, malformed, too_large};

/// The origin of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stream {
    Stdout = 1,
    Stderr = 2,
    /// A fatal error of the server; the payload is its message.
    Error = 3,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    pub stream: Stream,
    pub payload: Vec<u8>,
}

impl Frame {
    /// Reads a frame. Returns `None` if the stream ended between two frames.
    pub fn read(reader: &mut impl Read) -> io::Result<Option<Frame>> {
        let mut header = Vec::with_capacity(8);
        reader.by_ref().take(8).read_to_end(&mut header)?;
        let (stream, length) = match header[..] {
            [] => return Ok(None),
            // Docker shows stream 0, standard input, as output.
            [0 | 1, 0, 0, 0, a, b, c, d] => (Stream::Stdout, [a, b, c, d]),
            [2, 0, 0, 0, a, b, c, d] => (Stream::Stderr, [a, b, c, d]),
            [3, 0, 0, 0, a, b, c, d] => (Stream::Error, [a, b, c, d]),
            _ if header.len() < 8 => return Err(ended_early()),
            _ => return Err(malformed("not a log frame")),
        };
        let length = u32::from_be_bytes(length) as usize;
        if length > MAX_FRAME_BYTES {
            return Err(too_large("a log frame", MAX_FRAME_BYTES));
        }
        let mut payload = Vec::new();
        if reader.by_ref().take(length as u64).read_to_end(&mut payload)? < length {
            return Err(ended_early());
        }
        Ok(Some(Frame { stream, payload }))
    }

    /// Appends the frame to `out`. A payload above the limit becomes several frames.
    pub fn encode(&self, out: &mut Vec<u8>) {
        for part in self.payload.chunks(MAX_FRAME_BYTES) {
            out.extend([self.stream as u8, 0, 0, 0]);
            out.extend((part.len() as u32).to_be_bytes());
            out.extend(part);
        }
    }
}
