//! Reports the losses of data that the claims record.

use super::round::Round;
use crate::records;
use skep_base::types::alert::Subject;
use skep_base::types::finding::{Cause, Finding, FindingKey, Impact};
use skep_base::types::workload::volumes::Claim;
use skep_base::types::workload::volumes::loss::UnconfirmedLoss;

/// Adds a verdict on each volume that has an unconfirmed loss, or an open alert about one.
pub(super) fn judge(round: &mut Round<'_>) {
    let now_ms = round.clock.wall_ms();
    let is_open = |loss: &UnconfirmedLoss| loss.kind.needs_decision() || now_ms < loss.noticed_at.0 + WARNING_MS;
    for claim in records::list::<Claim>(round.state) {
        let key = FindingKey::Loss(claim.name.clone());
        if let Some(loss) = claim.loss.filter(is_open) {
            round.wake_for_aging();
            round.conclude(key, loss.noticed_at.0, Some(describe(&claim, loss)));
        } else if round.open.contains_key(&key) {
            round.conclude_undated(key, None);
        }
    }
}

fn describe(claim: &Claim, loss: UnconfirmedLoss) -> Finding {
    let subject = Subject {
        node: Some(claim.hostname.clone()),
        volume: Some(claim.name.clone()),
        stack: claim.stack.clone().filter(|stack| !stack.is_empty()),
        ..Subject::default()
    };
    let impact = if loss.kind.needs_decision() { Impact::Degraded } else { Impact::Notice };
    Finding { impact, ..Finding::new(Cause::DataLoss, subject, loss.describe(&claim.name), loss.hint(&claim.name)) }
}

/// How long a loss that needs no decision is a notice.
const WARNING_MS: u64 = 86_400_000;
