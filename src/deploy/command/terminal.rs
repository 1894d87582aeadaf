//! The user's terminal: its size and its raw mode.

use std::io::{IsTerminal as _, stderr, stdin, stdout};
use std::os::fd::AsFd as _;

use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetpgrp, tcgetwinsize, tcsetattr};

use skep_base::types::workload::stream::WindowSize;

/// Standard input passes every key at once, and shows none. Dropping it, or any clone, undoes that.
#[derive(Clone)]
pub struct RawMode(Termios);

impl RawMode {
    /// `None` if standard input is no terminal.
    pub fn enter() -> Option<Self> {
        let before = tcgetattr(stdin()).ok()?;
        let mut raw = before.clone();
        raw.make_raw();
        tcsetattr(stdin(), OptionalActions::Now, &raw).ok().map(|()| Self(before))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // The terminal may be gone.
        let _ = tcsetattr(stdin(), OptionalActions::Now, &self.0);
    }
}

/// Of the first standard stream that is a terminal and knows its size; else 24 by 80.
pub fn size() -> WindowSize {
    let sizes = [stdout().as_fd(), stdin().as_fd(), stderr().as_fd()].map(tcgetwinsize);
    let known = sizes.into_iter().flatten().find(|size| size.ws_row > 0 && size.ws_col > 0);
    known.map_or(WindowSize { rows: 24, columns: 80 }, |size| WindowSize { rows: size.ws_row, columns: size.ws_col })
}

/// Whether a person types into this process and reads its output. A job in the background is stopped when it reads.
pub fn is_interactive() -> bool {
    let is_in_background = tcgetpgrp(stdin()).is_ok_and(|group| group != rustix::process::getpgrp());
    stdin().is_terminal() && stdout().is_terminal() && !is_in_background
}
