//! Variables: `${NAME}` in the values of a stack file, and the `.env` files that define them.
//!
//! Messages name a variable and never show a value, which may be a password.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;

use super::budget::Budget;
use super::inputs::{Provider, Usage};
use super::node::{Location, Node, Value, Warnings};
use super::{Dialect, Files, Source};
use skep_base::types::Status;
use skep_base::types::workload::variables::configures_client;

/// Maps the names of variables to their values.
pub type Values = BTreeMap<String, String>;

/// The variables of a project. The caller's environment ranks first, then the env files that the command names, then
/// the swarm's variables, and then all other env files.
#[derive(Clone)]
pub struct Variables {
    /// The sets of variables that override `from_files`. An earlier set wins over a later one. The environment comes
    /// first. If other projects include this project, their variables come next.
    outer: Vec<Layer>,
    /// The variables that `.env` files have set.
    from_files: Layer,
    /// The variables that `skep env` keeps for the stack.
    swarm: Rc<Values>,
    /// The notes on the project's inputs, which all its scopes share.
    pub usage: Rc<RefCell<Usage>>,
    /// The key `env_file` of a service, while one of its files is read. Uses of variables are noted for that key.
    env_file_key: Option<Location>,
    /// The name of each file that `include` or `extends` has read, with the variables of that file's project.
    pub of_files: Vec<(Rc<str>, Self)>,
    dialect: Dialect,
    /// Whether a `$` outside single quotes is an error in a `.env` file, instead of a reference to a variable.
    is_literal: bool,
    pub budget: Budget,
}

/// A set of variables of one rank.
#[derive(Clone, Default)]
struct Layer {
    values: Rc<Values>,
    /// The env file that has set each variable, if a file has.
    files: Rc<BTreeMap<String, Rc<str>>>,
    overrides_swarm: bool,
}

