use super::*;
use skep_base::types::access::Principal;
use skep_base::types::workload::TaskFilter;
use skep_base::types::workload::wire::{StatusBatch, WorkloadAnswer, WorkloadRead, WorkloadWriteRequest};
use skep_base::types::{ChangeId, Code, Kind, NodeId, Operation, Outcome, Term};
use skep_manager::dispatcher::status::StatusInbox;
use skep_transport::net::requests::Step;

#[test]
fn a_bad_spec_is_refused_with_its_field_and_a_hint_and_changes_nothing() {
    let mut world = World::new(1, 1);
    world.create(&Spec::replicated("taken", 0).publish(PublishMode::Ingress, 80));
    let good = || Spec::replicated("a", 1);
    for (spec, expected) in [
        (Spec::replicated("a.b", 1), "name: \"a.b\""),
        (Spec::replicated("TAKEN", 1), "already exists"),
        (Spec::replicated("a", 1_000_001), "limit of 1000000"),
        (Spec::replicated("a", u64::MAX), "limit of 1000000"),
        (Spec::replicated("a", 100_000).env(&format!("A={}", "x".repeat(50_000))), "limit of 512 MiB"),
        (good().constraint("node.label.disk==ssd"), "the key node.label.disk is unknown"),
        (good().placement(|it| it.preferences = vec!["node.labels.a".to_owned(); 9]), "placement-pref"),
        (good().secret("none"), "secret not found: none"),
        (good().env("A={{.Task.Solt}}"), "the template in env A"),
        (good().env(&format!("A={}", "x".repeat(200_000))), "the limit is 131072"),
        (good().memory(1000), "reserve-memory must be at least 4MiB"),
        (good().label("skep.wait", "1m"), "label skep.wait"),
        (good().label("skep.schedule", "* * * * *"), "only a job"),
        (Spec::job("a", 1, 1).updates(UpdateOrder::StopFirst, 1, FailureAction::Pause), "a job has no update"),
        (good().container(|it| it.args.clear()), "command"),
        (good().container(|it| it.read_only = true), "read-only needs a container"),
        (good().publish(PublishMode::Host, 80), "port 80/tcp is already published by service taken"),
        (good().publish(PublishMode::Ingress, 81).publish(PublishMode::Host, 81), "published twice"),
        (good().publish(PublishMode::Ingress, 65_536), "from 1 to 65535"),
    ] {
        let before = world.state().revision();
        let status = world.try_write(WorkloadWrite::CreateService(spec.0.into())).unwrap_err();
        assert!(status.message.contains(expected) && !status.hint.is_empty(), "{status:?}");
        assert!(matches!(status.code, Code::InvalidArgument | Code::AlreadyExists), "{status:?}");
        assert_eq!(world.state().revision(), before);
    }
    assert!(world.try_update(&Spec::new("taken", ServiceMode::Global)).is_err_and(|it| it.message.contains("mode")));
}

#[test]
fn of_two_writes_that_claim_one_port_at_once_the_second_is_refused_by_apply() {
    let mut state = World::new(1, 1).state();
    let changes = [(1, "a"), (2, "b")].map(|(id, name)| {
        let write = WorkloadWrite::CreateService(Spec::replicated(name, 1).publish(PublishMode::Ingress, 0).0.into());
        let request = WorkloadWriteRequest { change: ChangeId(id), after: state.revision(), write };
        let Step::Propose(change) =
            skep_manager::control::workload::decide::<()>(&state, &request, Principal::DAEMON, 0, 1)
        else {
            panic!()
        };
        change
    });
    let outcomes = changes.map(|change| state.apply_change(change, Term(2)).0);
    assert!(matches!(outcomes, [Outcome::Committed(_), Outcome::Refused(_)]), "{outcomes:?}");
}

#[test]
fn a_rollback_to_a_secret_that_was_removed_is_refused_before_any_task_stops() {
    let mut world = World::new(1, 1);
    for name in ["k1", "k2"] {
        world.create_secret(name);
    }
    world.create(&Spec::replicated("a", 1).secret("k1"));
    world.update(&Spec::replicated("a", 1).secret("k2"));
    world.settle();
    let id = world.state().by_name(Kind::Secret, "k1").unwrap().object.id();
    world.commit(vec![Operation::Remove { kind: Kind::Secret, id, version: None }]);
    replaces_nothing(&mut world, 6, |world| {
        let status = world.try_write(WorkloadWrite::RollbackService { service: "a".to_owned() }).unwrap_err();
        assert_eq!(status.message, "secret not found: k1");
    });
}

#[test]
fn registry_credentials_are_never_read_and_survive_an_update_without_them() {
    let spec = Spec::replicated("a", 1).container(|it| it.registry_auth = Sensitive(b"hunter2".to_vec()));
    let mut world = settled(1, &spec);
    world.update(&Spec::replicated("a", 2));
    assert_eq!(world.summary("a").service.spec.task, spec.0.task);
    for what in [WorkloadRead::Service("a".to_owned()), WorkloadRead::Task("a.1".to_owned())] {
        assert!(!serde_json::to_string(&world.read(&what).unwrap()).unwrap().contains("hunter2"));
    }
}

