//! The node that retires, and the swarm around it.

use std::collections::{BTreeMap, BTreeSet};

use crate::swarm::baseline::{Baseline, Services};
use skep_base::sys::time::wall_ms;
use skep_base::types::api::MemberReport;
use skep_base::types::object::{Availability, Node, Service, Task, TaskState};
use skep_base::types::workload::https::status::HttpsStatus;
use skep_base::types::workload::volumes::{Claim, PLACE_PREFIX, STACK_LABEL, VolumeSummary};
use skep_base::types::workload::{Convergence, TaskFilter, TaskSummary};
use skep_base::types::{Code, NodeId, ObjectId};
use skep_deploy::command::backup_jobs;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::Failure;
use skep_deploy::command::nodes::member_reports;

/// The label of a node that holds the [`Baseline`] of its retirement.
pub const BASELINE_LABEL: &str = "skep.retiring";

#[derive(Clone, Debug)]
pub struct View {
    pub node: Node,
    pub others: Vec<Node>,
    pub members: Vec<MemberReport>,
    pub services: Services,
    /// The tasks of all nodes that have not ended.
    pub tasks: Vec<Task>,
    /// The last task of each slot that runs nowhere now, if that task was on the node.
    pub idle_tasks: Vec<Task>,
    /// The claims of all nodes.
    pub volumes: Vec<VolumeSummary>,
    /// The node on which each volume without a claim was last used.
    pub places: BTreeMap<String, NodeId>,
    pub https: HttpsStatus,
}

impl View {
    pub fn read(context: &mut CommandContext, id: NodeId) -> Result<Self, Failure> {
        let mut others = backup_jobs::nodes(context)?;
        let Some(place) = others.iter().position(|node| node.id == id) else {
            return Err(Failure::refused(Code::Aborted, "it was removed meanwhile"));
        };
        let all = context.client.tasks(&TaskFilter::default(), false, context.timeout)?;
        let idle_tasks = idle_tasks(&all, id);
        let mut places = BTreeMap::new();
        for record in context.client.records::<Claim>(&PLACE_PREFIX.to_string(), false, context.timeout)? {
            if let Some(name) = record.value.name.strip_prefix(PLACE_PREFIX)
                && record.value.exists
            {
                places.insert(name.to_owned(), record.value.node);
            }
        }
        Ok(Self {
            node: others.remove(place),
            others,
            members: member_reports(context)?,
            services: Services::read(context)?,
            tasks: all.into_iter().map(|it| it.task).filter(|task| !task.status.state.is_terminal()).collect(),
            idle_tasks,
            places,
            volumes: context.client.volumes(false, context.timeout)?,
            https: context.client.https_status(false, context.timeout)?,
        })
    }

    pub fn name(&self) -> &str {
        &self.node.description.hostname
    }

    /// Returns the node's place among the managers, if it has one.
    pub fn member(&self) -> Option<&MemberReport> {
        self.members.iter().find(|member| member.node_id == self.node.id)
    }

    pub fn own_volumes(&self) -> impl Iterator<Item = &VolumeSummary> {
        self.volumes.iter().filter(|volume| volume.claim.node == self.node.id)
    }

    /// Returns the tasks of services that are meant to run on the node.
    pub fn own_tasks(&self) -> impl Iterator<Item = &Task> {
        let is_own = |task: &&Task| task.node_id == Some(self.node.id) && task.service_id.is_some();
        self.tasks.iter().filter(is_own).filter(|task| task.is_wanted())
    }

    /// Whether the service has a task or data on the node.
    pub fn concerns(&self, service: &Service) -> bool {
        self.has_data_of(service) || self.own_tasks().any(|task| task.service_id == Some(service.id))
    }

    /// Returns what must run before the node is removed, with all that an earlier run has asked for.
    ///
    /// That includes the other services of the same stacks, which may fail when their database moves.
    pub fn baseline(&self) -> Baseline {
        let all = || self.services.summaries.iter().map(|summary| &summary.service);
        let stack_of = |service: &Service| service.spec.annotations.labels.get(STACK_LABEL).cloned();
        let stacks: BTreeSet<String> = all().filter(|it| self.concerns(it)).filter_map(stack_of).collect();
        let is_watched = |it: &&Service| self.concerns(it) || stack_of(it).is_some_and(|stack| stacks.contains(&stack));
        let watched: BTreeSet<ObjectId> = all().filter(is_watched).map(|service| service.id).collect();
        let mut baseline = Baseline::of(&self.services, &self.tasks, wall_ms()).only(&watched);
        // On a node that takes no tasks, a pinned service waits only for its data to move.
        if self.node.spec.availability != Availability::Active {
            for summary in &self.services.summaries {
                let is_waiting = matches!(summary.tasks, Convergence::Converging { .. });
                if is_waiting && self.has_data_of(&summary.service) && !summary.service.spec.mode.is_job() {
                    baseline.raise(summary.service.id, (summary.running + 1).min(summary.desired));
                }
            }
        }
        if let Some(text) = self.node.spec.annotations.labels.get(BASELINE_LABEL) {
            baseline.add_text(text);
        }
        baseline
    }

    fn has_data_of(&self, service: &Service) -> bool {
        self.own_volumes().any(|volume| volume.services.contains(&service.spec.annotations.name))
    }
}

/// Returns [`View::idle_tasks`]. Such a slot is stopped, has been given up, or belongs to a job between two runs.
pub fn idle_tasks(all: &[TaskSummary], node: NodeId) -> Vec<Task> {
    let mut newest = BTreeMap::<(Option<ObjectId>, u64), &TaskSummary>::new();
    for summary in all {
        let task = &summary.task;
        if task.service_id.is_none() || task.node_id.is_none() || task.status.state == TaskState::Rejected {
            continue;
        }
        let order = |it: &TaskSummary| (it.task.job_iteration, it.sequence);
        let known = newest.entry((task.service_id, task.slot)).or_insert(summary);
        if order(summary) > order(known) {
            *known = summary;
        }
    }
    let tasks = newest.into_values().map(|summary| &summary.task);
    tasks.filter(|task| task.node_id == Some(node) && task.status.state.is_terminal()).cloned().collect()
}
