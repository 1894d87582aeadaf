//! A version byte and a bincode body.
//!
//! bincode has no field defaults. A changed type therefore needs a new version number, and the old type is kept to
//! decode old data. Appending a variant to an enum needs no new version, because old data decodes as before.

use bincode::Options;
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::DecodeError;
use crate::types::access::Principal;

/// The version of everything that is stored in the state, and of the calls outside `types::workload`.
pub const VERSION: u8 = 1;
/// The version of the log entries and calls of `types::workload`.
const VERSION_2: u8 = 2;
/// The version of a call that names its principal. The call's own envelope follows the principal.
const VERSION_3: u8 = 3;

/// Enough for most requests, answers and objects.
const USUAL_BYTES: usize = 512;

fn options() -> impl Options {
    bincode::DefaultOptions::new().with_fixint_encoding().with_little_endian()
}

/// Encodes `value` under [`VERSION`].
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(USUAL_BYTES);
    encode_into(value, &mut bytes);
    bytes
}

/// Like [`encode`], but returns `Bytes` for sending. A small value takes one allocation, whereas converting a `Vec`
/// with spare capacity would take two.
pub fn encode_to_send<T: Serialize>(value: &T) -> Bytes {
    let mut bytes = [VERSION; USUAL_BYTES];
    let mut room = &mut bytes[1..];
    if options().serialize_into(&mut room, value).is_err() {
        return encode(value).into();
    }
    let length = USUAL_BYTES - room.len();
    Bytes::copy_from_slice(&bytes[..length])
}

/// Appends `value` under [`VERSION`] to `bytes`.
pub fn encode_into<T: Serialize>(value: &T, bytes: &mut Vec<u8>) {
    bytes.push(VERSION);
    // No size limit is set, because bincode would traverse the value twice to check it.
    options().serialize_into(bytes, value).expect("our types have no unsized sequences, and a Vec takes every write");
}

/// Decodes what [`encode`] wrote. `limit` bounds the memory a hostile length can claim.
pub fn decode<T: DeserializeOwned>(bytes: &[u8], limit: usize) -> Result<T, DecodeError> {
    decode_version(bytes, VERSION, limit)
}

/// Encodes `value` under version 2.
pub fn encode_v2<T: Serialize>(value: &T) -> Vec<u8> {
    let mut bytes = encode(value);
    bytes[0] = VERSION_2;
    bytes
}

/// Whether `bytes` are an envelope of version 2.
pub fn is_v2(bytes: &[u8]) -> bool {
    bytes.first() == Some(&VERSION_2)
}

/// Decodes what [`encode_v2`] wrote.
pub fn decode_v2<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    decode_version(bytes, VERSION_2, bytes.len())
}

/// The length of the envelope of `value`.
pub fn encoded_len<T: Serialize>(value: &T) -> usize {
    1 + options().serialized_size(value).expect("our types have no unsized sequences") as usize
}

/// Puts `principal` before the envelope of a call.
pub fn with_principal(principal: Principal, envelope: &[u8]) -> Vec<u8> {
    let mut bytes = encode(&principal);
    bytes[0] = VERSION_3;
    bytes.extend_from_slice(envelope);
    bytes
}

/// Undoes [`with_principal`]. An envelope of another version is returned as it is.
pub fn split_principal(bytes: &[u8]) -> Result<(Option<Principal>, &[u8]), DecodeError> {
    let Some(mut rest) = bytes.strip_prefix(&[VERSION_3]) else { return Ok((None, bytes)) };
    let principal = options().with_limit(USUAL_BYTES as u64).deserialize_from(&mut rest);
    Ok((Some(principal.map_err(|_| DecodeError::Malformed)?), rest))
}

fn decode_version<T: DeserializeOwned>(bytes: &[u8], known: u8, limit: usize) -> Result<T, DecodeError> {
    let (&version, body) = bytes.split_first().ok_or(DecodeError::Truncated)?;
    if version != known {
        return Err(if version > known {
            DecodeError::Newer { found: version, known }
        } else {
            DecodeError::Unknown("envelope version")
        });
    }
    if body.len() > limit {
        return Err(DecodeError::TooLong { length: body.len() as u64, limit: limit as u64 });
    }
    options().with_limit(limit as u64).deserialize(body).map_err(|_| DecodeError::Malformed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encode_to_send_matches_encode_at_every_length() {
        for value in (0..2 * USUAL_BYTES).map(|length| ("x".repeat(length), 7_u32)) {
            assert_eq!(encode_to_send(&value), encode(&value));
        }
    }

    #[test]
    fn a_principal_is_split_from_its_call() {
        let principal = Principal::from(&crate::types::Caller::Local);
        let call = encode(&7_u8);
        let bytes = with_principal(principal, &call);
        assert_eq!(bytes, [3, 2, 0, 0, 0, 0, 1, 0, 0, 0, 0, 1, 7]);
        assert_eq!(split_principal(&bytes), Ok((Some(principal), &call[..])));
        assert_eq!(split_principal(&call), Ok((None, &call[..])));
        assert_eq!(split_principal(&bytes[..8]), Err(DecodeError::Malformed));
    }

    #[test]
    fn hostile_bytes_are_errors() {
        let good = encode(&(7_u32, "name".to_owned(), vec![1_u64, 2]));
        assert_eq!(decode::<(u32, String, Vec<u64>)>(&good, 1000), Ok((7, "name".to_owned(), vec![1, 2])));
        for length in 0..good.len() {
            assert!(decode::<(u32, String, Vec<u64>)>(&good[..length], 1000).is_err());
        }
        let mut trailing = good.clone();
        trailing.push(0);
        assert!(decode::<(u32, String, Vec<u64>)>(&trailing, 1000).is_err());
        let mut huge = vec![VERSION];
        huge.extend_from_slice(&u64::MAX.to_le_bytes());
        assert!(decode::<Vec<u64>>(&huge, 1 << 20).is_err());
        let mut newer = good;
        newer[0] = VERSION + 1;
        assert_eq!(decode::<u8>(&newer, 1000), Err(DecodeError::Newer { found: VERSION + 1, known: VERSION }));
    }
}
