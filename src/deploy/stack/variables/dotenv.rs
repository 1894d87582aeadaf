//! The syntax of `.env` files.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::Variables;
use crate::stack::node::{Location, Warnings};
use crate::stack::yaml::warn_of_typographic_quote;
use crate::stack::{Dialect, Source};
use skep_base::text::INVISIBLE_SPACES;
use skep_base::types::Status;

impl Variables {
    /// Adds the variables of a file in Compose's `.env` format. They replace those of earlier files.
    pub fn read_dotenv(&mut self, source: &Source, warnings: &mut Warnings) -> Result<(), Status> {
        self.budget.spend_on_file(source)?;
        self.usage.borrow_mut().env_files.insert(source.name.clone());
        let mut location = Location::in_file(&source.name, 0);
        let is_compose = self.dialect == Dialect::Compose;
        let mut numbered_lines = (1..).zip(source.text.lines());
        let mut line_number_by_name = BTreeMap::new();
        while let Some((line_number, line)) = numbered_lines.next() {
            location.line = line_number;
            let line = without_export(line.trim_start());
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            self.budget.spend(&location, 2, 0)?;

            // A line with only a name takes the value that the variable has outside the file.
            let bare_name = line.trim();
            if is_dotenv_name(bare_name, is_compose) {
                self.inherit(bare_name, &location)?;
                continue;
            }

            let further_lines = numbered_lines.by_ref().map(|(_, further_line)| further_line);
            let assignment = self.read_assignment(line, further_lines, &location, warnings)?;
            let earlier_line_number = line_number_by_name.insert(assignment.name, line_number);
            if let Some(earlier_line_number) = earlier_line_number
                && self.discards_current_value(&assignment)
            {
                warnings.add(&location, format!("this replaces the value of line {earlier_line_number}"));
            }
            Rc::make_mut(&mut self.from_files.files).insert(assignment.name.to_owned(), location.file.clone());
            Rc::make_mut(&mut self.from_files.values).insert(assignment.name.to_owned(), assignment.value);
        }
        Ok(())
    }

    /// Reads the `NAME=VALUE` that begins on `line`, and substitutes the variables in the value. A quoted value can
    /// continue in `further_lines`, and consumes the lines that it spans.
    fn read_assignment<'a>(
        &self,
        line: &'a str,
        further_lines: impl Iterator<Item = &'a str>,
        at: &Location,
        warnings: &mut Warnings,
    ) -> Result<Assignment<'a>, Status> {
        let is_compose = self.dialect == Dialect::Compose;
        let Some((name, written_value)) = split_assignment(line, is_compose) else {
            if line.contains(INVISIBLE_SPACES) {
                return Err(at.error("expected NAME=VALUE; the line has a no-break or zero-width space"));
            }
            return Err(at.error("expected NAME=VALUE").with_hint("begin a comment with #"));
        };
        // The template is the value without its quotes, before its variables are substituted.
        let template = dotenv_value(written_value, further_lines, is_compose).map_err(|why| at.error(why))?;
        self.check_literal_value(written_value, &template, at)?;
        warn_of_typographic_quote(written_value.trim_start(), at, warnings);
        if template.contains(INVISIBLE_SPACES) {
            warnings.add(at, "a no-break or zero-width space is part of the value");
        }
        let value = self.substitute(&template, at, warnings)?;
        Ok(Assignment { name, value, may_refer_to_variables: template.contains('$') })
    }

    /// Returns whether `assignment` discards a value that an earlier line of a `.env` file gave to the same variable.
    fn discards_current_value(&self, assignment: &Assignment) -> bool {
        // The new value might include the current value, as in `PATH=$PATH:/opt`.
        if assignment.may_refer_to_variables {
            return false;
        }
        self.from_files.values.get(assignment.name) != Some(&assignment.value)
    }

    /// Records the current value of the variable `name` as if a file had set it. An unset variable stays unset.
    fn inherit(&mut self, name: &str, at: &Location) -> Result<(), Status> {
        let Some(value) = self.use_at(name, at).map(str::to_owned) else { return Ok(()) };
        self.budget.spend(at, 0, value.len())?;
        Rc::make_mut(&mut self.from_files.values).insert(name.to_owned(), value);
        Ok(())
    }

    /// Refuses a `$` outside single quotes if `is_literal` is set, as it is for a file of credentials.
    ///
    /// `written_value` is the text after the `=`. `template` is the same value without its quotes.
    fn check_literal_value(&self, written_value: &str, template: &str, at: &Location) -> Result<(), Status> {
        let is_single_quoted = written_value.trim_start().starts_with('\'');
        if !self.is_literal || is_single_quoted {
            return Ok(());
        }
        if template.contains('$') {
            let hint = "put the value in single quotes; variables are not substituted in this file";
            return Err(at.error("the value has a $").with_hint(hint));
        }
        Ok(())
    }
}

