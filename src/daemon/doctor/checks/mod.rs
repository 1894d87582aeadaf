//! The checks. They read no clock and no files: all input comes from [`Facts`].

use super::facts::{Facts, ManagerFacts};
use crate::findings::{Finding, Scope, Severity};
use skep_base::types::api::StatusReport;

mod containers;
mod daemon;
mod disk;
mod features;
mod kernel;
mod paths;
mod ports;
mod raft;
mod tunnel;

/// A finding without its check's name: severity, text and hint.
type Found = (Severity, String, String);

/// A check returns its findings, or none if it does not apply.
type Check = fn(&Facts) -> Vec<Found>;

/// Every check, in output order.
const CHECKS: [(&str, Scope, Check); 48] = [
    ("daemon", Scope::Node, daemon::daemon),
    ("stopped", Scope::Node, daemon::stopped),
    ("version", Scope::Node, daemon::version),
    ("state", Scope::Node, daemon::state),
    ("warnings", Scope::Node, daemon::warnings),
    ("own-address", Scope::Node, daemon::own_address),
    ("executor", Scope::Node, daemon::executor),
    ("engine", Scope::Node, containers::engine),
    ("memory", Scope::Node, containers::memory),
    ("traffic", Scope::Node, daemon::traffic),
    ("paths", Scope::Node, paths::nodes),
    ("forwarding", Scope::Node, paths::forwarding),
    ("kernel", Scope::Node, kernel::features),
    ("neighbours", Scope::Node, kernel::neighbours),
    ("conntrack", Scope::Node, kernel::connections),
    ("reboot", Scope::Node, kernel::reboot),
    ("tunnel", Scope::Node, tunnel::own),
    ("tunnel", Scope::Swarm, tunnel::others),
    ("ports", Scope::Node, ports::published),
    ("https", Scope::Node, features::own_entry),
    ("firewall", Scope::Node, features::firewall),
    ("https", Scope::Swarm, features::https),
    ("backups", Scope::Node, features::restic),
    ("backups", Scope::Swarm, features::backups),
    ("alerts", Scope::Swarm, features::open_alerts),
    ("receivers", Scope::Swarm, features::receivers),
    ("task-ports", Scope::Node, ports::task_ports),
    ("subnets", Scope::Swarm, ports::subnets),
    ("addresses", Scope::Swarm, ports::node_addresses),
    ("placement", Scope::Swarm, features::placement),
    ("voters", Scope::Swarm, raft::voters),
    ("quorum", Scope::Swarm, raft::quorum),
    ("members", Scope::Swarm, raft::members),
    ("lag", Scope::Node, raft::lag),
    ("clock", Scope::Node, raft::clock),
    ("elections", Scope::Node, raft::elections),
    ("alarm", Scope::Swarm, raft::alarm),
    ("certificate", Scope::Node, daemon::certificate),
    ("disk-space", Scope::Node, disk::disk_space),
    ("disk-sync", Scope::Node, disk::disk_sync),
    ("disk-stall", Scope::Node, disk::disk_stall),
    ("log-size", Scope::Node, disk::log_size),
    ("log", Scope::Node, disk::log),
    ("queues", Scope::Node, daemon::queues),
    ("directory", Scope::Node, disk::directory),
    ("permissions", Scope::Node, disk::permissions),
    ("open-files", Scope::Node, daemon::open_files),
    ("token", Scope::Node, daemon::token),
];

/// Runs every check.
pub fn examine(facts: &Facts) -> Vec<Finding> {
    let run = |(check, scope, run): (&'static str, Scope, Check)| {
        let finding = move |(severity, text, hint)| Finding {
            check: check.into(),
            scope,
            severity,
            text,
            hint: for_machine(facts, hint),
        };
        run(facts).into_iter().map(finding)
    };
    CHECKS.into_iter().flat_map(run).collect()
}

/// Hints set flags with `skep run`. On an installed node that would start a second daemon, and `skep install` takes the same flags.
fn for_machine(facts: &Facts, hint: String) -> String {
    if !facts.dir.is_installed {
        return hint;
    }
    hint.replace("skep run --", "skep install --").replace("skep install --data-dir", "skep run --data-dir")
}

const MIB: u64 = 1 << 20;
const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

fn ok(text: impl Into<String>) -> Vec<Found> {
    vec![(Severity::Ok, text.into(), String::new())]
}

fn warn(text: impl Into<String>, hint: impl Into<String>) -> Vec<Found> {
    vec![(Severity::Warn, text.into(), hint.into())]
}

fn fail(text: impl Into<String>, hint: impl Into<String>) -> Vec<Found> {
    vec![(Severity::Fail, text.into(), hint.into())]
}

fn damage(text: impl Into<String>, hint: impl Into<String>) -> Vec<Found> {
    vec![(Severity::Damage, text.into(), hint.into())]
}

fn manager(facts: &Facts) -> Option<&ManagerFacts> {
    facts.manager.as_ref().ok().map(|manager| &**manager)
}

fn status(facts: &Facts) -> Option<&StatusReport> {
    manager(facts)?.status.as_ref()
}

/// Events of a kind in the last hour.
fn recent_events<'a>(
    manager: &'a ManagerFacts,
    kind: &'a str,
) -> impl Iterator<Item = &'a skep_base::types::api::RaftEvent> {
    manager.diagnosis.events.iter().filter(move |event| event.kind == kind && event.age_ms < HOUR_MS)
}

#[cfg(test)]
mod tests;
