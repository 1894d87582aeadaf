//! Refuses a spec that cannot have `skep.exclusive` or `skep.maps`.

use super::validate::{Checked, demand};
use skep_base::types::duration::short_duration;
use skep_base::types::labels::{EXCLUSIVE, MAPS};
use skep_base::types::object::{Profile, ServiceMode, ServiceSpec, UpdateOrder};
use skep_base::types::workload::exclusive::least_duration_ms;

/// Makes the checks that need no swarm, so that a deploy can make them before its first change.
pub(super) fn check(spec: &ServiceSpec) -> Checked {
    let labels = &spec.annotations.labels;
    for key in [EXCLUSIVE.key, MAPS.key].into_iter().filter(|key| labels.contains_key(*key)) {
        let message = || format!("label {key}: only processes and built-in containers can have it");
        demand(
            spec.task.container().is_some(),
            message,
            "a function of an embedding program has the library's lead and maps",
        )?;
    }
    if EXCLUSIVE.of(labels).is_none() {
        return Ok(());
    }
    let key = EXCLUSIVE.key;

    let message = || format!("label {key}: a {} service cannot be exclusive", spec.mode.name());
    demand(matches!(spec.mode, ServiceMode::Replicated { .. }), message, "use the mode replicated, with one replica")?;
    for (name, config) in [("update", spec.update), ("rollback", spec.rollback)] {
        let message = || format!("label {key}: the {name} order start-first would run two tasks at once");
        let hint = format!("use `--{name}-order stop-first`, or in a file `deploy.{name}_config.order: stop-first`");
        demand(config.is_none_or(|config| config.order == UpdateOrder::StopFirst), message, &hint)?;
    }
    check_duration(spec, Profile::Lan)
}

pub(super) fn check_duration(spec: &ServiceSpec, profile: Profile) -> Checked {
    let Some(duration_ms) = EXCLUSIVE.of(&spec.annotations.labels) else { return Ok(()) };
    let key = EXCLUSIVE.key;
    let least_ms = least_duration_ms(profile);
    let least = short_duration(least_ms);
    let message = || format!("label {key}: an election can kill a task that has under {least}");
    demand(duration_ms >= least_ms, message, &format!("write {key}={}s or more", least_ms / 1000))
}
