//! The passphrase of a backup.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use clap::Args;
use zeroize::Zeroizing;

use super::exit::Failure;
use super::text::{TextFile, open_descriptor};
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
        let text = TextFile::decode(String::new(), &raw).ok().map(|file| file.value()).filter(|text| !text.is_empty());
        while matches!(raw.last(), Some(b'\n' | b'\r')) {
            raw.pop();
        }
        Self { text: text.map_or_else(|| raw.clone(), |text| Zeroizing::new(text.as_bytes().to_vec())), raw }
    }

    /// Whether the file looks empty in an editor: it holds only white space and byte order marks.
    pub fn is_blank(&self) -> bool {
        TextFile::decode(String::new(), &self.text).is_ok_and(|file| file.value().is_empty())
    }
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
            assert_eq!(passphrase.is_blank(), text == b" ", "{file:?}");
        };
        check(b" a b \n", b" a b ", b" a b ");
        check(b"\xef\xbb\xbf\r\nab\r\n", b"ab", b"\xef\xbb\xbf\r\nab");
        check(b"\xfe\xff\0a\0\r\0\n", b"a", b"\xfe\xff\0a\0\r\0");
        check(b"\x80\r\x81\n", b"\x80\r\x81", b"\x80\r\x81");
        check(b" \n", b" ", b" ");
    }
}
