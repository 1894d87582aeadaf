//! What the leader allows a deployer with patterns, whatever its client checks. The stack `shop` is production.

use super::roles::{World, named, spec, version};
use super::*;
use skep_base::types::object::{Mount, MountKind, Placement, ServiceSpec, VolumeOptions};
use skep_base::types::preview::Preview;
use skep_base::types::record::{Keys, Record, RecordRead};
use skep_base::types::user::{User, UserRole};
use skep_base::types::workload::https::certificate::{AcmeAccount, Certificate, Order};
use skep_base::types::workload::pushed::PushedImage;
use skep_base::types::workload::revision::{DeployOutcome, DeployStep, LeaseAction, Purpose, StackHistory};
use skep_base::types::workload::stream::{Request, VolumeAction};
use skep_base::types::workload::volumes::Claim;
use skep_base::types::workload::wire::{WorkloadRead, WorkloadWrite};
use skep_manager::control::scope::Scope;
use skep_manager::records;

pub(super) const STACK: &str = "shop-pr-1";

fn user() -> User {
    User {
        stack_patterns: ["shop-pr-*".to_owned()].into(),
        hosts: ["*.example".to_owned()].into(),
        ..User::for_test("previews", UserRole::Deployer, &[])
    }
}

pub(super) fn ci() -> Principal {
    Principal::User(user().reference())
}

/// Returns a swarm in which the deployer has pushed an image for `STACK`.
pub(super) fn world() -> World {
    let mut world = World::new();
    world.apply(records::put(&world.state(), &user()).unwrap());
    world.write(ci(), push(STACK)).unwrap();
    world
}

pub(super) fn push(stack: &str) -> WorkloadWrite {
    WorkloadWrite::PutImage { name: format!("skep.alt/{stack}/web"), version: version("56") }
}

pub(super) fn lease(action: LeaseAction) -> WorkloadWrite {
    let step = serde_json::json!(DeployStep::new(1, action)).to_string();
    WorkloadWrite::Deploy { stack: STACK.to_owned(), step }
}

fn routed(name: &str, route: &str) -> Box<ServiceSpec> {
    let mut spec = spec(STACK, name, |_| {});
    spec.annotations.labels.insert("skep.route".to_owned(), route.to_owned());
    spec
}

fn remove_service(name: &str) -> WorkloadWrite {
    WorkloadWrite::RemoveService { service: name.to_owned(), if_version: None }
}

fn claim(name: &str) -> WorkloadWrite {
    WorkloadWrite::ClaimVolume { name: name.to_owned(), node: FIRST.to_string(), found: None }
}

#[track_caller]
pub(super) fn assert_refused<T: std::fmt::Debug>(result: Result<T, Status>, words: &str) {
    let status = result.expect_err(words);
    assert!(status.message.contains(words), "{words}: {status:?}");
}

#[test]
fn a_name_that_anything_uses_never_becomes_a_preview() {
    for trace in [
        WorkloadWrite::CreateService(spec("shop-pr-db", "db", |_| {})),
        WorkloadWrite::CreateService(spec("shop-pr-db_x", "db", |_| {})),
        WorkloadWrite::CreateService(spec("Shop-PR-db", "db", |_| {})),
        claim("shop-pr-db_data"),
        claim("shop-pr-db:/srv/data"),
        push("shop-pr-db"),
    ] {
        let mut world = world();
        world.write(Principal::DAEMON, trace).unwrap();
        assert_refused(world.write(ci(), push("shop-pr-db")), "is in use");
        world.write(ci(), push("shop-pr-d")).unwrap();
    }

    let mut world = world();
    world.apply(records::put(&world.state(), &User::for_test("db", UserRole::Deployer, &["shop-pr-db"])).unwrap());
    assert_refused(world.write(ci(), push("shop-pr-db")), "is in use");
    assert_refused(world.write(ci(), push("shop")), "is outside the stacks");
}

