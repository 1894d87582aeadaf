//! The control API behind the command line: decides from the store what a request means.
//!
//! The request machine (`net::requests`) calls [`Control`], which returns one step: an answer, a refusal, a change to
//! propose, an order to Raft, or a stream. It holds only a handle on the store and the node's latest report on Raft and
//! the links ([`Context`]). It never blocks, and can be asked again at any time.
//!
//! # Guarantees
//!
//! - A write becomes one [`Change`](skep_base::types::Change), whose ids derive only from the caller's change id. A
//!   repeated request, here or at another leader, therefore makes the same attempts and gets the same answer. After a
//!   conflict on a version that the caller did not name, the change is rebuilt under the next derived id. A conflict on
//!   a version that the caller named is returned to the caller.
//! - Conditions that must hold at apply time, such as "this kind is registered" or "nothing uses this secret", are part
//!   of the change. They are checked here too only so that the error can name the obstacle.
//! - A refusal based on the store is marked, so that the request machine first confirms it with the leader.
//! - All output passes through [`redact`]. No list, inspection or watch contains a secret, private key, unlock key,
//!   bootstrap key or join token. Only dedicated queries ([`QueryKind`](skep_base::types::api::QueryKind)) return the
//!   swarm's two join tokens and the unlock key; managers can request the unlock key too. The swarm stores only a
//!   digest of a token with conditions. A backup contains everything.
//! - A node that is not in the store is not served, whatever its certificate says. It is told that it was removed only
//!   when that is certain.
//! - A role change or a removal is only recorded as desired, and only if the swarm keeps a manager and a reachable
//!   majority.
//! - Every refusal has a hint if there is a next step.
//!
//! Not here: who may call (`net::routes`), waiting and forwarding (`net::requests`), certificates (`ca`), and how
//! members are added and removed (`raft`).

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use self::scope::Scope;
use skep_base::codec::envelope;
use skep_base::sys::time::Instant;
use skep_base::types::access::Principal;
use skep_base::types::api::{
    Answer, BackupRequest, Call, CertificateReport, LinkReport, RaftReport, RaftState, WriteRequest,
};
use skep_base::types::error::{Code, Status};
use skep_base::types::limits::MAX_CHANGE_BYTES;
use skep_base::types::{ClusterId, NodeId, ObjectId, Outcome, Revision, Standing};
use skep_consensus::store::{RecentChanges, Store};
use skep_transport::net::handler::Incoming;
use skep_transport::net::requests::{Pull, Step};

mod backup;
mod cluster;
mod filter;
pub mod findings;
mod http;
mod membership;
mod nodes;
mod query;
pub mod redact;
mod refusal;
mod repeat;
mod report;
pub mod room;
mod rotate;
pub mod scope;
mod tokens;
mod validate;
mod watch;
pub mod workload;
mod write;

#[cfg(test)]
mod tests;

pub use backup::Backup;
pub use http::http;
pub use query::query;
pub use report::{
    absent_voters, certificate_warning, certificate_warnings, clock_skew_ms, clock_words, even_managers,
    joining_status, locked_status, no_majority, root_warning, unset_clock_warning,
};
pub use skep_base::types::workload::wording::reports::OUTLIVED;
pub use watch::Watch;
pub(crate) use write::removal_for;
pub use write::{Decision, decide_write, nodes_attempt_id, object_id};

/// The commands that clear a machine. They keep its volumes in the directory that they move.
pub const CLEAR_NODE: &str = "systemctl stop skep; skep shim --stop; mv -T /var/lib/skep /var/lib/skep.old";

/// A stream of answers.
#[derive(Debug)]
pub enum Feed {
    /// A watch.
    Watch(Box<Watch>),
    /// A backup.
    Backup(Box<Backup>),
}

impl Feed {
    /// Whether the stream keeps a snapshot of the store in memory.
    pub fn holds(&self) -> bool {
        match self {
            Self::Watch(watch) => watch.has_snapshot(),
            Self::Backup(_) => true,
        }
    }

    /// See [`Watch::can_wait`].
    pub fn can_wait(&self) -> bool {
        matches!(self, Self::Watch(watch) if watch.can_wait())
    }

