//! A task as the shim sees it. The daemon makes it from a [`Launch`], with the defaults filled in.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use serde::{Deserialize, Serialize};

use super::journal::JournalFields;
use crate::executor::health::HealthCheck;
use crate::executor::ignored::Ignored;
use crate::executor::spec::{DEFAULT_PATH, FileSpec, Limits, resource_variables};
use crate::executor::stop::DEFAULT_STOP_GRACE_MS;
use crate::executor::stores::{check_other_store, docker_roots, podman_root};
use crate::executor::{Launch, NodeInfo, Restart, TaskFile};
use crate::linux::procfs::TASK_ID_VARIABLE;
use crate::oci::bundle::{Plan, helper_command};
use crate::oci::volumes::Volumes;
use skep_base::sys::error::Context as _;
use skep_base::types::ObjectId;
use skep_base::types::labels::{DRAIN, FILTERS_TASK_PORTS, KEEPS_UNHEALTHY, PROCESS_USER};
use skep_base::types::object::{Mount, PortConfig, PublishMode, Task, Ulimit};
use skep_base::types::workload::addresses;
use skep_base::types::workload::defaults::ProcessUser;
use skep_base::types::workload::details::Notes;
use skep_base::types::workload::process::{Rotation, signal_number};
use skep_base::types::workload::volumes::{check_not_vanished, existing_names};

#[derive(Debug, Serialize, Deserialize)]
pub struct ProcessSpec {
    pub id: ObjectId,
    pub argv: Vec<String>,
    /// Without the variables whose values the shim chooses.
    pub env: BTreeMap<String, String>,
    /// Empty means a scratch directory.
    pub dir: String,
    /// `USER` or `USER:GROUP`; empty means the default.
    pub user: String,
    /// The uid that the swarm has given to the service, in place of `nobody` as the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub given_uid: Option<u32>,
    pub groups: Vec<String>,
    pub ulimits: Vec<Ulimit>,
    pub oom_score_adj: i64,
    pub no_new_privileges: bool,
    pub limits: Limits,
    pub stop_signal: i32,
    pub stop_grace_ms: u64,
    /// The longest wait for its connections, if the service sets one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain_limit_ms: Option<u64>,
    /// `None` keeps no log.
    pub rotation: Option<Rotation>,
    /// The fields of its lines in the journal, if it has the log driver `journald`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub journal: Option<JournalFields>,
    pub health_check: Option<HealthCheck>,
    /// An unhealthy task is not stopped.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_unhealthy: bool,
    /// It is the task of a job, and gets a keeper.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_job: bool,
    /// Its keeper is also its guard.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_exclusive: bool,
    /// It gets a socket for maps.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_maps: bool,
    pub ports: Vec<PortConfig>,
    #[serde(default)]
    pub port_filter: PortFilter,
    pub secrets: Vec<FileSpec>,
    pub configs: Vec<FileSpec>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<Mount>,
    /// The names of the pinned volumes with which a task has run before.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub existing_volumes: Vec<String>,
    /// For its notes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restart: Option<Restart>,
}

/// Which task ports of a process are closed to machines outside the swarm.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PortFilter {
    /// All of them are. That is false for a service that is older than the default.
    pub has_all: bool,
    /// The target ports of protected routes. The process must not start unless they are filtered.
    pub protected_targets: BTreeSet<u16>,
}

/// A built-in container. Its ports and files are reserved, and its network namespace exists.
#[derive(Debug, Serialize, Deserialize)]
pub struct ContainerSpec {
    pub plan: Plan,
    /// For its status.
    pub ports: Vec<PortConfig>,
    pub rotation: Option<Rotation>,
    /// The fields of its lines in the journal, if it has the log driver `journald`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub journal: Option<JournalFields>,
    /// The shortest time between the order to stop and the stop signal. Zero if the task is behind no balancer.
    pub drain_ms: u64,
    /// The longest wait for its connections, if the service sets one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain_limit_ms: Option<u64>,
    /// An unhealthy task is not stopped.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_unhealthy: bool,
    /// It is the task of a job, and gets a keeper.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_job: bool,
    /// Its keeper is also its guard.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_exclusive: bool,
    /// It gets a socket for maps.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_maps: bool,
    /// For its status. `None` from a daemon of 0.3.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notes: Option<Notes>,
    /// The notes as parts of a message, which is how 0.3.0 sends and reads them.
    pub warnings: Vec<String>,
    /// The task has ended, and is to run again. The daemon sends no request for a container twice.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_restart: bool,
}

