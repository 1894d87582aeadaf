//! The executor against a mock engine.

mod accidents;
mod create;
mod images;
mod logs;
mod mock;
mod spec;
mod views;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use serde_json::json;
use tempfile::TempDir;

use super::{Discovery, DockerExecutor, has_records, remove_containers};
use crate::executor::choice;
use crate::executor::container::TASK_ID_LABEL;
use crate::executor::permits::uptime;
use crate::executor::{Detach, Executor as _, Launch, NodeInfo, Reporter};
use crate::process::ProcessExecutor;
use skep_base::sys::time::monotonic;
use skep_base::sys::wake::Wake;
use skep_base::types::object::{ContainerSpec, Runtime, Task, TaskState, TaskStatus};
use skep_base::types::workload::status::DetailedStatus;
use skep_base::types::workload::wording::sentences;
use skep_base::types::{NodeId, ObjectId};

use mock::{MockContainer, MockEngine};

/// An executor, and what the task manager would know of it.
struct Fixture {
    executor: DockerExecutor,
    reporter: Reporter,
    is_ready: Option<bool>,
    statuses: BTreeMap<ObjectId, TaskStatus>,
    /// How long a permit lasts, and how many were asked for.
    lease: Duration,
    permits: usize,
    engine: MockEngine,
    dir: TempDir,
}

impl Fixture {
    fn start() -> Self {
        Self::start_with(|_| {})
    }

    fn start_with(configure: impl FnOnce(&mut mock::State)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let engine = MockEngine::start(&dir.path().join("engine.sock"));
        engine.change(configure);
        let (executor, reporter) = attach(dir.path(), &engine);
        let mut fixture = Self {
            executor,
            reporter,
            is_ready: None,
            statuses: BTreeMap::new(),
            lease: Duration::from_secs(60),
            permits: 0,
            engine,
            dir,
        };
        fixture.until(|it| it.is_ready == Some(true));
        fixture
    }

    /// As a new daemon, after `meanwhile`.
    fn restart(&mut self, meanwhile: impl FnOnce(&Self)) {
        self.begin_restart(meanwhile);
        self.until(|it| it.is_ready == Some(true));
    }

    /// Does not wait for the engine.
    fn begin_restart(&mut self, meanwhile: impl FnOnce(&Self)) {
        self.executor.detach(Detach::KeepTasks);
        meanwhile(self);
        (self.executor, self.reporter) = attach(self.dir.path(), &self.engine);
        self.is_ready = None;
        self.statuses.clear();
    }

    fn launch(&self, number: u128) {
        self.executor
            .start(launch(number, ContainerSpec { stop_grace_period_ms: Some(10), ..ContainerSpec::default() }));
    }

    #[track_caller]
    fn run(&mut self, number: u128) {
        self.launch(number);
        self.reach(number, TaskState::Running);
    }

    /// Returns the task's error in that state.
    #[track_caller]
    fn reach(&mut self, number: u128, state: TaskState) -> String {
        self.until(|it| it.statuses.get(&ObjectId(number)).is_some_and(|status| status.state >= state));
        let status = &self.statuses[&ObjectId(number)];
        assert_eq!(status.state, state, "{status:?}");
        status.error.clone()
    }

