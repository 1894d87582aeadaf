//! Advice about local volumes: how to pin one to its node, and which pinned volumes stay where they are.

use super::backup_jobs;
use super::context::CommandContext;
use super::output::warn;
use skep_base::sys::time::wall_ms;
use skep_base::types::duration::short_duration;
use skep_base::types::object::{Node, NodeState, ServiceSpec};
use skep_base::types::workload::backup::BackupState;
use skep_base::types::workload::backup::repository::Part;
use skep_base::types::workload::volumes::{self, Claim, VolumeSummary};

/// Returns whether a new service has a local volume, and neither a pin nor a constraint keeps its tasks on that node.
pub fn is_loose(spec: &ServiceSpec) -> bool {
    let has_volume =
        !spec.mode.is_global() && spec.task.container().is_some_and(|container| container.has_local_volume());
    let mut constraints = spec.task.placement.iter().flat_map(|placement| &placement.constraints);
    let names_a_node = constraints.any(|constraint| {
        let constraint = constraint.replace(' ', "");
        constraint.starts_with("node.id==") || constraint.starts_with("node.hostname==")
    });
    has_volume && !volumes::is_pinned(&spec.annotations.labels) && !names_a_node
}

/// Returns whether the swarm's defaults pin the volumes of a new service with this spec. If the defaults cannot be read
/// they count as empty, because the answer only decides whether advice is printed.
pub fn is_pinned_by_swarm(context: &mut CommandContext, spec: &ServiceSpec) -> bool {
    let mut spec = spec.clone();
    context.client.service_defaults(true, context.timeout).unwrap_or_default().apply(None, &mut spec);
    volumes::is_pinned(&spec.annotations.labels)
}

/// Returns the warning for services whose volumes are not pinned. `how` says how to add the label.
pub fn advice(services: &[&str], how: &str) -> String {
    format!(
        "{}: a task that moves to another node finds an empty volume there; to keep it with its data, {how}",
        services.join(", ")
    )
}

/// Warns of each pinned volume that a service uses and that `concerns` selects. `text` ends the warning, and says what
/// follows from the pin.
pub fn report(context: &mut CommandContext, concerns: impl Fn(&VolumeSummary) -> bool, text: &str) {
    // A read that fails is ignored. The command has either done its work already, or will report the same error itself.
    let volumes = context.client.volumes(true, context.timeout).unwrap_or_default();
    for volume in volumes.iter().filter(|volume| !volume.services.is_empty() && concerns(volume)).take(MAX_REPORTED) {
        let services = volume.services.join(", ");
        let claim = &volume.claim;
        let way_out = way_out(context, claim).unwrap_or_default();
        warn(
            context.out.json,
            &format!("{services}: volume {} is pinned to {}, so {text}{way_out}", claim.name, claim.hostname),
        );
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
