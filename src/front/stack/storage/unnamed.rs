//! Volumes without a name. Compose hands them on from one container to the next, and a task would lose them.

use std::path::Path;

use super::sources::{Group, Source};
use super::{Facts, Situation, old_spec};
use crate::base::types::NodeId;
use crate::base::types::object::{
    ContainerSpec, Mount, MountKind, Runtime, Service, ServiceMode, ServiceSpec, VolumeOptions,
};
use crate::base::types::workload::survey::{Adoption, AnonymousVolume};
use crate::base::types::workload::volumes::{self, STACK_LABEL};
use crate::front::stack::node::Warnings;
use crate::front::stack::{IMAGE_LABEL, ServiceDefinition, Stack};

/// Gives a volume without a name one for each slot. Data is found by these names, so the rule never changes.
pub fn name_volume(mount: &mut Mount, service: &str) {
    if matches!(mount.kind, MountKind::Volume(_)) && mount.source.is_empty() {
        let hash = xxhash_rust::xxh3::xxh3_64(mount.target.trim_end_matches('/').as_bytes());
        mount.source = format!("{service}.{{{{.Task.Slot}}}}-{:08x}", hash >> 32);
    }
}

/// Names and pins each `VOLUME` of an image that the file does not list. A service that exists keeps those that it has, and
/// gets a warning for the others: a pin would change how it is updated and where it runs. Returns whether the image of a new
/// service is unknown.
pub fn name_image_volumes(stack: &mut Stack, services: &[Service], facts: &Facts, warnings: &mut Warnings) -> bool {
    let mut has_unknown_image = false;
    let is_replicated = |it: &&mut ServiceDefinition| matches!(it.spec.mode, ServiceMode::Replicated { .. });
    for service in stack.services.iter_mut().filter(|it| it.is_compose).filter(is_replicated) {
        let (old, name) = (old_spec(services, service), service.spec.annotations.name.clone());
        let kept = old.and_then(|old| old.task.container()).into_iter().flat_map(|it| &it.mounts);
        let kept = Vec::from_iter(kept.filter(|it| it.source == named(&it.target, &name).source).map(|it| &it.target));
        let declared = image_volumes(&service.spec, &stack.image_volumes, facts);
        has_unknown_image |= old.is_none() && declared.is_none();
        for target in kept.iter().copied().chain(declared.into_iter().flatten()) {
            let (mount, labels) = (named(target, &name), &mut service.spec.annotations.labels);
            let Runtime::Container(container) = &mut service.spec.task.runtime else { break };
            let is_at = |other: &Mount| Path::new(&other.target) == Path::new(&mount.target);
            let is_mounted = container.mounts.iter().chain(&service.travelled).any(is_at);
            let is_scratch = SCRATCH.iter().any(|it| Path::new(&mount.target).starts_with(it));
            if is_mounted || is_scratch || volumes::is_disposable(labels, &mount) || !is_path(container, &mount) {
                continue;
            }
            if old.is_none() || kept.contains(&&mount.target) {
                container.mounts.push(mount);
                labels.entry(volumes::LABEL.to_owned()).or_insert_with(|| volumes::PIN.to_owned());
            } else {
                warnings.push(format!(
                    "{name}: what its image keeps in {target:.200} is lost with each task; list that path under volumes, \
                     and the next deploy brings the data along, or name it in the label skep.volumes.disposable"
                ));
            }
        }
    }
    has_unknown_image
}

impl Situation<'_> {
    /// The anonymous volumes at the targets of this group's new volumes: of a running task, or else of Compose's container.
    pub(super) fn adoptions(&self, group: &Group) -> Vec<(NodeId, Adoption)> {
        let is_new = |name: &str| {
            self.facts.claim(name).is_none_or(|claim| !claim.exists)
                && self.facts.copies(name).all(|(_, it)| it.is_empty)
        };
        let mut adoptions = Vec::new();
        for source in group.sources.values().filter(|it| it.path.is_none() && is_new(&it.name)) {
            adoptions.extend(self.predecessor(source).map(|(node, volume)| {
                let labels = [(STACK_LABEL.to_owned(), self.stack.name.clone())].into();
                (node, Adoption { volume: volume.clone(), name: source.name.clone(), labels })
            }));
        }
        adoptions
    }

    /// The anonymous volume that a container has at the target of this source.
    pub(super) fn predecessor(&self, source: &Source) -> Option<(NodeId, &AnonymousVolume)> {
        let precedes = |volume: &AnonymousVolume| {
            source.mounts.iter().any(|(index, slot, target)| {
                let service = &self.stack.services[*index];
                let name = if volume.is_task { &service.spec.annotations.name } else { &service.key };
                volume.service == *name
                    && volume.slot == (*slot).max(1)
                    && Path::new(&volume.target) == Path::new(target)
            })
        };
        let all = self.facts.surveys.iter().flat_map(|(node, it)| it.anonymous.iter().map(move |it| (*node, it)));
        all.filter(|(_, it)| precedes(it)).max_by_key(|(_, it)| it.is_task)
    }
}

/// `None` if neither a registry nor a node has told of the image.
fn image_volumes<'a>(
    spec: &ServiceSpec,
    of_registries: &'a std::collections::BTreeMap<String, Vec<String>>,
    facts: &'a Facts,
) -> Option<&'a Vec<String>> {
    let resolved = &spec.task.container()?.image;
    let of_node = |image: &String| facts.surveys.values().find_map(|survey| survey.image_volumes.get(image));
    of_registries
        .get(resolved)
        .or_else(|| of_node(resolved))
        .or_else(|| of_node(spec.annotations.labels.get(IMAGE_LABEL)?))
}

fn named(target: &str, service: &str) -> Mount {
    let (kind, target) = (MountKind::Volume(VolumeOptions::default()), target.trim_end_matches('/').to_owned());
    let mut mount = Mount { kind, source: String::new(), target, read_only: false, consistency: Default::default() };
    name_volume(&mut mount, service);
    mount
}

/// An image may declare anything, and a target is a template.
fn is_path(container: &ContainerSpec, mount: &Mount) -> bool {
    !container.is_host() && mount.target.starts_with('/') && !mount.target.contains("{{")
}

/// Images declare these for speed, and keep nothing in them.
const SCRATCH: [&str; 5] = ["/tmp", "/var/tmp", "/run", "/var/run", "/sys"];
