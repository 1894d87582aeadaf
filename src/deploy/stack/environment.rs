//! Builds a service's environment from its keys `environment` and `env_file`, and from the variables of the user who
//! deploys.
//!
//! `docker stack deploy` builds the environment in each stack file, before the files are merged (docker/cli's
//! `resolveEnvironment`). Compose builds the environment after the merge, and only for the services of active profiles
//! (compose-go's `WithServicesEnvironmentResolved`). Compose uses the variables of the top-level project, even for an
//! included service.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::budget::Budget;
use super::expand::pair;
use super::inputs::Provider;
use super::node::{Location, Map, Node, Value, Warnings};
use super::variables::{Values, Variables};
use super::{Dialect, Files, Source, fields};
use crate::syntax::values::choice;
use skep_base::types::Status;

/// A cache of the files that services list in `env_file`. Each file is read only once, but the budget is charged each
/// time that a service uses the file.
pub struct EnvFiles<'a> {
    files: &'a dyn Files,
    dialect: Dialect,
    budget: Budget,
    /// The `NAME=VALUE` lines of the files in Docker's format, by path.
    raw: BTreeMap<String, Vec<String>>,
    /// The text of the files in Compose's format, by path. A text is parsed again for each service, because the text
    /// can refer to that service's variables.
    texts: BTreeMap<String, Source>,
    /// The path of the project's `.env`, if the swarm has variables for the stack. A service that lists this file gets
    /// those variables too, and the file need not exist.
    pub overlaid_dotenv: Option<PathBuf>,
}

/// An item of `env_file`.
struct EnvFile<'n> {
    /// The item in the stack file, to which errors point.
    at: &'n Node,
    path: &'n str,
    is_required: bool,
    /// Whether the file is in Docker's format, which has no quotes and no references to variables.
    is_raw: bool,
}

impl<'a> EnvFiles<'a> {
    pub fn new(files: &'a dyn Files, dialect: Dialect, budget: Budget) -> Self {
        Self { files, dialect, budget, raw: BTreeMap::new(), texts: BTreeMap::new(), overlaid_dotenv: None }
    }

    /// Merges the variables from a service's `env_file` into its `environment`. If both set a variable, `environment`
    /// wins. A variable without a value takes its value from `variables`.
    pub fn resolve(
        &mut self,
        service: &mut Node,
        variables: &Variables,
        warnings: &mut Warnings,
    ) -> Result<(), Status> {
        let Value::Map(keys) = &mut service.value else { return Ok(()) };
        let env_file_key = keys.remove("env_file").filter(|node| !node.is_null());
        let environment_key = keys.remove("environment").filter(|node| !node.is_null());

        // Check both keys before any file is read.
        let mut env_files = Vec::new();
        if let Some(node) = &env_file_key {
            for item in node.list()? {
                env_files.push(self.item(item)?);
            }
        }
        let inline_variables = match &environment_key {
            Some(node) => node.map()?.clone(),
            None => Map::new(),
        };

        // Read the files, and let `environment` override their variables.
        let mut merged = match (&env_file_key, self.dialect) {
            (None, _) => Map::new(),
            (Some(_), Dialect::Stack) => self.read_as_stack(&env_files, warnings)?,
            (Some(at), Dialect::Compose) => {
                let file_values =
                    self.read_as_compose(&at.location, env_files, &inline_variables, variables, warnings)?;
                file_values.into_iter().map(|(name, value)| (name, at.with_text(value))).collect()
            }
        };
        merged.extend(inline_variables);
        for (name, value) in &mut merged {
            self.fill(name, value, variables, warnings)?;
        }

        // The result is stored as `environment`, at the location of a key that the service had.
        if let Some(node) = environment_key.or(env_file_key) {
            keys.insert("environment".to_owned(), node.with_map(merged));
        }
        Ok(())
    }

