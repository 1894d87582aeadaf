//! The body of a request frame, and of a ping.
//!
//! ```text
//! call u16 | deadline_ms u32 | forwarded_length u16 | forwarded (envelope of api::Forwarded) | body
//! ```

use super::{DecodeError, Reader, envelope};
use crate::types::api::{Call, DiskLevel, Forwarded};

/// A decoded request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request<'a> {
    /// The call to perform.
    pub call: Call,
    /// How long the caller waits, in milliseconds from receipt of the request.
    pub deadline_ms: u32,
    /// The original caller, if a manager forwarded the request.
    pub forwarded: Option<Forwarded>,
    /// The call's own envelope.
    pub body: &'a [u8],
}

/// Encodes a request body.
pub fn encode(call: Call, deadline_ms: u32, forwarded: Option<&Forwarded>, body: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(512 + body.len());
    encode_head(call, deadline_ms, forwarded, &mut bytes);
    bytes.extend_from_slice(body);
    bytes
}

/// Appends the request header, which precedes the call's body, to `bytes`.
pub fn encode_head(call: Call, deadline_ms: u32, forwarded: Option<&Forwarded>, bytes: &mut Vec<u8>) {
    let forwarded = forwarded.map(envelope::encode).unwrap_or_default();
    let length = u16::try_from(forwarded.len()).expect("a caller and an address are a few hundred bytes");
    bytes.extend_from_slice(&(call as u16).to_le_bytes());
    bytes.extend_from_slice(&deadline_ms.to_le_bytes());
    bytes.extend_from_slice(&length.to_le_bytes());
    bytes.extend_from_slice(&forwarded);
}

/// Decodes a request body.
pub fn decode(bytes: &[u8]) -> Result<Request<'_>, DecodeError> {
    let mut reader = Reader(bytes);
    let call = Call::from_number(reader.u16()?).ok_or(DecodeError::Unknown("call"))?;
    let deadline_ms = reader.u32()?;
    let length = reader.u16()?;
    let forwarded = reader.take(usize::from(length))?;
    let forwarded = if forwarded.is_empty() { None } else { Some(envelope::decode(forwarded, 4096)?) };
    Ok(Request { call, deadline_ms, forwarded, body: reader.0 })
}

/// A ping, and the pong that answers it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ping {
    /// The monotonic time at which the ping was sent, in nanoseconds. The pong echoes it.
    pub sent_ns: u64,
    /// The sender's wall clock, in milliseconds.
    pub wall_ms: u64,
    /// The sender's median disk sync latency, in microseconds.
    pub sync_us: u64,
    /// The log index and value of the sender's latest state hash.
    pub mark: Option<(u64, u128)>,
    /// How full the sender's disk is.
    pub disk: DiskLevel,
    /// Whether a program on the sender waits for the lead, or acts on it.
    pub has_work: bool,
}

impl Ping {
    /// Flag bit in the index of `mark`. A manager of 0.8.0 takes it for an index that it has no hash of.
    const WORK: u64 = 1 << 62;
    /// Flag bit in the index of `mark`: the hash is XXH3. The decoder ignores a mark without it.
    const XXH3: u64 = 1 << 63;
    /// Flag bit in `sync_us`: the disk is full, not merely low on space.
    const FULL: u64 = 1 << 63;

    /// The bytes of a ping or pong body.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(49);
        let (index, sum) = self.mark.map_or((0, 0), |(index, sum)| (index | Self::XXH3, sum));
        let index = index | if self.has_work { Self::WORK } else { 0 };
        let sync_us = self.sync_us & !Self::FULL | if self.disk == DiskLevel::Full { Self::FULL } else { 0 };
        for word in [self.sent_ns, self.wall_ms, sync_us, index] {
            bytes.extend_from_slice(&word.to_le_bytes());
        }
        bytes.extend_from_slice(&sum.to_le_bytes());
        bytes.push(u8::from(self.disk != DiskLevel::Ok));
        bytes
    }

    /// Reads a ping or pong body.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader(bytes);
        let sent_ns = reader.u64()?;
        let wall_ms = reader.u64()?;
        let sync_us = reader.u64()?;
        let index = reader.u64()?;
        let sum = u128::from(reader.u64()?) | u128::from(reader.u64()?) << 64;
        let mut ping = Self {
            sent_ns,
            wall_ms,
            sync_us,
            mark: (index & Self::XXH3 != 0).then_some((index & !(Self::XXH3 | Self::WORK), sum)),
            disk: match reader.take(1)? {
                [0] => DiskLevel::Ok,
                [1] => DiskLevel::Low,
                _ => return Err(DecodeError::Unknown("ping")),
            },
            has_work: index & Self::WORK != 0,
        };
        if ping.disk == DiskLevel::Low && ping.sync_us & Self::FULL != 0 {
            ping.disk = DiskLevel::Full;
        }
        ping.sync_us &= !Self::FULL;
        reader.end()?;
        Ok(ping)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Caller;

    #[test]
    fn a_request_round_trips_and_a_truncated_one_is_refused() {
        let forwarded = Forwarded { caller: Caller::Anonymous, addr: "10.0.0.7:1234".to_owned() };
        let bytes = encode(Call::Join, 5000, Some(&forwarded), b"body");
        let request = Request { call: Call::Join, deadline_ms: 5000, forwarded: Some(forwarded), body: b"body" };
        assert_eq!(decode(&bytes), Ok(request));
        for length in 0..bytes.len() - 4 {
            assert!(decode(&bytes[..length]).is_err(), "{length}");
        }
    }

    #[test]
    fn a_ping_round_trips() {
        let mut ping = Ping { sent_ns: 1, wall_ms: 2, sync_us: 3, mark: Some((4, u128::MAX - 5)), ..Ping::default() };
        for level in [DiskLevel::Ok, DiskLevel::Full, DiskLevel::Low] {
            ping.has_work = level == DiskLevel::Full;
            ping.disk = level;
            assert_eq!(Ping::decode(&ping.encode()), Ok(ping));
        }
        let mut without_flag = ping.encode();
        without_flag[31] = 0;
        assert_eq!(
            Ping::decode(&without_flag),
            Ok(Ping { mark: None, ..ping }),
            "a hash of another kind is never compared"
        );
        assert_eq!(Ping::decode(&[0; 47]), Err(DecodeError::Truncated));
        assert_eq!(Ping::decode(&[0; 50]), Err(DecodeError::Trailing(1)));
        assert_eq!(Ping::decode(&[0; 48]), Err(DecodeError::Truncated));
        assert_eq!(Ping::decode(&[2; 49]), Err(DecodeError::Unknown("ping")));
    }
}
