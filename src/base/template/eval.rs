//! From a parsed template to its output.

use super::format::{join, print, printf};
use super::parse::{Node, Operand, Pipeline};
use super::{Dialect, Lookup, TemplateError, Value, row};

pub(super) fn run(
    nodes: &[Node<'_>],
    root: &Value,
    lookup: Lookup<'_>,
    limit: usize,
) -> Result<Vec<u8>, TemplateError> {
    run_as(nodes, root, lookup, limit, Dialect::Task)
}

pub(super) fn run_as(
    nodes: &[Node<'_>],
    root: &Value,
    lookup: Lookup<'_>,
    limit: usize,
    dialect: Dialect,
) -> Result<Vec<u8>, TemplateError> {
    let mut evaluator =
        Evaluator { dialect, root, lookup, limit, work_left: WORK_PER_OUTPUT * limit.max(1), output: Vec::new() };
    evaluator.nodes(nodes)?;
    Ok(evaluator.output)
}

/// Finds a field that `root` lacks, in any branch. The names of labels are not checked.
pub(super) fn check_fields(nodes: &[Node<'_>], root: &Value) -> Result<(), TemplateError> {
    for node in nodes {
        match node {
            Node::Text(_) => {}
            Node::Action(pipeline) => check_pipeline(pipeline, root)?,
            Node::If { condition, then, otherwise } => {
                check_pipeline(condition, root)?;
                check_fields(then, root)?;
                check_fields(otherwise, root)?;
            }
        }
    }
    Ok(())
}

fn check_pipeline(pipeline: &Pipeline, root: &Value) -> Result<(), TemplateError> {
    for operand in pipeline.commands.iter().flatten() {
        match operand {
            Operand::Field(path) if !matches!(&path[..], [group, name, _] if group == "Service" && name == "Labels") => {
                field(root, path, Dialect::Task).map_err(|message| TemplateError { line: pipeline.line, message })?;
            }
            Operand::Nested(nested) => check_pipeline(nested, root)?,
            _ => {}
        }
    }
    Ok(())
}

/// The error lists the known fields only for a task. A command lists those of its rows in its hint.
fn field<'a>(root: &'a Value, path: &[String], dialect: Dialect) -> Result<&'a Value, String> {
    let missing = || format!("there is no field .{:.80}", path.join("."));
    path.iter().try_fold(root, |value, name| match value {
        Value::Map(fields) if dialect == Dialect::Task => fields.get(name).ok_or_else(|| {
            let known: Vec<&str> = fields.keys().map(String::as_str).take(8).collect();
            format!("{}; there are {}", missing(), known.join(", "))
        }),
        Value::Map(fields) => fields.get(name).ok_or_else(missing),
        _ => Err(missing()),
    })
}

struct Evaluator<'a> {
    dialect: Dialect,
    root: &'a Value,
    lookup: Lookup<'a>,
    limit: usize,
    /// Bytes of intermediate values that may still be made.
    work_left: usize,
    output: Vec<u8>,
}

