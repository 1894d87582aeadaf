//! Chooses a new node for each group of tied volumes, and finds out who has the directory of the backups.

use std::collections::BTreeSet;

use super::room::{Room, listed_reasons, mounts_any};
use super::view::View;
use crate::workload::volume::nodes::Peer;
use crate::workload::volume::relocate;
use skep_base::sys::order::Order as _;
use skep_base::types::NodeId;
use skep_base::types::object::Task;
use skep_base::types::workload::backup::Cause;
use skep_base::types::workload::backup::order::{Job, Outcome};
use skep_base::types::workload::volumes::{STACK_LABEL, VolumeSummary};
use skep_deploy::command::backup_jobs::{self, Runner, SHARE_DIRECTORY, can_be_asked};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::{Failure, refusal};

/// One `skep volume move`.
pub struct Move {
    /// The volumes and paths that are tied to each other. The first is pinned to the retiring node.
    pub names: Vec<String>,
    pub to: Peer,
    pub size_bytes: u64,
    /// The services that mount them.
    pub services: Vec<String>,
    /// The names under which the target has data of its own.
    pub replaced: Vec<String>,
    stacks: BTreeSet<String>,
}

/// The default stands for backups that are off, or that go to a server.
#[derive(Debug, Default)]
pub struct Backups {
    directory: Option<String>,
    /// The nodes that have the repositories in that directory.
    holders: BTreeSet<NodeId>,
    /// The retiring node has them, or cannot say.
    may_be_here: bool,
}

impl Backups {
    pub fn find(context: &mut CommandContext, view: &View) -> Self {
        let mut backups = Self { directory: backup_jobs::local_directory(context), ..Self::default() };
        if backups.directory.is_none() {
            return backups;
        }
        for node in view.others.iter().filter(|node| can_be_asked(node)) {
            let runner = Runner::new(context, node.id, &node.description.hostname);
            if matches!(runner.run(Job::Find, None), Ok(Outcome::Found(true))) {
                backups.holders.insert(node.id);
            }
        }
        backups.may_be_here = match Runner::new(context, view.node.id, view.name()).run(Job::Find, None) {
            Ok(outcome) => matches!(outcome, Outcome::Found(true)),
            Err(fault) => fault.cause != Cause::NoRestic,
        };
        backups
    }

    pub fn problem(&self, view: &View) -> Option<Failure> {
        if !self.may_be_here || !self.holders.is_empty() {
            return None;
        }
        let directory = self.directory.as_ref()?;
        Some(refusal(
            format!("the backups are in {directory} on {}, and no other node can open them", view.name()),
            format!("copy that directory to a node with restic (`skep install --backup`); or {SHARE_DIRECTORY}"),
        ))
    }
}

/// Returns the moves, and all names that are pinned or go along. Data that no node can take is added to `problems`.
pub fn plan(
    context: &mut CommandContext,
    view: &View,
    room: &mut Room,
    backups: &Backups,
    problems: &mut Vec<Failure>,
) -> (Vec<Move>, BTreeSet<String>) {
    let mut moves: Vec<Move> = Vec::new();
    let mut covered = BTreeSet::new();
    for volume in view.own_volumes() {
        if !covered.insert(volume.claim.name.clone()) {
            continue;
        }
        match choose(context, view, room, backups, volume, &moves) {
            Ok(chosen) => {
                covered.extend(chosen.names.iter().cloned());
                moves.push(chosen);
            }
            Err(failure) => problems.push(failure),
        }
    }
    (moves, covered)
}

/// The best node can save the data, has none under its names, and has the rest of its stack. Among equals it has the fewest tasks.
fn choose(
    context: &mut CommandContext,
    view: &View,
    room: &mut Room,
    backups: &Backups,
    volume: &VolumeSummary,
    earlier: &[Move],
) -> Result<Move, Failure> {
    let name = &volume.claim.name;
    let stacks = stacks_of(view, volume);
    let has_stack = |node: NodeId| {
        let is_planned = earlier.iter().any(|it| it.to.id == node && !it.stacks.is_disjoint(&stacks));
        is_planned || view.volumes.iter().any(|it| it.claim.node == node && !stacks_of(view, it).is_disjoint(&stacks))
    };
    let mut candidates = room.candidates(view);
    candidates.order_by_key(|node| (!backups.holders.contains(&node.id), !has_stack(node.id)));
    let mut best: Option<(Move, Vec<&Task>)> = None;
    let mut reasons = Vec::new();
    let mut hint = String::new();
    for node in candidates {
        let cannot_save = |id: NodeId| !backups.holders.contains(&id);
        if best.as_ref().is_some_and(|(it, _)| it.replaced.is_empty() || cannot_save(node.id) && !cannot_save(it.to.id))
        {
            break;
        }
        let to = Peer::of(context, node);
        let preview = match relocate::preview(context, &volume.claim, &to) {
            Ok(preview) => preview,
            Err(failure) => {
                if !reasons.contains(&failure.message) {
                    reasons.push(failure.message);
                }
                if hint.is_empty() {
                    hint = failure.hint;
                }
                continue;
            }
        };
        let tied: BTreeSet<String> = preview.plan.claims.iter().map(|claim| claim.name.clone()).collect();
        let tasks: Vec<&Task> = view.own_tasks().filter(|task| mounts_any(task, &tied)).collect();
        // The leader does not know what the earlier moves of this plan bring to that node.
        if let Some(obstacle) = room.obstacle(&tasks, node) {
            reasons.push(format!("{} {obstacle}", to.hostname));
            continue;
        }
        if best.is_none() || preview.replaced.is_empty() {
            let mut names = vec![name.clone()];
            names.extend(tied.into_iter().filter(|other| other != name));
            let services = preview.plan.users.into_iter().collect();
            let size_bytes = preview.size_bytes;
            best = Some((
                Move { names, to, size_bytes, services, replaced: preview.replaced, stacks: stacks.clone() },
                tasks,
            ));
        }
    }
    let Some((chosen, tasks)) = best else {
        let why = format!("no other node can take {name}: {}", listed_reasons(&reasons));
        let fallback = "add a node with `skep node add`, or change the services that mount it";
        return Err(refusal(why, if hint.is_empty() { fallback } else { &hint }));
    };
    room.take(&tasks, chosen.to.id);
    Ok(chosen)
}

/// Returns the stacks of the services that mount a volume.
fn stacks_of(view: &View, volume: &VolumeSummary) -> BTreeSet<String> {
    let services = view.services.summaries.iter().map(|summary| &summary.service.spec.annotations);
    let users = services.filter(|service| volume.services.contains(&service.name));
    users.filter_map(|service| service.labels.get(STACK_LABEL).cloned()).collect()
}
