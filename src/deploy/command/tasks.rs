//! How commands show tasks: their order, their last output, and the reasons why they do not run.

use std::cmp::Reverse;
use std::time::Duration;

use super::escape::is_unsafe;
use skep_base::types::workload::{Reason, TaskFilter, TaskSummary};
use skep_base::types::{NodeId, ObjectId, Timestamp};
use skep_transport::client::{Client, LogEvent, LogOptions, Logs};

/// Returns a key that sorts tasks by service, then by slot, and then the newest task first.
pub fn task_order(summary: &TaskSummary) -> (String, u64, Option<NodeId>, Reverse<(u64, Timestamp)>) {
    let task = &summary.task;
    // The slot of a global service is its node.
    let node = if task.is_global() { task.node_id } else { None };
    (task.service_annotations.name.clone(), task.slot, node, Reverse((summary.sequence, task.meta.created_at)))
}

/// Describes a reason why tasks do not run, after the names of those tasks.
pub fn describe_reason(reason: &Reason) -> String {
    match reason.count.saturating_sub(reason.tasks.len() as u64) {
        _ if reason.tasks.is_empty() => reason.text.clone(),
        0 => format!("{}: {}", reason.tasks.join(", "), reason.text),
        more => format!("{} and {more} more: {}", reason.tasks.join(", "), reason.text),
    }
}

/// Returns the filter that selects one task.
pub fn of_task(task: ObjectId) -> TaskFilter {
    TaskFilter::default().with_id_prefixes(vec![task.to_string()])
}

/// Returns the last lines that a task has printed, for the report of a failure. There are none if its node does not
/// answer.
pub fn last_lines(client: &mut Client, task: ObjectId) -> Vec<String> {
    let mut options = LogOptions::default();
    options.tail = Some(LAST_LINES);
    options.stale = true;
    let text = |event| match event {
        LogEvent::Line { line, .. } if line.text.len() > LAST_LINE_BYTES => {
            let (shown, rest) = line.text.split_at(LAST_LINE_BYTES);
            Some(format!("{} [{} more bytes]", sanitize(shown), rest.len()))
        }
        LogEvent::Line { line, .. } => Some(sanitize(&line.text)),
        _ => None,
    };
    let read = |logs: &mut Logs| logs.map_while(Result::ok).filter_map(text).take(LAST_LINES as usize).collect();
    client.read_logs(of_task(task), options, Duration::from_secs(3), read).unwrap_or_default()
}

/// Makes a line of a task's output safe to print. It drops colour codes and a final carriage return, and replaces every
/// other unsafe character.
pub fn sanitize(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes.strip_suffix(b"\r").unwrap_or(bytes));
    if super::escape::is_printable_ascii(text.as_bytes()) {
        return text.into_owned();
    }
    let mut clean = String::with_capacity(text.len());
    let mut rest = &*text;
    while let Some((before, after)) = rest.split_once(|character| character != '\t' && is_unsafe(character)) {
        clean.push_str(before);
        if let Some(after_colour) = strip_colour_code(&rest[before.len()..]) {
            rest = after_colour;
        } else {
            clean.push(char::REPLACEMENT_CHARACTER);
            rest = after;
        }
    }
    clean + rest
}

/// Returns the text after a leading colour code such as `ESC[1;31m`, or `None` if the text begins with none.
fn strip_colour_code(text: &str) -> Option<&str> {
    let parameters = text.strip_prefix("\x1b[")?;
    parameters.trim_start_matches(|character: char| character.is_ascii_digit() || character == ';').strip_prefix('m')
}

/// How many lines the report of a failed service shows.
const LAST_LINES: u64 = 10;

/// Each of those lines is cut off after this many bytes.
const LAST_LINE_BYTES: usize = 2 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_cannot_move_the_cursor_or_begin_another() {
        for (bytes, expected) in [
            (&b"plain\ttext\r"[..], "plain\ttext"),
            (b"\x1b[1;31mred\x1b[0m", "red"),
            (b"a\rdb.1.x@m1 | b\nc", "a?db.1.x@m1 | b?c"),
            (b"\x1b[2K\x1b]0;title\x07\x08", "?[2K?]0;title??"),
            (b"\x9b1A \xc2\x9b1A \xe2\x80\xae \xe2\x80\xa8", "?1A ?1A ? ?"),
        ] {
            assert_eq!(sanitize(bytes), expected.replace('?', "\u{fffd}"));
        }
    }
}