    #[track_caller]
    fn until(&mut self, condition: impl Fn(&Self) -> bool) {
        let deadline = monotonic() + Duration::from_secs(60);
        loop {
            let reports = self.reporter.take();
            self.is_ready = reports.readiness.map(|readiness| readiness.is_ok()).or(self.is_ready);
            for (id, reported) in reports.statuses {
                let DetailedStatus { status, details } = reported.clone().bounded();
                if status.state >= TaskState::Running {
                    assert_eq!(details, sentences::read(&status), "the sentences must say the same in {status:?}");
                }
                self.statuses.insert(id, reported.status);
            }
            self.permits += reports.prepared.len();
            for task in &reports.prepared {
                self.reporter.permit(*task, uptime() + self.lease);
            }
            if condition(self) {
                return;
            }
            assert!(monotonic() < deadline, "{:?}", self.statuses);
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    fn containers(&self) -> Vec<String> {
        self.engine.state().containers.keys().cloned().collect()
    }
}

fn node(dir: &Path) -> NodeInfo {
    NodeInfo {
        id: NodeId(9),
        hostname: "n".to_owned(),
        data_dir: dir.to_owned(),
        listen_ip: [10, 0, 0, 1].into(),
        manager: Default::default(),
        exposure: Default::default(),
    }
}

fn attach(dir: &Path, engine: &MockEngine) -> (DockerExecutor, Reporter) {
    let executor = DockerExecutor::beside(&ProcessExecutor::external()).with_engine_socket(&engine.socket);
    let reporter = Reporter::new(Wake::new().unwrap());
    executor.attach(&node(dir), reporter.clone()).unwrap();
    (executor, reporter)
}

fn launch(number: u128, spec: ContainerSpec) -> Launch {
    let mut task = Task { id: ObjectId(number), slot: 1, ..Task::default() };
    task.service_annotations.name = "app".to_owned();
    task.spec.runtime = Runtime::Container(Box::new(ContainerSpec { image: "box".to_owned(), ..spec }));
    Launch { task, secrets: Vec::new(), configs: Vec::new(), restart: None }
}

fn name(number: u128) -> String {
    format!("app.1.{}", ObjectId(number))
}

#[test]
fn a_container_that_ignores_its_stop_signal_is_killed_and_kept_until_it_is_removed() {
    let mut it = Fixture::start();
    it.run(1);
    it.executor.stop(ObjectId(1));
    it.reach(1, TaskState::Shutdown);
    assert_eq!(it.engine.state().containers[&name(1)].signals, ["SIGQUIT", "SIGKILL"]);
    it.executor.remove(ObjectId(1));
    it.until(|it| it.containers().is_empty() && !has_records(it.dir.path()));
}

#[test]
fn a_pull_that_fails_with_status_200_rejects_only_without_a_local_image() {
    let mut it = Fixture::start();
    it.engine.change(|state| state.pull = vec![json!({ "status": "Pulling" }), json!({ "error": "denied" })]);
    it.run(1);
    it.engine.change(|state| state.has_image = false);
    it.launch(2);
    assert_eq!(it.reach(2, TaskState::Rejected), "cannot pull box: denied");
}

#[test]
fn tasks_share_a_pull_and_can_be_stopped_during_it() {
    let mut it = Fixture::start();
    it.engine.change(|state| state.hanging = Some("pull"));
    for number in 1..=3 {
        it.launch(number);
        it.reach(number, TaskState::Preparing);
    }
    assert_eq!(it.statuses[&ObjectId(1)].message, "pulling box");
    it.executor.stop(ObjectId(1));
    it.reach(1, TaskState::Shutdown);
    it.engine.change(|state| state.hanging = None);
    for number in 2..=3 {
        let _ = it.reach(number, TaskState::Running);
    }
    assert_eq!((it.engine.count("pull"), it.containers()), (1, vec![name(2), name(3)]));
}

#[test]
fn no_container_starts_after_its_lease_has_ended() {
    let mut it = Fixture::start();
    it.lease = Duration::ZERO;
    it.launch(1);
    it.until(|it| it.permits >= 2);
    it.executor.stop(ObjectId(1));
    it.reach(1, TaskState::Shutdown);
    it.launch(2);
    it.until(|it| it.permits >= 5);
    assert_eq!(it.engine.count("start"), 0);
    it.lease = Duration::from_secs(60);
    it.reach(2, TaskState::Running);
}

#[test]
fn a_lost_answer_neither_creates_nor_starts_a_container_twice() {
    for call in ["create", "start"] {
        let mut it = Fixture::start();
        it.engine.change(|state| {
            state.unanswered = Some(call);
            state.exits_at_once = true;
        });
        it.launch(1);
        it.launch(1);
        it.reach(1, TaskState::Complete);
        assert_eq!((it.engine.count("start"), it.containers()), (1, vec![name(1)]));
    }
}

#[test]
fn starts_that_hang_take_few_connections_and_do_not_hide_an_exit() {
    let mut it = Fixture::start();
    it.run(1);
    it.engine.change(|state| {
        state.hanging = Some("start");
        state.calls = Vec::new();
    });
    for number in 2..=100 {
        it.launch(number);
    }
    it.until(|it| it.engine.count("start") >= 8);
    it.engine.change(|state| state.exit(&name(1), 3));
    assert_eq!(it.reach(1, TaskState::Failed), "non-zero exit (3)");
    assert!(it.engine.count("start") <= 16);
    it.engine.change(|state| state.hanging = None);
    for number in 2..=100 {
        let _ = it.reach(number, TaskState::Running);
    }
}

#[test]
fn calls_that_hang_for_one_service_hold_up_no_start_or_stop_of_another() {
    for (call, hung_state) in [("start", TaskState::Starting), ("kill", TaskState::Running)] {
        let mut it = Fixture::start_with(|state| {
            state.hanging = Some(call);
            state.hanging_prefix = "app.";
        });
        for number in 1..=40 {
            it.launch(number);
        }
        if call == "kill" {
            for number in 1..=40 {
                let _ = it.reach(number, TaskState::Running);
            }
            for number in 1..=40 {
                it.executor.stop(ObjectId(number));
            }
        }
        it.until(|it| it.engine.count(call) >= 8);
        let mut other = launch(99, ContainerSpec { stop_grace_period_ms: Some(10), ..ContainerSpec::default() });
        other.task.service_annotations.name = "other".to_owned();
        it.executor.start(other);
        it.reach(99, TaskState::Running);
        it.executor.stop(ObjectId(99));
        it.reach(99, TaskState::Shutdown);
        assert!(it.statuses.range(..ObjectId(99)).all(|(_, status)| status.state <= hung_state));
    }
}

#[test]
fn without_the_engine_new_tasks_are_rejected_and_running_ones_wait() {
    let mut it = Fixture::start();
    for number in 1..=2 {
        it.run(number);
    }
    it.engine.change(|state| state.is_down = true);
    it.until(|it| it.is_ready == Some(false));
    assert!(choice::state(it.dir.path()).unwrap().is_err());
    it.launch(3);
    assert!(it.reach(3, TaskState::Rejected).contains("engine.sock"));
    it.engine.change(|state| {
        state.exit(&name(1), 5);
        state.is_down = false;
    });
    assert_eq!(it.reach(1, TaskState::Failed), "non-zero exit (5)");
    assert_eq!((it.is_ready, it.statuses[&ObjectId(2)].state), (Some(true), TaskState::Running));
}

#[test]
fn a_new_daemon_adopts_what_runs_and_undoes_what_had_not_started() {
    let mut it = Fixture::start();
    for number in 1..=2 {
        it.run(number);
    }
    let before = it.statuses[&ObjectId(1)].clone();
    it.restart(|it| {
        // The daemon ended between the creation of a container and its start.
        let mut record = super::record::Record::new(ObjectId(3));
        record.container = name(3);
        super::record::Records::of(it.dir.path()).save(ObjectId(3), &record).unwrap();
        it.engine.change(|state| {
            state.containers.insert(name(3), MockContainer { status: "created", ..MockContainer::default() });
            state.containers.remove(&name(2));
        });
    });
    assert_eq!(it.reach(2, TaskState::Failed), "its container was removed");
    assert_eq!((&it.statuses[&ObjectId(1)], it.statuses.get(&ObjectId(3))), (&before, None));
    assert_eq!(it.containers(), [name(1)]);
    it.run(3);
}

#[test]
fn a_container_without_a_record_is_stopped_only_if_it_has_its_tasks_name() {
    let mut it = Fixture::start();
    it.restart(|it| {
        for (name, task) in [(name(1), ObjectId(1)), ("copy".to_owned(), ObjectId(2))] {
            let labels = json!({ TASK_ID_LABEL: task.to_string() });
            it.engine
                .state()
                .containers
                .insert(name, MockContainer { labels, status: "running", ..Default::default() });
        }
    });
    it.until(|it| !it.engine.state().containers[&name(1)].signals.is_empty());
    it.engine.change(|state| state.exit(&name(1), 0));
    assert!(it.reach(1, TaskState::Failed).contains("lost the record"));
    it.executor.detach(Detach::RemoveTasks);
    assert_eq!(it.containers(), ["copy"]);
}

#[test]
fn a_copy_of_the_data_directory_does_not_remove_the_containers_of_the_original() {
    let mut it = Fixture::start();
    it.run(1);
    let copy = tempfile::tempdir().unwrap();
    let record = format!("containers/{}", ObjectId(1));
    std::fs::create_dir(copy.path().join("containers")).unwrap();
    std::fs::copy(it.dir.path().join(&record), copy.path().join(&record)).unwrap();
    remove_containers(copy.path()).unwrap();
    assert_eq!(it.containers(), [name(1)]);
    it.executor.detach(Detach::KeepTasks);
    remove_containers(it.dir.path()).unwrap();
    assert!(it.containers().is_empty());
}

#[test]
fn a_daemon_on_a_copy_of_the_data_directory_does_not_adopt_the_containers_of_the_original() {
    let mut it = Fixture::start();
    it.run(1);
    let copy = tempfile::tempdir().unwrap();
    let (executor, reporter) = attach(copy.path(), &it.engine);
    let original = std::mem::replace(&mut it.executor, executor);
    it.reporter = reporter;
    it.is_ready = None;
    it.statuses = BTreeMap::new();
    it.until(|it| it.is_ready == Some(true));
    assert_eq!(it.statuses, BTreeMap::new());
    original.detach(Detach::KeepTasks);
}

#[test]
fn a_container_that_exits_with_0_has_completed_only_if_nobody_stopped_it() {
    let mut it = Fixture::start();
    for number in 1..=4 {
        it.run(number);
    }
    for (number, signal) in [(1, "15"), (2, "1")] {
        it.engine.change(|state| {
            state.emit("kill", &name(number), &json!({ "signal": signal }));
            state.exit(&name(number), 0);
        });
    }
    assert_eq!(it.reach(1, TaskState::Failed), "its container was stopped from outside");
    it.reach(2, TaskState::Complete);
    it.restart(|it| {
        it.engine.change(|state| {
            state.exit(&name(3), 0);
            state.history.clear();
            state.exit(&name(4), 0);
        });
    });
    assert!(it.reach(3, TaskState::Failed).contains("while the engine or the node was down"));
    it.reach(4, TaskState::Complete);
}

#[test]
fn the_container_of_an_ended_task_is_killed_when_it_is_started_again() {
    let mut it = Fixture::start();
    it.run(1);
    it.engine.change(|state| state.exit(&name(1), 3));
    it.reach(1, TaskState::Failed);
    it.engine.change(|state| {
        state.containers.get_mut(&name(1)).unwrap().status = "running";
        state.emit("start", &name(1), &json!({}));
    });
    it.until(|it| it.engine.state().containers[&name(1)].status == "exited");
}

#[test]
fn the_labels_of_the_engine_are_reported() {
    let it = Fixture::start();
    let labels = super::engine::Engine::connect(&it.engine.socket).unwrap().with_info().unwrap().info.labels;
    assert_eq!(json!(labels), json!({ "disk": "ssd", "bare": "" }));
}

#[test]
fn an_optional_executor_is_absent_until_an_engine_appears() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("engine.sock");
    let reporter = Reporter::new(Wake::new().unwrap());
    let executor = DockerExecutor::beside(&ProcessExecutor::external()).with_engine_socket(&socket).optional();
    executor.attach(&node(dir.path()), reporter.clone()).unwrap();
    let deadline = monotonic() + Duration::from_secs(60);
    while !reporter.take().is_absent {
        assert!(monotonic() < deadline);
        std::thread::sleep(Duration::from_millis(2));
    }
    assert_eq!(choice::state(dir.path()), None);
    let engine = MockEngine::start(&socket);
    let mut it = Fixture {
        executor,
        reporter,
        is_ready: None,
        statuses: BTreeMap::new(),
        lease: Duration::from_secs(60),
        permits: 0,
        engine,
        dir,
    };
    it.until(|it| it.is_ready == Some(true));
}

#[test]
fn discovery_skips_skep_and_keeps_to_the_first_engine() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    let [own, other, first, _second] = ["own", "other", "first", "second"].map(|name| MockEngine::start(&path(name)));
    other.change(|state| state.server = "skep/1");
    std::os::unix::fs::symlink(path("own"), path("link")).unwrap();
    let discovery =
        Discovery::at(["none", "link", "other", "first", "second"].map(path).to_vec()).skipping(path("own"));
    assert_eq!(discovery.find().unwrap().socket, first.socket);
    assert!(own.state().calls.is_empty());
    first.change(|state| state.is_down = true);
    assert!(discovery.find().unwrap_err().to_string().contains("first"));
}
