//! `--format` of the commands that list, as in Docker: `json`, `table`, a Go template, or `table` and a template.
//!
//! `rows` has Docker's fields for each kind of object, and `pretty` its page for a node.

pub mod pretty;
pub mod rows;

use std::collections::BTreeMap;

use clap::Args;
use serde_json::Value;

use super::escape::clean;
use super::exit::{DONE, Ended, Failure};
use crate::command::ui::{Ui, align};
use skep_base::template::{RowTemplate, TemplateError};

#[derive(Clone, Debug, Default, Args)]
pub struct FormatArg {
    /// json, table, a Go template for each row, or 'table TEMPLATE'; json shows the names of the fields
    #[arg(long, value_name = "TEMPLATE", value_parser = Format::parse)]
    format: Option<Format>,
}

#[derive(Clone, Debug)]
pub enum Format {
    /// One object on each line.
    Json,
    /// Without a template, the table has the list's default columns.
    Table(Option<RowTemplate>),
    Lines(RowTemplate),
}

/// The fields of one kind of list.
pub struct Fields<'a> {
    /// Each with its heading.
    pub headings: &'a [(&'a str, &'a str)],
    /// The template of `--format table`.
    pub table: &'a str,
}

pub struct Row {
    /// A flat object.
    pub fields: Value,
    /// For `.Label "KEY"`.
    pub labels: BTreeMap<String, String>,
}

impl FormatArg {
    /// As in Docker, `--quiet` goes before `table` alone, and after any other format.
    pub fn get(&self, is_quiet: bool) -> Option<&Format> {
        self.format.as_ref().filter(|format| !(is_quiet && matches!(format, Format::Table(None))))
    }

    /// Returns the format, unless it is `table` alone. A list that uses this prints its usual table for that.
    pub fn unless_plain_table(&self) -> Option<&Format> {
        self.format.as_ref().filter(|format| !matches!(format, Format::Table(None)))
    }
}

impl Format {
    fn parse(text: &str) -> Result<Self, String> {
        let template = |text: &str| {
            let text = text.trim_matches(' ').replace("\\t", "\t").replace("\\n", "\n");
            RowTemplate::new(&text).map_err(|error| error.message)
        };
        Ok(match text.strip_prefix("table") {
            _ if text == "json" => Self::Json,
            _ if text.is_empty() => Self::Table(None),
            Some(rest) if rest.trim().is_empty() => Self::Table(None),
            Some(rest) => Self::Table(Some(template(rest)?)),
            None => Self::Lines(template(text)?),
        })
    }

    /// Refuses `--format` beside `--json`.
    pub fn refuse_with_json(ui: &Ui) -> Result<(), Failure> {
        ui.require_text("--format").map_err(|failure| failure.with_hint("use `--format json`"))
    }

    pub fn print(&self, ui: &Ui, fields: &Fields<'_>, rows: impl IntoIterator<Item = Row>) -> Ended {
        Self::refuse_with_json(ui)?;
        let wrong = |error: TemplateError| {
            let names: Vec<String> = fields.headings.iter().map(|(name, _)| format!(".{name}")).collect();
            let why = error.message;
            Failure::usage(format!("--format: {why}")).with_hint(format!("the fields are {}", names.join(", ")))
        };
        let template = match self {
            Self::Json => {
                for row in rows {
                    ui.record(&row.fields)?;
                }
                return ui.flush().and(DONE);
            }
            Self::Table(None) => RowTemplate::new(fields.table).map_err(wrong)?,
            Self::Table(Some(template)) | Self::Lines(template) => template.clone(),
        };
        let mut lines = Vec::new();
        if matches!(self, Self::Table(_)) {
            lines.push(template.header(&fields.headings.iter().copied().collect()).map_err(wrong)?);
        }
        for row in rows.into_iter().map(Row::cleaned) {
            lines.push(template.row(&row.fields, &row.labels).map_err(wrong)?);
        }
        let text: String = lines.iter().flat_map(|line| [line, "\n"]).collect();
        // The values are clean, and the user's own template may have colours.
        ui.bytes(
            if matches!(self, Self::Table(_)) { align(&text, NARROWEST_CELL, COLUMN_GAP) } else { text }.as_bytes(),
        )?;
        ui.flush().and(DONE)
    }

