//! The thread `engine`: finds the engine, follows its events, and tells the task manager whether it answers.

use std::collections::BTreeSet;
use std::io::{self, BufRead as _, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};

use super::discovery::Discovery;
use super::engine::{Engine, EngineError, PING_TIMEOUT, Stream, text};
use super::start::api_inodes;
use super::table::{Entry, Shared};
use super::task::{Order, Task};
use super::{collect, ending};
use crate::executor::container::{DATA_DIR_LABEL, NODE_ID_LABEL, TASK_ID_LABEL};
use crate::shim::{self, Call};
use skep_base::http::{Query, Request};
use skep_base::sys::backoff::Backoff;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::ObjectId;
use skep_base::types::object::TaskState;

pub struct Monitor {
    shared: Arc<Shared>,
    discovery: Discovery,
    /// The node lists the executor even while no engine has answered.
    is_required: bool,
    /// Tasks that the last daemon was still preparing. They are undone, and the task manager starts them again.
    unfinished: Vec<Task>,
    /// The reason that was last reported.
    reported: Option<String>,
    /// When unused images were last looked for.
    collected: Instant,
}

impl Monitor {
    /// Also fills the table from the records, and reports the tasks that have ended, because the engine may never answer.
    pub fn new(shared: Arc<Shared>, discovery: Discovery, is_required: bool) -> Self {
        let records = shared.records.load();
        let is_required = is_required || !records.is_empty();
        let mut unfinished = Vec::new();
        for (id, record) in records {
            discovery.choose(&record.engine);
            match Task::recover(id, record) {
                task if task.record.status.state < TaskState::Starting => unfinished.push(task),
                mut task => {
                    task.end_if_rebooted(&shared);
                    if task.has_ended() {
                        shared.reporter.status_with_details(id, task.record.status.clone().into());
                    }
                    shared.table().insert(task);
                }
            }
        }
        Self { shared, discovery, is_required, unfinished, reported: None, collected: monotonic() }
    }

    pub fn run(mut self) {
        let mut pause = SHORTEST_PAUSE;
        loop {
            let began = monotonic();
            let reason = match self.discovery.find().map(|engine| (self.follow(&engine), engine)) {
                Ok((Ok(()), _)) => return,
                // An engine may end its stream of events and still be well.
                Ok((Err(FollowError::EventsEnded), _)) if monotonic().since(began) > PING_INTERVAL => continue,
                Ok((Err(error), engine)) => format!("{} at {}: {error}", engine.name, engine.socket.display()),
                Err(error) => error.to_string(),
            };
            self.set_unavailable(reason);
            pause = if monotonic().since(began) > LONGEST_PAUSE {
                SHORTEST_PAUSE
            } else {
                Backoff::new(SHORTEST_PAUSE, LONGEST_PAUSE).after(pause)
            };
            if self.shared.wait_until(pause, |table| table.is_detached) {
                return;
            }
        }
    }

    /// Returns when the executor is detached, or with the reason why the engine was lost.
    fn follow(&mut self, engine: &Engine) -> Result<(), FollowError> {
        self.is_required = true;
        // First the events, so that none falls between the list of containers and the stream.
        let query = Query::default().with("filters", json!({ "type": ["container", "network"] }));
        let (mut events, socket) = engine.open(Request::new("GET", format!("/events?{query}")), None, PING_TIMEOUT)?;
        socket.set_read_timeout(Some(PING_INTERVAL / 2)).map_err(EngineError::from)?;
        self.recover(engine)?;
        let mut pinged = monotonic();
        let mut compared = monotonic();
        let mut line = Vec::new();
        let mut inodes = api_inodes(&self.shared.node);
        while !self.shared.table().is_detached {
            if let Some(event) = read_event(&mut events, &mut line)? {
                self.on_event(&event);
            }
            if monotonic().since(pinged) >= PING_INTERVAL {
                engine.ping()?;
                pinged = monotonic();
                if std::mem::replace(&mut inodes, api_inodes(&self.shared.node)) != inodes {
                    self.mark_stale(|_, entry| entry.record.api_inode.is_some());
                }
            }
            if monotonic().since(compared) >= COMPARE_INTERVAL {
                self.compare(engine)?;
                self.shared.networks.delete_unused_resolvers(engine)?;
                compared = monotonic();
            }
            if monotonic().since(self.collected) >= collect::INTERVAL {
                self.collect(engine);
            }
        }
        Ok(())
    }

