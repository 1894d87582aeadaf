//! Writes and reads the heads of HTTP/1 messages, for the tests that skep makes over connections of their own.
//!
//! The readers take any part of a response that has arrived, because such a test must also judge a faulty server.

/// Renders a request without a body. `line` is its first line. The caller must have checked all text for line breaks.
pub fn request<'a>(line: &str, headers: impl IntoIterator<Item = (&'a str, &'a str)>) -> Vec<u8> {
    let mut text = format!("{line}\r\n");
    for (name, value) in headers {
        text += &format!("{name}: {value}\r\n");
    }
    text += "connection: close\r\n\r\n";
    text.into_bytes()
}

/// Returns the status code of a response that begins like `HTTP/1.1 200`.
pub fn status(response: &[u8]) -> Option<u16> {
    // The three digits follow the minor version and a space.
    let digits = response.strip_prefix(b"HTTP/1.")?.get(2..5)?;
    str::from_utf8(digits).ok()?.parse().ok()
}

/// Returns the length of the head with its empty line, or `None` if that line has not arrived.
pub fn length(response: &[u8]) -> Option<usize> {
    let mut length = 0;
    for line in lines(response) {
        length += line.len();
        if line.trim_ascii().is_empty() {
            return Some(length);
        }
    }
    None
}

/// Returns the values of the headers with this name. A value with a control character is left out.
pub fn values<'a>(response: &'a [u8], name: &'a str) -> impl Iterator<Item = &'a str> {
    let head = lines(response).take_while(|line| !line.trim_ascii().is_empty());
    let headers = head.filter_map(|line| str::from_utf8(line).ok()?.split_once(':'));
    let named = headers.filter(move |(found, _)| found.eq_ignore_ascii_case(name));
    named.map(|(_, value)| value.trim()).filter(|value| !value.contains(char::is_control))
}

/// Returns the complete lines. A line may end without a carriage return (RFC 9112, section 2.2).
fn lines(response: &[u8]) -> impl Iterator<Item = &[u8]> {
    response.split_inclusive(|byte| *byte == b'\n').filter(|line| line.ends_with(b"\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_and_clean_lines_of_the_head_are_read() {
        let response = b"HTTP/1.0 302 Found\r\nA: 1\na: 2\r3\r\nA:45\r\n\r\nA: 6\r\n";
        assert_eq!(status(response), Some(302));
        assert_eq!(length(response), Some(41));
        assert_eq!(values(response, "a").collect::<Vec<_>>(), ["1", "45"]);
        assert_eq!(length(&response[..36]), None);
        assert_eq!(values(&response[..36], "a").collect::<Vec<_>>(), ["1"]);
    }
}
