//! Validates a manager's hello before anything else on its connection is processed.
//!
//! A member that has lost acknowledged entries, or a second process on a copied directory, could cast votes that lose
//! committed writes. These cases are detected:
//!
//! - the boot counter went back;
//! - the same boot counter comes with another nonce;
//! - a new process connects while the previous one still answers;
//! - the Raft id was removed, and the node has since joined under another one;
//! - the log ends below the member's floor: the highest index that the replicated state records as on that member's
//!   disk.
//!
//! These cases are not detected:
//!
//! - a rollback that loses only entries after the member's floor, while all other managers were down too;
//! - a rolled-back node that restarts in isolation until its boot counter exceeds the one its peers have seen;
//! - a copy that connects to a peer which the original cannot reach.
//!
//! A node that is rejected as rolled back cannot get accepted by restarting: it sets [`crate::NodeFile::fenced`],
//! and can only go on as a worker. A node that is rejected as a duplicate may start again. Peers may disagree about which
//! process is the original, and would otherwise fence both.
//!
//! A recovery or restore starts a new lineage, and members of other lineages are rejected. Revisions show which of two
//! lineages is newer. A member of the older lineage stops on learning of the newer one only if it has no majority. A
//! recovery on the minority side of a partition must not stop a healthy swarm.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::common::StartError;
use crate::common::stop::Stopped;
use skep_base::sys::faults::{Fault, planted};
use skep_base::sys::files::{self, RealDisk};
use skep_base::sys::time::Instant;
use skep_base::types::api::{Hello, PROTOCOL};
use skep_base::types::object::MembershipState;
use skep_base::types::workload::wording::refusals::{OUTLIVED, ROLLED_BACK, RefusalCause, TWICE};
use skep_base::types::{Caller, Code, Index, Kind, Lineage, NodeId, Object, Revision, Role, Status};
use skep_consensus::store::{ERA, State};
use skep_transport::net::handler::{Demotion, ManagerClaim};

/// The newest boot counter seen from a peer, with its nonce.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Seen {
    boot: u64,
    nonce: u64,
}

/// The format of `peers.json`.
const FORMAT: u32 = 1;

/// The contents of `peers.json`. Before format 1, the file was only the map of peers.
#[derive(Debug, Serialize, Deserialize)]
struct PeersFile {
    format: u32,
    /// The oldest format a reader must understand.
    min_reader: u32,
    peers: BTreeMap<String, Seen>,
}

impl PeersFile {
    fn decode(bytes: &[u8]) -> Result<Self, Unreadable> {
        let value: serde_json::Value = serde_json::from_slice(bytes)?;
        let Some(min_reader) = value.get("min_reader").and_then(serde_json::Value::as_u64) else {
            return Ok(Self { format: 0, min_reader: 0, peers: serde_json::from_value(value)? });
        };
        if min_reader > u64::from(FORMAT) {
            return Err(Unreadable::Newer(min_reader));
        }
        Ok(serde_json::from_value(value)?)
    }
}

/// Why a `peers.json` cannot be used.
#[derive(Debug)]
enum Unreadable {
    Newer(u64),
    Damaged(serde_json::Error),
}

impl From<serde_json::Error> for Unreadable {
    fn from(error: serde_json::Error) -> Self {
        Self::Damaged(error)
    }
}

/// Validates hellos, and tracks each peer's newest boot counter for `peers.json`.
#[derive(Debug, Default)]
pub struct Greetings {
    seen: BTreeMap<NodeId, Seen>,
    /// Processes (node, boot, nonce) whose hello reported a log that ends below their floor, the index that they are
    /// known to have had on disk. The value is that floor and the time of the hello. One such hello proves nothing,
    /// because the floor may have risen during the handshake. A rollback is certain only if a hello at least
    /// [`MAX_HELLO_DELAY`] later is still below the same floor.
    suspects: BTreeMap<(NodeId, u64, u64), (Index, Instant)>,
    /// Processes that connected while an earlier process of the same node still answered, with the time of their first
    /// hello.
    duplicates: BTreeMap<(NodeId, u64, u64), Instant>,
}

