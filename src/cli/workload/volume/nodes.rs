//! Finds the node that has a volume, and sends the requests of a transfer to nodes.

use std::path::Path;
use std::time::Duration;

use serde::de::DeserializeOwned;

use skep_base::sys::metrics::Gauge;
use skep_base::sys::queue::bounded;
use skep_base::sys::thread;
use skep_base::types::api::{Answer, Filter, QueryKind, RaftState, StatusReport};
use skep_base::types::object::{Node, NodeState};
use skep_base::types::workload::stream::{Message, Request, VolumeAction};
use skep_base::types::workload::volumes::transfer::{Action, Inspection, Plan, Subject};
use skep_base::types::workload::volumes::{Claim, PLACE_PREFIX, is_name, path_name, path_of};
use skep_base::types::{Code, Kind, NodeId, Object, Status};
use skep_deploy::command::backup_jobs::Runner;
use skep_deploy::command::context::{CommandContext, unexpected};
use skep_deploy::command::exit::Failure;
use skep_deploy::command::nodes::resolve_self;
use skep_manager::volumes::search::may_have_volumes;
use skep_transport::client::{Dialer, of_manager};
use skep_transport::stream::{self, Stream};

/// A node that this command asks about volumes, through a manager. Any thread may use a clone.
#[derive(Clone)]
pub struct Peer {
    pub id: NodeId,
    pub hostname: String,
    dialer: Dialer,
    timeout: Duration,
}

impl Peer {
    /// Returns the node that a user has named by its name, its id or `self`.
    pub fn named(context: &mut CommandContext, reference: &str) -> Result<Self, Failure> {
        let reference = resolve_self(context, reference)?;
        let Answer::Object(object) = context.query(QueryKind::Inspect(Kind::Node, reference))? else {
            return Err(unexpected());
        };
        if let Object::Node(node) = &*object { Ok(Self::of(context, node)) } else { Err(unexpected()) }
    }

    /// Returns the node from which a lone node exports `name`: itself, unless `--node` or the last known claim names another.
    pub fn for_lone_export(
        context: &mut CommandContext,
        here: &StatusReport,
        name: &str,
        named: Option<&str>,
    ) -> Result<Self, Failure> {
        let own = Self::new(context, here.node_id, &here.name);
        match named {
            Some(node) if node == "self" || node == here.name || node == here.node_id.to_string() => Ok(own),
            Some(node) => Self::named(context, node),
            None if here.role == RaftState::Worker => Ok(own),
            None => match context.client.record::<Claim>(name, true, context.timeout)? {
                Some(claim) if claim.value.node != own.id => {
                    let why = format!("it is on node {}, and this manager has no majority", claim.value.hostname);
                    Err(Failure::refused(Code::FailedPrecondition, why)
                        .with_hint("run the command there; `--node self` reads an older copy that this node may have"))
                }
                _ => Ok(own),
            },
        }
    }

    /// Returns the node of a claim, even if that node was removed from the swarm.
    pub fn of_claim(context: &CommandContext, claim: &Claim) -> Self {
        Self::new(context, claim.node, &claim.hostname)
    }

    /// Returns the nodes that can have volumes.
    pub fn all(context: &mut CommandContext) -> Result<Vec<Self>, Failure> {
        Self::matching(context, |_| true)
    }

    /// Returns the nodes that can have volumes and are not down.
    pub fn up(context: &mut CommandContext) -> Result<Vec<Self>, Failure> {
        Self::matching(context, |node| node.status.state != NodeState::Down)
    }

    /// Returns a `Runner` that runs backup jobs on this node.
    pub fn runner(&self, context: &CommandContext) -> Runner {
        Runner::new(context, self.id, &self.hostname)
    }

    fn matching(context: &mut CommandContext, is_wanted: impl Fn(&Node) -> bool) -> Result<Vec<Self>, Failure> {
        let objects = context.client.list(Kind::Node, &Filter::default(), false, context.timeout)?;
        let mut peers = Vec::new();
        for object in &objects {
            if let Object::Node(node) = object
                && may_have_volumes(node)
                && is_wanted(node)
            {
                peers.push(Self::of(context, node));
            }
        }
        Ok(peers)
    }

