//! The control API behind the command line: decides from the store what a request means.
//!
//! The request machine (`net::requests`) calls [`Control`], which returns one step: an answer, a refusal, a change to
//! propose, an order to Raft, or a stream. It holds only a handle on the store and the node's latest report on Raft and
//! the links ([`Context`]). It never blocks, and can be asked again at any time.
//!
//! # Guarantees
//!
//! - A write becomes one [`Change`](crate::base::types::Change), whose ids derive only from the caller's change id. A
//!   repeated request, here or at another leader, therefore makes the same attempts and gets the same answer. After a
//!   conflict on a version that the caller did not name, the change is rebuilt under the next derived id. A conflict on
//!   a version that the caller named is returned to the caller.
//! - Conditions that must hold at apply time, such as "this kind is registered" or "nothing uses this secret", are part
//!   of the change. They are checked here too only so that the error can name the obstacle.
//! - A refusal based on the store is marked, so that the request machine first confirms it with the leader.
//! - All output passes through [`redact`]. No list, inspection or watch contains a secret, private key, unlock key,
//!   bootstrap key or join token. Only dedicated queries ([`QueryKind`](crate::base::types::api::QueryKind)) return the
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

use crate::base::codec::envelope;
use crate::base::sys::time::Instant;
use crate::base::types::api::{Answer, BackupRequest, Call, CertificateReport, LinkReport, RaftReport, RaftState};
use crate::base::types::error::{Code, Status};
use crate::base::types::limits::MAX_CHANGE_BYTES;
use crate::base::types::{ClusterId, NodeId, ObjectId, Outcome, Revision, Standing};
use crate::consensus::store::{RecentChanges, Store};
use crate::transport::net::handler::Incoming;
use crate::transport::net::requests::{Pull, Step};

mod backup;
mod filter;
mod http;
mod membership;
mod nodes;
mod query;
pub mod redact;
mod refusal;
mod repeat;
mod report;
mod rotate;
mod tokens;
mod validate;
mod watch;
pub(crate) mod workload;
mod write;

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

pub use backup::Backup;
pub use http::http;
pub use query::query;
pub use report::{
    OUTLIVED, certificate_warning, certificate_warnings, clock_skew_ms, clock_words, even_managers, joining_status,
    locked_status, no_majority, root_warning,
};
pub use watch::Watch;
pub use write::{Decision, decide_write, nodes_attempt_id, object_id};

/// A stream of answers.
#[derive(Debug)]
pub enum Feed {
    /// A watch.
    Watch(Box<Watch>),
    /// A backup.
    Backup(Box<Backup>),
}

impl Feed {
    /// Whether it holds a state of some time ago, whatever has changed since.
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

    /// Whether a pull may find something after these news.
    pub fn has_news(&mut self, news: &RecentChanges) -> bool {
        match self {
            Self::Watch(watch) => watch.has_news(news),
            Self::Backup(_) => true,
        }
    }
}

/// Backups that one manager makes at a time: each holds a state of its own.
const MAX_BACKUPS: usize = 2;
/// Bytes of changes that idle streams are asked about at once; who is further behind pulls them.
const NEWS_BYTES: u64 = 2 * WAITING_BYTES;
/// Bytes of changes that may wait in the ring until they are.
const WAITING_BYTES: u64 = 256 << 10;
/// A ring from which no change of one object, as requests make them, pushes those: an update counts twice, what it replaces once.
const ROOMY_BYTES: u64 = WAITING_BYTES + 3 * MAX_CHANGE_BYTES as u64;
/// An [`Answer::Written`]: version, variant, id and revision.
const WRITTEN_BYTES: usize = 1 + 4 + 16 + 8;

/// What a manager knows beside its store. The node refreshes it; it may be a little old.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Context {
    /// This node.
    pub node_id: NodeId,
    /// The swarm.
    pub cluster_id: ClusterId,
    /// The host name, for as long as the store does not know this node.
    pub hostname: String,
    /// Its state directory, for messages.
    pub data_dir: String,
    /// The version of this build.
    pub version: String,
    /// This node's own median sync, microseconds.
    pub sync_us: u64,
    /// What raft says of itself.
    pub raft: RaftReport,
    /// Links to peers.
    pub links: Vec<LinkReport>,
    /// Managers whose disks take no entries.
    pub full_disks: BTreeSet<NodeId>,
    /// This node's certificate.
    pub certificate: Option<CertificateReport>,
    /// What people should be warned of besides.
    pub notices: Vec<String>,
}

impl Context {
    /// Whether this node has no log yet.
    pub fn joining(&self) -> bool {
        self.raft.state == RaftState::Joining
    }

    /// The leader's identity, if it is known who leads.
    pub fn leader(&self) -> Option<NodeId> {
        let leader = self.raft.leader?;
        self.raft.members.iter().find(|member| member.raft_id == leader).map(|member| member.node_id)
    }
}

