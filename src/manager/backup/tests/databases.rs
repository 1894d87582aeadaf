//! Which services get a recipe, and what it adds to their backups and trials.

use super::*;
use crate::backup::judge;
use crate::settings::{backup, recipes};
use skep_base::types::labels::BACKUP_DATABASE;
use skep_base::types::object::{Runtime, Service, ServiceSpec};
use skep_base::types::workload::backup::database::Uncounted;
use skep_base::types::workload::backup::repository::GoodCopy;
use skep_base::types::workload::backup::trial::{Trial, TrialResult};

const REDIS: &str = "skep.backup.database=redis";

fn spec(image: &str, args: &str, labels: &[&str]) -> ServiceSpec {
    let mut spec = service("db", &["data"], labels).spec;
    let Runtime::Container(container) = &mut spec.task.runtime else { unreachable!() };
    container.image = image.to_owned();
    container.args = args.split_whitespace().map(str::to_owned).collect();
    spec
}

/// Returns the label that `new` has after it was written over `old`.
fn label(old: Option<&ServiceSpec>, mut new: ServiceSpec) -> Option<String> {
    recipes::add_default(old, &mut new);
    new.annotations.labels.remove(BACKUP_DATABASE.key)
}

#[test]
fn a_new_service_gets_the_recipe_of_the_server_that_it_runs() {
    for (image, args, expected) in [
        ("postgres", "", Some("postgres")),
        ("mirror.test:5000/postgis/postgis:17-3.5@sha256:00", "-c fsync=on", Some("postgres")),
        ("mariadb:11", "mariadbd --port=1", Some("mysql")),
        ("valkey/valkey", "sh -c /usr/bin/valkey-server", Some("redis")),
        ("redis", "/etc/redis.conf", Some("redis")),
        ("redis", "redis-sentinel", None),
        ("postgres", "sh -c pg_dump", None),
        ("postgres/exporter", "", None),
        ("shop:postgres", "", None),
    ] {
        assert_eq!(label(None, spec(image, args, &[])).as_deref(), expected, "{image} {args}");
    }
    assert_eq!(label(None, spec("redis", "", &["skep.backup=none"])), None);
}

#[test]
fn an_earlier_database_gets_no_recipe_unless_it_asks_and_the_users_label_wins() {
    let none = "skep.backup.database=none";
    for old_labels in [&[][..], &[REDIS], &[none]] {
        for new_labels in [&[][..], &[none], &["skep.backup=dump"], &DUMP] {
            let expected = match (old_labels, new_labels) {
                (_, [label]) if *label == none => Some("none"),
                ([], [] | [_, _]) => None,
                _ => Some("redis"),
            };
            let found = label(Some(&spec("redis:7", "", old_labels)), spec("redis:8", "", new_labels));
            assert_eq!(found.as_deref(), expected, "{old_labels:?} {new_labels:?}");
        }
    }
}

#[test]
fn a_recipe_dumps_the_volume_at_its_directory_unless_the_user_has_commands() {
    for (labels, is_of_recipe) in [(&["skep.backup=dump"][..], true), (&DUMP, false)] {
        let mut spec =
            service("db", &["outer", "inner", "logs"], &[labels, &["skep.backup.database=postgres"]].concat()).spec;
        let Runtime::Container(container) = &mut spec.task.runtime else { unreachable!() };
        container.mounts[0].target = "/var/lib/postgresql".to_owned();
        container.mounts[1].target = "/var/lib/postgresql/data".to_owned();
        let (mount, commands) = backup::dump(&spec).unwrap().unwrap();
        assert_eq!((mount.source.as_str(), commands.is_of_recipe), ("inner", is_of_recipe));
    }
}

#[test]
fn a_dump_needs_no_label_besides_the_image_and_passes_over_the_images_other_volumes() {
    assert!(backup::dump(&spec("redis", "", &["skep.backup=dump"])).unwrap().unwrap().1.is_of_recipe);
    assert!(backup::dump(&spec("redis", "", &["skep.backup=dump", "skep.backup.database=none"])).is_err());
    let mongo = service("db", &["db.{{.Task.Slot}}-0123abcd", "data"], &DUMP).spec;
    assert_eq!(backup::dump(&mongo).unwrap().unwrap().0.source, "data");
}

