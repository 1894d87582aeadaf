//! Pins the images of a stack to digests, and reads the platforms and volumes that the new images declare.

use std::collections::BTreeSet;

use super::pin;
use crate::command::context::CommandContext;
use crate::command::exit::Failure;
use crate::queries::{services_of, swarm};
use crate::stack::images::{PullPolicy, image_of};
use crate::stack::{IMAGE_LABEL, Stack};
use skep_base::types::labels::KEPT_IMAGE;
use skep_base::types::object::ServiceSpec;
use skep_base::types::workload::image::is_pinned;

/// Pins the tags of `stack` to digests, and reads the platforms and volumes of its new images. `flag` is the policy
/// from the command line, if it gives one.
pub fn images(context: &mut CommandContext, stack: &mut Stack, flag: Option<PullPolicy>) -> Result<(), Failure> {
    let deployed = services_of(context, Some(&stack.name))?;
    let deployed: Vec<ServiceSpec> = deployed.into_iter().map(|summary| summary.service.spec).collect();
    let asks_registries = match flag {
        Some(policy) => policy != PullPolicy::Never,
        None => !pin::are_lookups_disabled(),
    };
    carry_kept_images(stack, &deployed, flag);
    let mut warnings = Vec::new();
    if flag != Some(PullPolicy::Never) {
        warnings = pin_tags(context, stack, &deployed, flag, asks_registries)?;
    }

    // The image `host` stands for the node's own file system, so there is nothing to read for it.
    let has_real_images = stack.specs_mut().any(|spec| image_of(spec) != "host");
    if has_real_images {
        warnings.extend(read_declarations(context, stack, &deployed, asks_registries)?);
    }
    for warning in warnings {
        context.ui.warn(&warning);
    }
    Ok(())
}

/// Copies the label [`KEPT_IMAGE`] from the deployed services, until the user changes the tag or asks for a pull.
fn carry_kept_images(stack: &mut Stack, deployed: &[ServiceSpec], flag: Option<PullPolicy>) {
    let keys_by_service = stack.image_keys.clone();
    for spec in stack.specs_mut() {
        let service_policy = keys_by_service.get(&spec.annotations.name).and_then(|keys| keys.pull_policy);
        let was_kept =
            deployed_with_same_tag(spec, deployed).is_some_and(|stored| KEPT_IMAGE.of(&stored.annotations.labels));
        if was_kept && flag.or(service_policy) != Some(PullPolicy::Always) {
            spec.annotations.labels.insert(KEPT_IMAGE.key.to_owned(), true.to_string());
        }
    }
}

/// Reads the platforms and volumes that the images of `stack` declare into `stack.known_images`. Returns warnings.
fn read_declarations(
    context: &mut CommandContext,
    stack: &mut Stack,
    deployed: &[ServiceSpec],
    asks_registries: bool,
) -> Result<Vec<String>, Failure> {
    let nodes = swarm(context).nodes()?;
    let new_images = stack.unread_images(deployed, &nodes);
    let warnings = swarm(context).read_images(&new_images, asks_registries, &mut stack.known_images)?;

    // Also read the images that the deploy replaces, but drop their warnings. It does no harm if a registry has deleted
    // an old image, because the nodes still have that image.
    let old_images = stack.replaced_images(deployed);
    swarm(context).read_images(&old_images, asks_registries, &mut stack.known_images)?;
    Ok(warnings)
}

/// Adds digests to the images whose pull policy asks for a look-up, and returns warnings. `flag` is the policy from the
/// command line, and overrides each service's `pull_policy`.
fn pin_tags(
    context: &mut CommandContext,
    stack: &mut Stack,
    deployed: &[ServiceSpec],
    flag: Option<PullPolicy>,
    asks_registries: bool,
) -> Result<Vec<String>, Failure> {
    // By default `skep up` looks up only new tags. It is meant to deploy the user's own changes, and not a newer image
    // that a registry has under the same tag. Every deploy does so for an image that was kept from Compose.
    let is_up = stack.is_up();
    let keys_by_service = stack.image_keys.clone();

    // Sort the specs by where their tags are looked up. The pushed images are searched for both lists.
    let mut for_registries = Vec::new();
    let mut for_pushed_images_only = Vec::new();
    let mut required = BTreeSet::new();
    for spec in stack.specs_mut() {
        let service_policy = keys_by_service.get(&spec.annotations.name).and_then(|keys| keys.pull_policy);
        let keeps_image = is_up || KEPT_IMAGE.of(&spec.annotations.labels);
        let default_policy = if keeps_image { PullPolicy::Missing } else { PullPolicy::Always };
        let policy = flag.or(service_policy).unwrap_or(default_policy);
        let same_tag = deployed_with_same_tag(spec, deployed);
        // Without a digest, such a service would keep its old image. Scripts for Docker Swarm also pass `always` for
        // images that exist only on the nodes, and those never had a digest.
        if flag.or(service_policy) == Some(PullPolicy::Always)
            && same_tag.is_some_and(|stored| is_up || is_pinned(image_of(stored)))
        {
            required.insert(image_of(spec).to_owned());
        }
        let needs_registry = match policy {
            PullPolicy::Always => true,
            PullPolicy::Missing => same_tag.is_none(),
            PullPolicy::Never => false,
        };
        // Unlike the flag, `pull_policy` applies only to registries. A user who pushes an image again wants it deployed.
        let always_checks_pushed_images = flag.is_none();
        if needs_registry {
            for_registries.push(spec);
        } else if always_checks_pushed_images {
            for_pushed_images_only.push(spec);
        }
    }

    let mut warnings = pin::pin(context, for_pushed_images_only, false, &required)?;
    warnings.extend(pin::pin(context, for_registries, asks_registries, &required)?);
    Ok(warnings)
}

/// Returns the deployed spec of the same service, if it has the same image tag.
fn deployed_with_same_tag<'a>(spec: &ServiceSpec, deployed: &'a [ServiceSpec]) -> Option<&'a ServiceSpec> {
    let name = &spec.annotations.name;
    let tag = spec.annotations.labels.get(IMAGE_LABEL);
    deployed.iter().find(|stored| stored.annotations.name == *name && stored.annotations.labels.get(IMAGE_LABEL) == tag)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stack::tests::compose_stack;

    #[test]
    fn the_image_of_compose_is_kept_until_a_pull_or_another_tag_is_asked_for() {
        let stack = |keys: &str| compose_stack(&format!("services: {{db: {{{keys}}}}}"));
        let mut kept = stack("image: pg, deploy: {labels: {skep.kept-image: 'true'}}");
        let deployed: Vec<ServiceSpec> = kept.specs_mut().map(|spec| spec.clone()).collect();
        for (keys, flag, is_kept) in [
            ("image: pg", None, true),
            ("image: pg", Some(PullPolicy::Never), true),
            ("image: pg", Some(PullPolicy::Always), false),
            ("image: pg, pull_policy: always", None, false),
            ("image: 'pg:18'", None, false),
        ] {
            let mut new = stack(keys);
            carry_kept_images(&mut new, &deployed, flag);
            assert_eq!(new.specs_mut().all(|spec| KEPT_IMAGE.of(&spec.annotations.labels)), is_kept, "{keys} {flag:?}");
        }
    }
}
