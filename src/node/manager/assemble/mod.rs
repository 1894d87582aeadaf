//! Starts and connects a manager's threads. A manager without a log joins the Raft group first.

mod membership;
mod threads;

use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use super::event_sink::{Completion, EventSink};
use super::greeting::Greetings;
use super::handler::{Active, Identity, NodeHandler, Parts};
use super::local_swarm::newest_ms;
use super::{Manager, Running, admission, streams};
use crate::common::description::describe;
use crate::common::error::internal;
use crate::common::operations;
use crate::common::sockets::Sockets;
use crate::common::stop::{StopCell, Stopped};
use crate::common::task_host::Source;
use crate::common::{StartError, StartFailure};
use crate::context::NodeContext;
use crate::datadir::NodeFile;
use crate::datadir::managers;
use crate::datadir::managers::managers_of;
use crate::datadir::open::{Opened, lineage};
use crate::founders::watch::{OwnSwarm, Watch};
use skep_base::history::{self, Recorder};
use skep_base::sys::entropy::{Entropy, OsEntropy};
use skep_base::sys::metrics::{Gauge, Metrics};
use skep_base::sys::queue::bounded;
use skep_base::sys::thread::Thread;
use skep_base::sys::time::{monotonic, set_floor};
use skep_base::types::api::{DiskSpace, FEATURE_LEVEL, RaftReport, RaftState};
use skep_base::types::object::Profile;
use skep_base::types::{Index, Lineage, RaftId, Term};
use skep_consensus::apply;
use skep_consensus::raft::machine::{Machine as RaftMachine, Options};
use skep_consensus::raft::recover::Recovery;
use skep_consensus::raft::run::{self as raft_run, Inbox, Outlet, Workers};
use skep_consensus::raft::{Timing, run};
use skep_consensus::store::Store;
use skep_consensus::wal::LogReader;
use skep_manager::level;
use skep_transport::net::{self, NetHandle, NetInbox};

/// The capacity of the log and apply queues, in batches. Raft bounds their size in bytes.
const WORK_QUEUE: usize = 1024;
/// The capacity of the net thread's completion queue.
const NET_QUEUE: usize = 1 << 13;
/// Connections and scrapes that `net` has handed over, and that have no thread yet.
const STREAM_QUEUE: usize = 512;
const SCRAPE_QUEUE: usize = 16;

/// Puts the threads of a manager together.
pub struct Starter<'a> {
    context: &'a NodeContext,
    file: NodeFile,
    opened: Opened,
    identity: Identity,
    own_swarm: OwnSwarm,
    metrics: Metrics,
    stop: Arc<StopCell<Stopped>>,
    watched: Arc<AtomicBool>,
    raft: run::Handle,
    raft_inbox: Option<Inbox>,
    net: NetHandle<Completion>,
    net_parts: Option<(net::Config, NodeHandler, NetInbox<Completion>)>,
    net_thread: Option<Thread>,
    stream_inputs: Option<streams::Inputs>,
    recorder: Recorder,
    recorded: Option<history::Inbox>,
    listen: std::net::SocketAddr,
}

/// What the threads need to know of this member of the Raft group, once its log is open.
struct Member {
    raft_id: RaftId,
    lineage: Lineage,
    store: Arc<Store>,
    reader: LogReader,
}

