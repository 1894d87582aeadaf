//! The entry nodes' visits: the rounds that a lease asks for, and the new tasks that get no visitors.

use super::*;
use skep_base::types::api::FEATURE_LEVEL;
use skep_base::types::record::{Record as _, ReportedRecord};
use skep_base::types::workload::https::HttpsSettings;
use skep_base::types::workload::https::entry::{EntryReport, ProbeResult, Probes};
use skep_base::types::workload::https::route::ServiceRoutes;
use skep_base::types::workload::https::status::SiteVisit;
use skep_base::types::workload::https::visit::{LASTING_MS, RoundVisit, VisitOutcome, Withheld};
use skep_base::types::workload::revision::{DeployOutcome, DeployStep, LeaseAction, Purpose};
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::{NodeId, ObjectId};
use skep_manager::diagnosis::readiness;
use skep_manager::https::judge;
use skep_manager::records::{self, requests};

/// Makes each connected entry node report what a real one would, if each task answered its visits with `status`.
/// Call it at each step, as in `world.run_watching(1000, |world| report_visits(world, |_| 200))`.
pub(super) fn report_visits(world: &mut World, status: impl Fn(&Task) -> u16) {
    let state = world.state();
    let now_ms = world.wall_ms();
    let visit = |id: ObjectId| {
        let task = state.task(id)?;
        Some((VisitOutcome::of_status(status(task)), now_ms >= task.meta.created_at.0 + LASTING_MS))
    };
    let nodes: Vec<NodeId> = skep_manager::https::entry_nodes(&state).iter().map(|node| node.id).collect();
    for node in nodes {
        let simulated = world.node(node.0 as usize);
        let (Some(view), None) = (&simulated.entry, simulated.cut_since_ms) else { continue };
        let probes = Some(Probes::new());
        let level = Some(FEATURE_LEVEL);
        let mut report = EntryReport { node, applied: view.revision, probes, level, ..EntryReport::default() };
        for service in &view.services {
            add_service(&mut report, service, &visit);
        }
        let record = ReportedRecord { kind: EntryReport::KIND.to_owned(), json: report.to_json() };
        let operations = requests::report(&world.state(), node, &record).unwrap();
        if !operations.is_empty() {
            world.commit(operations);
        }
    }
}

/// `visit` returns the outcome of a task, and whether it has lasted.
fn add_service(
    report: &mut EntryReport,
    service: &ServiceRoutes,
    visit: &impl Fn(ObjectId) -> Option<(VisitOutcome, bool)>,
) {
    for route in &service.routes {
        let Some(port) = route.port() else { continue };
        let tasks = service.backends.get(&port).into_iter().flatten().map(|backend| backend.task);
        let visits: Vec<_> = tasks.filter_map(|task| Some((task, visit(task)?))).collect();
        let outcomes = visits.iter().map(|(_, (outcome, _))| *outcome);
        let best = outcomes.max_by_key(|outcome| outcome.is_good()).unwrap_or(VisitOutcome::Closed);
        for (task, (outcome, has_lasted)) in visits {
            report.probes.get_or_insert_default().entry(task).or_default().insert(port, ProbeResult::Answered);
            if best.is_good() && !outcome.is_good() {
                report.withheld_tasks.insert(task, Withheld { outcome: Some(outcome), has_lasted });
            }
        }
        for backend in service.unready.get(&port).into_iter().flatten() {
            if let Some((outcome, has_lasted)) = visit(backend.task) {
                report.withheld_tasks.insert(backend.task, Withheld { outcome: Some(outcome), has_lasted });
            }
        }
        if let Some(round) = service.visit_round {
            report.visits.insert(route.address(), RoundVisit { round, outcome: Some(best) });
        }
    }
}

/// Returns a swarm of three nodes, of which the nodes 1 and 2 are the entry nodes.
pub(super) fn swarm_with_entry_nodes() -> World {
    let mut world = World::new(1, 3);
    let settings = HttpsSettings { entry_constraints: vec!["node.hostname!=n3".into()], ..HttpsSettings::default() };
    world.commit(records::put(&world.state(), &settings).unwrap());
    world
}

