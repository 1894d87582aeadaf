//! Finds the paths that images declare with `VOLUME`, for images that no node has yet.

use std::collections::BTreeMap;
use std::time::Duration;

use super::pin::{LOOKUPS_AT_ONCE, is_off};
use crate::base::sys::thread;
use crate::base::sys::time::monotonic;
use crate::base::types::object::ContainerSpec;
use crate::base::types::workload::image::is_pinned;
use crate::front::command::context::CommandContext;
use crate::front::command::exit::Failure;
use crate::worker::executor::access::ManagerSlot;
use crate::worker::image::{Pushed, config_in_registry, config_of_pushed};
use crate::worker::oci::targets::volume_targets;

/// By each container's `image`: its paths, from the pushed image or else from its registry. An image is left out if neither tells.
///
/// Call it after [`pin`](super::pin::pin): a registry that has given no digest is not waited for again. `resolve_image` is
/// the value of `--resolve-image`. All look-ups run at once and share one deadline.
pub fn image_volumes<'a>(
    context: &mut CommandContext,
    containers: impl IntoIterator<Item = &'a ContainerSpec>,
    resolve_image: Option<&str>,
) -> Result<BTreeMap<String, Vec<String>>, Failure> {
    let asks_registries = resolve_image.map_or_else(|| !is_off(), |when| when != "never");
    let containers = containers.into_iter().filter(|container| !container.is_host());
    let wanted = BTreeMap::from_iter(containers.map(|it| (it.image.clone(), it.registry_auth.clone())));
    let mut pushed = Vec::new();
    for some in Vec::from_iter(wanted.keys().cloned()).chunks(LOOKUPS_AT_ONCE) {
        pushed.extend(context.client.find_images(some.to_vec(), context.timeout)?);
    }
    let (deadline, (sender, answers)) = (monotonic() + TIMEOUT, std::sync::mpsc::sync_channel(wanted.len()));
    let manager = ManagerSlot::default();
    manager.set(context.client.dialer());
    for ((name, credentials), pushed) in wanted.into_iter().zip(pushed) {
        let (sender, manager) = (sender.clone(), manager.clone());
        // Without a thread, the look-up counts as unanswered. One that hangs ends with the process.
        let _ = thread::spawn("image-volumes", move || {
            let config = match pushed {
                Some(image) => Pushed::new(manager, &image.digest)
                    .and_then(|source| config_of_pushed(&source, image.platforms.first().map(String::as_str))),
                None if asks_registries && is_pinned(&name) => config_in_registry(&name, &credentials, TIMEOUT),
                None => return,
            };
            if let Ok(config) = config {
                let _ = sender.send((name, volume_targets(&config.volumes)));
            }
        });
    }
    drop(sender);
    Ok(std::iter::from_fn(|| answers.recv_timeout(deadline.since(monotonic())).ok()).collect())
}

/// For a token, an index, a manifest and a configuration.
const TIMEOUT: Duration = Duration::from_secs(6);
