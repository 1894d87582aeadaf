//! Resolves the tags of images to digests, so that all tasks of a service run the same image.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::sys::thread;
use crate::base::sys::time::monotonic;
use crate::base::types::object::{ContainerSpec, Runtime, ServiceSpec};
use crate::base::types::workload::image::{added_digest, is_pinned, pinned};
use crate::base::types::workload::pushed;
use crate::front::command::context::CommandContext;
use crate::front::command::exit::Failure;
use crate::worker::image::resolve_digest;

/// Whether `SKEP_RESOLVE_IMAGE=never` turns the look-ups in registries off, as on a machine that reaches no registry.
pub fn is_off() -> bool {
    std::env::var_os("SKEP_RESOLVE_IMAGE").is_some_and(|when| when == "never")
}

/// Adds a digest to each image that has none: that of a pushed image, or else its registry's. Returns a warning for each
/// image that stays as it is. A look-up that a flag has demanded is made whatever the environment says.
pub fn pin<'a>(
    context: &mut CommandContext,
    specs: impl IntoIterator<Item = &'a mut ServiceSpec>,
    is_demanded: bool,
) -> Result<Vec<String>, Failure> {
    let mut containers = Vec::from_iter(specs.into_iter().filter_map(unpinned));
    for some in containers.chunks_mut(LOOKUPS_AT_ONCE) {
        let found = context.client.find_images(some.iter().map(|it| it.image.clone()).collect(), context.timeout)?;
        for (container, image) in some.iter_mut().zip(found) {
            image.into_iter().for_each(|image| container.image = pinned(&container.image, &image.digest));
        }
    }
    containers.retain(|container| !is_pinned(&container.image));
    let missing = containers.extract_if(.., |container| pushed::is_reserved(&container.image));
    let mut warnings = Vec::from_iter(missing.map(|it| format!("cannot find {}: {}", it.image, pushed::NOT_PUSHED)));
    containers.retain(|_| is_demanded || !is_off());
    warnings.extend(ask_registries(containers));
    Ok(warnings)
}

/// All look-ups run at once and share one deadline. One that hangs, as in DNS, ends with the process.
fn ask_registries(mut containers: Vec<&mut ContainerSpec>) -> Vec<String> {
    let wanted = BTreeMap::from_iter(containers.iter().map(|it| (it.image.clone(), it.registry_auth.clone())));
    let (deadline, (sender, answers)) = (monotonic() + TIMEOUT + GRACE, std::sync::mpsc::sync_channel(wanted.len()));
    let mut digests = BTreeMap::new();
    for (name, credentials) in wanted {
        let sender = sender.clone();
        digests.insert(name.clone(), Err(format!("its registry did not answer within {} s", TIMEOUT.as_secs())));
        // Without a thread, the look-up counts as unanswered.
        let _ = thread::spawn("resolve", move || {
            let digest = resolve_digest(&name, &credentials, TIMEOUT).map_err(|error| error.to_string());
            let _ = sender.send((name, digest));
        });
    }
    drop(sender);
    digests.extend(std::iter::from_fn(|| answers.recv_timeout(deadline.since(monotonic())).ok()));
    for container in &mut containers {
        if let Some(Ok(digest)) = digests.get(&container.image) {
            container.image = pinned(&container.image, &digest.to_string());
        }
    }
    let warning = |(name, digest): (String, Result<_, String>)| {
        let effect = "a service that has a digest for it keeps that, and else each node pulls the tag by itself";
        Some(format!("cannot look up the digest of {name}, so {effect}: {}", digest.err()?))
    };
    digests.into_iter().filter_map(warning).collect()
}

/// As [`pin`]. If the look-up fails, the spec keeps the image that is `stored`, provided that it pins the same tag.
pub fn pin_or_keep(
    context: &mut CommandContext,
    spec: &mut ServiceSpec,
    stored: String,
) -> Result<Vec<String>, Failure> {
    let warnings = pin(context, [&mut *spec], false)?;
    if let Some(container) = unpinned(spec).filter(|it| !is_off() && added_digest(&it.image, &stored).is_some()) {
        container.image = stored;
    }
    Ok(warnings)
}

fn unpinned(spec: &mut ServiceSpec) -> Option<&mut ContainerSpec> {
    match &mut spec.task.runtime {
        Runtime::Container(container) if !container.is_host() && !is_pinned(&container.image) => Some(container),
        _ => None,
    }
}

/// So many names of the greatest length fit into a query.
pub(super) const LOOKUPS_AT_ONCE: usize = 64;
const TIMEOUT: Duration = Duration::from_secs(3);
/// For the error of a look-up that has run out of time, which names the mirror or the proxy.
const GRACE: Duration = Duration::from_millis(200);
