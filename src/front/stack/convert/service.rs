//! One entry of `services`.

use std::collections::BTreeSet;

use super::{Converter, deploy, refused_at, undeclared};
use crate::base::types::object::{
    ConfigReference, ContainerSpec, CredentialSpec, DnsConfig, Driver, HealthConfig, NetworkAttachmentConfig,
    PortConfig, Privileges, Runtime, SecretReference, ServiceSpec, Ulimit,
};
use crate::base::types::workload::network::{BRIDGE_NETWORK, HOST_NETWORK, HOST_NETWORK_ID};
use crate::base::types::{Kind, ObjectId, Status};
use crate::front::stack::fields::{self, Fields};
use crate::front::stack::node::{Node, Value};
use crate::front::stack::{IMAGE_LABEL, NAMESPACE_LABEL, ServiceDefinition};
use crate::front::syntax::ports::{self, PUBLISH_MODES};
use crate::front::syntax::values::{self, choice};
use crate::manager::control::workload as checks;

impl Converter<'_> {
    pub(super) fn service(&mut self, key: &str, node: &Node) -> Result<ServiceDefinition, Status> {
        let (spec, networks) = fields::read(node, |fields| {
            fields.refuse(REFUSED_KEYS)?;
            fields.ignore(IGNORED_KEYS, self.warnings);
            let mut spec = self.spec(key, node, fields)?;
            let (networks, attachments) = self.attachments(key, node, fields)?.into_iter().unzip();
            spec.task.networks = attachments;
            Ok((spec, networks))
        })?;
        checks::check_service(&spec).map_err(refused_at(&node.location))?;
        self.warn_of_unused_values(node, &spec);
        Ok(ServiceDefinition { location: node.location.clone(), spec, networks })
    }

    fn spec(&mut self, key: &str, node: &Node, fields: &mut Fields) -> Result<ServiceSpec, Status> {
        let image = fields.require("image")?.text()?;
        let absent = node.with(Value::Null);
        let (mut spec, mut labels) = fields::read(fields.get("deploy").unwrap_or(&absent), deploy::deploy)?;
        labels.insert(NAMESPACE_LABEL.to_owned(), self.stack.to_owned());
        labels.insert(IMAGE_LABEL.to_owned(), image.to_owned());
        (spec.annotations.name, spec.annotations.labels) = (self.scoped(key), labels);
        if let Some(node) = fields.get("restart") {
            let policy = deploy::restart(node)?;
            if spec.task.restart.is_some() || policy.is_none() && !node.text()?.is_empty() {
                self.warnings.add(&node.location, "has no effect here; deploy.restart_policy decides");
            }
            spec.task.restart = spec.task.restart.or(policy);
        }
        let mut ports = fields.list("ports", |item| fields::read(item, port))?;
        ports.sort_by_key(|port| port.published_port);
        spec.endpoint.get_or_insert_default().ports = ports;
        spec.task.log_driver = fields.nested("logging", |fields| {
            Ok(Driver { name: fields.text("driver")?, options: fields.pairs("options")? })
        })?;
        spec.task.runtime = Runtime::Container(Box::new(self.container(image, fields)?));
        Ok(spec)
    }

    fn container(&mut self, image: &str, fields: &mut Fields) -> Result<ContainerSpec, Status> {
        let id = ObjectId(0);
        let secret = |(secret_name, target)| SecretReference { secret_id: id, secret_name, target: Some(target) };
        let config = |(config_name, target)| ConfigReference { config_id: id, config_name, target: Some(target) };
        let (capability_add, capability_drop) = capabilities(fields)?;
        let credential_spec = fields.nested("credential_spec", credential_spec)?.flatten();
        Ok(ContainerSpec {
            image: image_reference(image),
            labels: self.labels(fields)?,
            command: fields.texts("entrypoint")?,
            args: fields.texts("command")?,
            hostname: fields.text("hostname")?,
            env: environment(fields)?,
            dir: fields.text("working_dir")?,
            user: fields.text("user")?,
            groups: fields.texts("group_add")?,
            privileges: Some(Privileges { credential_spec, ..Privileges::default() }),
            init: fields.get("init").map(Node::boolean).transpose()?,
            tty: fields.flag("tty")?,
            open_stdin: fields.flag("stdin_open")?,
            read_only: fields.flag("read_only")?,
            stop_signal: fields.text("stop_signal")?,
            stop_grace_period_ms: fields.duration_ms("stop_grace_period")?,
            mounts: self.mounts(fields)?,
            secrets: self.references(Kind::Secret, "secrets", fields)?.into_iter().map(secret).collect(),
            configs: self.references(Kind::Config, "configs", fields)?.into_iter().map(config).collect(),
            hosts: fields.list("extra_hosts", |item| item.parse(values::host))?,
            dns: dns(fields)?,
            healthcheck: fields.get("healthcheck").map(healthcheck).transpose()?,
            isolation: fields.parse("isolation", values::isolation)?.unwrap_or_default(),
            sysctls: fields.pairs("sysctls")?,
            ulimits: fields.named("ulimits")?.map(|(name, node)| ulimit(name, node)).collect::<Result<_, _>>()?,
            capability_add,
            capability_drop,
            ..ContainerSpec::default()
        })
    }

    /// The networks of the service `key`, in order of their names. Without any, it is on the stack's `default`.
    fn attachments(
        &mut self,
        key: &str,
        node: &Node,
        fields: &mut Fields,
    ) -> Result<Vec<(String, NetworkAttachmentConfig)>, Status> {
        let absent = node.with(Value::Null);
        let mut entries: Vec<_> = fields.named("networks")?.map(|(key, node)| (key.as_str(), node)).collect();
        if entries.is_empty() {
            entries.push((DEFAULT_NETWORK, &absent));
        }
        let (mut attachments, has_several) = (Vec::new(), entries.len() > 1);
        for (network_key, node) in entries {
            if network_key == DEFAULT_NETWORK && !self.networks.contains_key(DEFAULT_NETWORK) {
                self.networks.insert(DEFAULT_NETWORK.to_owned(), self.network(DEFAULT_NETWORK, &absent)?);
            }
            let network = self.networks.get(network_key).ok_or_else(|| undeclared(node, "network", network_key))?;
            let mut attachment = fields::read(node, |fields| {
                fields.ignore(&["ipv4_address", "ipv6_address", "priority"], self.warnings);
                let (aliases, driver_options) = (fields.texts("aliases")?, fields.pairs("driver_opts")?);
                Ok(NetworkAttachmentConfig { aliases, driver_options, ..NetworkAttachmentConfig::default() })
            })?;
            if network.name == BRIDGE_NETWORK && network.spec.is_none() {
                if has_several {
                    self.warnings
                        .add(&node.location, crate::manager::settings::warnings::BRIDGE_WITH_OTHERS.to_owned());
                }
                continue;
            } else if network.name == HOST_NETWORK {
                attachment.target = HOST_NETWORK_ID;
            } else {
                // The checks of a spec need distinct ids. The plan puts in the real ones.
                attachment.target = ObjectId(u128::MAX - attachments.len() as u128);
                attachment.aliases.push(key.to_owned());
            }
            attachments.push((network.name.clone(), attachment));
            self.used.insert((Kind::Network, network_key.to_owned()));
        }
        attachments.sort_by(|a, b| a.0.cmp(&b.0));
        match attachments.windows(2).find(|pair| pair[0].0 == pair[1].0) {
            Some(pair) => Err(node.error(format!("two of its networks have the name {}", pair[0].0))),
            None => Ok(attachments),
        }
    }
}