#[test]
fn an_admin_adds_nothing_to_a_preview_by_mistake() {
    let begin = lease(LeaseAction::Begin(Purpose::Deploy));
    for write in [push(STACK), begin, WorkloadWrite::CreateService(spec(STACK, "db", |_| {}))] {
        assert_refused(world().write(Principal::DAEMON, write), "is a preview");
    }
}

#[test]
fn a_preview_has_routes_only_on_free_hosts_of_the_grant() {
    let mut world = world();
    for (route, words) in [
        ("shop.example:80", "another stack has a route"),
        ("host=shop.example,path=/admin,port=80", "another stack has a route"),
        ("a.example.org:80", "not among the user's hosts"),
        ("a.b.example:80", "not among the user's hosts"),
        ("host=a.example,host=b.test,port=80", "not among the user's hosts"),
        ("host=a.example,port=80,shared=true", "shared=true"),
        ("host=a.example,port=80,error-page=shop_page", "error-page= config"),
        ("host=a.example,port=80,auth=shop_key", "auth= secret"),
    ] {
        assert_refused(world.write(ci(), WorkloadWrite::CreateService(routed("web", route))), words);
    }

    let mut web = routed("web", "a.example:80");
    web.annotations.labels.insert("skep.backup".to_owned(), "stop".to_owned());
    web.task.placement = Some(Placement { constraints: vec!["node.role==worker".to_owned()], ..Default::default() });
    world.write(ci(), WorkloadWrite::CreateService(web)).unwrap();

    // No second route leads around one that an admin has given, and the preview can still be removed.
    let service = format!("{STACK}_web");
    let spec = routed("web", "demo.test:80");
    world
        .write(Principal::DAEMON, WorkloadWrite::UpdateService { service: service.clone(), spec, if_version: None })
        .unwrap();
    let second = WorkloadWrite::CreateService(routed("api", "b.example:80"));
    assert_refused(world.write(ci(), second), "a route that is an admin's");
    world.write(ci(), remove_service(&service)).unwrap();
}

#[test]
fn a_preview_has_the_login_of_its_grant_and_follows_a_change_of_it() {
    let mut world = world();
    let grant = |world: &mut World, options: &str| {
        let host_options = [("*.example".to_owned(), options.to_owned())].into();
        world.apply(records::put(&world.state(), &User { host_options, ..user() }).unwrap());
    };
    let update = |options: &str| WorkloadWrite::UpdateService {
        service: format!("{STACK}_web"),
        spec: routed("web", &format!("host=a.example,port=80,{options}")),
        if_version: None,
    };
    let login = "tls=front,forward-auth=http://sso/check";
    let other_login = "tls=front,forward-auth=http://other/check";
    world.write(ci(), WorkloadWrite::CreateService(routed("web", "a.example:80"))).unwrap();
    assert_refused(world.write(ci(), update(login)), "an admin's options");

    grant(&mut world, login);
    world.write(ci(), update(login)).unwrap();
    for options in ["", "tls=front", "forward-auth=http://sso/check", other_login] {
        assert_refused(world.write(ci(), update(options)), "only with");
    }
    let api = "host=a.example,path=/api,port=80";
    assert_refused(world.write(ci(), WorkloadWrite::CreateService(routed("api", api))), "only with");
    world.write(ci(), WorkloadWrite::CreateService(routed("api", &format!("{api},{login}")))).unwrap();

    grant(&mut world, other_login);
    world.write(ci(), update(other_login)).unwrap();
    grant(&mut world, "tls=front");
    assert_refused(world.write(ci(), update("tls=front")), "may not");
    world.write(ci(), remove_service(&format!("{STACK}_web"))).unwrap();
}