    /// For a list that Docker lacks. The fields are those of `--json`, spelled as Docker would: `created_at` is `CreatedAt`.
    pub fn print_own(&self, ui: &Ui, columns: &[(&str, &str)], rows: &[Value]) -> Ended {
        let keys = rows.first().and_then(Value::as_object).into_iter().flat_map(|row| row.keys());
        let mut headings: BTreeMap<_, _> =
            keys.map(|key| (field_name(key), key.replace('_', " ").to_uppercase())).collect();
        headings.extend(columns.iter().map(|(heading, key)| (field_name(key), (*heading).to_owned())));
        let headings: Vec<_> = headings.iter().map(|(name, heading)| (name.as_str(), heading.as_str())).collect();
        let table =
            columns.iter().map(|(_, key)| format!("{{{{.{}}}}}", field_name(key))).collect::<Vec<_>>().join("\t");
        let rename = |row: &Value| {
            let fields = row.as_object().into_iter().flatten();
            Row::new(fields.map(|(key, value)| (field_name(key), value.clone())).collect())
        };
        self.print(ui, &Fields { headings: &headings, table: &table }, rows.iter().map(rename))
    }

    /// Prints the objects of `--json`, for a list whose usual table has other cells than those objects have fields.
    pub fn print_documents(&self, ui: &Ui, documents: &[Value]) -> Ended {
        // Without an object the fields are not known, so a table could only refuse its headings.
        let format = if documents.is_empty() { &Self::Json } else { self };
        format.print_own(ui, &[], documents)
    }
}

impl Row {
    pub const fn new(fields: Value) -> Self {
        Self { fields, labels: BTreeMap::new() }
    }

    fn cleaned(mut self) -> Self {
        clean_texts(&mut self.fields);
        for value in self.labels.values_mut() {
            *value = clean(value);
        }
        self
    }
}

/// Replaces the control characters in every text of a value, also in its lists and objects.
fn clean_texts(value: &mut Value) {
    match value {
        Value::String(text) => *text = clean(text),
        Value::Array(items) => {
            for item in items {
                clean_texts(item);
            }
        }
        Value::Object(fields) => {
            for field in fields.values_mut() {
                clean_texts(field);
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

fn field_name(key: &str) -> String {
    key.split('_')
        .map(|word| if ["id", "url"].contains(&word) { word.to_uppercase() } else { rows::capitalized(word) })
        .collect()
}

/// These are the measures of Docker's tables, whose columns are at least 10 wide with their gap.
const NARROWEST_CELL: usize = 7;
const COLUMN_GAP: usize = 3;

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::command::ui::Form;

    fn printed(format: &str) -> Result<String, String> {
        let (reader, writer) = std::io::pipe().unwrap();
        let rows = [json!({ "node_id": "a", "name": "a-long-name\t" }), json!({ "node_id": "b", "name": null })];
        let columns = [("NAME", "name"), ("NODE", "node_id")];
        let ended = Format::parse(format)?.print_own(&ui_for(writer), &columns, &rows);
        ended.map(|_| std::io::read_to_string(reader).unwrap()).map_err(|failure| failure.message)
    }

    #[test]
    fn each_kind_of_format_prints_as_dockers_does() {
        for (format, expected) in [
            ("{{.NodeID}}\\t.", "a\t.\nb\t.\n"),
            ("table {{.NodeID}}\\t{{len .NodeID}}", "NODE      4\na         1\nb         1\n"),
            ("table", "NAME           NODE\na-long-name\u{FFFD}   a\n               b\n"),
            ("json", "{\"Name\":\"a-long-name\\t\",\"NodeID\":\"a\"}\n{\"Name\":null,\"NodeID\":\"b\"}\n"),
        ] {
            assert_eq!(printed(format).as_deref(), Ok(expected));
        }
        assert_eq!(printed("{{.Nme}}"), Err("--format: there is no field .Nme".to_owned()));
        assert!(printed("{{.Name").is_err());
    }

    fn ui_for(stdout: std::io::PipeWriter) -> Ui {
        Ui::with_streams(Form::Text, Box::new(stdout), Box::new(std::io::sink()))
    }

    fn printed_documents(format: &str, documents: &[Value]) -> String {
        let (reader, writer) = std::io::pipe().unwrap();
        Format::parse(format).unwrap().print_documents(&ui_for(writer), documents).unwrap();
        std::io::read_to_string(reader).unwrap()
    }

    #[test]
    fn a_text_inside_a_list_loses_its_control_characters() {
        let documents = [json!({ "hosts": ["a\u{9b}2J", "b"] })];
        assert_eq!(printed_documents("{{.Hosts}}", &documents), "[\"a\u{FFFD}2J\",\"b\"]\n");
    }

    #[test]
    fn a_table_of_no_documents_is_empty_and_no_error() {
        assert_eq!(printed_documents("table {{.SizeBytes}}", &[]), "");
    }
}
