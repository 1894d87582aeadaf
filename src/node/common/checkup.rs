//! Runs `skep doctor` once a day, and says which of its results the swarm must announce.
//!
//! It is the command itself, so an alert and an operator on the node cannot disagree. Every failure of the node counts,
//! unless the leader finds it anyway. A warning counts only if it is in [`WARNINGS`]: most are advice about a choice.
//!
//! A healthy node reports that once after its start, which removes an earlier report and otherwise writes nothing.

use serde::Deserialize;

use skep_base::outbound::printable_up_to;
use skep_base::sys::time::wall_ms;
use skep_base::types::finding::Impact;
use skep_base::types::workload::checkup::{Checkup, FailedCheck, REBOOT_CHECK};
use skep_base::types::workload::disk::Disk;
use skep_base::types::workload::instance::Instance;
use skep_base::types::{NodeId, Status};
use skep_worker::tasks::Doctor;

/// Checks one node, and reports when the results change.
pub struct Checker {
    node: NodeId,
    instance: Option<Instance>,
    doctor: Doctor,
    is_installed: bool,
    results: Results,
    /// The names of the failed checks that the leader has; `None` while that is not known.
    stored: Option<Vec<String>>,
    /// When a report was last refused, by the wall clock.
    refused_ms: u64,
}

impl Checker {
    pub fn new(node: NodeId, instance: Option<Instance>, mut doctor: Doctor, is_installed: bool) -> Self {
        if !is_installed {
            // Only an installed daemon lacks the privileges for the checks. Any other must not start a shim for them.
            doctor.executors.clear();
        }
        Self { node, instance, doctor, is_installed, results: Results::new(wall_ms()), stored: None, refused_ms: 0 }
    }

    /// Runs the checks if they are due, which blocks for seconds, and calls `send` if there is news.
    ///
    /// The `disks` were just measured. A read-only one is reported at once, because it may keep the checks from running.
    pub fn step(&mut self, disks: &[Disk], send: impl FnOnce(&Checkup) -> Result<(), Status>) {
        let now_ms = wall_ms();
        if self.results.is_due(now_ms) {
            let found = self.examine();
            self.results.record(now_ms, found);
        }

        let mut failed: Vec<FailedCheck> =
            disks.iter().find(|disk| disk.is_read_only).map(read_only).into_iter().collect();
        // A restart must not end the alert of a check that has not run again.
        if failed.is_empty() && self.results.confirmed.is_none() && self.stored.is_none() {
            return;
        }
        failed.extend(self.results.confirmed.iter().flatten().cloned());
        failed.truncate(MAX_REPORTED);
        // Only the names are compared, because a detail may have numbers that change all the time.
        let names = Some(names_of(&failed));
        if self.stored == names || now_ms.abs_diff(self.refused_ms) < RESEND_MS {
            return;
        }
        match send(&Checkup { node: self.node, instance: self.instance, failed }) {
            Ok(()) => self.stored = names,
            Err(status) => {
                debug!("cannot report the node's checks: {status}");
                self.stored = None;
                self.refused_ms = now_ms;
            }
        }
    }

    fn examine(&self) -> Vec<FailedCheck> {
        // A node that is part of another program may have no skep binary.
        if self.doctor.program.is_none() {
            return Vec::new();
        }
        let json = self.doctor.examine().map_err(|status| status.message);
        let rows = json.and_then(|json| serde_json::from_str::<Vec<Row>>(&json).map_err(|error| error.to_string()));
        match rows {
            Ok(rows) => select(&rows, self.is_installed),
            Err(why) => vec![failed_check("doctor", "cannot run its daily checks", &why)],
        }
    }
}

/// Decides when the checks run, and which of their results count.
struct Results {
    /// When the checks last ran, or else when the node started. It is the wall clock, which the deadlines follow too.
    checked_ms: u64,
    /// What the last run has found.
    latest: Vec<FailedCheck>,
    /// What the last two runs have both found. It is `None` until that is known.
    confirmed: Option<Vec<FailedCheck>>,
    /// Whether the last run has found something new, so that the next one follows at once.
    is_in_doubt: bool,
}

impl Results {
    const fn new(now_ms: u64) -> Self {
        Self { checked_ms: now_ms, latest: Vec::new(), confirmed: None, is_in_doubt: false }
    }

    fn is_due(&self, now_ms: u64) -> bool {
        let is_sound = self.confirmed.is_some() && self.latest.is_empty();
        self.is_in_doubt || now_ms.abs_diff(self.checked_ms) >= if is_sound { DAY_MS } else { RECHECK_MS }
    }

    fn record(&mut self, now_ms: u64, found: Vec<FailedCheck>) {
        let known = names_of(&self.latest);
        let repeated: Vec<FailedCheck> = found.iter().filter(|check| known.contains(&check.name)).cloned().collect();
        self.is_in_doubt = !self.is_in_doubt && repeated.len() < found.len();
        if !self.is_in_doubt {
            self.confirmed = Some(repeated);
        }
        self.checked_ms = now_ms;
        self.latest = found;
    }
}

