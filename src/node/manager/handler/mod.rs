//! The manager's handler on the net thread. It passes requests to the `Requests` state machine, Raft messages to the
//! raft thread and snapshot parts to the transfer thread, and sends their output.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;

use super::addresses::Addresses;
use super::event_sink::{Completion, LocalRequest};
use super::greeting::{Greeting, Greetings, Verdict, demotion, same_history, taken_out};
use super::key_manager;
use super::leader::Notices;
use super::queries;
use super::router::Router;
use super::snapshots::{Job, Transfer};
use super::stale_lineage::{FormerManagers, Reaction, StaleLineage};
use super::users::Users;
use super::workloads::Workloads;
use crate::common::startup_server::{Joiner, Progress, StartupHandler as _};
use crate::common::stop::{StopCell, Stopped};
use crate::founders::report::Report;
use skep_base::codec::raft_message;
use skep_base::codec::request::Ping;
use skep_base::pki;
use skep_base::sys::metrics::{Histogram, Metrics};
use skep_base::sys::queue::Sender;
use skep_base::sys::time::{Instant, monotonic, wall_ms};
use skep_base::types::access::Principal;
use skep_base::types::api::{
    Admin, Answer, Call, DiskLevel, FEATURE_LEVEL, Hello, LinkReport, PROTOCOL, Query, ResolveAddress,
    SetAddressRequest, SnapshotRequest,
};
use skep_base::types::user::{Rights, UserRef};
use skep_base::types::{
    Caller, ClusterId, Code, Index, Lineage, Member, NodeId, Position, RaftId, Revision, Role, Standing, Status,
};
use skep_consensus::raft::run::Handle;
use skep_consensus::raft::{self, FetchSnapshot, Order, OrderResult};
use skep_consensus::store::{State, Store};
use skep_manager::ca::{self, Skew};
use skep_manager::control::{self, Context, Control};
use skep_manager::dispatcher::presence::SessionTable;
use skep_manager::dispatcher::takeover::Claim;
use skep_manager::logbroker::LogBroker;
use skep_transport::net::handler::{
    Command, ConnectionId, Demotion, Handler, Incoming, ManagerClaim, Outbox, Reply, StreamId, Target, serves_no_user,
};
use skep_transport::net::requests::{Effect, Event, Leadership, Limits, NotProposed, ProposalResult, Requests};
use skep_worker::agent::SharedIdentity;

mod completions;
mod diagnose;
mod links;
mod members;
mod requests;
mod samples;
mod snapshots;
mod takeovers;
#[cfg(test)]
mod tests;
mod workloads;

use members::log_leadership;
use snapshots::Fetching;

/// The time that a manager gets to reach its peers after it starts, or renews an expired certificate. A missing
/// majority is not reported during this time.
const CONNECT_GRACE: Duration = Duration::from_millis(1500);
/// Tokens match replies to calls. The handler's own calls use tokens from this value up, and the `Requests` state
/// machine uses lower ones.
const FIRST_OWN_TOKEN: u64 = 1 << 63;
/// How long the reports of raft and the links are cached. A query for those reports bypasses the cache.
const REPORT_TTL: Duration = Duration::from_millis(20);
/// How long a peer's rejection stays in the status unless it is repeated.
const REFUSAL_TTL: Duration = Duration::from_secs(60);
/// The connection id of in-process requests. No socket has this id.
const IN_PROCESS: ConnectionId = ConnectionId(u64::MAX);
/// The timeout of the handler's own small calls to other managers.
const OWN_DEADLINE_MS: u32 = 5000;

/// Who this node is; fixed while the process runs.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The certificate's CN.
    pub node_id: NodeId,
    /// The certificate's O.
    pub cluster_id: ClusterId,
    pub hostname: String,
    /// The data directory, for messages.
    pub data_dir: String,
    pub advertise: String,
    /// The boot counter.
    pub boot: u64,
    /// Random per process.
    pub nonce: u64,
}

