//! Base64 with padding (RFC 4648 section 4).

use ::base64::Engine as _;
use ::base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use zeroize::Zeroizing;

/// The text of `bytes`.
pub fn encode(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Appends the text of `bytes`. Where these are secret, `text` has room for it: a string that grows leaves copies behind.
pub fn encode_into(bytes: &[u8], text: &mut String) {
    // `encode_string` would leave a copy in a buffer that nobody wipes.
    text.push_str(&Zeroizing::new(encode(bytes)));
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
    // Padding is optional, but it must be complete if it is there.
    let engine = if text.ends_with('=') { &STANDARD } else { &STANDARD_NO_PAD };
    engine.decode_vec(text, bytes).ok()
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
