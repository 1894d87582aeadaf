//! Each symptom of a service, as `why`, `status`, its alert, the verdict of a deploy and the page show it.
//!
//! The snapshots are in `snapshots`, and `INSTA_UPDATE=always` records them anew. A changed one is a change of behaviour.

use std::fmt::Write as _;

use regex_lite::Regex;

use super::verdicts::probe;
use super::visits::swarm_with_entry_nodes;
use super::*;
use skep_base::types::Revision;
use skep_base::types::access::Principal;
use skep_base::types::alert::Alert;
use skep_base::types::finding::Judgement;
use skep_base::types::user::{User, UserRole};
use skep_base::types::workload::https::entry::ProbeResult;
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::workload::wire::{WorkloadAnswer, WorkloadRead};
use skep_manager::control::scope::Scope;
use skep_manager::control::workload::task_summary;
use skep_manager::diagnosis::readiness;
use skep_manager::records;
use skep_manager::verdict::{Comparison, Goal, Rules, ServiceFacts, Services, Target, Verdict};

/// What each reader says about the service `a`.
struct Readings {
    why: String,
    status: String,
    alerts: String,
    verdict: String,
    viewers_why: String,
    viewers_status: String,
    page: String,
}

impl Readings {
    fn of(world: &mut World) -> Self {
        let viewer = User::for_test("guest", UserRole::Viewer, &[]);
        world.commit(records::put_admitted(&world.state(), &viewer));
        let state = world.state();
        let scope = Scope::of(&state, Principal::User(viewer.reference())).unwrap().unwrap();
        let as_admin = |what| describe(world.read(&what).unwrap());
        let as_viewer = |what| describe(scope.read(&state, world.wall_ms(), &what).unwrap());
        let mut alerts = String::new();
        for alert in records::list::<Alert>(&state).filter(Alert::is_open) {
            writeln!(alerts, "{:?}: {}\n  detail: {}", alert.kind, alert.summary, alert.detail).unwrap();
        }
        Self {
            why: as_admin(WorkloadRead::ExplainService("a".to_owned())),
            status: as_admin(WorkloadRead::Findings),
            alerts,
            verdict: verdict(world),
            viewers_why: as_viewer(WorkloadRead::ExplainService("a".to_owned())),
            viewers_status: as_viewer(WorkloadRead::Findings),
            page: as_viewer(WorkloadRead::Overview),
        }
    }

    /// Returns all readings, without the ids, ages and counts of restarts, which depend on the simulator's timing.
    fn text(&self) -> String {
        let mut text = String::new();
        for (reader, reading) in [
            ("why", &self.why),
            ("status", &self.status),
            ("alerts", &self.alerts),
            ("verdict", &self.verdict),
            ("why, for a viewer", &self.viewers_why),
            ("status, for a viewer", &self.viewers_status),
            ("page", &self.page),
        ] {
            writeln!(text, "== {reader}\n{reading}").unwrap();
        }
        for (pattern, mask) in [(r"\b[0-9a-z]{25}\b", "ID"), (r"\b(\d+(ms|s|m))+\b", "AGE"), (r"\d+ times", "N times")]
        {
            text = Regex::new(pattern).unwrap().replace_all(&text, mask).into_owned();
        }
        text
    }
}

fn describe(answer: WorkloadAnswer) -> String {
    let mut lines = Vec::new();
    match answer {
        WorkloadAnswer::Explanation(why) => {
            lines.push(why.summary);
            lines.extend(why.reasons.iter().map(|reason| format!("  {}: {}", reason.count, reason.text)));
        }
        WorkloadAnswer::Findings(json) => {
            for finding in serde_json::from_str::<Judgement>(&json).unwrap().findings {
                lines.push(format!("{:?}, {:?}: {}", finding.cause, finding.impact, finding.summary));
                if !finding.detail.is_empty() {
                    lines.push(format!("  detail: {}", finding.detail));
                }
            }
        }
        WorkloadAnswer::Overview(overview) => {
            for row in overview.services {
                lines.push(format!("{}: {:?}, {} of {}", row.name, row.health, row.running, row.desired));
                lines.extend(row.reasons.iter().map(|(count, text)| format!("  {count}: {text}")));
            }
        }
        other => panic!("{other:?}"),
    }
    lines.iter().map(|line| format!("{line}\n")).collect()
}

fn facts(world: &World) -> ServiceFacts {
    let state = world.state();
    let summary = world.summary("a");
    let readiness = readiness::of(world.wall_ms(), &state, &summary.service);
    let tasks = world.tasks("a").iter().map(|task| task_summary(&state, task)).collect();
    ServiceFacts { summary, readiness, tasks }
}

/// Returns the verdict of a `skep up` that has written the service, if nothing changed for another minute.
fn verdict(world: &World) -> String {
    let facts = [facts(world)];
    let targets = [Target { service: "a".to_owned(), goal: Goal::Update, written: Some(Revision(0)) }];
    let mut services = Services::new(Rules::UP);
    let mut judge = |now_ms| services.judge(now_ms, &targets, &facts, &mut Comparison::default());
    let first = judge(0);
    match if matches!(first, Verdict::Failed(_)) { first } else { judge(MINUTE) } {
        Verdict::Failed(fault) => format!("failed: {}\n", fault.reason),
        Verdict::Waiting { obstacle, .. } => format!("waits: {obstacle}\n"),
        other => format!("{other:?}\n"),
    }
}

