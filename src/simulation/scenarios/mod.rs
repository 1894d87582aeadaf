//! What users rely on, one story a test. The checkers run throughout each of them.

use super::check::{replaces_nothing, updates_have_ended};
use super::spec::{GIB, Program, SERVE, Spec};
use super::world::{DOWN_AFTER_MS, World};
use skep_base::types::object::*;
use skep_base::types::workload::Convergence;
use skep_base::types::workload::wire::WorkloadWrite;

mod addresses;
mod alerts;
mod awaited_restarts;
mod boot_alone;
mod boot_order;
mod clocks;
mod compose;
mod control;
mod default_pins;
mod deployers;
mod deploys;
mod docker_socket;
mod early_successors;
mod encryption;
mod events;
mod exclusive;
mod existing_data;
mod failed_updates;
mod gaps;
mod given_volumes;
mod hostnames;
mod jobs;
mod loading;
mod mounted_certificates;
mod moves;
mod networks;
mod nodes;
mod one_off;
mod outages;
mod overview;
mod own_facts;
mod placement;
mod port_labels;
mod power_cuts;
mod pulls;
mod reboots;
mod records;
mod restarts;
mod revisions;
mod routes;
mod scale;
mod scheduled_jobs;
mod shutdowns;
mod spare_images;
mod standby;
mod symptoms;
mod tools;
mod unattended;
mod unplaced;
mod updates;
mod verdicts;
mod visits;
mod volumes;
mod wording;

const CRASH: Program = Program::Exit { after_ms: 100, code: 1 };

/// A swarm in which the service has settled.
fn settled(nodes: u128, spec: &Spec) -> World {
    let mut world = World::new(1, nodes);
    world.create(spec);
    world.settle();
    world
}

fn update_status(world: &World) -> UpdateStatus {
    world.summary("a").service.update_status.unwrap()
}

fn label(world: &mut World, node: usize, key: &str, value: &str) {
    world.change_node(node, |node| drop(node.spec.annotations.labels.insert(key.to_owned(), value.to_owned())));
}

fn set_availability(world: &mut World, node: usize, availability: Availability) {
    world.change_node(node, |node| node.spec.availability = availability);
}

#[track_caller]
fn failure(convergence: Convergence) -> String {
    let Convergence::Failed { reason, task: Some(_) } = convergence else { panic!("{convergence:?}") };
    reason
}
