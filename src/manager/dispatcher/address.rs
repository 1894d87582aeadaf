//! What a worker may say of where its tasks are.
//!
//! Every node's proxy connects to the address and the ports that a worker reports. A worker that connects from its address can
//! only name ports of its own machine. Any other worker is held to the task ports that the managers know
//! (`allocator::task_ports`).

use std::net::IpAddr;

use crate::constraint::host_of;
use skep_base::types::Role;
use skep_base::types::object::Node;
use skep_base::types::workload::addresses::{AddressCheck, is_relative};

/// Judges the address that a node states. `source` is where it connects from, as `host:port`.
pub fn check(role: Role, stated: &str, source: &str) -> AddressCheck {
    let ip = |address| host_of(address).split('%').next()?.parse::<IpAddr>().ok().map(|ip| ip.to_canonical());
    let stated_ip = ip(stated);
    let source_ip = ip(source);
    // A connection from the loopback is from a manager's machine, as in a swarm on one machine.
    let is_confirmed = source_ip.is_some_and(|source| source.is_loopback() || stated_ip == Some(source));
    match stated_ip {
        _ if role == Role::Manager || stated.is_empty() || is_confirmed => AddressCheck::Trusted,
        Some(ip) if is_relative(ip) => AddressCheck::Refused(stated.to_owned()),
        _ => AddressCheck::Unconfirmed,
    }
}

/// Whether a change of a node may change the backends of ingress ports and of routes.
pub fn changes_backends(old: &Node, new: &Node) -> bool {
    old.status != new.status
        || old.takes_traffic() != new.takes_traffic()
        || old.role != new.role
        || old.description.address_check() != new.description.address_check()
        || old.description.task_ports() != new.description.task_ports()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_elsewhere_cannot_state_an_address_that_is_local_to_each_node() {
        let of_worker = |stated, source| check(Role::Worker, stated, source);
        for stated in
            ["127.0.0.1", "127.9.9.9:80", "[::1]", "[::ffff:127.0.0.1]", "0.0.0.0", "169.254.7.7", "[fe80::1%2]"]
        {
            assert_eq!(of_worker(stated, "10.0.0.7:5"), AddressCheck::Refused(stated.to_owned()));
        }
        assert_eq!(of_worker("169.254.7.7", "169.254.7.8:5"), AddressCheck::Refused("169.254.7.7".to_owned()));
        assert_eq!(
            [of_worker("10.0.0.8", "10.0.0.7:5"), of_worker("w1", "10.0.0.7:5")],
            [AddressCheck::Unconfirmed, AddressCheck::Unconfirmed]
        );
        for (stated, source) in [
            ("127.0.40.1", "127.0.0.1:5"),
            ("10.0.0.7", "[::ffff:10.0.0.7]:5"),
            ("169.254.7.7", "169.254.7.7:5"),
            ("", "10.0.0.7:5"),
        ] {
            assert_eq!(of_worker(stated, source), AddressCheck::Trusted, "{stated}");
        }
        assert_eq!(check(Role::Manager, "127.0.0.1:4242", ""), AddressCheck::Trusted);
    }
}
