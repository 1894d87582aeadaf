//! Remembers what the services of each stack have mounted.
//!
//! The record outlives the services. A later deploy can therefore still warn that it would no longer mount their data.

use std::path::{Path, PathBuf};

use super::{find, mounts, sample, slots};
use crate::records::{self, Limit, Rules, Series};
use skep_base::types::access::Permission;
use skep_base::types::object::{Mount, MountKind, Service, ServiceSpec};
use skep_base::types::workload::volumes::paths::{self, DataMount, StackData};
use skep_base::types::workload::volumes::{self, DIRECTORY_LABEL, STACK_LABEL};
use skep_base::types::{Code, Operation, Status};
use skep_consensus::store::State;

impl Rules for StackData {
    const NOUN: &'static str = "path list";
    const LIMIT: Limit = Limit { count: 1, bytes: 256 << 10, hint: "use fewer mounts, or several stacks" };
    const READ: Permission = Permission::Observe;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { stack: _, directory: _, places: _, mounts: _ } = &self;
        self
    }

    fn check_write(_: &State, _: Option<&Self>, new: Option<&Self>) -> Result<(), Status> {
        let Some(new) = new else { return Ok(()) };
        match new.places.values().find(|place| !place.is_absolute()) {
            Some(place) => Err(Status::new(Code::InvalidArgument, format!("{} is no absolute path", place.display()))),
            None => Ok(()),
        }
    }

    /// Keeps only the newest records, so that stacks which were removed long ago do not use up the room.
    fn series(&self) -> Option<Series> {
        Some(Series { name: "stacks".to_owned(), length: 2000 })
    }
}

/// Returns the write that brings [`StackData::mounts`] up to date, if one is needed and the swarm can store it.
pub fn remember(state: &State, stack: &str) -> Vec<Operation> {
    let stored: StackData = records::get(state, stack).unwrap_or_default();
    let mut mounts = stored.mounts.clone();
    for Service { spec, .. } in state.services() {
        if spec.annotations.labels.get(STACK_LABEL).is_some_and(|own| own == stack) {
            mounts.retain(|mount| mount.service != spec.annotations.name);
            mounts.extend(written_mounts(spec));
        }
    }
    mounts.retain(|mount| find(state, &mount.name).is_some());
    mounts.sort();
    if mounts == stored.mounts {
        return Vec::new();
    }
    records::put(state, &StackData { stack: stack.to_owned(), mounts, ..stored }).unwrap_or_default()
}

/// Returns whether the claim `name` is for a path inside its stack's project directory. The answer does not depend on
/// which checkout of the project has deployed last.
pub fn is_project_path(state: &State, name: &str) -> bool {
    let Some((stack, path)) = name.split_once(':') else { return false };
    let path = Path::new(path);
    let places = records::get::<StackData>(state, stack).unwrap_or_default().places;
    path.starts_with(paths::managed_directory(stack))
        || places.iter().any(|(relative, place)| !paths::has_parent_step(relative) && path.starts_with(place))
}

/// Returns the mounts in which a service keeps data: those that are neither read-only nor disposable.
pub fn written_mounts(spec: &ServiceSpec) -> Vec<DataMount> {
    data_mounts(spec, |mount| !mount.read_only && !volumes::is_disposable(&spec.annotations.labels, mount))
}

/// Describes the volumes and bind mounts of a service's first slot. `is_wanted` selects the mounts to describe.
/// Only the spec's own mounts count, so that a stored spec can be compared with one that a client has written.
pub fn data_mounts(spec: &ServiceSpec, is_wanted: impl Fn(&Mount) -> bool) -> Vec<DataMount> {
    let service = Service { spec: super::given::without_note(spec), ..Service::default() };
    let task = sample(&service, *slots(&service).start());
    let describe = |(name, mount): (String, &Mount)| DataMount {
        service: spec.annotations.name.clone(),
        target: PathBuf::from(&mount.target),
        name,
        subpath: if let MountKind::Volume(volume) = &mount.kind { volume.subpath.clone() } else { String::new() },
        path: mounts::host_path(mount).map(PathBuf::from),
        directory: spec.annotations.labels.get(DIRECTORY_LABEL).map(PathBuf::from),
    };
    mounts::of(&task).filter(|(_, mount)| is_wanted(mount)).map(describe).collect()
}
