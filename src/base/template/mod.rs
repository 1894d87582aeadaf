//! The part of Go's `text/template` that Swarm's specs, secrets and configs use.
//!
//! Supported: fields (`.Task.Slot`), string, integer and boolean literals, pipes, parentheses, comments, `{{-` and `-}}`,
//! `if` with `else` and `else if`, and the functions `index`, `join`, `printf`, `print`, `len`, `eq`, `ne`, `not`, `and`, `or`.
//! Anything else is an error. An unknown field is an error too, as in Swarm. A [`RowTemplate`] has further functions.
//!
//! The Rust port of Go's package is unmaintained, and it bounds neither its recursion nor its output. Templates come from
//! users and are expanded in the daemon, so both are bounded here.

use std::collections::BTreeMap;

use crate::types::NodeId;
use crate::types::object::{ContainerSpec, MountKind, Task};

mod eval;
mod format;
mod parse;
mod row;
#[cfg(test)]
mod tests;

pub use row::RowTemplate;

/// Why a template cannot be expanded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {message}")]
pub struct TemplateError {
    pub line: usize,
    /// May quote the template.
    pub message: String,
}

/// What a template's fields refer to.
#[derive(Clone, Debug)]
pub struct Context(Value);

/// The node that a task runs on, as templates see it.
#[derive(Clone, Debug, Default)]
pub struct NodeFields {
    pub id: NodeId,
    pub hostname: String,
    pub architecture: String,
    pub os: String,
}

/// The functions `secret`, `config` and `env`: takes the function's name and its argument.
pub type Lookup<'a> = &'a mut dyn FnMut(&str, &str) -> Result<Vec<u8>, String>;

#[derive(Clone, Debug, PartialEq, Eq)]
enum Value {
    /// Bytes, because a secret need not be text.
    Text(Vec<u8>),
    Integer(i64),
    Boolean(bool),
    Map(BTreeMap<String, Value>),
    List(Vec<Value>),
}

/// What a template is expanded for, which decides its functions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Dialect {
    /// A spec, a secret or a config. Nodes of every version must be able to expand it.
    Task,
    Row,
    Header,
}

impl Context {
    pub fn new(task: &Task, node: &NodeFields) -> Self {
        let text = |text: &str| Value::Text(text.into());
        let map = |fields: Vec<(&str, Value)>| Value::Map(fields.into_iter().map(|(k, v)| (k.to_owned(), v)).collect());
        let service = &task.service_annotations;
        let labels = service.labels.iter().map(|(key, value)| (key.as_str(), text(value))).collect();
        let service_id = task.owner_id().map(|id| id.to_string()).unwrap_or_default();
        let platform = map(vec![("Architecture", text(&node.architecture)), ("OS", text(&node.os))]);
        Self(map(vec![
            ("Service", map(vec![("ID", text(&service_id)), ("Name", text(&service.name)), ("Labels", map(labels))])),
            (
                "Node",
                map(vec![
                    ("ID", text(&node.id.to_string())),
                    ("Hostname", text(&node.hostname)),
                    ("Platform", platform),
                ]),
            ),
            (
                "Task",
                map(vec![
                    ("ID", text(&task.id.to_string())),
                    ("Name", text(&task.full_name())),
                    ("Slot", text(&task.slot_name())),
                ]),
            ),
        ]))
    }

    /// Expands the contents of a secret or config.
    pub fn expand_file(&self, template: &[u8], lookup: Lookup<'_>) -> Result<Vec<u8>, TemplateError> {
        eval::run(&parse::parse(template)?, &self.0, lookup, MAX_FILE_BYTES)
    }

    /// Expands the fields of a spec that may hold templates. The error names the field.
    pub fn expand_spec(&self, spec: &mut ContainerSpec) -> Result<(), String> {
        let mut room = MAX_SPEC_BYTES;
        let mut expand = |field: &str, text: &mut String| {
            if text.contains("{{") {
                let mut lookup = |name: &str, _: &str| Err(format!("{name} works only in secrets and configs"));
                let expanded = parse::parse(text.as_bytes()).and_then(|it| eval::run(&it, &self.0, &mut lookup, room));
                let expanded = expanded.map_err(|error| format!("the template in {field}: {}", error.message))?;
                room -= expanded.len();
                *text = String::from_utf8_lossy(&expanded).into_owned();
            }
            Ok::<(), String>(())
        };
        for entry in &mut spec.env {
            if let Some((name, value)) = entry.split_once('=') {
                let mut value = value.to_owned();
                expand(&format!("env {name}"), &mut value)?;
                *entry = format!("{name}={value}");
            }
        }
        expand("hostname", &mut spec.hostname)?;
        expand("user", &mut spec.user)?;
        expand("workdir", &mut spec.dir)?;
        for mount in &mut spec.mounts {
            expand("a mount's source", &mut mount.source)?;
            expand("a mount's target", &mut mount.target)?;
            if let MountKind::Volume(volume) = &mut mount.kind {
                let options = volume.driver.iter_mut().flat_map(|driver| driver.options.values_mut());
                for value in volume.labels.values_mut().chain(options) {
                    expand("a volume's options", value)?;
                }
            }
        }
        Ok(())
    }
}

/// Checks the syntax and the fields of a secret's or config's template. Any label may exist.
pub fn check(template: &[u8]) -> Result<(), TemplateError> {
    let context = Context::new(&Task::default(), &NodeFields::default());
    eval::check_fields(&parse::parse(template)?, &context.0)
}

/// The most that a secret or config may expand to.
const MAX_FILE_BYTES: usize = 4 << 20;
/// The most that the templates of one spec may expand to together.
const MAX_SPEC_BYTES: usize = 256 << 10;
