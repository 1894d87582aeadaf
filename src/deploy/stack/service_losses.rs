//! Finds the pinned data that a service loses because its new image has moved a `VOLUME`. The manager's guard cannot judge
//! that, because it does not read images.

use super::images::volumes::{self, Difference};
use super::images::{KnownImages, image_of};
use super::{NAMESPACE_LABEL, Swarm};
use skep_base::types::object::ServiceSpec;
use skep_manager::volumes::stacks::written_mounts;
use skep_transport::client::ClientError;

impl Swarm<'_> {
    /// Describes the pinned data of the deployed spec `old` that the image of `new` would not find. An image that cannot
    /// be read passes, with a line in `warnings`.
    pub fn losses_of_image(
        &mut self,
        old: &ServiceSpec,
        new: &ServiceSpec,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<String>, ClientError> {
        if image_of(old) == image_of(new) || !self.has_pinned_data(old)? {
            return Ok(Vec::new());
        }
        let mut known = KnownImages::new();
        warnings.extend(self.read_images_by_tag(new.task.container().cloned().as_slice(), &mut known)?);
        let next = volumes::declared(&known, new).unwrap_or_default();
        let unlisted = volumes::unlisted(new, next);
        if unlisted.is_empty() {
            return Ok(Vec::new());
        }

        let running = old.task.container().cloned();
        let mut former = match old.annotations.labels.get(NAMESPACE_LABEL) {
            Some(stack) => self.read_former_images(stack, running.as_slice())?,
            None => KnownImages::new(),
        };
        self.read_images_by_tag(running.as_slice(), &mut former)?;
        let difference = Difference::new(old, volumes::declared(&former, old), next, &unlisted);
        let mut losses: Vec<String> = difference.left.iter().map(|left| difference.reason(new, left)).collect();
        for hidden in difference.hidden(old, new) {
            losses.push(hidden.reason(new));
        }
        Ok(losses)
    }

    fn has_pinned_data(&mut self, spec: &ServiceSpec) -> Result<bool, ClientError> {
        let mounts = written_mounts(spec);
        if mounts.is_empty() {
            return Ok(false);
        }
        let volumes = self.client.volumes(false, self.timeout)?;
        Ok(volumes
            .iter()
            .any(|volume| volume.claim.exists && mounts.iter().any(|mount| mount.name == volume.claim.name)))
    }
}
