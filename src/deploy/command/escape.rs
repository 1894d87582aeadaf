//! Makes other people's text safe to print on a terminal.

use std::borrow::Cow;

pub use skep_base::outbound::is_unsafe;

/// One line of what others have stored, without unsafe characters.
pub fn clean(text: &str) -> String {
    if is_printable_ascii(text.as_bytes()) {
        return text.to_owned();
    }
    text.trim_end_matches('\n').replace(is_unsafe, "\u{FFFD}")
}

/// Whether the text needs no cleaning, as nearly all text does. This is much faster than looking at each character.
pub fn is_printable_ascii(text: &[u8]) -> bool {
    text.iter().all(|byte| matches!(byte, b' '..=b'~'))
}

/// [`clean`] for text whose line breaks and tabs are meant.
pub fn clean_lines(text: &str) -> Cow<'_, str> {
    let is_replaced = |character| !matches!(character, '\n' | '\t') && is_unsafe(character);
    if text.contains(is_replaced) { text.replace(is_replaced, "\u{FFFD}").into() } else { text.into() }
}

/// JSON by itself escapes only the characters below U+0020.
pub fn escape_json(json: &str) -> String {
    let mut escaped = String::with_capacity(json.len());
    for character in json.chars() {
        match character > ' ' && is_unsafe(character) {
            true => escaped += &format!("\\u{:04x}", u32::from(character)),
            false => escaped.push(character),
        }
    }
    escaped
}
