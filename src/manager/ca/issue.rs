//! The decision behind [`issue`]: renewal, admission by token, or a refusal.

use std::collections::BTreeMap;

use super::expiry::check_renewal;
use super::{
    awaits_approval, check_description, new_node, node_of, node_of_change, not_issued, renewed, sign, signer, starting,
};
use crate::encryption;
use skep_base::pki::{self, JoinToken, same_secret};
use skep_base::sys::entropy::Entropy;
use skep_base::types::api::IssueRequest;
use skep_base::types::object::{Certificate, Cluster, IssuanceState, MembershipState, Node, Sensitive, TokenEnd};
use skep_base::types::{
    Caller, Change, Code, Kind, NodeId, Object, ObjectId, Operation, Refusal, Role, Status, Timestamp, floor,
};
use skep_consensus::store::State;

/// What [`issue`] decided.
#[derive(Clone, Debug, PartialEq)]
pub enum Decision {
    /// Propose this change, which creates the node or renews its certificate under the request's change id. The caller
    /// sets `term`. After the commit, [`crate::ca::status`] returns the certificate of [`subject`], or the
    /// reason for its delay.
    Propose(Change),
    /// The request was already handled. [`crate::ca::status`] returns this node's certificate.
    Have(NodeId),
}

/// The kind of certificate request that needs a permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IssueKind {
    /// A new node joins in this role, with a token.
    Newcomer(Role),
    /// A new certificate for this node.
    Renewal(NodeId),
}

/// The rate-limit check for a request. It is called before signing, which is the slowest step.
pub type Permit<'a> = &'a mut dyn FnMut(IssueKind) -> Result<(), Status>;

/// The node that a request is for: the caller if it belongs to this swarm, or else the node that the request creates.
pub fn subject(state: &State, caller: &Caller, request: &IssueRequest) -> NodeId {
    let ours = state.cluster().map(|cluster| cluster.id);
    match caller {
        Caller::Node { node_id, cluster_id, .. } if Some(*cluster_id) == ours => *node_id,
        _ => node_of_change(request.change),
    }
}

/// The current time, in milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    /// The leader's clock, which is also the source of the store's timestamps.
    pub now_ms: u64,
    /// The clock for a certificate's validity dates. It is corrected for skew, because other nodes check those dates.
    pub signing_ms: u64,
}

impl From<u64> for Clock {
    fn from(now_ms: u64) -> Self {
        Self { now_ms, signing_ms: now_ms }
    }
}

/// Decides a certificate request, in the order described in [`crate::ca`]. A renewal requires the node's
/// current version. If its change is refused as out of sequence, call this function again.
///
/// # Errors
/// - `InvalidArgument`: the request or token is invalid.
/// - `NotFound`: the node was removed.
/// - `FailedPrecondition`: the certificate expired too long ago, the token is expired or used up, or the join would
///   take work from a member that cannot encrypt.
/// - `Unavailable`: the cluster does not exist yet, or the certificate cannot be signed yet.
/// - Any error from `permit`.
pub fn issue(
    state: &State,
    caller: &Caller,
    request: &IssueRequest,
    clock: impl Into<Clock>,
    entropy: &mut dyn Entropy,
    permit: Permit<'_>,
) -> Result<Decision, Status> {
    if request.csr.is_empty() {
        let status = Status::new(Code::InvalidArgument, "the signing request is empty");
        return Err(status.with_hint("use the same version of skep on both sides"));
    }
    check_description(&request.description)?;
    let cluster = state.cluster().ok_or_else(starting)?;
    let clock = clock.into();
    match caller {
        Caller::Node { node_id, cluster_id, expired, .. } if *cluster_id == cluster.id => {
            let Some(node) = node_of(state, *node_id) else { return Err(removed(*node_id)) };
            renew(cluster, node, *expired, request, clock, entropy, permit)
        }
        _ => admit(state, cluster, request, clock, entropy, permit),
    }
}

