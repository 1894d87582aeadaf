//! Connects a manager's agent to the swarm. The agent reads the node's desired state from the local store. It requests
//! certificates from the local services, which forward to the leader. If peers no longer accept the node's certificate
//! for a link, the agent asks another manager directly.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::event_sink::{Completion, LocalRequest};
use super::prober::Prober;
use crate::common::stop::{StopCell, Stopped};
use crate::common::task_host::TaskHost;
use crate::datadir::keys::KeyStore;
use crate::datadir::managers::managers_of;
use skep_base::codec::envelope;
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::metrics::Gauge;
use skep_base::sys::queue::{Received, Receiver, bounded};
use skep_base::sys::time::{Instant, monotonic, set_floor, wall_ms};
use skep_base::types::Kind;
use skep_base::types::api::{Answer, Call, Hello, IssueRequest, ReportRequest, SessionItem};
use skep_base::types::limits::MAX_FRAME_BYTES;
use skep_base::types::{Code, NodeId, Position, RaftId, Revision, Status};
use skep_consensus::raft::run::Handle;
use skep_consensus::store::{State, Store};
use skep_manager::ca::expiry;
use skep_manager::dispatcher;
use skep_manager::dispatcher::attendance::VouchSchedule;
use skep_manager::dispatcher::presence::{SessionTable, heartbeat};
use skep_transport::client::{Client, ClientError};
use skep_transport::net::NetHandle;
use skep_worker::agent::SharedIdentity;
use skep_worker::agent::outside::{Remember, is_final, is_removal_in_renewal, roots_in};
use skep_worker::agent::remotes::Remotes;
use skep_worker::agent::run::{Swarm, SwarmEvent};

/// How often the store is polled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// How many other managers are tried for one request.
const ATTEMPTS: usize = 3;

pub struct LocalSwarm {
    pub own: SharedIdentity,
    pub node_id: NodeId,
    pub store: Arc<Store>,
    pub raft: Handle,
    pub net: NetHandle<Completion>,
    /// Dropping the sender stops the agent.
    pub stop: Receiver<()>,
    pub stopped: bool,
    /// Ends the manager.
    pub end: Arc<StopCell<Stopped>>,
    /// Builds the hello for direct calls to other managers.
    pub hello: Box<dyn Fn() -> Hello + Send>,
    /// The applied position at the last poll of the store.
    pub seen: Option<Position>,
    pub told: Option<SessionItem>,
    pub leader: Option<RaftId>,
    /// Saves the managers' addresses when they change, and periodically to refresh the saved time.
    pub remember: Remember,
    /// Called once, as soon as this manager has the swarm's state.
    pub has_state: Option<Box<dyn FnOnce() + Send>>,
    /// Manager addresses from `--peer` and `--join`.
    pub given: Vec<String>,
    /// The machine's clock was never set when the node started.
    pub clock_unset: bool,
    pub remembered: (Vec<(NodeId, String)>, Instant),
    /// The key file, which records whether the private key must be replaced.
    pub keys: KeyStore,
    /// Whether the key file asked for a new certificate at the last poll.
    pub wanted: bool,
    /// The nodes that have a session with this manager.
    pub attendance: SessionTable,
    /// Schedules the reports that tell the leader which nodes are connected to this manager.
    pub vouching: VouchSchedule,
    /// Probes the machines of the other nodes.
    pub prober: Prober,
    /// The node's task host. While this manager has no leader, the host is told which other managers to ask for
    /// assignments.
    pub tasks: TaskHost,
}

/// The longest interval between two writes of `managers.json`, which also records the time.
pub const SAVE_INTERVAL: Duration = Duration::from_secs(86_400);

