//! What every command that talks to a manager needs: a connection, the common flags, and where results go.

use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::args::{Common, Freshness, WriteArgs};
use super::exit::Failure;
use super::firewall::LocalFirewall;
use super::remote;
use super::ui::{Text, Ui};
use skep_base::sys::time::monotonic;
use skep_base::types::api::{Admin, Answer, Call, QueryKind, RaftState, StatusReport, Write};
use skep_base::types::workload::backup::Standby;
use skep_base::types::workload::wire::WorkloadWrite;
use skep_base::types::{Code, NodeId};
use skep_manager::backup::standby;
use skep_transport::client::{Client, ClientError, SshTarget, Written};

/// One command's dealings with a manager.
pub struct CommandContext {
    pub client: Client,
    pub ui: Ui,
    pub stale: bool,
    pub timeout: Duration,
    /// Whether `timeout` was given, and holds for the whole command.
    pub is_limited: bool,
    /// Empty with a context.
    pub socket: PathBuf,
    /// The context that the command follows, if any.
    pub selected: Option<remote::Selected>,
    /// That of `--data-dir`, or the default one. With `--socket` it may be another node's.
    pub data_dir: Option<PathBuf>,
    /// The firewall of the machine that the command runs on, which need not be the manager's.
    pub firewall: Option<&'static dyn LocalFirewall>,
}

impl CommandContext {
    /// Returns how recent the command's reads must be from now on.
    pub const fn freshness(&self) -> Freshness {
        if self.stale { Freshness::Stale } else { Freshness::Current }
    }

    /// Sends the reads that `ask` makes without waiting for them, as [`Client::ahead`] does.
    pub fn ahead(&mut self, ask: impl FnOnce(&mut Self)) {
        let was_ahead = self.client.set_ahead(true);
        ask(self);
        self.client.set_ahead(was_ahead);
    }

    /// Connects to the control socket that the flags name, or to a manager of the context. With `--stale`, it warns
    /// if that manager has no leader, because the output of any command could then pass for the present state.
    pub fn open(common: &Common, ui: &Ui) -> Result<Self, Failure> {
        let selected = remote::select(common)?;
        let socket = if selected.is_some() { PathBuf::new() } else { socket_of(common)? };
        let uses_ssh = selected.as_ref().map_or(SshTarget::parse(&socket).is_some(), |it| it.context.user.is_none());
        // ssh may ask for a passphrase.
        let _pause = (uses_ssh && ui.can_redraw()).then(|| ui.pause());
        let client = match (&selected, SshTarget::parse(&socket)) {
            (Some(selected), _) => selected.connect(common, ui)?,
            (None, Some(target)) => {
                Client::ssh(target.map_err(|it| Failure::usage(it.message).with_hint(it.hint))?, common.timeout)?
            }
            (None, None) => {
                Client::local(&socket, common.timeout).map_err(|error| suggest_local_cluster(common, &socket, error))?
            }
        };
        let mut context = Self {
            client,
            ui: ui.clone(),
            stale: common.stale,
            timeout: common.timeout,
            is_limited: common.is_limited,
            socket,
            firewall: common.firewall,
            data_dir: if selected.is_none() { data_dir(common).ok() } else { None },
            selected,
        };
        if common.works_alone
            && let Some(status) = context.lone_node()
        {
            context.stale = true;
            let what = if status.role == RaftState::Worker { "is a worker" } else { "has no majority" };
            context.ui.warn(&format!("this node {what}, so it answers only for its own tasks and volumes"));
        } else if context.manager_without_leader().is_some() {
            let text = "this manager has no leader, so other nodes and their tasks, sites and data are shown in their \
                        last known state";
            context.ui.warn(text);
        }
        Ok(context)
    }

    /// Returns the manager that answers, if reads are stale and that manager has no leader. Such a manager knows the
    /// present state only of its own tasks.
    pub fn manager_without_leader(&mut self) -> Option<NodeId> {
        if !self.stale {
            return None;
        }
        match self.client.query(QueryKind::Status, true, self.timeout) {
            Ok(Answer::Status(status)) if status.voters > 0 && status.leader.is_none() => Some(status.node_id),
            _ => None,
        }
    }

