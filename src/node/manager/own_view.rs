//! The judgement of this manager. While it can store nothing, it goes by what its own node sees (`notify::own`).

use std::sync::{Arc, Mutex};

use crate::common::task_host::TaskHost;
use skep_base::sys::mutex::lock;
use skep_base::sys::time::wall_ms;
use skep_base::types::Timestamp;
use skep_base::types::api::DiskLevel;
use skep_base::types::finding::{Finding, FindingKey, Judgement};
use skep_consensus::raft::run::Handle;
use skep_consensus::store::State;
use skep_manager::control::findings;
use skep_manager::notify::outage::{ELECTION_MS, alert_of_no_room};

/// Clones share it.
#[derive(Clone)]
pub struct OwnView {
    hostname: String,
    raft: Handle,
    tasks: TaskHost,
    /// When the controllers of this leader noticed the present lack of room.
    no_room_since: Arc<Mutex<Option<Timestamp>>>,
}

impl OwnView {
    pub fn new(hostname: String, raft: Handle, tasks: TaskHost) -> Self {
        Self { hostname, raft, tasks, no_room_since: Arc::default() }
    }

    pub const fn tasks(&self) -> &TaskHost {
        &self.tasks
    }

    /// Only the controllers learn that the full disks of followers block the majority.
    pub fn set_lacks_room(&self, lacks_room: bool) {
        let mut since = lock(&self.no_room_since);
        *since = if lacks_room { since.or(Some(Timestamp(wall_ms()))) } else { None };
    }

    /// Returns a copy of the state that has this node's present reports.
    pub fn corrected(&self, state: State) -> State {
        self.tasks.own_facts().applied_to(state, Timestamp(wall_ms()))
    }

    /// Returns the state in which to read tasks. Without a leader it has this node's present reports.
    pub fn for_reading(&self, state: State) -> State {
        if self.raft.report().leader.is_none() { self.corrected(state) } else { state }
    }

    /// Returns what is wrong now. Scans every task.
    pub fn judgement(&self, state: &State) -> Judgement {
        let now = Timestamp(wall_ms());
        let raft = self.raft.report();
        let leads = raft.leader == Some(raft.raft_id);
        let noticed = *lock(&self.no_room_since);
        let lacks_room = leads && (noticed.is_some() || raft.disk.level != DiskLevel::Ok);
        let lacks_leader = raft.leader.is_none() && raft.leaderless_ms >= ELECTION_MS;
        // A follower with a full disk takes no entries.
        let lag = if raft.leader.is_some() { self.raft.lags().own } else { None };
        let is_stale = lacks_room || lacks_leader || raft.disk.level == DiskLevel::Full || lag.is_some();
        if !is_stale {
            return findings::read(state, now.0);
        }
        let facts = self.tasks.own_facts();
        let state = facts.applied_to(state.clone(), now);
        let mut judgement = findings::read(&state, now.0);
        facts.doubt_sites(&state, &mut judgement);
        if let Some(cause) = lag {
            // The leader's record cannot reach a manager that is behind.
            let key = FindingKey::Lag(facts.node).to_string();
            judgement.findings.retain(|finding| finding.key != key);
            judgement.findings.insert(0, Finding { key, ..findings::of_lag(&self.hostname, cause) });
        }
        if lacks_room {
            let mut alert = alert_of_no_room(&state, facts.node, &self.hostname, noticed.unwrap_or(now));
            if let Some((detail, hint)) = raft.disk.log_loss() {
                alert.summary = format!("leader {} can store no change, because its log is lost", self.hostname);
                alert.detail = detail;
                hint.clone_into(&mut alert.hint);
            }
            judgement.findings.insert(0, alert.into());
        }
        judgement
    }
}
