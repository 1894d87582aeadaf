//! The worker role: a session with a manager, and a control socket that reports its status.
//!
//! A worker has no log, store or peer port. It keeps the managers' addresses in `managers.json`, so that it can fail
//! over to another manager, even after a restart.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;

use super::own_tasks::{self, OwnTasks};
use super::relay::AttachmentRelay;
use crate::common::StartError;
use crate::common::description::non_member_hello;
use crate::common::error::internal;
use crate::common::startup_server::{StartupHandler, StartupServer};
use crate::common::stop::StopCell;
use crate::common::task_host::{Source, TaskHost};
use crate::context::NodeContext;
use crate::datadir::SERVED_FILE;
use crate::datadir::credential_store::CredentialStore;
use crate::datadir::keys::{KeyStore, unseal};
use crate::datadir::managers::{all_remembered, remember, remembered_lineage};
use crate::datadir::{DataDir, NodeFile, Phase};
use crate::own_address::OwnAddress;
use skep_base::codec::envelope;
use skep_base::pki::Identity;
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::metrics::{Gauge, Metrics};
use skep_base::sys::metrics_text::CONTENT_TYPE;
use skep_base::sys::queue::{Sender, bounded};
use skep_base::sys::thread::Thread;
use skep_base::sys::time::{correction_ms, wall_ms};
use skep_base::types::access::Principal;
use skep_base::types::api::{
    Admin, Answer, Call, Query, QueryKind, RaftState, ReportedState, SessionItem, StatusReport,
};
use skep_base::types::object::NodeDescription;
use skep_base::types::workload::volumes::VolumeSummary;
use skep_base::types::workload::wire::{NodeCall, NodeReport};
use skep_base::types::{ClusterId, Code, NodeId, Role, Status};
use skep_manager::control;
use skep_transport::client::{Client, ClientError};
use skep_transport::net::handler::Incoming;
use skep_transport::net::{Handover, Site, routes};
use skep_worker::agent::duplicate::Duplicate;
use skep_worker::agent::outside::{Parts, RemoteSwarm};
use skep_worker::agent::run::{Agent, Observer};
use skep_worker::agent::{Link, SharedIdentity, run};
use skep_worker::tasks::METRIC_PREFIXES;

const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Why the worker role ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkerEnd {
    /// The node stops.
    Asked,
    /// The node was promoted and has received a manager certificate.
    Promoted,
    /// The node is no longer part of the swarm.
    Removed,
}

/// A running worker.
#[derive(Debug)]
pub struct Worker {
    end: Arc<StopCell<WorkerEnd>>,
    running: Mutex<Option<Running>>,
}

#[derive(Debug)]
struct Running {
    startup_server: StartupServer,
    /// Dropping this sender stops the agent.
    stop: Sender<()>,
    agent: Thread,
}

impl Worker {
    /// Starts the worker. `in_doubt` means that the node was removed from the Raft group, and must first ask the
    /// managers whether it is now a worker.
    pub fn start(context: &NodeContext, file: &NodeFile, in_doubt: bool) -> Result<Self, StartError> {
        let end = Arc::new(StopCell::default());
        let link = Link::default();
        let description = context.tasks.describe();
        let identity = context.own.identity();
        let handler = WorkerHandler {
            node_id: identity.node_id,
            cluster_id: identity.cluster_id,
            hostname: description.hostname.clone(),
            own: context.own.clone(),
            link: link.clone(),
            in_doubt: Arc::new(Mutex::new(in_doubt)),
            address: context.address.clone(),
            blocked_reason: context.blocked_reason.clone(),
            site: context.site.clone(),
            metrics: context.tasks.runs_tasks().then(|| context.metrics.clone()),
            own_tasks: OwnTasks::new(identity.node_id, description.hostname.clone(), context.tasks.clone()),
            relay: AttachmentRelay::new(context.tasks.clone()),
            tasks: context.tasks.clone(),
            dir: context.dir.clone(),
            end: end.clone(),
        };
        let role_watcher = RoleWatcher {
            end: end.clone(),
            in_doubt: handler.in_doubt.clone(),
            dir: context.dir.clone(),
            keys: context.keys.store.clone(),
            file: file.clone(),
            address: context.address.clone(),
            link: link.clone(),
            tasks: context.tasks.clone(),
        };
        let sockets = &context.sockets;
        let startup_server =
            StartupServer::open(&sockets.unix, sockets.of_group, sockets.http.as_ref(), handler).map_err(internal)?;
        let (stop, stopped) = bounded(1, Gauge::default());
        let remembering = context.dir.clone();
        let given = context.config.peers.iter().cloned().chain(file.join.clone()).collect();
        let hello = non_member_hello(&identity, file.boot, OsEntropy.next_u64(), "");
        context.tasks.follow(Source::Session { link: link.clone(), hello: Box::new(hello.clone()) });
        let outside = RemoteSwarm::new(Parts {
            own: context.own.clone(),
            description: description.clone(),
            known: all_remembered(context.dir.path()),
            given,
            hello,
            lineage: file.lineage.or_else(|| remembered_lineage(&context.dir)),
            stop: stopped,
            link,
            remember: Box::new(move |managers, lineage| remember(&remembering, managers, lineage)),
        });
        let agent = run::spawn(Agent {
            own: context.own.clone(),
            swarm: outside,
            keep: Box::new(CredentialStore::new(context.dir.clone(), context.keys.store.clone()).with_reserve()),
            follow: Box::new(role_watcher),
            description,
            advertise: context.worker_host.clone(),
        })
        .map_err(internal)?;
        Ok(Self { end, running: Mutex::new(Some(Running { startup_server, stop, agent })) })
    }