    /// Returns the status of the node behind the control socket, if it is a worker or a manager without a majority.
    ///
    /// A manager that reaches a majority does not count, because it will soon have a leader.
    pub fn lone_node(&mut self) -> Option<Box<StatusReport>> {
        if self.selected.is_some() {
            return None;
        }
        let Ok(Answer::Status(status)) = self.client.query(QueryKind::Status, true, self.timeout) else { return None };
        let lacks_majority = status.voters > 0 && status.leader.is_none() && status.reachable <= status.voters / 2;
        (status.role == RaftState::Worker || lacks_majority).then_some(status)
    }

    /// Whether the manager may be on another machine.
    pub fn is_remote(&self) -> bool {
        self.socket.as_os_str().is_empty() || SshTarget::parse(&self.socket).is_some()
    }

    /// Returns whether the swarm is a cluster of `skep local` on this machine.
    pub fn is_local_cluster(&self) -> bool {
        self.local_cluster_settings().is_some()
    }

    /// Returns whether the swarm is such a cluster, and each of its machines has its own `/srv/skep`.
    pub fn has_separate_machines(&self) -> bool {
        self.local_cluster_settings().is_some_and(|settings| settings.join(SEPARATE_DATA_FILE).exists())
    }

    /// Returns the directory `cluster.d` of the local cluster that the command talks to.
    fn local_cluster_settings(&self) -> Option<PathBuf> {
        let Some(selected) = &self.selected else {
            // The control socket of a node is at `NODE/data/skep.sock` in the cluster's directory.
            let settings = self.socket.ancestors().nth(3)?.join("cluster.d");
            return (!self.is_remote() && settings.is_dir()).then_some(settings);
        };
        let has_swarm = |settings: &PathBuf| {
            let line = std::fs::read_to_string(settings.join("context")).unwrap_or_default();
            remote::Context::from_line(line.trim()).is_ok_and(|local| local.swarm == selected.context.swarm)
        };
        let named = [CONTEXT_CLUSTER_VARIABLE, "SKEP_CLUSTER_DIR"].into_iter().filter_map(std::env::var_os);
        named.map(PathBuf::from).chain(default_cluster_dir()).map(|dir| dir.join("cluster.d")).find(has_swarm)
    }

    /// Asks before a change that only an admin may make. Another user is not asked: the manager refuses the change, and
    /// has the attempt in its audit log. A deployer with patterns is asked, because it may delete the volumes of its previews.
    pub fn confirm_as_admin(&mut self, question: impl Into<Text>, is_assumed: bool) -> Result<(), Failure> {
        if is_assumed || self.client.restricted_user(self.timeout)?.is_some_and(|user| user.stack_patterns.is_empty()) {
            return Ok(());
        }
        self.ui.confirm(question, false)
    }

    /// A read, linearizable unless `--stale`.
    pub fn query(&mut self, what: QueryKind) -> Result<Answer, Failure> {
        Ok(self.client.query(what, self.stale, self.timeout)?)
    }

    /// For a list that looks wrong without a reason. A manager that cannot say has no standby.
    pub fn warn_of_standby(&mut self) {
        let read = self.client.record::<Standby>(Standby::KEY, self.stale, self.timeout);
        if read.is_ok_and(|found| found.is_some_and(|standby| !standby.value.is_drill)) {
            self.ui.warn(standby::NOTICE);
        }
    }

    /// A write, or with `--change-id` an earlier one again.
    pub fn write(&mut self, args: &WriteArgs, write: Write) -> Result<Written, Failure> {
        let written = match args.change_id {
            Some(id) => self.client.write_again(id, write, self.timeout)?,
            None => self.client.write(write, self.timeout)?,
        };
        // What is read next must show it.
        self.stale = false;
        Ok(written)
    }

    /// [`Self::write`] for services, and for the settings that came with them.
    pub fn write_workload(&mut self, args: &WriteArgs, write: WorkloadWrite) -> Result<Written, Failure> {
        let written = self.client.write_workload(write, args.change_id, self.timeout)?;
        self.stale = false;
        Ok(written)
    }

    /// An order to this manager. Repeated while nobody leads: nothing was done then, and a leader that was just told to
    /// hand over, or one that was just elected, says so too.
    pub fn admin(&mut self, admin: &Admin) -> Result<Answer, ClientError> {
        let deadline = monotonic() + self.timeout;
        loop {
            match self.client.call(Call::Admin, admin, deadline.since(monotonic())) {
                Err(ClientError::Refused(status))
                    if status.code == Code::Unavailable && !status.hopeless && deadline.since(monotonic()) > PAUSE =>
                {
                    std::thread::sleep(PAUSE);
                }
                result => return result,
            }
        }
    }
}

