//! The leader's part in a deploy: the stack's lease, its revisions, and what they keep.

use super::*;
use skep_base::types::record::{Keys, Record, RecordRead};
use skep_base::types::workload::disk::{Content, Disk, DiskReport, Space};
use skep_base::types::workload::inputs::DeployInputs;
use skep_base::types::workload::pushed::{Blob, PushedImage, Version};
use skep_base::types::workload::revision::DeployOutcome::{Detached, Failed, Found, Interrupted, Succeeded};
use skep_base::types::workload::revision::LeaseAction::{Begin, Finish, Renew, RollBack};
use skep_base::types::workload::revision::{
    DeployOutcome, DeployStep, GitCommit, LEASE_MS, LeaseAction, Purpose, RevisionSpec, StackHistory, StackLease,
};
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::{Code, NodeId, Role, Status};
use skep_manager::records;

fn service(name: &str, version: u32) -> Spec {
    Spec::replicated(name, 1).label(STACK_LABEL, "shop").env(&format!("PASSWORD=HIDE-{version}"))
}

fn step(world: &mut World, lease: u64, action: LeaseAction) -> Result<(), Status> {
    let step = serde_json::json!(DeployStep::new(lease, action)).to_string();
    world.try_write(WorkloadWrite::Deploy { stack: "shop".to_owned(), step })
}

fn deploy(world: &mut World, outcome: DeployOutcome, change: impl FnOnce(&mut World)) {
    step(world, 1, Begin(Purpose::Deploy)).unwrap();
    change(world);
    step(world, 1, Finish(outcome)).unwrap();
    world.settle();
}

/// Revision 1 has `web` and `db`.
fn shop() -> World {
    let mut world = World::new(1, 1);
    deploy(&mut world, Succeeded, |world| {
        for name in ["web", "db"] {
            world.create(&service(name, 1));
        }
    });
    world
}

fn history(world: &World) -> StackHistory {
    records::get(&world.state(), "shop").unwrap_or_default()
}

fn outcomes(world: &World) -> Vec<(u64, DeployOutcome)> {
    history(world).revisions.iter().map(|it| (it.number, it.outcome)).collect()
}

fn count<R: Record>(world: &World) -> usize {
    records::of_kind(&world.state(), R::KIND).count()
}

/// All records of a kind, as a client gets them.
fn shown<R: Record>(world: &World) -> String {
    let keys = Keys::WithPrefix { prefix: String::new(), after: None };
    let page = records::requests::read(&world.state(), &RecordRead { kind: R::KIND.to_owned(), keys }).unwrap();
    page.items.iter().map(|it| String::from_utf8(it.value.0.clone()).unwrap()).collect()
}

#[test]
fn a_revision_has_the_commit_of_its_deploy_and_a_rollback_that_of_its_target() {
    let begin = |world: &mut World, id: String| {
        let commit = Some(GitCommit { id, is_dirty: false });
        let step = serde_json::json!(DeployStep { commit, ..DeployStep::new(1, Begin(Purpose::Deploy)) }).to_string();
        world.try_write(WorkloadWrite::Deploy { stack: "shop".to_owned(), step }).unwrap();
    };
    let mut world = shop();
    for (id, version) in [("no hash".to_owned(), 2), ("a".repeat(40), 3), ("b".repeat(40), 3)] {
        begin(&mut world, id);
        world.update(&service("web", version));
        step(&mut world, 1, Finish(Succeeded)).unwrap();
    }
    world.update(&service("web", 4));
    begin(&mut world, "c".repeat(40));
    world.update(&service("web", 5));
    step(&mut world, 1, LeaseAction::RollBack(3)).unwrap();
    world.update(&service("web", 3));
    step(&mut world, 1, Finish(Succeeded)).unwrap();
    let revisions = history(&world).revisions;
    let commits: String = revisions.iter().map(|it| it.commit.as_ref().map_or("-", |commit| &commit.id[..1])).collect();
    assert_eq!(commits, "--a-ca");
}

