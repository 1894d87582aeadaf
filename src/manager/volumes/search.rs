//! Decides from the nodes' answers where a task's data is, and whether the task may start on it (guarantee 17).
//!
//! Before a first claim, all nodes are asked, and any doubt makes the task wait. Once the task has its claims, only
//! their node is asked, and only a known danger makes the task wait. A database must restart even if its node does not
//! answer.

use super::surveys::{Answers, Question};
use super::{Ties, find, new_claim, per_node, presence};
use crate::constraint::Constraint;
use skep_base::types::object::{Availability, MountKind, Node, NodeState, Task};
use skep_base::types::workload::facts::ExecutorState;
use skep_base::types::workload::survey::{Found, SourceKind, WritingContainer};
use skep_base::types::workload::volumes::{Claim, PLACE_PREFIX, STACK_LABEL};
use skep_base::types::workload::{DOCKER_EXECUTOR, PROCESS_EXECUTOR};
use skep_base::types::{NodeId, Revision};
use skep_consensus::store::State;

/// Which nodes have the data of a volume without a claim. `stack deploy` decides by the same rule as the scheduler.
#[derive(Debug, PartialEq, Eq)]
pub enum DataLocation {
    /// No node has data that counts. The listed nodes have the volume, but it is empty or was released there.
    Empty(Vec<NodeId>),
    /// The data is on this node.
    On(NodeId),
    /// Each of these nodes has data, and nothing says which copy is the right one.
    Several(Vec<NodeId>),
}

impl DataLocation {
    /// Decides from the copies that the nodes have reported. `place` is the record of where the volume was last used.
    /// If the placement constraints allow exactly one node, `only` is that node.
    pub fn of<'a>(
        copies: impl Iterator<Item = (NodeId, &'a Found)>,
        place: Option<&Claim>,
        only: Option<NodeId>,
    ) -> Self {
        let mut with_volume = Vec::new();
        let mut with_data = Vec::new();
        for (node, copy) in copies {
            if place.is_some_and(|place| place.outdated_on.contains(&node)) {
                continue;
            }
            with_volume.push(node);
            let has_local_files = !copy.is_empty && copy.kind != SourceKind::Remote;
            if has_local_files || !copy.writers.is_empty() {
                with_data.push(node);
            }
        }
        match (&with_data[..], only) {
            ([], _) => Self::Empty(with_volume),
            // The operator has released the volume from this node, so its data no longer binds a task.
            ([node], _) if is_released(place, *node) => Self::Empty(with_data),
            ([node], _) => Self::On(*node),
            (_, Some(only)) if with_data.contains(&only) => Self::On(only),
            _ => Self::Several(with_data),
        }
    }
}

/// Returns whether a node has an executor for containers or for processes.
pub fn may_have_volumes(node: &Node) -> bool {
    [DOCKER_EXECUTOR, PROCESS_EXECUTOR].iter().any(|name| node.description.executor(name) != ExecutorState::Missing)
}

/// Returns whether a node is ready and accepts new tasks.
pub fn takes_tasks(node: &Node) -> bool {
    node.status.state == NodeState::Ready && node.spec.availability == Availability::Active
}

/// Returns whether an operator has released the volume from `node`. `place` is the record of where the volume was last
/// used. No task waits for a node from which its volume was released.
pub fn is_released(place: Option<&Claim>, node: NodeId) -> bool {
    place.is_some_and(|place| place.node == node && !place.exists)
}

/// Returns a container that writes to the data, and that must stop before a task of `stack` may start.
///
/// If the volume has no claim, any writing container counts. An operator may share a claimed volume with other
/// containers. So with a claim, only a container of the Compose project with the stack's name counts.
pub fn conflicting_writer<'a>(found: &'a Found, is_claimed: bool, stack: Option<&str>) -> Option<&'a WritingContainer> {
    if !is_claimed {
        return found.writers.first();
    }
    let stack = stack?;
    found.writers.iter().find(|writer| writer.project.as_deref() == Some(stack))
}

/// Returns the command that stops a container and keeps its volumes.
pub fn stop_command(writer: &WritingContainer) -> String {
    match &writer.project {
        Some(project) => format!("docker compose -p {project:.80} stop"),
        None => format!("docker stop {:.80}", writer.container),
    }
}

/// The search for the data of one pending task.
///
/// An error from one of the methods is the reason why the task must wait. That text is stored in the task, so it must
/// stay the same for as long as the task waits.
pub struct Search<'a> {
    pub state: &'a State,
    pub task: &'a Task,
    pub ties: &'a Ties<'a>,
}

