//! The swarm, as the manager of this machine sees it.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::types::api::{Answer, DiskLevel, Filter, QueryKind, RaftState};
use crate::base::types::object::{Cluster, Node, NodeState, TaskState};
use crate::base::types::workload::revision::StackLease;
use crate::base::types::workload::tunnel::{Encryption, TunnelSettings};
use crate::base::types::workload::{Convergence, TaskFilter};
use crate::base::types::{ClusterId, Code, Index, Kind, MemberRole, NodeId, Object, ObjectId};
use crate::front::command::context::{CommandContext, unexpected};
use crate::front::command::exit::Failure;
use crate::front::command::nodes::member_reports;
use crate::front::install::refusal;

#[derive(Clone, Debug)]
pub struct Swarm {
    pub id: ClusterId,
    pub level: u32,
    pub commit: Index,
    pub members: Vec<Member>,
    /// What forbids the restart of any daemon for now, such as a deploy that is under way.
    pub activities: Vec<Failure>,
}

#[derive(Clone, Debug)]
pub struct Member {
    pub id: NodeId,
    pub name: String,
    /// As the node has last stated them.
    pub version: String,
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
        let (managers, mut members) = (member_reports(context)?, Vec::new());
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
        Ok(Self { id: cluster.id, level: cluster.feature_level, commit: status.commit, members, activities })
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
            level: description.feature_level().unwrap_or_default(),
            seat,
            is_ready: node.status.state == NodeState::Ready,
            executors: description.facts().executors.into_iter().map(|(name, state)| (name, state.is_ok())).collect(),
        }
    }
}

/// The names of the node's tasks that run and are meant to, and the ids of those that have ended well. Jobs end by themselves,
/// and are in neither.
pub fn tasks_on(
    context: &mut CommandContext,
    node: NodeId,
) -> Result<(BTreeMap<ObjectId, String>, BTreeSet<ObjectId>), Failure> {
    let states = vec![TaskState::Running, TaskState::Complete];
    let filter = TaskFilter { nodes: vec![node.to_string()], states, ..TaskFilter::default() };
    let (mut running, mut complete) = (BTreeMap::new(), BTreeSet::new());
    for summary in context.client.tasks(&filter, false, context.timeout)? {
        let task = &summary.task;
        if task.status.state == TaskState::Complete {
            complete.insert(task.id);
        } else if task.desired_state == TaskState::Running && task.job_iteration.is_none() {
            running.insert(task.id, summary.name);
        }
    }
    Ok((running, complete))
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
    match context.client.records::<StackLease>("", false, context.timeout) {
        // Version 0.3.0 has no leases.
        Err(error) if error.status().code == Code::Unimplemented => {}
        leases => {
            found.extend(leases?.iter().map(|it| activity(format!("stack {} is being deployed", it.value.stack), WAIT)))
        }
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
