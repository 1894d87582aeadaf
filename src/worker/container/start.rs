//! Prepares a task whose image is there, and hands it to the shim.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::images::Fetched;
use super::table::{Shared, Stage};
use super::{defaults, networks};
use crate::executor::choice::ContainerKind;
use crate::executor::container::{self, Description};
use crate::executor::health::HealthCheck;
use crate::executor::ignored::Ignored;
use crate::executor::spec::FileSpec;
use crate::executor::stop::{OVERLAY_DRAIN, SHORTEST_DRAIN};
use crate::executor::stores::check_other_store;
use crate::executor::volumes::is_own_label;
use crate::executor::{Launch, given_volumes, read_only_socket};
use crate::oci::bundle::Plan;
use crate::oci::emptied;
use crate::oci::job::Job;
use crate::oci::volumes::{self, Volumes};
use crate::shim::{self, Answer, ApiTarget, Call, JournalFields, Needs, Reservation, layout};
use skep_base::sys::error::Context as _;
use skep_base::sys::mutex::lock;
use skep_base::sys::time::wall_ms;
use skep_base::types::labels::{DRAIN, KEEPS_UNHEALTHY};
use skep_base::types::object::{ContainerSpec, Driver, MountKind, PublishMode, Task};
use skep_base::types::workload::details::Notes;
use skep_base::types::workload::docker_socket::{self, Access};
use skep_base::types::workload::image::noted_digests;
use skep_base::types::workload::network::overlays_of;
use skep_base::types::workload::process::{check_ulimits, unknown_log_options};
use skep_base::types::workload::survey::{Query, Survey};
use skep_base::types::workload::volumes::{check_not_vanished, existing_names};
use skep_base::types::workload::wording::sentences;

/// The task's spec, unless it asks for what only an engine has. It is checked before the image is pulled.
pub fn check(task: &Task) -> io::Result<&ContainerSpec> {
    let spec = task.spec.container().context("a standalone container needs a node with Docker")?;
    container::check(spec)?;
    check_ulimits(&spec.ulimits).map_err(io::Error::other)?;
    defaults::rotation(task.log_driver.as_ref().or(task.spec.log_driver.as_ref()))?;
    for mount in &spec.mounts {
        if let MountKind::Volume(volume) = &mount.kind {
            volumes::options_of(volume).context(format!("mount {}", mount.target))?;
        }
    }
    Ok(spec)
}

/// Returns when the container has started or failed, so that the pool bounds the runtimes that run at once.
pub fn run(shared: &Shared, launch: &Launch, image: &Fetched) {
    let id = launch.task.id;
    let is_wanted = shared.table().entries.get(&id).is_some_and(|entry| !entry.must_stop);
    let prepared = is_wanted.then(|| prepare(shared, launch, image));
    if matches!(prepared, Some(Ok(_))) {
        shared.await_permit(id);
    }
    let mut table = shared.table();
    if table.is_detached {
        // The next daemon starts the task again.
        return;
    }
    let Some(entry) = table.entries.get_mut(&id) else { return };
    let prepared = if entry.must_stop { None } else { prepared };
    match prepared {
        Some(Ok(spec)) => {
            entry.stage = Stage::Sent;
            entry.plan = Some(Arc::new(spec.plan.clone()));
            shared.shim.start_container(spec);
        }
        other => return shared.end(&mut table, id, other.and_then(Result::err).map(|error| error.to_string())),
    }
    drop(table);
    shared.wait_until(SHIM_TIMEOUT, |table| {
        table.entries.get(&id).is_none_or(|entry| entry.status.process.is_some() || entry.status.state.is_terminal())
    });
}

