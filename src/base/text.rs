//! Turns the bytes of a file that a person has saved into text. Every reader of such a file uses this module.
//!
//! A file is UTF-8, or UTF-16 with a byte order mark. It may have any kind of line break. The encoding is never guessed.
//!
//! Not here: the contents of secrets and configs, which stay byte for byte, and the files that skep writes for itself.
//!
//! Invariant: an error names a line and never quotes it, because the file may hold passwords.

use zeroize::Zeroizing;

/// Why bytes are not text. Lines are counted from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotText {
    #[error("line {line}: not UTF-8 or UTF-16 text; save the file as UTF-8")]
    Encoding { line: usize },
    #[error("line {line}: a zero byte, as in UTF-16 without a byte order mark; save the file as UTF-8")]
    ZeroByte { line: usize },
}

/// Returns the text without byte order marks, and with `\n` for each line break.
pub fn decode(bytes: &[u8]) -> Result<Zeroizing<String>, NotText> {
    let (text, fault) = decode_with_fault(bytes);
    fault.map_or(Ok(text), Err)
}

/// Like [`decode`], with U+FFFD in place of invalid bytes.
pub fn decode_lossy(bytes: &[u8]) -> Zeroizing<String> {
    decode_with_fault(bytes).0
}

/// Returns the lines that are not blank, as they are, with `\n` between them. This is for a secret that a person has
/// chosen, in which a space may be meant.
pub fn value(bytes: &[u8]) -> Result<Zeroizing<String>, NotText> {
    let text = decode(bytes)?;
    let filled_lines: Vec<_> = text.lines().filter(|line| !line.trim().is_empty()).collect();
    Ok(Zeroizing::new(filled_lines.join("\n")))
}

/// Returns the text without the spaces around it. This is for a token or a key that a program has printed.
pub fn token(bytes: &[u8]) -> Result<Zeroizing<String>, NotText> {
    Ok(Zeroizing::new(decode(bytes)?.trim_matches(is_space).to_owned()))
}

/// Returns the text as strict PEM parsers take it: no blank line, no indentation, and `\n` after each line.
pub fn pem(bytes: &[u8]) -> Result<Zeroizing<String>, NotText> {
    let (text, fault) = decode_with_fault(bytes);
    // The text around the blocks does not count (RFC 7468, section 2). OpenSSL writes names in Latin-1 there.
    if let Some(fault) = fault
        && !text.contains("-----BEGIN")
    {
        return Err(fault);
    }
    let mut pem = Zeroizing::new(String::with_capacity(text.len() + 1));
    for line in text.lines().map(|line| line.trim_matches(is_space)).filter(|line| !line.is_empty()) {
        pem.extend(line.chars().map(|character| if is_space(character) { ' ' } else { character }));
        pem.push('\n');
    }
    Ok(pem)
}

/// Returns whether a character is white space, or has no width.
pub fn is_space(character: char) -> bool {
    character.is_whitespace() || character == BYTE_ORDER_MARK || INVISIBLE_SPACES.contains(&character)
}

/// Returns the place of a syntax error in the JSON `text`, and its likely cause if the text was pasted.
pub fn place_in_json(text: &str, error: &serde_json::Error) -> String {
    let place = format!("line {}, column {}", error.line(), error.column());
    let line = text.lines().nth(error.line().saturating_sub(1)).unwrap_or_default();
    if line.contains(TYPOGRAPHIC_QUOTES) {
        format!("{place}; the line has a typographic quote")
    } else if line.contains(INVISIBLE_SPACES) {
        format!("{place}; the line has a no-break or zero-width space")
    } else {
        place
    }
}

/// The spaces that come with text from a web page. A reader takes them for an ordinary space, or does not see them.
pub const INVISIBLE_SPACES: [char; 3] = ['\u{a0}', '\u{202f}', '\u{200b}'];
/// The quotes that word processors and phones put in place of `"` and `'`.
pub const TYPOGRAPHIC_QUOTES: [char; 6] = ['“', '”', '„', '‘', '’', '‚'];

