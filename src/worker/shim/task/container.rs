//! What a built-in container adds to the life of a task.
//!
//! The shim starts a launcher (`oci`), which becomes the runtime. When that exits, the container's first process is the task's
//! main process. It is a child of the shim by then, or becomes one when the runtime's last process has ended.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::time::Duration;

use mio::Token;

use super::{ADOPTION_POLL, Adoption, Context, Phase, Task, descriptors, listen_for_maps};
use crate::executor::health::HealthCheck;
use crate::linux::cgroup::Cgroup;
use crate::linux::pid_file::{self, Role, Slot};
use crate::linux::procfs::{self, ProcessId};
use crate::linux::{budget, directories, spawn};
use crate::network::connections::ConnectionScanner;
use crate::oci::bundle::{Bundle, MAPS_DIR, PID, PROBE, Plan, RELAY, RUNTIME_STATE, WRITABLE, helper_command};
use crate::oci::filters;
use crate::oci::job::DISK_FULL;
use crate::shim::layout::cannot_write;
use crate::shim::output::Output;
use crate::shim::record::{ContainerRecord, Exit, StopCause};
use crate::shim::spec::ContainerSpec;
use crate::shim::{keeper, logs, maps_socket, prepare};
use skep_base::sys::error::describe;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::map::SOCKET_VARIABLE;
use skep_base::types::object::TaskState;
use skep_base::types::workload::LogPosition;
use skep_base::types::workload::details::TaskCause;
use skep_base::types::workload::process::signal_number;
use skep_base::types::workload::wording::sentences;

impl Task {
    pub fn start_container(spec: &ContainerSpec, token: Token, context: &mut Context) -> Self {
        let mut task = Self::new(spec.plan.task, token, context);
        task.claim =
            context.descriptors.claim(descriptors(spec.rotation.is_some(), false, spec.plan.health_check.is_some()));
        match task.start_launcher(spec, context) {
            Ok(launcher) => {
                context.children.insert(launcher.pid, task.id);
                task.phase = Phase::Launching { launcher, kill_at: monotonic() + LAUNCH_TIMEOUT };
            }
            Err(error) => task.reject(error.to_string(), context),
        }
        task.save();
        task
    }

    fn start_launcher(&mut self, spec: &ContainerSpec, context: &Context) -> io::Result<ProcessId> {
        let record = &mut self.record;
        record.directories.maps = spec.has_maps.then(directories::choose_on_tmpfs).transpose()?;
        let plan = &mut Plan { maps_dir: record.directories.maps.clone(), ..spec.plan.clone() };
        if spec.has_maps {
            let env = &mut plan.description.env;
            env.retain(|entry| entry.split('=').next() != Some(SOCKET_VARIABLE));
            env.push(format!("{SOCKET_VARIABLE}={MAPS_DIR}/{}", maps_socket::FILE));
        }
        let unwritable = |error| cannot_write("write the task's record", &error);
        record.container = Some(ContainerRecord {
            id: plan.container_id.clone(),
            drain_ms: spec.drain_ms,
            mounts_api: plan.api_socket.is_some(),
            ..ContainerRecord::default()
        });
        prepare::create_task_dir(&self.dir).and_then(|()| Bundle(&self.dir).save_plan(plan)).map_err(unwritable)?;
        self.claim.as_ref().ok_or_else(budget::exhausted)?;
        let environment = prepare::helper_environment(self.id, &self.dir).map_err(unwritable)?;
        // Only a shim of version 0.3.0 runs this command, after an upgrade that was undone. Later ones start a helper.
        let text = |path: &Path| path.to_string_lossy().into_owned();
        let runtime = text(&plan.runtime);
        let state = text(&environment.dir.join(RUNTIME_STATE));
        let id = self.id.to_string();
        let argv = [&runtime, "--root", &state, "exec", "--process", PROBE, &id].map(str::to_owned).into();
        record.health_check =
            plan.health_check.clone().map(|check| (HealthCheck { argv, ..check }, environment.clone()));
        record.stop_signal = signal_number(&plan.description.stop_signal).map_err(io::Error::other)?;
        record.stop_grace_ms = plan.description.stop_grace_ms;
        record.drain_limit_ms = spec.drain_limit_ms;
        record.keeps_unhealthy = spec.keeps_unhealthy;
        record.rotation = spec.rotation;
        record.journal.clone_from(&spec.journal);
        record.status.ports = spec.ports.clone();
        record.has_keeper = spec.is_job || spec.is_exclusive;
        record.is_guarded = spec.is_exclusive;
        let cgroup_path;
        (record.cgroup, cgroup_path) = Cgroup::of_container(self.id);
        record.save(&self.dir).and_then(|()| record.reserve_space(&self.dir)).map_err(unwritable)?;
        self.maps = listen_for_maps(self.id, self.token, record, &self.dir, &context.registry, &mut Vec::new())?;

        let mut notes = spec.notes.clone().unwrap_or_else(|| sentences::read_notes(&spec.warnings.join("; ")));
        Cgroup::limit(&cgroup_path, &plan.description.limits, &mut notes);
        record.set_notes(notes);
        record.set_state(TaskState::Starting, "starting", String::new());
        let slot = Slot::open(&self.dir, Role::Main).map_err(unwritable)?;
        let (output, streams) = prepare::streams(record, &self.dir, &environment.credentials).map_err(unwritable)?;
        self.output = output;
        let mut argv = helper_command(&["launch", &text(&cgroup_path)]);
        if record.has_keeper {
            argv = keeper::prepare(&self.dir, &argv).map_err(unwritable)?;
        }
        prepare::start_launcher(&argv, &environment, streams, slot)
    }