fn prepare(shared: &Shared, launch: &Launch, Fetched { image, warning }: &Fetched) -> io::Result<shim::ContainerSpec> {
    let task = &launch.task;
    let node = &shared.node;
    let (spec, given_volumes) = given_volumes::name(launch, check(task)?, &image.config.volumes);
    let spec = &*spec;
    let runtime = runtime(shared)?;
    let health_check = HealthCheck::new(&image.config.health_config(spec))?;
    let health_check = health_check.map(|check| defaults::paced(check, spec));
    let has_overlays = overlays_of(task).next().is_some();
    let is_on_host = !has_overlays && !task.networks.is_empty();
    let mut ignored = ignored(task, spec, Ignored::of(task, spec, node, is_on_host, health_check.is_some()));
    let all_volumes = Volumes::of(&node.data_dir);
    let is_only_there = |name: &str| io::Result::Ok(!all_volumes.is_whole(name)? && engine_has_volume(shared, name));
    check_other_store(task, &node.hostname, is_only_there)?;
    check_not_vanished(task, |name| all_volumes.is_whole(name))?;
    for name in existing_names(task) {
        let contents = all_volumes.dir(name)?.join(volumes::DATA);
        emptied::check(name, || shared.shim.is_emptied(&contents), || shim::is_volume_in_use(&node.data_dir, name))?;
    }
    shared.shim.check_paths(task, &node.hostname)?;
    let drivers = inspect_volumes(&all_volumes, spec, &mut ignored)?;
    let sockets = [layout::api_socket(&node.data_dir, Access::Full)];
    let spec = read_only_socket::apply(task, spec, &node.data_dir, Some(&shared.api_socket), &sockets, &drivers)?;

    let container_id = defaults::container_id(task.id);
    let host = rustix::system::uname();
    let hostname = if is_on_host { host.nodename().to_string_lossy() } else { container_id[..12].into() };
    let mut description =
        defaults::apply(Description::new(launch, &spec, node), &image.config, &hostname, &mut ignored)?;
    for socket in description.mounts.iter_mut().filter(|mount| container::is_docker_socket(mount)) {
        // Else one holder of the read-only socket could change its mode for all. Clients still connect.
        socket.read_only |= docker_socket::is_read_only(&task.service_annotations.labels);
    }
    let reservation = reserve(shared, launch, &spec, is_on_host)?;
    let ports = container::mapped_ports(task, is_on_host, &reservation.ports);
    let network = match is_on_host {
        true => networks::on_host(&description),
        false => shared.networks.join(task, &description, container::bindings(task, &ports, node))?,
    };
    let drain = match ports.iter().any(|port| port.publish_mode == PublishMode::Ingress) {
        _ if has_overlays => OVERLAY_DRAIN,
        true => SHORTEST_DRAIN,
        false => Duration::ZERO,
    };
    ContainerKind::Builtin.save(&node.data_dir);
    let rotation = defaults::rotation(description.log_driver.as_ref())?;
    let journal = JournalFields::of(task, Some(&container_id), &mut ignored);
    let plan = Plan {
        task: task.id,
        container_id,
        name: task.full_name(),
        created_ms: wall_ms(),
        description,
        health_check,
        image_id: image.id.clone(),
        exposed_ports: image.config.exposed_ports.clone(),
        layers: image.layers.clone(),
        runtime,
        files: reservation.files,
        api_socket: reservation.api.map(|api| layout::api_socket(&node.data_dir, api.access())),
        maps_dir: None,
        network,
    };
    ignored.0.extend(warning.clone());
    let digests = noted_digests(&spec.image, image.names.iter().map(String::as_str));
    let notes = Notes { digests, warnings: ignored.0.join("; "), given_volumes, ..Notes::default() };
    let warnings = sentences::write_notes(&notes).into_iter().flatten().collect();
    let drain_ms = drain.as_millis() as u64;
    let drain_limit_ms = DRAIN.of(&task.service_annotations.labels);
    let keeps_unhealthy = KEEPS_UNHEALTHY.of(&task.service_annotations.labels);
    Ok(shim::ContainerSpec {
        plan,
        ports,
        rotation,
        journal,
        drain_ms,
        drain_limit_ms,
        keeps_unhealthy,
        is_job: task.job_iteration.is_some(),
        is_exclusive: task.is_exclusive(),
        has_maps: task.has_maps(),
        notes: Some(notes),
        warnings,
        is_restart: launch.restart.is_some(),
    })
}

