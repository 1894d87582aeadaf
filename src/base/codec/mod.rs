//! Encodings: connection frames, versioned envelopes, requests and Raft messages.
//!
//! Everything that is stored or sent is encoded here, in fixed little-endian layouts. Every decoder treats its input as
//! hostile: it checks a length before it uses it or allocates for it, rejects trailing bytes, and never panics.
//!
//! Not here: what the bytes mean (`types`) and where they go (`net`, `wal`).
//!
//! Invariants: a decoder returns exactly what its encoder was given; an encoding changes only under a new version
//! number.

pub mod envelope;
pub mod frame;
pub mod raft_message;
pub mod request;
pub mod sparse;

/// Why bytes could not be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The input ends early.
    #[error("the input ends early")]
    Truncated,
    /// Bytes are left over.
    #[error("{0} bytes are left over")]
    Trailing(usize),
    /// A length is over its limit.
    #[error("a length of {length} is over the limit of {limit}")]
    TooLong {
        /// The length claimed.
        length: u64,
        /// The maximum length.
        limit: u64,
    },
    /// The envelope's version is newer than this build.
    #[error("version {found} of the format is newer than this build understands (up to {known})")]
    Newer {
        /// The version found.
        found: u8,
        /// The newest version that this build can decode.
        known: u8,
    },
    /// The named field has an undefined value.
    #[error("a field has an unknown value: {0}")]
    Unknown(&'static str),
    /// The body is not a valid encoding of the expected type.
    #[error("the body is malformed")]
    Malformed,
}

/// Reads fixed-width fields from a slice.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn take(&mut self, length: usize) -> Result<&'a [u8], DecodeError> {
        let (head, tail) = self.0.split_at_checked(length).ok_or(DecodeError::Truncated)?;
        self.0 = tail;
        Ok(head)
    }

    pub(crate) fn u8(&mut self) -> Result<u8, DecodeError> {
        Ok(self.take(1)?[0])
    }

    pub(crate) fn u16(&mut self) -> Result<u16, DecodeError> {
        self.take(2).map(|bytes| u16::from_le_bytes([bytes[0], bytes[1]]))
    }

    pub(crate) fn u32(&mut self) -> Result<u32, DecodeError> {
        let bytes = self.take(4)?;
        Ok(u32::from_le_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]))
    }

    pub(crate) fn u64(&mut self) -> Result<u64, DecodeError> {
        let mut word = [0; 8];
        word.copy_from_slice(self.take(8)?);
        Ok(u64::from_le_bytes(word))
    }

    /// Reads a u32 length, then that many bytes. Fails without allocating if the input is too short.
    pub(crate) fn bytes(&mut self) -> Result<&'a [u8], DecodeError> {
        let length = self.u32()?;
        self.take(length as usize)
    }

    pub(crate) fn end(self) -> Result<(), DecodeError> {
        if self.0.is_empty() { Ok(()) } else { Err(DecodeError::Trailing(self.0.len())) }
    }
}

/// Returns the first 128 bits of the SHA-256 of `parts`, to derive one id from others. The result is not secret, but an
/// attacker cannot choose it.
pub fn digest128(parts: &[&[u8]]) -> u128 {
    let mut context = ring::digest::Context::new(&ring::digest::SHA256);
    for part in parts {
        context.update(part);
    }
    let mut first = [0; 16];
    first.copy_from_slice(&context.finish().as_ref()[..16]);
    u128::from_le_bytes(first)
}
