//! What visitors get in place of a site: the page of `error-page=`, and the record of `skep route pause`.

use serde::{Deserialize, Serialize};

use super::Cidr;
use crate::types::record::Record;
use crate::types::{Code, Status};

/// The feature level from which the shim of an entry node knows pauses and `error-page=`.
pub const LEVEL: u32 = 7;

/// While this record exists, all routes of a host answer 503. It is no label, so no deploy and no rollback ends it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pause {
    /// The host as its routes name it, which may be a wildcard.
    pub host: String,
    /// The clients that still get the site, by the rules of its routes.
    pub allowed: Vec<Cidr>,
    /// Whether a deployer has made the pause. A deployer may change or end no other.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_of_deployer: bool,
}

impl Record for Pause {
    const KIND: &'static str = " skep.route-pause";

    fn key(&self) -> String {
        self.host.clone()
    }
}

/// Checks the content of a config that is to be an error page. An error's message completes a sentence about the config.
pub fn page(data: &[u8]) -> Result<&str, Status> {
    let refuse = |why: String, hint: &str| Err(Status::new(Code::InvalidArgument, why).with_hint(hint));
    if data.is_empty() || data.len() > MAX_PAGE_BYTES {
        let why = format!("has {} bytes, and a page must have 1 to {MAX_PAGE_BYTES}", data.len());
        return refuse(why, "use one HTML file, which loads large pictures from another host");
    }
    let is_binary = data.iter().any(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace());
    match str::from_utf8(data) {
        Ok(text) if !is_binary => Ok(text),
        _ => refuse("is not text in UTF-8".to_owned(), "save the page in that encoding"),
    }
}

/// HAProxy sends a page and its headers from one buffer.
pub const MAX_PAGE_BYTES: usize = 32 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_a_short_text_and_stays_as_it_is() {
        let text = "\u{feff}<p>Zurück\r\n\tin 100% $TIME";
        assert_eq!(page(text.as_bytes()).unwrap(), text);
        let too_long = vec![b'a'; MAX_PAGE_BYTES + 1];
        for data in [too_long.as_slice(), b"", b"<\0p\0", b"Zur\xfcck"] {
            assert!(page(data).is_err());
        }
    }
}
