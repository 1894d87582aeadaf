//! The steps of a task before its container starts: image, networks, ports and files, and then the container.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};

use super::engine::{Engine, EngineError, if_found, text};
use super::health::{ContainerHealth, HealthStatus};
use super::networks::{Member, Plan};
use super::pull::Progress;
use super::spec::{self, Setting};
use super::task::{Next, Order, Step, Task};
use super::{create, load, volumes, warnings};
use crate::executor::choice::ContainerKind;
use crate::executor::container::{self, is_docker_socket};
use crate::executor::spec::FileSpec;
use crate::executor::stop::{DEFAULT_STOP_GRACE_MS, SHORTEST_DRAIN};
use crate::executor::{Launch, NodeInfo, given_volumes, read_only_socket};
use crate::shim::{self, Answer, ApiTarget, Call, Needs, Reservation};
use skep_base::http::encode_path;
use skep_base::sys::error::describe;
use skep_base::text::decode_lossy;
use skep_base::types::labels::{DNS_SELF, DRAIN, KEEPS_UNHEALTHY};
use skep_base::types::object::{
    self, ContainerSpec, Driver, FileTarget, MountKind, PublishMode, Runtime, Seccomp, TaskState,
};
use skep_base::types::workload::details::{Notes, TaskCause, TaskError};
use skep_base::types::workload::docker_socket::{self, Access};
use skep_base::types::workload::network::HOST_NETWORK;
use skep_base::types::workload::outside::Confinement;
use skep_base::types::workload::{image, pushed};

/// Why a task does not start now.
#[derive(Debug)]
pub enum Obstacle {
    /// The task shows this message, and is tried again soon.
    Wait(TaskCause, String),
    /// The task ends with this error.
    Reject(String),
    /// The engine did not answer. The step is repeated.
    Engine(EngineError),
}

impl From<io::Error> for Obstacle {
    fn from(error: io::Error) -> Self {
        Self::Reject(error.to_string())
    }
}

impl From<EngineError> for Obstacle {
    fn from(error: EngineError) -> Self {
        match error {
            EngineError::Refused { message, .. } => Self::Reject(message),
            EngineError::Unreachable(_) => Self::Engine(error),
        }
    }
}

impl Task {
    /// `None` once the task is starting or has ended.
    pub(super) fn prepare(&mut self, step: &Step<'_>) -> Result<Option<Next>, EngineError> {
        let launch = if step.order == Order::Run { self.launch.clone() } else { None };
        let prepared = match (launch, &step.outage) {
            (None, _) => {
                self.end(step, TaskState::Shutdown, "");
                return Ok(None);
            }
            (Some(_), Some(outage)) => Err(Obstacle::Reject(outage.clone())),
            (Some(launch), None) => self.create(step, &launch),
        };
        match prepared {
            Ok(()) => {
                self.launch = None;
                self.pull = None;
                self.is_stale = true;
            }
            Err(Obstacle::Engine(error)) => return Err(error),
            Err(Obstacle::Wait(cause, message)) => {
                self.report(step, TaskState::Preparing, &message, cause);
                return Ok(Some(Next::after(WAIT_POLL)));
            }
            // The shim may have been detached first. The next daemon starts the task again.
            Err(Obstacle::Reject(_)) if step.shared.table().is_detached => return Ok(Some(Next::OnChange)),
            Err(Obstacle::Reject(error)) => {
                self.record.status.ports.clear();
                self.end(step, TaskState::Rejected, error);
            }
        }
        Ok(None)
    }

