use std::collections::{BTreeMap, BTreeSet};

use super::room::Room;
use super::view::{BASELINE_LABEL, View, idle_tasks};
use super::{checks, dns};
use crate::swarm::baseline::Services;
use crate::swarm::baseline::tests::summary;
use skep_base::types::api::MemberReport;
use skep_base::types::object::{
    Availability, ContainerSpec, Mount, MountKind, Node, NodeState, Placement, Runtime, Task, TaskState,
};
use skep_base::types::workload::TaskSummary;
use skep_base::types::workload::https::HttpsSettings;
use skep_base::types::workload::https::status::{EntryStatus, HttpsStatus, RouteStatus};
use skep_base::types::workload::volumes::{Claim, VolumeSummary};
use skep_base::types::{MemberRole, NodeId, ObjectId, RaftId, Role};
use skep_deploy::command::exit::Failure;

/// The first node retires, and runs one task of `web`. A name with `m` is a manager, and one with `u` a manager that is unreachable.
fn view(names: &str) -> View {
    let mut nodes = Vec::new();
    let mut members = Vec::new();
    for (index, name) in names.split(' ').enumerate() {
        let is_manager = !name.starts_with('w');
        let mut node = Node::new(NodeId(index as u128), if is_manager { Role::Manager } else { Role::Worker });
        node.description.hostname = name.to_owned();
        node.status.state = NodeState::Ready;
        node.description.update_facts(|facts| {
            facts.executors.insert("docker".to_owned(), Ok(()));
        });
        members.extend(is_manager.then(|| MemberReport {
            node_id: node.id,
            raft_id: RaftId(index as u64 + 1),
            name: name.to_owned(),
            addr: String::new(),
            role: MemberRole::Voter,
            leader: false,
            reachable: name.starts_with('m'),
            matched: None,
            rtt_us: None,
        }));
        nodes.push(node);
    }
    let services = Services { summaries: vec![summary(1, 1)], routes: Vec::new() };
    let https = HttpsStatus::default();
    View {
        node: nodes.remove(0),
        others: nodes,
        members,
        services,
        tasks: vec![task(0)],
        idle_tasks: Vec::new(),
        volumes: Vec::new(),
        places: BTreeMap::new(),
        https,
    }
}

fn task(node: u128) -> Task {
    let mut task = Task { service_id: Some(ObjectId(1)), node_id: Some(NodeId(node)), slot: 1, ..Task::default() };
    task.service_annotations.name = "web".to_owned();
    task.desired_state = TaskState::Running;
    task.status.state = TaskState::Running;
    task.spec.runtime =
        Runtime::Container(ContainerSpec { image: "web".to_owned(), ..ContainerSpec::default() }.into());
    task
}

fn mount(view: &mut View, kind: MountKind, source: &str) {
    let mount = Mount {
        kind,
        source: source.to_owned(),
        target: "/data".to_owned(),
        read_only: false,
        consistency: Default::default(),
    };
    let Runtime::Container(container) = &mut view.tasks[0].spec.runtime else { unreachable!() };
    container.mounts.push(mount);
}

fn pin(view: &mut View) {
    let claim = Claim { name: "data".to_owned(), node: view.node.id, ..Claim::default() };
    view.volumes.push(VolumeSummary { claim, services: vec!["web".to_owned()], is_node_removed: false });
}

fn entry(id: u128, is_serving: bool) -> EntryStatus {
    EntryStatus { id: NodeId(id), is_serving, addresses: vec![format!("198.51.100.{id}")], ..EntryStatus::default() }
}

fn with_site(names: &str, entry_nodes: Vec<EntryStatus>) -> View {
    let mut view = view(names);
    view.https = HttpsStatus { settings: Some(HttpsSettings::default()), entry_nodes, ..HttpsStatus::default() };
    view.services.routes.push(RouteStatus::default());
    view
}

/// Returns the text of all refusals that need no node to be asked.
fn check(view: &View) -> String {
    let pinned: BTreeSet<String> = view.own_volumes().map(|volume| volume.claim.name.clone()).collect();
    let mut problems: Vec<Failure> = checks::check_up(view).err().into_iter().collect();
    problems.extend(checks::problems(view));
    problems.extend(checks::unpinned_data(view, &pinned));
    problems.extend(Room::of(view).place_others(view, &pinned));
    problems.iter().map(Failure::text).collect()
}

#[track_caller]
fn refuses(view: &View, expected: &str) {
    let said = check(view);
    assert!(said.contains(expected), "{expected} in {said}");
}

#[test]
fn a_manager_retires_only_if_the_others_are_a_majority() {
    assert_eq!(check(&view("m1 m2")), "");
    assert_eq!(check(&view("w1 m1 u")), "");
    assert_eq!(check(&view("m1 m2 m3 u")), "");
    refuses(&view("m1 w1"), "it is the last manager\nhint: run `skep node promote --wait w1`");
    refuses(&view("m1 m2 u"), "no majority while they lack u");
}

