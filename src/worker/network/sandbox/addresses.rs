//! Chooses the address of a container on its link to the host. No I/O.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use skep_base::sys::error::Context as _;

/// A free address in the subnet that the node's `used` addresses are in, or else in one that overlaps nothing `foreign`.
///
/// The choice follows `random`, because a removed container holds its address until the kernel has freed its namespace,
/// and because several nodes may share a machine.
pub fn choose(used: &BTreeSet<Ipv4Addr>, foreign: &[Ipv4Net], random: u64) -> io::Result<Ipv4Addr> {
    // Routes to single addresses are those to containers, and do not take the subnet.
    let is_free = |subnet: &Ipv4Net| {
        foreign.iter().all(|other| {
            !other.contains(&router(subnet.addr())) && (other.prefix_len() == 32 || !subnet.contains(other))
        })
    };
    let mut subnets = used.first().into_iter().chain(&SUBNETS).map(|address| subnet_of(*address));
    let subnet = subnets.find(is_free).context("every subnet for containers overlaps a network of the node")?;
    let hosts = subnet.hosts().skip(1);
    let skipped = (random % 4096) as usize;
    let is_unused = |address: &Ipv4Addr| !used.contains(address) && !foreign.contains(&Ipv4Net::from(*address));
    hosts.clone().skip(skipped).chain(hosts).find(is_unused).context(format!("the subnet {subnet} is full"))
}

/// The host's address on the link to the container with this address.
pub fn router(address: Ipv4Addr) -> Ipv4Addr {
    Ipv4Addr::from_bits(subnet_of(address).addr().to_bits() + 1)
}

fn subnet_of(address: Ipv4Addr) -> Ipv4Net {
    Ipv4Net::new_assert(address, 20).trunc()
}

/// Private ranges that Docker and the overlays reach last, and then the range for benchmarks.
const SUBNETS: [Ipv4Addr; 5] = [
    Ipv4Addr::new(172, 29, 224, 0),
    Ipv4Addr::new(172, 27, 208, 0),
    Ipv4Addr::new(10, 253, 192, 0),
    Ipv4Addr::new(192, 168, 240, 0),
    Ipv4Addr::new(198, 19, 176, 0),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_avoids_the_networks_of_the_host_and_other_containers() {
        let check = |used: &[&str], foreign: &[&str], random, expected: &str| {
            let used = used.iter().map(|it| it.parse().unwrap()).collect();
            let foreign: Vec<_> = foreign.iter().map(|it| it.parse().unwrap()).collect();
            assert_eq!(choose(&used, &foreign, random).unwrap().to_string(), expected);
        };
        check(&[], &[], 4095, "172.29.224.2");
        check(&["172.29.224.2"], &["172.29.224.3/32"], 0, "172.29.224.4");
        check(&[], &["172.29.230.0/24"], 0, "172.27.208.2");
        check(&[], &["172.16.0.0/12", "10.0.0.0/8"], 1, "192.168.240.3");
        check(&["10.253.192.9"], &[], 0, "10.253.192.2");
    }
}