/// A peer's hello, and whether the receiver already has a live link to that peer.
#[derive(Clone, Copy, Debug)]
pub struct Greeting<'a> {
    /// The peer's hello.
    pub hello: &'a Hello,
    /// Another link to the same node has answered a recent ping.
    pub is_heard: bool,
}

/// The result of validating a hello.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The peer is accepted.
    Welcome,
    /// The peer is accepted with a new boot counter. Holds the new contents of `peers.json`.
    WelcomeNew(Vec<u8>),
    /// The peer is rejected with this status.
    Refused(Status),
}

const FOREIGN: &str = "belongs to another history of this swarm";
/// The size limit of `suspects` and `duplicates`. Each entry is a process of a member, so there are few.
const MAX_SUSPECTS: usize = 64;
/// The longest that a hello can be in flight, because handshakes time out by then.
const MAX_HELLO_DELAY: Duration = Duration::from_secs(5);

impl Greetings {
    /// Loads `peers.json`. A missing or damaged file counts as empty; a rolled-back peer can still be detected by its
    /// shortened log.
    ///
    /// # Errors
    /// When a newer skep wrote it in a format that this one does not understand.
    pub fn load(path: &Path) -> Result<Self, StartError> {
        let forgotten = "forgetting the boot counters of peers";
        let peers = match files::read(&RealDisk, path) {
            Ok(bytes) => match PeersFile::decode(&bytes) {
                Ok(file) => file.peers,
                Err(Unreadable::Newer(min_reader)) => {
                    let what = format!("cannot read {}", path.display());
                    let why =
                        format!("it was written by a newer skep (format {min_reader}, this one reads up to {FORMAT})");
                    return Err(StartError::refused(what, why, "install the newer skep again"));
                }
                Err(Unreadable::Damaged(error)) => {
                    warn!("{} cannot be read ({error}): {forgotten}", path.display());
                    BTreeMap::new()
                }
            },
            Err(error) => {
                if error.kind() != std::io::ErrorKind::NotFound {
                    warn!("{}: {error}: {forgotten}", path.display());
                }
                BTreeMap::new()
            }
        };
        let seen = peers.into_iter().filter_map(|(node, seen)| Some((node.parse().ok()?, seen))).collect();
        Ok(Self { seen, ..Self::default() })
    }

    fn encode(&self) -> Vec<u8> {
        let peers = self.seen.iter().map(|(node, seen)| (node.to_string(), *seen)).collect();
        let file = PeersFile { format: FORMAT, min_reader: FORMAT, peers };
        serde_json::to_vec_pretty(&file).expect("plain data")
    }

    /// Validates a hello against the known boot counters and the replicated state.
    pub fn judge(
        &mut self,
        now: Instant,
        caller: &Caller,
        greeting: Greeting<'_>,
        state: &State,
        lineage: Lineage,
    ) -> Verdict {
        let Some(node) = caller.node_id() else { return Verdict::Welcome };
        let hello = greeting.hello;
        if hello.protocol != PROTOCOL {
            let message = format!("this node speaks protocol {}, and the peer speaks {}", PROTOCOL, hello.protocol);
            return refused(Code::FailedPrecondition, message, "run the same or consecutive versions of skep");
        }
        if let Err(status) = same_history(hello, lineage, state.revision()) {
            return Verdict::Refused(status);
        }
        if state.is_revoked(node) {
            return Verdict::Refused(Status::removed(node).with_hint(REMOVED_HINT));
        }
        let Some(raft_id) = hello.raft_id else { return Verdict::Welcome };
        if state.is_removed_raft_id(raft_id) {
            if state.member_of(node).is_some() {
                let message = format!("node {node} {ROLLED_BACK}: it has joined again since it had raft id {raft_id}");
                return refused(Code::FailedPrecondition, message, ROLLED_BACK_HINT);
            }
            return Verdict::Refused(taken_out(state, node));
        }
        if let Some(member) = state.members().get(&raft_id)
            && member.node_id != node
        {
            let message = format!("raft id {raft_id} belongs to node {}, not to {node}", member.node_id);
            return refused(Code::PermissionDenied, message, "");
        }
        if planted(Fault::RolledBackWelcome) {
            return Verdict::Welcome;
        }
        let floor = state.floors().get(&raft_id).copied().unwrap_or_default();
        if hello.last.index < floor {
            return self.below_floor(now, node, hello, floor);
        }
        self.judge_start(now, node, greeting, state)
    }

