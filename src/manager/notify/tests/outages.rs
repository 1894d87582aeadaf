//! Managers without a leader on a virtual clock.

use super::super::outage::{ManagerView, Outage, Trouble};
use super::swarm::*;
use crate::controller::Now;
use skep_base::history::Recorder;
use skep_base::types::alert::AlertSettings;
use skep_base::types::receiver::{Format, Silence, SilenceScope};
use skep_base::types::workload::backup::Standby;
use skep_base::types::{NodeId, Timestamp};

/// Two managers of five, with one store.
struct Minority {
    swarm: Swarm,
    managers: [(Outage, Network); 2],
    /// Those that run. They reach each other.
    running: Vec<NodeId>,
    has_leader: bool,
    /// Manager 1 leads, and has no room.
    is_full: bool,
    now_ms: u64,
}

impl Minority {
    fn new() -> Self {
        let mut swarm = Swarm::new();
        swarm.add("pulse", Format::Heartbeat);
        let managers = [0, 1].map(|id| {
            let network = Network::default();
            (Outage::new(NodeId(id), Box::new(network.clone()), Recorder::default(), Vec::new()), network)
        });
        Self {
            now_ms: swarm.wall().0,
            swarm,
            managers,
            running: vec![NodeId(0), NodeId(1)],
            has_leader: false,
            is_full: false,
        }
    }

    fn restart(&mut self, id: usize) {
        let (outage, network) = &mut self.managers[id];
        network.forget_jobs();
        *outage = Outage::new(NodeId(id as u128), Box::new(network.clone()), Recorder::default(), outage.to_save());
    }

    /// Runs for `span_ms`, and compares the signs of what each manager has delivered.
    #[track_caller]
    fn check(&mut self, span_ms: u64, expected: [&str; 2]) {
        let state = self.swarm.state();
        for _ in 0..span_ms / SECOND {
            self.now_ms += SECOND;
            let told: Vec<_> =
                self.running.iter().flat_map(|id| self.managers[id.0 as usize].0.told(self.now_ms)).collect();
            for id in &self.running {
                let (outage, network) = &mut self.managers[id.0 as usize];
                network.get().now_ms = self.now_ms;
                network.get().told_by_peers = told.iter().copied().collect();
                let no_room = (self.is_full && id.0 == 1).then_some(Trouble::NoRoom);
                let trouble = if self.has_leader { no_room } else { Some(Trouble::NoLeader) };
                let view = ManagerView { trouble, reachable: &self.running };
                outage.step(Now { wall_ms: self.now_ms, monotonic_ms: self.now_ms }, &state, view);
            }
        }
        let signs = |network: &Network| network.heard("chat").concat().replace(char::is_alphanumeric, "");
        assert_eq!(self.managers.each_ref().map(|(_, network)| signs(network)), expected);
        assert!(self.managers.iter().all(|(_, network)| network.heard("pulse").is_empty()));
    }
}

#[test]
fn one_manager_reports_the_outage_and_its_end_across_restarts() {
    let it = &mut Minority::new();
    it.check(4 * MINUTE, ["", ""]);
    it.has_leader = true;
    it.check(SECOND, ["", ""]);
    it.has_leader = false;
    it.check(4 * MINUTE, ["", ""]);
    it.check(10 * MINUTE, ["+", ""]);
    it.restart(0);
    it.restart(1);
    it.check(10 * MINUTE, ["", ""]);
    it.restart(0);
    it.has_leader = true;
    it.check(MINUTE, ["-", ""]);
    assert!(it.managers.iter().all(|(outage, _)| outage.is_idle() && outage.to_save().is_empty()));
}

#[test]
fn a_manager_that_returns_or_is_left_behind_repeats_nothing() {
    let it = &mut Minority::new();
    it.running = vec![NodeId(1)];
    it.check(6 * MINUTE, ["", "+"]);
    it.running = vec![NodeId(0), NodeId(1)];
    it.check(10 * MINUTE, ["", ""]);
    it.running = vec![NodeId(0)];
    it.check(10 * MINUTE, ["", ""]);
    it.running = vec![NodeId(0), NodeId(1)];
    it.has_leader = true;
    it.check(MINUTE, ["", "-"]);
}

#[test]
fn the_manager_that_has_reported_the_outage_sends_its_reminders() {
    let it = &mut Minority::new();
    it.swarm.put(&AlertSettings { repeat_ms: Some(10 * MINUTE), ..AlertSettings::default() });
    it.check(28 * MINUTE, ["+**", ""]);
    it.has_leader = true;
    it.check(MINUTE, ["-", ""]);
}

#[test]
fn a_mail_server_that_confirms_after_a_minute_hears_from_one_manager() {
    let it = &mut Minority::new();
    for (_, network) in &it.managers {
        network.get().answers.insert("chat", (MINUTE, super::super::jobs::Outcome::Sent));
    }
    it.check(10 * MINUTE, ["+", ""]);
}

#[test]
fn the_next_manager_sends_if_the_first_cannot() {
    let it = &mut Minority::new();
    it.managers[0].1.set_down("chat");
    it.check(10 * MINUTE, ["", "+"]);
    it.managers[0].1.get().answers.clear();
    it.has_leader = true;
    it.check(10 * MINUTE, ["", "-"]);
}

#[test]
fn an_outage_that_nobody_could_report_is_reported_once_afterwards() {
    let it = &mut Minority::new();
    for (_, network) in &it.managers {
        network.set_down("chat");
    }
    it.check(10 * MINUTE, ["", ""]);
    it.has_leader = true;
    it.check(SECOND, ["", ""]);
    for (_, network) in &it.managers {
        network.get().answers.clear();
    }
    it.check(10 * MINUTE, ["+-", ""]);
}

#[test]
fn a_manager_that_was_cut_off_adds_nothing_to_the_leaders_alert_when_it_returns() {
    let it = &mut Minority::new();
    it.running = vec![NodeId(0)];
    it.managers[0].1.set_down("chat");
    it.check(10 * MINUTE, ["", ""]);
    it.swarm.open(&NodeId(0).to_string());
    it.has_leader = true;
    it.managers[0].1.get().answers.clear();
    it.check(10 * MINUTE, ["", ""]);
}

#[test]
fn a_leader_that_can_store_nothing_says_so_once_across_a_restart() {
    let it = &mut Minority::new();
    it.has_leader = true;
    it.is_full = true;
    it.check(4 * MINUTE, ["", ""]);
    it.check(2 * MINUTE, ["", "+"]);
    it.restart(1);
    it.has_leader = false;
    it.check(5 * SECOND, ["", ""]);
    it.has_leader = true;
    it.check(10 * MINUTE, ["", ""]);
    it.is_full = false;
    it.check(MINUTE, ["", "-"]);
}

#[test]
fn a_silence_and_a_standby_hold_the_alert() {
    let it = &mut Minority::new();
    it.swarm.put(&Silence { scope: SilenceScope::All, until: Timestamp(it.now_ms + 10 * MINUTE) });
    it.check(9 * MINUTE, ["", ""]);
    it.check(5 * MINUTE, ["+", ""]);
    let it = &mut Minority::new();
    it.swarm.put(&Standby::default());
    it.check(10 * MINUTE, ["", ""]);
}
