//! What nodes report as text: the facts in the `plugins` of a description, and the causes in the sentences of a task's status.

use serde_json::{Value, json};

use super::{Sample, check_written, of_all_releases};
use crate::base::codec::envelope;
use crate::base::types::object::{NodeDescription, Task, TaskState, TaskStatus};
use crate::base::types::workload::addresses::AddressCheck;
use crate::base::types::workload::capabilities::SHUTTING_DOWN;
use crate::base::types::workload::pull::{self, PullState};
use crate::base::types::workload::tunnel::{Encryption, End, Fault, Report};
use crate::base::types::workload::{image, status};
use crate::base::types::{NodeId, Revision};

#[test]
fn the_facts_of_a_released_node_are_understood() {
    for sample in of_all_releases("descriptions") {
        sample.check_meaning(&facts(&envelope::decode(&sample.bytes, sample.bytes.len()).unwrap()));
    }
}

#[test]
fn the_causes_of_a_released_node_are_understood() {
    for sample in of_all_releases("statuses") {
        sample.check_meaning(&causes(envelope::decode(&sample.bytes, sample.bytes.len()).unwrap()));
    }
}

#[test]
fn facts_and_causes_are_written_as_released_managers_read_them() {
    check_written("descriptions", &descriptions());
    check_written("statuses", &statuses());
}

pub fn descriptions() -> Vec<Sample> {
    let sample = |name, state: &dyn Fn(&mut NodeDescription)| {
        let mut description = NodeDescription::default();
        state(&mut description);
        Sample::new(name, envelope::encode(&description), facts(&description))
    };
    let tunnel = |name, report: Report| sample(name, &|it| it.state_tunnel(&report));
    let follows = |name, encryption| tunnel(name, Report { follows: Some((encryption, 7)), ..Report::default() });
    let end = End { public_key: format!("{}=", "A".repeat(43)), port: 4243, link_mtu: 1400 };
    let links = ["10.0.0.7/24", "fd00::7/64"].map(|address| address.parse().unwrap());
    vec![
        sample("unstated-level", &|it| it.engine_version = "0.1.0".to_owned()),
        sample("level", &|it| {
            it.state_feature_level();
            it.plugins[0].1 = it.plugins[0].1.replace(char::is_numeric, "4");
        }),
        sample("engine", &|it| it.state_container_engine_version("20.10.24+dfsg1")),
        sample("executor", &|it| it.add_executor("docker", None)),
        sample("executor-unavailable", &|it| it.add_executor("docker", Some("no engine: refused"))),
        sample("shutting-down", &|it| it.add_executor("docker", Some(SHUTTING_DOWN))),
        sample("port-unavailable", &|it| it.add_port_error("80/tcp", "cannot listen: in use")),
        sample("device", &|it| it.add_device("/dev/fuse", true)),
        sample("device-missing", &|it| it.add_device("/dev/fuse", false)),
        sample("links", &|it| it.add_link_addresses(&links)),
        sample("daemon-port", &|it| it.add_daemon_port(4242, "--listen")),
        sample("task-ports", &|it| it.state_task_ports(&(1000..=1999))),
        sample("address-unconfirmed", &|it| it.set_address_check(AddressCheck::Unconfirmed)),
        sample("address-refused", &|it| it.set_address_check(AddressCheck::Refused("127.0.0.1"))),
        tunnel("tunnel-end", Report { end: Some(end), ..Report::default() }),
        tunnel("tunnel-error", Report { error: Some("wg: not found".to_owned()), ..Report::default() }),
        tunnel("tunnel-faults", Report { faults: (1..).map(NodeId).zip(Fault::ALL).collect(), ..Report::default() }),
        follows("tunnel-off", Encryption::Off),
        follows("tunnel-preparing", Encryption::Preparing),
        follows("tunnel-on", Encryption::On),
    ]
}

fn facts(it: &NodeDescription) -> Value {
    json!({
        "plugins": it.plugins,
        "level": it.feature_level(),
        "engine": it.container_engine_version(),
        "executor": format!("{:?}", it.executor("docker")),
        "is_shutting_down": it.is_shutting_down(),
        "port_error": it.port_error("80/tcp"),
        "has_device": it.has_device("/dev/fuse"),
        "links": Vec::from_iter(it.link_addresses().map(|address| address.to_string())),
        "daemon_ports": Vec::from_iter(it.daemon_ports()),
        "task_ports": it.task_ports(),
        "address": format!("{:?}", it.address_check()),
        "tunnel": it.tunnel_report(),
    })
}

pub fn statuses() -> Vec<Sample> {
    let sample = |name, state, message: &str, error: &str| {
        let status =
            TaskStatus { state, message: message.to_owned(), error: error.to_owned(), ..TaskStatus::default() };
        Sample::new(name, envelope::encode(&status), causes(status))
    };
    let failed = |name, error: &str| sample(name, TaskState::Failed, "failed", error);
    let running = |name, message: &str| sample(name, TaskState::Running, message, "");
    let pulling = |name, message: &str, state| running(name, &pull::with_note(message, VERSION, &state));
    let names = ['a', 'b'].map(|digit| format!("app@{}", digest(digit)));
    let noted = format!("started; {}", image::note("app:1", names.iter().map(String::as_str)).unwrap());
    vec![
        failed("exit", "exit code 1"),
        failed("reboot", status::ENDED_BY_REBOOT),
        failed("shim-stopped", &format!("{}, or its shim was stopped", status::ENDED_BY_REBOOT)),
        failed("out-of-memory", &format!("{} (exit code 137)", status::OUT_OF_MEMORY)),
        failed("without-shim", status::ENDED_WITHOUT_SHIM),
        failed("without-engine", status::ENDED_WITHOUT_ENGINE),
        failed("without-record", status::ENDED_WITHOUT_RECORD),
        failed("unhealthy", "unhealthy: no answer"),
        sample("finished", TaskState::Complete, "finished", ""),
        sample("never-started", TaskState::Shutdown, "never started", ""),
        sample("shutdown", TaskState::Shutdown, status::STOPPED_FOR_SHUTDOWN, ""),
        sample("needs-stop-first", TaskState::Pending, crate::manager::scheduler::NEEDS_STOP_FIRST, ""),
        sample("container-stopped", TaskState::Running, "started", "its container is stopped"),
        running("started", "started"),
        running("image", &noted),
        running("warning", &format!("started; {WARNING}")),
        pulling("pulling", "started", PullState::Pulling("pulling app:2: 20 of 75 MiB".to_owned())),
        pulling("pull-failed", "started", PullState::Failed("app:2: not found".to_owned())),
        pulling("pulled-with-all-notes", &format!("{noted}; {WARNING}"), PullState::Pulled),
    ]
}

fn causes(status: TaskStatus) -> Value {
    let task = Task { status, ..Task::default() };
    json!({
        "text": [task.status.message, task.status.error],
        "ended_unobserved": task.status.ended_unobserved(),
        "was_lost_with_node": task.status.was_lost_with_node(),
        "was_stopped_for_shutdown": task.status.was_stopped_for_shutdown(),
        "was_out_of_memory": task.status.was_out_of_memory(),
        "warnings": task.status.warnings(),
        "runs": (['a', 'b', 'c'].map(|digit| image::runs(&task, &digest(digit)))),
        "pull": ([VERSION, VERSION.next()].map(|version| pull::state(&task, version).map(|it| format!("{it:?}")))),
    })
}

fn digest(digit: char) -> String {
    format!("sha256:{}", String::from(digit).repeat(64))
}

const VERSION: Revision = Revision(12);
const WARNING: &str = "limits are not enforced (memory, pids): no cgroup file system is mounted";