/// The service.
#[derive(Debug)]
pub struct Control {
    store: Arc<Store>,
    /// What this manager knows beside its store.
    pub context: Context,
    /// Shared with each backup that is being made.
    backups: Arc<()>,
    /// What idle streams have been asked about.
    looked_at: Revision,
}

impl Control {
    /// A service over `store`.
    pub fn new(store: Arc<Store>, context: Context) -> Self {
        Self { store, context, backups: Arc::new(()), looked_at: Revision(0) }
    }

    /// The store it decides from.
    pub const fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// Decides what to do with a request, as [`Responder::decide`](crate::transport::net::requests::Responder::decide) wants it.
    /// `now_ms` is the wall clock, for the times of objects. Calls of the CA are not known here.
    pub fn decide(&self, request: &Incoming, attempt: u32, confirmed: bool, now_ms: u64) -> Step<Feed> {
        if let Some(step) = self.stranger(request, confirmed) {
            return step;
        }
        match request.call {
            Call::Write => match decode(request) {
                Ok(write) => match self
                    .store
                    .view(|state| decide_write(state, &write, attempt, now_ms, &self.context.raft.reachable))
                {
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
                Ok(what) => query::decide(&self.store, &what, confirmed, &self.context),
                Err(status) => Step::Refuse(status),
            },
            // What there is would look like a swarm without anything in it.
            Call::Watch if self.context.joining() => Step::Refuse(query::not_joined()),
            Call::Watch => match decode(request) {
                Ok(watch) => match Watch::begin(&self.store, watch) {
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
            // That the caller reached this process, and that it is who its certificate says, is all that is asked.
            Call::Health => Step::Answer(encode(&Answer::Done)),
            Call::Snapshot => Step::Elsewhere,
            // A leader that was deposed and does not know it would have a joiner seal its keys under one that nobody has any more.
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

    /// Turns the outcome of a proposed change into the caller's answer, as
    /// [`Responder::ended`](crate::transport::net::requests::Responder::ended) wants it.
    pub fn ended(&self, request: &Incoming, object: Option<ObjectId>, outcome: &Outcome) -> Step<Feed> {
        if let (Outcome::Committed(revision), Some(id)) = (outcome, object) {
            // Every client of every write waits for this one: it takes no more memory than it is long.
            let mut answer = Vec::with_capacity(WRITTEN_BYTES);
            envelope::encode_into(&Answer::Written { id, revision: *revision }, &mut answer);
            return Step::Answer(answer.into());
        }
        match decode(request) {
            Ok(write) => write::ended(&self.store, &write, outcome),
            Err(status) => Step::Refuse(status),
        }
    }

    /// The newest changes, of those that were not given yet, for [`Feed::has_news`]. With `may_wait` none while they are few and
    /// safe in the ring: to ask a thousand watchers about a few takes as long as about many.
    pub fn news(&mut self, may_wait: bool) -> Option<RecentChanges> {
        let news = self.store.news(self.looked_at, NEWS_BYTES);
        let is_little = || news.bytes_after(self.looked_at).is_some_and(|bytes| bytes < WAITING_BYTES);
        if may_wait && is_little() && self.store.ring_bytes() >= ROOMY_BYTES {
            return None;
        }
        self.looked_at = news.revision();
        Some(news)
    }

    /// The next part of a stream, as [`Responder::pull`](crate::transport::net::requests::Responder::pull) wants it.
    pub fn pull(&self, now: Instant, feed: &mut Feed, room: usize) -> Pull {
        match feed {
            Feed::Watch(watch) => watch.pull(&self.store, now, room),
            Feed::Backup(backup) => backup.pull(room),
        }
    }

    /// A node that is not in the store may ask for nothing, whatever its certificate says. That one was removed is certain
    /// for managers, which are written down; of anybody else a manager that lags would say the same of one that it has not
    /// heard of yet, and so a round must prove it. Managers talk among themselves before they know each other.
    pub(crate) fn stranger<W>(&self, request: &Incoming, confirmed: bool) -> Option<Step<W>> {
        let node_id = request.caller.node_id()?;
        let removed = || {
            Status::removed(node_id).with_hint("to join again, start it on an empty data directory with a join token")
        };
        match self.store.view(|state| state.standing(node_id)) {
            Standing::Removed => Some(Step::Refuse(removed())),
            Standing::Unknown if is_between_managers(request.call) => None,
            // The founder's own object is in its first change.
            Standing::Unknown if self.store.view(|state| state.cluster().is_none()) => None,
            Standing::Unknown if confirmed => Some(Step::Refuse(removed())),
            Standing::Unknown => Some(Step::RefuseIfConfirmed(removed())),
            Standing::Worker | Standing::Manager => None,
        }
    }
}

/// What a manager answers to one that it does not know.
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
