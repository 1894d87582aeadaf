//! The route table, with one row for each call: its name, the least that its caller needs, its words in the audit log,
//! where it is served, how large it may be and how long it may take.
//!
//! [`check`] and [`check_forwarded`] refuse a caller who may make no call with that number. The socket loop then has the
//! decoded call authorized, and calls [`deadline`] for the timeout. The `Requests` state machine calls [`route`] to learn
//! where to serve it. The caller's role comes from the store ([`Caller::acting`]) as well as from its certificate.

use std::time::Duration;

use crate::access::audit::{Action, Logged};
use crate::access::witness::Subject;
use crate::access::{Operation, authorize};
use skep_base::types::access::Permission;
use skep_base::types::api::Call;
use skep_base::types::error::{Code, Status};
use skep_base::types::event::Kind;
use skep_base::types::limits::{MAX_CHANGE_BYTES, MAX_UNAUTHENTICATED_FRAME_BYTES};
use skep_base::types::map::MAX_VALUE_BYTES;
use skep_base::types::{Caller, Role};

/// Where the call is served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Served {
    /// By the manager that receives the call. A linearizable read first needs a ReadIndex round with the leader.
    Here,
    /// By the leader. Other managers forward the call.
    Leader,
}

/// One row of the route table.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Route {
    /// The call's name in messages.
    pub name: &'static str,
    /// What every call with this number needs. Its body may need more.
    pub permission: Permission,
    /// What the audit log and the history say of a call whose body has no rule of its own.
    pub action: Option<fn() -> Action>,
    /// Where the call is served.
    pub served: Served,
    /// The maximum body size, in bytes.
    pub body_limit: usize,
    /// The timeout if the caller gives none.
    pub deadline: Duration,
    /// A manager may forward the call to the leader.
    pub forwardable: bool,
    /// The call is answered even before this node is a member.
    pub before_joining: bool,
    /// The call is idempotent, by nature or through its change id. Only such a call is retried after an attempt that
    /// may have taken effect.
    pub repeatable: bool,
    /// The call changes state, so its outcome can be unknown.
    pub changes: bool,
}

/// The upper limit on the timeout that a caller may request.
pub const MAX_DEADLINE: Duration = Duration::from_secs(600);

/// Returns the route table's row for a call.
pub const fn route(call: Call) -> Route {
    use Permission::{Administer, Attach, Deploy, Enroll, Manager, Node, Operate, View};
    match call {
        // A query may ask the guard about all services of a deploy.
        Call::Query => Route { body_limit: 512 * KIB, before_joining: true, ..read("a query", View, 10) },
        // Leave room for labels, indices and names on top of the change's payload.
        Call::Write => Route { body_limit: MAX_CHANGE_BYTES + 64 * KIB, ..on_leader(change("a write", Deploy, 10)) },
        Call::Watch => Route { body_limit: 64 * KIB, ..read("a watch", View, 10) },
        Call::Admin => Route { forwardable: true, repeatable: false, ..change("an order to a manager", Operate, 30) },
        // A diagnosis reveals directories, peers and load.
        Call::Diagnose => Route { before_joining: true, ..read("asking for a diagnosis", Operate, 10) },
        // Only a locked manager accepts this call; any other replies that it is not locked.
        Call::Unlock => Route {
            action: Some(|| Action::new("unlocks", "this manager").about(Subject::of(Kind::Access))),
            ..change("unlocking a manager", Operate, 10)
        },
        // A backup includes the root key.
        Call::Backup => Route {
            action: Some(|| Action::new("takes", "a backup").about(Subject::of(Kind::Backup))),
            ..read("taking a backup", Operate, 30)
        },
        Call::Snapshot => read("fetching a snapshot", Manager, 60),
        Call::ResolveAddress => read("resolving an address", Manager, 5),
        Call::Health => Route { before_joining: true, ..read("a health check", Manager, 5) },
        Call::Join => Route {
            action: Some(|| polled("joins", "the managers", Subject::routine(Kind::Node))),
            body_limit: 4 * KIB,
            ..on_leader(change("joining as a manager", Manager, 30))
        },
        Call::Leave => Route { repeatable: false, ..on_leader(change("leaving the managers", Administer, 30)) },
        Call::SetAddress => Route {
            action: Some(|| polled("changes", "its address", Subject::of(Kind::Node))),
            body_limit: 4 * KIB,
            ..on_leader(change("changing an address", Manager, 10))
        },
        Call::GetRoot => on_leader(read("fetching the root certificate", Enroll, 10)),
        Call::Issue => Route {
            action: Some(|| polled("asks for", "a certificate", Subject::routine(Kind::Access))),
            body_limit: MAX_UNAUTHENTICATED_FRAME_BYTES - 4 * KIB,
            ..on_leader(change("issuing a certificate", Enroll, 30))
        },
        Call::CertificateStatus => on_leader(read("asking for a certificate", Enroll, 10)),
        // The body limit fits a task's write of the largest value to a map.
        Call::Report => Route {
            body_limit: MAX_VALUE_BYTES + 4 * KIB,
            ..on_leader(change("a node's report of itself", Attach, 10))
        },
        // The body limit fits a page of logs.
        Call::Session => Route { body_limit: 512 * KIB, ..read("a node's session", Node, 10) },
        // The body limit fits a 16-byte node id for each possible session.
        Call::Vouch => Route { body_limit: 512 * KIB, ..on_leader(read("vouching for nodes", Manager, 5)) },
        Call::GetUnlockKey => Route {
            action: Some(|| polled("reads", "the unlock key", Subject::routine(Kind::Access))),
            ..on_leader(read("fetching the unlock key", Manager, 10))
        },
    }
}