    /// Whether a pull may return something after the changes in `news`.
    pub fn has_news(&mut self, news: &RecentChanges) -> bool {
        match self {
            Self::Watch(watch) => watch.take_in(news),
            Self::Backup(_) => true,
        }
    }
}

/// The maximum number of concurrent backups on one manager. Each holds its own snapshot of the store.
const MAX_BACKUPS: usize = 2;
/// The most bytes of changes offered to idle streams at once. A stream that lags further polls the event ring itself.
const MAX_OFFERED_BYTES: u64 = 2 * MAX_DEFERRED_BYTES;
/// Changes may accumulate in the event ring up to this size before they are offered to idle streams.
const MAX_DEFERRED_BYTES: u64 = 256 << 10;
/// The smallest event ring in which changes may accumulate. The ring must hold those changes and one more write, or
/// that write would evict them. An update takes up to three times the object's size: twice for the new version, and
/// once for the old.
const MIN_RING_BYTES: u64 = MAX_DEFERRED_BYTES + 3 * MAX_CHANGE_BYTES as u64;
/// The encoded size of an [`Answer::Written`]: version, variant, id and revision.
const WRITTEN_BYTES: usize = 1 + 4 + 16 + 8;

/// A manager's local status, which is not in the store. The node refreshes it, so it may be slightly stale.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Context {
    /// This node.
    pub node_id: NodeId,
    /// The swarm.
    pub cluster_id: ClusterId,
    /// The host name to report until this node is in the store.
    pub hostname: String,
    /// This node's data directory, for messages.
    pub data_dir: String,
    /// The version of this build.
    pub version: String,
    /// This node's median disk sync latency, in microseconds.
    pub sync_us: u64,
    /// Raft's latest status.
    pub raft: RaftReport,
    /// Links to peers.
    pub links: Vec<LinkReport>,
    /// The managers whose disks are too full to append log entries.
    pub full_disks: BTreeSet<NodeId>,
    /// This node's certificate.
    pub certificate: Option<CertificateReport>,
    /// Additional warnings for the operator.
    pub notices: Vec<String>,
}

impl Context {
    /// Whether this node has no log yet.
    pub fn joining(&self) -> bool {
        self.raft.state == RaftState::Joining
    }

    /// The leader's node id, if a leader is known.
    pub fn leader(&self) -> Option<NodeId> {
        let leader = self.raft.leader?;
        self.raft.members.iter().find(|member| member.raft_id == leader).map(|member| member.node_id)
    }
}

/// The control service of one manager.
#[derive(Debug)]
pub struct Control {
    store: Arc<Store>,
    /// This manager's local status.
    pub context: Context,
    /// Whether this manager is behind.
    pub is_behind: bool,
    /// Each running backup holds a clone, so the reference count gives their number.
    backups: Arc<()>,
    /// The last revision that was offered to idle streams.
    last_offered: Revision,
}

impl Control {
    /// A service over `store`.
    pub fn new(store: Arc<Store>, context: Context) -> Self {
        Self { store, context, is_behind: false, backups: Arc::new(()), last_offered: Revision(0) }
    }

    /// The store that the service reads.
    pub const fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// Decides what to do with a request, for
    /// [`Responder::decide`](skep_transport::net::requests::Responder::decide). `now_ms` is the wall clock, used for
    /// the timestamps of objects. Calls to the CA are refused as unimplemented.
    pub fn decide(&self, request: &Incoming, attempt: u32, confirmed: bool, now_ms: u64) -> Step<Feed> {
        self.decide_for(request, Principal::from(&request.caller), attempt, confirmed, now_ms)
    }

