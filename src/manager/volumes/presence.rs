//! Keeps a task from starting on a claimed directory that no longer leads to its data: it is missing, its disk is not
//! mounted, or it was emptied. The directory is the source of a bind mount, or the one that a volume binds. The node alone
//! checks a plain volume (`worker::oci::emptied`).
//!
//! The scheduler asks the node before each assignment, so that the task waits without using up its restarts. The node
//! checks the path again when it starts the task, because the scheduler also assigns a task whose node has not
//! answered.

use std::collections::{BTreeMap, BTreeSet};

use super::surveys::{Answers, Question};
use super::{Inquiries, claims, find, mounts, names};
use skep_base::types::ObjectId;
use skep_base::types::object::{NodeState, Task, TaskState};
use skep_base::types::workload::details::{TaskCause, TaskError};
use skep_base::types::workload::survey;
use skep_base::types::workload::volumes::paths::{Absence, ExpectedPaths};
use skep_base::types::workload::volumes::{self, Claim};
use skep_consensus::store::State;

/// Learns the mount points of the claimed paths of running tasks.
///
/// The scheduler usually learns a mount point when it asks the node before an assignment. It does not if the task
/// itself creates the path, or if an older release has started the task.
#[derive(Debug, Default)]
pub struct MountPoints {
    /// The running tasks that may have a claimed path whose mount point is unknown.
    tasks: BTreeSet<ObjectId>,
    /// The subset of `tasks` that the next call of `learn` asks about.
    due: BTreeSet<ObjectId>,
}

impl MountPoints {
    /// Begins to watch a task that mounts a directory of its node when it starts to run.
    pub fn task_changed(&mut self, old: Option<&Task>, new: &Task) {
        if is_running(new) && !old.is_some_and(is_running) && !directories(new).is_empty() {
            self.tasks.insert(new.id);
            self.due.insert(new.id);
        }
    }

    /// Returns whether [`Self::learn`] has work. `wakes_all` says that the caller will call [`Self::wake_all`] first.
    pub fn is_due(&self, wakes_all: bool) -> bool {
        !self.due.is_empty() || (wakes_all && !self.tasks.is_empty())
    }

    /// Makes the next call of [`Self::learn`] ask about this task, if the task is watched.
    pub fn wake(&mut self, task: ObjectId) {
        self.due.extend(self.tasks.get(&task));
    }

    pub fn wake_all(&mut self) {
        self.due.clone_from(&self.tasks);
    }

    /// Asks the nodes for the mount points of the due tasks. Stops at the first task whose claims get a new mount
    /// point, and returns those claims. The caller must store them, and call [`Self::wake_all`] after that write.
    pub fn learn(&mut self, now_ms: u64, state: &State, inquiries: &mut Inquiries) -> Vec<Claim> {
        while let Some(id) = self.due.pop_first() {
            let Some(learned) = ask(now_ms, state, id, inquiries) else {
                // The node has not answered yet. The task stays known, and its node is asked again later.
                continue;
            };
            if !learned.is_empty() {
                return learned;
            }
            // There is nothing more to learn about this task.
            self.tasks.remove(&id);
            inquiries.forget(id);
        }
        Vec::new()
    }
}

/// Returns the claims of the directories that must exist before the task starts.
pub fn expected(state: &State, task: &Task) -> Vec<Claim> {
    let claims = directories(task).into_keys().filter_map(|name| find(state, &name));
    claims.filter(|claim| claim.exists && claim.hold.is_none()).collect()
}

/// Returns what the task's node must check before it starts the task.
pub fn expected_on_node(state: &State, task: &Task) -> ExpectedPaths {
    let directories = directories(task);
    let mut paths = ExpectedPaths::new();
    for claim in expected(state, task).into_iter().filter(|claim| Some(claim.node) == task.node_id) {
        let key = if volumes::path_of(&claim.name).is_some() { &claim.name } else { directories[&claim.name] };
        paths.insert(key.clone(), claim.mount_point);
    }
    paths
}

