//! Opens the Docker API of a node.

use std::path::{Path, PathBuf};

use super::socket_links::{self, SocketLinks};
use crate::docker_api::{self, Accepting, Containers};
use skep_deploy::command::context::{DOCKER_SOCKET_FILE, SOCKET_FILE};
use skep_node::{Config, Node, SocketName, StartError, StartFailure};

/// The socket of a node's Docker API. Dropping it stops listening and removes the file, if it was made.
#[derive(Debug)]
pub struct DockerSocket {
    path: PathBuf,
    /// `--docker-socket` was given, so a failure to listen is fatal.
    is_named: bool,
    data_dir: PathBuf,
    accepting: Option<Accepting>,
    links: SocketLinks,
}

impl DockerSocket {
    pub fn new(flag: Option<&Path>, data_dir: &Path) -> Self {
        let path = flag.map_or_else(|| data_dir.join(DOCKER_SOCKET_FILE), Path::to_owned);
        Self {
            path: absolute(&path),
            is_named: flag.is_some(),
            data_dir: absolute(data_dir),
            accepting: None,
            links: SocketLinks::default(),
        }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Starts a node, and serves the Docker API beside it.
    ///
    /// A socket outside the data directory is bound first, so that a bad path leaves no new swarm behind. One inside is bound
    /// when the node holds the directory's lock: once it has started, or waits for a person.
    pub fn start_node(
        &mut self,
        config: Config,
        mut tasks: skep_node::Options,
        containers: Containers,
        while_waiting: Option<&mut dyn FnMut(&str)>,
    ) -> Result<Node, StartError> {
        let control_socket = config.control_socket();
        let is_outside = !self.path.starts_with(absolute(&config.data_dir));
        // The data directory is closed to the group.
        let group = if is_outside { config.socket_group.clone() } else { None };
        let dir = config.data_dir.clone();
        socket_links::remove_stale(&dir);
        let sockets = [(SOCKET_FILE, absolute(&control_socket)), (DOCKER_SOCKET_FILE, self.path.clone())];
        let api = docker_api::Options::new(control_socket, group.is_some(), containers);
        tasks.witness = Some(api.witness.clone());
        let mut pending = Some(api.refusing_exec(tasks.streams.refuses_exec));
        if let Some(api) = pending.take_if(|_| is_outside) {
            self.listen(group.as_deref(), api)?;
        }
        let mut listen = || {
            pending.take().map_or(Ok(()), |api| self.listen(group.as_deref(), api))?;
            for (name, socket) in &sockets {
                self.links.add(dir.join(name), socket);
            }
            Ok(())
        };
        let mut listening = Ok(());
        let node = match while_waiting {
            None => Node::start_with(config, tasks)?,
            Some(while_waiting) => Node::start_waiting(config, tasks, &mut |what| {
                listening = listening.clone().and(listen());
                while_waiting(what);
            })?,
        };
        listening.and(listen()).map(|()| node)
    }

    fn listen(&mut self, group: Option<&str>, api: docker_api::Options) -> Result<(), StartError> {
        let name = SocketName { noun: "the Docker API's socket", flag: "--docker-socket" };
        match skep_node::bind_private_socket(&self.path, group, name, &self.data_dir) {
            Ok(listener) => {
                let accepting = docker_api::serve(listener, api).map_err(|error| {
                    StartError::new(StartFailure::Internal, "cannot serve the Docker API", error, "")
                })?;
                self.accepting = Some(accepting);
                Ok(())
            }
            Err(error) if self.is_named => Err(error),
            // The node worked without this socket before there was one.
            Err(error) => {
                warn!("{}: {}; the node runs without the Docker API ({})", error.what, error.why, error.hint);
                Ok(())
            }
        }
    }
}

impl Drop for DockerSocket {
    fn drop(&mut self) {
        if self.accepting.is_some() {
            // The next start replaces a file that is left.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}