impl<'a> Starter<'a> {
    /// Makes the queues between the threads.
    pub fn new(
        context: &'a NodeContext,
        file: NodeFile,
        listen: std::net::TcpListener,
        advertise: String,
        opened: Opened,
    ) -> Result<Self, StartError> {
        let metrics = context.metrics.clone();
        context.changes.set_leadership(Default::default());
        let stop = Arc::new(StopCell::default());
        let watched = Arc::new(AtomicBool::new(false));
        let certificate = context.own.identity();
        let mut entropy = OsEntropy;
        let identity = Identity {
            node_id: certificate.node_id,
            cluster_id: certificate.cluster_id,
            hostname: describe(context.config.name.as_deref()).hostname,
            data_dir: context.config.data_dir.display().to_string(),
            advertise,
            boot: file.boot,
            nonce: entropy.next_u64(),
        };
        let (raft, raft_inbox) = raft_run::queues(empty_report(), &metrics);
        let credentials = context.own.credentials().map_err(|error| {
            StartError::new(StartFailure::Damaged, "cannot use the node's certificate", &error, error.hint())
        })?;
        let (net, mut net_inbox) = net::channel(NET_QUEUE, &metrics).map_err(internal)?;
        net_inbox.site.clone_from(&context.site);
        let (streams, handovers) = bounded(STREAM_QUEUE, metrics.queue("streams"));
        let scrapes = context.sockets.http.as_ref().map(|_| bounded(SCRAPE_QUEUE, Gauge::default())).unzip();
        net_inbox.witness.clone_from(&context.witness);
        net_inbox.operations = operations::of_call;
        net_inbox.streams = Some(streams);
        net_inbox.scrapes = scrapes.0;
        let own_swarm = OwnSwarm { id: identity.cluster_id, node: identity.node_id, store: Arc::default() };
        if let Some(founders) = context.founders.clone() {
            let socket = context.sockets.path.clone();
            let queue = admission::spawn(founders, own_swarm.clone(), socket, net.clone()).map_err(internal)?;
            net_inbox.founders = Some(queue);
        }
        let stream_inputs = Some(streams::Inputs { credentials: credentials.clone(), handovers, scrapes: scrapes.1 });
        let (recorder, recorded) = Recorder::new(metrics.queue("history"));
        let parts = Parts {
            identity: identity.clone(),
            raft: raft.clone(),
            greetings: Greetings::load(&context.dir.path().join("peers.json"))?,
            metrics: metrics.clone(),
            stop: stop.clone(),
            watched: watched.clone(),
            progress: context.progress.clone(),
            own: context.own.clone(),
        };
        let Sockets { unix, of_group, http, .. } = &context.sockets;
        let addr = listen.local_addr().map_err(internal)?;
        let net_config = net::Config {
            listen: Some(listen),
            unix: Some(unix.try_clone().map_err(internal)?),
            socket_group: *of_group,
            http: http.as_ref().map(std::net::TcpListener::try_clone).transpose().map_err(internal)?,
            node_id: identity.node_id,
            cluster_id: identity.cluster_id,
            credentials: Some(credentials),
            limits: net_limits(file.profile),
            seed: entropy.next_u64(),
            metrics: metrics.clone(),
        };
        let net_parts = Some((net_config, NodeHandler::new(parts), net_inbox));
        Ok(Self {
            context,
            file,
            opened,
            identity,
            own_swarm,
            metrics,
            stop,
            watched,
            raft,
            raft_inbox: Some(raft_inbox),
            net,
            net_parts,
            net_thread: None,
            stream_inputs,
            recorder,
            recorded: Some(recorded),
            listen: addr,
        })
    }

    /// Starts the manager's threads. A node without a log first joins the Raft group through one of `managers`.
    pub fn run(self, managers: &[String]) -> Result<Manager, StartError> {
        let raft = self.raft.clone();
        let net = self.net.clone();
        let stop = self.stop.clone();
        self.assemble(managers).inspect_err(|_| {
            // Stop the threads that have started. They keep each other alive, and would run on as an orphaned manager.
            raft.stop();
            let _ = net.send(Completion::Shutdown);
            stop.stop(Stopped::Asked);
        })
    }

