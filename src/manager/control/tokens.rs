//! Join tokens, and the manual approval of nodes.

use super::refusal;
use super::write::Reject;
use skep_base::pki::JoinToken;
use skep_base::types::error::{Code, Status};
use skep_base::types::object::{MembershipState, Node, Sensitive, Token};
use skep_base::types::{Kind, Object, Operation, Timestamp};
use skep_consensus::store::State;

/// How long an approval allows a node to renew its expired certificate.
pub(super) const APPROVAL_VALIDITY_MS: u64 = 24 * 3_600_000;
/// 100 years, which outlasts any certificate and keeps the expiry date within four-digit years.
const MAX_TTL_MS: u64 = 100 * 365 * 24 * 3_600_000;

/// Parses a token that the client generated. Refuses a token for another root, because no node could join with it.
pub(super) fn parse(state: &State, given: &Sensitive) -> Result<JoinToken, Reject> {
    let text = std::str::from_utf8(&given.0).unwrap_or_default();
    let token: JoinToken = text.parse().map_err(|error: skep_base::pki::TokenError| {
        Status::new(Code::InvalidArgument, error.to_string()).with_hint(error.hint())
    })?;
    let Some(cluster) = state.cluster() else {
        let status = Status::new(Code::FailedPrecondition, "the swarm has no root certificate yet");
        return Err(Reject::Precondition(status.with_hint("`skep status` shows this manager's progress")));
    };
    if token.digest() != cluster.root_ca.digest {
        let message = "the token does not match the swarm's root certificate";
        return Err(Reject::Precondition(
            Status::new(Code::FailedPrecondition, message).with_hint("run the command again"),
        ));
    }
    Ok(token)
}

/// Like [`parse`], but returns the text that the cluster object stores.
pub(super) fn text(state: &State, given: &Sensitive) -> Result<String, Reject> {
    parse(state, given).map(|token| token.to_string())
}

pub(super) fn conditions(ttl_ms: Option<u64>, uses: Option<u32>) -> Result<(), Status> {
    if ttl_ms.is_some_and(|ttl| ttl == 0 || ttl > MAX_TTL_MS) {
        let status = Status::new(Code::InvalidArgument, "--ttl must be more than 0 and at most 100 years");
        return Err(status.with_hint("write it as `--ttl 1h` or `--ttl 30d`"));
    }
    if uses == Some(0) {
        let status = Status::new(Code::InvalidArgument, "--uses must be at least 1");
        return Err(status.with_hint("leave `--uses` out for no limit"));
    }
    Ok(())
}

/// Returns the operation that stores `token`. A token's id derives from its secret, so no secret is stored twice.
pub(super) fn create(state: &State, made: &JoinToken, token: Token) -> Result<Vec<Operation>, Reject> {
    if state.get(Kind::Token, made.object_id()).is_some() {
        return Err(Reject::Precondition(refusal::already_exists(Kind::Token, &token.id.to_string(), token.id)));
    }
    Ok(vec![Operation::Create(Object::Token(Box::new(token)))])
}

/// Accepts a pending node, or allows an accepted node to renew its expired certificate once.
pub(super) fn approve(node: &mut Node, now_ms: u64) {
    if node.spec.membership == MembershipState::Pending {
        node.spec.membership = MembershipState::Accepted;
        return;
    }
    node.certificate.approved_until = Some(Timestamp(now_ms.saturating_add(APPROVAL_VALIDITY_MS)));
}
