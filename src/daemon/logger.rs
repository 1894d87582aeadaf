//! The daemon's logger: time, level, thread, message, on standard error.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, IsTerminal as _, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt as _;

use env_logger::Target;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::OFlags;

use skep_base::sys::time::wall_ms;
use skep_base::types::Timestamp;
use skep_deploy::command::escape::clean;
use skep_deploy::command::journal;
use skep_manager::notify;

/// Installs it. A second call, and a program that has a logger already, keep the first one.
pub fn install(level: log::LevelFilter) {
    let _ = env_logger::Builder::new()
        .filter_level(level)
        .target(match standard_error() {
            Ok(out) => Target::Pipe(Box::new(Lines { out, left_out: 0, is_cut: false })),
            Err(_) => Target::Stderr,
        })
        .format(|out, record| {
            let thread = std::thread::current();
            let name = thread.name().unwrap_or("-");
            // At the levels debug and trace, the HTTP and TLS libraries would show the secret URL of a receiver.
            if name == notify::THREAD_NAME && !record.target().starts_with("skep") {
                return Ok(());
            }
            // Others have a say in some messages: a line that they begin would pass for ours.
            let message = clean(&record.args().to_string());
            out.write_all(format_line(record.level(), name, &message).as_bytes())
        })
        .try_init();
}

/// The journal adds the time itself.
fn format_line(level: log::Level, thread: &str, message: &str) -> String {
    match journal::is_connected() {
        true => journal::with_priority(level, &format!("{level:5} {thread}: {message}")) + "\n",
        false => format!("{} {level:5} {thread}: {message}\n", Timestamp(wall_ms())),
    }
}

/// A terminal says that it is ready as long as there is room for a byte: it gets a descriptor that does not wait, which leaves alone
/// that of the shell.
fn standard_error() -> io::Result<File> {
    let error = io::stderr();
    if error.is_terminal() {
        let flags = OFlags::NONBLOCK | OFlags::NOCTTY;
        let opened = File::options().write(true).custom_flags(flags.bits().cast_signed()).open("/proc/self/fd/2");
        if opened.is_ok() {
            return opened;
        }
    }
    Ok(error.as_fd().try_clone_to_owned()?.into())
}

/// What takes lines as long as somebody reads them. A terminal that is held with Ctrl-S, or a collector that hangs, must not hold
/// every thread that has something to say, and with them the manager's heartbeats.
struct Lines<W> {
    out: W,
    /// Lines that nobody took since the last one that somebody did.
    left_out: u64,
    /// A part of a line was taken, and the rest was not.
    is_cut: bool,
}

/// What is ready to be written to takes at least so much at once (`PIPE_BUF`).
const LONGEST: usize = 4096;
/// So often a terminal may take a part of a line.
const PARTS: usize = 8;
/// For so long the first line waits that finds no room.
const PATIENCE: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };

impl<W: Write + AsFd> Lines<W> {
    fn has_room(&self) -> bool {
        let patience = if self.left_out == 0 { PATIENCE } else { Timespec::default() };
        // What cannot be asked is written to.
        !matches!(poll(&mut [PollFd::new(&self.out, PollFlags::OUT)], Some(&patience)), Ok(0))
    }

    /// Writes a line that there is room for; false when it was not taken, or not all of it.
    fn put(&mut self, line: &[u8]) -> bool {
        let line = if self.is_cut { Cow::Owned([b"\n", line].concat()) } else { Cow::Borrowed(line) };
        let mut rest = &*line;
        for _ in 0..PARTS {
            match self.out.write(rest) {
                Ok(taken) => rest = &rest[taken..],
                Err(error) if error.kind() == io::ErrorKind::WouldBlock && self.has_room() => {}
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => break,
            }
            if rest.is_empty() {
                self.is_cut = false;
                return true;
            }
        }
        self.is_cut |= rest.len() < line.len();
        false
    }
}

impl<W: Write + AsFd> Write for Lines<W> {
    /// Takes a whole line.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.left_out > 0 && self.has_room() {
            let notice = format!("{} lines were dropped because standard error was blocked", self.left_out);
            let text = format_line(log::Level::Warn, "-", &notice);
            if self.put(text.as_bytes()) {
                self.left_out = 0;
            }
        }
        let is_written = self.left_out == 0
            && self.has_room()
            && match line.len() <= LONGEST {
                true => self.put(line),
                false => self.put(&[&line[..LONGEST - 4], b"...\n"].concat()),
            };
        self.left_out += u64::from(!is_written);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead as _, BufReader};

    #[test]
    fn lines_for_a_blocked_output_are_dropped_and_counted() {
        let (reader, writer) = io::pipe().unwrap();
        let mut lines = Lines { out: writer, left_out: 0, is_cut: false };
        let mut written = 0;
        while lines.left_out < 3 {
            lines.write_all(&[b"x".repeat(999), b"\n".to_vec()].concat()).unwrap();
            written += 1;
        }
        let mut read = BufReader::new(reader).lines().map(Result::unwrap);
        assert!(read.by_ref().take(written - 3).all(|line| line.len() == 999));
        lines.write_all(&b"y".repeat(9999)).unwrap();
        let told = read.next().unwrap();
        assert!(told.ends_with("3 lines were dropped because standard error was blocked"), "{told}");
        let long = read.next().unwrap();
        assert!(long.len() == LONGEST - 1 && long.ends_with("y..."), "{}", long.len());
    }
}