/// As Docker's client sends it: without the default registry, and with a tag.
fn image_reference(image: &str) -> String {
    let on_hub = ["docker.io/", "index.docker.io/"].iter().find_map(|host| image.strip_prefix(host));
    let short = on_hub.unwrap_or(image);
    let short = short.strip_prefix("library/").filter(|name| !name.contains('/')).unwrap_or(short);
    let has_version = short.rsplit('/').next().is_some_and(|last| last.contains([':', '@']));
    if has_version || short.is_empty() { short.to_owned() } else { format!("{short}:latest") }
}

fn environment(fields: &mut Fields) -> Result<Vec<String>, Status> {
    let variable = |(name, node): (&String, &Node)| {
        if node.is_null() { Ok(name.clone()) } else { node.text().map(|value| format!("{name}={value}")) }
    };
    let mut variables = fields.named("environment")?.map(variable).collect::<Result<Vec<_>, _>>()?;
    variables.sort();
    Ok(variables)
}

fn port(fields: &mut Fields) -> Result<PortConfig, Status> {
    if let Some(node) = fields.get("host_ip").filter(|node| node.text().ok() != Some("0.0.0.0")) {
        return Err(node.error("a port is published on each node's own address; leave out the IP address"));
    }
    Ok(PortConfig {
        name: fields.text("name")?,
        target_port: fields.require("target")?.integer::<u16>()?.into(),
        published_port: fields.integer::<u16>("published")?.unwrap_or_default().into(),
        protocol: fields.parse("protocol", ports::protocol)?.unwrap_or_default(),
        publish_mode: fields.parse("mode", |text| choice(text, &PUBLISH_MODES))?.unwrap_or_default(),
    })
}

