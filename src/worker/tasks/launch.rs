//! Prepares a task for its executor: expands its templates, and gives it its secrets and configs.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use crate::executor::{Launch, TaskFile};
use skep_base::sys::error::Context as _;
use skep_base::template::{Context, NodeFields};
use skep_base::types::labels::SECRET_ARCHIVES;
use skep_base::types::object::{ContainerSpec, FileTarget, Runtime, Sensitive, Task};
use skep_base::types::workload::exclusive::FENCE_VARIABLE;
use skep_base::types::workload::{archive, docker_socket};
use skep_base::types::{ObjectId, Revision};

/// A secret or config that the node holds.
#[derive(Clone, Debug)]
pub(super) struct File {
    pub data: Arc<Sensitive>,
    pub is_template: bool,
}

/// A task's reference to a file.
struct Reference<'a> {
    kind: &'static str,
    name: &'a str,
    target: &'a FileTarget,
    file: &'a File,
}

/// The error becomes the task's, and so never contains secret data.
pub(super) fn prepare(mut task: Task, node: &NodeFields, files: &BTreeMap<ObjectId, File>) -> io::Result<Launch> {
    docker_socket::remove_guard(&mut task);
    let context = Context::new(&task, node);
    let mut secrets = Vec::new();
    let mut configs = Vec::new();
    if let Runtime::Container(spec) = &mut task.spec.runtime {
        context.expand_spec(spec).map_err(io::Error::other)?;
        let references = references(spec, files)?;
        for reference in &references {
            let data = match reference.file.is_template {
                true => Arc::new(expand(reference, &references, spec, &context)?),
                false => reference.file.data.clone(),
            };
            let list = if reference.kind == SECRET { &mut secrets } else { &mut configs };
            list.push(TaskFile { target: reference.target.clone(), data, is_archive: false });
        }
        if !spec.is_host() && SECRET_ARCHIVES.of(&task.service_annotations.labels) {
            secrets = join_archives(secrets);
        }
    }
    Ok(Launch { task, secrets, configs, restart: None })
}

/// Tells an exclusive task its fence. The entry comes last, so that it overrides one of the spec.
pub(super) fn set_fence(launch: &mut Launch, fence: Option<Revision>) {
    if let (Runtime::Container(spec), Some(fence)) = (&mut launch.task.spec.runtime, fence) {
        spec.env.push(format!("{FENCE_VARIABLE}={fence}"));
    }
}

/// Replaces the parts of each archive by one file. The shim refuses an archive that lacks a part.
fn join_archives(secrets: Vec<TaskFile>) -> Vec<TaskFile> {
    let mut files = Vec::new();
    let mut archives = BTreeMap::<String, BTreeMap<usize, Arc<Sensitive>>>::new();
    for secret in secrets {
        match archive::split_target(&secret.target.name) {
            Some((path, number)) => drop(archives.entry(path.to_owned()).or_default().insert(number, secret.data)),
            None => files.push(secret),
        }
    }
    files.extend(archives.into_iter().map(|(name, parts)| TaskFile {
        target: FileTarget { name, ..FileTarget::default() },
        data: Arc::new(Sensitive(parts.values().map(|part| &part.0[..]).collect::<Vec<_>>().concat())),
        is_archive: true,
    }));
    files
}

fn references<'a>(spec: &'a ContainerSpec, files: &'a BTreeMap<ObjectId, File>) -> io::Result<Vec<Reference<'a>>> {
    let secrets = spec.secrets.iter().map(|it| (SECRET, it.secret_id, &it.secret_name, &it.target));
    let configs = spec.configs.iter().map(|it| ("config", it.config_id, &it.config_name, &it.target));
    let with_target =
        secrets.chain(configs).filter_map(|(kind, id, name, target)| Some((kind, id, name, target.as_ref()?)));
    let resolve = |(kind, id, name, target): (&'static str, ObjectId, &'a String, &'a FileTarget)| {
        let file = files.get(&id).context(format!("{kind} {name} was removed"))?;
        Ok(Reference { kind, name, target, file })
    };
    with_target.map(resolve).collect()
}

/// A template reads the task's own files, by their targets, and the task's own environment.
fn expand(
    own: &Reference<'_>,
    all: &[Reference<'_>],
    spec: &ContainerSpec,
    context: &Context,
) -> io::Result<Sensitive> {
    // From then on an error's text might be made of secret data.
    let mut has_seen_secret = own.kind == SECRET;
    let mut lookup = |function: &str, key: &str| {
        if function == "env" {
            let value = spec.env.iter().rev().find_map(|entry| entry.strip_prefix(key)?.strip_prefix('='));
            return Ok(value.unwrap_or_default().into());
        }
        let found = all.iter().find(|other| other.kind == function && other.target.name == key);
        let found = found.ok_or_else(|| format!("the task has no {function} with the target {key:.80}"))?;
        has_seen_secret |= function == SECRET;
        Ok(found.file.data.0.clone())
    };
    let expanded = context.expand_file(&own.file.data.0, &mut lookup);
    expanded.map(Sensitive).map_err(|error| {
        let why = if has_seen_secret { format!("line {} cannot be expanded", error.line) } else { error.to_string() };
        io::Error::other(format!("the template of {} {}: {why}", own.kind, own.name))
    })
}

const SECRET: &str = "secret";

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::object::{ConfigReference, SecretReference};

    /// The config of a task in `slot` that has the secret `t1`.
    fn config(slot: u64, template: &str) -> io::Result<String> {
        let target = |name: &str| Some(FileTarget { name: name.to_owned(), ..FileTarget::default() });
        let spec = ContainerSpec {
            env: vec!["S={{.Task.Slot}}".to_owned()],
            secrets: vec![SecretReference {
                secret_id: ObjectId(1),
                secret_name: "src1".to_owned(),
                target: target("t1"),
            }],
            configs: vec![ConfigReference {
                config_id: ObjectId(2),
                config_name: "c".to_owned(),
                target: target("/c"),
            }],
            ..ContainerSpec::default()
        };
        let mut task = Task { slot, ..Task::default() };
        task.spec.runtime = Runtime::Container(spec.into());
        let file = |data: &str, is_template| File { data: Arc::new(Sensitive(data.into())), is_template };
        let files = [(ObjectId(1), file("hunter2", false)), (ObjectId(2), file(template, true))].into();
        let launch = prepare(task, &NodeFields::default(), &files)?;
        Ok(String::from_utf8_lossy(&launch.configs[0].data.0).into_owned())
    }

    #[test]
    fn a_config_chooses_a_secret_by_slot_and_a_missing_one_is_named() {
        let by_slot = r#"{{ printf "t%s" .Task.Slot | secret }} {{env "S"}}"#;
        assert_eq!(config(1, by_slot).unwrap(), "hunter2 1");
        assert!(config(3, by_slot).is_err_and(|error| error.to_string().contains("no secret with the target t3")));
    }

    #[test]
    fn an_error_never_shows_secret_data() {
        let error = config(1, r#"{{secret "t1" | config}}"#).expect_err("there is no such config").to_string();
        assert_eq!(error, "the template of config c: line 1 cannot be expanded");
    }
}
