//! The swarm, as the manager that answers sees it.

use std::collections::{BTreeMap, BTreeSet};

use skep_base::sys::time::wall_ms;
use skep_base::types::api::{Answer, DiskLevel, Filter, OLDEST_LEVEL, QueryKind, RaftState};
use skep_base::types::finding::Cause;
use skep_base::types::object::{Cluster, Node, NodeState, TaskState};
use skep_base::types::workload::revision::StackLease;
use skep_base::types::workload::tunnel::{Encryption, TunnelSettings};
use skep_base::types::workload::{Convergence, TaskFilter, TaskSummary};
use skep_base::types::{ClusterId, Code, Index, Kind, MemberRole, NodeId, Object, ObjectId};
use skep_deploy::command::context::{CommandContext, unexpected};
use skep_deploy::command::exit::{Failure, refusal};
use skep_deploy::command::nodes::member_reports;
use skep_manager::diagnosis::RECENT_RESTART_MS;
use skep_manager::orchestrator::record::Record;

#[derive(Clone, Debug)]
pub struct Swarm {
    pub id: ClusterId,
    pub level: u32,
    pub commit: Index,
    pub members: Vec<Member>,
    /// What forbids the restart of any daemon for now, such as a deploy that is under way.
    pub activities: Vec<Failure>,
    /// Whether the swarm encrypts its traffic, or an admin has chosen that it should not.
    pub has_chosen_encryption: bool,
}

#[derive(Clone, Debug)]
pub struct Member {
    pub id: NodeId,
    pub name: String,
    /// As the node has last stated them.
    pub version: String,
    /// A node that has never described itself counts as one at the floor.
    pub level: u32,
    pub seat: Seat,
    pub is_ready: bool,
    /// Whether each can start tasks.
    pub executors: BTreeMap<String, bool>,
}

/// In the order of the upgrade.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Seat {
    Worker,
    /// A manager to which this one has no connection.
    Unreachable,
    Follower,
    Leader,
}

impl Seat {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Worker => "worker",
            Self::Unreachable | Self::Follower => "manager",
            Self::Leader => "leader",
        }
    }
}

impl Swarm {
    /// Fails without a leader.
    pub fn read(context: &mut CommandContext) -> Result<Self, Failure> {
        let Answer::Status(status) = context.query(QueryKind::Status)? else { return Err(unexpected()) };
        if status.role == RaftState::Worker {
            return Err(refusal("this machine is a worker", "run the command on a manager"));
        }
        let Some(Object::Cluster(cluster)) = list(context, Kind::Cluster)?.pop() else { return Err(unexpected()) };
        let mut activities = activities(context, &cluster)?;
        let Answer::Raft(raft) = context.query(QueryKind::Raft)? else { return Err(unexpected()) };
        let is_short_of_room = |id| match id == status.node_id {
            true => raft.disk.level != DiskLevel::Ok,
            false => status.links.iter().any(|link| link.node_id == id && link.alive && link.disk_low),
        };
        let managers = member_reports(context)?;
        let findings = context.client.findings(context.timeout)?.findings;
        // Such a manager is reachable too, and of no use to a majority.
        for finding in findings.iter().filter(|finding| finding.cause == Cause::ManagerBehind) {
            activities.push(activity(finding.summary.clone(), "see `skep status`"));
        }
        let mut members = Vec::new();
        for object in list(context, Kind::Node)? {
            let Object::Node(node) = object else { continue };
            let manager = managers.iter().find(|manager| manager.node_id == node.id);
            if node.role != node.spec.desired_role || manager.is_some_and(|it| it.role != MemberRole::Voter) {
                let what = format!("node {} is changing its role", node.description.hostname);
                activities.push(activity(what, "see `skep node ls`; remove a node that is gone for good"));
            }
            // It is reachable, but may take no entries, and so is of no use to a majority.
            if manager.is_some() && is_short_of_room(node.id) {
                let what = format!("manager {} has little or no room for its log", node.description.hostname);
                activities.push(activity(what, "see `skep doctor` on that machine"));
            }
            let seat = match manager {
                None => Seat::Worker,
                Some(manager) if !manager.reachable => Seat::Unreachable,
                Some(manager) if manager.leader => Seat::Leader,
                Some(_) => Seat::Follower,
            };
            members.push(Member::of(&node, seat));
        }
        let has_chosen_encryption = TunnelSettings::is_chosen(&cluster);
        let level = cluster.feature_level;
        Ok(Self { id: cluster.id, level, commit: status.commit, members, activities, has_chosen_encryption })
    }

    pub fn member(&self, id: NodeId) -> Result<&Member, Failure> {
        let member = self.members.iter().find(|member| member.id == id);
        member.ok_or_else(|| refusal(format!("node {id} is not in the swarm any more"), "leave its machine out"))
    }

    pub fn managers(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.seat != Seat::Worker)
    }
}

