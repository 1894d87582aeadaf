//! A service that mounts a certificate waits for it, and follows its renewals. The tests write what the issuer would.

use std::collections::BTreeSet;

use super::*;
use crate::check::is_refused;
use crate::node::BROKEN_FILE;
use skep_base::types::Timestamp;
use skep_base::types::finding::{Cause, Finding, Impact};
use skep_base::types::workload::backup::repository::Part;
use skep_base::types::workload::backup::{BackupState, Running};
use skep_base::types::workload::https::HttpsSettings;
use skep_base::types::workload::https::certificate::{Certificate, Source};
use skep_base::types::workload::volumes::{LABEL, PIN};
use skep_manager::control::findings;
use skep_manager::diagnosis::readiness;
use skep_manager::records;

const HOST: &str = "db.internal";
const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
const LIFETIME_MS: u64 = 12 * HOUR;

fn mounting(replicas: u64) -> Spec {
    Spec::replicated("a", replicas).label("skep.certificate", HOST)
}

fn put<R: records::Rules>(world: &mut World, record: &R) {
    world.commit(records::put_admitted(&world.state(), record));
}

/// Stores a new certificate of the host. `text` stands for its chain.
fn issue(world: &mut World, text: &str) {
    let certificate = Certificate {
        name: Certificate::managed_name(HOST),
        hosts: vec![HOST.to_owned()],
        source: Source::Private,
        chain: text.to_owned(),
        private_key: Sensitive(format!("key of {text}").into_bytes()),
        not_before: Timestamp(world.wall_ms() - MINUTE),
        not_after: Timestamp(world.wall_ms() + LIFETIME_MS),
        ..Certificate::default()
    };
    put(world, &certificate);
}

/// A swarm of two nodes in which the service has settled with the certificate `first`.
fn serving(spec: &Spec) -> World {
    let mut world = World::new(1, 2);
    put(&mut world, &HttpsSettings::default());
    issue(&mut world, "first");
    world.create(spec);
    world.settle();
    world
}

/// The chain that each running task of the service has got, in alphabetical order. Each must have its own key.
fn chains(world: &mut World) -> Vec<String> {
    let serving = world.serving("a");
    let mut chains = Vec::new();
    for number in [1, 2] {
        for (id, process) in &world.node(number).processes {
            if serving.contains(id) {
                assert_eq!(process.secrets[1], format!("key of {}", process.secrets[0]));
                chains.push(process.secrets[0].clone());
            }
        }
    }
    chains.sort();
    chains
}

fn finding(world: &World) -> Option<Finding> {
    let judgement = findings::read(&world.state(), world.wall_ms());
    judgement.of_service("a").into_iter().find(|finding| finding.cause == Cause::Certificate).cloned()
}

#[track_caller]
fn check_why(world: &World, words: &str) {
    let why = world.why("a");
    assert!(why.iter().any(|reason| reason.contains(words)), "{why:?}");
}

#[test]
fn a_new_service_waits_for_its_certificate_and_says_why() {
    let mut world = settled(2, &mounting(2));
    check_why(&world, "waits for the certificate of db.internal");
    check_why(&world, "HTTPS is off");
    assert!(matches!(world.summary("a").tasks, Convergence::Converging { .. }));
    assert_eq!(finding(&world).unwrap().summary, "service a has no certificate for db.internal");
    world.run(10 * MINUTE);
    let is_overdue = |world: &World| {
        let readiness = readiness::of(world.wall_ms(), &world.state(), &world.summary("a").service);
        readiness.without_certificate.unwrap().is_overdue
    };
    assert!(is_overdue(&world));
    world.update(&mounting(2));
    assert!(!is_overdue(&world), "the next deploy waits again");

    put(&mut world, &HttpsSettings::default());
    issue(&mut world, "first");
    world.settle();
    assert_eq!(chains(&mut world), ["first"; 2]);
    assert_eq!((world.tasks("a").len(), finding(&world)), (2, None));
}

#[test]
fn a_mounted_certificate_from_a_staging_server_is_a_finding() {
    let mut world = serving(&mounting(1));
    let stored: Certificate = records::get(&world.state(), &Certificate::managed_name(HOST)).unwrap();
    let acme_url = Some("https://acme-staging.test".to_owned());
    put(&mut world, &Certificate { source: Source::Acme, acme_url, ..stored });
    world.run(10 * MINUTE);
    check_why(&world, "from a staging server");
    assert!(finding(&world).unwrap().summary.starts_with("clients refuse the certificate of db.internal"));
}

#[test]
fn a_renewal_replaces_each_task_once_by_the_update_policy_whoever_leads() {
    for (order, least_serving) in [(UpdateOrder::StopFirst, 2), (UpdateOrder::StartFirst, 3)] {
        let spec = mounting(3).updates(order, 1, FailureAction::Rollback);
        let mut world = serving(&spec);
        let service = world.summary("a").service;
        issue(&mut world, "second");
        for _ in 0..20 {
            world.run_watching(700, |world| assert!(world.serving("a").len() >= least_serving));
            world.change_leader(0);
        }
        world.settle();
        assert_eq!(chains(&mut world), ["second"; 3]);
        assert_eq!(world.tasks("a").len(), 6);
        assert_eq!(world.summary("a").service, service);

        let tasks = world.serving("a");
        world.update(&spec);
        world.settle();
        assert_eq!(world.serving("a"), tasks);
    }
}

