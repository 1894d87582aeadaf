//! The one list of what a change takes away. `command::protections` shows the list, and has it confirmed.
//!
//! The manager's guard finds the data that is left behind, and the protections that routes lose. This module adds the
//! routes, and what follows from comparing a deploy's inputs with those of the last deploy. No text here has the value
//! of a variable.

use std::collections::{BTreeMap, BTreeSet};

use super::inputs::{ProjectInputs, Setting, UnsetVariables};
use super::step::{Action, Operation};
use super::{DeployPlan, Stack};
use skep_base::types::Kind;
use skep_base::types::names::name_list;
use skep_base::types::object::ServiceSpec;
use skep_base::types::workload::https::route;
use skep_base::types::workload::inputs::DeployInputs;
use skep_base::types::workload::variables::configures_client;

/// One thing that a change takes away.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    pub kind: LossKind,
    /// A clause for the user.
    pub text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LossKind {
    /// A service may no longer find or read its pinned data.
    Data,
    /// A route loses a protection, or gets a way around it.
    Protection,
    /// A variable loses its value, because the env file that gave it is missing.
    MissingEnvFile,
    /// A variable loses its value, although the Compose files still ask for it and do not mark it as optional.
    Variable,
    /// A secret becomes empty, or returns from an update by hand to older data.
    Secret,
    /// A host is lost while another env file is read, as when staging's settings reach production.
    OtherEnvFile,
    /// A host or an optional variable is lost, other files are read, the shell replaces the swarm's value, or the commit is older.
    Setting,
    /// A route is lost, and nothing suggests a mistake.
    Route,
}

impl DeployPlan {
    pub fn has_changes(&self) -> bool {
        self.steps.iter().any(|step| step.action() != Action::Keep)
    }

    /// Returns what this deploy of `stack` takes away. `former` has the inputs of the last deploy, if they are recorded.
    pub fn losses(&self, stack: &Stack, former: Option<&DeployInputs>) -> Vec<Loss> {
        let mut losses = self.storage.losses.clone();
        losses.extend(self.lost_secrets.iter().cloned());
        if !self.has_changes() {
            return losses;
        }
        if let Some((inputs, former)) = stack.inputs.as_ref().zip(former) {
            let comparison = Comparison { inputs, former, unset: &stack.unset, updates: self.updates() };
            let host_kind = if comparison.replaces_env_file() { LossKind::OtherEnvFile } else { LossKind::Setting };
            losses.extend(self.lost_routes(host_kind));
            losses.extend(comparison.lost_variables());
            losses.extend(comparison.other_files());
            losses.extend(comparison.replaced_by_shell());
        } else {
            let with_dotenv = stack.inputs.as_ref().and_then(|inputs| self.lost_with_dotenv(inputs));
            losses.extend(with_dotenv.or_else(|| self.cut_from_environments(&stack.unset)));
            if stack.is_up {
                losses.extend(self.lost_routes(LossKind::Route));
            }
        }
        losses
    }

    /// Describes the values that are dropped where the swarm's variables stand in for a missing `.env`. Without recorded
    /// inputs, any of them may have come from that file.
    fn lost_with_dotenv(&self, inputs: &ProjectInputs) -> Option<Loss> {
        if inputs.recorded.from_swarm.is_empty() || !inputs.absent_files.contains(".env") {
            return None;
        }
        let mut lost = BTreeSet::new();
        for Environments { old, new } in self.updates().into_values() {
            lost.extend(old.into_keys().filter(|name| !new.contains_key(name) && !configures_client(name)));
        }
        let text = format!("the stack loses the value of {}, because .env is missing", name_list(&lost));
        (!lost.is_empty()).then_some(Loss { kind: LossKind::MissingEnvFile, text })
    }

    /// Describes the required variables whose text disappears from the environment of a service. Without recorded inputs,
    /// only the deployed value shows that a variable was set.
    fn cut_from_environments(&self, unset: &[UnsetVariables]) -> Option<Loss> {
        let updates = self.updates();
        let is_cut = |setting: &Setting| {
            let Setting::Environment { service, name } = setting else { return false };
            let Some(Environments { old, new }) = updates.get(service.as_str()) else { return false };
            let remainder = new.get(name.as_str()).copied().unwrap_or_default();
            old.get(name.as_str()).is_some_and(|deployed| is_remainder_of(remainder, deployed))
        };
        let mut lost = BTreeSet::new();
        for variables in unset {
            if variables.settings.iter().any(is_cut) {
                lost.extend(variables.required.iter().map(String::as_str));
            }
        }
        loss_of_values(LossKind::Variable, lost)
    }

