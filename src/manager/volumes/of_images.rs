//! Names the `VOLUME`s of an image, and detects a new image that keeps its data at another path than the former image.

use std::path::Path;

use super::given;
use super::written::{image_of, mounts};
use skep_base::types::object::{Mount, MountKind, Runtime, ServiceSpec, VolumeOptions};
use skep_base::types::workload::image::without_digest;
use skep_base::types::workload::volumes::{self, system};

/// How the `VOLUME`s of a service's next image differ from those of the image that it runs.
#[derive(Debug, Default)]
pub struct Difference {
    /// The paths that only the next image declares, and that the user does not mount.
    pub added: Vec<String>,
    /// The mounts whose data would be left behind: the former image declares their paths, and the next image does not.
    /// This list is always empty if `added` is empty.
    pub left: Vec<Mount>,
}

impl Difference {
    /// Compares the `VOLUME` paths of two images. `former` has the paths of the image in the deployed spec `old`.
    /// `next` has the paths of the new image. `unlisted` has those paths in `next` that the new spec does not mount.
    ///
    /// `former` is `None` if the former image's paths are unknown. The targets of `old`'s mounts are then used instead.
    pub fn new(old: &ServiceSpec, former: Option<&[String]>, next: &[String], unlisted: &[String]) -> Self {
        let mut added = Vec::new();
        for path in unlisted {
            let was_declared = match former {
                Some(former_paths) => has_path(former_paths, path),
                None => has_mount_at(old, path),
            };
            if !was_declared {
                added.push(path.clone());
            }
        }
        if added.is_empty() {
            return Self::default();
        }
        let left = data_mounts(old).filter(|mount| is_left_behind(mount, former, next)).cloned().collect();
        Self { added, left }
    }

    /// Returns the reason for refusing the spec `new`. `left` is one of the mounts whose data would be left behind.
    pub fn reason(&self, new: &ServiceSpec, left: &Mount) -> String {
        let verb = if variable_within(new, Path::new(&left.target)).is_some() { "may" } else { "would" };
        format!(
            "{} {verb} start without its data: that is in {} at {}, and the new image {} has its VOLUME at {:.200}",
            new.annotations.name,
            left.source,
            left.target,
            without_digest(image_of(new)),
            self.added.join(" and ")
        )
    }

    /// Returns each added `VOLUME` that would hide data, because it lies inside a mount that both `old` and `new` have.
    pub fn hidden<'a>(&'a self, old: &ServiceSpec, new: &'a ServiceSpec) -> Vec<Hidden<'a>> {
        let mut hidden = Vec::new();
        for path in &self.added {
            let was_mounted = |mount: &&Mount| mounts(old).iter().any(|old_mount| old_mount.source == mount.source);
            let mut candidates = Vec::new();
            for mount in data_mounts(new).filter(was_mounted) {
                if let Ok(rest) = Path::new(path).strip_prefix(&mount.target) {
                    candidates.push(Hidden { path, mount, rest });
                }
            }
            // Of the mounts that cover the path, the deepest one is visible there.
            if let Some(deepest) = candidates.into_iter().max_by_key(|candidate| candidate.mount.target.len()) {
                hidden.push(deepest);
            }
        }
        hidden
    }
}

/// A new `VOLUME` that would cover a part of the service's data with an empty directory.
pub struct Hidden<'a> {
    /// The path of the new `VOLUME`.
    pub path: &'a str,
    /// The mount whose data the new `VOLUME` would cover.
    pub mount: &'a Mount,
    /// `path`, relative to the mount's target.
    pub rest: &'a Path,
}

impl Hidden<'_> {
    pub fn reason(&self, new: &ServiceSpec) -> String {
        let Self { path, mount, .. } = self;
        let image = without_digest(image_of(new));
        format!("the new image {image} has a VOLUME at {path:.200}, which would hide what {} has there", mount.source)
    }
}

/// Returns whether `mount` lies in a `VOLUME` that the `former` image declares and the `next` image does not.
///
/// `former` is `None` if the former image's paths are unknown. That image is then assumed to have a `VOLUME` at the
/// mount's target.
fn is_left_behind(mount: &Mount, former: Option<&[String]>, next: &[String]) -> bool {
    let Some(former) = former else { return !has_path(next, &mount.target) };
    let mut dropped_paths = former.iter().filter(|path| !has_path(next, path));
    dropped_paths.any(|path| Path::new(&mount.target).starts_with(path))
}

