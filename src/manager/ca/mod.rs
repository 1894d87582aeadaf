//! The certificate authority: serves the root certificate, admits new nodes and renews certificates.
//!
//! The leader serves three calls to anybody who can connect: [`get_root`], [`issue`] and [`status`]. A new node fetches
//! the root and checks it against its join token, sends a signing request with the token, and polls for its
//! certificate. A node that has a certificate presents it in the handshake, and sends a signing request without a
//! token. [`found`] does all of this locally for the first manager.
//!
//! [`issue`] decides in this order:
//!
//! 1. A request without a signing request is refused.
//! 2. A caller with a valid certificate of this swarm gets a new one for the same node. The role is the node's current
//!    role in the store, whatever the old certificate says. A node that is not in the store was removed.
//! 3. The same holds for a certificate that expired within the swarm's grace period, unless the node is known to use a
//!    newer one: an old disk of a running node must not grant access. Otherwise an operator can readmit the node with
//!    `skep node approve`, which is valid once and for 24 hours. The module `expiry` has this rule.
//! 4. Every other caller needs a token, including one with another swarm's certificate. That is one of the swarm's two
//!    tokens, or a token with conditions. The matching token determines the role and the labels.
//! 5. The caller then needs a permit from [`RateLimiter`]. Nothing is signed before that, because signing is the slowest step.
//!
//! # Guarantees
//!
//! - The three calls write nothing. [`issue`] returns the [`Change`](skep_base::types::Change) that creates the node or
//!   renews its certificate. [`status`] reads the certificate from the store, so it is never handed out before that
//!   change is committed.
//! - A new node's id derives from the change id. A request repeated under the same change id gets the same node. It is
//!   recognised by its signing request before its token is checked, and nothing is signed again.
//! - A use of a token with conditions is part of the change that creates the node, and apply counts it. A token for
//!   five nodes admits five, however many ask at once.
//! - The role comes from the token or the store, and the subject from the store. Only the request's public key reaches
//!   the certificate. An unreadable request is refused and leaves no record, so only a record from elsewhere, such as a
//!   restored store, can end as [`IssuanceState::Failed`].
//! - A swarm that cannot sign, because its key is missing or broken, still accepts the request. The node keeps its
//!   certificate and waits as [`IssuanceState::Pending`] or [`IssuanceState::Renew`], and [`GarbageCollector`] signs later. A
//!   new node that needs approval waits in the same way.
//! - Secrets are compared in constant time. No answer contains a private key or a token.
//!
//! # Limits
//!
//! A leaked token cannot fill the store. [`RateLimiter`] admits new nodes at a bounded rate, and refuses them while their role
//! has too many unfinished joins. [`GarbageCollector`] removes an unfinished join after an hour, although a few may wait a month
//! for approval. It removes an ended token after a day.
//!
//! Once a leaked token is rotated, its unfinished joins do not block other nodes: a flood of workers that never
//! connected is removed within minutes. Unfinished manager joins are not removed early. They are few, and each removal
//! adds a revocation to the store.
//!
//! A stolen node key cannot fill the store either, because each node's renewals and reports are rate-limited.
//!
//! [`rotation`] replaces the root, and moves every node to the new one.
//!
//! Everything here is a function of the request, the [`State`], time, entropy and the permits.
//!
//! Not here: which nodes the swarm tells to renew, and when a node renews on its own; who may make the calls
//! (`net::routes`); creating tokens (`control`).

use std::time::Duration;

use skep_base::pki::{self, JoinToken, NodeIdentity, PkiError, PrivateKey, RootCa};
use skep_base::sys::entropy::Entropy;
use skep_base::types::api::Answer;
use skep_base::types::object::{
    self, Availability, CaSettings, Certificate, Cluster, IssuanceState, JoinTokens, MembershipState, Node,
    NodeDescription, Sensitive,
};
use skep_base::types::workload::wording::refusals::{APPROVAL, NOT_ISSUED, RefusalCause};
use skep_base::types::{ChangeId, ClusterId, Code, Kind, NodeId, Object, Role, Status, Timestamp};
use skep_consensus::store::State;

pub mod expiry;
mod gc;
mod issue;
mod rate_limiter;
pub mod rotation;

pub use gc::{GarbageCollector, Skew};
pub use issue::{Clock, Decision, IssueKind, Permit, in_words, issue, subject};
pub use rate_limiter::RateLimiter;

/// The root CA and the first manager's identity for a new swarm.
#[derive(Clone, Debug)]
pub struct Founding {
    /// The root CA, to be stored in the cluster object.
    pub root_ca: object::RootCa,
    /// The manager's own node object.
    pub node: Node,
    /// The manager's certificate and key, to be saved on its disk.
    pub identity: NodeIdentity,
}

/// The swarm's root certificates.
///
/// # Errors
/// `Unavailable` until there is a cluster.
pub fn get_root(state: &State) -> Result<Answer, Status> {
    let root = state.cluster().ok_or_else(starting)?.root_ca.certificate.clone();
    if root.is_empty() { Err(starting()) } else { Ok(Answer::Root { root }) }
}

