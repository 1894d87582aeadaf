//! Names the services that would wait for the node of a volume which is not pinned, before a drain or an outage shows it.

use super::round::{Round, list};
use crate::volumes::unpinned;
use skep_base::types::alert::Subject;
use skep_base::types::finding::{Cause, Finding, FindingKey};

/// Adds one verdict for all such services. An alert for each could take the room of the alerts about failures.
pub(super) fn judge(round: &mut Round<'_>) {
    let state = round.state;
    let services = state.services().filter(|service| unpinned::keeps(state, service));
    let mut names: Vec<&str> = services.map(|service| service.spec.annotations.name.as_str()).collect();
    names.sort_unstable();
    round.conclude_undated(FindingKey::UnpinnedVolumes, describe(&names));
}

fn describe(names: &[&str]) -> Option<Finding> {
    let service = match names {
        [] => return None,
        [only] => only,
        _ => "SERVICE",
    };
    let summary = format!(
        "the volumes of {} are not pinned, so they have no backup; a task waits for the node that has its data",
        list(names)
    );
    let hint = format!(
        "add `skep.volumes: pin` to deploy.labels, or run `skep service update --label-add skep.volumes=pin {service}`; \
         the label skep.volumes.disposable=VOLUME lets a task leave a cache behind"
    );
    let detail = names.join(", ");
    Some(Finding { detail, ..Finding::new(Cause::UnpinnedVolume, Subject::default(), summary, hint) })
}
