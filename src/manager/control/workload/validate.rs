//! Validates a service's spec, independently of the store. Every error names the field.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::super::validate::attributes;
use crate::constraint::{self, Constraint};
use crate::orchestrator::record::MAX_ATTEMPTS_IN_WINDOW;
use crate::settings;
use skep_base::template::{Context, NodeFields};
use skep_base::types::labels::{self, SCHEDULE};
use skep_base::types::object::*;
use skep_base::types::workload::https::mounted;
use skep_base::types::workload::process::{
    LOG_DRIVERS, Rotation, ULIMITS, check_ulimits, signal_number, unknown_log_options,
};
use skep_base::types::workload::{DOCKER_EXECUTOR, PROCESS_EXECUTOR};
use skep_base::types::{Code, NodeId, Status};

const MAX_NAME_LENGTH: usize = 63;
/// The maximum of any resource quantity, chosen so that sums of reservations cannot overflow.
const MAX_QUANTITY: i64 = 1 << 50;
const MIN_MEMORY_BYTES: i64 = 4 << 20;
const MIN_NANO_CPUS: i64 = 1_000_000;
const HEARTBEAT_MS: std::ops::RangeInclusive<u64> = 100..=3_600_000;

pub(super) type Checked = Result<(), Status>;

pub(super) fn demand(holds: bool, message: impl FnOnce() -> String, hint: &str) -> Checked {
    if holds { Ok(()) } else { Err(invalid(message(), hint)) }
}

pub(super) fn invalid(message: String, hint: &str) -> Status {
    Status::new(Code::InvalidArgument, message).with_hint(hint)
}

pub(super) fn heartbeat(period_ms: u64) -> Checked {
    let message = || "--heartbeat must be from 100ms to 1h".to_owned();
    demand(HEARTBEAT_MS.contains(&period_ms), message, "a node is down after six periods; the default is 5s")
}

pub fn service(spec: &ServiceSpec) -> Checked {
    settings::limits::check(spec)?;
    name(&spec.annotations.name)?;
    attributes([&spec.annotations.labels])?;
    labels::check(&spec.annotations.labels)?;
    let has_schedule = spec.annotations.labels.contains_key(SCHEDULE.key);
    let message = || format!("label {}: only a job can have a schedule", SCHEDULE.key);
    demand(
        !has_schedule || spec.mode.is_job(),
        message,
        "add `--mode replicated-job`, or in a file `deploy.mode: replicated-job`",
    )?;
    let has_update = spec.update.is_some() || spec.rollback.is_some();
    let message = || "a job has no update or rollback settings".to_owned();
    demand(!(spec.mode.is_job() && has_update), message, "leave out the --update-* and --rollback-* flags")?;
    update_config("update", spec.update)?;
    update_config("rollback", spec.rollback)?;
    spec.endpoint.as_ref().map_or(Ok(()), endpoint)?;
    settings::routes::check(spec)?;
    settings::backup::dump(spec)?;
    spec.task.resources.as_ref().map_or(Ok(()), resources)?;
    spec.task.placement.as_ref().map_or(Ok(()), placement)?;
    let restart = spec.task.restart.unwrap_or_default();
    let message = || format!("restart-max-attempts: at most {MAX_ATTEMPTS_IN_WINDOW} with a window");
    demand(restart.window_ms == 0 || restart.max_attempts <= MAX_ATTEMPTS_IN_WINDOW, message, "0 means no limit")?;
    let message = || "resource references are not supported".to_owned();
    demand(spec.task.resource_references.is_empty(), message, "use secrets and configs")?;
    certificates(spec)?;
    super::docker_socket::check(spec)?;
    super::devices::check(spec)?;
    super::exclusive::check(spec)?;
    super::networks::check_attachments(&spec.task)?;
    runtime(spec)
}