#[test]
fn a_database_is_always_flushed_and_is_counted_only_for_a_trial() {
    for tries in [false, true] {
        for is_requested in [false, true] {
            for is_off in [false, true] {
                let (swarm, task) = &mut deployed(&[REDIS, if is_off { "skep.backup.test=off" } else { "a=b" }]);
                swarm.put(&BackupSettings { trial_limit_bytes: tries.then_some(1000), ..settings() });
                swarm.run(MINUTE);
                if is_requested {
                    swarm.ask("data", Work::Save, false);
                    swarm.run(MINUTE);
                }
                let save = last_save(swarm);
                let recipe = save.volumes[0].recipe.as_ref().unwrap();
                assert_eq!((save.method, recipe.task, recipe.flush.is_some()), (Method::Freeze, *task, true));
                assert_eq!(recipe.count.is_some(), (tries || is_requested) && !is_off);
            }
        }
    }
}

#[test]
fn only_a_counted_backup_gets_a_twin_and_the_last_that_passed_outlives_later_failures() {
    let (swarm, _) = &mut deployed(&[REDIS]);
    swarm.put(&BackupSettings { trial_limit_bytes: Some(1000), ..settings() });
    swarm.run(2 * MINUTE);
    assert_eq!(swarm.of("data").trials.last.unwrap().cause(), Some(Cause::NoLogin));
    let save = |swarm: &mut Swarm, snapshot: &str| {
        let copy = GoodCopy { snapshot: snapshot.to_owned(), census: Some(Box::default()), ..GoodCopy::default() };
        swarm.nodes().next_copy = Some(copy);
        swarm.ask("data", Work::Save, false);
        swarm.run(2 * MINUTE);
    };
    save(swarm, "passed");
    let twins = |job: &Job| match job {
        Job::Trial(order) if !order.is_of_swarm() => Some(order.twin.as_ref().is_some_and(|twin| twin.count.is_some())),
        _ => None,
    };
    assert_eq!(swarm.nodes().orders.iter().filter_map(|order| twins(&order.job)).collect::<Vec<_>>(), [false, true]);

    let mut state = swarm.of("data");
    let failed =
        Trial { result: TrialResult::Failed, snapshot: "failed".to_owned(), ..state.trials.last.clone().unwrap() };
    state.trials.add(Trial { reason: Some(Fault::new(Cause::TwinFailed, "it lacks rows")), ..failed });
    swarm.put(&state);
    swarm.nodes().trial_ms = HOUR;
    swarm.change_leader();
    save(swarm, "later");
    let spared = |job: &Job| match job {
        Job::Forget { part: own, spared, .. } if *own == part("data") => Some(spared.clone()),
        _ => None,
    };
    assert_eq!(
        swarm.nodes().orders.iter().rev().find_map(|order| spared(&order.job)),
        Some(["passed".to_owned()].into())
    );
    assert!(swarm.of("data").trials.failure_warning("data").unwrap().contains("--at passed"));
}

#[test]
fn an_upgrade_only_offers_the_recipe() {
    let mut swarm = Swarm::new();
    let service = Service { spec: spec("redis", "", &[]), ..service("db", &[], &[]) };
    swarm.commit(vec![Operation::Create(service.into())]);
    swarm.pin("data", 3);
    swarm.start_task("db", 3);
    swarm.run(MINUTE);
    swarm.put(&settings());
    assert_eq!(swarm.saves(MINUTE), [SAVE]);
    let save = last_save(&swarm);
    assert_eq!((save.method, &save.volumes[0].recipe), (Method::Freeze, &None));
    assert!(!judge::status(&swarm.state(), 0).parts[1].database.as_ref().unwrap().has_recipe);
}