/// Returns a node's newest certificate.
///
/// # Errors
/// `NotFound` if there is no such node, `Unavailable` while the certificate is pending, and `FailedPrecondition` if
/// issuing it failed.
pub fn status(state: &State, node_id: NodeId) -> Result<Answer, Status> {
    let unknown = || Status::new(Code::NotFound, format!("node {node_id} is not part of this swarm"));
    let node = node_of(state, node_id).ok_or_else(unknown)?;
    let Certificate { role, ref error, certificate: ref chain, .. } = node.certificate;
    match node.certificate.state {
        IssuanceState::Issued | IssuanceState::Rotate => {
            Ok(Answer::Certificate { node_id, chain: chain.clone(), role })
        }
        IssuanceState::Failed => {
            let message = format!("no certificate was issued to node {node_id}: {error}");
            Err(Status::new(Code::FailedPrecondition, message).with_hint(
                "if the node was never in the swarm, start it again with an empty data directory; otherwise just \
                 restart it, and it sends a new request",
            ))
        }
        _ if node.spec.membership == MembershipState::Pending => Err(awaits_approval(node_id)),
        IssuanceState::Unknown | IssuanceState::Pending | IssuanceState::Renew => Err(not_issued(node_id, error)),
    }
}

fn node_of(state: &State, node_id: NodeId) -> Option<&Node> {
    match &state.get(Kind::Node, node_id.into())?.object {
        Object::Node(node) => Some(node),
        _ => None,
    }
}

/// Whether `status` means that the request is stored and awaits approval or signing. That may need an operator, so the
/// requester may keep waiting.
pub fn is_waiting(status: &Status) -> bool {
    RefusalCause::of(status) == Some(RefusalCause::CertificatePending)
}

fn awaits_approval(node_id: NodeId) -> Status {
    let message = format!("node {node_id} {APPROVAL}");
    Status::new(Code::Unavailable, message).with_hint(format!("on a manager: `skep node approve {node_id}`"))
}

fn not_issued(node_id: NodeId, why: &str) -> Status {
    let because = if why.is_empty() { String::new() } else { format!(": {why}") };
    let message = format!("the certificate of node {node_id} {NOT_ISSUED}{because}");
    Status::new(Code::Unavailable, message).with_hint("try again in a moment")
}

/// Makes the root, the join tokens and the first manager's certificate.
///
/// # Errors
/// Fails if the clock's date cannot be represented in a certificate.
pub fn found(
    cluster_id: ClusterId,
    node_id: NodeId,
    description: NodeDescription,
    validity: Duration,
    now_ms: u64,
    entropy: &mut dyn Entropy,
) -> Result<Founding, PkiError> {
    let root = RootCa::generate(now_ms, entropy)?;
    let key = pki::generate_key(entropy);
    let (node, identity) = manager(&root, cluster_id, node_id, key, description, validity, now_ms, entropy)?;
    Ok(Founding { root_ca: root_object(&root, entropy), node, identity })
}

/// Creates the certificate and node object for the only manager of a recovered or restored swarm. Like [`found`], but
/// signs with the existing root.
///
/// # Errors
/// `FailedPrecondition` or `Internal` when the swarm cannot sign.
pub fn succeed(
    cluster: &Cluster,
    node_id: NodeId,
    description: NodeDescription,
    now_ms: u64,
    entropy: &mut dyn Entropy,
) -> Result<(Node, NodeIdentity), Status> {
    succeed_with(cluster, node_id, pki::generate_key(entropy), description, now_ms, entropy)
}

/// Like [`succeed`], but uses the manager's existing key.
///
/// # Errors
/// As for [`succeed`].
pub fn succeed_with(
    cluster: &Cluster,
    node_id: NodeId,
    key: PrivateKey,
    description: NodeDescription,
    now_ms: u64,
    entropy: &mut dyn Entropy,
) -> Result<(Node, NodeIdentity), Status> {
    check_description(&description)?;
    let validity = certificate_validity(cluster);
    manager(&signer(cluster)?, cluster.id, node_id, key, description, validity, now_ms, entropy).map_err(Status::from)
}

/// Issues a manager's certificate, and builds its node object.
#[allow(clippy::too_many_arguments, reason = "all of it goes into one certificate")]
fn manager(
    root: &RootCa,
    cluster_id: ClusterId,
    node_id: NodeId,
    key: PrivateKey,
    description: NodeDescription,
    validity: Duration,
    now_ms: u64,
    entropy: &mut dyn Entropy,
) -> Result<(Node, NodeIdentity), PkiError> {
    let csr = pki::signing_request(&key)?;
    let chain_pem = root.sign_request(&csr, node_id, Role::Manager, cluster_id, now_ms, validity, entropy)?;
    let identity = NodeIdentity::new(&chain_pem, key)?;
    let certificate = issued(root, Role::Manager, csr, chain_pem)?;
    Ok((new_node(node_id, description, Availability::Active, certificate), identity))
}

