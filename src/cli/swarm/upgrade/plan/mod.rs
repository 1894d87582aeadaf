//! Decides whether an upgrade or a reboot may begin, which node is next, and when a node is done.

use std::collections::BTreeMap;

use super::target::{Found, Setup, Status, not_installed};
use super::view::{Member, Seat, Swarm, activity};
use skep_base::sys::order::Order as _;
use skep_base::types::api::{FEATURE_LEVEL, ReportedState};
use skep_base::types::size::binary_size;
use skep_base::types::{Index, NodeId, floor};
use skep_daemon::setup::is_newer;
use skep_deploy::command::exit::{Failure, refusal};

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
    /// Its turn ends this command.
    pub is_last: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    Pending,
    /// It ran the new binary before this run.
    Current,
    Done,
    /// It is about to reboot, and takes this command along.
    Begun,
    Failed,
    LeftOut,
}

/// The plan of an upgrade, or every reason against it.
pub fn plan(
    swarm: &Swarm,
    candidates: &[Candidate],
    version: &str,
    binary_bytes: u64,
    has_hosts: bool,
) -> Result<Plan, Vec<Failure>> {
    let mut warnings = Vec::new();
    let is_no_node = |candidate: &Candidate| candidate.is_local && candidate.found.setup == Setup::Other;
    if candidates.iter().any(is_no_node) {
        warnings.push(format!("this machine is left out: {}", not_installed().message));
    }
    let named = candidates.iter().enumerate().filter(|(_, candidate)| !is_no_node(candidate));
    let (covered, mut problems) = cover(named, "upgrade", |found| check_upgrade(swarm, found, version, binary_bytes));
    problems.extend(below_the_floor(swarm));
    let step = |member: &Member| {
        let index = covered.get(&member.id).copied();
        let progress = match index {
            None => Progress::LeftOut,
            Some(index) if runs_new_binary(member, &candidates[index].found) => Progress::Current,
            Some(_) => Progress::Pending,
        };
        let host = index.map(|index| (index, candidates[index].host.clone()));
        Step { member: member.clone(), host, progress, is_last: false }
    };
    let mut plan = Plan { steps: swarm.members.iter().map(step).collect(), warnings };
    plan.steps.order_by_key(|step| (step.member.seat, step.member.name.clone()));

    let is_old = |step: &&Step| step.progress == Progress::LeftOut && step.member.version != version;
    let (workers, managers): (Vec<&Member>, Vec<&Member>) =
        plan.steps.iter().filter(is_old).map(|step| &step.member).partition(|member| member.seat == Seat::Worker);
    if !has_hosts && workers.len() + managers.len() > 0 {
        let why = format!("no machine is named for {}", names(workers.iter().chain(&managers).copied()));
        let hint = "name each other machine of the swarm as USER@HOST; `skep install` upgrades one machine";
        problems.push(Failure::usage(why).with_hint(hint));
    }
    let mut warnings = left_out_warnings(&workers, &managers, swarm.level);
    let pending = plan.steps.iter().filter(|step| step.progress == Progress::Pending);
    let has_package = |step: &&Step| candidates[covered[&step.member.id]].found.setup == Setup::Package;
    let packaged: Vec<&Member> = pending.filter(has_package).map(|step| &step.member).collect();
    if !packaged.is_empty() {
        warnings.push(format!(
            "this replaces the binary of the Debian package on {}; dpkg lists the former version until you install the new \
             package there, and reinstalling the former one would bring its binary back",
            names(packaged.into_iter())
        ));
    }
    plan.warnings.append(&mut warnings);
    plan.checked(swarm, problems, small_swarm_warning(swarm.managers().count()))
}

/// Returns a refusal for each node that the upgraded managers would turn away, also for one that is left out or down. A swarm
/// at this build's level already turns such a node away, so the upgrade changes nothing for it.
fn below_the_floor(swarm: &Swarm) -> Vec<Failure> {
    if swarm.level >= FEATURE_LEVEL {
        return Vec::new();
    }
    let refusal_of = |member: &Member| {
        let failure = Failure::from(floor::check(format_args!("node {}", member.name), member.level).err()?);
        if member.is_ready {
            return Some(failure);
        }
        let hint =
            format!("if it is gone for good, run `skep node rm --force {}`; otherwise {}", member.name, failure.hint);
        Some(failure.with_hint(hint))
    };
    swarm.members.iter().filter_map(refusal_of).collect()
}

/// Returns the version that all binaries have. Each is given by its processor and its version.
pub fn common_version(binaries: &[(&str, String)]) -> Result<Option<String>, Failure> {
    let Some((first, version)) = binaries.first() else { return Ok(None) };
    if let Some((other, other_version)) = binaries.iter().find(|(_, it)| it != version) {
        let why = format!("the binary for {first} is skep {version}, and that for {other} is skep {other_version}");
        return Err(refusal(why, "give binaries of one version"));
    }
    Ok(Some(version.clone()))
}

/// The plan of a reboot, or every reason against it. It has steps only for the named machines.
pub fn plan_reboot(swarm: &Swarm, candidates: &[Candidate]) -> Result<Plan, Vec<Failure>> {
    let (covered, problems) = cover(candidates.iter().enumerate(), "reboot", |found| {
        let member = check_node(swarm, found)?;
        match found.is_disabled {
            true => Err(refusal("its daemon would not start after a boot", "run `systemctl enable skep` there")),
            false => Ok(member.id),
        }
    });
    let mut steps = Vec::new();
    for member in &swarm.members {
        let Some(&index) = covered.get(&member.id) else { continue };
        let Candidate { host, is_local, .. } = &candidates[index];
        let host = Some((index, host.clone()));
        steps.push(Step { member: member.clone(), host, progress: Progress::Pending, is_last: *is_local });
    }
    steps.order_by_key(|step| (step.is_last, step.member.seat, step.member.name.clone()));
    let warning = match swarm.managers().count() {
        1 => Some("while the only manager reboots, commands fail and no task is replaced"),
        2 => Some(
            "two managers have no majority while either reboots: commands fail and no task is replaced until it is back; if it \
             stays away, `skep recover` on the other makes that the only manager",
        ),
        _ => None,
    };
    Plan { steps, warnings: Vec::new() }.checked(swarm, problems, warning)
}

