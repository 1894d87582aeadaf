//! Substitutes references to variables, such as `${NAME:-default}`.

use super::Variables;
use crate::stack::Dialect;
use crate::stack::node::{Location, Misreading, Node, Value, Warnings};
use skep_base::types::Status;

impl Variables {
    /// Substitutes the variables in every value below `node`. Keys stay as they are.
    pub fn interpolate(&self, node: &mut Node, warnings: &mut Warnings) -> Result<(), Status> {
        match &mut node.value {
            Value::Scalar { text, is_plain } if text.contains('$') => {
                let mut unset = Vec::new();
                *text = self.substitute_nested(text, &node.location, 0, &mut unset, warnings)?;
                *is_plain = false;
                if let Some(variable) = unset.into_iter().next() {
                    node.misreading = Some(Misreading::Unset { variable }.into());
                }
                Ok(())
            }
            Value::Null | Value::Scalar { .. } => Ok(()),
            Value::List(items) => items.iter_mut().try_for_each(|item| self.interpolate(item, warnings)),
            Value::Map(map) => map.values_mut().try_for_each(|item| self.interpolate(item, warnings)),
        }
    }

    /// Returns `text` with each reference to a variable replaced by its value.
    pub(super) fn substitute(&self, text: &str, at: &Location, warnings: &mut Warnings) -> Result<String, Status> {
        self.substitute_nested(text, at, 0, &mut Vec::new(), warnings)
    }

    /// Works like [`Self::substitute`], and adds the variables that have neither a value nor a default to `unset`. `depth`
    /// is the number of references around `text`: for the default in `${A:-default}` it is 1.
    fn substitute_nested(
        &self,
        text: &str,
        at: &Location,
        depth: usize,
        unset: &mut Vec<String>,
        warnings: &mut Warnings,
    ) -> Result<String, Status> {
        // Inside a default, Docker takes every `$` literally (docker/cli's `cli/compose/template/template.go`). So in
        // the stack dialect, only `${` begins a reference inside a default.
        let is_compose = self.dialect == Dialect::Compose;
        let marker = if depth == 0 || is_compose { "$" } else { "${" };
        let mut result = String::new();
        let mut rest = text;
        while let Some(dollar) = rest.find(marker) {
            result += &rest[..dollar];
            rest = &rest[dollar + 1..];

            // `$$` stands for one `$`.
            if let Some(after_escape) = rest.strip_prefix('$') {
                result.push('$');
                rest = after_escape;
                continue;
            }
            // In Compose's dialect, a `$` is ordinary text unless a name or a `{` follows.
            let begins_reference = rest.starts_with(|next: char| next.is_ascii_alphabetic() || "_{".contains(next));
            if is_compose && !begins_reference {
                result.push('$');
                continue;
            }

            let (reference, after_reference) = self.parse_reference(rest, at)?;
            let has_braces = rest.starts_with('{');
            if !is_compose && !has_braces {
                warn_of_default_without_braces(reference.name, after_reference, at, warnings);
            }
            result += &self.evaluate(&reference, at, depth, unset, warnings)?;
            rest = after_reference;
        }
        Ok(result + rest)
    }

