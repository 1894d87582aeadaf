//! Signs deferred certificate requests, and removes abandoned joins and ended tokens.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use super::rate_limiter::{MAX_UNFINISHED_MANAGERS, MAX_UNFINISHED_WORKERS, unfinished_joins};
use super::{is_complete, renewed, sign, signer};
use crate::term::{Effect, Ended, Event, LeaderLoop};
use skep_base::codec::digest128;
use skep_base::pki;
use skep_base::sys::entropy::Entropy;
use skep_base::types::object::{Certificate, Cluster, IssuanceState, MembershipState, Node, Token};
use skep_base::types::{Change, ChangeId, Kind, Object, ObjectId, Operation, Role, Timestamp};
use skep_consensus::store::State;

/// The leader's background loop for the CA. Each pass does the following:
///
/// - It signs the waiting requests of accepted nodes ([`IssuanceState::Pending`], [`IssuanceState::Renew`]), if the
///   swarm can sign. An unreadable request becomes [`IssuanceState::Failed`].
/// - It removes a join token one day after the token expired or was used up. Until then, its users get a specific
///   error. A token for a replaced root is removed at once.
/// - It removes unfinished joins: nodes that requested their first certificate and never connected.
///
/// An unfinished join times out as follows. A role is *crowded* when it has reached half of its limit of unfinished
/// joins. Its timeouts are then shorter, so that joins made with a leaked token do not block others long after the
/// token was rotated.
///
/// | the node | timeout | worker, crowded | manager, crowded |
/// |---|---|---|---|
/// | has its certificate | an hour | two minutes | an hour |
/// | waits for a signature | a day | an hour | a day |
/// | waits for approval | 30 days | an hour | a day |
///
/// The timeouts restart with each Raft term, because the whole swarm may have been switched off, including the node. No
/// node is removed in the first minutes of a term. A step of the wall clock does not affect the timeouts.
///
/// Every change requires the object version that it was based on, so a node that completes its join meanwhile stays.
pub struct GarbageCollector {
    entropy: Box<dyn Entropy + Send>,
    skew: Skew,
    /// The objects with a change in flight, by effect token.
    under_way: BTreeMap<u64, (Kind, ObjectId)>,
    next_token: u64,
    last_pass_ms: Option<u64>,
    /// The time of the last pass that covered all objects.
    last_full_pass_ms: Option<u64>,
    /// The time of the first pass, which counts as the start of the term.
    pub(super) begun_ms: u64,
    due_ms: Option<u64>,
    /// The running removal timeouts. Each value holds the stored timestamp that triggered the timeout, and the
    /// timeout's start by this leader's clock.
    waits: BTreeMap<(Kind, ObjectId), (Timestamp, u64)>,
}

/// The correction added to the leader's clock when signing, in milliseconds. Shared with the code that measures it.
pub type Skew = Arc<AtomicI64>;

/// The conditions that apply to all objects in one pass.
#[derive(Clone, Copy)]
struct Pass {
    ms: u64,
    /// The time of the last complete pass, or else the start of the term.
    before_ms: u64,
    can_sign: bool,
    /// Whether unfinished worker joins have reached half of their limit.
    crowded: bool,
    /// Whether unfinished manager joins have reached half of their limit.
    many_managers: bool,
}

impl std::fmt::Debug for GarbageCollector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("GarbageCollector")
            .field("under_way", &self.under_way)
            .field("due_ms", &self.due_ms)
            .finish_non_exhaustive()
    }
}

impl GarbageCollector {
    /// Creates the loop. `entropy` provides the serial numbers of certificates.
    pub fn new(entropy: Box<dyn Entropy + Send>, skew: Skew) -> Self {
        let last_pass_ms = None;
        let begun_ms = u64::MAX;
        let due_ms = None;
        Self {
            entropy,
            skew,
            under_way: BTreeMap::new(),
            next_token: 0,
            last_pass_ms,
            last_full_pass_ms: None,
            begun_ms,
            due_ms,
            waits: BTreeMap::new(),
        }
    }