    /// Sends an action whose only answer is JSON, and decodes that answer.
    pub fn ask<T: DeserializeOwned>(&self, action: Action) -> Result<T, Status> {
        self.receive_json(&self.request(action)?)
    }

    pub fn inspect(&self, subject: &Subject, measures: bool) -> Result<Inspection, Status> {
        self.ask(Action::Inspect { subject: subject.clone(), measures })
    }

    /// Sends an action, and waits until the node answers `Accepted`. Returns the stream, on which the data follows.
    pub fn open(&self, action: Action) -> Result<Stream, Status> {
        let stream = self.request(action)?;
        if self.receive(&stream)? == Message::Accepted { Ok(stream) } else { Err(stream::unexpected()) }
    }

    /// Returns the next message of a stream to this node. An error names the node.
    pub fn receive(&self, stream: &Stream) -> Result<Message, Status> {
        let status = match stream.receive() {
            Ok(message) => return Ok(message),
            Err(status) => of_manager(status),
        };
        // Add the node's name, unless the message already has it. The manager's own errors have it.
        if matches!(status.code, Code::Unavailable | Code::PermissionDenied) || status.message.starts_with("node ") {
            return Err(status);
        }
        Err(Status { message: format!("node {}: {}", self.hostname, status.message), ..status })
    }

    pub fn receive_json<T: DeserializeOwned>(&self, stream: &Stream) -> Result<T, Status> {
        let Message::Json(text) = self.receive(stream)? else { return Err(stream::unexpected()) };
        serde_json::from_slice(text.as_bytes()).map_err(|_| stream::unexpected())
    }

    fn request(&self, action: Action) -> Result<Stream, Status> {
        let action = VolumeAction::Transfer(Box::new(action));
        self.dialer.request(Request::Volumes { node: self.id, action }, self.timeout)
    }

    pub fn of(context: &CommandContext, node: &Node) -> Self {
        Self::new(context, node.id, &node.description.hostname)
    }

    fn new(context: &CommandContext, id: NodeId, hostname: &str) -> Self {
        Self { id, hostname: hostname.to_owned(), dialer: context.client.dialer(), timeout: context.timeout }
    }
}

/// Sends one action to several nodes, `MAX_ASKED` of them at a time. Returns each node with its answer, in the same
/// order.
pub fn ask_each<T: DeserializeOwned + Send + 'static>(
    peers: Vec<Peer>,
    action: &Action,
) -> Vec<(Peer, Result<T, Status>)> {
    let mut answers = Vec::new();
    for chunk in peers.chunks(MAX_ASKED) {
        let mut receivers = Vec::new();
        for peer in chunk {
            let (sender, receiver) = bounded(1, Gauge::default());
            let peer = peer.clone();
            let action = action.clone();
            // If the thread cannot start, the sender is dropped, which gives the error below.
            let _ = thread::spawn("volumes", move || drop(sender.try_send(peer.ask::<T>(action))));
            receivers.push(receiver);
        }
        for receiver in receivers {
            let no_thread = || Err(Status::new(Code::ResourceExhausted, "cannot start a thread"));
            answers.push(receiver.recv().unwrap_or_else(no_thread));
        }
    }
    peers.into_iter().zip(answers).collect()
}

