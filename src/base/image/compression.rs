//! Decompresses layers and other archives.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read, Seek as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};

use super::archive::invalid;
use crate::sys::child::find_program;
use crate::sys::credentials::NOBODY;

/// The first bytes tell the compression, because media types are often wrong.
pub fn decompressed(mut blob: BufReader<File>) -> io::Result<Box<dyn Read>> {
    Ok(match blob.fill_buf()? {
        [0x1f, 0x8b, 8, ..] => Box::new(flate2::bufread::MultiGzDecoder::new(blob)),
        // The second is a skippable frame.
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
            let mut decoder = zstd::Decoder::with_buffer(blob)?;
            decoder.window_log_max(MAX_ZSTD_WINDOW_LOG)?;
            Box::new(decoder)
        }
        [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Box::new(Filter::start("xz", blob)?),
        [b'B', b'Z', b'h', b'1'..=b'9', 0x31, 0x41, 0x59, ..] => Box::new(Filter::start("bzip2", blob)?),
        _ => Box::new(blob),
    })
}

/// The output of a program that decompresses a rare format. Docker runs `xz` too.
struct Filter {
    name: &'static str,
    child: Child,
}

impl Filter {
    fn start(name: &'static str, mut blob: BufReader<File>) -> io::Result<Self> {
        let failed = |why: &str| io::Error::other(format!("it is compressed with {name}, {why}"));
        blob.rewind().map_err(|_| failed("which skep cannot read from a pipe"))?;
        let mut command = Command::new(find_program(name).map_err(|_| failed("and that program is not installed"))?);
        command.arg("-dc").env_clear().stdin(blob.into_inner()).stdout(Stdio::piped()).stderr(Stdio::null());
        // The input is a stranger's.
        if rustix::process::geteuid().is_root() {
            command.uid(NOBODY).gid(NOBODY);
        }
        Ok(Self { name, child: command.spawn()? })
    }
}

impl Read for Filter {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.child.stdout.as_mut().expect("the output is piped").read(buffer)? {
            0 if !buffer.is_empty() && !self.child.wait()?.success() => {
                Err(invalid(&format!("{} cannot decompress it", self.name)))
            }
            length => Ok(length),
        }
    }
}

impl Drop for Filter {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

/// 512 MiB, as in the decoder that Docker uses.
const MAX_ZSTD_WINDOW_LOG: u32 = 29;
