//! Decides where each volume of a restored swarm gets its data from, and checks whether the new machines already have
//! data under the same name.

use std::collections::BTreeMap;

use super::successors::{ResumePlan, StandbySwarm};
use crate::workload::volume::nodes::Peer;
use crate::workload::volume::restore::pick;
use skep_base::sys::time::wall_ms;
use skep_base::types::duration::ago;
use skep_base::types::size::binary_size;
use skep_base::types::workload::backup::repository::{GoodCopy, Part};
use skep_base::types::workload::backup::{BackupState, Method, Standby};
use skep_base::types::workload::volumes::paths::quoted;
use skep_base::types::workload::volumes::transfer::Subject;
use skep_base::types::workload::volumes::{Claim, path_of};
use skep_base::types::{Code, NodeId, Timestamp};
use skep_deploy::command::backup_jobs::list_copies;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::Failure;
use skep_deploy::command::progress::Progress;
use skep_manager::volumes::replicas;
use skep_manager::volumes::tied::overlap;

/// The volumes of the lost nodes, by the names of their claims.
pub type LostVolumes = BTreeMap<String, LostVolume>;

/// A volume or path of a lost node.
pub struct LostVolume {
    claim: Claim,
    /// The new node that gets the volume.
    successor: NodeId,
    source: DataSource,
    /// Whether the successor already has data under this name.
    pub has_data: bool,
}

/// Where the data of a lost volume comes from.
enum DataSource {
    /// The volume is restored from this copy.
    Copy(Box<GoodCopy>),
    /// The path is restored as part of the outer path with this name.
    Outer(String),
    /// The path has no copy. It gets the files of the overlapping path with this name, which was on another node.
    Shared(String),
    NoCopy,
    /// `--without` names the volume, so it is not restored.
    PassedOver,
    /// The volume belongs to a set of replicas, of which one has survived. It is not restored, because it must not go
    /// back in time.
    OtherReplicas,
}

impl LostVolume {
    /// Returns the copy that the volume itself is restored from.
    pub fn copy(&self) -> Option<&GoodCopy> {
        if let DataSource::Copy(copy) = &self.source { Some(copy) } else { None }
    }

    pub fn starts_empty(&self) -> bool {
        !self.has_data && !matches!(self.source, DataSource::Copy(_) | DataSource::Outer(_) | DataSource::Shared(_))
    }

    /// Whether the restore overwrites data that the successor has.
    pub fn replaces_data(&self) -> bool {
        self.has_data && self.copy().is_some()
    }

    /// Returns the text that follows the volume's name in the plan.
    pub fn describe(&self) -> String {
        let start = if self.has_data { "as that node has it" } else { "EMPTY" };
        match &self.source {
            DataSource::Copy(copy) => {
                let kind = if copy.method == Method::Dump { "dump" } else { "backup" };
                let age = ago(copy.time, Timestamp(wall_ms()));
                let end = if self.has_data { ", which REPLACES what that node has" } else { "" };
                format!("from the {kind} {:.8} made {age} ({}){end}", copy.snapshot, binary_size(copy.size_bytes))
            }
            DataSource::Outer(outer) => format!("with {outer}"),
            DataSource::Shared(other) => format!("which SHARES the files of {other}; --map keeps them apart"),
            DataSource::NoCopy => format!("{start}, without a backup"),
            DataSource::PassedOver => format!("{start}, because of --without"),
            DataSource::OtherReplicas => format!("{start}, and copies from the replicas that have survived"),
        }
    }
}