impl Evaluator<'_> {
    fn nodes(&mut self, nodes: &[Node<'_>]) -> Result<(), TemplateError> {
        for node in nodes {
            match node {
                Node::Text(text) => self.output.extend_from_slice(text),
                Node::Action(pipeline) => {
                    let text = self.pipeline(pipeline).and_then(|value| value.text());
                    self.output.extend(text.map_err(|message| TemplateError { line: pipeline.line, message })?);
                }
                Node::If { condition, then, otherwise } => {
                    let value =
                        self.pipeline(condition).map_err(|message| TemplateError { line: condition.line, message });
                    self.nodes(if value?.is_true() { then } else { otherwise })?;
                }
            }
            if self.output.len() > self.limit {
                return Err(TemplateError { line: 1, message: self.too_large() });
            }
        }
        Ok(())
    }

    fn pipeline(&mut self, pipeline: &Pipeline) -> Result<Value, String> {
        let mut piped = None;
        for command in &pipeline.commands {
            let (first, rest) = command.split_first().expect("the parser makes no empty command");
            piped = Some(match first {
                Operand::Function(name) if matches!(*name, "and" | "or") => self.short_circuit(name, rest, piped)?,
                Operand::Function(name) => {
                    let mut arguments = rest.iter().map(|it| self.operand(it)).collect::<Result<Vec<_>, _>>()?;
                    arguments.extend(piped);
                    let result = self.call(name, &arguments)?;
                    self.charge(result)?
                }
                value => self.operand(value)?,
            });
        }
        Ok(piped.expect("the parser makes no empty pipeline"))
    }

    /// `and` and `or` return the argument that decides, and do not evaluate those after it.
    fn short_circuit(&mut self, name: &str, operands: &[Operand], piped: Option<Value>) -> Result<Value, String> {
        let mut last = None;
        for operand in operands {
            let value = self.operand(operand)?;
            if value.is_true() == (name == "or") {
                return Ok(value);
            }
            last = Some(value);
        }
        piped.or(last).ok_or_else(|| format!("{name} needs an argument"))
    }

    fn operand(&mut self, operand: &Operand) -> Result<Value, String> {
        match operand {
            Operand::Literal(value) => Ok(value.clone()),
            Operand::Nested(pipeline) => self.pipeline(pipeline),
            Operand::Function(name) => Err(format!("{name} needs parentheses here")),
            Operand::Field(path) => self.charge(field(self.root, path, self.dialect)?.clone()),
        }
    }

    fn call(&mut self, name: &str, arguments: &[Value]) -> Result<Value, String> {
        if self.dialect != Dialect::Task
            && let Some(result) = row::call(name, arguments, self.dialect)
        {
            return result;
        }
        Ok(match (name, arguments) {
            ("index", [Value::Map(map), Value::Text(key)]) => {
                map.get(&*String::from_utf8_lossy(key)).cloned().unwrap_or(Value::Text(Vec::new()))
            }
            ("join", [Value::Text(separator), parts @ ..]) => {
                if separator.len().saturating_mul(parts.len()) > self.limit {
                    return Err(self.too_large());
                }
                Value::Text(join(parts, separator)?)
            }
            ("print", parts) => Value::Text(print(parts)?),
            ("printf", [Value::Text(format), values @ ..]) => Value::Text(printf(format, values)?),
            ("len", [Value::Text(text)]) => Value::Integer(text.len() as i64),
            ("len", [Value::Map(map)]) => Value::Integer(map.len() as i64),
            ("eq", [first, others @ ..]) if !others.is_empty() => Value::Boolean(equals_any(first, others)?),
            ("ne", [first, others @ ..]) if others.len() == 1 => Value::Boolean(!equals_any(first, others)?),
            ("not", [value]) => Value::Boolean(!value.is_true()),
            ("secret" | "config" | "env" | row::LABEL, [Value::Text(key)]) => {
                Value::Text((self.lookup)(name, &String::from_utf8_lossy(key))?)
            }
            _ => return Err(format!("{name} has the wrong number or type of arguments")),
        })
    }

    fn charge(&mut self, value: Value) -> Result<Value, String> {
        self.work_left = self.work_left.checked_sub(value.size()).ok_or_else(|| self.too_large())?;
        Ok(value)
    }

    fn too_large(&self) -> String {
        format!("it expands to more than {} bytes", self.limit)
    }
}

impl Value {
    pub(super) fn text(&self) -> Result<Vec<u8>, String> {
        match self {
            Self::Text(text) => Ok(text.clone()),
            Self::Integer(number) => Ok(number.to_string().into()),
            Self::Boolean(value) => Ok(value.to_string().into()),
            Self::List(items) => Ok([&b"["[..], &join(items, b" ")?, b"]"].concat()),
            Self::Map(_) => Err("a group of fields is not text; name one of them".to_owned()),
        }
    }

    fn is_true(&self) -> bool {
        match self {
            Self::Text(text) => !text.is_empty(),
            Self::Integer(number) => *number != 0,
            Self::Boolean(value) => *value,
            Self::List(items) => !items.is_empty(),
            Self::Map(map) => !map.is_empty(),
        }
    }

    fn size(&self) -> usize {
        match self {
            Self::Text(text) => text.len(),
            Self::Integer(_) | Self::Boolean(_) => 0,
            Self::List(items) => items.iter().map(Self::size).sum(),
            Self::Map(map) => map.iter().map(|(key, value)| key.len() + value.size()).sum(),
        }
    }
}

fn equals_any(first: &Value, others: &[Value]) -> Result<bool, String> {
    if others.iter().any(|other| std::mem::discriminant(other) != std::mem::discriminant(first)) {
        return Err("values of different types are compared; .Task.Slot is a string".to_owned());
    }
    Ok(others.contains(first))
}

/// Intermediate values may take this many times the output's limit.
const WORK_PER_OUTPUT: usize = 8;
