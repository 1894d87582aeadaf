//! Gives anonymous volumes names, and moves their data into the named volumes. Compose passes an anonymous volume from
//! one container to the next, but a new task would start with an empty one.

use std::path::Path;

use super::sources::{DataSource, Group, claimable};
use super::{Facts, StoragePlanner, old_spec};
use crate::stack::images::volumes;
use crate::stack::images::{KnownImages, image_of, keeps_image};
use crate::stack::{IMAGE_LABEL, ServiceDefinition, Stack};
use skep_base::types::object::{Mount, Service, ServiceMode, ServiceSpec};
use skep_base::types::workload::survey::{Adoption, AnonymousVolume};
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::{NodeId, Status};
use skep_manager::volumes::given as noted;
use skep_manager::volumes::image_change::ImageChange;

/// The changes of images that a deploy must check.
#[derive(Default)]
pub struct ImageFindings {
    /// Each change comes with the service's new spec, and with the `VOLUME` paths of its new image if they are known.
    changes: Vec<(ImageChange, ServiceSpec, Option<Vec<String>>)>,
}

impl ImageFindings {
    /// Refuses an image that would leave data behind. Before this call, the caller must ask the nodes about the volumes
    /// that [`name_image_volumes`] has added.
    pub fn check(&self, facts: &Facts) -> Result<(), Status> {
        for (change, new, paths) in &self.changes {
            with_empty_sources(change, facts).check(new, paths.as_deref().unwrap_or_default())?;
        }
        Ok(())
    }

    /// Returns the changes whose new images neither a registry nor a node has reported.
    pub fn unread(&self, facts: &Facts) -> Vec<ImageChange> {
        let unread = self.changes.iter().filter(|(change, _, paths)| paths.is_none() && change.gets_names);
        unread.map(|(change, ..)| with_empty_sources(change, facts)).collect()
    }
}

fn with_empty_sources(change: &ImageChange, facts: &Facts) -> ImageChange {
    let mut change = change.clone();
    for mount in volumes::mounts(&change.old) {
        let names = claim_names(&change.old, mount);
        if !names.is_empty() && names.iter().all(|name| is_known_to_be_empty(name, facts)) {
            change.empty_sources.insert(mount.source.clone());
        }
    }
    change
}

/// Returns the names under which the source of `mount` is claimed in the slots of `spec`.
fn claim_names(spec: &ServiceSpec, mount: &Mount) -> Vec<String> {
    let same_source = claimable(spec).into_iter().filter(|claimable| claimable.mount.source == mount.source);
    same_source.map(|claimable| claimable.name).collect()
}

/// Mounts a named, pinned volume at each `VOLUME` of an image, unless the file already mounts something there.
///
/// A deployed service keeps its volume names. If its image could not be read when it was deployed, its node has given
/// the same names, and the manager mounts those volumes. They are not added, so that an unchanged deploy changes nothing.
pub fn name_image_volumes(stack: &mut Stack, services: &[Service], facts: &Facts) -> ImageFindings {
    let mut namer = VolumeNamer {
        stack_name: &stack.name,
        known_images: &stack.known_images,
        facts,
        findings: ImageFindings::default(),
    };
    for service in &mut stack.services {
        let old = old_spec(services, service);
        namer.name_volumes_of(service, old);
    }
    namer.findings
}

/// Names the image volumes of one stack, and collects the problems that it finds.
struct VolumeNamer<'a> {
    stack_name: &'a str,
    known_images: &'a KnownImages,
    facts: &'a Facts,
    findings: ImageFindings,
}

impl VolumeNamer<'_> {
    /// Mounts named volumes at the `VOLUME`s of one service. `old` is its deployed spec, or `None` if it is new.
    fn name_volumes_of(&mut self, service: &mut ServiceDefinition, old: Option<&ServiceSpec>) {
        let facts = self.facts;
        let reported_paths =
            image_volumes(&service.spec, self.known_images, facts).or_else(|| volumes_of_tag(service, old, facts));
        let image_paths = reported_paths.unwrap_or_default();

        // A change of the image is checked even for a service whose volumes get no names.
        if let Some(old) = old {
            self.note_image_change(service, old, reported_paths);
        }
        if !gets_names(service) {
            return;
        }

        if let Some(old) = old {
            keep_names(service, old);
        }
        let mut unmounted_paths = unlisted(service, image_paths);
        let named_by_node = old.map(noted::targets).unwrap_or_default();
        unmounted_paths.retain(|path| !named_by_node.contains(path));
        volumes::add_named(&mut service.spec, &unmounted_paths);
    }

    /// Notes that `service` gets another image, if it does. `old` is the deployed spec.
    fn note_image_change(&mut self, service: &ServiceDefinition, old: &ServiceSpec, image_paths: Option<&[String]>) {
        let is_data_guarded = service.is_compose || volumes::is_guarded(old);
        let old = &volumes::with_given_names(old);
        if keeps_image(old, &service.spec) || !is_data_guarded {
            return;
        }
        let change = ImageChange {
            stack: self.stack_name.to_owned(),
            key: service.key.clone(),
            origin: service.location.to_string(),
            gets_names: gets_names(service),
            old: old.clone(),
            former_paths: image_volumes(old, self.known_images, self.facts).map(<[String]>::to_vec),
            travelled: service.travelled.iter().map(|mount| mount.target.clone()).collect(),
            empty_sources: Default::default(),
        };
        self.findings.changes.push((change, service.spec.clone(), image_paths.map(<[String]>::to_vec)));
    }
}

