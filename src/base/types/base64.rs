//! Base64 with padding (RFC 4648 section 4).

const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

/// The text of `bytes`.
pub fn encode(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len().div_ceil(3) * 4);
    encode_into(bytes, &mut text);
    text
}

/// Appends the text of `bytes`. Where these are secret, `text` has room for it: a string that grows leaves copies behind.
pub fn encode_into(bytes: &[u8], text: &mut String) {
    for group in bytes.chunks(3) {
        let bytes = [group[0], group.get(1).copied().unwrap_or(0), group.get(2).copied().unwrap_or(0)];
        let bits = u32::from_be_bytes([0, bytes[0], bytes[1], bytes[2]]);
        for position in 0..4_usize {
            let digit = ALPHABET[(bits >> (18 - 6 * position)) as usize & 63];
            text.push(if position > group.len() { '=' } else { char::from(digit) });
        }
    }
}

/// The bytes of a text, padded or not; `None` for anything that no encoder writes, stray bits at its end included.
pub fn decode(text: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(capacity(text));
    decode_into(text, &mut bytes)?;
    Some(bytes)
}

/// Room for the bytes of a text, so that of a secret no copy is left behind by a vector that grows.
pub const fn capacity(text: &str) -> usize {
    text.len() / 4 * 3 + 3
}

/// Appends the bytes of a text, as [`decode`] gives them.
pub fn decode_into(text: &str, bytes: &mut Vec<u8>) -> Option<()> {
    let digits = match text.strip_suffix('=') {
        Some(rest) if text.len().is_multiple_of(4) => rest.strip_suffix('=').unwrap_or(rest),
        Some(_) => return None,
        None => text,
    };
    for group in digits.as_bytes().chunks(4) {
        let mut bits = 0_u32;
        for position in 0..4 {
            let digit = group.get(position).map_or(Some(0), |byte| ALPHABET.iter().position(|known| known == byte))?;
            bits |= (digit as u32) << (18 - 6 * position);
        }
        let [_, triple @ ..] = bits.to_be_bytes();
        let whole = group.len().checked_sub(1).filter(|whole| *whole > 0)?;
        if triple[whole..].iter().any(|byte| *byte != 0) {
            return None;
        }
        bytes.extend_from_slice(&triple[..whole]);
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_follows_the_rfc() {
        let words =
            [("", ""), ("f", "Zg=="), ("fo", "Zm8="), ("foo", "Zm9v"), ("foob", "Zm9vYg=="), ("fooba", "Zm9vYmE=")];
        for (plain, text) in words {
            assert_eq!(encode(plain.as_bytes()), text);
            assert_eq!(decode(text).as_deref(), Some(plain.as_bytes()));
        }
        assert_eq!(encode(b"\xff\xfe\xfd"), "//79");
    }

    #[test]
    fn it_is_read_back_padded_or_not_and_only_as_it_is_written() {
        for length in 0..50 {
            let bytes: Vec<u8> = (0..length).map(|byte| byte ^ 0xA5).collect();
            let text = encode(&bytes);
            assert_eq!(decode(&text).as_deref(), Some(&*bytes));
            assert_eq!(decode(text.trim_end_matches('=')).as_deref(), Some(&*bytes));
        }
        for text in ["A", "AB", "ABC", "AA=", "A===", "====", "AAAA=", "AA==A", "A A=", "AA-_", "é"] {
            assert_eq!(decode(text), None, "{text}");
        }
    }
}
