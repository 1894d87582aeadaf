//! Refuses to deploy a value that differs from what the user has written.
//!
//! Docker's rules cut the command `a && b` after `a`, and turn `1.10` into `1.1`. `expand` follows them, and marks each
//! such value. A value that is already deployed stays accepted, because the text as written would change a password that
//! is in use, or run a command that has never run.
//!
//! The deployed spec alone cannot show that. It is the same before and after somebody edits `a` into `a && b`. So each
//! deploy of a Compose project records the settings that it has accepted, and the next deploy accepts no others.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use serde_json::json;

use super::node::{Location, Misreading, Node, Value};
use super::{Project, ServiceDefinition, Stack, name_list};
use skep_base::types::Status;
use skep_base::types::object::{MountKind, ServiceSpec};
use skep_base::types::workload::inputs::DeployInputs;

/// A value of the merged project that differs from the text in its file.
pub(super) struct MisreadValue {
    location: Location,
    /// The name of the service, or `None` for a value of a network, volume, secret or config.
    service: Option<String>,
    key: String,
    misreading: Rc<Misreading>,
    reading: Reading,
}

/// The value as the swarm gets it.
enum Reading {
    /// The words of `command` or `entrypoint`.
    Words(Vec<String>),
    /// The text of a number. `is_in_spec` is false if no service's spec shows it, as with an argument of a build.
    Number { text: String, is_in_spec: bool },
}

impl Stack {
    pub fn has_misread_values(&self) -> bool {
        !self.misread.is_empty()
    }

    /// Refuses the misread values that are not deployed yet, and records the others in the stack's inputs. `deployed` has
    /// the specs of the stack's services, and `former` the inputs of its last deploy.
    pub fn check_misread_values(
        &mut self,
        deployed: &[ServiceSpec],
        former: Option<&DeployInputs>,
    ) -> Result<(), Status> {
        let accepted_before = former.and_then(|former| former.misread.as_ref());
        let mut accepted = BTreeSet::new();
        let mut refused = Vec::new();
        for value in &self.misread {
            let name = value.name();
            let is_left_out = value.service.as_ref().is_some_and(|service| self.inactive.contains(service));
            if value.is_deployed(deployed) && accepted_before.is_none_or(|names| names.contains(&name)) {
                accepted.insert(name);
            } else if !is_left_out {
                refused.push(value);
            }
        }

        if let Some((first, others)) = refused.split_first() {
            let mut refusal = first.refusal();
            let places: BTreeSet<&Location> =
                others.iter().map(|other| &other.location).filter(|at| **at != first.location).collect();
            if !places.is_empty() {
                refusal.message += &format!(" (see also {})", name_list(places.iter().map(ToString::to_string)));
            }
            return Err(refusal);
        }
        if let Some(inputs) = &mut self.inputs {
            inputs.recorded.misread = Some(accepted);
        }
        Ok(())
    }
}

impl MisreadValue {
    /// Returns the name under which a deploy records the setting. Services share numbers, so a number has only its key.
    fn name(&self) -> String {
        match (&self.reading, &self.service) {
            (Reading::Words(_), Some(service)) => format!("{service} {}", self.key),
            _ => self.key.clone(),
        }
    }

    fn is_deployed(&self, deployed: &[ServiceSpec]) -> bool {
        let is_owner = |spec: &&ServiceSpec| self.service.as_ref().is_none_or(|name| *name == spec.annotations.name);
        let mut owners = deployed.iter().filter(is_owner);
        match &self.reading {
            Reading::Words(words) => owners.any(|spec| words_of(spec, &self.key) == words),
            // A new service may need the password that another service already has.
            Reading::Number { text, is_in_spec: true } => deployed.iter().any(|spec| has_pair(spec, &self.key, text)),
            Reading::Number { is_in_spec: false, .. } => owners.next().is_some(),
        }
    }