    fn create(&mut self, step: &Step<'_>, launch: &Launch) -> Result<(), Obstacle> {
        let task = &launch.task;
        let nameservers = task.spec.container().and_then(|spec| spec.dns.as_ref()).map(|dns| dns.nameservers.clone());
        self.record.node = step.shared.node.id;
        self.record.engine = step.engine.socket.clone();
        self.record.boot_id.clone_from(&step.shared.boot.id);
        self.record.member = Member {
            task: task.id,
            networks: task.networks.clone(),
            nameservers: nameservers.unwrap_or_default(),
            publishes_ports: !container::ports(task).is_empty(),
            confinement: Confinement::of(task),
            resolves_self: DNS_SELF.of(&task.service_annotations.labels),
            standalone: None,
        };
        match &task.spec.runtime {
            Runtime::Container(spec) => self.create_container(step, launch, spec)?,
            Runtime::Attachment { container_id } => self.attach(step, container_id)?,
            Runtime::Generic { kind, .. } => return Err(Obstacle::Reject(format!("{kind} is not a container"))),
        }
        self.record.network_names = step.shared.networks.names(&self.record.member);
        self.record.health =
            self.record.health_check.clone().map(|it| ContainerHealth::new(it, HealthStatus::Starting));
        let mut starting = self.record.clone();
        starting.set_state(TaskState::Starting, "starting", "");
        step.shared.records.save(self.id, &starting).and_then(|()| step.shared.records.sync()).map_err(unwritable)?;
        self.record = starting;
        step.shared.publish(self.id, &self.record);
        Ok(())
    }

    fn create_container(&mut self, step: &Step<'_>, launch: &Launch, spec: &ContainerSpec) -> Result<(), Obstacle> {
        spec::check(spec, &step.engine)?;
        let image = self.image(step, &launch.task, spec)?;
        // No registry is expected to have an image that was built here. Docker gives it no digest, and Podman this host.
        let was_pulled = image["RepoDigests"][0].as_str().is_some_and(|name| !name.starts_with("localhost/"));
        let failed_pull = match self.pull.as_ref().map(|pull| pull.progress()) {
            Some(Progress::Failed(error)) if was_pulled => Some(error),
            _ => None,
        };
        match pushed::digest_of(&launch.task) {
            Some(digest) => {
                self.note_image(&spec.image, &json!({ "RepoDigests": [format!("{}@{digest}", spec.image)] }))
            }
            None => self.note_image(&spec.image, &image),
        }
        let declared = image["Config"]["Volumes"].as_object().into_iter().flat_map(|paths| paths.keys());
        let (spec, given_volumes) = given_volumes::name(launch, spec, declared);
        let spec = &*with_read_only_socket(step, launch, &spec)?;
        self.record.health_check = spec::health_check(spec, &image_config(&step.engine, image)?)?;
        self.record.stop_grace_ms = spec.stop_grace_period_ms.unwrap_or(DEFAULT_STOP_GRACE_MS);
        self.record.has_tty = spec.tty;
        self.record.awaits_client = launch.task.awaits_client();
        if self.record.container.is_empty() {
            let name = launch.task.full_name();
            self.record.container.clone_from(&name);
            step.shared.records.save(self.id, &self.record).map_err(unwritable)?;
        }
        let image_name = load::name(&launch.task, spec);
        let plan = step.shared.networks.plan(&step.engine, &self.record.member, spec, &image_name)?;
        let reservation = self.reserve(step, launch, spec, &plan)?;
        self.record.status.ports = container::mapped_ports(&launch.task, plan.mode == HOST_NETWORK, &reservation.ports);
        let is_proxied = self.record.status.ports.iter().any(|port| port.publish_mode == PublishMode::Ingress);
        self.record.drain_limit_ms = DRAIN.of(&launch.task.service_annotations.labels);
        self.record.keeps_unhealthy = KEEPS_UNHEALTHY.of(&launch.task.service_annotations.labels);
        self.record.drain_ms =
            plan.drain.max(if is_proxied { SHORTEST_DRAIN } else { Duration::ZERO }).as_millis() as u64;

        step.shared.shim.check_paths(&launch.task, &step.shared.node.hostname)?;
        let mut warnings = volumes::prepare(&step.engine, &launch.task, spec, &step.shared.node)?;
        self.record.volume_dirs = volumes::check_not_emptied(step, &launch.task, spec)?;
        let seccomp_file = match spec.privileges.as_ref().and_then(|privileges| privileges.seccomp.as_ref()) {
            Some(Seccomp::Custom(profile)) if step.engine.is_podman => {
                Some(step.shared.records.save_seccomp(self.id, decode_lossy(profile).as_bytes()).map_err(unwritable)?)
            }
            _ => None,
        };
        let node = &step.shared.node;
        let engine = &*step.engine;
        let seccomp_file = seccomp_file.as_deref();
        let setting = Setting { node, engine, plan: &plan, reservation: &reservation, seccomp_file };
        warnings.extend(warnings::of_spec(&launch.task, spec, &setting, self.record.health_check.is_some()));
        let name = launch.task.full_name();
        let mut notes = Notes { warnings: warnings.join("; "), given_volumes, ..self.record.notes() };
        let created = create::container(step, &name, spec::body(launch, spec, &setting), &mut notes);
        step.shared.records.delete_seccomp(self.id);
        // A container with that name is not this task's, and must not be removed with it.
        if let Err(Obstacle::Reject(_)) = created {
            self.record.container.clear();
        }
        self.record.container = created?;
        ContainerKind::Engine.save(&step.shared.node.data_dir);
        if let Some(error) = &failed_pull {
            notes.warn(&image::own_copy_warning(error));
        }
        if !notes.warnings.is_empty() {
            warn!("task {name}: {}", notes.warnings);
        }
        self.record.set_notes(notes);
        step.shared.networks.connect(&step.engine, &self.record.member, spec, &plan, &self.record.container)
    }

