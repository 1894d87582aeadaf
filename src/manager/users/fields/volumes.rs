//! Which volumes are a stack's own.
//!
//! A volume is only a name on some nodes. The stack `shop` with `db_data` and the stack `shop_db` with `data` arrive at the
//! same one, so the name alone proves nothing. The claim says whose it is. Without a claim, nobody else may mount it.

use super::{Inventory, check_name, specs};
use crate::base::types::Kind;
use crate::base::types::object::{Annotations, Mount, MountKind};
use crate::base::types::workload::volumes::is_name;
use crate::manager::volumes::mounts;

pub(super) const NOT_OWN: &str = "the stack's own volumes are named STACK_NAME, have its label, and are nobody else's";

/// The source of a mount, with the name of its service filled in.
pub(super) fn name(service: &Annotations, mount: &Mount) -> String {
    let source = mount.source.replace("{{ .", "{{.").replace(" }}", "}}");
    source.replace("{{.Service.Name}}", &service.name)
}

/// `source` is the name of a volume, in which the slot may be a template.
pub(super) fn is_own(swarm: &dyn Inventory, stack: &str, source: &str) -> bool {
    if !source.starts_with(&format!("{stack}_")) || !is_name(&source.replace("{{.Task.Slot}}", "1")) {
        return false;
    }
    let claimants = swarm.claimants(source);
    if claimants.iter().any(|other| other != stack) {
        return false;
    }
    // The claim of one slot says nothing of the others.
    if !claimants.is_empty() && !source.contains("{{") {
        return true;
    }
    let is_used_otherwise = swarm.all_services().into_iter().flat_map(specs).any(|spec| {
        let all = spec.task.container().into_iter().flat_map(|container| &container.mounts);
        let others = all.filter(|it| {
            matches!(it.kind, MountKind::Volume(_)) && mounts::stack(&spec.annotations, it) != Some(stack)
        });
        // A name that begins with another template could be any.
        others.map(|it| name(&spec.annotations, it)).any(|other| other.starts_with(stack) && may_equal(source, &other))
    });
    !is_used_otherwise && check_name(swarm, stack, Kind::Volume, source).is_ok()
}

/// Whether two sources may expand to one name. It compares what comes before their first templates, and after their last.
pub(super) fn may_equal(one: &str, other: &str) -> bool {
    fn ends(text: &str) -> Option<(&str, &str)> {
        Some((text.split_once("{{")?.0, text.rsplit_once("}}")?.1))
    }
    match (ends(one).map(|it| (it, other)), ends(other).map(|it| (it, one))) {
        (None, None) => one == other,
        (Some(((start, end), name)), None) | (None, Some(((start, end), name))) => {
            name.starts_with(start) && name.ends_with(end)
        }
        (Some((one, _)), Some((other, _))) => {
            (one.0.starts_with(other.0) || other.0.starts_with(one.0))
                && (one.1.ends_with(other.1) || other.1.ends_with(one.1))
        }
    }
}
