//! Finds the pinned data that a service would no longer find, or would open with an older image.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::stored_service;
use crate::volumes::stacks::{data_mounts, written_mounts};
use crate::volumes::written::image_of;
use crate::volumes::{self, all_names, given};
use skep_base::types::Selector;
use skep_base::types::labels::{ASKS_FOR_ROLLBACK, DISPOSABLE_VOLUMES};
use skep_base::types::object::{Service, ServiceSpec, TaskState};
use skep_base::types::workload::harm::{Harm, PinnedData, ServiceWrite};
use skep_base::types::workload::volumes::path_of;
use skep_base::types::workload::volumes::paths::DataMount;
use skep_base::types::workload::{image, pushed};
use skep_consensus::store::State;

/// Returns the harms of the writes that replace the spec of a stored service.
pub(super) fn harms(state: &State, writes: &[ServiceWrite]) -> Vec<Harm> {
    let mut harms = Vec::new();
    for write in writes {
        let (Some(old), Some(new)) = (stored_service(state, write.service()), write.spec()) else { continue };
        let is_rollback = matches!(write, ServiceWrite::Restore(_));
        let asks = [&old.spec, new].into_iter().find_map(|spec| ASKS_FOR_ROLLBACK.of(&spec.annotations.labels));
        if is_rollback && asks == Some(false) {
            continue;
        }

        let new_mounts = written_mounts(new);
        let mut kept = None;
        for mount in written_mounts(&old.spec).into_iter().chain(given::replaced_mounts(&old.spec, new)) {
            let Some(claim) = volumes::find(state, &mount.name).filter(|claim| claim.exists) else { continue };
            if new_mounts.iter().any(|new| new.name == mount.name) {
                kept.get_or_insert_with(|| describe(&mount));
            }
            if !new_mounts.contains(&mount) {
                let hostname = state.node(claim.node).map_or(&claim.hostname, |node| &node.description.hostname);
                harms.extend(harm_to(&mount, hostname, new, &used_by_others(state, writes, write.service())));
            }
        }

        // An application's own image seldom converts its files, and a database's often does.
        if let Some(data) = kept
            && is_rollback
            && image_of(&old.spec) != image_of(new)
            && asks.unwrap_or(!pushed::is_reserved(image_of(new)))
            && has_run_its_image(state, old)
        {
            let image = image::without_digest(image_of(new)).to_owned();
            harms.push(Harm::OlderImage { service: new.annotations.name.clone(), data, image });
        }
    }
    harms
}

/// Returns how a service with the new `spec` loses the earlier mount `old`, whose data is on the node `hostname`.
/// `still_used` has the volumes and paths that other services keep.
pub fn harm_to(old: &DataMount, hostname: &str, spec: &ServiceSpec, still_used: &BTreeSet<String>) -> Option<Harm> {
    let mounts = data_mounts(spec, |_| true);
    let disposable = DISPOSABLE_VOLUMES.of(&spec.annotations.labels);
    let is_given_up = disposable.iter().any(|entry| *entry == old.name || Path::new(entry) == old.target);
    if is_given_up || is_code(old) || is_still_reached(old, &mounts) {
        return None;
    }

    let service = spec.annotations.name.clone();
    let data = PinnedData { description: describe(old), path: old.path.clone(), hostname: hostname.to_owned() };
    let target = old.target.display().to_string();
    if let Some(new) = mounts.iter().find(|new| new.target == old.target) {
        return Some(Harm::LeavesData { service, data, target, replacement: Some(describe(new)) });
    }
    if let Some(new) = mounts.iter().find(|new| new.name == old.name) {
        let variable = variable_within(spec, &old.target).map(str::to_owned);
        return Some(Harm::MovesData { service, data, from: target, to: new.target.display().to_string(), variable });
    }
    (!still_used.contains(&old.name)).then_some(Harm::LeavesData { service, data, target, replacement: None })
}

/// Returns a variable of `spec` whose value is a path in `directory`. Such a variable, like PostgreSQL's `PGDATA`, may
/// keep a program's data there whatever its image declares.
pub fn variable_within<'a>(spec: &'a ServiceSpec, directory: &Path) -> Option<&'a str> {
    let mut variables = spec.task.container()?.env.iter().filter_map(|entry| entry.split_once('='));
    variables.find(|(_, value)| Path::new(value).starts_with(directory)).map(|(name, _)| name)
}

/// Returns whether the mount is the project's own directory. That directory holds code, so each deploy mounts the copy
/// of the project from which it runs.
pub fn is_code(mount: &DataMount) -> bool {
    mount.path.is_some() && mount.path == mount.directory
}

/// Names the source of a mount in a message.
pub fn describe(mount: &DataMount) -> String {
    match path_of(&mount.name) {
        Some(path) => path.to_owned(),
        None if mount.subpath.is_empty() => format!("volume {}", mount.name),
        None => format!("{} of volume {}", mount.subpath, mount.name),
    }
}

/// Returns the volumes and paths that the services other than `service` mount after the writes.
fn used_by_others(state: &State, writes: &[ServiceWrite], service: &str) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for stored in state.services() {
        let is_written = |write: &ServiceWrite| {
            write.service() == stored.spec.annotations.name && !matches!(write, ServiceWrite::Orphan(_))
        };
        if !writes.iter().any(is_written) {
            names.extend(all_names(stored));
        }
    }
    for spec in writes.iter().filter(|write| write.service() != service).filter_map(ServiceWrite::spec) {
        names.extend(written_mounts(spec).into_iter().map(|mount| mount.name));
    }
    names
}

/// Returns whether a task of the service has started with the image of its present spec.
fn has_run_its_image(state: &State, service: &Service) -> bool {
    state.tasks(Selector::Service(service.id)).any(|task| {
        let has_image = task.spec.container().is_some_and(|container| container.image == image_of(&service.spec));
        has_image && task.status.state >= TaskState::Starting && task.status.state != TaskState::Rejected
    })
}

/// Returns whether the new `mounts` put the same files at `old.target` as the mount `old` did. For example, a mount of
/// `/srv/data` at `/data` can replace a mount of `/srv/data/db` at `/data/db`.
fn is_still_reached(old: &DataMount, mounts: &[DataMount]) -> bool {
    // Of the mounts that cover the old target, the deepest one is visible there.
    let mut covering_mounts = Vec::new();
    for new in mounts {
        if let Ok(path_inside) = old.target.strip_prefix(&new.target) {
            covering_mounts.push((new, path_inside));
        }
    }
    let deepest = covering_mounts.into_iter().min_by_key(|(_, path_inside)| path_inside.components().count());
    let Some((new, path_inside)) = deepest else { return false };
    mounted_location(new).join(path_inside) == mounted_location(old)
}

/// Returns what a mount shows at its target: its path on the node or its volume's name, followed by its subpath.
fn mounted_location(mount: &DataMount) -> PathBuf {
    mount.path.as_deref().unwrap_or(Path::new(&mount.name)).join(&mount.subpath)
}
