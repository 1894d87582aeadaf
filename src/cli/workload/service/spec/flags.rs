//! The flags that describe a service. They have no default values, because in an update a flag that is absent must
//! leave its field alone.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::Args;

use super::networks::{self, NetworkFlag};
use skep_base::types::object::{
    CredentialSpec, FailureAction, GenericResource, Isolation, Mount, ResolutionMode, RestartCondition, ServiceMode,
    Ulimit, UpdateOrder,
};
use skep_base::types::workload::devices::Device;
use skep_deploy::command::parse;
use skep_deploy::syntax::mounts;
use skep_deploy::syntax::ports::{self, Ports};
use skep_deploy::syntax::values::{self, FileReference, Words};

/// What `service create` takes.
#[derive(Clone, Debug, Args)]
pub struct CreateFlags {
    /// The image, or `host` to run a process on the node; then the command and its arguments. Options come before it
    #[arg(value_names = ["IMAGE", "COMMAND"], required = true, num_args = 1.., trailing_var_arg = true)]
    pub words: Vec<String>,
    /// The service's name
    #[arg(long, value_name = "NAME")]
    pub name: String,
    /// replicated, global, replicated-job or global-job [default: replicated]
    #[arg(long, value_name = "MODE", value_parser = values::mode)]
    pub mode: Option<ServiceMode>,
    #[command(flatten)]
    pub additions: Additions<false>,
    #[command(flatten)]
    pub settings: SettingFlags,
}

/// What `service update` takes.
#[derive(Clone, Debug, Args)]
pub struct UpdateFlags {
    /// The image, or `host` to run a process on the node
    #[arg(long, value_name = "IMAGE")]
    pub image: Option<String>,
    /// The command and its arguments, split as a shell does
    #[arg(long, value_name = "COMMAND", value_parser = values::words, allow_hyphen_values = true)]
    pub args: Option<Words>,
    /// Replace the tasks even if nothing has changed
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub additions: Additions<true>,
    #[command(flatten)]
    pub removals: Removals,
    #[command(flatten)]
    pub settings: SettingFlags,
}

/// The flags with a single value.
#[derive(Clone, Debug, Args)]
pub struct SettingFlags {
    #[command(flatten)]
    pub process: ProcessFlags,
    #[command(flatten)]
    pub scheduling: SchedulingFlags,
    #[command(flatten)]
    pub restart: RestartFlags,
    #[command(flatten)]
    pub health: HealthFlags,
    #[command(flatten)]
    pub update: UpdateConfigFlags,
    #[command(flatten)]
    pub rollback: RollbackConfigFlags,
    #[command(flatten)]
    pub container: ContainerFlags,
}

/// How a task is started and stopped.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Process")]
pub struct ProcessFlags {
    /// The words before the command, split as a shell does; replaces the entry point of an image
    #[arg(long, value_name = "COMMAND", value_parser = values::words, allow_hyphen_values = true)]
    pub entrypoint: Option<Words>,
    /// The user to run as, by name or number
    #[arg(long, value_name = "USER[:GROUP]", short)]
    pub user: Option<String>,
    /// The working directory
    #[arg(long, value_name = "DIR", short)]
    pub workdir: Option<String>,
    /// The signal that asks a task to stop [default: SIGTERM]
    #[arg(long, value_name = "SIGNAL")]
    pub stop_signal: Option<String>,
    /// Time to stop before a task is killed [default: 10s]
    #[arg(long, value_name = "DURATION", value_parser = values::duration_ms)]
    pub stop_grace_period: Option<u64>,
    /// Added to the out-of-memory score, -1000 to 1000
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub oom_score_adj: Option<i64>,
}

/// How many tasks run, and with which resources.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Replicas and resources")]
pub struct SchedulingFlags {
    /// The number of tasks; for a job, of completions [default: 1]
    #[arg(long, value_name = "N", value_parser = values::task_count)]
    pub replicas: Option<u64>,
    /// Tasks of a job that run at once [default: --replicas]
    #[arg(long, value_name = "N", value_parser = values::task_count)]
    pub max_concurrent: Option<u64>,
    /// The most tasks on one node; 0 is no limit
    #[arg(long, value_name = "N")]
    pub replicas_max_per_node: Option<u64>,
    /// CPUs that a task may use, such as 0.5
    #[arg(long, value_name = "CPUS", value_parser = values::nano_cpus)]
    pub limit_cpu: Option<i64>,
    /// Memory that a task may use, such as 512M
    #[arg(long, value_name = "SIZE", value_parser = values::bytes)]
    pub limit_memory: Option<i64>,
    /// Processes that a task may have; 0 is no limit
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub limit_pids: Option<i64>,
    /// CPUs set aside for a task
    #[arg(long, value_name = "CPUS", value_parser = values::nano_cpus)]
    pub reserve_cpu: Option<i64>,
    /// Memory set aside for a task
    #[arg(long, value_name = "SIZE", value_parser = values::bytes)]
    pub reserve_memory: Option<i64>,
}