/// The parts that the handler receives once the node is a member of the Raft group.
#[derive(Debug)]
pub struct Active {
    pub raft_id: RaftId,
    pub lineage: Lineage,
    pub store: Arc<Store>,
    /// The queue of the `transfer` thread.
    pub transfer: Sender<Transfer>,
    /// The queue of the `snapshot` thread.
    pub jobs: Sender<Job>,
    pub key_manager: Sender<key_manager::Order>,
    /// The address that this manager advertises to the swarm.
    pub advertise: String,
    /// Warnings for the operator about work that the leader's control loops cannot finish.
    pub leader_notices: Notices,
    /// The nodes that have a session with this manager.
    pub attendance: SessionTable,
    /// This machine's clock skew, shared with the leader's services.
    pub skew: Skew,
    /// Serves the calls for services and tasks.
    pub workloads: Workloads,
    /// The queue of the thread that answers reads of services and tasks.
    pub queries: Sender<queries::Query>,
}

struct Membership {
    leader_notices: Notices,
    skew: Skew,
    raft_id: RaftId,
    lineage: Lineage,
    store: Arc<Store>,
    transfer: Sender<Transfer>,
    jobs: Sender<Job>,
    key_manager: Sender<key_manager::Order>,
    queries: Sender<queries::Query>,
    requests: Requests<Router>,
    users: Users,
}

pub struct NodeHandler {
    identity: Identity,
    raft: Handle,
    member: Option<Box<Membership>>,
    greetings: Greetings,
    links: BTreeMap<NodeId, LinkReport>,
    /// The peers that are low on disk space, as last reported to raft.
    low_disks: BTreeMap<NodeId, DiskLevel>,
    hints: BTreeMap<NodeId, String>,
    /// Addresses at which members were seen, where they differ from the member list.
    met: BTreeMap<NodeId, String>,
    peers: Vec<Member>,
    leadership: raft::Leadership,
    refreshed: Option<Instant>,
    sync: Histogram,
    metrics: Metrics,
    stop: Arc<StopCell<Stopped>>,
    watched: Arc<AtomicBool>,
    progress: Progress,
    next_token: u64,
    fetching: Option<Fetching>,
    /// Schedules address lookups for unreachable members.
    addresses: Addresses,
    /// Pending address lookups by token: the member, and the address from an earlier lookup that just failed, if any.
    resolving: BTreeMap<u64, (NodeId, Option<String>)>,
    /// The token of the pending call that reports this manager's new address to the leader.
    moving: Option<u64>,
    /// When to check that the last such call has changed the member list, and the pause before that check.
    move_check_at: Option<Instant>,
    move_pause: Duration,
    /// The token of the pending call to a manager that is no member.
    greeting: Option<u64>,
    /// When this manager last told the swarm of a new address, on the wall clock.
    moved_ms: Option<u64>,
    /// The machine has lost this manager's address.
    address_warning: Option<String>,
    resumption_notice: Option<String>,
    /// Who answers at the founders' addresses.
    founders: Report,
    /// Snapshot streams that this node serves.
    serving: BTreeMap<StreamId, NodeId>,
    /// The bytes handed to the socket loop so far, for each stream in `serving`.
    answered: BTreeMap<StreamId, u64>,
    /// Callers that asked this node to leave.
    leaving: BTreeSet<StreamId>,
    /// Former members, and when to close their connections.
    removed_members: Vec<(Instant, Member)>,
    /// The end of [`CONNECT_GRACE`], until it has passed. Meanwhile, callers wait for a leader even without a majority.
    connect_grace_until: Option<Instant>,
    /// This node's certificate was expired at the last check.
    was_expired: bool,
    /// The store's revision after the socket loop's last iteration. Set only if the leader was then another manager on
    /// this host.
    nearby_revision: Option<Revision>,
    /// The newest revision that a peer has had at its hello. A store below it is catching up.
    peers_revision: Revision,
    /// Peers for whom appends were dropped in this iteration of the socket loop.
    unreachable: BTreeSet<NodeId>,
    /// Input was queued for raft in this iteration of the socket loop. Raft is woken once, so that it handles all of
    /// the input as one batch.
    raft_waits: bool,
    effects: Vec<Effect>,
    backlog: VecDeque<Event>,
    /// Tracks rejections by managers of a newer lineage.
    stale_lineage: StaleLineage,
    /// The managers that this one rejects for their lineage. [`Handler::same_history`] takes `&self`.
    former_managers: RefCell<FormerManagers>,
    /// The reply channels of pending in-process requests.
    asking: BTreeMap<StreamId, Sender<Result<Bytes, Status>>>,
    /// The certificate, for `status`.
    own: SharedIdentity,
    /// The time and message of each manager's last rejection of this node.
    refusals: BTreeMap<Option<NodeId>, (Instant, String)>,
    logs: LogBroker<StreamId>,
    /// Requests for task logs that were relayed to other managers. Maps each call's token to the id of the read that it
    /// serves.
    relaying: BTreeMap<u64, u64>,
    /// The reads of logs that ask whether a node's holder still answers.
    probes: BTreeMap<StreamId, Claim>,
    samples: samples::Samples,
}