/// Returns the claim name for what a user has typed: a volume's name, `STACK:/PATH`, or a bare path. A bare path is
/// accepted if exactly one stack has claimed it.
pub fn resolve_name(context: &mut CommandContext, name: &str) -> Result<String, Failure> {
    let Some(path) = path_of(name) else {
        if is_name(name) {
            return Ok(name.to_owned());
        }
        return Err(Failure::usage("that is no name for a volume").with_hint("name a volume, or a path as STACK:/PATH"));
    };
    let is_bare_path = path == name;
    if !is_bare_path && let Some((stack, _)) = name.split_once(':') {
        return Ok(path_name(stack, path));
    }

    let mut names = Vec::new();
    let is_stale = context.stale && context.lone_node().is_some();
    for volume in context.client.volumes(is_stale, context.timeout)? {
        if path_of(&volume.claim.name).map(Path::new) == Some(Path::new(path)) {
            names.push(volume.claim.name);
        }
    }
    match &names[..] {
        [name] => Ok(name.clone()),
        [] => {
            Err(Failure::refused(Code::NotFound, "no stack has pinned this path")
                .with_hint("`skep volume ls` lists those"))
        }
        _ => Err(Failure::usage("several stacks have pinned this path")
            .with_hint(format!("name one of {}", names.join(", ")))),
    }
}

/// Returns a volume's claim. If it has no claim, returns the record of where the volume was last used.
pub fn history(context: &mut CommandContext, name: &str) -> Result<Option<Claim>, Failure> {
    for key in [name.to_owned(), format!("{PLACE_PREFIX}{name}")] {
        if let Some(record) = context.client.record::<Claim>(&key, false, context.timeout)? {
            return Ok(Some(record.value));
        }
    }
    Ok(None)
}

/// Returns a volume's claim, or `None` if the volume is not pinned.
pub fn claim_of(context: &mut CommandContext, name: &str) -> Result<Option<Claim>, Failure> {
    Ok(history(context, name)?.filter(|record| !record.is_place()))
}

/// Returns the node of a volume's claim, or else the only node that has the volume. Returns `None` if no node has it.
/// Fails if several nodes have it, or if a node cannot be asked.
pub fn locate(context: &mut CommandContext, name: &str) -> Result<Option<Peer>, Failure> {
    let record = history(context, name)?;
    if let Some(claim) = &record
        && !claim.is_place()
    {
        return Ok(Some(Peer::of_claim(context, claim)));
    }
    let mut peers = Peer::all(context)?;
    if let Some(place) = &record {
        peers.retain(|peer| !place.outdated_on.contains(&peer.id));
    }
    let undecided = |why: String| {
        Failure::refused(Code::FailedPrecondition, why)
            .with_hint(format!("`skep volume claim {name} NODE` says where it is"))
    };

    let mut with_data = Vec::new();
    let mut with_empty_copy = Vec::new();
    let inspect = Action::Inspect { subject: subject(name, None), measures: false };
    for (peer, answer) in ask_each::<Inspection>(peers, &inspect) {
        let found = answer.map_err(|status| match status.code {
            Code::PermissionDenied => status.into(),
            _ => undecided(format!("it is not pinned, and not every node can be asked for it: {}", status.message)),
        })?;
        match found.data() {
            Some((_, copy)) if copy.is_empty => with_empty_copy.push(peer),
            Some(_) => with_data.push(peer),
            None => {}
        }
    }

    // Empty copies count only if no node has data.
    let mut candidates = if with_data.is_empty() { with_empty_copy } else { with_data };
    if candidates.len() > 1 {
        let names: Vec<_> = candidates.into_iter().map(|peer| peer.hostname).collect();
        return Err(undecided(format!("it is not pinned, and several nodes have it ({})", names.join(", "))));
    }
    Ok(candidates.pop())
}

pub fn not_found() -> Failure {
    Failure::refused(Code::NotFound, "no node has a volume with this name")
        .with_hint("`skep volume ls` lists the pinned ones")
}

/// Returns the subject for a request about `name`. The `plan` tells whether processes mount the volume.
pub fn subject(name: &str, plan: Option<&Plan>) -> Subject {
    let is_of_process = plan.is_some_and(|plan| plan.of_processes.contains(name));
    Subject { name: name.to_owned(), is_of_process, ..Subject::default() }
}

/// The most nodes that are asked at the same time, because a manager limits its streams.
const MAX_ASKED: usize = 32;