    /// Reads one item of `env_file`, in long form.
    fn item<'n>(&self, at: &'n Node) -> Result<EnvFile<'n>, Status> {
        fields::read(at, |fields| {
            // The key `format` accepts only `raw`. Without the key, a file is in the format of its dialect.
            let format = fields.parse("format", |text| choice(text, &[("raw", true)]))?;
            let is_raw = format.is_some() || self.dialect == Dialect::Stack;
            let path = fields.require("path")?.text()?;
            let is_required = fields.flag_or("required", true)? && !self.is_overlaid(path);
            Ok(EnvFile { at, path, is_required, is_raw })
        })
    }

    /// Reads the env files of a service in the stack dialect. A later file overrides an earlier one, so a file that is
    /// listed twice counts only at its last position.
    fn read_as_stack(&mut self, items: &[EnvFile], warnings: &mut Warnings) -> Result<Map, Status> {
        // Files and lines are visited backwards, so the first value that is found for a name is the one that counts.
        let mut variables = Map::new();
        let mut seen_paths = BTreeSet::new();
        for item in items.iter().rev() {
            if !self.must_read(item) {
                continue;
            }
            let is_repeated = !seen_paths.insert(item.path);
            if is_repeated {
                continue;
            }
            for line in self.raw(item, warnings)?.iter().rev() {
                let (name, value) = pair(item.at, line);
                variables.entry(name).or_insert(value);
            }
        }
        Ok(variables)
    }

    /// Reads the env files of a service in Compose's dialect. The files can refer to `inline_variables`, which are the
    /// entries of the service's `environment`. `key` is the place of the service's `env_file`.
    ///
    /// A file that is listed twice is read at its first position, but with the options of its last entry.
    fn read_as_compose(
        &mut self,
        key: &Location,
        items: Vec<EnvFile>,
        inline_variables: &Map,
        variables: &Variables,
        warnings: &mut Warnings,
    ) -> Result<Values, Status> {
        let inline_values = Rc::new(text_values(inline_variables));
        let mut values = Values::new();
        for item in without_repeated_paths(items) {
            variables.usage.borrow_mut().listed_files.insert(item.path.to_owned());
            if !self.must_read(&item) {
                variables.usage.borrow_mut().absent_files.insert(item.path.to_owned());
            } else if item.is_raw {
                let mut usage = variables.usage.borrow_mut();
                usage.env_files.insert(item.path.to_owned());
                let provider = Provider::File(item.path.into());
                for (name, value) in self.raw(&item, warnings)?.iter().filter_map(|line| line.split_once('=')) {
                    usage.note(key, name, (!value.is_empty()).then(|| provider.clone()));
                    values.insert(name.to_owned(), value.to_owned());
                }
            } else {
                values = variables.read_env_file(self.text(&item)?, key, &inline_values, values, warnings)?;
            }
            if self.is_overlaid(item.path) {
                variables.overlay_swarm(&mut values, key)?;
            }
        }
        Ok(values)
    }

    fn is_overlaid(&self, path: &str) -> bool {
        self.overlaid_dotenv.as_deref() == Some(Path::new(path))
    }

    /// Returns whether the file must be read: it is required, or it is optional and exists.
    fn must_read(&self, item: &EnvFile) -> bool {
        item.is_required || self.files.exists(Path::new(item.path))
    }

    /// Returns the `NAME=VALUE` lines of a file in Docker's format.
    fn raw(&mut self, item: &EnvFile, warnings: &mut Warnings) -> Result<&[String], Status> {
        let lines = match self.raw.entry(item.path.to_owned()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let mut file_warnings = Vec::new();
                let read_result = self.files.env_file(Path::new(item.path), &mut file_warnings);
                // Each read is charged a fixed cost, because even a file with only comments takes time to read.
                self.budget.spend(&item.at.location, file_warnings.len(), COST_OF_A_READ_BYTES)?;
                for warning in file_warnings {
                    warnings.push(warning);
                }
                let lines = read_result.map_err(|status| item.refusal(status))?;
                entry.insert(lines)
            }
        };
        self.budget.spend(&item.at.location, lines.len(), lines.iter().map(String::len).sum())?;
        Ok(lines)
    }

    /// Returns the text of a file in Compose's format.
    fn text(&mut self, item: &EnvFile) -> Result<&Source, Status> {
        Ok(match self.texts.entry(item.path.to_owned()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let source = self.files.source(Path::new(item.path)).map_err(|status| item.refusal(status))?;
                entry.insert(source)
            }
        })
    }

    /// Fills in `node`, the value of the variable `name`, from `variables` if the value is missing. In the stack
    /// dialect, an empty string counts as missing.
    fn fill(&self, name: &str, node: &mut Node, variables: &Variables, warnings: &mut Warnings) -> Result<(), Status> {
        let lacks_value = node.is_null() || (self.dialect == Dialect::Stack && node.is_empty_text());
        if !lacks_value {
            return Ok(());
        }
        let at = &node.location;
        let value = if node.is_null() { variables.use_at(name, at) } else { variables.use_optional_at(name, at) };
        if let Some(value) = value {
            self.budget.spend(&node.location, 0, value.len())?;
            *node = node.with_text(value);
        } else if node.is_null() {
            self.warn_of_missing_value(name, node, warnings);
        }
        Ok(())
    }

    /// Warns that the variable `name` has a value neither in the file nor in the caller's environment.
    fn warn_of_missing_value(&self, name: &str, at: &Node, warnings: &mut Warnings) {
        let is_valid_name = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        // In a Compose file it is normal to list an optional variable without a value.
        if is_valid_name && self.dialect == Dialect::Compose {
            return;
        }
        // An invalid name is not shown, because it could be a password whose `NAME=` is missing.
        let shown_name = if is_valid_name { name } else { "a variable" };
        warnings.add(&at.location, format!("{shown_name:.80} has no value, here or in this environment"));
    }
}

/// Returns the text of each entry whose value is a scalar, by key.
fn text_values(entries: &Map) -> Values {
    let mut values = Values::new();
    for (name, node) in entries {
        if let Ok(text) = node.text() {
            values.insert(name.clone(), text.to_owned());
        }
    }
    values
}

/// Keeps only the last item for each path, at the position where the path first appears. For example, the items
/// `a` (required), `b`, `a` (optional) become `a` (optional), `b`.
fn without_repeated_paths(items: Vec<EnvFile<'_>>) -> Vec<EnvFile<'_>> {
    let paths_in_order: Vec<_> = items.iter().map(|item| item.path).collect();
    let mut last_item_by_path: BTreeMap<_, _> = items.into_iter().map(|item| (item.path, item)).collect();
    let mut unique_items = Vec::new();
    for path in paths_in_order {
        if let Some(item) = last_item_by_path.remove(path) {
            unique_items.push(item);
        }
    }
    unique_items
}

impl EnvFile<'_> {
    /// Adds the location of this item to an error about its file.
    fn refusal(&self, status: Status) -> Status {
        self.at.error(status.message).with_hint(status.hint)
    }
}

const COST_OF_A_READ_BYTES: usize = 16 << 10;
