//! Assembles a node with skep's executors and its Docker API, for `skep run` and for embedders.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use super::docker_socket::DockerSocket;
use crate::docker_api::Containers;
use skep_base::types::workload::addresses::DEFAULT_TASK_PORTS;
use skep_base::types::workload::{DOCKER_EXECUTOR, PROCESS_EXECUTOR};
use skep_node::{Config, Node, Options, StartError};
use skep_worker::container::{self, ContainerExecutor};
use skep_worker::docker::{self, Discovery, DockerExecutor};
use skep_worker::executor::choice::{self, ContainerKind};
use skep_worker::executor::stores::StoreSetup;
use skep_worker::linux::invocation::{self, Invocation};
use skep_worker::process::ProcessExecutor;
use skep_worker::shim;

/// A [`Node`] that runs processes and containers and serves the Docker API, as `skep run` does.
///
/// It installs no logger and no signal handler. Its tasks outlive it; `PROGRAM shim --stop --data-dir DIR` ends them.
///
/// ```no_run
/// # mod skep { pub use {skep_daemon::*, skep_node::*, skep_worker::executor::choice::*}; }
/// use skep::{Config, ContainerKind, Server, ServerOptions};
///
/// let program = skep::run_helper_if_asked();
/// let options = ServerOptions::new(program, Some(ContainerKind::Builtin));
/// let server = Server::start(Config::local("/var/lib/example"), options)?;
/// println!("DOCKER_HOST=unix://{}", server.docker_socket().display());
/// server.node().wait();
/// # Ok::<(), skep::StartError>(())
/// ```
#[derive(Debug)]
pub struct Server {
    /// Dropped before `node`, whose lock on the directory keeps the next server from binding the same path.
    api: DockerSocket,
    pub(super) node: Arc<Node>,
}

impl Server {
    /// Starts the node as [`Node::start`] does.
    ///
    /// It ends the tasks of an earlier start that `options` has no executor for, because the managers replace them.
    pub fn start(config: Config, options: ServerOptions) -> Result<Self, StartError> {
        Self::start_waiting(config, options, None)
    }

    /// With `while_waiting`, it waits for people as [`Node::start_unlocked_by_others`] does.
    pub(super) fn start_waiting(
        config: Config,
        options: ServerOptions,
        while_waiting: Option<&mut dyn FnMut(&str)>,
    ) -> Result<Self, StartError> {
        skep_node::refuse_in_helper()?;
        options.check()?;
        let data_dir = config.data_dir.clone();
        let kind = options.containers;
        if kind != Some(ContainerKind::Engine) {
            remove_earlier_containers(&data_dir)?;
        }
        if !options.runs_processes && (kind.is_none() || shim::layout::has_processes(&data_dir)) {
            stop_earlier_processes(&options.program, &data_dir, kind.is_some())?;
        }
        let mut api = DockerSocket::new(options.docker_socket.as_deref(), &data_dir);
        let processes = options.process_executor();
        let shim = processes.shim();
        let (tasks, containers) = options.into_executors(processes, api.path());
        let node = api.start_node(config, tasks, containers, while_waiting)?;
        if kind.is_none() && shim::layout::has_containers(&data_dir) {
            shim.notify(shim::Call::Retain(BTreeSet::new()));
        }
        if kind != Some(ContainerKind::Builtin) {
            container::remove_networks(&data_dir, &shim);
        }
        if let Some(kind) = kind.filter(|kind| ContainerKind::load(&data_dir).is_some_and(|earlier| earlier != *kind)) {
            warn!(
                "--containers has changed: a task whose volume is from the earlier containers waits for `skep volume move`"
            );
            kind.save(&data_dir);
        }
        Ok(Self { api, node: Arc::new(node) })
    }

    /// The node, which gives clients and can be waited for.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// The path of the Docker API's socket.
    pub fn docker_socket(&self) -> &Path {
        self.api.path()
    }

    /// Closes the Docker API's socket, and stops the node as [`Node::stop`] does.
    pub fn stop(self, deadline: Duration) {
        drop(self.api);
        self.node.stop(deadline);
    }
}

/// What a [`Server`] runs, and where it serves the Docker API.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ServerOptions {
    /// Whether it runs the tasks whose image is `host`. The default is true.
    pub runs_processes: bool,
    /// Never start a shim: something else runs `skep shim --stay`.
    pub has_external_shim: bool,
    /// The socket of the Docker API. The default is `docker.sock` in the data directory; if that one cannot be bound, the
    /// server warns and runs without the API.
    pub docker_socket: Option<PathBuf>,
    /// The socket of the engine, for [`ContainerKind::Engine`]. The default is the usual sockets of Docker and Podman.
    pub engine_socket: Option<PathBuf>,
    /// The node's resources and addresses, and executors of your own. The server adds `process` and `docker`.
    pub node: Options,
    pub(super) program: PathBuf,
    pub(super) containers: Option<ContainerKind>,
    /// The Docker API passes requests to an engine even if the node runs no containers.
    pub(super) always_seeks_engine: bool,
    /// The node does not list the executor `docker` until an engine has answered.
    pub(super) is_engine_optional: bool,
}

