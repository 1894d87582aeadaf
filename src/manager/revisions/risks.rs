//! Lists the ways in which a rollback could do harm. A person must confirm them, so an automatic rollback gives up.

use std::collections::BTreeSet;
use std::path::Path;

use super::rollback::{MOUNTED_FROM_LABEL, RollbackPlanner, name};
use crate::users::fields;
use crate::volumes::stacks::written_mounts;
use crate::volumes::written::{data_of, image_of, is_same_image, mounts, shares_data};
use skep_base::types::ObjectId;
use skep_base::types::labels::{ASKS_FOR_ROLLBACK, SCHEDULE};
use skep_base::types::object::{Annotations, Secret, Service, ServiceSpec, TaskState};
use skep_base::types::workload::revision::route_secrets;
use skep_base::types::workload::{image, pushed};

impl RollbackPlanner<'_> {
    /// Returns the risks of writing the spec `new`. `old` is the deployed spec, and `leaving` has the services that the
    /// rollback removes.
    pub(super) fn risks(&self, new: &ServiceSpec, old: Option<&ServiceSpec>, leaving: &[&Service]) -> Vec<String> {
        let mut risks = self.revived_secrets(new, old);
        if let Some(old) = old {
            risks.extend(abandoned_data(new, old, &self.present.unneeded_volumes));
        } else {
            // The service might have been renamed since. If so, one of the leaving services has its data.
            for other in leaving.iter().filter(|other| shares_target(&other.spec, new)) {
                risks.extend(abandoned_data(new, &other.spec, &self.present.unneeded_volumes));
            }
        }
        if let Some(risk) = self.older_image(new, old, leaving) {
            risks.push(risk);
        }
        risks
    }

    /// Describes each outdated secret that `new` would use again. A secret is outdated if it has a later version, or if
    /// the service now has a newer secret at the same path.
    ///
    /// Secrets that were made from bind mounts are ignored, because they hold configuration.
    fn revived_secrets(&self, new: &ServiceSpec, old: Option<&ServiceSpec>) -> Vec<String> {
        let deployed_secrets = old.map(|old| self.secrets_of(old)).unwrap_or_default();
        let mut risks = Vec::new();
        for (secret, path) in self.secrets_of(new) {
            let is_from_bind_mount = secret.spec.annotations.labels.contains_key(MOUNTED_FROM_LABEL);
            let is_still_used = deployed_secrets.iter().any(|(deployed, _)| deployed.id == secret.id);
            if is_from_bind_mount || is_still_used {
                continue;
            }

            if let Some(successor) = self.newest_successor(secret, path.as_deref(), &deployed_secrets) {
                let successor_name = &successor.spec.annotations.name;
                let revived_name = &secret.spec.annotations.name;
                risks.push(format!(
                    "{} gets the secret {revived_name} again, which {successor_name} has replaced",
                    name(new)
                ));
            }
        }
        risks
    }

    /// Returns the newest successor of `secret`. A successor is a newer secret of one of two kinds:
    ///
    /// - another version of `secret`, as `db.v2` is a version of `db`
    /// - a secret that the deployed service has at `path`
    ///
    /// `deployed_secrets` has the secrets of the deployed service, each with its path in the task.
    fn newest_successor(
        &self,
        secret: &Secret,
        path: Option<&str>,
        deployed_secrets: &[(&Secret, Option<String>)],
    ) -> Option<&Secret> {
        let mut ids_at_path = BTreeSet::new();
        for (deployed, deployed_path) in deployed_secrets {
            // The secret of a route has no path, so it shares a path with no other secret.
            if path.is_some() && deployed_path.as_deref() == path {
                ids_at_path.insert(deployed.id);
            }
        }

        let is_successor = |other: &&Secret| {
            let is_newer = other.meta.created_at > secret.meta.created_at;
            let is_other_version = original(&other.spec.annotations) == original(&secret.spec.annotations);
            is_newer && (is_other_version || ids_at_path.contains(&other.id))
        };
        self.present.secrets.iter().filter(is_successor).max_by_key(|other| other.meta.created_at)
    }

    /// Describes the risk if `new` would run an older image on data that a newer image has opened. A newer database
    /// might have converted its files.
    fn older_image(&self, new: &ServiceSpec, old: Option<&ServiceSpec>, leaving: &[&Service]) -> Option<String> {
        let restored_image = image_of(new);
        // A service without data has no such risk. The message names only the first volume or path.
        let is_restored =
            |source: &str| self.present.restored_data.iter().any(|data| Path::new(source).starts_with(data));
        let first_data_source = data_of(new).into_iter().find(|source| !is_restored(source))?;

        // The label `ASKS_FOR_ROLLBACK` decides whether the user must confirm the risk. By default the user must
        // confirm, unless the image's name is reserved for pushed images.
        let asks_by_default = !pushed::is_reserved(restored_image);
        let needs_confirmation = asks_for_rollback(old, new).unwrap_or(asks_by_default);
        if never_runs(new) || !needs_confirmation {
            return None;
        }

        let later_images = self.images_that_opened_data(new, old, leaving);
        let newer_image = later_images.into_iter().find(|image| !is_same_image(image, restored_image))?;
        let (restored_text, newer_text) = shorten_images(restored_image, newer_image);
        Some(format!(
            "{} would run {restored_text} on the data in {first_data_source}, which {newer_text} has opened",
            name(new)
        ))
    }

    /// Returns the images that might have opened the data of the restored spec `new` since the revision. `old` is the
    /// deployed spec, and `leaving` has the services that the rollback removes.
    fn images_that_opened_data<'s>(
        &'s self,
        new: &ServiceSpec,
        old: Option<&'s ServiceSpec>,
        leaving: &[&'s Service],
    ) -> Vec<&'s str> {
        let mut images = Vec::new();
        // If the service has run only the restored image, the deployed image has opened nothing. For example, the pull
        // of the deployed image might have failed.
        if let Some(old) = old
            && !self.has_run_only_image_of(new)
            && shares_data(old, new)
        {
            images.push(image_of(old));
        }
        for &service in leaving {
            if shares_data(&service.spec, new) {
                images.push(image_of(&service.spec));
            }
        }
        // If the service was removed, the later revisions tell which images it has had.
        if old.is_none() {
            for kept in &self.history.specs {
                let is_later = kept.first > self.to;
                if is_later && kept.service == name(new) {
                    images.push(&*kept.image);
                }
            }
        }
        images
    }

    /// Returns whether the service of `spec` is running, and all its tasks that ever started have the image of `spec`.
    fn has_run_only_image_of(&self, spec: &ServiceSpec) -> bool {
        let mut has_running_task = false;
        for task in self.present.started_tasks(name(spec)) {
            let image = task.spec.container().map_or("", |container| &container.image);
            if !is_same_image(image, image_of(spec)) {
                return false;
            }
            has_running_task |= task.status.state == TaskState::Running;
        }
        has_running_task
    }

    /// Returns the secrets that a spec uses, each with its path in the task. The secret of a route has no path.
    fn secrets_of(&self, spec: &ServiceSpec) -> Vec<(&Secret, Option<String>)> {
        let mut secrets = Vec::new();
        if let Some(container) = spec.task.container() {
            for reference in &container.secrets {
                if let Some(secret) = self.secret(reference.secret_id) {
                    let path = reference.target.as_ref().map(|target| target.name.clone());
                    secrets.push((secret, path));
                }
            }
        }
        for secret_name in route_secrets(spec) {
            if let Some(secret) = self.secret_named(&secret_name) {
                secrets.push((secret, None));
            }
        }
        secrets
    }

    pub(super) fn secret(&self, id: ObjectId) -> Option<&Secret> {
        self.present.secrets.iter().find(|secret| secret.id == id)
    }

    pub(super) fn secret_named(&self, name: &str) -> Option<&Secret> {
        self.present.secrets.iter().find(|secret| secret.spec.annotations.name.eq_ignore_ascii_case(name))
    }
}

