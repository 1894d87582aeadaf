//! Plays the command's part of a deploy: it takes the lease, and stores a plan. The real leader does the rest.

use super::super::*;
use skep_base::types::Kind;
use skep_base::types::access::Principal;
use skep_base::types::labels::{DEPENDS_ON, SCHEDULE};
use skep_base::types::workload::revision::{DeployOutcome, DeployStep, LeaseAction, Purpose, StackHistory, StackLease};
use skep_base::types::workload::rollout::{Condition, End, Entry, PlanStep, Rollout, StepWrite};
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_manager::records;
use skep_manager::revisions::plan::{Plan, Scrutiny, TimeLimit};

/// One command for the stack `shop`.
#[derive(Clone, Copy)]
pub struct Command {
    pub lease: u64,
    pub by: Principal,
}

impl Command {
    pub const fn new(lease: u64) -> Self {
        Self { lease, by: Principal::DAEMON }
    }

    /// Takes the lease, and stores the plan of a `skep up` that writes `specs` in their order.
    pub fn up(self, world: &mut World, specs: &[Spec]) -> Self {
        let plan = plan_of(world, specs);
        self.submit(world, Purpose::Deploy, &plan)
    }

    pub fn submit(self, world: &mut World, purpose: Purpose, plan: &Plan) -> Self {
        self.send(world, LeaseAction::Begin(purpose));
        let parts = plan.to_parts().unwrap();
        let count = parts.len();
        for (json, index) in parts.into_iter().zip(0..) {
            let is_last = index as usize + 1 == count;
            let write = WorkloadWrite::StorePlan { stack: "shop".to_owned(), lease: self.lease, index, is_last, json };
            world.try_write_as(self.by, write).unwrap();
        }
        self
    }

    /// Does what Ctrl-C makes the command do.
    pub fn interrupt(self, world: &mut World) {
        self.send(world, LeaseAction::Finish(DeployOutcome::Interrupted));
    }

    pub fn send(self, world: &mut World, action: LeaseAction) {
        self.try_send(world, &DeployStep::new(self.lease, action)).unwrap();
    }

    pub fn try_send(self, world: &mut World, step: &DeployStep) -> Result<(), skep_base::types::Status> {
        let step = serde_json::json!(step).to_string();
        world.try_write_as(self.by, WorkloadWrite::Deploy { stack: "shop".to_owned(), step })
    }

    pub fn rollout(self, world: &World) -> Rollout {
        records::get(&world.state(), &Rollout::key_of("shop", self.lease)).unwrap()
    }

    pub fn end(self, world: &World) -> End {
        self.rollout(world).end.unwrap()
    }

    /// Returns whether the leader has written all steps, or has met a failure on the way.
    pub fn is_applied(self, world: &World) -> bool {
        self.rollout(world).journal.contains(&Entry::Applied)
    }
}

/// Returns the plan of a `skep up` that writes `specs`, and keeps the other services of the stack.
pub fn plan_of(world: &World, specs: &[Spec]) -> Plan {
    let state = world.state();
    let limit = TimeLimit { whole_ms: TIME_LIMIT_MS, left_ms: TIME_LIMIT_MS, is_given: false };
    let mut plan = Plan { scrutiny: Scrutiny::Comparison, limit, rolls_back: true, ..Plan::default() };
    let is_written = |name: &str| specs.iter().any(|spec| spec.0.annotations.name == name);
    for service in state.services() {
        let annotations = &service.spec.annotations;
        if annotations.labels.contains_key(STACK_LABEL) && !is_written(&annotations.name) {
            let step = PlanStep::new(Kind::Service, &annotations.name, Some(service.id), StepWrite::None);
            plan.steps.push(PlanStep { is_awaited: !service.spec.mode.is_job(), ..step });
        }
    }

    for Spec(spec) in specs {
        let name = &spec.annotations.name;
        let old = state.services().find(|service| service.spec.annotations.name == *name);
        let mut step = PlanStep::new(Kind::Service, name, old.map(|old| old.id), StepWrite::Put(plan.specs.len()));
        for dependency in DEPENDS_ON.of(&spec.annotations.labels).into_keys() {
            let is_job = specs.iter().any(|it| it.0.annotations.name == dependency && it.0.mode.is_job());
            step.after.insert(dependency, if is_job { Condition::Completed } else { Condition::Healthy });
        }
        let has_new_task = old.is_none_or(|old| old.spec.task != spec.task);
        step.is_awaited = !spec.annotations.labels.contains_key(SCHEDULE.key);
        step.runs_job = spec.mode.is_job() && step.is_awaited && has_new_task;
        step.replaces_tasks = old.is_some() && has_new_task && !spec.mode.is_job();
        if let Some(old) = old {
            let repeated = TaskSpec { force_update: spec.task.force_update, ..old.spec.task.clone() };
            let field = if has_new_task && repeated == spec.task { "force_update" } else { "env" };
            step.fields.push(field.to_owned());
        }
        plan.steps.push(step);
        plan.specs.push(spec.clone());
    }
    plan
}

pub fn lease(world: &World) -> Option<StackLease> {
    records::get(&world.state(), "shop")
}

pub fn history(world: &World) -> StackHistory {
    records::get(&world.state(), "shop").unwrap_or_default()
}

/// No test may need the ten minutes of a slow start.
pub const TIME_LIMIT_MS: u64 = 240_000;
