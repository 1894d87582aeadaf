//! Lists the pinned data that a deploy would leave behind, so that the user can confirm it first.
//!
//! Not here: the mounts of a service that exists, which the manager's guard judges. Only the client knows that a path has
//! moved with the checkout, or that a new service takes the place of another in the files.

use std::collections::BTreeSet;
use std::path::Path;

use super::Facts;
use super::past::EarlierDeploys;
use super::places::Places;
use crate::stack::images::volumes::has_given_name;
use crate::stack::{Loss, LossKind, ServiceDefinition, Stack};
use skep_base::types::object::ServiceSpec;
use skep_base::types::workload::volumes::path_of;
use skep_base::types::workload::volumes::paths::DataMount;
use skep_manager::guard::leaving::{describe, harm_to, is_code};
use skep_manager::volumes::stacks::{data_mounts, written_mounts};

/// Describes each pinned volume or path whose data the deploy would leave behind. Call it only after the last change to
/// the mounts of `stack`.
pub(super) fn losses(stack: &Stack, past: &EarlierDeploys, places: &Places, facts: &Facts) -> Vec<Loss> {
    // Start with the paths that move. A move has no description if it loses nothing.
    let move_descriptions = places.moves.values().flatten();
    let mut losses: Vec<Loss> = move_descriptions.cloned().map(of_data).collect();

    let new_mounts = stack.services.iter().flat_map(|service| written_mounts(&service.spec));
    let written_sources: BTreeSet<String> = new_mounts.map(|mount| mount.name).collect();
    for service in &stack.services {
        // A service that is not deployed might have been deployed and removed earlier, or have had another name.
        if !past.services.contains(&service.spec.annotations.name) {
            losses.extend(of_service(service, stack, past, places, &written_sources, facts));
            losses.extend(of_removed_service(&service.spec, past, facts).map(of_data));
        }
    }
    let has_no_known_past = past.services.is_empty() && past.mounts.is_empty();
    if has_no_known_past {
        losses.extend(of_forgotten_stack(stack, places, &written_sources, facts).into_iter().map(of_data));
    }
    losses.dedup();
    losses
}

/// Describes each earlier mount whose data `service` would no longer find at the same target. `written` has the names
/// of all volumes and paths to which the new stack writes.
fn of_service(
    service: &ServiceDefinition,
    stack: &Stack,
    past: &EarlierDeploys,
    places: &Places,
    written: &BTreeSet<String>,
    facts: &Facts,
) -> Vec<Loss> {
    let name = &service.spec.annotations.name;
    let mounts = data_mounts(&service.spec, |_| true);

    let mut losses = Vec::new();
    for old in &past.mounts {
        let Some(claim) = facts.claim(&old.name).filter(|claim| claim.exists) else { continue };
        let is_own = old.service == *name || may_lose_by_renaming(name, old, &mounts, stack, past, written);
        // `places` already reports a path that has moved.
        let has_moved = old.path.as_ref().is_some_and(|path| places.moves.keys().any(|moved| path.starts_with(moved)));
        if is_own && !has_moved {
            losses.extend(harm_to(old, facts.hostname(claim.node), &service.spec, written).as_ref().map(Loss::from));
        }
    }
    losses
}

const fn of_data(text: String) -> Loss {
    Loss { kind: LossKind::Data, text }
}

/// Returns whether the service `name` might lose data because it was renamed. `old` is an earlier mount of another
/// service, and `name` might be the new name of that service.
///
/// `written` has the names of all volumes and paths to which the new stack writes.
fn may_lose_by_renaming(
    name: &str,
    old: &DataMount,
    new_mounts: &[DataMount],
    stack: &Stack,
    past: &EarlierDeploys,
    written: &BTreeSet<String>,
) -> bool {
    let existed_before = past.services.contains(name) || past.mounts.iter().any(|mount| mount.service == name);
    if existed_before {
        return false;
    }
    let is_data_still_used = written.contains(&old.name);
    if is_data_still_used {
        return false;
    }
    let mounts_same_target = new_mounts.iter().any(|new| new.target == old.target);
    mounts_same_target && may_be_renamed(stack, past, &old.service)
}

