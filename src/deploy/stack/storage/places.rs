//! Turns the writable relative paths of a Compose project into absolute paths on a node. For example, `./data` might
//! become `/srv/shop/data`. That absolute path is called the node path.
//!
//! A checkout is one copy of the project's directory. A node path stays the same when the project is later deployed
//! from another checkout.
//!
//! If the checkout is on a node, a new node path lies in the checkout. Otherwise the node path lies in the directory
//! that skep manages for the stack. If `./data` is writable, then `./data/logs` lies inside the node path of `./data`,
//! even if services only read `./data/logs`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::Facts;
use super::past::{EarlierDeploys, PlaceMap, joined, place_by_child, place_by_parent, relative_to};
use crate::stack::node::Warnings;
use crate::stack::{ServiceDefinition, Stack};
use skep_base::sys::order::Order as _;
use skep_base::types::object::{Mount, MountKind, Runtime};
use skep_base::types::workload::survey::Found;
use skep_base::types::workload::volumes;
use skep_base::types::workload::volumes::paths::{self, DataMount, MANAGED_ROOT, StackData, has_parent_step, quoted};
use skep_base::types::{Code, NodeId, Status};
use skep_manager::volumes::mounts::host_path;

/// The absolute paths on the nodes that one deploy has chosen for the project's relative paths.
#[derive(Default)]
pub struct Places {
    by_path: PlaceMap,
    /// The node paths that the stack stops using. Each value describes the loss, which the user must confirm. The value
    /// is `None` if nothing is lost, because the old and the new path lead to the same directory.
    pub(super) moves: BTreeMap<PathBuf, Option<String>>,
    /// The new node paths for which the client has files of its own. The key is the node path. The value is where those
    /// files lie in the client's project directory.
    pub(super) own_files: BTreeMap<String, String>,
    /// The stack's new record, or `None` if it need not be written.
    pub(super) record: Option<StackData>,
}

/// Chooses an absolute path on the node for each relative path of a stack.
pub struct Placer<'a> {
    pub stack: &'a Stack,
    pub past: &'a EarlierDeploys,
    pub facts: &'a Facts,
}

/// One mount of a relative path.
struct RelativeMount<'a> {
    service: &'a ServiceDefinition,
    mount: &'a Mount,
    /// The mount's source, relative to the project's directory.
    relative: PathBuf,
    /// The mount's absolute path in the checkout, which is the copy of the project's directory that is being deployed.
    checkout: &'a Path,
}

/// One node's report on the two places where a mount's data could be. The old path is the node path that earlier
/// deploys have used. The other place is in the checkout, which is the project directory that is being deployed.
struct Copies<'a> {
    /// The node that has the claim on the old path, or else a node that has data there. `None` if there is neither.
    node: Option<NodeId>,
    /// What the node has at the old path, or `None` if the node has reported nothing there.
    at_old_path: Option<&'a Found>,
    /// What the node has at the mount's path in the checkout, or `None` if the node has reported nothing there.
    in_checkout: Option<&'a Found>,
}

impl Copies<'_> {
    /// Returns whether both paths exist, and lead to one directory when symbolic links are followed.
    fn are_one_directory(&self, old_path: &Path, checkout: &Path) -> bool {
        let Some(old_copy) = self.at_old_path else { return false };
        let Some(checkout_copy) = self.in_checkout else { return false };
        let real_old_path = old_copy.real_path.clone().unwrap_or_else(|| text(old_path));
        let real_checkout = checkout_copy.real_path.clone().unwrap_or_else(|| text(checkout));
        real_old_path == real_checkout
    }
}

impl<'a> Placer<'a> {
    /// Returns the paths to ask the nodes about before [`Self::decide`] runs. Also returns whether all nodes must be
    /// asked, which is necessary if the data could be on any node.
    pub fn paths_to_ask_about(&self) -> (BTreeSet<String>, bool) {
        let mut names = BTreeSet::new();
        let mut is_anywhere = false;
        for usage in self.relative_mounts() {
            // An error is ignored here, because `decide` reports the errors that matter.
            let former_path = self.former_place(&usage).unwrap_or_default();
            let stays_in_checkout = match &former_path {
                Some(former_path) => former_path == usage.checkout,
                None => self.facts.is_on_node,
            };
            if stays_in_checkout || !self.is_written(&usage) {
                continue;
            }
            // Ask about the path in the project directory, and about any path that earlier deploys have used.
            if !self.facts.ignores_checkout {
                names.insert(self.claim_name(usage.checkout));
            }
            if let Some(former_path) = former_path {
                if !self.is_in_use(&former_path) {
                    is_anywhere = true;
                }
                names.insert(self.claim_name(&former_path));
            } else {
                is_anywhere = true;
            }
        }
        (names, is_anywhere)
    }

