//! Finds out whether a container that exited with 0 had been asked to stop.

use std::time::Duration;

use serde_json::{Value, json};

use super::engine::{Engine, EngineError, PING_TIMEOUT, if_found};
use skep_base::http::{Query, Request};

/// Why a container has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    Unprompted,
    /// The engine was asked to signal or to stop it.
    Signalled,
    /// The engine has restarted since, or has had many other events.
    Forgotten,
}

/// Whether an event says that a container was asked to stop. `podman stop` leaves no `kill`.
pub fn is_stop(event: &Value) -> bool {
    let signal = event["Actor"]["Attributes"]["signal"].as_str().unwrap_or_default();
    event["Action"] == "stop" || event["Action"] == "kill" && !RELOAD_SIGNALS.contains(&signal)
}

/// What the engine remembers of how a container ended. Docker keeps its last 256 events, in memory.
///
/// The request has no `until`. Events from before a backward step of the clock would lie beyond it.
pub fn of(engine: &Engine, container: &str) -> Result<Ending, EngineError> {
    let mut query = Query::default().with("since", 1);
    if engine.is_podman {
        // Only newer versions have the field.
        let found = if_found(engine.call("GET", &format!("/libpod/containers/{container}/json"), None))?;
        if found.is_some_and(|found| found["State"]["StoppedByUser"] == true) {
            return Ok(Ending::Signalled);
        }
        query = query.with("stream", false);
    }
    let query = query.with("filters", json!({ "type": ["container"], "container": [container] }));
    let (stream, socket) = match engine.open(Request::new("GET", format!("/events?{query}")), None, PING_TIMEOUT) {
        Err(EngineError::Refused { .. }) => return Ok(Ending::Forgotten),
        opened => opened?,
    };
    if !engine.is_podman {
        socket.set_read_timeout(Some(HISTORY_TIMEOUT))?;
    }
    let mut ending = Ending::Forgotten;
    for event in serde_json::Deserializer::from_reader(stream).into_iter::<Value>().map_while(Result::ok) {
        if is_stop(&event) {
            return Ok(Ending::Signalled);
        }
        if matches!(event["Action"].as_str(), Some("die" | "died")) {
            ending = Ending::Unprompted;
            // Docker's `kill` comes earlier, and its stream stays open.
            if !engine.is_podman {
                break;
            }
        }
    }
    Ok(ending)
}

/// SIGHUP, SIGUSR1 and SIGUSR2 do not ask a program to stop.
const RELOAD_SIGNALS: [&str; 3] = ["1", "10", "12"];
/// Docker sends the events that it remembers at once, and does not mark their end.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(2);
