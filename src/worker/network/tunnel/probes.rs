//! Sends echo requests to the peers through the tunnel, because WireGuard itself reports no failure. A full-sized request tests
//! the path's MTU, and a small one tells a silent peer from a path that drops large packets.
//!
//! A peer is asked in each tick until it answers. After that it is asked rarely, unless the tunnel is busy. A large request in each
//! tick would cost an idle node 8 GB a month for each peer.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _, Seek as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use socket2::Socket;

use super::device::Namespace;
use super::peers::Loss;
use crate::linux::usage;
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
    /// The counters of the namespace's links. An open file of `/proc/net` stays with the namespace in which it was opened.
    counters: Option<File>,
    /// The packets that had been sent when all peers were last made due.
    sent_packets: u64,
}

/// The requests that a peer gets in one tick.
#[derive(Clone, Copy, Debug, Default)]
struct Requests {
    small: bool,
    large: bool,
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
    /// The ticks until a request of each size is due, while the peer answers.
    ticks_to_small: u32,
    ticks_to_large: u32,
}

impl Probes {
    /// Asks new peers at once.
    pub fn set(&mut self, namespace: &Namespace, nodes: impl Iterator<Item = NodeId>, mtu: u32) -> io::Result<()> {
        if self.socket.is_none() {
            self.counters = Some(namespace.enter(|| File::open("/proc/thread-self/net/dev"))?);
            self.socket = Some(namespace.enter(icmp::open)?);
        }
        let mut before = std::mem::take(&mut self.peers);
        if std::mem::replace(&mut self.mtu, mtu) != mtu {
            before.clear();
        }
        for node in nodes {
            let known = before.remove(&address(node));
            if known.is_none() {
                self.ask(address(node), Requests { small: true, large: true });
            }
            self.peers.insert(address(node), known.unwrap_or((node, Health::default())));
        }
        Ok(())
    }

    pub fn tick(&mut self) {
        self.read_replies();
        // A device that was built again counts from zero.
        let sent_packets = self.read_sent_packets().unwrap_or(self.sent_packets);
        if sent_packets.abs_diff(self.sent_packets) >= BUSY_PACKETS * self.peers.len() as u64 {
            self.sent_packets = sent_packets;
            self.make_all_due();
        }
        let due: Vec<_> = self.peers.iter_mut().map(|(address, (_, health))| (*address, health.tick())).collect();
        for (address, requests) in due {
            self.ask(address, requests);
        }
    }

