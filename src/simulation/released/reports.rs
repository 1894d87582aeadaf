//! What nodes report as text: the facts in the `plugins` of a description, and the causes in the sentences of a task's status.

use std::collections::BTreeMap;

use ipnet::IpNet;
use serde_json::{Value, json};

use super::{Sample, check_written, of_all_releases};
use skep_base::codec::envelope;
use skep_base::types::object::{NodeDescription, Task, TaskState, TaskStatus};
use skep_base::types::workload::addresses::AddressCheck;
use skep_base::types::workload::details::{Notes, TaskCause, TaskError};
use skep_base::types::workload::facts::NodeFacts;
use skep_base::types::workload::image;
use skep_base::types::workload::pull::{self, PullState};
use skep_base::types::workload::tunnel::{Encryption, End, Fault, Report};
use skep_base::types::workload::wording::sentences;
use skep_base::types::{NodeId, Revision};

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

/// 0.3.0 has no function that reads these, so their samples do not state the cause.
#[test]
fn the_other_sentences_of_a_released_node_have_their_causes() {
    let check = |name: &str, cause| {
        let sample = of_all_releases("statuses").find(|sample| sample.name == name).unwrap();
        let status = envelope::decode(&sample.bytes, sample.bytes.len()).unwrap();
        assert_eq!(Task { status, ..Task::default() }.cause(), cause, "{name}");
    };
    check("exit", None);
    check("unhealthy", Some(TaskCause::Unhealthy));
    check("finished", Some(TaskCause::Finished));
    check("never-started", Some(TaskCause::NeverAssigned));
    check("needs-stop-first", Some(TaskCause::NeedsStopFirst));
    check("container-stopped", Some(TaskCause::ContainerStopped));
}

#[test]
fn facts_and_causes_are_written_as_released_managers_read_them() {
    check_written("descriptions", &descriptions());
    check_written("statuses", &statuses());
}

pub fn descriptions() -> Vec<Sample> {
    let described = |name, it: NodeDescription| Sample::new(name, envelope::encode(&it), facts(&it));
    let sample = |name, state: &dyn Fn(&mut NodeFacts)| {
        let mut description = NodeDescription::default();
        description.update_facts(state);
        // 0.3.0 stores this entry unread.
        description.plugins.retain(|(kind, _)| kind != "Facts");
        described(name, description)
    };
    let tunnel = |name, report: Report| sample(name, &|it| it.tunnel = report.clone());
    let docker = |readiness: Result<(), String>| BTreeMap::from([("docker".to_owned(), readiness)]);
    let follows = |name, encryption| tunnel(name, Report { follows: Some((encryption, 7)), ..Report::default() });
    let end = End { public_key: format!("{}=", "A".repeat(43)), port: 4243, link_mtu: 1400 };
    let links = ["10.0.0.7/24", "fd00::7/64"].map(|address| address.parse::<IpNet>().unwrap());
    vec![
        described("unstated-level", NodeDescription { engine_version: "0.1.0".to_owned(), ..Default::default() }),
        sample("level", &|it| it.feature_level = Some(4)),
        sample("engine", &|it| it.container_engine_version = Some("20.10.24+dfsg1".to_owned())),
        sample("executor", &|it| it.executors = docker(Ok(()))),
        sample("executor-unavailable", &|it| it.executors = docker(Err("no engine: refused".to_owned()))),
        sample("shutting-down", &|it| {
            it.executors = docker(Ok(()));
            it.is_shutting_down = true;
        }),
        sample("port-unavailable", &|it| {
            it.port_errors = [("80/tcp".to_owned(), "cannot listen: in use".to_owned())].into()
        }),
        sample("device", &|it| it.devices = [("/dev/fuse".to_owned(), true)].into()),
        sample("device-missing", &|it| it.devices = [("/dev/fuse".to_owned(), false)].into()),
        sample("links", &|it| it.link_addresses = links.to_vec()),
        sample("daemon-port", &|it| it.daemon_ports.push((4242, "--listen".to_owned()))),
        sample("task-ports", &|it| it.task_ports = Some(1000..=1999)),
        sample("address-unconfirmed", &|it| it.address_check = AddressCheck::Unconfirmed),
        sample("address-refused", &|it| it.address_check = AddressCheck::Refused("127.0.0.1".to_owned())),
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
        "links": it.link_addresses().map(|address| address.to_string()).collect::<Vec<_>>(),
        "daemon_ports": it.daemon_ports().collect::<Vec<_>>(),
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
    let failed = |name, why: TaskError| sample(name, TaskState::Failed, "failed", &why.error);
    let running = |name, message: &str| sample(name, TaskState::Running, message, "");
    let pulling = |name, message: &str, state| running(name, &sentences::with_pull(message, VERSION, &state));
    let names = ['a', 'b'].map(|digit| format!("app@{}", digest(digit)));
    let digests = image::noted_digests("app:1", names.iter().map(String::as_str));
    let warnings = sentences::not_enforced(&["memory", "pids"], "no cgroup file system is mounted");
    let [image, warning] = sentences::write_notes(&Notes { digests, warnings, ..Notes::default() }).map(Option::unwrap);
    let noted = format!("started; {image}");
    vec![
        failed("exit", TaskError::from("exit code 1")),
        failed("reboot", sentences::ended_by_reboot()),
        failed("shim-stopped", sentences::ended_with_shim()),
        failed("out-of-memory", sentences::out_of_memory(137)),
        failed("without-shim", sentences::ended_without_shim()),
        failed("without-engine", sentences::ended_without_engine()),
        failed("without-record", sentences::ended_without_record()),
        failed("unhealthy", sentences::unhealthy("no answer")),
        sample("finished", TaskState::Complete, sentences::FINISHED, ""),
        sample("never-started", TaskState::Shutdown, sentences::NEVER_STARTED, ""),
        sample("shutdown", TaskState::Shutdown, sentences::STOPPED_FOR_SHUTDOWN, ""),
        sample("needs-stop-first", TaskState::Pending, sentences::NEEDS_STOP_FIRST, ""),
        sample("container-stopped", TaskState::Running, "started", &sentences::container_stopped().error),
        running("started", sentences::STARTED),
        running("image", &noted),
        running("warning", &format!("started; {warning}")),
        pulling("pulling", "started", PullState::Pulling("pulling app:2: 20 of 75 MiB".to_owned())),
        pulling("pull-failed", "started", PullState::Failed("app:2: not found".to_owned())),
        pulling("pulled-with-all-notes", &format!("{noted}; {warning}"), PullState::Pulled),
    ]
}

fn causes(status: TaskStatus) -> Value {
    let task = Task { status, ..Task::default() };
    json!({
        "text": [task.status.message, task.status.error],
        "ended_unobserved": task.cause() == Some(TaskCause::Unobserved),
        "was_lost_with_node": task.was_lost_with_node(),
        "was_stopped_for_shutdown": task.was_stopped_for_shutdown(),
        "was_out_of_memory": task.was_out_of_memory(),
        "warnings": Some(task.details().notes.warnings).filter(|text| !text.is_empty()),
        "runs": (['a', 'b', 'c'].map(|digit| image::runs(&task, &digest(digit)))),
        "pull": ([VERSION, VERSION.next()].map(|version| pull::state(&task, version).map(|it| format!("{it:?}")))),
    })
}

fn digest(digit: char) -> String {
    format!("sha256:{}", String::from(digit).repeat(64))
}

const VERSION: Revision = Revision(12);
