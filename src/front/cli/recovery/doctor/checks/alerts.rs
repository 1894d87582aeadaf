//! The checks of alerts and their receivers. They only warn, because the node itself may be well.

use super::{Facts, Found, ok, warn};
use crate::base::types::Timestamp;
use crate::base::types::duration::short_duration;

pub(super) fn open(facts: &Facts) -> Vec<Found> {
    let Some(open) = facts.alerts.as_ref().map(|it| &it.open) else { return Vec::new() };
    let named = open.iter().take(NAMED);
    let mut found =
        Vec::from_iter(named.flat_map(|it| warn(format!("for {}: {}", age(facts, it.since), it.summary), &it.hint)));
    if open.len() > NAMED {
        found.extend(warn(format!("{} more alerts are open", open.len() - NAMED), "`skep alert ls` lists all"));
    }
    if found.is_empty() { ok("none is open") } else { found }
}

pub(super) fn receivers(facts: &Facts) -> Vec<Found> {
    let failures = facts.alerts.iter().flat_map(|it| &it.failures);
    let found = failures.flat_map(|(name, failure)| {
        warn(
            format!("deliveries to {name} have failed for {}: {}", age(facts, failure.since), failure.reason),
            format!("the leader must reach its URL; `skep alert test {name}` tries now"),
        )
    });
    found.collect()
}

fn age(facts: &Facts, since: Timestamp) -> String {
    short_duration(facts.now_ms.saturating_sub(since.0))
}

const NAMED: usize = 10;
