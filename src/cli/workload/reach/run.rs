//! `skep service run`. The leader makes the task. This command keeps its lease, and attaches to it as `exec` does.

use std::time::Duration;

use super::exec::{self, FAILED};
use crate::workload::service::session_args::OneOffArgs;
use skep_base::sys::error::describe;
use skep_base::sys::metrics::Gauge;
use skep_base::sys::queue::{Received, bounded};
use skep_base::sys::thread;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::object::{ContainerSpec, Task, TaskState};
use skep_base::types::workload::TaskSummary;
use skep_base::types::workload::one_off::{LEASE_MS, Overrides, Step};
use skep_base::types::workload::stream::TaskAction;
use skep_base::types::{Code, ObjectId};
use skep_deploy::command::args::Common;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::error::cannot;
use skep_deploy::command::exit::Failure;
use skep_deploy::command::progress::Progress;
use skep_deploy::command::ui::Ui;
use skep_deploy::tools;
use skep_transport::client::{Client, of_manager};

/// Returns the command's exit code, or an error with the code for it.
pub fn run(common: &Common, args: &OneOffArgs, ui: &Ui) -> Result<u8, (Failure, u8)> {
    let (service, command) = args.words.split_first().expect("clap demands one");
    let argv = command.strip_prefix(&["--".to_owned()]).unwrap_or(command).to_vec();
    let failed = |failure: Failure| (cannot("run a command of service", service)(failure), FAILED);
    let entrypoint = args.entrypoint.clone().map(|words| words.0);
    let (command, attachment) = args.session.spec(argv);
    let mut overrides = Overrides { command, entrypoint, node: args.node.clone() };
    if let Some(key) = &args.key {
        let project = &args.session.project;
        tools::provide(common, ui, project.files(), project.stack.as_deref(), key, service).map_err(failed)?;
    }
    let context = CommandContext::open(common, ui).map_err(failed)?;
    if args.detach {
        return detach(context, service, overrides).map(|()| 0).map_err(failed);
    }
    let CommandContext { client, timeout, .. } = context;
    let mut lease = Lease::take(client, service, Step::Create(overrides.clone().into()), timeout).map_err(failed)?;
    let task = lease.await_start(ui).map_err(failed)?;
    let action = match task.spec.container().filter(|container| container.is_host()) {
        Some(process) => {
            if overrides.keeps_command() {
                overrides.command.argv.clone_from(&process.args);
            }
            TaskAction::Exec(overrides.with_entrypoint(&process.command))
        }
        None => TaskAction::Attach(overrides.command.terminal),
    };
    let dialer = lease.client.dialer();

    let session = || -> Result<_, Failure> {
        let stream = dialer.reach(&task, action, timeout)?;
        exec::attach(&stream, stream.receive().map_err(of_manager)?, attachment)
    };
    exec::exit_code(lease.keep_during(session), failed)
}

/// Starts a task that outlives this command, and prints its id.
fn detach(context: CommandContext, service: &str, overrides: Overrides) -> Result<(), Failure> {
    let CommandContext { client, timeout, ui, .. } = context;
    let mut lease = Lease::take(client, service, Step::CreateDetached(overrides.into()), timeout)?;
    let id = lease.await_start(&ui)?.id;
    lease.keeps_task = true;
    ui.note(format!("skep: `skep task logs --follow {id}` shows its output"));
    ui.report(&serde_json::json!({ "id": id }), id.to_string())
}

/// Dropping it removes the task. If this process is killed, the leader does.
struct Lease {
    client: Client,
    service: String,
    task: ObjectId,
    timeout: Duration,
    renew_at: Instant,
    /// The task is detached and has started, so it stays.
    keeps_task: bool,
}

impl Lease {
    fn take(mut client: Client, service: &str, creation: Step, timeout: Duration) -> Result<Self, Failure> {
        let task = client.write_one_off(service, creation, timeout)?;
        Ok(Self {
            client,
            service: service.to_owned(),
            task,
            timeout,
            renew_at: monotonic() + RENEWAL,
            keeps_task: false,
        })
    }

    /// Returns the task once it waits for its client, or has started without one.
    fn await_start(&mut self, ui: &Ui) -> Result<Task, Failure> {
        let mut progress = Progress::new(ui, false);
        let began = monotonic();
        let mut unblocked_at = monotonic();
        let ended = loop {
            self.renew_if_due();
            let TaskSummary { task, node_name, .. } =
                match self.client.task(&self.task.to_string(), false, self.timeout) {
                    Err(error) if error.status().code == Code::NotFound => break Err(refused(WITHDRAWN)),
                    Err(error) => break Err(error.into()),
                    Ok(summary) => summary,
                };
            let status = &task.status;
            let is_process = task.spec.container().is_some_and(ContainerSpec::is_host);
            let place = if node_name.is_empty() { String::new() } else { format!("node {node_name}: ") };
            let text = format!("{place}{}", if status.error.is_empty() { &status.message } else { &status.error });
            if status.error.is_empty() || status.state > TaskState::Assigned {
                unblocked_at = monotonic();
            }
            if !task.is_wanted() {
                break Err(refused(WITHDRAWN));
            } else if task.is_detached() && matches!(status.state, TaskState::Complete | TaskState::Failed) {
                break Ok(task);
            } else if status.state.is_terminal() || monotonic().since(unblocked_at) > PLACEMENT_PATIENCE {
                break Err(refused(&text));
            } else if status.state
                >= if is_process || task.is_detached() { TaskState::Running } else { TaskState::Starting }
            {
                break Ok(task);
            } else if monotonic().since(began) > QUIET_START {
                progress.show(&format!("skep: {text}"), Vec::new);
            }
            std::thread::sleep((monotonic().since(began) / 10).clamp(SHORTEST_POLL, LONGEST_POLL));
        };
        progress.clear();
        ended
    }

    fn keep_during<T>(mut self, body: impl FnOnce() -> Result<T, Failure>) -> Result<T, Failure> {
        let (running, ended) = bounded::<()>(1, Gauge::default());
        let renew = move || {
            while matches!(ended.recv_until(self.renew_at), Received::TimedOut) {
                self.renew_if_due();
            }
        };
        let thread = thread::spawn("lease", renew)
            .map_err(|error| Failure::internal(format!("cannot start a thread: {}", describe(&error))))?;
        let result = body();
        drop(running);
        // Without a leader, the exit code does not wait for the removal.
        let _ = thread.join(REMOVAL_PATIENCE);
        result
    }

    fn renew_if_due(&mut self) {
        if monotonic() >= self.renew_at {
            let renewed = self.client.write_one_off(&self.service, Step::Renew(self.task), RENEWAL);
            self.renew_at = monotonic() + if renewed.is_ok() { RENEWAL } else { RETRY_PAUSE };
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if self.keeps_task {
            return;
        }
        // If this fails, the lease ends.
        let _ = self.client.write_one_off(&self.service, Step::Remove(self.task), REMOVAL_PATIENCE);
    }
}

fn refused(why: &str) -> Failure {
    Failure::refused(Code::FailedPrecondition, why)
}

const WITHDRAWN: &str = "its task was removed before it started: the service is gone, or the node is down";
const RENEWAL: Duration = Duration::from_millis(LEASE_MS / 4);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const REMOVAL_PATIENCE: Duration = Duration::from_secs(2);
/// A new leader finds no suitable node until the nodes have come back to it.
const PLACEMENT_PATIENCE: Duration = Duration::from_secs(3);
const QUIET_START: Duration = Duration::from_secs(2);
const SHORTEST_POLL: Duration = Duration::from_millis(20);
const LONGEST_POLL: Duration = Duration::from_millis(250);
