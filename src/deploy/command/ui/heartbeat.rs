//! Keeps a long command from looking stuck: when standard error has been silent for a moment, a thread says what it is doing.
//!
//! A terminal gets one line with the time, which the next output erases. A log gets a line for each 30 s of silence.
//! The time counts from the start of the command.
//!
//! Invariant: while a [`Heartbeat`] exists, all output goes through the [`Ui`]. Anything else could land in the middle of
//! the thread's line.

use std::time::Duration;

use super::Ui;
use crate::command::escape::clean;
use skep_base::sys::thread;
use skep_base::sys::time::{Instant, monotonic};

/// The thread runs until this is dropped. A command has at most one.
pub struct Heartbeat(Ui);

/// The thread says nothing until this is dropped, because a person may be typing.
pub struct Pause(Ui);

impl Ui {
    /// Starts the heartbeat, unless the command shows no progress.
    pub fn heartbeat(&self, is_quiet: bool, activity: &str) -> Option<Heartbeat> {
        if !self.shows_progress(is_quiet) {
            return None;
        }
        self.streams().silence = Some(Silence::new(monotonic(), self.can_redraw(), activity));
        let ui = self.clone();
        // Without the thread, the command only says less.
        let _ = thread::spawn("heartbeat", move || run(&ui));
        Some(Heartbeat(self.clone()))
    }

    /// Notes what the command does from now on. It is shown only after a silence.
    pub fn set_activity(&self, activity: &str) {
        if let Some(silence) = &mut self.streams().silence {
            activity.clone_into(&mut silence.activity);
        }
    }

    pub fn pause(&self) -> Pause {
        let mut streams = self.streams();
        streams.erase_heartbeat();
        if let Some(silence) = &mut streams.silence {
            silence.is_paused = true;
        }
        Pause(self.clone())
    }
}

impl Drop for Heartbeat {
    fn drop(&mut self) {
        let mut streams = self.0.streams();
        streams.erase_heartbeat();
        streams.silence = None;
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        if let Some(silence) = &mut self.0.streams().silence {
            silence.is_paused = false;
            silence.end(monotonic());
        }
    }
}

/// The time since the command's last output, and what the thread has written in it.
pub(super) struct Silence {
    is_terminal: bool,
    activity: String,
    command_began: Instant,
    next_beat: Instant,
    /// The thread's line is on the terminal.
    is_line_open: bool,
    is_paused: bool,
}

impl Silence {
    fn new(now: Instant, is_terminal: bool, activity: &str) -> Self {
        Self {
            is_terminal,
            activity: activity.to_owned(),
            command_began: now,
            next_beat: now + longest_silence(is_terminal),
            is_line_open: false,
            is_paused: false,
        }
    }

    pub(super) fn end(&mut self, now: Instant) {
        self.next_beat = now + longest_silence(self.is_terminal);
    }

    /// Returns what to write now, if anything is due.
    fn beat(&mut self, now: Instant) -> Option<String> {
        if self.is_paused || now < self.next_beat {
            return None;
        }
        let seconds = now.since(self.command_began).as_secs();
        let line = format!("[{seconds} s] {:.200}", clean(&self.activity));
        if self.is_terminal {
            self.next_beat = self.command_began + Duration::from_secs(seconds + 1);
            self.is_line_open = true;
            // Wrapping is off meanwhile, or one carriage return could not erase the line.
            return Some(format!("\r\x1b[?7l{line}\x1b[K\x1b[?7h"));
        }
        self.end(now);
        Some(line + "\n")
    }

    /// Returns what brings the cursor to the start of an empty line.
    pub(super) fn close_line(&mut self) -> &'static str {
        if std::mem::take(&mut self.is_line_open) { "\r\x1b[K" } else { "" }
    }
}

const fn longest_silence(is_terminal: bool) -> Duration {
    if is_terminal { Duration::from_millis(1500) } else { Duration::from_secs(30) }
}

fn run(ui: &Ui) {
    loop {
        std::thread::sleep(TICK);
        let mut streams = ui.streams();
        let Some(silence) = &mut streams.silence else { return };
        if let Some(text) = silence.beat(monotonic()) {
            streams.write_stderr(text.as_bytes());
        }
    }
}

const TICK: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the output of ten silent minutes, and checks that a terminal has no gap of 2 s.
    fn check(is_terminal: bool) -> String {
        let began = monotonic();
        let mut silence = Silence::new(began, is_terminal, "web: saving\nthe image");
        let mut output = String::new();
        let mut last = began;
        for tick in 0..6000 {
            let now = began + TICK * tick;
            assert!(!is_terminal || now.since(last) < Duration::from_secs(2));
            if let Some(text) = silence.beat(now) {
                output += &text;
                last = now;
            }
        }
        output + silence.close_line()
    }

    #[test]
    fn a_long_step_adds_two_lines_a_minute_to_a_log() {
        let log = check(false);
        assert_eq!(log.lines().count(), 19, "{log}");
        for (number, line) in (1..).zip(log.lines()) {
            assert!(line.starts_with(&format!("[{} s] web: saving", 30 * number)), "{log}");
        }
    }

    #[test]
    fn a_terminal_keeps_no_line() {
        let screen = check(true);
        assert!(screen.contains("[599 s]") && !screen.contains('\n') && screen.ends_with("\r\x1b[K"));
    }
}
