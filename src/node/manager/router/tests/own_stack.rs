//! What the deployer of `shop` may do beside a deploy: enter its tasks, pause its hosts, and read its traffic.

use super::previews::assert_refused;
use super::roles::{World, all_records, principals, spec, tells};
use super::*;
use skep_base::types::alert::Subject;
use skep_base::types::finding::{Cause, Finding, Judgement};
use skep_base::types::object::{ContainerSpec, Mount, MountKind, Privileges, ServiceSpec};
use skep_base::types::record::{Edit, Record as _, RecordWrite};
use skep_base::types::workload::https::entry::{EntryReport, RouteTraffic, Traffic};
use skep_base::types::workload::https::maintenance::Pause;
use skep_base::types::workload::revision::{DeployStep, LeaseAction, Purpose};
use skep_base::types::workload::stream::{CopyAction, ExecSpec, Request, TaskAction};
use skep_base::types::workload::volumes::DIRECTORY_LABEL;
use skep_base::types::workload::wire::WorkloadWrite;
use skep_manager::control::scope;
use skep_manager::records;

type Confine = fn(&mut ContainerSpec);

/// Returns a service of the project in `/home/shop` that has one bind mount.
fn mounting(source: &str, confine: Confine) -> Box<ServiceSpec> {
    let mut spec = spec("shop", "files", |container| {
        let kind = MountKind::Bind(Default::default());
        let source = source.to_owned();
        let target = "/data".to_owned();
        container.mounts.push(Mount { kind, source, target, read_only: false, consistency: Default::default() });
        confine(container);
    });
    spec.annotations.labels.insert(DIRECTORY_LABEL.to_owned(), "/home/shop".to_owned());
    spec
}

#[test]
fn a_deployer_enters_a_task_with_the_paths_of_its_project_unless_that_gives_more_than_a_deploy() {
    let keeps_user = |container: &mut ContainerSpec| {
        container.user = "1000".to_owned();
        container.privileges = Some(Privileges { no_new_privileges: true, ..Privileges::default() });
    };
    let confinements: [(Confine, bool); 4] = [
        (|_| {}, false),
        (|container| container.user = "1000".to_owned(), false),
        (keeps_user, true),
        (|container| container.capability_drop.push("ALL".to_owned()), true),
    ];
    let sources = [
        ("/home/shop/uploads", true),
        ("/srv/skep/shop/uploads", true),
        ("/srv/skep/shop_x/uploads", false),
        ("/home/shop/../ann", false),
        ("/home/shopping", false),
        ("/etc", false),
    ];
    let actions = [
        (TaskAction::Exec(ExecSpec::default()), false),
        (TaskAction::Connect(80), false),
        (TaskAction::Exec(ExecSpec { user: "root".to_owned(), ..ExecSpec::default() }), true),
        (TaskAction::Copy(CopyAction::Read { path: "/data".to_owned() }), true),
    ];
    let task = ObjectId(0x74);
    for (confine, is_confined) in confinements {
        for (source, is_of_project) in sources {
            let mut world = World::new();
            world.write(Principal::DAEMON, WorkloadWrite::CreateService(mounting(source, confine))).unwrap();
            world.add_task("shop_files", task, "");
            for (action, acts_as_root) in &actions {
                let result = world.stream(principals()[1], Request::Task { node: FIRST, task, action: action.clone() });
                let is_allowed = is_of_project && !(is_confined && *acts_as_root);
                assert_eq!(result.is_ok(), is_allowed, "{source}, confined: {is_confined}, {action:?}: {result:?}");
            }
        }
    }
}

#[test]
fn a_deployer_cannot_make_another_directory_its_project() {
    let mut world = World::new();
    let mut spec = mounting("/etc", |_| {});
    world.write(Principal::DAEMON, WorkloadWrite::CreateService(spec.clone())).unwrap();
    spec.annotations.labels.insert(DIRECTORY_LABEL.to_owned(), "/etc".to_owned());
    let update = WorkloadWrite::UpdateService { service: "shop_files".to_owned(), spec, if_version: None };
    assert_refused(world.write(principals()[1], update), DIRECTORY_LABEL);
}

fn edit_pause(host: &str, edit: Edit) -> WorkloadWrite {
    WorkloadWrite::Record(RecordWrite { kind: Pause::KIND.to_owned(), key: host.to_owned(), expect: None, edit })
}

fn pause(host: &str) -> WorkloadWrite {
    edit_pause(host, Edit::Put(Pause { host: host.to_owned(), ..Pause::default() }.to_json()))
}

fn deployers_pause(host: &str) -> WorkloadWrite {
    edit_pause(host, Edit::Put(Pause { host: host.to_owned(), is_of_deployer: true, ..Pause::default() }.to_json()))
}

fn add_route(world: &mut World, stack: &str, name: &str, route: &str) {
    let mut spec = spec(stack, name, |_| {});
    spec.annotations.labels.insert("skep.route".to_owned(), route.to_owned());
    world.write(Principal::DAEMON, WorkloadWrite::CreateService(spec)).unwrap();
}

fn remove(service: &str) -> WorkloadWrite {
    WorkloadWrite::RemoveService { service: service.to_owned(), if_version: None }
}

