//! Judges the room that is left in the totals of `control::room`.

use super::round::Round;
use crate::control::room::{NEARLY_FULL_PERCENT, TOTALS};
use skep_base::types::alert::Subject;
use skep_base::types::finding::{Cause, Finding, FindingKey};
use skep_base::types::size::binary_size;

/// Adds one verdict on all totals together.
pub(super) fn judge(round: &mut Round<'_>) {
    let mut findings = Vec::new();
    for total in &TOTALS {
        if total.is_nearly_full(round.state) {
            let limit = binary_size(total.limit_bytes(round.state));
            let summary = format!("the {} use more than {NEARLY_FULL_PERCENT} % of their {limit}", total.noun);
            let hint = format!("at the limit, new {} are refused; {}", total.noun, total.hint);
            findings.push(Finding::new(Cause::StoreNearlyFull, Subject::default(), summary, hint).named(total.noun));
        }
    }
    round.conclude_undated(FindingKey::Store, findings.into_iter().reduce(Finding::and));
}
