//! Checks a user's key against the store: when the user connects, and again for as long as the connection is open.

use super::unknown_key;
use crate::backup::standby;
use crate::records;
use skep_base::pki::user::Claim;
use skep_base::types::user::{Rights, User, UserRef};
use skep_base::types::{Code, Status, Timestamp};
use skep_consensus::store::State;

/// Returns the user who owns the key in `claim`. The client must already have proved that it holds this key.
///
/// Call [`check`] to learn whether the key still works.
pub fn identify(state: &State, claim: &Claim) -> Result<UserRef, Status> {
    check_standby(state)?;
    let unknown = || unknown_key(&claim.name);
    let is_for_this_swarm = state.cluster().is_some_and(|cluster| cluster.id == claim.cluster_id);
    if !is_for_this_swarm {
        return Err(unknown());
    }
    let user = records::get::<User>(state, &claim.name).ok_or_else(unknown)?;

    let mut reference = user.reference();
    if claim.key == user.key {
        return Ok(reference);
    }
    // The key may be the one that the last renewal replaced. That key belongs to the previous generation.
    let is_former_key = user.former.is_some_and(|former| former.key == claim.key);
    if !is_former_key {
        return Err(unknown());
    }
    reference.generation = user.generation.checked_sub(1).ok_or_else(unknown)?;
    Ok(reference)
}

/// Checks that the user's key works at `now_ms`, and that the user's role has not changed since it connected.
pub fn check(state: &State, user: &UserRef, now_ms: u64) -> Result<(), Status> {
    if rights(state, user, now_ms)?.role == user.role { Ok(()) } else { Err(user.rights_changed()) }
}

/// Returns what the holder of the key may do at `now_ms`. It fails if the key has expired or is unknown.
pub fn rights(state: &State, user: &UserRef, now_ms: u64) -> Result<Rights, Status> {
    check_standby(state)?;
    let record = super::get(state, user)?;
    let name = user.name();
    let end = record.end_of(user.generation).ok_or_else(|| unknown_key(name))?;
    if Timestamp(now_ms) < end {
        return Ok(record.rights());
    }

    let is_newest_key = user.generation == record.generation;
    if is_newest_key {
        let message = format!("the key of user {name} expired at {end}");
        let hint = format!("an admin makes a new one with `skep user renew {name}`");
        Err(Status::new(Code::Unauthenticated, message).with_hint(hint))
    } else {
        let message = format!("this key of user {name} was replaced, and worked until {end}");
        Err(Status::new(Code::Unauthenticated, message).with_hint("use the context that `skep user renew` printed"))
    }
}

