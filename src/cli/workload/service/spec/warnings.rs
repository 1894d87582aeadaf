//! Warns of the flags that have no effect and leave no trace in the spec. [`skep_manager::settings::warnings`] warns
//! of the settings that are stored but have no effect.

use std::collections::BTreeMap;

use super::flags::{Additions, SettingFlags};
use skep_base::types::ObjectId;
use skep_base::types::object::{NetworkAttachmentConfig, RestartCondition, ServiceSpec};
use skep_base::types::workload::network::{HOST_NETWORK, HOST_NETWORK_ID};
use skep_manager::settings;

/// Returns the warnings about the flags and about `spec`. `spec` is the result of the flags, but does not have their
/// networks yet.
pub(super) fn of<const UPDATE: bool>(
    flags: &SettingFlags,
    lists: &Additions<UPDATE>,
    spec: &ServiceSpec,
) -> Vec<String> {
    let mut warnings = Vec::new();
    let is_job = spec.mode.is_job();
    let is_process = spec.task.container().is_some_and(|container| container.is_host());
    if is_job && flags.restart.restart_condition == Some(RestartCondition::Any) {
        warnings.push("--restart-condition any means on-failure for a job".to_owned());
    }
    // This applies only if the flags have their default values. Other values are stored in the spec, and the leader
    // refuses them for a job.
    if is_job && spec.update.or(spec.rollback).is_none() && has_update_flag(flags) {
        warnings.push("the --update-* and --rollback-* flags have no effect: a job has no updates".to_owned());
    }
    if is_process && flags.container.with_registry_auth {
        warnings.push("--with-registry-auth has no effect: the image host is in no registry".to_owned());
    }
    for name in lists.cap_drop.iter().filter(|name| lists.cap_add.contains(name)) {
        warnings.push(format!("--cap-drop {name} has no effect: --cap-add names it too"));
    }
    let mut spec = spec.clone();
    let mut earlier = BTreeMap::new();
    for flag in &lists.network {
        if earlier.insert(&flag.name, flag).is_some_and(|earlier| earlier != flag) {
            warnings.push(format!("the network {} is named more than once; only its last aliases count", flag.name));
        }
        // The network gets a placeholder id, because the real one is looked up later. The warnings depend only on
        // whether a network is an overlay.
        let target = if flag.name == HOST_NETWORK { HOST_NETWORK_ID } else { ObjectId(u128::MAX) };
        spec.task.networks.push(NetworkAttachmentConfig { target, ..flag.attachment.clone() });
    }
    [warnings, settings::warnings::of_service(&spec)].concat()
}

/// Returns whether any `--update-*` or `--rollback-*` flag was given.
fn has_update_flag(SettingFlags { update, rollback, .. }: &SettingFlags) -> bool {
    update.update_parallelism.or(update.update_delay).or(update.update_monitor).is_some()
        || rollback.rollback_parallelism.or(rollback.rollback_delay).or(rollback.rollback_monitor).is_some()
        || update.update_failure_action.or(rollback.rollback_failure_action).is_some()
        || update.update_max_failure_ratio.or(rollback.rollback_max_failure_ratio).is_some()
        || update.update_order.or(rollback.rollback_order).is_some()
}
