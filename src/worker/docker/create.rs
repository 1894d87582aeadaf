//! Has the engine create a container, and looks at what it made of the request.

use serde_json::Value;

use super::engine::{Engine, EngineError, text};
use super::start::Obstacle;
use super::task::Step;
use super::warnings;
use crate::executor::container::{DATA_DIR_LABEL, TASK_ID_LABEL};
use skep_base::http::Query;
use skep_base::types::workload::details::Notes;

/// Returns the container's id, and notes the settings that the engine has dropped. May be repeated after an error.
pub fn container(step: &Step<'_>, name: &str, mut body: Value, notes: &mut Notes) -> Result<String, Obstacle> {
    let engine = &step.engine;
    let log_limits = &step.shared.log_limits;
    log_limits.apply(&mut body);
    let (mut found, mut warnings) = request(engine, name, &body)?;
    if log_limits.learn(engine, &body, &found)? {
        engine.remove(&text(&found["Id"]))?;
        log_limits.apply(&mut body);
        (found, warnings) = request(engine, name, &body)?;
    }
    warnings::of_limits(&body["HostConfig"], &found["HostConfig"], notes);
    for warning in &warnings {
        notes.warn(warning);
    }
    Ok(text(&found["Id"]))
}

/// Returns the inspected container, and the engine's warnings.
fn request(engine: &Engine, name: &str, body: &Value) -> Result<(Value, Vec<String>), Obstacle> {
    let target = format!("/containers/create?{}", Query::default().with("name", name));
    let (warnings, error) = match engine.call("POST", &target, Some(body)) {
        // An earlier attempt may have created it.
        Err(EngineError::Refused { message, .. }) => (Value::Null, message),
        created => (created?["Warnings"].take(), "it was removed at once".to_owned()),
    };
    let is_own = |found: &Value| {
        [TASK_ID_LABEL, DATA_DIR_LABEL].iter().all(|label| found["Config"]["Labels"][label] == body["Labels"][label])
    };
    let found = engine.inspect_json(name)?.filter(is_own);
    let found = found.ok_or_else(|| Obstacle::Reject(format!("cannot create the container: {error}")))?;
    Ok((found, serde_json::from_value(warnings).unwrap_or_default()))
}
