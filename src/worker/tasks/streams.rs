//! Serves what the managers ask of this node's tasks: streams, each on threads of its own, and reads of usage.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use super::doctor::Doctor;
use super::trends::Trends;
use super::volumes::NodeVolumes;
use super::{local_api, reach};
use crate::backup;
use crate::data::capacity;
use crate::executor::NodeInfo;
use crate::executor::access::Helpers;
use crate::https::client::ShimClient;
use crate::https::protocol;
use crate::linux::budget::Pool;
use crate::shim::layout::Layout;
use skep_base::http::Query;
use skep_base::sys::error::Context as _;
use skep_base::sys::metrics::{Gauge, Metrics};
use skep_base::sys::queue::{Receiver, Sender, bounded};
use skep_base::sys::thread;
use skep_base::sys::time::monotonic;
use skep_base::sys::wake::Wake;
use skep_base::types::workload::backup::order::Order;
use skep_base::types::workload::https::entry::AccessPage;
use skep_base::types::workload::stream::{
    AccessQuery, EntryAction, MAX_ACCESS_LINES, Message, Request, TaskAction, TaskUsage, VolumeAction,
};
use skep_base::types::workload::survey::{Adoption, Survey};
use skep_base::types::workload::wire::NodeCall;
use skep_base::types::{Code, ObjectId, Status};
use skep_transport::access::audit::quoted;
use skep_transport::client::Dialer;
use skep_transport::manager_slot::{CONNECT_TIMEOUT, ManagerSlot};
use skep_transport::stream::{Stream, join_socket, relay, unexpected};

#[derive(Clone, Debug, Default)]
pub struct StreamOptions {
    pub refuses_exec: bool,
    /// The node's own Docker API, which describes its containers.
    pub docker_socket: Option<PathBuf>,
    pub doctor: Doctor,
}

/// Dropping it ends all streams.
pub struct Streams {
    options: StreamOptions,
    manager: ManagerSlot,
    data_dir: PathBuf,
    threads: Pool,
    served: Pool,
    usage_reads: Pool,
    open: Gauge,
    is_stopped: Arc<AtomicBool>,
    answers: (Sender<Answer>, Receiver<Answer>),
    wake: Wake,
}

/// With the number of the connection that asked.
type Answer = (u64, NodeCall);

impl Streams {
    /// `wake` is woken when [`Self::take_answer`] has something.
    pub fn new(options: StreamOptions, node: &NodeInfo, wake: Wake, metrics: &Metrics) -> Self {
        Self {
            options,
            manager: node.manager.clone(),
            data_dir: node.data_dir.clone(),
            threads: Pool::new(2 * MAX_STREAMS),
            served: Pool::new(MAX_STREAMS),
            usage_reads: Pool::new(MAX_USAGE_READS),
            open: metrics.gauge("skep_node_streams"),
            is_stopped: Arc::default(),
            answers: bounded(2 * MAX_USAGE_READS, Gauge::default()),
            wake,
        }
    }

    pub fn set_manager(&self, dialer: Dialer) {
        self.manager.set(dialer);
    }

    /// Does not block. If the node cannot dial back, the manager tells its client that the node did not answer.
    pub fn open(&self, ticket: u128, helpers: Option<Helpers>, trends: Trends) {
        if let Ok(dialer) = self.manager.dialer() {
            self.spawn(move || dial_back(&dialer, ticket), helpers, trends);
        }
    }

    /// Serves a stream whose other end is in this daemon. Does not block.
    pub fn accept(&self, stream: Stream, helpers: Option<Helpers>, trends: Trends) {
        stream.begin_serving();
        self.spawn(move || Ok(stream), helpers, trends);
    }

    fn spawn(
        &self,
        connect: impl FnOnce() -> Result<Stream, Status> + Send + 'static,
        helpers: Option<Helpers>,
        trends: Trends,
    ) {
        let Some(claim) = self.threads.claim(1) else { return };
        let options = self.options.clone();
        let served = self.served.claim(1);
        let is_stopped = self.is_stopped.clone();
        let open = self.open.clone();
        let data_dir = self.data_dir.clone();
        let run = move || {
            let stream = match connect() {
                Ok(stream) => stream,
                Err(status) => return warn!("cannot open the stream that a manager has asked for: {status}"),
            };
            stream.guard(move || if is_stopped.load(Relaxed) { Err("the node stops".to_owned()) } else { Ok(()) });
            open.add(1);
            stream.finish(
                served
                    .as_ref()
                    .ok_or_else(busy)
                    .and_then(|_| serve(&stream, helpers.as_ref(), &options, &data_dir, &trends)),
            );
            open.sub(1);
            drop(claim);
        };
        thread::spawn("stream", run).map_or_else(|error| warn!("cannot serve a stream: {error}"), drop);
    }

