//! Which managers to dial and when, and which connection reaches them: decisions only, no sockets, no clock.
//!
//! Every manager dials every other. Each pair therefore has two connections, and each side detects the other's failure
//! independently. A caller uses its outbound connection if that is up, and otherwise the inbound one. For Raft's urgent messages
//! both sides choose the same connection, so that a reply carries TCP's acknowledgement.
//!
//! When the last connection to a manager closes, its address is redialled at once, before the loss is reported. This
//! redial is the probe. A refused connection means that the process is gone, so its followers can elect a new leader
//! without waiting for a timeout. An unanswered probe proves nothing, and is reported as a plain loss after
//! [`PROBE_TIMEOUT`].

use std::collections::BTreeMap;
use std::time::Duration;

use super::handler::ConnectionId;
use skep_base::sys::backoff::{self, Backoff};
use skep_base::sys::entropy::SeededEntropy;
use skep_base::sys::time::Instant;
use skep_base::types::NodeId;

/// How long the redial after a loss may take before the loss is reported.
const PROBE_TIMEOUT: Duration = Duration::from_millis(300);
/// The retry delay for a probe (the redial after a lost connection) that failed without being refused. A dying process
/// closes its sockets one by one, so the probe may have entered the backlog of a listener that was about to close.
const PROBE_RETRY: Duration = Duration::from_millis(5);
/// The pause after the first failed dial; doubles up to [`MAX_PAUSE`].
const MIN_PAUSE: Duration = Duration::from_millis(50);
/// The longest pause between dials.
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// A connection that lasted this long resets the backoff, so its peer is redialled at once.
const STABLE_LIFETIME: Duration = Duration::from_secs(1);
/// A connection that lasted this long proves a running manager, rather than something that accepts and disconnects.
const MIN_HEALTHY_LIFETIME: Duration = Duration::from_millis(100);

/// What the loop must do, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// Connect to a peer, and report the result under the number `attempt`.
    Dial {
        peer: NodeId,
        attempt: u64,
        addr: String,
        /// Use the cached addresses: there is no time to resolve the name again.
        skip_lookup: bool,
    },
    /// Abort a dial attempt. No result is expected.
    Abort(u64),
    /// Close a connection. No result is expected.
    Close(ConnectionId),
    /// Tell the handler: a peer can be reached.
    Connected(NodeId),
    /// Tell the handler: a peer reconnected before its loss was reported.
    Reconnected(NodeId),
    /// Tell the handler: a peer cannot be reached any more.
    Disconnected {
        peer: NodeId,
        /// The peer's address refuses connections.
        refused: bool,
    },
}

/// Why a dial failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// The connection was refused: no process listens at the address.
    Refused,
    Other,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Dialling {
    #[default]
    Idle,
    Paused {
        until: Instant,
    },
    Running {
        attempt: u64,
        since: Instant,
        until: Instant,
    },
}

#[derive(Debug)]
struct Peer {
    /// The address to dial; `None` for a manager that connected to us but is not in the peer list.
    addr: Option<String>,
    dialling: Dialling,
    /// Certificates changed during the current dial, so its connection may use an old certificate.
    renewed: bool,
    outbound: Option<(ConnectionId, Instant)>,
    inbound: Option<(ConnectionId, Instant)>,
    /// The handler was told that this peer is connected.
    reported: bool,
    /// The deadline for reporting the loss of the last connection. Set while a redial checks whether the peer's process
    /// is gone.
    probe: Option<Instant>,
    last_probe: Option<Instant>,
    pause: Duration,
}

impl Peer {
    /// Schedules a new dial even if a connection is up.
    fn renew(&mut self, now: Instant) {
        match self.dialling {
            Dialling::Idle if self.addr.is_some() => self.dialling = Dialling::Paused { until: now },
            Dialling::Running { .. } => self.renewed = true,
            _ => {}
        }
    }
}