/// Returns the text with U+FFFD in place of invalid bytes, and the first reason why the bytes are not text.
fn decode_with_fault(bytes: &[u8]) -> (Zeroizing<String>, Option<NotText>) {
    let (decoded, _, has_invalid_bytes) = encoding_rs::UTF_8.decode(bytes);
    let mut text = Zeroizing::new(decoded.into_owned());
    for line_break in ["\r\r\n", "\r\n", "\r"] {
        text = Zeroizing::new(text.trim_end_matches(DOS_END_OF_FILE).replace(line_break, "\n"));
    }
    // Files that were joined with `cat` have byte order marks on later lines too.
    text = Zeroizing::new(text.split_inclusive('\n').map(|line| line.trim_start_matches(BYTE_ORDER_MARK)).collect());

    let line_of = |character| (1..).zip(text.lines()).find(|(_, line)| line.contains(character)).map(|(line, _)| line);
    let fault = match line_of('\0') {
        Some(line) => Some(NotText::ZeroByte { line }),
        None if has_invalid_bytes => line_of(char::REPLACEMENT_CHARACTER).map(|line| NotText::Encoding { line }),
        None => None,
    };
    (text, fault)
}

const BYTE_ORDER_MARK: char = '\u{feff}';
const DOS_END_OF_FILE: char = '\u{1a}';

/// Returns `text`, whose lines end in `\n`, as editors on several systems save it.
#[cfg(any(test, feature = "testing"))]
pub fn as_editors_save(text: &str) -> [Vec<u8>; 6] {
    let windows = format!("{BYTE_ORDER_MARK}{}", text.replace('\n', "\r\n"));
    [
        text.into(),
        text.trim_end_matches('\n').into(),
        text.replace('\n', "\r").into(),
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        windows.into(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_encoding_and_line_break_gives_the_same_lines() {
        let joined = "a=ü\u{fffd}\r\r\n\r\u{feff}b\r\u{1a}".into();
        for bytes in as_editors_save("a=ü\u{fffd}\n\nb\n").into_iter().chain([joined]) {
            assert_eq!(decode(&bytes).unwrap().lines().collect::<Vec<_>>(), ["a=ü\u{fffd}", "", "b"], "{bytes:?}");
        }
        assert_eq!(*decode(b"").unwrap(), "");
    }

    #[test]
    fn what_is_not_text_is_refused_with_its_line() {
        for bytes in [&b"a\r\nb=\xfc\n"[..], b"\xff\xfea\0\n\0\0\xd8", b"\xff\xfea\0\n\0b"] {
            assert_eq!(decode(bytes), Err(NotText::Encoding { line: 2 }), "{bytes:?}");
        }
        assert_eq!(decode(b"aa\nb\0\n"), Err(NotText::ZeroByte { line: 2 }));
    }

    #[test]
    fn utf16_without_a_byte_order_mark_is_not_guessed() {
        for bytes in [b"a\0=\0", b"\0a\0=", b"\xfc\0=\0"] {
            assert_eq!(decode(bytes), Err(NotText::ZeroByte { line: 1 }), "{bytes:?}");
            assert_eq!(pem(bytes), Err(NotText::ZeroByte { line: 1 }), "{bytes:?}");
        }
    }

    #[test]
    fn a_value_keeps_its_spaces_and_a_token_loses_them() {
        assert_eq!(*value("\u{feff}\r\n a b \r\n \r\nc\r\n\r\n".as_bytes()).unwrap(), " a b \nc");
        assert_eq!(*token("\r\n\t\u{200b}a-b\u{a0} \r\n".as_bytes()).unwrap(), "a-b");
    }

    #[test]
    fn pem_loses_pasted_spaces_and_may_have_any_text_around_it() {
        let pasted = "\u{a0} -----BEGIN\u{a0}X-----\u{200b}\r\n\r\n\tYQ== \r\n-----END X-----";
        assert_eq!(*pem(pasted.as_bytes()).unwrap(), "-----BEGIN X-----\nYQ==\n-----END X-----\n");
        assert_eq!(*pem(b"J\xfcrgen\n-----BEGIN X-----").unwrap(), "J\u{fffd}rgen\n-----BEGIN X-----\n");
    }

    #[test]
    fn an_error_in_pasted_json_names_the_character() {
        for (text, place) in [
            ("{\n“a”: 1}", "line 2, column 1; the line has a typographic quote"),
            ("{\n\u{a0}\"a\": 1}", "line 2, column 1; the line has a no-break or zero-width space"),
            ("{\"“\": 1,\n}", "line 2, column 1"),
        ] {
            let error = serde_json::from_slice::<serde_json::Value>(text.as_bytes()).unwrap_err();
            assert_eq!(place_in_json(text, &error), place);
        }
    }
}
