//! Turns what the engine says of containers and networks into what Docker says in swarm mode.
//!
//! The engine has a bridge for each overlay and a gateway network, mounts skep's files, and runs no health checks. Fields
//! that skep does not know pass unchanged.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::{Map, Value, json};

use crate::docker_model::network::SWARM_SCOPE;
use skep_base::types::workload::network::{EndpointState, MTU_OPTION, OVERLAY_DRIVER, Overlay, VXLAN_ID_OPTION};
use skep_base::types::{NodeId, Timestamp};
use skep_worker::docker::{Attachment, CheckResult, ContainerHealth, EngineNetworks, HealthStatus};
use skep_worker::executor::health::HealthCheck;
use skep_worker::executor::status::ContainerEvent;

/// Names the overlays of an inspected or listed container, and hides what implements them.
pub fn show_networks(container: &mut Value, own: &EngineNetworks, attachments: &[Attachment]) {
    let id = container["Id"].clone();
    let mode = network_mode(container).to_owned();
    for pointer in LABELS {
        if let Some(labels) = container.pointer_mut(pointer).and_then(Value::as_object_mut) {
            labels.remove(NETWORK_MODE_LABEL);
        }
    }
    if let Some(networks) = container.pointer_mut("/NetworkSettings/Networks").and_then(Value::as_object_mut) {
        networks.retain(|name, _| !own.is_gateway(name));
        for bridge in networks.keys().filter(|name| own.is_bridge(name)).cloned().collect::<Vec<_>>() {
            let Some((network, name)) = own.overlays.get(&bridge) else { continue };
            let Some(Value::Object(mut endpoint)) = networks.remove(&bridge) else { continue };
            endpoint.insert("NetworkID".to_owned(), json!(network));
            endpoint.insert("Gateway".to_owned(), json!(""));
            // They hide names from the engine's resolver.
            endpoint.entry("Links").and_modify(|links| *links = Value::Null);
            let is_its = |it: &&Attachment| id == it.container && it.network == *network && !it.state.is_terminal();
            if let Some(attachment) = attachments.iter().find(is_its) {
                endpoint.insert("Aliases".to_owned(), json!(attachment.names.get(1..)));
                endpoint.entry("DNSNames").and_modify(|names| *names = json!(attachment.names));
            }
            networks.insert(name.clone(), endpoint.into());
        }
    }
    if let Some(Value::String(shown)) = container.pointer_mut("/HostConfig/NetworkMode") {
        *shown = own.overlays.get(&mode).map_or(mode, |(_, name)| name.clone());
    }
    let is_own = |mount: &Value| {
        let is_network_file = |key| matches!(mount[key].as_str(), Some("/etc/hosts" | "/etc/resolv.conf"));
        ["Target", "Destination"].into_iter().any(is_network_file)
            && mount["Source"].as_str().is_some_and(|source| Path::new(source).starts_with(&own.files))
    };
    for pointer in ["/Mounts", "/HostConfig/Mounts"] {
        if let Some(mounts) = container.pointer_mut(pointer).and_then(Value::as_array_mut) {
            mounts.retain(|mount| !is_own(mount));
        }
    }
}

/// The `NetworkMode` that the creator of an inspected or listed container has asked for.
pub fn network_mode(container: &Value) -> &str {
    let mode = container["HostConfig"]["NetworkMode"].as_str().unwrap_or_default();
    // A container that really has no network may have the label from an image, which `docker commit` has made.
    if mode != "none" || container["NetworkSettings"]["Networks"].get("none").is_some() {
        return mode;
    }
    let label = LABELS.iter().find_map(|pointer| container.pointer(pointer)?[NETWORK_MODE_LABEL].as_str());
    label.unwrap_or(mode)
}