/// Returns a variable of `spec` whose value is a path in `directory`. Such a variable, like PostgreSQL's `PGDATA`, may
/// keep a program's data there whatever its image declares.
pub fn variable_within<'a>(spec: &'a ServiceSpec, directory: &Path) -> Option<&'a str> {
    let lines = spec.task.container().into_iter().flat_map(|container| &container.env);
    let within =
        lines.filter_map(|line| line.split_once('=')).filter(|(_, value)| Path::new(value).starts_with(directory));
    within.map(|(name, _)| name).min()
}

/// Returns whether skep protects the data of this service when its image changes. The volumes of any other service
/// behave as in Docker Swarm.
pub fn is_guarded(spec: &ServiceSpec) -> bool {
    spec.is_of_compose() || volumes::is_pinned(&spec.annotations.labels) || given::has_any(spec)
}

/// Returns a stored spec with the mounts that its tasks have, including the volumes to which a node has given names.
pub fn with_given_names(spec: &ServiceSpec) -> ServiceSpec {
    ServiceSpec { task: given::task_spec(spec, &spec.task), ..spec.clone() }
}

/// Returns the `paths` that could hold data and that the spec does not mount.
pub fn unlisted(spec: &ServiceSpec, paths: &[String]) -> Vec<String> {
    if spec.task.container().is_none_or(|container| container.is_host()) {
        return Vec::new();
    }
    paths.iter().filter(|path| is_unlisted(spec, path)).cloned().collect()
}

/// Returns whether the `VOLUME` at `path` could hold data and has no mount in `spec`.
fn is_unlisted(spec: &ServiceSpec, path: &str) -> bool {
    let mount = named(path, &spec.annotations.name);
    // An image can declare any text as a `VOLUME`. A relative path is skipped. So is a path with `{{`, because the
    // target of a mount would be expanded as a template.
    let is_valid_target = mount.target.starts_with('/') && !path.contains("{{");
    if !is_valid_target || has_mount_at(spec, path) {
        return false;
    }
    let is_disposable = system::is_scratch(path) || volumes::is_disposable(&spec.annotations.labels, &mount);
    !is_disposable
}

/// Returns whether `spec` has a mount whose target is `path`.
fn has_mount_at(spec: &ServiceSpec, path: &str) -> bool {
    mounts(spec).iter().any(|mount| Path::new(&mount.target) == Path::new(path))
}

/// Mounts a pinned volume at each of the `paths` that could hold data and has no mount yet. Each slot gets a volume of
/// its own.
pub fn add_named(spec: &mut ServiceSpec, paths: &[String]) {
    for path in unlisted(spec, paths) {
        let mount = named(&path, &spec.annotations.name);
        if let Runtime::Container(container) = &mut spec.task.runtime
            && !container.mounts.contains(&mount)
        {
            container.mounts.push(mount);
            spec.annotations.labels.entry(volumes::LABEL.to_owned()).or_insert_with(|| volumes::PIN.to_owned());
        }
    }
}

/// Returns whether skep has generated the name of the volume in `mount`, which is a mount of `spec`.
pub fn has_given_name(spec: &ServiceSpec, mount: &Mount) -> bool {
    mount.source == named(&mount.target, &spec.annotations.name).source
}

pub fn has_path(paths: &[String], path: &str) -> bool {
    paths.iter().any(|other| Path::new(other) == Path::new(path))
}

/// Returns the mounts to which the service can write data that is meant to outlive a task.
fn data_mounts(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    mounts(spec).iter().filter(|mount| {
        let lasts = match mount.kind {
            MountKind::Volume(_) | MountKind::Cluster => !mount.source.is_empty(),
            MountKind::Bind(_) => system::is_data(mount),
            MountKind::Tmpfs(_) | MountKind::Npipe => false,
        };
        let is_disposable =
            volumes::is_disposable(&spec.annotations.labels, mount) || system::is_scratch(&mount.target);
        lasts && !mount.read_only && !is_disposable
    })
}

/// Returns a mount at `target` for a volume whose name is generated from `service` and `target`.
fn named(target: &str, service: &str) -> Mount {
    let mut mount = Mount {
        kind: MountKind::Volume(VolumeOptions::default()),
        source: String::new(),
        target: target.trim_end_matches('/').to_owned(),
        read_only: false,
        consistency: Default::default(),
    };
    name_volume(&mut mount, service);
    mount
}

/// Gives an anonymous volume a name that differs for each slot.
pub fn name_volume(mount: &mut Mount, service: &str) {
    if matches!(mount.kind, MountKind::Volume(_)) && mount.source.is_empty() {
        mount.source = volumes::given::name(service, &mount.target);
    }
}