impl ProcessSpec {
    /// The error says why the task is rejected.
    pub fn new(launch: &Launch, node: &NodeInfo) -> io::Result<Self> {
        let task = &launch.task;
        let container = task.spec.container().context("the task is not a process")?;
        let argv: Vec<String> = match task.awaits_client() {
            true => helper_command(&["idle"]),
            false => container.command.iter().chain(&container.args).cloned().collect(),
        };
        if argv.is_empty() {
            bail!("the task has no command, and the image `host` has no default command");
        }
        let own = Volumes::of(&node.data_dir);
        // The caller must not wait for an engine, so only the directories that engines are known to have count.
        let on_engine = |name: &str| {
            docker_roots(&node.data_dir)
                .into_iter()
                .chain([podman_root()])
                .any(|root| root.join("volumes").join(name).is_dir())
        };
        let is_only_there = |name: &str| io::Result::Ok(!own.is_whole(name)? && on_engine(name));
        check_other_store(task, &node.hostname, is_only_there)?;
        let mut ignored = Ignored(Vec::new());
        let journal = JournalFields::of(task, None, &mut ignored);
        check_not_vanished(task, |name| own.is_whole(name))?;
        let labels = &task.service_annotations.labels;
        let files = |files: &[TaskFile]| files.iter().map(FileSpec::of).collect();
        Ok(Self {
            id: task.id,
            argv,
            env: environment(task, &container.env, node),
            dir: container.dir.clone(),
            user: container.user.clone(),
            given_uid: PROCESS_USER.of(labels).and_then(ProcessUser::uid),
            groups: container.groups.clone(),
            ulimits: container.ulimits.clone(),
            oom_score_adj: container.oom_score_adj,
            no_new_privileges: container.privileges.as_ref().is_some_and(|privileges| privileges.no_new_privileges),
            limits: Limits::new(task.spec.resources.as_ref(), container.pids_limit),
            stop_signal: if task.awaits_client() {
                libc::SIGKILL
            } else {
                signal_number(&container.stop_signal).map_err(io::Error::other)?
            },
            stop_grace_ms: container.stop_grace_period_ms.unwrap_or(DEFAULT_STOP_GRACE_MS),
            drain_limit_ms: DRAIN.of(labels),
            rotation: Rotation::of(task.log_driver.as_ref().or(task.spec.log_driver.as_ref()))
                .map_err(io::Error::other)?,
            journal,
            health_check: container.healthcheck.as_ref().map(HealthCheck::new).transpose()?.flatten(),
            keeps_unhealthy: KEEPS_UNHEALTHY.of(labels),
            is_job: task.job_iteration.is_some(),
            is_exclusive: task.is_exclusive(),
            has_maps: task.has_maps(),
            ports: task.endpoint.as_ref().map(|endpoint| endpoint.spec.ports.clone()).unwrap_or_default(),
            port_filter: PortFilter {
                has_all: FILTERS_TASK_PORTS.of(labels),
                protected_targets: addresses::protected_targets(labels),
            },
            secrets: files(&launch.secrets),
            configs: files(&launch.configs),
            volumes: container.mounts.clone(),
            existing_volumes: existing_names(task).map(str::to_owned).collect(),
            warnings: ignored.0,
            restart: launch.restart.clone(),
        })
    }

    /// The ports that the task had before its restart in place.
    pub fn former_ports(&self) -> &[PortConfig] {
        self.restart.as_ref().map_or(&[], |restart| &restart.ports)
    }

    pub fn has_files(&self) -> bool {
        !self.secrets.is_empty() || !self.configs.is_empty()
    }
}

fn environment(task: &Task, entries: &[String], node: &NodeInfo) -> BTreeMap<String, String> {
    let mut env = BTreeMap::from([("PATH".to_owned(), DEFAULT_PATH.to_owned())]);
    // As in Docker, a name without a value sets nothing.
    let pairs = entries.iter().filter_map(|entry| entry.split_once('='));
    env.extend(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let has_port = |mode| task.endpoint.iter().flat_map(|it| &it.spec.ports).any(|port| port.publish_mode == mode);
    let host = node.exposure.process_ip(node.listen_ip, has_port(PublishMode::Ingress), has_port(PublishMode::Host));
    let own = [
        (TASK_ID_VARIABLE, task.id.to_string()),
        ("SKEP_TASK_NAME", task.full_name()),
        ("SKEP_TASK_SLOT", task.slot_name()),
        ("SKEP_SERVICE_ID", task.service_id.map(|id| id.to_string()).unwrap_or_default()),
        ("SKEP_SERVICE_NAME", task.service_annotations.name.clone()),
        ("SKEP_NODE_ID", node.id.to_string()),
        ("SKEP_NODE_NAME", node.hostname.clone()),
        ("SKEP_HOST", host.to_string()),
    ];
    env.extend(own.map(|(name, value)| (name.to_owned(), value)));
    env.extend(resource_variables(task));
    env
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::object::GenericResource;

    #[test]
    fn the_spec_overrides_the_path_but_not_the_identity_of_the_task() {
        let named = |value: &str| GenericResource::Named { kind: "gpu".to_owned(), value: value.to_owned() };
        let task = Task { slot: 3, assigned_generic_resources: vec![named("a"), named("b")], ..Task::default() };
        let node = NodeInfo {
            id: skep_base::types::NodeId(1),
            hostname: "n1".to_owned(),
            data_dir: "/data".into(),
            listen_ip: [127, 0, 0, 9].into(),
            manager: Default::default(),
            exposure: Default::default(),
        };
        let entries = ["PATH=/opt", "SKEP_TASK_SLOT=9", "A=b=c", "UNSET"].map(str::to_owned);
        let env = environment(&task, &entries, &node);
        let values = ["PATH", "SKEP_TASK_SLOT", "A", "SKEP_HOST", "DOCKER_RESOURCE_GPU"].map(|name| &env[name]);
        assert_eq!(values, ["/opt", "3", "b=c", "127.0.0.9", "a,b"]);
        assert!(!env.contains_key("UNSET"));
    }
}
