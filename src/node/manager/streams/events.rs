//! Serves reads of the history, and carries its exchanges with the other managers. The thread `history-copy` starts those.

use std::sync::Arc;
use std::time::Duration;

use super::Server;
use skep_base::history::{Exchange, Manager};
use skep_base::sys::thread;
use skep_base::sys::time::monotonic;
use skep_base::types::access::Principal;
use skep_base::types::event::{self, Reading};
use skep_base::types::workload::stream::{Message, Request};
use skep_base::types::{Code, NodeId, Status};
use skep_transport::stream::{Stream, unexpected};

impl Server {
    pub(super) fn send_events(&self, stream: &Stream, json: &str, by: Principal) -> Result<(), Status> {
        let reading: Reading = serde_json::from_slice(json.as_bytes()).map_err(|_| unexpected())?;
        let _session = self.claim_session()?;
        // A long read holds about a megabyte until its client has taken all.
        let is_long = matches!(by, Principal::User(_)) && reading.query.limit.is_none_or(|limit| limit > SHORT_READ);
        let busy = || {
            Status::new(Code::ResourceExhausted, "this manager has its limit of long reads of the history")
                .with_hint("ask for fewer events, or use another manager")
        };
        let place = is_long.then(|| self.long_reads.claim(1).ok_or_else(busy)).transpose()?;
        self.observe_managers();
        while self.history.is_connecting() {
            std::thread::sleep(CONNECTING_PAUSE);
            self.observe_managers();
        }
        self.history.refresh();
        let mut reader = self.history.reader(reading);
        let send = |reply: event::Reply| stream.send(&Message::Json(serde_json::json!(reply).to_string()));
        reader.round(send)?;
        drop(place);
        while !reader.is_done() {
            if stream.is_closed() {
                return Ok(());
            }
            if reader.wait(TICK) {
                reader.round(send)?;
            }
        }
        stream.send(&Message::Done)
    }

    pub(super) fn copy_events(self: &Arc<Self>) {
        while !self.history.is_closed() {
            // A new manager serves callers as soon as it has joined, and their events must not wait a whole tick.
            let is_settled = self.observe_managers() && !self.history.is_connecting();
            let pause = if is_settled { TICK } else { CONNECTING_PAUSE };
            self.history.sync();
            let deadline = monotonic() + pause;
            while monotonic() < deadline && !self.history.is_closed() {
                for peer in self.history.due_exchanges(deadline) {
                    self.spawn_exchange(peer);
                }
            }
        }
    }

    pub(super) fn serve_exchange(&self, stream: &Stream, peer: NodeId, summary: &str) -> Result<(), Status> {
        let mut exchange = self.history.exchange(peer, summary).ok_or_else(unexpected)?;
        stream.send(&Message::Json(self.history.summary()))?;
        take(stream, &mut exchange)?;
        give(stream, &exchange)
    }

    /// A manager that hangs delays no other.
    fn spawn_exchange(self: &Arc<Self>, peer: (NodeId, String)) {
        let server = self.clone();
        let node = peer.0;
        let run = move || {
            let result = server.request_exchange(&peer);
            let result = result.inspect_err(|status| debug!("cannot exchange events with {node}: {status}"));
            server.history.exchanged(node, result.unwrap_or(false));
        };
        if thread::spawn("history-peer", run).is_err() {
            self.history.exchanged(node, false);
        }
    }

    /// Returns whether this manager has stored all that it got.
    fn request_exchange(&self, peer: &(NodeId, String)) -> Result<bool, Status> {
        let stream = self.request(peer, &Message::Open(Request::CopyEvents(self.history.summary())))?;
        let Message::Json(summary) = stream.receive()? else { return Err(unexpected()) };
        let mut exchange = self.history.exchange(peer.0, &summary).ok_or_else(unexpected)?;
        give(&stream, &exchange)?;
        take(&stream, &mut exchange)
    }

    /// Returns whether the store knows the present managers yet.
    fn observe_managers(&self) -> bool {
        let state = self.store.snapshot();
        // Until a new manager's store has reached its own joining, it shows the managers of the past.
        let founded = state.member_of(self.here).and(state.cluster()).map(|cluster| cluster.meta.created_at);
        let Some(founded) = founded else { return false };
        let others = state.members().values().map(|member| member.node_id).filter(|node| *node != self.here);
        let manager = |node: NodeId| Manager { node, name: self.name(node), address: None };
        let mut managers: Vec<_> = others.map(manager).collect();
        drop(state);
        let asked = if managers.is_empty() { None } else { self.ask(Vec::new()).ok() };
        for (node, address) in asked.into_iter().flat_map(|asked| asked.peers) {
            for manager in managers.iter_mut().filter(|it| it.node == node) {
                manager.address = Some(address.clone());
            }
        }
        self.history.observe(founded, managers);
        true
    }
}

fn give(stream: &Stream, exchange: &Exchange<'_>) -> Result<(), Status> {
    exchange.give(|lines| stream.send(&Message::Data(lines)))?;
    stream.send(&Message::End)
}

fn take(stream: &Stream, exchange: &mut Exchange<'_>) -> Result<bool, Status> {
    loop {
        match stream.receive()? {
            Message::Data(lines) => exchange.take(&lines),
            Message::End => return Ok(exchange.finish_taking()),
            _ => return Err(unexpected()),
        }
    }
}

/// Of users. Whoever has the control socket is not limited.
pub(super) const MAX_LONG_READS: usize = 16;
const SHORT_READ: u32 = 1000;
const CONNECTING_PAUSE: Duration = Duration::from_millis(100);
const TICK: Duration = Duration::from_secs(2);
