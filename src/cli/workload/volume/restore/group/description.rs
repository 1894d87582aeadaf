//! Describes a restore for the user: its plan and its warnings before it runs, and its result afterwards.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{Group, Member, Mode, NewData};
use crate::workload::volume::restore::dump;
use crate::workload::volume::session::listed;
use skep_base::sys::time::wall_ms;
use skep_base::types::Timestamp;
use skep_base::types::duration::short_duration;
use skep_base::types::object::NodeState;
use skep_base::types::size::binary_size;
use skep_base::types::workload::backup::Method;
use skep_base::types::workload::backup::repository::GoodCopy;
use skep_base::types::workload::volumes::Claim;
use skep_deploy::command::backup_jobs::nodes;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::Failure;

impl Group {
    /// Returns the lines that tell the user what the restore will do.
    pub fn describe(&self) -> Vec<String> {
        let hostname = &self.target.hostname;
        let mut lines = vec![format!("This restores on node {hostname}:")];
        for Member { claim, new_data, .. } in &self.members {
            match new_data {
                NewData::Restored(copy) => lines.push(format!("  {}: {}", claim.name, describe_copy(copy))),
                NewData::Nested => lines.push(format!("  {}: with the path that it lies in", claim.name)),
                NewData::Empty => {}
            }
        }

        let replacing = self.members.iter().filter(|member| member.has_data && member.copy().is_some());
        let replaced = listed(replacing.map(|member| &member.claim.name));
        if !replaced.is_empty() {
            lines.push(format!("It REPLACES what {hostname} has in {replaced}, and keeps that as a copy."));
        }
        let moving: Vec<&Claim> =
            self.members.iter().map(|member| &member.claim).filter(|claim| claim.node != self.target.id).collect();
        if !moving.is_empty() {
            let left = listed(moving.iter().map(|claim| &claim.name));
            let former_nodes = listed(moving.iter().map(|claim| &claim.hostname).collect::<BTreeSet<_>>());
            lines.push(format!(
                "What {former_nodes} has in {left} may be newer. It is kept, and no task uses it again."
            ));
        }
        if let Mode::From(source) = &self.mode {
            lines
                .push(format!("The backup is that of {source}, and brings the accounts and passwords that are in it."));
        }
        if !self.plan.users.is_empty() && !matches!(self.mode, Mode::Rollback) {
            lines.push(format!("Once the data is downloaded, it restarts {}.", listed(&self.plan.users)));
        }
        lines.extend(self.rewound.describe());
        lines
    }

    /// Returns the warnings that the user must see before the restore.
    pub fn warnings(&self, context: &mut CommandContext) -> Result<Vec<String>, Failure> {
        let hostname = &self.target.hostname;
        let named_copy = self.copies().find(|(name, _)| **name == self.intent.name).map(|(_, copy)| copy);
        let nodes = nodes(context)?;
        let mut warnings = Vec::new();
        for member in &self.members {
            let Member { claim, new_data, has_data, .. } = member;
            let name = &claim.name;
            let node = nodes.iter().find(|node| node.id == claim.node);
            if node.is_some_and(|it| it.status.state == NodeState::Down && it.description.facts().boots_alone) {
                warnings.push(format!(
                    "{} has --boot-alone: if it boots and reaches no manager, it resumes its tasks on the old {name}",
                    claim.hostname
                ));
            }
            match new_data {
                NewData::Nested => {}
                NewData::Empty if *has_data => {
                    warnings.push(format!("{name} has no backup, and gets what {hostname} has under that name"));
                }
                NewData::Empty => warnings.push(format!("{name} has no backup, and starts EMPTY")),
                NewData::Restored(copy) => {
                    let source = self.source_of(member);
                    warnings.extend(dump::state_of(context, source)?.trials.failure_warning(source));
                    for doubt in doubts(copy, named_copy) {
                        warnings.push(format!("the backup of {name} {doubt}"));
                    }
                    warnings.extend(copy.link_warning());
                    warnings.extend(copy.flush_warning());
                    if let Some(loss) = copy.loss
                        && loss.is_recent(Timestamp(wall_ms()))
                    {
                        warnings.push(format!("this backup is from after a loss: {}", loss.describe(&copy.name)));
                    }
                }
            }
        }
        for (name, _) in self.dumps() {
            let clients = if self.plan.isolates_loads && !self.plan.of_processes.contains(name) {
                "its service has no network until then"
            } else {
                "stop the programs that write to that database first"
            };
            warnings.push(format!("{name} is empty until its dump is loaded; {clients}"));
        }
        Ok(warnings)
    }

    /// Returns what a script can do in place of a restore that reaches another stack's data.
    pub fn alternatives(&self) -> String {
        let mut text = format!("add --only to restore nothing but {}", self.intent.name);
        if let Some(moving) = self.members.iter().find(|member| member.claim.node != self.target.id) {
            let former = &moving.claim.hostname;
            text +=
                &format!("; if {former} is lost, `skep volume restore --from-node {former}` restores all that it had");
        }
        text
    }

    /// Returns the command's result for `--json`.
    pub fn document(&self) -> Value {
        let node = &self.target.hostname;
        json!({ "name": self.intent.name, "node": node, "volumes": self.rows(), "services": self.plan.users })
    }

    /// Returns the JSON for each restored volume.
    pub fn rows(&self) -> Vec<Value> {
        let row = |(name, copy): (&String, &GoodCopy)| {
            let replaced = self.kept.get(name);
            json!({ "name": name, "id": copy.snapshot, "time": copy.time, "replaced": replaced })
        };
        self.copies().map(row).collect()
    }
}

fn describe_copy(copy: &GoodCopy) -> String {
    let kind = if copy.method == Method::Dump { "dump" } else { "backup" };
    let age = short_duration(wall_ms().saturating_sub(copy.time.0));
    let mut size = binary_size(copy.size_bytes);
    if let Some(census) = &copy.census {
        size += &format!(" with {}", census.totals);
    }
    format!(
        "the {kind} {:.8} of {:.19}Z ({age} ago), {size}, from {}",
        copy.snapshot,
        copy.time.to_string(),
        copy.hostname
    )
}

/// Returns the reasons to distrust a backup, each as the end of a sentence about it. `named` is the backup of the
/// volume that the user has named.
fn doubts(copy: &GoodCopy, named: Option<&GoodCopy>) -> Vec<&'static str> {
    let mut doubts = Vec::new();
    if copy.is_empty {
        doubts.push("is EMPTY; --at chooses an earlier one");
    }
    if copy.has_new_id {
        doubts.push("has a new id from restic; after `rewrite` or `repair` it may lack files");
    }
    if copy.method == Method::Live {
        doubts.push("was made without a pause, so a database that was running may be corrupt in it");
    }
    if named.is_some_and(|named| named.run != copy.run) {
        doubts.push("is not from the same moment as the others");
    }
    doubts
}