/// Formats a hint as a suffix for a message.
fn in_brackets(hint: &str) -> String {
    if hint.is_empty() { String::new() } else { format!(" (hint: {hint})") }
}

impl std::fmt::Debug for NodeHandler {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeHandler").field("identity", &self.identity).finish_non_exhaustive()
    }
}

/// The arguments of [`NodeHandler::new`].
#[derive(Debug)]
pub struct Parts {
    pub identity: Identity,
    /// The handle of the raft thread, which may not have started yet.
    pub raft: Handle,
    pub greetings: Greetings,
    pub metrics: Metrics,
    pub stop: Arc<StopCell<Stopped>>,
    /// Set while a watch or an assignment stream needs to hear of store changes.
    pub watched: Arc<AtomicBool>,
    /// The status to report while the node is joining.
    pub progress: Progress,
    /// The certificate in use.
    pub own: SharedIdentity,
}

impl NodeHandler {
    /// Creates a handler that answers as a [`Joiner`] until it receives [`Completion::Active`].
    pub fn new(parts: Parts) -> Self {
        let Parts { identity, raft, greetings, metrics, stop, watched, progress, own } = parts;
        Self {
            identity,
            raft,
            member: None,
            greetings,
            links: BTreeMap::new(),
            low_disks: BTreeMap::new(),
            hints: BTreeMap::new(),
            met: BTreeMap::new(),
            peers: Vec::new(),
            leadership: raft::Leadership::default(),
            refreshed: None,
            sync: metrics.histogram("skep_wal_sync_seconds"),
            metrics,
            stop,
            watched,
            progress,
            next_token: FIRST_OWN_TOKEN,
            fetching: None,
            addresses: Addresses::default(),
            resolving: BTreeMap::new(),
            moving: None,
            move_check_at: None,
            move_pause: Duration::ZERO,
            greeting: None,
            moved_ms: None,
            address_warning: None,
            resumption_notice: None,
            founders: Report::default(),
            serving: BTreeMap::new(),
            answered: BTreeMap::new(),
            leaving: BTreeSet::new(),
            removed_members: Vec::new(),
            connect_grace_until: None,
            nearby_revision: None,
            peers_revision: Revision(0),
            was_expired: false,
            unreachable: BTreeSet::new(),
            raft_waits: false,
            effects: Vec::new(),
            backlog: VecDeque::new(),
            stale_lineage: StaleLineage::default(),
            former_managers: RefCell::default(),
            asking: BTreeMap::new(),
            own,
            refusals: BTreeMap::new(),
            logs: LogBroker::default(),
            relaying: BTreeMap::new(),
            probes: BTreeMap::new(),
            samples: samples::Samples::default(),
        }
    }

