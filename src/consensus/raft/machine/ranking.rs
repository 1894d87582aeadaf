//! Ranks the voters, and hands the lead to a better one. Every hand-over that names no voter takes its successor from here.
//!
//! A sound disk counts first, and then work. A voter *has work* if a program on it waits for the lead, or acts on the present
//! one. A leader that stays up hands over only to a voter that is strictly better, so no two rules can chase each other. A
//! program's failure is the exception, and the library limits how often it reports one.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::*;

/// What the ranking remembers.
#[derive(Debug, Default)]
pub(super) struct Ranking {
    pub has_work: bool,
    /// The time of the last tick. A hand-over for an order or a stop judges the voters as of then.
    ticked_at: Instant,
    /// Since when this member has led without work.
    idle_since: Option<Instant>,
    /// The voters that have been offered the lead since the work has failed. It is `None` unless the work has failed.
    offered: Option<BTreeSet<RaftId>>,
    /// The commit index at each tick of the last election timeout, the oldest first.
    commits: VecDeque<u64>,
    /// The voter to which the ranking is handing over, and the rest that follows if it does not take over.
    attempt: Option<(RaftId, Duration)>,
    /// The voters that have not taken over when they were asked to during this lead, as with a hung disk.
    declined: BTreeSet<RaftId>,
    /// The next hand-over waits until this time, unless this member has to stop.
    rests_until: Instant,
    /// The last rest after an attempt that a lack of work has caused.
    idle_rest: Duration,
    /// Until this time the lack of work moves no lead, because a person has chosen the leader.
    suspended_until: Instant,
}

/// How fit a voter is to lead. The fields are compared in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    disk: Disk,
    has_work: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Disk {
    Stalled,
    Full,
    /// It still takes the changes that remove objects.
    Low,
    Sound,
}

/// A connected voter. The fields are compared in their order, and the greatest voter is the best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Successor {
    /// Whether it can take over at once. raft-rs refuses proposals until the voter has, for up to an election timeout.
    is_current: bool,
    has_never_declined: bool,
    rank: Rank,
    /// Whether its disk syncs quickly. That varies too much on a card to move the lead.
    is_fast: bool,
    matched: u64,
    raft_id: Reverse<RaftId>,
    node_id: NodeId,
}

/// Why a leader that stays up hands over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reason {
    Disk(Disk),
    NoWork,
    FailedWork,
}

impl Ranking {
    /// Forgets what was true of one lead.
    pub fn lead_ended(&mut self) {
        self.idle_since = None;
        self.offered = None;
        self.attempt = None;
        self.declined.clear();
        self.idle_rest = Duration::ZERO;
        self.suspended_until = Instant::default();
    }

    /// Notes that the leader hands over to this member.
    pub fn takes_over(&mut self, now: Instant, order: &Message) {
        self.rests_until = now + SHORTEST_LEAD;
        self.suspended_until = if order.context == CHOSEN { now + SUSPENSION } else { now };
    }
}

impl Machine {
    /// Returns the connected voters besides this one, the best first.
    fn successors(&self) -> Vec<Successor> {
        let raft = &self.node.raft;
        let longest_silence = self.tick_interval() * SILENT_HEARTBEATS;
        let required = raft.raft_log.last_index().saturating_sub(MAX_LAG_ENTRIES);
        let required = required.max(self.ranking.commits.front().copied().unwrap_or(0));
        let mut successors = Vec::new();
        for member in self.voters().filter(|member| member.raft_id != self.raft_id) {
            let Some(peer) = self.peers.get(&member.node_id).filter(|peer| peer.up) else { continue };
            let Some(progress) = raft.prs().get(member.raft_id.0) else { continue };
            // The link to a machine that has lost its power counts as up for some seconds.
            let answers = peer.heard.is_some_and(|at| self.ranking.ticked_at.since(at) <= longest_silence);
            let is_stalled = Duration::from_micros(peer.sync_us) > DISK_STALL;
            successors.push(Successor {
                is_current: answers && progress.matched >= required,
                has_never_declined: !self.ranking.declined.contains(&member.raft_id),
                rank: Rank { disk: if is_stalled { Disk::Stalled } else { peer.disk.into() }, has_work: peer.has_work },
                is_fast: peer.sync_us <= FAST_SYNC_US,
                matched: progress.matched,
                raft_id: Reverse(member.raft_id),
                node_id: member.node_id,
            });
        }
        successors.sort_unstable_by_key(|successor| Reverse(*successor));
        successors
    }

