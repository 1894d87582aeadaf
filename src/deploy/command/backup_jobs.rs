//! Lets a client run a job with restic on a node. `base::types::workload::backup::order` has the messages.

use std::time::Duration;

use super::context::CommandContext;
use super::exit::Failure;
use super::ui::Ui;
use skep_base::sys::order::Order as _;
use skep_base::types::api::Filter;
use skep_base::types::object::{Node, NodeState};
use skep_base::types::size::binary_size;
use skep_base::types::workload::backup::order::{Access, Event, Job, Order, Outcome, Phase, Progress, Reply};
use skep_base::types::workload::backup::repository::{GoodCopy, Part};
use skep_base::types::workload::backup::{BackupSettings, Cause, Fault};
use skep_base::types::workload::stream::{Message, Request};
use skep_base::types::{Code, Kind, NodeId, Object, Role, Status};
use skep_transport::client::{Dialer, of_manager};
use skep_transport::stream::backup::interrupted;
use skep_transport::stream::{Stream, unexpected};

/// A handle with which a client asks one node to run jobs. Any thread may use a clone.
#[derive(Clone)]
pub struct Runner {
    pub id: NodeId,
    pub hostname: String,
    dialer: Dialer,
    timeout: Duration,
    ui: Ui,
}

/// A job that a node has accepted. The job ends when the last clone is dropped.
#[derive(Clone)]
pub struct OpenJob {
    pub stream: Stream,
}

impl Runner {
    pub fn new(context: &CommandContext, id: NodeId, hostname: &str) -> Self {
        let dialer = context.client.dialer();
        Self { id, hostname: hostname.to_owned(), dialer, timeout: context.timeout, ui: context.ui.clone() }
    }

    /// Sends a job to the node, and waits until the node has accepted it. If `access` is `None`, the manager adds it
    /// from the swarm's settings.
    pub fn open(&self, job: Job, access: Option<Access>) -> Result<OpenJob, Status> {
        let request = Request::Backup { node: self.id, order: Order { job, access }.to_json() };
        let stream = self.dialer.request(request, self.timeout)?;
        match stream.receive().map_err(of_manager)? {
            Message::Accepted => Ok(OpenJob { stream }),
            _ => Err(unexpected()),
        }
    }

    /// Runs a job that asks for no reply, and returns its outcome.
    pub fn run(&self, job: Job, access: Option<Access>) -> Result<Outcome, Fault> {
        self.open(job, access).map_err(not_accepted)?.finish(|_| {})
    }

    /// Returns the good copies of a part, oldest first.
    pub fn list(&self, part: &Part, access: Option<Access>) -> Result<Vec<GoodCopy>, Fault> {
        self.open(Job::List { part: part.clone() }, access).map_err(not_accepted)?.copies(&self.ui)
    }
}

impl OpenJob {
    /// Waits for the node's next event.
    pub fn next(&self) -> Result<Event, Fault> {
        self.stream.receive_event()
    }

    pub fn reply(&self, reply: &Reply) -> Result<(), Fault> {
        self.stream.send_reply(reply)
    }

    /// Waits for the end of a job that asks for no further reply.
    pub fn finish(&self, mut on_progress: impl FnMut(Progress)) -> Result<Outcome, Fault> {
        loop {
            match self.next()? {
                Event::Progress(progress) => on_progress(progress),
                Event::Ended(result) => return result,
                _ => return Err(interrupted(unexpected())),
            }
        }
    }

    /// Receives the answer to `Job::List`. A repository that does not exist has no copies.
    fn copies(&self, ui: &Ui) -> Result<Vec<GoodCopy>, Fault> {
        let mut json = Vec::new();
        let malformed = || interrupted(unexpected());
        loop {
            match self.stream.receive().map_err(interrupted)? {
                Message::Data(data) if json.len() < MAX_LIST_BYTES => json.extend(data),
                Message::End => {}
                Message::Json(event) => match serde_json::from_slice(event.as_bytes()).map_err(|_| malformed())? {
                    Event::Ended(Ok(outcome)) => {
                        if let Outcome::ListedInPart(gap) = outcome {
                            ui.warn(&format!("some backups may be missing from the list: {}", gap.message));
                        }
                        return serde_json::from_slice(&json).map_err(|_| malformed());
                    }
                    Event::Ended(Err(fault)) if fault.cause == Cause::NoRepository => return Ok(Vec::new()),
                    Event::Ended(Err(fault)) => return Err(fault),
                    _ => {}
                },
                _ => return Err(malformed()),
            }
        }
    }
}

