//! Collects facts about a node from its control socket, `/proc` and its data directory. Changes nothing.

use std::fmt;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::addresses::AddressFacts;
use super::features::{BackupFacts, HttpsFacts, PlacementFacts, collect_alerts};
use super::kernel::KernelFacts;
use super::runtimes::{self, Flaw};
use crate::run::STOPPED_FILE;
use skep_base::pki::{self, Identity};
use skep_base::sys::files::RealDisk;
use skep_base::sys::time::wall_ms;
use skep_base::types::api::{Answer, Call, Diagnosis, MemberReport, QueryKind, RaftState, ReportedState, StatusReport};
use skep_base::types::finding::Judgement;
use skep_base::types::workload::disk::{Content, Disk};
use skep_base::types::{Code, Status};
use skep_consensus::wal::{Found, WalError};
use skep_deploy::command::args::Common;
use skep_deploy::command::context::{self, OPTIONS_FILE};
use skep_deploy::command::exit::Failure;
use skep_node::{repair, retired_logs};
use skep_transport::client::Client;
use skep_worker::data::{disks, usage};
use skep_worker::docker::Discovery;
use skep_worker::network::sandbox::filters;
use skep_worker::oci::{apparmor, runtime};

/// The input of the checks.
#[derive(Clone, Debug, PartialEq)]
pub struct Facts {
    /// The wall clock, in milliseconds since 1970.
    pub now_ms: u64,
    /// The version of this binary.
    pub version: String,
    /// The control socket that was tried.
    pub socket: PathBuf,
    /// The manager's report, or why there is none.
    pub manager: Result<Box<ManagerFacts>, NoReport>,
    /// The status of the node, if it is a running worker. A worker reports nothing else.
    pub worker: Option<Box<StatusReport>>,
    pub dir: DirFacts,
    /// The node's process, if it is visible in `/proc`.
    pub process: Option<ProcessFacts>,
    /// The path and permission bits of the join token file, if it exists.
    pub token: Option<(PathBuf, u32)>,
    /// The node's ports, and the addresses of the swarm's nodes.
    pub addresses: AddressFacts,
    pub https: HttpsFacts,
    pub backups: BackupFacts,
    pub kernel: KernelFacts,
    pub placement: PlacementFacts,
    /// `None` unless a manager answers that knows alerts.
    pub alerts: Option<Judgement>,
}

/// The answers of a running manager.
#[derive(Clone, Debug, PartialEq)]
pub struct ManagerFacts {
    pub diagnosis: Diagnosis,
    /// `None` if the status query failed, for example before the manager has joined.
    pub status: Option<StatusReport>,
    /// The Raft members that the manager knows.
    pub members: Vec<MemberReport>,
}

/// The state of a data directory on disk.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DirFacts {
    pub path: PathBuf,
    /// The directory is that of the machine's systemd service, whose flags `skep install` sets.
    pub is_installed: bool,
    /// Why the directory cannot be read; `None` if it can.
    pub unreadable: Option<String>,
    /// The directory's permission bits.
    pub mode: u32,
    /// The files that grant any permission to the group or to others.
    pub open_files: Vec<String>,
    /// The phase in `node.json`, or why the file is unreadable or malformed; `None` if it is absent.
    pub node: Option<Result<String, String>>,
    /// The id of the process that holds the directory's lock.
    pub locked_by: Option<u32>,
    /// The node's certificate.
    pub certificate: Option<Result<Identity, String>>,
    /// The first required key or certificate file that is missing.
    pub missing: Option<&'static str>,
    /// Why the node must no longer take part in Raft, according to `node.json`.
    pub barred: Option<String>,
    /// The keys are sealed under the unlock key.
    pub is_sealed: bool,
    /// `raft/` contains a log segment.
    pub has_log: bool,
    /// The disk usage of the log and the snapshots.
    pub raft_bytes: u64,
    /// The damage found in the log. The log is checked only while no manager is running.
    pub damage: Option<String>,
    /// The number of files in `raft/lost+found`, where recovery keeps the data that it truncated.
    pub lost_and_found: usize,
    /// The directory to which the log was moved when this member was removed.
    pub retired: Option<String>,
    /// Why the last process stopped by itself.
    pub stopped: Option<StoppedFacts>,
    /// Why the node could not start processes when it last tried.
    pub executor_error: Option<String>,
    /// A sentence for each node that does not answer this node's probes.
    pub unreachable_peers: Vec<String>,
    /// The node's container engine, or why it could not be used.
    pub engine: Option<Result<String, String>>,
    pub containers: ContainerSupport,
    /// The kernel offers no memory controller for cgroups.
    pub lacks_memory_controller: bool,
    /// The file systems that the node depends on. That of the data directory is the first.
    pub disks: Vec<Disk>,
}

