//! Random runs: people write while everything fails, and then the swarm must settle where its specs say.

use std::collections::BTreeMap;

use super::check::{is_refused, replaces_nothing, updates_have_ended};
use super::node::{BOOT_WAIT_MS, Power};
use super::spec::{GIB, Program, SERVE, Spec};
use super::world::{DOWN_AFTER_MS, World};
use skep_base::types::Kind;
use skep_base::types::object::*;
use skep_base::types::workload::Convergence;
use skep_base::types::workload::wire::WorkloadWrite;

const NODES: u64 = 4;
/// The first one runs out of addresses.
const NETWORKS: [&str; 2] = ["small", "large"];

const CLOCK_STEPS_MS: [i64; 6] = [-172_800_000, -120_000, -7000, 7000, 10_800_000, 172_800_000];

pub fn pick<T: Copy>(world: &mut World, choices: &[T]) -> T {
    choices[world.random.below(choices.len() as u64) as usize]
}

/// The name decides the mode, which cannot change.
fn random_spec(world: &mut World, name: &str) -> Spec {
    let count = world.random.below(6);
    let order = if name == "strict" {
        UpdateOrder::StopFirst
    } else {
        pick(world, &[UpdateOrder::StopFirst, UpdateOrder::StartFirst])
    };
    let action = pick(world, &[FailureAction::Pause, FailureAction::Continue, FailureAction::Rollback]);
    let parallelism = world.random.below(3);
    let crash = Program::Exit { after_ms: 500, code: 1 };
    let good = [SERVE, Program::Serve { stop_ms: 3000 }, Program::Healthy { after_ms: 700 }];
    let bad = [crash, Program::Missing, Program::Unhealthy { after_ms: 700 }, Program::Hang];
    let program = if world.random.below(4) == 0 { pick(world, &bad) } else { pick(world, &good) };
    let of_job =
        pick(world, &[Program::Exit { after_ms: 2000, code: 0 }, Program::Exit { after_ms: 10, code: 0 }, crash]);
    let mut spec = match name {
        "global" => Spec::new(name, ServiceMode::Global).runs(program).updates(order, parallelism, action),
        "job" => Spec::job(name, count, parallelism).runs(of_job),
        "global-job" => Spec::new(name, ServiceMode::GlobalJob).runs(of_job),
        _ => Spec::replicated(name, count).runs(program).updates(order, parallelism, action),
    };
    let condition = pick(
        world,
        &[RestartCondition::Any, RestartCondition::Any, RestartCondition::OnFailure, RestartCondition::None],
    );
    spec = spec.restart(condition, pick(world, &[0, 1000]), 3).label("skep.update.deadline", "10s");
    let window_ms = pick(world, &[0, 0, 60_000]);
    spec = spec.with(|spec| {
        if let Some(policy) = &mut spec.task.restart {
            policy.window_ms = window_ms;
        }
    });
    for _ in 0..2 {
        let network = world.state().by_name(Kind::Network, pick(world, &NETWORKS)).map(|stored| stored.object.id());
        let network = network.filter(|id| spec.0.task.networks.iter().all(|it| it.target != *id));
        spec = match world.random.below(20) {
            0 => spec.memory(pick(world, &[GIB, 3 * GIB])),
            1 => spec.constraint("node.labels.disk==ssd"),
            2 => spec.placement(|placement| placement.max_replicas = 1),
            3 if spec.0.endpoint.is_none() => spec.publish(PublishMode::Host, 80),
            4 => spec.publish(PublishMode::Ingress, 0),
            5 => spec.secret("key"),
            6 => spec.label("skep.disconnect.wait", "10s"),
            7..=10 => network.into_iter().fold(spec, |spec, network| spec.network(network).in_container()),
            11 => spec.cpus(pick(world, &[1, 3])),
            12 => spec.generic(pick(world, &["gpu", "licence"]), pick(world, &[1, 2])),
            13 => spec.label("skep.disconnect.wait", "10s"),
            14 | 15 if spec.0.task.container().is_some_and(|it| it.mounts.is_empty()) => {
                let volume = pick(world, &["shared", &format!("{name}-{{{{.Task.Slot}}}}")]).to_owned();
                let spec = spec.volume(&volume);
                if world.random.below(3) == 0 { spec } else { spec.label("skep.volumes", "pin") }
            }
            16 | 17 => spec.container(|it| it.image = pick(world, &["one", "two", "two", "missing"]).to_owned()),
            _ => spec,
        };
    }
    spec
}

