//! The fields that Docker's command has for each kind of object, with its spelling of their values.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{Fields, Format, Row};
use crate::command::objects::word;
use crate::command::objects::{self, SHORT_ID};
use skep_base::sys::order::Order as _;
use skep_base::types::object::{Network, PortConfig, PublishMode, ServiceMode};
use skep_base::types::workload::image::without_digest;
use skep_base::types::workload::network::{HOST_NETWORK, OVERLAY_DRIVER};
use skep_base::types::workload::{ServiceSummary, TaskSummary};
use skep_base::types::{Object, ObjectId, Timestamp};

pub const SERVICE: Fields<'_> = Fields {
    headings: &[
        ("ID", "ID"),
        ("Name", "NAME"),
        ("Mode", "MODE"),
        ("Replicas", "REPLICAS"),
        ("Image", "IMAGE"),
        ("Ports", "PORTS"),
    ],
    table: "{{.ID}}\t{{.Name}}\t{{.Mode}}\t{{.Replicas}}\t{{.Image}}\t{{.Ports}}",
};

pub fn service(summary: &ServiceSummary) -> Row {
    let ServiceSummary { service, running, desired, completed, .. } = summary;
    let mut replicas = match service.spec.mode {
        ServiceMode::ReplicatedJob { max_concurrent, .. } => {
            let at_once = if max_concurrent == 0 { *desired } else { max_concurrent };
            format!("{running}/{at_once} ({completed}/{desired} completed)")
        }
        ServiceMode::GlobalJob => {
            format!("{running}/{} ({completed}/{desired} completed)", desired.saturating_sub(*completed))
        }
        ServiceMode::Replicated { .. } | ServiceMode::Global => format!("{running}/{desired}"),
    };
    let most = service.spec.task.placement.as_ref().map_or(0, |placement| placement.max_replicas);
    if most > 0 && !service.spec.mode.is_global() {
        replicas += &format!(" (max {most} per node)");
    }
    Row::new(json!({
        "ID": id(service.id, false),
        "Name": service.spec.annotations.name,
        "Mode": service.spec.mode.name().replace('-', " "),
        "Replicas": replicas,
        "Image": service.spec.task.container().map_or("", |container| without_digest(&container.image)),
        "Ports": port_ranges(service.endpoint.as_ref().map_or(&[], |endpoint| &endpoint.ports)),
    }))
}

pub const TASK: Fields<'_> = Fields {
    headings: &[
        ("ID", "ID"),
        ("Name", "NAME"),
        ("Image", "IMAGE"),
        ("Node", "NODE"),
        ("DesiredState", "DESIRED STATE"),
        ("CurrentState", "CURRENT STATE"),
        ("Error", "ERROR"),
        ("Ports", "PORTS"),
    ],
    table: "{{.ID}}\t{{.Name}}\t{{.Image}}\t{{.Node}}\t{{.DesiredState}}\t{{.CurrentState}}\t{{.Error}}\t{{.Ports}}",
};

/// The fields of a task.
pub fn task(summary: &TaskSummary, is_whole: bool, now_ms: u64) -> Value {
    let task = &summary.task;
    let status = &summary.task.status;
    let image = task.spec.container().map_or("", |container| &container.image);
    let mut error = status.error.split_whitespace().collect::<Vec<_>>().join(" ");
    if !is_whole && error.chars().count() > SHORT_ERROR {
        error = error.chars().take(SHORT_ERROR - 1).chain(['…']).collect();
    }
    let ports = status.ports.iter().filter(|port| port.publish_mode == PublishMode::Host);
    let ports = ports.map(|port| format!("*:{}->{}/{}", port.published_port, port.target_port, protocol(port)));
    json!({
        "ID": id(task.id, is_whole),
        "Name": summary.name,
        "Image": if is_whole { image } else { without_digest(image) },
        "Node": summary.node_name,
        "DesiredState": capitalized(task.desired_state.name()),
        "CurrentState": format!("{} {}", capitalized(status.state.name()), ago(task.state_since(), now_ms).to_lowercase()),
        "Error": if error.is_empty() { error } else { format!("\"{error}\"") },
        "Ports": ports.collect::<Vec<_>>().join(","),
    })
}