/// Those to add and those to drop. `ALL` stands for its whole list, and one in both lists is added.
fn capabilities(fields: &mut Fields) -> Result<(Vec<String>, Vec<String>), Status> {
    let mut read = |key| {
        let names = BTreeSet::from_iter(fields.list(key, |item| item.parse(values::capability))?);
        Ok::<_, Status>(if names.contains("ALL") { BTreeSet::from(["ALL".to_owned()]) } else { names })
    };
    let (added, dropped) = (read("cap_add")?, read("cap_drop")?);
    Ok((added.iter().cloned().collect(), dropped.difference(&added).cloned().collect()))
}

fn credential_spec(fields: &mut Fields) -> Result<Option<CredentialSpec>, Status> {
    fields.refuse(&[("config", "use file or registry")])?;
    match (fields.get("file"), fields.get("registry")) {
        (Some(_), Some(registry)) => Err(registry.error("file and registry are both given")),
        (Some(file), None) => Ok(Some(CredentialSpec::File(file.text()?.to_owned()))),
        (None, Some(registry)) => Ok(Some(CredentialSpec::Registry(registry.text()?.to_owned()))),
        (None, None) => Ok(None),
    }
}

fn dns(fields: &mut Fields) -> Result<Option<DnsConfig>, Status> {
    let (nameservers, search, options) = (fields.texts("dns")?, fields.texts("dns_search")?, fields.texts("dns_opt")?);
    Ok(Some(DnsConfig { nameservers, search, options }).filter(|dns| *dns != DnsConfig::default()))
}

fn healthcheck(node: &Node) -> Result<HealthConfig, Status> {
    fields::read(node, |fields| {
        let check = HealthConfig {
            test: fields.texts("test")?,
            interval_ms: fields.duration_ms("interval")?.unwrap_or_default(),
            timeout_ms: fields.duration_ms("timeout")?.unwrap_or_default(),
            retries: fields.integer("retries")?.unwrap_or_default(),
            start_period_ms: fields.duration_ms("start_period")?.unwrap_or_default(),
            start_interval_ms: fields.duration_ms("start_interval")?.unwrap_or_default(),
        };
        match fields.flag("disable")? {
            true if !check.test.is_empty() => Err(node.error("test and disable are both given")),
            true => Ok(HealthConfig { test: vec!["NONE".to_owned()], ..HealthConfig::default() }),
            false => Ok(check),
        }
    })
}

fn ulimit(name: &str, node: &Node) -> Result<Ulimit, Status> {
    let (soft, hard) = match node.value {
        Value::Map(_) => {
            fields::read(node, |fields| Ok((fields.require("soft")?.integer()?, fields.require("hard")?.integer()?)))?
        }
        _ => (node.integer()?, node.integer()?),
    };
    Ok(Ulimit { name: name.to_owned(), soft, hard })
}

const DEFAULT_NETWORK: &str = "default";

/// Keys that `docker stack deploy` accepts and does not send, and keys that only steer Compose itself.
pub(super) const IGNORED_KEYS: &[&str] = &[
    "attach",
    "build",
    "cgroup_parent",
    "cgroupns_mode",
    "container_name",
    "depends_on",
    "develop",
    "devices",
    "domainname",
    "expose",
    "external_links",
    "ipc",
    "links",
    "mac_address",
    "network_mode",
    "oom_score_adj",
    "pid",
    "privileged",
    "pull_policy",
    "security_opt",
    "shm_size",
    "tmpfs",
    "userns_mode",
];

/// Keys of Compose that a stack spells in another way.
const REFUSED_KEYS: &[(&str, &str)] = &[
    ("cpus", "use deploy.resources.limits.cpus"),
    ("extends", "use a YAML anchor, or several -c"),
    ("gpus", "use deploy.resources.reservations.generic_resources"),
    ("mem_limit", "use deploy.resources.limits.memory"),
    ("mem_reservation", "use deploy.resources.reservations.memory"),
    ("pids_limit", "use deploy.resources.limits.pids"),
    ("platform", "use deploy.placement.constraints with node.platform.arch"),
    ("scale", "use deploy.replicas"),
    ("volumes_from", "name the same volume in both services"),
];
