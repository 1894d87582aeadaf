//! Reads a service's `deploy` and `restart`.

use std::collections::BTreeMap;

use crate::stack::fields::{self, Fields};
use crate::stack::node::Node;
use crate::syntax::values;
use skep_base::types::Status;
use skep_base::types::object::{
    EndpointSpec, GenericResource, Placement, ResourceLimits, ResourceRequirements, ResourceReservations,
    RestartCondition, RestartPolicy, ServiceMode, ServiceSpec, UpdateConfig,
};

/// Reads a service's `deploy`. Returns a partly filled spec, and separately the labels from `deploy.labels`.
///
/// Docker always sends `endpoint`, `resources` and `placement`. So the spec has these fields even if they are empty.
pub fn deploy(fields: &mut Fields) -> Result<(ServiceSpec, BTreeMap<String, String>), Status> {
    let endpoint_mode = fields.parse("endpoint_mode", values::endpoint_mode)?.unwrap_or_default();
    let mut spec = ServiceSpec {
        mode: service_mode(fields)?,
        update: fields.nested("update_config", update_config)?,
        rollback: fields.nested("rollback_config", update_config)?,
        endpoint: Some(EndpointSpec { mode: endpoint_mode, ports: Vec::new() }),
        ..ServiceSpec::default()
    };
    spec.task.resources = Some(fields.nested("resources", resources)?.unwrap_or_default());
    spec.task.placement = Some(fields.nested("placement", placement)?.unwrap_or_default());
    spec.task.restart = fields.nested("restart_policy", restart_policy)?;
    Ok((spec, fields.pairs("labels")?))
}

/// Converts a service's own key `restart`, which is a single word, unlike the mapping `deploy.restart_policy`.
///
/// For `no` it returns `None`, as docker/cli's `convertRestartPolicy` does. The swarm's default then applies, which is
/// to restart always.
pub fn restart(node: &Node) -> Result<Option<RestartPolicy>, Status> {
    let on_failure = |max_attempts| RestartPolicy {
        condition: RestartCondition::OnFailure,
        max_attempts,
        ..RestartPolicy::default()
    };
    match node.text()? {
        "" | "no" => Ok(None),
        "always" | "unless-stopped" => Ok(Some(RestartPolicy::default())),
        "on-failure" => Ok(Some(on_failure(0))),
        text => {
            if let Some(attempts_text) = text.strip_prefix("on-failure:")
                && let Ok(max_attempts) = attempts_text.parse()
            {
                return Ok(Some(on_failure(max_attempts)));
            }
            Err(node.error("expected no, always, unless-stopped or on-failure[:N]"))
        }
    }
}

/// Reads the keys `mode` and `replicas` of `deploy`.
fn service_mode(fields: &mut Fields) -> Result<ServiceMode, Status> {
    let mode = fields.parse("mode", values::mode)?.unwrap_or_default();
    let Some(node) = fields.get("replicas") else { return Ok(mode) };
    let replicas = node.integer()?;
    match mode {
        ServiceMode::Replicated { .. } => Ok(ServiceMode::Replicated { replicas }),
        ServiceMode::ReplicatedJob { .. } => {
            Ok(ServiceMode::ReplicatedJob { max_concurrent: replicas, total_completions: replicas })
        }
        ServiceMode::Global | ServiceMode::GlobalJob => Err(node
            .error(format!("a service of mode {} has no replicas", mode.name()))
            .with_hint("it has one task on each node; choose the nodes with placement.constraints")),
    }
}

/// Reads `deploy.update_config` or `deploy.rollback_config`. Both have the same keys.
fn update_config(fields: &mut Fields) -> Result<UpdateConfig, Status> {
    let parse_ratio = |text: &str| text.parse().map_err(|_| "expected a number from 0 to 1".to_owned());
    Ok(UpdateConfig {
        // An absent `parallelism` means one task at a time, whereas 0 would mean all tasks at once.
        parallelism: fields.integer("parallelism")?.unwrap_or(1),
        delay_ms: fields.duration_ms("delay")?.unwrap_or_default(),
        failure_action: fields.parse("failure_action", values::failure_action)?.unwrap_or_default(),
        // A monitor period of 0 means the default, because Docker's API cannot tell 0 from an absent value.
        monitor_ms: fields.duration_ms("monitor")?.filter(|ms| *ms > 0),
        max_failure_ratio: fields.parse("max_failure_ratio", parse_ratio)?.unwrap_or_default(),
        order: fields.parse("order", values::order)?.unwrap_or_default(),
    })
}

