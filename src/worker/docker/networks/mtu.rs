//! The MTU that the gateway network should have.

use std::net::IpAddr;

use crate::docker::engine::{Engine, EngineError, if_found, text};
use crate::network::routes::{default_routes, routing_table};
use skep_base::types::workload::network::MTU_OPTION;
use skep_transport::links;

/// The least of `dockerd --mtu`, the links with one of the node's `own` addresses, and the links of default routes.
pub fn usable(engine: &Engine, own: &[IpAddr]) -> Result<u32, EngineError> {
    let default_bridge = if_found(engine.call("GET", "/networks/bridge", None))?.unwrap_or_default();
    let of_engine = text(&default_bridge["Options"][MTU_OPTION]).parse().ok();
    // Without `ip` no overlay can be built, and the task says so.
    let links = links::list().unwrap_or_default();
    let table = routing_table();
    let routes = default_routes(&table);
    let uplinks = links
        .iter()
        .filter(|link| own.iter().any(|address| link.has_address(*address)) || routes.contains(&link.ifname.as_str()));
    Ok(uplinks.map(|link| link.mtu).chain(of_engine).filter(|mtu| *mtu > 0).fold(ETHERNET, u32::min))
}

/// The engine's default for a network.
pub const ETHERNET: u32 = 1500;