    /// Does not block.
    pub fn read_usage(&self, link: u64, request: u64, tasks: Vec<ObjectId>, helpers: Option<Helpers>) {
        let answers = self.answers.0.clone();
        let wake = self.wake.clone();
        // An answer without room is dropped, and its reader hears that the node did not answer.
        let answer = move |result| {
            let _ = answers.try_send((link, NodeCall::Usage { request, result }));
            wake.wake();
        };
        let helpers = if tasks.is_empty() { None } else { helpers };
        match (helpers, self.usage_reads.claim(1)) {
            (None, _) => answer(Ok(Vec::new())),
            (_, None) => answer(Err("its shim has not answered earlier requests".to_owned())),
            (Some(helpers), Some(claim)) => drop(thread::spawn("usage", move || {
                let usage = reach::usage(&helpers, tasks.into_iter().take(MAX_USAGE_TASKS).collect());
                drop(claim);
                let usage = usage.map_err(|error| error.to_string());
                answer(usage.map(|all| all.iter().map(|(task, usage)| TaskUsage::of(*task, usage)).collect()));
            })),
        }
    }

    pub fn take_answer(&self) -> Option<Answer> {
        self.answers.1.try_recv()
    }
}

impl Drop for Streams {
    fn drop(&mut self) {
        self.is_stopped.store(true, Relaxed);
    }
}

/// A manager limits the handshakes of one address, so a burst of streams needs second attempts.
fn dial_back(dialer: &Dialer, ticket: u128) -> Result<Stream, Status> {
    let deadline = monotonic() + CONNECT_TIMEOUT;
    loop {
        match dialer.dial_back(ticket, deadline.since(monotonic())) {
            Err(_) if monotonic() + REDIAL_PAUSE < deadline => std::thread::sleep(REDIAL_PAUSE),
            result => return result,
        }
    }
}

fn serve(
    stream: &Stream,
    helpers: Option<&Helpers>,
    options: &StreamOptions,
    data_dir: &Path,
    trends: &Trends,
) -> Result<(), Status> {
    // A manager, or this daemon for its control socket, has authorized the request.
    let (request, principal) = stream.receive()?.into_request().ok_or_else(unexpected)?;
    let who = principal.map_or_else(|| "a manager".to_owned(), |principal| principal.to_string());
    let refused = |error: io::Error| Status::new(Code::FailedPrecondition, error.to_string());
    if helpers.is_none() && matches!(request, Request::Volumes { action: VolumeAction::Survey(_), .. }) {
        return stream.send(&Message::Json(serde_json::json!(Survey::default()).to_string()));
    }
    if let Request::MachineUsage { .. } = request {
        return stream.send(&capacity::answer(data_dir));
    }
    if let Request::Trend { subject, .. } = &request {
        return stream.send(&Message::Json(serde_json::json!(trends.of(subject)).to_string()));
    }
    if let Request::TestPaths { node, test } = &request {
        let test = serde_json::from_slice(test.as_bytes()).map_err(|_| unexpected())?;
        let report = reach::test_paths(helpers, *node, test);
        return stream.send(&Message::Json(serde_json::json!(report).to_string()));
    }
    if let Request::Doctor { .. } = request {
        return stream.send(&Message::Json(options.doctor.examine()?));
    }
    if let Request::Backup { order, .. } = &request {
        let order = Order::from_json(order).ok_or_else(unexpected)?;
        let job = match helpers {
            Some(helpers) => reach::backup(helpers, order).map_err(refused)?,
            None => backup::serve_in_daemon(order, data_dir.to_owned())?,
        };
        relay(stream, &job, "the node's shim");
        return Ok(());
    }
    let helpers =
        helpers.context("the node's executors have no way to reach into tasks and volumes").map_err(refused)?;
    let (task, action) = match request {
        Request::Task { task, action, .. } => (task, action),
        Request::Volumes { action: VolumeAction::Transfer(action), .. } => {
            relay(stream, &reach::transfer(helpers, action).map_err(refused)?, "the node's shim");
            return Ok(());
        }
        Request::Volumes { action, .. } => {
            let volumes = NodeVolumes { data_dir, docker_socket: options.docker_socket.as_deref(), helpers };
            return stream.send(&Message::Json(on_volumes(&volumes, action, &who).map_err(refused)?.to_string()));
        }
        Request::Entry { action, .. } => return on_entry(stream, action, data_dir),
        _ => return Err(unexpected()),
    };
    let json = match action {
        TaskAction::Exec(_) | TaskAction::Attach(_) | TaskAction::Copy(_) if options.refuses_exec => {
            return Err(Status::new(Code::PermissionDenied, "the task's node runs with --no-exec"));
        }
        TaskAction::Exec(spec) => {
            info!("exec of {} in task {task} for {who}", quoted(spec.argv.first().map_or("", String::as_str)));
            relay(stream, &reach::exec(helpers, task, spec).map_err(refused)?, "the node's shim");
            return Ok(());
        }
        TaskAction::Attach(terminal) => {
            info!("start of the one-off task {task} for {who}");
            relay(stream, &reach::attach(helpers, task, terminal).map_err(refused)?, "the node's shim");
            return Ok(());
        }
        TaskAction::Copy(action) => {
            info!("copy of files with task {task} for {who}");
            relay(stream, &reach::copy(helpers, task, action).map_err(refused)?, "the node's shim");
            return Ok(());
        }
        TaskAction::Connect(port) => {
            let socket = reach::connect(helpers, task, port).map_err(refused)?;
            return stream.send(&Message::Accepted).and_then(|()| join_socket(stream, &socket));
        }
        TaskAction::Inspect => inspect(options.docker_socket.as_deref(), task).map_err(refused)?,
        TaskAction::Processes => reach::processes(helpers, task).map_err(refused)?.to_string(),
        TaskAction::Usage => {
            let usage = reach::usage(helpers, vec![task]).map_err(refused)?.pop().map(|(_, usage)| usage);
            serde_json::json!(usage).to_string()
        }
    };
    stream.send(&Message::Json(json))
}

