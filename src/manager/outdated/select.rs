//! Decides whether a registry can be asked about the image of a service.

use crate::constraint::platforms;
use skep_base::image::platform::Platform;
use skep_base::types::object::{ContainerSpec, Node, ServiceSpec};
use skep_base::types::workload::image::{self, IMAGE_LABEL};
use skep_base::types::workload::outdated::ImageState;
use skep_base::types::workload::pushed;

/// Returns the container of a spec, unless the service runs a process, which has no image.
pub fn container_of(spec: &ServiceSpec) -> Option<&ContainerSpec> {
    spec.task.container().filter(|container| !container.is_host())
}

/// Returns the state of an image about which no registry is asked, or `None` if one must be asked.
///
/// `is_pushed` says whether an image of that name and tag was pushed to the swarm. An update would take that image.
pub fn state_without_registry(spec: &ServiceSpec, reference: &str, is_pushed: bool) -> Option<ImageState> {
    if pushed::is_reserved(reference) {
        return Some(ImageState::Built);
    }
    if !image::is_pinned(reference) {
        return Some(if is_pushed { ImageState::Pushed } else { ImageState::Unpinned });
    }
    let has_tag = image::without_digest(reference) != reference;
    // The label has the image as the user wrote it. After an update by another client it may name an earlier image.
    let written_digest = spec.annotations.labels.get(IMAGE_LABEL).and_then(|written| image::split(written).1);
    if !has_tag || written_digest == image::split(reference).1 {
        return Some(ImageState::Pinned);
    }
    is_pushed.then_some(ImageState::Pushed)
}

/// Returns the distinct platforms of the nodes.
pub fn platforms_of<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> Vec<Platform> {
    let mut distinct = Vec::new();
    for platform in nodes.into_iter().filter_map(platforms::of_node) {
        if !distinct.contains(&platform) {
            distinct.push(platform);
        }
    }
    distinct
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(image: &str, written: &str, is_pushed: bool) -> Option<ImageState> {
        let mut spec = ServiceSpec::default();
        if !written.is_empty() {
            spec.annotations.labels.insert(IMAGE_LABEL.to_owned(), written.to_owned());
        }
        state_without_registry(&spec, image, is_pushed)
    }

    #[test]
    fn a_registry_is_asked_only_about_a_tag_whose_digest_skep_has_added() {
        assert_eq!(check("db:17@sha256:1", "", false), None);
        assert_eq!(check("db:17@sha256:1", "db:17", false), None);
        assert_eq!(check("db:17@sha256:1", "db:16@sha256:0", false), None);
        assert_eq!(check("db:17@sha256:1", "db:17@sha256:1", false), Some(ImageState::Pinned));
        assert_eq!(check("r:5000/db@sha256:1", "", false), Some(ImageState::Pinned));
        assert_eq!(check("sha256:1", "", false), Some(ImageState::Pinned));
        assert_eq!(check("db:17", "db:17", false), Some(ImageState::Unpinned));
        assert_eq!(check("db:17@sha256:1", "", true), Some(ImageState::Pushed));
        assert_eq!(check("skep.alt/shop/web:latest@sha256:1", "", true), Some(ImageState::Built));
    }
}