/// Decides the source of each volume of the lost nodes. `without` has the names of the volumes not to restore. Fails if
/// two volumes would overwrite each other.
pub fn find(
    context: &mut CommandContext,
    swarm: &StandbySwarm,
    plan: &ResumePlan,
    without: &[String],
) -> Result<LostVolumes, Failure> {
    let claims = context.client.records::<Claim>("", false, context.timeout)?;
    let claims: Vec<Claim> = claims.into_iter().map(|stored| stored.value).filter(|claim| !claim.is_place()).collect();
    if let Some(name) = without.iter().find(|name| claims.iter().all(|claim| claim.name != **name)) {
        return Err(Failure::refused(Code::NotFound, format!("no volume has the name {name}"))
            .with_hint("`skep volume ls` lists them"));
    }
    let states = context.client.records::<BackupState>("", false, context.timeout)?;
    let has_survived = |name: &String| {
        claims.iter().any(|claim| claim.name == *name && plan.kept.iter().any(|node| node.id == claim.node))
    };
    let mut living_sets = Vec::new();
    for service in &swarm.services {
        let set = replicas::all(service);
        if set.iter().any(has_survived) {
            living_sets.extend(set);
        }
    }

    let mut volumes = LostVolumes::new();
    for lost in &plan.lost {
        let Some((successor, _)) = lost.successor else { continue };
        let peer = Peer::named(context, &successor.to_string())?;
        let own = || claims.iter().filter(|claim| claim.node == lost.id);
        for claim in own() {
            let name = &claim.name;
            let state = states.iter().map(|stored| &stored.value).find(|state| state.part == Part::of_claim(name));
            // Two stacks that mount the same path have a claim each for the same data.
            let is_same = |other: &Claim| other.name == *name || other.lies_in(claim) && claim.lies_in(other);
            let has_inner = own().any(|other| other.name != *name && other.lies_in(claim));
            let source = if own().any(|other| without.contains(&other.name) && is_same(other)) {
                DataSource::PassedOver
            } else if living_sets.contains(name) {
                DataSource::OtherReplicas
            } else if has_inner && state.is_some_and(|state| state.is_left_out) {
                // The path was left out, so its copy is old. Restoring it would hide the newer copies of the paths
                // inside it.
                DataSource::NoCopy
            } else {
                newest_copy(context, &swarm.standby, name, state)?
                    .map_or(DataSource::NoCopy, |copy| DataSource::Copy(copy.into()))
            };

            let mut volume = LostVolume { claim: claim.clone(), successor, source, has_data: false };
            volume.has_data = ask_for_data(&peer, &volume, own())?;
            volumes.insert(name.clone(), volume);
        }
    }

    fold_nested(&mut volumes);
    for name in without {
        if let Some(LostVolume { source: DataSource::Outer(outer), has_data: true, .. }) = volumes.get(name) {
            let why = format!("{name} lies in {outer}, whose backup would replace what the node has there");
            return Err(with_skip_hint(Failure::refused(Code::FailedPrecondition, why), outer));
        }
    }
    check_collisions(&volumes)?;
    for service in &swarm.services {
        let copies: Vec<_> =
            replicas::all(service).iter().filter_map(|name| volumes.get(name)).map(LostVolume::copy).collect();
        if let Some(warning) = pick::set_warning(&service.spec.annotations.name, &copies) {
            context.ui.warn(&warning);
        }
    }
    Ok(volumes)
}

/// Asks the successor `peer` whether it already has data under the volume's name. `claims` are all claims of the lost
/// node. If the successor cannot tell, that is an error only for a volume that is to be restored.
fn ask_for_data<'a>(
    peer: &Peer,
    volume: &LostVolume,
    claims: impl Iterator<Item = &'a Claim>,
) -> Result<bool, Failure> {
    let name = &volume.claim.name;
    let settings = volume.copy().map(|copy| copy.settings.clone()).unwrap_or_default();
    let mut subject = Subject { name: name.clone(), settings, is_of_process: false };
    subject.follow_link(&volume.claim, claims);
    match peer.inspect(&subject, false) {
        Ok(found) => Ok(found.has_data()),
        Err(_) if volume.copy().is_none() => Ok(false),
        Err(status) => Err(with_skip_hint(status.into(), name)),
    }
}

/// Returns the newest copy of a volume that the restored lineage has made, or else the newest one of its nearest
/// ancestor. The copies of any other lineage have diverged, and cause only a warning.
///
/// Fails if `state` says that the volume was saved, and there is no such copy.
fn newest_copy(
    context: &mut CommandContext,
    standby: &Standby,
    name: &str,
    state: Option<&BackupState>,
) -> Result<Option<GoodCopy>, Failure> {
    let mut progress = Progress::new(&context.ui, false);
    progress.show(&format!("looking for backups of {name}"), Vec::new);
    let listed = list_copies(context, &Part::of_claim(name));
    progress.clear();
    let mut copies = pick::oldest_first(listed.map_err(|failure| with_skip_hint(failure, name))?);
    copies.retain(|copy| standby.until.is_none_or(|until| copy.time <= until));
    let mut lineages = std::iter::once(&standby.lineage).chain(&standby.ancestors);
    let own = lineages.find_map(|lineage| copies.iter().rfind(|copy| copy.lineage == *lineage));
    if own.is_none() && state.is_some_and(|state| state.last_good.is_some()) {
        let why = format!("{name} has been saved, but the repository lists no backup that belongs to this swarm");
        return Err(with_skip_hint(Failure::refused(Code::NotFound, why).with_hint("check the repository"), name));
    }

    let mut warnings: Vec<String> = pick::clock_warning(name, &copies).into_iter().collect();
    warnings.extend(own.and_then(|copy| copy.loss).map(|loss| loss.describe(name)));
    warnings.extend(state.and_then(|state| state.trials.failure_warning(name)));
    if own.is_some_and(|copy| copy.has_new_id) {
        warnings.push(format!(
            "the backup of {name} has a new id from restic; after `rewrite` or `repair` it may lack files"
        ));
    }
    if let Some(GoodCopy { snapshot, time, .. }) = copies.last().filter(|newest| Some(*newest) != own) {
        warnings.push(format!(
            "another swarm has made a newer backup of {name}, at {time}; `skep volume restore {} --at {snapshot:.8}` takes \
             that afterwards",
            quoted(name)
        ));
    }
    for warning in warnings {
        context.ui.warn(&warning);
    }
    Ok(own.cloned())
}

