//! Shows one line for each service on standard error. On a terminal the lines are redrawn in place. Elsewhere, as in
//! the log of a CI job, only the stages and the results are printed, and the heartbeat names what takes long.

use std::collections::BTreeSet;

use super::{Progress, Style};
use crate::command::ui::Ui;
use skep_base::sys::order::Order as _;

/// The progress of all services of `skep up`, under a headline.
pub struct Board {
    pub(super) progress: Progress,
    is_verbose: bool,
    headline: String,
    rows: Vec<Row>,
    /// What a log has been told in this stage. A wait repeats its states at every poll.
    logged: BTreeSet<String>,
}

/// How much a [`Board`] shows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Verbosity {
    Quiet,
    Normal,
    /// Each state of a service and each line of the builder is printed, also on a terminal.
    Verbose,
}

struct Row {
    service: String,
    state: String,
    is_active: bool,
}

impl Board {
    pub fn new(ui: &Ui, verbosity: Verbosity, services: impl Iterator<Item = String>) -> Self {
        let is_verbose = verbosity == Verbosity::Verbose;
        let mut progress = Progress::new(ui, verbosity == Verbosity::Quiet);
        if is_verbose {
            progress.style = Style::Plain { last: String::new() };
        }
        let row = |service| Row { service, state: "waiting".to_owned(), is_active: false };
        Self {
            progress,
            is_verbose,
            headline: String::new(),
            rows: services.map(row).collect(),
            logged: BTreeSet::new(),
        }
    }

    pub const fn is_verbose(&self) -> bool {
        self.is_verbose
    }

    /// Begins a stage of the command, such as the build or the rollback.
    pub fn begin(&mut self, headline: &str) {
        if self.headline != headline {
            self.logged.clear();
        }
        self.show(headline);
    }

    /// Sets the headline. A log gets it once in a stage, also if a count or a time in it changes.
    pub(super) fn show(&mut self, headline: &str) {
        headline.clone_into(&mut self.headline);
        if self.progress.is_live() {
            self.draw();
        } else if self.logged.insert(headline.replace(|character: char| character.is_ascii_digit(), "")) {
            self.progress.note(headline);
        }
        self.progress.ui.set_activity(headline);
    }

    /// Sets the state of a service, which is active while the command waits for it. A log gets the state that ends the
    /// wait. An active service stays in view when the terminal has too few rows for all.
    pub fn set(&mut self, service: &str, state: &str, is_active: bool) {
        let was_active = self.rows.iter().any(|row| row.service == service && row.is_active);
        self.set_row(service, state, is_active);
        if self.is_verbose || (was_active && !is_active) {
            self.log(&format!("{service}: {state}"));
        }
    }

    /// Shows work that is under way for several services at once. A log gets it only from the heartbeat.
    pub fn work(&mut self, services: &[&str], state: &str) {
        for service in services {
            self.set_row(service, state, true);
        }
        self.progress.ui.set_activity(&format!("{}: {state}", services.join(", ")));
    }

    /// Shows a result. A log gets one line for all of `services`.
    pub fn report(&mut self, services: &[&str], state: &str) {
        for service in services {
            self.set_row(service, state, false);
        }
        self.log(&format!("{}: {state}", services.join(", ")));
    }

    /// Erases the board, so that a message can be printed. The next change draws the board below that message.
    pub fn clear(&mut self) {
        self.progress.clear();
    }

    /// Sets the last headline. The board stays on the terminal, above whatever is printed next.
    pub fn finish(&mut self, headline: &str) {
        self.begin(headline);
        self.progress.leave();
    }

    fn set_row(&mut self, service: &str, state: &str, is_active: bool) {
        if !self.rows.iter().any(|row| row.service == service) {
            self.rows.push(Row { service: service.to_owned(), state: String::new(), is_active });
        }
        let Some(row) = self.rows.iter_mut().find(|row| row.service == service) else { return };
        row.is_active = is_active;
        let is_new = std::mem::replace(&mut row.state, state.to_owned()) != state;
        if self.progress.is_live() && (is_new || !self.progress.is_drawn()) {
            self.draw();
        }

        if is_active {
            self.progress.ui.set_activity(&format!("{service}: {state}"));
        } else if let Some(awaited) = self.rows.iter().find(|row| row.is_active) {
            self.progress.ui.set_activity(&format!("{}: {}", awaited.service, awaited.state));
        } else if !self.headline.is_empty() {
            self.progress.ui.set_activity(&self.headline);
        }
    }

    fn log(&mut self, line: &str) {
        if !self.progress.is_live() && self.logged.insert(line.to_owned()) {
            self.progress.note(line);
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::ui::Form;

    #[test]
    fn a_log_gets_only_results_and_the_end_of_each_wait() {
        let mut board = Board::new(&Ui::new(Form::Text), Verbosity::Quiet, std::iter::empty());
        board.work(&["job", "web"], "building");
        board.report(&["job", "web"], "built");
        for running in [0, 1, 2, 2] {
            board.set("db", "1 of 1", false);
            board.set("web", &format!("{running} of 2"), running < 2);
        }
        assert_eq!(board.logged, BTreeSet::from(["job, web: built", "web: 2 of 2"].map(str::to_owned)));

        board.begin("rolling back");
        board.show("9 s are left");
        board.show("8 s are left");
        assert_eq!(board.logged.len(), 2);
    }

    #[test]
    fn lines_keep_their_order_unless_an_active_one_would_be_hidden() {
        let row = |service: &str, is_active| Row { service: service.to_owned(), state: "x".to_owned(), is_active };
        let rows = [row("db", false), row("web", true)];
        assert_eq!(lines(&rows, 2), ["  db   x", "  web  x"]);
        assert_eq!(lines(&rows, 1), ["  web  x", "  db   x"]);
    }
}
