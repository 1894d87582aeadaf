//! Looks at the machines of an upgrade, and gets the binary for each. It changes no machine.

use super::plan::{self, Candidate};
use super::target::Target;
use super::view::Swarm;
use crate::swarm::add::sources::Sources;
use skep_base::types::NodeId;
use skep_daemon::setup::VERSION;
use skep_deploy::command::exit::{Failure, refusal};
use skep_deploy::command::ui::Ui;

/// The machines that have answered, and what is wrong with the others. The first two lists have the same order.
#[derive(Default)]
pub struct Survey<'a> {
    pub targets: Vec<Target<'a>>,
    pub candidates: Vec<Candidate>,
    pub problems: Vec<Failure>,
}

impl<'a> Survey<'a> {
    /// Adds the manager on which the command runs. Nobody has named it, so it may only be the place from which machines with
    /// another processor are upgraded.
    pub fn add_this_machine(&mut self, sources: &mut Sources, ui: &Ui) {
        if let Err(failure) = Target::open(None, ui).and_then(|target| self.add(target, true, sources)) {
            ui.warn(&format!("this machine is left out: {}", failure.message));
        }
    }

    pub fn add_named(&mut self, host: &'a str, sources: &mut Sources, ui: &Ui) {
        if let Err(failure) = Target::open(Some(host), ui).and_then(|target| self.add(target, false, sources)) {
            self.note(host, failure);
        }
    }

    /// Adds a manager of the context, which may also name a machine that has left the swarm, or name one twice. The plan refuses
    /// to go on if a node stays without a machine.
    pub fn add_of_context(&mut self, host: &'a str, swarm: &Swarm, sources: &mut Sources, ui: &Ui) {
        let opened = Target::open(Some(host), ui).and_then(|target| Ok((node_of(&target, swarm)?, target)));
        match opened {
            Err(failure) => ui.warn(&format!("{host} is left out: {}", failure.message)),
            Ok((node, _)) if self.has(node) => {}
            Ok((_, target)) => {
                if let Err(failure) = self.add(target, false, sources) {
                    self.note(host, failure);
                }
            }
        }
    }

    /// Runs each binary on one of its machines, and returns the version that all have.
    pub fn version(&self) -> Result<String, Failure> {
        let mut versions: Vec<(&str, String)> = Vec::new();
        for target in &self.targets {
            let Some(binary) = &target.binary else { continue };
            let processor = binary.processor[0];
            if versions.iter().all(|(earlier, _)| *earlier != processor) {
                let version = if binary.is_own { VERSION.to_owned() } else { target.version_of(binary)? };
                versions.push((processor, version));
            }
        }
        Ok(plan::common_version(&versions)?.unwrap_or_else(|| VERSION.to_owned()))
    }

    pub fn largest_binary_bytes(&self) -> u64 {
        let binaries = self.targets.iter().filter_map(|target| target.binary.as_ref());
        binaries.map(|binary| binary.bytes.len() as u64).max().unwrap_or_default()
    }

    fn add(&mut self, mut target: Target<'a>, is_local: bool, sources: &mut Sources) -> Result<(), Failure> {
        target.binary = Some(sources.for_machine(&target.machine)?);
        let found = target.look()?;
        self.candidates.push(Candidate { host: target.host.destination.to_owned(), is_local, found });
        self.targets.push(target);
        Ok(())
    }

    fn note(&mut self, host: &str, failure: Failure) {
        self.problems.push(failure.while_attempting(|| format!("cannot upgrade {host}")));
    }

    fn has(&self, node: NodeId) -> bool {
        self.candidates.iter().any(|it| it.found.status.as_ref().is_some_and(|status| status.node_id == node))
    }
}

fn node_of(target: &Target<'_>, swarm: &Swarm) -> Result<NodeId, Failure> {
    let found = target.look()?;
    let status = plan::check_daemon(&found)?;
    if status.cluster_id != swarm.id {
        return Err(refusal("it is not a node of this swarm", ""));
    }
    Ok(swarm.member(status.node_id)?.id)
}
