//! Who has connected to the Docker API, and what each request needs.

use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::UnixStream;

use super::Options;
use super::routes::Route;
use crate::docker_model::error::Result;
use skep_base::sys::credentials;
use skep_base::types::access::{LocalCaller, Permission, Principal};
use skep_base::types::event::Kind;
use skep_base::types::workload::docker_socket::Relayed;
use skep_base::types::{Code, Status};
use skep_transport::access::audit::{self, Action};
use skep_transport::access::witness::{Subject, WitnessSlot};
use skep_transport::access::{Operation, authorize, peer_of};
use skep_transport::client::ClientError;

/// Whether the process at the other end may use the socket at all.
pub fn check_peer(socket: &UnixStream, options: &Options) -> Result<()> {
    if options.admits_group || is_owner(socket) {
        return Ok(());
    }
    let owner = rustix::process::geteuid().as_raw();
    let denial = Status::new(Code::PermissionDenied, format!("this socket is for root and user {owner}"));
    deny(&options.witness, Principal::local(peer_of(socket)), denial)
}

/// The process at the other end, or the task for which the shim has connected. A member of the socket's group cannot pose as
/// the shim.
pub fn caller(socket: &UnixStream, options: &Options) -> LocalCaller {
    let address = if is_owner(socket) { socket.peer_addr().ok() } else { None };
    let task = match address.and_then(|address| Relayed::from_address(address.as_abstract_name()?)) {
        None => return peer_of(socket),
        Some(Relayed::Task(task)) => Some(task),
        Some(Relayed::Container(id)) => options.engine.as_ref().and_then(|engine| engine.executor()?.task_of(&id)),
        Some(Relayed::Unknown) => None,
    };
    LocalCaller::Task { task, is_read_only: false }
}

/// The caller of a connection that is marked as read-only. The mark only takes permissions away, so anyone may send it.
pub const fn read_only(caller: LocalCaller) -> LocalCaller {
    let task = if let LocalCaller::Task { task, .. } = caller { task } else { None };
    LocalCaller::Task { task, is_read_only: true }
}

/// Authorizes a request. Without a route it is the engine's. `path` is decoded, and has no version and no query, which may
/// hold values.
pub fn admit(
    witness: &WitnessSlot,
    principal: Principal,
    route: Option<Route>,
    method: &str,
    path: &str,
) -> Result<audit::Entry> {
    let operation = Operation {
        name: format!("{method:.20} {path:.200}").escape_debug().to_string().into(),
        permission: route.map_or(Permission::Operate, |(permission, _)| permission),
        action: action(method, path),
    };
    authorize(principal, &operation).or_else(|denial| deny(witness, principal, denial))?;
    // The other routes make calls or open streams, and the history has those.
    let is_own = operation.permission == Permission::Operate && !path.starts_with("/swarm");
    let entry = audit::Entry::begin(module_path!(), principal, operation.action);
    Ok(entry.seen_by(if is_own { witness.get() } else { None }))
}

/// Refuses every request but a read, for a socket that is mounted with `:ro`. [`admit`] still decides about the read.
pub fn admit_read(witness: &WitnessSlot, principal: Principal, method: &str, path: &str) -> Result<()> {
    if is_read(method, path) {
        return Ok(());
    }
    let request = format!("{method:.20} {path:.200}");
    let message = format!("{} is not allowed: the Docker socket is mounted with :ro", request.escape_debug());
    let hint = "to let the service write, drop `:ro` from its mount of docker.sock";
    deny(witness, principal, Status::new(Code::PermissionDenied, message).with_hint(hint))
}

fn is_read(method: &str, path: &str) -> bool {
    let parts: Vec<&str> = path.trim_matches('/').split('/').collect();
    match (method, parts.as_slice()) {
        // The first gives control of the swarm, the second writes to a container's input, and Podman's third runs a command.
        (_, ["swarm", "unlockkey"] | [.., "attach", "ws"] | [.., "libpod", "containers", _, "healthcheck"]) => false,
        ("GET" | "HEAD", _) => true,
        ("POST", ["containers", name, "wait"]) => {
            name.bytes().all(|it| it.is_ascii_alphanumeric() || b"._-".contains(&it))
        }
        _ => false,
    }
}