    /// Chooses a path on the node for each relative path. The writable paths come first, and then the read-only ones.
    pub fn decide(&self, warnings: &mut Warnings) -> Result<Places, Status> {
        self.check_managed_sources()?;
        let mut places = Places::default();
        let (writable_mounts, read_only_mounts): (Vec<_>, Vec<_>) =
            self.relative_mounts().into_iter().partition(|usage| self.is_written(usage));

        // The mounts are sorted: `./data` is placed first, so that `./data/db` can then be placed inside it.
        for usage in &writable_mounts {
            let node_path = match place_by_parent(&places.by_path, &usage.relative) {
                Some(node_path) => node_path,
                None => self.place_for_writing(usage, &mut places, warnings)?,
            };
            places.by_path.insert(usage.relative.clone(), node_path);
        }
        // Only the writable paths are recorded.
        places.record = self.record(&places.by_path);

        let writable_places = places.by_path.clone();
        for usage in read_only_mounts {
            if let Some(node_path) = self.place_for_reading(&usage, &writable_places) {
                places.by_path.insert(usage.relative, node_path);
            }
        }
        Ok(places)
    }

    /// Returns the mounts of relative paths, sorted so that a directory comes before the paths inside it.
    fn relative_mounts(&self) -> Vec<RelativeMount<'a>> {
        let mut uses = Vec::new();
        for service in &self.stack.services {
            for mount in super::owners::mounts(&service.spec) {
                let Some(source) = host_path(mount) else { continue };
                if let Some(relative) = self.stack.relative_path(source) {
                    uses.push(RelativeMount { service, mount, relative, checkout: Path::new(source) });
                }
            }
        }
        uses.order_by_key(|usage| (usage.relative.clone(), usage.mount.read_only));
        uses
    }

    /// Returns whether any service writes to the path. The writer may be in a profile that is not active.
    fn is_written(&self, usage: &RelativeMount<'_>) -> bool {
        !usage.mount.read_only || self.stack.written_sources.iter().any(|source| source == usage.checkout)
    }

    /// Chooses the path on the node for a writable mount that does not lie inside another writable mount.
    fn place_for_writing(
        &self,
        usage: &RelativeMount<'_>,
        places: &mut Places,
        warnings: &mut Warnings,
    ) -> Result<PathBuf, Status> {
        if let Some(former_path) = self.former_place(usage)? {
            if former_path == usage.checkout {
                return Ok(former_path);
            }
            if self.is_in_use(&former_path) {
                return self.keep_or_move(usage, former_path, places, warnings);
            }
            // The stack no longer uses `former_path`. The stack returns to `former_path` if a node still has data
            // there, unless a node has data in the checkout too.
            if self.node_with_data(&former_path).is_some() && self.node_with_data(usage.checkout).is_none() {
                return Ok(former_path);
            }
        }

        let node_path = self.new_place(usage)?;
        if self.has_own_files(usage) {
            places.own_files.insert(text(&node_path), text(usage.checkout));
        }
        Ok(node_path)
    }

    /// Returns the path on the node that earlier deploys have used for this relative path, if any.
    fn former_place(&self, usage: &RelativeMount<'_>) -> Result<Option<PathBuf>, Status> {
        let service_name = &usage.service.spec.annotations.name;
        let target = Path::new(&usage.mount.target);
        let old_mount = self.past.mounts.iter().find(|old| old.service == *service_name && old.target == target);
        let old_path = old_mount.and_then(|mount| mount.path.as_ref());

        // The service already mounts the path in the project directory that is being deployed.
        if old_path.is_some_and(|path| path == usage.checkout) {
            return Ok(old_path.cloned());
        }
        // The stack's record or its mounts tell where the relative path lies.
        if let Some(known_path) = self.past.place_of(&usage.relative) {
            return Ok(Some(known_path));
        }
        // Nothing tells where the relative path lies, so the remaining cases are guesses.
        match old_mount {
            Some(old_mount) if self.is_former_directory_known(old_mount) => {
                // `old_mount` had another relative path, or else `place_of` would have found it. So `usage` is new.
                Ok(None)
            }
            Some(old_mount) => Ok(guess_place_by_ending(old_mount, &usage.relative)),
            None => self.place_by_claims(usage),
        }
    }

    /// Returns whether skep knows the project directory from which `old_mount` was deployed.
    fn is_former_directory_known(&self, old_mount: &DataMount) -> bool {
        let has_record = self.past.record.directory.is_some();
        if has_record {
            return true;
        }
        // Without a record, the only clue is the service's directory label, which can be missing or wrong. So the label
        // is trusted only if the mounted path lies inside the labelled directory.
        let Some(labelled_directory) = &old_mount.directory else { return false };
        old_mount.path.as_ref().is_some_and(|path| path.starts_with(labelled_directory))
    }

    /// Searches the stack's claims for the node path that `usage` had in earlier deploys. This finds the data of a
    /// service that was removed before the swarm kept records of stacks. Only the claims remain of such a service.
    fn place_by_claims(&self, usage: &RelativeMount<'_>) -> Result<Option<PathBuf>, Status> {
        let has_record = self.past.record.directory.is_some();
        if has_record {
            return Ok(None);
        }

        // A claim on `/old/data` is a candidate for `./data` or `../data`, unless the claim belongs to another mount.
        let suffix: PathBuf = usage.relative.iter().filter(|name| *name != "..").collect();
        let mut candidates = Vec::new();
        for path in self.claimed_paths() {
            let is_mounted = self.past.mounted.contains(path);
            let is_of_earlier_mount = self.past.mounts.iter().any(|old| old.path.as_deref() == Some(path));
            if is_mounted || is_of_earlier_mount {
                continue;
            }
            if path.ends_with(&suffix) && !self.fits_other_mount(path, &suffix) {
                candidates.push(path);
            }
        }

        match candidates[..] {
            [] => Ok(None),
            [path] => Ok(Some(path.to_owned())),
            [one, other, ..] => {
                let why = format!("the stack has had {} in both {} and {}", usage.spelling(), text(one), text(other));
                let probably_outdated = if one == usage.checkout { other } else { one };
                let name = quoted(&self.claim_name(probably_outdated));
                let hint = format!("free the outdated one, as with `skep volume rm {name}`; no file is deleted");
                Err(usage.refusal(why, hint))
            }
        }
    }

    /// Returns whether another mount in the Compose files is a better match for `claimed_path` than `suffix` is. For
    /// example, a mount of `./db/data` is a better match for `/old/db/data` than the suffix `data` is.
    fn fits_other_mount(&self, claimed_path: &Path, suffix: &Path) -> bool {
        let mounts = self.stack.services.iter().flat_map(|service| super::owners::mounts(&service.spec));
        for source in mounts.filter_map(host_path) {
            let is_better_match = if let Some(relative) = self.stack.relative_path(source) {
                let is_longer = relative != suffix && relative.ends_with(suffix);
                is_longer && claimed_path.ends_with(relative)
            } else {
                // The files give this source as an absolute path.
                claimed_path == Path::new(source)
            };
            if is_better_match {
                return true;
            }
        }
        false
    }

    /// Chooses between the path that the stack already uses on the node, and the mount's path in the checkout. The
    /// checkout is the project directory that is being deployed.
    ///
    /// The stack switches to the checkout in only two cases: both paths lead to one directory, or only the checkout
    /// still has the data. If both paths have data, the deploy is refused.
    fn keep_or_move(
        &self,
        usage: &RelativeMount<'_>,
        node_path: PathBuf,
        places: &mut Places,
        warnings: &mut Warnings,
    ) -> Result<PathBuf, Status> {
        let claim = self.facts.claim(&self.claim_name(&node_path));
        let data_node = claim.map(|claim| claim.node).or_else(|| self.node_with_data(&node_path));
        let copies = Copies {
            node: data_node,
            at_old_path: data_node.and_then(|node| self.found(node, &node_path)),
            in_checkout: data_node.and_then(|node| self.found(node, usage.checkout)),
        };

        if copies.are_one_directory(&node_path, usage.checkout) {
            // If `node_path` goes through a symbolic link, the stack switches to the checkout. The reason is that such
            // a link often lies in the directory of an older release, and that directory will be deleted.
            let goes_through_link = copies.at_old_path.is_some_and(|copy| copy.real_path.is_some());
            if goes_through_link && !self.facts.is_of_deployer {
                places.moves.insert(node_path, None);
                return Ok(usage.checkout.to_owned());
            }
            return Ok(node_path);
        }

        if let Some(checkout_node) = self.node_with_checkout(usage, &copies) {
            let loss = self.check_move(usage, &node_path, &copies, checkout_node)?;
            places.moves.insert(node_path, Some(loss));
            return Ok(usage.checkout.to_owned());
        }

        // No node has the path in the project directory, so the stack keeps the path that it already uses.
        if self.has_own_files(usage) {
            let written = usage.spelling();
            let old_path = text(&node_path);
            warnings.push(format!("the stack keeps {written} in {old_path}, so this machine's copy has no effect"));
        }
        Ok(node_path)
    }

    /// Returns a node on which `usage.checkout` exists, so that the mount could move there.
    ///
    /// Normally the node must have data in `usage.checkout`. An empty directory is enough only if the node has lost the
    /// old path, which earlier deploys have used.
    fn node_with_checkout(&self, usage: &RelativeMount<'_>, copies: &Copies<'_>) -> Option<NodeId> {
        if let Some(node) = self.node_with_data(usage.checkout) {
            return Some(node);
        }
        let has_old_path_vanished = copies.at_old_path.is_none();
        let has_empty_checkout = copies.in_checkout.is_some();
        if has_old_path_vanished && has_empty_checkout { copies.node } else { None }
    }

    /// Checks that a mount may move from `node_path` into the project directory on `checkout_node`. Returns a
    /// description of the move, which the user must confirm.
    fn check_move(
        &self,
        usage: &RelativeMount<'_>,
        node_path: &Path,
        copies: &Copies<'_>,
        checkout_node: NodeId,
    ) -> Result<String, Status> {
        let written = usage.spelling();
        let old_path = text(node_path);
        let new_path = text(usage.checkout);
        let hostname = self.facts.hostname(checkout_node);

        // Refuse if the move could leave data behind. A deployer may never move a mount.
        if self.old_path_may_have_data(copies) || self.facts.is_of_deployer {
            let why = format!("the stack keeps {written} in {old_path}, and {new_path} on {hostname} has data too");
            let hint = format!(
                "to keep the stack's data, run `mv {0} {0}.unused` on {hostname}; to use the other, an admin writes \
                 {new_path} in the file; code and settings follow the checkout if they are mounted with :ro",
                quoted(&new_path)
            );
            return Err(usage.refusal(why, hint));
        }
        let state = if copies.at_old_path.is_some() { "is empty" } else { "has vanished" };
        Ok(format!("{written} moves from {old_path}, which {state}, to {new_path} on {hostname}; nothing is copied"))
    }

    /// Returns whether the path that earlier deploys have used has data, or might have data on a node that has not
    /// answered.
    fn old_path_may_have_data(&self, copies: &Copies<'_>) -> bool {
        let has_answered = match copies.node {
            Some(node) => self.facts.has_answered(node),
            None => self.facts.silent.is_empty(),
        };
        let has_data = copies.at_old_path.is_some_and(|copy| !copy.is_empty);
        has_data || !has_answered
    }

    /// Chooses the path on the node for a relative path that the stack has not used before. If a node has the project
    /// directory, the path lies in that directory. Otherwise it lies in the directory that skep manages for the stack.
    fn new_place(&self, usage: &RelativeMount<'_>) -> Result<PathBuf, Status> {
        if let Some(shared) = self.foreign_place(usage) {
            return Ok(shared);
        }
        if self.belongs_in_checkout(usage) {
            return Ok(usage.checkout.to_owned());
        }

        let directory = paths::managed_directory(&self.stack.name);
        if has_parent_step(&usage.relative) {
            let why = format!("no node has {}, and a new path cannot leave {}", usage.spelling(), text(&directory));
            return Err(
                usage.refusal(why, "write a path inside the project, or the absolute path on the node".to_owned())
            );
        }
        Ok(directory.join(&usage.relative))
    }

    /// Returns whether a new path must lie in the project directory, instead of in the directory that skep manages.
    fn belongs_in_checkout(&self, usage: &RelativeMount<'_>) -> bool {
        let facts = self.facts;
        if facts.is_on_node {
            return true;
        }
        // Two kinds of mount use a directory that the user provides: a volume that binds one, and a shared mount.
        let is_volume = !matches!(usage.mount.kind, MountKind::Bind(_));
        if is_volume || volumes::is_shared(&usage.service.spec.annotations.labels, usage.mount) {
            return true;
        }
        // A path that a node already has stays where it is.
        let is_reported = facts.copies(&self.claim_name(usage.checkout)).next().is_some();
        is_reported || self.is_in_use(usage.checkout)
    }

    /// Returns the node path for a read-only mount. Returns `None` if the mount holds code, because code is mounted
    /// from the project directory.
    ///
    /// `of_writers` holds the node paths that were chosen for the writable mounts.
    fn place_for_reading(&self, usage: &RelativeMount<'_>, of_writers: &PlaceMap) -> Option<PathBuf> {
        if let Some(node_path) = place_by_parent(of_writers, &usage.relative) {
            return Some(node_path);
        }
        // The client has files at the mount's path, and no service writes to them. So the files are code.
        if self.has_own_files(usage) {
            return None;
        }
        if let Some(node_path) = place_by_child(of_writers, &usage.relative) {
            return Some(node_path);
        }
        if let Some(former_path) = self.past.place_of(&usage.relative)
            && self.is_in_use(&former_path)
        {
            return Some(former_path);
        }
        self.foreign_place(usage)
    }

    /// Returns the node path for a mount that reaches into another project, such as `../shop/uploads`. The answer comes
    /// from the record of the other project's stack.
    fn foreign_place(&self, usage: &RelativeMount<'_>) -> Option<PathBuf> {
        if has_parent_step(&usage.relative) { place_by_parent(&self.past.foreign_places, usage.checkout) } else { None }
    }

    /// Refuses a mount whose source begins with [`MANAGED_ROOT`] and contains `..`.
    fn check_managed_sources(&self) -> Result<(), Status> {
        for service in &self.stack.services {
            for mount in super::owners::mounts(&service.spec) {
                let source = Path::new(&mount.source);
                if source.starts_with(MANAGED_ROOT) && has_parent_step(source) {
                    let error = service.location.error(format!("{} has `..` below {MANAGED_ROOT}", text(source)));
                    let normalized_source = joined(Path::new("/"), source);
                    return Err(error.with_hint(format!("write {}", text(&normalized_source))));
                }
            }
        }
        Ok(())
    }

    /// Returns the stack's record, updated with the `decided` paths. Returns `None` if the record is unchanged, if the
    /// stack mounts no paths, or if this client cannot write records.
    fn record(&self, decided: &PlaceMap) -> Option<StackData> {
        let directory = self.stack.directory.as_ref()?;
        let mut mounts = self.stack.services.iter().flat_map(|service| super::owners::mounts(&service.spec));
        let has_paths = mounts.any(|mount| host_path(mount).is_some());
        if self.facts.is_of_deployer || !has_paths {
            return None;
        }

        let stored = &self.past.record;
        let mut places = self.past.places.clone();
        // An entry such as `../data` is kept only if the stored record already has it. Any other such entry was derived
        // from a deployed mount, whose source may have been an absolute path in the files.
        places.retain(|relative, _| !has_parent_step(relative) || stored.places.contains_key(relative));
        places.extend(decided.clone());
        let updated = StackData { directory: Some(directory.into()), places, ..stored.clone() };
        if updated == *stored { None } else { Some(updated) }
    }

    /// Returns whether the stack uses `node_path`. For example, `/srv/data` is in use in these cases:
    ///
    /// - The stack mounts or has claimed `/srv/data`, or something inside it such as `/srv/data/db`.
    /// - The stack mounts or has claimed the parent `/srv`, and `/srv` is the node path of a relative path.
    fn is_in_use(&self, node_path: &Path) -> bool {
        let mounted_paths = self.past.mounted.iter().map(PathBuf::as_path);
        for used_path in self.claimed_paths().chain(mounted_paths) {
            if used_path.starts_with(node_path) {
                return true;
            }
            let is_parent = node_path.starts_with(used_path);
            if is_parent && self.past.places.values().any(|place| place == used_path) {
                return true;
            }
        }
        false
    }

    /// Returns the paths for which this stack has claims.
    fn claimed_paths(&self) -> impl Iterator<Item = &Path> {
        // The claim of a path is named `STACK:PATH`.
        let stacks_and_paths = self.facts.claims.keys().filter_map(|name| name.split_once(':'));
        let of_this_stack = stacks_and_paths.filter(|(stack_name, _)| *stack_name == self.stack.name);
        of_this_stack.map(|(_, path)| Path::new(path))
    }

    /// Returns a node that has data at this path.
    fn node_with_data(&self, path: &Path) -> Option<NodeId> {
        let name = self.claim_name(path);
        let (node, _) = self.facts.copies(&name).find(|(_, copy)| !copy.is_empty)?;
        Some(node)
    }

    fn found(&self, node: NodeId, path: &Path) -> Option<&Found> {
        self.facts.found(node, &self.claim_name(path))
    }

    /// Returns whether the client's project directory has data at the mount's path.
    fn has_own_files(&self, usage: &RelativeMount<'_>) -> bool {
        self.facts.own_paths.contains(&text(usage.checkout))
    }

    /// Returns the name that a claim of this stack on `path` has.
    fn claim_name(&self, path: &Path) -> String {
        volumes::path_name(&self.stack.name, &text(path))
    }
}