/// Checks that each file of a mounted certificate has a place of its own among the task's secrets.
fn certificates(spec: &ServiceSpec) -> Checked {
    let mounts = mounted::of(&spec.annotations.labels);
    if mounts.is_empty() {
        return Ok(());
    }
    let refusal = |why: String, hint: &str| Err(invalid(format!("label {}: {why}", mounted::LABEL), hint));
    let Some(container) = spec.task.container() else {
        return refusal("only containers and processes can mount a certificate".to_owned(), "remove the label");
    };
    if mounts.len() > mounted::MAX_PER_SERVICE {
        let why = format!("a service mounts at most {} certificates", mounted::MAX_PER_SERVICE);
        return refusal(why, "use a wildcard, or add a certificate with several names");
    }

    // A process gets each file under its base name. A container gets a relative one under `/run/secrets`.
    let place = |target: &FileTarget| {
        let path = Path::new("/run/secrets").join(&target.name);
        if container.is_host() { path.file_name().map(PathBuf::from).unwrap_or_default() } else { path }
    };
    let mut taken: BTreeSet<PathBuf> =
        container.secrets.iter().filter_map(|it| it.target.as_ref()).map(place).collect();
    for target in mounts.iter().flat_map(|mount| [&mount.chain, &mount.key]) {
        if !taken.insert(place(target)) {
            let why = format!("{:.120} is also the name of a secret or of another certificate's file", target.name);
            return refusal(why, "name the files with chain=FILE and key=FILE");
        }
    }
    Ok(())
}

/// Checks a service name by Docker's rule: a DNS label that may also contain `_`.
fn name(name: &str) -> Checked {
    let is_inner = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    let has_ends =
        [name.bytes().next(), name.bytes().last()].iter().all(|end| end.is_some_and(|it| it.is_ascii_alphanumeric()));
    let message = || format!("name: {name:.80?} is not a valid service name");
    let hint = "use at most 63 letters, digits, - and _, with a letter or digit at both ends";
    demand(has_ends && name.len() <= MAX_NAME_LENGTH && name.bytes().all(is_inner), message, hint)
}

fn update_config(what: &str, config: Option<UpdateConfig>) -> Checked {
    let Some(config) = config else { return Ok(()) };
    let message = || format!("{what}-max-failure-ratio must be from 0 to 1");
    demand((0.0..=1.0).contains(&config.max_failure_ratio), message, "0.2 tolerates one failed slot in five")?;
    let message = || "rollback-failure-action cannot be rollback".to_owned();
    demand(what == "update" || config.failure_action != FailureAction::Rollback, message, "use pause or continue")
}

fn endpoint(endpoint: &EndpointSpec) -> Checked {
    let mut published = BTreeSet::new();
    for port in &endpoint.ports {
        let is_port = (1..=65_535).contains(&port.target_port) && port.published_port <= 65_535;
        demand(is_port, || "publish: a port is a number from 1 to 65535".to_owned(), "such as `--publish 8080:80`")?;
        let is_ingress = port.publish_mode == PublishMode::Ingress;
        let message = || "publish: SCTP is not supported in ingress mode".to_owned();
        demand(!is_ingress || port.protocol != Protocol::Sctp, message, "publish it with mode=host")?;
        let message = || "publish: a port in ingress mode cannot be used with endpoint-mode dnsrr".to_owned();
        demand(!is_ingress || endpoint.mode == ResolutionMode::VirtualIp, message, "publish it with mode=host")?;
        let is_new = port.published_port == 0 || published.insert((port.protocol, port.published_port));
        demand(is_new, || format!("publish: port {} is published twice", port.published_port), "remove one of them")?;
    }
    Ok(())
}

fn resources(resources: &ResourceRequirements) -> Checked {
    let limits = resources.limits.unwrap_or_default();
    let none = ResourceReservations::default();
    let reserved = resources.reservations.as_ref().unwrap_or(&none);
    for (field, value, least, shown, most) in [
        ("limit-cpu", limits.nano_cpus, MIN_NANO_CPUS, "0.001", "1125899"),
        ("reserve-cpu", reserved.nano_cpus, MIN_NANO_CPUS, "0.001", "1125899"),
        ("limit-memory", limits.memory_bytes, MIN_MEMORY_BYTES, "4MiB", "1024TiB"),
        ("reserve-memory", reserved.memory_bytes, MIN_MEMORY_BYTES, "4MiB", "1024TiB"),
        ("limit-pids", limits.pids, 1, "1", "2^50"),
    ] {
        demand(value == 0 || value >= least, || format!("{field} must be at least {shown}"), "0 means none")?;
        demand(value <= MAX_QUANTITY, || format!("{field} must be at most {most}"), "check its unit")?;
    }
    for resource in &reserved.generic {
        let GenericResource::Discrete { kind, value } = resource else { continue };
        let is_valid = !kind.is_empty() && (1..=MAX_QUANTITY).contains(value);
        let message = || "generic-resource: a service asks for a kind, with a count from 1 to 2^50".to_owned();
        demand(is_valid, message, "such as `--generic-resource gpu=1`")?;
    }
    Ok(())
}