fn renew(
    cluster: &Cluster,
    node: &Node,
    expired: bool,
    request: &IssueRequest,
    clock: Clock,
    entropy: &mut dyn Entropy,
    permit: Permit<'_>,
) -> Result<Decision, Status> {
    let Clock { now_ms, signing_ms } = clock;
    if node.spec.membership == MembershipState::Pending {
        return Err(awaits_approval(node.id));
    }
    let before = &node.certificate;
    let is_repeated = before.csr == request.csr;
    let waits = matches!(before.state, IssuanceState::Renew | IssuanceState::Pending);
    if expired && !(is_repeated && waits) {
        // If this signing request already has a valid certificate, the node is retrying after a lost answer. Skip the
        // grace check in that case, because the first attempt consumed any approval.
        if is_repeated && before.state == IssuanceState::Issued && before.expires_at.0 > now_ms {
            return Ok(Decision::Have(node.id));
        }
        check_renewal(cluster, node, now_ms)?;
    }
    if is_repeated && waits {
        // The request is already stored. If the swarm still cannot sign, repeat the error without another write.
        signer(cluster).map_err(|why| not_issued(node.id, &why.message))?;
    }
    permit(IssueKind::Renewal(node.id))?;
    // Verify the request only after the rate limit, because a signature check costs as much as hundreds of refusals.
    pki::check_request(&request.csr)?;
    // A node that presents a valid certificate has completed its join, even if it never reported that. Record this, or
    // the node would count as an unfinished join and eventually be removed.
    let completes_join = !expired && before.reported_issuer.is_empty();
    let reported_issuer = if completes_join { &before.issuer } else { &before.reported_issuer }.clone();
    let certificate = match sign(cluster, node.id, node.role, &request.csr, signing_ms, entropy) {
        Ok(signed) => Certificate { reported_issuer, ..signed },
        Err(why) if is_repeated && waits => return Err(not_issued(node.id, &why.message)),
        // The node keeps its current certificate and any approval until the new certificate is signed.
        Err(why) => Certificate {
            csr: request.csr.clone(),
            role: node.role,
            state: IssuanceState::Renew,
            error: why.message,
            reported_issuer,
            ..before.clone()
        },
    };
    let node = renewed(node, certificate);
    let operations = vec![Operation::Update(Object::Node(Box::new(node)))];
    Ok(Decision::Propose(change(request, now_ms, operations)))
}

fn removed(node_id: NodeId) -> Status {
    // A node's status shows the message without the hint.
    let message =
        format!("node {node_id} not found when attempting to renew certificate: it was removed from the swarm");
    Status::new(Code::NotFound, message)
        .with_hint("to join again, start it on an empty data directory with a join token")
}

fn admit(
    state: &State,
    cluster: &Cluster,
    request: &IssueRequest,
    clock: Clock,
    entropy: &mut dyn Entropy,
    permit: Permit<'_>,
) -> Result<Decision, Status> {
    let Clock { now_ms, signing_ms } = clock;
    // Recognise a retry by its signing request. This works even if the change was forgotten or the token has ended.
    let node_id = node_of_change(request.change);
    if node_of(state, node_id).is_some_and(|node| node.certificate.csr == request.csr) {
        return Ok(Decision::Have(node_id));
    }
    let Admission { role, labels, token } = admission(state, cluster, &request.token, now_ms)?;
    floor::check_node(&request.description)?;
    if let Some(wanted) = request.role.filter(|wanted| *wanted != role) {
        let wanted = wanted.name();
        let message = format!("the token is a {} token", role.name());
        let hint = format!("print a {wanted} token on any manager with `skep token show --role {wanted}`");
        return Err(Status::new(Code::InvalidArgument, message).with_hint(hint));
    }
    permit(IssueKind::Newcomer(role))?;
    pki::check_request(&request.csr)?;
    let waiting = |why: String| Certificate {
        csr: request.csr.clone(),
        state: IssuanceState::Pending,
        error: why,
        ..Certificate::none(role)
    };
    let policy = cluster.spec.acceptance_policies.iter().find(|policy| policy.role == role);
    let accepted = policy.is_none_or(|policy| policy.autoaccept);
    let certificate = if accepted {
        sign(cluster, node_id, role, &request.csr, signing_ms, entropy).unwrap_or_else(|why| waiting(why.message))
    } else {
        waiting(String::new())
    };
    let mut node = new_node(node_id, request.description.clone(), request.availability, certificate);
    node.spec.annotations.labels = labels;
    if !accepted {
        node.spec.membership = MembershipState::Pending;
    }
    encryption::check_newcomer(state, &node)?;
    let create = Operation::Create(Object::Node(Box::new(node)));
    let operations = token.map(Operation::UseToken).into_iter().chain([create]).collect();
    Ok(Decision::Propose(change(request, now_ms, operations)))
}