/// A refusal, such as of a service that is not there, changes nothing.
fn random_write(world: &mut World, specs: &mut BTreeMap<&'static str, Spec>) {
    let name = pick(world, &["web", "web", "strict", "strict", "global", "job", "global-job"]);
    let service = name.to_owned();
    let spec = random_spec(world, name);
    if world.random.below(10) == 0 {
        refuse_a_part(world, &spec, specs.contains_key(name));
    }
    let write = match world.random.below(10) {
        _ if !specs.contains_key(name) => WorkloadWrite::CreateService(spec.0.clone().into()),
        0 => WorkloadWrite::RemoveService { service, if_version: None },
        1 => WorkloadWrite::RollbackService { service },
        2 | 3 => WorkloadWrite::ScaleService { service, replicas: world.random.below(8) },
        4 => return drop(world.rebalance(name)),
        _ => WorkloadWrite::UpdateConfirmed { service, spec: spec.0.clone().into(), if_version: None },
    };
    let removes = matches!(write, WorkloadWrite::RemoveService { .. });
    if world.try_write(write).is_ok() {
        if removes {
            specs.remove(name)
        } else {
            specs.insert(name, spec)
        };
    }
}

/// Writes the spec with a setting that skep cannot honour.
fn refuse_a_part(world: &mut World, spec: &Spec, exists: bool) {
    let (spec, field) = match world.random.below(3) {
        0 => (spec.clone().label("skep.unknown", "1"), "skep.unknown"),
        1 => (spec.clone().constraint("node.unknown==1"), "node.unknown"),
        _ => (spec.clone().memory(1000), "reserve-memory"),
    };
    let service = spec.0.annotations.name.clone();
    let spec = spec.0.into();
    let write = match exists {
        true => WorkloadWrite::UpdateService { service, spec, if_version: None },
        false => WorkloadWrite::CreateService(spec),
    };
    is_refused(world, write, field);
}

/// Removes a network if no service uses it, and creates it again.
fn renew_network(world: &mut World, name: &str) {
    let _in_use = world.try_write(WorkloadWrite::RemoveNetwork { network: name.to_owned() });
    let _exists = world.try_create_network(name, if name == NETWORKS[0] { "10.9.0.0/28" } else { "" }, |_| {});
}

fn random_fault(world: &mut World) {
    let number = 1 + world.random.below(NODES) as usize;
    let availability =
        pick(world, &[Availability::Active, Availability::Active, Availability::Pause, Availability::Drain]);
    let outage_ms = pick(world, &[0, 50, 5000]);
    let disk = pick(world, &["ssd", "hdd"]);
    let step_ms = pick(world, &CLOCK_STEPS_MS);
    match world.random.below(25) {
        0 | 1 => world.change_leader(outage_ms),
        2 => world.cut(number),
        3 | 4 | 12 | 13 => world.reconnect(number),
        5 => world.restart_daemon(number),
        // A task that never reported its start cannot be told from one that never started.
        6 if world.nodes[number - 1].processes.keys().all(|id| has_reported(world, *id)) => world.wipe(number),
        7 => world.change_node(number, |node| node.spec.availability = availability),
        8 => world.change_node(number, |node| drop(node.spec.annotations.labels.insert("disk".into(), disk.into()))),
        9 => {
            let victim = world.node(number).live().next().map(|process| process.task.id);
            if let Some(task) = victim {
                world.node(number).kill(task);
            }
        }
        10 => world.run(DOWN_AFTER_MS + 1000),
        14 => world.reboot(number),
        15 | 16 => partition(world, number),
        17 | 18 => world.step_clock(step_ms),
        19 => {
            world.step_clock(step_ms);
            world.change_leader(outage_ms);
        }
        20 => world.node(number).clock_error_ms += step_ms,
        21 => {
            world.freeze(number);
            world.run(DOWN_AFTER_MS + 5000);
            world.reconnect(number);
        }
        22 | 23 => crash_without_leader(world, number),
        _ => {
            for name in NETWORKS {
                renew_network(world, name);
            }
        }
    }
}

