//! Resolves the tags of images to digests, so that all tasks of a service run the same image.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::command::context::CommandContext;
use crate::command::exit::{Failure, refusal};
use crate::queries::swarm;
use crate::stack::images::lookup::NAMES_AT_ONCE;
use skep_base::types::object::{ContainerSpec, Runtime, ServiceSpec};
use skep_base::types::workload::image::{added_digest, is_pinned, pinned};
use skep_base::types::workload::pushed;
use skep_base::types::workload::revision::comparable;

/// Returns whether `SKEP_RESOLVE_IMAGE=never` is set. It turns off look-ups in registries, for a host that cannot reach
/// any.
pub fn are_lookups_disabled() -> bool {
    std::env::var_os("SKEP_RESOLVE_IMAGE").is_some_and(|when| when == "never")
}

/// Adds a digest to each image that has none. If an image of that name was pushed to the swarm, its digest is used.
/// Otherwise the registry is asked, if `asks_registries` is true. Returns a warning for each look-up that fails.
///
/// `required` has the tags whose newest image the user has asked for. A failed look-up of one of them is an error.
pub fn pin<'a>(
    context: &mut CommandContext,
    specs: impl IntoIterator<Item = &'a mut ServiceSpec>,
    asks_registries: bool,
    required: &BTreeSet<String>,
) -> Result<Vec<String>, Failure> {
    let mut containers: Vec<_> = specs.into_iter().filter_map(unpinned).collect();

    // First look among the images that were pushed to the swarm.
    for batch in containers.chunks_mut(NAMES_AT_ONCE) {
        let names = batch.iter().map(|container| container.image.clone()).collect();
        let found = context.client.find_images(names, context.timeout)?;
        for (container, image) in batch.iter_mut().zip(found) {
            if let Some(image) = image {
                container.image = pinned(&container.image, &image.digest);
            }
        }
    }

    // Only the images that were not found there go on.
    containers.retain(|container| !is_pinned(&container.image));

    // Do not ask a registry for a name that is reserved for pushed images. Warn that it was not pushed.
    let mut warnings = Vec::new();
    for missing in containers.extract_if(.., |container| pushed::is_reserved(&container.image)) {
        warnings.push(format!("cannot find {}: {}", missing.image, pushed::NOT_PUSHED));
    }
    if asks_registries {
        warnings.extend(ask_registries(context, containers, required)?);
    }
    Ok(warnings)
}

/// Pins the images to the digests that their registries report. Returns a warning for each look-up that fails.
fn ask_registries(
    context: &mut CommandContext,
    mut containers: Vec<&mut ContainerSpec>,
    required: &BTreeSet<String>,
) -> Result<Vec<String>, Failure> {
    // Ask once for each image, even if several containers use it.
    let logins_by_image: BTreeMap<_, _> =
        containers.iter().map(|container| (container.image.clone(), container.registry_auth.clone())).collect();
    let reads_config = false;
    let digests = swarm(context).ask_registries(logins_by_image, reads_config, TIMEOUT);
    for container in &mut containers {
        if let Some(Ok(found)) = digests.get(&container.image) {
            container.image = pinned(&container.image, &found.digest);
        }
    }
    let mut warnings = Vec::new();
    for (name, digest) in digests {
        if let Err(why) = digest {
            if required.contains(&name) {
                return Err(refusal(format!("cannot look up the newest image of {name}: {why}"), DEPLOY_HINT));
            }
            let effect = "a service that has a digest for it keeps that, and else each node pulls the tag by itself";
            warnings.push(format!("cannot look up the digest of {name}, so {effect}: {why}"));
        }
    }
    Ok(warnings)
}

/// Adds a digest to the image of one spec, as [`pin`] does. If no digest is found, the spec keeps the image of the
/// `deployed` spec, provided that this image has the same tag. It is an error if the update would then change nothing.
pub fn pin_or_keep(
    context: &mut CommandContext,
    spec: &mut ServiceSpec,
    deployed: &ServiceSpec,
    asks_registries: bool,
) -> Result<Vec<String>, Failure> {
    let deployed_image = deployed.task.container().map(|container| container.image.clone()).unwrap_or_default();
    let mut with_old_image = spec.clone();
    keep_deployed_digest(&mut with_old_image, deployed_image.clone());
    let mut required = BTreeSet::new();
    if is_pinned(&deployed_image) && comparable(&with_old_image) == comparable(deployed) {
        required.extend(spec.task.container().map(|container| container.image.clone()));
    }
    let warnings = pin(context, [&mut *spec], asks_registries, &required).map_err(|failure| {
        if failure.hint == DEPLOY_HINT {
            failure.with_hint("leave --image out to keep the image that runs now")
        } else {
            failure
        }
    })?;
    // A user who has disabled the look-ups gets the tag without a digest.
    if !are_lookups_disabled() {
        keep_deployed_digest(spec, deployed_image);
    }
    Ok(warnings)
}

/// Gives `spec` the `deployed_image`, if the spec names the same tag and lacks a digest.
fn keep_deployed_digest(spec: &mut ServiceSpec, deployed_image: String) {
    let Some(container) = unpinned(spec) else { return };
    let is_same_tag_with_digest = added_digest(&container.image, &deployed_image).is_some();
    if is_same_tag_with_digest {
        container.image = deployed_image;
    }
}

/// Returns the container of `spec` if its image still needs a digest. The image `host` never needs one.
fn unpinned(spec: &mut ServiceSpec) -> Option<&mut ContainerSpec> {
    match &mut spec.task.runtime {
        Runtime::Container(container) if !container.is_host() && !is_pinned(&container.image) => Some(container),
        _ => None,
    }
}

const DEPLOY_HINT: &str = "nothing was changed; to deploy with the image that runs now, use `skep up --pull missing` or \
                           `skep stack deploy --resolve-image changed`";
/// The timeout of one look-up in a registry.
const TIMEOUT: Duration = Duration::from_secs(3);
