//! Decides which stack owns a volume or a pushed image. Unlike other objects, these have no label in the store.

use std::collections::BTreeSet;

use super::Scope;
use crate::users::fields;
use crate::{records, volumes as claims};
use skep_base::types::Status;
use skep_base::types::object::{MountKind, Service};
use skep_base::types::workload::devices::HostAccess;
use skep_base::types::workload::pushed::{self, PushedImage, Version};
use skep_base::types::workload::volumes::{self, PLACE_PREFIX};
use skep_consensus::store::State;

impl Scope {
    /// Returns the services of the stacks that the user deploys.
    pub(super) fn own_services<'s>(&self, state: &'s State) -> impl Iterator<Item = &'s Service> {
        state.services().filter(|service| self.owns(&service.spec.annotations.labels))
    }

    /// Returns a predicate for the volumes, paths and devices that the user's services mount,
    /// or that the user may mount.
    pub(super) fn sources<'a>(&'a self, state: &'a State) -> impl Fn(&str) -> bool + 'a {
        let mounted: BTreeSet<String> = self.own_services(state).flat_map(sources_of).collect();
        move |name| {
            self.is_viewer()
                || mounted.contains(name)
                || (volumes::is_name(name) && fields::owns_volume(state, &self.user, name))
        }
    }

    /// Returns a predicate for the volumes and paths that belong to the user, who deploys `stack`.
    pub fn own_data<'a>(&'a self, state: &'a State, stack: &str) -> impl Fn(&str) -> bool + use<'a> {
        let has_source = self.sources(state);
        let directory = volumes::paths::managed_directory(stack);
        move |name| has_source(name) || std::path::Path::new(name).starts_with(&directory)
    }

    /// Returns a predicate for the names of the claims that the user may read.
    ///
    /// These are the claims for [`Self::sources`], and the claims for paths, whose names begin with `STACK:`.
    pub(super) fn claims<'a>(&'a self, state: &'a State) -> impl Fn(&str) -> bool + 'a {
        let has_source = self.sources(state);
        move |name| {
            let name = name.strip_prefix(PLACE_PREFIX).unwrap_or(name);
            has_source(name) || name.split_once(':').is_some_and(|(stack, _)| self.has_stack(stack))
        }
    }

    /// Returns whether the name of a pushed image belongs to a stack that the user deploys.
    pub(super) fn owns_image(&self, reference: &str) -> bool {
        pushed::stack_of(reference).is_some_and(|stack| self.has_stack(&stack))
    }

    /// Returns a predicate for the pushed images that the user may read: its own, and those that its services use.
    pub(super) fn images<'a>(&'a self, state: &State) -> impl Fn(&str) -> bool + use<'a> {
        let mut used = BTreeSet::new();
        for service in self.own_services(state) {
            for spec in std::iter::once(&service.spec).chain(service.previous_spec.as_deref()) {
                if let Some(container) = spec.task.container() {
                    used.insert(pushed::key(&container.image));
                }
            }
        }
        move |reference| self.is_viewer() || self.owns_image(reference) || used.contains(&pushed::key(reference))
    }

    /// Checks that the user may push or remove an image with this name.
    pub(super) fn check_image(&self, reference: &str) -> Result<(), Status> {
        if self.owns_image(reference) {
            return Ok(());
        }
        let example = pushed::of_stack(self.user.stacks.first().map_or("stack", String::as_str), "web");
        Err(self.outside("image", reference).with_hint(format!("a deployer's images have names such as {example}")))
    }

    /// Refuses a pushed version that names the manifest of another stack's image without all of that image's blobs.
    ///
    /// Naming a blob gives access to it, because stacks share layers. That is safe for a layer, whose digest only the
    /// holders of the manifest know. But the digest of a manifest appears in every spec, and the manifest would reveal
    /// the layers. So a user who names a manifest must prove that it already knows them.
    pub(super) fn check_version(&self, state: &State, version: &Version) -> Result<(), Status> {
        let named: BTreeSet<_> = version.blobs.iter().map(|blob| &blob.digest).collect();
        let is_borrowed = |other: &Version| {
            named.contains(&other.digest) && !other.blobs.iter().all(|blob| named.contains(&blob.digest))
        };
        let has_image = self.images(state);
        let foreign = records::list::<PushedImage>(state).filter(|image| !has_image(&image.name));
        match foreign.flat_map(|image| image.versions).find(is_borrowed) {
            Some(other) => Err(self.outside("manifest", &other.digest).with_hint("push the whole image")),
            None => Ok(()),
        }
    }

    /// Checks that a blob belongs to an image that the user may read.
    pub(super) fn check_blob(&self, state: &State, digest: &str) -> Result<(), Status> {
        let has_image = self.images(state);
        let images = records::list::<PushedImage>(state).filter(|image| has_image(&image.name));
        let mut blobs = images.flat_map(|image| image.versions).flat_map(|version| version.blobs);
        if blobs.any(|blob| blob.digest == digest) { Ok(()) } else { Err(self.outside("blob", digest)) }
    }
}

/// Returns the volumes, paths and devices about which a deploy of the service asks the nodes.
fn sources_of(service: &Service) -> BTreeSet<String> {
    let mut sources = claims::all_names(service);
    for mount in service.spec.task.container().into_iter().flat_map(|container| &container.mounts) {
        if let MountKind::Volume(volume) = &mount.kind
            && let Some(driver) = &volume.driver
            && let Some(device) = driver.options.get("device")
        {
            sources.insert(device.clone());
        }
    }
    sources.extend(HostAccess::of(&service.spec.annotations.labels).devices.into_iter().map(|device| device.source));
    sources
}
