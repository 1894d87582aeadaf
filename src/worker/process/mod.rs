//! The executor for the image `host`: runs tasks as plain processes.
//!
//! It passes the task manager's orders to the node's shim. Not here: how a process is started and watched (`shim`).

use std::io;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use crate::executor::access::Helpers;
use crate::executor::{Detach, Executor, Launch, NodeInfo, Reporter, RoutePorts};
use crate::shim::ShimHandle;
use skep_base::types::ObjectId;
use skep_base::types::workload::addresses::DEFAULT_TASK_PORTS;
use skep_base::types::workload::{IngressPort, LogPage, LogPosition, PROCESS_EXECUTOR};

/// Runs the tasks whose image is `host` as processes on the node, through a shim that outlives the node.
#[derive(Debug)]
pub struct ProcessExecutor {
    program: Option<PathBuf>,
    task_ports: RangeInclusive<u16>,
    shim: ShimHandle,
}

impl ProcessExecutor {
    /// An executor that starts `program shim` when it needs a shim and none runs. `program` is the skep binary, or the
    /// result of `skep::run_helper_if_asked`.
    pub fn new(program: impl Into<PathBuf>) -> Self {
        Self { program: Some(program.into()), task_ports: DEFAULT_TASK_PORTS, shim: ShimHandle::default() }
    }

    /// An executor that never starts a shim. It is unavailable until something else runs `skep shim --stay`.
    pub fn external() -> Self {
        Self { program: None, task_ports: DEFAULT_TASK_PORTS, shim: ShimHandle::default() }
    }

    /// Sets the ports that tasks are given to listen on. The default is 20000 to 29999.
    #[must_use]
    pub const fn with_task_ports(mut self, ports: RangeInclusive<u16>) -> Self {
        self.task_ports = ports;
        self
    }

    #[doc(hidden)]
    pub fn shim(&self) -> ShimHandle {
        self.shim.clone()
    }
}

impl Executor for ProcessExecutor {
    fn name(&self) -> &str {
        PROCESS_EXECUTOR
    }

    fn attach(&self, node: &NodeInfo, reporter: Reporter) -> io::Result<()> {
        self.shim.attach(node, reporter, self.program.clone(), self.task_ports.clone())
    }

    fn start(&self, launch: Launch) {
        self.shim.start(launch);
    }

    fn stop(&self, task: ObjectId) {
        self.shim.stop(task);
    }

    fn remove(&self, task: ObjectId) {
        self.shim.remove(task);
    }

    fn logs(&self, task: ObjectId, from: LogPosition, limit_bytes: usize) -> io::Result<LogPage> {
        self.shim.logs(task, from, limit_bytes)
    }

    fn publish(&self, ports: &[IngressPort]) {
        self.shim.publish(ports);
    }

    fn peers(&self, hosts: Option<&[String]>) {
        self.shim.peers(hosts);
    }

    fn route_ports(&self, ports: &RoutePorts) {
        self.shim.route_ports(ports);
    }

    fn runs_in_shim(&self) -> bool {
        true
    }

    fn helpers(&self) -> Option<Helpers> {
        Some(self.shim.helpers())
    }

    fn detach(&self, detach: Detach) {
        self.shim.detach(detach);
    }
}

impl Drop for ProcessExecutor {
    fn drop(&mut self) {
        self.shim.close();
    }
}
