//! Keeps the key of a mounted certificate from deployers.
//!
//! An admin's other grants, such as a bind mount, belong to the service, whatever image a deployer then gives it. A key is
//! different: once read, it works anywhere and after the deployer's removal, and it may be that of a wildcard. So only an
//! admin decides what runs in a service that mounts a certificate. A deployer may still scale, stop and restart it.

use super::{Denial, Inventory, denied, specs, volumes};
use crate::settings::TaskTemplate;
use skep_base::types::ObjectId;
use skep_base::types::object::{Mount, MountKind, Runtime, ServiceSpec};
use skep_base::types::user::User;
use skep_base::types::workload::https::mounted::is_mounted;
use skep_base::types::workload::pushed;

/// Refuses a deployer's change of what the tasks of a service with a certificate run.
///
/// Only the leader checks this. A client checks a spec before it has pinned the image and named the versions of secrets.
pub fn check_program(swarm: &dyn Inventory, user: &User, old: &ServiceSpec, new: &ServiceSpec) -> Result<(), Denial> {
    if !is_mounted(&old.annotations.labels) {
        return Ok(());
    }
    let mut new = new.clone();
    crate::defaults::complete(&swarm.defaults(), Some(old), &mut new);
    if program(old.clone()) == program(new) {
        return Ok(());
    }
    let message = format!(
        "the deployer {} may not change the tasks of service {}: they can read the key of its certificate",
        user.name, old.annotations.name
    );
    Err(denied(
        "image",
        &message,
        "let an admin deploy this change; a deployer can scale, stop and restart the service",
    ))
}

/// Refuses a deployer's push of an image that a service with a certificate would run, because it names no digest.
pub fn check_push(swarm: &dyn Inventory, user: &User, image: &str) -> Result<(), Denial> {
    for spec in swarm.all_services().into_iter().flat_map(specs) {
        let Some(container) = spec.task.container() else { continue };
        let follows_tag = !container.image.contains('@') && pushed::key(&container.image) == pushed::key(image);
        if follows_tag && is_mounted(&spec.annotations.labels) {
            let message = format!(
                "the deployer {} may not push {image:.120}: a service with a certificate would run it",
                user.name
            );
            return Err(denied("image", &message, "push it under another tag"));
        }
    }
    Ok(())
}

/// Whether another service than `service`, which has a certificate, mounts the volume. Through the volume, a task could
/// read a copy of the key, or change what that service runs.
pub(super) fn has_volume(swarm: &dyn Inventory, service: &str, volume: &str) -> bool {
    // No two services share an anonymous volume.
    if volume.is_empty() {
        return false;
    }
    let is_holder = |spec: &&ServiceSpec| spec.annotations.name != service && is_mounted(&spec.annotations.labels);
    for spec in swarm.all_services().into_iter().flat_map(specs).filter(is_holder) {
        let is_same = |mount: &Mount| {
            matches!(mount.kind, MountKind::Volume(_))
                && volumes::may_equal(volume, &volumes::name(&spec.annotations, mount))
        };
        if spec.task.container().is_some_and(|container| container.mounts.iter().any(is_same)) {
            return true;
        }
    }
    false
}

/// Returns what the tasks run, without the count of forced restarts.
///
/// Secrets and configs are compared by name, because a client may leave out their ids. One that is in use can be neither
/// changed nor removed.
fn program(mut spec: ServiceSpec) -> TaskTemplate {
    spec.task.force_update = 0;
    if let Runtime::Container(container) = &mut spec.task.runtime {
        for secret in &mut container.secrets {
            secret.secret_id = ObjectId(0);
        }
        for config in &mut container.configs {
            config.config_id = ObjectId(0);
        }
    }
    TaskTemplate::of(&spec)
}
