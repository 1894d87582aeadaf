//! What the labels mean, and what clients may write.

use super::DUMP;
use super::swarm::*;
use crate::backup::coverage;
use crate::records::Rules;
use crate::settings::backup;
use skep_base::types::object::{Sensitive, ServiceMode};
use skep_base::types::workload::backup::coverage::Covered;
use skep_base::types::workload::backup::repository::RecoveryKey;
use skep_base::types::workload::backup::{BackupRequest, BackupSettings, BackupState, Retention, Standby, Work};
use skep_base::types::{Code, Operation};

/// The claims are on n3. Each row is a name with its method and group, or with its reason.
#[track_caller]
fn check(services: &[(&[&str], &[&str])], claims: &[&str], expected: &[&str]) {
    let swarm = &mut Swarm::new();
    for ((mounts, labels), number) in services.iter().zip(1..) {
        swarm.create(&format!("s{number}"), mounts, labels);
    }
    for name in claims {
        swarm.pin(name, 3);
    }
    assert_eq!(rows(swarm), expected);
}

fn rows(swarm: &Swarm) -> Vec<String> {
    let row = |Covered { name, plan, .. }| match plan {
        Ok(plan) => format!("{name} {:?} {}", plan.method, plan.group),
        Err(gap) => format!("{name} {:?}", gap.reason),
    };
    coverage(&swarm.state()).into_iter().map(row).collect()
}

#[test]
fn writers_that_share_a_volume_are_paused_together_in_the_safer_way() {
    let stop = &["skep.backup=stop"][..];
    let live = &["skep.backup=live"][..];
    check(&[(&["a", "b"], live), (&["b", "c"], stop)], &["a", "b", "c"], &["a Stop a", "b Stop a", "c Stop a"]);
    check(&[(&["a"], live), (&["a:ro", "b"], stop)], &["a", "b", "c"], &["a Live a", "b Stop b", "c Freeze c"]);
    check(&[(&["a"], &["skep.backup=none"]), (&["a"], &[])], &["a"], &["a Freeze a"]);
    check(&[(&["a"], &["skep.backup=none"]), (&["a:ro"], &[])], &["a"], &["a LabelNone"]);
}

#[test]
fn each_slot_with_its_own_volume_is_paused_alone() {
    let swarm = &mut Swarm::new();
    let mut etcd = service("etcd", &["d{{.Task.Slot}}"], &[]);
    etcd.spec.mode = ServiceMode::Replicated { replicas: 2 };
    swarm.commit(vec![Operation::Create(etcd.into())]);
    for name in ["d1", "d2"] {
        swarm.pin(name, 3);
    }
    assert_eq!(rows(swarm), ["d1 Freeze d1", "d2 Freeze d2"]);
}

#[test]
fn a_dump_stands_for_one_volume() {
    let labels = [DUMP[0], DUMP[1], "skep.backup.dump.volume=/at/b"];
    check(&[(&["a", "b", "c"], &labels)], &["a", "b", "c"], &["a Freeze a", "b Dump b", "c Freeze a"]);
    check(&[(&["a"], &DUMP), (&["a"], &["skep.backup=stop"])], &["a"], &["a Contradiction"]);
}

#[test]
fn each_pinned_path_with_data_is_saved_once() {
    check(
        &[(&["/p/a:ro", "/srv/x", "/srv/y.sock"], &[]), (&["/p/a/db"], &["skep.backup=stop"])],
        &["s:/p/a", "s:/p/a/db", "s:/srv/x", "s:/srv/y.sock"],
        &["s:/p/a Stop s:/p/a", "s:/p/a/db Nested", "s:/srv/x Freeze s:/srv/x", "s:/srv/y.sock NoData"],
    );
}

#[test]
fn the_overlapping_paths_of_two_stacks_are_copied_at_one_moment() {
    check(
        &[(&["/p/a"], &["skep.backup=stop"]), (&["/p/a/b:ro"], &["com.docker.stack.namespace=t"])],
        &["s:/p/a", "t:/p/a/b"],
        &["s:/p/a Stop s:/p/a", "t:/p/a/b Stop s:/p/a"],
    );
}

#[test]
fn a_link_that_leads_out_of_a_saved_path_is_a_part_of_its_own() {
    let swarm = &mut Swarm::new();
    swarm.create("app", &["/p/a", "/p/a/db"], &[]);
    swarm.pin("s:/p/a", 3);
    swarm.pin("s:/p/a/db", 3);
    for (real_path, expected) in [("/p/a/v2", "s:/p/a/db Nested"), ("/disk/db", "s:/p/a/db Freeze s:/p/a")] {
        let mut claim = swarm.claim("s:/p/a/db");
        claim.real_path = Some(real_path.to_owned());
        swarm.put(&claim);
        assert_eq!(rows(swarm)[1], expected);
    }
}

