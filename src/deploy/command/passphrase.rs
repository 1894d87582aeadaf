//! The passphrase of a backup.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use clap::Args;
use zeroize::Zeroizing;

use super::exit::Failure;
use super::text::open_descriptor;
use skep_base::text;
use skep_base::types::Code;

impl PassphraseArgs {
    /// Whether the passphrase comes from standard input.
    pub fn is_stdin(&self) -> bool {
        self.passphrase_file.as_deref() == Some(Path::new("-"))
    }
}

/// Where to read the passphrase. It is never an argument, because arguments are visible in `ps`.
#[derive(Clone, Debug, Args)]
pub struct PassphraseArgs {
    /// The file that holds the passphrase, or `-` for standard input
    #[arg(long, value_name = "FILE|-", conflicts_with = "passphrase_fd")]
    pub passphrase_file: Option<PathBuf>,
    /// The open file descriptor to read the passphrase from
    #[arg(long, value_name = "N")]
    pub passphrase_fd: Option<u32>,
}

/// The contents of a passphrase file.
pub struct Passphrase {
    /// What seals a new backup: the file's text in UTF-8 without blank lines, or `raw` if the file is not text.
    pub text: Zeroizing<Vec<u8>>,
    /// The file's bytes without the final line breaks. Older versions sealed backups with these.
    pub raw: Zeroizing<Vec<u8>>,
    /// The file's text, if it looks like UTF-16 without a byte order mark. 0.8.0 sealed backups with that.
    pub guessed: Option<Zeroizing<Vec<u8>>>,
    /// Says how the passphrase differs from what a person sees in the file, if it does.
    pub warning: Option<String>,
}

impl Passphrase {
    /// Reads the passphrase that the flags name, if they name one.
    pub fn read(args: &PassphraseArgs) -> Result<Option<Self>, Failure> {
        let mut bytes = Zeroizing::new(Vec::with_capacity(MAX_BYTES + 1));
        let mut read = |input: &mut dyn Read| input.take(MAX_BYTES as u64 + 1).read_to_end(&mut bytes);
        let (shown, result) = match (&args.passphrase_file, args.passphrase_fd) {
            _ if args.is_stdin() => ("standard input".to_owned(), read(&mut io::stdin().lock())),
            (Some(path), _) => (path.display().to_string(), File::open(path).and_then(|mut file| read(&mut file))),
            (None, Some(number)) => {
                (format!("descriptor {number}"), open_descriptor(number).and_then(|mut file| read(&mut file)))
            }
            (None, None) => return Ok(None),
        };
        result.map_err(|error| Failure::internal(format!("cannot read the passphrase from {shown}: {error}")))?;
        let passphrase = Self::decode(bytes);
        if passphrase.raw.is_empty() || passphrase.raw.len() > MAX_BYTES {
            let message = format!("{shown} holds no passphrase: one has 1 to {MAX_BYTES} bytes");
            return Err(Failure::refused(Code::InvalidArgument, message)
                .with_hint("write the passphrase into the file, on one line"));
        }
        Ok(Some(passphrase))
    }

    fn decode(mut raw: Zeroizing<Vec<u8>>) -> Self {
        let decoded = text::value(&raw);
        let warning = match &decoded {
            Err(why) => Some(format!("the passphrase is the bytes of its file, which is not text: {why}")),
            Ok(text) if text.is_empty() => Some("the passphrase is only white space".to_owned()),
            Ok(text) if text.trim_matches(text::is_space) != **text || text.contains(text::INVISIBLE_SPACES) => {
                Some("a space at the start or the end, or an invisible one, is part of the passphrase".to_owned())
            }
            Ok(_) => None,
        };
        let guessed = guess_utf16(&raw);
        while matches!(raw.last(), Some(b'\n' | b'\r')) {
            raw.pop();
        }
        let text = match decoded {
            Ok(text) if !text.is_empty() => Zeroizing::new(text.as_bytes().to_vec()),
            _ => raw.clone(),
        };
        Self { text, raw, guessed, warning }
    }
}

fn guess_utf16(bytes: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    let mark: &[u8] = match bytes {
        [1..=0x7f, 0, ..] => b"\xff\xfe",
        [0, 1..=0x7f, ..] => b"\xfe\xff",
        _ => return None,
    };
    let text = text::value(&Zeroizing::new([mark, bytes].concat())).ok()?;
    Some(Zeroizing::new(text.as_bytes().to_vec()))
}

const MAX_BYTES: usize = 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_decoded_and_other_bytes_stay_as_they_are() {
        let check = |file: &[u8], text: &[u8], raw: &[u8]| {
            let passphrase = Passphrase::decode(Zeroizing::new(file.to_vec()));
            assert_eq!((passphrase.text.as_slice(), passphrase.raw.as_slice()), (text, raw), "{file:?}");
        };
        check(b" a b \n", b" a b ", b" a b ");
        check(b"\xef\xbb\xbf\r\nab\r\n", b"ab", b"\xef\xbb\xbf\r\nab");
        check(b"\xfe\xff\0a\0\r\0\n", b"a", b"\xfe\xff\0a\0\r\0");
        check(b"\x80\r\x81\n", b"\x80\r\x81", b"\x80\r\x81");
        check(b" \n", b" ", b" ");
    }

    #[test]
    fn a_file_that_0_8_0_took_for_utf_16_still_gives_the_key_of_its_backups() {
        let guessed = |file: &[u8]| Some(Passphrase::decode(Zeroizing::new(file.to_vec())).guessed?.to_vec());
        assert_eq!(guessed(b"a\0b\0\r\0\n\0").unwrap(), b"ab");
        assert_eq!(guessed(b"\0a\0b\0\n").unwrap(), b"ab");
        assert_eq!(guessed(b"a\0\x34\x12").unwrap(), "a\u{1234}".as_bytes());
        assert_eq!(guessed(b"ab\n"), None);
    }

    #[test]
    fn a_passphrase_that_differs_from_what_an_editor_shows_has_a_warning() {
        let warning = |file: &[u8]| Passphrase::decode(Zeroizing::new(file.to_vec())).warning;
        for saved in text::as_editors_save("grün kettle\n") {
            assert_eq!(warning(&saved), None, "{saved:?}");
        }
        for (file, cause) in [
            (&b"gr\xfcn\n"[..], "not UTF-8"),
            (b"a\0b\0", "UTF-16 without a byte order mark"),
            (b"ab \r\n", "a space at the start or the end"),
            ("a\u{a0}b".as_bytes(), "an invisible one"),
            (b"\xef\xbb\xbf \n", "only white space"),
        ] {
            assert!(warning(file).unwrap().contains(cause), "{file:?}");
        }
    }
}