    fn run_pass(&mut self, now_ms: u64, state: &State) -> Vec<Effect> {
        // A pass scans all nodes, so limit how often it runs. The interval grows with the number of nodes.
        let pause_ms = MIN_INTERVAL_MS.max(state.count(Kind::Node) as u64 / NODES_PER_MS);
        if let Some(looked) = self.last_pass_ms
            && let next = looked.saturating_add(pause_ms)
            && (looked..next).contains(&now_ms)
        {
            self.due_ms = Some(self.due_ms.map_or(next, |due| due.min(next)));
            return Vec::new();
        }
        self.begun_ms = self.begun_ms.min(now_ms);
        self.last_pass_ms = Some(now_ms);
        let before_ms = self.last_full_pass_ms.unwrap_or(self.begun_ms);
        self.waits.retain(|(kind, id), _| state.get(*kind, *id).is_some());
        self.due_ms = None;
        let Some(cluster) = state.cluster() else { return Vec::new() };
        let [workers, managers] = unfinished_joins(state);
        let crowded = workers >= MAX_UNFINISHED_WORKERS / 2;
        let many_managers = managers >= MAX_UNFINISHED_MANAGERS / 2;
        let now = Pass { ms: now_ms, before_ms, can_sign: signer(cluster).is_ok(), crowded, many_managers };
        let mut effects = Vec::new();
        for stored in state.iter(Kind::Node).chain(state.iter(Kind::Token)) {
            let key = (stored.object.kind(), stored.object.id());
            if self.under_way.len() >= MAX_IN_FLIGHT {
                self.schedule_pass(now_ms.saturating_add(pause_ms));
                return effects;
            }
            if self.under_way.values().any(|other| *other == key) {
                continue;
            }
            let step = match &stored.object {
                Object::Node(node) => self.node(state, cluster, node, now),
                Object::Token(token) => self.token(cluster, token, now),
                _ => None,
            };
            if let Some(operations) = step {
                let change = change(state, key, operations, now_ms);
                self.next_token += 1;
                self.under_way.insert(self.next_token, key);
                effects.push(Effect::Propose { token: self.next_token, change });
            }
        }
        self.last_full_pass_ms = Some(now_ms);
        effects
    }

    fn node(&mut self, state: &State, cluster: &Cluster, node: &Node, now: Pass) -> Option<Vec<Operation>> {
        let now_ms = now.ms;
        let waits = matches!(node.certificate.state, IssuanceState::Pending | IssuanceState::Renew);
        if waits && now.can_sign && node.spec.membership == MembershipState::Accepted {
            let certificate = self.certificate(cluster, node, now_ms)?;
            let node = renewed(node, certificate);
            return Some(vec![Operation::Update(Object::Node(Box::new(node)))]);
        }
        let id = node.id.into();
        if is_complete(state, node) {
            self.waits.remove(&(Kind::Node, id));
            return None;
        }
        let is_pending = node.spec.membership == MembershipState::Pending;
        let timeout_ms = match (waits, now.crowded && node.role == Role::Worker) {
            (true, false) if is_pending && !(now.many_managers && node.role == Role::Manager) => PENDING_JOIN_MS,
            (true, false) => WAITING_JOIN_MS,
            (true, true) | (false, false) => SIGNED_JOIN_MS,
            (false, true) => CROWDED_JOIN_MS,
        };
        // Restart the timeout when the certificate is issued, however long the node waited for it.
        let since = if waits { node.meta.created_at } else { node.meta.updated_at };
        let since_ms = self.wait_began_ms((Kind::Node, id), since, now);
        let at_ms = since_ms.saturating_add(timeout_ms).max(self.begun_ms.saturating_add(TERM_GRACE_MS));
        self.remove_at(at_ms, now_ms, || {
            info!("removing node {}: it requested a certificate and never connected", node.id);
            // Revoke a manager's certificate, or its holder could pass for a newly joined manager.
            let revoke = node.revoked_until().map(|until| Operation::Revoke { node: node.id, until });
            let remove = Operation::Remove { kind: Kind::Node, id, version: Some(node.meta.version) };
            revoke.into_iter().chain([remove]).collect()
        })
    }

    /// Tries to sign a node's waiting request. Returns `None` if the request must keep waiting.
    fn certificate(&mut self, cluster: &Cluster, node: &Node, now_ms: u64) -> Option<Certificate> {
        let asked = &node.certificate;
        if let Err(error) = pki::check_request(&asked.csr) {
            let error = format!("CSR Decode failed: {error}");
            return Some(Certificate { state: IssuanceState::Failed, error, ..asked.clone() });
        }
        let signing_ms = now_ms.saturating_add_signed(self.skew.load(Relaxed));
        match sign(cluster, node.id, node.role, &asked.csr, signing_ms, &mut *self.entropy) {
            Ok(signed) => Some(Certificate { reported_issuer: asked.reported_issuer.clone(), ..signed }),
            Err(why) => {
                debug!("the request of node {} waits: {why}", node.id);
                None
            }
        }
    }

    fn token(&mut self, cluster: &Cluster, token: &Token, now: Pass) -> Option<Vec<Operation>> {
        let now_ms = now.ms;
        let key = (Kind::Token, token.id);
        let at_ms = match (token.expires_at, token.uses_left) {
            _ if token.root_digest != cluster.root_ca.digest => 0,
            (_, Some(0)) => self.wait_began_ms(key, token.meta.updated_at, now).saturating_add(ENDED_TOKEN_MS),
            // Count the day from when this leader saw the token expire. If the leader's clock has jumped ahead and is
            // corrected within that day, the token still exists and is valid again.
            (Some(end), _) if end.0 <= now_ms => self.wait_began_ms(key, end, now).saturating_add(ENDED_TOKEN_MS),
            (Some(end), _) => {
                self.waits.remove(&key);
                end.0.saturating_add(ENDED_TOKEN_MS)
            }
            (None, _) => return None,
        };
        let id = token.id;
        let version = Some(token.meta.version);
        self.remove_at(at_ms, now_ms, || vec![Operation::Remove { kind: Kind::Token, id, version }])
    }

