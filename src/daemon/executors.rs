//! Turns the flags that choose how a node runs tasks into the options of its server.

use std::path::{Path, PathBuf};

use super::server::ServerOptions;
use crate::setup::executor_args::{ContainersArg, EngineSocket, ExecutorArgs};
use skep_deploy::command::context::SYSTEM_DATA_DIR;
use skep_worker::docker::{self, Discovery};
use skep_worker::executor::choice::ContainerKind;
use skep_worker::oci::runtime;
use skep_worker::tasks::StreamOptions;

impl ExecutorArgs {
    /// What runs the containers of this data directory, if anything does.
    pub fn container_kind(&self, data_dir: &Path) -> Option<ContainerKind> {
        match self.containers {
            _ if !self.choice().docker => None,
            ContainersArg::Builtin => Some(ContainerKind::Builtin),
            ContainersArg::Auto => Some(ContainerKind::load(data_dir).unwrap_or_else(|| {
                // An upgrade must not make a node begin to take containers.
                let is_builtin = self.engine_socket.is_none()
                    && !docker::has_records(data_dir)
                    && !Discovery::is_engine_installed()
                    && skep_node::defaults_to_builtin(data_dir, Discovery::has_podman())
                    && rustix::process::geteuid().is_root()
                    && runtime::installed().is_some();
                if is_builtin { ContainerKind::Builtin } else { ContainerKind::Engine }
            })),
            ContainersArg::Engine | ContainersArg::None => Some(ContainerKind::Engine),
        }
    }

    pub fn options(&self, program: PathBuf, data_dir: &Path) -> ServerOptions {
        let mut node = skep_node::Options::default();
        node.generic_resources = self.generic_resource.clone();
        node.publish_ips = self.publish_addr.clone();
        node.task_port_clients = self.task_ports_allow.clone();
        node.task_ports = self.task_ports.clone();
        node.tunnel_port = self.tunnel_port;
        node.boots_alone = self.boot_alone == Some(true);
        node.is_installed = data_dir == Path::new(SYSTEM_DATA_DIR);
        node.streams = StreamOptions { refuses_exec: self.no_exec, ..StreamOptions::default() };
        let is_engine_named =
            self.executor.is_some() || self.engine_socket.is_some() || self.containers == ContainersArg::Engine;
        ServerOptions {
            runs_processes: self.choice().process,
            has_external_shim: self.external_shim,
            engine_socket: match &self.engine_socket {
                Some(EngineSocket::Path(socket)) => Some(socket.clone()),
                Some(EngineSocket::None) | None => None,
            },
            node,
            always_seeks_engine: self.engine_socket != Some(EngineSocket::None),
            is_engine_optional: !is_engine_named,
            ..ServerOptions::new(program, self.container_kind(data_dir))
        }
    }
}