    fn refusal(&self) -> Status {
        let key = &self.key;
        match &*self.misreading {
            Misreading::Number { written } => {
                let mut hint = format!("write `{key:.80}: \"{written:.80}\"`");
                if let Reading::Number { text, .. } = &self.reading {
                    hint += &format!("; for the value that Docker would use, write `{key:.80}: \"{text}\"`");
                }
                self.location.error("YAML reads a number here, and would change its spelling").with_hint(hint)
            }
            Misreading::Cut { operator, written } => {
                let script = match written {
                    Some(text) if text.len() <= MAX_SHOWN_BYTES => text.trim_end().replace('$', "$$"),
                    _ => "...".to_owned(),
                };
                let hint = format!(
                    "to run all of it, write `{key}: [sh, -c, {}]`; if the {operator} belongs to an argument, put that in quotes",
                    json!(script)
                );
                self.location.error(format!("no shell runs this, so it would end at the {operator}")).with_hint(hint)
            }
        }
    }
}

/// Returns the misread values of `project`, whose converted services are `services`.
pub(super) fn find(project: &Project, services: &[ServiceDefinition]) -> Vec<MisreadValue> {
    let mut values = Vec::new();
    for service in services {
        let Some(node) = project.root.at_path(&["services", &service.key]) else { continue };
        // Only `skep up` reads `build`.
        for (key, child) in node.map().into_iter().flatten().filter(|(key, _)| project.is_up || *key != "build") {
            collect(key, child, Some(service), services, &mut values);
        }
    }
    for section in ["networks", "volumes", "secrets", "configs"] {
        for (key, node) in project.root.entries_of(section) {
            collect(key, node, None, services, &mut values);
        }
    }
    values
}

/// Adds the misread values in `node`, which is the value of `key`, to `values`. `owner` is the service that has `node`.
fn collect(
    key: &str,
    node: &Node,
    owner: Option<&ServiceDefinition>,
    services: &[ServiceDefinition],
    values: &mut Vec<MisreadValue>,
) {
    if let Value::Map(entries) = &node.value {
        for (key, child) in entries {
            collect(key, child, owner, services, values);
        }
    }
    let Some(misreading) = node.misreading.clone() else { return };
    let reading = match (&node.value, owner) {
        (Value::Scalar { text, .. }, _) => {
            let candidates = owner.map_or(services, std::slice::from_ref);
            let is_in_spec = candidates.iter().any(|service| has_pair(&service.spec, key, text));
            Reading::Number { text: text.clone(), is_in_spec }
        }
        (_, Some(service)) => Reading::Words(words_of(&service.spec, key).to_vec()),
        (_, None) => return,
    };
    let service = owner.map(|service| service.spec.annotations.name.clone());
    values.push(MisreadValue { location: node.location.clone(), service, key: key.to_owned(), misreading, reading });
}

/// Returns the words that a spec has for the key `command` or `entrypoint` of a Compose file.
fn words_of<'a>(spec: &'a ServiceSpec, key: &str) -> &'a [String] {
    let Some(container) = spec.task.container() else { return &[] };
    if key == "entrypoint" { &container.command } else { &container.args }
}

/// Returns whether a spec gives `key` this `value`, as a variable, a label, or an option of the kernel or a driver.
fn has_pair(spec: &ServiceSpec, key: &str, value: &str) -> bool {
    let Some(container) = spec.task.container() else { return false };
    let mut maps: Vec<&BTreeMap<String, String>> =
        vec![&spec.annotations.labels, &container.labels, &container.sysctls];
    maps.extend(spec.task.log_driver.iter().map(|driver| &driver.options));
    maps.extend(spec.task.networks.iter().map(|network| &network.driver_options));
    for mount in &container.mounts {
        if let MountKind::Volume(volume) = &mount.kind {
            maps.push(&volume.labels);
            maps.extend(volume.driver.iter().map(|driver| &driver.options));
        }
    }
    let is_variable = container.env.iter().any(|line| line.split_once('=') == Some((key, value)));
    is_variable || maps.iter().any(|map| map.get(key).is_some_and(|stored| stored == value))
}