    /// Returns the start, by the current clock, of a timeout that counts from the timestamp `stored`.
    ///
    /// `stored` may come from a wrong clock. A timeout that the previous pass did not see is taken to have started
    /// after that pass. Its start is therefore clamped between that pass and now. Later passes reuse the start until
    /// `stored` changes.
    fn wait_began_ms(&mut self, key: (Kind, ObjectId), stored: Timestamp, now: Pass) -> u64 {
        let found = (stored, stored.0.max(now.before_ms).min(now.ms));
        let wait = self.waits.entry(key).or_insert(found);
        if wait.0 != stored {
            *wait = found;
        }
        wait.1
    }

    fn remove_at(
        &mut self,
        at_ms: u64,
        now_ms: u64,
        remove: impl FnOnce() -> Vec<Operation>,
    ) -> Option<Vec<Operation>> {
        if at_ms <= now_ms {
            return Some(remove());
        }
        self.schedule_pass(at_ms);
        None
    }

    fn schedule_pass(&mut self, at_ms: u64) {
        self.due_ms = Some(self.due_ms.map_or(at_ms, |due| due.min(at_ms)));
    }
}

impl LeaderLoop for GarbageCollector {
    fn name(&self) -> &'static str {
        "janitor"
    }

    fn concerns(&self, kind: Kind) -> bool {
        matches!(kind, Kind::Node | Kind::Cluster | Kind::Token)
    }

    fn step(&mut self, now_ms: u64, event: Event<'_>) -> Vec<Effect> {
        match event {
            Event::Look { state, .. } => self.run_pass(now_ms, state),
            Event::Outcome { token, result } => {
                let about = self.under_way.remove(&token);
                if !matches!(result, Ended::Committed(_)) {
                    debug!("a clean-up of {about:?} ended with {result:?}");
                    self.schedule_pass(now_ms.saturating_add(RETRY_MS));
                }
                Vec::new()
            }
        }
    }

    fn clock_stepped(&mut self, by_ms: i64) {
        let begun_ms = self.last_pass_ms.is_some().then_some(&mut self.begun_ms);
        let waits = self.waits.values_mut().map(|(_, began_ms)| began_ms);
        for at_ms in waits
            .chain(begun_ms)
            .chain(&mut self.last_pass_ms)
            .chain(&mut self.last_full_pass_ms)
            .chain(&mut self.due_ms)
        {
            *at_ms = at_ms.saturating_add_signed(by_ms);
        }
    }

    fn next_deadline(&self) -> Option<u64> {
        self.due_ms
    }
}

/// Builds a change whose id derives from the object's version and the term, so that a retry is not applied twice. The
/// term is included because the store may remember the previous leader's change as refused.
fn change(state: &State, (kind, id): (Kind, ObjectId), operations: Vec<Operation>, now_ms: u64) -> Change {
    let version = state.get(kind, id).map_or(0, |stored| stored.object.meta().version.0);
    let term = state.applied().term.0;
    let parts = [b"janitor", kind.name().as_bytes(), &id.0.to_le_bytes(), &version.to_le_bytes(), &term.to_le_bytes()];
    let id = ChangeId(digest128(&parts));
    let after = state.revision();
    Change { id, after, time: Timestamp(now_ms), term: None, operations }
}

const HOUR_MS: u64 = 3_600_000;

/// No node is removed during this period at the start of a term. After a shutdown of the whole swarm, other machines
/// may boot later than the leader.
pub const TERM_GRACE_MS: u64 = 5 * 60_000;

/// The join timeout once the certificate is issued. A node normally connects at once, and an hour gives an operator
/// time to fix the network.
pub const SIGNED_JOIN_MS: u64 = HOUR_MS;

/// The join timeout while the swarm cannot sign, or while a manager waits for approval and its role is crowded.
pub const WAITING_JOIN_MS: u64 = 24 * HOUR_MS;

/// The join timeout while a node waits for approval. It is long because the operators may be on holiday.
pub const PENDING_JOIN_MS: u64 = 30 * 24 * HOUR_MS;

/// The join timeout of a worker with a certificate while its role is crowded. A real worker connects within seconds.
pub const CROWDED_JOIN_MS: u64 = 2 * 60_000;

/// How long an expired or used-up token is kept, so that its users get a specific error.
pub const ENDED_TOKEN_MS: u64 = 24 * HOUR_MS;

/// The minimum interval between passes, so that one pass handles many changes.
const MIN_INTERVAL_MS: u64 = 500;

/// Scales the interval between passes: 100,000 nodes are scanned every 5 s.
const NODES_PER_MS: u64 = 20;

/// The delay before retrying a change that was not committed.
const RETRY_MS: u64 = 5000;

/// The maximum number of changes in flight. The next pass handles the remaining objects.
const MAX_IN_FLIGHT: usize = 32;