#[test]
fn a_login_stays_with_the_registry_that_it_was_stored_for() {
    let of = |image: &str| Spec::replicated("a", 0).container(|it| it.image = image.to_owned());
    let mut world = settled(1, &of("one.test/a").container(|it| it.registry_auth = Sensitive(b"hunter2".to_vec())));
    let steps = [("ONE.test:443/b:2", true), ("two.test/a", false), ("one.test/a", true), ("one.test:5000/a", false)];
    for (image, has_login) in steps {
        world.update(&of(image));
        let spec = world.summary("a").service.spec;
        assert_eq!(spec.task.container().unwrap().registry_auth.0 == b"hunter2", has_login, "{image}");
    }
}

#[test]
fn tasks_are_filtered_by_service_node_and_state() {
    let mut world = settled(2, &Spec::replicated("a", 4));
    world.create(&Spec::replicated("b", 1).memory(8 * GIB));
    world.settle();
    let count = |change: fn(&mut TaskFilter)| {
        let mut filter = TaskFilter::default();
        change(&mut filter);
        let answer = world.read(&WorkloadRead::Tasks { filter, after: None }).map_err(|status| status.code)?;
        if let WorkloadAnswer::Tasks(page) = answer { Ok(page.items.len()) } else { panic!("{answer:?}") }
    };
    assert_eq!(count(|_| {}), Ok(5));
    assert_eq!(count(|it| it.services = vec!["b".to_owned()]), Ok(1));
    assert_eq!(
        count(|it| {
            it.services = vec!["a".to_owned()];
            it.nodes = vec!["n2".to_owned()];
        }),
        Ok(2)
    );
    assert_eq!(count(|it| it.states = vec![TaskState::Pending]), Ok(1));
    assert_eq!(count(|it| it.name_prefixes = vec!["A.3".to_owned()]), Ok(1));
    assert_eq!(count(|it| it.nodes = vec!["n9".to_owned()]), Err(Code::NotFound));
}

#[test]
fn a_node_cannot_report_on_the_task_of_another() {
    let world = settled(2, &Spec::replicated("a", 1));
    let report =
        || StatusBatch(vec![(world.tasks("a")[0].id, TaskStatus { state: TaskState::Failed, ..Default::default() })]);
    let accept =
        |node| StatusInbox::default().accept(&world.state(), NodeId(1), NodeId(node), report()).map_err(|it| it.code);
    assert_eq!((accept(1), accept(2)), (Ok(()), Err(Code::PermissionDenied)));
}

#[test]
fn no_mutation_of_a_request_makes_control_or_the_controllers_panic() {
    use skep_base::codec::envelope;
    let spec = Spec::replicated("a", 1).env("A={{.Task.Slot}}").memory(GIB).constraint("node.ip==10.0.0.0/8");
    let spec = spec.updates(UpdateOrder::StartFirst, 1, FailureAction::Rollback).publish(PublishMode::Host, 80);
    let mut world = settled(2, &spec.clone().restart(RestartCondition::Any, 1, 1));
    // Without nodes that take tasks, no mutated program has to be run.
    for node in 1..=2 {
        set_availability(&mut world, node, Availability::Pause);
    }
    let request = envelope::encode_v2(&WorkloadWrite::UpdateService {
        service: "a".to_owned(),
        spec: spec.0.into(),
        if_version: None,
    });
    let mut accepted = 0;
    for (at, byte) in (1..request.len()).flat_map(|at| [(at, 1), (at, 0xff)]) {
        let mut mutated = request.clone();
        mutated[at] = byte;
        let Ok(write) = envelope::decode_v2(&mutated) else { continue };
        if world.try_write(write).is_ok() && world.summary("a").desired < 10 {
            accepted += 1;
            world.run(10);
            world.why("a");
        }
    }
    assert!(accepted > 50, "{accepted}");
}

#[test]
fn at_the_limit_of_tasks_writes_that_add_are_refused_and_those_that_remove_work() {
    let mut world = World::new(1, 1);
    world.create(&Spec::replicated("a", 950_000));
    world.create(&Spec::replicated("b", 50_000));
    let scale = |service: &str, replicas| WorkloadWrite::ScaleService { service: service.to_owned(), replicas };
    for adds in [WorkloadWrite::CreateService(Spec::replicated("c", 1).0.into()), scale("b", 50_001)] {
        assert!(world.try_write(adds).unwrap_err().message.contains("limit of 1000000"));
    }
    world.update(&Spec::replicated("b", 50_000).env("V=2"));
    world.scale("b", 49_999);
    world.create(&Spec::replicated("c", 1));
    world.try_write(WorkloadWrite::RemoveService { service: "a".to_owned(), if_version: None }).unwrap();
    world.scale("c", 150_001);
}