fn site() -> Spec {
    let spec = Spec::replicated("a", 1).label("skep.route", "a.test:80").label(STACK_LABEL, "shop");
    spec.constraint("node.hostname==n3").updates(UpdateOrder::StartFirst, 1, FailureAction::Pause)
}

fn served() -> World {
    let mut world = swarm_with_entry_nodes();
    world.create(&site());
    run(&mut world, 5000, |_| 200);
    world
}

fn run(world: &mut World, span_ms: u64, status: impl Fn(&Task) -> u16) {
    world.run_watching(span_ms, |world| report_visits(world, &status));
}

fn lease(world: &mut World, action: LeaseAction) {
    let step = serde_json::json!(DeployStep::new(1, action)).to_string();
    world.try_write(WorkloadWrite::Deploy { stack: "shop".to_owned(), step }).unwrap();
}

fn visit(world: &World) -> Option<SiteVisit> {
    let state = world.state();
    let mut routes = judge::routes(&state, world.wall_ms())(&world.summary("a").service);
    routes.remove(0).visit
}

#[test]
fn each_round_gets_a_fresh_result_although_an_entry_node_is_lost() {
    let mut world = served();
    lease(&mut world, LeaseAction::Begin(Purpose::Deploy));
    for (status, failure) in [(200, None), (502, Some("it answers 502".to_owned()))] {
        lease(&mut world, LeaseAction::Visit);
        assert_eq!(visit(&world), Some(SiteVisit::default()));
        run(&mut world, 1000, |_| status);
        assert_eq!(visit(&world), Some(SiteVisit { is_fresh: true, status: Some(status), failure }));
        world.cut(2);
    }
}

#[test]
fn a_renewal_sends_the_entry_nodes_nothing_and_the_end_of_the_lease_ends_the_round() {
    let mut world = served();
    let mut view_after = |action| {
        lease(&mut world, action);
        run(&mut world, 1000, |_| 200);
        world.node(1).entry.clone().unwrap()
    };
    view_after(LeaseAction::Begin(Purpose::Deploy));
    let view = view_after(LeaseAction::Visit);
    assert!(view.services[0].visit_round.is_some());
    assert_eq!(view_after(LeaseAction::Renew), view);
    assert_eq!(view_after(LeaseAction::Finish(DeployOutcome::Succeeded)).services[0].visit_round, None);
}

#[test]
fn an_old_task_that_works_is_not_stopped_for_one_that_answers_with_errors() {
    for (before, after, end) in [
        (200, 500, UpdateState::Paused),
        (200, 502, UpdateState::Updating),
        (200, 503, UpdateState::Updating),
        (200, 404, UpdateState::Completed),
        (500, 500, UpdateState::Completed),
    ] {
        let mut world = served();
        let old = world.serving("a");
        world.update(&site().env("V=2"));
        run(&mut world, 40_000, |task| if old.contains(&task.id) { before } else { after });
        assert_eq!(update_status(&world).state, end, "from {before} to {after}");
        assert_eq!(world.serving("a").is_superset(&old), end != UpdateState::Completed, "promise 23");
        if end == UpdateState::Paused {
            assert!(failure(world.summary("a").update).contains("answers 500"));
        }
    }
}

#[test]
fn an_unhealthy_task_with_data_may_be_migrating_until_its_route_answers_as_a_program_that_has_started() {
    for (status, is_migrating) in [(200, false), (404, false), (500, false), (502, true), (503, true)] {
        let mut world = swarm_with_entry_nodes();
        let spec = site().label("skep.unhealthy", "keep").volume_of_shop("data").updates(
            UpdateOrder::StopFirst,
            1,
            FailureAction::Pause,
        );
        world.create(&spec.runs(Program::NeverHealthy { after_ms: 10_000 }));
        let migrating = |world: &World| {
            !readiness::of(world.wall_ms(), &world.state(), &world.summary("a").service).migrating.is_empty()
        };
        run(&mut world, 8000, |_| status);
        assert!(migrating(&world), "its start period is not over");
        run(&mut world, 8000, |_| status);
        assert_eq!(migrating(&world), is_migrating, "{status}");
        assert!(world.node(1).entry.as_ref().unwrap().services[0].backends[&80].is_empty(), "it gets no visitors");
    }
}
