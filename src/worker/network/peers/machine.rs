//! Decides when to probe a peer, and whether it is reachable. Reads no clock and does no I/O.
//!
//! It counts ticks and not time, so a prober that was not scheduled for a while blames no peer.

use std::collections::BTreeMap;
use std::time::Duration;

/// The peers on one kind of path.
#[derive(Debug)]
pub struct Reachability<K> {
    peers: BTreeMap<K, Peer>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// Also a peer that has not been probed for long enough.
    #[default]
    Reachable,
    /// Silent for 2 s. It gets no new connections.
    Unreachable,
    /// Silent for 7 s. Its open connections are given up too.
    Lost,
}

#[derive(Debug, Default)]
struct Peer {
    verdict: Verdict,
    ticks_to_probe: u8,
    /// Probes since the last answer.
    unanswered: u8,
    /// Probes in a row that were answered, while it is not reachable.
    answered: u8,
    has_ever_answered: bool,
    may_ignore_probes: bool,
}

impl<K> Default for Reachability<K> {
    fn default() -> Self {
        Self { peers: BTreeMap::new() }
    }
}

impl<K: Ord + Clone> Reachability<K> {
    /// Sets the peers, and keeps what is known of those that stay. With `true`, a firewall may drop the probes of a peer
    /// while its traffic passes, so its silence counts only after a first answer.
    pub fn set_peers(&mut self, peers: impl IntoIterator<Item = (K, bool)>) {
        let mut before = std::mem::take(&mut self.peers);
        for (key, may_ignore_probes) in peers {
            let peer = self.peers.entry(key).or_insert_with_key(|key| before.remove(key).unwrap_or_default());
            peer.may_ignore_probes = may_ignore_probes;
        }
    }

    /// To be called once in a [`TICK`], after all answers that have arrived. Returns the peers to probe. One that `is_used`
    /// denies is probed only while it is not reachable.
    pub fn tick(&mut self, is_used: impl Fn(&K) -> bool) -> Vec<K> {
        let mut due = Vec::new();
        for (key, peer) in &mut self.peers {
            if peer.verdict == Verdict::Reachable && !is_used(key) {
                peer.ticks_to_probe = 0;
                peer.unanswered = 0;
            } else if peer.tick() {
                due.push(key.clone());
            }
        }
        due
    }

    pub fn on_answer(&mut self, key: &K) {
        if let Some(peer) = self.peers.get_mut(key) {
            peer.on_answer();
        }
    }

    pub fn has_ever_answered(&self, key: &K) -> bool {
        self.peers.get(key).is_some_and(|peer| peer.has_ever_answered)
    }

    /// The peers that are not reachable.
    pub fn verdicts(&self) -> BTreeMap<K, Verdict> {
        let silent = self.peers.iter().filter(|(_, peer)| peer.verdict != Verdict::Reachable);
        silent.map(|(key, peer)| (key.clone(), peer.verdict)).collect()
    }
}

impl Peer {
    /// Returns whether to probe.
    fn tick(&mut self) -> bool {
        self.ticks_to_probe = self.ticks_to_probe.saturating_sub(1);
        if self.ticks_to_probe > 0 {
            return false;
        }
        let is_silent = self.unanswered >= PROBES_TO_UNREACHABLE;
        if is_silent && (self.has_ever_answered || !self.may_ignore_probes) {
            self.verdict = if self.unanswered >= PROBES_TO_LOST { Verdict::Lost } else { Verdict::Unreachable };
        }
        self.ticks_to_probe = if is_silent || self.verdict != Verdict::Reachable { SILENT_TICKS } else { 1 };
        self.unanswered = self.unanswered.saturating_add(1);
        true
    }

    fn on_answer(&mut self) {
        // A link that comes back delivers several old probes at once.
        if self.unanswered == 0 {
            return;
        }
        self.answered = if self.unanswered == 1 { self.answered.saturating_add(1) } else { 1 };
        self.unanswered = 0;
        self.has_ever_answered = true;
        if self.verdict == Verdict::Reachable || self.answered >= ANSWERS_TO_REACHABLE {
            self.verdict = Verdict::Reachable;
            self.ticks_to_probe = REACHABLE_TICKS;
        } else {
            self.verdict = Verdict::Unreachable;
            self.ticks_to_probe = 1;
        }
    }
}

/// How often [`Reachability::tick`] is called.
pub const TICK: Duration = Duration::from_millis(250);
/// From an answer to the next probe. Unanswered probes follow in each tick, so a verdict takes at most 3 + 5 ticks.
const REACHABLE_TICKS: u8 = 3;
const SILENT_TICKS: u8 = 4;
/// On a path that loses one round trip in twenty, five in a row are lost about once a month.
const PROBES_TO_UNREACHABLE: u8 = 5;
const PROBES_TO_LOST: u8 = 10;
/// A link that flaps must not get traffic each time that it is up for a moment.
const ANSWERS_TO_REACHABLE: u8 = 3;

#[cfg(test)]
mod tests {
    use super::*;

    /// `link` has a `+` for each tick in which a probe is answered. Returns the first letter of the verdict after each tick.
    fn check(may_ignore_probes: bool, link: &str) -> String {
        let mut machine = Reachability::default();
        let step = |state: char| {
            machine.set_peers([((), may_ignore_probes)]);
            if !machine.tick(|()| state != 'i').is_empty() && state == '+' {
                machine.on_answer(&());
                machine.on_answer(&());
            }
            match machine.verdicts().get(&()) {
                None => 'r',
                Some(Verdict::Lost) => 'l',
                Some(_) => 'u',
            }
        };
        link.chars().map(step).collect()
    }

    #[test]
    fn a_peer_is_unreachable_two_seconds_after_its_last_answer_and_lost_after_seven() {
        let verdicts = check(false, &format!("+{}", "-".repeat(300)));
        let time_of = |verdict| TICK * verdicts.find(verdict).unwrap_or(0) as u32;
        assert_eq!([time_of('u'), time_of('l')], [2, 7].map(Duration::from_secs));
        assert!(verdicts.ends_with(&"l".repeat(270)));
    }

    #[test]
    fn four_lost_probes_in_a_row_change_nothing() {
        assert_eq!(check(false, &"+------".repeat(10)), "r".repeat(70));
    }

    #[test]
    fn a_peer_comes_back_with_three_answers_in_a_row() {
        assert_eq!(check(false, "---------+++"), "rrrrruuuuuur");
        assert_eq!(check(false, "---------++----++----+++"), "rrrrruuuuuuuuuuuuuuuuuur");
    }

    #[test]
    fn a_peer_whose_firewall_may_drop_probes_is_judged_only_after_an_answer() {
        assert_eq!(check(true, &"-".repeat(100)), "r".repeat(100));
        assert_eq!(check(true, "+--------"), "rrrrrrrru");
    }

    #[test]
    fn an_idle_peer_is_probed_only_until_it_is_reachable() {
        assert_eq!(check(false, "----iiiiiiii----"), "r".repeat(16));
        let mut machine = Reachability::default();
        machine.set_peers([(1, false), (2, false)]);
        for _ in 0..6 {
            let _ = machine.tick(|peer| *peer == 1);
        }
        assert_eq!((0..8).flat_map(|_| machine.tick(|_| false)).collect::<Vec<_>>(), [1, 1]);
    }
}
