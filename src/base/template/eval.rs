//! From a parsed template to its output.

use super::format::{PrintfError, join, print, printf};
use super::parse::{Node, Operand, Pipeline};
use super::{Dialect, Lookup, TemplateError, Value, row};

/// Why an action has no value.
#[derive(Debug, thiserror::Error)]
pub(super) enum EvalError {
    #[error("there is no field .{:.80}", .0.join("."))]
    NoField(Vec<String>),
    #[error("there is no field .{:.80}; there are {}", .path.join("."), .known.join(", "))]
    NoFieldAmong { path: Vec<String>, known: Vec<String> },
    #[error("a group of fields is not text; name one of them")]
    NotText,
    #[error("{0} needs an argument")]
    NoArgument(String),
    #[error("{0} needs parentheses here")]
    NoParentheses(&'static str),
    #[error("{0} has the wrong number or type of arguments")]
    WrongArguments(String),
    #[error("values of different types are compared; .Task.Slot is a string")]
    Incomparable,
    #[error("index {0} is out of range")]
    OutOfRange(i64),
    #[error("it expands to more than {limit} bytes")]
    TooLarge { limit: usize },
    #[error(transparent)]
    Printf(#[from] PrintfError),
    /// The words are those of the caller's [`Lookup`].
    #[error("{0}")]
    Lookup(String),
}

impl EvalError {
    fn at(self, line: usize) -> TemplateError {
        TemplateError { line, message: self.to_string() }
    }
}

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
                field(root, path, Dialect::Task).map_err(|error| error.at(pipeline.line))?;
            }
            Operand::Nested(nested) => check_pipeline(nested, root)?,
            _ => {}
        }
    }
    Ok(())
}

/// The error lists the known fields only for a task. A command lists those of its rows in its hint.
fn field<'a>(root: &'a Value, path: &[String], dialect: Dialect) -> Result<&'a Value, EvalError> {
    let missing = || EvalError::NoField(path.to_vec());
    path.iter().try_fold(root, |value, name| match value {
        Value::Map(fields) if dialect == Dialect::Task => fields.get(name).ok_or_else(|| EvalError::NoFieldAmong {
            path: path.to_vec(),
            known: fields.keys().take(8).cloned().collect(),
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
                    self.output.extend(text.map_err(|error| error.at(pipeline.line))?);
                }
                Node::If { condition, then, otherwise } => {
                    let value = self.pipeline(condition).map_err(|error| error.at(condition.line));
                    self.nodes(if value?.is_true() { then } else { otherwise })?;
                }
            }
            if self.output.len() > self.limit {
                return Err(self.too_large().at(1));
            }
        }
        Ok(())
    }

    fn pipeline(&mut self, pipeline: &Pipeline) -> Result<Value, EvalError> {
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
    fn short_circuit(&mut self, name: &str, operands: &[Operand], piped: Option<Value>) -> Result<Value, EvalError> {
        let mut last = None;
        for operand in operands {
            let value = self.operand(operand)?;
            if value.is_true() == (name == "or") {
                return Ok(value);
            }
            last = Some(value);
        }
        piped.or(last).ok_or_else(|| EvalError::NoArgument(name.to_owned()))
    }

    fn operand(&mut self, operand: &Operand) -> Result<Value, EvalError> {
        match operand {
            Operand::Literal(value) => Ok(value.clone()),
            Operand::Nested(pipeline) => self.pipeline(pipeline),
            Operand::Function(name) => Err(EvalError::NoParentheses(name)),
            Operand::Field(path) => self.charge(field(self.root, path, self.dialect)?.clone()),
        }
    }

    fn call(&mut self, name: &str, arguments: &[Value]) -> Result<Value, EvalError> {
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
                Value::Text((self.lookup)(name, &String::from_utf8_lossy(key)).map_err(EvalError::Lookup)?)
            }
            _ => return Err(EvalError::WrongArguments(name.to_owned())),
        })
    }

    fn charge(&mut self, value: Value) -> Result<Value, EvalError> {
        self.work_left = self.work_left.checked_sub(value.size()).ok_or_else(|| self.too_large())?;
        Ok(value)
    }

    fn too_large(&self) -> EvalError {
        EvalError::TooLarge { limit: self.limit }
    }
}

impl Value {
    pub(super) fn text(&self) -> Result<Vec<u8>, EvalError> {
        match self {
            Self::Text(text) => Ok(text.clone()),
            Self::Integer(number) => Ok(number.to_string().into()),
            Self::Boolean(value) => Ok(value.to_string().into()),
            Self::List(items) => Ok([&b"["[..], &join(items, b" ")?, b"]"].concat()),
            Self::Map(_) => Err(EvalError::NotText),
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

fn equals_any(first: &Value, others: &[Value]) -> Result<bool, EvalError> {
    if others.iter().any(|other| std::mem::discriminant(other) != std::mem::discriminant(first)) {
        return Err(EvalError::Incomparable);
    }
    Ok(others.contains(first))
}

/// Intermediate values may take this many times the output's limit.
const WORK_PER_OUTPUT: usize = 8;
