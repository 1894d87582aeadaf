//! Percent-encoding of queries and paths.

use std::borrow::Cow;
use std::fmt;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC};

/// The parameters of a query, decoded. `Display` encodes them, without the `?`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Query(Vec<(String, String)>);

impl Query {
    pub fn parse(encoded: &str) -> Query {
        Query(form_urlencoded::parse(encoded.as_bytes()).into_owned().collect())
    }

    /// Sets a parameter, in place of its earlier values.
    pub fn with(mut self, name: &str, value: impl ToString) -> Query {
        self.0.retain(|(key, _)| key != name);
        self.0.push((name.to_owned(), value.to_string()));
        self
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(name, _)| name.as_str())
    }

    /// The first value of a parameter.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }
}

impl fmt::Display for Query {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&form_urlencoded::Serializer::new(String::new()).extend_pairs(&self.0).finish())
    }
}

/// Encodes a name for a path. `/`, `:` and `@` stay, as the engine expects them in an image reference.
pub fn encode_path(text: &str) -> Cow<'_, str> {
    percent_encoding::utf8_percent_encode(text, ESCAPED_IN_PATH).into()
}

pub fn decode_path(encoded: &str) -> Cow<'_, str> {
    percent_encoding::percent_decode_str(encoded).decode_utf8_lossy()
}

const ESCAPED_IN_PATH: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/').remove(b':').remove(b'@');
