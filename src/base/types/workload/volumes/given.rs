//! Names the volumes that a spec leaves unnamed: the `VOLUME`s of its image, and its anonymous mounts.
//!
//! Only the node surely knows the image. So the node gives these names when it starts a task, and reports the targets.
//! The managers then mount the same volumes in the slot's later tasks. Both use the functions of this module.

use std::collections::BTreeMap;
use std::path::Path;

use super::{is_disposable, system};
use crate::types::object::{Annotations, ContainerSpec, Mount, MountKind, VolumeOptions};

/// The task label that asks the node to name the task's volumes. A manager adds it when it sends the task, and does not
/// store it.
pub const NAMING_LABEL: &str = "skep.names-volumes";
/// The label of a volume that has its name from [`mount`]. Its value says what the spec has at the volume's target.
pub const ORIGIN_LABEL: &str = "skep.given-name";
/// The most volumes of one service that get a name.
pub const MAX_VOLUMES: usize = 32;

/// Returns the name of a service's volume at `target`, as a template for all slots. This rule must never change,
/// because existing data is found by these names.
pub fn name(service: &str, target: &str) -> String {
    let hash = xxhash_rust::xxh3::xxh3_64(target.trim_end_matches('/').as_bytes());
    format!("{service}.{{{{.Task.Slot}}}}-{:08x}", hash >> 32)
}

/// Returns the name of the volume that one slot has at `target`.
pub fn name_in_slot(service: &str, slot: u64, target: &str) -> String {
    name(service, target).replace("{{.Task.Slot}}", &slot.to_string())
}

/// Returns whether an unnamed volume at `target` could hold data that must outlive its task.
pub fn holds_data(service: &Annotations, target: &str) -> bool {
    // An image can declare any text as a `VOLUME`, and the target of a mount is expanded as a template.
    let is_valid = target.starts_with('/') && target.len() <= MAX_TARGET_BYTES && !target.contains("{{");
    let is_printable = !target.contains(char::is_control);
    let is_scratch = system::is_scratch(target) || Path::new(target).starts_with("/dev");
    is_valid && is_printable && !is_scratch && !is_disposable(&service.labels, &new_mount(&service.name, target))
}

/// Mounts a named volume at each of `targets` that holds data, and at which `container` has nothing or an anonymous
/// volume. Returns those targets. The names are templates.
pub fn mount<'t>(
    container: &mut ContainerSpec,
    service: &Annotations,
    targets: impl IntoIterator<Item = &'t String>,
) -> Vec<String> {
    let mut mounted = Vec::new();
    for target in targets.into_iter().filter(|target| holds_data(service, target)).take(MAX_VOLUMES) {
        let target = target.trim_end_matches('/');
        match container.mounts.iter_mut().find(|mount| Path::new(&mount.target) == Path::new(target)) {
            None => container.mounts.push(new_mount(&service.name, target)),
            Some(mount) if is_anonymous(mount) => {
                mount.source = name(&service.name, target);
                if let MountKind::Volume(volume) = &mut mount.kind {
                    volume.labels.insert(ORIGIN_LABEL.to_owned(), OF_MOUNT.to_owned());
                }
            }
            Some(_) => continue,
        }
        mounted.push(target.to_owned());
    }
    mounted
}

/// Undoes [`mount`], so that a task can be compared with its service's spec.
pub fn unmount(container: &mut ContainerSpec) {
    container.mounts.retain(|mount| !is_of_image(mount));
    for mount in &mut container.mounts {
        if let MountKind::Volume(volume) = &mut mount.kind
            && volume.labels.remove(ORIGIN_LABEL).is_some()
        {
            mount.source.clear();
        }
    }
}

/// Returns whether [`mount`] has added or named this mount.
pub fn is_given(mount: &Mount) -> bool {
    origin(mount).is_some()
}

/// Returns whether [`mount`] has added this mount for a `VOLUME` of the image.
pub fn is_of_image(mount: &Mount) -> bool {
    origin(mount) == Some(OF_IMAGE)
}

/// Returns whether a mount is a writable volume without a name, whose data is a directory of the node.
pub fn is_anonymous(mount: &Mount) -> bool {
    let MountKind::Volume(volume) = &mount.kind else { return false };
    let is_plain = volume.driver.as_ref().is_none_or(|it| ["", "local"].contains(&&*it.name) && it.options.is_empty());
    mount.source.is_empty() && !mount.read_only && is_plain
}

fn origin(mount: &Mount) -> Option<&str> {
    let MountKind::Volume(volume) = &mount.kind else { return None };
    volume.labels.get(ORIGIN_LABEL).map(String::as_str)
}

fn new_mount(service: &str, target: &str) -> Mount {
    let labels = BTreeMap::from([(ORIGIN_LABEL.to_owned(), OF_IMAGE.to_owned())]);
    Mount {
        kind: MountKind::Volume(VolumeOptions { labels, ..VolumeOptions::default() }),
        source: name(service, target),
        target: target.to_owned(),
        read_only: false,
        consistency: Default::default(),
    }
}

const OF_IMAGE: &str = "image";
const OF_MOUNT: &str = "mount";
/// The targets are stored in a task's status and among its service's indices, which share the room of the labels.
const MAX_TARGET_BYTES: usize = 255;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unnamed_volumes_that_hold_data_get_names_and_lose_them_again() {
        let volume = |source: &str, target: &str| Mount {
            kind: MountKind::Volume(VolumeOptions::default()),
            source: source.to_owned(),
            ..new_mount("", target)
        };
        let labels = [("skep.volumes.disposable".to_owned(), "/cache".to_owned())].into();
        let service = Annotations { name: "db".to_owned(), labels, ..Annotations::default() };
        let spec = ContainerSpec { mounts: vec![volume("own", "/own"), volume("", "/logs/")], ..Default::default() };
        let targets = ["/data", "/own", "/logs/", "/cache", "/tmp/x", "/dev/shm", "data", "/{{.X}}"].map(str::to_owned);

        let mut named = spec.clone();
        assert_eq!(mount(&mut named, &service, &targets), ["/data", "/logs"]);
        let sources: Vec<_> = named.mounts.iter().map(|mount| mount.source.clone()).collect();
        assert_eq!(sources, ["own".to_owned(), name("db", "/logs"), name("db", "/data")]);
        assert!(mount(&mut named, &service, &targets).is_empty());

        unmount(&mut named);
        assert_eq!(named, spec);
    }
}
