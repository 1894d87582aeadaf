//! From the bytes of a template to a tree.

use super::{Dialect, TemplateError, Value, row};

#[derive(Debug)]
pub(super) enum Node<'a> {
    Text(&'a [u8]),
    Action(Pipeline),
    If { condition: Pipeline, then: Vec<Node<'a>>, otherwise: Vec<Node<'a>> },
}

/// Commands, each of which gets the result of the one before as its last argument.
#[derive(Debug)]
pub(super) struct Pipeline {
    pub line: usize,
    pub commands: Vec<Vec<Operand>>,
}

#[derive(Debug)]
pub(super) enum Operand {
    Field(Vec<String>),
    Literal(Value),
    Function(&'static str),
    Nested(Pipeline),
}

pub(super) fn parse(template: &[u8]) -> Result<Vec<Node<'_>>, TemplateError> {
    parse_as(template, Dialect::Task)
}

pub(super) fn parse_as(template: &[u8], dialect: Dialect) -> Result<Vec<Node<'_>>, TemplateError> {
    let mut parser = Parser { dialect, rest: template, line: 1, depth: 0, trims_next_text: false };
    match parser.block()? {
        (nodes, BlockEnd::Input) => Ok(nodes),
        _ => Err(parser.error("{{else}} or {{end}} without {{if}}")),
    }
}

struct Parser<'a> {
    dialect: Dialect,
    rest: &'a [u8],
    line: usize,
    depth: usize,
    /// The last action ended with `-}}`.
    trims_next_text: bool,
}

enum BlockEnd {
    Input,
    /// The parser stands behind the word.
    Else,
    End,
}

impl<'a> Parser<'a> {
    fn block(&mut self) -> Result<(Vec<Node<'a>>, BlockEnd), TemplateError> {
        let mut nodes = Vec::new();
        loop {
            let mut text = self.take(find(self.rest, b"{{").unwrap_or(self.rest.len()));
            if std::mem::take(&mut self.trims_next_text) {
                text = text.trim_ascii_start();
            }
            let has_action = self.eat(b"{{");
            if matches!(self.rest, [b'-', space, ..] if space.is_ascii_whitespace()) {
                self.take(1);
                text = text.trim_ascii_end();
            }
            nodes.push(Node::Text(text));
            if !has_action {
                return Ok((nodes, BlockEnd::Input));
            }
            self.skip_space();
            if self.eat(b"/*") {
                let end = find(self.rest, b"*/").ok_or_else(|| self.error("a comment is not closed"))?;
                self.take(end + 2);
                self.close()?;
            } else if self.eat_word("if") {
                nodes.push(self.nested(Self::conditional)?);
            } else if self.eat_word("else") {
                return Ok((nodes, BlockEnd::Else));
            } else if self.eat_word("end") {
                self.close()?;
                return Ok((nodes, BlockEnd::End));
            } else {
                nodes.push(Node::Action(self.pipeline()?));
                self.close()?;
            }
        }
    }

