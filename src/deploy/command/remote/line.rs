//! A context as one word: what `skep user add` prints, `SKEP_CONTEXT` holds, and a saved context's file contains.
//!
//! The word is `skepctx1_` and then base64url, without padding, of JSON in zlib's format. No shell, YAML file or CI
//! system gives its characters a meaning. zlib marks the end and has a checksum, so a cut or changed word is noticed.
//! The JSON may gain fields; a change that older versions must not ignore takes a new number in the prefix.
//!
//! Invariant: no error and no `Debug` shows a part of the word or of the key.

use std::io::{Read as _, Write as _};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use flate2::Compression;
use flate2::read::ZlibDecoder;
use flate2::write::ZlibEncoder;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::command::exit::Failure;
use skep_base::types::ClusterId;

/// A swarm, and how to reach it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Context {
    pub swarm: ClusterId,
    /// `HOST:PORT` with a user's key, and otherwise `ssh://` URLs.
    pub managers: Vec<String>,
    pub user: Option<UserKey>,
    /// What the swarm's managers advertised when `managers` was last brought up to date. Empty if that is not known.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub advertised: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserKey {
    pub name: String,
    pub certificate_pem: String,
    #[serde(with = "wiped")]
    pub key_pem: Zeroizing<String>,
    /// The roots that the managers' certificates must lead to.
    pub roots_pem: String,
}

impl std::fmt::Debug for UserKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("UserKey").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Context {
    pub fn to_line(&self) -> Zeroizing<String> {
        let json = Zeroizing::new(serde_json::to_vec(self).expect("it has only strings"));
        let mut encoder = ZlibEncoder::new(Vec::new(), Compression::best());
        let packed = encoder.write_all(&json).and_then(|()| encoder.finish()).expect("it writes to memory");
        Zeroizing::new(format!("{PREFIX}1_{}", URL_SAFE_NO_PAD.encode(Zeroizing::new(packed))))
    }

    /// White space is ignored anywhere, because terminals and mail programs wrap long lines.
    pub fn from_line(line: &str) -> Result<Self, Failure> {
        let word = Zeroizing::new(line.replace(skep_base::text::is_space, ""));
        let refuse = |why: &str| {
            Failure::usage(why).with_hint("copy the whole line that `skep user add` has printed, without quotes")
        };
        let Some(rest) = word.strip_prefix(PREFIX) else {
            return Err(refuse("this is not a context's line, which begins with skepctx1_"));
        };
        let is_number = |text: &str| text.parse::<u8>().is_ok();
        match rest.split_once('_') {
            Some(("1", text)) => decode(text),
            Some((version, _)) if is_number(version) => {
                return Err(Failure::usage("the context is from a newer version of skep").with_hint("upgrade skep"));
            }
            _ => None,
        }
        .ok_or_else(|| refuse(&format!("the context's line is cut off or damaged; it has {} characters", word.len())))
    }
}

/// Whether writing `context` in place of `line` would lose nothing, such as a field of a newer version.
pub(super) fn is_all_of(context: &Context, line: &str) -> bool {
    let word = Zeroizing::new(line.replace(skep_base::text::is_space, ""));
    let json = word.split_once('_').and_then(|(_, text)| unpack(text));
    let stored = json.and_then(|json| serde_json::from_slice::<serde_json::Value>(&json).ok());
    stored.is_some() && stored == serde_json::to_value(context).ok()
}

/// Replaces each context's line in `text`, for a message that quotes what was typed.
pub fn without_lines(text: &str) -> String {
    let mut parts = text.split(PREFIX);
    let first = parts.next().unwrap_or_default().to_owned();
    let is_of_line = |it: char| it.is_ascii_alphanumeric() || it == '-' || it == '_';
    parts.fold(first, |shown, part| shown + "(a context's line)" + part.trim_start_matches(is_of_line))
}

fn decode(text: &str) -> Option<Context> {
    let context: Context = serde_json::from_slice(&unpack(text)?).ok()?;
    (1..=MAX_MANAGERS).contains(&context.managers.len()).then_some(context)
}