/// Changes the source of each path that another path's copy restores.
///
/// A path is restored with the outermost path around it that has a copy. If two stacks have that path, the newer copy
/// is taken.
fn fold_nested(volumes: &mut LostVolumes) {
    let mut nested = Vec::new();
    for (name, inner) in volumes.iter() {
        if let Some(outer) = outermost(volumes, &inner.claim)
            && outer.name != *name
        {
            nested.push((name.clone(), DataSource::Outer(outer.name.clone())));
        } else if inner.copy().is_none()
            && let Some(other) = colliding(volumes, inner)
        {
            nested.push((name.clone(), DataSource::Shared(other.claim.name.clone())));
        }
    }
    for (name, source) in nested {
        if let Some(volume) = volumes.get_mut(&name) {
            volume.source = source;
        }
    }
}

/// Returns the outermost path on the same node that contains `inner` and has a copy. That may be `inner` itself.
fn outermost<'a>(volumes: &'a LostVolumes, inner: &Claim) -> Option<&'a Claim> {
    let saved = volumes.values().filter_map(|outer| Some((&outer.claim, outer.copy()?.time)));
    let around = saved.filter(|(outer, _)| outer.node == inner.node && inner.lies_in(outer));
    let (outer, _) = around.min_by_key(|&(outer, time)| (path_of(&outer.name), std::cmp::Reverse(time)))?;
    Some(outer)
}

/// Returns a path of another former node that overlaps this one, and is restored to the same successor. The two nodes
/// may have had different data there.
fn colliding<'a>(volumes: &'a LostVolumes, LostVolume { claim, successor, .. }: &LostVolume) -> Option<&'a LostVolume> {
    let mut restored = volumes.values().filter(|other| other.copy().is_some() && other.successor == *successor);
    restored.find(|other| other.claim.node != claim.node && overlap(&other.claim.name, &claim.name))
}

/// Fails if the copies of two paths would overwrite each other on one successor.
fn check_collisions(volumes: &LostVolumes) -> Result<(), Failure> {
    for volume in volumes.values().filter(|volume| volume.copy().is_some()) {
        let claim = &volume.claim;
        if let Some(other) = colliding(volumes, volume) {
            let why = format!(
                "{} and {} were on different nodes, and would now overwrite each other",
                claim.name, other.claim.name
            );
            let hint = format!("--map {}=NODE keeps them apart", claim.hostname);
            return Err(with_skip_hint(Failure::refused(Code::FailedPrecondition, why).with_hint(hint), &claim.name));
        }
    }
    Ok(())
}

/// Adds to the failure's hint that `--without` skips the volume with this name.
fn with_skip_hint(failure: Failure, name: &str) -> Failure {
    let separator = if failure.hint.is_empty() { "" } else { "; " };
    let hint = format!("{}{separator}--without {} passes over the volume", failure.hint, quoted(name));
    failure.with_hint(hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each row has a path's name, its former node and the time of its copy. Returns the names of the paths that are
    /// downloaded, if all go to one new node.
    fn check(rows: &[(&str, u128, u64)]) -> Result<Vec<String>, Failure> {
        let mut volumes = LostVolumes::new();
        for &(name, node, time) in rows {
            let claim = Claim { name: name.to_owned(), node: NodeId(node), ..Claim::default() };
            let source = DataSource::Copy(Box::new(GoodCopy { time: Timestamp(time), ..GoodCopy::default() }));
            volumes.insert(name.to_owned(), LostVolume { claim, successor: NodeId(9), source, has_data: false });
        }
        fold_nested(&mut volumes);
        check_collisions(&volumes)?;
        volumes.retain(|_, volume| volume.copy().is_some());
        Ok(volumes.into_keys().collect())
    }

    #[test]
    fn the_overlapping_paths_of_one_node_come_back_once_and_those_of_two_are_kept_apart() {
        assert_eq!(check(&[("a:/p", 1, 5), ("b:/p", 1, 6), ("a:/p/q", 1, 7)]), Ok(vec!["b:/p".to_owned()]));
        assert!(
            check(&[("a:/p", 1, 5), ("b:/p/q", 2, 5)]).is_err_and(|failure| failure.hint.contains("--without a:/p"))
        );
    }
}