/// Adds `State.Health` to an inspected container, and the check to its `Config`.
pub fn show_health(container: &mut Value, health: &ContainerHealth) {
    let logged = |it: &CheckResult| {
        let start = Timestamp(it.start_ms);
        let end = Timestamp(it.end_ms);
        json!({ "Start": start, "End": end, "ExitCode": it.exit_code, "Output": it.output })
    };
    if let Some(state) = container.get_mut("State").and_then(Value::as_object_mut) {
        let log: Vec<_> = health.log.iter().map(logged).collect();
        let shown = json!({ "Status": health.status.name(), "FailingStreak": health.failing_streak, "Log": log });
        state.insert("Health".to_owned(), shown);
    }
    if let Some(shown) = container.pointer_mut("/Config/Healthcheck") {
        *shown = health_check(&health.check);
    }
}

pub fn health_check(check: &HealthCheck) -> Value {
    let test = match check.argv.as_slice() {
        [shell, flag, line] if shell == "/bin/sh" && flag == "-c" => json!(["CMD-SHELL", line]),
        argv => std::iter::once("CMD").chain(argv.iter().map(String::as_str)).collect(),
    };
    let ns = |time: std::time::Duration| i64::try_from(time.as_nanos()).unwrap_or(i64::MAX);
    json!({
                "Test": test,
                "Interval": ns(check.interval),
                "Timeout": ns(check.timeout),
                "StartPeriod": ns(check.start_period),
                "StartInterval": ns(check.start_interval),
                "Retries": check.retries,
    })
}

/// Adds the health to the `Status` of a listed container that runs.
pub fn show_listed_health(container: &mut Value, status: HealthStatus) {
    if container["State"] == "running"
        && let Some(Value::String(shown)) = container.get_mut("Status")
    {
        let prefix = if status == HealthStatus::Starting { "health: " } else { "" };
        shown.push_str(&format!(" ({prefix}{})", status.name()));
    }
}

/// An overlay as a node without the store knows it. `bridge` is the engine's network, or `null`.
pub fn network(overlay: &Overlay, bridge: &Value) -> Value {
    let mut options = json!({ VXLAN_ID_OPTION: overlay.vxlan_id.to_string() });
    if let Some(mtu) = overlay.mtu {
        options[MTU_OPTION] = mtu.to_string().into();
    }
    json!({
        "Name": overlay.name,
        "Id": overlay.id,
        "Created": bridge.get("Created").cloned().unwrap_or_else(|| json!(Timestamp(0))),
        "Scope": SWARM_SCOPE,
        "Driver": OVERLAY_DRIVER,
        "EnableIPv4": true,
        "EnableIPv6": false,
        "IPAM": { "Driver": "default", "Config": [{ "Subnet": overlay.net().to_string() }] },
        "Internal": overlay.internal,
        "Attachable": overlay.endpoints.iter().any(|endpoint| endpoint.service.is_none()),
        "Ingress": false,
        "ConfigFrom": { "Network": "" },
        "ConfigOnly": false,
        "Containers": {},
        "Options": options,
        "Labels": {},
    })
}

/// Adds the node's containers and the network's nodes to an inspected network. With `is_verbose`, also its services.
pub fn show_members(network: &mut Value, overlay: &Overlay, bridge: &Value, node: NodeId, is_verbose: bool) {
    let mut containers = bridge["Containers"].as_object().cloned().unwrap_or_default();
    if let Some(address) = overlay.address_of(node) {
        let endpoint = json!({
            "Name": format!("{}-endpoint", overlay.name),
            "EndpointID": node,
            "MacAddress": "",
            "IPv4Address": format!("{address}/{}", overlay.prefix_len),
            "IPv6Address": "",
        });
        containers.insert(format!("lb-{}", overlay.name), endpoint);
    }
    network["Containers"] = containers.into();
    network["Peers"] =
        overlay.nodes.iter().map(|it| json!({ "Name": format!("{:.12}", it.id), "IP": it.host })).collect();
    if is_verbose {
        network["Services"] = services(overlay).into();
    }
}

