//! Finds and describes the pinned data that services would lose with a node, for `skep leave` and
//! `skep uninstall --purge`.

use super::context::CommandContext;
use skep_base::types::workload::volumes::VolumeSummary;
use skep_base::types::workload::volumes::paths::quoted;

/// Returns the claims that hold a service's data on the connected node, or `None` if no manager answers.
pub fn find(context: &mut CommandContext, is_manager: bool) -> Option<Vec<VolumeSummary>> {
    if !is_manager {
        return context.client.live_volumes(context.timeout).ok();
    }
    let mut volumes = context.client.volumes(false, context.timeout).ok()?;
    volumes.retain(|volume| volume.is_live_on(context.client.hello().node_id));
    Some(volumes)
}

/// Lists the volumes for a message, each with the services that use it.
pub fn describe(volumes: &[VolumeSummary]) -> String {
    let named = |volume: &VolumeSummary| format!("{} (used by {})", volume.claim.name, volume.services.join(", "));
    volumes.iter().map(named).collect::<Vec<_>>().join(", ")
}

/// Returns the hint that says how to move the volumes to another node first.
pub fn advice(volumes: &[VolumeSummary]) -> String {
    let command = |volume: &VolumeSummary| format!("`skep volume move {} NODE`", quoted(&volume.claim.name));
    let commands: Vec<String> = volumes.iter().map(command).collect();
    format!("first run {} on a manager", commands.join(" and "))
}

/// The hint for data on a machine that is no longer a node.
pub const WAY_BACK: &str = "the data stays on that machine; to use it again, join the machine with its volumes \
     (docs/reference/recovery.md, \"Clearing a node\"), and run `skep volume release NAME --node NODE`";