impl Places {
    /// Replaces the relative sources of the stack's mounts by the paths that were chosen on the nodes.
    pub fn apply(&self, stack: &mut Stack, warnings: &mut Warnings) {
        // The services are taken out during the loop, so that they can change while the rest of `stack` is read.
        let mut services = std::mem::take(&mut stack.services);
        for ServiceDefinition { spec, .. } in &mut services {
            let Runtime::Container(container) = &mut spec.task.runtime else { continue };
            for mount in &mut container.mounts {
                let Some(source) = host_path(mount) else { continue };
                let Some(relative) = stack.relative_path(source) else { continue };
                let Some(node_path) = self.by_path.get(&relative) else { continue };
                set_host_path(mount, text(node_path));
            }
            self.warn_of_hidden_data(stack, &spec.annotations.name, &container.mounts, warnings);
        }
        stack.services = services;
    }

    /// Warns if a service mounts a directory of the project, but would miss some data inside it. For example, the
    /// service mounts `.`, while the stack keeps `./data` outside the project directory.
    fn warn_of_hidden_data(&self, stack: &Stack, service: &str, mounts: &[Mount], warnings: &mut Warnings) {
        let Some(directory) = stack.directory.as_deref().map(Path::new) else { return };
        for (relative, node_path) in &self.by_path {
            let checkout = joined(directory, relative);
            let mut relative_mounts = mounts.iter().filter(|mount| stack.relative_sources.contains(&mount.source));
            let Some(outer) = relative_mounts.find(|mount| checkout.starts_with(&mount.source)) else { continue };
            let sees_data = mounts.iter().any(|mount| !mount.source.is_empty() && node_path.starts_with(&mount.source));
            if !sees_data {
                warnings.push(format!(
                    "{service} does not see ./{} below {}, because the stack keeps it in {}; mount it too if it is needed",
                    text(relative),
                    outer.target,
                    text(node_path)
                ));
            }
        }
    }
}

