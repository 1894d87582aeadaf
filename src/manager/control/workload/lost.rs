//! What `why` says of data that a backup can bring back.

use super::transfers;
use crate::volumes::replicas;
use crate::{backup, records, volumes};
use skep_base::types::duration::short_duration;
use skep_base::types::object::{Node, NodeState, Task};
use skep_base::types::workload::backup::BackupState;
use skep_base::types::workload::backup::repository::Part;
use skep_base::types::workload::details::TaskCause;
use skep_base::types::workload::volumes::Claim;
use skep_base::types::workload::volumes::paths::quoted;
use skep_base::types::workload::volumes::transfer::Intent;
use skep_base::types::workload::wording::sentences::lacks_volume;
use skep_base::types::{NodeId, Selector, Timestamp};
use skep_consensus::store::State;

/// The command that restores lost data.
pub(crate) struct Remedy {
    /// When to run it, and the command.
    text: String,
    /// `None` if the command starts a replica empty.
    copy_time: Option<Timestamp>,
    /// The end of the sentence if the backup is in doubt, and otherwise empty.
    doubt: &'static str,
}

impl Remedy {
    /// For a text that is read later.
    pub fn dated(&self) -> String {
        let Some(copy_time) = self.copy_time else { return self.text.clone() };
        format!(
            "{} brings back its backup of {:.16} UTC{}",
            self.text,
            copy_time.to_string().replace('T', " "),
            self.doubt
        )
    }
}

pub(super) fn advice(state: &State, now_ms: u64, task: &Task) -> Option<String> {
    let claims = volumes::claims(state, task);
    if let Some(node) = claims.iter().filter_map(|claim| state.node(claim.node)).find(|node| node.is_unattended()) {
        return Some(daemon_advice(node));
    }
    let Remedy { text, copy_time, doubt } = remedy(state, task)?;
    let Some(copy_time) = copy_time else { return Some(text) };
    Some(format!("{text} brings back its backup of {} ago{doubt}", short_duration(now_ms.saturating_sub(copy_time.0))))
}

/// Returns the advice for a node that is down only because its daemon does not run.
pub(crate) fn daemon_advice(node: &Node) -> String {
    format!(
        "start the daemon on {} with `systemctl start skep`, and restore nothing; `skep doctor` there says why it has stopped",
        node.description.hostname
    )
}

/// Returns the command that restores a task's data, if its node is away and [`remedy`] has none yet, as during a shutdown.
pub(crate) fn later_remedy(state: &State, task: &Task) -> Option<Remedy> {
    volumes::claims(state, task).iter().find_map(|claim| {
        let copy_time = Some(backups(state, claim)?.last_good?.time);
        let text =
            format!("if node {} is lost for good: `skep volume restore {}`", claim.hostname, quoted(&claim.name));
        Some(Remedy { text, copy_time, doubt: doubt(state, claim) })
    })
}

/// For a task that does not run: the command that restores its data, if that is lost and has a copy. One command is enough,
/// because it brings the tied volumes along.
pub(crate) fn remedy(state: &State, task: &Task) -> Option<Remedy> {
    if backup::is_on_standby(state) {
        return None;
    }
    let replicated = replicated_volumes(state, task);
    volumes::claims(state, task).iter().find_map(|claim| {
        let name = &claim.name;
        let copy_time = if replicated.contains(name) { None } else { Some(backups(state, claim)?.last_good?.time) };
        let (case, node) = match state.node(claim.node) {
            None => (format!("{name} was on a removed node; if that machine still has it, join it again with its volumes, or else"), other_node(state, claim)),
            Some(node) if node.is_unattended() => return None,
            Some(node) if node.status.state == NodeState::Down => {
                (format!("if node {} is lost for good", node.description.hostname), other_node(state, claim))
            }
            Some(_) if has_vanished(state, task, name) => (format!("{name} has vanished"), Some(claim.node)),
            Some(_) if awaits_only_path(state, task, name) => (format!("if {name} is lost for good"), Some(claim.node)),
            Some(_) => return None,
        };
        let node = node.and_then(|id| reference(state, id)).unwrap_or_else(|| "NODE".to_owned());
        let is_of_set = task.service_id.and_then(|id| state.service(id)).is_some_and(replicas::is_set);
        let text = if copy_time.is_none() {
            let commands: Vec<String> =
                replicated.iter().map(|name| format!("`skep volume release {name} --node {node}`")).collect();
            format!("{case}: {} starts this replica empty, and it copies from the others", commands.join(" with "))
        } else if is_of_set {
            format!("{case}: `skep volume restore {}`", quoted(name))
        } else {
            format!("{case}: `skep volume restore {} --node {node}`", quoted(name))
        };
        Some(Remedy { text, copy_time, doubt: doubt(state, claim) })
    })
}