/// Returns a swarm with alerts, in which the service has had the time to start on n1.
fn swarm(spec: &Spec) -> World {
    let mut world = World::new(1, 2);
    world.has_alerts = true;
    world.change_leader(0);
    world.create(spec);
    world.run(5000);
    world
}

fn one_replica() -> Spec {
    Spec::replicated("a", 1)
}

fn of_project() -> Spec {
    one_replica().label(STACK_LABEL, "shop").label("skep.unhealthy", "keep")
}

/// Lets the alerts open, and compares what each reader says with the snapshot `name`. No viewer may get a task's error.
#[track_caller]
fn read(name: &str, mut world: World) -> Readings {
    world.run(17 * MINUTE);
    let readings = Readings::of(&mut world);
    insta::with_settings!({ omit_expression => true, prepend_module_to_snapshot => false }, {
        insta::assert_snapshot!(name, readings.text());
    });
    for reading in [&readings.viewers_why, &readings.viewers_status, &readings.page] {
        assert!(!reading.contains("it is broken") && !reading.contains("killed"), "{reading}");
    }
    readings
}

/// Every reader must name the cause, in one of its `wordings`.
#[track_caller]
fn check(name: &str, world: World, wordings: &[&str]) {
    let Readings { why, status, alerts, verdict, viewers_why, viewers_status, page } = read(name, world);
    // The page draws the findings above the services.
    let page = format!("{viewers_status}{page}");
    for reading in [why, status, alerts, verdict, viewers_why, viewers_status, page] {
        assert!(wordings.iter().any(|words| reading.contains(words)), "none of {wordings:?} is in:\n{reading}");
    }
}

#[test]
fn a_crash_loop() {
    check("crash_loop", swarm(&one_replica().runs(CRASH)), &["failed"]);
}

#[test]
fn a_program_that_cannot_start() {
    check("cannot_start", swarm(&one_replica().runs(Program::Missing)), &["could not start"]);
}

#[test]
fn a_crash_that_is_not_restarted() {
    check(
        "not_restarted",
        swarm(&one_replica().runs(CRASH).restart(RestartCondition::None, 0, 0)),
        &["allows no other", "is not restarted"],
    );
}

#[test]
fn a_task_that_runs_out_of_memory() {
    let mut world = swarm(&one_replica().restart(RestartCondition::None, 0, 0));
    let now_ms = world.now_ms;
    world.node(1).run_out_of_memory(now_ms);
    check("out_of_memory", world, &["out of memory"]);
}

#[test]
fn a_server_that_has_exited() {
    let spec = one_replica().runs(Program::Exit { after_ms: 100, code: 0 }).publish(PublishMode::Ingress, 8080);
    check("exited_server", swarm(&spec.restart(RestartCondition::OnFailure, 0, 0)), &["exited with code 0"]);
}

#[test]
fn tasks_that_are_stopped_for_their_health_again_and_again() {
    check("unhealthy", swarm(&of_project().runs(Program::Degrades { after_ms: 1000 })), &["failed"]);
}

#[test]
fn a_task_that_was_never_healthy() {
    check(
        "never_healthy",
        swarm(&of_project().runs(Program::NeverHealthy { after_ms: 1000 })),
        &["is unhealthy", "health check", "gets no traffic"],
    );
}

#[test]
fn a_constraint_that_no_node_meets() {
    check(
        "constraint",
        swarm(&one_replica().constraint("node.labels.disk==ssd")),
        &["lack node.labels.disk==ssd", "constraints not satisfied"],
    );
}

#[test]
fn replicas_that_lack_memory() {
    check("memory", swarm(&Spec::replicated("a", 3).memory(3 * GIB)), &["insufficient memory", "of the 3072 needed"]);
}

#[test]
fn data_on_a_node_that_is_down() {
    let mut world = swarm(&one_replica().in_container().volume("data"));
    world.cut(1);
    check("node_down", world, &["is down", "node not available"]);
}

#[test]
fn data_on_a_node_that_was_shut_down() {
    let mut world = swarm(&one_replica().in_container().volume("data"));
    world.shut_down(1);
    check("node_shut_down", world, &["was shut down", "its shutdown"]);
}

#[test]
fn a_port_that_no_node_can_open() {
    let mut world = swarm(&one_replica().publish(PublishMode::Ingress, 8080));
    for number in [1, 2] {
        world.change_node(number, |node| {
            let errors = [("8080/tcp".to_owned(), "it is broken".to_owned())].into();
            node.description.update_facts(|facts| facts.port_errors = errors);
        });
    }
    check("port_closed", world, &["port 8080/tcp", "a published port"]);
}

