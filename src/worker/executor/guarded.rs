//! Keeps the panics of an embedder's executor from ending the node.
//!
//! The swarm would give the same task to the next node, so one bad payload could end every manager in turn.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock};

use super::{Detach, Executor, Launch, NodeInfo, Reporter, RoutePorts};
use skep_base::sys::thread::panic_message;
use skep_base::sys::time::wall_ms;
use skep_base::types::object::{Task, TaskState, TaskStatus};
use skep_base::types::workload::network::Overlay;
use skep_base::types::workload::{IngressPort, LogPage, LogPosition};
use skep_base::types::{ObjectId, Timestamp};

/// Wraps an embedder's executor. A panic in one of skep's own is a broken invariant, and stays fatal.
pub fn guard(executor: Arc<dyn Executor>) -> Arc<dyn Executor> {
    if executor.helpers().is_some() || executor.runs_functions() {
        return executor;
    }
    Arc::new(Guarded { name: executor.name().to_owned(), executor, reporter: OnceLock::new() })
}

struct Guarded {
    name: String,
    executor: Arc<dyn Executor>,
    reporter: OnceLock<Reporter>,
}

impl Guarded {
    fn call<T>(&self, method: &str, call: impl FnOnce(&dyn Executor) -> T) -> Result<T, String> {
        catch_unwind(AssertUnwindSafe(|| call(&*self.executor))).map_err(|panic| {
            let why = format!("the {} executor panicked in `{method}`: {}", self.name, panic_message(&*panic));
            error!("{why}");
            why
        })
    }

    /// For a call that concerns no single task. The panic has been logged, and nothing else can be done.
    fn tell(&self, method: &str, call: impl FnOnce(&dyn Executor)) {
        let _ = self.call(method, call);
    }

    /// Reports `Failed` after a panic, and not `Rejected`, because a part of the task may have run.
    fn call_for(&self, task: ObjectId, method: &str, call: impl FnOnce(&dyn Executor)) {
        if let (Err(error), Some(reporter)) = (self.call(method, call), self.reporter.get()) {
            let timestamp = Timestamp(wall_ms());
            reporter.status(task, TaskStatus { timestamp, state: TaskState::Failed, error, ..TaskStatus::default() });
        }
    }
}

impl Executor for Guarded {
    fn name(&self) -> &str {
        &self.name
    }

    fn attach(&self, node: &NodeInfo, reporter: Reporter) -> io::Result<()> {
        self.reporter.get_or_init(|| reporter.clone());
        self.call("attach", |executor| executor.attach(node, reporter)).map_err(io::Error::other)?
    }

    fn start(&self, launch: Launch) {
        self.call_for(launch.task.id, "start", |executor| executor.start(launch));
    }

    fn stop(&self, task: ObjectId) {
        self.call_for(task, "stop", |executor| executor.stop(task));
    }

    fn remove(&self, task: ObjectId) {
        self.tell("remove", |executor| executor.remove(task));
    }

    fn logs(&self, task: ObjectId, from: LogPosition, limit_bytes: usize) -> io::Result<LogPage> {
        self.call("logs", |executor| executor.logs(task, from, limit_bytes)).map_err(io::Error::other)?
    }

    fn publish(&self, ports: &[IngressPort]) {
        self.tell("publish", |executor| executor.publish(ports));
    }

    fn networks(&self, overlays: &[Overlay]) {
        self.tell("networks", |executor| executor.networks(overlays));
    }

    fn peers(&self, hosts: Option<&[String]>) {
        self.tell("peers", |executor| executor.peers(hosts));
    }

    fn route_ports(&self, ports: &RoutePorts) {
        self.tell("route_ports", |executor| executor.route_ports(ports));
    }

    fn attachments(&self) -> Vec<ObjectId> {
        self.call("attachments", |executor| executor.attachments()).unwrap_or_default()
    }

    fn pull(&self, task: &Task, progress: &dyn Fn(String) -> bool) -> Result<(), String> {
        self.call("pull", |executor| executor.pull(task, progress))?
    }

    fn detach(&self, detach: Detach) {
        self.tell("detach", |executor| executor.detach(detach));
    }
}