fn change(request: &IssueRequest, now_ms: u64, operations: Vec<Operation>) -> Change {
    Change { id: request.change, after: request.after, time: Timestamp(now_ms), term: None, operations }
}

/// The role and labels that a token grants.
struct Admission {
    role: Role,
    labels: BTreeMap<String, String>,
    /// The token with conditions, if any. The change that creates the node consumes one of its uses.
    token: Option<ObjectId>,
}

/// Checks a join token, and returns what it grants.
///
/// The timing reveals no secret. Both of the swarm's tokens are always compared, and the manager token takes
/// precedence. A token with conditions is looked up by a digest of its secret, so a near miss reveals nothing either.
fn admission(state: &State, cluster: &Cluster, given: &Sensitive, now_ms: u64) -> Result<Admission, Status> {
    let tokens = &cluster.root_ca.join_tokens;
    if tokens.manager.is_empty() && tokens.worker.is_empty() {
        return Err(starting());
    }
    let manager = same_secret(&tokens.manager, &given.0);
    let worker = same_secret(&tokens.worker, &given.0);
    let standing = |role| Ok(Admission { role, labels: BTreeMap::new(), token: None });
    if manager {
        return standing(Role::Manager);
    }
    if worker {
        return standing(Role::Worker);
    }
    let unknown = || {
        let message = "A valid join token is necessary to join this cluster";
        Status::new(Code::InvalidArgument, message).with_hint(
            "tokens change when rotated: on any manager, run `skep token show --role worker`, or `--role manager`",
        )
    };
    let parsed = std::str::from_utf8(&given.0).ok().and_then(|text| text.parse::<JoinToken>().ok());
    let parsed = parsed.filter(|token| token.digest() == cluster.root_ca.digest).ok_or_else(unknown)?;
    let stored = state.get(Kind::Token, parsed.object_id()).map(|stored| &stored.object);
    let Some(Object::Token(token)) = stored else { return Err(unknown()) };
    if !same_secret(&token.secret_digest.0, parsed.secret_digest()) {
        return Err(unknown());
    }
    match token.is_spent(Timestamp(now_ms)) {
        Some(end) => Err(spent(token.role, end)),
        None => Ok(Admission { role: token.role, labels: token.annotations.labels.clone(), token: Some(token.id) }),
    }
}

/// The error for a token that is expired or used up.
fn spent(role: Role, end: TokenEnd) -> Status {
    let message = match end {
        TokenEnd::Expired(at) => format!("the join token expired at {at}"),
        TokenEnd::UsedUp => "the join token has no uses left".to_owned(),
    };
    let role = role.name();
    let hint = format!("create another on any manager with `skep token create --role {role}`");
    Status::new(Code::FailedPrecondition, message).with_hint(hint)
}

/// The error for the caller when the apply stage refuses the change of a [`Decision`].
pub fn in_words(refused: &Refusal) -> Status {
    match refused {
        Refusal::TokenSpent { .. } | Refusal::NotFound { kind: Kind::Token, .. } => {
            Status::new(Code::FailedPrecondition, "the join token has no uses left, or was removed")
                .with_hint("create another on any manager with `skep token create --role ROLE`")
        }
        Refusal::NotFound { kind: Kind::Node, id } => removed((*id).into()),
        _ => Status::new(Code::Aborted, "the certificate was not issued, because the swarm's state changed meanwhile")
            .with_hint("try again"),
    }
}
