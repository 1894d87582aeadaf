//! Decides whether an upgrade may begin, which node is next, and when a node is done.

use std::collections::BTreeMap;

use super::target::{Found, Setup, not_installed};
use super::view::{Member, Seat, Swarm, activity};
use crate::base::sys::order::Order as _;
use crate::base::types::size::binary_size;
use crate::base::types::{Index, NodeId};
use crate::front::command::exit::Failure;
use crate::front::install::{is_newer, refusal};

/// A machine that has answered.
#[derive(Clone, Debug)]
pub struct Candidate {
    pub host: String,
    pub is_local: bool,
    pub found: Found,
}

#[derive(Debug)]
pub struct Plan {
    /// One for each node of the swarm, in the order that is expected.
    pub steps: Vec<Step>,
    pub warnings: Vec<String>,
}

#[derive(Debug)]
pub struct Step {
    pub member: Member,
    /// The place of its machine among the candidates, and its name.
    pub host: Option<(usize, String)>,
    pub progress: Progress,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    Pending,
    /// It ran the new binary before this run.
    Current,
    Upgraded,
    Failed,
    LeftOut,
}

/// The plan, or every reason against it.
pub fn plan(
    swarm: &Swarm,
    candidates: &[Candidate],
    version: &str,
    binary_bytes: u64,
    has_hosts: bool,
) -> Result<Plan, Vec<Failure>> {
    let (mut covered, mut problems, mut warnings) = (BTreeMap::<NodeId, usize>::new(), Vec::new(), Vec::new());
    for (index, candidate) in candidates.iter().enumerate() {
        if candidate.is_local && candidate.found.setup == Setup::Other {
            warnings.push(format!("this machine is left out: {}", not_installed().message));
            continue;
        }
        let named = |failure: Failure| failure.while_attempting(|| format!("cannot upgrade {}", candidate.host));
        match check(swarm, &candidate.found, version, binary_bytes) {
            Ok(id) => match covered.insert(id, index).map(|earlier| (earlier, &candidates[earlier])) {
                // One list of all machines serves on every manager.
                Some((earlier, first)) if first.is_local => drop(covered.insert(id, earlier)),
                Some((_, first)) => {
                    problems.push(named(refusal(format!("it is the same node as {}", first.host), "name it once")));
                }
                None => {}
            },
            Err(failure) => problems.push(named(failure)),
        }
    }
    let step = |member: &Member| {
        let index = covered.get(&member.id).copied();
        let progress = match index {
            None => Progress::LeftOut,
            Some(index) if runs_new_binary(member, &candidates[index].found) => Progress::Current,
            Some(_) => Progress::Pending,
        };
        Step { member: member.clone(), host: index.map(|index| (index, candidates[index].host.clone())), progress }
    };
    let mut plan = Plan { steps: swarm.members.iter().map(step).collect(), warnings };
    plan.steps.order_by_key(|step| (step.member.seat, step.member.name.clone()));

    let is_old = |step: &&Step| step.progress == Progress::LeftOut && step.member.version != version;
    let (workers, managers): (Vec<&Member>, Vec<&Member>) =
        plan.steps.iter().filter(is_old).map(|step| &step.member).partition(|member| member.seat == Seat::Worker);
    if !has_hosts && workers.len() + managers.len() > 0 {
        let why = format!("no machine is named for {}", names(workers.iter().chain(&managers).copied()));
        problems.push(Failure::usage(why).with_hint("add USER@HOST for each; `skep install` upgrades one machine"));
    }
    let mut warnings = left_out_warnings(&workers, &managers, swarm.level);
    let pending = plan.pending();
    if let Some(manager) = swarm.managers().find(|manager| pending.contains(&manager.id)) {
        problems.extend(check_majority(swarm, manager).err());
        warnings.extend(small_swarm_warning(swarm.managers().count()).map(str::to_owned));
    }
    if !pending.is_empty() {
        problems.extend(swarm.activities.iter().cloned());
    }
    plan.warnings.append(&mut warnings);
    if problems.is_empty() { Ok(plan) } else { Err(problems) }
}

impl Plan {
    pub fn pending(&self) -> Vec<NodeId> {
        self.steps.iter().filter(|step| step.progress == Progress::Pending).map(|step| step.member.id).collect()
    }

    /// The place of the next step, by the roles that the nodes have now.
    pub fn next(&self, swarm: &Swarm) -> Option<usize> {
        let pending = self.steps.iter().enumerate().filter(|(_, step)| step.progress == Progress::Pending);
        pending.min_by_key(|(_, step)| swarm.member(step.member.id).ok().map(|it| it.seat)).map(|(index, _)| index)
    }
}

/// Whether the node's daemon may restart now. `Some` names the manager that must first take over as the leader.
pub fn clearance<'a>(swarm: &'a Swarm, id: NodeId, version: &str) -> Result<Option<&'a Member>, Failure> {
    let member = swarm.member(id)?;
    if let Some(activity) = swarm.activities.first() {
        return Err(activity.clone());
    }
    if member.seat != Seat::Worker {
        check_majority(swarm, member)?;
    }
    if !member.is_ready {
        return Err(unready("the managers do not hear from it"));
    }
    // An upgraded one, so that leadership moves only once.
    let followers = swarm.managers().filter(|it| it.seat == Seat::Follower && member.seat == Seat::Leader);
    Ok(followers.min_by_key(|follower| follower.version != version))
}

