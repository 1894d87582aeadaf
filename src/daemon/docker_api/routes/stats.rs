//! `docker stats`, of a built-in container or of a task on another node.

use std::io;
use std::time::Duration;

use serde_json::{Value, json};

use super::super::exchange::{Call, Reply, Sink, TIMEOUT};
use super::{builtin, remote};
use crate::docker_model::error::Result;
use skep_base::sys::time::wall_ms;
use skep_base::types::Timestamp;
use skep_base::types::workload::stream::{TaskAction, Usage};
use skep_transport::client::ClientError;
use skep_worker::executor::spec::Limits;
use skep_worker::tasks::reach;

struct Subject {
    id: String,
    name: String,
    limits: Limits,
}

pub fn of_builtin_container(call: &mut Call<'_>) -> Result<Reply> {
    let (view, container) = builtin::container(call)?;
    let plan = container.plan;
    let helpers = view.helpers();
    let subject =
        Subject { id: plan.container_id.clone(), name: plan.name.clone(), limits: plan.description.limits.clone() };
    let read = move || Some(reach::usage(&helpers, vec![plan.task]).ok()?.pop()?.1);
    Ok(stream(call, subject, read(), read))
}

pub fn of_remote_container(call: &mut Call<'_>) -> Result<Reply> {
    let task = remote::task(call)?;
    let dialer = call.manager()?.dialer();
    let limits = Limits::new(task.spec.resources.as_ref(), task.spec.container().map_or(0, |it| it.pids_limit));
    let subject = Subject { id: remote::container_id(&task), name: task.full_name(), limits };
    let read = move || dialer.ask::<Option<Usage>>(&task, TaskAction::Usage, TIMEOUT);
    Ok(stream(call, subject, read().map_err(ClientError::Refused)?, move || read().ok()?))
}

/// A usage of `None` ends the stream.
fn stream(
    call: &Call<'_>,
    subject: Subject,
    first: Option<Usage>,
    read: impl Fn() -> Option<Usage> + 'static,
) -> Reply {
    let is_endless = call.query.get("stream").is_none() || call.flag("stream");
    let is_one_shot = call.flag("one-shot");
    let write = move |sink: &Sink<'_>| -> io::Result<()> {
        let mut usage = first;
        let mut before = Value::Null;
        loop {
            // Clients compute the processor's share from two samples.
            let is_last = usage.is_none() || !is_endless && (is_one_shot || !before.is_null());
            let now = sample(&subject, usage.unwrap_or_default(), &before);
            if is_endless || is_last {
                sink.send(format!("{now}\n").as_bytes())?;
            }
            if is_last {
                return Ok(());
            }
            sink.check_open(INTERVAL)?;
            usage = read();
            before = now;
        }
    };
    Reply::Stream { content_type: "application/json", write: Box::new(write) }
}

/// All counters are 0 for a container that has ended.
fn sample(Subject { id, name, limits }: &Subject, usage: Usage, before: &Value) -> Value {
    let link = |(name, [rx_bytes, rx_packets, tx_bytes, tx_packets]): (String, [u64; 4])| {
        (
            name,
            json!({ "rx_bytes": rx_bytes, "rx_packets": rx_packets, "tx_bytes": tx_bytes, "tx_packets": tx_packets }),
        )
    };
    let networks = usage.links.into_iter().map(link).collect::<Value>();
    let io = |op, value| json!({ "major": 0, "minor": 0, "op": op, "value": value });
    json!({
        "id": id,
        "name": format!("/{name}"),
        "read": Timestamp(wall_ms()),
        "preread": before.get("read").cloned().unwrap_or_else(|| json!(Timestamp(0))),
        "cpu_stats": {
            "cpu_usage": { "total_usage": usage.cpu_ns },
            "system_cpu_usage": usage.at_ms.saturating_mul(usage.node_cpus).saturating_mul(1_000_000),
            "online_cpus": usage.node_cpus,
        },
        "precpu_stats": before.get("cpu_stats").cloned().unwrap_or_else(|| json!({ "cpu_usage": { "total_usage": 0 } })),
        "memory_stats": {
            "usage": usage.memory_bytes,
            "limit": limits.memory_bytes.unwrap_or(usage.node_memory_bytes),
            "stats": { "inactive_file": usage.inactive_file_bytes },
        },
        "pids_stats": { "current": usage.threads, "limit": limits.pids },
        "blkio_stats": { "io_service_bytes_recursive": [io("read", usage.read_bytes), io("write", usage.written_bytes)] },
        "networks": networks,
    })
}

const INTERVAL: Duration = Duration::from_secs(1);
