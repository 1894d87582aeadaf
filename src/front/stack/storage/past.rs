//! What earlier deploys say about the data of a stack: its mounts, and the places of its relative paths.
//!
//! The swarm's record has the places. For a stack without one, they follow from the directory in the label of each service.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use crate::base::types::object::Service;
use crate::base::types::workload::volumes::STACK_LABEL;
use crate::base::types::workload::volumes::paths::{DataMount, StackData, has_parent_step, managed_directory};
use crate::manager::volumes::stacks::{data_mounts, written_mounts};

/// Maps paths relative to the project to paths on a node.
pub(super) type PlaceMap = BTreeMap<PathBuf, PathBuf>;

#[derive(Default)]
pub struct Past {
    pub(super) record: StackData,
    /// The names of the stack's services that exist.
    pub(super) services: BTreeSet<String>,
    /// The mounts with the data of those services and of removed ones.
    pub(super) mounts: Vec<DataMount>,
    /// The paths that the existing services mount.
    pub(super) mounted: BTreeSet<PathBuf>,
    pub(super) places: PlaceMap,
    /// Maps the paths in the checkouts of other stacks to their places.
    pub(super) foreign_places: PlaceMap,
}

impl Past {
    /// Takes the services and records of all stacks.
    pub fn new(stack: &str, services: &[Service], records: Vec<StackData>) -> Self {
        let mut past = Self::default();
        for record in records {
            if record.stack == stack {
                past.record = record;
            } else if let Some(directory) = &record.directory {
                for (relative, place) in record.places {
                    past.foreign_places.insert(joined(directory, &relative), place);
                }
            }
        }
        stack.clone_into(&mut past.record.stack);
        let mut writable = Vec::new();
        for Service { spec, .. } in services {
            if spec.annotations.labels.get(STACK_LABEL).is_some_and(|own| own == stack) {
                past.services.insert(spec.annotations.name.clone());
                past.mounts.extend(written_mounts(spec));
                past.mounted.extend(data_mounts(spec, |_| true).into_iter().filter_map(|mount| mount.path));
                writable.extend(data_mounts(spec, |mount| !mount.read_only));
            }
        }
        let removed = past.record.mounts.iter().filter(|mount| !past.services.contains(&mount.service));
        writable.extend(removed.clone().cloned());
        past.mounts.extend(removed.cloned());
        past.places = past.places_of(&writable);
        past
    }

    /// A rollback or an older command line may have changed a mount since the record was written, so what is mounted comes first.
    fn places_of(&self, mounts: &[DataMount]) -> PlaceMap {
        let managed = managed_directory(&self.record.stack);
        let mut places = self.record.places.clone();
        for mount in mounts {
            let (Some(path), Some(directory)) = (&mount.path, &mount.directory) else { continue };
            let is_managed = path.starts_with(&managed) && !path.starts_with(directory);
            let Some(relative) = relative_to(if is_managed { &managed } else { directory }, path) else { continue };
            let is_superseded = places.get(&relative).is_some_and(|place| {
                self.mounted.contains(place)
                    || !self.mounted.contains(path) && mounts.iter().any(|it| it.path.as_ref() == Some(place))
            });
            if !is_superseded && !self.record.places.values().any(|place| place == path) {
                places.insert(relative, path.clone());
            }
        }
        places
    }

    /// Returns the place of a path, which may also follow from that of a path above or below it.
    pub(super) fn place_of(&self, relative: &Path) -> Option<PathBuf> {
        // Any absolute path of a service looks like one that leaves the project.
        if has_parent_step(relative) {
            return self.places.get(relative).cloned().or_else(|| below(&self.record.places, relative));
        }
        below(&self.places, relative).or_else(|| above(&self.places, relative))
    }
}

/// Returns the place of a path that lies at or below a known one.
pub(super) fn below(places: &PlaceMap, path: &Path) -> Option<PathBuf> {
    path.ancestors().find_map(|outer| Some(joined(places.get(outer)?, path.strip_prefix(outer).ok()?)))
}

/// Returns the place of a path that lies above a known one.
pub(super) fn above(places: &PlaceMap, path: &Path) -> Option<PathBuf> {
    places.iter().find_map(|(inner, place)| without_end(place, inner.strip_prefix(path).ok()?))
}

pub(super) fn without_end(path: &Path, end: &Path) -> Option<PathBuf> {
    let start = path.ancestors().nth(end.components().count())?;
    path.ends_with(end).then(|| start.to_owned())
}

/// Returns `None` for the directory itself and for those above it, which hold the project's code.
pub(super) fn relative_to(directory: &Path, path: &Path) -> Option<PathBuf> {
    let directory = joined(Path::new("/"), directory);
    let mut steps = PathBuf::new();
    for outer in directory.ancestors() {
        if let Ok(rest) = path.strip_prefix(outer) {
            return rest.file_name().map(|_| steps.join(rest));
        }
        steps.push("..");
    }
    None
}

/// Joins two paths as a Compose file does, without looking at any link.
pub(super) fn joined(directory: &Path, relative: &Path) -> PathBuf {
    let mut path = PathBuf::new();
    for component in directory.join(relative).components() {
        if component == Component::ParentDir {
            path.pop();
        } else {
            path.push(component);
        }
    }
    path
}