/// The restart policy.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Restarts")]
pub struct RestartFlags {
    /// none, on-failure or any [default: any]
    #[arg(long, value_name = "CONDITION", value_parser = values::restart_condition)]
    pub restart_condition: Option<RestartCondition>,
    /// The pause before a restart [default: 5s]
    #[arg(long, value_name = "DURATION", value_parser = values::duration_ms)]
    pub restart_delay: Option<u64>,
    /// Restarts of a slot before giving up; 0 is no limit
    #[arg(long, value_name = "N")]
    pub restart_max_attempts: Option<u64>,
    /// The time in which attempts are counted; 0 is for ever
    #[arg(long, value_name = "DURATION", value_parser = values::duration_ms)]
    pub restart_window: Option<u64>,
}

/// The health check.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Health check")]
pub struct HealthFlags {
    /// A shell command that exits 0 while the task is healthy
    #[arg(long, value_name = "COMMAND")]
    pub health_cmd: Option<String>,
    /// Time between checks [default: 30s]
    #[arg(long, value_name = "DURATION", value_parser = values::duration_ms)]
    pub health_interval: Option<u64>,
    /// Time that a check may take [default: 30s]
    #[arg(long, value_name = "DURATION", value_parser = values::duration_ms)]
    pub health_timeout: Option<u64>,
    /// Failures in a row that make a task unhealthy [default: 3]
    #[arg(long, value_name = "N")]
    pub health_retries: Option<u32>,
    /// Time after the start in which failures do not count
    #[arg(long, value_name = "DURATION", value_parser = values::duration_ms)]
    pub health_start_period: Option<u64>,
    /// Time between checks during the start period
    #[arg(long, value_name = "DURATION", value_parser = values::duration_ms)]
    pub health_start_interval: Option<u64>,
    /// Run no health check, not even the image's
    #[arg(long, conflicts_with_all = ["health_cmd", "health_interval", "health_timeout", "health_retries", "health_start_period", "health_start_interval"])]
    pub no_healthcheck: bool,
}

/// How tasks are replaced in an update.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Updates")]
pub struct UpdateConfigFlags {
    /// Tasks replaced at once; 0 is all [default: 1]
    #[arg(long, value_name = "N")]
    pub update_parallelism: Option<u64>,
    /// The pause between replacements [default: 0s]
    #[arg(long, value_name = "DURATION", value_parser = values::duration_ms)]
    pub update_delay: Option<u64>,
    /// How long a new task is watched for failure [default: 5s]
    #[arg(long, value_name = "DURATION", value_parser = values::duration_ms)]
    pub update_monitor: Option<u64>,
    /// pause, continue or rollback [default: pause]
    #[arg(long, value_name = "ACTION", value_parser = values::failure_action)]
    pub update_failure_action: Option<FailureAction>,
    /// The share of tasks that may fail, 0 to 1 [default: 0]
    #[arg(long, value_name = "RATIO")]
    pub update_max_failure_ratio: Option<f32>,
    /// stop-first or start-first [default: stop-first]
    #[arg(long, value_name = "ORDER", value_parser = values::order)]
    pub update_order: Option<UpdateOrder>,
}

/// How tasks are replaced in a rollback.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Rollbacks")]
pub struct RollbackConfigFlags {
    /// Tasks replaced at once; 0 is all [default: 1]
    #[arg(long, value_name = "N")]
    pub rollback_parallelism: Option<u64>,
    /// The pause between replacements [default: 0s]
    #[arg(long, value_name = "DURATION", value_parser = values::duration_ms)]
    pub rollback_delay: Option<u64>,
    /// How long a new task is watched for failure [default: 5s]
    #[arg(long, value_name = "DURATION", value_parser = values::duration_ms)]
    pub rollback_monitor: Option<u64>,
    /// pause or continue [default: pause]
    #[arg(long, value_name = "ACTION", value_parser = values::failure_action)]
    pub rollback_failure_action: Option<FailureAction>,
    /// The share of tasks that may fail, 0 to 1 [default: 0]
    #[arg(long, value_name = "RATIO")]
    pub rollback_max_failure_ratio: Option<f32>,
    /// stop-first or start-first [default: stop-first]
    #[arg(long, value_name = "ORDER", value_parser = values::order)]
    pub rollback_order: Option<UpdateOrder>,
}