/// One result in the JSON of `skep doctor`.
#[derive(Deserialize)]
struct Row {
    check: String,
    scope: String,
    level: String,
    what: String,
}

/// Returns the first result of each check that needs a person.
fn select(rows: &[Row], is_installed: bool) -> Vec<FailedCheck> {
    let mut failed = Vec::new();
    for row in rows {
        let name = row.check.as_str();
        if row.scope != "node" || row.level == "ok" || FOUND_BY_LEADER.contains(&name) {
            continue;
        }
        if name == REBOOT_CHECK {
            // The updates of a laptop on which somebody tries skep are not the swarm's concern.
            failed.extend(is_installed.then(|| reboot(&row.what)));
        } else if let Some((_, predicate)) = WARNINGS.iter().find(|(check, _)| *check == name) {
            failed.push(failed_check(name, predicate, &row.what));
        } else if row.level != "warn" {
            failed.push(failed_check(name, &format!("fails the check \"{name}\""), &row.what));
        }
    }
    failed.dedup_by(|one, other| one.name == other.name);
    failed
}

fn failed_check(name: &str, predicate: &str, detail: &str) -> FailedCheck {
    FailedCheck {
        name: name.to_owned(),
        impact: Impact::Degraded,
        predicate: predicate.to_owned(),
        hint: "`skep doctor --all` says what to do".to_owned(),
        detail: printable_up_to(detail, MAX_DETAIL_CHARS),
    }
}

fn reboot(detail: &str) -> FailedCheck {
    let hint = "`skep cluster reboot USER@HOST...` reboots machines one at a time".to_owned();
    FailedCheck { impact: Impact::Notice, hint, ..failed_check(REBOOT_CHECK, "needs a reboot", detail) }
}

fn read_only(disk: &Disk) -> FailedCheck {
    let predicate = format!("cannot write to the disk of {}", disk.contents());
    let hint = "`dmesg` on that node shows the error; check the file system, and reboot".to_owned();
    FailedCheck { hint, ..failed_check("disk-space", &predicate, &format!("{} is read-only", disk.path)) }
}

fn names_of(checks: &[FailedCheck]) -> Vec<String> {
    checks.iter().map(|check| check.name.clone()).collect()
}

/// The checks whose failures have findings of their own, which come sooner.
const FOUND_BY_LEADER: [&str; 5] = ["daemon", "state", "tunnel", "https", "disk-space"];
/// The checks whose warnings lead to a failure unless somebody acts.
const WARNINGS: [(&str, &str); 5] = [
    ("certificate", "has not renewed its certificate"),
    ("clock", "disagrees with another manager about the time"),
    ("executor", "cannot start tasks"),
    ("conntrack", "is running out of tracked connections"),
    ("log-size", "has a Raft log that keeps growing"),
];
const DAY_MS: u64 = 86_400_000;
/// The pause after a start, and while a check fails. It is below the default alert delay, so that a failure which is over by
/// then sends no message.
const RECHECK_MS: u64 = 4 * 60_000;
const RESEND_MS: u64 = 30_000;
/// These two keep a report within the size of its record.
const MAX_REPORTED: usize = 6;
const MAX_DETAIL_CHARS: usize = 200;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_and_deadlines_of_the_node_are_announced_and_advice_is_not() {
        let rows = [
            ("engine", "node", "warn"),
            ("forwarding", "node", "fail"),
            ("forwarding", "node", "fail"),
            ("reboot", "node", "warn"),
            ("https", "node", "fail"),
            ("quorum", "swarm", "fail"),
            ("clock", "node", "ok"),
            ("certificate", "node", "warn"),
            ("directory", "node", "damage"),
        ];
        let rows = rows.map(|(check, scope, level)| Row {
            check: check.to_owned(),
            scope: scope.to_owned(),
            level: level.to_owned(),
            what: String::new(),
        });
        assert_eq!(names_of(&select(&rows, true)), ["forwarding", "reboot", "certificate", "directory"]);
        assert_eq!(names_of(&select(&rows, false)), ["forwarding", "certificate", "directory"]);
    }

    #[test]
    fn a_failure_counts_when_it_is_seen_twice_and_is_then_checked_every_few_minutes() {
        let mut results = Results::new(0);
        let mut now_ms = 0;
        for (pause_ms, fails, confirmed) in [
            (RECHECK_MS, true, None),
            (0, false, Some(0)),
            (DAY_MS, true, Some(0)),
            (0, true, Some(1)),
            (RECHECK_MS, true, Some(1)),
            (RECHECK_MS, false, Some(0)),
            (DAY_MS, false, Some(0)),
        ] {
            now_ms += pause_ms;
            assert!(results.is_due(now_ms) && (pause_ms == 0 || !results.is_due(now_ms - 1)), "at {now_ms}");
            results.record(now_ms, if fails { vec![reboot("")] } else { Vec::new() });
            assert_eq!(results.confirmed.as_ref().map(Vec::len), confirmed, "at {now_ms}");
        }
    }
}
