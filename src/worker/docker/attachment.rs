//! The steps of a task that attaches a standalone container to an overlay.
//!
//! The task lasts as long as the container exists. The container keeps its address while it is stopped, so the engine can
//! start it again without the daemon or a manager.

use serde_json::json;

use super::engine::EngineError;
use super::record::Record;
use super::start::{Obstacle, unwritable};
use super::task::{Next, Order, Step, Task};
use skep_base::http::encode_path;
use skep_base::types::object::{ContainerStatus, TaskState};
use skep_base::types::workload::details::{TaskCause, TaskError};
use skep_base::types::workload::wording::sentences;

impl Task {
    pub(super) fn attach(&mut self, step: &Step<'_>, container: &str) -> Result<(), Obstacle> {
        let found = step.engine.inspect(container)?;
        let found = found.ok_or_else(|| Obstacle::Reject(format!("the node has no container {container}")))?;
        self.record.member.standalone = Some(found.id.clone());
        self.record.container = found.id;
        self.record.is_attachment = true;
        step.shared.records.save(self.id, &self.record).map_err(unwritable)?;
        step.shared.networks.attach(&step.engine, &self.record.member, &self.record.container)
    }

    /// The error of a stopped container takes its names out of the network.
    pub(super) fn observe_attachment(&mut self, step: &Step<'_>) -> Result<(), EngineError> {
        let Some(found) = step.engine.inspect(&self.record.container)? else {
            self.end(step, TaskState::Complete, "");
            return Ok(());
        };
        let (message, why) = if found.is_alive() || found.was_never_started() {
            (sentences::STARTED, TaskError::default())
        } else {
            ("stopped", sentences::container_stopped())
        };
        self.record.status.process = Some(ContainerStatus { container_id: found.id, pid: found.pid, exit_code: 0 });
        self.report(step, TaskState::Running, message, why);
        if step.order == Order::Run {
            step.shared.networks.follow(&step.engine, &self.record.container, self.record.network_names.is_empty())?;
        }
        Ok(())
    }

    pub(super) fn follow_attachment(&mut self, step: &Step<'_>) -> Result<Next, EngineError> {
        if step.order == Order::Run {
            return Ok(Next::OnChange);
        }
        if !self.record.is_released {
            self.keep_removed_network(step)?;
        }
        // First, because the container keeps its address until it is disconnected.
        self.release(step.shared, &step.engine)?;
        self.end(step, TaskState::Shutdown, "");
        self.clean_up(step)
    }

    /// A stopped container whose overlay was removed must not start without it. It gets an endpoint with that name, which
    /// the engine cannot start, and which the Docker API attaches to a new overlay of the name.
    fn keep_removed_network(&self, step: &Step<'_>) -> Result<(), EngineError> {
        let Record { member, container, network_names, status, .. } = &self.record;
        let names = step.shared.networks.names(member);
        let is_stopped = status.cause() == Some(TaskCause::ContainerStopped);
        let is_removed = |id| is_stopped && names.get(id).is_some_and(String::is_empty);
        for network in member.networks.iter().filter(|it| is_removed(&it.network_id)) {
            let Some(name) = network_names.get(&network.network_id) else { continue };
            let body = json!({ "Container": container, "EndpointConfig": { "Aliases": network.aliases.get(1..) } });
            match step.engine.call("POST", &format!("/networks/{}/connect", encode_path(name)), Some(&body)) {
                Err(EngineError::Refused { message, .. }) => {
                    debug!("container {container} loses {name}: {message}")
                }
                result => drop(result?),
            }
        }
        Ok(())
    }
}
