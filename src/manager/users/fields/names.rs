//! The names that are an admin's on a stack's own network, because another stack has joined it.
//!
//! The tasks of such a guest resolve every name of the network. A deployer that could take the name of the guest's database,
//! or of its mail server on the internet, would receive their passwords. Names that lead the guests nowhere else stay free, so a
//! proxy or a monitor on the network keeps no deployer from adding services.

use std::collections::BTreeSet;

use super::{Inventory, stack_of};
use crate::base::types::ObjectId;
use crate::base::types::object::ServiceSpec;

/// What the services of other stacks on one network resolve elsewhere.
pub(super) struct Guests {
    /// The names of other stacks' services on all networks of the guests, in lower case.
    names: BTreeSet<String>,
    /// Each `STACK_` of a guest, in lower case. It begins the names that the guest's stack may have later.
    prefixes: BTreeSet<String>,
}

impl Guests {
    /// Returns `None` if only `stack` uses the network.
    pub fn of(swarm: &dyn Inventory, stack: &str, network: ObjectId) -> Option<Self> {
        let specs = swarm.all_services().into_iter().map(|service| &service.spec);
        let others: Vec<&ServiceSpec> =
            specs.filter(|spec| stack_of(&spec.annotations.labels) != Some(stack)).collect();
        let mut seen_networks = BTreeSet::new();
        let mut prefixes = BTreeSet::new();
        for spec in &others {
            if spec.task.networks.iter().any(|attachment| attachment.target == network) {
                seen_networks.extend(spec.task.networks.iter().map(|attachment| attachment.target));
                prefixes.extend(stack_of(&spec.annotations.labels).map(prefix));
            }
        }
        if seen_networks.is_empty() {
            return None;
        }
        // The names of the stack `shop_db` are its own, although they begin like those of a guest from `shop`.
        prefixes.retain(|other| !prefix(stack).starts_with(other));
        let mut names = BTreeSet::new();
        for spec in others {
            for attachment in spec.task.networks.iter().filter(|it| seen_networks.contains(&it.target)) {
                names.insert(spec.annotations.name.to_lowercase());
                names.extend(attachment.aliases.iter().map(|alias| alias.to_lowercase()));
                names.extend(spec.task.container().map(|container| container.hostname.to_lowercase()));
            }
        }
        Some(Self { names, prefixes })
    }

    /// Returns whether a guest may mean something else by this name. One with a dot may be any host of the internet, and a
    /// template may expand to any name.
    pub fn may_use(&self, name: &str) -> bool {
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
