//! Finds the running task that `SERVICE`, `SERVICE.SLOT` or a task's id names.

use skep_base::sys::order::Order as _;
use skep_base::types::Code;
use skep_base::types::object::TaskState;
use skep_base::types::workload::{TaskFilter, TaskSummary};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::Failure;

pub struct Target {
    pub task: TaskSummary,
    /// The word named a service, so the user does not know which task it is.
    pub is_chosen: bool,
    /// The other tasks of that service, the best first.
    others: Vec<TaskSummary>,
}

impl Target {
    /// A service's name wins over a prefix of a task's id.
    pub fn find(context: &mut CommandContext, word: &str) -> Result<Self, Failure> {
        let stale = context.stale;
        let timeout = context.timeout;
        let parts: Vec<_> = word.splitn(2, '.').collect();
        let states = vec![TaskState::Starting, TaskState::Running];
        let is_manager = context.client.hello().raft_id.is_some();
        let is_id = word.len() == ID_CHARS && !word.contains('.');
        let tasks = match context.client.tasks(&TaskFilter::of_service(parts[0]).with_states(states), stale, timeout) {
            Err(error) if error.status().code == Code::NotFound && parts.len() == 1 => {
                return match context.client.task(word, stale, timeout) {
                    // A worker knows only its own tasks, and says so.
                    Err(other) if other.status().code == Code::NotFound && !is_id && is_manager => {
                        Err(Failure::refused(Code::NotFound, "no service has this name, and no task this id")
                            .with_hint("`skep service ls` lists the services"))
                    }
                    task => Self::named(task?),
                };
            }
            tasks => tasks?,
        };
        // During an update a slot has two tasks, and the newer one may not run yet.
        let is_meant = |it: &TaskSummary| match parts.get(1) {
            None => true,
            Some(rest) => {
                let slot = it.task.slot_name();
                *rest == slot
                    || it.task.is_global() && *rest == it.node_name
                    || *rest == format!("{slot}.{}", it.task.id)
            }
        };
        // Without a leader, the tasks of other nodes are out of reach.
        let alone = context.manager_without_leader();
        let rank = |it: &TaskSummary| {
            let is_out_of_reach = alone.is_some() && it.task.node_id != alone;
            (is_out_of_reach, !it.task.is_wanted(), !it.task.is_serving(), it.task.slot, it.node_name.clone())
        };
        let mut tasks: Vec<_> = tasks.into_iter().filter(is_meant).collect();
        tasks.order_by_key(rank);
        let mut tasks = tasks.into_iter();
        match tasks.next() {
            Some(task) if parts.len() > 1 => Self::named(task),
            Some(task) => Ok(Self { task, is_chosen: true, others: tasks.collect() }),
            None if parts.len() > 1 => Self::named(context.client.task(word, stale, timeout)?),
            None => Err(Failure::refused(Code::FailedPrecondition, "none of its tasks is running")
                .with_hint(format!("`skep service why {word}` says why"))),
        }
    }

    /// Whether the word names further tasks.
    pub const fn has_others(&self) -> bool {
        !self.others.is_empty()
    }

    /// The next best task on another node, if the choice is skep's.
    pub fn on_another_node(self) -> Option<Self> {
        let mut others = self.others.into_iter().filter(|other| other.task.node_id != self.task.task.node_id);
        Some(Self { task: others.next()?, is_chosen: true, others: others.collect() })
    }

    fn named(task: TaskSummary) -> Result<Self, Failure> {
        match task.task.status.state {
            TaskState::Starting | TaskState::Running => Ok(Self { task, is_chosen: false, others: Vec::new() }),
            state => Err(Failure::refused(
                Code::FailedPrecondition,
                format!("the task is not running, but {}", state.name()),
            )
            .with_hint(format!("`skep task why {}` says why", task.task.id))),
        }
    }

    /// Such as `web.2 on node n1`.
    pub fn describe(&self) -> String {
        let TaskSummary { task, name, node_name, .. } = &self.task;
        let name = if task.is_global() { &task.service_annotations.name } else { name };
        format!("{name} on node {node_name}")
    }
}

const ID_CHARS: usize = 25;
