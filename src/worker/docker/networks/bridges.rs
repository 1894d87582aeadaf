//! The engine's networks: a bridge for each overlay, and the two gateways. Their labels say whose they are.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use serde_json::{Value, json};

use crate::docker::engine::{Engine, EngineError, if_found, text};
use crate::docker::monitor::own_task;
use crate::executor::NodeInfo;
use crate::executor::container::NODE_ID_LABEL;
use crate::network::overlay::names::closed_gateway_bridge;
use crate::network::overlay::{Names, gateway_bridge, node_tag};
use skep_base::http::{Query, encode_path};
use skep_base::types::workload::network::{MTU_OPTION, Overlay};
use skep_base::types::{NodeId, ObjectId};

/// The networks of one node.
#[derive(Debug)]
pub struct Bridges {
    node: NodeId,
    data_dir: String,
}

/// A network that gives containers their default route and their ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gateway {
    Open,
    /// The shim lets only replies leave it.
    Closed,
}

/// A network of the engine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bridge {
    pub name: String,
    /// `None` for a gateway.
    pub overlay: Option<ObjectId>,
    pub subnet: Option<Ipv4Net>,
    /// The node's address on the overlay. The engine takes it for the router, and gives it to no container.
    pub router: Option<Ipv4Addr>,
    pub mtu: u32,
}

impl Bridges {
    pub fn of(node: &NodeInfo) -> Self {
        Self { node: node.id, data_dir: node.data_dir.to_string_lossy().into_owned() }
    }

    pub fn name(&self, overlay: ObjectId) -> String {
        Names::new(self.node, overlay).namespace()
    }

    pub fn gateway_name(&self, gateway: Gateway) -> String {
        match gateway {
            Gateway::Open => format!("skep-{}-gateway", node_tag(self.node)),
            Gateway::Closed => format!("skep-{}-closed-gateway", node_tag(self.node)),
        }
    }

    /// Includes what an earlier node in the same data directory has left.
    pub fn list(&self, engine: &Engine) -> Result<Vec<Bridge>, EngineError> {
        let query = Query::default().with("filters", json!({ "label": [NODE_LABEL] }));
        let listed = engine.call("GET", &format!("/networks?{query}"), None)?;
        let is_own = |network: &&Value| {
            network["Labels"][NODE_LABEL] == self.node.to_string() || network["Labels"][DATA_DIR_LABEL] == self.data_dir
        };
        let bridge = |network: &Value| Bridge {
            name: text(&network["Name"]),
            overlay: network["Labels"][OVERLAY_LABEL].as_str().and_then(|id| id.parse().ok()),
            subnet: text(&network["IPAM"]["Config"][0]["Subnet"]).parse().ok(),
            router: text(&network["IPAM"]["Config"][0]["Gateway"]).parse().ok(),
            mtu: text(&network["Options"][MTU_OPTION]).parse().unwrap_or(super::mtu::ETHERNET),
        };
        Ok(listed.as_array().into_iter().flatten().filter(is_own).map(bridge).collect())
    }

    /// It is internal to the engine whatever the overlay is, so that the default route leads to the gateway.
    pub fn create(&self, engine: &Engine, overlay: &Overlay, router: Ipv4Addr, mtu: u32) -> Result<(), EngineError> {
        let mut body = self.body(self.name(overlay.id), Names::new(self.node, overlay.id).bridge());
        body["Internal"] = true.into();
        body["IPAM"] = json!({ "Config": [{ "Subnet": overlay.net().to_string(), "Gateway": router }] });
        body["Labels"][OVERLAY_LABEL] = overlay.id.to_string().into();
        body["Options"]["com.docker.network.bridge.inhibit_ipv4"] = "true".into();
        body["Options"][MTU_OPTION] = mtu.to_string().into();
        engine.call("POST", "/networks/create", Some(&body)).map(drop)
    }

    /// Its interface in a container is `gw0`, so that `eth0` is an overlay, as in Swarm.
    pub fn create_gateway(&self, engine: &Engine, gateway: Gateway, mtu: u32) -> Result<(), EngineError> {
        let bridge = match gateway {
            Gateway::Open => gateway_bridge(self.node),
            Gateway::Closed => closed_gateway_bridge(self.node),
        };
        let mut body = self.body(self.gateway_name(gateway), bridge);
        if gateway == Gateway::Closed {
            // Replies need no masquerading. Without it, no answer finds the container while the shim's rules are missing.
            body["Options"]["com.docker.network.bridge.enable_ip_masquerade"] = "false".into();
        }
        body["Options"]["com.docker.network.bridge.enable_icc"] = "false".into();
        body["Options"]["com.docker.network.container_iface_prefix"] = "gw".into();
        body["Options"][MTU_OPTION] = mtu.to_string().into();
        engine.call("POST", "/networks/create", Some(&body)).map(drop)
    }

    fn body(&self, name: String, bridge: String) -> Value {
        json!({
            "Name": name,
            "CheckDuplicate": true,
            "Driver": "bridge",
            "EnableIPv6": false,
            "Labels": { NODE_LABEL: self.node.to_string(), DATA_DIR_LABEL: self.data_dir },
            "Options": { "com.docker.network.bridge.name": bridge },
        })
    }
}

