//! Refuses to deploy a value that differs from what the user has written.
//!
//! Docker's rules cut the command `a && b` after `a`, and turn `1.10` into `1.1`. `expand` follows them, and marks each
//! such value. A value that is already deployed stays accepted, because the text as written would change a password that
//! is in use, or run a command that has never run. `unset` and `dropped` add the restrictions that would be lost.
//!
//! The deployed spec alone cannot show that. It is the same before and after somebody edits `a` into `a && b`. So each
//! deploy records the settings that it has accepted, and the next deploy accepts no others.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use super::node::{Location, Misreading, Node, Value};
use super::{Project, ServiceDefinition, Stack, dropped, name_list, unset};
use skep_base::types::Status;
use skep_base::types::object::{MountKind, ServiceSpec};
use skep_base::types::workload::inputs::DeployInputs;
use skep_manager::settings::restrictions;

/// A value of the merged project that differs from the text in its file.
pub(super) struct MisreadValue {
    pub location: Location,
    /// The name of the service, or `None` for a value of a network, volume, secret or config.
    pub service: Option<String>,
    /// The name under which a deploy records the setting.
    pub name: String,
    /// The words of the refusal.
    pub why: String,
    pub hint: String,
    pub reading: Reading,
}

/// The value as the swarm gets it.
pub(super) enum Reading {
    /// The words of `command` or `entrypoint`.
    Words {
        key: String,
        words: Vec<String>,
    },
    /// The text of a number.
    Number {
        key: String,
        text: String,
    },
    Ports(unset::Ports),
    /// The value of a label, as [`unset::label_of`] returns it.
    Label {
        key: String,
        text: Option<String>,
    },
    /// A setting that [`restrictions::of_service`] names.
    Restriction(String),
    /// No spec shows the value, as with an argument of a build or a key that is ignored.
    Hidden,
    /// The key is ignored, and would take effect in Compose's dialect. A service that was deployed in that dialect has it.
    OnlyOfCompose,
}

impl Stack {
    pub fn has_misread_values(&self) -> bool {
        !self.misread.is_empty()
    }

    /// Refuses the misread values that are not deployed yet, and notes the others for the revision. `deployed` has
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
            let is_left_out = value.service.as_ref().is_some_and(|service| self.inactive.contains(service));
            if value.is_deployed(deployed) && accepted_before.is_none_or(|names| names.contains(&value.name)) {
                accepted.insert(value.name.clone());
            } else if !is_left_out {
                refused.push(value);
            }
        }

        if let Some((first, others)) = refused.split_first() {
            let mut refusal = first.location.error(&first.why).with_hint(&first.hint);
            let places: BTreeSet<&Location> =
                others.iter().map(|other| &other.location).filter(|at| **at != first.location).collect();
            if !places.is_empty() {
                refusal.message += &format!(" (see also {})", name_list(places.iter().map(ToString::to_string)));
            }
            return Err(refusal);
        }
        self.accepted_misreadings = Some(accepted);
        Ok(())
    }

    /// Adds the accepted values to the `inputs` that a revision records. A plain `stack deploy` has no other inputs.
    pub fn with_accepted_misreadings(&self, inputs: Option<DeployInputs>) -> Option<DeployInputs> {
        DeployInputs { misread: self.accepted_misreadings.clone(), ..inputs.unwrap_or_default() }.bounded()
    }
}

impl MisreadValue {
    fn is_deployed(&self, deployed: &[ServiceSpec]) -> bool {
        let is_owner = |spec: &&ServiceSpec| self.service.as_ref().is_none_or(|name| *name == spec.annotations.name);
        let mut owners = deployed.iter().filter(is_owner);
        match &self.reading {
            Reading::Words { key, words } => owners.any(|spec| words_of(spec, key) == words),
            // A new service may need the password that another service already has.
            Reading::Number { key, text } => deployed.iter().any(|spec| has_pair(spec, key, text)),
            Reading::Ports(ports) => owners.any(|spec| unset::Ports::of(spec) == *ports),
            Reading::Label { key, text } => owners.any(|spec| unset::label_of(spec, key) == *text),
            Reading::Restriction(setting) => {
                owners.any(|spec| restrictions::of_service(spec).iter().any(|stored| stored.setting == *setting))
            }
            Reading::Hidden => owners.next().is_some(),
            Reading::OnlyOfCompose => owners.any(|spec| !spec.is_of_compose()),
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
        values.extend(unset::find(node, service));
        values.extend(dropped::find(project, node, service));
    }
    for section in ["networks", "volumes", "secrets", "configs"] {
        for (key, node) in project.root.entries_of(section) {
            collect(key, node, None, services, &mut values);
        }
    }
    values
}

/// Adds the numbers and commands in `node`, which is the value of `key`, to `values`. `owner` is the service that has `node`.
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
    match (node.misreading.as_deref(), owner) {
        (Some(Misreading::Number { written }), _) => values.push(changed_number(key, node, written, owner, services)),
        (Some(Misreading::Cut { operator, written }), Some(service)) => {
            values.push(cut_command(key, node, *operator, written.as_deref(), service));
        }
        _ => {}
    }
}

fn changed_number(
    key: &str,
    node: &Node,
    written: &str,
    owner: Option<&ServiceDefinition>,
    services: &[ServiceDefinition],
) -> MisreadValue {
    let text = node.text().unwrap_or_default();
    let candidates = owner.map_or(services, std::slice::from_ref);
    let reading = if candidates.iter().any(|service| has_pair(&service.spec, key, text)) {
        Reading::Number { key: key.to_owned(), text: text.to_owned() }
    } else {
        Reading::Hidden
    };
    MisreadValue {
        location: node.location.clone(),
        service: owner.map(|service| service.spec.annotations.name.clone()),
        // Services share numbers, so a number is recorded with only its key.
        name: key.to_owned(),
        why: "YAML reads a number here, and would change its spelling".to_owned(),
        hint: format!(
            "write `{key:.80}: \"{written:.80}\"`; for the value that Docker would use, write `{key:.80}: \"{text}\"`"
        ),
        reading,
    }
}

fn cut_command(
    key: &str,
    node: &Node,
    operator: char,
    written: Option<&str>,
    service: &ServiceDefinition,
) -> MisreadValue {
    let script = match written {
        Some(text) if text.len() <= MAX_SHOWN_BYTES => text.trim_end().replace('$', "$$"),
        _ => "...".to_owned(),
    };
    let name = &service.spec.annotations.name;
    MisreadValue {
        location: node.location.clone(),
        service: Some(name.clone()),
        name: format!("{name} {key}"),
        why: format!("no shell runs this, so it would end at the {operator}"),
        hint: format!(
            "to run all of it, write `{key}: [sh, -c, {}]`; if the {operator} belongs to an argument, put that in quotes",
            json!(script)
        ),
        reading: Reading::Words { key: key.to_owned(), words: words_of(&service.spec, key).to_vec() },
    }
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
        Ok(new.with_accepted_misreadings(None).unwrap())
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