/// Returns the place of each node's machine among the candidates, and the machines that `check` refuses.
fn cover<'a>(
    candidates: impl Iterator<Item = (usize, &'a Candidate)>,
    verb: &str,
    check: impl Fn(&Found) -> Result<NodeId, Failure>,
) -> (BTreeMap<NodeId, usize>, Vec<Failure>) {
    let mut covered = BTreeMap::<NodeId, (usize, &Candidate)>::new();
    let mut problems = Vec::new();
    for (index, candidate) in candidates {
        let named = |failure: Failure| failure.while_attempting(|| format!("cannot {verb} {}", candidate.host));
        match check(&candidate.found) {
            Ok(id) => {
                let (earlier, first) = *covered.entry(id).or_insert((index, candidate));
                // This machine may be named too, so that one list of all machines serves on every manager.
                if earlier != index && !first.is_local {
                    problems.push(named(refusal(format!("it is the same node as {}", first.host), "name it once")));
                }
            }
            Err(failure) => problems.push(named(failure)),
        }
    }
    (covered.into_iter().map(|(id, (index, _))| (id, index)).collect(), problems)
}

impl Plan {
    /// Adds what the swarm has against the plan. `warning` applies if a manager has a turn.
    fn checked(
        mut self,
        swarm: &Swarm,
        mut problems: Vec<Failure>,
        warning: Option<&str>,
    ) -> Result<Self, Vec<Failure>> {
        let pending = self.pending();
        if let Some(manager) = swarm.managers().find(|manager| pending.contains(&manager.id)) {
            problems.extend(check_majority(swarm, manager).err());
            self.warnings.extend(warning.map(str::to_owned));
        }
        if !pending.is_empty() {
            problems.extend(swarm.activities.iter().cloned());
        }
        if problems.is_empty() { Ok(self) } else { Err(problems) }
    }

    pub fn pending(&self) -> Vec<NodeId> {
        self.steps.iter().filter(|step| step.progress == Progress::Pending).map(|step| step.member.id).collect()
    }

    /// The place of the next step, by the roles that the nodes have now.
    pub fn next(&self, swarm: &Swarm) -> Option<usize> {
        let pending = self.steps.iter().enumerate().filter(|(_, step)| step.progress == Progress::Pending);
        let seat = |step: &Step| swarm.member(step.member.id).ok().map(|member| member.seat);
        pending.min_by_key(|(_, step)| (step.is_last, seat(step))).map(|(index, _)| index)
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
    if !found.is_daemon_new {
        return Err(unready("its daemon does not run the new binary"));
    }
    if !runs_new_binary(member, found) {
        return Err(unready("its shim has not executed the new binary"));
    }
    check_caught_up(member, found, commit)
}

/// Whether the daemon is ready, and a manager has applied the log up to `commit`.
pub fn check_caught_up(member: &Member, found: &Found, commit: Index) -> Result<(), Failure> {
    if check_daemon(found)?.applied < commit && member.seat != Seat::Worker {
        return Err(unready("it has not caught up with the log"));
    }
    Ok(())
}

/// Returns the status of a daemon that is ready.
pub fn check_daemon(found: &Found) -> Result<&Status, Failure> {
    match &found.status {
        None => Err(unready("its daemon does not answer")),
        Some(status) if !status.is_in(ReportedState::Ready) => {
            Err(unready(&format!("its state is \"{}\"", status.state)))
        }
        Some(status) => Ok(status),
    }
}

/// A daemon without executors never connects to its shim, which therefore stays as it is.
fn runs_new_binary(member: &Member, found: &Found) -> bool {
    found.is_daemon_new && (!found.is_shim_behind || member.executors.is_empty())
}

/// Returns the machine's node.
fn check_node<'a>(swarm: &'a Swarm, found: &Found) -> Result<&'a Member, Failure> {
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
    if status.is_in(ReportedState::Locked) {
        return Err(refusal("it is locked", "run `skep unlock` there"));
    }
    let member = if status.cluster_id == swarm.id { swarm.member(status.node_id).ok() } else { None };
    let member = member.ok_or_else(|| refusal("it is not a node of this swarm", "leave it out"))?;
    check_daemon(found)?;
    Ok(member)
}

/// Returns the machine's node.
fn check_upgrade(swarm: &Swarm, found: &Found, version: &str, binary_bytes: u64) -> Result<NodeId, Failure> {
    let member = check_node(swarm, found)?;
    let status = check_daemon(found)?;
    if let Some(newer) = [&status.version, &found.file_version].into_iter().find(|it| is_newer(it, version)) {
        let why = format!("it has skep {newer}, and the binary is the older {version}");
        return Err(refusal(why, "a node cannot be downgraded; use the newer binary"));
    }
    // The copy and the installed file may be on one file system.
    let needed = 2 * binary_bytes + SPARE_BYTES;
    if !runs_new_binary(member, found) && found.free_bytes < needed {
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
    let absent: Vec<_> = swarm.managers().filter(|it| it.seat == Seat::Unreachable && it.id != leaving.id).collect();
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
    let all: Vec<_> = members.map(|member| member.name.as_str()).collect();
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
