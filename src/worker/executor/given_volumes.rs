//! Names the volumes that a task's spec leaves unnamed, so that their data outlives the task. Does no I/O.

use std::borrow::Cow;
use std::path::Path;

use super::Launch;
use skep_base::types::object::ContainerSpec;
use skep_base::types::workload::volumes::given;
use skep_base::types::workload::volumes::system::volume_targets;

/// Returns the spec with a named volume for each anonymous mount and each `VOLUME` that the image has `declared`, if
/// the managers ask for that. Also returns the targets of these volumes, which the task's status must report.
pub fn name<'s, 'd>(
    launch: &Launch,
    spec: &'s ContainerSpec,
    declared: impl IntoIterator<Item = &'d String>,
) -> (Cow<'s, ContainerSpec>, Vec<String>) {
    let task = &launch.task;
    if !task.annotations.labels.contains_key(given::NAMING_LABEL) {
        return (Cow::Borrowed(spec), Vec::new());
    }
    let mut targets = volume_targets(declared);
    targets.retain(|target| !launch.configs.iter().any(|file| Path::new("/").join(&file.target.name) == *target));
    targets.extend(spec.mounts.iter().filter(|mount| given::is_anonymous(mount)).map(|mount| mount.target.clone()));

    let mut named = spec.clone();
    let targets = given::mount(&mut named, &task.service_annotations, &targets);
    for mount in named.mounts.iter_mut().filter(|mount| given::is_given(mount)) {
        mount.source = given::name_in_slot(&task.service_annotations.name, task.slot, &mount.target);
    }
    (Cow::Owned(named), targets)
}
