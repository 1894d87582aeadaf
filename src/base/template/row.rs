//! The templates of `--format`, which are expanded for each row of a list. They have the functions of Docker's command.

use std::collections::BTreeMap;

use super::eval::EvalError;
use super::{Dialect, TemplateError, Value, eval, format, parse};

pub(super) const FUNCTIONS: [&str; 19] = [
    "index", "join", "printf", "print", "len", "eq", "ne", "not", "and", "or", "println", "json", "lower", "upper",
    "title", "truncate", "pad", "split", "slice",
];
/// What `.Label "KEY"` calls.
pub(super) const LABEL: &str = "Label";

const MAX_ROW_BYTES: usize = 1 << 20;
const MAX_PADDING: i64 = 1000;

/// A template whose syntax is right.
#[derive(Clone, Debug)]
pub struct RowTemplate(String);

impl RowTemplate {
    pub fn new(text: &str) -> Result<Self, TemplateError> {
        parse::parse_as(text.as_bytes(), Dialect::Row).map(|_| Self(text.to_owned()))
    }

    /// `fields` is a flat JSON object.
    pub fn row(&self, fields: &serde_json::Value, labels: &BTreeMap<String, String>) -> Result<String, TemplateError> {
        self.expand(fields, Dialect::Row, &|key| labels.get(key).cloned().unwrap_or_default())
    }

    /// Like [`Self::row`] for a row without labels, in which the field `name` holds `bytes`. The result has them unchanged.
    pub fn row_with_bytes(
        &self,
        fields: &serde_json::Value,
        name: &str,
        bytes: &[u8],
    ) -> Result<Vec<u8>, TemplateError> {
        let mut fields = from_json(fields);
        if let Value::Map(fields) = &mut fields {
            fields.insert(name.to_owned(), Value::Text(bytes.to_vec()));
        }
        let nodes = parse::parse_as(self.0.as_bytes(), Dialect::Row)?;
        eval::run_as(&nodes, &fields, &mut |_: &str, _: &str| Ok(Vec::new()), MAX_ROW_BYTES, Dialect::Row)
    }

    /// The first line of a table. Functions leave a heading as it is, and a label's is the last part of its key.
    pub fn header(&self, headings: &serde_json::Value) -> Result<String, TemplateError> {
        self.expand(headings, Dialect::Header, &|key| key.rsplit('.').next().unwrap_or(key).replace(['-', '_'], " "))
    }

    fn expand(
        &self,
        fields: &serde_json::Value,
        dialect: Dialect,
        label: &dyn Fn(&str) -> String,
    ) -> Result<String, TemplateError> {
        let nodes = parse::parse_as(self.0.as_bytes(), dialect)?;
        let mut lookup = |_: &str, key: &str| Ok(label(key).into());
        let expanded = eval::run_as(&nodes, &from_json(fields), &mut lookup, MAX_ROW_BYTES, dialect)?;
        Ok(String::from_utf8_lossy(&expanded).into_owned())
    }
}