/// The containers that take traffic, by service. Standalone ones are under the empty name.
fn services(overlay: &Overlay) -> Map<String, Value> {
    let mut tasks = BTreeMap::<_, Vec<Value>>::new();
    for endpoint in overlay.endpoints.iter().filter(|endpoint| endpoint.state == EndpointState::Ready) {
        let host = overlay.nodes.iter().find(|node| node.id == endpoint.node).map(|node| &node.host);
        tasks.entry(endpoint.service).or_default().push(json!({
            "Name": endpoint.names.first(),
            "EndpointID": endpoint.task,
            "EndpointIP": endpoint.address,
            "Info": { "Host IP": host },
        }));
    }
    let describe = |(id, tasks)| {
        let service = overlay.services.iter().find(|service| Some(service.id) == id);
        let name = service.and_then(|service| service.names.first().cloned()).unwrap_or_default();
        let address = service.and_then(|service| service.virtual_ip).map(|it| it.to_string()).unwrap_or_default();
        (name, json!({ "VIP": address, "Ports": [], "LocalLBIndex": 0, "Tasks": Value::Array(tasks) }))
    };
    tasks.into_iter().map(describe).collect()
}

/// Makes an event of a bridge name its overlay. Returns false for an event that Docker would not have.
pub fn show_network_event(event: &mut Value, own: &EngineNetworks) -> bool {
    let name = event["Actor"]["Attributes"]["name"].as_str().unwrap_or_default();
    let is_of_container = matches!(event["Action"].as_str(), Some("connect" | "disconnect"));
    if own.is_gateway(name) {
        return !is_of_container;
    }
    if !own.is_bridge(name) {
        return true;
    }
    if let Some((id, name)) = own.overlays.get(name) {
        let actor = &mut event["Actor"];
        (actor["Attributes"]["name"], actor["Attributes"]["type"]) = (json!(name), json!(OVERLAY_DRIVER));
        actor["ID"] = json!(id);
    }
    is_of_container
}

pub fn container_event(event: &ContainerEvent) -> Value {
    let action = &event.action;
    json!({
        "status": action,
        "id": event.container,
        "from": event.attributes.get("image"),
        "Type": "container",
        "Action": action,
        "Actor": { "ID": event.container, "Attributes": event.all_attributes() },
        "scope": "local",
        "time": event.time_ms / 1000,
        "timeNano": event.time_ms.saturating_mul(1_000_000),
    })
}

