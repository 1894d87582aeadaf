//! The plan of a rollback, and what it asks.

use super::*;
use skep_base::types::object::{
    ContainerSpec, EndpointSpec, FileTarget, MountKind, PortConfig, RestartCondition, RestartPolicy, Runtime, Secret,
    SecretReference, Service, Task, TaskState,
};
use skep_base::types::workload::revision::{RevisionSpec, StackHistory};
use skep_base::types::workload::{Convergence, ServiceSummary};
use skep_base::types::{ObjectId, Timestamp};
use skep_manager::revisions::rollback::SwarmSnapshot;

fn spec(name: &str, image: &str, change: impl FnOnce(&mut ContainerSpec)) -> ServiceSpec {
    let mut spec = ServiceSpec::default();
    let mut container = ContainerSpec { image: image.to_owned(), ..Default::default() };
    change(&mut container);
    spec.task.runtime = Runtime::Container(container.into());
    spec.annotations.name = name.to_owned();
    labelled(spec, NAMESPACE_LABEL, "shop")
}

fn labelled(mut spec: ServiceSpec, key: &str, value: &str) -> ServiceSpec {
    spec.annotations.labels.insert(key.to_owned(), value.to_owned());
    spec
}

fn with_data(name: &str, image: &str) -> ServiceSpec {
    let kind = MountKind::Volume(Default::default());
    let source = "data".to_owned();
    let target = "/data".to_owned();
    spec(name, image, |it| {
        it.mounts.push(Mount { kind, source, target, read_only: false, consistency: Default::default() })
    })
}

fn running(specs: Vec<ServiceSpec>) -> SwarmSnapshot {
    let summary = |(spec, id)| {
        ServiceSummary::new(
            Service { id: ObjectId(id), spec, ..Service::default() },
            Convergence::Converged,
            Convergence::Converged,
        )
        .with_running(1)
        .with_desired(1)
        .with_up_to_date(1)
    };
    SwarmSnapshot { services: specs.into_iter().zip(1..).map(summary).collect(), ..SwarmSnapshot::default() }
}

fn task(spec: &ServiceSpec, state: TaskState) -> Task {
    let mut task = Task { spec: spec.task.clone(), service_annotations: spec.annotations.clone(), ..Task::default() };
    task.status.state = state;
    task
}

fn check(present: &SwarmSnapshot, revision: Vec<ServiceSpec>) -> Result<Rollback, Status> {
    let history = StackHistory { stack: "shop".to_owned(), ..StackHistory::default() };
    let stored =
        |spec| RevisionSpec { stack: "shop".to_owned(), first: 1, spec, networks: Vec::new(), had_login: false };
    Rollback::new(&history, 1, revision.into_iter().map(stored).collect(), present, &mut Warnings::default())
}

#[test]
fn a_service_that_the_revision_lacks_goes_last_unless_it_is_in_the_way() {
    let plain = |name, image| spec(name, image, |_| {});
    let ports = vec![PortConfig { published_port: 80, target_port: 80, ..PortConfig::default() }];
    let endpoint = Some(EndpointSpec { ports, ..EndpointSpec::default() });
    let published = |name| ServiceSpec { endpoint: endpoint.clone(), ..plain(name, "proxy") };
    let foreign = labelled(plain("other", "a"), NAMESPACE_LABEL, "blog");
    let stopped = labelled(plain("db", "a"), "skep.stopped", "true");
    let present = running(vec![plain("web", "b"), stopped, plain("api", "a"), published("new"), foreign]);
    let rollback = check(&present, vec![plain("web", "a"), plain("db", "a"), published("old")]).unwrap();
    let steps: Vec<_> = rollback.plan.steps.iter().map(|it| format!("{} {}", it.action().name(), it.name)).collect();
    assert_eq!(steps, ["remove new", "update web", "keep db", "create old", "remove api"]);
    assert_eq!(rollback.plan.steps[4].after.keys().collect::<Vec<_>>(), ["old", "web"]);
    assert_eq!(rollback.plan.settled.iter().collect::<Vec<_>>(), ["db"]);
    assert_eq!(check(&present, vec![plain("other", "a")]).err().unwrap().code, Code::AlreadyExists);
}