/// Kills the tasks of a node that has just lost its leader, and lets about as much time pass as a restart in place needs.
fn crash_without_leader(world: &mut World, number: usize) {
    let span_ms = pick(world, &[9000, 10_010, 12_000, 25_000]);
    if world.random.below(2) == 0 {
        world.change_leader(span_ms);
    } else {
        partition(world, number);
    }
    let victims: Vec<_> = world.node(number).live().map(|process| process.task.id).collect();
    for task in victims {
        world.node(number).kill(task);
    }
    world.run(span_ms);
}

/// Boots a node with or without a leader, or cuts its power between two of its next effects.
fn random_boot(world: &mut World) {
    let number = 1 + world.random.below(NODES) as usize;
    let span_ms = pick(world, &[3000, BOOT_WAIT_MS + 10, 12_000, DOWN_AFTER_MS + 5000]);
    match world.random.below(5) {
        0 => world.reboot(number),
        1 => {
            world.change_leader(span_ms);
            world.reboot(number);
        }
        2 => {
            world.cut(number);
            world.reboot(number);
        }
        _ => {
            world.node(number).power = Power::OffAfter(world.random.below(6));
            let victim = world.node(number).live().next().map(|process| process.task.id);
            if let Some(task) = victim {
                world.node(number).kill(task);
            }
        }
    }
    world.run(span_ms);
    if world.random.below(2) == 0 {
        world.reconnect(number);
    }
}

/// Separates a node from the managers, in one direction or in both.
fn partition(world: &mut World, number: usize) {
    let faults: [fn(&mut World, usize); 4] = [World::cut, World::cut_incoming, World::cut_outgoing, World::freeze];
    pick(world, &faults)(world, number);
}

fn has_reported(world: &World, task: skep_base::types::ObjectId) -> bool {
    world.state().task(task).is_none_or(|task| task.status.state >= TaskState::Starting)
}

/// Troubles that are over before a node is declared down.
fn passing_troubles(world: &mut World) {
    for _ in 0..5 {
        let number = 1 + world.random.below(NODES) as usize;
        partition(world, number);
        let step_ms = pick(world, &CLOCK_STEPS_MS);
        world.step_clock(step_ms);
        world.run(DOWN_AFTER_MS / 2);
        world.change_leader(2 * DOWN_AFTER_MS);
        world.restart_daemon(1 + number % NODES as usize);
        world.run(2 * DOWN_AFTER_MS + 5000);
        world.reconnect(number);
        world.run(100);
    }
}

