//! Networks. `/networks` has a flat shape, and a task holds another.

use serde::Serialize;

use super::error::{Result, refuse_if};
use super::json::{Empty, is_default, model, non_default};
use super::{Driver, Labels, Meta, annotations};
use skep_base::types::object as stored;
use skep_base::types::workload::network::OVERLAY_DRIVER;
use skep_base::types::{ObjectId, Timestamp};

pub const SWARM_SCOPE: &str = "swarm";
const DEFAULT_IPAM_DRIVER: &str = "default";

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Network {
    name: String,
    id: ObjectId,
    created: Timestamp,
    scope: &'static str,
    driver: String,
    #[serde(rename = "EnableIPv4")]
    enable_ipv4: bool,
    #[serde(rename = "EnableIPv6")]
    enable_ipv6: bool,
    #[serde(rename = "IPAM")]
    ipam: Ipam,
    internal: bool,
    attachable: bool,
    ingress: bool,
    config_from: ConfigFrom,
    config_only: bool,
    containers: Empty,
    options: Labels,
    labels: Labels,
}

/// A task's place in a network.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct TaskNetwork {
    network: SwarmNetwork,
    #[serde(skip_serializing_if = "is_default")]
    addresses: Vec<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct SwarmNetwork {
    #[serde(flatten)]
    meta: Meta,
    spec: SwarmNetworkSpec,
    driver_state: Driver,
}

model! {
    struct SwarmNetworkSpec {
        "Name" name: String,
        "Labels" labels: Option<Labels>,
        "DriverConfiguration" driver: Driver,
        "Internal" internal: bool,
        "Attachable" attachable: bool,
        "Ingress" ingress: bool,
        "Scope" scope: String,
    }

    /// The body of `POST /networks/create`.
    struct NetworkCreate {
        "Name" name: String,
        "Driver" driver: String,
        "Scope" scope: String,
        "EnableIPv4" enable_ipv4: Option<bool>,
        "EnableIPv6" enable_ipv6: bool,
        "IPAM" ipam: Ipam,
        "Internal" internal: bool,
        "Attachable" attachable: bool,
        "Ingress" ingress: bool,
        "ConfigOnly" config_only: bool,
        "ConfigFrom" config_from: ConfigFrom,
        "Options" options: Labels,
        "Labels" labels: Option<Labels>,
    }

    struct ConfigFrom {
        "Network" network: String,
    }

    struct Ipam {
        "Driver" driver: String,
        "Options" options: Labels,
        "Config" configs: Option<Vec<IpamConfig>>,
    }

    struct IpamConfig {
        "Subnet" subnet: String,
        "IPRange" range: String,
        "Gateway" gateway: String,
        "AuxiliaryAddresses" reserved: Labels,
    }

    /// The body of `POST /networks/{id}/connect` and `disconnect`.
    struct Connection {
        "Container" container: String,
        "EndpointConfig" endpoint: EndpointConfig,
    }

    struct EndpointConfig {
        "IPAMConfig" ipam: EndpointIpam,
        "Aliases" aliases: Vec<String>,
        "Links" links: Vec<String>,
        "MacAddress" mac_address: String,
        "DriverOpts" driver_options: Labels,
        "GwPriority" gateway_priority: i64,
    }

    struct EndpointIpam {
        "IPv4Address" ipv4: String,
        "IPv6Address" ipv6: String,
        "LinkLocalIPs" link_local: Vec<String>,
    }
}

pub fn driver_name(network: &stored::Network) -> &str {
    let name = network.spec.driver.as_ref().map(|driver| driver.name.as_str());
    name.filter(|name| !name.is_empty()).unwrap_or(OVERLAY_DRIVER)
}

impl From<stored::Network> for Network {
    fn from(network: stored::Network) -> Self {
        let driver = driver_name(&network).to_owned();
        let spec = network.spec;
        let mut options = spec.driver.unwrap_or_default().options;
        options.extend(network.driver_state.unwrap_or_default().options);
        Self {
            name: spec.annotations.name,
            id: network.id,
            created: network.meta.created_at,
            scope: SWARM_SCOPE,
            driver,
            enable_ipv4: true,
            enable_ipv6: spec.ipv6,
            ipam: network.ipam.or(spec.ipam).unwrap_or_default().into(),
            internal: spec.internal,
            attachable: spec.attachable,
            ingress: spec.ingress,
            config_from: ConfigFrom { network: spec.config_from },
            config_only: false,
            containers: Empty {},
            options,
            labels: spec.annotations.labels,
        }
    }
}

impl From<stored::Ipam> for Ipam {
    fn from(stored::Ipam { driver, configs }: stored::Ipam) -> Self {
        let config = |stored::IpamConfig { subnet, range, gateway, reserved, .. }| IpamConfig {
            subnet,
            range,
            gateway,
            reserved,
        };
        Self {
            driver: non_default(driver.name).unwrap_or_else(|| DEFAULT_IPAM_DRIVER.to_owned()),
            options: driver.options,
            configs: Some(configs.into_iter().map(config).collect()),
        }
    }
}

impl TaskNetwork {
    pub fn new(network: &stored::Network, addresses: Vec<String>) -> Self {
        let spec = &network.spec;
        let name = driver_name(network);
        let driver =
            |it: &Option<stored::Driver>| Driver { name: name.to_owned(), ..it.clone().unwrap_or_default().into() };
        let spec = SwarmNetworkSpec {
            name: spec.annotations.name.clone(),
            labels: Some(spec.annotations.labels.clone()),
            driver: driver(&spec.driver),
            internal: spec.internal,
            attachable: spec.attachable,
            ingress: spec.ingress,
            scope: SWARM_SCOPE.to_owned(),
        };
        let meta = Meta::new(network.id, network.meta);
        Self { network: SwarmNetwork { meta, spec, driver_state: driver(&network.driver_state) }, addresses }
    }
}

impl NetworkCreate {
    /// Whether the network would be the swarm's, and not the engine's.
    pub fn is_for_swarm(&self) -> bool {
        self.driver == OVERLAY_DRIVER || self.scope == SWARM_SCOPE || self.ingress
    }

    pub fn into_stored(self) -> Result<stored::NetworkSpec> {
        refuse_if(self.config_only, "ConfigOnly", "such a network belongs to one node")?;
        refuse_if(self.enable_ipv4 == Some(false), "EnableIPv4=false", "overlay networks use IPv4")?;
        refuse_if(self.scope == "local", "Scope local", "an overlay network belongs to the swarm")?;
        let config = |IpamConfig { subnet, range, gateway, reserved }| stored::IpamConfig {
            subnet,
            range,
            gateway,
            reserved,
            ..stored::IpamConfig::default()
        };
        let Ipam { driver, options, configs } = self.ipam;
        let ipam = stored::Ipam {
            driver: stored::Driver {
                name: if driver == DEFAULT_IPAM_DRIVER { String::new() } else { driver },
                options,
            },
            configs: configs.into_iter().flatten().map(config).collect(),
        };
        let name = non_default(self.driver).unwrap_or_else(|| OVERLAY_DRIVER.to_owned());
        Ok(stored::NetworkSpec {
            annotations: annotations(self.name, self.labels),
            driver: Some(stored::Driver { name, options: self.options }),
            ipv6: self.enable_ipv6,
            internal: self.internal,
            ipam: non_default(ipam),
            attachable: self.attachable,
            ingress: self.ingress,
            config_from: self.config_from.network,
        })
    }
}