/// Returns two images without their digests, for a message. The digests stay if nothing else tells the images apart.
fn shorten_images<'i>(one: &'i str, other: &'i str) -> (&'i str, &'i str) {
    let one_tag = image::without_digest(one);
    let other_tag = image::without_digest(other);
    if one_tag == other_tag { (one, other) } else { (one_tag, other_tag) }
}

/// Describes each volume or path with data that the deployed spec `old` mounts and the restored spec `new` does not.
///
/// For example, a deploy might have moved the data of an anonymous volume into a named one. The older spec would then
/// start on an empty volume.
fn abandoned_data(new: &ServiceSpec, old: &ServiceSpec, unneeded_volumes: &BTreeSet<String>) -> Vec<String> {
    let has_opted_out = asks_for_rollback(Some(old), new) == Some(false);
    if has_opted_out || never_runs(new) {
        return Vec::new();
    }
    let mut risks = Vec::new();
    for source in data_of(old) {
        let is_still_mounted = mounts(new).iter().any(|mount| mount.source == source);
        if !is_still_mounted && !unneeded_volumes.contains(source) {
            risks.push(format!("{} would run without the data in {source}", name(new)));
        }
    }
    risks
}

/// Returns whether the user wants to confirm a rollback's risks to the data, according to the label
/// `ASKS_FOR_ROLLBACK`. The deployed spec `old` takes precedence. Returns `None` if neither spec has the label.
fn asks_for_rollback(old: Option<&ServiceSpec>, new: &ServiceSpec) -> Option<bool> {
    let deployed_value = old.and_then(|old| ASKS_FOR_ROLLBACK.of(&old.annotations.labels));
    deployed_value.or_else(|| ASKS_FOR_ROLLBACK.of(&new.annotations.labels))
}

/// Returns whether both specs have a writable mount of data at the same target.
fn shares_target(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    let other_mounts = written_mounts(other);
    for mount in written_mounts(one) {
        if other_mounts.iter().any(|other_mount| other_mount.target == mount.target) {
            return true;
        }
    }
    false
}

/// Returns whether the spec is a job without a schedule, which a rollback writes but does not run.
fn never_runs(spec: &ServiceSpec) -> bool {
    spec.mode.is_job() && SCHEDULE.of(&spec.annotations.labels).is_none()
}

/// Returns the name of the first version of a secret.
fn original(annotations: &Annotations) -> String {
    let (first_name, _) = fields::identity(&annotations.name, &annotations.labels);
    first_name
}