    /// Makes the status say which digest a task without one runs. `inspected` is the engine's image.
    fn note_image(&mut self, name: &str, inspected: &Value) {
        let digests = inspected["RepoDigests"].as_array().into_iter().flatten().filter_map(Value::as_str);
        self.record.set_notes(Notes { digests: image::noted_digests(name, digests), ..self.record.notes() });
    }

    /// Does that for a running container that version 0.1.0 has started.
    pub(super) fn note_adopted_image(&mut self, step: &Step<'_>) -> Result<(), EngineError> {
        let Some(container) = step.engine.inspect_json(&self.record.container)? else { return Ok(()) };
        let path = format!("/images/{}/json", encode_path(&text(&container["Image"])));
        let inspected = if_found(step.engine.call("GET", &path, None))?.unwrap_or_default();
        let message = self.record.message().to_owned();
        let error = self.record.status.error.clone();
        self.note_image(&text(&container["Config"]["Image"]), &inspected);
        self.report(step, TaskState::Running, &message, TaskError { cause: self.record.status.cause(), error });
        Ok(())
    }

    /// Pulls the image, unless the engine has it and it is pinned or its task is a restart. A local image serves if the
    /// pull fails.
    fn image(&mut self, step: &Step<'_>, task: &object::Task, spec: &ContainerSpec) -> Result<Value, Obstacle> {
        let name = load::name(task, spec);
        step.shared.collector.keep(&name);
        let inspect = || if_found(step.engine.call("GET", &format!("/images/{}/json", encode_path(&name)), None));
        if self.pull.is_none()
            && (image::is_restart(task) || image::is_pinned(&spec.image) || name != spec.image)
            && let Some(image) = inspect()?
        {
            return Ok(image);
        }
        let pull = self.pull.get_or_insert_with(|| step.shared.pulls.join(step.shared, &step.engine, task, spec));
        let error = match Arc::clone(pull).progress() {
            Progress::Pulling(message) => return Err(Obstacle::Wait(TaskCause::Pulling, message)),
            Progress::Done => "the engine does not have it afterwards".to_owned(),
            Progress::Failed(error) => error,
        };
        inspect()?.ok_or_else(|| Obstacle::Reject(format!("cannot pull {}: {error}", spec.image)))
    }

