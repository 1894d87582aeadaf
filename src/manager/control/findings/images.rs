//! Turns the leader's weekly check of the images into two findings: outdated images, and images that cannot be checked.
//!
//! All services share the two findings. An alert for each service could take the room of the alerts about failures.

use super::round::{Round, list};
use super::services::is_switched_off;
use crate::outdated::select;
use crate::records;
use skep_base::sys::order::Order as _;
use skep_base::types::alert::{AlertSettings, Subject};
use skep_base::types::finding::{Cause, Finding, FindingKey};
use skep_base::types::workload::image::without_digest;
use skep_base::types::workload::outdated::{CheckFailure, ImageReport};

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