    /// Has the next tick send a large request to every peer.
    pub fn make_all_due(&mut self) {
        for (_, health) in self.peers.values_mut() {
            health.ticks_to_large = 0;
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

    fn read_sent_packets(&mut self) -> Option<u64> {
        let counters = self.counters.as_mut()?;
        counters.rewind().ok()?;
        let links = usage::links(&io::read_to_string(counters).ok()?);
        Some(links.into_values().map(|[_, _, _, sent_packets]| sent_packets).sum())
    }

    fn ask(&self, address: Ipv4Addr, requests: Requests) {
        let Some(socket) = &self.socket else { return };
        let destination = SocketAddr::from((address, 0)).into();
        // A probe that cannot leave is not answered, and traffic would fare no better.
        if requests.small {
            let _ = socket.send_to(&ECHO_REQUEST, &destination);
        }
        if requests.large {
            let mut large = ECHO_REQUEST.to_vec();
            large.resize(self.mtu.saturating_sub(IP_HEADER_BYTES) as usize, 0);
            let _ = socket.send_to(&large, &destination);
        }
    }
}

impl Health {
    /// Returns the requests to send in this tick, and counts them.
    const fn tick(&mut self) -> Requests {
        self.ticks_to_small = self.ticks_to_small.saturating_sub(1);
        self.ticks_to_large = self.ticks_to_large.saturating_sub(1);
        let large = self.ticks_to_large == 0 || self.unanswered > 0;
        if !large && self.ticks_to_small > 0 {
            return Requests { small: false, large: false };
        }
        self.unanswered = self.unanswered.saturating_add(1);
        // While no size is answered, nothing is learnt about the MTU.
        if large && self.unanswered == 1 {
            self.large_unanswered = self.large_unanswered.saturating_add(1);
        }
        let small = !large || !self.has_answered || self.unanswered > 1 || self.large_unanswered > 1;
        Requests { small, large }
    }

    /// A peer that has just failed to answer may do so by the fault of this node's device. Of one that is back, WireGuard may have
    /// learnt a new address. One that is lost must be added anew.
    const fn take_news(&mut self) -> bool {
        self.is_late = !self.has_answered && self.unanswered == 1;
        std::mem::replace(&mut self.is_back, false) || self.is_late || self.unanswered == 2 || self.is_lost()
    }

    const fn answered(&mut self, is_large: bool) {
        self.is_back |= self.unanswered > 1 || is_large && !self.has_answered;
        if self.unanswered > 1 {
            // After a silence, the packets may take another path.
            self.ticks_to_large = 0;
        }
        self.unanswered = 0;
        self.lost_at = 0;
        self.ticks_to_small = SMALL_TICKS;
        if is_large {
            self.ticks_to_large = LARGE_TICKS;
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
/// A peer that answers gets a small request every 30 s, and a large one every 20 minutes.
const SMALL_TICKS: u32 = 15;
const LARGE_TICKS: u32 = 600;
/// All peers get a large request whenever the tunnel has sent this many packets for each. So a busy tunnel is tested in each tick.
const BUSY_PACKETS: u64 = 200;
const IP_HEADER_BYTES: u32 = 20;
const MAX_REPLIES: usize = 65_536;

#[cfg(test)]
mod tests {
    use super::*;

    /// A tick of a busy tunnel for each letter: the peer answers `a`ll requests, the `s`mall one, or `n`one.
    /// Returns the verdict, the losses, the looks at the device, and the small requests.
    fn check(ticks: &str) -> (Option<Result<(), Fault>>, usize, usize, usize) {
        let mut health = Health::default();
        let mut losses = 0;
        let mut looks = 0;
        let mut small = 0;
        for tick in ticks.chars() {
            health.ticks_to_large = 0;
            let requests = health.tick();
            small += usize::from(requests.small);
            if requests.small && tick != 'n' {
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

    /// Lets the ticks of an idle tunnel pass, in which the peer answers requests of these sizes.
    /// Returns how many small and large ones were sent.
    fn rest(health: &mut Health, ticks: u32, answers: Requests) -> (u32, u32) {
        let mut small = 0;
        let mut large = 0;
        for _ in 0..ticks {
            let requests = health.tick();
            small += u32::from(requests.small);
            large += u32::from(requests.large);
            if requests.small && answers.small {
                health.answered(false);
            }
            if requests.large && answers.large {
                health.answered(true);
            }
        }
        (small, large)
    }

    const ALL: Requests = Requests { small: true, large: true };
    const ONLY_SMALL: Requests = Requests { small: true, large: false };

    #[test]
    fn an_idle_peer_gets_three_large_requests_an_hour() {
        let mut health = Health::default();
        assert_eq!(rest(&mut health, 1, ALL), (1, 1));
        assert_eq!(rest(&mut health, 1800, ALL), (117, 3));
        assert_eq!(health.verdict(), Some(Ok(())));
    }

    #[test]
    fn an_idle_tunnel_still_finds_a_silence_and_a_smaller_path() {
        let mut health = Health::default();
        rest(&mut health, 1, ALL);
        rest(&mut health, SMALL_TICKS + FAULT_TICKS, Requests::default());
        assert_eq!(health.verdict(), Some(Err(Fault::Silent)));

        // The path is tested at once after a silence.
        rest(&mut health, 2 * FAULT_TICKS + 2, ONLY_SMALL);
        assert_eq!(health.verdict(), Some(Err(Fault::MtuTooLarge)));

        rest(&mut health, 1, ALL);
        assert_eq!(health.verdict(), Some(Ok(())));
        rest(&mut health, LARGE_TICKS + 2 * FAULT_TICKS, ONLY_SMALL);
        assert_eq!(health.verdict(), Some(Err(Fault::MtuTooLarge)));
    }

    #[test]
    fn a_missing_first_answer_is_an_early_loss_once() {
        let mut health = Health::default();
        let losses = [(); 3].map(|()| {
            health.tick();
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