#[test]
fn an_update_that_has_failed() {
    let paused = ("update_paused", FailureAction::Pause, "paused");
    let rolled_back = ("update_rolled_back", FailureAction::Rollback, "rolled back");
    for (name, action, words) in [paused, rolled_back] {
        let spec = one_replica().updates(UpdateOrder::StartFirst, 1, action);
        let mut world = swarm(&spec);
        world.update(&spec.runs(CRASH));
        check(name, world, &[words]);
    }
}

#[test]
fn a_job_that_has_failed() {
    check(
        "job_failed",
        swarm(&Spec::job("a", 1, 1).runs(CRASH).restart(RestartCondition::None, 0, 0)),
        &["allows no other", "is not restarted"],
    );
}

#[test]
fn a_new_task_that_refuses_its_route() {
    let spec = one_replica().label("skep.route", "a.test:80").updates(UpdateOrder::StartFirst, 1, FailureAction::Pause);
    let mut world = swarm_with_entry_nodes();
    world.create(&spec);
    probe(&mut world, 5000, |_, _| ProbeResult::Answered);
    let old = world.serving("a");
    world.update(&spec.env("V=2").label("skep.update.deadline", "1h"));
    probe(&mut world, 20_000, |_, task| if old.contains(&task) { ProbeResult::Answered } else { ProbeResult::Refused });
    // An update that is under way is no finding.
    let Readings { why, verdict, viewers_why, page, .. } = read("route_refused", world);
    for reading in [why, verdict, viewers_why, page] {
        assert!(reading.contains("its route"), "{reading}");
    }
}

/// A deploy that breaks a service is undone only if the service has not failed before.
#[test]
fn a_task_that_works_between_crashes_has_not_failed_before_a_deploy() {
    for (life_ms, code, has_failed) in [(5 * MINUTE, 1, false), (20_000, 0, false), (20_000, 1, true)] {
        let spec = one_replica().runs(Program::Exit { after_ms: life_ms, code }).publish(PublishMode::Ingress, 8080);
        let mut world = swarm(&spec);
        world.run(5 * life_ms);
        world.run_watching(2 * life_ms, |world| {
            let facts = facts(world);
            if facts.summary.running == 1 {
                let mut comparison = Comparison::default();
                comparison.note_service(&facts, None);
                assert_eq!(comparison.before.failing_services.contains("a"), has_failed, "{life_ms} ms, {code}");
            }
        });
    }
}

#[test]
fn a_task_that_is_unhealthy_after_its_start_period_is_down_at_once_unless_it_may_migrate_data() {
    for (has_data, is_down) in [(false, true), (true, false)] {
        let spec = of_project().runs(Program::NeverHealthy { after_ms: 4000 });
        let spec = spec.container(|container| container.healthcheck.as_mut().unwrap().start_period_ms = 2000);
        let mut world = swarm(&if has_data { spec.in_container().volume_of_shop("data") } else { spec });
        world.run(5000);
        let status = Readings::of(&mut world).status;
        assert_eq!(status.contains("service a is down"), is_down, "{status}");
    }
}

/// Writes `spec` as `skep up` would, and returns whether the verdict is good.
fn deploy(world: &mut World, spec: &Spec) -> bool {
    world.update(spec);
    let written = world.summary("a").service.meta.version;
    let targets = [Target { service: "a".to_owned(), goal: Goal::OwnUpdate(written), written: Some(written) }];
    let mut services = Services::new(Rules::UP);
    for _ in 0..300 {
        match services.judge(world.now_ms, &targets, &[facts(world)], &mut Comparison::default()) {
            Verdict::Good => return true,
            Verdict::Failed(_) => return false,
            Verdict::Watching | Verdict::Waiting { .. } => world.run(100),
        }
    }
    panic!("no verdict: {:?}", world.why("a"));
}

#[test]
fn a_release_of_a_one_shot_service_is_judged_by_its_exit_code_whatever_ran_before() {
    for condition in [RestartCondition::None, RestartCondition::OnFailure] {
        let release = |version: u8, code| {
            let spec = of_project().label("skep.up", "true").env(&format!("V={version}"));
            spec.runs(Program::Exit { after_ms: 2000, code }).restart(condition, 5000, 0)
        };
        let mut world = swarm(&release(1, 0));
        assert!(!deploy(&mut world, &release(2, 1)));
        assert!(deploy(&mut world, &release(3, 0)), "{:?}", world.why("a"));
        assert!(!deploy(&mut world, &release(4, 1)));
        if condition == RestartCondition::None {
            // An undo leaves such a service stopped.
            world.update(&release(3, 0).label("skep.stopped", "true"));
            world.run(5000);
        }
        assert!(deploy(&mut world, &release(5, 0)), "{:?}", world.why("a"));
    }
}

#[test]
fn a_release_that_exits_in_place_of_a_running_worker_fails() {
    let worker = of_project().label("skep.up", "true").restart(RestartCondition::None, 0, 0);
    let mut world = swarm(&worker);
    assert!(!deploy(&mut world, &worker.runs(Program::Exit { after_ms: 2000, code: 0 })));
}

const MINUTE: u64 = 60_000;