    /// Deleting an image takes too long for this thread.
    fn collect(&mut self, engine: &Engine) {
        self.collected = monotonic();
        let shared = self.shared.clone();
        let engine = engine.clone();
        self.shared.pulls.pool.submit("unused images", move || {
            if let Err(error) = shared.collector.collect(&engine, monotonic()) {
                warn!("cannot delete unused images: {error}");
            }
        });
    }

    fn recover(&mut self, engine: &Engine) -> Result<(), EngineError> {
        let shared = self.shared.clone();
        let is_live = |entry: &&Entry| !entry.record.is_released;
        let members: Vec<_> =
            shared.table().entries.values().filter(is_live).map(|it| it.record.member.clone()).collect();
        shared.networks.adopt(engine, &members)?;
        while let Some(task) = self.unfinished.last_mut() {
            task.undo(&shared, engine)?;
            self.unfinished.pop();
        }
        // Before the node is ready for their replacements.
        self.compare(engine)?.into_iter().try_for_each(|container| engine.kill(&container, "SIGKILL"))?;
        let engine = engine.with_info()?;
        shared.reporter.engine_labels(engine.info.labels.clone());
        shared.reporter.engine_version(engine.name.split_once(' ').map_or("", |(_, version)| version));
        shared.log_limits.forget();
        shared.update(|table| {
            if table.is_detached {
                return;
            }
            if table.engine.is_none() && shim::layout::has_containers(&shared.node.data_dir) {
                let live = table.entries.iter().filter(|(_, entry)| is_live(entry));
                shared.shim.notify(Call::Retain(live.map(|(id, _)| *id).collect()));
            }
            if table.engine.is_none() || table.outage.is_some() {
                let description = format!("{} at {}", engine.name, engine.socket.display());
                info!("containers run on {description}");
                shared.records.save_engine_state(&Ok(description));
            }
            table.engine = Some(Arc::new(engine));
            table.outage = None;
            for entry in table.entries.values_mut() {
                entry.mark_stale();
            }
            let known = table.entries.iter().filter(|(_, entry)| entry.order != Order::Remove);
            shared.reporter.recovered_with_details(known.map(|(id, entry)| (*id, entry.record.status.clone().into())));
        });
        self.reported = None;
        Ok(())
    }

    /// Compares the tasks with the node's containers, in case an event or a record was lost. Returns the containers that run
    /// although a reboot has ended their tasks.
    fn compare(&self, engine: &Engine) -> Result<Vec<String>, EngineError> {
        let filters = json!({ "label": [format!("{NODE_ID_LABEL}={}", self.shared.node.id)] });
        let query = Query::default().with("all", 1).with("filters", filters);
        let known: BTreeSet<ObjectId> = self.shared.table().entries.keys().copied().collect();
        let listed = engine.call("GET", &format!("/containers/json?{query}"), None)?;
        let mut running = BTreeSet::new();
        for container in listed.as_array().into_iter().flatten() {
            let Some(id) = own_task(container) else { continue };
            if self.is_of_original(container) {
                continue;
            }
            if container["State"] == "running" {
                running.insert(id);
            }
            if !known.contains(&id) {
                let task = Task::without_record(id, self.shared.node.id, engine, text(&container["Id"]));
                self.shared.update(|table| table.insert(task));
            }
        }
        let has_started = |entry: &Entry| matches!(entry.record.status.state, TaskState::Starting | TaskState::Running);
        self.mark_stale(|id, entry| {
            if running.contains(&id) { entry.record.status.state.is_terminal() } else { has_started(entry) }
        });
        let table = self.shared.table();
        let records = running.iter().filter_map(|id| table.entries.get(id)).map(|entry| &entry.record);
        let ended = records.filter(|it| it.status.state.is_terminal() && it.boot_id != self.shared.boot.id);
        Ok(ended.map(|record| record.container.clone()).collect())
    }