/// What only containers have.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Containers")]
pub struct ContainerFlags {
    /// The host name
    #[arg(long, value_name = "NAME")]
    pub hostname: Option<String>,
    /// Run an init as process 1
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub init: Option<bool>,
    /// Give it a terminal
    #[arg(long, value_name = "BOOL", short, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub tty: Option<bool>,
    /// Make the root file system read-only
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub read_only: Option<bool>,
    /// Give it all capabilities and all devices of its node, without confinement
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub privileged: Option<bool>,
    /// The size of /dev/shm; 0 restores the default [default: 64M]
    #[arg(long, value_name = "BYTES", value_parser = values::bytes)]
    pub shm_size: Option<i64>,
    /// vip or dnsrr [default: vip]
    #[arg(long, value_name = "MODE", value_parser = values::endpoint_mode)]
    pub endpoint_mode: Option<ResolutionMode>,
    /// The engine's logging driver
    #[arg(long, value_name = "DRIVER")]
    pub log_driver: Option<String>,
    /// An option of the logging driver; may be repeated
    #[arg(long, value_name = "K=V", value_parser = parse::pair)]
    pub log_opt: Vec<(String, String)>,
    /// default, process or hyperv (Windows)
    #[arg(long, value_name = "MODE", value_parser = values::isolation)]
    pub isolation: Option<Isolation>,
    /// The credential spec of a managed service account (Windows)
    #[arg(long, value_name = "SPEC", value_parser = values::credential_spec)]
    pub credential_spec: Option<CredentialSpec>,
    /// Give the nodes the credentials that `docker login` has stored for the image
    #[arg(long)]
    pub with_registry_auth: bool,
    /// Do not ask the registry for the digest of the image's tag; SKEP_RESOLVE_IMAGE=never does the same
    #[arg(long)]
    pub no_resolve_image: bool,
}

/// The flags that add to a list or replace an entry. In an update their names end in `-add`.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Lists (each may be repeated)")]
pub struct Additions<const UPDATE: bool> {
    /// A variable; a name alone takes its value from this environment
    #[arg(long = if UPDATE { "env-add" } else { "env" }, value_name = "NAME[=VALUE]", short = (!UPDATE).then_some('e'))]
    pub env: Vec<String>,
    /// A file of NAME=VALUE lines, or `-` for standard input
    #[arg(long, value_name = "FILE|-")]
    pub env_file: Vec<PathBuf>,
    /// A label of the service; see `skep help labels` for settings
    #[arg(long = if UPDATE { "label-add" } else { "label" }, value_name = "K[=V]", value_parser = values::label, short = (!UPDATE).then_some('l'))]
    pub label: Vec<(String, String)>,
    /// A port: [PUBLISHED:]TARGET[/udp], or target=80,published=8080,protocol=tcp,mode=host
    #[arg(long = if UPDATE { "publish-add" } else { "publish" }, value_name = "PORT", value_parser = ports::parse, short = (!UPDATE).then_some('p'))]
    pub publish: Vec<Ports>,
    /// An HTTPS route: HOST:PORT, or host=shop.example.com,path=/api,port=80
    #[arg(long = if UPDATE { "route-add" } else { "route" }, value_name = "ROUTE", value_parser = super::routes::parse)]
    pub route: Vec<String>,
    /// A secret: NAME, or source=NAME,target=FILE,uid=U,gid=G,mode=0400
    #[arg(long = if UPDATE { "secret-add" } else { "secret" }, value_name = "SECRET", value_parser = values::file_reference)]
    pub secret: Vec<FileReference>,
    /// A config, written like a secret
    #[arg(long = if UPDATE { "config-add" } else { "config" }, value_name = "CONFIG", value_parser = values::file_reference)]
    pub config: Vec<FileReference>,
    /// A condition on nodes, such as node.labels.disk==ssd
    #[arg(long = if UPDATE { "constraint-add" } else { "constraint" }, value_name = "EXPRESSION")]
    pub constraint: Vec<String>,
    /// Spread tasks over the values of a label, such as spread=node.labels.zone
    #[arg(long = if UPDATE { "placement-pref-add" } else { "placement-pref" }, value_name = "PREFERENCE", value_parser = values::preference)]
    pub placement_pref: Vec<String>,
    /// Resources set aside for a task, such as gpu=2
    #[arg(long = if UPDATE { "generic-resource-add" } else { "generic-resource" }, value_name = "KIND=N", value_parser = values::generic_resource)]
    pub generic_resource: Vec<GenericResource>,
    /// A limit of each process, such as nofile=1024:4096
    #[arg(long = if UPDATE { "ulimit-add" } else { "ulimit" }, value_name = "NAME=SOFT[:HARD]", value_parser = values::ulimit)]
    pub ulimit: Vec<Ulimit>,
    /// A supplementary group
    #[arg(long = if UPDATE { "group-add" } else { "group" }, value_name = "GROUP")]
    pub group: Vec<String>,
    /// A mount of a container, such as type=bind,source=/srv,target=/data,readonly
    #[arg(long = if UPDATE { "mount-add" } else { "mount" }, value_name = "MOUNT", value_parser = mounts::parse)]
    pub mount: Vec<Mount>,
    /// A network: its name, or name=NETWORK[,alias=ALIAS]...
    #[arg(long = if UPDATE { "network-add" } else { "network" }, value_name = "NETWORK", value_parser = networks::parse)]
    pub network: Vec<NetworkFlag>,
    /// A label of each container
    #[arg(long = if UPDATE { "container-label-add" } else { "container-label" }, value_name = "K[=V]", value_parser = values::label)]
    pub container_label: Vec<(String, String)>,
    /// An entry of a container's hosts file
    #[arg(long = if UPDATE { "host-add" } else { "host" }, value_name = "NAME:IP", value_parser = values::host)]
    pub host: Vec<String>,
    /// A DNS server of a container
    #[arg(long = if UPDATE { "dns-add" } else { "dns" }, value_name = "IP")]
    pub dns: Vec<IpAddr>,
    /// A resolver option of a container
    #[arg(long = if UPDATE { "dns-option-add" } else { "dns-option" }, value_name = "OPTION")]
    pub dns_option: Vec<String>,
    /// A search domain of a container
    #[arg(long = if UPDATE { "dns-search-add" } else { "dns-search" }, value_name = "DOMAIN")]
    pub dns_search: Vec<String>,
    /// A kernel parameter of a container
    #[arg(long = if UPDATE { "sysctl-add" } else { "sysctl" }, value_name = "K=V", value_parser = parse::pair)]
    pub sysctl: Vec<(String, String)>,
    /// A device of the node; a task runs only on a node that has it
    #[arg(long = if UPDATE { "device-add" } else { "device" }, alias = if UPDATE { "device" } else { "device-add" }, value_name = "PATH[:PATH][:rwm]", value_parser = Device::parse)]
    pub device: Vec<Device>,
    /// A capability that a container gets
    #[arg(long, value_name = "CAPABILITY", value_parser = values::capability)]
    pub cap_add: Vec<String>,
    /// A capability that a container loses
    #[arg(long, value_name = "CAPABILITY", value_parser = values::capability)]
    pub cap_drop: Vec<String>,
}

