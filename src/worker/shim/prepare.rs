//! Turns a spec into a process: ports, cgroup, record, directories, output, and then the process.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use super::keeper;
use super::layout::cannot_write;
use super::logs::is_log_file;
use super::maps_socket;
use super::output::Output;
use super::pending::Ready;
use super::protocol::ShimSettings;
use super::record::Record;
use super::volumes;
use crate::executor::spec::DEFAULT_PATH;
use crate::linux::cgroup::Cgroup;
use crate::linux::directories::{self, CONFIGS, Directories, SECRETS};
use crate::linux::pid_file::{Role, Slot};
use crate::linux::procfs::{self, ProcessId, TASK_ID_VARIABLE};
use crate::linux::spawn::{self, Environment, Loan, Spawning, Trace};
use crate::linux::user::{Credentials, given_name};
use crate::network::ports::TaskPorts;
use crate::oci::bundle::ANONYMOUS_VOLUMES;
use skep_base::sys::time::monotonic;
use skep_base::types::ObjectId;
use skep_base::types::map::SOCKET_VARIABLE;
use skep_base::types::workload::defaults::PROCESS_UIDS;

/// The child that the shim has started for a process task.
pub enum Child {
    Main(Spawning),
    /// That of a job or an exclusive task, which exits when its keeper has started the main process.
    Launcher(ProcessId),
}

/// Starts the task whose directory is `dir`, and returns its process and its output. `record` names all that was set up, also
/// after an error, which says why the task is rejected. The new child's loan replaces `loan`, which ends that of the child before.
pub fn start(
    ready: &Ready,
    dir: &Path,
    record: &mut Record,
    settings: &ShimSettings,
    ports: &mut TaskPorts,
    loan: &mut Option<Loan>,
    open_maps: impl FnOnce(&Record) -> io::Result<()>,
) -> io::Result<(Child, Option<Output>)> {
    let spec = &ready.spec;
    // The child before could copy the socket that tests a port, or the descriptor that writes a file, and hold it for a
    // moment. This task would then find its port taken, or could not execute that file.
    if !spec.ports.is_empty() || spec.has_files() {
        *loan = None;
    }
    record.directories =
        Directories::choose(spec.has_files(), spec.volumes.iter().map(|it| it.source.clone()).collect())?;
    record.directories.maps = spec.has_maps.then(directories::choose_on_tmpfs).transpose()?;
    let former_ports = if ready.reserved_ports.is_empty() { spec.former_ports() } else { &ready.reserved_ports };
    record.port_filter = spec.port_filter.clone();
    record.status.ports = ports.assign(&spec.ports, former_ports, &settings.task_ports, monotonic())?;
    let (cgroup, mut notes) = Cgroup::create(spec.id, &spec.limits);
    for warning in &spec.warnings {
        notes.warn(warning);
    }
    record.cgroup = cgroup;
    record.set_notes(notes);
    record.drain_limit_ms = spec.drain_limit_ms;
    record.keeps_unhealthy = spec.keeps_unhealthy;
    record.stop_signal = spec.stop_signal;
    record.stop_grace_ms = spec.stop_grace_ms;
    record.rotation = spec.rotation;
    record.journal.clone_from(&spec.journal);
    record.has_keeper = spec.is_job || spec.is_exclusive;
    record.is_guarded = spec.is_exclusive;
    let environment = environment(ready, record);
    record.health_check = spec.health_check.clone().map(|check| (check, environment.clone()));
    record
        .save_first(dir)
        .and_then(|()| Record::save_environment(dir, &environment))
        .map_err(|error| cannot_write("write the task's record", &error))?;
    let slot = Slot::open(dir, Role::Main).map_err(|error| cannot_write("write the task's record", &error))?;

    record.directories.create(&spec.secrets, &spec.configs, &environment.credentials)?;
    open_maps(record)?;
    if let Some(volumes_dir) = &record.directories.volumes {
        volumes::attach(&ready.volumes, volumes_dir, &environment.credentials)?;
    }
    let (output, streams) = streams(record, dir, &environment.credentials)
        .map_err(|error| cannot_write("create the task's output", &error))?;
    if !record.has_keeper {
        let (main, lent) = Spawning::begin(&spec.argv, &environment, &record.cgroup, streams, Some(Trace::Slot(slot)))?;
        *loan = lent;
        return Ok((Child::Main(main), output));
    }
    let unwritable = |error| cannot_write("write the task's record", &error);
    let argv = keeper::prepare(dir, &spec.argv).map_err(unwritable)?;
    let mut of_keeper = helper_environment(spec.id, dir).map_err(unwritable)?;
    // A shim that is not root has to pass its capability on through the keeper.
    of_keeper.credentials.uid = rustix::process::geteuid().as_raw();
    of_keeper.binds_low_port = environment.binds_low_port;
    Ok((Child::Launcher(start_launcher(&argv, &of_keeper, streams, slot)?), output))
}

