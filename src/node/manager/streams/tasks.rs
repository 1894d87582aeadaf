//! Finds the way to a task's node, and gathers what the tasks of many nodes use.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Requester, Server, local_user};
use crate::base::sys::queue::Received;
use crate::base::sys::thread;
use crate::base::sys::time::monotonic;
use crate::base::types::object::NodeState;
use crate::base::types::workload::stream::{LEVEL, Message, Request, TaskAction, TaskUsage, VolumeAction};
use crate::base::types::workload::wire::Assignment;
use crate::base::types::{Code, NodeId, Status};
use crate::transport::stream::{Stream, naming, relay};

impl Server {
    pub(super) fn reach_node(
        &self,
        stream: &Stream,
        node: NodeId,
        request: &Request,
        requester: Requester,
    ) -> Result<(), Status> {
        let _session = self.claim_session()?;
        let node_name = format!("node {}", self.name(node));
        if let Some(why) = self.obstacle(node) {
            return Err(Status::new(Code::FailedPrecondition, format!("{node_name}: {why}")));
        }
        if requester == Requester::Local {
            self.audit(stream, request, &node_name);
        }
        match self.open(node, request, requester == Requester::Local).map_err(|it| naming(&node_name, it))? {
            Some((server, first)) => {
                first.iter().try_for_each(|message| stream.send(message))?;
                relay(stream, &server, &node_name);
                Ok(())
            }
            None if requester == Requester::Local => {
                Err(Status::new(Code::Unavailable, format!("{node_name} is not connected to a manager"))
                    .with_hint("`skep node ls` shows its state, and `skep status` whether the swarm has a leader"))
            }
            None => stream.send(&Message::NotHere),
        }
    }

    /// Sends the request to the node, directly or through the manager that it has its assignments from. Returns the stream,
    /// with the first answer if that was read. Only one of them is asked at a time, so an exec never runs twice.
    fn open(&self, node: NodeId, request: &Request, relays: bool) -> Result<Option<(Stream, Option<Message>)>, Status> {
        let ticket = self.rendezvous.expect_stream(node);
        let asked = self.ask(vec![(node, Assignment::OpenStream { ticket: ticket.number })])?;
        let is_here = asked.here.contains(&node);
        if is_here && let Received::Item(stream) = ticket.answers.recv_until(monotonic() + DIAL_BACK_TIMEOUT) {
            stream.begin_requesting();
            return stream.send(&Message::Open(request.clone())).map(|()| Some((stream, None)));
        }
        drop(ticket);
        // The node may have left this manager without closing its connection.
        for peer in asked.peers.iter().filter(|_| relays) {
            let Ok(stream) = self.request(peer, request.clone()) else { continue };
            match stream.receive().map_err(|it| naming(&format!("manager {}", self.name(peer.0)), it))? {
                Message::NotHere => {}
                first => return Ok(Some((stream, Some(first)))),
            }
        }
        match is_here && relays {
            true => Err(Status::new(Code::DeadlineExceeded, format!("node {} did not answer", self.name(node)))),
            false => Ok(None),
        }
    }

    /// An older node would drop its connection at a record that it cannot read.
    fn obstacle(&self, node: NodeId) -> Option<&'static str> {
        self.store.view(|state| match state.node(node) {
            None => Some("it is not in the swarm"),
            Some(node) if node.status.state == NodeState::Down => Some("it is down"),
            Some(node) if node.description.feature_level() < Some(LEVEL) => Some("its version of skep is too old"),
            Some(_) => None,
        })
    }

    /// The arguments stay out of the log, because they may hold passwords.
    fn audit(&self, stream: &Stream, request: &Request, node_name: &str) {
        if let Request::Volumes { action: VolumeAction::Remove(name), .. } = request {
            info!("{} deletes the volume {name:.255?} on {node_name}", local_user(stream));
        }
        let Request::Task { task, action, .. } = request else { return };
        let what = match action {
            TaskAction::Exec(spec) => {
                let user = if spec.user.is_empty() { String::new() } else { format!(" as {:.80?}", spec.user) };
                format!("runs {:.200?}{user} in", spec.argv.first().map_or("", String::as_str))
            }
            TaskAction::Connect(port) => format!("connects to port {port} of"),
            TaskAction::Inspect | TaskAction::Processes | TaskAction::Usage => return,
        };
        let name = self.store.view(|state| state.task(*task).map(|task| task.full_name()));
        info!("{} {what} task {} on {node_name}", local_user(stream), name.unwrap_or_else(|| task.to_string()));
    }

    /// Calls `each` for the nodes that answer, and for those that were asked here and do not.
    pub(super) fn gather_usage(
        &self,
        nodes: &[NodeId],
        timeout: Duration,
        relays: bool,
        mut each: impl FnMut(NodeId, Result<Vec<TaskUsage>, String>) -> Result<(), Status>,
    ) -> Result<(), Status> {
        let (deadline, mut waiting) = (monotonic() + timeout.min(LONGEST_USAGE_WAIT), BTreeSet::new());
        for node in nodes {
            match self.obstacle(*node) {
                Some(why) => each(*node, Err(why.to_owned()))?,
                None => drop(waiting.insert(*node)),
            }
        }
        let ticket = self.rendezvous.expect_usage(nodes);
        let request = ticket.number as u64;
        let asked = self.ask(waiting.iter().map(|node| (*node, Assignment::ReadUsage { request })).collect())?;
        let elsewhere = Vec::from_iter(waiting.difference(&asked.here).copied());
        if !relays || asked.peers.is_empty() {
            waiting.clone_from(&asked.here);
        }
        // A little less, so that the other managers name their silent nodes in time.
        let timeout_ms = (deadline.since(monotonic()).as_millis() * 9 / 10) as u32;
        for peer in asked.peers.into_iter().filter(|_| relays && !elsewhere.is_empty()) {
            let (server, nodes) = (self.this(), elsewhere.clone());
            let relay = move || {
                let Ok(stream) = server.request(&peer, Request::Usage { nodes, timeout_ms }) else { return };
                while let Ok(Message::NodeUsage(node, usage)) = stream.receive() {
                    server.rendezvous.deliver_usage(request, node, usage);
                }
            };
            // Without the thread, that manager's nodes do not answer.
            let _ = thread::spawn("stream-usage", relay);
        }
        while !waiting.is_empty()
            && let Received::Item((node, usage)) = ticket.answers.recv_until(deadline)
        {
            if waiting.remove(&node) {
                each(node, usage)?;
            }
        }
        waiting.intersection(&asked.here).try_for_each(|node| each(*node, Err("it did not answer in time".to_owned())))
    }
}

const DIAL_BACK_TIMEOUT: Duration = Duration::from_secs(5);
const LONGEST_USAGE_WAIT: Duration = Duration::from_secs(15);