/// The flags that remove from a list.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Removing from lists (each may be repeated)")]
pub struct Removals {
    /// A variable
    #[arg(long, value_name = "NAME")]
    pub env_rm: Vec<String>,
    /// A label of the service
    #[arg(long, value_name = "K")]
    pub label_rm: Vec<String>,
    /// A published port, by its target port; in both modes, unless mode= names one
    #[arg(long, value_name = "PORT", value_parser = ports::parse)]
    pub publish_rm: Vec<Ports>,
    /// An HTTPS route
    #[arg(long, value_name = "HOST[/PATH]")]
    pub route_rm: Vec<String>,
    /// A secret
    #[arg(long, value_name = "NAME")]
    pub secret_rm: Vec<String>,
    /// A config
    #[arg(long, value_name = "NAME")]
    pub config_rm: Vec<String>,
    /// A constraint
    #[arg(long, value_name = "EXPRESSION")]
    pub constraint_rm: Vec<String>,
    /// A placement preference
    #[arg(long, value_name = "PREFERENCE", value_parser = values::preference)]
    pub placement_pref_rm: Vec<String>,
    /// A generic resource
    #[arg(long, value_name = "KIND")]
    pub generic_resource_rm: Vec<String>,
    /// A ulimit
    #[arg(long, value_name = "NAME")]
    pub ulimit_rm: Vec<String>,
    /// A supplementary group
    #[arg(long, value_name = "GROUP")]
    pub group_rm: Vec<String>,
    /// A mount, by its target
    #[arg(long, value_name = "PATH")]
    pub mount_rm: Vec<String>,
    /// A network, by its name
    #[arg(long, value_name = "NETWORK")]
    pub network_rm: Vec<String>,
    /// A label of each container
    #[arg(long, value_name = "K")]
    pub container_label_rm: Vec<String>,
    /// An entry of the hosts file
    #[arg(long, value_name = "NAME[:IP]")]
    pub host_rm: Vec<String>,
    /// A DNS server
    #[arg(long, value_name = "IP")]
    pub dns_rm: Vec<String>,
    /// A resolver option
    #[arg(long, value_name = "OPTION")]
    pub dns_option_rm: Vec<String>,
    /// A search domain
    #[arg(long, value_name = "DOMAIN")]
    pub dns_search_rm: Vec<String>,
    /// A kernel parameter
    #[arg(long, value_name = "K")]
    pub sysctl_rm: Vec<String>,
    /// A device, by its path on the node or in the container
    #[arg(long, value_name = "PATH")]
    pub device_rm: Vec<String>,
}
