//! The gate that orders starts after a boot: when a dependency is ready, and how long a task waits for it.
//!
//! The leader applies it to the tasks of the swarm, and a node without a leader to its own.

use crate::types::object::{TaskSpec, TaskState};

/// Whether a task in this state has met the condition `service_started`. One with a health check is starting until it passes.
pub fn has_started(spec: &TaskSpec, state: TaskState) -> bool {
    let has_check = spec.container().is_some_and(|container| container.has_health_check());
    state == TaskState::Running || state == TaskState::Starting && has_check
}

/// Returns how long a task waits for a dependency with this spec that is starting.
pub fn dependency_wait_ms(spec: &TaskSpec) -> u64 {
    let check = spec.container().and_then(|container| container.healthcheck.as_ref());
    PATIENCE_MS.saturating_add(check.map_or(0, |check| check.start_period_ms)).min(LONGEST_WAIT_MS)
}

/// How long a task waits for a dependency, beyond the start period of its health check.
pub const PATIENCE_MS: u64 = 5 * 60_000;
/// Bounds a long start period, and the wait for a dependency that itself waits, as for a predecessor that does not stop.
pub const LONGEST_WAIT_MS: u64 = 60 * 60_000;
