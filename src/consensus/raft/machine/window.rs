//! Opens a follower's window of appends slowly after a probe, as TCP does.
//!
//! A link that has just returned often fails once more: a dead connection is closed, or a new one takes over. Raft then sends
//! again whatever was in flight, although the first copy may still arrive. On a slow link, a full window is the whole backlog.

use super::*;

/// How many appends may be in flight after a probe. Each answer adds one, so the window doubles in a round trip.
const FIRST_WINDOW: usize = 4;

/// How many appends may be in flight to each follower.
#[derive(Debug)]
pub(super) struct Windows {
    widest: usize,
    /// The followers whose window is not yet the widest.
    opening: BTreeMap<u64, usize>,
}

impl Windows {
    pub const fn new(widest: usize) -> Self {
        Self { widest, opening: BTreeMap::new() }
    }

    pub fn of(&self, follower: u64) -> usize {
        self.opening.get(&follower).copied().unwrap_or(self.widest)
    }
}

impl Machine {
    /// Sets the window of a follower that has answered an append. Call it before raft-rs sees the answer.
    pub(super) fn open_window(&mut self, follower: u64) {
        if !self.is_leader() {
            return;
        }
        let Some(progress) = self.node.raft.prs().get(follower) else { return };
        let before = self.windows.of(follower);
        let window = if progress.state == ProgressState::Replicate { before + 1 } else { FIRST_WINDOW };
        if window > self.windows.widest {
            self.windows.opening.remove(&follower);
            return;
        }
        self.windows.opening.insert(follower, window);
        if !self.pacing.is_spared(follower) {
            self.node.raft.adjust_max_inflight_msgs(follower, window);
        }
    }
}