impl ServerOptions {
    /// `program` runs as the shim. It is the result of [`run_helper_if_asked`](crate::run_helper_if_asked), or a skep binary of
    /// this version. Volumes do not move when `containers` changes.
    pub fn new(program: impl Into<PathBuf>, containers: Option<ContainerKind>) -> Self {
        Self {
            runs_processes: true,
            has_external_shim: false,
            docker_socket: None,
            engine_socket: None,
            node: Options::default(),
            program: program.into(),
            containers,
            always_seeks_engine: false,
            is_engine_optional: false,
        }
    }

    /// The server would take the tasks of such an executor for leftovers, and end them.
    fn check(&self) -> Result<(), StartError> {
        invocation::try_as_shim(&self.program).map_err(|error| {
            StartError::refused("cannot start the server", error.to_string(), "make that call, or name a skep binary")
        })?;
        match self.node.executors.iter().find(|it| [PROCESS_EXECUTOR, DOCKER_EXECUTOR].contains(&it.name())) {
            Some(executor) => Err(StartError::refused(
                "cannot start the server",
                format!("it adds the executor {} itself", executor.name()),
                "leave that executor out, or use `Node::start_with`",
            )),
            None => Ok(()),
        }
    }

    fn process_executor(&self) -> ProcessExecutor {
        let executor =
            if self.has_external_shim { ProcessExecutor::external() } else { ProcessExecutor::new(&self.program) };
        executor.with_task_ports(self.node.task_ports.clone().unwrap_or(DEFAULT_TASK_PORTS))
    }

    /// The node's options with all executors, and what answers for containers in the Docker API at `api_socket`.
    fn into_executors(self, processes: ProcessExecutor, api_socket: &Path) -> (Options, Containers) {
        let mut node = self.node;
        node.streams.docker_socket = Some(api_socket.to_owned());
        node.streams.doctor.program = Some(self.program);
        let discovery = self.engine_socket.map_or_else(Discovery::usual, |socket| Discovery::at(vec![socket]));
        let discovery = discovery.skipping(api_socket.to_owned());
        if self.containers != Some(ContainerKind::Engine) && self.always_seeks_engine {
            // No task runs on it, but it may have their data from before.
            let other = discovery.clone();
            processes.shim().stores().set(move || StoreSetup { sockets: other.sockets(), ..StoreSetup::default() });
        }
        match self.containers {
            Some(ContainerKind::Builtin) => {
                let executor = ContainerExecutor::beside(&processes, api_socket.to_owned());
                let containers = Containers::Builtin(executor.handle());
                match self.runs_processes {
                    true => (node.with_executor(executor).with_executor(processes), containers),
                    false => (node.with_executor(executor.owning(processes)), containers),
                }
            }
            Some(ContainerKind::Engine) => {
                let (executor, node) = match self.runs_processes {
                    true => (DockerExecutor::beside(&processes), node.with_executor(processes)),
                    false => (DockerExecutor::alone(processes), node),
                };
                let executor = executor.with_discovery(discovery.clone()).with_api_socket(api_socket.to_owned());
                let executor = if self.is_engine_optional { executor.optional() } else { executor };
                (node.with_executor(executor), Containers::Engine(discovery))
            }
            _ => (
                if self.runs_processes { node.with_executor(processes) } else { node },
                if self.always_seeks_engine { Containers::Engine(discovery) } else { Containers::None },
            ),
        }
    }
}

/// Waits until the containers have ended. The managers replace them as soon as the node reports that it lacks the executor.
fn remove_earlier_containers(data_dir: &Path) -> Result<(), StartError> {
    if !docker::has_records(data_dir) && choice::state(data_dir).is_none() {
        return Ok(());
    }
    // The containers may belong to another daemon.
    let _lock = skep_node::lock_data_dir(data_dir)?;
    if docker::has_records(data_dir) {
        info!("removing the containers of an earlier start, because the node runs without the docker executor");
        docker::remove_containers(data_dir).unwrap_or_else(|error| warn!("{error}"));
    }
    choice::forget_state(data_dir);
    Ok(())
}

/// As [`remove_earlier_containers`], for processes. Also ends the shim.
fn stop_earlier_processes(program: &Path, data_dir: &Path, needs_shim: bool) -> Result<(), StartError> {
    if !shim::layout::has_state(data_dir) && shim::layout::unavailable_reason(data_dir).is_none() {
        return Ok(());
    }
    let _lock = skep_node::lock_data_dir(data_dir)?;
    shim::layout::forget_unavailable_reason(data_dir);
    if shim::layout::has_state(data_dir) {
        info!("stopping the tasks of an earlier start, because the node runs without the process executor");
        let mut command = Command::new(program);
        command.args(Invocation::StopShim { data_dir }.arguments()).env_clear().stdin(Stdio::null());
        match command.output() {
            // Else every start would stop the shim for them.
            Ok(output) if output.status.success() && needs_shim => shim::layout::forget_processes(data_dir),
            Ok(output) if output.status.success() => {}
            Ok(output) => warn!("{}", String::from_utf8_lossy(&output.stderr).trim()),
            Err(error) => warn!("cannot run `skep shim --stop`: {error}"),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_executor_that_the_server_adds_itself_is_refused() {
        let mut options = ServerOptions::new("skep", None);
        assert_eq!(options.check(), Ok(()));
        options.node = Options::default().with_executor(ProcessExecutor::external());
        assert_eq!(options.check().map_err(|error| error.why), Err("it adds the executor process itself".to_owned()));
    }
}
