//! Collects what earlier deploys reveal about the data of a stack: its mounts, and where on the node each relative path
//! lies.
//!
//! The stack's record in the swarm lists those paths. Without a record, the paths are derived from the services. Each
//! service has a label that gives the project's directory.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use skep_base::types::object::Service;
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::workload::volumes::paths::{DataMount, StackData, has_parent_step, managed_directory};
use skep_manager::volumes::stacks::{data_mounts, written_mounts};

/// Maps paths relative to the project to paths on a node.
pub(super) type PlaceMap = BTreeMap<PathBuf, PathBuf>;

/// The mounts and paths that earlier deploys of one stack have used.
#[derive(Default)]
pub struct EarlierDeploys {
    /// The stack's record in the swarm. If the swarm has none, only the stack's name is filled in.
    pub(super) record: StackData,
    /// The names of the stack's services that exist.
    pub(super) services: BTreeSet<String>,
    /// The mounts with data, both of the existing services and of removed ones.
    pub(super) mounts: Vec<DataMount>,
    /// The paths that the existing services mount.
    pub(super) mounted: BTreeSet<PathBuf>,
    /// Maps each relative path of the stack to its absolute path on the node.
    pub(super) places: PlaceMap,
    /// Where the other stacks keep their data. A key is an absolute path in another stack's project directory. Its
    /// value is the path that the other stack uses on the node.
    pub(super) foreign_places: PlaceMap,
}

impl EarlierDeploys {
    /// Collects what earlier deploys of `stack` have mounted. `services` and `records` cover all stacks of the swarm.
    pub fn new(stack: &str, services: &[Service], records: Vec<StackData>) -> Self {
        let mut past = Self::default();

        // Take the stack's own record, and the paths that the other stacks have recorded.
        for record in records {
            if record.stack == stack {
                past.record = record;
            } else if let Some(directory) = &record.directory {
                for (relative, node_path) in record.places {
                    past.foreign_places.insert(joined(directory, &relative), node_path);
                }
            }
        }
        // The record needs the stack's name even if the swarm has no record yet.
        past.record.stack = stack.to_owned();

        // Add the mounts of the stack's existing services.
        let mut writable_mounts = Vec::new();
        for Service { spec, .. } in services {
            if spec.annotations.labels.get(STACK_LABEL).is_some_and(|owner| owner == stack) {
                past.services.insert(spec.annotations.name.clone());
                past.mounts.extend(written_mounts(spec));
                let all_mounts = data_mounts(spec, |_| true);
                past.mounted.extend(all_mounts.into_iter().filter_map(|mount| mount.path));
                writable_mounts.extend(data_mounts(spec, |mount| !mount.read_only));
            }
        }

        // Add the mounts of removed services, which only the record knows.
        for mount in &past.record.mounts {
            if !past.services.contains(&mount.service) {
                writable_mounts.push(mount.clone());
                past.mounts.push(mount.clone());
            }
        }

        past.places = past.places_of(&writable_mounts);
        past
    }

    /// Maps each relative path to its path on the node, using the stack's record and the writable `mounts`. A mount
    /// overrides the record, because a rollback or an older client can change mounts without updating the record.
    fn places_of(&self, mounts: &[DataMount]) -> PlaceMap {
        let mut places = self.record.places.clone();
        for mount in mounts {
            let Some(path) = &mount.path else { continue };
            let Some(project_directory) = &mount.directory else { continue };
            let Some(relative) = self.relative_path_of(path, project_directory) else { continue };

            let is_recorded = self.record.places.values().any(|recorded_path| recorded_path == path);
            let is_outranked = places.get(&relative).is_some_and(|known_path| self.outranks(known_path, path, mounts));
            if !is_recorded && !is_outranked {
                places.insert(relative, path.clone());
            }
        }
        places
    }