    /// Takes over a container or a job whose start the last shim did not see to its end.
    pub(super) fn recover_launch(&mut self, context: &mut Context) {
        self.record.set_state(TaskState::Starting, "starting", String::new());
        match pid_file::read(&self.dir, Role::Main).and_then(ProcessId::stat) {
            Some(stat) => {
                context.children.extend((stat.parent == procfs::own_pid()).then_some((stat.id.pid, self.id)));
                self.phase = Phase::Launching { launcher: stat.id, kill_at: monotonic() + LAUNCH_TIMEOUT };
            }
            None => self.on_launched(Exit::Unknown, context),
        }
    }

    pub(super) fn watch_launcher(
        &mut self,
        launcher: ProcessId,
        kill_at: Instant,
        now: Instant,
        context: &mut Context,
    ) {
        if !context.children.contains_key(&launcher.pid) && !launcher.is_alive() {
            self.on_launched(Exit::Unknown, context);
        } else if now >= kill_at {
            spawn::kill(launcher.pid, libc::SIGKILL);
            self.phase = Phase::Launching { launcher, kill_at: now + ADOPTION_POLL };
        } else if let Some(message) = Bundle(&self.dir).waiting().filter(|it| it != self.record.message()) {
            // Not saved: the next shim reads the file again.
            self.record.set_state(TaskState::Starting, &message, TaskCause::Waiting);
        }
    }

    /// The launcher, or the runtime that it became, has ended.
    pub(super) fn on_launched(&mut self, exit: Exit, context: &mut Context) {
        let bundle = Bundle(&self.dir);
        let Some(container) = &mut self.record.container else { return self.on_job_launched(exit, context) };
        self.phase = Phase::Exited;
        let may_have_started = matches!(exit, Exit::Code(0) | Exit::Unknown);
        let pid = if may_have_started { bundle.pid(PID) } else { None };
        let Some(pid) = pid else {
            let why = bundle.error().unwrap_or_else(|| explain(exit, last_output(&mut self.output, &self.dir)));
            container.rejection =
                self.record.stop_cause.is_none().then(|| format!("cannot start the container: {why}"));
            // The runtime may have left a process in the cgroup.
            self.adoption = Some(Adoption::default());
            return;
        };
        if exit == Exit::Code(0)
            && let Err(error) = filters::keep(bundle, self.id)
        {
            debug!("cannot keep the seccomp filter of task {}: {}", self.id, describe(&error));
        }
        let is_own = |pid: &i32| exit != Exit::Unknown || procfs::task_of(*pid) == Some(self.id);
        container.relay = bundle.pid(RELAY).filter(is_own).and_then(procfs::stat).map(|stat| stat.id);
        // While no shim ran, the number may have gone to another process.
        let is_first =
            |stat: &procfs::Stat| procfs::is_in_own_tree(stat.parent) || self.record.cgroup.processes().contains(&pid);
        self.record.process = procfs::stat(pid).filter(is_first).map(|stat| stat.id);
        let early_exit = context.early_exits.remove(&pid);
        self.record.exit = if self.record.process.is_none() { early_exit } else { None };
        self.set_started(pid);
        self.save();
        self.watch(context);
    }

