//! Notes which files and variables a project is read from. `losses` compares that with the last deploy.
//!
//! Each use of a variable is noted with its place in the files. It counts only if the merged project still has a value
//! from that place. So a variable of an inactive profile, or of a value that a later file overrides, is no input.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::Project;
use super::node::{Location, Node};
use skep_base::types::workload::inputs::DeployInputs;

/// The files and variables that a Compose project was read from.
#[derive(Default)]
pub struct ProjectInputs {
    /// The part that a revision records. Its commit is not set.
    pub recorded: DeployInputs,
    /// The inputs of the last deploy, if this one leaves some services out.
    pub of_other_services: Option<DeployInputs>,
    pub directory: PathBuf,
    /// The env files that were read, whether or not they gave a value.
    pub env_files: BTreeSet<String>,
    /// The variables whose value in an env file is not used, because the swarm has another.
    pub shadowed: BTreeSet<String>,
    /// The variables whose value in the swarm is not used, because the shell has another.
    pub overridden: BTreeSet<String>,
    /// The optional env files that services name, and that do not exist.
    pub(super) absent_files: BTreeSet<String>,
    /// The files that services name under `env_file`.
    pub(super) listed_files: BTreeSet<String>,
}

/// Variables without a value, and the settings that refer to them.
pub(super) struct UnsetVariables {
    pub names: BTreeSet<String>,
    /// The names whose reference has no default. `${NAME:-}` marks a variable as optional.
    pub required: BTreeSet<String>,
    pub settings: BTreeSet<Setting>,
}

/// A part of a stack that can refer to a variable.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Setting {
    /// One variable in the environment of a service.
    Environment { service: String, name: String },
    /// Any other key of this service.
    Service(String),
    /// A secret, config, volume or network.
    TopLevel,
}

/// Where the value of a variable comes from.
#[derive(Clone)]
pub enum Provider {
    Environment,
    Swarm,
    File(Rc<str>),
}

/// The notes that are taken while a project is read. Files have the paths by which they were opened.
#[derive(Default)]
pub struct Usage {
    pub compose_files: Vec<String>,
    pub env_files: BTreeSet<String>,
    pub absent_files: BTreeSet<String>,
    pub listed_files: BTreeSet<String>,
    pub shadowed: BTreeSet<String>,
    pub overridden: BTreeSet<String>,
    /// The variables that each place refers to. A variable that is unset or empty has no provider.
    uses: BTreeMap<Location, BTreeMap<String, Option<Provider>>>,
    /// The variables without a value that each place refers to without a default.
    missing: BTreeMap<Location, BTreeSet<String>>,
}

impl Usage {
    /// Notes that the value at `at` refers to the variable `name`.
    pub fn note(&mut self, at: &Location, name: &str, provider: Option<Provider>) {
        if provider.is_none() {
            self.missing.entry(unmerged(at)).or_default().insert(name.to_owned());
        }
        self.note_optional(at, name, provider);
    }

    /// Works like [`Self::note`], for a reference that says what applies if the variable has no value.
    pub fn note_optional(&mut self, at: &Location, name: &str, provider: Option<Provider>) {
        self.uses.entry(unmerged(at)).or_default().insert(name.to_owned(), provider);
    }

    /// Returns whether the value at `at` refers to any variable.
    pub fn has_notes(&self, at: &Location) -> bool {
        self.uses.contains_key(&unmerged(at))
    }

    pub fn has_note(&self, at: &Location, name: &str) -> bool {
        self.uses.get(&unmerged(at)).is_some_and(|names| names.contains_key(name))
    }

    /// Returns each place that refers to variables with a value, and their names.
    pub fn references(&self) -> Vec<(&Location, Vec<&String>)> {
        let mut references = Vec::new();
        for (at, uses) in &self.uses {
            let names: Vec<_> = uses.iter().filter(|(_, provider)| provider.is_some()).map(|(name, _)| name).collect();
            if !names.is_empty() {
                references.push((at, names));
            }
        }
        references
    }

    /// Returns the settings of the stack that each noted place has become.
    fn settings(&self, root: &Node, service_name: impl Fn(&str) -> String) -> SettingsByPlace {
        let mut found = SettingsByPlace::new();
        for (key, node) in root.entries_of("services") {
            let service = service_name(key);
            for (name, value) in node.entries_of("environment") {
                self.find(value, &Setting::Environment { service: service.clone(), name: name.clone() }, &mut found);
            }
            let setting = Setting::Service(service);
            for (_, value) in node.map().into_iter().flatten().filter(|(key, _)| *key != "environment") {
                self.find(value, &setting, &mut found);
            }
        }
        for section in ["secrets", "configs", "volumes", "networks"] {
            for (_, node) in root.entries_of(section) {
                self.find(node, &Setting::TopLevel, &mut found);
            }
        }
        found
    }

