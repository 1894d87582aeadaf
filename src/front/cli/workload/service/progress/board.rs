//! One line for each service on standard error: redrawn in place on a terminal, and elsewhere printed at each change.

use super::Progress;
use crate::base::sys::order::Order as _;

pub struct Board {
    pub(super) progress: Progress,
    headline: String,
    rows: Vec<Row>,
}

struct Row {
    service: String,
    state: String,
    is_active: bool,
}

impl Board {
    pub fn new(is_quiet: bool, services: impl Iterator<Item = String>) -> Self {
        let row = |service| Row { service, state: "waiting".to_owned(), is_active: false };
        Self { progress: Progress::new(is_quiet), headline: String::new(), rows: services.map(row).collect() }
    }

    pub const fn is_live(&self) -> bool {
        self.progress.is_live()
    }

    /// Says what the command does from now on.
    pub fn begin(&mut self, headline: String) {
        let is_new = self.headline != headline;
        self.headline = headline;
        if self.is_live() {
            self.draw();
        } else if is_new {
            self.progress.note(&self.headline);
        }
    }

    /// An active service stays in view when the terminal has too few rows.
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
            self.progress.note(&format!("{service}: {state}"));
        }
    }

    /// A state that would flood a log.
    pub fn set_if_live(&mut self, service: &str, state: &str) {
        if self.is_live() {
            self.set(service, state, true);
        }
    }

    /// A line of the builder. A log gets them all.
    pub fn output(&mut self, service: &str, line: &str) {
        match self.is_live() {
            true => self.set(service, &format!("building: {}", line.trim()), true),
            false => self.progress.note(&format!("{service} | {line}")),
        }
    }

    /// Makes way for a message. The next change draws the lines below it.
    pub fn clear(&mut self) {
        self.progress.clear();
    }

    /// Leaves the lines on the terminal, above whatever is printed next.
    pub fn finish(&mut self, headline: String) {
        self.begin(headline);
        self.progress.leave();
    }

    fn draw(&mut self) {
        self.progress.finish(&self.headline, || lines(&self.rows, Progress::detail_rows()));
    }
}

fn lines(rows: &[Row], room: usize) -> Vec<String> {
    let width = rows.iter().map(|row| row.service.len()).max().unwrap_or(0).min(MAX_NAME_COLUMNS);
    let mut ordered = Vec::from_iter(rows);
    ordered.order_by_key(|row| rows.len() > room && !row.is_active);
    ordered.iter().map(|row| format!("  {:width$}  {}", row.service, row.state)).collect()
}

const MAX_NAME_COLUMNS: usize = 24;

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
