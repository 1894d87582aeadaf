//! `skep doctor`: checks a node's health, and suggests a fix for each problem.
//!
//! [`facts`] collects data from the control socket, the process and the data directory, which it only reads. It needs
//! no leader, no majority and not even a running manager. [`checks`] evaluates only those facts. To add a check, add a
//! row to its table. `swarm::doctor` has every node run this command. Each daemon also runs it daily, and announces
//! the failures (`checkup` in the crate `skep-node`).

mod addresses;
mod checks;
pub mod facts;
mod features;
mod host_ports;
mod kernel;
mod reboot;
mod runtimes;

pub use checks::examine;

use crate::findings::{Finding, exit, line, rows};
use skep_deploy::command::args::Common;
use skep_deploy::command::exit::Ended;
use skep_deploy::command::ui::{Text, Ui};

/// Runs `skep doctor`.
pub fn run(common: &Common, ui: &Ui) -> Ended {
    let system = rustix::system::uname();
    let host = system.nodename().to_string_lossy();
    ui.note(format!("skep: checking only this machine, {host}; `skep doctor --all` checks every node of a swarm"));
    let findings = examine(&facts::collect(common)?);
    ui.report(&rows(&findings), lines(&findings))?;
    Ok(exit(&findings))
}

/// Returns a line of text for each finding.
pub fn lines(findings: &[Finding]) -> Text {
    Text::of(findings.iter().map(line))
}