/// Returns the good copies of a part, oldest first. It tries one node after another, until one can list them.
pub fn list_copies(context: &mut CommandContext, part: &Part) -> Result<Vec<GoodCopy>, Failure> {
    // The failure to report: the last one that concerns the repository, or else the first one.
    let mut failure = None;
    let mut unreachable = 0;
    for node in nodes(context)?.iter().filter(|node| can_be_asked(node)) {
        let runner = Runner::new(context, node.id, &node.description.hostname);
        let fault = match runner.open(Job::List { part: part.clone() }, None).map(|job| job.copies(&runner.ui)) {
            Ok(Ok(copies)) => return Ok(copies),
            Ok(Err(fault)) => fault,
            Err(status) if status.code == Code::PermissionDenied => return Err(status.into()),
            Err(status) if status == skep_manager::backup::not_enabled() => return Err(status.into()),
            Err(status) => not_accepted(status),
        };
        // An attempt at a repository that hangs takes long, so at most two nodes get that far.
        if !matches!(fault.cause, Cause::NoRestic | Cause::Interrupted | Cause::Busy) {
            unreachable += 1;
            failure = None;
        }
        failure.get_or_insert_with(|| failure_on(&runner.hostname, fault));
        if unreachable == 2 {
            break;
        }
    }
    Err(failure.unwrap_or_else(|| Failure::refused(Code::Unavailable, "no node that can run restic is ready")))
}

/// Returns all nodes in the order in which to ask them: the manager that the client talks to, the other managers, and
/// then the workers.
pub fn nodes(context: &mut CommandContext) -> Result<Vec<Node>, Failure> {
    let objects = context.client.list(Kind::Node, &Filter::default(), context.stale, context.timeout)?;
    let mut nodes = Vec::new();
    for object in objects {
        if let Object::Node(node) = object {
            nodes.push(*node);
        }
    }
    let here = context.client.hello().node_id;
    nodes.order_by_key(|node| (node.id != here, node.role != Role::Manager, node.description.hostname.clone()));
    Ok(nodes)
}

/// Returns the directory that a repository's address names, or `None` if the address is not a local path.
pub fn local_path(address: &str) -> Option<&str> {
    Some(address.strip_prefix("local:").unwrap_or(address)).filter(|path| path.starts_with('/'))
}

/// Returns the local directory that the backups go to, if they go to one. Callers use it only for advice, so a failed
/// read gives `None` too.
pub fn local_directory(context: &mut CommandContext) -> Option<String> {
    let settings = context.client.record::<BackupSettings>(BackupSettings::KEY, true, context.timeout).ok()??;
    local_path(&settings.value.location.shown).map(str::to_owned)
}

/// Whether a node may answer a request for a backup job.
pub fn can_be_asked(node: &Node) -> bool {
    node.status.state != NodeState::Down && !node.has_never_connected()
}

/// Turns a node's fault into a command's failure that names the node.
pub fn failure_on(hostname: &str, fault: Fault) -> Failure {
    Status::from(Fault { message: format!("node {hostname}: {}", fault.message), ..fault }).into()
}

/// Returns a job's progress as text, such as `copying, 12 MiB of 1 GiB`.
pub fn describe_progress(progress: &Progress) -> String {
    let phase = match progress.phase {
        Phase::Opening => "opening the repository",
        Phase::Copying => "copying",
        Phase::Paused => "copying with the writers paused",
        Phase::Dumping => "dumping",
        Phase::Forgetting => "removing old backups",
        Phase::Checking => "reading data back",
        Phase::Restoring => "restoring",
        Phase::Loading => "loading the dump",
        Phase::Starting => "starting a copy of the service",
        Phase::Testing => "running the test",
    };
    match (progress.done_bytes, progress.total_bytes) {
        (0, 0) => phase.to_owned(),
        (done, total) if total < done => format!("{phase}, {}", binary_size(done)),
        (done, total) => format!("{phase}, {} of {}", binary_size(done), binary_size(total)),
    }
}

/// Turns the error of a job that could not be opened into a fault.
fn not_accepted(status: Status) -> Fault {
    Fault {
        cause: Cause::Interrupted,
        message: status.message,
        hint: if status.hint.is_empty() { None } else { Some(status.hint) },
        part: None,
    }
}

/// The hint for a node that lacks the local directory of the backups.
pub const SHARE_DIRECTORY: &str = "mount one network file system at this path on each node, or give `skep backup enable` \
     a server that all nodes reach";
const MAX_LIST_BYTES: usize = 256 << 20;
