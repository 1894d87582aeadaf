//! Reads `--founders` and `--founder-secret-file`.

use std::path::Path;

use skep_base::text;
use skep_base::types::object::Sensitive;
use skep_deploy::command::address;
use skep_deploy::command::context::read_data_with_hint;
use skep_deploy::command::exit::Failure;
use skep_deploy::command::text::{name_of, not_text};
use skep_deploy::command::ui::Ui;
use skep_node::Founders;

/// The founders of these flags; `None` without both flags.
pub fn from_flags(addresses: &[String], secret_file: Option<&Path>, ui: &Ui) -> Result<Option<Founders>, Failure> {
    match (addresses, secret_file) {
        ([], None) => Ok(None),
        ([], Some(_)) => Err(needs_list()),
        (_, None) => Err(needs_secret()),
        (_, Some(path)) => check(addresses, &read_secret(path)?, ui).map(Some),
    }
}

pub fn needs_list() -> Failure {
    Failure::usage("--founder-secret-file needs --founders")
        .with_hint("add the addresses of all founders, such as `--founders 10.0.0.1,10.0.0.2,10.0.0.3`")
}

pub fn needs_secret() -> Failure {
    Failure::usage("--founders needs --founder-secret-file").with_hint(SECRET_HINT)
}

pub fn check(addresses: &[String], secret: &Sensitive, ui: &Ui) -> Result<Founders, Failure> {
    let complete = |text: &String| address::complete("--founders", text.trim(), Some(address::DEFAULT_PORT), ui);
    // A script that builds the list often leaves a comma at its end.
    let addresses = match addresses {
        [others @ .., last] if last.trim().is_empty() => others,
        all => all,
    };
    let addresses = addresses.iter().map(complete).collect::<Result<_, _>>()?;
    Founders::new(addresses, &secret.0).map_err(|error| Failure::usage(error.to_string()).with_hint(error.hint))
}

/// A secret is text, which an editor may have saved in any encoding, or random bytes.
pub fn read_secret(path: &Path) -> Result<Sensitive, Failure> {
    let bytes = Sensitive(read_data_with_hint(path, LONGEST_SECRET_BYTES, SECRET_HINT)?);
    match text::value(&bytes.0) {
        Ok(text) if text.is_ascii() => Ok(Sensitive(text.as_bytes().to_vec())),
        // These bytes are not random. They would be another secret than the same text on the other founders.
        Err(why) if bytes.0.is_ascii() && bytes.0.iter().take(2).any(|byte| *byte == 0) => {
            Err(not_text(&name_of(path), why))
        }
        _ => Ok(bytes),
    }
}

const SECRET_HINT: &str = "make one with `head -c 32 /dev/urandom | base64`, and copy it to every founder";
const LONGEST_SECRET_BYTES: usize = 4096;

#[cfg(test)]
mod tests {
    use super::*;
    use skep_deploy::command::ui::Form;

    #[test]
    fn a_list_may_end_in_a_comma() {
        let addresses = ["a:1", "b:1", ""].map(str::to_owned);
        let founders =
            check(&addresses, &Sensitive(b"q3JxT0mYb7Zk1VwLp9RfAg==".to_vec()), &Ui::new(Form::Text)).unwrap();
        assert_eq!(founders.addresses(), ["a:1", "b:1"]);
    }

    #[test]
    fn a_secret_is_the_same_however_an_editor_has_saved_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        let text = "q3JxT0mYb7Zk1VwLp9RfAg==";
        for saved in text::as_editors_save(&format!("{text}\n")) {
            std::fs::write(&path, saved).unwrap();
            assert_eq!(read_secret(&path).unwrap().0.trim_ascii(), text.as_bytes());
        }
        std::fs::write(&path, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
        assert!(read_secret(&path).unwrap_err().message.contains("UTF-16 without a byte order mark"));
        for random in [&b"a\0\x80\r\n"[..], b"padded\0\0"] {
            std::fs::write(&path, random).unwrap();
            assert_eq!(read_secret(&path).unwrap().0, random);
        }
    }
}
