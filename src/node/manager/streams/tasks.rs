//! Finds the way to a task's node, and gathers what the tasks of many nodes use.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::{Admitted, Server};
use skep_base::sys::queue::Received;
use skep_base::sys::thread;
use skep_base::sys::time::monotonic;
use skep_base::types::access::Principal;
use skep_base::types::object::NodeState;
use skep_base::types::workload::backup;
use skep_base::types::workload::stream::{EntryAction, Message, Request, TaskUsage};
use skep_base::types::workload::wire::Assignment;
use skep_base::types::{Code, NodeId, Status};
use skep_manager::control::scope;
use skep_manager::https::entry_nodes;
use skep_transport::access::audit::Action;
use skep_transport::stream::{Stream, naming, relay, unexpected};

impl Server {
    pub(super) fn reach_node(
        &self,
        stream: &Stream,
        node: NodeId,
        request: &Request,
        mut by: Admitted,
    ) -> Result<(), Status> {
        let node_name = format!("node {}", self.name(node));
        by.action = by.action.take().map(|action| self.with_place(action, request, &node_name));
        let mut entry = self.begin_entry(module_path!(), &mut by);
        let mut reach = || {
            let _session = self.claim_session()?;
            // Without a leader, a manager that the store shows as down may be back.
            let is_alone = node == self.here && request.needs_no_leader() && !self.ask(Vec::new())?.has_leader;
            let obstacle =
                if is_alone || matches!(request, Request::Doctor { .. }) { None } else { self.obstacle(node) };
            if let Some(why) = obstacle.or_else(|| self.entry_obstacle(node, request)) {
                return Err(Status::new(Code::FailedPrecondition, format!("{node_name}: {why}")));
            }
            let opened = if is_alone {
                self.open_own(stream, request, by.principal).map(Some)
            } else {
                self.open_once_connected(stream, node, request, &by)
            };
            match opened.map_err(|it| naming(&node_name, it))? {
                Some((server, mut first)) => {
                    if let (Request::Entry { action: EntryAction::Traffic, .. }, Message::Json(json)) =
                        (request, &mut first)
                    {
                        let state = self.store.snapshot();
                        scope::narrow(&state, by.principal, |scope| scope.narrow_traffic(&state, json))?;
                    }
                    entry.end_with(if matches!(first, Message::NotStarted(_)) { "not started" } else { "ok" });
                    stream.send(&first)?;
                    relay(stream, &server, &node_name);
                    Ok(())
                }
                None if by.relays() => {
                    Err(Status::new(Code::Unavailable, format!("{node_name} is not connected to a manager"))
                        .with_hint("`skep node ls` shows its state, and `skep status` whether the swarm has a leader"))
                }
                None => {
                    entry.end_with("left to another manager");
                    stream.send(&Message::NotHere)
                }
            }
        };
        let result = reach();
        entry.end(result.as_ref());
        result
    }

    /// Gives the request to this node's own task manager, which has no stream of assignments without a leader. Returns
    /// the stream, with its first answer.
    fn open_own(&self, client: &Stream, request: &Request, by: Principal) -> Result<(Stream, Message), Status> {
        let stream = self.tasks.own_tasks()?.open_stream(by, request.clone())?;
        let closing = stream.clone();
        client.on_close(move || closing.close());
        stream.receive().map(|first| (stream, first))
    }

    /// As [`Self::open`], with a short wait for a node that has just started, or that is on its way from a lost manager to
    /// another. Metrics and backups do not wait, because they are asked for again.
    fn open_once_connected(
        &self,
        client: &Stream,
        node: NodeId,
        request: &Request,
        by: &Admitted,
    ) -> Result<Option<(Stream, Message)>, Status> {
        let waits =
            by.relays() && matches!(request, Request::Task { .. } | Request::Volumes { .. } | Request::Doctor { .. });
        let deadline = monotonic() + RECONNECT_WAIT;
        loop {
            match self.open(Some(client), node, request, by)? {
                None if waits && monotonic() < deadline => std::thread::sleep(RECONNECT_WAIT / 20),
                opened => return Ok(opened),
            }
        }
    }

