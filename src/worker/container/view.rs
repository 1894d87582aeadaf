//! What the node's Docker API can see of the built-in containers, and do with them.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::events;
use super::table::{Shared, Stage, Table};
use crate::executor::access::Helpers;
use crate::executor::status::{ContainerEvent, Status};
use crate::image::Image;
use crate::oci::bundle::{ANONYMOUS_VOLUMES, Plan};
use crate::oci::job::Job;
use crate::oci::volumes::Volumes;
use crate::shim;
use crate::shim::layout::Layout;
use skep_base::sys::order::Order as _;
use skep_base::types::object::{MountKind, TaskState};
use skep_base::types::workload::network::Overlay;
use skep_base::types::workload::{LogPage, LogPosition};
use skep_base::types::{NodeId, ObjectId};

/// Leads to the executor once its node has started.
#[derive(Clone)]
pub struct ContainerHandle(pub(super) Arc<OnceLock<Arc<Shared>>>);

#[derive(Clone)]
pub struct ContainerView(Arc<Shared>);

/// A container that runs or has run.
pub struct Container {
    pub plan: Arc<Plan>,
    pub status: Status,
    data_dir: PathBuf,
}

/// Why a volume was not removed.
pub enum RemoveError {
    /// By the tasks with these names.
    InUse(Vec<String>),
    Failed(io::Error),
}

impl ContainerHandle {
    pub fn view(&self) -> Option<ContainerView> {
        self.0.get().cloned().map(ContainerView)
    }
}

impl ContainerView {
    pub fn node(&self) -> NodeId {
        self.0.node.id
    }

    /// Newest first.
    pub fn containers(&self) -> Vec<Container> {
        let table = self.0.table();
        let started = table.entries.values().filter(|entry| entry.status.process.is_some());
        let mut containers: Vec<_> = started
            .filter_map(|it| {
                Some(Container {
                    plan: it.plan.clone()?,
                    status: it.status.clone(),
                    data_dir: self.0.node.data_dir.clone(),
                })
            })
            .collect();
        containers.order_by_key(|it| std::cmp::Reverse(it.plan.created_ms));
        containers
    }

    pub fn is_running(&self, task: ObjectId) -> bool {
        self.0.table().entries.get(&task).is_some_and(|entry| !entry.status.state.is_terminal())
    }

    /// Waits a few seconds at most.
    pub fn wait_for_end(&self, task: ObjectId) {
        let has_ended = |table: &Table| table.entries.get(&task).is_none_or(|entry| entry.status.state.is_terminal());
        self.0.wait_until(Duration::from_secs(10), has_ended);
    }

    pub fn overlays(&self) -> Vec<Overlay> {
        self.0.networks.overlays()
    }

    /// The recent events after the one with this number.
    pub fn events(&self, after: u64) -> Vec<ContainerEvent> {
        self.0.table().events.after(after)
    }

    pub fn logs(&self, task: ObjectId, from: LogPosition, limit_bytes: usize) -> io::Result<LogPage> {
        self.0.shim.logs(task, from, limit_bytes)
    }

    pub fn signal(&self, plan: &Plan, signal: i32) -> io::Result<()> {
        self.0.table().events.add(plan, "kill", Some(("signal", signal.to_string())));
        self.0.shim.run_job(&Job::Signal(plan.task, signal))
    }

    pub fn helpers(&self) -> Helpers {
        self.0.shim.helpers()
    }

    pub fn images(&self) -> Vec<Image> {
        self.0.images.store.list()
    }

    pub fn volumes(&self) -> Volumes {
        Volumes::of(&self.0.node.data_dir)
    }

    /// The names of the tasks that have a volume mounted, or are about to.
    pub fn users_of(&self, volume: &str) -> Vec<String> {
        users(&self.0.table(), volume)
    }

    /// Deletes a volume with its data.
    pub fn remove_volume(&self, name: &str) -> Result<(), RemoveError> {
        // Held until the volume has lost its name, so that no task is sent to the shim in between.
        let table = self.0.table();
        let processes = shim::processes_with_volume(&self.0.node.data_dir, name).into_iter().map(|id| id.to_string());
        let mut all_users = users(&table, name);
        all_users.extend(processes);
        if !table.is_connected {
            return Err(RemoveError::Failed(io::Error::other("the node's shim does not answer")));
        }
        if !all_users.is_empty() {
            return Err(RemoveError::InUse(all_users));
        }
        self.volumes().discard(name).map_err(RemoveError::Failed)?;
        drop(table);
        self.0.shim.run_job(&Job::DeleteDiscardedVolumes).map_err(RemoveError::Failed)
    }
}

impl Container {
    /// Where the contents of the volume at this index of its mounts are, unless the volume has options.
    pub fn volume_dir(&self, index: usize) -> Option<PathBuf> {
        match self.plan.description.mounts.get(index)?.source.as_str() {
            "" => Some(Layout::of(&self.data_dir).task(self.plan.task).join(ANONYMOUS_VOLUMES).join(index.to_string())),
            name => Volumes::of(&self.data_dir).contents(name),
        }
    }

    pub fn is_running(&self) -> bool {
        !self.status.state.is_terminal()
    }

    /// By Docker's names; `None` without a health check. As in Docker, a container that has ended is unhealthy.
    pub fn health(&self) -> Option<&'static str> {
        self.plan.health_check.as_ref().map(|_| match self.status.state {
            _ if !self.is_running() || events::is_unhealthy(&self.status) => "unhealthy",
            TaskState::Running => "healthy",
            _ => "starting",
        })
    }
}

/// A task whose plan cannot be read may use any volume.
fn users(table: &Table, volume: &str) -> Vec<String> {
    let mounts = |plan: &Plan| {
        plan.description.mounts.iter().any(|it| matches!(it.kind, MountKind::Volume(_)) && it.source == volume)
    };
    let live = table.entries.iter().filter(|(_, entry)| matches!(entry.stage, Stage::Sent));
    let users = live.filter(|(_, entry)| entry.plan.as_deref().is_none_or(mounts));
    users.map(|(id, entry)| entry.plan.as_ref().map_or_else(|| id.to_string(), |plan| plan.name.clone())).collect()
}