    /// Adds `setting` to `found` for each noted place in the tree `node`.
    fn find(&self, node: &Node, setting: &Setting, found: &mut SettingsByPlace) {
        let place = unmerged(&node.location);
        if self.uses.contains_key(&place) {
            found.entry(place).or_default().insert(setting.clone());
        }
        for child in node.children() {
            self.find(child, setting, found);
        }
    }
}

impl Project {
    /// Returns whether any of the project's files refers to the variable `name`, or passes it to a service.
    pub fn uses_variable(&self, name: &str) -> bool {
        self.variables.usage.borrow().uses.values().any(|names| names.contains_key(name))
    }

    /// Returns the variables without a value that the project refers to. `service_name` turns a key into a name.
    pub(super) fn unset_variables(&self, service_name: impl Fn(&str) -> String) -> Vec<UnsetVariables> {
        let usage = self.variables.usage.borrow();
        let mut unset = Vec::new();
        for (place, settings) in usage.settings(&self.root, service_name) {
            let without_value = usage.uses[&place].iter().filter(|(_, provider)| provider.is_none());
            let names: BTreeSet<String> = without_value.map(|(name, _)| name.clone()).collect();
            if !names.is_empty() {
                let required = usage.missing.get(&place).cloned().unwrap_or_default();
                unset.push(UnsetVariables { names, required, settings });
            }
        }
        unset
    }

    /// Returns the inputs of this project, or `None` outside Compose's dialect.
    pub(super) fn inputs(&self) -> Option<ProjectInputs> {
        if !self.is_compose() {
            return None;
        }
        let usage = self.variables.usage.borrow();
        let name_of = |path: &String| file_name(path, &self.directory);
        let env_files: BTreeMap<&str, String> =
            usage.env_files.iter().map(|path| (path.as_str(), name_of(path))).collect();
        let compose_files = usage.compose_files.iter().map(name_of).collect();
        let mut recorded = DeployInputs { compose_files, ..DeployInputs::default() };
        for place in usage.settings(&self.root, str::to_owned).keys() {
            for (name, provider) in &usage.uses[place] {
                let list = match provider {
                    Some(Provider::Environment) => &mut recorded.from_environment,
                    Some(Provider::Swarm) => &mut recorded.from_swarm,
                    Some(Provider::File(path)) => recorded.from_files.entry(env_files[&**path].clone()).or_default(),
                    None => continue,
                };
                list.insert(name.clone());
            }
        }
        Some(ProjectInputs {
            recorded,
            of_other_services: None,
            directory: self.directory.clone(),
            env_files: env_files.into_values().collect(),
            shadowed: usage.shadowed.clone(),
            overridden: usage.overridden.clone(),
            absent_files: usage.absent_files.iter().map(name_of).collect(),
            listed_files: usage.listed_files.iter().map(name_of).collect(),
        })
    }
}

type SettingsByPlace = BTreeMap<Location, BTreeSet<Setting>>;

/// Returns a location as it was before other files were merged into its value.
fn unmerged(at: &Location) -> Location {
    Location { other_files: Vec::new(), ..at.clone() }
}

/// Returns a name for a file that is the same in each checkout and each run. `directory` is that of the project.
fn file_name(path: &str, directory: &Path) -> String {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.into());
    // The shell numbers its pipes, and `mktemp` makes up a name in each run.
    let is_pipe = path == "standard input" || absolute.starts_with("/dev/fd") || absolute.starts_with("/proc");
    if is_pipe || absolute.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"tmp.")) {
        return "a temporary file".to_owned();
    }
    for (steps_up, ancestor) in directory.ancestors().take(MAX_STEPS_UP + 1).enumerate() {
        if let Ok(rest) = absolute.strip_prefix(ancestor)
            && ancestor.parent().is_some()
        {
            return format!("{}{}", "../".repeat(steps_up), rest.display());
        }
    }
    absolute.display().to_string()
}

/// A file that lies further above the project's directory is taken to be outside the checkout.
const MAX_STEPS_UP: usize = 2;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_has_one_name_in_every_checkout_and_run() {
        for (path, name) in [
            ("/srv/app/./.env", ".env"),
            ("/srv/app/../shared.env", "../shared.env"),
            ("/srv/shared.env", "../shared.env"),
            ("/etc/shop.env", "/etc/shop.env"),
            ("/tmp/tmp.x8Yq", "a temporary file"),
            ("/dev/fd/63", "a temporary file"),
        ] {
            assert_eq!(file_name(path, Path::new("/srv/app")), name);
        }
    }
}
