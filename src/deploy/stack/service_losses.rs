//! Finds what the update or rollback of a single service does to its pinned data, by the rules of a deploy.

use std::collections::BTreeSet;

use super::images::volumes::{self, Difference};
use super::images::{KnownImages, image_of};
use super::losses::{Loss, LossKind};
use super::storage::loss_of_mount;
use super::{NAMESPACE_LABEL, Swarm};
use skep_base::types::labels::ASKS_FOR_ROLLBACK;
use skep_base::types::object::{ServiceSpec, TaskState};
use skep_base::types::workload::volumes::VolumeSummary;
use skep_base::types::workload::volumes::paths::DataMount;
use skep_base::types::workload::{TaskFilter, image, pushed};
use skep_manager::volumes::stacks::written_mounts;
use skep_transport::client::ClientError;

impl Swarm<'_> {
    /// Describes the pinned data that the mounts of `new` leave behind. `old` is the deployed spec.
    pub fn losses_of_mounts(&mut self, old: &ServiceSpec, new: &ServiceSpec) -> Result<Vec<Loss>, ClientError> {
        Ok(left_behind(&self.pinned_data(old, new)?, new, &[]))
    }

    /// Works like [`Self::losses_of_mounts`], and also finds a new image that has moved its `VOLUME`. An image that
    /// cannot be read passes, with a line in `warnings`.
    pub fn losses_of_update(
        &mut self,
        old: &ServiceSpec,
        new: &ServiceSpec,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<Loss>, ClientError> {
        let pinned = self.pinned_data(old, new)?;
        let mut known = KnownImages::new();
        if !pinned.is_empty() && image_of(old) != image_of(new) {
            warnings.extend(self.read_images_by_tag(new.task.container().cloned().as_slice(), &mut known)?);
        }
        let next = volumes::declared(&known, new).unwrap_or_default();
        let mut losses = left_behind(&pinned, new, next);
        let unlisted = volumes::unlisted(new, next);
        if unlisted.is_empty() {
            return Ok(losses);
        }

        let running = old.task.container().cloned();
        let mut former = match old.annotations.labels.get(NAMESPACE_LABEL) {
            Some(stack) => self.read_former_images(stack, running.as_slice())?,
            None => KnownImages::new(),
        };
        self.read_images_by_tag(running.as_slice(), &mut former)?;
        let difference = Difference::new(old, volumes::declared(&former, old), next, &unlisted);
        for left in &difference.left {
            losses.push(Loss { kind: LossKind::Data, text: difference.reason(new, left) });
        }
        for hidden in difference.hidden(old, new) {
            losses.push(Loss { kind: LossKind::Data, text: hidden.reason(new) });
        }
        Ok(losses)
    }

    /// Works like [`Self::losses_of_mounts`], and also finds an older image that would open newer data. The label
    /// `skep.rollback` counts as in the rollback of a stack.
    pub fn losses_of_rollback(&mut self, old: &ServiceSpec, previous: &ServiceSpec) -> Result<Vec<Loss>, ClientError> {
        let asks = [old, previous].into_iter().find_map(|spec| ASKS_FOR_ROLLBACK.of(&spec.annotations.labels));
        if asks == Some(false) {
            return Ok(Vec::new());
        }
        let pinned = self.pinned_data(old, previous)?;
        let mut losses = left_behind(&pinned, previous, &[]);

        let restored_mounts = written_mounts(previous);
        let shared =
            pinned.iter().find(|(mount, _)| restored_mounts.iter().any(|restored| restored.name == mount.name));
        if let Some((mount, _)) = shared
            && image_of(old) != image_of(previous)
            && asks.unwrap_or(!pushed::is_reserved(image_of(previous)))
            && self.has_run_image_of(old)?
        {
            let older = image::without_digest(image_of(previous));
            let DataMount { service, name, .. } = mount;
            let text = format!("{service} runs {older} on the data in {name}, which a later image has opened");
            losses.push(Loss { kind: LossKind::DataAtRisk, text });
        }
        Ok(losses)
    }

    /// Returns the mounts in which `old` keeps pinned data. It reads nothing if `new` has the same mounts and image.
    fn pinned_data(&mut self, old: &ServiceSpec, new: &ServiceSpec) -> Result<Vec<PinnedMount>, ClientError> {
        let mounts = written_mounts(old);
        if mounts.is_empty() || (mounts == written_mounts(new) && image_of(old) == image_of(new)) {
            return Ok(Vec::new());
        }
        let claimed = self.client.volumes(false, self.timeout)?;
        let mut pinned = Vec::new();
        for mount in mounts {
            if let Some(volume) = claimed.iter().find(|volume| volume.claim.exists && volume.claim.name == mount.name) {
                pinned.push((mount, volume.clone()));
            }
        }
        Ok(pinned)
    }

    /// Returns whether a task of the service has started with the image of `spec`.
    fn has_run_image_of(&mut self, spec: &ServiceSpec) -> Result<bool, ClientError> {
        let filter = TaskFilter::default().with_services(vec![spec.annotations.name.clone()]);
        let answers = self.client.tasks_as(&filter, false, self.timeout, |summary| {
            let state = summary.task.status.state;
            let has_image = summary.task.spec.container().is_some_and(|container| container.image == image_of(spec));
            has_image && state >= TaskState::Starting && state != TaskState::Rejected
        })?;
        Ok(answers.contains(&true))
    }
}

type PinnedMount = (DataMount, VolumeSummary);

/// Describes each of the `pinned` mounts whose data `new` does not find. `image_paths` has the `VOLUME`s of its image.
fn left_behind(pinned: &[PinnedMount], new: &ServiceSpec, image_paths: &[String]) -> Vec<Loss> {
    let shared = pinned.iter().filter(|(mount, volume)| volume.services.iter().any(|name| *name != mount.service));
    let still_used: BTreeSet<String> = shared.map(|(mount, _)| mount.name.clone()).collect();
    let mut losses = Vec::new();
    for (mount, volume) in pinned {
        losses.extend(loss_of_mount(mount, &volume.claim.hostname, new, image_paths, &still_used));
    }
    losses
}