/// Reads `deploy.restart_policy`.
fn restart_policy(fields: &mut Fields) -> Result<RestartPolicy, Status> {
    let default = RestartPolicy::default();
    Ok(RestartPolicy {
        condition: fields.parse("condition", restart_condition)?.unwrap_or(default.condition),
        delay_ms: fields.duration_ms("delay")?.unwrap_or(default.delay_ms),
        max_attempts: fields.integer("max_attempts")?.unwrap_or(default.max_attempts),
        window_ms: fields.duration_ms("window")?.unwrap_or(default.window_ms),
    })
}

/// Reads a restart condition. Compose also takes the words of `restart` for it (`mapRestartPolicyCondition`).
fn restart_condition(text: &str) -> Result<RestartCondition, String> {
    match text {
        "no" => Ok(RestartCondition::None),
        "always" | "unless-stopped" => Ok(RestartCondition::Any),
        text => values::restart_condition(text),
    }
}

/// Reads `deploy.resources`.
fn resources(fields: &mut Fields) -> Result<ResourceRequirements, Status> {
    let limits = fields.nested("limits", resource_limits)?;
    let reservations = fields.nested("reservations", resource_reservations)?;
    Ok(ResourceRequirements { limits, reservations, ..ResourceRequirements::default() })
}

/// Reads `deploy.resources.limits`.
fn resource_limits(fields: &mut Fields) -> Result<ResourceLimits, Status> {
    let (nano_cpus, memory_bytes) = cpus_and_memory(fields)?;
    let pids = fields.integer("pids")?.unwrap_or_default();
    Ok(ResourceLimits { nano_cpus, memory_bytes, pids })
}

/// Reads `deploy.resources.reservations`.
fn resource_reservations(fields: &mut Fields) -> Result<ResourceReservations, Status> {
    fields.refuse(&[("devices", "reserve generic_resources instead")])?;
    let (nano_cpus, memory_bytes) = cpus_and_memory(fields)?;
    let generic = fields.list("generic_resources", |item| fields::read(item, generic_resource))?;
    Ok(ResourceReservations { nano_cpus, memory_bytes, generic })
}

/// Returns `cpus` in billionths of a core, and `memory` in bytes. An absent key gives 0.
fn cpus_and_memory(fields: &mut Fields) -> Result<(i64, i64), Status> {
    let nano_cpus = fields.parse("cpus", values::nano_cpus)?.unwrap_or_default();
    let memory_bytes = fields.parse("memory", values::bytes)?.unwrap_or_default();
    Ok((nano_cpus, memory_bytes))
}

/// Reads one item of `generic_resources`, such as `discrete_resource_spec: {kind: gpu, value: 2}`.
fn generic_resource(item_fields: &mut Fields) -> Result<GenericResource, Status> {
    let spec_node = item_fields.require("discrete_resource_spec")?;
    fields::read(spec_node, |spec_fields| {
        let kind = spec_fields.require("kind")?.text()?.to_owned();
        let value = spec_fields.require("value")?.integer()?;
        Ok(GenericResource::Discrete { kind, value })
    })
}

/// Reads one item of `preferences`, such as `spread: node.labels.zone`. Returns the value of `spread`.
fn spread_preference(fields: &mut Fields) -> Result<String, Status> {
    let spread = fields.require("spread")?;
    Ok(spread.text()?.to_owned())
}

/// Reads `deploy.placement`.
fn placement(fields: &mut Fields) -> Result<Placement, Status> {
    Ok(Placement {
        constraints: fields.texts("constraints")?,
        preferences: fields.list("preferences", |item| fields::read(item, spread_preference))?,
        max_replicas: fields.integer("max_replicas_per_node")?.unwrap_or_default(),
        platforms: Vec::new(),
    })
}
