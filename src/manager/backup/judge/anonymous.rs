//! Reports services that are backed up, but also keep data in an anonymous volume, which is never saved.
//!
//! Such a volume usually gets a name and a claim (`volumes::given`). It gets none in a job, with `--pin-volumes=false`, or
//! if its node cannot rename it. It appears in no spec, so only the nodes can find it. If it is mounted inside a pinned
//! volume, the backup of the pinned volume succeeds but lacks that data.

use std::collections::BTreeMap;
use std::path::Path;

use crate::volumes::given;
use skep_base::types::Kind;
use skep_base::types::labels::{BACKUP_EXCLUDE, DISPOSABLE_VOLUMES};
use skep_base::types::object::ServiceSpec;
use skep_base::types::workload::backup::coverage::{Gap, Reason};
use skep_base::types::workload::backup::labels::Choice;
use skep_base::types::workload::backup::repository::{GoodCopy, Part};
use skep_base::types::workload::backup::status::{PartStatus, Problem, ProblemKind};
use skep_base::types::workload::volumes::system;
use skep_consensus::store::State;

/// Returns a status row for each anonymous volume that a node found during the last backup of one of `parts`.
pub(super) fn rows(state: &State, parts: &[PartStatus]) -> Vec<PartStatus> {
    let mut rows = BTreeMap::new();
    for part in parts.iter().filter(|part| part.gap.is_none()) {
        let Some(copy) = part.last_good() else { continue };
        for (service_name, target) in unsaved_beside(state, copy) {
            // Several parts can report the same anonymous volume. The map keeps one row for it.
            rows.insert((service_name, target), row(service_name, target, part));
        }
    }
    rows.into_values().collect()
}

/// Returns the service and the target of each anonymous volume that the node has found while it made `copy`. A volume is
/// skipped if its service is gone, now mounts something there, or has given the data up.
pub(in crate::backup) fn unsaved_beside<'c>(state: &State, copy: &'c GoodCopy) -> Vec<(&'c String, &'c String)> {
    let mut unsaved = Vec::new();
    for (service_name, target) in &copy.anonymous {
        let Some(stored) = state.by_name(Kind::Service, service_name) else { continue };
        let Some(service) = state.service(stored.object.id()) else { continue };
        let spec = given::task_spec(&service.spec, &service.spec.task);
        let mut mounts = spec.container().into_iter().flat_map(|container| &container.mounts);
        let is_mounted = mounts.any(|mount| Path::new(&mount.target) == Path::new(target));
        if !is_mounted && !is_given_up(&service.spec, target) {
            unsaved.push((service_name, target));
        }
    }
    unsaved
}

/// Whether a label leaves the data at `target` out of the backups, or the directory is for scratch files.
pub(in crate::backup) fn is_given_up(spec: &ServiceSpec, target: &str) -> bool {
    let labels = &spec.annotations.labels;
    let mut paths = BACKUP_EXCLUDE.of(labels);
    paths.extend(DISPOSABLE_VOLUMES.of(labels));
    let is_named = paths.iter().any(|path| Path::new(path) == Path::new(target));
    is_named || Choice::of(labels) == Choice::None || system::is_scratch(target)
}

/// Returns the status row of the anonymous volume that `service` has at `target`. `saved` is the volume or path during
/// whose backup the node found the anonymous volume.
fn row(service: &str, target: &str, saved: &PartStatus) -> PartStatus {
    let name = format!("{service} at {target}");
    let message = "the volume has no name, and ends with its task".to_owned();
    let hint = Some(format!(
        "copy the data out, and mount a pinned volume at {target}; for a cache, set skep.volumes.disposable={target}"
    ));
    let text = format!("{name} is not saved: {message}");
    PartStatus {
        part: Part::of_claim(&name),
        name,
        node: saved.node,
        hostname: saved.hostname.clone(),
        services: [service.to_owned()].into(),
        problems: vec![Problem { kind: ProblemKind::Unsaved, cause: None, text, hint: hint.clone() }],
        gap: Some(Gap { reason: Reason::Unpinned, message, hint }),
        ..PartStatus::default()
    }
}
