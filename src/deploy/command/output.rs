//! Standard output: aligned tables and indented trees for people, JSON for scripts.
//!
//! Text leaves without the characters that could mislead a terminal's reader, and JSON has them escaped. Only
//! [`Output::bytes`] passes everything.

use std::io::{self, BufWriter, Write};
use std::os::fd::AsFd;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde_json::Value;

use super::error::CommandError;
use super::escape::{clean, clean_lines, escape_json};
use super::exit::Failure;
use super::heartbeat;
use super::journal::with_priority;

/// Where results go.
pub struct Output {
    out: BufWriter<Box<dyn Write>>,
    /// JSON is wanted.
    pub json: bool,
}

/// The reader of standard output has gone: the command ends without a word.
#[derive(Debug)]
pub enum Written {
    /// Go on.
    Yes,
    /// Nobody reads any more.
    Closed,
}

impl Output {
    /// To `out`.
    pub fn new(out: Box<dyn Write>, json: bool) -> Self {
        Self { out: BufWriter::new(out), json }
    }

    /// A line of text.
    pub fn line(&mut self, line: &str) -> Result<Written, Failure> {
        checked(self.out.write_all(clean_lines(line).as_bytes()).and_then(|()| self.out.write_all(b"\n")))
    }

    /// A JSON document over several lines.
    pub fn document(&mut self, value: &Value) -> Result<Written, Failure> {
        self.line(&escape_json(&format!("{value:#}")))
    }

    /// A JSON document on one line, for a stream of them.
    pub fn record(&mut self, value: &Value) -> Result<Written, Failure> {
        self.line(&escape_json(&value.to_string()))
    }

    /// Rows: JSON objects as they are, or a table of `columns` (heading, key).
    pub fn rows(&mut self, columns: &[(&str, &str)], rows: &[Value]) -> Result<Written, Failure> {
        if self.json {
            return self.document(&Value::Array(rows.to_vec()));
        }
        self.text(&table(columns, rows))
    }

    /// Text that ends in a newline of its own.
    pub fn text(&mut self, text: &str) -> Result<Written, Failure> {
        self.bytes(clean_lines(text).as_bytes())
    }

    /// Bytes as they are.
    pub fn bytes(&mut self, bytes: &[u8]) -> Result<Written, Failure> {
        checked(self.out.write_all(bytes))
    }

    /// Everything out.
    pub fn flush(&mut self) -> Result<Written, Failure> {
        checked(heartbeat::make_way(|| self.out.flush()))
    }
}

/// Says something beside the answer, for people.
pub fn tell(text: &str) {
    heartbeat::print(&format!("{}\n", clean_lines(text)));
}

/// [`tell`] for scripts: one line of JSON.
pub fn tell_json(value: &Value) {
    tell(&escape_json(&value.to_string()));
}

/// Writes the error that ends a command to standard error.
pub fn complain(error: &CommandError, json: bool) {
    match json {
        true => tell_json(&error.json()),
        false => tell(&with_priority(log::Level::Error, error.text().trim_end_matches('\n'))),
    }
}

/// What nobody can tell later, before something is tried: with `--json` an object that has nothing but `hint`.
pub fn tell_first(json: bool, hint: &str) {
    match json {
        true => tell_json(&serde_json::json!({ "hint": hint })),
        false => tell(&format!("hint: {hint}")),
    }
}

/// Reports something that does not fail the command: with `--json` as an object that has nothing but `warning`.
pub fn warn(json: bool, warning: &str) {
    match json {
        true => tell_json(&serde_json::json!({ "warning": warning })),
        false => tell(&with_priority(log::Level::Warn, &format!("skep: warning: {}", clean(warning)))),
    }
}

fn checked(result: io::Result<()>) -> Result<Written, Failure> {
    match result {
        Ok(()) => Ok(Written::Yes),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(Written::Closed),
        Err(error) => Err(Failure::internal(format!("cannot write to standard output: {error}"))),
    }
}

/// Aligned columns, two spaces between them. An empty or missing value shows as `-`.
pub fn table(columns: &[(&str, &str)], rows: &[Value]) -> String {
    let mut lines: Vec<Vec<String>> = vec![columns.iter().map(|(heading, _)| (*heading).to_owned()).collect()];
    lines.extend(rows.iter().map(|row| columns.iter().map(|(_, key)| cell(&row[*key])).collect()));
    let widths: Vec<usize> = (0..columns.len())
        .map(|column| lines.iter().map(|line| line[column].chars().count()).max().unwrap_or(0))
        .collect();
    let mut text = String::new();
    for line in &lines {
        let mut out = String::new();
        for (value, width) in line.iter().zip(&widths) {
            out.push_str(&format!("{value:<width$}  "));
        }
        text.push_str(out.trim_end());
        text.push('\n');
    }
    text
}

fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::Bool(true) => "yes".to_owned(),
        Value::Bool(false) => "no".to_owned(),
        Value::String(text) if text.is_empty() => "-".to_owned(),
        Value::String(text) => clean(text),
        other => escape_json(&other.to_string()),
    }
}

/// An object as indented lines `key: value`; empty values are left out.
pub fn tree(value: &Value) -> String {
    let mut text = String::new();
    grow(value, 0, false, &mut text);
    text
}