#[test]
fn data_without_a_backup_has_a_reason_and_the_machines_own_files_are_no_data() {
    let labels = ["skep.backup.exclude=b", "skep.volumes.disposable=/at/c"];
    check(
        &[
            (&["", "a", "s_b", "c", "/p/w", "/p/r:ro", "/var/run/docker.sock"], &labels),
            (&["d"], &["skep.volumes=pin"]),
        ],
        &[],
        &["a Unpinned", "c Disposable", "d NotCreated", "s1 at /at/ Unpinned", "s:/p/w UnclaimedPath", "s_b Excluded"],
    );
}

#[test]
fn labels_that_contradict_each_other_are_refused_and_idle_ones_get_a_warning() {
    let is_valid = |mounts: &[&str], labels: &[&str]| backup::dump(&service("db", mounts, labels).spec).is_ok();
    assert!(is_valid(&["a", "b:ro"], &DUMP) && !is_valid(&["a", "b"], &DUMP));
    let with = |label| vec![DUMP[0], DUMP[1], label];
    for labels in [
        vec![DUMP[0]],
        vec![DUMP[1]],
        vec!["skep.backup=dump"],
        with("skep.backup=live"),
        with("skep.backup.dump.volume=x"),
    ] {
        assert!(!is_valid(&["a"], &labels), "{labels:?}");
    }
    let warnings = |mounts: &[&str], labels: &[&str]| backup::warnings(&service("db", mounts, labels).spec).len();
    assert_eq!(
        [warnings(&["a"], &DUMP), warnings(&[], &DUMP), warnings(&["a"], &["skep.backup.exclude=x"])],
        [0, 1, 1]
    );
}

#[test]
fn bad_settings_are_refused_without_their_values_and_a_reader_gets_no_credential() {
    fn variable(settings: &mut BackupSettings, name: &str) {
        settings.location.environment.insert(name.to_owned(), Sensitive("hunter2".into()));
    }
    let state = Swarm::new().state();
    let changes: [fn(&mut BackupSettings); 9] = [
        |it| it.key = RecoveryKey::of_file(b"hunter2"),
        |it| it.schedule = Some("daily".into()),
        |it| it.check_schedule = Some("0 0 31 2 *".into()),
        |it| it.time_zone = Some("Mars".into()),
        |it| it.keep = Retention::NOTHING,
        |it| it.limits.timeout_ms = Some(0),
        |it| it.location.options = vec!["--hunter2".into()],
        |it| variable(it, "RESTIC_PASSWORD_COMMAND"),
        |it| variable(it, "A=hunter2"),
    ];
    for change in changes {
        let mut bad = settings();
        change(&mut bad);
        assert!(
            !format!("{:?}", BackupSettings::check_write(&state, None, Some(&bad)).unwrap_err()).contains("hunter2")
        );
    }
    let mut good = settings();
    variable(&mut good, "AWS_SECRET_ACCESS_KEY");
    BackupSettings::check_write(&state, None, Some(&good)).unwrap();
    let read = good.redacted();
    assert!(
        read.location.environment.values().all(|it| it.0.is_empty())
            && read.location.address.0.is_empty()
            && read.key.0.0.is_empty()
    );
}

#[test]
fn a_client_asks_only_for_what_can_run_and_cannot_forge_a_good_copy() {
    let swarm = &mut Swarm::new();
    swarm.pin("data", 3);
    let ask = |swarm: &Swarm, name: &str, work| {
        let request = BackupRequest::new(part(name), work, false);
        BackupRequest::check_write(&swarm.state(), None, Some(&request)).err().map(|status| status.code)
    };
    let refused = Some(Code::FailedPrecondition);
    assert_eq!(ask(swarm, "data", Work::Save), refused);
    swarm.put(&settings());
    let answers = [ask(swarm, "data", Work::Save), ask(swarm, "data", Work::Check), ask(swarm, "x", Work::Save)];
    assert_eq!(answers, [None, refused, Some(Code::NotFound)]);
    swarm.put(&Standby::default());
    assert_eq!(ask(swarm, "data", Work::Save), refused);

    let may_write = |new: BackupState| BackupState::check_write(&swarm.state(), None, Some(&new)).is_ok();
    assert!(may_write(BackupState { awaits_load_from: Some(3), ..BackupState::default() }));
    assert!(!may_write(BackupState { last_good: Some(Default::default()), ..BackupState::default() }));
}