/// Names the cluster of `skep local`, if the user has one and no node at the default place. Each new terminal lacks its context.
fn suggest_local_cluster(common: &Common, socket: &Path, error: ClientError) -> Failure {
    let is_default = common.socket.is_empty() && common.data_dir.is_none();
    let has_node = socket.parent().is_some_and(Path::exists);
    let failure = Failure::from(error);
    if is_default && !has_node && default_cluster_dir().is_some_and(|dir| dir.exists()) {
        return failure.with_hint("to use your local cluster in this terminal, run `eval \"$(skep local env)\"`");
    }
    failure
}

/// `skep local env` names the directory of a second cluster in this. Unlike `SKEP_CLUSTER_DIR`, it selects no cluster for `skep local`.
pub const CONTEXT_CLUSTER_VARIABLE: &str = "SKEP_CONTEXT_CLUSTER";

/// The mark, in a local cluster's `cluster.d`, that each of its machines has its own `/srv/skep`.
pub const SEPARATE_DATA_FILE: &str = "separate-data";

/// Returns the directory in which `skep local` keeps its cluster by default.
fn default_cluster_dir() -> Option<PathBuf> {
    std::env::var_os("HOME").map(|home| Path::new(&home).join(".local/state/skep-local"))
}

/// The socket that the flags name, or the default one.
pub fn socket_of(common: &Common) -> Result<PathBuf, Failure> {
    match common.socket.as_slice() {
        [socket] => Ok(socket.clone()),
        [] => default_socket(common),
        _ => Err(Failure::usage("--socket is given several times; only `skep bench` takes several")),
    }
}

/// Refuses `--socket ssh://` for a command that works on the node's own machine.
pub fn require_local(common: &Common) -> Result<(), Failure> {
    match common.socket.iter().any(|socket| SshTarget::parse(socket).is_some()) {
        true => Err(Failure::usage("this command works only on the node's own machine, and the socket is ssh://")
            .with_hint("log in there to run it, or leave out --socket and unset SKEP_SOCKET for this machine")),
        false => Ok(()),
    }
}

/// Between two attempts while leadership is on its way.
const PAUSE: Duration = Duration::from_millis(50);

/// The answer is of another kind than the question.
pub fn unexpected() -> Failure {
    Failure::internal("the manager sent an unexpected answer").with_hint("use the same version of skep as the manager")
}

/// The flags of the node that `skep install` has set up.
pub const OPTIONS_FILE: &str = "/etc/skep/options";
pub const SOCKET_FILE: &str = "skep.sock";
/// The name of the Docker API's socket in the data directory.
pub const DOCKER_SOCKET_FILE: &str = "docker.sock";
/// The data directory of root, and of an installed node.
pub const SYSTEM_DATA_DIR: &str = "/var/lib/skep";
/// Where an installed node has its sockets if a group may use them.
pub const SHARED_SOCKET: &str = "/run/skep/skep.sock";
pub const SHARED_DOCKER_SOCKET: &str = "/run/skep/docker.sock";

/// The control socket in the data directory. A user who has named none, and has no node in the default one, gets the socket of
/// the installed node. A build without a node has no default.
pub fn default_socket(common: &Common) -> Result<PathBuf, Failure> {
    if !cfg!(node) && common.data_dir.is_none() {
        return Err(no_local_node(common.is_about_this_machine));
    }
    let own = data_dir(common).map(|dir| dir.join(SOCKET_FILE));
    let shared = Path::new(SHARED_SOCKET);
    let has_node =
        |socket: &PathBuf| !socket.starts_with(SYSTEM_DATA_DIR) && socket.with_file_name("node.json").exists();
    if common.data_dir.is_some() || own.as_ref().is_ok_and(|socket| socket.exists() || has_node(socket)) {
        own
    } else if shared.exists() {
        Ok(shared.to_owned())
    } else if shared.parent().is_some_and(Path::exists) {
        // The service runs, and the error for this socket says who may use it.
        Ok(Path::new(SYSTEM_DATA_DIR).join(SOCKET_FILE))
    } else {
        own
    }
}