    /// Returns `path` relative either to the project's directory, or to the directory that skep manages for the stack.
    fn relative_path_of(&self, path: &Path, project_directory: &Path) -> Option<PathBuf> {
        let managed_root = managed_directory(&self.record.stack);
        let is_managed = path.starts_with(&managed_root) && !path.starts_with(project_directory);
        if is_managed { relative_to(&managed_root, path) } else { relative_to(project_directory, path) }
    }

    /// Returns whether `known_path` is preferred to `other_path`, when both stand for the same relative path. `mounts`
    /// has the writable mounts of existing and removed services.
    fn outranks(&self, known_path: &Path, other_path: &Path, mounts: &[DataMount]) -> bool {
        // Prefer a path that an existing service mounts.
        if self.mounted.contains(known_path) {
            return true;
        }
        if self.mounted.contains(other_path) {
            return false;
        }
        // Neither path is mounted now. The known path wins if a removed service has mounted it.
        mounts.iter().any(|mount| mount.path.as_deref() == Some(known_path))
    }

    /// Returns where on the node a relative path lies. The answer can also be derived from a parent or a child path.
    pub(super) fn place_of(&self, relative: &Path) -> Option<PathBuf> {
        if has_parent_step(relative) {
            if let Some(node_path) = self.places.get(relative) {
                return Some(node_path.clone());
            }
            // For a path with `..`, trust only the parents in the record. `self.places` also has entries that were
            // derived from mounts. There, any absolute source outside the project appears as a path with `..`, even if
            // the user never wrote a relative path.
            return place_by_parent(&self.record.places, relative);
        }
        if let Some(node_path) = place_by_parent(&self.places, relative) {
            return Some(node_path);
        }
        place_by_child(&self.places, relative)
    }
}

/// Translates `path` through its own entry in `places`, or through that of its nearest parent. If `data` maps to
/// `/srv/data`, then `data/db` becomes `/srv/data/db`.
pub(super) fn place_by_parent(places: &PlaceMap, path: &Path) -> Option<PathBuf> {
    for ancestor in path.ancestors() {
        if let Some(node_path) = places.get(ancestor)
            && let Ok(rest) = path.strip_prefix(ancestor)
        {
            return Some(joined(node_path, rest));
        }
    }
    None
}

/// Translates `path` through the entry of a child in `places`. If `data/db` maps to `/srv/data/db`, then `data` becomes
/// `/srv/data`.
pub(super) fn place_by_child(places: &PlaceMap, path: &Path) -> Option<PathBuf> {
    for (child, child_on_node) in places {
        // In the example, the suffix is `db`.
        let Ok(suffix) = child.strip_prefix(path) else { continue };
        if let Some(node_path) = without_end(child_on_node, suffix) {
            return Some(node_path);
        }
    }
    None
}

/// Removes the suffix `end` from `path`. Returns `None` if `path` does not end with `end`.
pub(super) fn without_end(path: &Path, end: &Path) -> Option<PathBuf> {
    if !path.ends_with(end) {
        return None;
    }
    let levels_up = end.components().count();
    path.ancestors().nth(levels_up).map(Path::to_owned)
}

/// Returns `path` relative to `directory`, with `..` where needed.
///
/// Returns `None` if `path` is `directory` itself or a parent of `directory`. Such a path holds the project's code.
pub(super) fn relative_to(directory: &Path, path: &Path) -> Option<PathBuf> {
    let directory = joined(Path::new("/"), directory);
    // Climb from `directory` until an ancestor contains `path`. Each level adds one `..`.
    let mut way_up = PathBuf::new();
    for ancestor in directory.ancestors() {
        if let Ok(way_down) = path.strip_prefix(ancestor) {
            let is_below_ancestor = way_down.file_name().is_some();
            return if is_below_ancestor { Some(way_up.join(way_down)) } else { None };
        }
        way_up.push("..");
    }
    None
}

/// Joins two paths and resolves `..` as a Compose file does, without following any link.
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
