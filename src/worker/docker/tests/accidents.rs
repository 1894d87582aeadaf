//! Reboots, steps of the clock, stops from outside and full disks.

use std::fs;

use serde_json::{Value, json};

use super::{Fixture, launch, name};
use crate::docker::has_records;
use crate::docker::record::Record;
use crate::executor::Executor as _;
use skep_base::sys::time::{monotonic, wall_ms};
use skep_base::types::ObjectId;
use skep_base::types::object::{ContainerSpec, HealthConfig, TaskState};
use skep_base::types::workload::wording::sentences::ended_by_reboot;

const HOUR_MS: u64 = 3_600_000;

impl Fixture {
    fn saved(&self, number: u128) -> Value {
        serde_json::from_slice(&fs::read(self.dir.path().join(format!("containers/{}", ObjectId(number)))).unwrap())
            .unwrap()
    }

    fn edit_saved(&self, number: u128, edit: impl FnOnce(&mut Value)) {
        let mut saved = self.saved(number);
        edit(&mut saved);
        fs::write(self.dir.path().join(format!("containers/{}", ObjectId(number))), saved.to_string()).unwrap();
    }

    /// As version 0.1.0 wrote it, before the present boot by the wall clock.
    fn make_old(&self, number: u128) {
        self.edit_saved(number, |saved| {
            saved["record"].as_object_mut().unwrap().remove("boot_id");
            saved["record"]["status"]["time_ms"] = 1000.into();
        });
    }

    fn signals(&self, number: u128) -> Vec<String> {
        self.engine.state().containers[&name(number)].signals.clone()
    }
}

#[test]
fn a_reboot_ends_all_tasks_before_the_engine_answers_and_whatever_it_says() {
    let mut it = Fixture::start();
    for number in 1..=4 {
        it.run(number);
    }
    it.begin_restart(|it| {
        for number in 1..=4 {
            it.edit_saved(number, |saved| saved["record"]["boot_id"] = "earlier".into());
        }
        // The disk has another device number.
        it.edit_saved(3, |saved| saved["origin"][0] = 0.into());
        it.edit_saved(4, |saved| saved["record"]["stop_error"] = "".into());
        it.engine.change(|state| {
            state.is_down = true;
            state.exit(&name(1), 0);
        });
    });
    for number in 1..=3 {
        assert_eq!(it.reach(number, TaskState::Failed), ended_by_reboot().error);
    }
    it.reach(4, TaskState::Shutdown);
    let reported = it.statuses.clone();
    it.begin_restart(|_| {});
    it.until(|it| it.statuses == reported && it.is_ready == Some(false));

    it.engine.change(|state| state.is_down = false);
    it.until(|it| it.is_ready == Some(true));
    assert!(it.engine.state().containers.values().all(|container| container.status == "exited"));
    assert_eq!((&it.statuses, it.engine.count("start")), (&reported, 4));
    for number in 1..=4 {
        it.executor.remove(ObjectId(number));
    }
    it.until(|it| it.containers().is_empty() && !has_records(it.dir.path()));
}

#[test]
fn a_record_without_a_boot_id_is_ended_only_if_it_is_old_and_its_container_is_gone() {
    let mut it = Fixture::start();
    for number in 1..=4 {
        it.run(number);
    }
    it.begin_restart(|it| {
        for number in 1..=4 {
            it.make_old(number);
        }
        it.edit_saved(2, |saved| saved["record"]["status"]["time_ms"] = wall_ms().into());
        // Nothing is known of their processes.
        for number in 3..=4 {
            it.edit_saved(number, |saved| saved["record"]["status"]["process"]["pid"] = 0.into());
        }
        it.engine.change(|state| {
            state.is_down = true;
            state.exit(&name(3), 0);
        });
    });
    assert_eq!(it.reach(1, TaskState::Failed), ended_by_reboot().error);
    assert_eq!(it.statuses.len(), 1);
    it.engine.change(|state| state.is_down = false);
    assert_eq!(it.reach(3, TaskState::Failed), ended_by_reboot().error);
    for number in [2, 4] {
        it.until(|it| it.saved(number)["record"]["boot_id"] == crate::linux::procfs::boot_id());
        it.engine.change(|state| state.exit(&name(number), 0));
        it.reach(number, TaskState::Complete);
    }
}

