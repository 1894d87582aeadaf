//! The steps of a manager's start. Each starts one thread, or a few that belong together.
//!
//! Dropping a queue's sender stops its thread. The structs here therefore list their fields in the reverse order of
//! their start: fields are dropped from first to last, so a start that fails stops the newest thread first.

use std::sync::Arc;

use super::{Member, Starter, WORK_QUEUE};
use crate::common::error::internal;
use crate::common::sockets::SocketAnchor;
use crate::common::{StartError, operations};
use crate::datadir::credential_store::CredentialStore;
use crate::datadir::managers;
use crate::manager::leader::{LeaderHandle, Notices};
use crate::manager::local_swarm::LocalSwarm;
use crate::manager::monitor::Monitor;
use crate::manager::observer::ManagerObserver;
use crate::manager::own_view::OwnView;
use crate::manager::pace::{Pace, WritePacer};
use crate::manager::users::Users;
use crate::manager::workloads::Workloads;
use crate::manager::{controllers, key_manager, leader, queries, snapshots, space, streams};
use skep_base::history::{self, History};
use skep_base::sys::entropy::OsEntropy;
use skep_base::sys::files::RealDisk;
use skep_base::sys::metrics::Gauge;
use skep_base::sys::queue::{Sender, bounded};
use skep_base::sys::thread::Thread;
use skep_base::sys::time::monotonic;
use skep_consensus::raft::recover::Snapshots;
use skep_consensus::raft::run::{self as raft_run, Outlet};
use skep_consensus::raft::{self, Outgoing};
use skep_consensus::store::scrub::{self, Scrub};
use skep_consensus::wal::{self, Reserve, Wal};
use skep_manager::backup::Link;
use skep_manager::ca::rotation::Rotation;
use skep_manager::ca::{GarbageCollector, Skew};
use skep_manager::dispatcher::attendance::VouchSchedule;
use skep_manager::dispatcher::presence::{MonotonicPresence, Presence, SessionTable};
use skep_manager::dispatcher::silence::SilenceWatch;
use skep_manager::dispatcher::status::StatusInbox;
use skep_manager::exclusive::Renewals;
use skep_manager::level::{LevelRaiser, PeerLevels};
use skep_manager::notify::Peers;
use skep_manager::roles::Roles;
use skep_manager::roles::founding::FoundingEnder;
use skep_manager::term::LeaderLoop;
use skep_manager::volumes::Surveys;
use skep_transport::access::witness::Witness;
use skep_worker::agent::run::{self as agent_run, Agent};

/// The threads that watch the free space, write snapshots and transfer them.
pub(super) struct DiskThreads {
    pub transfer_thread: Thread,
    pub transfer: Sender<snapshots::Transfer>,
    pub snapshot_thread: Thread,
    pub snapshot_jobs: Sender<snapshots::Job>,
    pub space_thread: Thread,
    pub space: Sender<()>,
}

/// The thread of the leader's loops over nodes and certificates, and the tables that it shares with other threads.
pub(super) struct LeaderThread {
    pub notices: Notices,
    pub thread: Thread,
    pub handle: LeaderHandle,
    pub levels: PeerLevels,
    pub skew: Skew,
    pub attendance: SessionTable,
}

/// The threads that run services and tasks, answer reads of them, and record their events.
pub(super) struct WorkloadThreads {
    pub history_thread: Thread,
    pub workloads: Workloads,
    pub queries_thread: Thread,
    pub queries: Sender<queries::Query>,
    pub controllers_thread: Thread,
    pub controllers: LeaderHandle,
}

/// The queue of the log thread.
type WalQueue = Sender<wal::run::Request<Vec<Outgoing>>>;