fn grow(value: &Value, depth: usize, of_labels: bool, text: &mut String) {
    let entries: Vec<(String, &Value)> = match value {
        Value::Object(fields) => fields.iter().map(|(key, value)| (format!("{}:", clean(key)), value)).collect(),
        Value::Array(items) => items.iter().map(|value| ("-".to_owned(), value)).collect(),
        _ => return,
    };
    let indent = "  ".repeat(depth);
    for (key, value) in entries {
        match value {
            // A label may do without a value.
            Value::String(empty) if empty.is_empty() && of_labels => text.push_str(&format!("{indent}{key}\n")),
            empty if is_empty(empty) && !has_labels(key.trim_end_matches(':'), empty) => {}
            Value::Object(_) | Value::Array(_) => {
                text.push_str(&format!("{indent}{key}\n"));
                grow(value, depth + 1, is_labels(key.trim_end_matches(':')), text);
            }
            Value::String(many) if many.trim_end().contains('\n') => {
                text.push_str(&format!("{indent}{key}\n"));
                for line in many.lines() {
                    let line: Vec<String> = line.split('\t').map(clean).collect();
                    text.push_str(&format!("{indent}  {}\n", line.join("\t")));
                }
            }
            other => text.push_str(&format!("{indent}{key} {}\n", cell(other))),
        }
    }
}

/// Whether a field of this name holds what people call as they like, and may leave without a value.
fn is_labels(field: &str) -> bool {
    matches!(field, "labels" | "indices")
}

fn has_labels(field: &str, value: &Value) -> bool {
    is_labels(field) && value.as_object().is_some_and(|labels| !labels.is_empty())
}

/// Whether a value has nothing to show.
fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Object(fields) => fields.iter().all(|(field, value)| is_empty(value) && !has_labels(field, value)),
        Value::Array(items) => items.is_empty(),
        Value::Bool(_) | Value::Number(_) => false,
    }
}

/// Milliseconds to the microsecond; `None` for what was not measured.
pub fn micros(us: u64) -> Option<String> {
    (us > 0).then(|| format!("{}.{:03} ms", us / 1000, us % 1000))
}

/// The text of a JSON string.
pub fn word(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// Whether somebody may still read what is written there.
pub fn is_read(out: &impl AsFd) -> bool {
    // Linux reports a hangup unasked, but macOS watches a descriptor only for the events that are named.
    let mut polled = [PollFd::new(out, PollFlags::HUP)];
    let now = Timespec { tv_sec: 0, tv_nsec: 0 };
    !matches!(poll(&mut polled, Some(&now)), Ok(1..))
        || !polled[0].revents().intersects(PollFlags::ERR | PollFlags::HUP)
}

/// Progress is for people. With `--json`, standard error has only warnings and the error.
pub fn progress(json: bool, step: &str) {
    if !json {
        tell(step);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_table_is_aligned_and_clean() {
        let rows = [json!({"id": "a", "name": "web\u{1b}[31m", "n": null}), json!({"id": "abc", "name": "", "n": 7})];
        let expected = "ID   NAME      N\na    web\u{FFFD}[31m  -\nabc  -         7\n";
        assert_eq!(table(&[("ID", "id"), ("NAME", "name"), ("N", "n")], &rows), expected);
    }

    #[test]
    fn no_output_but_bytes_has_a_character_that_misleads_a_terminal() {
        let printed = |print: &dyn Fn(&mut Output) -> Result<Written, Failure>| {
            let (reader, writer) = io::pipe().expect("a pipe");
            print(&mut Output::new(Box::new(writer), false)).expect("the pipe has room");
            io::read_to_string(reader).expect("text")
        };
        let text = "a\u{202e}\u{2066}\u{2028}\u{9b}\u{7f}\rü";
        let cleaned = format!("a{}ü", "\u{FFFD}".repeat(6));
        let value = json!({ "k": text });
        assert_eq!(printed(&|out| out.line(text)), format!("{cleaned}\n"));
        assert_eq!(printed(&|out| out.text(&format!("\t{text}\n"))), format!("\t{cleaned}\n"));
        assert_eq!(table(&[("K", "k")], std::slice::from_ref(&value)), format!("K\n{cleaned}\n"));
        for json in [printed(&|out| out.document(&value)), printed(&|out| out.record(&value))] {
            assert!(json.contains(r#""a\u202e\u2066\u2028\u009b\u007f\rü""#), "{json}");
        }
        assert_eq!(printed(&|out| out.bytes(text.as_bytes())), text);
    }

    #[test]
    fn a_tree_leaves_out_what_is_empty() {
        let value = json!({"id": "x", "spec": {"annotations": {"name": "", "labels": {"gpu": ""}}, "indices": {}, "data": "one\n\ttwo\n", "list": [{"k": 1}, 2], "none": {"none": ""}}, "none": null});
        let expected = "id: x\nspec:\n  annotations:\n    labels:\n      gpu:\n  data:\n    one\n    \ttwo\n  list:\n    -\n      k: 1\n    - 2\n";
        assert_eq!(tree(&value), expected);
    }

    #[test]
    fn a_reader_that_left_is_no_failure_and_a_full_disk_is() {
        struct Failing(io::ErrorKind);
        impl Write for Failing {
            fn write(&mut self, _: &[u8]) -> io::Result<usize> {
                Err(self.0.into())
            }
            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let attempt = |kind| {
            let mut output = Output::new(Box::new(Failing(kind)), false);
            output.line("text").and_then(|_| output.flush())
        };
        assert!(matches!(attempt(io::ErrorKind::BrokenPipe), Ok(Written::Closed)));
        assert!(attempt(io::ErrorKind::StorageFull).is_err());
    }
}
