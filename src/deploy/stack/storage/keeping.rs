//! Keeps a deploy from separating a stack's services from their data. This takes two steps: `keep_data` runs before
//! the plan is made, and `KeptData::complete` runs afterwards.

use super::owners::mounts;
use super::past::EarlierDeploys;
use super::places::{Placer, Places};
use super::{Facts, StoragePlan, losses};
use crate::stack::node::Warnings;
use crate::stack::{Action, Stack, Step, Swarm};
use skep_base::types::object::Service;
use skep_base::types::workload::volumes::paths::{Absence, StackData};
use skep_base::types::workload::volumes::{self, STACK_LABEL};
use skep_base::types::{Code, Kind, Status};
use skep_manager::volumes::stacks::data_mounts;
use skep_transport::client::ClientError;

/// What `keep_data` has read and decided.
#[derive(Default)]
pub struct KeptData {
    pub(super) facts: Facts,
    pub(super) past: EarlierDeploys,
    pub(super) places: Places,
}

/// Who deploys, and from where.
#[derive(Clone, Copy)]
pub struct Origin {
    /// Whether the client acts as a deployer, who is a user with the right to change only certain stacks.
    pub is_deployer: bool,
    pub vantage: Vantage,
}

/// Where the client runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Vantage {
    /// It is connected to a control socket on its own machine.
    Node,
    /// It reaches the swarm over the network, although it may still be on a node.
    Remote,
    /// It is on the host of a local cluster. The machines see its files, but stand for servers that do not have them.
    HostOfMachines,
}

impl Swarm<'_> {
    /// Turns the relative paths that `stack` mounts into absolute paths on the nodes. It writes nothing to the swarm.
    pub(in crate::stack) fn keep_data(
        &mut self,
        stack: &mut Stack,
        services: &[Service],
        origin: Origin,
        warnings: &mut Warnings,
    ) -> Result<KeptData, ClientError> {
        if !stack.is_compose() && !has_mounts(stack, services) {
            return Ok(KeptData::default());
        }

        let mut facts = self.read_facts_for_origin(stack, origin)?;
        let records = self.read_path_records()?;
        let past = EarlierDeploys::new(&stack.name, services, records);
        self.ask_about_relative_paths(stack, &past, &mut facts);

        // Choose the paths, and write them into the stack's mounts.
        let places = Placer { stack, past: &past, facts: &facts }.decide(warnings).map_err(ClientError::Refused)?;
        places.apply(stack, warnings);
        Ok(KeptData { facts, past, places })
    }

    /// Reads what the swarm knows about its nodes and claims, and adds who deploys and from where.
    fn read_facts_for_origin(&mut self, stack: &Stack, origin: Origin) -> Result<Facts, ClientError> {
        let mut facts = Facts::read_all(self.client, stack, self.timeout)?;
        let system = rustix::system::uname();
        let client_hostname = system.nodename().to_string_lossy();
        let has_hostname_of_node = facts.nodes.iter().any(|node| node.description.hostname == client_hostname);
        // A Mac is never a node, although its virtual machine may have the same name.
        facts.is_on_node = match origin.vantage {
            Vantage::Node => true,
            Vantage::Remote => cfg!(node) && has_hostname_of_node,
            Vantage::HostOfMachines => false,
        };
        facts.ignores_checkout = origin.vantage == Vantage::HostOfMachines;
        facts.is_of_deployer = origin.is_deployer;
        Ok(facts)
    }

    /// Reads each stack's record of its paths.
    fn read_path_records(&mut self) -> Result<Vec<StackData>, ClientError> {
        let records = self.client.records::<StackData>("", false, self.timeout)?;
        Ok(records.into_iter().map(|record| record.value).collect())
    }

    /// Asks the nodes about each absolute path that a relative path of the stack might stand for. The answers are added
    /// to `facts`.
    fn ask_about_relative_paths(&mut self, stack: &Stack, past: &EarlierDeploys, facts: &mut Facts) {
        let (names, is_anywhere) = Placer { stack, past, facts }.paths_to_ask_about();
        facts.ask_for_paths(self.client, stack, names, is_anywhere, self.timeout);
    }
}

/// Returns whether `steps` create the service `name`, or replace its tasks.
fn gets_new_tasks(name: &str, steps: &[Step]) -> bool {
    match steps.iter().find(|step| step.kind == Kind::Service && step.name == name) {
        Some(step) => step.replaces_tasks || step.action() == Action::Create,
        None => false,
    }
}

/// Returns whether any service of `stack` has a mount. Both the deployed `services` and the Compose files count.
fn has_mounts(stack: &Stack, services: &[Service]) -> bool {
    let all_specs = services.iter().map(|service| &service.spec);
    let deployed_specs = all_specs.filter(|spec| spec.annotations.labels.get(STACK_LABEL) == Some(&stack.name));
    let declared_specs = stack.services.iter().map(|service| &service.spec);
    deployed_specs.chain(declared_specs).any(|spec| mounts(spec).next().is_some())
}

impl KeptData {
    /// Completes `plan` with the losses that the user must confirm, and with the stack's record. It also adds a refusal
    /// if new tasks would start on a claimed path whose data has vanished.
    ///
    /// `facts` has the nodes' answers about the final mounts.
    pub fn complete(
        self,
        plan: &mut StoragePlan,
        stack: &Stack,
        steps: &[Step],
        facts: &Facts,
        warnings: &mut Warnings,
    ) {
        plan.losses = losses::losses(stack, &self.past, &self.places, &self.facts);
        plan.losses.extend(losses::of_anonymous_volumes(stack, facts));
        plan.is_notable |= !plan.losses.is_empty();
        plan.moved_paths = self.places.moves.into_keys().collect();
        plan.record = self.places.record;

        // Vanished data is a refusal if the service gets new tasks, and otherwise only a warning.
        for service in &stack.services {
            let labels = &service.spec.annotations.labels;
            let starts_tasks = gets_new_tasks(&service.spec.annotations.name, steps);
            let kept_mounts = data_mounts(&service.spec, |mount| !volumes::is_disposable(labels, mount));
            for mount in kept_mounts {
                let Some((absence, hostname)) = facts.absence(&mount.name) else { continue };
                if starts_tasks {
                    let error = service.location.error(absence.describe(&mount.name, hostname));
                    let refusal = Status { code: Code::FailedPrecondition, ..error };
                    plan.refusals.push(refusal.with_hint(Absence::hint(&mount.name, hostname)));
                } else {
                    warnings.push(absence.explain(&mount.name, hostname));
                }
            }
        }
    }

    /// Returns whether the checkout has files at `source`, while a task may mount that path on another machine. It is
    /// false for a source that the files give as an absolute path, because that names a path on the node.
    pub fn goes_stale(&self, stack: &Stack, plan: &StoragePlan, source: &str) -> bool {
        let facts = &self.facts;
        let name = volumes::path_name(&stack.name, source);
        let is_pinned_here = facts.claim(&name).is_some_and(|claim| claim.node == facts.here)
            || plan.claims.iter().any(|claim| claim.name == name && claim.node == facts.here);
        let runs_here = facts.is_on_node && (is_pinned_here || facts.nodes.len() == 1);
        facts.own_paths.contains(source) && !runs_here
    }

    /// Records in `facts` which mounted paths have files in the client's project directory. This also records where the
    /// client has those files, because the client's path can differ from the node's path.
    pub fn note_own_files(&self, facts: &mut Facts) {
        facts.own_paths.extend(self.places.own_files.keys().cloned());
        facts.checkout_paths.clone_from(&self.places.own_files);
    }
}
