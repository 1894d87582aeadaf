//! Sends each peer a full-sized echo request through the tunnel, and also a small one unless the last was answered. WireGuard itself
//! reports no failure.

use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use socket2::Socket;

use super::device::Namespace;
use super::peers::Loss;
use skep_base::sys::icmp::{self, ECHO_REQUEST};
use skep_base::types::NodeId;
use skep_base::types::workload::tunnel::{Fault, address};

pub const TICK: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub struct Probes {
    socket: Option<Socket>,
    peers: BTreeMap<Ipv4Addr, (NodeId, Health)>,
    /// The size of the large requests.
    mtu: u32,
}

/// Counts ticks, so a thread that was held up takes nobody for silent.
#[derive(Debug, Default)]
struct Health {
    /// The requests since the last reply of any size, and since the last large one.
    unanswered: u32,
    large_unanswered: u32,
    has_answered: bool,
    /// `unanswered` when the peer was last given up.
    lost_at: u32,
    /// It has answered for the first time, or after a silence.
    is_back: bool,
    /// Its first request has had no answer for a whole tick.
    is_late: bool,
}

impl Probes {
    /// Asks new peers at once.
    pub fn set(&mut self, namespace: &Namespace, nodes: impl Iterator<Item = NodeId>, mtu: u32) -> io::Result<()> {
        if self.socket.is_none() {
            self.socket = Some(namespace.enter(icmp::open)?);
        }
        let mut before = std::mem::take(&mut self.peers);
        if std::mem::replace(&mut self.mtu, mtu) != mtu {
            before.clear();
        }
        for node in nodes {
            let known = before.remove(&address(node));
            if known.is_none() {
                self.ask(address(node), true);
            }
            self.peers.insert(address(node), known.unwrap_or((node, Health::default())));
        }
        Ok(())
    }

    pub fn tick(&mut self) {
        self.read_replies();
        for (_, health) in self.peers.values_mut() {
            health.asked();
        }
        for (address, (_, health)) in &self.peers {
            self.ask(*address, health.needs_small());
        }
    }

    pub fn read_replies(&mut self) {
        let (Some(mut socket), mut packet) = (self.socket.as_ref(), [0; 128]) else { return };
        for _ in 0..MAX_REPLIES {
            let Ok(length) = socket.read(&mut packet) else { break };
            if let Some((_, health)) = icmp::replier(&packet[..length]).and_then(|it| self.peers.get_mut(&it)) {
                health.answered(length == packet.len());
            }
        }
    }

    pub fn verdict(&self, node: NodeId) -> Option<Result<(), Fault>> {
        self.peers.get(&address(node))?.1.verdict()
    }

    /// Whether the device is worth a look. To be called once for each tick.
    pub fn take_news(&mut self) -> bool {
        self.read_replies();
        self.peers.values_mut().map(|(_, health)| usize::from(health.take_news())).sum::<usize>() > 0
    }

    /// The peers that are late with their first answer, and those that have been silent for long, each again after as long.
    pub fn take_lost(&mut self) -> BTreeMap<NodeId, Loss> {
        self.peers.values_mut().filter_map(|(node, health)| Some((*node, health.take_loss()?))).collect()
    }

    fn ask(&self, address: Ipv4Addr, needs_small: bool) {
        let Some(socket) = &self.socket else { return };
        let mut large = ECHO_REQUEST.to_vec();
        large.resize(self.mtu.saturating_sub(IP_HEADER_BYTES) as usize, 0);
        for request in needs_small.then_some(&ECHO_REQUEST[..]).into_iter().chain([&large[..]]) {
            // A probe that cannot leave is not answered, and traffic would fare no better.
            let _ = socket.send_to(request, &SocketAddr::from((address, 0)).into());
        }
    }
}

impl Health {
    const fn asked(&mut self) {
        self.unanswered = self.unanswered.saturating_add(1);
        // While no size is answered, nothing is learnt about the MTU.
        if self.unanswered == 1 {
            self.large_unanswered = self.large_unanswered.saturating_add(1);
        }
    }

    /// After [`Self::asked`]. A small request tells a silent peer from a path that drops large packets.
    const fn needs_small(&self) -> bool {
        !self.has_answered || self.unanswered > 1 || self.large_unanswered > 1
    }

