//! What an image means for its service: the nodes that can run it, and the paths in which it keeps data.
//!
//! A deploy, `service create` and `service update` read an image's platforms and volumes whenever a service's digest
//! changes. If the digest is unchanged, the service keeps its platforms and volumes. An unchanged deploy therefore
//! replaces no task, and does not count against Docker Hub's pull limit.
//!
//! | file | job |
//! |---|---|
//! | `keys` | reads `platform` and `pull_policy` |
//! | `lookup` | asks the managers and the registries |
//! | `placement` | limits a service to the platforms of its image |
//! | `volumes` | looks up the `VOLUME`s of an image |

mod keys;
pub mod lookup;
pub mod placement;
pub mod volumes;

use std::collections::BTreeMap;

pub(super) use keys::read_keys;
pub use keys::{ImageKeys, PullPolicy};

use super::{Stack, keep_digest};
use skep_base::image::platform::Platform;
use skep_base::types::object::{ContainerSpec, Node, ServiceSpec};

/// What an image declares in its index and its configuration, which can be read without its layers.
#[derive(Clone, Debug, Default)]
pub struct Declared {
    /// The platforms for which the image exists. The list is empty if the image names none.
    pub platforms: Vec<Platform>,
    /// The `VOLUME` paths, or `None` if the image's configuration could not be read.
    pub volumes: Option<Vec<String>>,
}

/// What each image declares, by the image's name as it appears in specs.
pub type KnownImages = BTreeMap<String, Declared>;

impl Stack {
    /// Returns the containers whose images must still be read for the plan, because `known_images` lacks them.
    pub fn unread_images(&self, deployed: &[ServiceSpec], nodes: &[Node]) -> Vec<ContainerSpec> {
        let mut unread = Vec::new();
        for service in &self.services {
            let mut spec = service.spec.clone();
            // A deployed service needs no look-up if it keeps both its image and its platforms.
            if let Some(old) = deployed.iter().find(|old| old.annotations.name == spec.annotations.name) {
                keep_digest(old, &mut spec);
                let chosen = self.image_keys.get(&spec.annotations.name).and_then(|keys| keys.platform.as_ref());
                if image_of(old) == image_of(&spec) && !placement::may_change(old, chosen, nodes) {
                    continue;
                }
            }
            if let Some(container) = spec.task.container()
                && !self.known_images.contains_key(&container.image)
            {
                unread.push(container.clone());
            }
        }
        unread
    }

    /// Returns the deployed containers whose `VOLUME`s must be compared with those of a new image.
    ///
    /// A service needs the comparison if it gets a new image, and does not mount one of that image's `VOLUME`s.
    pub fn replaced_images(&self, deployed: &[ServiceSpec]) -> Vec<ContainerSpec> {
        let mut replaced = Vec::new();
        for spec in self.services.iter().map(|service| &service.spec) {
            let Some(old) = deployed.iter().find(|old| old.annotations.name == spec.annotations.name) else { continue };
            let is_guarded = self.is_compose() || volumes::is_guarded(old);
            let new_volumes = volumes::declared(&self.known_images, spec).unwrap_or_default();
            let has_unmounted_volume = !volumes::unlisted(spec, new_volumes).is_empty();
            if is_guarded
                && !keeps_image(old, spec)
                && has_unmounted_volume
                && let Some(old_container) = old.task.container()
            {
                replaced.push(old_container.clone());
            }
        }
        replaced
    }
}

/// Returns whether a deploy of `new` leaves the service on the image that `old` has.
pub fn keeps_image(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let mut new = new.clone();
    keep_digest(old, &mut new);
    image_of(old) == image_of(&new)
}

pub fn image_of(spec: &ServiceSpec) -> &str {
    spec.task.container().map_or("", |container| &container.image)
}

#[cfg(test)]
mod tests;