    /// Whether this daemon runs on a copy of the data directory that a listed container belongs to.
    fn is_of_original(&self, container: &Value) -> bool {
        let identity = |dir: &Path| dir.metadata().ok().map(|found| (found.dev(), found.ino()));
        let original = container["Labels"][DATA_DIR_LABEL].as_str().and_then(|dir| identity(Path::new(dir)));
        original.is_some() && original != identity(&self.shared.node.data_dir)
    }

    fn on_event(&self, event: &Value) {
        if event["Type"] == "network" {
            // A standalone container may have lost its way out.
            let container = &event["Actor"]["Attributes"]["container"];
            let is_lost = event["Action"] == "disconnect";
            return self.mark_stale(|_, it| is_lost && it.record.is_attachment && *container == it.record.container);
        }
        // The engine may have forgotten it by the end of the grace period.
        if ending::is_stop(event) {
            let mut table = self.shared.table();
            let affected = table.entries.values_mut().filter(|entry| event["Actor"]["ID"] == entry.record.container);
            for entry in affected {
                entry.was_signalled = true;
            }
        }
        if event["Action"] == "start" {
            let container = text(&event["Actor"]["ID"]);
            self.shared.networks.on_start(&container);
            self.mark_stale(|_, entry| {
                let record = &entry.record;
                record.container == container && (record.is_attachment || record.status.state.is_terminal())
            });
        }
        if matches!(event["Action"].as_str(), Some("die" | "died" | "destroy" | "remove")) {
            let container = &event["Actor"]["ID"];
            let label = &event["Actor"]["Attributes"][TASK_ID_LABEL];
            let task = label.as_str().and_then(|id| id.parse().ok());
            self.mark_stale(|id, entry| Some(id) == task || *container == entry.record.container);
        }
    }

    fn mark_stale(&self, is_affected: impl Fn(ObjectId, &Entry) -> bool) {
        self.shared.update(|table| {
            let affected = table.entries.iter_mut().filter(|(id, entry)| is_affected(**id, entry));
            for (_, entry) in affected {
                entry.mark_stale();
            }
        });
    }

    fn set_unavailable(&mut self, reason: String) {
        let report = (self.is_required, self.reported.replace(reason.clone()).as_ref() != Some(&reason));
        let shared = &self.shared;
        shared.update(|table| {
            table.outage = Some(reason.clone());
            for entry in table.entries.values_mut() {
                entry.wake();
            }
            match report {
                _ if table.is_detached => {}
                (_, false) => {}
                (false, true) => shared.reporter.absent(reason),
                (true, true) => {
                    shared.records.save_engine_state(&Err(reason.clone()));
                    match table.engine {
                        Some(_) => shared.reporter.unavailable(reason),
                        // The executor was never ready, so it was never asked to start a task.
                        None => {
                            shared.reporter.unavailable_with_inventory(reason, table.entries.keys().copied().collect())
                        }
                    }
                }
            }
        });
    }
}

/// The task of a listed container. The labels alone prove nothing: an image made by `docker commit` passes them on.
pub fn own_task(container: &Value) -> Option<ObjectId> {
    let id = container["Labels"][TASK_ID_LABEL].as_str()?;
    let mut names = container["Names"].as_array()?.iter().filter_map(Value::as_str);
    names.any(|name| name.ends_with(&format!(".{id}"))).then(|| id.parse().ok())?
}

/// `None` if no whole event came in time. `line` keeps the part that has come.
fn read_event(events: &mut Stream, line: &mut Vec<u8>) -> Result<Option<Value>, FollowError> {
    match events.by_ref().take(MAX_EVENT_BYTES.saturating_sub(line.len()) as u64).read_until(b'\n', line) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
        Ok(_) if line.ends_with(b"\n") => Ok(serde_json::from_slice(&std::mem::take(line)).ok()),
        _ => Err(FollowError::EventsEnded),
    }
}

/// Why the monitor no longer follows an engine.
#[derive(Debug, thiserror::Error)]
enum FollowError {
    #[error("the engine does not answer: its stream of events has ended")]
    EventsEnded,
    #[error(transparent)]
    Engine(#[from] EngineError),
}

const PING_INTERVAL: Duration = Duration::from_secs(2);
const COMPARE_INTERVAL: Duration = Duration::from_secs(30);
const SHORTEST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(2);
const MAX_EVENT_BYTES: usize = 1 << 20;
