//! Who may do what, and the log of who did it.
//!
//! A request enters a node as a call (`net`), as a stream (`node::manager::streams`) or through the Docker API. Each
//! entrance finds the request's [`Principal`], describes the decoded request as an [`Operation`], and asks [`authorize`].
//! It then writes the denial or the outcome to the [`audit`] log, and on a manager to the history ([`witness`]).
//!
//! A principal comes from a certificate, or from the kernel for a Unix socket. Only a manager and the daemon's own process
//! may name another principal ([`delegate`]). The node that receives the request then authorizes it again.
//!
//! Not here: who may connect at all (TLS, and the modes of the sockets), and whether an object is the caller's own. The
//! service that reads the store checks the latter, for example that a worker reports only its own tasks. For users that
//! is `manager::control::scope`.
//!
//! Invariants: a principal has only the permissions that `granted` lists for it, and no [`Operation`] lacks a permission.

pub mod audit;
pub mod witness;

use std::borrow::Cow;
use std::os::fd::AsFd;

use self::audit::Action;
use skep_base::sys::credentials;
use skep_base::types::access::{LocalCaller, Permission, Principal};
use skep_base::types::user::UserRole;
use skep_base::types::workload::docker_socket::{LABEL, READ_ONLY};
use skep_base::types::{Code, Role, Status};

/// What a request asks for.
#[derive(Debug)]
pub struct Operation {
    /// The subject of a denial, such as "a write". It reaches the log, so text from a caller must be escaped.
    pub name: Cow<'static, str>,
    pub permission: Permission,
    /// `None` for a request that is logged only if it is denied.
    pub action: Option<Action>,
}

/// Decides whether `principal` may have `operation` done. The error says what the principal lacks.
pub fn authorize(principal: Principal, operation: &Operation) -> Result<(), Status> {
    if granted(principal).contains(&operation.permission) { Ok(()) } else { Err(denial(principal, operation)) }
}

/// Checks that `sender` is trusted to say that it acts for `stated`, and returns that principal.
pub fn delegate(sender: Principal, stated: Principal) -> Result<Principal, Status> {
    match (sender, stated) {
        (Principal::Node { node, role: Role::Manager, is_expired: false }, _) => Ok(stated.passed_on_by(node)),
        (Principal::Local { node: None, caller: LocalCaller::Daemon }, Principal::Local { node: None, .. }) => {
            Ok(stated)
        }
        _ => Err(Status::new(Code::PermissionDenied, "only a manager or the daemon itself may act for another caller")),
    }
}

/// The process at the other end of a Unix socket.
pub fn peer_of(socket: impl AsFd) -> LocalCaller {
    let is_own = |pid| rustix::process::getpid().as_raw_nonzero() == pid;
    match credentials::of_peer(socket) {
        Ok(peer) if peer.pid.is_some_and(is_own) && peer.uid == rustix::process::geteuid() => LocalCaller::Daemon,
        peer => LocalCaller::Account { uid: peer.ok().map(credentials::Credentials::person) },
    }
}

/// Whether the process at the other end of a Unix socket is root's, or that of the user who runs this daemon.
///
/// The daemon's own process does not count, because its Docker API acts for others.
pub fn is_owner(socket: impl AsFd) -> bool {
    peer_of(&socket) != LocalCaller::Daemon
        && credentials::of_peer(socket).is_ok_and(|peer| peer.uid.is_root() || peer.uid == rustix::process::geteuid())
}

const fn granted(principal: Principal) -> &'static [Permission] {
    use Permission::{
        Administer, Attach, Deploy, Enroll, Exec, Node, Observe, Operate, Pull, Push, Read, ReadKeys, View,
    };
    match principal {
        Principal::Anonymous | Principal::Node { is_expired: true, .. } => &[Enroll],
        Principal::Node { role: Role::Worker, .. } => &[Enroll, Pull, Attach, Node],
        Principal::Node { role: Role::Manager, .. } => OF_MANAGERS,
        // An account needs `Node` for `skep shutdown`. It gains nothing by it, since `Operate` already controls the node.
        Principal::Local { caller: LocalCaller::Daemon | LocalCaller::Account { .. }, .. } => {
            &[Enroll, View, Observe, Read, ReadKeys, Deploy, Push, Pull, Exec, Administer, Operate, Attach, Node]
        }
        Principal::Local { caller: LocalCaller::Task { is_read_only: false, .. }, .. } => {
            &[View, Observe, Read, ReadKeys, Deploy, Exec, Administer, Operate, Attach]
        }
        Principal::Local { caller: LocalCaller::Task { is_read_only: true, .. }, .. } => &[View],
        Principal::User(user) => match user.role {
            UserRole::Viewer => &[View, Observe],
            UserRole::Deployer => &[View, Observe, Read, Deploy, Push, Pull, Exec],
            UserRole::Admin => &[View, Observe, Read, ReadKeys, Deploy, Push, Pull, Exec, Administer, Operate],
        },
    }
}

const OF_MANAGERS: &[Permission] = {
    use Permission::{Administer, Attach, Deploy, Enroll, Exec, Manager, Node, Observe, Pull, Read, ReadKeys, View};
    &[Enroll, View, Observe, Read, ReadKeys, Deploy, Pull, Exec, Administer, Attach, Node, Manager]
};

