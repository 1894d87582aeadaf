//! The stack of the tests that play single deploys: an application, its migration, and a proxy with the route.

use super::super::visits::{report_visits, swarm_with_entry_nodes};
use super::super::*;
use super::command::{Command, history, lease};
use super::in_shop;
use skep_base::types::finding::Cause;
use skep_base::types::workload::revision::DeployOutcome;
use skep_manager::control::findings;

/// Returns the application behind the proxy. The proxy answers 502 while the version `deaf` runs.
pub fn app(version: &str) -> Spec {
    let spec = in_shop(Spec::replicated("app", 1)).label("skep.update.deadline", "90s");
    spec.runs(Program::Healthy { after_ms: 500 }).env(&format!("V={version}"))
}

pub fn migration(after_ms: u64, code: i32) -> Spec {
    let job = in_shop(Spec::job("migrate", 1, 1)).runs(Program::Exit { after_ms, code });
    job.restart(RestartCondition::OnFailure, 0, 0)
}

pub fn added(program: Program) -> Spec {
    in_shop(Spec::replicated("added", 1)).runs(program)
}

/// Returns a swarm whose revision 1 has `app`, `migrate`, and a proxy with the route.
pub fn shop() -> World {
    shop_with(&[])
}

pub fn shop_with(further: &[Spec]) -> World {
    let mut world = swarm_with_entry_nodes();
    let proxy = in_shop(Spec::replicated("proxy", 1)).label("skep.route", "shop.test:80");
    let specs = [&[app("1"), migration(100, 0), proxy.label("skep.depends-on", "app")], further].concat();
    let command = Command::new(1).up(&mut world, &specs);
    finish(&mut world);
    assert_eq!(command.end(&world).trouble, None);
    world
}

/// Stores a deploy of `specs`, and runs until the leader has written the service `name`.
pub fn deploy_until(world: &mut World, specs: &[Spec], name: &str) -> Command {
    let command = Command::new(2).up(world, specs);
    let version =
        |world: &World| world.state().by_name(skep_base::types::Kind::Service, name).map(|it| it.object.meta().version);
    let before = version(world);
    run_until(world, |world| version(world) != before);
    command
}

/// Returns the variable of each task of `app` that really serves.
pub fn served(world: &World) -> Vec<String> {
    let serving = world.serving("app");
    let tasks = world.tasks("app").into_iter().filter(|task| serving.contains(&task.id));
    tasks.map(|task| task.spec.container().unwrap().env.concat()).collect()
}

pub fn run(world: &mut World, span_ms: u64) {
    for _ in 0..span_ms / 250 {
        world.run(250);
        let works = served(world).iter().any(|version| version != "V=deaf");
        report_visits(world, |_| if works { 200 } else { 502 });
    }
}

#[track_caller]
pub fn run_until(world: &mut World, is_done: impl Fn(&World) -> bool) {
    let deadline_ms = world.now_ms + 900_000;
    while !is_done(world) {
        assert!(world.now_ms < deadline_ms, "the leader does not get there: {:?}", lease(world));
        run(world, 250);
    }
}

/// Runs until the lease has ended, and returns the outcomes of the revisions after the first.
#[track_caller]
pub fn finish(world: &mut World) -> Vec<DeployOutcome> {
    run_until(world, |world| lease(world).is_none());
    history(world).revisions.iter().skip(1).map(|revision| revision.outcome).collect()
}

/// Does what `skep stop` does to one service.
pub fn stop(world: &mut World, name: &str) {
    let spec = Spec(world.summary(name).service.spec);
    world.update(&spec.label("skep.stopped", "true"));
}

pub fn is_stopped(world: &World, name: &str) -> bool {
    world.summary(name).service.spec.annotations.labels.contains_key("skep.stopped")
}

#[track_caller]
pub fn check_finding(world: &World, words: &str) {
    let found = findings::read(&world.state(), world.wall_ms()).findings;
    let is_reported = found.iter().any(|it| it.cause == Cause::DeployUnfinished && it.summary.contains(words));
    assert!(is_reported, "{found:?}");
}
