//! What a node sees of itself beats a stale store.

use super::*;
use skep_base::types::finding::{Cause, SiteState};
use skep_base::types::workload::disk::{Disk, DiskReport, Space};
use skep_base::types::workload::https::entry::{EntryReport, FloatingState};
use skep_base::types::workload::https::{FloatingIp, HttpsSettings};
use skep_base::types::{NodeId, Timestamp};
use skep_manager::control::findings;
use skep_manager::notify::own::OwnFacts;
use skep_manager::records;

/// The entry node n1 runs the site a, and n2 runs the site b. The facts are those of n1.
fn swarm() -> (World, OwnFacts) {
    let mut world = World::new(1, 2);
    let settings = HttpsSettings { entry_constraints: vec!["node.hostname==n1".into()], ..HttpsSettings::default() };
    world.commit(records::put(&world.state(), &settings).unwrap());
    world.create(&Spec::replicated("a", 1).label("skep.route", "a.test:80").constraint("node.hostname==n1"));
    world.create(&Spec::replicated("b", 1).label("skep.route", "b.test:80").constraint("node.hostname==n2"));
    world.run(60_000);
    let node = NodeId(1);
    let statuses = world.tasks("a").into_iter().map(|task| (task.id, task.status.into())).collect();
    let entry = Some(EntryReport { node, applied: world.state().revision(), ..EntryReport::default() });
    (world, OwnFacts { node, statuses, entry, disks: None })
}

fn finds(world: &World, facts: &OwnFacts, cause: Cause) -> bool {
    let state = facts.applied_to(world.state(), Timestamp(world.wall_ms()));
    findings::read(&state, world.wall_ms()).findings.iter().any(|finding| finding.cause == cause)
}

#[test]
fn a_crash_that_is_not_stored_takes_its_site_down() {
    let (world, mut facts) = swarm();
    assert!(!finds(&world, &facts, Cause::NoTask));
    for own in facts.statuses.values_mut() {
        own.status.state = TaskState::Failed;
    }
    assert!(finds(&world, &facts, Cause::NoTask));
    assert_eq!(world.tasks("a")[0].status.state, TaskState::Running);
}

#[test]
fn a_site_that_the_node_does_not_both_serve_and_run_is_unknown() {
    let (world, facts) = swarm();
    let check = |facts: &OwnFacts| {
        let mut judgement = findings::read(&world.state(), world.wall_ms());
        // The simulated swarm has no certificates.
        for site in &mut judgement.sites {
            site.state = SiteState::Up;
        }
        facts.doubt_sites(&world.state(), &mut judgement);
        judgement.sites.iter().map(|site| format!("{} {}", site.service, site.state.name())).collect::<Vec<_>>()
    };
    assert_eq!(check(&facts), ["a up", "b unknown"]);
    assert_eq!(check(&OwnFacts { entry: None, ..facts }), ["a unknown", "b unknown"]);
}

#[test]
fn a_node_that_has_booted_alone_and_holds_the_floating_address_is_its_one_holder() {
    let holding = FloatingState::Holding { hook_error: None };
    for of_other in [FloatingState::Standby, holding.clone()] {
        let (mut world, mut facts) = swarm();
        let floating_ip = Some(FloatingIp { address: [10, 0, 0, 9].into(), hook: None });
        let entry_constraints = vec!["node.role==worker".into()];
        let settings = HttpsSettings { floating_ip, entry_constraints, ..HttpsSettings::default() };
        world.commit(records::put(&world.state(), &settings).unwrap());
        world.run(60_000);
        let applied = world.state().revision();
        for (node, floating) in [(NodeId(1), FloatingState::Standby), (NodeId(2), of_other)] {
            let report = EntryReport { node, applied, floating: Some(floating), ..EntryReport::default() };
            world.commit(records::put(&world.state(), &report).unwrap());
        }
        facts.entry = Some(EntryReport { node: NodeId(1), floating: Some(holding.clone()), ..EntryReport::default() });
        let state = facts.applied_to(world.state(), Timestamp(world.wall_ms()));
        let found = findings::read(&state, world.wall_ms()).findings;
        let is_about_entry = |cause| matches!(cause, Cause::NoEntryNode | Cause::EntryFault);
        assert!(!found.iter().any(|finding| is_about_entry(finding.cause)), "{found:?}");
    }
}

#[test]
fn a_disk_that_has_filled_since_its_stored_report_is_full() {
    let (mut world, mut facts) = swarm();
    let report = |free_bytes| {
        let space = Space { free_bytes, total_bytes: 20 << 30, ..Space::default() };
        DiskReport { node: NodeId(1), full: vec![Disk { space, ..Disk::default() }] }
    };
    world.commit(records::put(&world.state(), &report(762 << 20)).unwrap());
    assert!(finds(&world, &facts, Cause::DiskNearlyFull));
    facts.disks = Some(report(0));
    assert!(finds(&world, &facts, Cause::DiskFull));
}

#[test]
fn a_task_that_no_leader_has_replaced_is_not_said_to_be_restarted() {
    let (world, mut facts) = swarm();
    for own in facts.statuses.values_mut() {
        own.status.state = TaskState::Failed;
    }
    let state = facts.applied_to(world.state(), Timestamp(world.wall_ms()));
    let found = format!("{:?}", findings::read(&state, world.wall_ms() + 3_600_000).findings);
    assert!(found.contains("failed, and is not replaced yet") && !found.contains("is restarted"), "{found}");
}