    /// Blocks until the worker role ends.
    pub fn wait(&self) -> WorkerEnd {
        self.end.wait()
    }

    pub fn stop(&self, deadline: Duration) {
        let running = self.running.lock().expect("no code panics while it holds this lock").take();
        if let Some(Running { startup_server, stop, agent }) = running {
            drop(stop);
            if !agent.join(deadline) {
                warn!("thread agent did not stop in time");
            }
            drop(startup_server);
        }
        self.end.stop(WorkerEnd::Asked);
    }
}

/// Reacts to the role changes and the removal that the worker's session reports.
struct RoleWatcher {
    end: Arc<StopCell<WorkerEnd>>,
    in_doubt: Arc<Mutex<bool>>,
    dir: Arc<DataDir>,
    keys: KeyStore,
    file: NodeFile,
    address: OwnAddress,
    link: Link,
    tasks: TaskHost,
}

impl Observer for RoleWatcher {
    fn told(&mut self, identity: &Identity, item: &SessionItem) {
        self.tasks.set_managers(item.managers.clone());
        self.tasks.set_turned_away(self.link.is_turned_away());
        if !self.was_served()
            && let Err(error) = self.dir.replace(SERVED_FILE, &self.instance_mark())
        {
            warn!("{error}");
        }
        let is_to_manage = item.role == Role::Manager && item.desired_role == Role::Manager;
        // Release the lock before writing to disk, so that status requests do not block.
        let in_doubt = *self.in_doubt.lock().expect("no code panics while it holds this lock");
        if in_doubt {
            if item.member {
                // The session's manager has not yet applied this node's removal from the Raft group.
                return;
            }
            // Complete the demotion even if the node was promoted again meanwhile. It then joins as a new member.
            if self.confirm_demotion() {
                *self.in_doubt.lock().expect("no code panics while it holds this lock") = false;
                info!("this node is a worker now");
            }
        }
        if is_to_manage && identity.role == Role::Manager {
            self.end.stop(WorkerEnd::Promoted);
        }
    }

    fn removed(&mut self, why: &Status) {
        error!("{why}");
        self.end.stop(WorkerEnd::Removed);
    }

    fn description(&mut self) -> Option<NodeDescription> {
        Some(self.tasks.describe())
    }

    fn described(&mut self, description: &NodeDescription) {
        self.tasks.described(description);
    }

    fn tick(&mut self) {
        self.address.look(&self.dir, false);
        if self.link.is_turned_away() {
            self.tasks.set_turned_away(true);
        }
        let Some(duplicate) = self.link.duplicate() else { return };
        // Another machine runs as this node, so the tasks in this one's boot memo run there.
        let has_booted_alone = self.tasks.stop_booting_alone();
        if duplicate == Duplicate::Displaced || has_booted_alone || self.was_served() {
            self.tasks.shutdown(true);
        }
    }
}

impl RoleWatcher {
    /// Whether this instance has had a session, perhaps under an earlier daemon. The tasks on this machine are then its own.
    fn was_served(&self) -> bool {
        std::fs::read(self.dir.path().join(SERVED_FILE)).is_ok_and(|mark| mark == self.instance_mark())
    }

    fn instance_mark(&self) -> Vec<u8> {
        format!("{:?}\n", self.tasks.describe().instance()).into_bytes()
    }

