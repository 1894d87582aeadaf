//! `ui/log`: follows the log of a stack or a service, and searches it. Only `skep ui` serves it, because it is private.
//!
//! It sends the nodes the reads of `skep logs`. A search reads all that they keep, and passes on only the matching lines.
//! The answer is one [`Batch`] of JSON on each line.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Write};
use std::time::Duration;

use serde::Serialize;

use super::access::{Access, Audience, Part};
use super::stack::Selection;
use skep_base::sys::time::{monotonic, wall_ms};
use skep_base::types::ObjectId;
use skep_transport::client::{Client, ClientError, LogEvent, LogOptions, Logs};

pub(super) struct LogRequest<'a> {
    pub selection: Selection<'a>,
    /// The text that a line must contain, in any case. It is empty for all lines.
    pub search: &'a str,
    /// The `resume_ms` of the last batch, if the browser already has the lines up to that batch.
    pub since_ms: Option<u64>,
}

pub(super) fn open(client: &mut Client, request: &LogRequest<'_>) -> Result<Logs, ClientError> {
    Access::read(client, Audience::User)?.require(Part::Logs)?;
    let task_count: u64 = request.selection.services(client)?.iter().map(|summary| summary.desired).sum();
    let mut options = LogOptions::default();
    options.follow = true;
    options.stale = true;
    options.since_ns = request.since_ms.unwrap_or(0).saturating_mul(NS_PER_MS);
    options.tail = match request.since_ms {
        _ if !request.search.is_empty() => None,
        Some(_) => Some(MAX_LINES as u64),
        None => Some((TAIL_LINES / task_count.max(1)).max(MIN_TAIL_LINES)),
    };
    client.logs(request.selection.task_filter(), options, TIMEOUT)
}

/// Writes batches until the log ends or the browser leaves. Only a write reveals that it has left.
pub(super) fn send(mut log: Logs, request: &LogRequest<'_>, mut browser: impl Write) -> io::Result<()> {
    let search = lowercase(request.search);
    let mut batch = Batch { resume_ms: request.since_ms, ..Batch::default() };
    let mut newest_ms = 0;
    let mut due = monotonic() + PROGRESS_PERIOD;
    loop {
        let event = log.next();
        let is_last = matches!(event, None | Some(Err(_)));
        let is_caught_up = matches!(event, None | Some(Ok(LogEvent::CaughtUp)));
        match event {
            Some(Ok(LogEvent::Line { task, name, line, .. })) => {
                newest_ms = newest_ms.max(line.time_ns / NS_PER_MS);
                batch.read_count += 1;
                if let Some(excerpt) = Excerpt::of(&line.text, &search) {
                    batch.push(Line { task, name, time_ns: line.time_ns.to_string(), excerpt });
                }
            }
            Some(Ok(LogEvent::NodeUnavailable { node_name, reason })) => drop(batch.missing.insert(node_name, reason)),
            Some(Err(error)) => batch.error = Some(error.into_status().message),
            Some(Ok(_)) | None => {}
        }
        if is_caught_up {
            batch.missing.retain(|node_name, _| log.misses_node(node_name));
            // While a node is missing, a later request must reach back to the lines that it owes.
            let complete_ms = batch.missing.is_empty().then(|| newest_ms.min(wall_ms()).saturating_sub(CLOCK_SKEW_MS));
            batch.resume_ms = batch.resume_ms.max(complete_ms).or(Some(0));
            batch.has_caught_up = true;
        }
        if is_caught_up || is_last || due <= monotonic() {
            let mut bytes = serde_json::to_vec(&batch)?;
            bytes.push(b'\n');
            browser.write_all(&bytes)?;
            batch.lines.clear();
            due = monotonic() + PROGRESS_PERIOD;
        }
        if is_last {
            return Ok(());
        }
    }
}

/// The lines since the batch before, and the state of the read.
#[derive(Default, Serialize)]
struct Batch {
    lines: VecDeque<Line>,
    /// The number of lines that were read so far, whether they match or not.
    read_count: u64,
    /// Whether the read has reached the end of the logs, and now follows them.
    has_caught_up: bool,
    /// The nodes whose lines are missing now, by name, each with the reason.
    missing: BTreeMap<String, String>,
    /// A request from this time on misses no later line. It repeats some, which the browser recognizes by their time.
    resume_ms: Option<u64>,
    /// Why the log ends here.
    error: Option<String>,
}

impl Batch {
    fn push(&mut self, line: Line) {
        if self.lines.len() == MAX_LINES {
            self.lines.pop_front();
        }
        self.lines.push_back(line);
    }
}

#[derive(Serialize)]
struct Line {
    task: ObjectId,
    name: String,
    /// This is text, because JavaScript's numbers would round it.
    time_ns: String,
    #[serde(flatten)]
    excerpt: Excerpt,
}