/// What the machine has for built-in containers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ContainerSupport {
    /// The machine has neither Docker nor a socket of Podman, and root runs the command.
    pub lacks_engine: bool,
    pub has_runtime: bool,
    pub runtime_flaws: Vec<Flaw>,
    /// An earlier version has created the data directory, and would not have chosen built-in containers.
    pub has_old_defaults: bool,
    pub lacks_init: bool,
    pub lacks_apparmor_parser: bool,
    pub lacks_filters: bool,
    pub enforces_selinux: bool,
}

impl ContainerSupport {
    fn of(data_dir: &Path) -> Self {
        Self {
            lacks_engine: !Discovery::is_engine_installed() && rustix::process::geteuid().is_root(),
            has_runtime: runtime::installed().is_some(),
            runtime_flaws: runtimes::flaws(),
            has_old_defaults: !skep_node::defaults_to_builtin(data_dir, Discovery::has_podman()),
            lacks_init: runtime::init_program().is_err(),
            lacks_apparmor_parser: apparmor::lacks_parser(),
            lacks_filters: filters::are_missing(),
            enforces_selinux: std::fs::read("/sys/fs/selinux/enforce").is_ok_and(|value| value == b"1"),
        }
    }
}

/// The record that a node writes to its data directory when it stops by itself.
#[derive(Clone, Debug, PartialEq, Eq, serde::Deserialize)]
pub struct StoppedFacts {
    /// The exit code of the process.
    pub exit: u8,
    /// Why the node stopped.
    pub reason: String,
    /// The suggested fix.
    pub hint: String,
}

/// Facts about the node's process, from `/proc`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessFacts {
    pub pid: u32,
    /// The number of open files, and its limit.
    pub files: Option<(u64, u64)>,
}

/// Why there is no report from a manager.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoReport {
    /// The manager is waiting for the unlock key.
    Locked,
    /// The node has not joined its swarm yet. The text says what it is waiting for.
    Joining(String),
    /// The user may not use the control socket. Holds the message and the hint.
    Denied(String, String),
    /// Nothing answers on the socket, or the answer is not a manager's.
    Other(String),
}

impl fmt::Display for NoReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Locked => f.write_str("it is locked"),
            Self::Joining(what) => write!(f, "{JOINING}: {what}"),
            Self::Denied(why, _) | Self::Other(why) => f.write_str(why),
        }
    }
}

/// The message for a node that is still joining.
pub const JOINING: &str = "it has not joined its swarm yet";

