//! Refuses the labels and spellings that need a higher feature level than the swarm has.

use std::collections::BTreeMap;

use super::routes;
use skep_base::types::labels::{self, DISCONNECT_WAIT, JOB_TIMEOUT, UPDATE_DEADLINE, duration};
use skep_base::types::workload::WORKLOAD_LEVEL;
use skep_base::types::workload::https::route;
use skep_base::types::{Code, Status};

/// Refuses a label that a manager of the swarm's feature level cannot read. As leader, it would drop all of the settings.
pub fn check_level(labels: &BTreeMap<String, String>, feature_level: u32) -> Result<(), Status> {
    // Below the level of services, the write as a whole is refused.
    let mut too_new = labels::ALL.iter().filter(|label| label.level > feature_level.max(WORKLOAD_LEVEL));
    if let Some(label) = too_new.find(|label| labels.keys().any(|key| label.has_key(key))) {
        let message = format!("label {} needs feature level {}", label.key, label.level);
        return Err(Status::new(Code::FailedPrecondition, message).with_hint("upgrade every manager"));
    }
    if feature_level < ROUTE_SPELLINGS_LEVEL
        && let Some(spelling) = route::texts(labels).find_map(|(_, text)| route::syntax::spelling_of_level_6(text))
    {
        let message = format!("{spelling} needs feature level {ROUTE_SPELLINGS_LEVEL}");
        return Err(Status::new(Code::FailedPrecondition, message).with_hint("upgrade every manager"));
    }
    routes::check_level(labels, feature_level)?;
    let is_new = |(_, value): &(&str, &str)| !duration::is_read_at_level_3(value);
    if feature_level < SHARED_DURATIONS_LEVEL
        && let Some((key, _)) = durations(labels).find(is_new)
    {
        let message = format!("label {key}: this spelling needs feature level {SHARED_DURATIONS_LEVEL}");
        return Err(Status::new(Code::FailedPrecondition, message)
            .with_hint("write whole numbers, such as 1h30m, or upgrade every manager"));
    }
    Ok(())
}

/// The keys and texts of the durations that may have the spellings of level 3.
pub(super) fn durations(labels: &BTreeMap<String, String>) -> impl Iterator<Item = (&str, &str)> {
    [DISCONNECT_WAIT.key, UPDATE_DEADLINE.key, JOB_TIMEOUT.key]
        .into_iter()
        .filter_map(|key| Some((key, labels.get(key)?.trim())))
}

/// From this level on, labels take every duration that flags take.
const SHARED_DURATIONS_LEVEL: u32 = 4;
/// From this level on, managers read the spellings that [`route::syntax::spelling_of_level_6`] finds.
const ROUTE_SPELLINGS_LEVEL: u32 = 6;