    fn reserve(
        &mut self,
        step: &Step<'_>,
        launch: &Launch,
        spec: &ContainerSpec,
        plan: &Plan,
    ) -> Result<Reservation, Obstacle> {
        if let Some(reservation) = &self.reservation {
            return Ok(reservation.clone());
        }
        let ports = container::ports(&launch.task)
            .iter()
            .filter(|port| plan.mode != HOST_NETWORK && !container::is_fixed(port));
        let files = launch.secrets.iter().chain(&launch.configs);
        let api = if spec.mounts.iter().any(is_docker_socket) { step.shared.api_socket.clone() } else { None };
        let group = || std::fs::metadata(&step.engine.socket).ok().map(|socket| socket.gid());
        let access = Access::of_task(&launch.task);
        // A rootless engine serves a port with an ordinary listener, to which the host's firewall applies by itself.
        let is_listener = plan.mode == HOST_NETWORK || step.engine.info.is_rootless;
        let firewalled = container::firewalled_bindings(&launch.task, is_listener, &step.shared.node);
        let needs = Needs {
            ports: ports.cloned().collect(),
            former_ports: launch.former_ports(),
            files: files
                .map(|file| FileSpec { target: on_node(&file.target, &step.engine), ..FileSpec::of(file) })
                .collect(),
            api: api.map(|socket| ApiTarget::new(socket, group(), access)),
            firewalled: firewalled.clone(),
            is_protected: plan.mode != HOST_NETWORK && container::has_protected_route(&launch.task),
        };
        if needs.is_empty() {
            return Ok(Reservation::default());
        }
        self.record.uses_shim = true;
        match step.shared.shim.call(Call::Reserve(self.id, needs), SHIM_TIMEOUT)? {
            Answer::Reserved(reservation) if reservation.firewalled != firewalled => {
                Err(Obstacle::Reject(container::SHIM_LACKS_FIREWALL.to_owned()))
            }
            Answer::Reserved(reservation) => {
                reservation.check_access(access)?;
                self.record.api_inode = reservation.api.as_ref().and_then(|_| api_inode(&step.shared.node, access));
                Ok(self.reservation.insert(reservation).clone())
            }
            answer => Err(Obstacle::Reject(format!("the shim answers {answer:?} to a reservation"))),
        }
    }
}

fn with_read_only_socket<'a>(
    step: &Step<'_>,
    launch: &Launch,
    spec: &'a ContainerSpec,
) -> Result<Cow<'a, ContainerSpec>, Obstacle> {
    let data_dir = &step.shared.node.data_dir;
    let mut drivers = BTreeMap::new();
    if docker_socket::is_read_only(&launch.task.service_annotations.labels) {
        for mount in spec.mounts.iter().filter(|it| matches!(it.kind, MountKind::Volume(_)) && !it.source.is_empty()) {
            let volume = if_found(step.engine.call("GET", &format!("/volumes/{}", encode_path(&mount.source)), None))?;
            drivers.extend(volume.map(|volume| {
                let options = serde_json::from_value(volume["Options"].clone()).unwrap_or_default();
                (mount.source.clone(), Driver { name: text(&volume["Driver"]), options })
            }));
        }
    }
    let sockets = [step.engine.socket.clone(), shim::layout::api_socket(data_dir, Access::Full)];
    Ok(read_only_socket::apply(&launch.task, spec, data_dir, step.shared.api_socket.as_deref(), &sockets, &drivers)?)
}

/// Podman's Docker API leaves out the health check.
fn image_config(engine: &Engine, mut image: Value) -> Result<Value, EngineError> {
    if engine.is_podman && image["Config"]["Healthcheck"].is_null() {
        let mut native =
            engine.call("GET", &format!("/libpod/images/{}/json", encode_path(&text(&image["Id"]))), None)?;
        image["Config"]["Healthcheck"] = native["Healthcheck"].take();
    }
    Ok(image["Config"].take())
}

/// With `userns-remap` the owner of a file has another number on the node than in the container.
pub fn on_node(target: &FileTarget, engine: &Engine) -> FileTarget {
    let Some((root_uid, root_gid)) = engine.info.remapped_root else { return target.clone() };
    let shift = |id: &str, root: u32| root.saturating_add(id.parse().unwrap_or(0)).to_string();
    FileTarget { uid: shift(&target.uid, root_uid), gid: shift(&target.gid, root_gid), ..target.clone() }
}

/// The inodes of the sockets that containers mount.
pub fn api_inodes(node: &NodeInfo) -> [Option<u64>; 3] {
    Access::ALL.map(|access| api_inode(node, access))
}

fn api_inode(node: &NodeInfo, access: Access) -> Option<u64> {
    std::fs::metadata(shim::layout::api_socket(&node.data_dir, access)).ok().map(|socket| socket.ino())
}

pub fn unwritable(error: io::Error) -> Obstacle {
    Obstacle::Reject(format!("cannot write the task's record: {}", describe(&error)))
}

const WAIT_POLL: Duration = Duration::from_millis(250);
const SHIM_TIMEOUT: Duration = Duration::from_secs(15);
