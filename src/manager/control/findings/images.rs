//! Makes the findings about images: those that are outdated, that cannot be checked, or that no second node has.
//!
//! All services share these findings. An alert for each service could take the room of the alerts about failures.

use std::collections::BTreeSet;

use super::round::{Round, list};
use super::services::is_switched_off;
use crate::outdated::select;
use crate::records;
use crate::scheduler::spares::why_missing;
use skep_base::sys::order::Order as _;
use skep_base::types::Selector;
use skep_base::types::alert::{AlertSettings, Subject};
use skep_base::types::finding::{Cause, Finding, FindingKey};
use skep_base::types::object::TaskState;
use skep_base::types::workload::image::without_digest;
use skep_base::types::workload::outdated::{CheckFailure, ImageReport};
use skep_base::types::workload::spare::SpareImage;

/// A service, and what the detail of its finding says about it.
type Affected<'a> = (&'a str, String);

/// Adds both verdicts, if the weekly notice is on. A service leaves a finding as soon as its spec has another image.
pub(super) fn judge(round: &mut Round<'_>) {
    let state = round.state;
    let Some(report) = records::get::<ImageReport>(state, ImageReport::KEY) else { return };
    if !records::get::<AlertSettings>(state, AlertSettings::KEY).is_some_and(|settings| settings.checks_images) {
        return;
    }

    let mut outdated = Vec::new();
    let mut unchecked = Vec::new();
    for service in state.services() {
        let Some(container) = select::container_of(&service.spec) else { continue };
        let Some(reported) = report.find(&container.image) else { continue };
        // Another service may have the same image, although the user has pinned it in this one.
        let is_asked = select::state_without_registry(&service.spec, &container.image, false).is_none();
        if !is_asked || is_switched_off(service) {
            continue;
        }
        let name = service.spec.annotations.name.as_str();
        let tag = without_digest(&container.image);
        if reported.is_outdated {
            outdated.push((name, tag.to_owned()));
        }
        if let Some(failure) = reported.failure.as_ref().filter(|failure| is_lasting(failure)) {
            unchecked.push((name, format!("{tag}: {}", failure.detail)));
        }
    }

    let hint = "`skep image outdated` prints the commands that take the new images; nothing updates by itself";
    let finding = describe(Cause::OutdatedImages, "there is a newer image for", hint, outdated);
    round.conclude(FindingKey::OutdatedImages, report.checked_at.0, finding);

    let hint = "`skep image outdated` on the leader says why; deploy with `--with-registry-auth` to renew a service's \
                login; the leader asks again within a day";
    let finding = describe(Cause::UncheckedImages, "the leader cannot check for a newer image of", hint, unchecked);
    round.conclude(FindingKey::UncheckedImages, report.checked_at.0, finding);
}

/// Adds the verdict on the services whose image is on only one node, because the other keepers cannot get it.
pub(super) fn judge_spares(round: &mut Round<'_>) {
    let state = round.state;
    let mut affected = Vec::new();
    for spare in records::list::<SpareImage>(state) {
        let Some(service) = state.service(spare.service).filter(|service| !is_switched_off(service)) else { continue };
        let mut holders = BTreeSet::new();
        let mut reason = None;
        for node in spare.keepers.iter().filter_map(|id| state.node(*id)) {
            if let Some(why) = why_missing(state, node.id, &spare.image) {
                reason = Some(format!("on {}: {why}", node.description.hostname));
            } else {
                holders.insert(node.id);
            }
        }
        let Some(reason) = reason else { continue };
        let running = state.tasks(Selector::Service(service.id)).filter(|task| task.status.state == TaskState::Running);
        holders.extend(running.filter_map(|task| task.node_id));
        // If no node has the image, the service has a finding of its own.
        if holders.len() == 1 {
            affected.push((service.spec.annotations.name.as_str(), reason));
        }
    }
    let words = "a failover may fail, because no second node can keep the image of";
    let hint = "deploy with `--with-registry-auth` to renew the login, or free space on the other nodes; they try again \
                by themselves";
    round.conclude_undated(FindingKey::SpareImages, describe(Cause::NoSpareImage, words, hint, affected));
}

/// Returns whether a failure is worth a message. A registry that is down or busy for a few hours is not.
const fn is_lasting(failure: &CheckFailure) -> bool {
    !failure.state.is_transient() || failure.count >= LASTING_FAILURES
}

/// Returns the finding whose summary is `words` and the names of the services, or `None` if there are no services.
fn describe(cause: Cause, words: &str, hint: &str, mut services: Vec<Affected<'_>>) -> Option<Finding> {
    if services.is_empty() {
        return None;
    }
    services.order_by_key(|(name, _)| *name);
    let names: Vec<&str> = services.iter().map(|(name, _)| *name).collect();
    let summary = format!("{words} {}", list(&names));
    let mut details: Vec<&str> = services.iter().map(|(_, detail)| detail.as_str()).collect();
    details.sort_unstable();
    details.dedup();
    Some(Finding { detail: details.join(", "), ..Finding::new(cause, Subject::default(), summary, hint.to_owned()) })
}

/// The third check in a row comes seven hours after the first.
const LASTING_FAILURES: u32 = 3;
