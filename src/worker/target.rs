//! Finds a running task by the records on disk. The working directory is the shim's.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::docker::{Engine, Records};
use crate::linux::cgroup::Cgroup;
use crate::linux::procfs::{self, ProcessId};
use crate::linux::usage;
use crate::linux::user::Accounts;
use crate::oci::bundle::{Bundle, PID};
use crate::shim::Record;
use crate::shim::layout::Layout;
use skep_base::sys::error::Context as _;
use skep_base::sys::files::{RealDisk, replace};
use skep_base::types::ObjectId;
use skep_base::types::workload::stream::Usage;

pub struct Target {
    pub kind: Kind,
    /// The task's first process. `None` if its engine runs where this process cannot see it.
    pub main: Option<ProcessId>,
    /// The names of the task's own cgroups contain it. For an engine's container it is the container's id.
    pub cgroup_name: String,
}

pub enum Kind {
    Process(Box<Record>),
    Builtin,
    Engine { socket: PathBuf },
}

/// Says where the twin of a trial runs (`backup::trial`). The record is durable before the twin is created.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TwinRecord {
    Builtin(Cgroup),
    Engine { socket: PathBuf, name: String },
}

impl TwinRecord {
    pub const FILE: &'static str = "twin.json";

    pub fn save(&self, dir: &Path) -> io::Result<()> {
        replace(&RealDisk, &dir.join(Self::FILE), &serde_json::to_vec(self)?)
    }

    pub fn load(dir: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(dir.join(Self::FILE)).ok()?).ok()
    }
}

impl Target {
    /// Finds a task on this node. Fails if the task is not running.
    pub fn find(task: ObjectId) -> io::Result<Self> {
        Self::find_if_running(task)?.context("the task is not running")
    }

    /// Finds a task or a twin on this node. Returns `None` if it is not running.
    pub fn find_if_running(task: ObjectId) -> io::Result<Option<Self>> {
        if let Some(twin) = TwinRecord::load(&Layout::current().trial(task)) {
            return Self::find_twin(task, twin);
        }
        let Some(record) = Record::load(&Layout::current().task(task)) else { return Self::find_on_engine(task) };
        let main = record.process.filter(|process| !record.status.state.is_terminal() && process.is_alive());
        if main.is_none() {
            return Ok(None);
        }
        let kind = if record.container.is_some() { Kind::Builtin } else { Kind::Process(Box::new(record)) };
        Ok(Some(Self { kind, main, cgroup_name: format!("skep-task-{task}") }))
    }

    fn find_twin(id: ObjectId, twin: TwinRecord) -> io::Result<Option<Self>> {
        let TwinRecord::Engine { socket, name } = twin else {
            let cgroup_name = format!("skep-task-{id}");
            let main = Bundle(&Layout::current().trial(id)).pid(PID).and_then(|pid| member_of(&cgroup_name, pid));
            return Ok(main.is_some_and(ProcessId::is_alive).then_some(Self {
                kind: Kind::Builtin,
                main,
                cgroup_name,
            }));
        };
        let found = Engine::unversioned(&socket).inspect(&name)?;
        let Some(container) = found.filter(|it| it.is_alive()) else { return Ok(None) };
        let main = member_of(&container.id, container.pid);
        Ok(Some(Self { kind: Kind::Engine { socket }, main, cgroup_name: container.id }))
    }

    fn find_on_engine(task: ObjectId) -> io::Result<Option<Self>> {
        let record = Records::of(Path::new("..")).peek(task);
        let Some(record) = record.filter(|it| !it.status.state.is_terminal() && !it.container.is_empty()) else {
            return Ok(None);
        };
        let mut target =
            Self { kind: Kind::Engine { socket: record.engine.clone() }, main: None, cgroup_name: record.container };
        target.main = record.status.process.and_then(|process| target.member(process.pid));
        if target.main.is_none() {
            // The record has no pid before the container is healthy.
            let found = Engine::unversioned(&record.engine).inspect(&target.cgroup_name);
            let found = found?;
            let Some(container) = found.filter(|it| it.is_alive()) else { return Ok(None) };
            target.main = target.member(container.pid);
        }
        Ok(Some(target))
    }

    /// The process with this pid, if it is in one of the task's cgroups.
    pub fn member(&self, pid: i32) -> Option<ProcessId> {
        member_of(&self.cgroup_name, pid)
    }

    pub fn pid(&self) -> io::Result<i32> {
        self.main.map(|main| main.pid).context("the node's shim cannot see the engine's processes")
    }

    pub fn processes(&self) -> Vec<i32> {
        match (&self.kind, self.main) {
            (Kind::Process(_), Some(main)) => {
                [main].into_iter().chain(procfs::descendants(main.pid)).map(|process| process.pid).collect()
            }
            _ => procfs::processes().filter_map(|stat| Some(self.member(stat.id.pid)?.pid)).collect(),
        }
    }

    pub fn usage(&self) -> Option<Usage> {
        self.main.map(|main| usage::of_task(main.pid, &self.cgroup_name))
    }

    /// With the columns of `ps -ef` that say something about a task. Users and pids are the node's, as in Docker.
    pub fn process_table(&self) -> Value {
        let accounts = Accounts::load();
        let row = |pid: i32| {
            let uid = fs::metadata(format!("/proc/{pid}")).ok()?.uid();
            let stat = procfs::stat(pid)?;
            let command = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
            let command = String::from_utf8_lossy(&command).replace(char::is_control, " ");
            let seconds = usage::cpu_seconds(pid);
            let time = format!("{:02}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60);
            let user = accounts.name(uid).map_or_else(|| uid.to_string(), str::to_owned);
            Some([user, pid.to_string(), stat.parent.to_string(), time, format!("{:.400}", command.trim_end())])
        };
        let mut pids = self.processes();
        pids.sort_unstable();
        let rows: Vec<_> = pids.into_iter().filter_map(row).take(MAX_LISTED).collect();
        json!({ "Titles": ["UID", "PID", "PPID", "TIME", "CMD"], "Processes": rows })
    }
}

pub fn member_of(cgroup_name: &str, pid: i32) -> Option<ProcessId> {
    let stat = procfs::stat(pid)?;
    fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?.contains(cgroup_name).then_some(stat.id)
}

/// So many rows fit into one message.
const MAX_LISTED: usize = 2000;