/// What a helper starts with that works for the task in `dir`.
pub fn helper_environment(task: ObjectId, dir: &Path) -> io::Result<Environment> {
    let variables = [("PATH", DEFAULT_PATH.to_owned()), (TASK_ID_VARIABLE, task.to_string())];
    let variables = BTreeMap::from(variables.map(|(name, value)| (name.to_owned(), value)));
    Ok(Environment { variables, dir: fs::canonicalize(dir)?, ..Environment::default() })
}

/// Starts the launcher of a container or a job.
pub fn start_launcher(
    argv: &[String],
    environment: &Environment,
    streams: [OwnedFd; 2],
    slot: Slot,
) -> io::Result<ProcessId> {
    let pid = spawn::spawn(argv, environment, &Cgroup::default(), streams, Some(slot))?;
    Ok(procfs::stat(pid).map_or(ProcessId { pid, start_ticks: 0 }, |stat| stat.id))
}

fn environment(Ready { spec, credentials, home, .. }: &Ready, record: &Record) -> Environment {
    let text = |path: &Path| path.to_string_lossy().into_owned();
    let scratch = record.directories.scratch.clone().unwrap_or_default();
    let mut variables = spec.env.clone();
    variables.entry("HOME".to_owned()).or_insert_with(|| text(home.as_ref().unwrap_or(&scratch)));
    if spec.user.is_empty() && PROCESS_UIDS.contains(&credentials.uid) && credentials.groups.is_some() {
        // The user has no entry in /etc/passwd. Most programs that want its name read these variables first.
        for name in ["USER", "LOGNAME"] {
            variables.entry(name.to_owned()).or_insert_with(|| given_name(credentials.uid));
        }
    }
    variables.insert("SKEP_SCRATCH_DIR".to_owned(), text(&scratch));
    if let Some(files) = &record.directories.files {
        variables.insert("SKEP_SECRETS_DIR".to_owned(), text(&files.join(SECRETS)));
        variables.insert("SKEP_CONFIGS_DIR".to_owned(), text(&files.join(CONFIGS)));
    }
    variables.extend(record.directories.volumes.iter().map(|dir| ("SKEP_VOLUMES_DIR".to_owned(), text(dir))));
    let maps_socket = record.directories.maps.as_ref().map(|dir| text(&dir.join(maps_socket::FILE)));
    variables.extend(maps_socket.map(|path| (SOCKET_VARIABLE.to_owned(), path)));
    let ports = &record.status.ports;
    variables.extend(ports.first().map(|port| ("PORT".to_owned(), port.published_port.to_string())));
    variables
        .extend(ports.iter().map(|port| (format!("SKEP_PORT_{}", port.target_port), port.published_port.to_string())));
    Environment {
        variables,
        // An absolute path replaces the scratch directory. No path is ever relative to the shim's directory.
        dir: if spec.dir.is_empty() { scratch } else { scratch.join(&spec.dir) },
        credentials: credentials.clone(),
        ulimits: spec.ulimits.clone(),
        oom_score_adj: spec.oom_score_adj,
        no_new_privileges: spec.no_new_privileges,
        binds_low_port: ports.iter().any(|port| port.published_port < 1024),
    }
}

/// Opens the task's output as its record says. Returns that, and the standard output and standard error for the task.
pub fn streams(record: &Record, dir: &Path, owner: &Credentials) -> io::Result<(Option<Output>, [OwnedFd; 2])> {
    let Some(rotation) = record.rotation else {
        let null = File::options().write(true).open("/dev/null")?;
        return Ok((None, [null.try_clone()?.into(), null.into()]));
    };
    let streams = Output::create_fifos(dir, owner)?;
    Ok((Some(Output::open(dir, rotation, record.journal.clone())?), streams))
}

/// Deletes the files of the former run, and keeps the task's log and its anonymous volumes. The writable layer, which is the only
/// large one, went when the task ended.
pub fn clear_run(dir: &Path) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let is_kept = name.to_str().is_some_and(|name| name == ANONYMOUS_VOLUMES || is_log_file(name));
        if !is_kept && fs::remove_file(entry.path()).is_err() {
            directories::remove_tree(&entry.path());
        }
    }
}

/// Creates a task's directory, unless an earlier run has left it.
pub fn create_task_dir(dir: &Path) -> io::Result<()> {
    match fs::create_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        result => result,
    }
}
