//! Decides which volumes belong to a stack.
//!
//! A volume's name does not show its owner. For example, `shop_db_data` may be the volume `db_data` of the stack
//! `shop`, or the volume `data` of the stack `shop_db`. So the volume's claim decides who owns it. A volume without a
//! claim belongs to a stack only if no other stack mounts it.

use super::{Inventory, check_name, specs};
use crate::volumes::mounts;
use skep_base::types::Kind;
use skep_base::types::object::{Annotations, Mount, MountKind};
use skep_base::types::workload::volumes::is_name;

pub(super) const NOT_OWN: &str = "the stack's own volumes are named STACK_NAME, have its label, and are nobody else's";

/// Returns the source of a mount, with `{{.Service.Name}}` replaced by the service's name.
pub(super) fn name(service: &Annotations, mount: &Mount) -> String {
    // Remove the optional spaces in templates first, so that `{{ .Service.Name }}` matches too.
    let source = mount.source.replace("{{ .", "{{.").replace(" }}", "}}");
    source.replace("{{.Service.Name}}", &service.name)
}

/// Returns whether a volume belongs to `stack`. `source` is the volume's name, which may contain `{{.Task.Slot}}`.
pub(super) fn is_own(swarm: &dyn Inventory, stack: &str, source: &str) -> bool {
    let has_stack_prefix = source.starts_with(&format!("{stack}_"));
    let is_valid_name = is_name(&source.replace("{{.Task.Slot}}", "1"));
    if !has_stack_prefix || !is_valid_name {
        return false;
    }
    let claimants = swarm.claimants(source);
    if claimants.iter().any(|other| other != stack) {
        return false;
    }
    // The stack's claim proves ownership only if the name has no template. A template names one volume for each slot,
    // and the stack may have claimed only some of these volumes.
    let is_claimed_by_stack = !claimants.is_empty();
    let has_template = source.contains("{{");
    if is_claimed_by_stack && !has_template {
        return true;
    }
    !is_mounted_by_others(swarm, stack, source) && check_name(swarm, stack, Kind::Volume, source).is_ok()
}

/// Returns whether a mount from outside `stack` may name the same volume as `source`.
///
/// The previous specs of services count too.
fn is_mounted_by_others(swarm: &dyn Inventory, stack: &str, source: &str) -> bool {
    for spec in swarm.all_services().into_iter().flat_map(specs) {
        let Some(container) = spec.task.container() else { continue };
        for mount in &container.mounts {
            let is_volume = matches!(mount.kind, MountKind::Volume(_));
            let is_foreign_volume = is_volume && mounts::stack(&spec.annotations, mount) != Some(stack);
            if !is_foreign_volume {
                continue;
            }
            // Compare only names that begin with the stack's name. A name that begins with a template would match the
            // volumes of every stack.
            let other = name(&spec.annotations, mount);
            if other.starts_with(stack) && may_equal(source, &other) {
                return true;
            }
        }
    }
    false
}

/// Returns whether two mount sources may expand to the same name. Only the text around their templates is compared.
pub(super) fn may_equal(one: &str, other: &str) -> bool {
    match (Pattern::of(one), Pattern::of(other)) {
        (None, None) => one == other,
        (Some(pattern), None) => pattern.matches(other),
        (None, Some(pattern)) => pattern.matches(one),
        (Some(one), Some(other)) => {
            let prefixes_agree = one.prefix.starts_with(other.prefix) || other.prefix.starts_with(one.prefix);
            let suffixes_agree = one.suffix.ends_with(other.suffix) || other.suffix.ends_with(one.suffix);
            prefixes_agree && suffixes_agree
        }
    }
}

/// The fixed text of a mount source that has templates.
struct Pattern<'a> {
    /// The text before the first template.
    prefix: &'a str,
    /// The text after the last template.
    suffix: &'a str,
}

impl<'a> Pattern<'a> {
    /// Returns `None` if the source has no template.
    fn of(source: &'a str) -> Option<Self> {
        let (prefix, _) = source.split_once("{{")?;
        let (_, suffix) = source.rsplit_once("}}")?;
        Some(Self { prefix, suffix })
    }

    fn matches(&self, name: &str) -> bool {
        name.starts_with(self.prefix) && name.ends_with(self.suffix)
    }
}
