//! What `skep backup restore --from` changes in a saved state before it becomes a swarm.

use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::time::wall_ms;
use skep_base::types::workload::backup::repository::{Location, RecoveryKey};
use skep_base::types::workload::backup::{BackupSettings, Standby};
use skep_base::types::{Change, ChangeId, Code, Outcome, Status, Timestamp};
use skep_consensus::store::State;
use skep_manager::orchestrator::record::to_be_replaced;
use skep_manager::{backup, records};

/// Puts the state on standby, with the repository that it was just read from. The stored credentials may have been revoked.
pub fn prepare(mut state: State, standby: Standby, location: Location, key: RecoveryKey) -> Result<State, Status> {
    let mut operations = backup::standby::enter(&state, standby, to_be_replaced)?;
    let settings = BackupSettings { location, key, ..backup::settings(&state).unwrap_or_default() };
    operations.extend(records::put(&state, &settings)?);
    let id = ChangeId(OsEntropy.next_u128());
    let after = state.revision();
    let time = Timestamp(wall_ms());
    let term = state.applied().term;
    match state.apply_change(Change { id, after, time, term: None, operations }, term).0 {
        Outcome::Committed(_) => Ok(state),
        outcome => Err(Status::new(Code::Internal, format!("the saved swarm cannot be put on standby: {outcome:?}"))),
    }
}