/// Returns the row of a small call that changes nothing, and that the manager who receives it serves.
const fn read(name: &'static str, permission: Permission, deadline_s: u64) -> Route {
    Route {
        name,
        permission,
        action: None,
        served: Served::Here,
        body_limit: KIB,
        deadline: Duration::from_secs(deadline_s),
        forwardable: false,
        before_joining: false,
        repeatable: true,
        changes: false,
    }
}

const fn change(name: &'static str, permission: Permission, deadline_s: u64) -> Route {
    Route { changes: true, ..read(name, permission, deadline_s) }
}

const fn on_leader(route: Route) -> Route {
    Route { served: Served::Leader, forwardable: true, ..route }
}

/// Returns the action of a call that its caller repeats while it waits.
fn polled(verb: &'static str, noun: &'static str, subject: Subject) -> Action {
    Action::new(verb, noun).logged(Logged::OnChange).about(subject)
}

const KIB: usize = 1 << 10;

/// Returns a call's timeout: `asked_ms` up to [`MAX_DEADLINE`], or the call's default if it is zero. Callers without a
/// valid certificate get at most the default, so they cannot occupy a request slot for long.
pub fn deadline(call: Call, caller: &Caller, asked_ms: u32) -> Duration {
    let usual = route(call).deadline;
    let longest = if is_stranger(caller) { usual } else { MAX_DEADLINE };
    match asked_ms {
        0 => usual,
        asked => Duration::from_millis(u64::from(asked)).min(longest),
    }
}

/// Whether the caller lacks a valid certificate, and so could be anyone.
pub const fn is_stranger(caller: &Caller) -> bool {
    matches!(caller, Caller::Anonymous | Caller::Node { expired: true, .. })
}

/// Whether `caller` may make `call`; the error says what the caller lacks.
pub fn check(call: Call, caller: &Caller) -> Result<(), Status> {
    authorize(caller.into(), &operation(call))
}

/// What is known of a call before its body is decoded.
pub(super) fn operation(call: Call) -> Operation {
    let Route { name, permission, .. } = route(call);
    Operation { name: name.into(), permission, action: None }
}