/// The dial and connection state of every peer.
#[derive(Debug)]
pub(super) struct Peers {
    peers: BTreeMap<NodeId, Peer>,
    attempts: u64,
    dial_timeout: Duration,
    jitter: SeededEntropy,
}

impl Peers {
    /// `seed` seeds the backoff jitter, so that managers that start together do not dial together.
    pub(super) const fn new(seed: u64, dial_timeout: Duration) -> Self {
        Self { peers: BTreeMap::new(), attempts: 0, dial_timeout, jitter: SeededEntropy::new(seed) }
    }

    /// Replaces the list of peers to dial.
    pub(super) fn set(&mut self, now: Instant, list: Vec<(NodeId, String)>, effects: &mut Vec<Effect>) {
        let mut wanted: BTreeMap<NodeId, String> = list.into_iter().collect();
        for (id, peer) in &mut self.peers {
            let addr = wanted.remove(id);
            if addr.is_some() && addr == peer.addr {
                continue;
            }
            // A changed address applies to the next dial. An established connection works, so it stays.
            if let Dialling::Running { attempt, .. } = peer.dialling {
                effects.push(Effect::Abort(attempt));
            }
            peer.dialling = Dialling::Idle;
            peer.addr = addr;
            if peer.addr.is_none() {
                if let Some((connection, _)) = peer.outbound.take() {
                    effects.push(Effect::Close(connection));
                }
                peer.report_if_gone(*id, effects);
            } else if peer.outbound.is_none() {
                peer.pause = MIN_PAUSE;
                peer.dialling = Dialling::Paused { until: now };
            }
        }
        self.peers.retain(|_, peer| peer.addr.is_some() || peer.inbound.is_some());
        for (id, addr) in wanted {
            let dialling = Dialling::Paused { until: now };
            self.peers.insert(id, Peer { addr: Some(addr), dialling, ..Peer::default() });
        }
        self.expire(now, effects);
    }

    /// Resets every peer's backoff, and dials the waiting peers at once.
    pub(super) fn redial(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        for peer in self.peers.values_mut() {
            peer.pause = MIN_PAUSE;
            if let Dialling::Paused { until } = &mut peer.dialling {
                *until = now.min(*until);
            }
        }
        self.expire(now, effects);
    }

    /// Redials all peers, so that the links use the current certificates. Each old connection closes once its
    /// replacement is up.
    pub(super) fn renew(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        for peer in self.peers.values_mut() {
            peer.renew(now);
        }
        self.expire(now, effects);
    }