    /// A killed shim took with it the socket that the container has mounted.
    pub(super) fn stop_if_socket_is_lost(&mut self, context: &mut Context) {
        if self.adoption.is_some() && self.record.container.as_ref().is_some_and(|it| it.mounts_api) {
            self.stop(StopCause::SocketLost, monotonic(), context);
        }
    }

    pub const fn is_launching(&self) -> bool {
        matches!(self.phase, Phase::Launching { .. })
    }

    /// The processes of the task that may be children of the shim without being known as such.
    pub fn spared_processes(&self) -> Vec<i32> {
        if !self.is_launching() {
            return self.helpers().map(|helper| helper.pid).collect();
        }
        let named = [PID, RELAY].iter().filter_map(|file| Bundle(&self.dir).pid(file));
        named.chain(keeper::find(&self.dir).map(|keeper| keeper.pid)).collect()
    }

    /// Whether the relay of a task that has exited still has output to copy, or its keeper the exit code to write. They get a
    /// limited time for that.
    pub fn poll_helpers(&mut self, now: Instant) -> bool {
        if self.helpers().next().is_some() && now < *self.helpers_deadline.get_or_insert(now + HELPERS_TIMEOUT) {
            if let Some(output) = &mut self.output {
                output.set_readable();
                output.pump(now);
            }
            return true;
        }
        if let Some(container) = &mut self.record.container {
            container.relay = None;
        }
        self.keeper = None;
        false
    }

    /// The relay and the keeper, as far as the task has them and they run.
    fn helpers(&self) -> impl Iterator<Item = ProcessId> {
        let relay = self.record.container.as_ref().and_then(|container| container.relay);
        relay.into_iter().chain(self.keeper).filter(|helper| helper.is_alive())
    }

    /// For the connections in the container's own network namespace. `None` for a task on the host's network.
    pub(super) fn own_scanner(&self) -> Option<ConnectionScanner> {
        let namespace = format!("/proc/{}/ns/net", self.record.container.as_ref().and(self.record.process)?.pid);
        let is_own = fs::read_link(&namespace).ok()? != fs::read_link("/proc/self/ns/net").ok()?;
        if !is_own {
            return None;
        }
        File::open(namespace).ok().map(ConnectionScanner::of_namespace)
    }

    /// Does what the runtime's `delete` would, once the processes and the cgroups are gone.
    pub(super) fn release_container(&self, context: &mut Context) {
        // A loss of power may have emptied the record.
        if Bundle(&self.dir).exists() {
            directories::remove_tree(&self.dir.join(RUNTIME_STATE).join(self.id.to_string()));
            context.discard(&self.dir.join(WRITABLE), &format!("{}.{WRITABLE}", self.id));
        }
    }
}

/// The last line that a launcher or its runtime has printed. The dynamic loader, for one, writes to no log of the runtime.
fn last_output(output: &mut Option<Output>, dir: &Path) -> Option<String> {
    output.as_mut()?.drain();
    let page = logs::read(dir, LogPosition::Start { tail: Some(1), since_ns: 0 }, LAST_OUTPUT_BYTES).ok()?;
    let text = String::from_utf8_lossy(&page.lines.last()?.text).replace(char::is_control, " ");
    Some(format!("{:.300}", text.trim())).filter(|text| !text.is_empty())
}

fn explain(exit: Exit, last_output: Option<String>) -> String {
    match exit {
        Exit::Code(code) if code == i32::from(DISK_FULL) => "the disk of the node's data directory is full".to_owned(),
        Exit::Signal(libc::SIGKILL) => {
            "its start was killed, or has hung, as on a volume whose server does not answer".to_owned()
        }
        Exit::Unknown => "the node's shim ended meanwhile".to_owned(),
        exit => match last_output {
            Some(line) => format!("the runtime has failed with {exit}: {line}"),
            None => format!("the runtime has failed, perhaps on a full disk: {exit}"),
        },
    }
}

/// A start may copy a large directory into a volume.
pub(super) const LAUNCH_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a start may go on after the order to stop, so that a program that has begun gets its grace period.
pub(super) const LAUNCH_STOP_TIMEOUT: Duration = Duration::from_secs(3);
const HELPERS_TIMEOUT: Duration = Duration::from_secs(2);
const LAST_OUTPUT_BYTES: usize = 16 << 10;
/// A probe through the runtime costs ten times as much as a process, so a container is probed less often.
pub(super) const PROBE_PAUSE: Duration = Duration::from_millis(250);