    /// Starts serving requests as a member of the Raft group.
    pub fn activate(&mut self, active: Active) {
        let Active {
            raft_id,
            lineage,
            store,
            transfer,
            jobs,
            key_manager,
            advertise,
            leader_notices,
            attendance,
            skew,
            workloads,
            queries,
        } = active;
        self.identity.advertise = advertise;
        attendance.led(monotonic(), self.leadership.leader.is_some());
        let control = Control::new(store.clone(), self.context());
        let users = Users { store: store.clone(), attendance: attendance.clone() };
        let services = Router::new(control, attendance).with_workloads(workloads);
        let requests = Requests::new(self.identity.node_id, services, Limits::default());
        self.member = Some(Box::new(Membership {
            leader_notices,
            skew,
            raft_id,
            lineage,
            store,
            transfer,
            jobs,
            key_manager,
            queries,
            requests,
            users,
        }));
        self.connect_grace_until = Some(monotonic() + CONNECT_GRACE);
    }

    fn joiner(&self) -> Joiner {
        Joiner {
            node_id: self.identity.node_id,
            cluster_id: self.identity.cluster_id,
            hostname: self.identity.hostname.clone(),
            progress: self.progress.clone(),
        }
    }

    fn context(&self) -> Context {
        let certificate = self.own.report();
        let raft = self.report();
        let of_certificate = control::certificate_warnings(&certificate, raft.leader.is_some(), self.own.now_ms());
        let of_root = control::root_warning(self.own.roots_end_ms(), wall_ms());
        let now = monotonic();
        // The handshake with another box at a member's address fails, which is no word of that member.
        let is_displaced = |peer: Option<NodeId>| {
            self.peers
                .iter()
                .any(|member| Some(member.node_id) == peer && self.founders.strangers.contains(&member.addr))
        };
        let lately =
            self.refusals.iter().filter(|(peer, (at, _))| now.since(*at) < REFUSAL_TTL && !is_displaced(**peer));
        let refused = lately.map(|(_, (_, told))| told.clone());
        let leader_notices = self.member.as_ref().map(|member| member.leader_notices.get()).unwrap_or_default();
        Context {
            node_id: self.identity.node_id,
            cluster_id: self.identity.cluster_id,
            hostname: self.identity.hostname.clone(),
            data_dir: self.identity.data_dir.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            sync_us: self.sync.recent_median_us(),
            raft,
            links: self.links.values().cloned().collect(),
            full_disks: self.low_disks.iter().filter(|(_, is)| **is == DiskLevel::Full).map(|(id, _)| *id).collect(),
            notices: self
                .stale_lineage
                .notice(monotonic())
                .into_iter()
                .chain(self.former_managers.borrow().notice(now))
                .chain(self.founders.notices())
                .chain(self.address_warning.clone())
                .chain(self.resumption_notice.clone())
                .chain(self.move_notice())
                .chain(refused)
                .chain(leader_notices)
                .chain(of_certificate)
                .chain(of_root)
                .collect(),
            certificate: Some(certificate),
        }
    }

    /// Raft's report, which is at most a tick old, with `reachable` taken from the handler's fresher link state.
    fn report(&self) -> skep_base::types::api::RaftReport {
        let mut report = self.raft.report();
        let up = self.links.values().filter(|link| link.alive).map(|link| link.node_id);
        report.reachable = up.chain([self.identity.node_id]).collect();
        report
    }

    fn refresh(&mut self, now: Instant) {
        if self.refreshed.is_some_and(|at| now.since(at) < REPORT_TTL) {
            return;
        }
        self.refreshed = Some(now);
        let context = self.context();
        if let Some(member) = &mut self.member {
            member.skew.store(control::clock_skew_ms(&context), Relaxed);
            member.requests.service_mut().control.context = context;
            member.requests.service_mut().control.is_behind = self.raft.lags().own.is_some();
        }
    }

    fn own_token(&mut self) -> u64 {
        self.next_token += 1;
        self.next_token
    }
}