    /// Like [`Self::renew`], for one peer.
    pub(super) fn renew_one(&mut self, now: Instant, id: NodeId, effects: &mut Vec<Effect>) {
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.renew(now);
        }
        self.expire(now, effects);
    }

    /// The established outbound connection to a peer.
    pub(super) fn outbound(&self, id: NodeId) -> Option<ConnectionId> {
        self.peers.get(&id)?.outbound.map(|(connection, _)| connection)
    }

    /// A connection to a manager is up and both sides accepted each other.
    pub(super) fn link_up(
        &mut self,
        now: Instant,
        id: NodeId,
        connection: ConnectionId,
        outbound: bool,
        effects: &mut Vec<Effect>,
    ) {
        let peer = self.peers.entry(id).or_default();
        let place = if outbound { &mut peer.outbound } else { &mut peer.inbound };
        // There is one connection in each direction, so a new one supersedes the old.
        if let Some((older, _)) = place.replace((connection, now)) {
            effects.push(Effect::Close(older));
        }
        match peer.dialling {
            Dialling::Running { .. } if outbound => {
                peer.dialling = if peer.renewed { Dialling::Paused { until: now } } else { Dialling::Idle };
            }
            Dialling::Paused { .. } if peer.outbound.is_none() => {
                // The inbound connection proves that the peer is up, so end the backoff.
                peer.pause = MIN_PAUSE;
                peer.dialling = Dialling::Paused { until: now };
            }
            _ => {}
        }
        let was_lost = peer.probe.take().is_some();
        if !peer.reported {
            peer.reported = true;
            effects.push(Effect::Connected(id));
        } else if was_lost {
            effects.push(Effect::Reconnected(id));
        }
        self.expire(now, effects);
    }

    /// Handles the close of an established connection.
    pub(super) fn link_down(&mut self, now: Instant, id: NodeId, connection: ConnectionId, effects: &mut Vec<Effect>) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let was_inbound = peer.inbound.is_some_and(|(found, _)| found == connection);
        let mut lived = None;
        for place in [&mut peer.outbound, &mut peer.inbound] {
            if let Some((found, since)) = *place
                && found == connection
            {
                *place = None;
                lived = Some(now.since(since));
            }
        }
        let Some(lived) = lived else { return };
        if lived >= STABLE_LIFETIME {
            peer.pause = MIN_PAUSE;
        }
        if peer.outbound.is_none() && peer.inbound.is_none() && peer.reported {
            // Skip the immediate redial if there was one recently, unless the peer has had a healthy connection since:
            // a process may be killed twice in a second.
            let again =
                lived < MIN_HEALTHY_LIFETIME && peer.last_probe.is_some_and(|last| now.since(last) < STABLE_LIFETIME);
            if peer.addr.is_some() && !again {
                peer.last_probe = Some(now);
                peer.probe = Some(now + PROBE_TIMEOUT);
                let fresh = matches!(peer.dialling, Dialling::Running { since, .. } if since == now);
                if !fresh {
                    if let Dialling::Running { attempt, .. } = peer.dialling {
                        effects.push(Effect::Abort(attempt));
                    }
                    peer.dialling = Dialling::Paused { until: now };
                }
            } else if let Some(until) = peer.last_probe.map(|last| last + PROBE_TIMEOUT)
                && peer.addr.is_some()
                && was_inbound
                && now < until
            {
                // The connection that just closed may have come from a hello that was read after its sender died. It
                // did not prove the peer alive, so keep redialling to learn whether the process is gone.
                peer.probe = Some(until);
                if let Dialling::Paused { until } = &mut peer.dialling {
                    *until = (now + PROBE_RETRY).min(*until);
                }
            } else {
                peer.report_if_gone(id, effects);
            }
        }
        if peer.addr.is_some() && peer.outbound.is_none() && peer.dialling == Dialling::Idle {
            let until = if lived >= STABLE_LIFETIME { now } else { now + pause(peer, &mut self.jitter) };
            peer.dialling = Dialling::Paused { until };
        }
        if peer.addr.is_none() && peer.outbound.is_none() && peer.inbound.is_none() {
            self.peers.remove(&id);
        }
        self.expire(now, effects);
    }

    /// An attempt ended without a connection.
    pub(super) fn dial_failed(
        &mut self,
        now: Instant,
        id: NodeId,
        attempt: u64,
        failure: Failure,
        effects: &mut Vec<Effect>,
    ) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        if !matches!(peer.dialling, Dialling::Running { attempt: running, .. } if running == attempt) {
            return;
        }
        match (peer.probe, failure) {
            (Some(until), Failure::Other) if now + PROBE_RETRY < until => {
                peer.dialling = Dialling::Paused { until: now + PROBE_RETRY };
                return;
            }
            (Some(_), failure) => {
                peer.probe = None;
                peer.reported = false;
                effects.push(Effect::Disconnected { peer: id, refused: failure == Failure::Refused });
            }
            (None, _) => {}
        }
        let until = now + pause(peer, &mut self.jitter);
        peer.dialling = Dialling::Paused { until };
    }

    /// Starts the dials that are due, and times out probes and dials.
    pub(super) fn expire(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let mut failed = Vec::new();
        for (id, peer) in &mut self.peers {
            if peer.probe.is_some_and(|until| until <= now) {
                peer.probe = None;
                peer.report_if_gone(*id, effects);
            }
            match (peer.dialling, &peer.addr) {
                (Dialling::Paused { until }, Some(addr)) if until <= now => {
                    self.attempts += 1;
                    let attempt = self.attempts;
                    peer.dialling = Dialling::Running { attempt, since: now, until: now + self.dial_timeout };
                    peer.renewed = false;
                    let skip_lookup = peer.probe.is_some();
                    effects.push(Effect::Dial { peer: *id, attempt, addr: addr.clone(), skip_lookup });
                }
                (Dialling::Running { attempt, until, .. }, _) if until <= now => failed.push((*id, attempt)),
                _ => {}
            }
        }
        for (id, attempt) in failed {
            effects.push(Effect::Abort(attempt));
            self.dial_failed(now, id, attempt, Failure::Other, effects);
        }
    }

    /// When [`Peers::expire`] has something to do.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let due = |peer: &Peer| {
            let dial = match peer.dialling {
                Dialling::Idle => None,
                Dialling::Paused { until } | Dialling::Running { until, .. } => Some(until),
            };
            [dial, peer.probe].into_iter().flatten().min()
        };
        self.peers.values().filter_map(due).min()
    }

    /// The connection to send over.
    pub(super) fn best(&self, id: NodeId) -> Option<ConnectionId> {
        let peer = self.peers.get(&id)?;
        peer.outbound.or(peer.inbound).map(|(connection, _)| connection)
    }

    /// The connection that both sides prefer: the one that the manager with the lower id has dialled.
    pub(super) fn shared(&self, here: NodeId, id: NodeId) -> Option<ConnectionId> {
        match self.peers.get(&id)?.inbound {
            Some((connection, _)) if id < here => Some(connection),
            _ => self.best(id),
        }
    }

    /// The other connection to the same manager, if there are two.
    pub(super) fn beside(&self, id: NodeId, best: ConnectionId) -> Option<ConnectionId> {
        let peer = self.peers.get(&id)?;
        let both = [peer.outbound, peer.inbound].into_iter().flatten().map(|(connection, _)| connection);
        both.into_iter().find(|connection| *connection != best)
    }

    /// The connections that are up with this manager.
    pub(super) fn links_with(&self, id: NodeId) -> impl Iterator<Item = ConnectionId> + '_ {
        let links = self.peers.get(&id).map(|peer| [peer.outbound, peer.inbound]);
        links.into_iter().flatten().flatten().map(|(connection, _)| connection)
    }

    /// Every connection that is up.
    pub(super) fn links(&self) -> impl Iterator<Item = ConnectionId> + '_ {
        self.peers.values().flat_map(|peer| [peer.outbound, peer.inbound]).flatten().map(|(connection, _)| connection)
    }
}