/// Checks that `by` may forward `call` for `origin`. `by` must be a manager, the call must be forwardable, and `origin`
/// must be allowed to make it.
pub fn check_forwarded(call: Call, by: &Caller, origin: &Caller) -> Result<(), Status> {
    if let Caller::Node { role: Role::Manager, expired: true, .. } = by {
        let message =
            "this manager may not forward calls: its certificate has expired, or was renewed only a moment ago";
        let hint = "it renews its certificate by itself; try again in a moment, or ask another manager";
        return Err(Status::new(Code::Unavailable, message).with_hint(hint));
    }
    if !by.is_manager() {
        return Err(Status::new(Code::PermissionDenied, "only a manager may forward calls"));
    }
    if !route(call).forwardable {
        let message = format!("{} must be answered locally and cannot be forwarded", route(call).name);
        return Err(Status::new(Code::InvalidArgument, message));
    }
    check(call, origin)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use skep_base::types::{ClusterId, NodeId};

    fn node(role: Role, expired: bool) -> Caller {
        Caller::Node { node_id: NodeId(7), role, cluster_id: ClusterId(1), expired }
    }

    /// The expected permissions, written independently of the route table: the allowed callers, and whether the call is
    /// forwardable. `l` local socket, `a` no certificate, `w` worker, `m` manager, `e` expired certificate.
    pub const PROMISED: [(Call, &str, bool); 20] = [
        (Call::Query, "lm", false),
        (Call::Write, "lm", true),
        (Call::Watch, "lm", false),
        (Call::Admin, "l", true),
        (Call::Diagnose, "l", false),
        (Call::Unlock, "l", false),
        (Call::Backup, "l", false),
        (Call::Snapshot, "m", false),
        (Call::ResolveAddress, "m", false),
        (Call::Health, "m", false),
        (Call::Join, "m", true),
        (Call::Leave, "lm", true),
        (Call::SetAddress, "m", true),
        (Call::GetRoot, "lawme", true),
        (Call::Issue, "lawme", true),
        (Call::CertificateStatus, "lawme", true),
        (Call::Report, "lwm", true),
        (Call::Session, "lwm", false),
        (Call::Vouch, "m", true),
        (Call::GetUnlockKey, "m", true),
    ];

    #[test]
    fn every_call_admits_exactly_its_callers() {
        let callers = [
            ('l', Caller::Local),
            ('a', Caller::Anonymous),
            ('w', node(Role::Worker, false)),
            ('m', node(Role::Manager, false)),
            ('e', node(Role::Worker, true)),
            ('e', node(Role::Manager, true)),
        ];
        for call in Call::ALL {
            let (_, allowed, forwardable) = *PROMISED
                .iter()
                .find(|(promised, ..)| *promised == call)
                .unwrap_or_else(|| panic!("{call:?} has no row: decide who may make it"));
            for (letter, caller) in &callers {
                let may = allowed.contains(*letter);
                let verdict = check(call, caller);
                assert_eq!(verdict.is_ok(), may, "{call:?} by {caller:?}");
                if let Err(status) = verdict {
                    assert!(matches!(status.code, Code::PermissionDenied | Code::Unauthenticated), "{status:?}");
                }
                // A forwardable call from a valid manager is authorized like a direct call.
                let by_manager = check_forwarded(call, &node(Role::Manager, false), caller);
                assert_eq!(by_manager.is_ok(), may && forwardable, "{call:?} by {caller:?} through a manager");
                // No other caller may forward.
                for (_, by) in callers.iter().filter(|(_, by)| !by.is_manager()) {
                    let status = check_forwarded(call, by, caller).expect_err("only managers pass calls on");
                    let lapsed = matches!(by, Caller::Node { role: Role::Manager, .. });
                    let code = if lapsed { Code::Unavailable } else { Code::PermissionDenied };
                    assert_eq!(status.code, code, "{call:?} by {caller:?} through {by:?}");
                }
            }
        }
    }

    #[test]
    fn what_the_leader_serves_can_be_passed_on_and_bodies_fit_a_frame() {
        for call in Call::ALL {
            let route = route(call);
            assert!(route.served == Served::Here || route.forwardable, "{call:?}");
            assert!(route.body_limit < skep_base::types::limits::MAX_FRAME_BYTES, "{call:?}");
            if check(call, &Caller::Anonymous).is_ok() {
                assert!(route.body_limit < MAX_UNAUTHENTICATED_FRAME_BYTES, "{call:?}");
            }
            assert!(!route.deadline.is_zero(), "{call:?}");
        }
    }

    #[test]
    fn a_caller_that_names_no_deadline_gets_the_calls_own() {
        assert_eq!(deadline(Call::Write, &Caller::Local, 0), Duration::from_secs(10));
        assert_eq!(deadline(Call::Write, &Caller::Local, 250), Duration::from_millis(250));
        assert_eq!(deadline(Call::Write, &Caller::Local, u32::MAX), MAX_DEADLINE);
    }

    #[test]
    fn a_stranger_waits_no_longer_than_the_call_usually_takes() {
        for (caller, longest_s) in [
            (Caller::Local, 600),
            (node(Role::Manager, false), 600),
            (node(Role::Worker, false), 600),
            (Caller::Anonymous, 30),
            (node(Role::Worker, true), 30),
            (node(Role::Manager, true), 30),
        ] {
            assert_eq!(deadline(Call::Issue, &caller, u32::MAX), Duration::from_secs(longest_s), "{caller:?}");
            assert_eq!(deadline(Call::Issue, &caller, 250), Duration::from_millis(250), "{caller:?}");
            assert_eq!(deadline(Call::Issue, &caller, 0), Duration::from_secs(30), "{caller:?}");
        }
    }
}