/// Returns the JSON.
fn unpack(text: &str) -> Option<Zeroizing<Vec<u8>>> {
    let packed = Zeroizing::new(URL_SAFE_NO_PAD.decode(text).ok()?);
    let mut decoder = ZlibDecoder::new(packed.as_slice());
    let mut json = Zeroizing::new(Vec::new());
    decoder.by_ref().take(MAX_LINE_BYTES as u64).read_to_end(&mut json).ok()?;
    let is_whole = decoder.total_in() == packed.len() as u64 && packed.ends_with(&adler32(&json).to_be_bytes());
    is_whole.then_some(json)
}

/// RFC 1950, section 8.2. The decoder accepts a stream that ends inside its checksum.
fn adler32(bytes: &[u8]) -> u32 {
    let step = |(a, b): (u32, u32), byte: &u8| ((a + u32::from(*byte)) % 65521, (a + b + u32::from(*byte)) % 65521);
    let (a, b) = bytes.iter().fold((1, 0), step);
    (b << 16) | a
}

mod wiped {
    use serde::{Deserialize as _, Deserializer, Serializer};
    use zeroize::Zeroizing;

    pub fn serialize<S: Serializer>(text: &Zeroizing<String>, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(text)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Zeroizing<String>, D::Error> {
        String::deserialize(deserializer).map(Zeroizing::new)
    }
}

pub(super) const PREFIX: &str = "skepctx";
/// Also the limit of the JSON in it.
pub const MAX_LINE_BYTES: usize = 128 << 10;
/// Each may take a thread at once.
pub const MAX_MANAGERS: usize = 32;

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub fn context() -> Context {
        let user = UserKey {
            name: "ci".to_owned(),
            certificate_pem: "certificate".to_owned(),
            key_pem: "PLANTED".to_owned().into(),
            roots_pem: "roots".to_owned(),
        };
        let managers = vec!["m1:4242".to_owned(), "m2:4242".to_owned()];
        Context { swarm: ClusterId(7), managers, user: Some(user), advertised: Vec::new() }
    }

    #[test]
    fn a_line_is_one_plain_word_and_is_read_back_also_when_wrapped() {
        let line = context().to_line();
        assert!(line.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it)), "{}", *line);
        assert_eq!(Context::from_line(&format!(" {}\r\n{}\n", &line[..40], &line[40..])), Ok(context()));
        assert_eq!(Context::from_line(&format!("\u{feff}{}\u{200b}\r\n", *line)), Ok(context()));
        assert!(!format!("{:?}", context()).contains("PLANTED"));
        assert_eq!(without_lines(&format!("unexpected '{}' found", *line)), "unexpected '(a context's line)' found");
    }

    #[test]
    fn a_line_with_a_field_of_a_newer_version_is_read_and_known_to_hold_more() {
        let mut json = serde_json::json!(context());
        json["later"] = true.into();
        let mut encoder = ZlibEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(json.to_string().as_bytes()).expect("it writes to memory");
        let newer = format!("{PREFIX}1_{}", URL_SAFE_NO_PAD.encode(encoder.finish().expect("it writes to memory")));
        assert_eq!(Context::from_line(&newer), Ok(context()));
        assert!(!is_all_of(&context(), &newer));
        assert!(is_all_of(&context(), &format!("\u{feff}{}\r\n", *context().to_line())));
    }

    #[test]
    fn a_cut_or_changed_line_is_refused_and_not_shown() {
        let line = context().to_line();
        for place in 0..line.len() {
            let other = if &line[place..=place] == "A" { "Q" } else { "A" };
            let changed = format!("{}{other}{}", &line[..place], &line[place + 1..]);
            // Deflate has bits without a meaning.
            assert!(Context::from_line(&changed).ok().is_none_or(|read| read == context()), "{place}");
            for cut in [&line[..place], &line[place + 1..]] {
                let failure = Context::from_line(cut).expect_err("it is cut");
                assert!(!failure.text().contains(&line[30..38]), "{}", failure.text());
            }
        }
        let newer = Context::from_line(&line.replacen("1_", "2_", 1)).expect_err("it is newer");
        assert_eq!(newer.hint, "upgrade skep");
    }
}