    /// Returns the names of the variables that are added, changed or dropped in the environments of deployed services.
    pub fn changed_variables(&self) -> BTreeSet<&str> {
        let mut names = BTreeSet::new();
        for Environments { old, new } in self.updates().into_values() {
            names.extend(old.keys().chain(new.keys()).copied().filter(|name| old.get(name) != new.get(name)));
        }
        names
    }

    /// Returns the environments of each service that is updated, by its name.
    fn updates(&self) -> BTreeMap<&str, Environments<'_>> {
        let mut updates = BTreeMap::new();
        for step in &self.steps {
            if let Operation::UpdateService(new) = &step.operation
                && let Some(old) = self.former_specs.get(&step.name)
            {
                updates.insert(step.name.as_str(), Environments { old: environment(old), new: environment(&new.spec) });
            }
        }
        updates
    }

    /// Describes the routes that the stack no longer has. A route gets `host_kind` if its host keeps no route at all.
    fn lost_routes(&self, host_kind: LossKind) -> Vec<Loss> {
        let mut specs: BTreeMap<&String, &ServiceSpec> = self.former_specs.iter().collect();
        for step in self.steps.iter().filter(|step| step.kind == Kind::Service) {
            if let Operation::CreateService(new) | Operation::UpdateService(new) = &step.operation {
                specs.insert(&step.name, &new.spec);
            } else if step.action() == Action::Remove {
                specs.remove(&step.name);
            }
        }
        let remaining: Vec<_> = specs.values().flat_map(|spec| route::of(&spec.annotations.labels)).collect();

        let mut losses = Vec::new();
        for (name, spec) in &self.former_specs {
            for old in route::of(&spec.annotations.labels) {
                if remaining.iter().any(|new| new.host == old.host && new.path == old.path) {
                    continue;
                }
                let kind = if remaining.iter().any(|new| new.host == old.host) { LossKind::Route } else { host_kind };
                losses.push(Loss { kind, text: format!("{name} loses its route {}", old.address()) });
            }
        }
        losses
    }
}

/// The variables that have a value in a service, before and after its update.
struct Environments<'a> {
    old: BTreeMap<&'a str, &'a str>,
    new: BTreeMap<&'a str, &'a str>,
}

/// The inputs of a deploy beside those of the last one.
struct Comparison<'a> {
    inputs: &'a ProjectInputs,
    former: &'a DeployInputs,
    unset: &'a [UnsetVariables],
    updates: BTreeMap<&'a str, Environments<'a>>,
}

