//! Turns a manager that has lost acknowledged writes into a worker, with the leader's consent.
//!
//! Until the leader consents, the node has no session and no assignments, and keeps its log. So an old copy beside the original
//! changes nothing, and `skep recover` still works if the other managers are lost.
//!
//! A founder also takes this path if its log is damaged, and the leader promotes it again afterwards (`skep_manager::mending`).

use std::time::Duration;

use crate::common::StartError;
use crate::common::description::non_member_hello;
use crate::common::error::internal;
use crate::common::startup_server::{Joiner, StartupServer};
use crate::common::stop::Stopped;
use crate::context::NodeContext;
use crate::datadir::open::has_log;
use crate::datadir::{NodeFile, managers};
use skep_base::sys::time::{monotonic, wall_ms};
use skep_base::types::founding::LogDefect;
use skep_base::types::{Code, Status};
use skep_transport::client::{Client, ClientError};
use skep_worker::agent::outside::is_final;

/// Why a manager must not vote with its log.
#[derive(Clone, Debug)]
pub struct Unfit {
    pub defect: LogDefect,
    pub why: String,
}

impl Unfit {
    /// Returns the defect that `node.json` records. A damaged log needs no record, because each start finds it again.
    pub fn of(file: &NodeFile) -> Option<Self> {
        file.fenced.clone().map(|why| Self { defect: LogDefect::GoneBack, why })
    }
}

/// Returns once the node is a worker in the swarm, or with the reason for which it must stop.
pub fn step_down(context: &NodeContext, file: &mut NodeFile, Unfit { defect, why }: &Unfit) -> Result<(), Stopped> {
    warn!("this manager must not vote any more, and asks to go on as a worker: {why}");
    if *defect == LogDefect::GoneBack {
        // The boot memo is as old as the log, or belongs to the machine that this one is a copy of.
        context.tasks.set_turned_away(true);
    }
    let cannot = |cause: &str| Stopped::Fenced(format!("{why}; it cannot go on as a worker: {cause}"));
    match await_consent(context, file, *defect) {
        Ok(()) => forget_membership(context, file).map_err(|error| cannot(&error.why)),
        Err(_) if context.progress.is_cancelled() => Err(Stopped::Asked),
        Err(status) => Err(cannot(&status.message)),
    }
}

/// Asks the managers in turn. It waits for a leader without a limit, because the other machines may still be off.
fn await_consent(context: &NodeContext, file: &NodeFile, defect: LogDefect) -> Result<(), Status> {
    let waiting = format!("waiting to become a worker, because {}", defect.clause());
    context.progress.set_status_text(waiting.clone());
    let _server = serve_status(context)?;
    let mut addresses: Vec<String> = managers::remembered(&context.dir).into_iter().map(|(_, addr)| addr).collect();
    addresses.extend(context.config.peers.iter().chain(&file.join).cloned());
    let defect_of_founder = context.founders.is_some().then_some(defect);
    let mut refused_since = None;
    for addr in addresses.iter().cycle() {
        let Err(status) = ask(context, file, addr, defect_of_founder) else { return Ok(()) };
        if status.is_removal() || status.code == Code::AlreadyExists {
            context.tasks.set_turned_away(true);
        }
        let is_refused = patience_with(&status, defect_of_founder.is_some())
            .is_some_and(|patience| monotonic().since(*refused_since.get_or_insert_with(monotonic)) >= patience);
        if is_refused || context.progress.is_cancelled() {
            return Err(status);
        }
        let hint =
            "if the majority is lost for good, stop skep on the manager with the newest log, and run `skep recover`";
        context.progress.set_status_text(format!("{waiting} ({}); {hint}", status.message));
        std::thread::sleep(PAUSE);
    }
    Err(Status::new(Code::FailedPrecondition, "it knows no other manager; name one with --peer HOST:PORT"))
}

/// Returns for how long the node goes on asking after this refusal, or `None` if it does so without a limit.
fn patience_with(refusal: &Status, is_founder: bool) -> Option<Duration> {
    // The demotion itself closes the connections that were made as a manager.
    let is_under_way = refusal.code == Code::Aborted || refusal.is_demotion();
    match refusal.code {
        _ if is_under_way || !is_final(refusal) => None,
        _ if refusal.is_removal() || !is_founder => Some(PATIENCE),
        // A copy must not wait until its original is down.
        Code::AlreadyExists => Some(FOUNDERS_PATIENCE),
        // Nobody is there to start a box again, and a manager of its own lineage may yet return.
        _ => None,
    }
}

fn serve_status(context: &NodeContext) -> Result<StartupServer, Status> {
    let identity = context.own.identity();
    let joiner = Joiner {
        node_id: identity.node_id,
        cluster_id: identity.cluster_id,
        hostname: context.tasks.describe().hostname,
        progress: context.progress.clone(),
    };
    let sockets = &context.sockets;
    StartupServer::open(&sockets.unix, sockets.of_group, sockets.http.as_ref(), joiner)
        .map_err(|error| Status::new(Code::Internal, error.to_string()))
}

fn ask(context: &NodeContext, file: &NodeFile, addr: &str, defect_of_founder: Option<LogDefect>) -> Result<(), Status> {
    let hello = non_member_hello(&context.own.identity(), 0, 0, "");
    let target = context.own.target(addr, wall_ms(), || hello)?;
    let mut client = Client::tls(target, CALL_TIMEOUT).map_err(ClientError::into_status)?;
    // A recovered swarm may lack changes that this log has, so only a person may give the log up for it.
    if client.hello().raft_id.is_some() && Some(client.hello().lineage) != file.lineage {
        return Err(Status::new(Code::FailedPrecondition, "the swarm was recovered or restored"));
    }
    client
        .report_rollback(context.tasks.describe().instance(), defect_of_founder, CALL_TIMEOUT)
        .map_err(ClientError::into_status)
}

/// Leaves the directory as a demotion does. After a crash in between, the next start asks the leader again.
fn forget_membership(context: &NodeContext, file: &mut NodeFile) -> Result<(), StartError> {
    if has_log(&context.dir) {
        context.dir.retire(wall_ms()).map_err(internal)?;
    }
    file.fenced = None;
    // The managers remember the starts that this disk has lost, and would refuse a promotion with a lower count. No node
    // has started once a second.
    file.boot = file.boot.max(wall_ms() / 1000);
    context.dir.write(file)
}

const CALL_TIMEOUT: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(500);
/// A refusal counts only if it is repeated after this time. The managers may still vouch for this node's former process.
const PATIENCE: Duration = Duration::from_secs(8);
const FOUNDERS_PATIENCE: Duration = Duration::from_secs(120);
