//! Records a loss for each volume that its node has found empty after a boot. `worker::oci::emptied` does the finding.

use super::{expanded_name, find};
use crate::settings::recipes::{self, Recipe};
use skep_base::template::NodeFields;
use skep_base::types::Timestamp;
use skep_base::types::object::{Node, Task};
use skep_base::types::workload::volumes::Claim;
use skep_base::types::workload::volumes::loss::{LossKind, UnconfirmedLoss};
use skep_consensus::store::State;

/// Returns whether the task keeps the files of a database with a recipe in the volume `name`. Such a task does not start on a
/// volume that a boot has emptied, because it would begin a new database and take writes.
pub(super) fn has_database(state: &State, task: &Task, name: &str) -> bool {
    let service = task.service_id.and_then(|id| state.service(id));
    let Some(spec) = service.map(|it| &it.spec).filter(|spec| recipes::recognise(spec).is_some()) else { return false };
    let mount = Recipe::of_service(spec).and_then(|recipe| recipe.data(spec));
    mount.and_then(|mount| expanded_name(task, &NodeFields::default(), mount)).is_some_and(|own| own == name)
}

/// Returns the claims to which the node's facts add a loss.
pub(super) fn with_new_losses(state: &State, node: &Node, now: Timestamp) -> Vec<Claim> {
    let mut claims = Vec::new();
    for (name, found_at) in node.description.facts().emptied_volumes {
        let Some(claim) = find(state, &name).filter(|claim| claim.node == node.id) else { continue };
        let is_known = claim.loss.is_some_and(|loss| loss.kind.needs_decision() || loss.noticed_at >= found_at);
        if !is_known && !claim.may_shrink && claim.hold.is_none() {
            // With an earlier time than the node's, the same fact would be news again.
            let loss = UnconfirmedLoss { kind: LossKind::Emptied, noticed_at: now.max(found_at), saved_at: None };
            claims.push(Claim { loss: Some(loss), ..claim });
        }
    }
    claims
}
