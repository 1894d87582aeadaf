//! Standalone containers, and what the Docker API is told of health.

use serde_json::json;

use super::super::{ContainerHealth, HealthStatus};
use super::mock::MockContainer;
use super::{Fixture, launch, name};
use crate::executor::Executor as _;
use skep_base::types::ObjectId;
use skep_base::types::object::{ContainerSpec, HealthConfig, Runtime, TaskState};

const TOOL: &str = "tool";

fn attached(status: &'static str) -> Fixture {
    let container = MockContainer { status, ..MockContainer::default() };
    let mut it = Fixture::start_with(|state| drop(state.containers.insert(TOOL.to_owned(), container)));
    let mut attachment = launch(1, ContainerSpec::default());
    attachment.task.spec.runtime = Runtime::Attachment { container_id: TOOL.to_owned() };
    it.executor.start(attachment);
    it.reach(1, TaskState::Running);
    it
}

#[track_caller]
fn await_message(it: &mut Fixture, message: &str) {
    it.until(|it| it.statuses.get(&ObjectId(1)).is_some_and(|status| status.message == message));
    assert_eq!(it.statuses[&ObjectId(1)].state, TaskState::Running);
}

#[test]
fn an_attachment_does_not_start_its_container() {
    let it = attached("created");
    assert_eq!((it.engine.count("start"), it.engine.state().containers[TOOL].status), (0, "created"));
}

#[test]
fn an_attachment_lasts_until_its_container_is_removed_even_while_the_daemon_is_down() {
    let mut it = attached("running");
    it.engine.change(|state| state.exit(TOOL, 0));
    await_message(&mut it, "stopped");
    assert_ne!(it.statuses[&ObjectId(1)].error, "");
    it.restart(|_| {});
    await_message(&mut it, "stopped");
    it.engine.change(|state| {
        state.containers.get_mut(TOOL).unwrap().status = "running";
        state.emit("start", TOOL, &json!({}));
    });
    await_message(&mut it, "started");
    assert_eq!(it.statuses[&ObjectId(1)].error, "");
    it.restart(|it| it.engine.change(|state| state.containers.clear()));
    it.reach(1, TaskState::Complete);
}

#[test]
fn the_results_of_health_checks_are_kept_and_each_change_is_an_event() {
    let mut it = Fixture::start_with(|state| state.probe_output = Some("not\nyet\n"));
    let test = vec!["CMD".to_owned(), "check".to_owned()];
    let check = HealthConfig { test, interval_ms: 5, retries: 7, start_period_ms: 600_000, ..HealthConfig::default() };
    let spec = ContainerSpec { healthcheck: Some(check), stop_grace_period_ms: Some(10), ..ContainerSpec::default() };
    it.executor.start(launch(1, spec));
    let health = |it: &Fixture| it.executor.view().health(&name(1));
    let last = |health: ContainerHealth| {
        let result = health.log.back().unwrap();
        (health.status, health.failing_streak, result.exit_code, result.output.clone())
    };
    it.until(|it| health(it).is_some_and(|health| !health.log.is_empty()));
    assert_eq!(health(&it).map(last), Some((HealthStatus::Starting, 0, 1, "not\nyet\n".to_owned())));

    it.engine.change(|state| state.probe_output = None);
    it.reach(1, TaskState::Running);
    assert_eq!(health(&it).map(last), Some((HealthStatus::Healthy, 0, 0, String::new())));

    it.engine.change(|state| state.probe_output = Some("down"));
    assert_eq!(it.reach(1, TaskState::Failed), "unhealthy: down");
    let events = it.executor.view().health_events(0);
    let actions: Vec<_> = events.iter().map(|it| it.action.as_str()).collect();
    assert_eq!(actions, ["health_status: healthy", "health_status: unhealthy"]);
    assert_eq!(events[0].attributes["com.docker.swarm.service.name"], "app");
    it.restart(|_| {});
    assert_eq!(health(&it).map(|health| health.log.len()), Some(5));
    assert_eq!(health(&it).map(last), Some((HealthStatus::Unhealthy, 7, 1, "down".to_owned())));
}