#[test]
fn podman_stop_completes_no_task_even_if_its_event_comes_last() {
    let mut it = Fixture::start_with(|state| state.is_podman = true);
    for number in 1..=2 {
        it.run(number);
    }
    it.restart(|it| {
        it.engine.change(|state| {
            for number in 1..=2 {
                state.exit(&name(number), 0);
            }
            state.emit("stop", &name(1), &json!({}));
        });
    });
    assert_eq!(it.reach(1, TaskState::Failed), "its container was stopped from outside");
    it.reach(2, TaskState::Complete);
}

#[test]
fn an_exit_on_podman_is_not_reported_before_a_shutdown_has_had_time_to_stop_the_daemon() {
    let mut it = Fixture::start_with(|state| state.is_podman = true);
    it.run(1);
    let before = monotonic();
    it.engine.change(|state| state.exit(&name(1), 143));
    assert_eq!(it.reach(1, TaskState::Failed), "non-zero exit (143)");
    assert!(monotonic().since(before).as_secs() >= 1);
}

#[test]
fn a_stop_from_outside_counts_after_the_engine_has_forgotten_it() {
    let mut it = Fixture::start();
    it.run(1);
    it.engine.change(|state| {
        state.emit("kill", &name(1), &json!({ "signal": "15" }));
        state.history.clear();
        state.exit(&name(1), 0);
    });
    assert_eq!(it.reach(1, TaskState::Failed), "its container was stopped from outside");
}

#[test]
fn a_container_that_was_restarted_unseen_fails_its_task() {
    let mut it = Fixture::start();
    it.run(1);
    it.restart(|it| it.engine.state().containers.get_mut(&name(1)).unwrap().restarts = 1);
    assert_eq!(it.reach(1, TaskState::Failed), "its container was stopped from outside");
}

#[test]
fn a_step_of_the_clock_neither_cuts_nor_extends_a_grace_period() {
    let mut it = Fixture::start();
    for number in 1..=2 {
        it.run(number);
    }
    it.restart(|it| {
        for (number, signalled_ms, grace_ms) in [(1, wall_ms() - 2 * HOUR_MS, HOUR_MS), (2, wall_ms() + HOUR_MS, 10)] {
            it.edit_saved(number, |saved| {
                let record = &mut saved["record"];
                (record["stop_error"], record["signalled_ms"]) = ("".into(), signalled_ms.into());
                record["stop_grace_ms"] = grace_ms.into();
            });
        }
    });
    it.reach(2, TaskState::Shutdown);
    it.until(|it| it.saved(1)["record"]["signalled_uptime_ms"].is_u64());
    assert_eq!(it.signals(1), Vec::<String>::new());
}

#[test]
fn a_timestamp_always_changes_and_follows_a_clock_that_was_set_back() {
    let mut record = Record::default();
    record.status.time_ms = wall_ms() + HOUR_MS;
    let ahead_ms = record.status.time_ms;
    let mut times = std::collections::BTreeSet::new();
    for number in 0..100 {
        record.set_state(TaskState::Starting, &number.to_string(), "");
        assert!(times.insert(record.status.time_ms) && record.status.time_ms < ahead_ms);
    }
}

#[test]
fn a_node_that_cannot_write_its_records_still_stops_and_removes_containers() {
    let mut it = Fixture::start();
    it.run(1);
    for number in 1..=2 {
        fs::create_dir(it.dir.path().join(format!("containers/{}.new", ObjectId(number)))).unwrap();
    }
    it.launch(2);
    assert!(it.reach(2, TaskState::Rejected).starts_with("cannot write the task's record"));
    it.executor.stop(ObjectId(1));
    it.reach(1, TaskState::Shutdown);
    assert_eq!(it.signals(1), ["SIGQUIT", "SIGKILL"]);
    it.executor.remove(ObjectId(1));
    it.until(|it| it.containers().is_empty() && !has_records(it.dir.path()));
}

#[test]
fn a_starting_task_shows_the_output_of_its_failing_health_check() {
    let mut it = Fixture::start_with(|state| state.probe_output = Some("no\ndatabase\n"));
    let healthcheck = Some(HealthConfig { test: vec!["CMD".into(), "x".into()], ..HealthConfig::default() });
    it.executor.start(launch(1, ContainerSpec { healthcheck, ..ContainerSpec::default() }));
    it.reach(1, TaskState::Starting);
    it.until(|it| it.statuses[&ObjectId(1)].message == "waiting for the health check: no database");
    it.engine.change(|state| state.probe_output = None);
    it.reach(1, TaskState::Running);
    assert_eq!(it.statuses[&ObjectId(1)].message, "started");
}