#[test]
fn the_data_of_a_node_that_is_down_comes_from_the_backups() {
    let mut down = view("w1 m1");
    down.node.status.state = NodeState::Down;
    refuses(&down, "it is down\nhint: start it; if it is gone for good, ");
    refuses(&down, "node rm --force");
    pin(&mut down);
    refuses(&down, "`skep volume restore --from-node w1`");
}

#[test]
fn each_task_needs_room_beside_those_that_move_before_it() {
    let mut view = view("w1 m1");
    view.tasks[0].spec.placement = Some(Placement { max_replicas: 1, ..Placement::default() });
    assert_eq!(check(&view), "");
    view.tasks.push(view.tasks[0].clone());
    refuses(&view, "no other node can run a task of service web: m1 has the 1 replicas");
}

#[test]
fn constraints_and_drained_nodes_leave_a_task_no_place() {
    let mut view = view("w1 m1 w2");
    let constraints = vec!["node.role==worker".to_owned()];
    view.tasks[0].spec.placement = Some(Placement { constraints, ..Placement::default() });
    assert_eq!(check(&view), "");
    view.others[1].spec.availability = Availability::Drain;
    refuses(&view, "m1 lacks node.role==worker; w2 is drained");
}

#[test]
fn a_global_service_must_run_on_another_node() {
    let mut view = view("w1 m1");
    view.tasks[0].slot = 0;
    refuses(&view, "the global service web runs on no other node");
    view.tasks.push(Task { slot: 0, ..task(1) });
    assert_eq!(check(&view), "");
}

#[test]
fn data_that_is_not_pinned_is_not_left_behind() {
    let mut view = view("w1 m1");
    mount(&mut view, MountKind::Volume(Default::default()), "data");
    refuses(&view, "`skep volume claim data w1`");
    pin(&mut view);
    mount(&mut view, MountKind::Bind(Default::default()), "/var/run/docker.sock");
    assert_eq!(check(&view), "");
    mount(&mut view, MountKind::Bind(Default::default()), "/srv/uploads");
    refuses(&view, "service web writes to /srv/uploads");
    view.services.summaries[0]
        .service
        .spec
        .annotations
        .labels
        .insert("skep.volumes.shared".to_owned(), "/srv/uploads".to_owned());
    assert_eq!(check(&view), "");
}

#[test]
fn the_data_of_a_service_that_does_not_run_is_not_left_behind() {
    let mut view = view("w1 m1");
    mount(&mut view, MountKind::Volume(Default::default()), "data");
    let mut ended = view.tasks.remove(0);
    ended.status.state = TaskState::Shutdown;
    view.services.summaries[0].service.spec.task = ended.spec.clone();
    let listed = |task: &Task, sequence| TaskSummary::new(task.clone(), String::new(), String::new(), sequence);
    assert!(idle_tasks(&[listed(&ended, 0), listed(&task(1), 1)], NodeId(0)).is_empty());
    view.idle_tasks = idle_tasks(&[listed(&ended, 0)], NodeId(0));
    refuses(&view, "volume data of service web is not pinned");
    view.places.insert("data".to_owned(), NodeId(1));
    assert_eq!(check(&view), "");

    view.idle_tasks.clear();
    view.places.insert("data".to_owned(), NodeId(0));
    refuses(&view, "volume data of service web is not pinned");
}

#[test]
fn the_last_entry_node_that_serves_stays() {
    refuses(&with_site("m1 m2", vec![entry(0, true), entry(1, false)]), "no other entry node serves");
    assert_eq!(check(&with_site("m1 m2", vec![entry(0, true), entry(1, true)])), "");
    assert_eq!(check(&with_site("w1 m1", vec![entry(1, false)])), "");
}

#[test]
fn the_reminder_of_dns_names_the_old_address_and_the_new_one() {
    let view = with_site("m1 m2", vec![entry(0, true), entry(1, true)]);
    let said = dns::describe(&view, &["shop.test".to_owned()]).unwrap();
    assert!(said.starts_with("the DNS records of shop.test still point at m1 (198.51.100.0)"), "{said}");
    assert!(said.ends_with("point them to the entry nodes (198.51.100.1)"), "{said}");
    assert!(dns::describe(&view, &[]).is_some());
    assert_eq!(dns::describe(&with_site("w1 m1", vec![entry(1, true)]), &[]), None);
}

#[test]
fn a_second_run_waits_for_the_services_that_the_first_has_moved() {
    let first = view("w1 m1");
    let mut second = view("w1 m1");
    second.tasks.clear();
    second.services.summaries = vec![summary(0, 1)];
    assert_eq!(second.baseline().check(&second.services), Ok(()));
    second.node.spec.annotations.labels.insert(BASELINE_LABEL.to_owned(), first.baseline().to_text());
    assert!(second.baseline().check(&second.services).is_err());
}

#[test]
fn a_pinned_service_that_a_drain_has_stopped_must_run_again() {
    let mut view = view("w1 m1");
    pin(&mut view);
    view.tasks.clear();
    view.services.summaries = vec![summary(0, 1)];
    assert_eq!(checks::warnings(&view, &view.baseline()), ["service web does not run now, and is not waited for"]);
    view.node.spec.availability = Availability::Drain;
    assert!(view.baseline().check(&view.services).is_err());
}