    /// A peer that has just failed to answer may do so by the fault of this node's device. Of one that is back, WireGuard may have
    /// learnt a new address. One that is lost must be added anew.
    const fn take_news(&mut self) -> bool {
        self.is_late = !self.has_answered && self.unanswered == 1;
        std::mem::replace(&mut self.is_back, false) || self.is_late || self.unanswered == 2 || self.is_lost()
    }

    const fn answered(&mut self, is_large: bool) {
        self.is_back |= self.unanswered > 1 || is_large && !self.has_answered;
        self.unanswered = 0;
        self.lost_at = 0;
        if is_large {
            self.large_unanswered = 0;
            self.has_answered = true;
        }
    }

    const fn verdict(&self) -> Option<Result<(), Fault>> {
        match self {
            Self { unanswered: FAULT_TICKS.., .. } => Some(Err(Fault::Silent)),
            Self { large_unanswered: FAULT_TICKS.., .. } => Some(Err(Fault::MtuTooLarge)),
            Self { has_answered: true, .. } => Some(Ok(())),
            _ => None,
        }
    }

    const fn is_lost(&self) -> bool {
        self.unanswered - self.lost_at >= LOSS_TICKS
    }

    const fn take_loss(&mut self) -> Option<Loss> {
        if self.is_lost() {
            self.lost_at = self.unanswered;
            return Some(Loss::Lasting);
        }
        if std::mem::replace(&mut self.is_late, false) { Some(Loss::Early) } else { None }
    }
}

/// WireGuard repeats a handshake after 5 s, and the first one is lost if the peer does not know this node yet.
const FAULT_TICKS: u32 = 7;
/// Longer than the 15 s after which WireGuard itself begins a new handshake.
const LOSS_TICKS: u32 = 15;
const IP_HEADER_BYTES: u32 = 20;
const MAX_REPLIES: usize = 65_536;

#[cfg(test)]
mod tests {
    use super::*;

    /// A tick for each letter: the peer answers `a`ll requests, the `s`mall one, or `n`one.
    /// Returns the verdict, the losses, the looks at the device, and the small requests.
    fn check(ticks: &str) -> (Option<Result<(), Fault>>, usize, usize, usize) {
        let mut health = Health::default();
        let mut losses = 0;
        let mut looks = 0;
        let mut small = 0;
        for tick in ticks.chars() {
            health.asked();
            small += usize::from(health.needs_small());
            if health.needs_small() && tick != 'n' {
                health.answered(false);
            }
            if tick == 'a' {
                health.answered(true);
            }
            looks += usize::from(health.take_news());
            losses += usize::from(health.take_loss() == Some(Loss::Lasting));
        }
        (health.verdict(), losses, looks, small)
    }

    #[test]
    fn a_peer_that_answers_costs_one_request_a_tick_and_no_look_at_the_device() {
        let costs = |ticks: &str| (check(ticks).2, check(ticks).3);
        assert_eq!(["a", "aaaaaaaa", "aannaaaa"].map(costs), [(1, 1), (1, 1), (3, 3)]);
        assert_eq!([14, 15, 30].map(|count| costs(&"n".repeat(count)).0), [2, 3, 4]);
    }

    #[test]
    fn a_missing_first_answer_is_an_early_loss_once() {
        let mut health = Health::default();
        let losses = [(); 3].map(|()| {
            health.asked();
            health.take_news();
            health.take_loss()
        });
        assert_eq!(losses, [Some(Loss::Early), None, None]);
    }

    #[test]
    fn a_fault_takes_several_ticks_and_ends_with_one_answer() {
        assert_eq!(
            ["nnnnnn", "s", "annnnnn", "nnnnnnna"].map(|it| check(it).0),
            [None, None, Some(Ok(())), Some(Ok(()))]
        );
        assert_eq!(
            ["annnnnnn", "assssssss"].map(|it| check(it).0),
            [Some(Err(Fault::Silent)), Some(Err(Fault::MtuTooLarge))]
        );
        assert_eq!(check("annnnnnnns").0, Some(Ok(())), "an outage says nothing of the MTU");
        assert_eq!([14, 15, 30].map(|count| check(&"n".repeat(count)).1), [0, 1, 2]);
    }
}