impl Handler for NodeHandler {
    type Completion = Completion;

    fn hello(&mut self) -> Hello {
        let member = self.member.as_ref();
        Hello {
            protocol: PROTOCOL,
            cluster_id: self.identity.cluster_id,
            node_id: self.identity.node_id,
            raft_id: member.map(|member| member.raft_id),
            lineage: member.map_or(Lineage(0), |member| member.lineage),
            boot: self.identity.boot,
            nonce: self.identity.nonce,
            last: if member.is_some() { self.raft.durable().last } else { Position::default() },
            advertise: self.identity.advertise.clone(),
            feature_level: FEATURE_LEVEL,
            revision: member.map_or(Revision(0), |member| member.store.revision()),
        }
    }

    fn greeted(&mut self, caller: &Caller, hello: &Hello, is_heard: bool) -> Result<(), Status> {
        self.peer_greeted(caller, hello, is_heard)?;
        if self.member.as_ref().is_some_and(|member| member.lineage == hello.lineage) {
            self.former_managers.get_mut().replaced(&hello.advertise);
        }
        Ok(())
    }

    fn same_history(&self, hello: &Hello) -> Result<(), Status> {
        let Some(member) = &self.member else { return Ok(()) };
        let verdict = same_history(hello, member.lineage, member.store.revision());
        if verdict.as_ref().is_err_and(|status| matches!(Greetings::meaning(status), Some(Stopped::Outlived(_)))) {
            self.former_managers.borrow_mut().rejected(monotonic(), hello.node_id, &hello.advertise);
        }
        verdict
    }

    fn dialled_by(&mut self, node: NodeId, out: &mut Outbox) -> Result<(), Status> {
        self.check_standby(node, out)
    }

    fn identify_user(&self, claim: &pki::user::Claim) -> Result<UserRef, Status> {
        let users = &self.member.as_ref().ok_or_else(serves_no_user)?.users;
        // Without a leader the store may lack a user who was added lately.
        let is_doubtful = |status: &Status| status.code == Code::Unauthenticated && self.leadership.leader.is_none();
        let refusal = |status| if is_doubtful(&status) { serves_no_user() } else { self.with_absent_voters(status) };
        users.identify(claim).map_err(refusal)
    }

    fn check_user(&self, user: &UserRef) -> Result<(), Status> {
        self.member.as_ref().ok_or_else(serves_no_user)?.users.check(user)
    }

    fn rights_of(&self, user: &UserRef) -> Option<Rights> {
        self.member.as_ref()?.users.rights(user).ok()
    }

    fn successions(&self) -> Option<pki::user::Successions> {
        Some(self.member.as_ref()?.users.successions())
    }

    fn worker_connected(&mut self, worker: NodeId) {
        if let Some(member) = &self.member {
            member.requests.service().attendance.connected(&member.store, worker);
        }
    }

    fn heartbeat_period(&self) -> Duration {
        self.member
            .as_ref()
            .map_or(Duration::ZERO, |member| member.store.view(skep_manager::dispatcher::presence::heartbeat))
    }

    fn clock_skew_ms(&self) -> i64 {
        self.member.as_ref().map_or(0, |member| member.skew.load(Relaxed))
    }

    fn found_elsewhere(&mut self, manager: NodeId, addr: &str, out: &mut Outbox) {
        self.peer_found_at(manager, addr, out);
        self.greet_stranger(manager, addr, out);
    }

    fn turned_away(&mut self, peer: Option<NodeId>, status: &Status, _out: &mut Outbox) {
        self.peer_refused_us(peer, status);
    }

    fn request(&mut self, now: Instant, request: Incoming, out: &mut Outbox) {
        let by = Principal::from(&request.caller);
        self.take_request(now, request, by, out);
    }

    fn request_by(&mut self, now: Instant, request: Incoming, by: Principal, out: &mut Outbox) {
        self.take_request(now, request, by, out);
    }

