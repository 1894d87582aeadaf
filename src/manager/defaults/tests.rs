use super::process_user::search_order;
use super::*;
use crate::records;
use crate::testing::Swarm;
use skep_base::types::api::{FEATURE_LEVEL, OLDEST_LEVEL};
use skep_base::types::labels::{FILTERS_TASK_PORTS, PROCESS_USER, SOCKET_RO};
use skep_base::types::object::*;
use skep_base::types::workload::defaults::{GivenUid, ProcessUser, UidHolder};
use skep_base::types::workload::docker_socket::{self, Access};
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::{ClusterId, Kind, Lineage, NodeId, ObjectId, Operation, Status};

fn swarm_of(feature_level: u32) -> Swarm {
    let mut swarm = Swarm::with(State::bootstrap(Lineage(1), NodeId(1), "a:1"), 0);
    let cluster = Cluster { feature_level, ..Cluster::new(ClusterId(1), RootCa::default(), Profile::Lan) };
    swarm.write(vec![Operation::Create(cluster.into())]);
    swarm
}

fn upgrade(swarm: &mut Swarm) {
    swarm.set_cluster(|cluster| cluster.feature_level = FEATURE_LEVEL);
}

/// Creates or updates a service as the manager does, and returns the stored spec.
fn try_write(swarm: &mut Swarm, mut spec: ServiceSpec) -> Result<ServiceSpec, Status> {
    let state = &swarm.state;
    let old = state.services().find(|service| service.spec.annotations.name == spec.annotations.name).cloned();
    let old_spec = old.as_ref().map(|service| &service.spec);
    apply(state, old_spec, &mut spec);
    protect(state, old_spec, &mut spec);
    let mut operations = give_user(state, old_spec, &mut spec)?;
    operations.push(match old {
        Some(old) => Operation::Update(Service { spec: spec.clone(), ..old }.into()),
        None => {
            Operation::Create(Service { id: ObjectId(swarm.changes), spec: spec.clone(), ..Default::default() }.into())
        }
    });
    swarm.write(operations);
    Ok(spec)
}

fn write(swarm: &mut Swarm, spec: ServiceSpec) -> ServiceSpec {
    try_write(swarm, spec).unwrap()
}

fn remove_all(swarm: &mut Swarm) {
    let removal = |service: &Service| Operation::Remove { kind: Kind::Service, id: service.id, version: None };
    swarm.write(swarm.state.services().map(removal).collect());
}

/// The name `STACK_SERVICE` puts the service into a stack.
fn spec_of(name: &str, container: ContainerSpec) -> ServiceSpec {
    let mut spec = ServiceSpec::default();
    spec.annotations.name = name.to_owned();
    if let Some((stack, _)) = name.split_once('_') {
        spec.annotations.labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
    }
    spec.task.runtime = Runtime::Container(container.into());
    spec
}

fn process(name: &str) -> ServiceSpec {
    spec_of(name, ContainerSpec { image: "host".to_owned(), ..ContainerSpec::default() })
}

fn dashboard(read_only: bool) -> ServiceSpec {
    let source = docker_socket::USUAL_PATHS[0].to_owned();
    let kind = MountKind::Bind(BindOptions::default());
    let mount = Mount { kind, target: source.clone(), source, read_only, consistency: MountConsistency::Default };
    spec_of("board", ContainerSpec { image: "board".to_owned(), mounts: vec![mount], ..ContainerSpec::default() })
}

fn labelled(mut spec: ServiceSpec, key: &str, text: &str) -> ServiceSpec {
    spec.annotations.labels.insert(key.to_owned(), text.to_owned());
    spec
}

fn uid(swarm: &mut Swarm, spec: ServiceSpec) -> Option<u32> {
    PROCESS_USER.of(&write(swarm, spec).annotations.labels).and_then(ProcessUser::uid)
}

fn access(swarm: &mut Swarm, spec: ServiceSpec) -> Access {
    let stored = write(swarm, spec);
    Access::of(&stored.annotations.labels, &stored.task.container().unwrap().mounts)
}

#[test]
fn each_stack_and_each_other_service_has_a_user_that_outlives_it() {
    let mut swarm = swarm_of(FEATURE_LEVEL);
    let names = ["shop_web", "shop_job", "blog_web", "shop"];
    let uids = names.map(|name| uid(&mut swarm, process(name)).unwrap());
    let [web, job, blog, alone] = uids;
    assert!(web == job && web != blog && web != alone && blog != alone, "{uids:?}");

    remove_all(&mut swarm);
    assert_eq!(uid(&mut swarm, process("shop_other")), Some(web));
    assert_eq!(uid(&mut swarm_of(FEATURE_LEVEL), process("blog_web")), Some(blog), "another swarm agrees");
}

