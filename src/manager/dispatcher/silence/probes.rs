//! Decides when a manager probes a machine, and how long the machine has been silent. Reads no clock and does no I/O.
//!
//! It counts ticks and not time, so a manager that was frozen blames nobody. A firewall may drop all probes, so a silence counts
//! only after an answer, and only for a minute. A machine that is really lost is down by then.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// The addresses of the machines to probe, each with a TCP port.
pub type Targets = BTreeMap<IpAddr, u16>;

#[derive(Debug, Default)]
pub struct ProbeSchedule {
    hosts: BTreeMap<IpAddr, Host>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Probe {
    pub address: SocketAddr,
    /// Whether to try a TCP connection besides the ICMP echo. It is for networks that drop ICMP.
    pub needs_tcp: bool,
}

/// How long a machine has ignored its probes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Silence {
    /// Machines that are lost together reach [`Self::Long`] up to two seconds apart. By then all have at least this state.
    Short,
    Long,
}

#[derive(Debug, Default)]
struct Host {
    port: u16,
    ticks_to_probe: u32,
    /// Counts the probes since the last answer. It is `None` while the machine is not known to answer.
    unanswered: Option<u32>,
}

impl ProbeSchedule {
    /// Sets the machines, and keeps what is known of those that stay.
    pub fn set_targets(&mut self, targets: &Targets) {
        self.hosts.retain(|address, _| targets.contains_key(address));
        for (address, port) in targets {
            self.hosts.entry(*address).or_default().port = *port;
        }
    }

    /// Returns the probes to send. Call it once in a [`TICK`].
    pub fn tick(&mut self) -> Vec<Probe> {
        let mut probes = Vec::new();
        for (address, host) in &mut self.hosts {
            host.ticks_to_probe = host.ticks_to_probe.saturating_sub(1);
            if host.ticks_to_probe > 0 {
                continue;
            }
            probes.push(Probe { address: SocketAddr::new(*address, host.port), needs_tcp: host.unanswered != Some(0) });
            host.unanswered = host.unanswered.map(|count| count + 1).filter(|count| *count <= PROBES_TO_GIVE_UP);
            host.ticks_to_probe = if host.unanswered.is_some() { 1 } else { UNKNOWN_TICKS };
        }
        probes
    }

    pub fn on_answer(&mut self, address: IpAddr) {
        if let Some(host) = self.hosts.get_mut(&address) {
            host.unanswered = Some(0);
            host.ticks_to_probe = ANSWERING_TICKS;
        }
    }

    /// Notes that this manager had no socket for a probe. That says nothing against the machine, so its silence no longer counts.
    pub fn on_unsent(&mut self, address: IpAddr) {
        if let Some(host) = self.hosts.get_mut(&address) {
            host.unanswered = None;
        }
    }

    /// Returns the machines that have stopped answering. Call it after the answers of a tick.
    pub fn silences(&self) -> BTreeMap<IpAddr, Silence> {
        let mut silences = BTreeMap::new();
        for (address, host) in &self.hosts {
            let unanswered = host.unanswered.unwrap_or(0);
            if unanswered >= PROBES_TO_SHORT {
                silences.insert(*address, if unanswered >= PROBES_TO_LONG { Silence::Long } else { Silence::Short });
            }
        }
        silences
    }
}

pub const TICK: Duration = Duration::from_millis(250);
/// The ticks from an answer to the next probe. Unanswered probes follow in each tick.
const ANSWERING_TICKS: u32 = 8;
const UNKNOWN_TICKS: u32 = 40;
const PROBES_TO_SHORT: u32 = 12;
/// A link that loses 20 % of the packets in each direction loses 36 % of the probes. It loses 24 in a row once in 10^10 tries.
const PROBES_TO_LONG: u32 = 24;
const PROBES_TO_GIVE_UP: u32 = 240;
/// A silence counts for this long.
pub const LONGEST_SILENCE: Duration = TICK.saturating_mul(PROBES_TO_GIVE_UP);
