//! A project: the files of a stack read as one tree, with its name and its active profiles.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::node::{Node, Value, Warnings};
use super::variables::Variables;
use super::{Dialect, Files, Input, Stack, convert, load, yaml};
use crate::base::types::{Code, Status};

/// The files of a stack as one tree in long form, without the services of inactive profiles.
pub struct Project {
    pub(super) root: Node,
    pub(super) variables: Variables,
    /// The keys of the services that were left out.
    pub(super) inactive: BTreeSet<String>,
    pub(super) dialect: Dialect,
    /// Compose's name for a project that has none.
    default_name: Option<String>,
}

impl Project {
    pub fn load(input: Input, files: &dyn Files, warnings: &mut Warnings) -> Result<Self, Status> {
        let parsed = input.files.iter().map(|source| yaml::parse(&source.name, &source.text, warnings));
        let parsed = parsed.collect::<Result<Vec<_>, _>>()?;
        let asks_for_compose = parsed.iter().map(asks_for_compose).collect::<Result<Vec<_>, _>>()?.contains(&true);
        let dialect = if asks_for_compose { Dialect::Compose } else { input.dialect };
        let mut variables = Variables::new(input.environment, dialect);
        input.env_files.iter().try_for_each(|source| variables.read_dotenv(source, warnings))?;
        let mut loader = load::Loader::new(files, dialect, warnings);
        let mut default_name = None;
        if dialect == Dialect::Compose {
            if input.env_files.is_empty() {
                loader.read_dotenv(&input.directory, &mut variables)?;
            }
            let written =
                parsed.iter().rev().find_map(|file| file.get("name")?.text().ok().filter(|it| !it.contains('$')));
            let name = variables.get(PROJECT_NAME).or(written).map(str::to_owned);
            default_name = name.or_else(|| project_name(&input.directory));
            input.name.iter().chain(&default_name).take(1).for_each(|name| variables.set_default(PROJECT_NAME, name));
        }
        let merged = loader.merged(&parsed, &input.directory, &mut variables, 0)?;
        let mut root = merged.ok_or_else(|| Status::new(Code::InvalidArgument, "no stack file is given"))?;
        let mut profiles: Vec<&str> = input.profiles.iter().map(String::as_str).collect();
        for profile in profiles.iter().filter(|profile| !["*", ""].contains(profile) && !has_profile(&root, profile)) {
            warnings.push(format!("--profile {profile:.80} has no effect: no service has that profile"));
        }
        if profiles.is_empty() {
            profiles.extend(variables.get("COMPOSE_PROFILES").unwrap_or_default().split(',').map(str::trim));
        }
        let inactive = remove_inactive(&mut root, &profiles)?;
        if let (Dialect::Compose, marker, Value::Map(sections)) = (dialect, root.with_plain(true), &mut root.value) {
            // So that the printed file means the same.
            sections.insert(EXTENSION.to_owned(), marker.with_map([("compose", marker.clone())]));
        }
        Ok(Self { root, variables, inactive, dialect, default_name })
    }

    /// The top-level `name`, or Compose's default.
    pub fn name(&self) -> Result<Option<&str>, Status> {
        Ok(self.root.get("name").map(Node::text).transpose()?.or(self.default_name.as_deref()))
    }

    /// Checks the tree as [`Self::stack`] does, except that the data of secrets and configs is not read.
    pub fn check(&self, name: &str, warnings: &mut Warnings) -> Result<(), Status> {
        convert::stack(self, name, None, warnings).map(drop)
    }

    pub fn stack(&self, name: &str, files: &dyn Files, warnings: &mut Warnings) -> Result<Stack, Status> {
        convert::stack(self, name, Some(files), warnings)
    }

    /// A stack file with the same meaning that needs no variables.
    pub fn to_yaml(&self) -> String {
        yaml::print(&self.root)
    }

    pub fn to_json(&self) -> serde_json::Value {
        yaml::to_json(&self.root)
    }
}

/// `x-skep: {compose: true}`.
fn asks_for_compose(file: &Node) -> Result<bool, Status> {
    // Any other value may be a user's own, from before this key had a meaning.
    file.get(EXTENSION).and_then(|extension| extension.get("compose")).map_or(Ok(false), Node::boolean)
}

/// As Compose derives it from the project's directory.
fn project_name(directory: &Path) -> Option<String> {
    let mut name = directory.file_name()?.to_string_lossy().to_lowercase();
    name.retain(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    Some(name.trim_start_matches(['-', '_']).to_owned()).filter(|name| !name.is_empty())
}

pub(super) fn check_service_count<'a>(mut services: impl Iterator<Item = &'a Node>) -> Result<(), Status> {
    services
        .nth(MAX_SERVICES)
        .map_or(Ok(()), |node| Err(node.error(format!("a stack has at most {MAX_SERVICES} services"))))
}

fn has_profile(root: &Node, profile: &str) -> bool {
    let services = root.get("services").and_then(|node| node.map().ok()).into_iter().flat_map(BTreeMap::values);
    let mut names = services.filter_map(|service| service.get("profiles")?.list().ok()).flatten();
    names.any(|name| name.text().is_ok_and(|name| name == profile))
}

/// Removes the services that have profiles of which none is active, and returns their keys.
fn remove_inactive(root: &mut Node, active: &[&str]) -> Result<BTreeSet<String>, Status> {
    let mut inactive = BTreeSet::new();
    let Value::Map(sections) = &mut root.value else { return Ok(inactive) };
    let Some(Node { value: Value::Map(services), .. }) = sections.get_mut("services") else { return Ok(inactive) };
    for (key, service) in services.iter_mut() {
        let Value::Map(keys) = &mut service.value else { continue };
        let Some(profiles) = keys.remove("profiles").filter(|node| !node.is_null()) else { continue };
        let names = profiles.list()?.iter().map(Node::text).collect::<Result<Vec<_>, _>>()?;
        if !names.is_empty() && !active.contains(&"*") && !names.iter().any(|name| active.contains(name)) {
            inactive.insert(key.clone());
        }
    }
    services.retain(|key, _| !inactive.contains(key));
    Ok(inactive)
}

const EXTENSION: &str = "x-skep";
const PROJECT_NAME: &str = "COMPOSE_PROJECT_NAME";
const MAX_SERVICES: usize = 1000;