/// Refuses all users while a restored swarm is on standby.
///
/// The restored swarm may be a trial restore that runs beside the real swarm, and a CI job must not deploy to it.
/// The error has the code `Unavailable`, so that the client tries its next manager.
fn check_standby(state: &State) -> Result<(), Status> {
    if standby::get(state).is_none() {
        return Ok(());
    }
    Err(Status::new(Code::Unavailable, "this manager was restored from a backup, and serves no user yet")
        .with_hint("`skep backup resume` on the manager ends that, unless it is a drill"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::Rules;
    use crate::testing::Swarm;
    use skep_base::types::object::{Cluster, Profile, RootCa};
    use skep_base::types::record::Record as _;
    use skep_base::types::user::{FormerKey, UserRole};
    use skep_base::types::workload::backup::Standby;
    use skep_base::types::{ClusterId, Lineage, NodeId, ObjectId, Operation};

    fn ci_deployer() -> User {
        User { key: "a".to_owned(), expires: Timestamp(100), ..User::for_test("ci", UserRole::Deployer, &["shop"]) }
    }

    fn swarm() -> Swarm {
        let mut swarm = Swarm::with(State::bootstrap(Lineage(7), NodeId(1), "10.0.0.1:4242"), 0);
        let mut cluster = Cluster::new(ClusterId(1), RootCa::default(), Profile::Lan);
        cluster.spec.annotations.name = "default".to_owned();
        swarm.write(vec![Operation::Create(cluster.into())]);
        put(&mut swarm, &ci_deployer());
        swarm
    }

    fn put(swarm: &mut Swarm, record: &impl Rules) {
        swarm.write(records::put_admitted(&swarm.state, record));
    }

    fn claim(key: &str) -> Claim {
        let made = Timestamp(0);
        let expires = Timestamp(u64::MAX);
        Claim { name: "ci".to_owned(), cluster_id: ClusterId(1), key: key.to_owned(), made, expires }
    }

    /// Authenticates the user `ci` with `key`, as a manager does for a new connection.
    fn authenticate(swarm: &Swarm, key: &str, now_ms: u64) -> Result<UserRef, Status> {
        identify(&swarm.state, &claim(key)).and_then(|user| check(&swarm.state, &user, now_ms).map(|()| user))
    }

    #[track_caller]
    fn assert_refused<T: std::fmt::Debug>(result: Result<T, Status>, code: Code, words: &str) {
        let status = result.unwrap_err();
        assert!(status.code == code && status.message.contains(words) && !status.hint.is_empty(), "{status:?}");
    }

    #[test]
    fn the_record_decides_and_not_the_certificate() {
        let swarm = swarm();
        assert_eq!(authenticate(&swarm, "a", 99), Ok(ci_deployer().reference()));
        assert_refused(authenticate(&swarm, "a", 100), Code::Unauthenticated, "expired");
        assert_refused(authenticate(&swarm, "b", 0), Code::Unauthenticated, "does not know");
        let foreign = Claim { cluster_id: ClusterId(2), ..claim("a") };
        assert_refused(identify(&swarm.state, &foreign), Code::Unauthenticated, "does not know");
    }

    #[test]
    fn a_name_that_is_added_again_revives_no_session() {
        let mut swarm = swarm();
        let session = authenticate(&swarm, "a", 0).unwrap();
        swarm.write(vec![records::remove::<User>(&swarm.state, &ci_deployer().key()).unwrap()]);
        assert_refused(check(&swarm.state, &session, 0), Code::Unauthenticated, "does not know");
        put(&mut swarm, &User { id: ObjectId(5), key: "b".to_owned(), ..ci_deployer() });
        assert_refused(check(&swarm.state, &session, 0), Code::Unauthenticated, "does not know");
    }

    #[test]
    fn a_replaced_key_and_its_sessions_work_until_the_overlap_ends() {
        let mut swarm = swarm();
        let session = authenticate(&swarm, "a", 0).unwrap();
        let former = Some(FormerKey { key: "a".to_owned(), expires: Timestamp(50) });
        let renewed = User { key: "b".to_owned(), expires: Timestamp(200), generation: 1, former, ..ci_deployer() };
        User::check_write(&swarm.state, Some(&ci_deployer()), Some(&renewed)).unwrap();
        let promoted = User { role: UserRole::Admin, stacks: [].into(), ..renewed.clone() };
        assert!(User::check_write(&swarm.state, Some(&ci_deployer()), Some(&promoted)).is_err());
        put(&mut swarm, &renewed);
        assert_eq!(authenticate(&swarm, "a", 49), Ok(session));
        assert_refused(check(&swarm.state, &session, 50), Code::Unauthenticated, "was replaced");
        assert_eq!(authenticate(&swarm, "b", 150), Ok(renewed.reference()));
    }

    #[test]
    fn a_key_outlasts_a_new_role_and_a_connection_with_the_former_role_is_made_again() {
        let mut swarm = swarm();
        let session = authenticate(&swarm, "a", 0).unwrap();
        let viewer = User { role: UserRole::Viewer, stacks: [].into(), ..ci_deployer() };
        User::check_write(&swarm.state, Some(&ci_deployer()), Some(&viewer)).unwrap();
        let prolonged = User { expires: Timestamp(200), ..viewer.clone() };
        assert!(User::check_write(&swarm.state, Some(&ci_deployer()), Some(&prolonged)).is_err());
        put(&mut swarm, &viewer);
        assert_refused(check(&swarm.state, &session, 0), Code::Unavailable, "have changed");
        assert_eq!(rights(&swarm.state, &session, 0), Ok(viewer.rights()));
        assert_eq!(authenticate(&swarm, "a", 0), Ok(viewer.reference()));
    }

    #[test]
    fn a_restored_swarm_serves_no_user_until_it_is_resumed() {
        let mut swarm = swarm();
        put(&mut swarm, &Standby::default());
        assert_refused(authenticate(&swarm, "a", 0), Code::Unavailable, "restored");
        swarm.write(vec![records::remove::<Standby>(&swarm.state, Standby::KEY).unwrap()]);
        authenticate(&swarm, "a", 0).unwrap();
    }
}