    /// Starts each thread after those that it sends to. If a step fails, the values of the earlier steps are dropped
    /// in reverse order, which stops their threads.
    fn assemble(mut self, managers: &[String]) -> Result<Manager, StartError> {
        let begun_before = self.opened.log.is_some();
        let (wal, recovery) = match self.opened.log.take() {
            Some(log) => log,
            None => self.join(managers)?,
        };
        let lineage = lineage(&self.context.dir, &self.file)?;
        let raft_id = self.file.raft_id.ok_or_else(|| internal("node.json names no raft id"))?;
        let pulse = wal.pulse();
        let Recovery { applier, applied, log, hard_state, log_bytes, log_ends } = recovery;
        let member = Member { raft_id, lineage, store: applier.store().clone(), reader: wal.reader() };
        self.check_feature_level(&member.store)?;
        self.own_swarm.store.get_or_init(|| member.store.clone());
        if self.context.clock_unset {
            set_floor(newest_ms(&member.store));
        }

        let disk = self.start_disk_threads(&member)?;
        let leader = self.start_leader(&member)?;
        let workload = self.start_workload_threads(&member, &leader)?;
        let outlet: Arc<dyn Outlet> = Arc::new(EventSink {
            net: self.net.clone(),
            snapshots: disk.snapshot_jobs.clone(),
            leader: leader.handle,
            controllers: workload.controllers,
            node_id: self.identity.node_id,
            store: member.store.clone(),
            stop: self.stop.clone(),
            watched: self.watched.clone(),
            changes: self.context.changes.clone(),
        });
        let (key_manager, key_manager_thread) = self.start_key_manager(&member, &disk.snapshot_jobs)?;
        let (wal_queue, wal_thread) = self.start_wal(wal, &outlet)?;
        let on_applied = raft_run::on_applied(self.raft.clone(), outlet.clone(), member.store.clone());
        let (apply, apply_thread) = apply::spawn(applier, WORK_QUEUE, &self.metrics, on_applied).map_err(internal)?;

        let options = Options {
            raft_id,
            node_id: self.identity.node_id,
            lineage,
            profile: self.file.profile,
            pace: Default::default(),
            seed: self.identity.node_id.0 as u64,
            nonce: self.identity.nonce,
            log,
            applied,
            replicated: member.store.view(raft_run::replicated),
            log_bytes,
            log_ends,
            hard_state,
            persist_number: 0,
        };
        let machine = RaftMachine::new(monotonic(), options)
            .map_err(|error| internal(format!("raft does not accept the log: {error}")))?;
        let active = Active {
            leader_notices: leader.notices,
            raft_id,
            lineage,
            store: member.store.clone(),
            transfer: disk.transfer,
            jobs: disk.snapshot_jobs,
            key_manager: key_manager.clone(),
            advertise: self.identity.advertise.clone(),
            attendance: leader.attendance.clone(),
            skew: leader.skew,
            workloads: workload.workloads,
            queries: workload.queries,
        };
        let undelivered = self.activate_running_net(active)?;
        let workers = Workers { wal: wal_queue, apply, reader: member.reader.clone() };
        let inbox = self.raft_inbox.take().ok_or_else(|| internal("the raft thread was started already"))?;
        let raft_thread =
            raft_run::spawn(machine, inbox, &self.raft, workers, outlet, &self.metrics).map_err(internal)?;
        if let Some(active) = undelivered {
            self.start_net(active)?;
        }

        let (scrub, scrub_thread) = self.start_scrub(&member)?;
        self.dial_known_managers(&member, begun_before)?;
        let net_thread = self.net_thread.take().ok_or_else(|| internal("the net thread was not started"))?;
        let (agent, agent_thread) = self.start_agent(&member, leader.attendance)?;

        self.watch_founders()?;

        let threads = vec![
            net_thread,
            agent_thread,
            raft_thread,
            wal_thread,
            apply_thread,
            disk.space_thread,
            key_manager_thread,
            scrub_thread,
            leader.thread,
            workload.controllers_thread,
            workload.queries_thread,
            workload.history_thread,
        ];
        // The agent may not have listed the other managers yet. An empty list would replace the one that the shim has, and the
        // shim could then follow nobody if this daemon ended before its next heartbeat.
        self.context.tasks.set_managers(managers_of(&member.store, self.identity.node_id));
        self.context.tasks.follow(Source::Local(self.context.sockets.path.clone()));
        // These two threads need no join: they end when the threads above drop their senders.
        drop((disk.snapshot_thread, disk.transfer_thread));
        Ok(Manager {
            raft_id,
            listen: self.listen,
            applied: self.metrics.counter("skep_apply_entries_total"),
            apply_queue: self.metrics.queue("apply"),
            timing: Timing::of(self.file.profile),
            stop: self.stop,
            raft: self.raft,
            net: self.net,
            pulse,
            seen: Default::default(),
            running: Mutex::new(Some(Running { threads, scrub, space: disk.space, key_manager, agent })),
            store: member.store,
        })
    }

