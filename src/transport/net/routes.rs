//! The route table: for each call, who may make it, where it is served, how large it may be and how long it may take.
//!
//! The socket loop calls [`check`] or [`check_forwarded`] before it dispatches a request, and [`deadline`] for the
//! timeout. The `Requests` state machine calls [`route`] to learn where to serve it. The caller's role comes from the
//! store ([`Caller::acting`]) as well as from its certificate. Calls are authorized nowhere else.

use std::time::Duration;

use crate::base::types::api::Call;
use crate::base::types::error::{Code, Status};
use crate::base::types::limits::{MAX_CHANGE_BYTES, MAX_UNAUTHENTICATED_FRAME_BYTES};
use crate::base::types::{Caller, Role};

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
pub struct Route {
    /// The kinds of caller that may make the call, as a mask of the constants below.
    callers: u8,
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

const LOCAL: u8 = 1;
const ANONYMOUS: u8 = 2;
const WORKER: u8 = 4;
const MANAGER: u8 = 8;
const EXPIRED: u8 = 16;
const ANYONE: u8 = LOCAL | ANONYMOUS | WORKER | MANAGER | EXPIRED;

/// The hint for the operator of a node whose certificate has expired.
pub(super) const EXPIRED_HINT: &str = "compare the clocks of both machines (`date -u`); if they are right, the \
     running node renews its certificate by itself; if it was off for too long, run `skep node approve NODE` on a \
     manager";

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
    let (callers, served, body_limit, seconds, forwardable, before_joining, repeatable) = match call {
        Call::Query             => (LOCAL | MANAGER, Here,   64 * KIB, 10, false, true,  true),
        Call::Write             => (LOCAL | MANAGER, Leader, WRITE,    10, true,  false, true),
        Call::Watch             => (LOCAL | MANAGER, Here,   64 * KIB, 10, false, false, true),
        Call::Admin             => (LOCAL,           Here,   KIB,      30, true,  false, false),
        // Reveals directories, peers and load, so it is only for callers who can read the manager's files anyway.
        Call::Diagnose          => (LOCAL,           Here,   KIB,      10, false, true,  true),
        // Only a locked manager accepts this call; any other replies that it is not locked.
        Call::Unlock            => (LOCAL,           Here,   KIB,      10, false, false, true),
        // A backup includes the root key, so its caller could take over the swarm.
        Call::Backup            => (LOCAL,           Here,   KIB,      30, false, false, true),
        Call::Snapshot          => (MANAGER,         Here,   KIB,      60, false, false, true),
        Call::ResolveAddress    => (MANAGER,         Here,   KIB,       5, false, false, true),
        Call::Health            => (MANAGER,         Here,   KIB,       5, false, true,  true),
        Call::Join              => (MANAGER,         Leader, 4 * KIB,  30, true,  false, true),
        Call::Leave             => (LOCAL | MANAGER, Leader, KIB,      30, true,  false, false),
        Call::SetAddress        => (MANAGER,         Leader, 4 * KIB,  10, true,  false, true),
        Call::GetRoot           => (ANYONE,          Leader, KIB,      10, true,  false, true),
        Call::Issue             => (ANYONE,          Leader, CSR,      30, true,  false, true),
        Call::CertificateStatus => (ANYONE,          Leader, KIB,      10, true,  false, true),
        // A manager's own task manager makes these two calls on the local socket. `Session` also uploads log pages.
        Call::Report            => (LOCAL | WORKER | MANAGER, Leader, 32 * KIB, 10, true, false, true),
        Call::Session           => (LOCAL | WORKER | MANAGER, Here, 512 * KIB, 10, false, false, true),
        // The body limit fits a 16-byte node id for each possible session.
        Call::Vouch             => (MANAGER,         Leader, 512 * KIB,  5, true, false, true),
        Call::GetUnlockKey      => (MANAGER,         Leader, KIB,      10, true,  false, true),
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
    Route { callers, served, body_limit, deadline, forwardable, before_joining, repeatable, changes }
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
    if route(call).callers & bit(caller) != 0 {
        return Ok(());
    }
    Err(match caller {
        Caller::Local => Status::new(
            Code::PermissionDenied,
            format!("{} is a call between managers, not for the local socket", name(call)),
        ),
        Caller::Anonymous => {
            Status::new(Code::Unauthenticated, format!("{} needs a certificate of this swarm", name(call)))
                .with_hint("join the swarm first: `skep run --join HOST:PORT --token-file FILE`")
        }
        Caller::Node { expired: true, .. } => Status::new(
            Code::Unauthenticated,
            format!("{} needs a valid certificate, and the caller's has expired", name(call)),
        )
        .with_hint(EXPIRED_HINT),
        Caller::Node { role, .. } => {
            let allowed = if route(call).callers & MANAGER != 0 { "managers" } else { "the manager's own machine" };
            Status::new(
                Code::PermissionDenied,
                format!("{} is for {allowed} only, and the caller is a {}", name(call), role.name()),
            )
        }
    })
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

const fn bit(caller: &Caller) -> u8 {
    match caller {
        Caller::Local => LOCAL,
        Caller::Anonymous => ANONYMOUS,
        Caller::Node { expired: true, .. } => EXPIRED,
        Caller::Node { role: Role::Worker, .. } => WORKER,
        Caller::Node { role: Role::Manager, .. } => MANAGER,
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::base::types::{ClusterId, NodeId};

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
            assert!(route.body_limit < crate::base::types::limits::MAX_FRAME_BYTES, "{call:?}");
            if route.callers & ANONYMOUS != 0 {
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
