//! Reads the text files that a command names. `skep_base::text` decodes them.

use std::fs::File;
use std::io::{self, Seek as _};
use std::os::fd::AsRawFd as _;
use std::path::Path;

use zeroize::Zeroizing;

use super::context::{read_data, read_data_with_hint};
use super::exit::Failure;
use skep_base::text::{self, NotText};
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
        Self::decode(name_of(path), &Zeroizing::new(read_data(path, limit)?))
    }

    /// Like [`Self::read`], with the caller's own hint for a file that is too large.
    pub fn read_with_hint(path: &Path, limit: usize, too_large_hint: &str) -> Result<Self, Failure> {
        Self::decode(name_of(path), &Zeroizing::new(read_data_with_hint(path, limit, too_large_hint)?))
    }

    /// Decodes the bytes of the file called `name`.
    pub fn decode(name: String, bytes: &[u8]) -> Result<Self, Failure> {
        let text = text::decode(bytes).map_err(|why| not_text(&name, why))?;
        Ok(Self { name, text })
    }

    /// How messages name the file.
    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn text(&self) -> String {
        self.text.to_string()
    }

    /// The lines with their numbers, from 1.
    pub fn lines(&self) -> impl Iterator<Item = (usize, &str)> {
        (1..).zip(self.text.lines())
    }

    /// The refusal of a line.
    pub fn error(&self, line: usize, why: &str) -> Failure {
        Failure::refused(Code::InvalidArgument, format!("{}, line {line}: {why}", self.name))
    }
}

/// Reads a file of fewer than `limit` bytes, or standard input for `-`. `decode` is a function of [`skep_base::text`].
pub fn read_as(
    decode: fn(&[u8]) -> Result<Zeroizing<String>, NotText>,
    path: &Path,
    limit: usize,
) -> Result<Zeroizing<String>, Failure> {
    decode(&Zeroizing::new(read_data(path, limit)?)).map_err(|why| not_text(&name_of(path), why))
}

/// Returns how messages name the file at `path`.
pub fn name_of(path: &Path) -> String {
    if path == Path::new("-") { "standard input".to_owned() } else { path.display().to_string() }
}

/// Returns the refusal of the file called `name`.
pub fn not_text(name: &str, why: NotText) -> Failure {
    let likely_encoding = match why {
        NotText::Encoding { .. } => "WINDOWS-1252",
        NotText::ZeroByte { .. } => "UTF-16LE",
    };
    Failure::refused(Code::InvalidArgument, format!("{name}, {why}"))
        .with_hint(format!("if it is from Windows, `iconv -f {likely_encoding} -t UTF-8` probably converts it"))
}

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
#[cfg(node)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_through_a_descriptor_that_is_open_for_writing() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let mut written = File::create(dir.path().join("key"))?;
        io::Write::write_all(&mut written, b"blue")?;
        assert_eq!(io::read_to_string(open_descriptor(written.as_raw_fd().unsigned_abs())?)?, "blue");
        Ok(())
    }
}