/// What the node's Docker API says of a task's container; `null` if it has none.
fn inspect(docker_socket: Option<&Path>, task: ObjectId) -> io::Result<String> {
    let socket = docker_socket.context("the task's node has no Docker API")?;
    let filters = serde_json::json!({ "label": [format!("com.docker.swarm.task.id={task}")] });
    let query = Query::default().with("all", 1).with("filters", filters);
    let listed = local_api::call(socket, "GET", &format!("/containers/json?{query}"))?.unwrap_or_default();
    let found = listed[0]["Id"].as_str().map(|id| local_api::call(socket, "GET", &format!("/containers/{id}/json")));
    Ok(found.transpose()?.flatten().unwrap_or_default().to_string())
}

fn on_entry(stream: &Stream, action: EntryAction, data_dir: &Path) -> Result<(), Status> {
    let request = match action {
        EntryAction::Traffic => protocol::Request::Traffic,
        EntryAction::AccessLog(AccessQuery { from, limit, routes }) => {
            protocol::Request::AccessLog { from, limit: limit.min(MAX_ACCESS_LINES) as usize, routes }
        }
    };
    let response = ShimClient::new(Layout::of(data_dir).https_socket()).call(&request);
    match response.map_err(|error| Status::new(Code::Unavailable, format!("its shim does not answer: {error}")))? {
        protocol::Response::Traffic(traffic) => stream.send(&Message::Json(serde_json::json!(traffic).to_string())),
        protocol::Response::AccessLog(AccessPage { lines, next, missed }) => {
            for part in lines.chunks(ACCESS_LINES_AT_ONCE).chain([&[][..]]) {
                let page = AccessPage { lines: part.to_vec(), next, missed };
                stream.send(&Message::Json(serde_json::json!(page).to_string()))?;
            }
            stream.send(&Message::Done)
        }
        protocol::Response::Status(_) => Err(unexpected()),
    }
}

fn on_volumes(volumes: &NodeVolumes<'_>, action: VolumeAction, who: &str) -> io::Result<serde_json::Value> {
    match action {
        VolumeAction::Measure(names) => {
            let sizes = names.into_iter().map(|name| volumes.size_bytes(&name).map(|size| (name, size.into())));
            sizes.collect::<Result<_, _>>().map(serde_json::Value::Object)
        }
        VolumeAction::Remove(name) => volumes
            .remove(&name)
            .inspect(|()| info!("deleted the volume {name} for {who}"))
            .map(|()| serde_json::Value::Null),
        VolumeAction::Transfer(_) => bail!("{}", unexpected().message),
        VolumeAction::Survey(query) => Ok(serde_json::json!(volumes.survey(parse(&query)?)?)),
        VolumeAction::Adopt(adoption) => {
            let adoption: Adoption = parse(&adoption)?;
            let name = quoted(&adoption.name);
            reach::adopt(volumes.helpers, adoption)?;
            info!("gave the data of an anonymous volume to the volume {name} for {who}");
            Ok(serde_json::Value::Null)
        }
    }
}

fn parse<T: serde::de::DeserializeOwned>(json: &str) -> io::Result<T> {
    serde_json::from_slice(json.as_bytes()).context("the request cannot be read")
}

fn busy() -> Status {
    Status::new(Code::ResourceExhausted, format!("the task's node has its limit of {MAX_STREAMS} streams"))
        .with_hint("end other sessions of `skep exec` or `skep port-forward`")
}

/// Half of the helpers that a shim runs at a time.
const MAX_STREAMS: usize = 128;
const REDIAL_PAUSE: Duration = Duration::from_millis(100);
/// So many fit into one message.
const ACCESS_LINES_AT_ONCE: usize = 100;
const MAX_USAGE_READS: usize = 8;
/// So many fit into one call.
const MAX_USAGE_TASKS: usize = 12_000;
