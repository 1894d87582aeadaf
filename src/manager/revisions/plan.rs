//! The plan that a command stores under its lease, and the records that hold it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::held_lease;
use crate::records;
use crate::volumes::image_change::ImageChange;
use skep_base::types::access::Principal;
use skep_base::types::object::{Sensitive, ServiceSpec};
use skep_base::types::workload::harm::ServiceWrite;
use skep_base::types::workload::revision::StackLease;
use skep_base::types::workload::rollout::{
    MAX_PLAN_PARTS, PLAN_PART_BYTES, PlanPart, PlanStep, ROLLOUT_LEVEL, Rollout, StepWrite, lacks_rollouts,
};
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::workload::volumes::paths::StackData;
use skep_base::types::{Code, Kind, NodeId, Operation, Status};
use skep_consensus::store::State;

/// All that the leader needs to carry out a deploy, a rollback or a restart. Its networks, secrets and configs exist.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Plan {
    pub steps: Vec<PlanStep>,
    /// The specs to which [`StepWrite::Put`] refers.
    pub specs: Vec<ServiceSpec>,
    pub scrutiny: Scrutiny,
    pub limit: TimeLimit,
    /// Whether a deploy that makes something worse is undone.
    pub rolls_back: bool,
    /// Whether the plan stops its services and starts them again.
    pub is_restart: bool,
    pub backup: BackupNeed,
    /// What the guard must know besides the writes of the steps: links between paths, and services that the files lack.
    pub circumstances: Vec<ServiceWrite>,
    /// The stack's record of its paths, if it must be written.
    pub paths: Option<StackData>,
    pub claims: Vec<NewClaim>,
    /// The volumes and paths that an undo may take from the services without asking.
    pub new_volumes: BTreeSet<String>,
    /// The services whose new images the command could not read.
    pub unread_images: Vec<ImageChange>,
}

/// How the services are judged after their writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Scrutiny {
    /// They are not judged, as with `--detach`.
    #[default]
    None,
    /// They must converge and answer their routes, as for `stack deploy`.
    Convergence { fails_fast: bool },
    /// They must also stay up, and no site or service of the stack may get worse, as for `skep up`.
    Comparison,
}

/// How long a plan may take. An undo gets the whole limit again.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct TimeLimit {
    pub whole_ms: u64,
    /// The part of the limit that the command has not used up.
    pub left_ms: u64,
    /// Whether the user has given the limit. The default one leaves out the waits for a backup, a dump and a scheduled run.
    pub is_given: bool,
}

/// Whether the stack's data is backed up before anything changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupNeed {
    #[default]
    None,
    /// The stack is protected, and gets a backup if the swarm makes backups.
    IfEnabled,
    /// The user has asked for it.
    Required,
}

/// A claim that a deploy makes, to bind a volume or a path to a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewClaim {
    pub name: String,
    pub node: NodeId,
    /// The generation of the copy of the data on that node, or `None` if the node has no copy.
    pub found: Option<u64>,
}

impl Plan {
    /// Returns the spec that a step of this plan writes.
    pub fn spec_of(&self, step: &PlanStep) -> Option<&ServiceSpec> {
        let StepWrite::Put(index) = step.write else { return None };
        self.specs.get(index)
    }

    /// Returns the pieces of the plan's JSON. It fails if there would be too many.
    pub fn to_parts(&self) -> Result<Vec<Sensitive>, Status> {
        let json = serde_json::to_string(self).expect("every key in a plan is a string");
        let mut parts = Vec::new();
        let mut rest = json.as_str();
        while !rest.is_empty() {
            let (part, later) = rest.split_at(rest.floor_char_boundary(PLAN_PART_BYTES));
            parts.push(Sensitive(part.into()));
            rest = later;
        }
        if parts.len() > MAX_PLAN_PARTS as usize { Err(too_large()) } else { Ok(parts) }
    }

    /// Reads the plan of `lease` from the store. It fails unless the plan keeps to the stack of that lease.
    pub(crate) fn read(state: &State, lease: &StackLease) -> Result<Self, Status> {
        let rollout = Rollout::key_of(&lease.stack, lease.id);
        let mut json = Vec::new();
        for part in (0..).map_while(|index| records::get::<PlanPart>(state, &PlanPart::key_of(&rollout, index))) {
            json.extend_from_slice(&part.json.0);
        }
        // The parser's message may quote a value of the plan.
        let plan = serde_json::from_slice::<Self>(&json).ok().filter(|plan| plan.is_of(&lease.stack));
        let plan = plan.ok_or_else(|| {
            Status::new(Code::InvalidArgument, "the leader cannot read the plan")
                .with_hint("use the same version of skep as the managers")
        })?;
        if plan.steps.len() > MAX_STEPS {
            let why = format!("a deploy can have at most {MAX_STEPS} services, networks, secrets and configs");
            return Err(Status::new(Code::InvalidArgument, why).with_hint("split the stack"));
        }
        Ok(plan)
    }