impl LocalSwarm {
    /// Polls raft and the store for an update for the agent.
    fn poll(&mut self) -> SwarmEvent {
        let leader = self.raft.report().leader;
        if leader != self.leader {
            self.leader = leader;
            if leader.is_some() {
                return SwarmEvent::Connected;
            }
        }
        // Save even in an idle swarm: a machine without a clock battery starts from the saved time.
        if monotonic().since(self.remembered.1) > SAVE_INTERVAL {
            self.remember();
        }
        let applied = self.store.view(State::applied);
        let wanted = self.keys.wants_new_certificate();
        if self.seen == Some(applied) && self.wanted == wanted {
            return SwarmEvent::Nothing;
        }
        self.wanted = wanted;
        self.seen = Some(applied);
        if self.clock_unset {
            // The clock is unset, so advance it to the newest timestamp in the store. Repeat this until the store has
            // caught up: entries not known to be committed at startup are applied only later.
            set_floor(newest_ms(&self.store));
            let report = self.raft.report();
            self.clock_unset = report.leader.is_none() || applied.term < report.term;
        }
        self.remember();
        let targets = dispatcher::silence::targets(&self.store.snapshot(), self.node_id);
        self.prober.set_targets(targets, &self.attendance);
        let item = self.store.view(|state| dispatcher::item(state, self.node_id));
        // Once autolock is on, a private key that was stored in plaintext must be replaced.
        match item.map(|item| SessionItem { renew: item.renew || wanted, ..item }) {
            // State from before this node became a member is outdated, so ignore it.
            Ok(item) if item.member && self.told.as_ref() != Some(&item) => {
                self.told = Some(item.clone());
                SwarmEvent::Told(Box::new(item))
            }
            _ => SwarmEvent::Nothing,
        }
    }

    fn remember(&mut self) {
        // Without state, keep the saved addresses: the node needs them if it is demoted before the state arrives.
        if self.store.view(|state| state.members().is_empty()) {
            return;
        }
        if let Some(has_state) = self.has_state.take() {
            has_state();
        }
        let managers = managers_of(&self.store, self.node_id);
        let now = monotonic();
        if managers != self.remembered.0 || now.since(self.remembered.1) > SAVE_INTERVAL {
            (self.remember)(&managers, Some(self.store.view(State::lineage)));
            self.remembered = (managers, now);
        }
    }

    /// Reports the nodes connected to this manager to the leader, and returns when to call again. One lost report is
    /// harmless: the leader marks a node down only after several rounds.
    fn vouch(&mut self) -> Instant {
        let now = monotonic();
        let period = self.store.view(heartbeat);
        let reachable = self.raft.report().reachable;
        let mut peers = managers_of(&self.store, self.node_id);
        self.tasks.set_managers(peers.clone());
        peers.retain(|(peer, _)| reachable.contains(peer));
        let mut here = self.attendance.responsive(now, period);
        here.extend(peers.iter().map(|(peer, _)| *peer));
        self.tasks.set_fallback(if self.attendance.refusal(now).is_some() { peers } else { Vec::new() });
        // Report to the leader even if no node is connected.
        let round = self.store.view(dispatcher::presence::round_length);
        if let Some(here) = self.vouching.check(now, round, here)
            && let Err(status) = self.ask(Call::Vouch, &envelope::encode(&here).into())
        {
            debug!("the leader did not hear who keeps a session here: {status}");
        }
        self.vouching.next_check(round)
    }

    /// Calls this manager's own services with this node's identity.
    fn ask(&self, call: Call, body: &Bytes) -> Result<Answer, Status> {
        let (reply, answered) = bounded(1, Gauge::default());
        let deadline = monotonic() + CALL_TIMEOUT;
        // Report the certificate as expired only in a renewal, where the leader decides. Other calls must not fail
        // because the local clock is wrong.
        let now_ms = self.own.now_ms();
        let is_still_member = |state: &State| expiry::is_still_member(state, self.own.node().leaf(), now_ms);
        let expired =
            call == Call::Issue && self.own.identity().is_expired(now_ms) && !self.store.view(is_still_member);
        let ask = LocalRequest { call, body: body.clone(), deadline, expired, reply };
        let busy = || Status::new(Code::Unavailable, "this manager is too busy to handle its own request");
        self.net.send(Completion::Ask(ask)).map_err(|_| busy())?;
        loop {
            let turn = (deadline + POLL_INTERVAL).min(monotonic() + Duration::from_millis(100));
            match answered.recv_until(turn) {
                Received::Item(result) => {
                    let body: Bytes = result?;
                    return envelope::decode(&body, MAX_FRAME_BYTES)
                        .map_err(|error| Status::new(Code::Internal, format!("an answer cannot be read: {error}")));
                }
                Received::TimedOut if monotonic() < deadline + POLL_INTERVAL && !self.is_stopping() => {}
                Received::TimedOut | Received::Closed => return Err(busy()),
            }
        }
    }