#[test]
fn a_container_and_a_process_with_a_user_get_none() {
    let mut swarm = swarm_of(FEATURE_LEVEL);
    let named = ContainerSpec { image: "host".to_owned(), user: "nobody".to_owned(), ..ContainerSpec::default() };
    assert_eq!(uid(&mut swarm, spec_of("shop_web", named)), None);
    assert_eq!(uid(&mut swarm, dashboard(false)), None);
    assert!(uid(&mut swarm, process("shop_job")).is_some());
}

#[test]
fn a_spec_cannot_name_the_user_of_another_stack() {
    let mut swarm = swarm_of(FEATURE_LEVEL);
    let of_shop = uid(&mut swarm, process("shop_web")).unwrap();
    let copied = || labelled(process("blog_web"), PROCESS_USER.key, &of_shop.to_string());
    let created = uid(&mut swarm, copied());
    assert!(created.is_some_and(|uid| uid != of_shop));
    assert_eq!(uid(&mut swarm, copied()), created);
}

#[test]
fn an_older_stack_stays_nobody_until_its_services_ask_for_a_user() {
    let mut swarm = swarm_of(OLDEST_LEVEL);
    assert_eq!(uid(&mut swarm, process("shop_web")), None);
    upgrade(&mut swarm);
    assert_eq!(uid(&mut swarm, process("shop_web")), None);
    assert_eq!(uid(&mut swarm, process("shop_job")), None);

    let asking = |name| labelled(process(name), PROCESS_USER.key, ProcessUser::OWN);
    let own = uid(&mut swarm, asking("shop_web"));
    assert!(own.is_some());
    assert_eq!(uid(&mut swarm, asking("shop_job")), own);
    assert_eq!(uid(&mut swarm, process("shop_new")), own);
}

#[test]
fn a_uid_is_given_out_again_only_if_all_are_taken_and_nothing_is_left_of_its_holder() {
    let mut swarm = swarm_of(FEATURE_LEVEL);
    let running = uid(&mut swarm, process("running")).unwrap();
    let holder = UidHolder::Service("new".to_owned());
    let mut others: Vec<u32> = search_order(&holder).filter(|uid| *uid != running).collect();
    let last = others.pop().unwrap();
    let former =
        |uid: u32, has_had_volumes| GivenUid { uid, holder: UidHolder::Stack(uid.to_string()), has_had_volumes };
    for uids in others.chunks(500) {
        swarm.write(uids.iter().flat_map(|uid| records::put_admitted(&swarm.state, &former(*uid, true))).collect());
    }
    swarm.write(records::put_admitted(&swarm.state, &former(last, false)));

    assert_eq!(uid(&mut swarm, process("new")), Some(last));
    let refusal = try_write(&mut swarm, process("another")).unwrap_err();
    assert_eq!(refusal.message, "all 5000 users that the swarm gives to processes are taken");
}

#[test]
fn ro_restricts_the_socket_of_a_new_service_until_it_is_dropped() {
    let mut swarm = swarm_of(FEATURE_LEVEL);
    assert_eq!(access(&mut swarm, dashboard(true)), Access::NoWrites);
    assert_eq!(access(&mut swarm, dashboard(false)), Access::Full);
    assert_eq!(access(&mut swarm, dashboard(true)), Access::NoWrites);
    assert_eq!(access(&mut swarm, labelled(dashboard(true), docker_socket::LABEL, "read-only")), Access::ReadOnly);
}

#[test]
fn an_older_service_is_unchanged_and_named_until_it_gets_the_line() {
    let routed = labelled(process("site"), "skep.route", "site.test:80");
    for (default, spec) in [
        (SaferDefault::SocketRo, dashboard(true)),
        (SaferDefault::TaskPorts, routed),
        (SaferDefault::ProcessUser, process("job")),
    ] {
        let mut swarm = swarm_of(OLDEST_LEVEL);
        assert_eq!(write(&mut swarm, spec.clone()), spec);
        assert!(!default.is_missing(&swarm.state, &spec), "the line would be refused");
        upgrade(&mut swarm);
        assert_eq!(write(&mut swarm, spec.clone()), spec);
        assert!(default.is_missing(&swarm.state, &spec));

        let stored = write(&mut swarm, labelled(spec.clone(), default.label().key, default.value()));
        assert!(!default.is_missing(&swarm.state, &stored));
        assert_eq!(write(&mut swarm, spec), stored, "a write without the line keeps it");
    }
}

#[test]
fn a_client_completes_an_unchanged_file_to_the_stored_spec() {
    let routed = labelled(process("site"), "skep.route", "site.test:80");
    let asking = labelled(process("job"), PROCESS_USER.key, ProcessUser::OWN);
    for (key, mut spec) in
        [(SOCKET_RO.key, dashboard(true)), (FILTERS_TASK_PORTS.key, routed), (PROCESS_USER.key, asking)]
    {
        let stored = write(&mut swarm_of(FEATURE_LEVEL), spec.clone());
        assert!(stored.annotations.labels.contains_key(key));
        complete(&ServiceDefaults::default(), Some(&stored), &mut spec);
        assert_eq!(spec, stored);
    }
}