#[test]
fn an_older_image_on_data_is_a_risk_unless_the_project_builds_it_or_a_label_decides() {
    let built = |version| with_data("db", &format!("skep.alt/shop/db:latest@sha256:{version}"));
    let old = with_data("db", "postgres:15");
    let new = with_data("db", "postgres:16");
    for (present, revision, is_risk) in [
        (new.clone(), old.clone(), true),
        (with_data("renamed", "postgres:16"), old.clone(), true),
        (labelled(new.clone(), "skep.rollback", "allow"), old.clone(), false),
        (labelled(old.clone(), "a", "b"), old.clone(), false),
        (spec("db", "postgres:16", |_| {}), spec("db", "postgres:15", |_| {}), false),
        (built(2), built(1), false),
        (old.clone(), spec("db", "postgres:15", |_| {}), true),
        (labelled(built(2), "skep.rollback", "ask"), built(1), true),
    ] {
        let risks = check(&running(vec![present.clone()]), vec![revision]).unwrap().risks;
        assert_eq!(risks.len(), usize::from(is_risk), "{present:?}: {risks:?}");
    }
    let mut present = running(vec![new.clone()]);
    present.tasks.push(task(&old, TaskState::Running));
    assert!(check(&present, vec![old.clone()]).unwrap().risks.is_empty(), "the newer image has never started");
    present.tasks.push(task(&new, TaskState::Failed));
    let risks = check(&present, vec![old]).unwrap().risks;
    assert_eq!(risks, ["db would run postgres:15 on the data in data, which postgres:16 has opened"]);
}

#[test]
fn a_replaced_secret_is_a_risk_and_a_removed_one_a_refusal() {
    let names = ["key", "key.v2", "other", "mounted", "mounted-later"];
    let secret = |index: usize| {
        let mut secret = Secret { id: ObjectId(index as u128 + 1), ..Secret::default() };
        secret.meta.created_at = Timestamp(index as u64);
        secret.spec.annotations.name = names[index].to_owned();
        let label = [None, Some("skep.stack.version-of"), None, Some("skep.stack.mounted-from"), None][index];
        secret.spec.annotations.labels.extend(label.map(|key| (key.to_owned(), "key".to_owned())));
        secret
    };
    let user = |index: usize| {
        let target = Some(FileTarget { name: "key".to_owned(), ..FileTarget::default() });
        let reference = SecretReference { secret_id: secret(index).id, secret_name: names[index].to_owned(), target };
        spec("web", "a", |it| it.secrets.push(reference))
    };
    let using = |index| SwarmSnapshot { secrets: (0..names.len()).map(secret).collect(), ..running(vec![user(index)]) };
    for (present, revision, risks) in [(1, 0, 1), (2, 1, 1), (0, 0, 0), (0, 1, 0), (4, 3, 0)] {
        assert_eq!(check(&using(present), vec![user(revision)]).unwrap().risks.len(), risks, "{present} {revision}");
    }
    let mut present = using(1);
    present.secrets.remove(0);
    let refusal = check(&present, vec![user(0)]).err().unwrap();
    assert_eq!(refusal.message, "web has the secret key in revision 1, and that was removed");
}

#[test]
fn a_service_that_has_run_once_gets_its_former_spec_and_does_not_run() {
    let version = |image| {
        let mut spec = labelled(spec("seed", image, |_| {}), "skep.up", "true");
        spec.task.restart =
            Some(RestartPolicy { condition: RestartCondition::None, delay_ms: 0, max_attempts: 0, window_ms: 0 });
        spec
    };
    for (former_end, is_stopped) in [(TaskState::Complete, true), (TaskState::Shutdown, false)] {
        let mut present = running(vec![version("b")]);
        present.tasks = vec![task(&version("a"), former_end), task(&version("b"), TaskState::Complete)];
        let rollback = check(&present, vec![version("a")]).unwrap();
        let super::super::step::Operation::UpdateService(new) = &rollback.plan.steps[0].operation else { panic!() };
        assert_eq!(new.spec.task, version("a").task);
        assert_eq!(new.spec.annotations.labels.contains_key("skep.stopped"), is_stopped);
    }
}
