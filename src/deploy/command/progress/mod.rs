//! Shows the progress of a wait on standard error. On a terminal it is redrawn in place, and elsewhere each change
//! prints a line.

mod board;

use std::cell::RefCell;
use std::io::stderr;
use std::rc::Rc;
use std::time::Duration;

pub use self::board::{Board, Verbosity};
use super::escape::clean;
use crate::command::ui::{Text, Ui, fitting};
use serde_json::Value;
use skep_base::sys::time::{Instant, monotonic};

/// The display of one wait: a headline, and on a terminal some details below it.
pub struct Progress {
    ui: Ui,
    style: Style,
    /// `show` prints nothing before this time, so that a short wait shows only its result.
    next_at: Instant,
}

enum Style {
    Quiet,
    /// Standard error is no terminal. `last` is the headline that was printed last.
    Plain {
        last: String,
    },
    /// Standard error is a terminal. The fields have the rows of the last frame, and the terminal's width at that time.
    Terminal {
        drawn_rows: usize,
        drawn_columns: usize,
    },
    /// The progress goes to a board, which has a line for each service of the command.
    Board(Rc<RefCell<Board>>),
}

impl Progress {
    pub fn new(ui: &Ui, is_quiet: bool) -> Self {
        let style = if !ui.shows_progress(is_quiet) {
            Style::Quiet
        } else if ui.can_redraw() {
            Style::Terminal { drawn_rows: 0, drawn_columns: 0 }
        } else {
            Style::Plain { last: String::new() }
        };
        Self { ui: ui.clone(), style, next_at: monotonic() + PERIOD }
    }

    /// Returns a display that shows its progress on `board`.
    pub fn on(board: Rc<RefCell<Board>>) -> Self {
        let ui = board.borrow().progress.ui.clone();
        Self { ui, style: Style::Board(board), next_at: monotonic() }
    }

    /// Returns whether the progress goes to a board, which shows all services at once.
    pub const fn is_board(&self) -> bool {
        matches!(self.style, Style::Board(_))
    }

    const fn is_drawn(&self) -> bool {
        matches!(self.style, Style::Terminal { drawn_rows: 1.., .. })
    }

    /// Shows the state of a service. On a board it sets the service's line. Otherwise it calls [`Self::finish`] if the
    /// service `is_done`, and [`Self::show`] if it is not.
    pub fn service(&mut self, name: &str, state: &str, is_done: bool, details: impl FnOnce() -> Vec<String>) {
        match &self.style {
            Style::Board(board) => board.borrow_mut().set(name, state, !is_done),
            _ if is_done => self.finish(&format!("{name}: {state}"), details),
            _ => self.show(&format!("{name}: {state}"), details),
        }
    }

    /// Shows for good that a service has reached its goal. A board's log gets that only if the service `was_awaited`.
    pub fn reached(&mut self, name: &str, state: &str, was_awaited: bool) {
        match &self.style {
            Style::Board(board) if was_awaited => board.borrow_mut().report(&[name], state),
            _ => self.service(name, state, true, Vec::new),
        }
        self.leave();
    }

    /// Returns whether each state replaces the one before it, as it does on a terminal.
    const fn is_live(&self) -> bool {
        matches!(self.style, Style::Terminal { .. })
    }

    /// Shows a state, unless another was shown a moment ago. `details` is called only for a terminal.
    pub fn show(&mut self, headline: &str, details: impl FnOnce() -> Vec<String>) {
        if monotonic() >= self.next_at {
            self.finish(headline, details);
            self.next_at = monotonic() + PERIOD;
        }
    }

    /// Erases the last frame, so that a message can be printed. The next state is drawn below that message.
    pub fn clear(&mut self) {
        match &mut self.style {
            Style::Terminal { drawn_rows: rows @ 1.., .. } => self.ui.erase(std::mem::take(rows)),
            Style::Board(board) => board.borrow_mut().clear(),
            _ => {}
        }
    }

    /// Leaves the last frame on the terminal. The next frame is drawn below it.
    pub const fn leave(&mut self) {
        if let Style::Terminal { drawn_rows, .. } = &mut self.style {
            *drawn_rows = 0;
        }
    }