/// The rows for the fields of sorted tasks. A table indents the earlier tasks of a slot.
pub fn tasks(format: &Format, tasks: impl Iterator<Item = Value>) -> impl Iterator<Item = Row> {
    let is_table = matches!(format, Format::Table(_));
    let mut above = String::new();
    tasks.map(move |mut fields| {
        if std::mem::replace(&mut above, word(&fields["Name"])) == above && is_table {
            fields["Name"] = format!(" \\_ {above}").into();
        }
        Row::new(fields)
    })
}

pub const NODE: Fields<'_> = Fields {
    headings: &[
        ("ID", "ID"),
        ("Self", ""),
        ("Hostname", "HOSTNAME"),
        ("Status", "STATUS"),
        ("Availability", "AVAILABILITY"),
        ("ManagerStatus", "MANAGER STATUS"),
        ("EngineVersion", "ENGINE VERSION"),
        ("TLSStatus", "TLS STATUS"),
    ],
    table: "{{.ID}} {{if .Self}}*{{else}} {{end}}\t{{.Hostname}}\t{{.Status}}\t{{.Availability}}\t{{.ManagerStatus}}\t\
            {{.EngineVersion}}",
};

/// `node` is the node as the Docker API shows it, and `swarm_tls` the swarm's `TLSInfo`.
pub fn node(node: &Value, swarm_tls: &Value, is_self: bool) -> Row {
    let description = &node["Description"];
    let manager = &node["ManagerStatus"];
    let status = if manager["Leader"] == true { "leader".to_owned() } else { word(&manager["Reachability"]) };
    Row::new(json!({
        "ID": node["ID"],
        "Self": is_self,
        "Hostname": word(&description["Hostname"]),
        "Status": capitalized(&word(&node["Status"]["State"])),
        "Availability": capitalized(&word(&node["Spec"]["Availability"])),
        "ManagerStatus": capitalized(&status),
        "EngineVersion": word(&description["Engine"]["EngineVersion"]),
        "TLSStatus": if description["TLSInfo"] == *swarm_tls { "Ready" } else { "Needs Rotation" },
    }))
}

pub const SECRET: Fields<'_> = Fields {
    headings: &[
        ("ID", "ID"),
        ("Name", "NAME"),
        ("Driver", "DRIVER"),
        ("CreatedAt", "CREATED"),
        ("UpdatedAt", "UPDATED"),
        ("Labels", "LABELS"),
    ],
    table: "{{.ID}}\t{{.Name}}\t{{.Driver}}\t{{.CreatedAt}}\t{{.UpdatedAt}}",
};

pub const CONFIG: Fields<'_> = Fields {
    headings: &[
        ("ID", "ID"),
        ("Name", "NAME"),
        ("CreatedAt", "CREATED"),
        ("UpdatedAt", "UPDATED"),
        ("Labels", "LABELS"),
    ],
    table: "{{.ID}}\t{{.Name}}\t{{.CreatedAt}}\t{{.UpdatedAt}}",
};

/// A secret or a config.
pub fn data(object: &Object, now_ms: u64) -> Row {
    let mut fields = json!({
        "ID": object.id(),
        "Name": objects::name(object),
        "CreatedAt": ago(object.meta().created_at, now_ms),
        "UpdatedAt": ago(object.meta().updated_at, now_ms),
        "Labels": joined(object.labels()),
    });
    if matches!(object, Object::Secret(_)) {
        fields["Driver"] = "".into();
    }
    Row { fields, labels: object.labels().clone() }
}

pub const NETWORK: Fields<'_> = Fields {
    headings: &[
        ("ID", "NETWORK ID"),
        ("Name", "NAME"),
        ("Driver", "DRIVER"),
        ("Scope", "SCOPE"),
        ("IPv4", "IPV4"),
        ("IPv6", "IPV6"),
        ("Internal", "INTERNAL"),
        ("Encrypted", "ENCRYPTED"),
        ("Labels", "LABELS"),
        ("CreatedAt", "CREATED AT"),
    ],
    table: "{{.ID}}\t{{.Name}}\t{{.Driver}}\t{{.Scope}}",
};