    fn is_of(&self, stack: &str) -> bool {
        self.steps.iter().all(|step| match step.write {
            StepWrite::None => true,
            StepWrite::Put(_) => self.spec_of(step).is_some_and(|spec| {
                let annotations = &spec.annotations;
                let is_own = annotations.labels.get(STACK_LABEL).is_some_and(|label| label == stack);
                step.kind == Kind::Service && annotations.name == step.name && is_own
            }),
            StepWrite::Remove => matches!(step.kind, Kind::Service | Kind::Secret | Kind::Config),
            StepWrite::Stop | StepWrite::Start => step.kind == Kind::Service,
            StepWrite::Restore => false,
        })
    }
}

/// A client's request to store one part of its plan.
pub struct StoredPart<'a> {
    pub stack: &'a str,
    pub lease: u64,
    pub index: u32,
    pub is_last: bool,
    pub json: &'a Sensitive,
}

/// Returns the operations that store a part of a plan. After the last part, the leader runs the plan in the name of `by`.
///
/// The plan is not parsed here, because this runs on the `net` thread.
pub fn store(state: &State, part: &StoredPart<'_>, by: Principal) -> Result<Vec<Operation>, Status> {
    if state.feature_level() < ROLLOUT_LEVEL {
        return Err(lacks_rollouts());
    }
    let mut lease = held_lease(state, part.stack, part.lease)?;
    let key = Rollout::key_of(part.stack, part.lease);
    if part.index >= MAX_PLAN_PARTS || part.json.0.len() > PLAN_PART_BYTES {
        return Err(too_large());
    }
    // A part after a gap would never be removed.
    if part.index > 0 && !records::exists::<PlanPart>(state, &PlanPart::key_of(&key, part.index - 1)) {
        return Err(Status::new(Code::InvalidArgument, "the parts of the plan are out of order"));
    }
    let mut operations =
        records::put(state, &PlanPart { rollout: key.clone(), index: part.index, json: part.json.clone() })?;
    lease.renewals += 1;
    if part.is_last {
        lease.has_plan = true;
        operations.extend(drop_displaced(state, &mut lease));
        let progress = serde_json::json!({ "author": by });
        operations
            .extend(records::put(state, &Rollout { stack: lease.stack.clone(), key, progress, ..Rollout::default() })?);
    }
    operations.extend(records::put_admitted(state, &lease));
    Ok(operations)
}

/// Returns the operations that remove the plan of the lease with this id.
pub(super) fn remove(state: &State, stack: &str, lease: u64) -> Vec<Operation> {
    let rollout = Rollout::key_of(stack, lease);
    (0..).map_while(|index| records::remove::<PlanPart>(state, &PlanPart::key_of(&rollout, index))).collect()
}

/// Gives up the halted plan that `lease` has displaced, and returns the operations that remove it.
pub(super) fn drop_displaced(state: &State, lease: &mut StackLease) -> Vec<Operation> {
    match lease.displaced.take().and_then(|displaced| displaced.planned_lease) {
        Some(id) => remove(state, &lease.stack, id),
        None => Vec::new(),
    }
}

/// Returns the operations that remove the records of a stack's past rollouts.
pub(super) fn forget_rollouts(state: &State, stack: &str) -> Vec<Operation> {
    let own = records::list::<Rollout>(state).filter(|rollout| rollout.stack == stack);
    own.filter_map(|rollout| records::remove::<Rollout>(state, &rollout.key)).collect()
}

fn too_large() -> Status {
    let limit_mib = (MAX_PLAN_PARTS as usize * PLAN_PART_BYTES) >> 20;
    Status::new(Code::InvalidArgument, format!("the specs of this deploy exceed the limit of {limit_mib} MiB"))
        .with_hint("move large values from the environment and the labels into configs, or deploy with --only")
}

/// The lease keeps a fingerprint for each step, and must fit into a change.
const MAX_STEPS: usize = 10_000;

/// Why the deploy of a command of 0.8.0 is unfinished.
pub(crate) const COMMAND_HAS_GONE: &str = "its command has gone, and was too old to leave a plan with the leader";
