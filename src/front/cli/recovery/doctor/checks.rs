//! The checks. They read no clock and no files: all input comes from [`Facts`].

use super::facts::{Facts, ManagerFacts};
use crate::base::types::api::StatusReport;

mod backups;
mod containers;
mod daemon;
mod disk;
mod https;
mod paths;
mod ports;
mod raft;
mod tunnel;

/// The severity of a finding, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The check passed.
    Ok,
    /// The node works, but is at risk.
    Warn,
    /// Something does not work.
    Fail,
    /// Data is damaged.
    Damage,
}

impl Severity {
    /// The name used in JSON output.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Warn => "warn",
            Self::Fail => "fail",
            Self::Damage => "damage",
        }
    }
}

/// What one check found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The check's name: stable, for scripts.
    pub check: &'static str,
    pub severity: Severity,
    /// What the check observed.
    pub text: String,
    /// The suggested fix, or empty.
    pub hint: String,
}

/// A finding without its check's name: severity, text and hint.
type Found = (Severity, String, String);

/// A check returns its findings, or none if it does not apply.
type Check = fn(&Facts) -> Vec<Found>;

/// Every check, in output order.
const CHECKS: [(&str, Check); 37] = [
    ("daemon", daemon::daemon),
    ("stopped", daemon::stopped),
    ("version", daemon::version),
    ("state", daemon::state),
    ("warnings", daemon::warnings),
    ("own-address", daemon::own_address),
    ("executor", daemon::executor),
    ("engine", containers::engine),
    ("memory", containers::memory),
    ("traffic", daemon::traffic),
    ("paths", paths::nodes),
    ("forwarding", paths::forwarding),
    ("tunnel", tunnel::tunnel),
    ("ports", ports::published),
    ("https", https::https),
    ("backups", backups::backups),
    ("task-ports", ports::task_ports),
    ("subnets", ports::subnets),
    ("addresses", ports::node_addresses),
    ("voters", raft::voters),
    ("quorum", raft::quorum),
    ("members", raft::members),
    ("lag", raft::lag),
    ("clock", raft::clock),
    ("elections", raft::elections),
    ("alarm", raft::alarm),
    ("certificate", daemon::certificate),
    ("disk-space", disk::disk_space),
    ("disk-sync", disk::disk_sync),
    ("disk-stall", disk::disk_stall),
    ("log-size", disk::log_size),
    ("log", disk::log),
    ("queues", daemon::queues),
    ("directory", disk::directory),
    ("permissions", disk::permissions),
    ("open-files", daemon::open_files),
    ("token", daemon::token),
];

/// Runs every check.
pub fn examine(facts: &Facts) -> Vec<Finding> {
    let run = |(check, run): (&'static str, Check)| {
        let finding = move |(severity, text, hint)| Finding { check, severity, text, hint: for_machine(facts, hint) };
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
) -> impl Iterator<Item = &'a crate::base::types::api::RaftEvent> {
    manager.diagnosis.events.iter().filter(move |event| event.kind == kind && event.age_ms < HOUR_MS)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