pub fn network(network: &Network, is_encrypted: bool, is_whole: bool) -> Row {
    let labels = network.spec.annotations.labels.clone();
    let fields = json!({
        "ID": id(network.id, is_whole),
        "Name": network.name(),
        "Driver": if network.is_host() { HOST_NETWORK } else { OVERLAY_DRIVER },
        "Scope": "swarm",
        "IPv4": "true",
        "IPv6": network.spec.ipv6.to_string(),
        "Internal": network.spec.internal.to_string(),
        "Encrypted": is_encrypted.to_string(),
        "Labels": joined(&labels),
        "CreatedAt": go_time(&network.meta.created_at.to_string()),
    });
    Row { fields, labels }
}

pub const STACK: Fields<'_> =
    Fields { headings: &[("Name", "NAME"), ("Services", "SERVICES")], table: "{{.Name}}\t{{.Services}}" };

pub fn stack(name: &str, services: usize) -> Row {
    Row::new(json!({ "Name": name, "Services": services.to_string() }))
}

pub fn capitalized(word: &str) -> String {
    word.chars().take(1).flat_map(char::to_uppercase).chain(word.chars().skip(1)).collect()
}

/// An RFC 3339 time in UTC, as Go prints it.
pub fn go_time(time: &str) -> String {
    time.replace('T', " ").replace('Z', " +0000 UTC")
}

fn id(id: ObjectId, is_whole: bool) -> String {
    id.to_string().chars().take(if is_whole { usize::MAX } else { SHORT_ID }).collect()
}

/// An image without a tag has only its digest to show.
fn joined(labels: &BTreeMap<String, String>) -> String {
    labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",")
}

fn protocol(port: &PortConfig) -> String {
    word(&json!(port.protocol))
}

/// The ingress ports, with neighbours as one range: `*:81-82->80-81/tcp`.
fn port_ranges(ports: &[PortConfig]) -> String {
    let mut ports: Vec<_> = ports.iter().filter(|port| port.publish_mode == PublishMode::Ingress).collect();
    ports.order_by_key(|port| (port.protocol, port.published_port));
    let follows = |a: &&PortConfig, b: &&PortConfig| {
        let is_next_target = (a.target_port..=a.target_port + 1).contains(&b.target_port);
        a.protocol == b.protocol && a.published_port + 1 == b.published_port && is_next_target
    };
    let range = |first: u32, last: u32| if first == last { first.to_string() } else { format!("{first}-{last}") };
    let show = |run: &[&PortConfig]| {
        let first = run[0];
        let last = run[run.len() - 1];
        let published = range(first.published_port, last.published_port);
        format!("*:{published}->{}/{}", range(first.target_port, last.target_port), protocol(first))
    };
    ports.chunk_by(follows).map(show).collect::<Vec<_>>().join(", ")
}

fn ago(time: Timestamp, now_ms: u64) -> String {
    let seconds = now_ms.saturating_sub(time.0) / 1000;
    let hours = (seconds + 1800) / 3600;
    let span = match (seconds, hours / 24) {
        (0, _) => "Less than a second".to_owned(),
        (1, _) => "1 second".to_owned(),
        (..60, _) => format!("{seconds} seconds"),
        (..120, _) => "About a minute".to_owned(),
        (..3600, _) => format!("{} minutes", seconds / 60),
        _ if hours == 1 => "About an hour".to_owned(),
        (_, ..2) => format!("{hours} hours"),
        (_, days @ ..14) => format!("{days} days"),
        (_, days @ ..60) => format!("{} weeks", days / 7),
        (_, days @ ..730) => format!("{} months", days / 30),
        (_, days) => format!("{} years", days / 365),
    };
    format!("{span} ago")
}

/// The characters of an error that Docker shows.
const SHORT_ERROR: usize = 30;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_images_and_ages_are_spelled_as_in_docker() {
        let port = |(published_port, target_port, publish_mode)| PortConfig {
            published_port,
            target_port,
            publish_mode,
            ..PortConfig::default()
        };
        let ingress = PublishMode::Ingress;
        let host = PublishMode::Host;
        let ports = [(82, 81, ingress), (81, 80, ingress), (83, 443, ingress), (90, 90, host)].map(port);
        assert_eq!(port_ranges(&ports), "*:81-82->80-81/tcp, *:83->443/tcp");
        let ages = [0, 59, 61, 4000, 47 * 3600, 15 * 86_400].map(|seconds| ago(Timestamp(0), seconds * 1000));
        let expected = ["Less than a second", "59 seconds", "About a minute", "About an hour", "47 hours", "2 weeks"];
        assert_eq!(ages, expected.map(|span| format!("{span} ago")));
    }
}