/// A hint repeats a command only up to this length.
const MAX_SHOWN_BYTES: usize = 1000;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stack::tests::{compose_stack, load};

    fn stack(keys: &str) -> Stack {
        compose_stack(&format!("services: {{a: {{image: i, {keys}}}}}"))
    }

    /// Deploys `new` over `old`, and returns the inputs that it records, or the hint of its refusal.
    fn check(old: Option<Stack>, former: Option<&DeployInputs>, mut new: Stack) -> Result<DeployInputs, String> {
        let deployed: Vec<_> = old.into_iter().flat_map(|old| old.services).map(|service| service.spec).collect();
        new.check_misread_values(&deployed, former).map_err(|status| status.hint)?;
        Ok(new.inputs.unwrap_or_default().recorded)
    }

    #[test]
    fn a_misread_value_is_accepted_only_where_an_earlier_release_has_deployed_it() {
        for keys in [
            "command: a && b",
            "entrypoint: a | b",
            "environment: {PIN: 012345}",
            "labels: {version: 1.10}",
            "deploy: {labels: {version: 1.10}}",
            "sysctls: {net.core.somaxconn: 0x400}",
            "logging: {options: {max-file: 03}}",
        ] {
            assert!(check(None, None, stack(keys)).is_err(), "{keys}");
            assert!(check(Some(stack("")), None, stack(keys)).is_err(), "{keys}");
            let recorded = check(Some(stack(keys)), None, stack(keys)).unwrap();
            assert_eq!(check(Some(stack(keys)), Some(&recorded), stack(keys)), Ok(recorded), "{keys}");
        }
    }

    #[test]
    fn an_edit_that_is_read_as_the_deployed_value_is_refused() {
        for (old, new) in [("command: a", "command: a && b"), ("environment: {V: 1.1}", "environment: {V: 1.10}")] {
            let recorded = check(None, None, stack(old)).unwrap();
            assert!(check(Some(stack(old)), Some(&recorded), stack(new)).is_err(), "{new}");
        }
    }

    #[test]
    fn a_new_service_may_share_a_deployed_number_but_not_a_cut_command() {
        for (keys, is_accepted) in [("environment: {PIN: 012345}", true), ("command: a && b", false)] {
            let both = compose_stack(&format!("services: {{a: &a {{image: i, {keys}}}, b: *a}}"));
            assert_eq!(check(Some(stack(keys)), None, both).is_ok(), is_accepted, "{keys}");
        }
    }

    #[test]
    fn a_value_that_arrives_as_written_or_not_at_all_is_accepted() {
        for keys in [
            "command: \"sh -c 'a && b'\"",
            "command: [a, '&&', b]",
            "command: 'a;'",
            "environment: {PORT: 80, RATE: 0.5, PIN: '012345', DEBUG: True}",
            "environment: [PIN=012345]",
            "build: {args: {V: 3.10}}",
        ] {
            assert!(check(None, None, stack(keys)).is_ok(), "{keys}");
        }
        let base = "x-skep: {compose: true}\nservices: {a: {image: i, command: a && b, environment: {V: 1.10}}, b: {image: i}}";
        let (overridden, _) = load(&[base, "services: {a: {command: a, environment: {V: '1.10'}}}"]).unwrap();
        assert!(check(None, None, overridden).is_ok());
        let (mut only_b, _) = load(&[base]).unwrap();
        only_b.select(&["b".to_owned()], &mut crate::stack::Warnings::default()).unwrap();
        assert!(check(None, None, only_b).is_ok());
    }

    #[test]
    fn the_hint_has_the_line_to_paste_but_never_the_value_of_a_variable() {
        let hint = |keys| check(None, None, stack(keys)).unwrap_err();
        let quoted = r#"write `PIN: "012345"`; for the value that Docker would use, write `PIN: "5349"`"#;
        assert_eq!(hint("environment: {PIN: 012345}"), quoted);
        assert!(hint(r#"command: 'a "$$X" && b'"#).contains(r#"`command: [sh, -c, "a \"$$X\" && b"]`"#));
        assert!(hint("command: a $SET && b").contains(r#"`command: [sh, -c, "..."]`"#));
    }
}