impl Peer {
    fn report_if_gone(&mut self, id: NodeId, effects: &mut Vec<Effect>) {
        if self.reported && self.outbound.is_none() && self.inbound.is_none() {
            self.reported = false;
            self.probe = None;
            effects.push(Effect::Disconnected { peer: id, refused: false });
        }
    }
}

impl Default for Peer {
    fn default() -> Self {
        Self {
            addr: None,
            dialling: Dialling::Idle,
            renewed: false,
            outbound: None,
            inbound: None,
            reported: false,
            probe: None,
            last_probe: None,
            pause: MIN_PAUSE,
        }
    }
}

/// Returns a random pause between half and all of the peer's backoff, then doubles the backoff.
fn pause(peer: &mut Peer, jitter: &mut SeededEntropy) -> Duration {
    let pause = peer.pause;
    peer.pause = Backoff::new(MIN_PAUSE, MAX_PAUSE).after(pause);
    backoff::jitter_in_whole_ms(pause, jitter)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(7);

    fn at(ms: u64) -> Instant {
        Instant::from_nanos(ms * 1_000_000)
    }

    fn connection(number: u64) -> ConnectionId {
        ConnectionId(number)
    }

    /// The state machine, with the effects that it has produced since the last check.
    struct Fixture {
        peers: Peers,
        effects: Vec<Effect>,
    }

    impl Fixture {
        fn new() -> Self {
            let mut fixture = Self { peers: Peers::new(1, Duration::from_secs(5)), effects: Vec::new() };
            fixture.peers.set(at(0), vec![(PEER, "peer:1".to_owned())], &mut fixture.effects);
            fixture
        }

        fn up(&mut self, ms: u64, number: u64, outbound: bool) {
            self.peers.link_up(at(ms), PEER, connection(number), outbound, &mut self.effects);
        }

        fn down(&mut self, ms: u64, number: u64) {
            self.peers.link_down(at(ms), PEER, connection(number), &mut self.effects);
        }

        fn failed(&mut self, ms: u64, attempt: u64, failure: Failure) {
            self.peers.dial_failed(at(ms), PEER, attempt, failure, &mut self.effects);
        }

        /// Advances time in steps of 1 ms, and returns the time of the next effect.
        fn wait(&mut self, from: u64) -> u64 {
            for ms in from..from + 10_000 {
                self.peers.expire(at(ms), &mut self.effects);
                if !self.effects.is_empty() {
                    return ms;
                }
            }
            panic!("nothing happens any more");
        }

        #[track_caller]
        fn check(&mut self, expected: &[Effect]) {
            assert_eq!(std::mem::take(&mut self.effects), expected);
        }
    }

    fn dial(attempt: u64, skip_lookup: bool) -> Effect {
        Effect::Dial { peer: PEER, attempt, addr: "peer:1".to_owned(), skip_lookup }
    }

    fn lost(refused: bool) -> Effect {
        Effect::Disconnected { peer: PEER, refused }
    }

    #[test]
    fn a_link_is_made_anew_before_the_former_one_closes() {
        let mut fixture = Fixture::new();
        fixture.up(0, 1, true);
        fixture.check(&[dial(1, false), Effect::Connected(PEER)]);
        fixture.peers.renew(at(5), &mut fixture.effects);
        fixture.check(&[dial(2, false)]);
        // A second renewal starts no extra dial, and a failed dial is retried.
        fixture.peers.renew(at(6), &mut fixture.effects);
        fixture.failed(7, 2, Failure::Other);
        fixture.check(&[]);
        let next = fixture.wait(7);
        fixture.check(&[dial(3, false)]);
        assert_eq!(fixture.peers.best(PEER), Some(connection(1)));
        fixture.up(next, 2, true);
        fixture.check(&[Effect::Close(connection(1))]);
        fixture.down(next, 1);
        fixture.check(&[]);
        assert_eq!(fixture.peers.best(PEER), Some(connection(2)));
    }

    #[test]
    fn a_dial_that_ran_when_certificates_changed_is_followed_by_another() {
        let mut fixture = Fixture::new();
        fixture.check(&[dial(1, false)]);
        fixture.peers.renew(at(1), &mut fixture.effects);
        fixture.check(&[]);
        fixture.up(2, 1, true);
        fixture.check(&[Effect::Connected(PEER), dial(2, false)]);
        fixture.up(3, 2, true);
        fixture.check(&[Effect::Close(connection(1))]);
    }

    #[test]
    fn failed_dials_come_again_at_growing_intervals() {
        let mut fixture = Fixture::new();
        let mut now = 0;
        let mut longest = 0;
        for attempt in 1..12 {
            fixture.check(&[dial(attempt, false)]);
            fixture.failed(now, attempt, Failure::Refused);
            let next = fixture.wait(now);
            longest = longest.max(next - now);
            let bound = (50 << (attempt - 1)).min(2000);
            assert!((bound / 2..=bound).contains(&(next - now)), "attempt {attempt} after {} ms", next - now);
            now = next;
        }
        assert!(longest > 1000);
    }

    #[test]
    fn a_requested_redial_resets_the_backoff() {
        let mut fixture = Fixture::new();
        let mut now = 0;
        for attempt in 1..8 {
            fixture.check(&[dial(attempt, false)]);
            fixture.failed(now, attempt, Failure::Other);
            if attempt < 7 {
                now = fixture.wait(now);
            }
        }
        let Fixture { peers, effects, .. } = &mut fixture;
        peers.redial(at(now), effects);
        fixture.check(&[dial(8, false)]);
        fixture.failed(now, 8, Failure::Other);
        assert!(fixture.wait(now) - now <= 50);
        fixture.check(&[dial(9, false)]);
        // A dial in progress is not restarted.
        let Fixture { peers, effects, .. } = &mut fixture;
        peers.redial(at(now + 50), effects);
        fixture.check(&[]);
    }

    #[test]
    fn two_managers_share_the_connection_that_the_lower_id_has_dialled_while_it_is_up() {
        let mut fixture = Fixture::new();
        let shared = |fixture: &Fixture| [6, 8].map(|here| fixture.peers.shared(NodeId(here), PEER).unwrap().0);
        fixture.up(1, 1, true);
        assert_eq!(shared(&fixture), [1, 1]);
        fixture.up(2, 2, false);
        assert_eq!(shared(&fixture), [1, 2]);
        fixture.down(3, 1);
        assert_eq!(shared(&fixture), [2, 2]);
    }

    #[test]
    fn a_dial_that_hangs_is_given_up() {
        let mut fixture = Fixture::new();
        fixture.check(&[dial(1, false)]);
        assert_eq!(fixture.wait(0), 5000);
        fixture.check(&[Effect::Abort(1)]);
        fixture.wait(5000);
        fixture.check(&[dial(2, false)]);
    }

    #[test]
    fn a_loss_is_told_after_the_redial_was_refused_and_not_before() {
        let mut fixture = Fixture::new();
        fixture.up(1, 1, true);
        fixture.up(2, 2, false);
        fixture.check(&[dial(1, false), Effect::Connected(PEER)]);
        fixture.down(5000, 1);
        fixture.check(&[dial(2, false)]);
        fixture.down(5000, 2);
        fixture.check(&[]);
        fixture.failed(5001, 2, Failure::Refused);
        fixture.check(&[lost(true)]);
    }

    #[test]
    fn a_redial_that_fails_otherwise_is_repeated_and_then_told_as_silence() {
        let mut fixture = Fixture::new();
        fixture.up(1, 1, true);
        fixture.down(5000, 1);
        fixture.check(&[dial(1, false), Effect::Connected(PEER), dial(2, true)]);
        fixture.failed(5002, 2, Failure::Other);
        assert_eq!(fixture.wait(5002), 5007);
        fixture.check(&[dial(3, true)]);
        // The third dial hangs.
        assert_eq!(fixture.wait(5007), 5300);
        fixture.check(&[lost(false)]);
    }

    #[test]
    fn a_redial_that_succeeds_in_time_is_no_loss() {
        let mut fixture = Fixture::new();
        fixture.up(1, 1, true);
        fixture.down(5000, 1);
        fixture.up(5100, 2, true);
        fixture.check(&[dial(1, false), Effect::Connected(PEER), dial(2, true), Effect::Reconnected(PEER)]);
        assert_eq!(fixture.peers.best(PEER), Some(connection(2)));
        assert_eq!(fixture.peers.next_deadline(), None, "an idle link needs no timer");
    }

    #[test]
    fn a_hello_that_is_read_after_its_senders_death_does_not_hide_the_refusal() {
        let mut fixture = Fixture::new();
        fixture.up(1, 1, true);
        fixture.down(2, 1);
        fixture.check(&[dial(1, false), Effect::Connected(PEER), dial(2, true)]);
        fixture.up(2, 2, false);
        fixture.down(2, 2);
        fixture.check(&[Effect::Reconnected(PEER)]);
        fixture.failed(3, 2, Failure::Refused);
        fixture.check(&[lost(true)]);
    }

    #[test]
    fn a_dial_refused_while_an_inbound_link_was_up_is_retried_promptly() {
        let mut fixture = Fixture::new();
        fixture.up(1, 1, true);
        fixture.down(2, 1);
        fixture.up(2, 2, false);
        fixture.failed(3, 2, Failure::Refused);
        fixture.down(3, 2);
        fixture.check(&[dial(1, false), Effect::Connected(PEER), dial(2, true), Effect::Reconnected(PEER)]);
        assert_eq!(fixture.wait(3), 8);
        fixture.failed(9, 3, Failure::Refused);
        fixture.check(&[dial(3, true), lost(true)]);
    }

    #[test]
    fn a_process_that_is_killed_twice_in_a_second_is_known_to_be_gone_both_times() {
        let mut fixture = Fixture::new();
        fixture.up(1, 1, true);
        fixture.check(&[dial(1, false), Effect::Connected(PEER)]);
        for (at, attempt) in [(5000, 2), (5300, 4)] {
            fixture.down(at, attempt - 1);
            fixture.check(&[dial(attempt, true)]);
            fixture.failed(at + 1, attempt, Failure::Refused);
            fixture.check(&[lost(true)]);
            let again = fixture.wait(at + 1);
            fixture.check(&[dial(attempt + 1, false)]);
            fixture.up(again, attempt + 1, true);
            fixture.check(&[Effect::Connected(PEER)]);
        }
    }

    #[test]
    fn a_peer_that_accepts_and_hangs_up_is_not_dialled_without_pause() {
        let mut fixture = Fixture::new();
        fixture.check(&[dial(1, false)]);
        fixture.up(1, 1, true);
        fixture.check(&[Effect::Connected(PEER)]);
        fixture.down(2, 1);
        // The first loss is probed at once.
        fixture.check(&[dial(2, true)]);
        fixture.up(3, 2, true);
        fixture.down(4, 2);
        fixture.check(&[Effect::Reconnected(PEER), lost(false)]);
        assert!(fixture.wait(4) >= 25);
        fixture.check(&[dial(3, false)]);
    }

    #[test]
    fn a_call_from_the_peer_ends_the_pause_and_serves_until_our_own_is_up() {
        let mut fixture = Fixture::new();
        let mut now = 0;
        for attempt in 1..8 {
            fixture.check(&[dial(attempt, false)]);
            fixture.failed(now, attempt, Failure::Refused);
            now = fixture.wait(now);
        }
        fixture.check(&[dial(8, false)]);
        fixture.failed(now, 8, Failure::Refused);
        fixture.up(now + 1, 1, false);
        fixture.check(&[Effect::Connected(PEER), dial(9, false)]);
        assert_eq!(fixture.peers.best(PEER), Some(connection(1)));
        fixture.up(now + 2, 2, true);
        assert_eq!(fixture.peers.best(PEER), Some(connection(2)));
        // The peer dials again, so its older connection must be dead.
        fixture.up(now + 3, 3, false);
        fixture.check(&[Effect::Close(connection(1))]);
    }

    #[test]
    fn a_peer_that_is_not_wanted_any_more_is_let_go() {
        let mut fixture = Fixture::new();
        fixture.up(1, 1, true);
        fixture.check(&[dial(1, false), Effect::Connected(PEER)]);
        fixture.peers.set(at(2), Vec::new(), &mut fixture.effects);
        fixture.check(&[Effect::Close(connection(1)), lost(false)]);
        assert_eq!(fixture.peers.next_deadline(), None);
        // A manager that is not in the peer list may still connect, and is reported.
        fixture.up(3, 2, false);
        fixture.down(4, 2);
        fixture.check(&[Effect::Connected(PEER), lost(false)]);
    }
}