fn placement(placement: &Placement) -> Checked {
    for text in &placement.constraints {
        let hint = format!("write KEY==VALUE or KEY!=VALUE; the keys are {}", constraint::KEYS);
        Constraint::parse(text).map_err(|why| invalid(format!("constraint {text:.120}: {why}"), &hint))?;
    }
    let message = || "placement-pref: at most 8 preferences".to_owned();
    demand(placement.preferences.len() <= 8, message, "spread over fewer labels")
}

fn runtime(spec: &ServiceSpec) -> Checked {
    match &spec.task.runtime {
        Runtime::Container(it) => {
            container(it)?;
            templates(spec, it)?;
            if it.is_host() { process(&spec.task, it) } else { Ok(()) }
        }
        Runtime::Generic { kind, .. } => {
            let is_reserved = ["container", "attachment", PROCESS_EXECUTOR, DOCKER_EXECUTOR].contains(&kind.as_str());
            let message = || format!("runtime: {kind:.80?} cannot be the kind of a generic runtime");
            demand(kind.len() >= 3 && !is_reserved, message, "name an executor that the nodes have")
        }
        Runtime::Attachment { .. } => {
            Err(invalid("runtime: a service cannot be an attachment".to_owned(), "name an image"))
        }
    }
}

fn container(spec: &ContainerSpec) -> Checked {
    let is_reference = |c: char| c.is_ascii_alphanumeric() || "._-/:@+[]".contains(c);
    let is_image =
        spec.image.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '[') && spec.image.chars().all(is_reference);
    let message = || format!("image: {:.120?} is not a valid image reference", spec.image);
    demand(is_image, message, "the image `host` runs the command as a process on the node")?;
    let words = [("command", &spec.command), ("args", &spec.args), ("env", &spec.env)];
    for (field, words) in words {
        demand(!words.iter().any(|word| word.contains('\0')), || format!("{field} contains a zero byte"), "remove it")?;
    }
    let is_named = |entry: &String| !entry.is_empty() && !entry.starts_with('=');
    demand(spec.env.iter().all(is_named), || "env: a variable has no name".to_owned(), "write NAME=VALUE")?;
    distinct("mount", spec.mounts.iter().map(|mount| mount.target.as_str()))?;
    let secrets = spec.secrets.iter().map(|it| (&it.secret_name, it.target.as_ref()));
    files("secret", secrets, spec.is_host())?;
    // A config without a target is used by the engine, and does not become a file.
    let configs = spec.configs.iter().filter(|it| spec.is_host() || it.target.is_some());
    files("config", configs.map(|it| (&it.config_name, it.target.as_ref())), spec.is_host())?;
    let test = spec.healthcheck.as_ref().map_or(&[][..], |check| &check.test);
    let is_test = match test.split_first() {
        None => true,
        Some((kind, words)) => {
            kind == "NONE" || kind == "CMD" && !words.is_empty() || kind == "CMD-SHELL" && words.len() == 1
        }
    };
    demand(
        is_test,
        || "health-cmd: a test is NONE, CMD with arguments, or CMD-SHELL with a line".to_owned(),
        "see --help",
    )?;
    let message = || "oom-score-adj must be from -1000 to 1000".to_owned();
    demand((-1000..=1000).contains(&spec.oom_score_adj), message, "0 is the default")?;
    for limit in &spec.ulimits {
        let is_ordered = limit.hard == -1 || (0..=limit.hard).contains(&limit.soft);
        let message = || format!("ulimit {:.40}: the soft limit is above the hard limit", limit.name);
        demand(is_ordered, message, "write NAME=SOFT:HARD; -1 means no limit")?;
    }
    Ok(())
}

/// Checks the targets of secrets or configs. A process task gets each file under its target's base name, so the base
/// names must be distinct.
fn files<'a>(kind: &str, files: impl Iterator<Item = (&'a String, Option<&'a FileTarget>)>, is_host: bool) -> Checked {
    let mut names = Vec::new();
    for (source, target) in files {
        let hint = format!("such as `--{kind} source=NAME,target=FILE,mode=0400`");
        let target = target.ok_or_else(|| invalid(format!("{kind} {source:.80} has no target"), &hint))?;
        let base = target.name.rsplit('/').next().unwrap_or_default();
        let is_file = !["", ".", ".."].contains(&base) && base.len() <= 255 && !target.name.contains(char::is_control);
        demand(is_file, || format!("{kind} {source:.80}: target {:.120?} is not a file name", target.name), &hint)?;
        let is_id = |id: &String| id.is_empty() || id.parse::<u32>().is_ok();
        demand(
            is_id(&target.uid) && is_id(&target.gid),
            || format!("{kind} {source:.80}: uid and gid are numbers"),
            &hint,
        )?;
        names.push(if is_host { base } else { &target.name });
    }
    distinct(kind, names.into_iter())
}

