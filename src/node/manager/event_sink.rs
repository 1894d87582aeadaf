//! Passes events from the raft, log and apply threads to the manager's other threads.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::Bytes;

use super::greeting::is_demoted;
use super::handler::Active;
use super::leader::LeaderHandle;
use super::snapshots::Job;
use crate::common::changes::Changes;
use crate::common::stop::{StopCell, Stopped};
use crate::founders::report::Report;
use skep_base::sys::queue::Sender;
use skep_base::sys::thread;
use skep_base::sys::time::Instant;
use skep_base::types::api::Call;
use skep_base::types::{Member, NodeId, Outcome, Position, Status};
use skep_consensus::raft::run::Outlet;
use skep_consensus::raft::{FetchSnapshot, Leadership, Reply, Stop};
use skep_consensus::store::Store;
use skep_transport::net::handler::StreamId;
use skep_transport::net::run::NetHandle;

/// An in-process request from this node to its own services.
#[derive(Debug)]
pub struct LocalRequest {
    pub call: Call,
    /// The encoded request envelope.
    pub body: Bytes,
    pub deadline: Instant,
    /// This node's certificate has expired.
    pub expired: bool,
    pub reply: Sender<Result<Bytes, Status>>,
}

/// What other threads send to the net thread.
#[derive(Debug)]
pub enum Completion {
    /// The node has joined the Raft group and serves requests from now on.
    Active(Box<Active>),
    /// Replies from raft.
    Replies(Vec<Reply>),
    /// Outcomes of proposals.
    Outcomes(Vec<(u64, Outcome)>),
    /// The store changed.
    Moved,
    /// This manager's address has changed, or the machine has lost it or has it back.
    OwnAddress { advertise: String, warning: Option<String> },
    /// The notice about the tasks that this node has resumed has changed.
    Resumption(Option<String>),
    /// Others answer at the founders' addresses than before.
    Founders(Box<Report>),
    /// The leadership changed.
    Leadership(Leadership),
    /// Members changed.
    Peers(Vec<Member>),
    /// These nodes were removed or demoted. `None` means that all nodes must be rechecked.
    Departed(Option<Vec<NodeId>>),
    /// Asks how long this manager has had no connection to a member.
    AskSilence { member: NodeId, reply: Sender<Option<std::time::Duration>> },
    /// A snapshot is to be fetched.
    Fetch(FetchSnapshot),
    /// A part of a snapshot for a peer.
    Served {
        stream: StreamId,
        body: Bytes,
        /// This is the last part.
        end: bool,
    },
    /// A snapshot cannot be served.
    NotServed { stream: StreamId, status: Status },
    /// A read was answered on another thread.
    Answered { stream: StreamId, result: Result<Bytes, Status> },
    /// This many bytes of the snapshot being fetched were written, so its sender gets as much new credit.
    Taken(Position, u32),
    /// The fetch of the snapshot at this position has succeeded or failed.
    FetchEnded(Position),
    /// A manager was found at this address, which overrides the member list.
    Hint(NodeId, String),
    /// A manager that was dialled by address rejected this node.
    TurnedAway(Status),
    /// An in-process request.
    Ask(LocalRequest),
    /// Records for the assignments of nodes, from a thread that serves a stream.
    AskNodes(super::streams::NodesRequest),
    /// Close everything.
    Shutdown,
}

/// Routes the output of the raft, log and apply threads.
#[derive(Debug)]
pub struct EventSink {
    pub net: NetHandle<Completion>,
    pub snapshots: Sender<Job>,
    pub leader: LeaderHandle,
    pub controllers: LeaderHandle,
    pub node_id: NodeId,
    pub store: Arc<Store>,
    pub stop: Arc<StopCell<Stopped>>,
    /// Set while a watch or an assignment stream needs to hear of store changes.
    pub watched: Arc<AtomicBool>,
    pub changes: Arc<Changes>,
}

impl EventSink {
    fn tell_watchers(&self) {
        if self.watched.load(Relaxed) {
            self.send(Completion::Moved);
        }
    }

    fn send(&self, completion: Completion) {
        if self.net.send(completion).is_err() {
            // Fail if the queue is full: a message to the net thread must not be lost, and its sender must not block.
            thread::fail("the net thread is stuck: it does not take reports from raft and apply");
        }
    }
}

impl Outlet for EventSink {
    fn send(&self, to: NodeId, body: Vec<u8>, urgent: bool) -> bool {
        self.net.send_raft(to, body, urgent)
    }

    fn has_work(&self) -> bool {
        self.changes.has_work()
    }

    fn replies(&self, replies: Vec<Reply>) {
        let replies = self.controllers.take_replies(self.leader.take_replies(replies));
        if !replies.is_empty() {
            self.send(Completion::Replies(replies));
        }
    }

    fn outcomes(&self, outcomes: Vec<(u64, Outcome)>) {
        let outcomes = self.controllers.take_outcomes(self.leader.take_outcomes(outcomes));
        self.leader.moved();
        self.controllers.moved();
        self.changes.store_moved();
        if outcomes.is_empty() {
            self.tell_watchers();
        } else {
            self.send(Completion::Outcomes(outcomes));
        }
    }

    fn moved(&self) {
        self.leader.moved();
        self.controllers.moved();
        self.changes.store_moved();
        self.tell_watchers();
    }

    fn departed(&self, nodes: Option<Vec<NodeId>>) {
        self.send(Completion::Departed(nodes));
    }

    fn leadership(&self, leadership: Leadership) {
        self.leader.leadership(leadership);
        self.controllers.leadership(leadership);
        self.send(Completion::Leadership(leadership));
        self.changes.set_leadership(leadership);
    }

    fn lags_changed(&self) {
        self.controllers.wake();
        self.changes.notify();
    }

    fn peers(&self, members: Vec<Member>) {
        self.send(Completion::Peers(members));
    }

    fn fetch_snapshot(&self, fetch: FetchSnapshot) {
        self.send(Completion::Fetch(fetch));
    }

    fn create_snapshot(&self) -> bool {
        // The queue is shared with other jobs, and may be full while a snapshot is being written.
        self.snapshots.try_send(Job::Create).is_ok()
    }

    fn stop(&self, stop: Stop) {
        let stopped = match stop {
            Stop::Removed if self.store.view(|state| is_demoted(state, self.node_id)) => Stopped::Demoted,
            other => other.into(),
        };
        self.stop.stop(stopped);
    }
}