/// Collects the facts from every source that is available.
pub fn collect(common: &Common) -> Result<Facts, Failure> {
    let (dir, socket) = places(common)?;
    let (manager, worker) = ask(common, &socket);
    let running = manager.is_ok();
    let dir = inspect_dir(&dir, running);
    let pid = manager.as_ref().ok().map(|manager| manager.diagnosis.pid).or(dir.locked_by);
    Ok(Facts {
        now_ms: wall_ms(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        addresses: AddressFacts::collect(&dir.path, running.then_some(socket.as_path()), common.timeout).with_paths(
            &dir.path,
            manager.as_deref().ok(),
            worker.as_deref(),
        ),
        https: HttpsFacts::collect(&dir.path, running.then_some(socket.as_path()), common.timeout),
        backups: BackupFacts::collect(&dir.path, running.then_some(socket.as_path()), common.timeout),
        alerts: manager.as_deref().ok().and_then(|manager| collect_alerts(&socket, manager, common.timeout)),
        kernel: KernelFacts::collect(&dir.path),
        placement: PlacementFacts::collect(pid, running.then_some(socket.as_path()), common.timeout),
        socket,
        token: token(pid),
        process: pid.and_then(process),
        manager,
        worker,
        dir,
    })
}

/// Returns the data directory and the control socket. If only `--socket` is given, the socket's parent is used as the
/// data directory, provided that it contains `node.json`.
pub fn places(common: &Common) -> Result<(PathBuf, PathBuf), Failure> {
    match (common.socket.as_slice(), &common.data_dir) {
        ([], _) => {
            let socket = context::default_socket(common)?;
            let dir = if socket == Path::new(context::SHARED_SOCKET) { None } else { socket.parent() };
            Ok((dir.unwrap_or(Path::new(context::SYSTEM_DATA_DIR)).to_owned(), socket))
        }
        ([socket], Some(dir)) => Ok((dir.clone(), socket.clone())),
        ([socket], None) => {
            let beside = socket.parent().filter(|dir| dir.join("node.json").exists()).map(Path::to_path_buf);
            Ok((beside.map_or_else(|| context::data_dir(common), Ok)?, socket.clone()))
        }
        _ => Err(Failure::usage("--socket is given several times; only `skep bench` takes several")),
    }
}

/// Queries the control socket. Returns the manager's report or why there is none, and the status if the node is a
/// worker.
fn ask(common: &Common, socket: &Path) -> (Result<Box<ManagerFacts>, NoReport>, Option<Box<StatusReport>>) {
    let timeout = common.timeout;
    let mut client = match Client::local(socket, timeout) {
        Ok(client) => client,
        Err(error) => {
            let Status { code, message, hint, .. } = error.into_status();
            let is_denied = code == Code::PermissionDenied;
            return (Err(if is_denied { NoReport::Denied(message, hint) } else { NoReport::Other(message) }), None);
        }
    };
    let status = |client: &mut Client| match client.query(QueryKind::Status, true, timeout) {
        Ok(Answer::Status(status)) => Some(*status),
        _ => None,
    };
    let diagnosis = match client.call(Call::Diagnose, &(), timeout) {
        Ok(Answer::Diagnosis(diagnosis)) => *diagnosis,
        Ok(_) => {
            let why = "it sent an unexpected answer; it may run another version";
            return (Err(NoReport::Other(why.to_owned())), None);
        }
        Err(error) => {
            let why = NoReport::Other(error.into_status().message);
            return match status(&mut client) {
                Some(status) if status.is_in(ReportedState::Locked) => (Err(NoReport::Locked), None),
                Some(status) if status.is_in(ReportedState::Joining) => {
                    (Err(NoReport::Joining(status.warnings.join("; "))), None)
                }
                Some(status) if status.role == RaftState::Worker => (Err(why), Some(Box::new(status))),
                _ => (Err(why), None),
            };
        }
    };
    let status = status(&mut client);
    let members = match client.query(QueryKind::Members, true, timeout) {
        Ok(Answer::Members(members)) => members,
        _ => Vec::new(),
    };
    (Ok(Box::new(ManagerFacts { diagnosis, status, members })), None)
}

fn inspect_dir(path: &Path, running: bool) -> DirFacts {
    let is_installed = path == Path::new(context::SYSTEM_DATA_DIR) && Path::new(OPTIONS_FILE).exists();
    let mut facts = DirFacts { path: path.to_owned(), is_installed, ..DirFacts::default() };
    match std::fs::metadata(path) {
        Ok(metadata) => facts.mode = metadata.permissions().mode() & 0o7777,
        Err(error) => {
            facts.unreadable = Some(error.to_string());
            return facts;
        }
    }
    if let Err(error) = std::fs::read_dir(path) {
        facts.unreadable = Some(error.to_string());
        return facts;
    }
    facts.node = read(&path.join("node.json")).map(|read| read.and_then(|text| phase(&text)));
    facts.locked_by = locked_by(&path.join("LOCK"));
    let certificate = read(&path.join("pki/node.crt"));
    facts.certificate =
        certificate.map(|read| read.and_then(|text| pki::identity_of_pem(&text).map_err(|error| error.to_string())));
    facts.missing = ["pki/node.key", "pki/node.crt", "pki/root.crt"].into_iter().find(|name| !path.join(name).exists());
    facts.barred = read(&path.join("node.json")).and_then(Result::ok).and_then(|text| barred(&text));
    facts.is_sealed = skep_node::is_locked(path);
    let raft = path.join("raft");
    let mut names = names(&raft);
    names.retain(|name| name.starts_with("wal-") || name.starts_with("snap-"));
    facts.has_log = names.iter().any(|name| name.starts_with("wal-"));
    let lengths = names.iter().filter_map(|name| std::fs::metadata(raft.join(name)).ok());
    facts.raft_bytes = lengths.map(|metadata| metadata.blocks() * 512).sum();
    if !running && facts.locked_by.is_none() && facts.has_log {
        facts.damage = damage(path);
    }
    facts.lost_and_found = self::names(&raft.join("lost+found")).len();
    facts.executor_error = skep_worker::shim::layout::unavailable_reason(path);
    facts.unreachable_peers = skep_worker::shim::layout::unreachable_peers(path);
    facts.engine = skep_worker::executor::choice::state(path);
    facts.containers = ContainerSupport::of(path);
    facts.lacks_memory_controller = lacks_memory_controller();
    facts.stopped = read(&path.join(STOPPED_FILE))
        .and_then(Result::ok)
        .and_then(|text| serde_json::from_slice(text.as_bytes()).ok());
    facts.retired = retired_logs(path).into_iter().next();
    for name in ["node.json", "peers.json", "pki", "pki/node.key", "raft"] {
        let bits = std::fs::metadata(path.join(name)).map_or(0, |metadata| metadata.permissions().mode());
        if bits & 0o077 != 0 {
            facts.open_files.push(name.to_owned());
        }
    }
    // The log may have a disk of its own.
    let own = [(Content::Data, path.to_owned()), (Content::Log, raft)];
    let directories = [own.to_vec(), disks::directories(path, drop)].concat();
    facts.disks = usage::examine(path, directories.clone(), true).unwrap_or_else(|_| disks::measure(&directories));
    facts
}

/// Version 1 mounts a hierarchy for the controller, and version 2 lists it. `/proc/cgroups` omits it on new kernels.
fn lacks_memory_controller() -> bool {
    let root = Path::new("/sys/fs/cgroup");
    match std::fs::read_to_string(root.join("cgroup.controllers")) {
        Ok(controllers) => !controllers.split_whitespace().any(|name| name == "memory"),
        Err(_) => root.join("pids").exists() && !root.join("memory").exists(),
    }
}

/// Reads a text file. Returns `None` if it does not exist.
fn read(path: &Path) -> Option<Result<String, String>> {
    match std::fs::read_to_string(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        read => Some(read.map_err(|error| error.to_string())),
    }
}

fn barred(text: &str) -> Option<String> {
    let file: serde_json::Value = serde_json::from_slice(text.as_bytes()).ok()?;
    let mark = |name: &str| file[name].as_str().map(str::to_owned);
    mark("fenced").or_else(|| mark("repaired").map(|cut| format!("its log was repaired ({cut})")))
}

fn phase(text: &str) -> Result<String, String> {
    let value: Value = serde_json::from_slice(text.as_bytes()).map_err(|error| format!("it is not JSON ({error})"))?;
    value["phase"].as_str().map(str::to_owned).ok_or_else(|| "it names no phase".to_owned())
}

/// Returns the sorted names in a directory, or an empty list if it cannot be read.
pub fn names(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let mut names: Vec<String> = entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    names
}

/// Describes the log damage, if any, that would keep a manager from starting in this data directory.
fn damage(dir: &Path) -> Option<String> {
    // Verifying a snapshot's contents needs its key. If the key is locked, only headers and checksums are checked.
    let keys = repair::data_keys(dir, None).ok().flatten();
    match skep_consensus::wal::inspect(&RealDisk, &dir.join("raft"), keys.as_ref()) {
        Ok(mut inspecting) => {
            // Skip batches: the log's data may not fit in memory.
            let found: Vec<Found> = inspecting.by_ref().filter(|found| !matches!(found, Found::Batch { .. })).collect();
            if let Some(error) = inspecting.failure() {
                // A read error, such as a missing permission, is not damage.
                debug!("the log in {} cannot be looked at: {error}", dir.display());
                return None;
            }
            // Every start creates a segment, so a crash alone cannot leave the log without a readable one.
            let none = !found.iter().any(|found| matches!(found, Found::Segment { .. }));
            let first = found.iter().find_map(|found| match found {
                Found::Problem { file, what, .. } if none => Some(format!("{file} is damaged: {what}")),
                _ => None,
            });
            first.or_else(|| first_damage(&found).map(|error| error.to_string()))
        }
        Err(error) => Some(error.to_string()),
    }
}

/// Returns the first problem of an inspected log that a crash cannot have left.
pub fn first_damage(found: &[Found]) -> Option<WalError> {
    found.iter().find_map(|found| match found {
        Found::Problem { file, offset, what, harmless: false } => {
            Some(WalError::Damaged { file: file.clone(), offset: *offset, what: what.clone() })
        }
        _ => None,
    })
}

/// Finds the process that holds the lock on this file in `/proc/locks`. Trying to take the lock instead could make a
/// starting manager fail.
fn locked_by(path: &Path) -> Option<u32> {
    let inode = std::fs::metadata(path).ok()?.ino().to_string();
    let locks = std::fs::read_to_string("/proc/locks").ok()?;
    holder(&locks, &inode)
}

/// Parses lines in the format of proc_locks(5): `1: FLOCK  ADVISORY  WRITE 4711 08:01:123 0 EOF`.
fn holder(locks: &str, inode: &str) -> Option<u32> {
    locks.lines().find_map(|line| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [_, "FLOCK", _, _, pid, file, ..] = words.as_slice() else { return None };
        let same = file.rsplit(':').next() == Some(inode);
        if same { pid.parse().ok() } else { None }
    })
}