    fn cancelled(&mut self, stream: StreamId, out: &mut Outbox) {
        self.leaving.remove(&stream);
        self.answered.remove(&stream);
        if self.serving.remove(&stream).is_some() {
            self.transfer(Transfer::Cancel(stream));
        } else {
            self.drive(monotonic(), Event::Cancelled(stream), out);
        }
    }

    fn credit(&mut self, stream: StreamId, available: u32, out: &mut Outbox) {
        if let Some(node) = self.serving.get(&stream).copied() {
            self.raft.link(raft::Event::SnapshotServing { node });
            let answered = self.answered.get(&stream).copied().unwrap_or(0);
            self.transfer(Transfer::Credit { stream, available, answered });
        } else {
            self.drive(monotonic(), Event::Credit(stream, available), out);
        }
    }

    fn replied(&mut self, now: Instant, token: u64, reply: Reply, out: &mut Outbox) {
        if token < FIRST_OWN_TOKEN {
            self.drive(now, Event::Replied { token, reply }, out);
        } else if self.fetching.as_ref().is_some_and(|fetching| fetching.token == token) {
            self.fetch_replied(reply);
        } else if let Some((about, failed)) = self.resolving.remove(&token) {
            self.resolved(about, failed.as_deref(), reply, out);
        } else if let Some(read) = self.relaying.remove(&token) {
            self.relayed_logs(read, reply, out);
        } else if let Some(caller) = self.samples.relayed.remove(&token) {
            samples::relay(caller, reply, out);
        } else if self.greeting == Some(token) {
            self.greeting = None;
            if let Reply::Refused(status) = reply
                && matches!(Greetings::meaning(&status), Some(Stopped::Removed | Stopped::Outlived(_)))
            {
                self.peer_refused_us(None, &status);
            }
        } else if self.moving == Some(token) {
            self.end_move_report(now);
            if let Reply::Refused(status) = reply {
                warn!("the swarm did not accept this manager's new address: {status}");
            }
        }
    }

    fn origin(&self, token: u64) -> Option<StreamId> {
        if token < FIRST_OWN_TOKEN {
            return self.member.as_ref()?.requests.origin(token);
        }
        let of_logs = self.relaying.get(&token).and_then(|read| self.logs.caller(*read));
        of_logs.or_else(|| self.samples.relayed.get(&token)).copied()
    }

    fn raft(&mut self, from: NodeId, body: Bytes, out: &mut Outbox) {
        if self.member.is_none() {
            return;
        }
        match raft_message::decode_all(&body) {
            Ok(messages) => {
                self.samples.count(from, &messages);
                for message in messages {
                    self.raft.peer(from, message);
                }
                self.raft_waits = true;
            }
            Err(error) => {
                warn!("node {from} sent raft messages that cannot be read: {error}");
                out.commands.push(Command::Disconnect(from));
            }
        }
    }

    fn raft_dropped(&mut self, peer: NodeId) {
        self.unreachable.insert(peer);
    }

    fn connected(&mut self, peer: NodeId, out: &mut Outbox) {
        self.peer_connected(peer, out);
    }

    fn reconnected(&mut self, peer: NodeId) {
        self.raft.link(raft::Event::Link { node: peer, up: true, refused: false });
    }

    fn disconnected(&mut self, peer: NodeId, refused: bool, out: &mut Outbox) {
        self.peer_disconnected(peer, refused, out);
    }

    fn measured(&mut self, peer: NodeId, rtt_us: u64, clock_offset_ms: i64, ping: Ping) {
        self.peer_measured(peer, rtt_us, clock_offset_ms, ping);
    }

    fn ping(&mut self) -> Ping {
        Ping {
            sync_us: self.sync.recent_median_us(),
            mark: self.raft.mark().map(|mark| (mark.index.0, mark.sum)),
            disk: self.raft.report().disk.level,
            has_work: self.raft.lags().work.is_here,
            ..Ping::default()
        }
    }