    /// As [`Self::decide`], with the request's principal.
    pub fn decide_for(
        &self,
        request: &Incoming,
        by: Principal,
        attempt: u32,
        confirmed: bool,
        now_ms: u64,
    ) -> Step<Feed> {
        if let Some(step) = self.stranger(request, confirmed) {
            return step;
        }
        let scope = match Scope::limits(by).then(|| self.store.view(|state| Scope::of(state, by))).transpose() {
            Ok(scope) => scope.flatten(),
            Err(status) => return Step::RefuseIfConfirmed(status),
        };
        match request.call {
            Call::Write => match decode::<WriteRequest>(request) {
                Ok(write) => match self.store.view(|state| {
                    match scope.iter().try_for_each(|scope| scope.check_write(state, &write.write)) {
                        Ok(()) => decide_write(state, &write, attempt, now_ms, &self.context.raft.reachable),
                        Err(status) => Decision::Step(Step::RefuseIfConfirmed(status)),
                    }
                }) {
                    Decision::Step(step) => step,
                    Decision::Remembered(outcome) => {
                        let mistaken = match outcome {
                            Outcome::Committed(revision) => repeat::mistaken(&self.store, &write, revision),
                            _ => None,
                        };
                        mistaken.map_or_else(|| write::ended(&self.store, &write, &outcome), Step::Refuse)
                    }
                },
                Err(status) => Step::Refuse(status),
            },
            Call::Query => match decode(request) {
                Ok(what) => query::decide(self, &what, scope.as_ref(), confirmed),
                Err(status) => Step::Refuse(status),
            },
            // A joining manager's store is empty, so the watch would show an empty swarm.
            Call::Watch if self.context.joining() => Step::Refuse(query::not_joined()),
            Call::Watch => match decode(request) {
                Ok(watch) => match Watch::begin(&self.store, watch).and_then(|watch| watch.within(scope)) {
                    Ok(watch) => Step::Stream(Feed::Watch(Box::new(watch))),
                    Err(status) => Step::Refuse(status),
                },
                Err(status) => Step::Refuse(status),
            },
            Call::Backup => match decode(request) {
                Ok(BackupRequest { stale: false }) if !confirmed => Step::Barrier,
                Ok(BackupRequest { .. })
                    if self.context.joining() || self.store.view(|state| state.cluster().is_none()) =>
                {
                    let why = "this manager has not received the swarm's data yet: there is nothing to back up";
                    Step::Refuse(Status::new(Code::Unavailable, why).with_hint("take the backup from another manager"))
                }
                Ok(BackupRequest { .. }) if Arc::strong_count(&self.backups) > MAX_BACKUPS => {
                    let why = format!("this manager is already making {MAX_BACKUPS} backups");
                    let hint = "wait until one of them is done, or take this one from another manager with --socket";
                    Step::Refuse(Status::new(Code::ResourceExhausted, why).with_hint(hint))
                }
                Ok(BackupRequest { .. }) => {
                    let backup = Backup::new(self.store.snapshot(), &self.context, now_ms, self.backups.clone());
                    Step::Stream(Feed::Backup(Box::new(backup)))
                }
                Err(status) => Step::Refuse(status),
            },
            Call::Admin => match decode(request) {
                Ok(admin) => self.store.view(|state| membership::admin(state, &self.context, request, admin)),
                Err(status) => Step::Refuse(status),
            },
            Call::Join => match decode(request) {
                Ok(join) => self.store.view(|state| membership::join(state, request, join)),
                Err(status) => Step::Refuse(status),
            },
            Call::Leave => match decode(request) {
                Ok(leave) => membership::leave(request, leave),
                Err(status) => Step::Refuse(status),
            },
            Call::SetAddress => match decode(request) {
                Ok(address) => membership::set_address(request, address),
                Err(status) => Step::Refuse(status),
            },
            Call::ResolveAddress => match decode(request) {
                Ok(which) => self.store.view(|state| membership::resolve_address(state, which)),
                Err(status) => Step::Refuse(status),
            },
            // Any answer proves that this process is reachable and owns its certificate.
            Call::Health => Step::Answer(encode(&Answer::Done)),
            Call::Snapshot => Step::Elsewhere,
            // Confirm leadership first, because a deposed leader could return an outdated key. A joining manager would
            // then seal its keys with an unlock key that nobody has.
            Call::GetUnlockKey if !confirmed => Step::Barrier,
            Call::GetUnlockKey => match self.store.view(query::unlock_key) {
                Ok(answer) => Step::Answer(encode(&answer)),
                Err(status) => Step::Refuse(status),
            },
            Call::Unlock => Step::Refuse(
                Status::new(Code::FailedPrecondition, "this manager is not locked")
                    .with_hint("`skep status` shows its state"),
            ),
            Call::Diagnose => Step::Refuse(Status::new(
                Code::Unimplemented,
                "this request is answered by the node, not by the control service",
            )),
            Call::GetRoot | Call::Issue | Call::CertificateStatus => {
                Step::Refuse(Status::new(Code::Unimplemented, "this manager offers no certificate authority"))
            }
            Call::Report | Call::Session | Call::Vouch => {
                Step::Refuse(Status::new(Code::Unimplemented, "this manager keeps no sessions"))
            }
        }
    }