/// Describes each anonymous volume of a running task that the deploy replaces by an existing volume or path. The
/// anonymous volume's data is lost, because the volume is deleted with its task.
pub(super) fn of_anonymous_volumes(stack: &Stack, facts: &Facts) -> Vec<Loss> {
    let mut losses = BTreeSet::new();
    for new in stack.services.iter().flat_map(|service| written_mounts(&service.spec)) {
        let replaces_anonymous = has_anonymous_volume_at(&new, facts);
        // Nothing is lost if the named volume is new, because it then takes over the anonymous volume's data.
        let exists_already = facts.claim(&new.name).is_some_and(|claim| claim.exists);
        if replaces_anonymous && exists_already {
            let target = new.target.display();
            losses.insert(format!(
                "{} gets {} at {target}, and loses what its running task has written there",
                new.service,
                describe(&new)
            ));
        }
    }
    losses.into_iter().map(of_data).collect()
}

/// Returns whether a task of the mount's service has an anonymous volume at the mount's target.
fn has_anonymous_volume_at(mount: &DataMount, facts: &Facts) -> bool {
    for survey in facts.surveys.values() {
        for volume in &survey.anonymous {
            if volume.is_task && volume.service == mount.service && Path::new(&volume.target) == mount.target {
                return true;
            }
        }
    }
    false
}

/// Describes a possible loss for a service that was removed and is now deployed again.
///
/// The service gets a new, empty volume for a `VOLUME` of its image, but its old data is in another mount. The image
/// might have moved its `VOLUME`. That cannot be checked, because the service's former image is unknown.
fn of_removed_service(spec: &ServiceSpec, past: &EarlierDeploys, facts: &Facts) -> Option<String> {
    let name = &spec.annotations.name;
    let has_data = |mount: &DataMount| facts.claim(&mount.name).is_some_and(|claim| claim.exists);
    let old = past.mounts.iter().find(|old| old.service == *name && has_data(old) && !is_code(old))?;

    let image_volumes = data_mounts(spec, |mount| has_given_name(spec, mount));
    // A volume with a record of its last use is not new: it existed before, and the user has deleted it.
    let is_new = |mount: &&DataMount| facts.claim(&mount.name).is_none() && facts.last_use(&mount.name).is_none();
    let new = image_volumes.iter().find(is_new)?;
    Some(format!("{name} gets an empty volume at {}, and its data is in {}", new.target.display(), describe(old)))
}

/// Describes the losses of a stack that was removed before the swarm kept records of stacks. Only the claims of such a
/// stack remain.
///
/// Each claim that the Compose files no longer use is a loss, but only if the files also add a new volume or path.
fn of_forgotten_stack(stack: &Stack, places: &Places, written: &BTreeSet<String>, facts: &Facts) -> Vec<String> {
    let sources = stack.sources(&facts.claims);
    let is_new = |name: &&String| sources.contains(*name) && facts.claim(name).is_none();
    let Some(new) = written.iter().find(is_new) else { return Vec::new() };
    let mut losses = Vec::new();
    for claim in facts.claims.values() {
        let is_unused_data = claim.exists && !claim.is_place() && !sources.contains(&claim.name);
        if !is_unused_data {
            continue;
        }
        // The claim of a path is named `STACK:PATH`. The claim of a volume has its stack in a field.
        let owner = match claim.name.split_once(':') {
            Some((stack_name, _)) => Some(stack_name),
            None => claim.stack.as_deref(),
        };
        let has_moved = path_of(&claim.name).is_some_and(|path| places.moves.contains_key(Path::new(path)));
        if owner == Some(&stack.name) && !has_moved {
            let hostname = facts.hostname(claim.node);
            losses.push(format!("{new} is new, and the stack's data in {} on {hostname} stays behind", claim.name));
        }
    }
    losses
}

/// Returns whether `service` might be the former name of a service that the user has renamed.
fn may_be_renamed(stack: &Stack, past: &EarlierDeploys, service: &str) -> bool {
    let is_active = stack.services.iter().any(|declared| declared.spec.annotations.name == service);
    let is_in_compose_files = is_active || stack.inactive.contains(service);
    if is_in_compose_files {
        return false;
    }
    let is_still_deployed = past.services.contains(service);
    let was_stack_removed = past.services.is_empty();
    is_still_deployed || was_stack_removed
}
