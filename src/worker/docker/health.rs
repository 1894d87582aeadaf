//! The health of containers, as Docker shows it. The engine knows nothing of it, because `probe` runs the checks.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;

use serde::{Deserialize, Serialize};

use super::engine::{Engine, text};
use crate::executor::health::HealthCheck;
use crate::executor::status::ContainerEvent;
use skep_base::sys::mutex::lock;
use skep_base::sys::time::wall_ms;

/// Part of a task's record, so a new field needs a default.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ContainerHealth {
    pub check: HealthCheck,
    pub status: HealthStatus,
    pub failing_streak: u32,
    /// The last checks, oldest first.
    pub log: VecDeque<CheckResult>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HealthStatus {
    Starting,
    Healthy,
    Unhealthy,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckResult {
    /// In milliseconds since 1970.
    pub start_ms: u64,
    pub end_ms: u64,
    /// -1 if the check could not be run, or timed out.
    pub exit_code: i64,
    pub output: String,
}

/// The most recent events.
#[derive(Debug, Default)]
pub struct HealthEvents(Mutex<VecDeque<ContainerEvent>>);

impl ContainerHealth {
    pub const fn new(check: HealthCheck, status: HealthStatus) -> Self {
        Self { check, status, failing_streak: 0, log: VecDeque::new() }
    }

    /// Returns whether the status has changed.
    pub fn add(&mut self, result: CheckResult, failing_streak: u32) -> bool {
        let status = match result.exit_code {
            0 => HealthStatus::Healthy,
            _ if failing_streak >= self.check.retries => HealthStatus::Unhealthy,
            _ => self.status,
        };
        self.failing_streak = failing_streak;
        self.log.push_back(result);
        self.log.drain(..self.log.len().saturating_sub(LOGGED_CHECKS));
        std::mem::replace(&mut self.status, status) != status
    }
}

impl HealthStatus {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Healthy => "healthy",
            Self::Unhealthy => "unhealthy",
        }
    }
}

impl HealthEvents {
    /// Blocks while the engine is asked for the attributes. If it does not answer, the event has none.
    pub fn add(&self, engine: &Engine, container: &str, status: HealthStatus) {
        let mut attributes: BTreeMap<String, String> = BTreeMap::new();
        if let Ok(Some(mut found)) = engine.inspect_json(container) {
            attributes = serde_json::from_value(found["Config"]["Labels"].take()).unwrap_or_default();
            attributes.insert("image".to_owned(), text(&found["Config"]["Image"]));
            attributes.insert("name".to_owned(), text(&found["Name"]).trim_start_matches('/').to_owned());
        }
        let mut events = lock(&self.0);
        let number = events.back().map_or(0, |last| last.number) + 1;
        if events.len() == KEPT_EVENTS {
            events.pop_front();
        }
        events.push_back(ContainerEvent {
            number,
            time_ms: wall_ms(),
            container: container.to_owned(),
            action: format!("health_status: {}", status.name()),
            attributes: attributes.into(),
            detail: None,
        });
    }

    pub fn after(&self, number: u64) -> Vec<ContainerEvent> {
        lock(&self.0).iter().filter(|event| event.number > number).cloned().collect()
    }
}

// Docker keeps as many of both.
const LOGGED_CHECKS: usize = 5;
const KEPT_EVENTS: usize = 256;