    /// Calls other managers directly, each over a one-off connection.
    fn ask_others<B: serde::Serialize>(&self, call: Call, body: &B, failure: Status) -> Result<Answer, Status> {
        let others = managers_of(&self.store, self.node_id).into_iter().map(|(_, addr)| addr);
        let mut remotes = Remotes::new(others, self.given.clone(), OsEntropy.next_u64());
        let mut failure = failure;
        for _ in 0..ATTEMPTS.min(remotes.len()) {
            let Some(addr) = remotes.choose() else { break };
            if self.is_stopping() {
                break;
            }
            let called =
                self.own.target(&addr, wall_ms(), || (self.hello)()).map_err(Status::from).and_then(|target| {
                    let mut client = Client::tls(target, CALL_TIMEOUT).map_err(ClientError::into_status)?;
                    let answer = client.call(call, body, CALL_TIMEOUT).map_err(ClientError::into_status);
                    // No peer greets a manager with an expired certificate, so this is all that it hears of its removal. A
                    // recovered swarm says the same of the managers that it has dropped, but that may be a mistake.
                    let is_removed = call == Call::Issue && answer.as_ref().is_err_and(is_removal_in_renewal);
                    let is_own_lineage = client.hello().lineage == self.store.view(State::lineage);
                    if is_removed && is_own_lineage && self.raft.report().leader.is_none() {
                        self.end.stop(Stopped::Removed);
                    }
                    answer
                });
            match called {
                Ok(answer) => return Ok(answer),
                Err(status) if is_final(&status) => {
                    return Err(status);
                }
                Err(status) => {
                    remotes.failed(&addr);
                    failure = status;
                }
            }
        }
        Err(failure)
    }
}

impl Swarm for LocalSwarm {
    fn wait(&mut self, deadline: Instant) -> SwarmEvent {
        if self.is_stopping() {
            return SwarmEvent::Stop;
        }
        let vouch_at = self.vouch();
        match self.poll() {
            SwarmEvent::Nothing => {}
            news => return news,
        }
        match self.stop.recv_until(deadline.min(vouch_at).min(monotonic() + POLL_INTERVAL)) {
            Received::TimedOut => SwarmEvent::Nothing,
            Received::Item(()) | Received::Closed => {
                self.stopped = true;
                SwarmEvent::Stop
            }
        }
    }

    fn revision(&mut self) -> Revision {
        self.store.revision()
    }

    fn issue(&mut self, request: &IssueRequest) -> Result<Answer, Status> {
        let answer = match self.ask(Call::Issue, &envelope::encode(request).into()) {
            // Peers may no longer accept this manager's certificate for a link.
            Err(status) if status.code.is_transient() => self.ask_others(Call::Issue, request, status),
            answered => answered,
        };
        if answer.as_ref().is_err_and(is_removal_in_renewal) && self.raft.report().leader.is_none() {
            self.tasks.set_turned_away(true);
        }
        answer
    }

    fn report(&mut self, request: &ReportRequest) -> Result<Answer, Status> {
        self.ask(Call::Report, &envelope::encode(request).into())
    }

    fn roots(&mut self) -> Result<String, Status> {
        // Ask other managers, because the local store may lag.
        let failure = Status::new(Code::Unavailable, "no other manager can be asked for the roots");
        self.ask_others(Call::GetRoot, &(), failure).and_then(roots_in)
    }

    fn is_stopping(&self) -> bool {
        self.stopped || matches!(self.stop.recv_until(Instant::default()), Received::Item(()) | Received::Closed)
    }
}

/// The latest `updated_at` of any object in the store, in Unix milliseconds.
pub(super) fn newest_ms(store: &Store) -> u64 {
    let state = store.snapshot();
    let times = Kind::ALL.into_iter().flat_map(|kind| state.iter(kind).map(|stored| stored.object.meta().updated_at.0));
    times.max().unwrap_or(0)
}