#[test]
fn a_lease_lasts_while_it_is_renewed_also_across_leaders_and_steps_of_the_clock() {
    let mut world = shop();
    step(&mut world, 1, Begin(Purpose::Deploy)).unwrap();
    world.update(&service("web", 2));
    for round in 0..6 {
        match round {
            1 => world.change_leader(2 * LEASE_MS),
            3 => world.step_clock(3_600_000),
            _ => {}
        }
        world.run(if round == 1 { 2 * LEASE_MS + LEASE_MS / 2 } else { LEASE_MS / 2 });
        let busy = step(&mut world, 2, Begin(Purpose::Deploy)).unwrap_err();
        assert!(busy.code == Code::Aborted && busy.message.contains("the daemon has been deploying shop"), "{busy}");
        assert_eq!(step(&mut world, 2, Finish(Succeeded)).unwrap_err().code, Code::Aborted);
        step(&mut world, 1, Renew).unwrap();
    }
    world.run(LEASE_MS + 1000);
    assert_eq!(outcomes(&world), [(1, Succeeded), (2, Interrupted)]);
    assert_eq!(step(&mut world, 1, Renew).unwrap_err().code, Code::Aborted);
    step(&mut world, 2, Begin(Purpose::Deploy)).unwrap();
    assert_eq!(step(&mut world, 1, RollBack(1)).unwrap_err().code, Code::Aborted);
    assert_eq!(history(&world).last_good(), Some(2), "what was interrupted has run since");
}

#[test]
fn only_a_change_makes_a_revision_and_one_by_hand_gets_its_own() {
    let mut world = shop();
    deploy(&mut world, Succeeded, |world| world.update(&service("web", 1).with(|it| it.task.force_update = 1)));
    deploy(&mut world, Failed, |_| {});
    assert_eq!((outcomes(&world), count::<StackLease>(&world)), (vec![(1, Succeeded)], 0));
    world.scale("db", 2);
    deploy(&mut world, Failed, |world| world.update(&service("web", 2)));
    assert_eq!(outcomes(&world), [(1, Succeeded), (2, Found), (3, Failed)]);
    let history = history(&world);
    let changes = |number| {
        history
            .revision(number)
            .unwrap()
            .changes
            .iter()
            .map(|it| format!("{} {}", it.service, it.fields.join(" ")))
            .collect::<Vec<_>>()
    };
    assert_eq!([changes(2), changes(3)], [["db mode"], ["web env"]]);
    assert_eq!((history.last_good(), count::<RevisionSpec>(&world)), (Some(2), 4));
}

#[test]
fn failed_deploys_never_push_out_the_last_good_revision() {
    let mut world = shop();
    step(&mut world, 1, Begin(Purpose::Deploy)).unwrap();
    for version in 2..=15 {
        world.update(&service("web", version));
        step(&mut world, 1, Finish(Failed)).unwrap();
        step(&mut world, 1, Begin(Purpose::Deploy)).unwrap();
    }
    let history = history(&world);
    assert_eq!(history.revisions.iter().map(|it| it.number).collect::<Vec<_>>(), [1, 7, 8, 9, 10, 11, 12, 13, 14, 15]);
    assert_eq!((history.last_good(), history.specs_of(1).count()), (Some(1), 2));
    assert_eq!(count::<RevisionSpec>(&world), 11);
}

#[test]
fn a_series_of_deploys_that_are_rolled_back_leaves_the_earlier_versions() {
    let mut world = shop();
    deploy(&mut world, Succeeded, |world| world.update(&service("web", 2)));
    for version in 3..=12 {
        let good = history(&world).last_good().unwrap();
        step(&mut world, 1, Begin(Purpose::Deploy)).unwrap();
        world.update(&service("web", version));
        step(&mut world, 1, RollBack(good)).unwrap();
        world.update(&service("web", 2));
        step(&mut world, 1, Finish(Succeeded)).unwrap();
    }
    let outcomes = outcomes(&world);
    assert_eq!((outcomes.len(), outcomes[0], outcomes[8]), (10, (1, Succeeded), (21, Failed)));
    assert_eq!(history(&world).specs_of(1).count(), 2);
}

#[test]
fn a_change_by_hand_does_not_make_a_failed_revision_good() {
    let mut world = shop();
    deploy(&mut world, Failed, |world| world.update(&service("web", 2).constraint("node.hostname==none")));
    world.scale("db", 2);
    world.settle();
    deploy(&mut world, Failed, |world| world.update(&service("web", 3)));
    assert_eq!((outcomes(&world)[2], history(&world).last_good()), ((3, Found), Some(1)));
}