    /// Records that the node is a worker, and returns whether that succeeded. Deletes the logs from its time as a
    /// manager, because a worker's disk also holds the key that decrypts them. Keeps the logs if the current managers
    /// belong to another lineage, because those managers may lack the data in the logs.
    fn confirm_demotion(&mut self) -> bool {
        let has_state = self.file.lineage.is_some() && self.file.lineage == remembered_lineage(&self.dir);
        let mut file = self.file.clone();
        file.phase = Phase::Worker;
        file.raft_id = None;
        file.lineage = None;
        let unsealed = unseal(&self.keys, &self.dir, true);
        match unsealed.and_then(|()| self.dir.write(&file)) {
            Ok(()) => {
                self.file = file;
                // Delete the old logs only after `node.json` says `worker`. While the file says `member`, a start
                // without any log is refused.
                if has_state {
                    self.dir.forget_retired();
                }
                true
            }
            Err(error) => {
                error!("{error}");
                false
            }
        }
    }
}

/// Answers on a worker's control socket.
struct WorkerHandler {
    node_id: NodeId,
    cluster_id: ClusterId,
    hostname: String,
    own: SharedIdentity,
    link: Link,
    in_doubt: Arc<Mutex<bool>>,
    address: OwnAddress,
    blocked_reason: Arc<Mutex<String>>,
    own_tasks: OwnTasks,
    relay: AttachmentRelay,
    tasks: TaskHost,
    dir: Arc<DataDir>,
    end: Arc<StopCell<WorkerEnd>>,
    site: Site,
    /// `None` on a worker without executors, which has nothing to count.
    metrics: Option<Metrics>,
}

impl WorkerHandler {
    fn status(&self) -> StatusReport {
        let link = self.link.state();
        let mut status = control::joining_status(self.node_id, self.cluster_id, &self.hostname, "");
        let state = if link.manager.is_some() { ReportedState::Ready } else { ReportedState::NoManager };
        status.state = state.name().to_owned();
        status.role = RaftState::Worker;
        status.manager = link.manager;
        status.certificate = Some(self.own.report());
        status.warnings = Vec::new();
        if *self.in_doubt.lock().expect("no code panics while it holds this lock") {
            let words = "this node was removed from the Raft group, and is asking the managers whether it is a \
                 worker now";
            status.warnings.push(words.to_owned());
        }
        let blocked_reason = self.blocked_reason.lock().expect("no code panics while it holds this lock");
        // A failed promotion no longer matters once the node has been demoted again.
        if !blocked_reason.is_empty() && self.own.identity().role == Role::Manager {
            status.warnings.push(blocked_reason.clone());
        }
        drop(blocked_reason);
        status.warnings.extend(self.address.warning());
        status.warnings.extend(self.tasks.resumption_notice());
        if self.link.duplicate().is_some() {
            ReportedState::Duplicate.name().clone_into(&mut status.state);
            status.warnings.push(link.trouble);
        } else if !link.trouble.is_empty() {
            status.warnings.push(format!("no session with a manager: {}", link.trouble));
        }
        let of_manager = || control::clock_words("the manager", link.clock_offset_ms?);
        status.warnings.extend(control::unset_clock_warning(correction_ms(), wall_ms()).or_else(of_manager));
        status.warnings.extend(control::certificate_warning(status.certificate.as_ref(), self.own.now_ms()));
        status
    }
}

impl StartupHandler for WorkerHandler {
    fn identity(&self) -> (NodeId, ClusterId) {
        (self.node_id, self.cluster_id)
    }

    fn answer(&self, request: &Incoming) -> Result<Bytes, Status> {
        if request.call == Call::Health {
            return Ok(control::encode(&Answer::Done));
        }
        if request.call == Call::Report
            && let Ok(NodeReport::Attachment(attachment)) = envelope::decode_v2(&request.body)
        {
            return self.relay.answer(attachment).map(|progress| envelope::encode_v2(&progress).into());
        }
        if request.call == Call::Session
            && let Ok(NodeCall::Shutdown { begins }) = envelope::decode_v2(&request.body)
        {
            return Ok(envelope::encode_v2(&self.tasks.shutdown(begins)).into());
        }
        if request.call == Call::Session && matches!(envelope::decode_v2(&request.body), Ok(NodeCall::StopBootingAlone))
        {
            self.tasks.stop_booting_alone();
            return Ok(envelope::encode_v2(&()).into());
        }
        if request.call == Call::Session && matches!(envelope::decode_v2(&request.body), Ok(NodeCall::LiveVolumes)) {
            return self.live_volumes().map(|volumes| envelope::encode_v2(&volumes).into());
        }
        if request.call == Call::Admin
            && let Ok(Admin::Leave { force }) = envelope::decode(&request.body, request.body.len())
        {
            return self.leave(force).map(|()| control::encode(&Answer::Done));
        }
        if !routes::route(request.call).before_joining {
            return Err(self.refusal());
        }
        match envelope::decode::<Query>(&request.body, request.body.len()) {
            Ok(Query { what: QueryKind::Status, .. }) => Ok(control::encode(&Answer::Status(Box::new(self.status())))),
            _ => Err(self.refusal()),
        }
    }

