//! Message bodies: by length, in chunks, or until the connection closes.

use std::io::{self, BufRead, Read, Write};

use super::{MAX_HEAD_BYTES, ended_early, malformed, too_large};

/// How the end of a body is marked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Framing {
    Length(u64),
    Chunked,
    /// Responses only.
    UntilClose,
}

/// Reads one body. Data is returned as it arrives, without waiting for the rest of its chunk.
///
/// A read timeout of the connection loses nothing: the read can be repeated.
#[derive(Debug)]
pub struct Body<R> {
    reader: R,
    state: State,
    /// The part of a framing line that has been read.
    line: Vec<u8>,
}

impl<R: BufRead> Body<R> {
    /// `reader` stands after the head. Pass `&mut reader` to keep the connection.
    pub fn new(reader: R, framing: Framing) -> Body<R> {
        let state = match framing {
            Framing::Length(0) => State::Done,
            Framing::Length(left) => State::Data { left, chunked: false },
            Framing::Chunked => State::Size,
            Framing::UntilClose => State::UntilClose,
        };
        Body { reader, state, line: Vec::new() }
    }

    /// The connection, after a response that has upgraded it.
    pub fn into_inner(self) -> R {
        self.reader
    }

    /// Reads the rest of the body. A declared length above `limit_bytes` is refused without reading.
    pub fn read_all(&mut self, limit_bytes: usize) -> io::Result<Vec<u8>> {
        if matches!(self.state, State::Data { left, .. } if left > limit_bytes as u64) {
            return Err(too_large("the HTTP body", limit_bytes));
        }
        let mut bytes = Vec::new();
        self.by_ref().take((limit_bytes as u64).saturating_add(1)).read_to_end(&mut bytes)?;
        if bytes.len() > limit_bytes {
            return Err(too_large("the HTTP body", limit_bytes));
        }
        Ok(bytes)
    }

    /// Reads one framing line, and returns the state after it.
    fn after_line(&mut self) -> io::Result<State> {
        let room = (MAX_LINE_BYTES - self.line.len()) as u64;
        self.reader.by_ref().take(room).read_until(b'\n', &mut self.line)?;
        let line = std::mem::take(&mut self.line);
        if !line.ends_with(b"\n") {
            return Err(if line.len() < MAX_LINE_BYTES {
                ended_early()
            } else {
                malformed("a chunk line is too long")
            });
        }
        match (self.state, httparse::parse_chunk_size(&line)) {
            (State::Size, _) if !line[0].is_ascii_hexdigit() => Err(malformed("a chunk has no size")),
            (State::Size, Ok(httparse::Status::Complete((_, 0)))) => Ok(State::Trailer { bytes: 0 }),
            (State::Size, Ok(httparse::Status::Complete((_, left)))) => Ok(State::Data { left, chunked: true }),
            (State::ChunkEnd, _) if line == b"\r\n" => Ok(State::Size),
            (State::Trailer { .. }, _) if line == b"\r\n" => Ok(State::Done),
            (State::Trailer { bytes }, _) if bytes < MAX_HEAD_BYTES => Ok(State::Trailer { bytes: bytes + line.len() }),
            (State::Trailer { .. }, _) => Err(too_large("the HTTP trailer", MAX_HEAD_BYTES)),
            _ => Err(malformed("a chunk does not match its size")),
        }
    }
}

impl<R: BufRead> BufRead for Body<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        loop {
            match self.state {
                State::Done => return Ok(&[]),
                State::UntilClose => return self.reader.fill_buf(),
                State::Data { left, .. } => {
                    let data = self.reader.fill_buf()?;
                    return if data.is_empty() {
                        Err(ended_early())
                    } else {
                        Ok(&data[..left.min(data.len() as u64) as usize])
                    };
                }
                State::Size | State::ChunkEnd | State::Trailer { .. } => self.state = self.after_line()?,
            }
        }
    }

    fn consume(&mut self, amount: usize) {
        self.reader.consume(amount);
        if let State::Data { left, chunked } = self.state {
            self.state = match left.saturating_sub(amount as u64) {
                0 if chunked => State::ChunkEnd,
                0 => State::Done,
                left => State::Data { left, chunked },
            };
        }
    }
}

impl<R: BufRead> Read for Body<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let amount = self.fill_buf()?.read(buffer)?;
        self.consume(amount);
        Ok(amount)
    }
}

/// Writes a chunked body, one chunk for each write. Without [`ChunkedWriter::finish`] the reader sees a cut-off body.
#[derive(Debug)]
pub struct ChunkedWriter<W>(W);

impl<W: Write> ChunkedWriter<W> {
    pub fn new(writer: W) -> ChunkedWriter<W> {
        ChunkedWriter(writer)
    }

    /// Ends the body.
    pub fn finish(mut self) -> io::Result<()> {
        self.0.write_all(b"0\r\n\r\n")?;
        self.0.flush()
    }
}

impl<W: Write> Write for ChunkedWriter<W> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        // An empty chunk would end the body.
        if !data.is_empty() {
            self.0.write_all(&[format!("{:x}\r\n", data.len()).as_bytes(), data, b"\r\n"].concat())?;
        }
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[derive(Clone, Copy, Debug)]
enum State {
    /// Before the size line of a chunk.
    Size,
    Data {
        left: u64,
        chunked: bool,
    },
    /// Before the line break that follows a chunk.
    ChunkEnd,
    Trailer {
        bytes: usize,
    },
    UntilClose,
    Done,
}

/// The longest size line or trailer line.
const MAX_LINE_BYTES: usize = 4096;