    /// Parses `text`, which follows a `$`. Returns the reference at its start, and the text after that reference.
    fn parse_reference<'t>(&self, text: &'t str, at: &Location) -> Result<(Reference<'t>, &'t str), Status> {
        // Compose pairs all braces in a default, as in `${JSON:-{"a":1}}` (compose-go's `template/template.go`).
        if self.dialect == Dialect::Compose {
            if let Some(parsed) = Reference::parse(text, "{") {
                return Ok(parsed);
            }
            // The failed search for a closing brace might have read all the remaining text, so the budget is charged.
            self.budget.spend(at, 0, text.len())?;
        }
        // Otherwise only the braces of nested references are paired.
        Reference::parse(text, "${").ok_or_else(|| {
            at.error("a $ begins no variable").with_hint("write ${NAME} or ${NAME:-default}, or $$ for a $ sign")
        })
    }

    /// Returns the text that one reference stands for (the Compose specification, "Interpolation").
    ///
    /// - `${A-text}` gives `text` if `A` is unset.
    /// - `${A?text}` is an error if `A` is unset.
    /// - `${A+text}` gives `text` if `A` is set.
    fn evaluate(
        &self,
        reference: &Reference,
        at: &Location,
        depth: usize,
        unset: &mut Vec<String>,
        warnings: &mut Warnings,
    ) -> Result<String, Status> {
        let Reference { name, operator, argument } = *reference;
        if depth > MAX_NESTING {
            return Err(at.error(format!("variables are nested more than {MAX_NESTING} deep")));
        }
        if depth > 0 && self.dialect == Dialect::Stack {
            warnings.add(at, format!("docker does not substitute ${{{name}}} inside another variable"));
        }

        // A variable that only repeats its default is no input, because nothing changes without it.
        let is_default = operator.ends_with('-') && self.get(name) == Some(argument) && !argument.is_empty();
        let mut value = if is_default {
            Some(argument)
        } else if operator.ends_with(['-', '+']) {
            self.use_optional_at(name, at)
        } else {
            self.use_at(name, at)
        };
        // An operator with a colon treats an empty variable as unset.
        if operator.starts_with(':') && value == Some("") {
            value = None;
        }

        let replacement = match (operator.trim_start_matches(':'), value) {
            ("+", Some(_)) => self.substitute_nested(argument, at, depth + 1, unset, warnings)?,
            ("+", None) => String::new(),
            (_, Some(value)) => value.to_owned(),
            ("-", None) => self.substitute_nested(argument, at, depth + 1, unset, warnings)?,
            ("?", None) => {
                let reason = if argument.is_empty() { String::new() } else { format!(": {argument:.200}") };
                let error = at.error(format!("the variable {name} needs a value{reason}"));
                return Err(error.with_hint(
                    "export it, store it with `skep env set`, or name a file that sets it with --env-file",
                ));
            }
            // The variable is unset, and the reference has no operator.
            (_, None) => {
                let file = if self.dialect == Dialect::Compose { "a .env file" } else { "an --env-file" };
                warnings.add(at, format!("${name} is empty: neither the environment nor {file} sets it"));
                unset.push(name.to_owned());
                String::new()
            }
        };
        self.budget.spend(at, 1, replacement.len())?;
        Ok(replacement)
    }
}

/// Warns if an operator follows `$NAME`, as in `$NAME:-text`. Docker reads that as `${NAME:-text}`; skep does not.
fn warn_of_default_without_braces(name: &str, text_after_name: &str, at: &Location, warnings: &mut Warnings) {
    let is_followed_by_operator = ["-", "?", ":-", ":?"].iter().any(|operator| text_after_name.starts_with(operator));
    if is_followed_by_operator {
        warnings.add(at, format!("docker takes the text after ${name} for a default; write ${{{name}}}"));
    }
}

/// A reference to a variable, without its `$`: `NAME`, `{NAME}`, or a form such as `{NAME:-argument}`.
#[derive(Clone, Copy)]
struct Reference<'a> {
    name: &'a str,
    operator: &'a str,
    argument: &'a str,
}

impl<'a> Reference<'a> {
    /// Parses the text after a `$`. Returns the reference and the text that follows the reference.
    ///
    /// The `default` in `${NAME:-default}` may contain braces of its own. `opener` says what opens such a nested pair:
    /// either any `{`, or only `${`.
    fn parse(text: &'a str, opener: &str) -> Option<(Self, &'a str)> {
        // The form `NAME`.
        let Some(after_brace) = text.strip_prefix('{') else {
            let (name, after_name) = split_name(text)?;
            return Some((Self { name, operator: "", argument: "" }, after_name));
        };

        // The form `{NAME}`.
        let (name, after_name) = split_name(after_brace)?;
        if let Some(after_reference) = after_name.strip_prefix('}') {
            return Some((Self { name, operator: "", argument: "" }, after_reference));
        }

        // A form with an operator, such as `{NAME:-argument}`.
        let operators = [":-", ":?", ":+", "-", "?", "+"];
        let operator = operators.into_iter().find(|operator| after_name.starts_with(operator))?;
        let after_operator = &after_name[operator.len()..];
        let end = closing_brace(after_operator, opener)?;
        Some((Self { name, operator, argument: &after_operator[..end] }, &after_operator[end + 1..]))
    }
}

/// Returns the position of the `}` that closes a brace which was opened before `text`. Each `opener` in `text` begins a
/// nested pair, which is skipped.
fn closing_brace(text: &str, opener: &str) -> Option<usize> {
    let mut nested_pairs = 0;
    for (position, character) in text.char_indices() {
        if text[position..].starts_with(opener) {
            nested_pairs += 1;
        } else if character == '}' {
            if nested_pairs == 0 {
                return Some(position);
            }
            nested_pairs -= 1;
        }
    }
    None
}

/// Splits `text` into the name of a variable at its start, and the rest.
fn split_name(text: &str) -> Option<(&str, &str)> {
    let end = text.find(|character: char| !character.is_ascii_alphanumeric() && character != '_');
    let (name, rest) = text.split_at(end.unwrap_or(text.len()));
    if name.is_empty() || name.starts_with(|first: char| first.is_ascii_digit()) {
        return None;
    }
    Some((name, rest))
}

const MAX_NESTING: usize = 8;
