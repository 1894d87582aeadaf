//! Text for people: lines, tables and trees that are safe to print.

use std::fmt;
use std::io::Write as _;
use std::ops::Deref;

use serde_json::Value;
use tabwriter::TabWriter;
use unicode_width::UnicodeWidthChar as _;

use crate::command::escape::{clean, clean_lines, escape_json};

/// Whole lines without a character that a terminal would act on.
///
/// A string becomes one line, whatever it holds. So what a user has stored can go into a message as it is, and cannot
/// begin a line that passes for skep's. Only [`Self::block`] keeps the line breaks of a string.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Text(String);

impl Text {
    pub const fn new() -> Self {
        Self(String::new())
    }

    /// Returns one line for each item.
    pub fn of(lines: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        let mut text = Self::new();
        for line in lines {
            text.line(line);
        }
        text
    }

    /// Keeps the line breaks and tabs of `text`. Use it for skep's own paragraphs, and for a whole file.
    pub fn block(text: &str) -> Self {
        let mut text = clean_lines(text).into_owned();
        if !text.is_empty() && !text.ends_with('\n') {
            text.push('\n');
        }
        Self(text)
    }

    /// Aligns `rows` under `columns`, each of which is a heading and a key. An empty or missing value shows as `-`.
    pub fn table(columns: &[(&str, &str)], rows: &[Value]) -> Self {
        let headings: Vec<&str> = columns.iter().map(|(heading, _)| *heading).collect();
        let mut tabbed = headings.join("\t") + "\n";
        for row in rows {
            let cells: Vec<String> = columns.iter().map(|(_, key)| cell(&row[*key])).collect();
            tabbed += &cells.join("\t");
            tabbed.push('\n');
        }
        Self::of(align(&tabbed, 0, COLUMN_GAP).lines().map(str::trim_end))
    }

    /// Shows an object as indented lines `key: value`. Empty values are left out.
    pub fn tree(value: &Value) -> Self {
        let mut text = String::new();
        grow(value, 0, false, &mut text);
        Self(text)
    }

    /// Joins the `sections` that are not empty, with an empty line between them.
    pub fn sections(sections: impl IntoIterator<Item = Self>) -> Self {
        let mut text = Self::new();
        for section in sections {
            text.section(section);
        }
        text
    }

    pub fn line(&mut self, line: impl AsRef<str>) {
        self.0 += &clean(line.as_ref());
        self.0.push('\n');
    }

    /// Adds a line whose value begins in the same column as those of the other fields.
    pub fn field(&mut self, name: &str, value: impl fmt::Display) {
        self.line(format!("{name:<9} {value}"));
    }

    /// Adds lines of a program's output, each behind a bar. They keep their tabs.
    pub fn quote(&mut self, lines: impl IntoIterator<Item = impl AsRef<str>>) {
        for line in lines {
            let parts: Vec<String> = line.as_ref().split('\t').map(clean).collect();
            self.0 += &format!("  | {}\n", parts.join("\t"));
        }
    }

    pub fn append(&mut self, text: &Self) {
        self.0 += &text.0;
    }

    /// Adds `text` after an empty line, unless one of the two texts is empty.
    pub fn section(&mut self, text: impl Into<Self>) {
        let text = text.into();
        if !self.is_empty() && !text.is_empty() {
            self.0.push('\n');
        }
        self.append(&text);
    }
}

impl From<&str> for Text {
    fn from(line: &str) -> Self {
        Self::of([line])
    }
}

impl From<&String> for Text {
    fn from(line: &String) -> Self {
        line.as_str().into()
    }
}

impl From<String> for Text {
    fn from(line: String) -> Self {
        line.as_str().into()
    }
}

impl From<&Self> for Text {
    fn from(text: &Self) -> Self {
        text.clone()
    }
}

impl From<Text> for String {
    fn from(text: Text) -> Self {
        text.0
    }
}

impl Deref for Text {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl PartialEq<&str> for Text {
    fn eq(&self, other: &&str) -> bool {
        self.0 == *other
    }
}

impl fmt::Display for Text {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self)
    }
}

/// Pads the cells that end in a tab to the width of their column on a terminal, which is at least `narrowest`. `gap`
/// spaces follow each column.
pub fn align(tabbed: &str, narrowest: usize, gap: usize) -> String {
    let mut writer = TabWriter::new(Vec::new()).minwidth(narrowest).padding(gap).ansi(true);
    writer.write_all(tabbed.as_bytes()).expect("it writes to memory");
    String::from_utf8(writer.into_inner().expect("it writes to memory")).expect("it adds only spaces")
}

/// Returns the start of `line` that fits into `columns` of a terminal.
pub fn fitting(line: &str, columns: usize) -> &str {
    let mut width = 0;
    for (position, character) in line.char_indices() {
        width += character.width().unwrap_or(0);
        if width > columns {
            return &line[..position];
        }
    }
    line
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

const COLUMN_GAP: usize = 2;