    fn below_floor(&mut self, now: Instant, node: NodeId, hello: &Hello, floor: Index) -> Verdict {
        let process = (node, hello.boot, hello.nonce);
        let last = hello.last.index;
        match self.suspects.get(&process) {
            Some((first, since)) if last < *first && now.since(*since) >= MAX_HELLO_DELAY => {
                let message =
                    format!("node {node} {ROLLED_BACK}: its log ends at {last}, and it had acknowledged {first}");
                refused(Code::FailedPrecondition, message, ROLLED_BACK_HINT)
            }
            found => {
                if found.is_none_or(|(first, _)| last >= *first) {
                    if self.suspects.len() >= MAX_SUSPECTS {
                        self.suspects.pop_first();
                    }
                    self.suspects.insert(process, (floor, now));
                }
                let message = format!("node {node} reported a log that ends at {last}, but it should reach {floor}");
                refused(Code::Unavailable, message, "it reconnects by itself")
            }
        }
    }

    fn judge_start(&mut self, now: Instant, node: NodeId, greeting: Greeting<'_>, state: &State) -> Verdict {
        let Greeting { hello, is_heard } = greeting;
        let new = Seen { boot: hello.boot, nonce: hello.nonce };
        match self.seen.get(&node) {
            Some(seen) if hello.boot < seen.boot => {
                let message = format!(
                    "node {node} {ROLLED_BACK}: this is its start {}, and start {} was seen before",
                    hello.boot, seen.boot
                );
                refused(Code::FailedPrecondition, message, ROLLED_BACK_HINT)
            }
            Some(seen) if hello.boot == seen.boot && hello.nonce != seen.nonce => {
                let message =
                    format!("node {node} {ROLLED_BACK} or {TWICE}: two processes claim its start {}", hello.boot);
                refused(Code::FailedPrecondition, message, ROLLED_BACK_HINT)
            }
            Some(seen) if *seen == new => Verdict::Welcome,
            Some(seen) if is_heard => {
                let earlier = seen.boot;
                self.judge_duplicate(now, node, hello, earlier)
            }
            _ => {
                // Drop removed nodes, so that the file stays bounded. A node that rejoins gets a new id.
                let is_known = |id: NodeId| state.member_of(id).is_some() || state.get(Kind::Node, id.into()).is_some();
                self.seen.retain(|id, _| is_known(*id));
                self.seen.insert(node, new);
                Verdict::WelcomeNew(self.encode())
            }
        }
    }

    /// Handles a new process of a node whose previous process still seems to answer. Either the directory was copied,
    /// or the node restarted and the old process's last answer was still in flight.
    fn judge_duplicate(&mut self, now: Instant, node: NodeId, hello: &Hello, earlier: u64) -> Verdict {
        let process = (node, hello.boot, hello.nonce);
        if self.duplicates.len() >= MAX_SUSPECTS && !self.duplicates.contains_key(&process) {
            self.duplicates.pop_first();
        }
        let since = *self.duplicates.entry(process).or_insert(now);
        let both = format!("its start {earlier} still answers, and this is its start {}", hello.boot);
        if now.since(since) < MAX_HELLO_DELAY {
            return refused(
                Code::Unavailable,
                format!("node {node} is already running: {both}"),
                "it reconnects by itself",
            );
        }
        refused(Code::FailedPrecondition, format!("node {node} {TWICE}: {both}"), TWICE_HINT)
    }