#[test]
fn each_rollback_goes_further_back() {
    let mut world = shop();
    deploy(&mut world, Detached, |world| world.update(&service("web", 2)));
    deploy(&mut world, Succeeded, |world| world.update(&service("web", 3)));
    step(&mut world, 1, Begin(Purpose::Deploy)).unwrap();
    world.update(&service("web", 4));
    assert_eq!(step(&mut world, 1, RollBack(9)).unwrap_err().code, Code::NotFound);
    for (to, previous) in [(3, Some(2)), (2, Some(1)), (1, None)] {
        step(&mut world, 1, RollBack(to.into())).unwrap();
        world.update(&service("web", to));
        step(&mut world, 1, Finish(Succeeded)).unwrap();
        assert_eq!(history(&world).previous(), previous);
        step(&mut world, 1, Begin(Purpose::Rollback(None))).unwrap();
    }
    assert_eq!(outcomes(&world)[3..5], [(4, Failed), (5, Succeeded)]);
}

#[test]
fn a_job_that_a_rollback_writes_does_not_run() {
    let job = |name: &str, version: u32| {
        let program = Program::Exit { after_ms: 100, code: 0 };
        Spec::job(name, 1, 1).runs(program).label(STACK_LABEL, "shop").env(&format!("VERSION={version}"))
    };
    let mut world = shop();
    deploy(&mut world, Succeeded, |world| world.create(&job("migrate", 2)));
    step(&mut world, 1, Begin(Purpose::Rollback(None))).unwrap();
    step(&mut world, 1, RollBack(1)).unwrap();
    world.update(&job("migrate", 1));
    world.create(&job("seed", 1));
    step(&mut world, 1, Finish(Succeeded)).unwrap();
    world.settle();
    assert_eq!((world.summary("migrate").completed, world.tasks("seed").len()), (0, 0));
    deploy(&mut world, Succeeded, |world| world.update(&job("migrate", 2)));
    assert_eq!(world.summary("migrate").completed, 1);
}

#[test]
fn a_revision_keeps_its_image_until_the_stack_is_removed() {
    let digest = |version: u32| format!("sha256:{version:064}");
    let reference = |version| format!("app:latest@{}", digest(version));
    let mut world = shop();
    for version in 1..=5 {
        let digest = digest(version);
        let media_type = String::new();
        let blobs = vec![Blob { digest: digest.clone(), size: 1 }];
        let pushed = Version { digest, media_type, platforms: Vec::new(), blobs, pushed_ms: 0 };
        world.try_write(WorkloadWrite::PutImage { name: "app".to_owned(), version: pushed }).unwrap();
        let idle = Spec::replicated("web", 0).label(STACK_LABEL, "shop").container(|it| it.image = reference(version));
        deploy(&mut world, Succeeded, |world| world.update(&idle));
    }
    let remove = |world: &mut World| world.try_write(WorkloadWrite::RemoveImages { images: vec![reference(1)] });
    assert_eq!(remove(&mut world).unwrap_err().message, "it is in use by web");
    step(&mut world, 1, Begin(Purpose::Remove)).unwrap();
    for name in ["web", "db"] {
        world.try_write(WorkloadWrite::RemoveService { service: name.to_owned(), if_version: None }).unwrap();
    }
    step(&mut world, 1, Finish(Succeeded)).unwrap();
    assert_eq!((count::<StackHistory>(&world), count::<RevisionSpec>(&world)), (0, 0));
    remove(&mut world).unwrap();
}

