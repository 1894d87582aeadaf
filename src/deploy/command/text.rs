//! Text files as people save them: UTF-8 or UTF-16, with or without a byte order mark, with any kind of line break.
//!
//! Errors name a line and never quote it, because the file may hold passwords.

use std::fs::File;
use std::io::{self, Seek as _};
use std::os::fd::AsRawFd as _;
use std::path::Path;

use zeroize::Zeroizing;

use super::context::{read_data, read_data_with_hint};
use super::exit::Failure;
use skep_base::types::Code;

/// The contents of a text file.
pub struct TextFile {
    /// How messages name the file.
    name: String,
    /// Lines end in `\n` only.
    text: Zeroizing<String>,
}

impl TextFile {
    /// Reads a file of fewer than `limit` bytes, or standard input for `-`.
    pub fn read(path: &Path, limit: usize) -> Result<Self, Failure> {
        Self::decode(Self::name_of(path), &Zeroizing::new(read_data(path, limit)?))
    }

    /// Like [`Self::read`], with the caller's own hint for a file that is too large.
    pub fn read_with_hint(path: &Path, limit: usize, too_large_hint: &str) -> Result<Self, Failure> {
        Self::decode(Self::name_of(path), &Zeroizing::new(read_data_with_hint(path, limit, too_large_hint)?))
    }

    fn name_of(path: &Path) -> String {
        if path == Path::new("-") { "standard input".to_owned() } else { path.display().to_string() }
    }

    /// Decodes the bytes of the file called `name`.
    pub fn decode(name: String, bytes: &[u8]) -> Result<Self, Failure> {
        // Without a byte order mark, UTF-16 shows in the zero byte of its first character.
        let (text, is_complete) = match bytes {
            [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => decode_utf16(bytes, u16::from_le_bytes),
            [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => decode_utf16(bytes, u16::from_be_bytes),
            _ => {
                let valid = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
                (valid.to_owned(), valid.len() == bytes.len())
            }
        };
        let mut text = Zeroizing::new(text);
        for line_break in ["\r\r\n", "\r\n", "\r"] {
            text = Zeroizing::new(text.trim_end_matches(DOS_END_OF_FILE).replace(line_break, "\n"));
        }
        let file = Self { name, text };
        match file.text.find('\0').or((!is_complete).then_some(file.text.len())) {
            None => Ok(file),
            Some(offset) => {
                let line = file.text[..offset].matches('\n').count() + 1;
                Err(file.error(line, "not UTF-8 or UTF-16 text").with_hint("save the file as UTF-8"))
            }
        }
    }

    /// How messages name the file.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The whole text, without byte order marks.
    pub fn text(&self) -> String {
        self.text.split_inclusive('\n').map(|line| line.trim_start_matches('\u{feff}')).collect()
    }

    /// The lines with their numbers, from 1.
    pub fn lines(&self) -> impl Iterator<Item = (usize, &str)> {
        // Files that were joined with `cat` have byte order marks on later lines too.
        (1..).zip(self.text.lines().map(|line| line.trim_start_matches('\u{feff}')))
    }

    /// The lines that are not blank, as they are, with `\n` between them: a token, a key or a passphrase.
    pub fn value(&self) -> Zeroizing<String> {
        Zeroizing::new(self.filled_lines().collect::<Vec<_>>().join("\n"))
    }

    /// The text as strict PEM parsers take it: no blank line, no indentation, and `\n` after each line.
    pub fn pem(&self) -> String {
        self.filled_lines().flat_map(|line| [line.trim(), "\n"]).collect()
    }

    fn filled_lines(&self) -> impl Iterator<Item = &str> {
        self.lines().map(|(_, line)| line).filter(|line| !line.trim().is_empty())
    }

    /// The refusal of a line.
    pub fn error(&self, line: usize, why: &str) -> Failure {
        Failure::refused(Code::InvalidArgument, format!("{}, line {line}: {why}", self.name))
    }
}

/// The text up to the first invalid code unit, and whether that is all of it.
fn decode_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> (String, bool) {
    let (pairs, rest) = bytes.as_chunks();
    let mut text = String::new();
    for decoded in char::decode_utf16(pairs.iter().copied().map(unit)) {
        match decoded {
            Ok(character) => text.push(character),
            Err(_) => return (text, false),
        }
    }
    (text, rest.is_empty())
}

const DOS_END_OF_FILE: char = '\u{1a}';

/// Opens the descriptor that a flag such as `--unlock-key-fd` names. It may be a socket, or a pipe of another user, which
/// cannot be opened through `/proc/self/fd`. A regular file is read from its start, so several commands can share it.
pub fn open_descriptor(number: u32) -> io::Result<File> {
    let mut file = skep_base::sys::descriptor::duplicate_descriptor(number)?;
    if file.metadata()?.is_file() {
        // The descriptor may be open for writing only. Only Linux can open it anew, for reading.
        if cfg!(node)
            && let Ok(own) = File::open(format!("/proc/self/fd/{}", file.as_raw_fd()))
        {
            return Ok(own);
        }
        file.rewind()?;
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(node)]
    fn a_file_is_read_through_a_descriptor_that_is_open_for_writing() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let mut written = File::create(dir.path().join("key"))?;
        io::Write::write_all(&mut written, b"blue")?;
        assert_eq!(io::read_to_string(open_descriptor(written.as_raw_fd().unsigned_abs())?)?, "blue");
        Ok(())
    }

    fn check(bytes: &[u8]) -> Result<Vec<String>, String> {
        let file = TextFile::decode("f".to_owned(), bytes).map_err(|failure| failure.message)?;
        Ok(file.lines().map(|(_, line)| line.to_owned()).collect())
    }

    #[test]
    fn every_encoding_and_line_break_gives_the_same_lines() {
        for text in ["a=ü\n\nb\n", "\u{feff}a=ü\r\n\r\nb", "a=ü\r\r\u{feff}b\r\u{1a}"] {
            let little = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
            for bytes in [text.as_bytes().to_vec(), little, big] {
                assert_eq!(check(&bytes), Ok(vec!["a=ü".to_owned(), String::new(), "b".to_owned()]), "{bytes:?}");
            }
        }
        assert_eq!(check(b""), Ok(Vec::new()));
    }

    #[test]
    fn a_value_keeps_its_spaces_and_pem_loses_them() -> Result<(), Failure> {
        let file = TextFile::decode("f".to_owned(), "\u{feff}\r\n a b \r\n \r\nc\r\n\r\n".as_bytes())?;
        assert_eq!((file.value().as_str(), file.pem().as_str()), (" a b \nc", "a b\nc\n"));
        Ok(())
    }

    #[test]
    fn what_is_not_text_is_refused_with_its_line() {
        for bytes in [&b"a\r\nb=\xfc\n"[..], b"aa\nb\0\n", b"\xff\xfea\0\n\0\0\xd8", b"\xff\xfea\0\n\0b"] {
            assert_eq!(check(bytes), Err("f, line 2: not UTF-8 or UTF-16 text".to_owned()), "{bytes:?}");
        }
    }
}
