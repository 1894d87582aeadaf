//! Decides which hosts the proxy's TCP connections need probed. Reads no clock and does no I/O.
//!
//! A new TCP connection tests its backend's host by itself, so short connections that succeed need no probes. A host is probed
//! while it has an open connection, which would not show its loss. It is also probed after a failed attempt, until the probes
//! have had time for a verdict.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use skep_base::sys::time::Instant;

/// What the TCP connections have lately done with each host.
#[derive(Debug, Default)]
pub struct Demand {
    /// The number of open connections, which is never zero.
    open: BTreeMap<IpAddr, usize>,
    last_failures: BTreeMap<IpAddr, Instant>,
}

impl Demand {
    pub fn on_open(&mut self, host: IpAddr) {
        *self.open.entry(host).or_default() += 1;
    }

    pub fn on_close(&mut self, host: IpAddr) {
        let Some(count) = self.open.get_mut(&host) else { return };
        *count -= 1;
        if *count == 0 {
            self.open.remove(&host);
        }
    }

    pub fn on_failure(&mut self, host: IpAddr, now: Instant) {
        self.last_failures.insert(host, now);
    }

    pub fn forget_old_failures(&mut self, now: Instant) {
        self.last_failures.retain(|_, at| now.since(*at) < SUSPICION);
    }

    /// Returns the hosts that need probes. A host may come twice.
    pub fn hosts(&self) -> impl Iterator<Item = &IpAddr> {
        self.open.keys().chain(self.last_failures.keys())
    }
}

/// A host is probed for so long after a failed attempt. A verdict takes less than half of it.
const SUSPICION: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_probed_while_it_has_a_connection_and_for_a_while_after_a_failure() {
        let host = IpAddr::from([192, 0, 2, 1]);
        let start = Instant::default();
        let mut demand = Demand::default();
        demand.on_open(host);
        demand.on_open(host);
        demand.on_close(host);
        assert_eq!(demand.hosts().next(), Some(&host));
        demand.on_close(host);
        assert_eq!(demand.hosts().next(), None);

        demand.on_failure(host, start);
        demand.forget_old_failures(start + SUSPICION / 2);
        assert_eq!(demand.hosts().next(), Some(&host));
        demand.forget_old_failures(start + SUSPICION);
        assert_eq!(demand.hosts().next(), None);
    }
}