#[test]
fn a_preview_takes_no_host_from_a_protected_wildcard() {
    for (option, is_protected) in [("forward-auth=http://sso/", true), ("allow=10.0.0.0/8", true), ("", false)] {
        let mut world = world();
        let mut wildcard = spec("apps", "web", |_| {});
        let route = format!("host=*.apps.example,port=80,shared=true,{option}");
        wildcard.annotations.labels.insert("skep.route".to_owned(), route);
        world.write(Principal::DAEMON, WorkloadWrite::CreateService(wildcard)).unwrap();
        let with_hosts = User { hosts: ["*.apps.example".to_owned()].into(), ..user() };
        world.apply(records::put(&world.state(), &with_hosts).unwrap());

        let result = world.write(ci(), WorkloadWrite::CreateService(routed("web", "wiki.apps.example:80")));
        if is_protected {
            assert_refused(result, "a protected wildcard route");
        } else {
            result.unwrap();
        }
    }
}

#[test]
fn the_removal_of_a_preview_leaves_no_record_and_frees_its_name() {
    let mut world = world();
    let volume = format!("{STACK}_data");
    let db = spec(STACK, "db", |container| {
        let kind = MountKind::Volume(VolumeOptions { labels: named(STACK, "data").labels, ..Default::default() });
        let source = volume.clone();
        let target = "/data".to_owned();
        container.mounts.push(Mount { kind, source, target, read_only: false, consistency: Default::default() });
    });
    let finish = || lease(LeaseAction::Finish(DeployOutcome::Succeeded));
    let begin_removal = || lease(LeaseAction::Begin(Purpose::Remove));
    let deletion = |name: &str| Request::Volumes { node: FIRST, action: VolumeAction::Remove(name.to_owned()) };
    for write in
        [lease(LeaseAction::Begin(Purpose::Deploy)), claim(&volume), WorkloadWrite::CreateService(db), finish()]
    {
        world.write(ci(), write).unwrap();
    }
    assert_refused(world.stream(ci(), deletion(&volume)), "a service mounts");
    assert_refused(world.stream(ci(), deletion("shop_data")), "is for admins");

    // The preview stays while it has a volume.
    for write in [begin_removal(), remove_service(&format!("{STACK}_db")), finish()] {
        world.write(ci(), write).unwrap();
    }
    world.stream(ci(), deletion(&volume)).unwrap();
    for write in [begin_removal(), WorkloadWrite::ReleaseVolume { name: volume.clone(), node: None }, finish()] {
        world.write(ci(), write).unwrap();
    }

    let state = world.state();
    assert_eq!(records::list::<Preview>(&state).count(), 0);
    assert!(records::get::<StackHistory>(&state, STACK).is_none());
    assert!(!records::list::<Claim>(&state).any(|claim| claim.name.contains(STACK)));
    assert!(!records::list::<PushedImage>(&state).any(|image| image.name.contains(STACK)));
    world.write(Principal::DAEMON, WorkloadWrite::CreateService(spec(STACK, "db", |_| {}))).unwrap();
    assert_refused(world.write(ci(), begin_removal()), "is in use");
}

#[test]
fn a_watch_shows_no_preview_because_its_name_may_pass_to_an_admins_stack() {
    let mut world = world();
    world.write(ci(), WorkloadWrite::CreateService(spec(STACK, "web", |_| {}))).unwrap();
    let state = world.state();
    let service = state.by_name(Kind::Service, &format!("{STACK}_web")).unwrap();
    assert!(!Scope::of(&state, ci()).unwrap().unwrap().watches(&service.object));
    world.read(ci(), WorkloadRead::Service(format!("{STACK}_web"))).unwrap();
}

#[test]
fn a_deployer_of_previews_reads_no_record_with_a_key_and_mounts_no_certificate() {
    let mut world = world();
    for kind in [Certificate::KIND, Order::KIND, AcmeAccount::KIND] {
        let read = RecordRead { kind: kind.to_owned(), keys: Keys::One("*.example".to_owned()) };
        assert_refused(world.read(ci(), WorkloadRead::Records(read)), "is for admins");
    }
    let mut web = routed("web", "a.example:80");
    web.annotations.labels.insert("skep.certificate".to_owned(), "a.example".to_owned());
    assert_refused(world.write(ci(), WorkloadWrite::CreateService(web)), "the label skep.certificate");
}