    /// Maps a peer's rejection to the reason for which the rejected node must stop, if any.
    pub fn meaning(status: &Status) -> Option<Stopped> {
        match RefusalCause::of(status)? {
            RefusalCause::Removed => Some(Stopped::Removed),
            RefusalCause::Demoted => Some(Stopped::Demoted),
            RefusalCause::Outlived => Some(Stopped::Outlived(status.message.clone())),
            RefusalCause::RolledBack => Some(Stopped::Fenced(status.message.clone())),
            // A process that is rejected as a duplicate stops, but may start again: another peer may have accepted this
            // process and rejected the other one.
            RefusalCause::RunsTwice => Some(Stopped::Twice(status.message.clone())),
            _ => None,
        }
    }
}

/// Whether a node that presents a manager certificate has been demoted since the certificate was issued.
pub fn demotion(state: &State, node: NodeId, shown: ManagerClaim) -> Demotion {
    let known_until = match state.get(Kind::Node, node.into()).map(|stored| &stored.object) {
        Some(Object::Node(node)) if node.role == Role::Worker => node.revoked_until(),
        _ => None,
    };
    if known_until.is_none_or(|until| until.0 < shown.certificate_ends_ms) {
        return Demotion::None;
    }
    // A demotion removes the node's Raft id before it changes the role. So if the node shows a Raft id that was not
    // removed, it may have been promoted again without this store knowing yet.
    match shown.raft_id.is_none_or(|raft_id| state.is_removed_raft_id(raft_id)) {
        true => Demotion::Certain,
        false => Demotion::Perhaps,
    }
}

/// Whether a former member is still in the swarm, as a worker or because it was promoted again.
pub fn is_demoted(state: &State, node: NodeId) -> bool {
    let stored = state.get(Kind::Node, node.into()).map(|stored| &stored.object);
    matches!(stored, Some(Object::Node(node)) if node.spec.membership != MembershipState::Leaving)
}

/// The status that tells a former member whether it was demoted or removed. [`Greetings::meaning`] decodes it.
pub fn taken_out(state: &State, node: NodeId) -> Status {
    match is_demoted(state, node) {
        true => Status::demoted(node),
        false => Status::removed(node).with_hint(REMOVED_HINT),
    }
}

/// Rejects the hello of a member that does not belong to `lineage`, whose current revision is `ours`. Only a member of
/// an older lineage is told that its lineage is superseded. Hellos of non-members pass.
pub fn same_history(hello: &Hello, lineage: Lineage, ours: Revision) -> Result<(), Status> {
    if hello.raft_id.is_none() || hello.lineage == lineage {
        return Ok(());
    }
    let node = hello.node_id;
    // A new member without data has revision 0, which says nothing about the age of its lineage.
    let has_data = hello.revision > Revision(0) || hello.last.index > Index(0);
    let (words, hint) = if has_data && hello.revision.0 / ERA < ours.0 / ERA {
        (
            OUTLIVED,
            "a recovery or restore started a new history: stop the node's tasks (`skep shim --stop --data-dir \
             DIR`), and start the node with an empty data directory and a join token",
        )
    } else {
        (
            FOREIGN,
            "compare `skep status` on both; keep one swarm, and join the others to it from empty data directories",
        )
    };
    Err(Status::new(Code::FailedPrecondition, format!("node {node} {words}")).with_hint(hint))
}

const REMOVED_HINT: &str = "to join again, start it on an empty data directory with a join token";
const TWICE_HINT: &str = "keep one of the two processes, and move the other's data directory away (keep it: it \
     holds that machine's volumes)";
const ROLLED_BACK_HINT: &str = "the node asks to go on as a worker; if it stops instead, run `skep doctor` on it";