/// One `NAME=VALUE` of a `.env` file.
struct Assignment<'a> {
    name: &'a str,
    /// The value after its variables have been substituted.
    value: String,
    /// Whether the value had a `$` before the substitution.
    may_refer_to_variables: bool,
}

/// Removes the shell's keyword `export` from the start of a line in a `.env` file.
fn without_export(line: &str) -> &str {
    match line.strip_prefix("export") {
        Some(rest) if rest.starts_with([' ', '\t']) => rest,
        _ => line,
    }
}

/// Splits `NAME=VALUE` or `NAME: VALUE` into the name and the value. A colon needs a space after it, because in
/// `Logging:Level=x` it was probably meant as part of the name.
fn split_assignment(line: &str, is_compose: bool) -> Option<(&str, &str)> {
    let separator = line.find(['=', ':'])?;
    let name = line[..separator].trim();
    let value = &line[separator + 1..];

    let is_colon = line[separator..].starts_with(':');
    let is_followed_by_text = value.starts_with(|first: char| !first.is_whitespace());
    if is_colon && is_followed_by_text {
        return None;
    }
    if is_dotenv_name(name, is_compose) { Some((name, value)) } else { None }
}

fn is_dotenv_name(name: &str, is_compose: bool) -> bool {
    // Compose allows brackets, as in `LIST[0]` (compose-go's `dotenv/parser.go`). A leading bracket is refused, because
    // `[section]` is a heading in another format.
    let symbols = if is_compose && !name.starts_with('[') { "_.-[]" } else { "_.-" };
    !name.is_empty() && name.chars().all(|character| character.is_alphanumeric() || symbols.contains(character))
}

/// Reads the value that begins with `first_line`, and returns it as a template in which each literal `$` is doubled. A
/// quoted value may continue on the `further` lines.
fn dotenv_value<'a>(
    first_line: &'a str,
    further: impl Iterator<Item = &'a str>,
    is_compose: bool,
) -> Result<String, &'static str> {
    let trimmed_line = first_line.trim_start();
    let Some(quote @ ('"' | '\'')) = trimmed_line.chars().next() else {
        // A value without quotes ends at a comment, which is a `#` after white space.
        let comment_start = [" #", "\t#"].iter().filter_map(|marker| first_line.find(marker)).min();
        let end = comment_start.unwrap_or(first_line.len());
        return Ok(first_line[..end].trim().to_owned());
    };

    let after_quote = &trimmed_line[1..];
    quoted_value(quote, std::iter::once(after_quote).chain(further), is_compose)
}

/// Reads a value from `lines`, which begin right after the opening `quote`, up to the closing quote. Returns the value
/// as a template in which each literal `$` is doubled.
fn quoted_value<'a>(
    quote: char,
    lines: impl Iterator<Item = &'a str>,
    is_compose: bool,
) -> Result<String, &'static str> {
    let mut value = String::new();
    for line in lines {
        let mut characters = line.chars();
        while let Some(character) = characters.next() {
            let rest_of_line = characters.as_str();
            if character == quote {
                // Only a comment may follow the closing quote.
                let trailing_text = rest_of_line.trim_start();
                let is_end = trailing_text.is_empty() || trailing_text.starts_with('#');
                return if is_end { Ok(value) } else { Err("text follows the closing quote") };
            }

            if character == '\\'
                && let Some(escaped) = rest_of_line.chars().next()
                && let Some(replacement) = unescape(quote, escaped, is_compose)
            {
                value += replacement;
                // Skip the escaped character.
                characters.next();
            } else if character == '$' && quote == '\'' {
                value += "$$";
            } else {
                value.push(character);
            }
        }
        value.push('\n');
    }
    Err("a quote is not closed")
}

/// Returns the template text for a backslash followed by `escaped`, in a value that is enclosed in `quote`. Returns
/// `None` if the two characters are no escape sequence there.
fn unescape(quote: char, escaped: char, is_compose: bool) -> Option<&'static str> {
    match (quote, escaped) {
        ('\'', '\'') => Some("'"),
        // In single quotes, Compose keeps `\\` as two backslashes. The pair is consumed together, so in `'a\\'` the
        // last quote ends the value.
        ('\'', '\\') if is_compose => Some("\\\\"),
        ('"', '"') => Some("\""),
        ('"', '\\') => Some("\\"),
        ('"', '$') => Some("$$"),
        ('"', 'n') => Some("\n"),
        ('"', 'r') => Some("\r"),
        ('"', 't') => Some("\t"),
        ('"', 'a') if is_compose => Some("\x07"),
        ('"', 'b') if is_compose => Some("\x08"),
        ('"', 'f') if is_compose => Some("\x0c"),
        ('"', 'v') if is_compose => Some("\x0b"),
        _ => None,
    }
}