#[test]
fn a_database_whose_own_volume_is_left_out_is_not_expected_in_another() {
    let mut spec = service("db", &["data", "exports"], &[REDIS, "skep.backup.exclude=data"]).spec;
    let Runtime::Container(container) = &mut spec.task.runtime else { unreachable!() };
    container.mounts[0].target = "/data".to_owned();
    assert!(backup::database(&spec).is_none());
}

#[test]
fn postgresql_has_its_data_in_the_innermost_volume_around_the_directory_of_its_image() {
    for (targets, variable, expected) in [
        (&["", "18/docker"][..], None, "18/docker"),
        (&["", "18"], None, "18"),
        (&["", "data", "18/docker", "19/docker"], None, "19/docker"),
        (&["", "18/backups"], None, ""),
        (&["", "backups"], None, ""),
        (&["", "data"], None, "data"),
        (&["data", "18/docker"], None, "data"),
        (&["", "data", "18/docker"], Some("PGDATA=/var/lib/postgresql/data/own"), "data"),
    ] {
        let target = |below: &str| format!("/var/lib/postgresql/{below}");
        let volumes = &["a", "b", "c", "d"][..targets.len()];
        let mut spec = service("db", volumes, &["skep.backup=dump", "skep.backup.database=postgres"]).spec;
        let Runtime::Container(container) = &mut spec.task.runtime else { unreachable!() };
        container.env.extend(variable.map(str::to_owned));
        for (mount, below) in container.mounts.iter_mut().zip(targets) {
            mount.target = target(below);
        }
        assert_eq!(backup::dump(&spec).unwrap().unwrap().0.target, target(expected), "{targets:?}");
        assert_eq!(backup::database(&spec).unwrap().0.target, target(expected), "{targets:?}");
    }
}

#[test]
fn a_standby_and_a_service_without_a_server_are_only_restored_unless_they_have_a_test() {
    use Uncounted::{NoServer, Standby};
    // Each case has a label, whether a trial has failed before, the next result, and whether that has a reason.
    for (uncounted, label, has_failed, expected) in [
        (Standby, "a=b", true, (TrialResult::Restored, false)),
        (Standby, "skep.backup=dump", true, (TrialResult::Restored, false)),
        (Standby, "skep.backup.test=true", false, (TrialResult::Started, false)),
        (NoServer, "a=b", false, (TrialResult::Restored, false)),
        (NoServer, "a=b", true, (TrialResult::Restored, true)),
    ] {
        let (swarm, _) = &mut saved(&[REDIS, label]);
        let mut state = swarm.of("data");
        if has_failed {
            let reason = Some(Fault::new(Cause::TwinFailed, "it waits for its primary"));
            state.trials.add(Trial { result: TrialResult::Failed, reason, ..Trial::default() });
            swarm.put(&state);
        }
        let method = last_save(swarm).method;
        swarm.nodes().next_copy = Some(GoodCopy { method, uncounted: Some(uncounted), ..GoodCopy::default() });
        for work in [Work::Save, Work::Trial] {
            swarm.ask("data", work, false);
            swarm.await_answers(MINUTE);
        }
        let trials = swarm.of("data").trials;
        let last = trials.last.unwrap();
        assert_eq!((last.result, last.reason.is_some()), expected, "{uncounted:?} {label}");
        assert_eq!(trials.failed.is_some(), last.reason.is_some());
    }
}

#[test]
fn a_first_dump_waits_ten_minutes_for_its_login_and_holds_up_no_other_backup() {
    let (swarm, _) = &mut deployed(&[REDIS, "skep.backup=dump"]);
    swarm.pin("more", 3);
    swarm.nodes().faults.insert(SAVE, Cause::NoLogin);
    swarm.put(&settings());
    assert_eq!(swarm.saves(10 * SECOND), [SAVE, "save more on n3"]);
    assert!((15..20).contains(&swarm.saves(9 * MINUTE).len()));
    assert_eq!(swarm.of("data").last_save, None);
    swarm.run(MINUTE);
    assert_eq!(swarm.cause("data"), Some(Cause::NoLogin));
}
