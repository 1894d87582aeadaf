//! Exposes this module's private decoders to `tests/fuzz`.

use bytes::Bytes;

use super::http::{self, Parsed};
use super::wire::Parser;
use skep_base::codec::DecodeError;
use skep_base::codec::frame::Header;

/// Returns the path of an HTTP GET, `None` if the head is incomplete, or the status code that refuses the request.
pub fn http_head(head: &[u8]) -> Result<Option<String>, u16> {
    match http::parse(head) {
        Parsed::Incomplete => Ok(None),
        Parsed::Get(path) => Ok(Some(path)),
        Parsed::Refused(status) => Err(status),
    }
}

/// An incremental frame parser.
#[derive(Debug, Default)]
pub struct Frames(Parser);

impl Frames {
    /// Returns the next frame once it is complete, and advances `input` past the consumed bytes.
    pub fn next(&mut self, input: &mut &[u8], limit: usize) -> Result<Option<(Header, Bytes)>, DecodeError> {
        self.0.next(input, limit)
    }
}