fn refused(code: Code, message: String, hint: &str) -> Verdict {
    Verdict::Refused(Status::new(code, message).with_hint(hint))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::api::FEATURE_LEVEL;
    use skep_base::types::{ClusterId, Position, RaftId, Role, Term};

    const HERE: NodeId = NodeId(1);
    const PEER: NodeId = NodeId(2);

    fn caller() -> Caller {
        Caller::Node { node_id: PEER, role: Role::Manager, cluster_id: ClusterId(1), expired: false }
    }

    fn hello(lineage: u128, revision: u64, raft_id: Option<u64>) -> Hello {
        Hello {
            protocol: PROTOCOL,
            cluster_id: ClusterId(1),
            node_id: PEER,
            raft_id: raft_id.map(RaftId),
            lineage: Lineage(lineage),
            boot: 1,
            nonce: 1,
            last: Position::default(),
            advertise: "b:1".to_owned(),
            feature_level: FEATURE_LEVEL,
            revision: Revision(revision),
        }
    }

    /// A greeting from a peer that has no other link.
    fn alone(hello: &Hello) -> Greeting<'_> {
        Greeting { hello, is_heard: false }
    }

    #[test]
    fn a_copy_is_turned_away_while_the_original_answers_and_a_restart_is_not() {
        let mut state = State::bootstrap(Lineage(1), HERE, "a:1");
        state.advance(Position { term: Term(1), index: Index(2) });
        let mut greetings = Greetings::default();
        let mut judge = |seconds: u64, boot: u64, nonce: u64, is_heard: bool| {
            let hello = Hello { boot, nonce, ..hello(1, 1, Some(2)) };
            let now = Instant::default() + Duration::from_secs(seconds);
            match greetings.judge(now, &caller(), Greeting { hello: &hello, is_heard }, &state, Lineage(1)) {
                Verdict::Refused(status) => Err(Greetings::meaning(&status)),
                _ => Ok(()),
            }
        };
        assert_eq!(judge(1, 4, 7, false), Ok(()));
        // A second connection of the same process.
        assert_eq!(judge(1, 4, 7, true), Ok(()));
        // A restart: the old process answered a moment ago, and then falls silent.
        assert_eq!(judge(2, 5, 8, true), Err(None));
        assert_eq!(judge(4, 5, 8, false), Ok(()));
        // A second process starts from a copy of the data directory while the original still answers.
        assert_eq!(judge(10, 6, 9, true), Err(None));
        assert_eq!(judge(14, 6, 9, true), Err(None));
        let stopped = judge(15, 6, 9, true);
        assert!(
            matches!(&stopped, Err(Some(Stopped::Twice(why))) if why.contains("its start 5 still answers")),
            "{stopped:?}"
        );
        assert_eq!(judge(16, 5, 8, true), Ok(()), "the original goes on");
    }

    /// Checks how a manager of lineage 2, the successor of lineage 1, answers `hello`, and whether the peer then stops.
    fn check(hello: &Hello, said: &str, meaning: Option<Stopped>) {
        let state = State::bootstrap(Lineage(1), HERE, "a:1").begin_anew(Lineage(2), HERE, "a:1", Term(1), Revision(0));
        match Greetings::default().judge(Instant::default(), &caller(), alone(hello), &state, Lineage(2)) {
            Verdict::Refused(status) => {
                assert!(status.message.ends_with(said) && !said.is_empty(), "{status}");
                assert_eq!(Greetings::meaning(&status), meaning, "{status}");
            }
            verdict => assert_eq!(said, "", "{verdict:?}"),
        }
    }

    #[test]
    fn a_demoted_peer_is_recognised_by_its_certificate_and_not_by_its_hello() {
        use skep_base::types::object::Node;
        use skep_base::types::{Change, ChangeId, Operation, Outcome, Timestamp};
        let state = |role, manager_until| {
            let mut state = State::bootstrap(Lineage(1), HERE, "a:1");
            state.advance(Position { term: Term(1), index: Index(2) });
            let node = Node { manager_until: Timestamp(manager_until), ..Node::new(PEER, role) };
            let change = Change {
                id: ChangeId(1),
                after: Revision(0),
                time: Timestamp(1),
                term: None,
                operations: vec![Operation::Create(Object::Node(Box::new(node)))],
            };
            let (outcome, _) = state.apply_change(change, Term(1));
            assert!(matches!(outcome, Outcome::Committed(_)), "{outcome:?}");
            state
        };
        let shown = |certificate_ends_ms, raft_id: Option<u64>| ManagerClaim {
            certificate_ends_ms,
            raft_id: raft_id.map(RaftId),
        };
        let demoted = state(Role::Worker, 500);
        assert_eq!(demotion(&demoted, PEER, shown(500, None)), Demotion::Certain);
        // A Raft id that this store does not know may be new or forged.
        assert_eq!(demotion(&demoted, PEER, shown(500, Some(99))), Demotion::Perhaps);
        assert_eq!(demotion(&demoted, PEER, shown(501, Some(99))), Demotion::None);
        // A promotion that this store has not applied yet.
        assert_eq!(demotion(&state(Role::Worker, 0), PEER, shown(500, Some(2))), Demotion::None);
        assert_eq!(demotion(&state(Role::Manager, 500), PEER, shown(500, Some(2))), Demotion::None);
    }

    #[test]
    fn a_member_of_another_history_takes_no_part_and_only_a_former_one_is_over() {
        let stale_lineage = Stopped::Outlived(format!("node {PEER} belongs to a former history of this swarm"));
        check(&hello(1, ERA - 1, Some(2)), "former history of this swarm", Some(stale_lineage));
        check(&hello(3, ERA + 7, Some(2)), "another history of this swarm", None);
        check(&hello(3, 2 * ERA, Some(2)), "another history of this swarm", None);
        check(&hello(2, ERA, Some(3)), "", None);
        // A new member of an even newer lineage, which has received no data yet.
        check(&hello(3, 0, Some(9)), "another history of this swarm", None);
        let last = Position { term: Term(1), index: Index(4) };
        let stale_lineage = Stopped::Outlived(format!("node {PEER} belongs to a former history of this swarm"));
        check(&Hello { last, ..hello(1, 0, Some(2)) }, "former history of this swarm", Some(stale_lineage));
        // A joining node has no lineage yet.
        check(&hello(0, 0, None), "", None);
    }

    #[test]
    fn a_member_that_a_recovery_dropped_is_told_of_the_new_history_first() {
        let before = {
            let mut state = State::bootstrap(Lineage(1), HERE, "a:1");
            state.advance(Position { term: Term(1), index: Index(2) });
            let change = skep_base::types::MemberChange::AddLearner {
                raft_id: RaftId(2),
                node_id: PEER,
                addr: "b:1".to_owned(),
            };
            assert!(state.apply_member_change(&change));
            state
        };
        let state = before.begin_anew(Lineage(2), HERE, "a:1", Term(1), Revision(0));
        let say = |hello: &Hello| match Greetings::default().judge(
            Instant::default(),
            &caller(),
            alone(hello),
            &state,
            Lineage(2),
        ) {
            Verdict::Refused(status) => Greetings::meaning(&status),
            _ => None,
        };
        assert!(matches!(say(&hello(1, 5, Some(2))), Some(Stopped::Outlived(_))));
        // The peer's certificate is still valid, but the new lineage has removed its Raft id.
        assert_eq!(say(&hello(2, ERA, Some(2))), Some(Stopped::Removed));
        // Without a Raft id, the peer may connect and ask to join.
        assert_eq!(say(&hello(0, 0, None)), None);
    }

    fn load(text: &str) -> Result<Greetings, StartError> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("peers.json");
        std::fs::write(&path, text).unwrap();
        Greetings::load(&path)
    }

    fn seen(text: &str) -> Vec<(u128, u64, u64)> {
        load(text).unwrap().seen.into_iter().map(|(node, seen)| (node.0, seen.boot, seen.nonce)).collect()
    }

    #[test]
    fn delayed_hellos_are_not_mistaken_for_a_rollback() {
        let mut greetings = Greetings::default();
        let at = |seconds| Instant::default() + Duration::from_secs(seconds);
        let mut judge = |now, last: u64, floor: u64| {
            let last = Position { term: Term(1), index: Index(last) };
            match greetings.below_floor(now, PEER, &Hello { last, ..hello(1, 0, Some(2)) }, Index(floor)) {
                Verdict::Refused(status) => Greetings::meaning(&status).is_some(),
                verdict => panic!("{verdict:?}"),
            }
        };
        assert!(!judge(at(1), 5, 10));
        assert!(!judge(at(2), 5, 10));
        // A peer that has lost nothing is not rejected as rolled back: its later hello reaches the index that its first
        // hello lacked.
        assert!(!judge(at(7), 10, 20));
        assert!(!judge(at(8), 19, 20));
        assert!(judge(at(12), 19, 30));
    }

    #[test]
    fn what_was_seen_of_nodes_that_are_gone_is_forgotten() {
        let mut state = State::bootstrap(Lineage(1), HERE, "a:1");
        for (raft_id, node) in [(RaftId(2), PEER), (RaftId(3), NodeId(8))] {
            let change =
                skep_base::types::MemberChange::AddLearner { raft_id, node_id: node, addr: format!("{node}:1") };
            assert!(state.apply_member_change(&change));
        }
        let mut greetings = Greetings::default();
        let mut greet = |state: &State, node_id: NodeId, raft_id: u64| {
            let caller = Caller::Node { node_id, role: Role::Manager, cluster_id: ClusterId(5), expired: false };
            let hello = Hello { node_id, boot: 1, raft_id: Some(RaftId(raft_id)), ..hello(1, 0, Some(raft_id)) };
            let verdict = greetings.judge(Instant::default(), &caller, alone(&hello), state, Lineage(1));
            assert!(matches!(verdict, Verdict::WelcomeNew(_)), "{verdict:?}");
            greetings.seen.keys().copied().collect::<Vec<_>>()
        };
        assert_eq!(greet(&state, PEER, 2), [PEER]);
        let mut both = vec![PEER, NodeId(8)];
        both.sort();
        assert_eq!(greet(&state, NodeId(8), 3), both);
        assert!(state.apply_member_change(&skep_base::types::MemberChange::Remove { raft_id: RaftId(2) }));
        let add = skep_base::types::MemberChange::AddLearner {
            raft_id: RaftId(4),
            node_id: NodeId(9),
            addr: "c:1".to_owned(),
        };
        assert!(state.apply_member_change(&add));
        assert_eq!(greet(&state, NodeId(9), 4), [NodeId(8), NodeId(9)]);
    }

    #[test]
    fn what_was_seen_of_peers_is_read_back_in_this_format_and_in_the_one_before_it() {
        let seven = NodeId(7).to_string();
        let greetings = Greetings { seen: [(NodeId(7), Seen { boot: 3, nonce: 9 })].into(), ..Greetings::default() };
        let text = String::from_utf8(greetings.encode()).unwrap();
        assert!(text.contains("\"format\": 1") && text.contains("\"min_reader\": 1"), "{text}");
        assert_eq!(seen(&text), [(7, 3, 9)]);
        assert_eq!(seen(&format!("{{\"{seven}\": {{\"boot\": 3, \"nonce\": 9}}}}")), [(7, 3, 9)]);
        assert_eq!(seen("{}"), []);
        // A newer but compatible format, with an extra field.
        let later = format!(
            "{{\"format\": 2, \"min_reader\": 1, \"more\": 5, \"peers\": {{\"{seven}\": {{\"boot\": 3, \"nonce\": 9}}}}}}"
        );
        assert_eq!(seen(&later), [(7, 3, 9)]);
    }

    #[test]
    fn a_peers_file_of_the_future_is_refused_and_a_damaged_one_forgotten() {
        let error = load("{\"format\": 9, \"min_reader\": 9, \"peers\": []}").unwrap_err();
        assert!(error.why.contains("newer skep (format 9"), "{error}");
        assert!(!error.hint.is_empty());
        for damaged in ["", "[]", "{\"x", "{\"min_reader\": 1}"] {
            assert_eq!(seen(damaged), [], "{damaged}");
        }
    }
}
