//! What commands say about local volumes: how to pin one, and which stay where they are.

use crate::base::types::object::ServiceSpec;
use crate::base::types::workload::volumes::{self, VolumeSummary};
use crate::front::command::context::CommandContext;
use crate::front::command::output::warn;

/// Whether a new service has a local volume that nothing keeps its tasks with.
pub fn is_loose(spec: &ServiceSpec) -> bool {
    let mut constraints = spec.task.placement.iter().flat_map(|placement| &placement.constraints);
    let names_a_node =
        |text: &String| ["node.id==", "node.hostname=="].iter().any(|it| text.replace(' ', "").starts_with(it));
    let has_volume = !spec.mode.is_global() && spec.task.container().is_some_and(|it| it.has_local_volume());
    has_volume && !volumes::is_pinned(&spec.annotations.labels) && !constraints.any(names_a_node)
}

/// Whether the leader pins a new service with this spec. It only decides about advice, so a failed read counts as no.
pub fn is_pinned_by_swarm(context: &mut CommandContext, spec: &ServiceSpec) -> bool {
    let mut spec = spec.clone();
    context.client.service_defaults(true, context.timeout).unwrap_or_default().apply(None, &mut spec);
    volumes::is_pinned(&spec.annotations.labels)
}

/// `how` is the way to add the label.
pub fn advice(services: &[&str], how: &str) -> String {
    format!(
        "{}: a task that moves to another node finds an empty volume there; to keep it with its data, {how}",
        services.join(", ")
    )
}

/// Warns of each pinned volume in use that `concerns` selects, with a text that follows its services' names.
pub fn report(context: &mut CommandContext, concerns: impl Fn(&VolumeSummary) -> bool, text: &str) {
    // The command has done its work, or will fail by itself.
    let volumes = context.client.volumes(true, context.timeout).unwrap_or_default();
    for volume in volumes.iter().filter(|volume| !volume.services.is_empty() && concerns(volume)).take(MAX_REPORTED) {
        let (services, claim) = (volume.services.join(", "), &volume.claim);
        warn(
            context.out.json,
            &format!("{services}: volume {} is pinned to {}, so {text}", claim.name, claim.hostname),
        );
    }
}

const MAX_REPORTED: usize = 20;
