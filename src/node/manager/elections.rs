//! Tells the history when this manager starts, when it is elected, and when it is without a leader for more than an election.

use std::sync::Arc;
use std::time::Duration;

use skep_base::history::Recorder;
use skep_base::sys::time::Instant;
use skep_base::types::duration::short_duration;
use skep_base::types::event::{Event, Kind, Level};
use skep_base::types::{NodeId, Term};
use skep_consensus::raft::Leadership;
use skep_consensus::store::Store;

pub struct Elections {
    here: NodeId,
    name: String,
    store: Arc<Store>,
    recorder: Recorder,
    led: Option<Term>,
    /// Since when no leader is known, and whether that was recorded.
    leaderless: Option<(Instant, bool)>,
}

impl Elections {
    pub fn start(now: Instant, here: NodeId, name: String, store: Arc<Store>, recorder: Recorder) -> Self {
        let this = Self { here, name, store, recorder, led: None, leaderless: Some((now, false)) };
        this.record(Kind::Node, Level::Info, &format!("has started, with skep {}", env!("CARGO_PKG_VERSION")));
        this
    }

    pub fn follow(&mut self, now: Instant, leadership: Leadership) {
        let Some(leader) = leadership.leader else {
            self.leaderless.get_or_insert((now, false));
            return;
        };
        if let Some((since, true)) = self.leaderless.take() {
            let name = self.store.view(|state| state.node(leader).map(|node| node.description.hostname.clone()));
            let span = short_duration(now.since(since).as_millis() as u64);
            let name = name.unwrap_or_else(|| leader.to_string());
            self.record(Kind::Leader, Level::Info, &format!("has a leader again after {span}: {name}"));
        }
        if leader == self.here && leadership.serving && self.led.replace(leadership.term) != Some(leadership.term) {
            self.record(Kind::Leader, Level::Info, &format!("is elected leader in term {}", leadership.term));
        }
    }

    /// Returns when to call again.
    pub fn tick(&mut self, now: Instant) -> Option<Instant> {
        let Some((since, false)) = self.leaderless else { return None };
        if now < since + PATIENCE {
            return Some(since + PATIENCE);
        }
        self.leaderless = Some((since, true));
        self.record(Kind::Leader, Level::Error, "has no leader");
        None
    }

    fn record(&self, kind: Kind, level: Level, what: &str) {
        let event = Event::new(kind, format!("manager {} {what}", self.name));
        self.recorder.record(Event { level, node: self.name.clone(), node_id: Some(self.here), ..event });
    }
}

/// Longer than an election.
const PATIENCE: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::Lineage;
    use skep_consensus::store::State;

    #[test]
    fn an_election_is_one_event_and_only_a_lasting_lack_of_a_leader_is_another() {
        let store = Arc::new(Store::new(State::bootstrap(Lineage(1), NodeId(1), "a:1"), 1 << 20));
        let (recorder, events) = Recorder::for_test();
        let at = |s| Instant::default() + Duration::from_secs(s);
        let mut elections = Elections::start(at(0), NodeId(1), "m1".to_owned(), store, recorder);
        for (s, leader, term) in
            [(1, true, 2), (2, true, 2), (3, false, 3), (4, true, 3), (10, false, 4), (15, false, 5), (30, true, 6)]
        {
            let leader = leader.then_some(NodeId(1));
            elections.follow(at(s), Leadership { leader, serving: leader.is_some(), term: Term(term) });
            elections.tick(at(s));
        }
        let expected = ["started", "term 2", "term 3", "has no leader", "again after 20s", "term 6"];
        let texts: Vec<_> = events().into_iter().map(|event| event.text).collect();
        assert!(texts.len() == 6 && texts.iter().zip(expected).all(|(text, part)| text.contains(part)), "{texts:?}");
    }
}
