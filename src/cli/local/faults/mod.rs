//! `skep local faults`: cuts off each node, crashes each, crashes all, and measures the outages.
//!
//! A target is a site, a published port, the user's command, or a service. `targets` finds and visits them, `trial` causes one fault,
//! `timeline` measures an outage, and `table` prints the result.
//!
//! Invariant: the command leaves a whole cluster, also after a signal or a failure.

mod table;
mod targets;
mod timeline;
mod trial;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use self::table::Finding;
use self::targets::Target;
use self::trial::{Fault, RETURN_MS};
use super::cluster::{Cluster, Done, OrFail as _, require_programs};
use super::processes::in_parallel;
use super::{commands, context, partitions, starting};
use skep_base::sys::time::monotonic;
use skep_base::types::Code;
use skep_deploy::command::exit::Failure;

/// Returns the exit code.
pub fn run(cluster: &Cluster, command: &[String]) -> Done<u8> {
    commands::require_machines(cluster)?;
    require_programs(&[("curl", "curl")])?;
    let _lock = cluster.lock()?;
    if let Some(node) = cluster.nodes().iter().find(|node| !node.is_running() || node.is_cut() || node.is_frozen()) {
        let hint = format!("make the cluster whole with `{0} heal` and `{0} up`", cluster.as_root());
        return Err(Failure::refused(Code::Unavailable, format!("{} is stopped or cut off", node.name)).with_hint(hint));
    }
    let Some(observer) = cluster.working_manager(None) else {
        let hint = format!("`{} status` shows the nodes", cluster.name());
        return Err(Failure::refused(Code::Unavailable, "no manager has a leader").with_hint(hint));
    };
    if !command.is_empty() {
        context::renew(&observer)?;
    }
    let targets = targets::find(&observer, command)?;
    let labels: Vec<&str> = targets.iter().map(|target| target.label.as_str()).collect();
    cluster.ui.note(format!("watching: {}", labels.join(", ")));

    let interrupt = Interrupt::watch()?;
    let findings = try_faults(cluster, &targets, &interrupt);
    if interrupt.signal().is_some() {
        cluster.ui.note("making the cluster whole again");
    }
    // A further Ctrl-C ends the programs that an attempt runs.
    let restarted = restore(cluster).or_else(|_| restore(cluster)).or_else(|_| restore(cluster));
    let restored = restarted.and_then(|()| in_parallel(&cluster.nodes(), starting::require_ready));
    if let Some(signal) = interrupt.signal() {
        return restored.map(|_| 128 + signal);
    }
    report(cluster, &targets, &findings?)?;
    restored.map(|_| 0)
}

fn try_faults(cluster: &Cluster, targets: &[Target], interrupt: &Interrupt) -> Done<Vec<Finding>> {
    let mut faults: Vec<Fault> = cluster.names().into_iter().map(Fault::Cut).collect();
    faults.extend(cluster.names().into_iter().map(Fault::Crash).chain([Fault::CrashAll]));
    let mut findings = Vec::new();
    for (index, fault) in faults.iter().enumerate() {
        interrupt.check()?;
        cluster.ui.note(format!("[{}/{}] {fault}", index + 1, faults.len()));
        let outcomes = trial::run(cluster, targets, fault, interrupt)?;
        let has_lost = outcomes.iter().any(|outcome| outcome.is_lost);
        findings.push((fault.clone(), outcomes));
        // Later faults would show the same loss again.
        if has_lost {
            break;
        }
    }
    Ok(findings)
}

/// Prints the result, and fails if something has not come back.
fn report(cluster: &Cluster, targets: &[Target], findings: &[Finding]) -> Done {
    cluster.ui.note("");
    cluster.ui.report(&table::json(targets, findings), table::text(targets, findings))?;
    let Some((fault, outcomes)) = findings.last() else { return Ok(()) };
    let lost = targets.iter().zip(outcomes).filter(|(_, outcome)| outcome.is_lost);
    let labels: Vec<&str> = lost.map(|(target, _)| target.label.as_str()).collect();
    if labels.is_empty() {
        return Ok(());
    }
    let why = format!("after `{fault}`, this did not come back within {} s: {}", RETURN_MS / 1000, labels.join(" "));
    Err(failed(why, "all nodes run again; `skep service why SERVICE` says more".to_owned()))
}

/// Ends all cuts, and starts each node that is off.
fn restore(cluster: &Cluster) -> Done {
    partitions::heal(cluster)?;
    let flags = starting::remembered_flags(cluster);
    in_parallel(&cluster.nodes(), |node| starting::power_on(node).and_then(|_| starting::launch(node, &flags)))
        .map(drop)
}

/// Remembers a signal, so that the command can make the cluster whole before it ends.
struct Interrupt(Arc<AtomicUsize>);

impl Interrupt {
    fn watch() -> Done<Self> {
        let received = Arc::new(AtomicUsize::new(0));
        for signal in [SIGINT, SIGTERM, SIGHUP] {
            signal_hook::flag::register_usize(signal, received.clone(), signal as usize)
                .or_fail("cannot watch signals")?;
        }
        Ok(Self(received))
    }

    fn signal(&self) -> Option<u8> {
        u8::try_from(self.0.load(Relaxed)).ok().filter(|signal| *signal > 0)
    }

    fn check(&self) -> Done {
        self.signal().map_or(Ok(()), |_| Err(Failure::internal("interrupted")))
    }
}

/// Returns the failure for something that has not come back.
fn failed(why: String, hint: String) -> Failure {
    Failure { code: FAILED, ..Failure::internal(why).with_hint(hint) }
}

fn now_ms() -> u64 {
    monotonic().as_nanos() / 1_000_000
}

/// The code of a failure with which the command exits with 7.
pub const FAILED: &str = "Failed";
