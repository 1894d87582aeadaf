//! The rules for the records of stacks: who may read them, and how large they may get. Clients never write these
//! records directly.

use crate::records::{Limit, Rules, Series};
use skep_base::types::access::Permission;
use skep_base::types::object::Sensitive;
use skep_base::types::workload::revision::{KeptSpec, RevisionSpec, StackHistory, StackLease, comparable};
use skep_base::types::workload::rollout::{PlanPart, ROLLOUT_LEVEL, Rollout};

impl Rules for StackLease {
    const NOUN: &'static str = "running deploy";
    const LIMIT: Limit = Limit { count: 1000, bytes: 128 << 10, hint: "deploy fewer stacks at a time" };
    const READ: Permission = Permission::View;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        // The id is hidden, because whoever knows it can end the lease.
        let Self {
            stack,
            id: _,
            renewals,
            purpose,
            is_restart,
            author,
            began,
            commit,
            inputs,
            visit_round,
            held_jobs,
            held_schedules,
            has_plan,
            overridden,
            has_read_output,
            is_hurried,
            handover: _,
            displaced: _,
            backup,
            dump_hold,
            confirmed_writes: _,
            is_abandoned,
            ended_by,
        } = self;
        Self {
            stack,
            id: 0,
            renewals,
            purpose,
            is_restart,
            author,
            began,
            commit,
            inputs,
            visit_round,
            held_jobs,
            held_schedules,
            has_plan,
            overridden,
            has_read_output,
            is_hurried,
            handover: None,
            displaced: None,
            backup,
            dump_hold,
            confirmed_writes: Default::default(),
            is_abandoned,
            ended_by,
        }
    }
}

impl Rules for PlanPart {
    const NOUN: &'static str = "plan part";
    const LEVEL: u32 = ROLLOUT_LEVEL;
    /// JSON has only quotes and backslashes that need an escape, so a part at most doubles in its record.
    const LIMIT: Limit = Limit { count: 1000, bytes: 520 << 10, hint: "deploy fewer stacks at a time" };
    const READ: Permission = Permission::Administer;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { rollout, index, json: _ } = self;
        Self { rollout, index, json: Sensitive::default() }
    }
}

impl Rules for Rollout {
    const NOUN: &'static str = "rollout";
    const LEVEL: u32 = ROLLOUT_LEVEL;
    const LIMIT: Limit = Limit { count: usize::MAX, bytes: HALF_OF_A_STEP, hint: HINT };
    /// The journal quotes the errors of tasks, which a viewer may not read.
    const READ: Permission = Permission::Deploy;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { stack, key, journal, waiting, end, progress: _ } = self;
        Self { stack, key, journal, waiting, end, progress: serde_json::Value::Null }
    }

    /// A command that was cut off for a while can read its end, although others have deployed since.
    fn series(&self) -> Option<Series> {
        Some(Series { name: self.stack.clone(), length: 3 })
    }
}

impl Rules for StackHistory {
    const NOUN: &'static str = "revision list";
    const LIMIT: Limit = Limit { count: usize::MAX, bytes: HALF_OF_A_STEP, hint: HINT };
    const READ: Permission = Permission::View;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { stack, revisions, specs, rolled_back_at, unfinished, expected_sites, built_at, backups } = self;
        // Only the digest of each spec is hidden. All fields are named, so that a new field must be considered here.
        let redacted = |KeptSpec { service, first, last, digest: _, image, data }| KeptSpec {
            service,
            first,
            last,
            digest: String::new(),
            image,
            data,
        };
        Self {
            stack,
            revisions,
            specs: specs.into_iter().map(redacted).collect(),
            rolled_back_at,
            unfinished,
            expected_sites,
            built_at,
            backups,
        }
    }
}

impl Rules for RevisionSpec {
    const NOUN: &'static str = "former spec";
    /// The byte limit applies to each spec, and also to the sum of the specs that one change stores.
    const LIMIT: Limit = Limit { count: usize::MAX, bytes: HALF_OF_A_STEP, hint: HINT };
    const READ: Permission = Permission::Read;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { stack, first, spec, networks, had_login } = self;
        Self { stack, first, spec: comparable(&spec), networks, had_login }
    }
}

/// The limit in bytes for a history, and separately for the specs that are stored with it. Both are written in one
/// change of the store. A third of that change's maximum size remains for record names and removals.
const HALF_OF_A_STEP: usize = 512 << 10;
const HINT: &str = "`skep stack rm` ends the history of a stack";