    /// Returns the voter that a leader which has to leave hands over to, even if it is worse.
    pub(super) fn best_voter(&self) -> Option<RaftId> {
        self.successors().first().map(|best| best.raft_id.0)
    }

    /// Begins a transfer to the best voter. Returns whether there is one.
    pub(super) fn hand_over(&mut self) -> bool {
        if !self.is_leader() {
            return false;
        }
        let Some(to) = self.best_voter() else { return false };
        self.begin_transfer(to);
        true
    }

    fn begin_transfer(&mut self, to: RaftId) {
        self.node.transfer_leader(to.0);
        self.effects.happened.push(JournalEvent::HandsOver { to });
        let term = Term(self.node.raft.term);
        self.orders.transfer.get_or_insert(Transfer { token: None, to, term, ended: None, is_chosen: false });
    }

    pub(super) fn on_work(&mut self, node: NodeId, has_work: bool) {
        if node == self.node_id {
            self.ranking.has_work = has_work;
        } else {
            self.peers.entry(node).or_default().has_work = has_work;
        }
    }

    pub(super) fn on_failed_work(&mut self, term: Term) {
        if self.is_leader() && term.0 == self.node.raft.term {
            self.ranking.offered.get_or_insert_default();
        }
    }

    /// Tells the successor if a person has chosen it, because the order to campaign is all that it hears of a transfer.
    pub(super) fn mark_chosen(&self, message: &mut Message) {
        let is_chosen = self.orders.transfer.as_ref().is_some_and(|it| it.is_chosen && it.to.0 == message.to);
        if message.msg_type == MessageType::MsgTimeoutNow && is_chosen {
            message.context = Bytes::from_static(CHOSEN);
        }
    }

    /// Keeps the lead where it is, although it has no work.
    pub(super) fn suspend_ranking(&mut self) {
        self.ranking.suspended_until = self.ranking.ticked_at + SUSPENSION;
    }

    /// Hands the lead to a better voter, if there is one. Call it at each tick.
    pub(super) fn watch_rank(&mut self, now: Instant) {
        let is_idle = self.is_leader() && !self.ranking.has_work;
        self.ranking.ticked_at = now;
        self.ranking.idle_since = is_idle.then(|| self.ranking.idle_since.unwrap_or(now));
        self.ranking.commits.push_back(self.node.raft.raft_log.committed);
        if self.ranking.commits.len() > self.timing.election_ticks {
            self.ranking.commits.pop_front();
        }
        if !self.is_leader() || self.node.raft.lead_transferee.is_some() {
            return;
        }
        if let Some((to, rest)) = self.ranking.attempt.take() {
            self.ranking.declined.insert(to);
            self.ranking.rests_until = now + rest;
        }
        if now < self.ranking.rests_until {
            return;
        }
        let Some((to, reason)) = self.choose_successor(now) else {
            self.ranking.offered = None;
            return;
        };
        self.begin_transfer(to);

        // The transfer may fail, and each attempt holds up the writes.
        let mut rest = DISK_STALL;
        match reason {
            Reason::Disk(Disk::Stalled) => {
                self.effects.happened.push(JournalEvent::DiskStalled);
                warn!("the disk has not finished a write for {DISK_STALL:?}: handing leadership over");
            }
            Reason::Disk(_) if self.disk.is_log_lost() => warn!("the log is lost: handing leadership over"),
            Reason::Disk(_) => warn!("the disk is almost full: handing leadership over"),
            Reason::NoWork => {
                rest = IDLE_RESTS.after(self.ranking.idle_rest);
                self.ranking.idle_rest = rest;
                info!("no program acts on the lead here: handing leadership over");
            }
            Reason::FailedWork => {
                rest = Duration::ZERO;
                self.ranking.offered.get_or_insert_default().insert(to);
            }
        }
        self.ranking.attempt = Some((to, rest));
    }

