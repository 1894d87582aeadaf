//! Guarantee 19: writable data is saved, or excluded by a label, or reported as a failure.

use super::swarm::*;
use crate::backup::deploys::begin;
use crate::backup::{judge, wants_backup};
use skep_base::types::object::ServiceMode;
use skep_base::types::workload::backup::BackupState;
use skep_base::types::workload::backup::status::ProblemKind;
use skep_base::types::{Operation, Timestamp};

/// Returns the names of the data that is reported as not saved.
fn reported(swarm: &Swarm) -> Vec<String> {
    let status = judge::status(&swarm.state(), swarm.nodes().now_ms);
    status.parts.into_iter().filter(|part| part.has(ProblemKind::Unsaved)).map(|part| part.name).collect()
}

#[test]
fn a_pinned_path_outside_the_project_is_saved() {
    let swarm = &mut Swarm::new();
    swarm.create("db", &["/srv/db"], &[]);
    swarm.pin("s:/srv/db", 3);
    swarm.put(&settings());
    assert_eq!(swarm.saves(MINUTE).len(), 1);
    assert!(swarm.of("s:/srv/db").last_good.is_some() && reported(swarm).is_empty());
}

#[test]
fn a_path_that_an_earlier_release_left_out_is_a_failure_until_a_label_names_it() {
    for (label, is_saved) in [("skep.backup.paths=/srv/films", true), ("skep.backup.exclude=/at/srv/films", false)] {
        let swarm = &mut Swarm::new();
        swarm.create("player", &["/srv/films", "/srv/music:ro"], &[]);
        for name in ["s:/srv/films", "s:/srv/music"] {
            swarm.pin(name, 3);
            swarm.put(&BackupState { part: part(name), is_left_out: true, ..BackupState::default() });
        }
        swarm.put(&settings());
        assert!(swarm.saves(DAY).is_empty());
        assert_eq!(reported(swarm), ["s:/srv/films"]);
        let status = judge::status(&swarm.state(), 0);
        let hint = status.unsaved().next().unwrap().1.hint.clone().unwrap();
        assert!(hint.contains(label), "{hint}");

        swarm.remove_service("player");
        swarm.create("player", &["/srv/films", "/srv/music:ro"], &[label]);
        assert_eq!(swarm.saves(MINUTE).len(), usize::from(is_saved));
        assert!(reported(swarm).is_empty());
    }
}

#[test]
fn data_without_a_claim_is_reported_also_to_a_deploy_and_harmless_mounts_are_not() {
    let swarm = &mut Swarm::new();
    let harmless = ["/var/run/docker.sock", "/srv/app.sock", "/", "/var/log", "/dev/dri", "/srv/certs:ro", "seed:ro"];
    swarm.create("monitor", &harmless, &[]);
    swarm.create("unborn", &["later"], &["skep.volumes=pin"]);
    swarm.create("web", &["/mnt/nas", "loose", "cache"], &["skep.backup.exclude=cache"]);
    let mut agent = service("agent", &["spool"], &[]);
    agent.spec.mode = ServiceMode::Global;
    swarm.commit(vec![Operation::Create(agent.into())]);
    assert!(reported(swarm).is_empty());

    swarm.put(&settings());
    let unsaved = ["loose", "s:/mnt/nas", "spool"];
    assert_eq!(reported(swarm), unsaved);
    let (progress, _) = begin(&swarm.state(), "s", Timestamp(0)).unwrap();
    assert_eq!(progress.unsaved, unsaved.map(str::to_owned).into());
}

#[test]
fn the_deploy_that_excludes_the_data_needs_no_backup_of_it() {
    let wants = |mounts: &[&str], labels: &[&str], name| wants_backup(&service("web", mounts, labels), name);
    assert!(wants(&["files"], &[], "files") && wants(&[], &[], "web at /data"));
    assert!(!wants(&["files"], &["skep.backup.exclude=/at/files"], "files"));
    assert!(!wants(&[], &["skep.backup.exclude=/data"], "web at /data"));
    assert!(!wants(&["files:ro"], &[], "files") && !wants(&["other"], &[], "files"));
}