    /// Everything from behind an `if` to its `{{end}}`.
    fn conditional(&mut self) -> Result<Node<'a>, TemplateError> {
        let condition = self.pipeline()?;
        self.close()?;
        let (then, end) = self.block()?;
        if matches!(end, BlockEnd::Else) {
            self.skip_space();
        }
        let otherwise = match end {
            BlockEnd::End => Some(Vec::new()),
            BlockEnd::Else if self.eat_word("if") => Some(vec![self.nested(Self::conditional)?]),
            BlockEnd::Else => {
                self.close()?;
                let (otherwise, end) = self.block()?;
                matches!(end, BlockEnd::End).then_some(otherwise)
            }
            BlockEnd::Input => None,
        };
        Ok(Node::If { condition, then, otherwise: otherwise.ok_or_else(|| self.error("{{if}} has no {{end}}"))? })
    }

    fn pipeline(&mut self) -> Result<Pipeline, TemplateError> {
        let mut pipeline = Pipeline { line: self.line, commands: Vec::new() };
        loop {
            let mut command = Vec::new();
            while let Some(operand) = self.operand()? {
                command.push(operand);
            }
            match command.first() {
                None => return Err(self.error("a value is missing")),
                Some(Operand::Function(_)) => {}
                Some(_) if command.len() == 1 && pipeline.commands.is_empty() => {}
                Some(_) => return Err(self.error("only a function takes arguments")),
            }
            pipeline.commands.push(command);
            if !self.eat(b"|") {
                return Ok(pipeline);
            }
        }
    }

    fn operand(&mut self) -> Result<Option<Operand>, TemplateError> {
        self.skip_space();
        Ok(Some(match self.rest {
            [] | [b'|' | b')' | b'}', ..] | [b'-', b'}', ..] => return Ok(None),
            [b'(', ..] => {
                self.take(1);
                let nested = self.nested(Self::pipeline)?;
                if !self.eat(b")") {
                    return Err(self.error("a parenthesis is not closed"));
                }
                Operand::Nested(nested)
            }
            [quote @ (b'"' | b'`'), ..] => Operand::Literal(Value::Text(self.string(*quote)?)),
            [b'.', ..] => {
                let mut path = Vec::new();
                while self.eat(b".") {
                    path.push(self.word());
                }
                match &path[..] {
                    [name] if self.dialect != Dialect::Task && name.is_empty() => Operand::Field(Vec::new()),
                    [name] if self.dialect != Dialect::Task && name == row::LABEL => Operand::Function(row::LABEL),
                    _ => Operand::Field(path),
                }
            }
            _ => {
                let sign = if self.eat(b"-") { "-" } else { "" };
                let word = format!("{sign}{}", self.word());
                self.word_operand(&word)?
            }
        }))
    }

    fn word_operand(&self, word: &str) -> Result<Operand, TemplateError> {
        let functions: &[&str] = if self.dialect == Dialect::Task { &FUNCTIONS } else { &row::FUNCTIONS };
        if let Some(function) = functions.iter().find(|function| **function == word) {
            return Ok(Operand::Function(function));
        }
        let literal = word.parse().map(Value::Integer).ok().or_else(|| word.parse().map(Value::Boolean).ok());
        literal.map(Operand::Literal).ok_or_else(|| match (word, self.rest.first()) {
            ("", Some(b'$')) => self.error("variables are not supported"),
            ("", Some(other)) => self.error(&format!("unexpected {:?}", char::from(*other))),
            _ => self.error(&format!("{word:.40} is not supported; the functions are {}", functions.join(", "))),
        })
    }

    fn string(&mut self, quote: u8) -> Result<Vec<u8>, TemplateError> {
        self.take(1);
        let mut text = Vec::new();
        loop {
            let (byte, length) = match self.rest {
                [] => return Err(self.error("a string is not closed")),
                [end, ..] if *end == quote => break,
                [b'\\', escaped, ..] if quote == b'"' => match escaped {
                    b'n' => (b'\n', 2),
                    b't' => (b'\t', 2),
                    b'r' => (b'\r', 2),
                    b'\\' | b'"' => (*escaped, 2),
                    _ => return Err(self.error("a string may have the escapes \\n, \\t, \\r, \\\\ and \\\"")),
                },
                [byte, ..] => (*byte, 1),
            };
            text.push(byte);
            self.take(length);
        }
        self.take(1);
        Ok(text)
    }

    fn nested<T>(&mut self, parse: fn(&mut Self) -> Result<T, TemplateError>) -> Result<T, TemplateError> {
        if self.depth == MAX_DEPTH {
            return Err(self.error(&format!("more than {MAX_DEPTH} levels are nested")));
        }
        self.depth += 1;
        let parsed = parse(self);
        self.depth -= 1;
        parsed
    }

    fn close(&mut self) -> Result<(), TemplateError> {
        self.skip_space();
        self.trims_next_text = self.eat(b"-");
        if self.eat(b"}}") { Ok(()) } else { Err(self.error("{{ has no }}")) }
    }

    fn word_length(&self) -> usize {
        self.rest.iter().take_while(|byte| byte.is_ascii_alphanumeric() || **byte == b'_').count()
    }

    fn word(&mut self) -> String {
        String::from_utf8_lossy(self.take(self.word_length())).into_owned()
    }

    fn eat_word(&mut self, word: &str) -> bool {
        self.word_length() == word.len() && self.eat(word.as_bytes())
    }

    fn eat(&mut self, prefix: &[u8]) -> bool {
        let found = self.rest.starts_with(prefix);
        if found {
            self.take(prefix.len());
        }
        found
    }

    fn skip_space(&mut self) {
        self.take(self.rest.len() - self.rest.trim_ascii_start().len());
    }

    fn take(&mut self, length: usize) -> &'a [u8] {
        let (taken, rest) = self.rest.split_at(length);
        self.rest = rest;
        self.line += taken.iter().filter(|byte| **byte == b'\n').count();
        taken
    }

    fn error(&self, message: &str) -> TemplateError {
        TemplateError { line: self.line, message: message.to_owned() }
    }
}

fn find(bytes: &[u8], pair: &[u8; 2]) -> Option<usize> {
    bytes.windows(2).position(|window| window == pair)
}

const FUNCTIONS: [&str; 13] =
    ["index", "join", "printf", "print", "len", "eq", "ne", "not", "and", "or", "secret", "config", "env"];
const MAX_DEPTH: usize = 32;