/// Names the overlay that a container was created on, if the engine has the mode `none` in its place.
pub const NETWORK_MODE_LABEL: &str = "skep.network-mode";
/// Where an inspected and a listed container have their labels.
const LABELS: [&str; 2] = ["/Config/Labels", "/Labels"];

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::ObjectId;
    use skep_base::types::object::TaskState;
    use skep_base::types::workload::network::{OverlayEndpoint, OverlayNode, OverlayService};

    fn own() -> EngineNetworks {
        EngineNetworks {
            overlays: [("skep-n-1".to_owned(), (ObjectId(1), "public".to_owned()))].into(),
            prefix: "skep-n-".to_owned(),
            gateway: "skep-n-gateway".to_owned(),
            closed_gateway: "skep-n-closed-gateway".to_owned(),
            files: "/data/networks".into(),
        }
    }

    #[test]
    fn a_container_names_its_overlays_and_shows_nothing_that_implements_them() {
        let mount = |source| json!({ "Source": source, "Destination": "/etc/resolv.conf" });
        let endpoint = json!({ "NetworkID": "f0", "IPAddress": "10.0.1.5", "Gateway": "10.0.1.3" });
        let mut container = json!({
            "Id": "c",
            "HostConfig": { "NetworkMode": "skep-n-1" },
            "Mounts": [mount("/data/networks/x"), mount("/srv/x")],
            "NetworkSettings": { "Networks": { "skep-n-1": endpoint, "skep-n-gateway": {}, "near": endpoint } },
        });
        let attachment = Attachment {
            task: ObjectId(7),
            container: "c".to_owned(),
            network: ObjectId(1),
            address: [10, 0, 1, 5].into(),
            names: vec!["tool".to_owned(), "alias".to_owned()],
            state: TaskState::Running,
        };
        show_networks(&mut container, &own(), &[attachment]);
        let public = json!({ "NetworkID": ObjectId(1), "IPAddress": "10.0.1.5", "Gateway": "", "Aliases": ["alias"] });
        let expected = json!({
            "Id": "c",
            "HostConfig": { "NetworkMode": "public" },
            "Mounts": [mount("/srv/x")],
            "NetworkSettings": { "Networks": { "public": public, "near": endpoint } },
        });
        assert_eq!(container, expected);
    }

    #[test]
    fn the_mode_is_the_overlay_that_the_container_was_created_on() {
        for (network, expected) in [("skep-n-1", "public"), ("none", "none")] {
            let mut container = json!({
                "Config": { "Labels": { NETWORK_MODE_LABEL: "public", "own": "1" } },
                "HostConfig": { "NetworkMode": "none" },
                "NetworkSettings": { "Networks": { network: {} } },
            });
            show_networks(&mut container, &own(), &[]);
            assert_eq!(container["HostConfig"]["NetworkMode"], expected);
            assert_eq!(container["Config"]["Labels"], json!({ "own": "1" }));
        }
    }

    #[test]
    fn an_answer_of_another_shape_is_left_alone() {
        for mut answer in [json!(null), json!([1]), json!({ "State": 1, "NetworkSettings": { "Networks": [] } })] {
            let before = answer.clone();
            show_networks(&mut answer, &own(), &[]);
            show_listed_health(&mut answer, HealthStatus::Healthy);
            assert!(show_network_event(&mut answer, &own()));
            assert_eq!(answer, before);
        }
    }

    #[test]
    fn only_connections_to_a_bridge_are_events_and_they_name_the_overlay() {
        let shown = |action: &str, name: &str| {
            let attributes = json!({ "name": name, "type": "bridge" });
            let mut event = json!({ "Action": action, "Actor": { "ID": "f0", "Attributes": attributes } });
            show_network_event(&mut event, &own()).then(|| event["Actor"].take())
        };
        let overlay = json!({ "ID": ObjectId(1), "Attributes": { "name": "public", "type": "overlay" } });
        assert_eq!(shown("connect", "skep-n-1"), Some(overlay));
        assert_eq!((shown("create", "skep-n-1"), shown("connect", "skep-n-gateway")), (None, None));
        assert_eq!(shown("create", "near").map(|actor| actor["ID"].clone()), Some(json!("f0")));
    }

    #[test]
    fn a_network_shows_its_local_containers_its_nodes_and_its_ready_tasks() {
        let node = NodeId(9);
        let service = ObjectId(2);
        let endpoint = |host: u8, state| {
            OverlayEndpoint::new(
                ObjectId(host.into()),
                Some(service),
                node,
                [10, 0, 1, host].into(),
                vec![format!("web.{host}")],
                state,
            )
        };
        let overlay = Overlay::sample()
            .with_id(ObjectId(1))
            .with_name("public".to_owned())
            .with_nodes(vec![OverlayNode::new(node, "192.0.2.1".to_owned(), [10, 0, 1, 3].into())])
            .with_services(vec![OverlayService::new(service, vec!["web".to_owned()], Some([10, 0, 1, 2].into()))])
            .with_endpoints(vec![endpoint(5, EndpointState::Ready), endpoint(6, EndpointState::Starting)]);
        let bridge = json!({ "Containers": { "c": { "Name": "web.5" } } });
        let mut shown = network(&overlay, &bridge);
        show_members(&mut shown, &overlay, &bridge, node, true);
        assert_eq!((&shown["Scope"], &shown["Peers"][0]["IP"]), (&json!("swarm"), &json!("192.0.2.1")));
        assert_eq!(shown["Containers"]["c"]["Name"], "web.5");
        assert_eq!(shown["Containers"]["lb-public"]["IPv4Address"], "10.0.1.3/24");
        assert_eq!(shown["Services"]["web"]["VIP"], "10.0.1.2");
        assert_eq!(shown["Services"]["web"]["Tasks"].as_array().map(Vec::len), Some(1));
    }
}
