//! `docker stats`.

use std::io;
use std::time::Duration;

use serde_json::{Value, json};

use super::super::super::error::Result;
use super::super::super::exchange::{Call, Reply, Sink};
use super::container;
use crate::base::sys::time::wall_ms;
use crate::base::types::Timestamp;
use crate::worker::container::ContainerView;
use crate::worker::linux::procfs;
use crate::worker::oci::bundle::Plan;

pub fn stream(call: &mut Call<'_>) -> Result<Reply> {
    let (view, container) = container(call)?;
    let (is_endless, is_one_shot) = (call.query.get("stream").is_none() || call.flag("stream"), call.flag("one-shot"));
    let write = move |sink: &Sink<'_>| -> io::Result<()> {
        let mut before = Value::Null;
        loop {
            let now = sample(&view, &container.plan, &before);
            let is_running = view.is_running(container.plan.task);
            // Clients compute the processor's share from two samples.
            let is_last = !is_running || !is_endless && (is_one_shot || !before.is_null());
            if is_endless || is_last {
                sink.send(format!("{now}\n").as_bytes())?;
            }
            if is_last {
                return Ok(());
            }
            before = now;
            sink.check_open(INTERVAL)?;
        }
    };
    Ok(Reply::Stream { content_type: "application/json", write: Box::new(write) })
}

/// All counters are 0 for a container that has ended.
fn sample(view: &ContainerView, plan: &Plan, before: &Value) -> Value {
    let usage = view.is_running(plan.task).then(|| view.usage(plan.task).ok()).flatten().unwrap_or_default();
    let (machine, limits) = (rustix::system::sysinfo(), &plan.description.limits);
    let memory_bytes = u128::from(machine.totalram) * u128::from(machine.mem_unit);
    let cpus = std::thread::available_parallelism().map_or(1, |count| count.get() as u64);
    let link = |(name, [rx_bytes, rx_packets, tx_bytes, tx_packets]): (String, [u64; 4])| {
        (
            name,
            json!({ "rx_bytes": rx_bytes, "rx_packets": rx_packets, "tx_bytes": tx_bytes, "tx_packets": tx_packets }),
        )
    };
    let networks = Value::from_iter(usage.links.into_iter().filter(|_| plan.network.namespace.is_some()).map(link));
    let io = |op, value| json!({ "major": 0, "minor": 0, "op": op, "value": value });
    json!({
        "id": plan.container_id,
        "name": format!("/{}", plan.name),
        "read": Timestamp(wall_ms()),
        "preread": before.get("read").cloned().unwrap_or_else(|| json!(Timestamp(0))),
        "cpu_stats": {
            "cpu_usage": { "total_usage": usage.cpu_ns },
            "system_cpu_usage": procfs::uptime_ms() * 1_000_000 * cpus,
            "online_cpus": cpus,
        },
        "precpu_stats": before.get("cpu_stats").cloned().unwrap_or_else(|| json!({ "cpu_usage": { "total_usage": 0 } })),
        "memory_stats": {
            "usage": usage.memory_bytes,
            "limit": limits.memory_bytes.map_or(memory_bytes, u128::from),
            "stats": { "inactive_file": usage.inactive_file_bytes },
        },
        "pids_stats": { "current": usage.threads, "limit": limits.pids },
        "blkio_stats": { "io_service_bytes_recursive": [io("read", usage.read_bytes), io("write", usage.written_bytes)] },
        "networks": networks,
    })
}

const INTERVAL: Duration = Duration::from_secs(1);
