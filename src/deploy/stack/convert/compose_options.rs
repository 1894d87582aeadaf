//! Collects the options that make a service behave as it would under Docker Compose.
//!
//! The options are kept beside the spec, and are not applied here. The module `existing` decides later which services
//! get Compose's behaviour.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use super::Converter;
use crate::stack::node::{Location, Node};
use crate::syntax::ports;
use skep_base::types::Status;
use skep_base::types::labels::DISCONNECT_WAIT;
use skep_base::types::object::{PortConfig, ServiceSpec};
use skep_manager::settings;

/// The facts about a service that are in its Compose file, but cannot be seen in its spec.
#[derive(Clone, Default)]
pub struct ComposeOptions {
    /// The ports of the spec for which the file names no mode.
    pub ports_without_mode: BTreeSet<PortConfig>,
    pub addresses: Vec<FixedAddress>,
    /// Whether the file sets `deploy.update_config.order`. If so, `skep up` does not apply its default order.
    pub has_update_order: bool,
    /// Whether the file sets the label `skep.disconnect.wait`, which `skep up` then keeps.
    pub has_disconnect_wait: bool,
}

/// The `ipv4_address` of a service on one network.
#[derive(Clone)]
pub struct FixedAddress {
    pub location: Location,
    /// The network's name in the swarm.
    pub network: String,
    pub address: Ipv4Addr,
}

impl Converter<'_> {
    /// Reads the options of `service`, which was converted to `spec`. Returns `None` outside Compose's dialect.
    pub(super) fn compose_options(&self, service: &Node, spec: &ServiceSpec) -> Result<Option<ComposeOptions>, Status> {
        if !self.is_compose {
            return Ok(None);
        }
        let ports_without_mode = ports_without_mode(service, spec)?;
        let addresses = self.fixed_addresses(service)?;

        let has_update_order = service.at_path(&["deploy", "update_config", "order"]).is_some();
        let has_disconnect_wait = service.at_path(&["deploy", "labels", DISCONNECT_WAIT.key]).is_some();
        Ok(Some(ComposeOptions { ports_without_mode, addresses, has_update_order, has_disconnect_wait }))
    }

    /// Returns each `ipv4_address` that is set under the `networks` of `service`.
    fn fixed_addresses(&self, service: &Node) -> Result<Vec<FixedAddress>, Status> {
        let mut addresses = Vec::new();
        let Some(networks) = service.get("networks") else { return Ok(addresses) };
        for (network_key, attachment) in networks.map()? {
            let Some(node) = attachment.get("ipv4_address") else { continue };
            if node.is_empty_text() {
                continue;
            }
            let Some(network) = self.networks.get(network_key) else { continue };
            let address = node.parse(|text| text.parse().map_err(|_| "expected an IPv4 address".to_owned()))?;
            addresses.push(FixedAddress { location: node.location.clone(), network: network.name.clone(), address });
        }
        Ok(addresses)
    }

    /// Shortens a name from a Compose file to the swarm's `limit`. The short name ends in a hash of the full name.
    ///
    /// This rule must never change, because existing objects are found by these names.
    pub(super) fn fitted(&self, name: String, limit: usize) -> String {
        if !self.is_compose || name.len() <= limit || !name.is_ascii() {
            return name;
        }
        let short_hash = xxhash_rust::xxh3::xxh3_64(name.as_bytes()) >> 32;
        let suffix = format!("-{short_hash:08x}");
        let prefix = &name[..limit - suffix.len()];
        format!("{prefix}{suffix}")
    }
}

/// Returns the ports of `spec` that have no `mode` in the file. `service` is the service's mapping in the file.
fn ports_without_mode(service: &Node, spec: &ServiceSpec) -> Result<BTreeSet<PortConfig>, Status> {
    // Collect the published number and the protocol of each port that has a mode in the file.
    let mut ports_with_mode = BTreeSet::new();
    for port in service.optional_list("ports")? {
        if port.get("mode").is_some()
            && let Some(published) = port.get("published")
            && let Ok(number) = published.integer::<u32>()
        {
            let protocol = match port.get("protocol") {
                Some(node) => node.parse(ports::protocol).unwrap_or_default(),
                None => Default::default(),
            };
            ports_with_mode.insert((number, protocol));
        }
    }

    let has_no_mode = |port: &&PortConfig| !ports_with_mode.contains(&(port.published_port, port.protocol));
    Ok(settings::ports(spec).iter().filter(has_no_mode).cloned().collect())
}

/// The longest name of a service or a network. The name is used as a DNS label, which has at most 63 characters.
pub(super) const MAX_NAME_LENGTH: usize = 63;
/// The longest name of a secret or a config. The name is not a DNS label, and the swarm allows one more character.
pub(super) const MAX_DATA_NAME_LENGTH: usize = 64;
