//! Completes the answer to `/metrics` with what each task uses, and with the routes and backups.
//! The nodes are asked when somebody scrapes, and not otherwise.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::Server;
use skep_base::sys::metrics_text::{CONTENT_TYPE, write_family};
use skep_base::sys::mutex::lock;
use skep_base::sys::queue::Receiver;
use skep_base::sys::thread;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::access::Principal;
use skep_base::types::workload::stream::TaskUsage;
use skep_base::types::workload::wire::RunningTask;
use skep_manager::backup::judge;
use skep_manager::control::workload::running;
use skep_transport::net::PageRequest;
use skep_worker::linux::budget::Pool;

pub fn spawn(server: Arc<Server>, requests: Receiver<PageRequest>) -> io::Result<()> {
    let threads = Pool::new(MAX_SCRAPES);
    let latest = Arc::new(Mutex::new((Instant::default(), String::new())));
    let accept = move || {
        while let Some(request) = requests.recv() {
            let Some(claim) = threads.claim(1) else {
                request.respond(CONTENT_TYPE, "", Duration::ZERO);
                continue;
            };
            let server = server.clone();
            let latest = latest.clone();
            let answer = move || {
                let mut cached = lock(&latest);
                if monotonic() >= cached.0 {
                    let text = server.usage_metrics() + &server.route_metrics(TIMEOUT);
                    let text = text + &judge::metrics::of(&server.store.snapshot());
                    *cached = (monotonic() + LIFETIME, text);
                }
                let text = cached.1.clone();
                drop(cached);
                request.respond(CONTENT_TYPE, &text, SEND_TIMEOUT);
                drop(claim);
            };
            thread::spawn("scrape", answer).map_or_else(|error| debug!("cannot answer a scrape: {error}"), drop);
        }
    };
    thread::spawn("scrapes", accept).map(drop)
}

impl Server {
    fn usage_metrics(&self) -> String {
        let state = self.store.snapshot();
        let tasks: Vec<_> = state.all_tasks().filter_map(|task| running(&state, task)).take(MAX_TASKS + 1).collect();
        drop(state);
        let mut text = String::new();
        let is_cut = tasks.len() > MAX_TASKS;
        write_family(&mut text, "skep_task_usage_omitted", "gauge", [(&String::new(), u8::from(is_cut))].into_iter());
        if is_cut || tasks.is_empty() {
            return text;
        }
        let nodes: Vec<_> = tasks.iter().map(|task| task.node_id).collect::<BTreeSet<_>>().into_iter().collect();
        let mut usage = BTreeMap::new();
        let mut answered = BTreeSet::new();
        // A node without an answer is shown as such.
        let _ = self.gather_usage(&nodes, TIMEOUT, true, Principal::DAEMON, |node, tasks| {
            answered.extend(tasks.is_ok().then_some(node));
            usage.extend(tasks.into_iter().flatten().map(|it| ((node, it.task), it)));
            Ok(())
        });
        let up: BTreeMap<_, _> =
            tasks.iter().map(|it| (format!("{{node={:?}}}", it.node), answered.contains(&it.node_id))).collect();
        write_family(&mut text, "skep_task_usage_up", "gauge", up.iter().map(|(labels, up)| (labels, u8::from(*up))));
        let labels = |it: &RunningTask| {
            format!("{{service={:?},name={:?},task=\"{}\",node={:?}}}", it.service, it.name, it.id, it.node)
        };
        let rows: Vec<_> = tasks.iter().map(|it| (labels(it), it, usage.get(&(it.node_id, it.id)))).collect();
        for (family, kind, value) in FAMILIES {
            let samples = rows.iter().filter_map(|(labels, task, usage)| Some((labels, value(task, *usage)?)));
            write_family(&mut text, family, kind, samples);
        }
        text
    }
}

type Figure = fn(&RunningTask, Option<&TaskUsage>) -> Option<f64>;

const FAMILIES: [(&str, &str, Figure); 4] = [
    ("skep_task_cpu_seconds_total", "counter", |_, usage| Some(usage?.cpu_ns as f64 / 1e9)),
    ("skep_task_memory_bytes", "gauge", |_, usage| Some(usage?.memory_bytes as f64)),
    ("skep_task_memory_limit_bytes", "gauge", |task, _| Some(task.memory_limit_bytes? as f64)),
    ("skep_task_restarts", "gauge", |task, _| Some(task.restarts as f64)),
];

/// With more, the page would have tens of megabytes.
const MAX_TASKS: usize = 10_000;
const MAX_SCRAPES: usize = 16;
/// A scrape waits so long for a silent node.
const TIMEOUT: Duration = Duration::from_secs(1);
const LIFETIME: Duration = Duration::from_secs(1);
const SEND_TIMEOUT: Duration = Duration::from_secs(5);