/// `None` for a function that other templates have too, or for arguments that do not fit.
pub(super) fn call(name: &str, arguments: &[Value], dialect: Dialect) -> Option<Result<Value, EvalError>> {
    use Value::{Integer, List, Text};
    let string = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let number = |number: &i64| usize::try_from(*number).ok();
    let text = match (name, arguments) {
        (
            "json" | "lower" | "upper" | "title" | "truncate" | "split" | "slice" | "index" | "join",
            [Text(heading), ..],
        ) if dialect == Dialect::Header => string(heading),
        ("json", [value]) => to_json(value).to_string(),
        ("lower", [Text(text)]) => string(text).to_lowercase(),
        ("upper", [Text(text)]) => string(text).to_uppercase(),
        ("title", [Text(text)]) => title(&string(text)),
        ("truncate", [Text(text), Integer(length)]) => string(text).chars().take(number(length)?).collect(),
        ("slice", [Text(text), Integer(start)]) => string(text.get(number(start)?..)?),
        ("slice", [Text(text), Integer(start), Integer(end)]) => string(text.get(number(start)?..number(end)?)?),
        ("pad", [Text(text), Integer(before @ 0..=MAX_PADDING), Integer(after @ 0..=MAX_PADDING)]) => match text[..] {
            [] => String::new(),
            _ => format!("{}{}{}", " ".repeat(number(before)?), string(text), " ".repeat(number(after)?)),
        },
        ("split", [Text(text), Text(separator)]) => {
            return Some(Ok(List(string(text).split(&string(separator)).map(|part| Text(part.into())).collect())));
        }
        ("index", [List(items), Integer(index)]) => {
            let item = number(index).and_then(|index| items.get(index)).cloned();
            return Some(item.ok_or(EvalError::OutOfRange(*index)));
        }
        ("len", [List(items)]) => return Some(Ok(Integer(items.len() as i64))),
        ("join", [List(items), Text(separator)]) => return Some(format::join(items, separator).map(Text)),
        ("println", values) => return Some(format::join(values, b" ").map(|line| Text([&line[..], b"\n"].concat()))),
        _ => return None,
    };
    Some(Ok(Text(text.into())))
}

fn title(text: &str) -> String {
    let capital = |word: &str| word.chars().take(1).flat_map(char::to_uppercase).chain(word.chars().skip(1)).collect();
    text.split_inclusive(|it: char| !it.is_alphanumeric() && it != '_').map::<String, _>(capital).collect()
}

fn from_json(value: &serde_json::Value) -> Value {
    use serde_json::Value::{Bool, Null, Object, String};
    match value {
        Null => Value::Text(Vec::new()),
        Bool(value) => Value::Boolean(*value),
        String(text) => Value::Text(text.as_str().into()),
        Object(fields) => Value::Map(fields.iter().map(|(key, value)| (key.clone(), from_json(value))).collect()),
        other => other.as_i64().map_or_else(|| Value::Text(other.to_string().into()), Value::Integer),
    }
}

fn to_json(value: &Value) -> serde_json::Value {
    match value {
        Value::Text(text) => String::from_utf8_lossy(text).into(),
        Value::Integer(number) => (*number).into(),
        Value::Boolean(value) => (*value).into(),
        Value::Map(fields) => fields.iter().map(|(key, value)| (key.clone(), to_json(value))).collect(),
        Value::List(items) => items.iter().map(to_json).collect(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_row_has_dockers_functions_and_a_header_keeps_its_headings() -> Result<(), TemplateError> {
        let row = json!({ "Image": "my-app:1", "Self": true });
        let labels = [("a.b-c".into(), "x".into())].into();
        for (text, expected, heading) in [
            ("{{upper .Image}} {{title .Image}}", "MY-APP:1 My-App:1", "IMAGE IMAGE"),
            ("{{truncate .Image 2}}|{{pad (slice .Image 3 6) 1 2}}|", "my| app  |", "IMAGE| IMAGE  |"),
            (r#"{{index (split .Image ":") 1}} {{join (split .Image "-") "+"}}"#, "1 my+app:1", "IMAGE IMAGE"),
            (r#"{{.Label "a.b-c"}}{{.Label "none"}}"#, "x", "b cnone"),
            ("{{json .Image}}{{if .Self}}*{{end}}", "\"my-app:1\"*", "IMAGE"),
        ] {
            let template = RowTemplate::new(text)?;
            assert_eq!(template.row(&row, &labels)?, expected);
            assert_eq!(template.header(&json!({ "Image": "IMAGE", "Self": "" }))?, heading);
        }
        assert_eq!(RowTemplate::new("{{json .}}")?.row(&row, &labels)?, row.to_string());
        assert!(RowTemplate::new("{{.Name}}")?.row(&row, &labels).is_err());
        assert!(RowTemplate::new("{{secret \"a\"}}").is_err());
        // The templates of a spec have none of these.
        assert!(
            super::super::check(b"{{upper .Task.ID}}").is_err() && super::super::check(b"{{.Label \"a\"}}").is_err()
        );
        Ok(())
    }
}
