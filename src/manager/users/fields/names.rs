//! Decides which DNS names a deployer may not use on its stack's network, once another stack has joined that network.
//!
//! In this file, a *guest* is a service of another stack that is attached to the network. A guest's tasks resolve every
//! name on the network. A deployer could give its own service the name of a guest's database or mail server, and would
//! then receive the guest's passwords. So only an admin may use such names. A deployer may use all other names, so a
//! shared proxy or monitor on the network does not keep it from adding services.

use std::collections::BTreeSet;

use super::{Inventory, stack_of};
use skep_base::types::ObjectId;
use skep_base::types::object::ServiceSpec;

/// The DNS names that other stacks' services may rely on, for one network that those services have joined.
pub(super) struct ForeignNames {
    /// The DNS names that the guests can resolve, in lower case. A guest is a service of another stack that has joined
    /// this network. The set has the name, the aliases and the host name of each service outside the deployer's stack
    /// that shares a network with a guest.
    names: BTreeSet<String>,
    /// The prefix `STACK_` of each guest's stack, in lower case. The names of that stack's future services will begin
    /// with this prefix.
    prefixes: BTreeSet<String>,
}

impl ForeignNames {
    /// Collects the names that the guests of `network` may rely on. A guest is a service that is attached to `network`,
    /// and does not belong to `stack`. Returns `None` if the network has no guest.
    pub fn of(swarm: &dyn Inventory, stack: &str, network: ObjectId) -> Option<Self> {
        let all_specs = swarm.all_services().into_iter().map(|service| &service.spec);
        let foreign_specs: Vec<&ServiceSpec> =
            all_specs.filter(|spec| stack_of(&spec.annotations.labels) != Some(stack)).collect();

        // Find the guests. Collect all networks that they are attached to, and the name prefixes of their stacks.
        let mut guest_networks = BTreeSet::new();
        let mut prefixes = BTreeSet::new();
        for spec in &foreign_specs {
            let is_guest = spec.task.networks.iter().any(|attachment| attachment.target == network);
            if !is_guest {
                continue;
            }
            guest_networks.extend(spec.task.networks.iter().map(|attachment| attachment.target));
            if let Some(guest_stack) = stack_of(&spec.annotations.labels) {
                prefixes.insert(prefix(guest_stack));
            }
        }
        if guest_networks.is_empty() {
            return None;
        }

        // Drop a prefix that this stack's own names have too.
        // The stack `shop_db` must be able to use `shop_db_web`, even if the stack `shop` has joined its network.
        let own_prefix = prefix(stack);
        prefixes.retain(|guest_prefix| !own_prefix.starts_with(guest_prefix));

        // Collect the names that other stacks' services have on the guests' networks.
        let mut names = BTreeSet::new();
        for spec in foreign_specs {
            for attachment in &spec.task.networks {
                if guest_networks.contains(&attachment.target) {
                    names.insert(spec.annotations.name.to_lowercase());
                    names.extend(attachment.aliases.iter().map(|alias| alias.to_lowercase()));
                    names.extend(spec.task.container().map(|container| container.hostname.to_lowercase()));
                }
            }
        }
        Some(Self { names, prefixes })
    }

    /// Returns whether a service from another stack may rely on this name to reach something outside this stack.
    ///
    /// A name with a dot always counts, because it could be a host on the internet. So does a name with a template.
    pub fn may_include(&self, name: &str) -> bool {
        let name = name.to_lowercase();
        name.contains('.')
            || name.contains("{{")
            || self.names.contains(&name)
            || self.prefixes.iter().any(|prefix| name.starts_with(prefix))
    }
}

fn prefix(stack: &str) -> String {
    format!("{}_", stack.to_lowercase())
}