impl Member {
    fn of(node: &Node, seat: Seat) -> Self {
        let description = &node.description;
        Self {
            id: node.id,
            name: description.hostname.clone(),
            version: description.engine_version.clone(),
            level: description.feature_level().unwrap_or(OLDEST_LEVEL),
            seat,
            is_ready: node.status.state == NodeState::Ready,
            executors: description.facts().executors.into_iter().map(|(name, state)| (name, state.is_ok())).collect(),
        }
    }
}

/// The tasks of one node. Jobs end by themselves, and are left out.
#[derive(Clone, Debug, Default)]
pub struct Tasks {
    /// The names of those that run and are meant to.
    pub running: BTreeMap<ObjectId, String>,
    /// The running ones whose slot has crashed of late.
    restarted: BTreeSet<ObjectId>,
    /// Those that have ended well.
    complete: BTreeSet<ObjectId>,
}

impl Tasks {
    fn of(summaries: Vec<TaskSummary>, now_ms: u64) -> Self {
        let mut tasks = Self::default();
        for TaskSummary { task, name, .. } in summaries {
            if task.status.state == TaskState::Complete {
                tasks.complete.insert(task.id);
            } else if task.desired_state == TaskState::Running && task.job_iteration.is_none() {
                let is_young = now_ms.saturating_sub(task.meta.created_at.0) < RECENT_RESTART_MS;
                if is_young && Record::of(&task).restarts.count > 0 {
                    tasks.restarted.insert(task.id);
                }
                tasks.running.insert(task.id, name);
            }
        }
        tasks
    }

    /// Returns the tasks that have failed or were stopped by `now`, apart from those that were crashing anyway.
    pub fn lost_by(&self, now: &Self) -> Vec<(&ObjectId, &String)> {
        let is_lost = |id: &ObjectId| !now.running.contains_key(id) && !now.complete.contains(id);
        self.running.iter().filter(|(id, _)| is_lost(id) && !self.restarted.contains(*id)).collect()
    }
}

pub fn tasks_on(context: &mut CommandContext, node: NodeId) -> Result<Tasks, Failure> {
    let states = vec![TaskState::Running, TaskState::Complete];
    let filter = TaskFilter::default().with_nodes(vec![node.to_string()]).with_states(states);
    Ok(Tasks::of(context.client.tasks(&filter, false, context.timeout)?, wall_ms()))
}

fn activities(context: &mut CommandContext, cluster: &Cluster) -> Result<Vec<Failure>, Failure> {
    let mut found = Vec::new();
    if cluster.root_ca.rotation.is_some() {
        found.push(activity("the root certificate is being replaced".to_owned(), "see `skep ca show`"));
    }
    if TunnelSettings::of(cluster).encryption == Encryption::Preparing {
        let hint = "if no command does that any more, repeat `skep cluster update --encrypt-traffic` with its value";
        found.push(activity("the encryption of traffic is being turned on or off".to_owned(), hint));
    }
    for summary in context.client.services(&Filter::default(), false, context.timeout)? {
        // One with an obstacle may never end, and must not keep the swarm from its upgrade.
        if matches!(&summary.update, Convergence::Converging { obstacle } if obstacle.is_empty()) {
            let name = &summary.service.spec.annotations.name;
            found
                .push(activity(format!("service {name} is being updated"), &format!("run `skep service wait {name}`")));
        }
    }
    for volume in context.client.volumes(false, context.timeout)? {
        if volume.claim.hold.is_some() {
            found.push(activity(format!("volume {} is being moved or replaced", volume.claim.name), WAIT));
        }
    }
    for lease in context.client.records::<StackLease>("", false, context.timeout)? {
        found.push(activity(format!("stack {} is being deployed", lease.value.stack), WAIT));
    }
    Ok(found)
}

pub fn activity(what: String, hint: &str) -> Failure {
    Failure::refused(Code::Unavailable, what).with_hint(hint)
}

fn list(context: &mut CommandContext, kind: Kind) -> Result<Vec<Object>, Failure> {
    Ok(context.client.list(kind, &Filter::default(), false, context.timeout)?)
}

const WAIT: &str = "wait until that has ended";

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::object::Task;

    /// Returns whether the end of a task counts against the upgrade.
    fn check(restarts: u64, age_ms: u64) -> bool {
        let mut record = Record::default();
        record.restarts.count = restarts;
        let mut task = Task { desired_state: TaskState::Running, ..Task::default() };
        task.status.state = TaskState::Running;
        task.annotations.labels = record.labels();
        let summary = TaskSummary::new(task, "web.1".to_owned(), String::new(), 0);
        !Tasks::of(vec![summary], age_ms).lost_by(&Tasks::default()).is_empty()
    }

    #[test]
    fn a_task_that_ends_stops_the_upgrade_unless_its_slot_was_crashing_before() {
        assert_eq!([check(0, 1000), check(2, 1000), check(2, RECENT_RESTART_MS)], [true, false, true]);
    }
}