#[test]
fn old_revisions_with_pushed_images_yield_to_a_low_disk_of_a_manager() {
    let mut world = shop();
    for version in 2..=6 {
        let digest = format!("sha256:{version:064}");
        let idle =
            Spec::replicated("web", 0).label(STACK_LABEL, "shop").container(|it| it.image = format!("app@{digest}"));
        let blobs = vec![Blob { digest: digest.clone(), size: 1 }];
        let pushed = Version { digest, media_type: String::new(), platforms: Vec::new(), blobs, pushed_ms: 0 };
        world.try_write(WorkloadWrite::PutImage { name: "app".to_owned(), version: pushed }).unwrap();
        deploy(&mut world, Succeeded, |world| world.update(&idle));
    }
    let space = Space { free_bytes: 100 << 20, total_bytes: 20 << 30, ..Space::default() };
    let full = vec![Disk { holds: [Content::Data].into(), space, ..Disk::default() }];
    world.commit(records::put(&world.state(), &DiskReport { node: NodeId(1), full }).unwrap());
    world.settle();
    assert_eq!(history(&world).revisions.len(), 6, "a worker has no pushed images");

    world.change_node(1, |node| node.role = Role::Manager);
    deploy(&mut world, Succeeded, |_| {});
    assert_eq!(outcomes(&world), [(1, Succeeded), (5, Succeeded), (6, Succeeded)]);
    assert_eq!(records::get::<PushedImage>(&world.state(), "app").unwrap().versions.len(), 2);
}

#[test]
fn a_history_shows_no_value_and_no_record_has_a_login() {
    let mut world = shop();
    let private = service("web", 2).in_container().container(|it| it.registry_auth = Sensitive(b"LOGIN".to_vec()));
    deploy(&mut world, Succeeded, |world| world.update(&private));
    let list = shown::<StackHistory>(&world);
    let digest = history(&world).specs[0].digest.clone();
    assert!(list.contains("env") && !list.contains("HIDE") && !list.contains(&digest), "{list}");
    assert!(shown::<RevisionSpec>(&world).contains("HIDE-2"));
    let state = world.state();
    assert!(
        records::of_kind(&state, RevisionSpec::KIND).all(|it| !String::from_utf8_lossy(it.json()).contains("LOGIN"))
    );
}

#[test]
fn the_specs_of_a_large_stack_are_stored_over_several_steps() {
    let mut world = World::new(1, 1);
    let large = |number| {
        Spec::replicated(&format!("s{number}"), 0).label(STACK_LABEL, "shop").env(&format!("A={}", "a".repeat(50_000)))
    };
    deploy(&mut world, Succeeded, |world| {
        for number in 0..25 {
            world.create(&large(number));
        }
    });
    assert_eq!(count::<RevisionSpec>(&world), 10);
    deploy(&mut world, Succeeded, |_| {});
    assert_eq!((outcomes(&world), count::<RevisionSpec>(&world)), (vec![(1, Succeeded)], 25));
}

#[test]
fn a_refused_deploy_leaves_the_time_of_its_build_and_no_revision() {
    let mut world = shop();
    let inputs = Some(DeployInputs { has_built: true, ..DeployInputs::default() });
    let begin = serde_json::json!(DeployStep { inputs, ..DeployStep::new(1, Begin(Purpose::Deploy)) }).to_string();
    world.try_write(WorkloadWrite::Deploy { stack: "shop".to_owned(), step: begin }).unwrap();
    step(&mut world, 1, LeaseAction::FinishRefused).unwrap();
    assert_eq!(history(&world).built_at.unwrap().0, world.wall_ms());
    assert_eq!(outcomes(&world), [(1, Succeeded)]);
}

#[test]
fn a_rollback_skips_a_scaling_and_a_revision_that_has_failed_a_rollback() {
    let mut world = shop();
    deploy(&mut world, Succeeded, |world| world.update(&service("web", 2)));
    deploy(&mut world, Succeeded, |world| world.update(&service("web", 3)));
    world.scale("db", 2);
    step(&mut world, 1, Begin(Purpose::Rollback(Some(2)))).unwrap();
    assert_eq!((outcomes(&world)[3], history(&world).previous()), ((4, Found), Some(2)));

    world.update(&service("web", 2));
    step(&mut world, 1, Finish(Failed)).unwrap();
    assert_eq!(history(&world).previous(), Some(2), "a rollback that has only timed out is repeated");

    let rejection = DeployStep { rejects_revision: true, ..DeployStep::new(1, LeaseAction::Renew) };
    step(&mut world, 1, Begin(Purpose::Rollback(Some(2)))).unwrap();
    let stack = "shop".to_owned();
    world.try_write(WorkloadWrite::Deploy { stack, step: serde_json::json!(rejection).to_string() }).unwrap();
    assert!(!history(&world).revision(2).unwrap().is_good());
}