impl Stack {
    /// Returns the path relative to the project, if the files have written `source` as a relative path.
    fn relative_path(&self, source: &str) -> Option<PathBuf> {
        let project_directory = self.directory.as_ref()?;
        let absolute_source = self.relative_sources.get(source)?;
        relative_to(Path::new(project_directory), Path::new(absolute_source))
    }
}

impl RelativeMount<'_> {
    /// Returns the relative path as a file would spell it, for messages.
    fn spelling(&self) -> String {
        if has_parent_step(&self.relative) { text(&self.relative) } else { format!("./{}", text(&self.relative)) }
    }

    fn refusal(&self, why: String, hint: String) -> Status {
        Status { code: Code::FailedPrecondition, ..self.service.location.error(why) }.with_hint(hint)
    }
}

/// Returns the node path of `old_mount` if that path ends with `relative`. This is a guess: an earlier mount of
/// `/old/data` was probably written as `./data`.
fn guess_place_by_ending(old_mount: &DataMount, relative: &Path) -> Option<PathBuf> {
    let mounted_path = old_mount.path.as_ref()?;
    if mounted_path.ends_with(relative) { Some(mounted_path.clone()) } else { None }
}

/// Sets the path on the node: the source of a bind mount, or the `device` of a volume that binds a directory.
fn set_host_path(mount: &mut Mount, path: String) {
    if let MountKind::Volume(volume) = &mut mount.kind {
        volume.driver.get_or_insert_default().options.insert("device".to_owned(), path);
    } else {
        mount.source = path;
    }
}

fn text(path: &Path) -> String {
    path.display().to_string()
}
