//! Sizes as text: `512M`, `1.5GiB`, `64 kb`.

use bytesize::ByteSize;

/// Why a text is not a size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SizeError {
    Malformed,
    TooLarge,
}

/// Parses a size in bytes as Docker does: `k`, `kB` and `KiB` all mean 1024.
pub fn parse_binary(text: &str) -> Result<u64, SizeError> {
    let number = text.trim_end_matches(|character: char| character.is_ascii_alphabetic());
    match text[number.len()..].to_ascii_lowercase().as_bytes() {
        [prefix @ (b'k' | b'm' | b'g' | b't' | b'p')] | [prefix @ (b'k' | b'm' | b'g' | b't' | b'p'), b'b'] => {
            parse(&format!("{number}{}iB", char::from(*prefix)))
        }
        _ => parse(text),
    }
}

/// Parses a size in bytes: `kB` means 1000, while `k` and `KiB` mean 1024.
pub fn parse_mixed(text: &str) -> Result<u64, SizeError> {
    if text.ends_with(['b', 'B']) { parse(text) } else { parse_binary(text) }
}

fn parse(text: &str) -> Result<u64, SizeError> {
    if let Ok(bytes) = text.parse() {
        return Ok(bytes);
    }
    // bytesize needs a unit after a fraction, and saturates.
    let unit = if text.ends_with(|character: char| character.is_ascii_alphabetic()) { "" } else { "B" };
    match format!("{text}{unit}").parse() {
        Ok(ByteSize(u64::MAX)) if text.trim_end_matches(['b', 'B', ' ']).parse() != Ok(u64::MAX) => {
            Err(SizeError::TooLarge)
        }
        Ok(ByteSize(bytes)) => Ok(bytes),
        Err(_) => Err(SizeError::Malformed),
    }
}

/// With four significant digits: `23.54GiB`.
pub fn binary_size(bytes: u64) -> String {
    let units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    let power = bytes.checked_ilog(1024).unwrap_or(0);
    let value = bytes as f64 / 1024_u64.pow(power) as f64;
    let scale = 10_f64.powi(3 - (value as u64).checked_ilog10().unwrap_or(0) as i32);
    format!("{}{}", (value * scale).round() / scale, units[power as usize])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_unit_like_kb_differs_between_the_two_syntaxes() {
        for (text, binary, mixed) in [
            ("2kb", 2048, 2000),
            ("1.5 GB", 3 << 29, 1_500_000_000),
            ("2k", 2048, 2048),
            ("2Ki", 2048, 2048),
            (".5MiB", 1 << 19, 1 << 19),
            ("1.k", 1024, 1024),
            ("0.7G", 751_619_276, 751_619_276),
            ("1.9", 1, 1),
            ("7 b", 7, 7),
            ("18446744073709551615B", u64::MAX, u64::MAX),
        ] {
            assert_eq!((parse_binary(text), parse_mixed(text)), (Ok(binary), Ok(mixed)), "{text}");
        }
    }

    #[test]
    fn an_invalid_size_is_refused() {
        for text in ["", ".", "k", "-1", "1x", "1kk", "1 2k", "1,5k", "1é"] {
            assert_eq!(parse_binary(text), Err(SizeError::Malformed), "{text}");
        }
        for text in ["18446744073709551616", "16384P", "16384.5P"] {
            assert_eq!(parse_binary(text), Err(SizeError::TooLarge), "{text}");
        }
    }
}