#[test]
fn a_global_service_is_renewed_and_the_run_of_a_job_is_left_alone() {
    let mut world = serving(&Spec::new("a", ServiceMode::Global).label("skep.certificate", HOST));
    world.create(&Spec::job("job", 1, 1).runs(SERVE).label("skep.certificate", HOST));
    world.settle();
    let run = world.serving("job");
    issue(&mut world, "second");
    world.settle();
    assert_eq!(chains(&mut world), ["second"; 2]);
    assert_eq!((run.len(), world.serving("job")), (1, run));
}

#[test]
fn a_rollback_and_a_start_after_a_stop_bring_the_present_certificate() {
    let spec = mounting(1).env("V=1");
    let mut world = serving(&spec);
    world.update(&mounting(1).env("V=2"));
    world.settle();
    issue(&mut world, "second");
    world.settle();
    world.try_write(WorkloadWrite::RollbackService { service: "a".to_owned() }).unwrap();
    world.settle();
    assert_eq!(chains(&mut world), ["second"]);

    world.update(&spec.clone().label("skep.stopped", "true"));
    world.settle();
    issue(&mut world, "third");
    world.settle();
    assert_eq!(world.serving("a"), BTreeSet::new());
    world.update(&spec);
    world.settle();
    assert_eq!(chains(&mut world), ["third"]);
}

#[test]
fn an_update_that_adds_the_label_stops_no_task_without_the_certificate() {
    let mut world = settled(2, &Spec::replicated("a", 2));
    let tasks = world.serving("a");
    world.update(&mounting(2));
    world.run(MINUTE);
    check_why(&world, "runs until db.internal has a certificate");
    world.run(10 * MINUTE);
    assert_eq!(update_status(&world).message, "update paused: db.internal got no certificate within 10m");
    assert_eq!(world.serving("a"), tasks);

    world.update(&mounting(2));
    world.run(MINUTE);
    issue(&mut world, "first");
    world.settle();
    assert_eq!(chains(&mut world), ["first"; 2]);
}

#[test]
fn a_certificate_that_breaks_a_task_spreads_no_further_and_a_better_one_ends_that() {
    for (order, left) in [(UpdateOrder::StopFirst, 2), (UpdateOrder::StartFirst, 3)] {
        let mut world = serving(&mounting(3).updates(order, 1, FailureAction::Pause));
        issue(&mut world, BROKEN_FILE);
        world.run(45 * MINUTE);
        assert_eq!(chains(&mut world), vec!["first"; left]);
        let found = finding(&world).unwrap();
        assert!(found.detail.ends_with("a task with the new one has failed"), "{found:?}");

        issue(&mut world, "second");
        world.run(MINUTE);
        assert_eq!(chains(&mut world), ["second"; 3]);
        assert_eq!(finding(&world), None);
    }
}

#[test]
fn a_renewal_waits_for_a_backup_of_the_volume() {
    let mut world = serving(&mounting(1).in_container().volume("data").label(LABEL, PIN));
    let backup = BackupState { part: Part::of_claim("data"), ..BackupState::default() };
    put(&mut world, &BackupState { running: Some(Running::default()), ..backup.clone() });
    issue(&mut world, "second");
    world.settle();
    assert_eq!(chains(&mut world), ["first"]);
    put(&mut world, &backup);
    world.run(MINUTE);
    assert_eq!(chains(&mut world), ["second"]);
}

#[test]
fn a_task_that_keeps_a_certificate_near_its_end_is_a_finding() {
    let mut world = serving(&mounting(1));
    for node in [1, 2] {
        set_availability(&mut world, node, Availability::Pause);
    }
    world.run(8 * HOUR);
    issue(&mut world, "second");
    world.run(HOUR);
    assert_eq!(finding(&world), None);
    world.run(2 * HOUR);
    assert_eq!(finding(&world).unwrap().impact, Impact::Degraded);
    check_why(&world, "its node takes no new task");
    world.run(2 * HOUR);
    assert_eq!(finding(&world).unwrap().impact, Impact::Down);

    for node in [1, 2] {
        set_availability(&mut world, node, Availability::Active);
    }
    world.run(MINUTE);
    assert_eq!((chains(&mut world), finding(&world)), (vec!["second".to_owned()], None));
}

#[test]
fn a_certificate_that_is_not_renewed_is_a_finding_and_a_task_still_restarts_with_it() {
    let mut world = serving(&mounting(1));
    world.run(11 * HOUR);
    assert_eq!(finding(&world).unwrap().summary, "the certificate of db.internal in service a is not renewed");
    world.run(2 * HOUR);
    assert_eq!(finding(&world).unwrap().impact, Impact::Down);
    world.scale("a", 2);
    world.create(&Spec::replicated("new", 1).label("skep.certificate", HOST));
    world.settle();
    assert_eq!(chains(&mut world), ["first"; 2]);
    assert_eq!(world.serving("new"), BTreeSet::new());
}

#[test]
fn two_files_in_one_place_are_refused() {
    let mut world = World::new(1, 1);
    for text in ["mail.internal,key=tls.key", "mail.internal,chain=a.pem,key=/run/secrets/a.pem"] {
        let spec = mounting(1).in_container().label("skep.certificate.mail", text);
        is_refused(&mut world, WorkloadWrite::CreateService(spec.0.into()), "skep.certificate");
    }
}