/// Why a task must wait, although a node could run it.
#[derive(Debug, thiserror::Error)]
pub enum Doubt {
    #[error(
        "node {hostname} cannot be asked whether it has volume {name}; `skep volume claim {name} NODE` goes on without it"
    )]
    Unanswered { name: String, hostname: String },
    #[error("several nodes have a volume {name} ({}); `skep volume claim {name} NODE` chooses one", .hostnames.join(", "))]
    SeveralCopies { name: String, hostnames: Vec<String> },
    #[error(
        "no node has the external volume {name}; create it, or start with an empty one after `skep volume claim {name} NODE`"
    )]
    NoExternalVolume { name: String },
    #[error("the container {container:.80} on {hostname} writes to {name}; run `{stop_command}` there")]
    OtherWriter { name: String, hostname: String, container: String, stop_command: String },
    #[error(
        "volume {name} on {hostname} belongs to the other kind of containers; `skep volume move {name} {hostname}` brings it over"
    )]
    InOtherStore { name: String, hostname: String },
}

impl Search<'_> {
    /// Returns what to ask the nodes before the task is placed, or `None` if no node needs to be asked.
    pub fn question(&self) -> Result<Option<Question>, Doubt> {
        let expected_paths = presence::expected(self.state, self.task);
        let mut question = Question {
            sources: self.ties.sought.clone(),
            is_for_process: self.task.spec.executor() == PROCESS_EXECUTOR,
            expected: expected_paths.into_iter().map(|claim| (claim.name, claim.generation)).collect(),
            ..Question::default()
        };
        // A volume without a claim may be on any node.
        if !self.ties.sought.is_empty() {
            for node in self.state.nodes().filter(|node| may_have_volumes(node)) {
                if node.status.state == NodeState::Down {
                    self.check_dispensable(node.id)?;
                } else {
                    question.nodes.insert(node.id);
                }
            }
        }
        for claim in &self.ties.claims {
            question.sources.insert(claim.name.clone());
            if self.state.node(claim.node).is_some_and(|node| node.status.state == NodeState::Ready) {
                question.nodes.insert(claim.node);
            }
        }
        Ok(if question.nodes.is_empty() { None } else { Some(question) })
    }

    /// Returns new claims for the volumes that the nodes have found, or the places of those that turn out to be per node.
    /// An empty list means that the task may be assigned.
    pub fn judge(&self, answers: &Answers) -> Result<Vec<Claim>, Doubt> {
        for (node, survey) in answers {
            if survey.is_none() && self.state.node(*node).is_some() {
                self.check_dispensable(*node)?;
            }
        }
        for claim in &self.ties.claims {
            if let Some(found) = found_on(answers, claim.node, &claim.name) {
                self.check_usable(claim, found, true)?;
            }
        }

        let places = self.places_of_per_node_volumes(answers);
        if !places.is_empty() {
            return Ok(places);
        }

        let mut claims = Vec::new();
        for (name, node) in self.volumes_to_claim(answers)? {
            let copy = found_on(answers, node, name).cloned().unwrap_or_default();
            let is_empty_in_other_store = copy.is_empty && copy.is_in_other_store;
            let exists = !is_empty_in_other_store;
            let new = new_claim(self.state, name, node);
            let claim = Claim { exists, generation: copy.generation.max(new.generation), ..new };
            // Claim the volume even if it is in a store that the node's tasks do not use. `volume move` needs a claim.
            self.check_usable(&claim, &Found { is_in_other_store: false, ..copy }, false)?;
            claims.push(claim);
        }
        Ok(claims)
    }

    /// Returns a place for each volume that has data on several nodes, if only the swarm's default would pin it.
    fn places_of_per_node_volumes(&self, answers: &Answers) -> Vec<Claim> {
        let mut places = Vec::new();
        if self.ties.are_by_default(self.state, self.task) {
            for name in &self.ties.sought {
                if let DataLocation::Several(_) = self.locate(answers, name, None) {
                    places.push(per_node::place(self.state, name, true));
                }
            }
        }
        places
    }

    fn locate(&self, answers: &Answers, name: &str, only: Option<NodeId>) -> DataLocation {
        let copies = answers.keys().filter_map(|node| Some((*node, found_on(answers, *node, name)?)));
        DataLocation::of(copies, self.place(name).as_ref(), only)
    }

    /// Returns the unclaimed volumes that have data, each with the node that has the data. If none has data, returns at
    /// most one empty volume, on a node that suits the task.
    fn volumes_to_claim(&self, answers: &Answers) -> Result<Vec<(&String, NodeId)>, Doubt> {
        let constraints = Constraint::of(&self.task.spec);
        let allowed = self.state.nodes().filter(|node| constraints.iter().all(|it| it.holds(node)));
        let allowed: Vec<NodeId> = allowed.map(|node| node.id).collect();
        let only = if allowed.len() == 1 { Some(allowed[0]) } else { None };

        let mut with_data = Vec::new();
        let mut empty = Vec::new();
        for name in &self.ties.sought {
            match self.locate(answers, name, only) {
                DataLocation::On(node) => with_data.push((name, node)),
                DataLocation::Several(nodes) => {
                    let hostnames = nodes.iter().take(MAX_NAMED_NODES).map(|node| self.hostname(*node).to_owned());
                    return Err(Doubt::SeveralCopies { name: name.clone(), hostnames: hostnames.collect() });
                }
                DataLocation::Empty(nodes) if nodes.is_empty() && self.is_external(name) => {
                    return Err(Doubt::NoExternalVolume { name: name.clone() });
                }
                DataLocation::Empty(nodes) => empty.extend(nodes.into_iter().map(|node| (name, node))),
            }
        }
        if !with_data.is_empty() {
            return Ok(with_data);
        }

        // Prefer a node with an existing empty volume, which may have options. But never wait for such a node.
        for (name, node) in empty {
            let has_claim_elsewhere = self.ties.claims.iter().any(|claim| claim.node != node);
            if allowed.contains(&node) && !has_claim_elsewhere && self.state.node(node).is_some_and(takes_tasks) {
                return Ok(vec![(name, node)]);
            }
        }
        Ok(Vec::new())
    }

    /// Fails if another container writes to the copy, or if its data is in a store that the node's tasks do not use.
    fn check_usable(&self, claim: &Claim, found: &Found, is_claimed: bool) -> Result<(), Doubt> {
        let Claim { name, hostname, .. } = claim.clone();
        let stack = self.task.service_annotations.labels.get(STACK_LABEL).map(String::as_str);
        if let Some(writer) = conflicting_writer(found, is_claimed, stack) {
            let container = writer.container.clone();
            return Err(Doubt::OtherWriter { name, hostname, container, stop_command: stop_command(writer) });
        }
        if found.is_in_other_store && !found.is_empty {
            return Err(Doubt::InOtherStore { name, hostname });
        }
        Ok(())
    }

    /// Fails if the search needs this node's answer. It does, unless every sought volume was released from the node.
    fn check_dispensable(&self, node: NodeId) -> Result<(), Doubt> {
        let Some(name) = self.ties.sought.iter().find(|name| !is_released(self.place(name).as_ref(), node)) else {
            return Ok(());
        };
        Err(Doubt::Unanswered { name: name.clone(), hostname: self.hostname(node).to_owned() })
    }

    /// Returns whether the task's stack declares the volume as external, so that the volume must already exist.
    ///
    /// A stack puts its label on each volume that it may create, so a volume without the label is external. But a mount
    /// that an update has added lacks the label too. The answer is therefore false for a service that was updated.
    /// It is also false for a pin by default, because Swarm creates a missing external volume.
    fn is_external(&self, name: &str) -> bool {
        let is_as_deployed = self.task.spec_version == Some(Revision(0))
            && self.task.service_annotations.labels.contains_key(STACK_LABEL);
        if !is_as_deployed || self.place(name).is_some() || self.ties.are_by_default(self.state, self.task) {
            return false;
        }
        let Some(container) = self.task.spec.container() else { return false };
        container.mounts.iter().any(|mount| match &mount.kind {
            MountKind::Volume(volume) => mount.source == name && !volume.labels.contains_key(STACK_LABEL),
            _ => false,
        })
    }

    /// Returns the record of where a volume was last used, even if that node was removed.
    fn place(&self, name: &str) -> Option<Claim> {
        find(self.state, &format!("{PLACE_PREFIX}{name}"))
    }

    fn hostname(&self, node: NodeId) -> &str {
        self.state.node(node).map_or("", |node| &node.description.hostname)
    }
}

/// Returns what a node has reported about a volume or a path. `None` means that it has no copy, or has not answered.
fn found_on<'a>(answers: &'a Answers, node: NodeId, name: &str) -> Option<&'a Found> {
    answers.get(&node)?.as_ref()?.found.get(name)
}

const MAX_NAMED_NODES: usize = 5;