/// Returns the directories of its node in which a task keeps data, each under the name that its claim would have.
fn directories(task: &Task) -> BTreeMap<String, &String> {
    let mut directories = BTreeMap::new();
    for (name, mount) in mounts::of(task) {
        if !volumes::is_disposable(&task.service_annotations.labels, mount) {
            directories.extend(mounts::host_path(mount).map(|path| (name, path)));
        }
    }
    if !directories.is_empty() {
        let claimable = names(task);
        directories.retain(|name, _| claimable.contains(name));
    }
    directories
}

/// Checks the task's paths against the nodes' answers. Returns the claims whose mount point has changed, or the reason
/// why the task must wait.
pub fn judge(state: &State, task: &Task, answers: &Answers) -> Result<Vec<Claim>, TaskError> {
    let expected = expected(state, task);
    let directories = directories(task);
    for claim in &expected {
        let Some(Some(survey)) = answers.get(&claim.node) else { continue };
        let found = survey.found.get(&claim.name);
        if let Some(absence) = Absence::for_task(task, directories[&claim.name], found, claim.mount_point.as_deref()) {
            let hostname = state.node(claim.node).map_or(&claim.hostname, |node| &node.description.hostname);
            return Err(TaskCause::PathVanished.with_error(absence.explain(&claim.name, hostname)));
        }
    }
    Ok(with_new_mount_points(expected.into_iter(), answers))
}

/// Asks a task's node for the mount points that the task's claims lack, and returns the claims with those filled in.
/// Returns an empty list if there is nothing to learn. Returns `None` if the node must be asked again later.
fn ask(now_ms: u64, state: &State, id: ObjectId, inquiries: &mut Inquiries) -> Option<Vec<Claim>> {
    let Some(task) = state.task(id).filter(|task| is_running(task)) else { return Some(Vec::new()) };
    let directories = directories(task);
    let mut unknown = claims(state, task);
    unknown.retain(|claim| directories.contains_key(&claim.name) && claim.mount_point.is_none());
    let Some(node) = unknown.first().map(|claim| claim.node) else { return Some(Vec::new()) };
    if state.node(node)?.status.state != NodeState::Ready {
        return None;
    }

    let sources = unknown.iter().map(|claim| claim.name.clone()).collect();
    let answers = inquiries.answers(now_ms, id, Question { sources, nodes: [node].into(), ..Question::default() })?;
    let reply = answers.get(&node)?.as_ref()?;
    let learned = with_new_mount_points(unknown.into_iter(), answers);

    // The answer comes from the node's shim, which is upgraded after the daemon. An old shim tells no mount points.
    let is_from_old_shim =
        reply.found.values().any(|found| found.mount_point.is_none() && found.kind != survey::SourceKind::Remote);
    if learned.is_empty() && is_from_old_shim {
        return None;
    }
    Some(learned)
}

/// Returns the claims whose mount point or real path has changed according to `answers`, with the new values filled in.
fn with_new_mount_points(claims: impl Iterator<Item = Claim>, answers: &Answers) -> Vec<Claim> {
    let mut changed = Vec::new();
    for claim in claims {
        let Some(Some(reply)) = answers.get(&claim.node) else { continue };
        let Some(found) = reply.found.get(&claim.name) else { continue };
        let mount_point = found.mount_point.clone().filter(|point| point.len() <= MAX_PATH_BYTES);
        let real_path = found.real_path.clone().filter(|path| path.len() <= MAX_PATH_BYTES);
        let is_new = claim.mount_point != mount_point || claim.real_path != real_path;
        if mount_point.is_some() && is_new {
            changed.push(Claim { mount_point, real_path, ..claim });
        }
    }
    changed
}

fn is_running(task: &Task) -> bool {
    task.status.state == TaskState::Running
}

/// The longest path that is stored in a claim. The text comes from a node, and the record of a claim must stay small.
const MAX_PATH_BYTES: usize = 1024;