/// Returns the task's volumes that it can copy from another replica whose node is up.
fn replicated_volumes(state: &State, task: &Task) -> Vec<String> {
    let Some(service) = task.service_id.and_then(|id| state.service(id)) else { return Vec::new() };
    let own = replicas::of_slot(service, task.slot);
    let has_data = |name: &String| {
        let claim = volumes::find(state, name).filter(|claim| claim.exists);
        claim.and_then(|claim| state.node(claim.node)).is_some_and(|node| node.status.state != NodeState::Down)
    };
    if replicas::all(service).iter().any(|name| !own.contains(name) && has_data(name)) { own } else { Vec::new() }
}

/// Says that a volume of the task was emptied for a dump which has not been loaded.
pub(super) fn awaited_dump(state: &State, task: &Task) -> Option<String> {
    volumes::claims(state, task).iter().find_map(|claim| {
        let name = &claim.name;
        let known = backups(state, claim)?;
        known.awaits_load_from.filter(|from| claim.generation >= *from)?;
        Some(format!(
            "volume {name} was emptied for a dump that has not been loaded; unless its restore is still running, run `{}`",
            known.load_command(name)
        ))
    })
}

fn backups(state: &State, claim: &Claim) -> Option<BackupState> {
    records::get(state, Part::of_claim(&claim.name).as_str())
}

/// Returns a warning if the claim's backup is known to be damaged, or has failed its last check.
fn doubt(state: &State, claim: &Claim) -> &'static str {
    let Some(backups) = backups(state, claim) else { return "" };
    if backups.damage().is_some() {
        ", but its repository is damaged, so the restore may fail"
    } else if backups.last_check.is_some_and(|check| check.fault.is_some()) {
        ", but the last check of its repository has failed"
    } else {
        ""
    }
}

/// Whether the node has rejected the last of the slot's tasks that have ended, for lack of this volume.
fn has_vanished(state: &State, task: &Task, name: &str) -> bool {
    let slot = task.service_id.into_iter().flat_map(|id| state.tasks(Selector::Slot(id, task.slot)));
    let last = slot.filter(|it| it.status.state.is_terminal()).max_by_key(|it| it.meta.created_at);
    last.is_some_and(|it| lacks_volume(&it.status, name))
}

/// With several paths the cause does not tell which is gone, and a restore of another would replace newer data.
fn awaits_only_path(state: &State, task: &Task, name: &str) -> bool {
    task.cause() == Some(TaskCause::PathVanished)
        && matches!(&volumes::presence::expected(state, task)[..], [only] if only.name == name)
}

/// One that the restore would accept.
fn other_node(state: &State, claim: &Claim) -> Option<NodeId> {
    let ready = state.nodes().filter(|node| node.status.state == NodeState::Ready).map(|node| node.id);
    ready.take(MAX_TRIED).find(|node| transfers::plan(state, &Intent::restore(&claim.name, *node, true)).is_ok())
}

/// A machine that was set up anew may have the name of the lost one.
pub(crate) fn reference(state: &State, id: NodeId) -> Option<String> {
    let hostname = &state.node(id)?.description.hostname;
    let is_unique = state.nodes().all(|node| node.id == id || node.description.hostname != *hostname);
    Some(if is_unique { hostname.clone() } else { id.to_string() })
}

/// Each try reads all services.
const MAX_TRIED: usize = 16;