    fn watch_founders(&self) -> Result<(), StartError> {
        let Some(founders) = self.context.founders.clone().filter(|founders| founders.addresses().len() > 1) else {
            return Ok(());
        };
        let net = self.net.clone();
        let watch = Watch {
            founders,
            own: self.own_swarm.clone(),
            raft: self.raft.clone(),
            socket: self.context.sockets.path.clone(),
            progress: self.context.progress.clone(),
            stop: self.stop.clone(),
            publish: Box::new(move |report| net.send(Completion::Founders(Box::new(report))).is_ok()),
        };
        watch.spawn().map_err(internal)
    }

    /// Refuses to start if the swarm uses features that this version lacks.
    fn check_feature_level(&self, store: &Store) -> Result<(), StartError> {
        store.view(|state| level::admit(state, self.identity.node_id, FEATURE_LEVEL)).map_err(|status| {
            let what = format!("cannot start from {}", self.context.dir.path().display());
            StartError::refused(what, status.message, status.hint)
        })
    }

    /// Hands `active` to the net thread if a join has started that thread, and otherwise returns it. Call this before
    /// raft starts, because `Active` must reach the net thread before any report from raft.
    fn activate_running_net(&self, active: Active) -> Result<Option<Active>, StartError> {
        if self.net_parts.is_some() {
            return Ok(Some(active));
        }
        if self.net.send(Completion::Active(Box::new(active))).is_err() {
            return Err(internal("the net thread does not answer"));
        }
        Ok(None)
    }

    /// Starts the net thread of an existing member. Call this after raft has started, because the member's hello must
    /// state the end of its log.
    fn start_net(&mut self, active: Active) -> Result<(), StartError> {
        if let Some((config, mut handler, inbox)) = self.net_parts.take() {
            handler.activate(active);
            self.net_thread = Some(net::spawn(config, handler, inbox).map_err(internal)?);
        }
        Ok(())
    }

    /// Dials the managers of `--peer`. A member whose state lists no members also dials those that it remembers.
    /// `begun_before` means that the member had a log before this start.
    fn dial_known_managers(&mut self, member: &Member, begun_before: bool) -> Result<(), StartError> {
        let mut addrs = self.context.config.peers.clone();
        let mut uncalled = None;
        if member.store.view(|state| state.members().is_empty()) {
            // The managers dial a new member at the address that it joined with. If the member has since moved, or was
            // removed before its first snapshot, no manager connects, so the member must dial the managers itself.
            uncalled = (!begun_before && addrs.is_empty()).then(|| member.store.clone());
            addrs.extend(
                managers::remembered(&self.context.dir).into_iter().map(|(_, addr)| addr).chain(self.file.join.clone()),
            );
            addrs.sort();
            addrs.dedup();
        }
        self.look_for_peers(addrs, member.raft_id, member.lineage, uncalled)
    }
}

/// The report to show until the raft thread has started.
pub(super) fn empty_report() -> RaftReport {
    RaftReport {
        raft_id: RaftId(0),
        state: RaftState::Joining,
        leader: None,
        last_leader: None,
        leaderless_ms: 0,
        serving: false,
        term: Term(0),
        commit: Index(0),
        applied: Index(0),
        first: Index(0),
        last: Index(0),
        snapshot: Index(0),
        log_bytes: 0,
        elections: 0,
        members: Vec::new(),
        progress: Vec::new(),
        reachable: Vec::new(),
        alarms: Vec::new(),
        unsynced_ms: 0,
        disk: DiskSpace::default(),
    }
}

/// Connecting, TLS and the hellos take three round trips, and on a slow link each may take 2 s.
fn net_limits(profile: Profile) -> net::Limits {
    match profile {
        Profile::Lan => net::Limits::default(),
        Profile::Wan | Profile::Sdcard => net::Limits { handshake: Duration::from_secs(15), ..net::Limits::default() },
    }
}