    /// Sends the request to the node, directly or through the manager that it has its assignments from. Returns the stream,
    /// with its first answer. Only one of them is asked at a time, so an exec never runs twice.
    pub(super) fn open(
        &self,
        client: Option<&Stream>,
        node: NodeId,
        request: &Request,
        by: &Admitted,
    ) -> Result<Option<(Stream, Message)>, Status> {
        if let (Request::Backup { order, .. }, Some(data_dir), true) = (request, &self.own_jobs_dir, node == self.here)
        {
            let order = backup::order::Order::from_json(order).ok_or_else(unexpected)?;
            let stream = skep_worker::backup::serve_in_daemon(order, data_dir.clone())?;
            let closing = stream.clone();
            let is_stopped = self.is_stopped.clone();
            stream.guard(move || if is_stopped.load(Relaxed) { Err("the manager stops".to_owned()) } else { Ok(()) });
            if let Some(client) = client {
                client.on_close(move || closing.close());
            }
            return stream.receive().map(|first| Some((stream, first)));
        }
        let opening = self.opening(by.principal, request.clone());
        let ticket = self.rendezvous.expect_stream(node);
        let asked = self.ask(vec![(node, Assignment::OpenStream { ticket: ticket.number })])?;
        let is_here = asked.here.contains(&node);
        if is_here && let Received::Item(stream) = ticket.answers.recv_until(monotonic() + DIAL_BACK_TIMEOUT) {
            stream.begin_requesting();
            let closing = stream.clone();
            if let Some(client) = client {
                client.on_close(move || closing.close());
            }
            stream.send(&opening)?;
            return stream.receive().map(|first| Some((stream, first)));
        }
        drop(ticket);
        if !by.relays() {
            return Ok(None);
        }
        // The node may have left this manager without closing its connection.
        for peer in &asked.peers {
            let Ok(stream) = self.request(peer, &opening) else { continue };
            match stream.receive().map_err(|it| naming(&format!("manager {}", self.name(peer.0)), it))? {
                Message::NotHere => {}
                first => return Ok(Some((stream, first))),
            }
        }
        match is_here {
            true => Err(Status::new(Code::DeadlineExceeded, format!("node {} did not answer", self.name(node)))),
            false => Ok(None),
        }
    }

    fn obstacle(&self, node: NodeId) -> Option<&'static str> {
        self.store.view(|state| match state.node(node) {
            None => Some("it is not in the swarm"),
            Some(node) if node.status.state == NodeState::Down => Some("it is down"),
            Some(_) => None,
        })
    }

    /// The question would start a thread in the shim of a node that has no use for it.
    fn entry_obstacle(&self, node: NodeId, request: &Request) -> Option<&'static str> {
        let is_entry = || self.store.view(|state| entry_nodes(state).iter().any(|entry| entry.id == node));
        (matches!(request, Request::Entry { .. }) && !is_entry()).then_some("it is no entry node")
    }

    fn with_place(&self, mut action: Action, request: &Request, node_name: &str) -> Action {
        if let Request::Task { task, .. } = request {
            let name = self.store.view(|state| state.task(*task).map(|task| task.full_name()));
            action = action.aside(format_args!("task {}", name.unwrap_or_else(|| task.to_string())));
        }
        action.aside(format_args!("on {}", node_name.escape_debug()))
    }

    /// Calls `each` for the nodes that answer, and for those that were asked here and do not.
    pub(super) fn gather_usage(
        &self,
        nodes: &[NodeId],
        timeout: Duration,
        relays: bool,
        principal: Principal,
        mut each: impl FnMut(NodeId, Result<Vec<TaskUsage>, String>) -> Result<(), Status>,
    ) -> Result<(), Status> {
        let deadline = monotonic() + timeout.min(LONGEST_USAGE_WAIT);
        let mut waiting = BTreeSet::new();
        for node in nodes {
            match self.obstacle(*node) {
                Some(why) => each(*node, Err(why.to_owned()))?,
                None => drop(waiting.insert(*node)),
            }
        }
        let ticket = self.rendezvous.expect_usage(nodes);
        let request = ticket.number as u64;
        let asked = self.ask(waiting.iter().map(|node| (*node, Assignment::ReadUsage { request })).collect())?;
        let elsewhere: Vec<_> = waiting.difference(&asked.here).copied().collect();
        if !relays || asked.peers.is_empty() {
            waiting.clone_from(&asked.here);
        }
        // A little less, so that the other managers name their silent nodes in time.
        let timeout_ms = (deadline.since(monotonic()).as_millis() * 9 / 10) as u32;
        let peers = if relays && !elsewhere.is_empty() { asked.peers } else { Vec::new() };
        for peer in peers {
            let server = self.this();
            let nodes = elsewhere.clone();
            let opening = self.opening(principal, Request::Usage { nodes, timeout_ms });
            let relay = move || {
                let Ok(stream) = server.request(&peer, &opening) else { return };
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
        for node in waiting.intersection(&asked.here) {
            each(*node, Err("it did not answer in time".to_owned()))?;
        }
        Ok(())
    }
}

const DIAL_BACK_TIMEOUT: Duration = Duration::from_secs(5);
const RECONNECT_WAIT: Duration = Duration::from_secs(2);
const LONGEST_USAGE_WAIT: Duration = Duration::from_secs(15);
