//! What a node can do, as its description states it.
//!
//! The layout of a node is fixed, so these facts are entries of `plugins`, each with a type of its own.

use crate::base::types::api::FEATURE_LEVEL;
use crate::base::types::object::NodeDescription;

const FEATURE_LEVEL_ENTRY: &str = "FeatureLevel";
const ENGINE_VERSION: &str = "EngineVersion";
const EXECUTOR: &str = "Executor";
const EXECUTOR_UNAVAILABLE: &str = "ExecutorUnavailable";
const PORT_UNAVAILABLE: &str = "PortUnavailable";
const DEVICE: &str = "Device";
const DEVICE_MISSING: &str = "DeviceMissing";

/// Why the executors of a node that shuts down are unavailable. In this form, older managers also give the node no tasks.
pub(crate) const SHUTTING_DOWN: &str = "the node is shutting down";

/// The level of the releases that do not state theirs.
const UNSTATED_LEVEL: u32 = 2;
/// A description has at most 16 KiB.
const MAX_PORT_ERRORS: usize = 16;
const MAX_REASON_CHARS: usize = 200;

/// Whether a node can run the tasks of an executor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExecutorState<'a> {
    Ready,
    /// The executor cannot start tasks now, for this reason. Its running tasks stay.
    Unavailable(&'a str),
    Missing,
}

impl NodeDescription {
    /// The feature level of the node's build; `None` if the node has not described itself.
    pub(crate) fn feature_level(&self) -> Option<u32> {
        let stated = self.entries(FEATURE_LEVEL_ENTRY).find_map(|level| level.parse().ok());
        stated.or_else(|| (!self.engine_version.is_empty()).then_some(UNSTATED_LEVEL))
    }

    pub(crate) fn state_feature_level(&mut self) {
        self.plugins.push((FEATURE_LEVEL_ENTRY.to_owned(), FEATURE_LEVEL.to_string()));
    }

    /// The version of the node's Docker or Podman. The field `engine_version` has that of skep.
    pub(crate) fn container_engine_version(&self) -> Option<&str> {
        self.entries(ENGINE_VERSION).next()
    }

    pub(crate) fn state_container_engine_version(&mut self, version: &str) {
        self.plugins.push((ENGINE_VERSION.to_owned(), version.chars().filter(char::is_ascii_graphic).collect()));
    }

    pub(crate) fn executor(&self, name: &str) -> ExecutorState<'_> {
        if self.entries(EXECUTOR).any(|ready| ready == name) {
            return ExecutorState::Ready;
        }
        self.reason(EXECUTOR_UNAVAILABLE, name).map_or(ExecutorState::Missing, ExecutorState::Unavailable)
    }

    pub(crate) fn add_executor(&mut self, name: &str, unavailable: Option<&str>) {
        match unavailable {
            None => self.plugins.push((EXECUTOR.to_owned(), name.to_owned())),
            Some(reason) => self.add_reason(EXECUTOR_UNAVAILABLE, name, reason),
        }
    }

    /// Whether the node has announced a shutdown, and has not started since.
    pub(crate) fn is_shutting_down(&self) -> bool {
        self.entries(EXECUTOR_UNAVAILABLE).any(|entry| entry.ends_with(SHUTTING_DOWN))
    }

    /// Why the node cannot serve a published port, which is written as `80/tcp`.
    pub(crate) fn port_error(&self, port: &str) -> Option<&str> {
        self.reason(PORT_UNAVAILABLE, port)
    }

    pub(crate) fn add_port_error(&mut self, port: &str, reason: &str) {
        if self.entries(PORT_UNAVAILABLE).count() < MAX_PORT_ERRORS {
            self.add_reason(PORT_UNAVAILABLE, port, reason);
        }
    }

    /// Whether the node has a device that a service asks for. `None` until it has looked.
    pub(crate) fn has_device(&self, path: &str) -> Option<bool> {
        let is_listed = |kind| self.entries(kind).any(|listed| listed == path);
        is_listed(DEVICE).then_some(true).or(is_listed(DEVICE_MISSING).then_some(false))
    }

    pub(crate) fn add_device(&mut self, path: &str, is_there: bool) {
        self.plugins.push((if is_there { DEVICE } else { DEVICE_MISSING }.to_owned(), path.to_owned()));
    }

    pub(super) fn entries(&self, wanted: &'static str) -> impl Iterator<Item = &str> {
        self.plugins.iter().filter(move |(kind, _)| kind == wanted).map(|(_, value)| value.as_str())
    }

    fn reason(&self, kind: &'static str, subject: &str) -> Option<&str> {
        self.entries(kind).find_map(|entry| entry.strip_prefix(subject)?.strip_prefix(": "))
    }

    fn add_reason(&mut self, kind: &str, subject: &str, reason: &str) {
        let reason: String =
            reason.chars().map(|c| if c.is_control() { ' ' } else { c }).take(MAX_REASON_CHARS).collect();
        self.plugins.push((kind.to_owned(), format!("{subject}: {reason}")));
    }
}