/// Returns how many tasks were restarted in place, or with `boots_alone` how many have resumed after a boot.
fn explore(seed: u64, boots_alone: bool) -> u64 {
    let mut world = World::new(seed, NODES.into());
    let history = WorkloadWrite::UpdateCluster {
        heartbeat_period_ms: None,
        task_history_limit: Some(pick(&mut world, &[0, 2, 5])),
        if_version: None,
    };
    world.try_write(history).unwrap();
    for number in 1..=NODES as usize {
        world.equip(number);
    }
    if boots_alone {
        // The last node waits for a leader after a boot.
        for number in 1..NODES as usize {
            world.let_boot_alone(number);
        }
    }
    world.create_secret("key");
    for name in NETWORKS {
        renew_network(&mut world, name);
    }
    world.trouble = pick(&mut world, &[0, 5, 20]);
    world.has_early_successors = !seed.is_multiple_of(2);
    let mut specs = BTreeMap::new();
    for _ in 0..75 {
        if world.random.below(5) < 2 {
            random_write(&mut world, &mut specs)
        } else if boots_alone && world.random.below(3) == 0 {
            random_boot(&mut world)
        } else {
            random_fault(&mut world)
        }
        let pause_ms = pick(&mut world, &[0, 3, 10, 30, 300, 3000]);
        world.run(pause_ms);
    }
    if seed.is_multiple_of(4) {
        world.remove_node(NODES as usize);
    }
    for number in 1..=NODES as usize {
        world.node(number).power = Power::On;
        world.reconnect(number);
    }
    world.trouble = 0;
    world.has_early_successors = false;
    world.settle();
    updates_have_ended(&world.state());
    replaces_nothing(&mut world, 1, passing_troubles);

    // Whatever has happened, a good spec on good nodes converges.
    for number in 1..=NODES as usize {
        world.change_node(number, |node| node.spec.availability = Availability::Active);
    }
    let good = |(name, spec): (&&str, &Spec)| {
        Spec::new(name, spec.0.mode).runs(if spec.0.mode.is_job() {
            Program::Exit { after_ms: 1, code: 0 }
        } else {
            SERVE
        })
    };
    let state = world.state();
    let current = specs
        .keys()
        .map(|name| (name, Spec(state.services().find(|it| it.spec.annotations.name == *name).unwrap().spec.clone())));
    let healed: Vec<Spec> = current.map(|(name, spec)| good((name, &spec)).env("A=1").env("B=2")).collect();
    for spec in &healed {
        // The healed spec has no volume.
        let service = spec.0.annotations.name.clone();
        world
            .try_write(WorkloadWrite::UpdateConfirmed { service, spec: spec.0.clone().into(), if_version: None })
            .unwrap();
    }
    world.settle();
    for spec in &healed {
        let summary = world.summary(&spec.0.annotations.name);
        assert_eq!(
            (&summary.tasks, &summary.update),
            (&Convergence::Converged, &Convergence::Converged),
            "{summary:?}"
        );
        assert_eq!(
            if spec.0.mode.is_job() { summary.completed } else { summary.up_to_date },
            summary.desired,
            "{summary:?}"
        );
    }
    let reordered = |spec: &Spec| spec.clone().container(|container| container.env.reverse()).label("team", "a");
    replaces_nothing(&mut world, 5, |world| {
        for spec in &healed {
            world.update(&reordered(spec));
        }
    });
    if boots_alone { world.checker.outages.resumptions } else { world.checker.outages.restarts }
}

#[test]
fn random_runs_keep_every_promise() {
    check(false, 1);
}

#[test]
fn random_runs_keep_every_promise_on_nodes_that_boot_alone() {
    check(true, 2);
}

/// Returns the seeds for one in `share` of the runs that are asked for.
pub fn seeds(share: u64) -> std::ops::Range<u64> {
    let number = |name| std::env::var(name).ok().map(|value| value.parse::<u64>().unwrap());
    let count = number("SKEP_SIM_SEEDS").unwrap_or(20).div_ceil(share);
    number("SKEP_SIM_SEED").map_or(0..count, |seed| seed..seed + 1)
}

fn check(boots_alone: bool, share: u64) {
    let seeds = seeds(share);
    let mut failed = Vec::new();
    let mut restarts = 0;
    for seed in seeds.clone() {
        match std::panic::catch_unwind(|| explore(seed, boots_alone)) {
            Ok(count) => restarts += count,
            Err(_) => failed.push(seed),
        }
        if failed.len() == 5 {
            break;
        }
    }
    assert!(failed.is_empty(), "these seeds failed: {failed:?}; run one with SKEP_SIM_SEED");
    assert!(restarts > 0 || seeds.count() < 10, "no run has restarted a task in place");
}