fn process(pid: u32) -> Option<ProcessFacts> {
    let proc = PathBuf::from(format!("/proc/{pid}"));
    let limits = std::fs::read_to_string(proc.join("limits")).ok();
    let limit = limits.and_then(|text| {
        let line = text.lines().find_map(|line| line.strip_prefix("Max open files"))?;
        line.split_whitespace().next()?.parse().ok()
    });
    let open = std::fs::read_dir(proc.join("fd")).ok().map(|entries| entries.count() as u64);
    proc.exists().then(|| ProcessFacts { pid, files: open.zip(limit) })
}

/// Returns the path and mode of the token file: the process's `--token-file`, or else the path that the systemd unit's
/// comments suggest.
fn token(pid: Option<u32>) -> Option<(PathBuf, u32)> {
    let line = pid.and_then(|pid| std::fs::read(format!("/proc/{pid}/cmdline")).ok()).unwrap_or_default();
    let words: Vec<String> =
        line.split(|byte| *byte == 0).map(|word| String::from_utf8_lossy(word).into_owned()).collect();
    let named = words.iter().enumerate().find_map(|(place, word)| match word.strip_prefix("--token-file") {
        Some("") => words.get(place + 1).cloned(),
        Some(rest) => rest.strip_prefix('=').map(str::to_owned),
        None => None,
    });
    let path = PathBuf::from(named.filter(|name| name != "-").unwrap_or_else(|| "/etc/skep/token".to_owned()));
    // A relative path is the daemon's.
    let working_dir = pid.and_then(|pid| std::fs::read_link(format!("/proc/{pid}/cwd")).ok());
    let path = working_dir.unwrap_or_default().join(path);
    let mode = std::fs::metadata(&path).ok()?.permissions().mode();
    Some((path, mode & 0o777))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use skep_base::types::api::Admin;
    use skep_deploy::command::ui::{Form, Ui};
    use skep_node::{Config, Node};

    #[test]
    fn the_holder_of_a_lock_is_found_by_the_files_number() {
        let locks = "1: POSIX  ADVISORY  WRITE 77 08:01:5 0 EOF\n2: FLOCK  ADVISORY  WRITE 4711 08:01:123 0 EOF\n\
                     2: -> FLOCK  ADVISORY  WRITE 99 08:01:9 0 EOF\n";
        assert_eq!((holder(locks, "123"), holder(locks, "5"), holder(locks, "23")), (Some(4711), None, None));
    }

    #[test]
    fn a_damaged_snapshot_is_found_where_the_key_is_at_hand() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path();
        let node = Node::start(Config::local(dir)).unwrap();
        let common = Common {
            json: false,
            stale: false,
            timeout: Duration::from_secs(30),
            is_limited: false,
            works_alone: false,
            needs_stream: false,
            socket: vec![node.socket().to_owned()],
            data_dir: None,
            is_dir_given: false,
            firewall: None,
            context: None,
            is_about_this_machine: true,
        };
        let ui = &Ui::new(Form::Text);
        let mut context = context::CommandContext::open(&common, ui).unwrap();
        context.admin(&Admin::Snapshot).unwrap();
        drop(context);
        node.stop(Duration::from_secs(5));
        assert_eq!(inspect_dir(dir, false).damage, None);
        let snapshot = names(&dir.join("raft")).into_iter().rfind(|name| name.starts_with("snap-")).unwrap();
        let path = dir.join("raft").join(&snapshot);
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[140] ^= 1;
        std::fs::write(&path, bytes).unwrap();
        let damage = inspect_dir(dir, false).damage.unwrap();
        assert!(damage.starts_with(&format!("{snapshot} is damaged at byte")), "{damage}");
        // Without the key the snapshot's contents cannot be verified, and the remaining checks pass.
        std::fs::write(dir.join("pki/node.key"), "no key").unwrap();
        assert_eq!(inspect_dir(dir, false).damage, None);
    }

    #[test]
    fn a_directory_is_looked_at_and_not_changed() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("d");
        assert!(inspect_dir(&dir, false).unreadable.is_some());
        std::fs::create_dir(&dir).unwrap();
        std::fs::set_permissions(&dir, std::fs::Permissions::from_mode(0o755)).unwrap();
        let empty = inspect_dir(&dir, false);
        assert_eq!((empty.mode, empty.node, empty.has_log), (0o755, None, false));
        std::fs::write(dir.join("node.json"), "{").unwrap();
        std::fs::create_dir_all(dir.join("raft/lost+found")).unwrap();
        std::fs::write(dir.join("raft/wal-00000001"), b"not a log").unwrap();
        let odd = inspect_dir(&dir, false);
        assert!(odd.node.unwrap().unwrap_err().contains("not JSON"));
        assert!(odd.damage.is_some());
        assert_eq!(names(&dir), ["node.json", "raft"]);
    }
}
