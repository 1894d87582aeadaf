//! Tells which pinned volumes stay where they are, and what follows from that.

use super::backup_jobs;
use super::context::CommandContext;
use skep_base::sys::time::wall_ms;
use skep_base::types::duration::short_duration;
use skep_base::types::object::{Node, NodeState};
use skep_base::types::workload::backup::BackupState;
use skep_base::types::workload::backup::repository::Part;
use skep_base::types::workload::volumes::{Claim, VolumeSummary};

/// Warns of each pinned volume that a service uses and that `concerns` selects. `text` ends the warning, and says what
/// follows from the pin.
pub fn report(context: &mut CommandContext, concerns: impl Fn(&VolumeSummary) -> bool, text: &str) {
    // A read that fails is ignored. The command has either done its work already, or will report the same error itself.
    let volumes = context.client.volumes(true, context.timeout).unwrap_or_default();
    for volume in volumes.iter().filter(|volume| !volume.services.is_empty() && concerns(volume)).take(MAX_REPORTED) {
        let services = volume.services.join(", ");
        let claim = &volume.claim;
        let way_out = way_out(context, claim).unwrap_or_default();
        context
            .ui
            .warn(&format!("{services}: volume {} is pinned to {}, so {text}{way_out}", claim.name, claim.hostname));
    }
}

/// Returns the advice to restore a volume, if the volume has a good backup and its node is down.
fn way_out(context: &mut CommandContext, Claim { name, node, .. }: &Claim) -> Option<String> {
    let known = context.client.record::<BackupState>(Part::of_claim(name).as_str(), true, context.timeout).ok()??;
    let age = short_duration(wall_ms().saturating_sub(known.value.last_good?.time.0));
    let is_up = |it: &Node| it.id == *node && (it.status.state != NodeState::Down || it.is_unattended());
    let is_lost = !backup_jobs::nodes(context).ok()?.iter().any(is_up);
    is_lost.then(|| format!("; if that node is lost, `skep volume restore {name}` brings back the backup of {age} ago"))
}

const MAX_REPORTED: usize = 20;