    fn answer_for(&self, request: &Incoming, by: Principal, is_owner: bool) -> Result<Bytes, Status> {
        match self.own_tasks.read_in(request) {
            Some(read) if is_owner => self.own_tasks.answer(read, by, request.deadline),
            Some(_) => Err(own_tasks::deny(by)),
            None => self.answer(request),
        }
    }

    fn take_stream(&self, handover: Handover) {
        self.own_tasks.take_stream(handover);
    }

    fn refusal(&self) -> Status {
        let hint = match self.link.state().manager {
            Some((_, addr)) => {
                format!("run the command on a manager, such as the one at {addr}; `skep status` works here")
            }
            None => {
                "run the command on a manager; `skep status` shows why this node has no connection to one".to_owned()
            }
        };
        let message = "this node is a worker: it has no swarm state and cannot run this command";
        Status::new(Code::FailedPrecondition, message).with_hint(hint)
    }

    fn http(&self, path: &str) -> (u16, &'static str, String) {
        let link = self.link.state();
        match path.split('?').next().unwrap_or_default() {
            "/healthz" => (200, "text/plain", "ok\n".to_owned()),
            "/readyz" if link.manager.is_some() => (200, "text/plain", "ok\n".to_owned()),
            "/readyz" => (503, "text/plain", format!("no session with a manager: {}\n", link.trouble)),
            _ if self.metrics.is_none() => (404, "text/plain", "not found: use /healthz or /readyz\n".to_owned()),
            "/metrics" => (200, CONTENT_TYPE, self.metrics.iter().map(|it| it.render_with(&METRIC_PREFIXES)).collect()),
            _ => (404, "text/plain", "not found: use /healthz, /readyz or /metrics\n".to_owned()),
        }
    }

    fn site(&self) -> Site {
        self.site.clone()
    }
}

impl WorkerHandler {
    /// Asks a manager which data the swarm would lose with this worker. It blocks the control socket meanwhile.
    fn live_volumes(&self) -> Result<Vec<VolumeSummary>, Status> {
        // The claims of a duplicate's node are about the other machine's data.
        if self.link.duplicate().is_some() {
            return Ok(Vec::new());
        }
        let ask = |mut client: Client| client.live_volumes(LEAVE_TIMEOUT).map_err(ClientError::into_status);
        // With this code the caller does not try again.
        self.tasks.connect().and_then(ask).map_err(|status| Status::new(Code::FailedPrecondition, status.message))
    }

    /// Asks the leader to remove this worker, and blocks the control socket until the leader answers. The removal stops
    /// the node, so the caller could not poll for the answer later.
    fn leave(&self, force: bool) -> Result<(), Status> {
        let ask = |mut client: Client| client.leave_as_worker(LEAVE_TIMEOUT).map_err(ClientError::into_status);
        // The node stays in the swarm if it is another machine's.
        let asked = if self.link.duplicate().is_some() { Ok(()) } else { self.tasks.connect().and_then(ask) };
        if let Some(mut status) = asked.err().filter(|status| !force && !status.is_removal()) {
            if status.code == Code::InvalidArgument {
                "the leader's version of skep does not let workers leave".clone_into(&mut status.message);
            }
            return Err(status.with_hint(format!(
                "`skep leave --force` leaves without the managers; then run `skep node rm --force {}` on one of them",
                self.node_id
            )));
        }
        // Record the departure locally: after a forced leave, the managers may still accept this node.
        if let Err(error) = self.dir.update(|file| file.left = true) {
            error!("{error}");
        }
        self.end.stop(WorkerEnd::Removed);
        Ok(())
    }
}

/// The host part of `--advertise` or `--listen`. Empty for a wildcard address: the managers then use the address that
/// the worker connects from.
pub fn reachable_host(addr: &str) -> String {
    let is_everywhere = addr.parse::<std::net::SocketAddr>().is_ok_and(|address| address.ip().is_unspecified());
    match addr.rsplit_once(':') {
        Some((host, _)) if !is_everywhere => host.to_owned(),
        _ => String::new(),
    }
}
