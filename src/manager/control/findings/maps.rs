//! Judges the room that is left in the maps.

use super::round::Round;
use crate::maps;
use skep_base::types::alert::Subject;
use skep_base::types::finding::{Cause, Finding, FindingKey};
use skep_base::types::size::binary_size;

pub(super) fn judge(round: &mut Round<'_>) {
    let finding = maps::is_nearly_full(round.state).then(|| {
        let limit = binary_size(maps::limit_bytes(round.state));
        let summary = format!("the maps use more than {} % of their {limit}", maps::NEARLY_FULL_PERCENT);
        let hint = "full maps refuse new keys and longer values; `skep map ls` shows their sizes, and `skep map rm` \
                    removes keys";
        Finding::new(Cause::MapsNearlyFull, Subject::default(), summary, hint.to_owned())
    });
    round.conclude_undated(FindingKey::Maps, finding);
}