impl Layer {
    fn of_environment(values: Values) -> Self {
        Self { values: values.into(), files: Rc::default(), overrides_swarm: true }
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

/// Reads a file of credentials in the `.env` format. A `$` outside single quotes is refused, because shells, systemd
/// and Compose disagree about its meaning.
pub fn read_credentials(source: &Source, environment: Values, warnings: &mut Warnings) -> Result<Values, Status> {
    let mut variables =
        Variables { is_literal: true, ..Variables::new(environment, Dialect::Stack, Budget::default()) };
    variables.read_dotenv(source, warnings)?;
    Ok(variables.into_file_values())
}

/// Returns the variables that a file sets if it is the `.env` of a Compose project.
pub fn read_dotenv(source: &Source, environment: Values, warnings: &mut Warnings) -> Result<Values, Status> {
    let mut variables = Variables::new(environment, Dialect::Compose, Budget::default());
    variables.read_dotenv(source, warnings)?;
    Ok(variables.into_file_values())
}

impl Variables {
    pub fn new(environment: Values, dialect: Dialect, budget: Budget) -> Self {
        Self {
            outer: vec![Layer::of_environment(environment)],
            from_files: Layer::default(),
            swarm: Rc::default(),
            usage: Rc::default(),
            env_file_key: None,
            of_files: Vec::new(),
            dialect,
            is_literal: false,
            budget,
        }
    }

    /// Adds the variables that the swarm keeps. They must not configure the client, not even through a `.env` file that
    /// refers to them. So Compose's settings keep the values that they have in `local`, which was read without them.
    pub fn add_swarm(&mut self, mut swarm: Values, local: &Self) {
        swarm.retain(|name, _| !configures_client(name));
        self.swarm = swarm.into();
        let mut settings = Values::new();
        for layer in local.layers() {
            for (name, value) in layer.values.iter().filter(|(name, _)| name.starts_with("COMPOSE_")) {
                settings.entry(name.clone()).or_insert_with(|| value.clone());
            }
        }
        self.outer.insert(0, Layer::of_environment(settings));
    }

    pub fn has_swarm(&self) -> bool {
        !self.swarm.is_empty()
    }

    /// Lets the swarm's variables override `values`, which the key `at` has read from the project's `.env`.
    pub fn overlay_swarm(&self, values: &mut Values, at: &Location) -> Result<(), Status> {
        for name in self.swarm.keys() {
            // The shell and `--env-file` win here too, or two services could get different passwords.
            let Some((value, provider)) = self.find(name) else { continue };
            let is_of_swarm = matches!(provider, Provider::Swarm);
            self.budget.spend(at, 1, value.len())?;
            let mut usage = self.usage.borrow_mut();
            usage.note(at, name, (!value.is_empty()).then_some(provider));
            let replaced = values.insert(name.clone(), value.to_owned());
            if is_of_swarm && replaced.is_some_and(|replaced| replaced != value) {
                usage.shadowed.insert(name.clone());
            }
        }
        Ok(())
    }

    /// Lets the env files that `earlier` has read override those that are read from now on.
    pub fn add_files_of(&mut self, earlier: Self) {
        self.outer.push(earlier.from_files);
    }

    fn layers(&self) -> impl Iterator<Item = &Layer> {
        self.outer.iter().chain([&self.from_files])
    }

    /// Returns the variables with which an included project starts. `self` belongs to the including project, and all
    /// its variables override the `.env` files of the included project.
    pub fn nested(&self) -> Self {
        let mut outer = self.outer.clone();
        outer.push(self.from_files.clone());
        Self {
            outer,
            swarm: self.swarm.clone(),
            usage: self.usage.clone(),
            ..Self::new(Values::new(), self.dialect, self.budget.clone())
        }
    }

    /// Returns the variables that apply to `node`. A node from an included file gets the included project's variables.
    pub fn at(&self, node: &Node) -> &Self {
        // The names are compared as pointers and not as text, because two projects can read the same file.
        for (file, variables) in &self.of_files {
            if Rc::ptr_eq(file, &node.location.file) {
                return variables;
            }
        }
        self
    }

    /// Sets a variable. The value overrides even the environment.
    pub fn set(&mut self, name: &str, value: &str) {
        self.outer.insert(0, Layer::of_environment([(name.to_owned(), value.to_owned())].into()));
    }

    /// Copies the variables whose names begin with `COMPOSE_` from `first_reading`, which is the result of an earlier
    /// pass over the `.env` files.
    ///
    /// Compose also reads these variables in advance. So a line can use a `COMPOSE_` variable that a later line sets.
    pub fn set_settings_of(&mut self, first_reading: Self) {
        let mut settings = first_reading.into_file_values();
        settings.retain(|name, _| name.starts_with("COMPOSE_"));
        self.outer.push(Layer::of_environment(settings));
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.find(name).map(|(value, _)| value)
    }

    /// Returns the value of a variable, and notes that the value at `at` depends on it.
    pub fn use_at(&self, name: &str, at: &Location) -> Option<&str> {
        let found = self.find(name);
        let provider = found.clone().filter(|(value, _)| !value.is_empty()).map(|(_, provider)| provider);
        self.usage.borrow_mut().note(self.env_file_key.as_ref().unwrap_or(at), name, provider);
        found.map(|(value, _)| value)
    }

    /// Returns the value of a variable, and where it comes from.
    fn find(&self, name: &str) -> Option<(&str, Provider)> {
        let layer = self.layers().find(|layer| layer.values.contains_key(name));
        if let Some(value) = self.swarm.get(name)
            && layer.is_none_or(|layer| !layer.overrides_swarm)
        {
            if layer.is_some_and(|layer| layer.files.contains_key(name) && layer.values[name] != *value) {
                self.usage.borrow_mut().shadowed.insert(name.to_owned());
            }
            return Some((value.as_str(), Provider::Swarm));
        }
        let layer = layer?;
        let provider = layer.files.get(name).cloned().map_or(Provider::Environment, Provider::File);
        Some((layer.values[name].as_str(), provider))
    }

    /// Returns the variables that files have set, whether or not the environment overrides them.
    pub fn into_file_values(self) -> Values {
        Rc::unwrap_or_clone(self.from_files.values)
    }

    /// Reads one `env_file` of a service in Compose's format. `earlier` holds the variables of the service's earlier
    /// env files. Returns those variables together with the variables of this file. `key` is the place of `env_file`.
    ///
    /// A `${NAME}` in the file is looked up in this order: the project's variables, the service's `environment`, and
    /// the service's env files. That is the order of compose-go's `WithServicesEnvironmentResolved`.
    pub fn read_env_file(
        &self,
        source: &Source,
        key: &Location,
        environment: &Rc<Values>,
        earlier: Values,
        warnings: &mut Warnings,
    ) -> Result<Values, Status> {
        let mut scope = self.nested();
        scope.outer.push(Layer { values: environment.clone(), ..Layer::default() });
        scope.from_files.values = Rc::new(earlier);
        scope.env_file_key = Some(key.clone());
        scope.read_dotenv(source, warnings)?;
        for (name, file) in scope.from_files.files.iter() {
            // A line such as `KEY=${KEY}` only passes on a value of the project, whose source is noted already.
            let value = scope.from_files.values[name].as_str();
            let is_passed_on = self.get(name) == Some(value) && self.usage.borrow().has_note(key, name);
            if !value.is_empty() && !is_passed_on {
                self.usage.borrow_mut().note(key, name, Some(Provider::File(file.clone())));
            }
        }
        Ok(scope.into_file_values())
    }

    /// Adds the variables of an env file that the command names. They override the swarm's variables.
    pub fn read_named_dotenv(&mut self, source: &Source, warnings: &mut Warnings) -> Result<(), Status> {
        self.from_files.overrides_swarm = true;
        self.read_dotenv(source, warnings)
    }

    /// Adds the variables of a project's `.env`, if it has one.
    pub fn read_dotenv_of(
        &mut self,
        directory: &Path,
        files: &dyn Files,
        warnings: &mut Warnings,
    ) -> Result<(), Status> {
        let path = directory.join(".env");
        // `.env` can be a directory, such as a Python environment. The path `.env/..` exists only in that case.
        if !files.exists(&path) || files.exists(&path.join("..")) {
            return Ok(());
        }
        self.read_dotenv(&files.source(&path)?, warnings)
    }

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
            return Err(at.error("expected NAME=VALUE").with_hint("begin a comment with #"));
        };
        // The template is the value without its quotes, before its variables are substituted.
        let template = dotenv_value(written_value, further_lines, is_compose).map_err(|why| at.error(why))?;
        self.check_literal_value(written_value, &template, at)?;
        let value = self.substitute(&template, at, 0, warnings)?;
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

    /// Substitutes the variables in every value below `node`. Keys stay as they are.
    pub fn interpolate(&self, node: &mut Node, warnings: &mut Warnings) -> Result<(), Status> {
        match &mut node.value {
            Value::Scalar { text, is_plain } if text.contains('$') => {
                *text = self.substitute(text, &node.location, 0, warnings)?;
                *is_plain = false;
                Ok(())
            }
            Value::Null | Value::Scalar { .. } => Ok(()),
            Value::List(items) => items.iter_mut().try_for_each(|item| self.interpolate(item, warnings)),
            Value::Map(map) => map.values_mut().try_for_each(|item| self.interpolate(item, warnings)),
        }
    }

    /// Returns `text` with each reference to a variable replaced by its value. `depth` is the number of references
    /// around `text`: for the default in `${A:-default}` it is 1.
    fn substitute(&self, text: &str, at: &Location, depth: usize, warnings: &mut Warnings) -> Result<String, Status> {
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
            result += &self.evaluate(&reference, at, depth, warnings)?;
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
        let mut value = if is_default { Some(argument) } else { self.use_at(name, at) };
        // An operator with a colon treats an empty variable as unset.
        if operator.starts_with(':') && value == Some("") {
            value = None;
        }

        let replacement = match (operator.trim_start_matches(':'), value) {
            ("+", Some(_)) => self.substitute(argument, at, depth + 1, warnings)?,
            ("+", None) => String::new(),
            (_, Some(value)) => value.to_owned(),
            ("-", None) => self.substitute(argument, at, depth + 1, warnings)?,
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

/// Removes the shell's keyword `export` from the start of a line in a `.env` file.
fn without_export(line: &str) -> &str {
    match line.strip_prefix("export") {
        Some(rest) if rest.starts_with([' ', '\t']) => rest,
        _ => line,
    }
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

const MAX_NESTING: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;

    /// The text after substitution, and the number of warnings.
    fn check(dotenv: &str, text: &str) -> Result<(String, usize), String> {
        let environment = [("SET", "v"), ("EMPTY", "")].map(|(name, value)| (name.to_owned(), value.to_owned()));
        let mut variables = Variables::new(environment.into(), Dialect::Stack, Budget::default());
        let mut warnings = Warnings::default();
        let source = Source { name: ".env".to_owned(), text: dotenv.to_owned() };
        let at = Location::in_file("f", 1);
        let result = variables.read_dotenv(&source, &mut warnings);
        let result = result.and_then(|()| variables.substitute(text, &at, 0, &mut warnings));
        result.map(|text| (text, warnings.messages().len())).map_err(|status| status.message)
    }

    #[test]
    fn references_are_substituted() {
        for (text, expected, warnings) in [
            ("$SET/${SET}ü$$SET", "v/vü$SET", 0),
            ("${EMPTY:-d} ${EMPTY-d} ${NO-d} ${SET:-d}", "d  d v", 0),
            ("${SET:?must-be-set} ${EMPTY?e}", "v ", 0),
            ("${SET:+a}${EMPTY:+b}${EMPTY+c}${NO+d}", "ac", 0),
            ("${NO:-$SET $$} ${NO:-{{.Node.ID}}}", "$SET $$ {{.Node.ID}}", 0),
            ("a${NO}b$NO", "ab", 1),
            ("${NO:-${SET}x}y", "vxy", 1),
            ("$SET-x", "v-x", 1),
        ] {
            assert_eq!(check("", text), Ok((expected.to_owned(), warnings)), "{text}");
        }
    }

    #[test]
    fn a_broken_reference_or_a_missing_required_variable_is_an_error() {
        for text in ["a$", "$(date)", "$1", "${}", "${SET", "${SET:-x", "${SET/a/b}"] {
            assert_eq!(check("", text), Err("f, line 1: a $ begins no variable".to_owned()), "{text}");
        }
        assert_eq!(check("", "${EMPTY:?why} $SET"), Err("f, line 1: the variable EMPTY needs a value: why".to_owned()));
        assert!(check("", &("${NO:-".repeat(50) + &"}".repeat(50))).is_err_and(|error| error.contains("nested")));
    }

    #[test]
    fn a_dotenv_file_has_the_syntax_of_compose() {
        let file = "# note\n\nexport A = a b # note\nB='$A \\n#'\nC=\"$A\\n\\\"\\$\" # note\nD=\"x\ny\"\nE=e#f\nSET=file\nBARE\n";
        let expected = "a b|$A \\n#|a b\n\"$|x\ny|e#f|v";
        assert_eq!(check(file, "$A|$B|$C|$D|$E|$SET"), Ok((expected.to_owned(), 0)));
        let file = "export\tA=1\nB: b=2\nC:\nexported=a: b";
        assert_eq!(check(file, "$A|$B|$C|$exported"), Ok(("1|b=2||a: b".to_owned(), 0)));
    }

    #[test]
    fn a_value_that_a_later_line_discards_is_reported() {
        assert_eq!(check("A=1\nA=2\nB=1\nB=1\nB=${B}2", "$A $B"), Ok(("2 12".to_owned(), 1)));
    }

    #[test]
    fn a_bad_dotenv_line_is_named_and_not_quoted() {
        for line in ["A hunter2", "A:B=hunter2", "=hunter2", "A=\"hunter2", "A='a'hunter2", "A=hunter2$"] {
            let error = check(&format!("OK=1\n{line}\n"), "").expect_err(line);
            assert!(error.starts_with(".env, line 2: ") && !error.contains("hunter2"), "{error}");
        }
        let doubling = format!("A=x\n{}", "A=$A$A\n".repeat(64));
        assert!(check(&doubling, "").is_err_and(|error| error.contains("more than 256 MiB")));
    }
}