    fn completed(&mut self, now: Instant, completions: Vec<Completion>, out: &mut Outbox) {
        for completion in completions {
            self.complete(now, completion, out);
        }
    }

    fn turn_ended(&mut self, now: Instant, out: &mut Outbox) {
        if self.member.is_none() {
            return;
        }
        for node in std::mem::take(&mut self.unreachable) {
            self.raft.link(raft::Event::Unreachable { node });
        }
        if self.connect_grace_until.is_some_and(|until| until <= now) {
            self.connect_grace_until = None;
            self.announce(now, out);
        }
        self.redial_after_renewal(now, out);
        self.close_removed_links(now, out);
        self.check_move(now, out);
        self.ask_for_addresses(now, out);
        if self.fetching.as_ref().and_then(|fetching| fetching.retry_at).is_some_and(|at| at <= now) {
            self.call_for_snapshot(out);
        }
        if let Some(changes) = self.take_nearby_changes() {
            self.drive(now, Event::WrittenNearby(changes), out);
        }
        self.advance_takeovers(now, out);
        self.end_workload_turn(now, out);
        self.drive(now, Event::TurnEnded, out);
        self.wake_raft();
        if let Some(member) = &self.member
            && !member.requests.wants_news()
            && member.requests.service().workloads.assignments().is_empty()
        {
            self.watched.store(false, Relaxed);
        }
    }

    fn turn_written(&mut self) {
        self.wake_raft();
        self.raft.wake_log();
    }

    fn next_deadline(&self) -> Option<Instant> {
        if !self.unreachable.is_empty() {
            // Appends to these peers were dropped after `turn_ended` ran. Wake the socket loop at once, to report the
            // peers to Raft as unreachable.
            return Some(Instant::default());
        }
        // A node's `Confirm` is served at the end of a turn, after the streams were woken. Its tasks wait for the mark.
        let assignments =
            self.member.as_ref().and_then(|it| it.requests.service().workloads.assignments().next_deadline());
        let removed_members = self.removed_members.iter().map(|(due, _)| *due).min();
        let requests = self.member.as_ref().and_then(|member| member.requests.next_deadline());
        let fetch = self.fetching.as_ref().and_then(|fetching| fetching.retry_at);
        let lost = self.addresses.next_deadline();
        let takeovers = self.member.as_ref().and_then(|member| member.requests.service().takeovers.next_deadline());
        removed_members
            .into_iter()
            .chain(requests)
            .chain(assignments)
            .chain(self.connect_grace_until)
            .chain(self.move_check_at)
            .chain(fetch)
            .chain(lost)
            .chain(takeovers)
            .chain(self.logs.next_deadline())
            .min()
    }

    fn http(&mut self, path: &str) -> (u16, &'static str, String) {
        let (status, content_type, mut body) = self.probe(path);
        if path == "/metrics"
            && let Some(member) = &self.member
        {
            member.requests.service().workloads.monitor.append_to(&mut body);
        }
        (status, content_type, body)
    }

    fn standing(&self, node: NodeId) -> Standing {
        self.member.as_ref().map_or(Standing::Unknown, |member| member.store.view(|state| state.standing(node)))
    }

    fn demotion(&self, node: NodeId, shown: ManagerClaim) -> Demotion {
        let Some(member) = &self.member else { return Demotion::None };
        member.store.view(|state| demotion(state, node, shown))
    }

    fn admits_expired(&self, node: NodeId) -> bool {
        let Some(member) = &self.member else { return false };
        // A manager whose clock is far from those of the others goes by theirs.
        let now_ms = wall_ms().saturating_add_signed(self.clock_skew_ms());
        member.store.view(|state| ca::expiry::is_within_grace(state, node, now_ms))
    }

    fn is_superseded(&self, certificate: &[u8]) -> bool {
        self.member.as_ref().is_none_or(|it| it.store.view(|state| ca::expiry::is_superseded(state, certificate)))
    }
}
