//! Keeps a swarm of founders from taking writes until most of them vote.

use std::sync::LazyLock;

use crate::records;
use crate::term::{Effect, Event, LeaderLoop};
use skep_base::codec::digest128;
use skep_base::types::founding::Founding;
use skep_base::types::record::{self, Record as _};
use skep_base::types::{Change, ChangeId, Code, Kind, MemberRole, ObjectId, Status, Timestamp};
use skep_consensus::store::State;

/// Refuses a client's write while the swarm waits for its founders. The client repeats it until its timeout.
pub fn check(state: &State) -> Result<(), Status> {
    // This runs for every write, and the id is a hash.
    static ID: LazyLock<ObjectId> = LazyLock::new(|| record::id(Founding::KIND, Founding::KEY));
    if state.get(Kind::Resource, *ID).is_none() {
        return Ok(());
    }
    let voters = state.members().values().filter(|member| member.role == MemberRole::Voter).count();
    match records::get::<Founding>(state, Founding::KEY) {
        Some(founding) if voters < founding.majority() => {
            let message = format!(
                "the swarm takes no write until {} of its {} founders have joined",
                founding.majority(),
                founding.founders
            );
            Err(Status::new(Code::Unavailable, message)
                .with_hint("`skep status` on the others shows what they wait for"))
        }
        _ => Ok(()),
    }
}

/// The longest list of founders. Each is a manager, and more than seven only slow the writes.
pub const MOST_FOUNDERS: usize = 7;

/// The leader's loop that removes the record [`Founding`], so that the swarm may later shrink to any size.
#[derive(Debug, Default)]
pub struct FoundingEnder {
    is_in_flight: bool,
    retry_at_ms: Option<u64>,
    attempts: u64,
}

impl LeaderLoop for FoundingEnder {
    fn name(&self) -> &'static str {
        "founding"
    }

    fn step(&mut self, now_ms: u64, event: Event<'_>) -> Vec<Effect> {
        let Event::Look { state, .. } = event else {
            self.is_in_flight = false;
            self.retry_at_ms = Some(now_ms + RETRY_MS);
            return Vec::new();
        };
        self.retry_at_ms = None;
        let Some(removal) = records::remove::<Founding>(state, Founding::KEY) else { return Vec::new() };
        if self.is_in_flight || check(state).is_err() {
            return Vec::new();
        }
        self.is_in_flight = true;
        self.attempts += 1;
        let change = Change {
            id: ChangeId(digest128(&[b"founding", &now_ms.to_le_bytes(), &self.attempts.to_le_bytes()])),
            after: state.revision(),
            time: Timestamp(now_ms),
            term: None,
            operations: vec![removal],
        };
        vec![Effect::Propose { token: self.attempts, change }]
    }

    fn notices(&self, state: &State) -> Vec<String> {
        check(state).err().map(|status| status.message).into_iter().collect()
    }

    fn next_deadline(&self) -> Option<u64> {
        self.retry_at_ms
    }
}

const RETRY_MS: u64 = 1000;

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::{Lineage, MemberChange, NodeId, RaftId, Revision, Term};

    #[test]
    fn writes_wait_until_most_founders_vote_and_never_again() {
        for founders in 2..=MOST_FOUNDERS {
            let mut state = State::bootstrap(Lineage(1), NodeId(1), "a:1");
            let operations = records::put_admitted(&state, &Founding { founders });
            let change = Change { id: ChangeId(1), after: Revision(0), time: Timestamp(1), term: None, operations };
            state.apply_change(change, Term(1));
            let mut ender = FoundingEnder::default();
            let mut look = |state: &State| ender.step(1, Event::Look { state, here: NodeId(1), reachable: &[] });
            let joiners = 2..=founders as u64 / 2 + 1;
            for number in joiners.clone() {
                let raft_id = RaftId(number);
                let learner =
                    MemberChange::AddLearner { raft_id, node_id: NodeId(number.into()), addr: format!("b:{number}") };
                assert!(state.apply_member_change(&learner));
                assert_eq!(check(&state).unwrap_err().code, Code::Unavailable);
                assert_eq!(look(&state), []);
                assert!(state.apply_member_change(&MemberChange::Promote { raft_id }));
            }
            assert_eq!(check(&state), Ok(()));
            let Some(Effect::Propose { change, .. }) = look(&state).pop() else { panic!("the record stays") };
            state.apply_change(change, Term(1));
            for number in joiners {
                assert!(state.apply_member_change(&MemberChange::Remove { raft_id: RaftId(number) }));
            }
            assert_eq!(check(&state), Ok(()));
        }
    }
}
