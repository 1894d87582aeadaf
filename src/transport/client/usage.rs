//! What the running tasks use, joined with what the store says of them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Serialize;

use super::{Client, ClientError};
use skep_base::types::ObjectId;
use skep_base::types::workload::stream::TaskUsage;

/// Keeps the last reading, because a share of the processor is the difference of two.
#[derive(Debug, Default)]
pub struct UsageSampler {
    before: BTreeMap<ObjectId, TaskUsage>,
}

#[derive(Debug, Default)]
pub struct UsageReport {
    pub tasks: Vec<TaskFigures>,
    /// The names of the nodes that gave no figures, each with the reason.
    pub silent: Vec<(String, String)>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct TaskFigures {
    pub task: ObjectId,
    pub name: String,
    pub service: String,
    pub node: String,
    #[serde(flatten)]
    pub figures: Figures,
}

/// Of one task or of several. A figure that no node has given is `None`.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Figures {
    /// 100 is one processor.
    pub cpu_percent: Option<f64>,
    pub memory_bytes: Option<u64>,
    /// `None` unless each task has a limit.
    pub memory_limit_bytes: Option<u64>,
    pub restarts: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct GroupFigures {
    pub tasks: u64,
    /// The tasks whose usage is missing from the sums.
    pub unknown: u64,
    #[serde(flatten)]
    pub figures: Figures,
}

impl UsageSampler {
    /// Of these services, or of all. `patience` is how long a node may take.
    pub fn sample(
        &mut self,
        client: &mut Client,
        services: &[String],
        stale: bool,
        (timeout, patience): (Duration, Duration),
    ) -> Result<UsageReport, ClientError> {
        let tasks = client.running_tasks(services, stale, timeout)?;
        let nodes: BTreeMap<_, _> = tasks.iter().map(|task| (task.node_id, task.node.clone())).collect();
        let usage = client.dialer().usage(nodes.keys().copied().collect(), patience).map_err(ClientError::Refused)?;
        // A node speaks only for its own tasks.
        let own: BTreeSet<_> = tasks.iter().map(|task| (task.node_id, task.id)).collect();
        let readings = usage.iter().flat_map(|(node, all)| all.iter().flatten().map(move |it| (*node, *it)));
        let now: BTreeMap<_, _> =
            readings.filter(|(node, it)| own.contains(&(*node, it.task))).map(|(_, it)| (it.task, it)).collect();
        let tasks = tasks.into_iter().map(|task| {
            let usage = now.get(&task.id);
            let share = usage.zip(self.before.get(&task.id)).and_then(|(now, before)| now.cpu_percent_since(before));
            let figures = Figures {
                cpu_percent: share.map(tenths),
                memory_bytes: usage.map(|usage| usage.memory_bytes),
                memory_limit_bytes: task.memory_limit_bytes,
                restarts: task.restarts,
            };
            TaskFigures { task: task.id, name: task.name, service: task.service, node: task.node, figures }
        });
        let silent = usage.into_iter().filter_map(|(node, all)| Some((nodes.get(&node)?.clone(), all.err()?)));
        let report = UsageReport { tasks: tasks.collect(), silent: silent.collect() };
        self.before = now;
        Ok(report)
    }
}

impl UsageReport {
    pub fn sums(&self, key: impl Fn(&TaskFigures) -> &String) -> BTreeMap<String, GroupFigures> {
        let mut groups = BTreeMap::<String, GroupFigures>::new();
        for task in &self.tasks {
            let group = groups.entry(key(task).clone()).or_default();
            let one = &task.figures;
            let sum = &mut group.figures;
            let limit = if group.tasks == 0 { Some(0) } else { sum.memory_limit_bytes };
            sum.cpu_percent = sum.cpu_percent.into_iter().chain(one.cpu_percent).reduce(|a, b| tenths(a + b));
            sum.memory_bytes = sum.memory_bytes.into_iter().chain(one.memory_bytes).reduce(u64::saturating_add);
            sum.memory_limit_bytes = limit.zip(one.memory_limit_bytes).map(|(a, b)| a.saturating_add(b));
            sum.restarts += one.restarts;
            group.tasks += 1;
            group.unknown += u64::from(one.memory_bytes.is_none());
        }
        groups
    }
}

fn tenths(number: f64) -> f64 {
    (number * 10.0).round() / 10.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sum_counts_what_it_lacks_and_has_a_limit_only_if_each_task_has() {
        let task = |service: &str, cpu_percent, memory_bytes, memory_limit_bytes| TaskFigures {
            task: ObjectId(0),
            name: String::new(),
            service: service.to_owned(),
            node: String::new(),
            figures: Figures { cpu_percent, memory_bytes, memory_limit_bytes, restarts: 1 },
        };
        let tasks = vec![
            task("a", Some(0.1), Some(1), Some(10)),
            task("a", Some(0.2), Some(2), Some(10)),
            task("b", None, None, None),
            task("b", None, Some(5), Some(10)),
        ];
        let sums = UsageReport { tasks, silent: Vec::new() }.sums(|task| &task.service);
        let group = |unknown, cpu_percent, memory_bytes, memory_limit_bytes| GroupFigures {
            tasks: 2,
            unknown,
            figures: Figures { cpu_percent, memory_bytes, memory_limit_bytes, restarts: 2 },
        };
        assert_eq!(sums["a"], group(0, Some(0.3), Some(3), Some(20)));
        assert_eq!(sums["b"], group(1, None, Some(5), None));
    }
}