    /// Turns the outcome of a proposed change into the caller's answer, for
    /// [`Responder::ended`](skep_transport::net::requests::Responder::ended).
    pub fn ended(&self, request: &Incoming, object: Option<ObjectId>, outcome: &Outcome) -> Step<Feed> {
        if let (Outcome::Committed(revision), Some(id)) = (outcome, object) {
            // Every successful write gets this answer, so allocate exactly its size.
            let mut answer = Vec::with_capacity(WRITTEN_BYTES);
            envelope::encode_into(&Answer::Written { id, revision: *revision }, &mut answer);
            return Step::Answer(answer.into());
        }
        match decode(request) {
            Ok(write) => write::ended(&self.store, &write, outcome),
            Err(status) => Step::Refuse(status),
        }
    }

    /// Returns the latest changes that were not returned before, for [`Feed::has_news`].
    ///
    /// With `may_wait`, returns `None` while the changes are small and safe from eviction. Batching saves time, because
    /// checking a thousand watchers costs about the same for a few changes as for many.
    pub fn news(&mut self, may_wait: bool) -> Option<RecentChanges> {
        let news = self.store.news(self.last_offered, MAX_OFFERED_BYTES);
        let is_little = || news.bytes_after(self.last_offered).is_some_and(|bytes| bytes < MAX_DEFERRED_BYTES);
        if may_wait && is_little() && self.store.ring_bytes() >= MIN_RING_BYTES {
            return None;
        }
        self.last_offered = news.revision();
        Some(news)
    }

    /// Returns the next part of a stream, for [`Responder::pull`](skep_transport::net::requests::Responder::pull).
    pub fn pull(&self, now: Instant, feed: &mut Feed, room: usize) -> Pull {
        match feed {
            Feed::Watch(watch) => watch.pull(&self.store, now, room),
            Feed::Backup(backup) => backup.pull(room),
        }
    }

    /// Refuses a request from a node that is not in the store, even if its certificate is valid.
    ///
    /// The store records removed managers, so they are refused at once. Any other missing node may be too new for a
    /// lagging manager to know, so its refusal needs a read barrier first. Some calls between managers are exempt,
    /// because managers communicate before they have each other in their stores.
    pub fn stranger<W>(&self, request: &Incoming, confirmed: bool) -> Option<Step<W>> {
        let node_id = request.caller.node_id()?;
        let removed = || {
            Status::removed(node_id).with_hint("to join again, start it on an empty data directory with a join token")
        };
        match self.store.view(|state| state.standing(node_id)) {
            Standing::Removed => Some(Step::Refuse(removed())),
            Standing::Unknown if is_between_managers(request.call) => None,
            // In a new swarm, the first manager is not in the store until the first change is applied.
            Standing::Unknown if self.store.view(|state| state.cluster().is_none()) => None,
            Standing::Unknown if confirmed => Some(Step::Refuse(removed())),
            Standing::Unknown => Some(Step::RefuseIfConfirmed(removed())),
            Standing::Worker | Standing::Manager => None,
        }
    }
}

/// Whether a manager accepts `call` from a manager that is not in its store yet.
const fn is_between_managers(call: Call) -> bool {
    matches!(call, Call::Snapshot | Call::ResolveAddress | Call::Health)
}

/// Encodes an answer.
pub fn encode(answer: &Answer) -> Bytes {
    envelope::encode_to_send(answer)
}

fn decode<T: serde::de::DeserializeOwned>(request: &Incoming) -> Result<T, Status> {
    envelope::decode(&request.body, request.body.len()).map_err(|error| {
        Status::new(Code::InvalidArgument, format!("the request cannot be read: {error}"))
            .with_hint("use the same version of skep as the manager")
    })
}