/// The node that a change with this id creates.
pub fn node_of_change(change: ChangeId) -> NodeId {
    // Hashed, so that a joining node cannot choose its node id through the change id.
    let mut hash = ring::digest::Context::new(&ring::digest::SHA256);
    hash.update(b"skep node of change");
    hash.update(&change.0.to_be_bytes());
    let mut id = [0; 16];
    id.copy_from_slice(&hash.finish().as_ref()[..16]);
    NodeId(u128::from_be_bytes(id))
}

fn root_object(root: &RootCa, entropy: &mut dyn Entropy) -> object::RootCa {
    let certificate = root.certificate_pem().to_owned();
    let join_tokens = JoinTokens {
        worker: JoinToken::generate(&certificate, entropy).to_string(),
        manager: JoinToken::generate(&certificate, entropy).to_string(),
    };
    object::RootCa {
        key: Sensitive(root.key().to_pem().as_bytes().to_vec()),
        digest: pki::root_digest(&certificate),
        certificate,
        join_tokens,
        rotation: None,
        last_forced_rotation: 0,
    }
}

/// Signs a request for a node with `role`. The result carries over neither the node's reports nor its approval.
///
/// # Errors
/// Fails if the request is invalid. Returns `FailedPrecondition` or `Internal` if the swarm cannot sign.
fn sign(
    cluster: &Cluster,
    node_id: NodeId,
    role: Role,
    csr: &str,
    now_ms: u64,
    entropy: &mut dyn Entropy,
) -> Result<Certificate, Status> {
    let root = signer(cluster)?;
    let validity = certificate_validity(cluster);
    let chain = root.sign_request(csr, node_id, role, cluster.id, now_ms, validity, entropy)?;
    Ok(issued(&root, role, csr.to_owned(), chain)?)
}

fn issued(root: &RootCa, role: Role, csr: String, chain: String) -> Result<Certificate, PkiError> {
    let expires_at = Timestamp(pki::identity_of_pem(&chain)?.not_after_ms);
    let issuer = root.issuer().to_owned();
    let state = IssuanceState::Issued;
    Ok(Certificate { csr, state, certificate: chain, issuer, expires_at, ..Certificate::none(role) })
}

fn new_node(id: NodeId, description: NodeDescription, availability: Availability, certificate: Certificate) -> Node {
    let mut node = Node::new(id, certificate.role);
    node.spec.availability = availability;
    node.description = description;
    node.certificate = certificate;
    node
}

/// The root that signs node certificates. During a rotation this is the new root, and issued chains end with its
/// cross-signed certificate.
fn signer(cluster: &Cluster) -> Result<RootCa, Status> {
    let root = &cluster.root_ca;
    match &root.rotation {
        None => load_root(&root.certificate, &root.key),
        Some(rotation) => {
            Ok(load_root(&rotation.certificate, &rotation.key)?.succeeding(rotation.cross_signed_certificate.clone()))
        }
    }
}

fn load_root(certificate: &str, key: &Sensitive) -> Result<RootCa, Status> {
    if key.0.is_empty() {
        let message = "this swarm does not hold its root key, so it cannot sign certificates";
        return Err(Status::new(Code::FailedPrecondition, message));
    }
    // Omit the details: the fault is in the swarm, and the caller cannot fix it.
    let broken = || Status::new(Code::Internal, "the swarm's root certificate or key is unusable");
    let key = std::str::from_utf8(&key.0).map_err(|_| broken())?;
    RootCa::load(certificate, key).map_err(|_| broken())
}

fn certificate_validity(cluster: &Cluster) -> Duration {
    let asked = Duration::from_millis(cluster.spec.ca.node_certificate_expiry_ms);
    if asked < MIN_VALIDITY { CaSettings::VALIDITY } else { asked }
}

/// Returns `node` with its new certificate.
///
/// If the validity period was shortened, an earlier manager certificate may outlast the new one. `manager_until` keeps
/// the earlier certificate's expiry. If the node is removed, its revocation then lasts until that expiry.
fn renewed(node: &Node, certificate: Certificate) -> Node {
    let until = node.revoked_until();
    let mut next = Node { certificate, ..node.clone() };
    if next.revoked_until() < until {
        next.manager_until = until.unwrap_or_default();
    }
    next
}

/// Whether the node has completed its join: it has used its certificate, or is a member of the Raft group.
fn is_complete(state: &State, node: &Node) -> bool {
    let Certificate { reported_issuer, in_use, .. } = &node.certificate;
    *in_use || !reported_issuer.is_empty() || state.member_of(node.id).is_some()
}

/// Validates a node's description. It comes from an untrusted caller, and is stored without any further check.
fn check_description(description: &NodeDescription) -> Result<(), Status> {
    match description.problem() {
        Some(problem) => Err(Status::new(Code::InvalidArgument, problem).with_hint(
            "set another host name with `skep run --name NODE`, and give the node fewer and simpler engine labels",
        )),
        None => Ok(()),
    }
}

fn starting() -> Status {
    Status::new(Code::Unavailable, "the swarm's certificate authority is still starting")
        .with_hint("try again in a moment")
}

/// A configured validity below this is replaced by the default, as in SwarmKit.
pub const MIN_VALIDITY: Duration = Duration::from_secs(3600);

#[cfg(test)]
mod tests;