fn distinct<'a>(field: &str, mut targets: impl Iterator<Item = &'a str>) -> Checked {
    let mut seen = BTreeSet::new();
    match targets.find(|target| !seen.insert(*target)) {
        Some(target) => {
            Err(invalid(format!("{field}: two have the target {target:.120}"), "give each a target of its own"))
        }
        None => Ok(()),
    }
}

/// Checks the spec's templates by expanding them for a sample task.
fn templates(spec: &ServiceSpec, container: &ContainerSpec) -> Checked {
    let task = Task { slot: 1, service_annotations: spec.annotations.clone(), ..Task::default() };
    let node = NodeFields { id: NodeId(1), hostname: "node".to_owned(), ..NodeFields::default() };
    let hint =
        "fields are such as {{.Task.Slot}}, {{.Service.Name}} and {{.Node.Hostname}}; {{\"{{\"}} writes two braces";
    Context::new(&task, &node).expand_spec(&mut container.clone()).map_err(|why| invalid(why, hint))
}

/// Checks the spec of a process task, and refuses the settings that need a container.
fn process(task: &TaskSpec, spec: &ContainerSpec) -> Checked {
    let message = || "command: the image host has no command of its own".to_owned();
    let has_program = spec.command.iter().chain(&spec.args).next().is_some_and(|program| !program.is_empty());
    demand(has_program, message, "put it after the image, such as `host sleep 60`")?;
    let privileges = spec.privileges.clone().unwrap_or_default();
    let resources = task.resources.clone().unwrap_or_default();
    let container_only = [
        ("hostname", !spec.hostname.is_empty()),
        ("init", spec.init == Some(true)),
        ("tty", spec.tty),
        ("stdin", spec.open_stdin),
        ("read-only", spec.read_only),
        ("host", !spec.hosts.is_empty()),
        ("dns", spec.dns.as_ref().is_some_and(|dns| *dns != DnsConfig::default())),
        ("isolation", spec.isolation != Isolation::Default),
        ("sysctl", !spec.sysctls.is_empty()),
        ("cap-add", !spec.capability_add.is_empty()),
        ("cap-drop", !spec.capability_drop.is_empty()),
        ("credential-spec", privileges.credential_spec.is_some()),
        ("selinux", privileges.selinux.is_some_and(|context| context != SelinuxContext::default())),
        ("seccomp", matches!(privileges.seccomp, Some(Seccomp::Custom(_)))),
        ("memory-swap", resources.swap_bytes.is_some_and(|bytes| bytes != 0)),
        ("memory-swappiness", resources.memory_swappiness.is_some_and(|value| value != -1)),
    ];
    if let Some((field, _)) = container_only.iter().find(|(_, is_set)| *is_set) {
        let message = format!("{field} needs a container, and the image host runs a plain process");
        return Err(invalid(message, "leave it out: a process has the files, network and host name of its node"));
    }
    signal_number(&spec.stop_signal)
        .map_err(|why| invalid(why, "give --stop-signal a name such as SIGINT, or a number from 1 to 64"))?;
    check_ulimits(&spec.ulimits).map_err(|why| invalid(why, &format!("the ulimits are {}", ULIMITS.join(", "))))?;
    task.log_driver.as_ref().map_or(Ok(()), process_log_driver)
}

fn process_log_driver(driver: &Driver) -> Checked {
    let message = || format!("log-driver {:.80} is not available to a process", driver.name);
    demand(LOG_DRIVERS.contains(&driver.name.as_str()), message, "use local, json-file, journald or none")?;
    let unknown = unknown_log_options(driver).next();
    let message = || format!("log-opt {:.80} is not available to a process", unknown.unwrap_or_default());
    demand(unknown.is_none(), message, "the options are max-size and max-file, and tag for journald")?;
    let hint = "max-size is a size such as 512k or 10m, and max-file is a number above 0";
    Rotation::of(Some(driver)).map(drop).map_err(|why| invalid(why, hint))
}