#[test]
fn a_deployer_pauses_and_resumes_only_a_host_whose_routes_are_all_its_own() {
    let [viewer, deployer, admin] = principals();
    let mut world = World::new();
    add_route(&mut world, "shop", "half", "host=both.example,path=/a,port=80,shared=true");
    add_route(&mut world, "shop_x", "half", "host=both.example,path=/b,port=80");
    assert_refused(world.write(viewer, pause("shop.example")), "whose role is");
    world.write(deployer, deployers_pause("shop.example")).unwrap();
    world.write(deployer, edit_pause("shop.example", Edit::Remove)).unwrap();
    assert_refused(world.write(deployer, pause("none.example")), "no route has this host");
    for host in ["shop-x.example", "both.example"] {
        assert_refused(world.write(deployer, pause(host)), "is outside the stacks");
        world.write(admin, pause(host)).unwrap();
        assert_refused(world.write(deployer, edit_pause(host, Edit::Remove)), "is outside the stacks");
    }
    world.write(admin, remove("shop_x_web")).unwrap();
    assert_refused(world.write(deployer, edit_pause("shop-x.example", Edit::Remove)), "an admin's pause");
}

#[test]
fn a_deployer_changes_only_a_deployers_pause_even_after_its_route_is_gone() {
    let [_, deployer, admin] = principals();
    let mut world = World::new();
    add_route(&mut world, "shop", "blog", "host=blog.example,port=80");
    world.write(admin, pause("blog.example")).unwrap();
    assert_refused(world.write(deployer, deployers_pause("blog.example")), "an admin's pause");
    assert_refused(world.write(deployer, edit_pause("blog.example", Edit::Remove)), "an admin's pause");
    world.write(admin, edit_pause("blog.example", Edit::Remove)).unwrap();

    world.write(deployer, deployers_pause("blog.example")).unwrap();
    world.write(admin, remove("shop_blog")).unwrap();
    world.write(deployer, edit_pause("blog.example", Edit::Remove)).unwrap();
}

#[test]
fn a_pause_ends_only_with_the_last_route_of_its_host_and_the_removal_of_the_stack() {
    for purpose in [None, Some(Purpose::Deploy), Some(Purpose::Remove)] {
        for has_other_route in [false, true] {
            let mut world = World::new();
            add_route(&mut world, "shop", "blog", "host=blog.example,port=80,shared=true");
            if has_other_route {
                add_route(&mut world, "shop_x", "docs", "host=blog.example,path=/docs,port=80");
            }
            world.write(Principal::DAEMON, pause("blog.example")).unwrap();
            if let Some(purpose) = purpose {
                let step = serde_json::json!(DeployStep::new(1, LeaseAction::Begin(purpose))).to_string();
                world.write(Principal::DAEMON, WorkloadWrite::Deploy { stack: "shop".to_owned(), step }).unwrap();
            }
            world.write(Principal::DAEMON, remove("shop_blog")).unwrap();
            let has_ended = records::get::<Pause>(&world.state(), "blog.example").is_none();
            assert_eq!(has_ended, purpose == Some(Purpose::Remove) && !has_other_route, "{purpose:?}");
        }
    }
}

#[test]
fn an_entry_node_tells_a_deployer_nothing_of_other_routes() {
    let mut world = World::new();
    let report = EntryReport { node: FIRST, excused_routes: vec!["shop-x.example".to_owned()], ..Default::default() };
    world.apply(records::put(&world.state(), &report).unwrap());
    let traffic: Traffic = ["shop.example", "shop-x.example"].map(|it| (it.to_owned(), RouteTraffic::default())).into();
    for (by, sees_all) in principals().into_iter().zip([true, false, true]) {
        let state = world.state();
        let mut json = serde_json::json!(traffic).to_string();
        scope::narrow(&state, by, |scope| scope.narrow_traffic(&state, &mut json)).unwrap();
        assert_eq!([json.contains("shop.example"), json.contains("shop-x")], [true, sees_all], "{by}");
        let reports = world.read(by, all_records::<EntryReport>()).unwrap();
        assert_eq!([tells(&reports, "applied"), tells(&reports, "shop-x")], [true, sees_all], "{by}");
    }
}

#[test]
fn a_deployer_learns_of_a_lost_node_only_as_far_as_its_own_services_wait() {
    let world = World::new();
    let waiting = |stack: &str| Subject {
        stack: Some(stack.to_owned()),
        service: Some(format!("{stack}_worker")),
        ..Subject::default()
    };
    let summaries = |held_up: Vec<Subject>| {
        let node = Subject { node: Some("b".to_owned()), ..Subject::default() };
        let finding = Finding {
            held_up,
            ..Finding::new(Cause::NodeDown, node, "it holds up blog_worker".into(), "blog_data".into())
        };
        let scope = scope::Scope::of(&world.state(), principals()[1]).unwrap().unwrap();
        let findings = scope.judgement(Judgement { findings: vec![finding], ..Judgement::default() }).findings;
        assert!(!serde_json::json!(findings).to_string().contains("blog"));
        findings.into_iter().map(|finding| finding.summary).collect::<Vec<_>>()
    };
    assert_eq!(summaries(vec![waiting("blog"), waiting("shop")]), ["node b does not answer; it holds up shop_worker"]);
    assert!(summaries(vec![waiting("blog")]).is_empty());

    let node = Subject { node: Some("b".to_owned()), ..Subject::default() };
    let full = Finding::new(Cause::DiskFull, node, "the largest part is blog_data".into(), "blog_data".into());
    let findings = vec![Finding { affects: vec![waiting("blog"), waiting("shop")], ..full }];
    let scope = scope::Scope::of(&world.state(), principals()[1]).unwrap().unwrap();
    let findings = scope.judgement(Judgement { findings, ..Judgement::default() }).findings;
    assert!(!serde_json::json!(findings).to_string().contains("blog"));
    assert_eq!(findings[0].summary, "a disk of node b is full, or takes no writes; the node runs shop_worker");
}