    /// Returns how many details fit below a headline of one row.
    fn detail_rows() -> usize {
        MAX_ROWS.min(size().1 - 1) - 1
    }

    /// Prints a line that stays on the terminal. Call [`Self::clear`] first.
    pub fn note(&self, text: &str) {
        match &self.style {
            Style::Quiet => {}
            Style::Board(board) => board.borrow().progress.note(text),
            Style::Plain { .. } | Style::Terminal { .. } => self.ui.note(text),
        }
    }

    /// Like [`Self::note`], for something that a script is told too, also with `--quiet`.
    pub fn notify(&self, json: &Value, text: &str) {
        self.ui.notify(json, Text::new());
        self.note(text);
    }

    /// Shows a state at once, also if another was shown a moment ago. A wait calls it for its last state.
    pub fn finish(&mut self, headline: &str, details: impl FnOnce() -> Vec<String>) {
        self.ui.set_activity(headline);
        match &mut self.style {
            Style::Plain { last } if last != headline => {
                self.ui.note(headline);
                headline.clone_into(last);
            }
            Style::Quiet | Style::Plain { .. } => {}
            Style::Board(board) => board.borrow_mut().show(headline),
            Style::Terminal { drawn_rows, drawn_columns } => {
                let (columns, height) = size();
                let rows = layout(headline, &details(), columns, height);
                // If the terminal has become narrower, the last frame stays. Some terminals wrap its rows and others
                // cut them, so the cursor could not find the first one.
                if std::mem::replace(drawn_columns, columns) > columns {
                    *drawn_rows = 0;
                }
                let up = if *drawn_rows == 0 { String::new() } else { format!("\x1b[{drawn_rows}A") };
                // The frame turns line wrapping off while it is drawn, because terminals disagree about the width of some
                // characters.
                let frame = format!("{up}\r\x1b[?7l{}\x1b[K\n\x1b[J\x1b[?7h", rows.join("\x1b[K\n"));
                self.ui.redraw(frame);
                *drawn_rows = rows.len();
            }
        }
    }
}

/// Returns the columns and the rows of the terminal. Each is at least 2.
fn size() -> (usize, usize) {
    let size = rustix::termios::tcgetwinsize(stderr()).ok().filter(|size| size.ws_col > 1 && size.ws_row > 1);
    size.map_or((80, 24), |size| (size.ws_col.into(), size.ws_row.into()))
}

/// Returns the rows of a frame. They must fit the terminal, or the cursor could not return to the first one.
fn layout(headline: &str, details: &[String], columns: usize, height: usize) -> Vec<String> {
    let width = columns - 1;
    let max_rows = MAX_ROWS.min(height - 1);
    let headline = clean(headline);
    let mut rest = headline.as_str();
    let mut rows = Vec::new();
    while !rest.is_empty() && rows.len() < max_rows {
        let row = fitting(rest, width);
        rest = &rest[row.len()..];
        rows.push(row.to_owned());
    }

    let fit = |line: &str| fitting(&clean(line.trim_end()), width).to_owned();
    let room = max_rows - rows.len();
    if details.len() <= room {
        rows.extend(details.iter().map(|line| fit(line)));
    } else if room > 0 {
        let shown = room - 1;
        rows.extend(details[..shown].iter().map(|line| fit(line)));
        rows.push(fit(&format!("  and {} more", details.len() - shown)));
    }
    rows
}

/// The shortest time between two states that `show` prints.
const PERIOD: Duration = Duration::from_millis(200);
const MAX_ROWS: usize = 22;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_fits_the_terminal() {
        let slots: Vec<String> = (1..=9).map(|slot| format!("  web.{slot} \x1b[2J running")).collect();
        let rows = layout("web: 1 of 9 tasks", &slots, 13, 6);
        assert_eq!(rows, ["web: 1 of 9 ", "tasks", "  web.1 \u{fffd}[2J", "  web.2 \u{fffd}[2J", "  and 7 more"]);
        assert_eq!(layout("web", &slots, 80, 24).len(), 10);
        assert_eq!(layout("web", &slots, 2, 2), ["w"]);
        assert_eq!(layout("東京都", &["🚀🚀🚀".to_owned()], 6, 24), ["東京", "都", "🚀🚀"]);
    }
}