impl Starter<'_> {
    pub(super) fn start_disk_threads(&self, member: &Member) -> Result<DiskThreads, StartError> {
        let Member { lineage, store, reader, .. } = member;
        let dir = &self.context.dir;
        let snapshots = Snapshots {
            disk: Arc::new(RealDisk),
            dir: dir.raft(),
            keys: self.opened.keys.store.keyring(),
            lineage: *lineage,
        };

        let reserve = Reserve::new(Arc::new(RealDisk), &dir.raft(), dir.segment_bytes(self.file.profile));
        let socket = SocketAnchor::new(&self.context.sockets.path);
        let (space, space_thread) = space::spawn(
            reserve,
            reader.clone(),
            socket,
            self.file.profile,
            store.clone(),
            self.raft.clone(),
            &self.metrics,
        )
        .map_err(internal)?;
        let (snapshot_jobs, snapshot_thread) = snapshots::spawn_writer(
            store.clone(),
            snapshots.clone(),
            reader.clone(),
            self.raft.clone(),
            &self.metrics,
            dir.path().join("peers.json"),
            WritePacer::of(self.file.profile),
        )
        .map_err(internal)?;
        let (transfer, transfer_thread) = snapshots::spawn_transfer(
            snapshots,
            reader.clone(),
            self.raft.clone(),
            self.net.clone(),
            &self.metrics,
            Pace::of(self.file.profile),
        )
        .map_err(internal)?;
        Ok(DiskThreads { transfer_thread, transfer, snapshot_thread, snapshot_jobs, space_thread, space })
    }

    pub(super) fn start_leader(&self, member: &Member) -> Result<LeaderThread, StartError> {
        let here = self.identity.node_id;
        let attendance = SessionTable::default();
        let attended = attendance.clone();
        let skew = Skew::default();
        let signing = skew.clone();
        let levels = PeerLevels::default();
        let shown = levels.clone();
        let services: leader::LoopFactory = Box::new(move |term| {
            vec![
                Box::new(MonotonicPresence::new(Presence::new(attended.clone()), monotonic)) as Box<dyn LeaderLoop>,
                Box::new(FoundingEnder::default()),
                Box::new(SilenceWatch::new(attended.clone())) as Box<dyn LeaderLoop>,
                Box::new(GarbageCollector::new(Box::new(OsEntropy), signing.clone())) as Box<dyn LeaderLoop>,
                Box::new(Rotation::default()) as Box<dyn LeaderLoop>,
                Box::new(Roles::new(term)) as Box<dyn LeaderLoop>,
                Box::new(LevelRaiser::new(shown.clone())) as Box<dyn LeaderLoop>,
            ]
        });
        let (handle, thread) =
            leader::spawn(here, member.store.clone(), self.raft.clone(), services, &self.metrics).map_err(internal)?;
        Ok(LeaderThread { notices: handle.notices(), thread, handle, levels, skew, attendance })
    }

    /// Starts the controllers, the thread for queries, the monitor, the history and the server of streams.
    pub(super) fn start_workload_threads(
        &mut self,
        member: &Member,
        leader: &LeaderThread,
    ) -> Result<WorkloadThreads, StartError> {
        let here = self.identity.node_id;
        let dir = self.context.dir.clone();
        let store = &member.store;
        let attendance = &leader.attendance;

        let statuses = StatusInbox::new(self.metrics.queue("statuses"));
        let renewals = Renewals::default();
        let surveys = Surveys::default();
        let backups = Link::default();
        let outages = Peers::default();
        let own_view = OwnView::new(self.identity.hostname.clone(), self.raft.clone(), self.context.tasks.clone());
        let links = controllers::Links {
            absences: attendance.absences(),
            own_view: own_view.clone(),
            statuses: statuses.clone(),
            renewals: renewals.clone(),
            surveys: surveys.clone(),
            backups: backups.clone(),
            outages: outages.clone(),
            recorder: self.recorder.clone(),
            witness: self.context.witness.clone(),
            hostname: self.identity.hostname.clone(),
        };
        let (controllers, controllers_thread) =
            controllers::spawn(here, store.clone(), self.raft.clone(), links, dir.path(), &self.metrics)
                .map_err(internal)?;

        let (queries, queries_thread) =
            queries::spawn(store.clone(), own_view.clone(), self.net.clone(), &self.metrics).map_err(internal)?;
        let mut workloads =
            Workloads::new(leader.levels.clone(), statuses, controllers.clone(), self.context.tasks.clone());
        workloads.renewals = renewals;
        if self.context.sockets.http.is_some() {
            workloads.monitor = Monitor::start(store.clone(), own_view).map_err(internal)?;
        }

        let (history, history_thread) = self.start_history()?;
        let witness = Witness::new(here, store.clone(), self.recorder.clone(), operations::describe);
        self.context.witness.set(&witness);

        let parts = streams::Parts {
            store: store.clone(),
            net: self.net.clone(),
            own: self.context.own.clone(),
            skew: leader.skew.clone(),
            users: Users { store: store.clone(), attendance: attendance.clone() },
            rendezvous: workloads.rendezvous.clone(),
            surveys,
            backups,
            controllers: controllers.clone(),
            history,
            witness,
            outages,
            tasks: self.context.tasks.clone(),
            doctor: self.context.tasks.doctor(),
            inputs: self.stream_inputs.take().ok_or_else(|| internal("streams are served already"))?,
        };
        streams::spawn(parts, dir.path(), &self.metrics).map_err(internal)?;
        Ok(WorkloadThreads { history_thread, workloads, queries_thread, queries, controllers_thread, controllers })
    }

    fn start_history(&mut self) -> Result<(Arc<History>, Thread), StartError> {
        let owner = history::Owner {
            swarm: self.identity.cluster_id,
            node: self.identity.node_id,
            name: self.identity.hostname.clone(),
        };
        let recorded = self.recorded.take().ok_or_else(|| internal("the history was started already"))?;
        History::start(self.context.dir.path(), owner, self.recorder.clone(), recorded).map_err(internal)
    }

    pub(super) fn start_key_manager(
        &self,
        member: &Member,
        snapshot_jobs: &Sender<snapshots::Job>,
    ) -> Result<(Sender<key_manager::Order>, Thread), StartError> {
        let environment = key_manager::Environment {
            keys: self.opened.keys.store.clone(),
            store: member.store.clone(),
            disk: Arc::new(RealDisk),
            dir: self.context.dir.path().to_owned(),
            log: member.reader.clone(),
            raft: self.raft.clone(),
            snapshots: snapshot_jobs.clone(),
        };
        key_manager::spawn(environment, &self.metrics).map_err(internal)
    }

    /// Starts the thread that writes the log.
    pub(super) fn start_wal(&self, wal: Wal, outlet: &Arc<dyn Outlet>) -> Result<(WalQueue, Thread), StartError> {
        let (wal_queue, wal_inbox) = bounded(WORK_QUEUE, self.metrics.queue("wal"));
        let mut on_durable = raft_run::on_durable(self.raft.clone(), outlet.clone());
        // The log thread holds the directory's lock while it can write, even after a stop has timed out.
        let held = self.context.dir.clone();
        let on_durable = move |durable, released| {
            let _ = &held;
            on_durable(durable, released);
        };
        let wal_thread = wal::run::spawn(wal, wal_inbox, &self.metrics, on_durable).map_err(internal)?;
        Ok((wal_queue, wal_thread))
    }

    /// Starts the thread that checks the store for corruption, and reports any to raft.
    pub(super) fn start_scrub(&self, member: &Member) -> Result<(Scrub, Thread), StartError> {
        let raft = self.raft.clone();
        scrub::spawn(member.store.clone(), scrub::Pace::PRODUCT, &self.metrics, move |rot| {
            raft.internal(raft_run::Input::Event(raft::Event::Rotten { what: rot.to_string() }));
        })
        .map_err(internal)
    }

    /// Starts the agent thread, which renews the certificate.
    pub(super) fn start_agent(
        &self,
        member: &Member,
        attendance: SessionTable,
    ) -> Result<(Sender<()>, Thread), StartError> {
        let (stop, stopped) = bounded(1, Gauge::default());
        let remembering = self.context.dir.clone();
        let dir = self.context.dir.clone();
        let local_swarm = LocalSwarm {
            own: self.context.own.clone(),
            node_id: self.identity.node_id,
            store: member.store.clone(),
            raft: self.raft.clone(),
            net: self.net.clone(),
            stop: stopped,
            stopped: false,
            end: self.stop.clone(),
            hello: Box::new(self.member_hello(member.raft_id, member.lineage)),
            seen: None,
            told: None,
            leader: None,
            remember: Box::new(move |managers, lineage| managers::remember(&remembering, managers, lineage)),
            remembered: (managers::remembered(&self.context.dir), monotonic()),
            // Logs that earlier demotions moved aside may be the last copy of the swarm's state. Delete them only once
            // this manager has received the state.
            has_state: Some(Box::new(move || dir.forget_retired())),
            given: self.context.config.peers.iter().cloned().chain(self.file.join.clone()).collect(),
            clock_unset: self.context.clock_unset,
            keys: self.opened.keys.store.clone(),
            wanted: false,
            attendance,
            vouching: VouchSchedule::default(),
            prober: Default::default(),
            tasks: self.context.tasks.clone(),
        };
        let thread = agent_run::spawn(Agent {
            own: self.context.own.clone(),
            swarm: local_swarm,
            keep: Box::new(CredentialStore::new(self.context.dir.clone(), self.context.keys.store.clone())),
            follow: Box::new(ManagerObserver {
                tasks: self.context.tasks.clone(),
                stop: self.stop.clone(),
                dir: self.context.dir.clone(),
                net: self.net.clone(),
                address: self.context.address.clone(),
                store: member.store.clone(),
                keys: self.opened.keys.store.clone(),
                lego: Default::default(),
                told: (self.identity.advertise.clone(), None),
                told_resumption: None,
            }),
            description: self.context.tasks.describe(),
            advertise: self.identity.advertise.clone(),
        })
        .map_err(internal)?;
        Ok((stop, thread))
    }
}