/// Whether the swarm has the node back, with all that it could do `before`.
pub fn check_return(swarm: &Swarm, before: &Member, version: &str) -> Result<(), Failure> {
    let now = swarm.member(before.id)?;
    if !now.is_ready || now.version != version || now.seat == Seat::Unreachable {
        return Err(unready("the managers have not heard from the new daemon"));
    }
    match before.executors.iter().find(|(name, was_ready)| **was_ready && now.executors.get(*name) != Some(&true)) {
        Some((name, _)) => Err(unready(&format!("its executor {name} cannot start tasks"))),
        None => Ok(()),
    }
}

/// Whether the machine runs the new binary, and a manager has applied the log up to `commit`.
pub fn check_machine(member: &Member, found: &Found, commit: Index) -> Result<(), Failure> {
    match &found.status {
        _ if !found.is_daemon_new => Err(unready("its daemon does not run the new binary")),
        _ if !runs_new_binary(member, found) => Err(unready("its shim has not executed the new binary")),
        None => Err(unready("its daemon does not answer")),
        Some(status) if status.state != "ready" => Err(unready(&format!("its state is \"{}\"", status.state))),
        Some(status) if member.seat != Seat::Worker && status.applied < commit => {
            Err(unready("it has not caught up with the log"))
        }
        Some(_) => Ok(()),
    }
}

/// A daemon without executors never connects to its shim, which therefore stays as it is.
fn runs_new_binary(member: &Member, found: &Found) -> bool {
    found.is_daemon_new && (!found.is_shim_behind || member.executors.is_empty())
}

/// Returns the machine's node.
fn check(swarm: &Swarm, found: &Found, version: &str, binary_bytes: u64) -> Result<NodeId, Failure> {
    if found.setup == Setup::Other {
        return Err(not_installed());
    }
    if found.is_installing {
        return Err(activity("an earlier run is still installing there".to_owned(), "wait until that has ended"));
    }
    let Some(status) = &found.status else {
        let hint = "run `systemctl start skep` there, or leave it out; `journalctl -u skep` there says why it stopped";
        return Err(activity("its daemon does not answer".to_owned(), hint));
    };
    if status.state == "locked" {
        return Err(refusal("it is locked", "run `skep unlock` there"));
    }
    let member = swarm.member(status.node_id).ok().filter(|_| status.cluster_id == swarm.id);
    let member = member.ok_or_else(|| refusal("it is not a node of this swarm", "leave it out"))?;
    if status.state != "ready" {
        return Err(unready(&format!("its state is \"{}\"", status.state)));
    }
    if let Some(newer) = [&status.version, &found.file_version].into_iter().find(|it| is_newer(it, version)) {
        let why = format!("it has skep {newer}, and the binary is the older {version}");
        return Err(refusal(why, "a node cannot be downgraded; use the newer binary"));
    }
    // The copy and the installed file may be on one file system.
    let needed = 2 * binary_bytes + SPARE_BYTES;
    if runs_new_binary(member, found) {
        Ok(member.id)
    } else if found.setup == Setup::Package {
        let hint = "install the new package there, which upgrades the node; then repeat this command for the others";
        Err(refusal("its binary belongs to the Debian package", hint))
    } else if found.free_bytes < needed {
        let why = format!("it has {} free, and needs {}", binary_size(found.free_bytes), binary_size(needed));
        Err(refusal(why, "make room in the user's home and in the directory of the installed skep"))
    } else {
        Ok(member.id)
    }
}

/// One or two managers have none to spare, so they need only be complete.
fn check_majority(swarm: &Swarm, leaving: &Member) -> Result<(), Failure> {
    if !swarm.managers().any(|manager| manager.seat == Seat::Leader) {
        return Err(activity("the swarm has no leader".to_owned(), "see `skep status`"));
    }
    let absent = Vec::from_iter(swarm.managers().filter(|it| it.seat == Seat::Unreachable && it.id != leaving.id));
    let count = swarm.managers().count();
    if absent.is_empty() || count - absent.len() - 1 > count / 2 {
        return Ok(());
    }
    let why = format!("the swarm cannot spare a manager while it lacks {}", names(absent.into_iter()));
    Err(activity(why, "start that manager, or remove it with `skep node rm --force NODE` if it is gone for good"))
}

const fn small_swarm_warning(managers: usize) -> Option<&'static str> {
    match managers {
        1 => Some("while the only manager restarts, tasks keep running, but commands fail and no task is replaced"),
        2 => Some(
            "two managers have no majority while either restarts: tasks keep running, but commands fail and no task is \
             replaced until it is back",
        ),
        _ => None,
    }
}

fn left_out_warnings(workers: &[&Member], managers: &[&Member], level: u32) -> Vec<String> {
    let consequences = [
        (workers, "a worker keeps its tasks, and gets none that need the new version".to_owned()),
        (managers, format!("the feature level stays at {level} until every manager is upgraded")),
    ];
    let named = consequences.into_iter().filter(|(members, _)| !members.is_empty());
    named.map(|(members, consequence)| format!("left out: {}; {consequence}", names(members.iter().copied()))).collect()
}

fn names<'a>(members: impl Iterator<Item = &'a Member>) -> String {
    let all = Vec::from_iter(members.map(|member| member.name.as_str()));
    match all.split_at_checked(MAX_NAMES) {
        Some((first, others @ [_, ..])) => format!("{} and {} more", first.join(", "), others.len()),
        _ => all.join(", "),
    }
}

pub fn unready(why: &str) -> Failure {
    activity(why.to_owned(), "see `skep doctor` and `journalctl -u 'skep*'` on that machine")
}

/// For the units, and for the log of the restarted daemon.
const SPARE_BYTES: u64 = 16 << 20;
const MAX_NAMES: usize = 10;

#[cfg(test)]
mod tests;
