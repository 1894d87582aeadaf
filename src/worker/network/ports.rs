//! The ports that tasks listen on.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::RangeInclusive;
use std::time::Duration;

use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::error::Context as _;
use skep_base::sys::time::Instant;
use skep_base::types::object::{PortConfig, Protocol, PublishMode};

/// The node's ports that tasks have, or had until recently.
#[derive(Debug, Default)]
pub struct TaskPorts {
    /// `None` while a task has the port; else when it was released.
    used: BTreeMap<u32, Option<Instant>>,
}

impl TaskPorts {
    /// Returns `wanted` with the port that the task must listen on as each `published_port`. A target has one port for all
    /// its protocols and modes, because one variable names it.
    ///
    /// A task that is restarted in place gets its `former` ports again, unless another task has them.
    pub fn assign(
        &mut self,
        wanted: &[PortConfig],
        former: &[PortConfig],
        range: &RangeInclusive<u16>,
        now: Instant,
    ) -> io::Result<Vec<PortConfig>> {
        let mut by_target = BTreeMap::new();
        for port in wanted {
            if port.protocol == Protocol::Sctp {
                bail!("cannot publish port {}: SCTP is not supported", port.target_port);
            }
            let is_fixed = port.publish_mode == PublishMode::Host && port.published_port != 0;
            if is_fixed && *by_target.entry(port.target_port).or_insert(port.published_port) != port.published_port {
                bail!("a process cannot publish target port {} on two host ports", port.target_port);
            }
        }
        for port in former {
            let is_drawn = wanted.iter().any(|it| is_same_mapping(it, port));
            if is_drawn && self.used.get(&port.published_port) != Some(&None) {
                by_target.entry(port.target_port).or_insert(port.published_port);
            }
        }
        let mut assigned: Vec<PortConfig> = Vec::new();
        for port in wanted {
            let published_port = match by_target.get(&port.target_port) {
                Some(number) => *number,
                None => self.draw(range, now, |number| by_target.values().any(|taken| *taken == number))?,
            };
            by_target.insert(port.target_port, published_port);
            let port = PortConfig { published_port, ..port.clone() };
            if !assigned.iter().any(|other| is_same_mapping(other, &port)) {
                assigned.push(port);
            }
        }
        self.hold(&assigned);
        Ok(assigned)
    }

    pub fn hold(&mut self, ports: &[PortConfig]) {
        self.used.extend(ports.iter().map(|port| (port.published_port, None)));
    }

    pub fn release(&mut self, ports: &[PortConfig], now: Instant) {
        self.used.extend(ports.iter().map(|port| (port.published_port, Some(now))));
    }

    /// A random free port. A proxy with an old list may still connect to a port that was released recently, so such a port
    /// is taken only if there is no other, the oldest first.
    fn draw(&self, range: &RangeInclusive<u16>, now: Instant, is_taken: impl Fn(u32) -> bool) -> io::Result<u32> {
        let skipped = OsEntropy.next_u64() as usize % range.len().max(1);
        let rotated = range.clone().skip(skipped).chain(range.clone().take(skipped));
        let is_free = |port: &u16| !is_taken(u32::from(*port)) && can_bind(*port);
        let is_rested = |port: &u16| match self.used.get(&u32::from(*port)) {
            Some(released) => released.is_some_and(|released| now.since(released) >= REUSE_DELAY),
            None => true,
        };
        let oldest = || {
            let released = range.clone().filter_map(|port| Some(((*self.used.get(&u32::from(port))?)?, port)));
            let mut released: Vec<(Instant, u16)> = released.collect();
            released.sort_unstable();
            released.into_iter().map(|(_, port)| port).find(is_free)
        };
        let port = rotated.filter(is_rested).find(is_free).or_else(oldest);
        port.map(u32::from).context(format!("no free port in --task-ports {}-{}", range.start(), range.end()))
    }
}

fn is_same_mapping(one: &PortConfig, other: &PortConfig) -> bool {
    (one.protocol, one.target_port, one.publish_mode) == (other.protocol, other.target_port, other.publish_mode)
}

fn can_bind(port: u16) -> bool {
    let address = (Ipv4Addr::UNSPECIFIED, port);
    TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok()
}

const REUSE_DELAY: Duration = Duration::from_secs(600);

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::workload::addresses::DEFAULT_TASK_PORTS;

    fn port(protocol: Protocol, target_port: u32, publish_mode: PublishMode, published_port: u32) -> PortConfig {
        PortConfig { name: String::new(), protocol, target_port, published_port, publish_mode }
    }

    #[test]
    fn each_target_gets_one_port() {
        let wanted = [
            port(Protocol::Tcp, 53, PublishMode::Ingress, 53),
            port(Protocol::Tcp, 53, PublishMode::Ingress, 5353),
            port(Protocol::Udp, 53, PublishMode::Ingress, 53),
            port(Protocol::Tcp, 80, PublishMode::Host, 8080),
            port(Protocol::Tcp, 81, PublishMode::Host, 0),
        ];
        let assigned = TaskPorts::default().assign(&wanted, &[], &DEFAULT_TASK_PORTS, Instant::default()).unwrap();
        let numbers: Vec<u16> = assigned.iter().map(|port| port.published_port as u16).collect();
        let [tcp, udp, fixed, free] = numbers[..] else { panic!("{assigned:?}") };
        assert_eq!((udp, fixed), (tcp, 8080));
        assert!(tcp != free && DEFAULT_TASK_PORTS.contains(&tcp) && DEFAULT_TASK_PORTS.contains(&free));
    }

    #[test]
    fn a_restarted_task_gets_its_port_again_unless_another_has_it() {
        let mut ports = TaskPorts::default();
        let now = Instant::default();
        let wanted = [port(Protocol::Tcp, 80, PublishMode::Ingress, 80)];
        let former = ports.assign(&wanted, &[], &DEFAULT_TASK_PORTS, now).unwrap();
        assert_ne!(ports.assign(&wanted, &former, &DEFAULT_TASK_PORTS, now).unwrap(), former);
        ports.release(&former, now);
        assert_eq!(ports.assign(&wanted, &former, &DEFAULT_TASK_PORTS, now).unwrap(), former);
    }

    #[test]
    fn a_released_port_is_reused_only_when_no_other_is_free() {
        let mut ports = TaskPorts::default();
        let now = Instant::default();
        let range = 19_000..=19_007;
        let wanted = [port(Protocol::Tcp, 80, PublishMode::Ingress, 80)];
        let first = ports.assign(&wanted, &[], &range, now).unwrap();
        ports.release(&first, now);
        let later: Vec<_> = std::iter::from_fn(|| ports.assign(&wanted, &[], &range, now).ok()).collect();
        assert_eq!(later.iter().position(|assigned| *assigned == first), Some(later.len() - 1));
        assert_eq!(
            ports.assign(&wanted, &[], &range, now).unwrap_err().to_string(),
            "no free port in --task-ports 19000-19007"
        );
    }
}
