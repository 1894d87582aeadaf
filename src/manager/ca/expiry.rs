//! What the end of a node's certificate means: the store says who is a member, and a date only calls for renewal.
//!
//! A node whose certificate has expired is still a member if the store lists it ([`is_within_grace`]), and if it shows no
//! certificate that it has replaced ([`is_superseded`]). The manager that it connects to asks both questions, and then treats
//! it as any other member. So a caller that reaches the leader as `expired` has failed one of them ([`check_renewal`]).
//!
//! A node that the store does not list is bound by the dates of its certificate, because its revocation lapses.

use super::node_of;
use skep_base::pki;
use skep_base::types::duration::short_duration;
use skep_base::types::object::{Cluster, Node};
use skep_base::types::{Code, NodeId, Status};
use skep_consensus::store::State;

/// Whether the store lists the node, and its grace period has not ended or a person has approved it.
pub fn is_within_grace(state: &State, node_id: NodeId, now_ms: u64) -> bool {
    let (Some(cluster), Some(node)) = (state.cluster(), node_of(state, node_id)) else { return false };
    !state.is_revoked(node_id) && (now_ms <= cluster.grace_end_ms(node) || is_approved(node, now_ms))
}

/// Whether the node of this certificate (DER) is known to use a newer one, as when an old copy of its disk is started.
///
/// A newer certificate that is not in use supersedes nothing, because the node may never have received it. Nor does an
/// older one, which a manager has in its store until it has caught up.
pub fn is_superseded(state: &State, certificate: &[u8]) -> bool {
    let Ok(shown) = pki::identity_of(certificate) else { return true };
    let Some(stored) = node_of(state, shown.node_id).map(|node| &node.certificate) else { return true };
    if !stored.in_use || pki::identity::begins_with(&stored.certificate, certificate) {
        return false;
    }
    // The starts are compared, because the validity of certificates may have been shortened.
    !pki::identity_of_pem(&stored.certificate).is_ok_and(|stored| stored.not_before_ms < shown.not_before_ms)
}

/// Whether the holder of this certificate (DER) is a member, whatever its dates say.
pub fn is_still_member(state: &State, certificate: &[u8], now_ms: u64) -> bool {
    pki::identity_of(certificate).is_ok_and(|shown| is_within_grace(state, shown.node_id, now_ms))
        && !is_superseded(state, certificate)
}

/// Checks whether a caller that counts as `expired` may renew the certificate of `node`.
pub fn check_renewal(cluster: &Cluster, node: &Node, now_ms: u64) -> Result<(), Status> {
    let id = node.id;
    let expires_at = node.certificate.expires_at;
    if is_approved(node, now_ms) {
        return Ok(());
    }
    if now_ms > cluster.grace_end_ms(node) {
        let message = format!(
            "the certificate of node {id} expired at {expires_at}, longer ago than the grace period of {}",
            short_duration(cluster.spec.ca.expired_grace_ms)
        );
        let hint =
            format!("to let it back in, run `skep node approve {id}` on a manager, and start the node within 24 hours");
        return Err(Status::new(Code::FailedPrecondition, message).with_hint(hint));
    }
    if node.certificate.in_use {
        let message = format!("node {id} uses a newer certificate than this one, which has expired");
        let hint = format!(
            "first compare the clocks of both machines (`date -u`): a fast clock makes a valid certificate look \
             expired; if the node has lost its newer certificate, run `skep node approve {id}` on a manager; \
             otherwise someone has an old key of the node: remove the node and join it again"
        );
        return Err(Status::new(Code::FailedPrecondition, message).with_hint(hint));
    }
    Ok(())
}

fn is_approved(node: &Node, now_ms: u64) -> bool {
    node.certificate.approved_until.is_some_and(|until| now_ms < until.0)
}