fn denial(principal: Principal, Operation { name, permission, .. }: &Operation) -> Status {
    let denied = |why: &str| Status::new(Code::PermissionDenied, format!("{name} {why}"));
    let unknown = |why: &str| Status::new(Code::Unauthenticated, format!("{name} {why}"));
    match principal {
        Principal::Anonymous => unknown("needs a certificate of this swarm")
            .with_hint("join the swarm first: `skep run --join HOST:PORT --token-file FILE`"),
        Principal::Node { is_expired: true, .. } => {
            unknown("needs a valid certificate, and the caller's has expired").with_hint(EXPIRED_HINT)
        }
        Principal::Node { role, .. } => {
            let allowed = if OF_MANAGERS.contains(permission) { "managers" } else { "the manager's own machine" };
            denied(&format!("is for {allowed} only, and the caller is a {}", role.name()))
        }
        Principal::Local { caller: LocalCaller::Task { is_read_only: true, .. }, .. } => {
            denied(&format!("is not allowed: the service has the label {LABEL}={READ_ONLY}"))
                .with_hint("this socket only lists and inspects services, tasks, nodes and networks")
        }
        Principal::Local { caller: LocalCaller::Task { .. }, .. } => denied("is not allowed from a task"),
        Principal::Local { .. } => denied("is a call between managers, not for the local socket"),
        Principal::User(user) => {
            denied(&format!("is not allowed for user {}, whose role is {}", user.name(), user.role)).with_hint(
                match user.role {
                    UserRole::Viewer => "a viewer changes nothing, and reads no logs, keys or values",
                    UserRole::Deployer => "a deployer reads and changes only its stacks; the rest is for admins",
                    UserRole::Admin => "no user acts as a node; run the command on that machine",
                },
            )
        }
    }
}

/// The hint for the operator of a node whose certificate has expired.
pub const EXPIRED_HINT: &str = "compare the clocks of both machines (`date -u`); if they are right, the \
     running node renews its certificate by itself; if it was off for too long, run `skep node approve NODE` on a \
     manager";

/// Lets tests name all who may do something.
#[cfg(any(test, feature = "testing"))]
pub mod testing {
    use super::*;
    use skep_base::types::NodeId;

    pub(super) const fn node(role: Role, is_expired: bool) -> Principal {
        Principal::Node { node: NodeId(7), role, is_expired }
    }

    const PRINCIPALS: [(&str, Principal); 8] = [
        ("daemon", Principal::local(LocalCaller::Daemon)),
        ("account", Principal::local(LocalCaller::Account { uid: Some(1000) })),
        ("task", Principal::local(LocalCaller::Task { task: None, is_read_only: false })),
        ("read-only", Principal::local(LocalCaller::Task { task: None, is_read_only: true })),
        ("manager", node(Role::Manager, false)),
        ("worker", node(Role::Worker, false)),
        ("expired", node(Role::Manager, true)),
        ("anonymous", Principal::Anonymous),
    ];

    pub(super) fn those(passes: impl Fn(Principal) -> bool) -> String {
        PRINCIPALS.iter().filter(|(_, it)| passes(*it)).map(|(name, _)| *name).collect::<Vec<_>>().join(" ")
    }

    /// The kinds of principal that may have `operation` done.
    pub fn allowed(operation: &Operation) -> String {
        those(|principal| authorize(principal, operation).is_ok())
    }
}

#[cfg(test)]
mod tests {
    use super::testing::{allowed, node, those};
    use super::*;
    use skep_base::types::NodeId;

    #[test]
    fn each_permission_has_exactly_its_holders() {
        use Permission::*;
        for (permissions, holders) in [
            (&[Enroll][..], "daemon account manager worker expired anonymous"),
            (&[View], "daemon account task read-only manager"),
            (&[Observe, Read, ReadKeys, Deploy, Exec, Administer], "daemon account task manager"),
            (&[Push], "daemon account"),
            (&[Operate], "daemon account task"),
            (&[Attach], "daemon account task manager worker"),
            (&[Node, Pull], "daemon account manager worker"),
            (&[Manager], "manager"),
        ] {
            for &permission in permissions {
                let operation = Operation { name: "it".into(), permission, action: None };
                assert_eq!(allowed(&operation), holders, "{permission:?}");
            }
        }
    }

    #[test]
    fn only_a_manager_and_the_daemon_may_act_for_another() {
        let root = Principal::local(LocalCaller::Account { uid: Some(0) });
        let manager = node(Role::Manager, false);
        assert_eq!(those(|sender| delegate(sender, root).is_ok()), "daemon manager");
        assert_eq!(those(|sender| delegate(sender, manager).is_ok()), "manager");
        assert_eq!(delegate(manager, root), Ok(root.passed_on_by(NodeId(7))));
        let remote_daemon = Principal::local(LocalCaller::Daemon).passed_on_by(NodeId(7));
        assert_eq!(delegate(remote_daemon, root).map_err(|status| status.code), Err(Code::PermissionDenied));
    }
}
