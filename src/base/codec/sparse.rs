//! A shorter form of a small body that is mostly zeros, as a Raft heartbeat and its reply are.
//!
//! ```text
//! length u8 | for each 8 bytes of the body: mask u8 | the bytes that are not zero
//! ```
//!
//! Bit N of a mask is set if byte N of its group is present.

use super::{DecodeError, Reader};

/// Returns `None` if the body is too long for this form, or would not get shorter.
pub fn pack(body: &[u8]) -> Option<Vec<u8>> {
    let length = u8::try_from(body.len()).ok()?;
    let mut packed = Vec::with_capacity(body.len());
    packed.push(length);
    for group in body.chunks(GROUP) {
        let mask_at = packed.len();
        packed.push(0);
        for (bit, byte) in group.iter().enumerate() {
            if *byte != 0 {
                packed[mask_at] |= 1 << bit;
                packed.push(*byte);
            }
        }
    }
    (packed.len() < body.len()).then_some(packed)
}

/// Returns the body that [`pack`] was given.
pub fn unpack(packed: &[u8]) -> Result<Vec<u8>, DecodeError> {
    let mut reader = Reader(packed);
    let mut body = vec![0; usize::from(reader.u8()?)];
    for group in body.chunks_mut(GROUP) {
        let mask = reader.u8()?;
        for (bit, byte) in group.iter_mut().enumerate() {
            if mask & (1 << bit) != 0 {
                *byte = reader.u8()?;
            }
        }
    }
    reader.end()?;
    Ok(body)
}

const GROUP: usize = 8;

#[cfg(test)]
mod tests {
    use raft::eraftpb::{Message, MessageType};

    use super::*;
    use crate::codec::raft_message;

    #[test]
    fn a_heartbeat_shrinks_to_a_quarter_and_is_read_back_only_whole() {
        let heartbeat = Message {
            msg_type: MessageType::MsgHeartbeat,
            from: 1,
            to: 2,
            term: 7,
            commit: 100_000,
            ..Message::default()
        };
        let mut body = Vec::new();
        raft_message::encode_into(&heartbeat, &mut body);
        let packed = pack(&body).unwrap();
        assert_eq!((body.len(), packed.len()), (95, 21));
        assert_eq!(unpack(&packed), Ok(body));
        for length in 0..packed.len() {
            assert_eq!(unpack(&packed[..length]), Err(DecodeError::Truncated));
        }
        assert_eq!(unpack(&[packed, vec![1]].concat()), Err(DecodeError::Trailing(1)));
    }

    #[test]
    fn a_long_or_dense_body_is_not_packed() {
        assert_eq!(pack(&[0; 256]), None);
        assert_eq!(pack(b"dense"), None);
    }
}
