//! Prints the steps of `stack deploy`, `rollback`, `rm`, `stop`, `start` and `restart`.

use std::borrow::Borrow as _;

use serde_json::{Value, json};

use skep_base::types::{Kind, ObjectId};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::Failure;
use skep_deploy::mounts;
use skep_deploy::observer::Observer;
use skep_deploy::stack::{Change, DeployPlan, MountRow, Step};

/// Prints a line for each step. With `--json` it prints an array of the steps at the end.
#[derive(Default)]
pub struct StepReport {
    is_dry_run: bool,
    /// The steps so far, for `--json`.
    rows: Vec<Value>,
    mounts: Vec<MountRow>,
    pub written_services: Vec<String>,
}

impl StepReport {
    pub fn new(is_dry_run: bool) -> Self {
        Self { is_dry_run, ..Self::default() }
    }
}

impl Observer for StepReport {
    fn planned(&mut self, _: &mut CommandContext, plan: &DeployPlan) {
        self.mounts.clone_from(&plan.storage.rows);
    }

    fn step(&mut self, context: &mut CommandContext, step: &Step) -> Result<(), Failure> {
        let Step { kind, name, id, changes, replaces_tasks, .. } = step;
        let action = step.action().name();
        if step.writes_service() {
            self.written_services.push(name.clone());
        }
        let mut row = json!({
            "action": action,
            "kind": kind.name(),
            "name": name,
            "id": id,
            "changes": changes,
            "replaces_tasks": replaces_tasks,
        });
        let mounts: Vec<_> = self.mounts.iter().filter(|mount| mount.service == *name).collect();
        if *kind == Kind::Service && !mounts.is_empty() {
            row["mounts"] = json!(mounts);
        }
        if let Some(job) = &step.job {
            row["job"] = json!(job);
        }
        self.rows.push(row);

        let mut line = format!("{action:6} {:7} {name}", kind.name());
        if !changes.is_empty() {
            // Scripts parse this line, in which a change of the replicas has always been `mode`.
            let text =
                |change| if matches!(change, &Change::Replicas(_)) { change.field() } else { Change::borrow(change) };
            line += &format!(": {}", changes.iter().map(text).collect::<Vec<&str>>().join(", "));
        }
        // Only a scheduled job gets a note in parentheses about its runs. The line for other jobs keeps the format of
        // earlier releases, because scripts parse it.
        if let Some(job) = &step.job
            && job.next_run.is_some()
        {
            line += &format!(" ({job})");
        } else if *replaces_tasks && !changes.is_empty() {
            line += " (replaces tasks)";
        }
        context.ui.print(&line)
    }

    fn switched(
        &mut self,
        context: &mut CommandContext,
        action: &str,
        name: &str,
        id: ObjectId,
    ) -> Result<(), Failure> {
        self.rows.push(json!({ "action": action, "kind": "service", "name": name, "id": id }));
        context.ui.print(format!("{action:6} service {name}"))
    }

    fn applied(&mut self, context: &mut CommandContext) -> Result<(), Failure> {
        context
            .ui
            .report(&Value::Array(std::mem::take(&mut self.rows)), mounts::after_steps(&self.mounts, self.is_dry_run))
    }
}