/// Returns whether an engine has the volume. An engine that does not answer holds up no task.
fn engine_has_volume(shared: &Shared, name: &str) -> bool {
    let query = Query { sources: [name.to_owned()].into(), ..Query::default() };
    let survey = shared.shim.run_job::<Survey>(&Job::Survey(shared.shim.stores().get(), query));
    survey.is_ok_and(|survey| survey.found.values().any(|found| found.is_in_other_store))
}

/// Chosen again after its package was removed.
fn runtime(shared: &Shared) -> io::Result<PathBuf> {
    let mut chosen = lock(&shared.runtime);
    if let Some(runtime) = chosen.clone().filter(|runtime| runtime.exists()) {
        return Ok(runtime);
    }
    let runtime: PathBuf = shared.shim.run_job(&Job::ChooseRuntime)?;
    info!("containers run with {}", runtime.display());
    Ok(chosen.insert(runtime).clone())
}

/// Adds the settings that only an engine applies.
fn ignored(task: &Task, spec: &ContainerSpec, mut ignored: Ignored) -> Ignored {
    let selinux = spec.privileges.as_ref().and_then(|it| it.selinux.as_ref());
    ignored.add(selinux.is_some_and(|it| !it.disable && *it != Default::default()), "the SELinux label", NEEDS_ENGINE);
    if let Some(driver) = task.log_driver.as_ref().or(task.spec.log_driver.as_ref()) {
        for option in unknown_log_options(driver) {
            ignored.add(true, &format!("log-opt {option}"), NEEDS_ENGINE);
        }
    }
    ignored
}

/// Returns the driver of each named volume that exists.
fn inspect_volumes(all: &Volumes, spec: &ContainerSpec, ignored: &mut Ignored) -> io::Result<BTreeMap<String, Driver>> {
    let mut drivers = BTreeMap::new();
    for mount in spec.mounts.iter().filter(|mount| !mount.source.is_empty()) {
        let MountKind::Volume(wanted) = &mount.kind else { continue };
        let name = &mount.source;
        let found = all.find(name)?;
        let options = found.as_ref().map_or_else(|| volumes::options_of(wanted), |found| Ok(found.options.clone()))?;
        let is_tmpfs = options.get("type").is_some_and(|kind| kind == "tmpfs");
        ignored.add(is_tmpfs, &format!("the name of volume {name}"), "built-in containers do not share a tmpfs");
        if let Some(found) = found {
            let has_new_label =
                wanted.labels.iter().any(|(key, value)| !is_own_label(key) && found.labels.get(key) != Some(value));
            ignored.add(
                has_new_label,
                &format!("volume-label of {name}"),
                "the volume exists, and keeps its old labels",
            );
            drivers.insert(name.clone(), Driver { name: String::new(), options });
        }
    }
    Ok(drivers)
}

fn reserve(shared: &Shared, launch: &Launch, spec: &ContainerSpec, is_on_host: bool) -> io::Result<Reservation> {
    let files = launch.secrets.iter().chain(&launch.configs);
    let access = Access::of_task(&launch.task);
    let api = || ApiTarget::new(shared.api_socket.clone(), None, access);
    let firewalled = container::firewalled_bindings(&launch.task, is_on_host, &shared.node);
    let needs = Needs {
        ports: container::ports(&launch.task)
            .iter()
            .filter(|port| !is_on_host && !container::is_fixed(port))
            .cloned()
            .collect(),
        former_ports: launch.former_ports(),
        files: files.map(FileSpec::of).collect(),
        api: spec.mounts.iter().any(container::is_docker_socket).then(api),
        firewalled: firewalled.clone(),
        is_protected: !is_on_host && container::has_protected_route(&launch.task),
    };
    if needs.is_empty() {
        return Ok(Reservation::default());
    }
    match shared.shim.call(Call::Reserve(launch.task.id, needs), SHIM_TIMEOUT)? {
        Answer::Reserved(it) if it.firewalled != firewalled => bail!("{}", container::SHIM_LACKS_FIREWALL),
        Answer::Reserved(reservation) => reservation.check_access(access).map(|()| reservation),
        answer => bail!("the shim answers {answer:?} to a reservation"),
    }
}

const NEEDS_ENGINE: &str = "it needs a node with an engine";
const SHIM_TIMEOUT: Duration = Duration::from_secs(15);
