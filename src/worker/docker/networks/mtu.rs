//! The MTU that the gateway network should have.

use std::net::IpAddr;

use crate::base::types::workload::network::MTU_OPTION;
use crate::worker::docker::engine::{Engine, EngineError, if_found, text};
use crate::worker::network::overlay;

/// The least of `dockerd --mtu`, the links with one of the node's `own` addresses, and the links of default routes.
pub fn usable(engine: &Engine, own: &[IpAddr]) -> Result<u32, EngineError> {
    let default_bridge = if_found(engine.call("GET", "/networks/bridge", None))?.unwrap_or_default();
    let of_engine = text(&default_bridge["Options"][MTU_OPTION]).parse().ok();
    // Without `ip` no overlay can be built, and the task says so.
    let links = overlay::links().unwrap_or_default();
    let table = std::fs::read_to_string("/proc/thread-self/net/route").unwrap_or_default();
    let routes = default_routes(&table);
    let uplinks = links
        .iter()
        .filter(|link| own.iter().any(|address| link.has_address(*address)) || routes.contains(&link.ifname.as_str()));
    Ok(uplinks.map(|link| link.mtu).chain(of_engine).filter(|mtu| *mtu > 0).fold(ETHERNET, u32::min))
}

/// The links of the default routes in `/proc/net/route`.
fn default_routes(table: &str) -> Vec<&str> {
    let mut links = Vec::new();
    for line in table.lines() {
        if let [link, "00000000", _, _, _, _, _, "00000000", ..] = Vec::from_iter(line.split_whitespace())[..] {
            links.push(link);
        }
    }
    links
}

/// The engine's default for a network.
pub const ETHERNET: u32 = 1500;

#[cfg(test)]
mod tests {
    #[test]
    fn the_default_routes_are_found() {
        let table = "Iface\tDestination\tGateway\tFlags\tRefCnt\tUse\tMetric\tMask\tMTU\tWindow\tIRTT\n\
                     ens4\t00000000\t0100800A\t0003\t0\t0\t100\t00000000\t0\t0\t0\n\
                     docker0\t000011AC\t00000000\t0001\t0\t0\t0\t0000FFFF\t0\t0\t0\n";
        assert_eq!(super::default_routes(table), ["ens4"]);
    }
}
