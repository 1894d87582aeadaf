//! What happens around the creation of a container: volumes, the limit of its log, and warnings.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::mock::MockContainer;
use super::{Fixture, launch, name};
use crate::docker::has_records;
use crate::executor::Executor as _;
use skep_base::types::ObjectId;
use skep_base::types::object::*;

fn driver(name: &str, options: Value) -> Option<Driver> {
    Some(Driver { name: name.to_owned(), options: serde_json::from_value(options).unwrap() })
}

impl Fixture {
    /// Runs a task with the volume `data`. Returns its error if it is rejected, else its message.
    fn mount(&mut self, number: u128, driver: Option<Driver>, labels: BTreeMap<String, String>) -> String {
        let kind = MountKind::Volume(VolumeOptions { driver, labels, ..VolumeOptions::default() });
        let source = "data".to_owned();
        let target = "/data".to_owned();
        let mounts = vec![Mount { kind, source, target, read_only: false, consistency: MountConsistency::Default }];
        self.executor.start(launch(number, ContainerSpec { mounts, ..ContainerSpec::default() }));
        self.until(|it| it.statuses.get(&ObjectId(number)).is_some_and(|status| status.state >= TaskState::Running));
        let status = self.statuses[&ObjectId(number)].clone();
        if status.state == TaskState::Rejected { status.error } else { status.message }
    }
}

#[test]
fn a_volume_is_created_with_its_options_and_is_not_used_with_others() {
    let mut it = Fixture::start();
    let options = json!({ "type": "cifs", "device": "//a", "o": "user=me,password=old" });
    let mut number = 0;
    let mut check = |it: &mut Fixture, driver, expected: &str| {
        number += 1;
        let said = it.mount(number, driver, BTreeMap::new());
        assert!(said.starts_with(expected), "{said}");
        assert!(said == "started" || said.contains("`docker volume rm data`"), "{said}");
    };
    check(&mut it, driver("", options.clone()), "started");
    check(&mut it, driver("local", options.clone()), "started");
    check(&mut it, driver("local", json!({})), "started");
    check(&mut it, None, "started");
    check(
        &mut it,
        driver("", json!({ "type": "cifs", "device": "//b" })),
        "volume data exists on the node with device=//a and o=user=me,password=***, and the service asks for device=//b \
         and no option o;",
    );
    check(&mut it, driver("ceph", json!({})), "volume data exists on the node with the driver local, and the service");
    assert_eq!(it.engine.state().volumes["data"]["Options"], options);
    assert_eq!(it.containers().len(), 4);
}

#[test]
fn settings_of_a_volume_that_cannot_be_confirmed_or_applied_are_warned_of() {
    let mut it = Fixture::start();
    it.engine.state().volumes.insert("data".to_owned(), json!({ "Driver": "ceph:latest", "Options": null }));
    let said = it.mount(1, driver("ceph", json!({ "size": "1" })), BTreeMap::new());
    assert_eq!(said, "started; volume data exists, and the engine does not show its options");
    let label = |key: &str| BTreeMap::from([(key.to_owned(), "a".to_owned())]);
    assert_eq!(it.mount(2, None, label("backup")), "started; volume data exists, and keeps its old labels");
    assert_eq!(it.mount(3, None, label("com.docker.stack.namespace")), "started");
}

#[test]
fn a_log_gets_a_limit_only_if_neither_the_spec_nor_the_engine_sets_one() {
    let config = |name: &str, options: Value| json!({ "Type": name, "Config": options });
    let file = |options: Value| config("json-file", options);
    let default = json!({ "max-size": "10m", "max-file": "3" });
    for (of_engine, of_spec, expected, creates) in [
        (file(json!({})), None, file(default.clone()), 3),
        (file(json!({ "max-file": "9" })), None, file(json!({ "max-size": "10m", "max-file": "9" })), 3),
        (
            file(json!({})),
            driver("", json!({ "max-file": "5" })),
            file(json!({ "max-size": "10m", "max-file": "5" })),
            3,
        ),
        (config("local", json!({})), driver("json-file", json!({})), file(default.clone()), 3),
        (file(json!({ "max-size": "1g" })), None, file(json!({ "max-size": "1g" })), 2),
        (file(json!({})), driver("", json!({ "max-size": "1k" })), file(json!({ "max-size": "1k" })), 2),
        (config("journald", json!({ "tag": "t" })), None, config("journald", json!({ "tag": "t" })), 2),
        (file(json!({})), driver("none", json!({})), config("none", json!({})), 2),
    ] {
        let mut it = Fixture::start_with(|state| state.log_config = of_engine);
        for number in 1..=2 {
            let mut launch = launch(number, ContainerSpec::default());
            launch.task.log_driver.clone_from(&of_spec);
            it.executor.start(launch);
            it.reach(number, TaskState::Running);
            assert_eq!(it.engine.state().containers[&name(number)].host_config["LogConfig"], expected);
        }
        assert_eq!((it.engine.count("create"), it.engine.count("start")), (creates, 2), "{expected}");
    }
}

#[test]
fn a_limit_that_the_engine_drops_is_named_in_the_status() {
    let mut it = Fixture::start_with(|state| state.lacks_memory_controller = true);
    let mut launch = launch(1, ContainerSpec::default());
    let limits = Some(ResourceLimits { nano_cpus: 7, memory_bytes: 100, pids: 5 });
    launch.task.spec.resources = Some(ResourceRequirements { limits, ..Default::default() });
    it.executor.start(launch);
    it.reach(1, TaskState::Running);
    assert_eq!(
        it.statuses[&ObjectId(1)].message,
        "started; limits are not enforced (limit-memory): the engine dropped them; Limitation discarded."
    );
}

#[test]
fn a_container_of_somebody_else_with_the_tasks_name_is_neither_started_nor_removed() {
    let mut it = Fixture::start();
    it.engine.state().containers.insert(name(1), MockContainer { status: "created", ..MockContainer::default() });
    it.launch(1);
    assert!(it.reach(1, TaskState::Rejected).starts_with("cannot create the container"));
    it.executor.remove(ObjectId(1));
    it.until(|it| !has_records(it.dir.path()));
    assert_eq!(it.engine.state().containers[&name(1)].status, "created");
}