    fn choose_successor(&self, now: Instant) -> Option<(RaftId, Reason)> {
        // Disk latency is part of a leader's liveness: heartbeats alone would keep a leader that can write nothing.
        let stall = self.in_flight.iter().find(|flight| flight.sync).map_or(Duration::ZERO, |it| now.since(it.since));
        let is_stalled = stall > DISK_STALL && !planted(Fault::StalledLeaderStays);
        let disk = if is_stalled { Disk::Stalled } else { self.disk.level.into() };
        // A program that is deposed and elected again needs a moment to notice both.
        let lacks_work = self.has_been_idle_for(WORK_PATIENCE) && now >= self.ranking.suspended_until;
        let own = Rank { disk, has_work: !lacks_work };

        let mut successors = self.successors();
        let half = self.voters().count() / 2;
        match disk {
            // The next leader needs a majority without this member.
            Disk::Stalled if successors.len() <= half => return None,
            Disk::Full if self.voters().filter(|member| self.has_room(member)).count() <= half => return None,
            // Any disk is better than one that has stalled for so long.
            Disk::Stalled if stall > 3 * DISK_STALL => return Some((self.best_voter()?, Reason::Disk(disk))),
            // All disks may have stalled at once, and this leader still serves reads.
            Disk::Stalled => successors.retain(|it| it.is_fast && it.rank.disk == Disk::Sound),
            Disk::Full | Disk::Low | Disk::Sound => {}
        }
        if let Some(best) = successors.iter().find(|it| it.is_current && it.rank > own) {
            return Some((best.raft_id.0, if best.rank.disk > disk { Reason::Disk(disk) } else { Reason::NoWork }));
        }

        // All members offer the lead in one direction, so it reaches each. Otherwise two that fail could exchange it.
        let offered = self.ranking.offered.as_ref()?;
        let untried = self.reliefs().filter(|it| !offered.contains(&it.raft_id.0));
        let next = untried.min_by_key(|it| (it.node_id < self.node_id, it.node_id))?;
        Some((next.raft_id.0, Reason::FailedWork))
    }

    /// Returns the voters that could take over from a leader whose work has failed.
    fn reliefs(&self) -> impl Iterator<Item = Successor> {
        let own = Rank { disk: self.disk.level.into(), has_work: true };
        self.successors().into_iter().filter(move |it| it.is_current && it.rank >= own)
    }

    fn has_been_idle_for(&self, duration: Duration) -> bool {
        self.ranking.idle_since.is_some_and(|since| self.ranking.ticked_at.since(since) >= duration)
    }

    /// Returns what this member knows of the work, as of the last tick.
    pub(super) fn work(&self) -> Work {
        let has_working_peer = self.peers.values().any(|peer| peer.up && peer.has_work);
        Work {
            is_here: self.ranking.has_work,
            has_relief: has_working_peer && self.is_leader() && self.reliefs().next().is_some(),
            is_left_undone: has_working_peer && self.has_been_idle_for(IDLE_FINDING_AFTER),
        }
    }
}

impl From<DiskLevel> for Disk {
    fn from(level: DiskLevel) -> Self {
        match level {
            DiskLevel::Ok => Self::Sound,
            DiskLevel::Low => Self::Low,
            DiskLevel::Full => Self::Full,
        }
    }
}

/// The context of a `MsgTimeoutNow` to a voter that a person has chosen. raft-rs ignores it.
const CHOSEN: &[u8] = b"chosen";
const SUSPENSION: Duration = Duration::from_secs(300);
/// A member that was handed the lead keeps it for this long. One that was elected may hand over at once.
const SHORTEST_LEAD: Duration = Duration::from_secs(3);
const WORK_PATIENCE: Duration = Duration::from_millis(600);
const IDLE_RESTS: Backoff<Duration> = Backoff::new(Duration::from_secs(3), Duration::from_secs(60));
const IDLE_FINDING_AFTER: Duration = Duration::from_secs(10);
/// A disk counts as stalled once a sync has taken this long.
pub(super) const DISK_STALL: Duration = Duration::from_secs(5);
/// A disk is fast if its median sync takes at most this long.
pub(super) const FAST_SYNC_US: u64 = 100_000;
/// A voter that has left so many heartbeats unanswered may be gone.
const SILENT_HEARTBEATS: u32 = 4;
