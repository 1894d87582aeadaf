//! The Prometheus text format: help lines, and the replacements for deprecated metric names.

use std::fmt::{Display, Write as _};

pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Writes the `# HELP` and `# TYPE` lines of a family. A metric that an embedder added has no help.
pub fn write_header(text: &mut String, family: &str, kind: &str) {
    if let Some(renamed) = RENAMED.iter().find(|renamed| renamed.old == family) {
        let _ = writeln!(text, "# HELP {family} Deprecated: use {}.", renamed.new);
    } else if let Some((_, help)) = HELP.iter().find(|(name, _)| *name == family) {
        let _ = writeln!(text, "# HELP {family} {help}");
    }
    let _ = writeln!(text, "# TYPE {family} {kind}");
}

/// Returns the labels in braces. The format escapes only backslashes, quotes and line feeds.
pub fn label_set(labels: &[(&str, &str)]) -> String {
    let escape = |value: &str| value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
    let pairs: Vec<String> = labels.iter().map(|(name, value)| format!("{name}=\"{}\"", escape(value))).collect();
    format!("{{{}}}", pairs.join(","))
}

/// Writes a family of gauges. Each sample is a label set in braces and a value. A deprecated family is also written
/// under its new name.
pub fn write_gauges(text: &mut String, family: &str, samples: &[(String, i128)]) {
    write_family(text, family, "gauge", samples.iter().map(|(labels, value)| (labels, value)));
    write_successor(text, family, samples);
}

/// If `family` is deprecated, writes its samples under the new name and in the new unit.
pub(super) fn write_successor(text: &mut String, family: &str, samples: &[(String, i128)]) {
    if let Some(Renamed { new, kind, divisor, .. }) = RENAMED.iter().find(|renamed| renamed.old == family) {
        write_family(text, new, kind, samples.iter().map(|(labels, value)| (labels, *value as f64 / divisor)));
    }
}

/// Writes a family's header and samples, or nothing if there are no samples.
pub fn write_family<'a>(
    text: &mut String,
    family: &str,
    kind: &str,
    samples: impl Iterator<Item = (&'a String, impl Display)>,
) {
    for (position, (labels, value)) in samples.enumerate() {
        if position == 0 {
            write_header(text, family, kind);
        }
        let _ = writeln!(text, "{family}{labels} {value}");
    }
}

/// A released gauge whose name or type breaks Prometheus's conventions.
struct Renamed {
    old: &'static str,
    new: &'static str,
    kind: &'static str,
    /// Converts the old unit to the new one.
    divisor: f64,
}

const RENAMED: [Renamed; 6] = [
    Renamed { old: "skep_peer_clock_offset_ms", new: "skep_peer_clock_offset_seconds", kind: "gauge", divisor: 1e3 },
    Renamed { old: "skep_peer_rtt_us", new: "skep_peer_rtt_seconds", kind: "gauge", divisor: 1e6 },
    Renamed { old: "skep_peer_sync_us", new: "skep_peer_sync_seconds", kind: "gauge", divisor: 1e6 },
    // OpenMetrics drops `_total` from a counter's family name, so `skep_raft_elections_total` would collide with the old name.
    Renamed { old: "skep_raft_elections", new: "skep_raft_elections_started_total", kind: "counter", divisor: 1.0 },
    Renamed { old: "skep_raft_leaderless_ms", new: "skep_raft_leaderless_seconds", kind: "gauge", divisor: 1e3 },
    Renamed { old: "skep_scrub_last_pass_ms", new: "skep_scrub_last_pass_seconds", kind: "gauge", divisor: 1e3 },
];