fn action(method: &str, path: &str) -> Option<Action> {
    let is_logged = match (method, path.trim_end_matches('/').rsplit('/').next()?) {
        // These reads give the files of a container or an image, or a container's terminal.
        ("GET", "archive" | "export" | "get" | "ws") => true,
        ("GET" | "HEAD", _) => false,
        ("POST", "resize" | "wait") => false,
        _ => true,
    };
    let subject = || Subject::of(if path.ends_with("/exec") { Kind::Exec } else { Kind::Other });
    is_logged.then(|| Action::new("asks", "the Docker API").named(format!("{method:.20} {path}")).about(subject()))
}

fn deny(witness: &WitnessSlot, principal: Principal, denial: Status) -> Result<()> {
    witness.denied(principal, None, "", &denial);
    audit::denied(principal, "", &denial);
    Err(ClientError::Refused(denial).into())
}

fn is_owner(socket: &UnixStream) -> bool {
    credentials::of_peer(socket).is_ok_and(|peer| peer.uid.is_root() || peer.uid == rustix::process::geteuid())
}

#[cfg(test)]
mod tests {
    use super::super::routes;
    use super::*;

    /// The status with which a task's request is refused.
    fn refusal(is_read_only: bool, line: &str) -> Option<u16> {
        let (method, path) = line.split_once(' ').unwrap();
        let principal = Principal::local(LocalCaller::Task { task: None, is_read_only });
        admit(&WitnessSlot::default(), principal, routes::find(method, path).map(|(route, _)| route), method, path)
            .err()
            .map(|it| it.status)
    }

    #[test]
    fn a_read_only_socket_has_only_the_listed_routes() {
        for line in ["HEAD /_ping", "GET /version", "GET /services/", "GET /tasks/a", "GET /nodes/a", "GET /networks"] {
            assert_eq!(refusal(true, line), None, "{line}");
        }
        for line in [
            "GET /swarm",
            "GET /swarm/unlockkey",
            "GET /secrets",
            "GET /configs/a",
            "GET /services/a/logs",
            "GET /tasks/a/logs",
            "GET /containers/json",
            "GET /containers/a/archive",
            "GET /distribution/host/json",
            "GET /services/../swarm",
            "GET //swarm",
            "GET services",
            "HEAD /services",
            "POST /services/create",
            "DELETE /nodes/a",
        ] {
            assert_eq!([refusal(true, line), refusal(false, line)], [Some(403), None], "{line}");
        }
    }

    #[test]
    fn a_socket_that_is_mounted_with_ro_allows_every_read_and_no_write() {
        let check = |line: &str| line.split_once(' ').is_some_and(|(method, path)| is_read(method, path));
        for line in [
            "HEAD /_ping",
            "GET /swarm",
            "GET /secrets",
            "GET /services/a/logs",
            "GET /containers/json",
            "GET /containers/healthcheck/json",
            "GET /images/a/b/history",
            "GET /system/df",
            "POST /containers/shop_web.1.a/wait",
        ] {
            assert!(check(line), "{line}");
        }
        for line in [
            "GET /swarm/unlockkey/",
            "GET /containers/a/attach/ws",
            "GET /libpod/containers/a/healthcheck",
            "POST /services/create",
            "POST /containers/a/exec",
            "POST /containers/create?/wait",
            "POST /grpc",
            "PUT /containers/a/archive",
            "DELETE /services/a",
            "PRI *",
        ] {
            assert!(!check(line), "{line}");
        }
    }

    #[test]
    fn changes_and_reads_of_files_are_logged() {
        let is_logged = |line: &str| line.split_once(' ').and_then(|(method, path)| action(method, path)).is_some();
        assert_eq!(["POST /build", "DELETE /volumes/wait", "GET /containers/a/archive"].map(is_logged), [true; 3]);
        assert_eq!(["GET /containers/json", "HEAD /_ping", "POST /exec/a/resize"].map(is_logged), [false; 3]);
    }
}