impl StoragePlanner<'_> {
    /// Returns the anonymous volumes whose data must move into the group's new volumes, each with its node.
    pub(super) fn adoptions(&self, group: &Group) -> Vec<(NodeId, Adoption)> {
        let mut adoptions = Vec::new();
        for source in group.sources.values() {
            let was_used = self.facts.claim(&source.name).is_some_and(|claim| claim.exists);
            let has_data = self.facts.copies(&source.name).any(|(_, copy)| !copy.is_empty);
            let is_new_volume = source.path.is_none() && !was_used && !has_data;
            if !is_new_volume {
                continue;
            }
            if let Some((node, volume)) = self.predecessor(source) {
                let labels = [(STACK_LABEL.to_owned(), self.stack.name.clone())].into();
                adoptions.push((node, Adoption { volume: volume.clone(), name: source.name.clone(), labels }));
            }
        }
        adoptions
    }

    /// Finds the anonymous volume that `source` replaces, and the node that has the volume. A volume of a task is
    /// preferred to a volume of a container that Compose has created.
    pub(super) fn predecessor(&self, source: &DataSource) -> Option<(NodeId, &AnonymousVolume)> {
        let mut of_task = None;
        let mut of_compose = None;
        for (node, survey) in &self.facts.surveys {
            for volume in &survey.anonymous {
                if !self.replaces(source, volume) {
                    continue;
                }
                if volume.is_task {
                    of_task = Some((*node, volume));
                } else {
                    of_compose = Some((*node, volume));
                }
            }
        }
        of_task.or(of_compose)
    }

    /// Returns whether `source` is mounted where an existing container has the anonymous `volume`: in the same service
    /// and slot, and at the same target.
    fn replaces(&self, source: &DataSource, volume: &AnonymousVolume) -> bool {
        source.mounts.iter().any(|mount| {
            let service = &self.stack.services[mount.service];
            // A task knows its service by the full name, and a container of Compose by the key in the file.
            let service_name = if volume.is_task { &service.spec.annotations.name } else { &service.key };
            // A job's slots begin at 0, but the first container has the number 1.
            let container_number = mount.slot.max(1);
            volume.service == *service_name
                && volume.slot == container_number
                && Path::new(&volume.target) == Path::new(&mount.target)
        })
    }
}

/// Returns whether the nodes' reports show that the volume or path `name` holds no data. At least one node must have
/// reported a copy, and all copies must be empty. If `name` is claimed, one report must come from the claim's node.
fn is_known_to_be_empty(name: &str, facts: &Facts) -> bool {
    if let Some(claim) = facts.claim(name)
        && facts.found(claim.node, name).is_none()
    {
        return false;
    }
    let is_reported = facts.copies(name).next().is_some();
    is_reported && facts.copies(name).all(|(_, copy)| copy.is_empty)
}

/// Returns whether skep names the anonymous volumes of this service.
const fn gets_names(service: &ServiceDefinition) -> bool {
    service.is_compose && matches!(service.spec.mode, ServiceMode::Replicated { .. })
}

/// Carries over to `service` the volumes for which skep has generated names in the deployed spec `old`.
///
/// A volume is skipped if the Compose file now uses it as the source of a mount. In that case the user has moved the
/// volume to another target.
fn keep_names(service: &mut ServiceDefinition, old: &ServiceSpec) {
    let mut kept_targets = Vec::new();
    for old_mount in volumes::mounts(old) {
        let is_mounted_by_file = volumes::mounts(&service.spec).iter().any(|mount| mount.source == old_mount.source);
        if volumes::has_given_name(old, old_mount) && !is_mounted_by_file {
            kept_targets.push(old_mount.target.clone());
        }
    }
    let unmounted_targets = unlisted(service, &kept_targets);
    volumes::add_named(&mut service.spec, &unmounted_targets);
}

/// Returns the `paths` that could hold data and that the service does not mount. A mount that was turned into secrets
/// still counts as mounted.
fn unlisted(service: &ServiceDefinition, paths: &[String]) -> Vec<String> {
    let mut unmounted_paths = volumes::unlisted(&service.spec, paths);
    for mount in &service.travelled {
        let target = Path::new(&mount.target);
        unmounted_paths.retain(|path| Path::new(path) != target);
    }
    unmounted_paths
}

/// Returns the `VOLUME` paths of a spec's image, or `None` if neither a registry nor a node has reported them.
fn image_volumes<'a>(spec: &ServiceSpec, known: &'a KnownImages, facts: &'a Facts) -> Option<&'a [String]> {
    volumes::declared(known, spec).or_else(|| volumes_on_nodes(image_of(spec), facts))
}

/// Looks up the image's `VOLUME` paths by its tag, in the nodes' reports. This is the fallback when no registry or
/// node has reported the paths for the image's digest.
///
/// Returns `None` if the deploy changes the image, because on a node the tag still refers to the former image.
fn volumes_of_tag<'a>(
    service: &ServiceDefinition,
    old: Option<&ServiceSpec>,
    facts: &'a Facts,
) -> Option<&'a [String]> {
    if let Some(old) = old {
        if !keeps_image(old, &service.spec) {
            return None;
        }
        // The deployed image is the most exact source, if a node has reported it.
        if let Some(paths) = volumes_on_nodes(image_of(old), facts) {
            return Some(paths);
        }
    }
    let tag = service.spec.annotations.labels.get(IMAGE_LABEL)?;
    volumes_on_nodes(tag, facts)
}

fn volumes_on_nodes<'a>(image: &str, facts: &'a Facts) -> Option<&'a [String]> {
    facts.surveys.values().find_map(|survey| survey.image_volumes.get(image)).map(Vec::as_slice)
}
