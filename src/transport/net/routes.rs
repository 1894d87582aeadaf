//! The route table: for each call, the least that its caller needs, where it is served, how large it may be and how long
//! it may take.
//!
//! [`check`] and [`check_forwarded`] refuse a caller who may make no call with that number. The socket loop then has the
//! decoded call authorized, and calls [`deadline`] for the timeout. The `Requests` state machine calls [`route`] to learn
//! where to serve it. The caller's role comes from the store ([`Caller::acting`]) as well as from its certificate.

use std::time::Duration;

use crate::access::{Operation, authorize};
use skep_base::types::access::Permission;
use skep_base::types::api::Call;
use skep_base::types::error::{Code, Status};
use skep_base::types::limits::{MAX_CHANGE_BYTES, MAX_UNAUTHENTICATED_FRAME_BYTES};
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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Route {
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
    use Served::{Here, Leader};
    const KIB: usize = 1 << 10;
    // Leave room for labels, indices and names on top of the change's payload.
    const WRITE: usize = MAX_CHANGE_BYTES + 64 * KIB;
    const CSR: usize = MAX_UNAUTHENTICATED_FRAME_BYTES - 4 * KIB;
    #[rustfmt::skip]
    let (served, body_limit, seconds, forwardable, before_joining, repeatable) = match call {
        // A query may ask the guard about all services of a deploy.
        Call::Query             => (Here,   512 * KIB, 10, false, true,  true),
        Call::Write             => (Leader, WRITE,     10, true,  false, true),
        Call::Watch             => (Here,   64 * KIB,  10, false, false, true),
        Call::Admin             => (Here,   KIB,       30, true,  false, false),
        Call::Diagnose          => (Here,   KIB,       10, false, true,  true),
        // Only a locked manager accepts this call; any other replies that it is not locked.
        Call::Unlock            => (Here,   KIB,       10, false, false, true),
        Call::Backup            => (Here,   KIB,       30, false, false, true),
        Call::Snapshot          => (Here,   KIB,       60, false, false, true),
        Call::ResolveAddress    => (Here,   KIB,        5, false, false, true),
        Call::Health            => (Here,   KIB,        5, false, true,  true),
        Call::Join              => (Leader, 4 * KIB,   30, true,  false, true),
        Call::Leave             => (Leader, KIB,       30, true,  false, false),
        Call::SetAddress        => (Leader, 4 * KIB,   10, true,  false, true),
        Call::GetRoot           => (Leader, KIB,       10, true,  false, true),
        Call::Issue             => (Leader, CSR,       30, true,  false, true),
        Call::CertificateStatus => (Leader, KIB,       10, true,  false, true),
        Call::Report            => (Leader, 32 * KIB,  10, true,  false, true),
        // The body limit fits a page of logs.
        Call::Session           => (Here,   512 * KIB, 10, false, false, true),
        // The body limit fits a 16-byte node id for each possible session.
        Call::Vouch             => (Leader, 512 * KIB,  5, true,  false, true),
        Call::GetUnlockKey      => (Leader, KIB,       10, true,  false, true),
    };
    let deadline = Duration::from_secs(seconds);
    let changes = !matches!(
        call,
        Call::Query
            | Call::Watch
            | Call::Diagnose
            | Call::Backup
            | Call::Snapshot
            | Call::ResolveAddress
            | Call::Health
            | Call::GetRoot
            | Call::CertificateStatus
            | Call::Session
            | Call::Vouch
            | Call::GetUnlockKey
    );
    Route { served, body_limit, deadline, forwardable, before_joining, repeatable, changes }
}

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
    Operation { name: name(call).into(), permission: least_permission(call), action: None }
}

/// What every call with this number needs. Its body may need more.
pub const fn least_permission(call: Call) -> Permission {
    match call {
        Call::GetRoot | Call::Issue | Call::CertificateStatus => Permission::Enroll,
        Call::Query | Call::Watch => Permission::View,
        Call::Write => Permission::Deploy,
        Call::Leave => Permission::Administer,
        // A diagnosis reveals directories, peers and load. A backup includes the root key.
        Call::Admin | Call::Diagnose | Call::Unlock | Call::Backup => Permission::Operate,
        Call::Report => Permission::Attach,
        Call::Session => Permission::Node,
        Call::Snapshot
        | Call::ResolveAddress
        | Call::Health
        | Call::Join
        | Call::SetAddress
        | Call::Vouch
        | Call::GetUnlockKey => Permission::Manager,
    }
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
        let message = format!("{} must be answered locally and cannot be forwarded", name(call));
        return Err(Status::new(Code::InvalidArgument, message));
    }
    check(call, origin)
}

/// The call's name in messages.
pub const fn name(call: Call) -> &'static str {
    match call {
        Call::Query => "a query",
        Call::Write => "a write",
        Call::Watch => "a watch",
        Call::Admin => "an order to a manager",
        Call::Diagnose => "asking for a diagnosis",
        Call::Backup => "taking a backup",
        Call::Snapshot => "fetching a snapshot",
        Call::ResolveAddress => "resolving an address",
        Call::Health => "a health check",
        Call::Join => "joining as a manager",
        Call::Leave => "leaving the managers",
        Call::SetAddress => "changing an address",
        Call::GetRoot => "fetching the root certificate",
        Call::Issue => "issuing a certificate",
        Call::CertificateStatus => "asking for a certificate",
        Call::Report => "a node's report of itself",
        Call::Session => "a node's session",
        Call::Vouch => "vouching for nodes",
        Call::Unlock => "unlocking a manager",
        Call::GetUnlockKey => "fetching the unlock key",
    }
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