impl Bridge {
    /// The engine refuses two networks whose subnets overlap.
    pub fn overlaps(&self, subnet: Ipv4Net) -> bool {
        self.overlay.is_some() && self.has_addresses_of(subnet)
    }

    pub fn has_addresses_of(&self, subnet: Ipv4Net) -> bool {
        self.subnet.is_some_and(|own| own.contains(&subnet) || subnet.contains(&own))
    }

    /// The engine refuses while a container runs on it.
    pub fn remove(&self, engine: &Engine) -> Result<(), EngineError> {
        if_found(engine.call("DELETE", &format!("/networks/{}", encode_path(&self.name)), None)).map(drop)
    }
}

/// The settings of a container on a network. The engine chooses the address if there is none.
///
/// The engine's resolver does not answer the container for the `hidden` names on this network, and passes them on. A link
/// takes precedence over a container of the same name, also if its target does not exist.
pub fn endpoint(address: Option<Ipv4Addr>, hidden: &[String]) -> Value {
    let mut endpoint = address.map_or_else(|| json!({}), |address| json!({ "IPAMConfig": { "IPv4Address": address } }));
    if !hidden.is_empty() {
        endpoint["Links"] = hidden.iter().map(|name| format!("{NO_CONTAINER}:{name}")).collect();
    }
    endpoint
}

/// The names that users have given to the node's containers on overlays. The engine's resolver has records for them: on the
/// gateway network with addresses that cannot be reached, and on an overlay's bridge without the tasks of other nodes.
///
/// Generated names are left out. They would give every container a list as long as the node's, and only matter in the moment
/// before the shim takes over 127.0.0.11.
pub fn chosen_names(overlays: &[Overlay], node: NodeId) -> Vec<String> {
    let mut names = BTreeSet::new();
    for endpoint in overlays.iter().flat_map(|overlay| &overlay.endpoints).filter(|it| it.node == node) {
        let is_short_id = |name: &str| name.len() == 12 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
        let own = endpoint.names.iter().skip(endpoint.service.is_some().into());
        let chosen = own.filter(|name| !name.is_empty() && !is_short_id(name) && !name.contains([':', '/']));
        names.extend(chosen.flat_map(|name| [name.clone(), name.to_ascii_lowercase()]));
    }
    names.into_iter().collect()
}

/// Connects a container to the networks that it is not on yet with that address.
pub fn connect(
    engine: &Engine,
    container: &str,
    networks: &[(String, Option<Ipv4Addr>)],
    hidden: &[String],
) -> Result<(), EngineError> {
    let settings = network_settings(engine, container)?;
    for (network, address) in networks {
        if let Some(found) = settings["Networks"].get(network) {
            if found["IPAMConfig"]["IPv4Address"].as_str().and_then(|text| text.parse().ok()) == *address {
                continue;
            }
            disconnect(engine, container, network)?;
        }
        let body = json!({ "Container": container, "EndpointConfig": endpoint(*address, hidden) });
        engine.call("POST", &format!("/networks/{network}/connect"), Some(&body))?;
    }
    Ok(())
}

/// A container that is gone or not connected is no error.
pub fn disconnect(engine: &Engine, container: &str, network: &str) -> Result<(), EngineError> {
    let body = json!({ "Container": container, "Force": true });
    match engine.call("POST", &format!("/networks/{network}/disconnect"), Some(&body)) {
        Err(EngineError::Refused { message, .. }) => debug!("container {container} stays as it is: {message}"),
        result => drop(result?),
    }
    Ok(())
}

/// The file of a container's network namespace; `None` unless the container runs.
pub fn namespace(engine: &Engine, container: &str) -> Result<Option<String>, EngineError> {
    let found = if_found(engine.call("GET", &format!("/containers/{}/json", encode_path(container)), None))?;
    let running = found.filter(|found| found["State"]["Running"] == true);
    Ok(running.map(|found| text(&found["NetworkSettings"]["SandboxKey"])).filter(|path| !path.is_empty()))
}

/// The ids of the node's running containers, by their tasks.
pub fn task_containers(engine: &Engine, node: NodeId) -> Result<Vec<(ObjectId, String)>, EngineError> {
    let query = Query::default().with("filters", json!({ "label": [format!("{NODE_ID_LABEL}={node}")] }));
    let listed = engine.call("GET", &format!("/containers/json?{query}"), None)?;
    let pair = |container: &Value| Some((own_task(container)?, text(&container["Id"])));
    Ok(listed.as_array().into_iter().flatten().filter_map(pair).collect())
}

fn network_settings(engine: &Engine, container: &str) -> Result<Value, EngineError> {
    Ok(engine.call("GET", &format!("/containers/{}/json", encode_path(container)), None)?["NetworkSettings"].take())
}

/// The target of the links that hide names.
const NO_CONTAINER: &str = "skep.invalid";
const NODE_LABEL: &str = "skep.node.id";
pub const DATA_DIR_LABEL: &str = "skep.node.data-dir";
const OVERLAY_LABEL: &str = "skep.network.id";
