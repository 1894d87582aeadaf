//! Shows one line for each service on standard error. On a terminal the lines are redrawn in place. Elsewhere, as in
//! the log of a CI job, each change prints a line.

use std::time::Duration;

use super::Progress;
use crate::command::heartbeat;
use skep_base::sys::order::Order as _;
use skep_base::sys::time::{Instant, monotonic};

/// The progress of all services of `skep up`, under a headline.
pub struct Board {
    pub(super) progress: Progress,
    headline: String,
    rows: Vec<Row>,
    /// The lines that are held back from a log until the command turns out to change something. It is `None` while
    /// lines are printed at once.
    withheld: Option<Vec<String>>,
    /// The time at which a row last got a new state. It is kept only for a log.
    changed_at: Instant,
}

struct Row {
    service: String,
    state: String,
    is_active: bool,
}

impl Board {
    pub fn new(is_quiet: bool, services: impl Iterator<Item = String>) -> Self {
        let row = |service| Row { service, state: "waiting".to_owned(), is_active: false };
        Self {
            progress: Progress::new(is_quiet),
            headline: String::new(),
            rows: services.map(row).collect(),
            withheld: None,
            changed_at: monotonic(),
        }
    }

    /// Returns whether the board is on a terminal, and not in a log.
    pub const fn is_live(&self) -> bool {
        self.progress.is_live()
    }

    /// Holds the next lines back from a log, until [`Self::release`] prints them or [`Self::finish`] drops them.
    pub fn withhold(&mut self) {
        self.withheld.get_or_insert_default();
    }

    /// Prints the lines that were held back, and stops holding lines back.
    pub fn release(&mut self) {
        for line in self.withheld.take().unwrap_or_default() {
            self.progress.note(&line);
        }
    }

    /// Sets the headline, which says what the command does from now on.
    pub fn begin(&mut self, headline: String) {
        let is_new = self.headline != headline;
        self.headline = headline;
        if self.is_live() {
            self.draw();
        } else if is_new {
            self.log(self.headline.clone());
        }
        heartbeat::set_activity(&self.headline);
    }

    /// Sets the state of a service. An active service stays in view when the terminal has too few rows for all.
    pub fn set(&mut self, service: &str, state: &str, is_active: bool) {
        if !self.rows.iter().any(|row| row.service == service) {
            self.rows.push(Row { service: service.to_owned(), state: String::new(), is_active });
        }
        let Some(row) = self.rows.iter_mut().find(|row| row.service == service) else { return };
        row.is_active = is_active;
        let is_new = std::mem::replace(&mut row.state, state.to_owned()) != state;
        if self.is_live() && (is_new || !self.progress.is_drawn()) {
            self.draw();
        } else if is_new {
            self.changed_at = monotonic();
            self.log(format!("{service}: {state}"));
        }
        if is_active {
            heartbeat::set_activity(&format!("{service}: {state}"));
        } else if !self.headline.is_empty() {
            heartbeat::set_activity(&self.headline);
        }
    }

    /// Sets a state that changes too often for a log. A log gets it only from the heartbeat, after a silence.
    pub fn set_if_live(&mut self, service: &str, state: &str) {
        if self.is_live() {
            self.set(service, state, true);
        } else {
            heartbeat::set_activity(&format!("{service}: {state}"));
        }
    }

    /// Shows a line that the builder has printed. If the build takes long, it does not come from the cache, and a log
    /// then gets all its lines.
    pub fn output(&mut self, service: &str, line: &str) {
        self.set_if_live(service, &format!("building: {}", line.trim()));
        if !self.is_live() {
            self.log(format!("{service} | {line}"));
        }
        if monotonic().since(self.changed_at) > CACHED_BUILD {
            self.release();
        }
    }

    /// Erases the board, so that a message can be printed. The next change draws the board below that message.
    pub fn clear(&mut self) {
        self.progress.clear();
    }

    /// Sets the last headline, and drops the lines that were held back. The board stays on the terminal, above whatever
    /// is printed next.
    pub fn finish(&mut self, headline: String) {
        self.withheld = None;
        self.begin(headline);
        self.progress.leave();
    }

    /// Prints a line for a log, or holds it back.
    fn log(&mut self, line: String) {
        if let Some(lines) = &mut self.withheld
            && lines.len() < MAX_WITHHELD
        {
            lines.push(line);
        } else {
            self.release();
            self.progress.note(&line);
        }
    }

    fn draw(&mut self) {
        self.progress.finish(&self.headline, || lines(&self.rows, Progress::detail_rows()));
    }
}

/// Returns a line for each row. If more rows exist than the terminal has `room` for, the active ones come first.
fn lines(rows: &[Row], room: usize) -> Vec<String> {
    let width = rows.iter().map(|row| row.service.len()).max().unwrap_or(0).min(MAX_NAME_COLUMNS);
    let mut ordered: Vec<_> = rows.iter().collect();
    ordered.order_by_key(|row| rows.len() > room && !row.is_active);
    ordered.iter().map(|row| format!("  {:width$}  {}", row.service, row.state)).collect()
}

const MAX_NAME_COLUMNS: usize = 24;
const MAX_WITHHELD: usize = 5000;
/// A build whose steps are all cached ends within this time.
const CACHED_BUILD: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_keep_their_order_unless_an_active_one_would_be_hidden() {
        let row = |service: &str, is_active| Row { service: service.to_owned(), state: "x".to_owned(), is_active };
        let rows = [row("db", false), row("web", true)];
        assert_eq!(lines(&rows, 2), ["  db   x", "  web  x"]);
        assert_eq!(lines(&rows, 1), ["  web  x", "  db   x"]);
    }
}
