//! Gives a size limit to a container's log that would have none.
//!
//! An engine does not show its default log options, except in a container that it has created. So the first container is
//! created as its spec says, and if its log has no limit, it is created again with one.

use std::collections::BTreeMap;
use std::sync::Mutex;

use serde_json::Value;

use super::engine::{Engine, EngineError, text};
use skep_base::sys::mutex::lock;

/// The options that are added, by the driver that a spec names and by whether it has `max-file`.
#[derive(Default)]
pub struct LogLimits(Mutex<BTreeMap<(String, bool), Options>>);

type Options = &'static [(&'static str, &'static str)];

impl LogLimits {
    /// The engine may have another configuration from here on.
    pub fn forget(&self) {
        lock(&self.0).clear();
    }

    /// Adds a limit to the body of a create, if this engine is known to set none.
    pub fn apply(&self, body: &mut Value) {
        let options = key(body).and_then(|key| lock(&self.0).get(&key).copied());
        for (name, value) in options.unwrap_or_default() {
            body["HostConfig"]["LogConfig"]["Config"][*name] = (*value).into();
        }
    }

    /// Looks at the container that was created from `body`. Returns whether it lacks a limit, which [`Self::apply`] then adds.
    pub fn learn(&self, engine: &Engine, body: &Value, container: &Value) -> Result<bool, EngineError> {
        let config = &container["HostConfig"]["LogConfig"];
        let is_file = matches!(config["Type"].as_str(), Some("json-file" | "k8s-file"));
        if !is_file || !config["Config"]["max-size"].is_null() {
            return Ok(false);
        }
        let Some(key) = key(body) else { return Ok(false) };
        let options: Options = if engine.is_podman {
            let native = engine.call("GET", &format!("/libpod/containers/{}/json", text(&container["Id"])), None)?;
            if text(&native["HostConfig"]["LogConfig"]["Size"]).starts_with(|first| ('1'..='9').contains(&first)) {
                return Ok(false);
            }
            // Podman keeps one file.
            &[("max-size", "30m")]
        } else if config["Config"]["max-file"].is_null() {
            &[("max-size", "10m"), ("max-file", "3")]
        } else {
            &[("max-size", "10m")]
        };
        lock(&self.0).insert(key, options);
        Ok(true)
    }
}

/// `None` if the body has a limit.
fn key(body: &Value) -> Option<(String, bool)> {
    let config = &body["HostConfig"]["LogConfig"];
    config["Config"]["max-size"].is_null().then(|| (text(&config["Type"]), !config["Config"]["max-file"].is_null()))
}