const HELP: &[(&str, &str)] = &[
    ("skep_alert_delivery_failures_total", "Requests of this manager to receivers of alerts that have failed."),
    ("skep_alert_receiver_failing", "1 if the leader's last request to a receiver of alerts has failed."),
    ("skep_alerts_open", "Open alerts, by kind, impact and subject."),
    ("skep_apply_batch_seconds", "Time to apply a batch of committed entries."),
    ("skep_apply_entries_total", "Log entries applied to the store."),
    ("skep_backup_age_seconds", "The age of the last good backup, or the time since the first one was due."),
    ("skep_backup_check_failed", "1 if the last check has failed."),
    ("skep_backup_failures", "Backups that have failed since the last good backup."),
    ("skep_backup_jobs", "Backups, removals of old backups and checks that the leader has under way."),
    ("skep_backup_overdue", "1 if the schedule has promised a newer good backup."),
    ("skep_backup_pause_seconds", "How long the writers were paused for the last good backup."),
    ("skep_backup_size_bytes", "The size of the data in the last good backup."),
    ("skep_backup_trial_failed", "1 if a trial of the backup has failed, and none has passed since."),
    (
        "skep_backup_trial_stage",
        "How far the last trial has got: 1 if it has restored the files, 2 if it has started a copy.",
    ),
    ("skep_backup_trial_timestamp_seconds", "When a trial of the backup last passed."),
    ("skep_backup_unsaved", "Volumes and paths that have no backup, although no label says so."),
    ("skep_certificate_expiry_timestamp_seconds", "When the certificate that is served for a host expires."),
    ("skep_certificate_jobs", "Checks, requests and signatures for certificates that the leader has under way."),
    ("skep_controller_backlog", "Keys that wait for one of the leader's controllers."),
    ("skep_controller_step_seconds", "Time of one step of all the leader's controllers."),
    ("skep_disk_free_bytes", "Free space on the log's file system."),
    ("skep_disk_level", "0: there is room; 1: almost full; 2: full, or the log is lost."),
    ("skep_disk_reserve_bytes", "Space reserved for a segment and a snapshot."),
    ("skep_findings", "Things that are wrong now, by impact. They need not have lasted long enough for an alert."),
    ("skep_image_blobs_missing", "Blobs of pushed images that this manager has yet to fetch."),
    ("skep_manager_streams", "Connections for exec, forwarded ports, usage and images that this manager serves."),
    ("skep_net_connections", "Open connections, by class."),
    ("skep_net_dials_total", "Outgoing connection attempts, by result."),
    ("skep_net_dropped_raft_total", "Raft messages dropped before they were sent, by lane."),
    ("skep_net_evicted_total", "Connections closed to make room for new ones."),
    ("skep_net_handshakes_total", "TLS handshakes, by result."),
    ("skep_net_malformed_total", "Malformed input received, by cause."),
    ("skep_net_over_credit_total", "Times that a stream exceeded its flow control credit."),
    ("skep_net_received_bytes_total", "Bytes received."),
    ("skep_net_received_frames_total", "Frames received."),
    ("skep_net_refused_requests_total", "Requests refused by the network layer."),
    ("skep_net_sent_bytes_total", "Bytes sent."),
    ("skep_net_sent_frames_total", "Frames sent."),
    ("skep_net_slow_readers_total", "Connections closed because the other side read too slowly."),
    ("skep_net_system_calls_total", "System calls on sockets."),
    ("skep_node_streams", "Sessions of exec and forwarded connections in this node's tasks."),
    ("skep_node_task_starts_total", "Tasks that this node has asked an executor to start."),
    ("skep_node_tasks", "This node's tasks, by state."),
    ("skep_node_tunnel_failed", "1 if this node should have a tunnel for encrypted traffic and cannot."),
    ("skep_node_tunnel_peers", "The peers in this node's tunnel, by state."),
    ("skep_node_unreachable_peers", "Nodes that do not answer this node on overlays or task ports."),
    ("skep_nodes", "Nodes of the swarm, by state."),
    ("skep_peer_clock_offset_seconds", "How far another manager's clock is ahead of this one's."),
    ("skep_peer_rtt_seconds", "Round-trip time to another manager."),
    ("skep_peer_sync_seconds", "Median log sync time that another manager reports."),
    ("skep_peer_up", "1 if the link to another manager is up."),
    ("skep_proxy_accepted_connections_total", "TCP connections accepted on this node's published ports."),
    ("skep_proxy_connections", "Open TCP connections on this node's published ports."),
    ("skep_proxy_failed_connections_total", "TCP connections that were reset because no task took them."),
    ("skep_proxy_udp_flows", "Open UDP flows on this node's published ports."),
    ("skep_queue_depth", "Items waiting in an internal queue."),
    ("skep_raft_alarms", "Active alarms about replicas that disagree."),
    ("skep_raft_applied_index", "Index of the last applied entry."),
    ("skep_raft_commit_index", "Index of the last entry known to be committed."),
    ("skep_raft_elections_started_total", "Elections that this manager started."),
    ("skep_raft_events_total", "Events handled by the Raft thread."),
    ("skep_raft_has_leader", "1 if this manager knows a leader."),
    ("skep_raft_is_leader", "1 if this manager is the leader."),
    ("skep_raft_last_index", "Index of the last entry in the log."),
    ("skep_raft_leaderless_seconds", "Time since a leader was last known; 0 while one is."),
    ("skep_raft_log_bytes", "Size of the log since the last snapshot."),
    ("skep_raft_members", "Voters and learners."),
    ("skep_raft_proposals_total", "Changes proposed on this manager."),
    ("skep_raft_reads_total", "Linearizable reads requested on this manager."),
    ("skep_raft_snapshot_index", "Index of the last snapshot."),
    ("skep_raft_term", "The current Raft term."),
    ("skep_requests", "Requests that have no answer yet."),
    ("skep_requests_held", "Requests that wait for a leader."),
    ("skep_route_latency_seconds", "Time from a request of a route until its response begins, on an entry node."),
    ("skep_route_requests_total", "Requests of a route on an entry node, by the class of their status."),
    ("skep_route_traffic_omitted", "Pairs of route and entry node that are left out, because there are too many."),
    ("skep_route_traffic_up", "1 if an entry node has told its counts of requests."),
    ("skep_scheduling_seconds", "Time from the creation of a task to its assignment, on the leader."),
    ("skep_scrub_checked_total", "Items checked by the background scrub of the store."),
    ("skep_scrub_last_pass_seconds", "Duration of the last complete scrub."),
    ("skep_scrub_passes_total", "Complete scrubs of the store."),
    ("skep_service_completed_tasks", "Slots of a job that have completed in this iteration."),
    ("skep_service_desired_tasks", "Tasks that a service should run, or completions that a job needs."),
    ("skep_service_failed", "1 if an update is paused or rolled back, or a slot is no longer restarted."),
    ("skep_service_restarts", "Restarts of a service's tasks since their template last changed."),
    ("skep_service_running_tasks", "Healthy running tasks of a service."),
    ("skep_service_up_to_date_tasks", "Running tasks with the service's current spec."),
    ("skep_site_up", "1 if visitors get answers from a route, through one entry node at least."),
    ("skep_snapshot_seconds", "Time to write a snapshot."),
    ("skep_store_object_bytes", "Size of the stored objects, by kind."),
    ("skep_store_objects", "Stored objects, by kind."),
    ("skep_store_revision", "The store's current revision."),
    ("skep_streams", "Open streams, such as watches."),
    ("skep_task_cpu_seconds_total", "Processor time of a running task."),
    ("skep_task_memory_bytes", "Memory of a running task, without the page cache that is reclaimed first."),
    ("skep_task_memory_limit_bytes", "The memory limit of a running task that has one."),
    ("skep_task_restarts", "Restarts of a running task's slot since its template last changed."),
    ("skep_task_usage_omitted", "1 if the swarm has too many tasks for a series each."),
    ("skep_task_usage_up", "1 if a node has said what its tasks use."),
    ("skep_tasks", "Tasks of the swarm, with their history, by state."),
    ("skep_wal_batches_total", "Batches written to the log."),
    ("skep_wal_bytes_total", "Bytes written to the log."),
    ("skep_wal_sync_seconds", "Time to write and sync a group of log entries."),
    ("skep_wal_syncs_total", "Syncs of the log."),
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::{HELP, RENAMED};

    #[test]
    fn the_manual_names_every_metric_and_no_other() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/monitoring.md");
        let page = std::fs::read_to_string(path).unwrap();
        let mut named = BTreeSet::new();
        for (backtick, _) in page.match_indices("`skep_") {
            let (name, _) = page[backtick + 1..].split_once(['`', '{']).unwrap();
            named.insert(name);
        }
        let mut metrics: BTreeSet<&str> = HELP.iter().map(|(name, _)| *name).collect();
        metrics.extend(RENAMED.iter().map(|renamed| renamed.old));
        let differing: Vec<_> = named.symmetric_difference(&metrics).collect();
        assert!(differing.is_empty(), "only the page or only the code has {differing:?}");
    }
}
