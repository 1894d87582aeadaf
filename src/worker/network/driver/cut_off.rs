//! Keeps the containers that may not call out from opening connections through their link to the host.
//!
//! Such a container has that link only for its ports, so the link carries only replies. The rules are on the host, where the
//! container cannot change them, and they exist before the link does. A built-in container has a link of its own. The
//! containers of an engine share a second gateway network.

use std::collections::BTreeSet;

use crate::linux::net::{has_chain, nft};
use crate::network::firewall::rules::{self, CHECK};
use crate::network::overlay::names::{closed_gateway_bridge, node_tag};
use crate::network::sandbox::host_end;
use crate::network::state::{NetworkErrors, NetworkState};
use skep_base::types::NodeId;

#[derive(Debug, Default)]
pub struct CutOffRules {
    /// The links in the host's rules; `None` if they are unknown.
    links: Option<BTreeSet<String>>,
}

impl CutOffRules {
    /// Returns an error for each task that must be cut off, if the rules cannot be loaded.
    pub fn apply(&mut self, state: &NetworkState) -> NetworkErrors {
        let wanted = closed_links(state);
        if self.links.as_ref() == Some(&wanted) {
            return NetworkErrors::new();
        }
        let is_needless = wanted.is_empty() && !has_chain(&table(state.node), CHECK);
        let loaded = if is_needless { Ok(()) } else { nft(&script(state.node, &wanted)) };
        self.links = loaded.is_ok().then_some(wanted);
        let Err(error) = loaded else { return NetworkErrors::new() };
        let error = format!("cannot cut it off from the outside, which needs nftables and root: {error}");
        state.cut_off.iter().map(|task| (*task, error.clone())).collect()
    }

    /// Makes the next [`Self::apply`] restore the rules, which a reload of the host's firewall deletes.
    pub fn recheck(&mut self, node: NodeId) {
        self.links.take_if(|links| !links.is_empty() && !has_chain(&table(node), CHECK));
    }
}

fn closed_links(state: &NetworkState) -> BTreeSet<String> {
    let link = |task| match state.sandboxes.get(task) {
        Some(sandbox) => Some(host_end(state.node, sandbox.gateway?)),
        None => Some(closed_gateway_bridge(state.node)),
    };
    state.cut_off.iter().filter_map(link).collect()
}

/// A rejection ends a program's attempt at once, where a dropped packet would make it wait for its time limit.
fn script(node: NodeId, links: &BTreeSet<String>) -> String {
    let Some(links) = rules::set(links.iter().map(|link| format!("\"{link}\""))) else {
        return rules::remove(&table(node));
    };
    let check = ["ct direction reply accept", "ct state new reject with icmpx admin-prohibited", "drop"];
    let from_container = format!("iifname {links} jump {CHECK}");
    // Before version 28, Docker lets a neighbour that uses the node as its router connect to a container's own address.
    let untranslated = format!("oifname {links} ct state new ct status & dnat == 0 drop");
    let chains = [
        (CHECK, "", check.map(str::to_owned).into()),
        ("input", "filter hook input priority -20", vec![from_container.clone()]),
        ("forward", "filter hook forward priority -20", vec![from_container, untranslated]),
    ];
    rules::replace(&table(node), &chains)
}

fn table(node: NodeId) -> String {
    format!("inet skep-{}-closed", node_tag(node))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::state::Sandbox;
    use skep_base::types::ObjectId;

    #[test]
    fn only_the_links_of_the_tasks_that_are_cut_off_are_closed() {
        let sandbox = |last| Sandbox { gateway: Some([10, 1, 0, last].into()), ..Sandbox::default() };
        let mut state = NetworkState { cut_off: [ObjectId(1)].into(), ..NetworkState::default() };
        assert_eq!(closed_links(&state), [closed_gateway_bridge(state.node)].into());
        state.sandboxes = [(ObjectId(1), sandbox(1)), (ObjectId(2), sandbox(3))].into();
        assert_eq!(closed_links(&state), [host_end(state.node, [10, 1, 0, 1].into())].into());
    }
}