impl Comparison<'_> {
    /// Describes the variables that lose their values. Those of one missing env file make one loss.
    fn lost_variables(&self) -> Vec<Loss> {
        let unset = self.lost_among(|variables| &variables.names);
        let mut lost = unset.clone();
        for Environments { old, new } in self.updates.values() {
            // `env_file: .env` passes the client's own settings on, and the swarm cannot keep those.
            lost.extend(old.keys().copied().filter(|name| !new.contains_key(name) && !configures_client(name)));
        }

        let mut losses = Vec::new();
        for (file, given) in &self.former.from_files {
            if self.inputs.env_files.contains(file) {
                continue;
            }
            // A file is missed only if the project still asks for the file or for its variable.
            let wanted = if self.inputs.absent_files.contains(file) { &lost } else { &unset };
            let missed: Vec<&String> = given.iter().filter(|name| wanted.contains(name.as_str())).collect();
            if !missed.is_empty() {
                let text = format!("the stack loses the value of {}, because {file} is missing", name_list(missed));
                losses.push(Loss { kind: LossKind::MissingEnvFile, text });
                lost.retain(|name| !given.contains(*name));
            }
        }

        let required = self.lost_among(|variables| &variables.required);
        let gone = self.gone_from_listed_files();
        let is_wanted = |name: &&str| required.contains(name) || (gone.contains(name) && !unset.contains(name));
        let (wanted, others) = lost.into_iter().partition(is_wanted);
        losses.extend(loss_of_values(LossKind::Variable, wanted));
        losses.extend(loss_of_values(LossKind::Setting, others));
        losses
    }

    /// Returns the variables that a service's `env_file` no longer gives, as when a checkout has an outdated copy of it.
    fn gone_from_listed_files(&self) -> BTreeSet<&str> {
        let has_value = self.inputs.recorded.variables();
        let given = self.inputs.listed_files.iter().filter_map(|file| self.former.from_files.get(file)).flatten();
        given.filter(|name| !has_value.contains(name)).map(String::as_str).collect()
    }

    /// Returns those of the `selected` variables that had a value and have none now, if a setting that refers to them
    /// changes.
    fn lost_among(&self, selected: fn(&UnsetVariables) -> &BTreeSet<String>) -> BTreeSet<&str> {
        let had_value = self.former.variables();
        let has_value = self.inputs.recorded.variables();
        let mut names = BTreeSet::new();
        for unset in self.unset {
            if unset.settings.iter().any(|setting| self.changes(setting)) {
                let lost = selected(unset).iter().filter(|name| had_value.contains(name) && !has_value.contains(name));
                names.extend(lost.map(String::as_str));
            }
        }
        names
    }

    /// Returns whether the deploy may change the deployed value of a setting.
    fn changes(&self, setting: &Setting) -> bool {
        match setting {
            Setting::Environment { service, name } => {
                let Some(Environments { old, new }) = self.updates.get(service.as_str()) else { return false };
                old.get(name.as_str()).is_some_and(|value| new.get(name.as_str()) != Some(value))
            }
            Setting::Service(service) => self.updates.contains_key(service.as_str()),
            Setting::TopLevel => true,
        }
    }

    /// Returns the env files that give values now and gave none to the last deploy, each with its variables.
    fn new_env_files(&self) -> impl Iterator<Item = (&String, &BTreeSet<String>)> {
        self.inputs.recorded.from_files.iter().filter(|(file, _)| !self.former.from_files.contains_key(*file))
    }

    /// Returns whether a new env file gives a variable that the last deploy has taken from elsewhere.
    fn replaces_env_file(&self) -> bool {
        let had_value = self.former.variables();
        self.new_env_files().flat_map(|(_, names)| names).any(|name| had_value.contains(name))
    }

    /// Describes the variables that the last deploy has taken from the swarm, and to which the shell now gives other values.
    fn replaced_by_shell(&self) -> Option<Loss> {
        let replaced: Vec<&String> = self.inputs.overridden.intersection(&self.former.from_swarm).collect();
        let text = format!("the shell replaces the value that `skep env` has for {}", name_list(&replaced));
        (!replaced.is_empty()).then_some(Loss { kind: LossKind::Setting, text })
    }

    /// Describes a change of the files. An env file that is no longer read counts only through its variables, so that
    /// CI or `skep env` can take its place.
    fn other_files(&self) -> Option<Loss> {
        let present = &self.inputs.recorded;
        if present.compose_files == self.former.compose_files && self.new_env_files().next().is_none() {
            return None;
        }
        let files = |inputs: &DeployInputs| name_list(inputs.compose_files.iter().chain(inputs.from_files.keys()));
        let text = format!("the settings come from {} instead of {}", files(present), files(self.former));
        Some(Loss { kind: LossKind::Setting, text })
    }
}

fn loss_of_values(kind: LossKind, names: BTreeSet<&str>) -> Option<Loss> {
    let text = format!("the stack loses the value of {}", name_list(&names));
    (!names.is_empty()).then_some(Loss { kind, text })
}

/// Returns whether deleting some characters from `whole` gives `remainder`.
fn is_remainder_of(remainder: &str, whole: &str) -> bool {
    let mut characters = whole.chars();
    remainder != whole && remainder.chars().all(|kept| characters.any(|character| character == kept))
}

/// Returns the variables of a spec that are not empty.
pub(super) fn environment(spec: &ServiceSpec) -> BTreeMap<&str, &str> {
    let lines = spec.task.container().into_iter().flat_map(|container| &container.env);
    lines.filter_map(|line| line.split_once('=')).filter(|(_, value)| !value.is_empty()).collect()
}