/// The error of a build without a node, for a command that was given no swarm or node to go to.
fn no_local_node(is_about_one_node: bool) -> Failure {
    if is_about_one_node {
        return Failure::usage("this command is about one node, and this build of skep is only the client")
            .with_hint("name the node with --socket ssh://USER@HOST");
    }
    Failure::usage("no swarm is chosen, and this build of skep is only the client").with_hint(
        "start a swarm on a Linux machine with `skep cluster init USER@HOST`, or save an existing one with \
         `skep context add`; `skep context use NAME` chooses a saved one",
    )
}

/// Where a manager keeps its state unless it is told.
pub fn data_dir(common: &Common) -> Result<PathBuf, Failure> {
    if let Some(dir) = &common.data_dir {
        return Ok(dir.clone());
    }
    default_data_dir(rustix::process::geteuid().is_root(), |name| std::env::var_os(name).map(PathBuf::from)).ok_or_else(
        || {
            Failure::usage("HOME is not set, so there is no default data directory")
                .with_hint("name a directory with --data-dir")
        },
    )
}

fn default_data_dir(root: bool, variable: impl Fn(&str) -> Option<PathBuf>) -> Option<PathBuf> {
    if root {
        return Some(PathBuf::from(SYSTEM_DATA_DIR));
    }
    // The XDG Base Directory Specification: a path that is not absolute is to be ignored.
    let absolute = |name| variable(name).filter(|path| path.is_absolute());
    absolute("XDG_STATE_HOME")
        .or_else(|| absolute("HOME").map(|home| home.join(".local/state")))
        .map(|state| state.join("skep"))
}

/// The bytes of a file, or of standard input for `-`, if they are fewer than `limit`.
pub fn read_data(path: &Path, limit: usize) -> Result<Vec<u8>, Failure> {
    read_data_with_hint(path, limit, "store a reference to larger data, such as a path or URL")
}

/// Like [`read_data`], with the caller's own hint for a file that is too large.
pub fn read_data_with_hint(path: &Path, limit: usize, too_large_hint: &str) -> Result<Vec<u8>, Failure> {
    let mut data = Vec::new();
    let bounded = limit as u64;
    let (shown, result) = if path == Path::new("-") {
        ("standard input".to_owned(), std::io::stdin().lock().take(bounded).read_to_end(&mut data))
    } else {
        let result = File::open(path).and_then(|file| file.take(bounded).read_to_end(&mut data));
        (path.display().to_string(), result)
    };
    result.map_err(|error| {
        let failure = Failure::internal(format!("cannot read {shown}: {error}"));
        match error.kind() {
            ErrorKind::NotFound => failure.with_hint("give an existing file, or `-` for standard input"),
            ErrorKind::IsADirectory => failure.with_hint("name a file, or `-` for standard input"),
            ErrorKind::PermissionDenied => failure.with_hint("to read it as root: `sudo cat FILE | skep ... -`"),
            _ => failure,
        }
    })?;
    if data.len() >= limit {
        return Err(Failure::refused(
            Code::InvalidArgument,
            format!("{shown} is too large: data must be smaller than {limit} bytes"),
        )
        .with_hint(too_large_hint));
    }
    Ok(data)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write as _;

    #[test]
    fn the_data_directory_follows_user_and_environment() {
        let check = |root, variables: &[(&str, &str)], expected: Option<&str>| {
            let found = default_data_dir(root, |name| {
                variables.iter().find(|(key, _)| *key == name).map(|(_, value)| PathBuf::from(value))
            });
            assert_eq!(found, expected.map(PathBuf::from), "{root} {variables:?}");
        };
        check(true, &[("HOME", "/root")], Some("/var/lib/skep"));
        check(false, &[("HOME", "/home/a"), ("XDG_STATE_HOME", "/state")], Some("/state/skep"));
        check(false, &[("HOME", "/home/a"), ("XDG_STATE_HOME", "relative")], Some("/home/a/.local/state/skep"));
        check(false, &[("HOME", "/home/a")], Some("/home/a/.local/state/skep"));
        check(false, &[], None);
    }

    #[test]
    fn data_at_the_limit_is_refused_and_below_it_is_read() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(&[7; 100]).unwrap();
        assert_eq!(read_data(file.path(), 101).unwrap(), [7; 100]);
        let failure = read_data(file.path(), 100).unwrap_err();
        assert_eq!(failure.exit as u8, 3);
        assert_eq!(read_data(Path::new("/nonexistent/file"), 100).unwrap_err().exit as u8, 1);
    }
}