/// The part of a line that the page shows.
#[derive(Debug, Serialize)]
struct Excerpt {
    text: String,
    bytes_before: usize,
    bytes_after: usize,
}

impl Excerpt {
    /// Returns `None` unless the line contains `search`, which is in lower case. A long line is cut so that the match shows.
    fn of(line: &[u8], search: &str) -> Option<Self> {
        let text = without_controls(&String::from_utf8_lossy(line));
        let found = if search.is_empty() { 0 } else { find_in_any_case(&text, search)? };
        let is_near_start = found + search.len() + CONTEXT_BYTES <= MAX_LINE_BYTES || text.len() <= MAX_LINE_BYTES;
        let start = if is_near_start { 0 } else { text.floor_char_boundary(found.saturating_sub(CONTEXT_BYTES)) };
        let end = text.floor_char_boundary(start + MAX_LINE_BYTES);
        Some(Self { text: text[start..end].to_owned(), bytes_before: start, bytes_after: text.len() - end })
    }
}

/// Unlike `str::to_lowercase`, it gives a letter the same form wherever it stands in a word.
fn lowercase(text: &str) -> String {
    text.chars().flat_map(char::to_lowercase).collect()
}

/// Returns the position in `text` of the first match. A letter may have another length in lower case.
fn find_in_any_case(text: &str, search: &str) -> Option<usize> {
    let found = lowercase(text).find(search)?;
    let mut lowercase_end = 0;
    let (position, _) = text.char_indices().find(|(_, character)| {
        lowercase_end += character.to_lowercase().map(char::len_utf8).sum::<usize>();
        lowercase_end > found
    })?;
    Some(position)
}

/// Drops the escape sequences of ECMA-48, the control characters except the tab, and the marks that would reorder a line.
fn without_controls(text: &str) -> String {
    let mut plain = String::with_capacity(text.len());
    let mut rest = text.chars();
    while let Some(character) = rest.next() {
        match character {
            '\x1b' => rest = after_escape_sequence(rest.as_str()).chars(),
            '\r' => plain.push(' '),
            '\t' => plain.push('\t'),
            '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {}
            _ if character.is_control() => {}
            _ => plain.push(character),
        }
    }
    plain
}

/// `text` follows an escape character.
fn after_escape_sequence(text: &str) -> &str {
    // An operating system command ends with a bell, or with another escape sequence.
    if let Some(command) = text.strip_prefix(']') {
        return command.trim_start_matches(|character| !matches!(character, '\x07' | '\x1b'));
    }
    let last = match text.strip_prefix('[') {
        Some(control) => control.trim_start_matches(|character| matches!(character, ' '..='?')),
        None => text.trim_start_matches(|character| matches!(character, ' '..='/')),
    };
    last.strip_prefix(|character| matches!(character, '0'..='~')).unwrap_or(last)
}

const TIMEOUT: Duration = Duration::from_secs(10);
/// A long read reports its progress this often.
const PROGRESS_PERIOD: Duration = Duration::from_millis(500);
/// The tasks share these lines from before the page was opened.
const TAIL_LINES: u64 = 2000;
const MIN_TAIL_LINES: u64 = 10;
/// The page keeps as many.
const MAX_LINES: usize = 5000;
const MAX_LINE_BYTES: usize = 8 << 10;
/// An excerpt begins this far before its match.
const CONTEXT_BYTES: usize = 200;
/// Each node stamps its lines by its own clock.
const CLOCK_SKEW_MS: u64 = 60_000;
const NS_PER_MS: u64 = 1_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    fn check(line: &str, search: &str) -> Option<Excerpt> {
        Excerpt::of(line.as_bytes(), &lowercase(search))
    }

    #[test]
    fn a_search_ignores_case_and_sees_what_the_reader_sees() {
        let line = "\x1b[2K\x1b]0;title\x07\x1b]8;;\x1b\\\x1b[1;31mFEHLER\x1b[0m\x1b(B:\tÜber\u{202e}lauf\0\x1b";
        assert_eq!(check(line, "fehler:\tüBERlauf").unwrap().text, "FEHLER:\tÜberlauf");
        assert!(check(line, "title").is_none() && check(line, "31m").is_none() && check("", "a").is_none());
        assert_eq!(check("", "").unwrap().text, "");
    }

    #[test]
    fn a_long_line_says_what_is_cut_and_keeps_its_match() {
        // This letter is one byte longer in lower case.
        let line = format!("{}Needle{}", "İ".repeat(20_000), "€".repeat(20_000));
        for search in ["", "needle"] {
            let Excerpt { text, bytes_before, bytes_after } = check(&line, search).unwrap();
            assert_eq!(bytes_before + text.len() + bytes_after, line.len());
            assert!(text.len() <= MAX_LINE_BYTES && bytes_after > 0);
            assert_eq!(text.contains("Needle"), !search.is_empty());
        }
    }
}
