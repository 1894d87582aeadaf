//! Converts one entry of `services`.

use std::collections::{BTreeMap, BTreeSet};

use super::compose;
use super::{Converter, deploy, refused_at, routes, undeclared};
use crate::stack::fields::{self, Fields};
use crate::stack::node::{Node, Value, Warnings};
use crate::stack::short_forms::{WITH_COMPOSE, WITHOUT_ADDRESS};
use crate::stack::{Condition, IMAGE_LABEL, NAMESPACE_LABEL, ServiceDefinition};
use crate::syntax::ports::{self, PUBLISH_MODES};
use crate::syntax::values::{self, choice};
use skep_base::sys::order::Order as _;
use skep_base::types::object::{
    ConfigReference, ContainerSpec, CredentialSpec, DnsConfig, Driver, HealthConfig, NetworkAttachmentConfig,
    PortConfig, Privileges, Runtime, SecretReference, ServiceSpec, Ulimit,
};
use skep_base::types::workload::network::{BRIDGE_NETWORK, HOST_NETWORK, HOST_NETWORK_ID};
use skep_base::types::{Kind, ObjectId, Status};
use skep_manager::control::workload as checks;

impl Converter<'_> {
    /// Converts and checks the service `key`. The parameter `after` lists the services on which this service depends.
    pub(super) fn service(
        &mut self,
        key: &str,
        node: &Node,
        after: BTreeMap<String, Condition>,
    ) -> Result<ServiceDefinition, Status> {
        let (spec, networks) = fields::read(node, |fields| self.spec_and_networks(key, node, fields))?;
        routes::check_labels_of_merged_service(node, &spec)?;
        checks::check_service(&spec).map_err(refused_at(&node.location))?;
        self.warn_of_unused_values(node, &spec);
        let compose_options = self.compose_options(node, &spec)?;
        Ok(ServiceDefinition {
            location: node.location.clone(),
            spec,
            networks,
            after,
            compose_options,
            key: key.to_owned(),
            is_compose: self.is_compose,
            travelled: Vec::new(),
        })
    }

    /// Reads all keys of the service `key`. Returns the service's spec and the names of its networks.
    fn spec_and_networks(
        &mut self,
        key: &str,
        node: &Node,
        fields: &mut Fields,
    ) -> Result<(ServiceSpec, Vec<String>), Status> {
        // This comes before the check of the image, which a service with a `provider` does not have.
        fields.refuse(compose::REFUSED_KEYS)?;
        if !self.is_compose {
            fields.refuse(REFUSED_KEYS)?;
            fields.ignore(IGNORED_KEYS, self.warnings);
            for key in super::compose::IGNORED_KEYS.iter().filter(|key| !IGNORED_KEYS.contains(key)) {
                fields.ignore(&[key], self.warnings);
            }
            let reason = format!("has no effect in a stack; {WITH_COMPOSE}");
            fields.ignore_because(COMPOSE_KEYS, &reason, self.warnings);
        }
        let mut spec = self.spec(key, node, fields)?;
        self.routes(node, &mut spec)?;
        let (network_names, attachments) = self.attachments(key, node, fields)?.into_iter().unzip();
        spec.task.networks = attachments;
        if self.is_compose {
            self.compose(key, fields, &mut spec)?;
        }
        Ok((spec, network_names))
    }

    /// Reads the keys that both dialects have, except for the networks.
    fn spec(&mut self, key: &str, node: &Node, fields: &mut Fields) -> Result<ServiceSpec, Status> {
        let image = self.image(key, node, fields)?;

        // Start from the spec that `deploy` describes. An absent `deploy` is read as an empty one.
        let empty_deploy = node.with(Value::Null);
        let deploy_node = fields.get("deploy").unwrap_or(&empty_deploy);
        let (mut spec, mut labels) = fields::read(deploy_node, deploy::deploy)?;
        labels.insert(NAMESPACE_LABEL.to_owned(), self.stack.to_owned());
        labels.insert(IMAGE_LABEL.to_owned(), image.clone());
        spec.annotations.name = self.service_name(key);
        spec.annotations.labels = labels;

        // In Compose's dialect, `mode_and_restarts` applies `restart` later.
        if let Some(restart) = fields.get("restart")
            && !self.is_compose
        {
            self.apply_stack_restart(restart, &mut spec)?;
        }

        let ports = self.published_ports(node, fields)?;
        spec.endpoint.get_or_insert_default().ports = ports;
        spec.task.log_driver = fields.nested("logging", log_driver)?;
        let container = self.container(&image, fields)?;
        spec.task.runtime = Runtime::Container(Box::new(container));
        Ok(spec)
    }

    /// Reads a service's `ports`, and sorts them by published number. With `network_mode: host`, the result is empty.
    fn published_ports(&mut self, service: &Node, fields: &mut Fields) -> Result<Vec<PortConfig>, Status> {
        let mut ports = fields.list("ports", |item| port_item(item, self.is_compose))?;
        if let Some(mode) = self.network_mode(service)
            && mode.text().ok() == Some(HOST_NETWORK)
            && !ports.is_empty()
        {
            self.warnings.remark(&mode.location, "ports have no effect on the network host");
            ports.clear();
        }
        ports.order_by_key(|port| port.published_port);
        Ok(ports)
    }

    /// Returns the image of the service `key`. Only in Compose's dialect may a service have `build` without `image`.
    fn image(&self, key: &str, service: &Node, fields: &mut Fields) -> Result<String, Status> {
        if service.get("image").is_none()
            && let Some(build) = service.get("build")
        {
            if !self.is_compose {
                let hint = "run `skep up`; or name the image, build it, and run `skep image push IMAGE`";
                return Err(build.error("this command builds nothing, and image is missing").with_hint(hint));
            }
            // This is the name that `docker compose build` gives an image if the service names none.
            return Ok(format!("{}-{key}", self.stack).to_lowercase());
        }
        Ok(fields.require("image")?.text()?.to_owned())
    }

    /// Applies a service's `restart` in the stack dialect, unless `deploy.restart_policy` has already set a policy.
    fn apply_stack_restart(&mut self, restart: &Node, spec: &mut ServiceSpec) -> Result<(), Status> {
        const NO_EFFECT: &str = "has no effect here; deploy.restart_policy decides";
        let policy = deploy::restart(restart)?;
        if spec.task.restart.is_some() {
            self.warnings.remark(&restart.location, NO_EFFECT);
            return Ok(());
        }
        // `restart: no` sets no policy. The swarm's default policy then applies, and still restarts the tasks.
        if restart.text()? == "no" {
            self.warnings.remark(&restart.location, format!("{NO_EFFECT}, or {WITH_COMPOSE}"));
        }
        spec.task.restart = policy;
        Ok(())
    }

    /// Reads the keys of a service that describe its container.
    fn container(&mut self, image: &str, fields: &mut Fields) -> Result<ContainerSpec, Status> {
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
            secrets: self.secret_references(fields)?,
            configs: self.config_references(fields)?,
            hosts: fields.list("extra_hosts", |item| item.parse(values::host))?,
            dns: dns(fields)?,
            healthcheck: optional_healthcheck(fields, self.is_compose)?,
            isolation: fields.parse("isolation", values::isolation)?.unwrap_or_default(),
            sysctls: fields.pairs("sysctls")?,
            ulimits: ulimits(fields)?,
            capability_add,
            capability_drop,
            ..ContainerSpec::default()
        })
    }

    /// Reads a service's `secrets`. Each id is a placeholder, which the plan replaces.
    fn secret_references(&mut self, fields: &mut Fields) -> Result<Vec<SecretReference>, Status> {
        let mut secrets = Vec::new();
        for (secret_name, target) in self.references(Kind::Secret, "secrets", fields)? {
            secrets.push(SecretReference { secret_id: ObjectId(0), secret_name, target: Some(target) });
        }
        Ok(secrets)
    }

    /// Reads a service's `configs`. Each id is a placeholder, which the plan replaces.
    fn config_references(&mut self, fields: &mut Fields) -> Result<Vec<ConfigReference>, Status> {
        let mut configs = Vec::new();
        for (config_name, target) in self.references(Kind::Config, "configs", fields)? {
            configs.push(ConfigReference { config_id: ObjectId(0), config_name, target: Some(target) });
        }
        Ok(configs)
    }

    /// Returns the service's `network_mode`, unless it is empty or the dialect ignores it.
    fn network_mode<'n>(&self, service: &'n Node) -> Option<&'n Node> {
        if !self.is_compose {
            return None;
        }
        service.get("network_mode").filter(|mode| !mode.is_empty_text())
    }

    /// Declares the network that a `network_mode` stands for, and returns the network's key. The mode `none` stands for
    /// an internal network, which gets the key `isolated_key`.
    ///
    /// `is_linked` says whether the service has `links` or is the target of a link. In bridge mode, a linked service
    /// joins a network of the stack, because service names do not resolve on a node's bridge.
    fn declare_mode<'k>(&mut self, mode: &Node, isolated_key: &'k str, is_linked: bool) -> Result<&'k str, Status> {
        // The keys " host" and " bridge" begin with a space, so that they cannot clash with a key in a file.
        let (key, declaration) = match mode.text()? {
            HOST_NETWORK => (" host", external_declaration(mode, HOST_NETWORK)),
            BRIDGE_NETWORK | "default" if is_linked => ("bridge-links", mode.with(Value::Null)),
            BRIDGE_NETWORK | "default" => (" bridge", external_declaration(mode, BRIDGE_NETWORK)),
            "none" => (isolated_key, mode.with_map([("internal", mode.with_plain(true))])),
            _ => {
                let hint = "the modes are host, bridge and none; services reach each other by name";
                return Err(mode.error("a task cannot share the network namespace of another").with_hint(hint));
            }
        };
        let network = self.network(key, &declaration)?;
        self.networks.insert(key.to_owned(), network);
        Ok(key)
    }

    /// Returns the name and the attachment of each network of the service `key`, sorted by name. A service that lists
    /// no network joins the stack's `default`.
    fn attachments(
        &mut self,
        key: &str,
        node: &Node,
        fields: &mut Fields,
    ) -> Result<Vec<(String, NetworkAttachmentConfig)>, Status> {
        let no_settings = node.with(Value::Null);
        let isolated_key = format!("{key}-none");

        // Collect the key and the settings of each network, from `networks` or from `network_mode`.
        let mut entries: Vec<_> = fields.named("networks")?.map(|(name, settings)| (name.as_str(), settings)).collect();
        let lists_networks = !entries.is_empty();
        if let Some(mode) = self.network_mode(node) {
            if lists_networks {
                return Err(mode.error("network_mode and networks are both given"));
            }
            let has_links = node.get("links").is_some_and(|links| links.children().next().is_some());
            let is_linked = has_links || self.link_aliases.contains_key(key);
            let network_key = self.declare_mode(mode, &isolated_key, is_linked)?;
            entries.push((network_key, &no_settings));
        } else if !lists_networks {
            entries.push((DEFAULT_NETWORK, &no_settings));
        }

        let mut aliases = vec![key.to_owned()];
        aliases.extend(self.further_aliases(key, node)?);
        let mut attachments = self.attach_to_networks(node, &entries, &aliases)?;
        attachments.order_by(|(name, _), (other_name, _)| name.cmp(other_name));
        refuse_repeated_network(node, &attachments)?;
        Ok(attachments)
    }

    /// Returns the name and the attachment of each network in `entries`, and marks those networks as used.
    ///
    /// Each entry pairs a network's key with the service's settings for that network. `aliases` are the names that the
    /// service has on every network.
    fn attach_to_networks(
        &mut self,
        service: &Node,
        entries: &[(&str, &Node)],
        aliases: &[String],
    ) -> Result<Vec<(String, NetworkAttachmentConfig)>, Status> {
        let mut attachments = Vec::new();
        for &(network_key, settings) in entries {
            if network_key == DEFAULT_NETWORK {
                self.declare_default_network(service)?;
            }
            let network = self.networks.get(network_key).ok_or_else(|| undeclared(settings, "network", network_key))?;
            let mut config = fields::read(settings, |fields| attachment(fields, self.is_compose, self.warnings))?;

            // The node's own bridge gets no attachment.
            let is_external = network.spec.is_none();
            if is_external && network.name == BRIDGE_NETWORK {
                if entries.len() > 1 {
                    self.warnings.add(&settings.location, skep_manager::settings::warnings::BRIDGE_WITH_OTHERS);
                }
                continue;
            }

            if network.name == HOST_NETWORK {
                config.target = HOST_NETWORK_ID;
            } else {
                // The plan sets the real id. The placeholders differ, because a spec with a repeated id is refused.
                config.target = ObjectId(u128::MAX - attachments.len() as u128);
                config.aliases.extend_from_slice(aliases);
            }
            attachments.push((network.name.clone(), config));
            self.used.insert((Kind::Network, network_key.to_owned()));
        }
        Ok(attachments)
    }

    /// Declares the network `default` at the location of `service`, unless that network is already declared.
    fn declare_default_network(&mut self, service: &Node) -> Result<(), Status> {
        if !self.networks.contains_key(DEFAULT_NETWORK) {
            let network = self.network(DEFAULT_NETWORK, &service.with(Value::Null))?;
            self.networks.insert(DEFAULT_NETWORK.to_owned(), network);
        }
        Ok(())
    }

    /// Returns the names that the service `key` has besides its key. They are its `container_name`, and the aliases
    /// that other services give it in their `links`.
    fn further_aliases(&self, key: &str, service: &Node) -> Result<Vec<String>, Status> {
        let mut aliases = Vec::new();
        if self.is_compose
            && let Some(container_name) = service.get("container_name")
        {
            aliases.push(container_name.text()?.to_owned());
        }
        if let Some(link_aliases) = self.link_aliases.get(key) {
            aliases.extend(link_aliases.iter().map(|alias| (*alias).to_owned()));
        }
        aliases.retain(|alias| !alias.is_empty() && alias != key);
        Ok(aliases)
    }
}

/// Returns the declaration `{external: true, name: NAME}`. The new values get the location of `at`.
fn external_declaration(at: &Node, name: &str) -> Node {
    at.with_map([("external", at.with_plain(true)), ("name", at.with_text(name))])
}

/// Fails if two of the `attachments` of `service` are to networks of the same name.
fn refuse_repeated_network(service: &Node, attachments: &[(String, NetworkAttachmentConfig)]) -> Result<(), Status> {
    let mut seen_names = BTreeSet::new();
    for (name, _) in attachments {
        let is_repeated = !seen_names.insert(name);
        if is_repeated {
            return Err(service.error(format!("two of its networks have the name {name}")));
        }
    }
    Ok(())
}

/// Reads one entry of a service's `networks`. The caller sets the network's id.
fn attachment(
    fields: &mut Fields,
    is_compose: bool,
    warnings: &mut Warnings,
) -> Result<NetworkAttachmentConfig, Status> {
    if !is_compose {
        fields.ignore(&["ipv4_address"], warnings);
    }
    fields.ignore(&["ipv6_address", "priority"], warnings);
    if is_compose {
        // This marks the key as known. `compose_options` reads its value.
        fields.get("ipv4_address");
    }
    fields.ignore(&["gw_priority", "interface_name", "link_local_ips", "mac_address"], warnings);
    let aliases = fields.texts("aliases")?;
    let driver_options = fields.pairs("driver_opts")?;
    Ok(NetworkAttachmentConfig { aliases, driver_options, ..NetworkAttachmentConfig::default() })
}

/// Spells an image as Docker's client sends it: without the default registry, and with a tag (moby's
/// `client/service_create.go`, `imageWithTagString`).
fn image_reference(image: &str) -> String {
    let hub_path = image.strip_prefix("docker.io/").or_else(|| image.strip_prefix("index.docker.io/"));
    let mut name = hub_path.unwrap_or(image);

    // An official image, `library/NAME`, is spelt as `NAME` alone.
    if let Some(official_name) = name.strip_prefix("library/")
        && !official_name.contains('/')
    {
        name = official_name;
    }

    // A tag or a digest can only be in the last component. The colon in `registry:5000/app` does not start a tag.
    let last_component = name.rsplit('/').next().unwrap_or(name);
    let has_tag_or_digest = last_component.contains([':', '@']);
    if has_tag_or_digest || name.is_empty() { name.to_owned() } else { format!("{name}:latest") }
}

/// Returns the service's variables as sorted `NAME=VALUE` strings. A variable without a value is only its name.
fn environment(fields: &mut Fields) -> Result<Vec<String>, Status> {
    let mut variables = Vec::new();
    for (name, value) in fields.named("environment")? {
        if value.is_null() {
            variables.push(name.clone());
        } else {
            variables.push(format!("{name}={}", value.text()?));
        }
    }
    variables.sort();
    Ok(variables)
}

/// Reads a service's `logging`.
fn log_driver(fields: &mut Fields) -> Result<Driver, Status> {
    let name = fields.text("driver")?;
    let options = fields.pairs("options")?;
    Ok(Driver { name, options })
}

/// Reads one item of `ports`, and refuses unknown keys in the item.
fn port_item(item: &Node, is_compose: bool) -> Result<PortConfig, Status> {
    fields::read(item, |fields| port(fields, is_compose))
}

fn port(fields: &mut Fields, is_compose: bool) -> Result<PortConfig, Status> {
    if let Some(node) = fields.get("host_ip")
        && !is_compose
        && node.text().ok() != Some("0.0.0.0")
    {
        return Err(node.error(WITHOUT_ADDRESS).with_hint(WITH_COMPOSE));
    }
    // This key is accepted and ignored, because it is only a hint (the Compose specification, `ports`).
    fields.get("app_protocol");
    Ok(PortConfig {
        name: fields.text("name")?,
        target_port: fields.require("target")?.integer::<u16>()?.into(),
        published_port: fields.integer::<u16>("published")?.unwrap_or_default().into(),
        protocol: fields.parse("protocol", ports::protocol)?.unwrap_or_default(),
        publish_mode: fields.parse("mode", |text| choice(text, &PUBLISH_MODES))?.unwrap_or_default(),
    })
}

/// Returns the capabilities to add and the capabilities to drop. A list that contains `ALL` is reduced to `ALL`. A
/// capability that is in both lists is added.
fn capabilities(fields: &mut Fields) -> Result<(Vec<String>, Vec<String>), Status> {
    let added = capability_set(fields, "cap_add")?;
    let dropped = capability_set(fields, "cap_drop")?;
    let only_dropped = dropped.difference(&added).cloned().collect();
    Ok((added.into_iter().collect(), only_dropped))
}

/// Reads the list of capabilities under `key`. A list that contains `ALL` is reduced to `ALL`.
fn capability_set(fields: &mut Fields, key: &'static str) -> Result<BTreeSet<String>, Status> {
    let names = fields.list(key, |item| item.parse(values::capability))?;
    if names.iter().any(|name| name == "ALL") {
        return Ok(BTreeSet::from(["ALL".to_owned()]));
    }
    Ok(names.into_iter().collect())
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
    let nameservers = fields.texts("dns")?;
    let search = fields.texts("dns_search")?;
    let options = fields.texts("dns_opt")?;
    let config = DnsConfig { nameservers, search, options };
    if config == DnsConfig::default() { Ok(None) } else { Ok(Some(config)) }
}

/// Reads a service's `healthcheck`, if the service has one.
fn optional_healthcheck(fields: &mut Fields, is_compose: bool) -> Result<Option<HealthConfig>, Status> {
    let Some(node) = fields.get("healthcheck") else { return Ok(None) };
    Ok(Some(healthcheck(node, is_compose)?))
}

fn healthcheck(node: &Node, is_compose: bool) -> Result<HealthConfig, Status> {
    fields::read(node, |fields| {
        let check = HealthConfig {
            test: fields.texts("test")?,
            interval_ms: fields.duration_ms("interval")?.unwrap_or_default(),
            timeout_ms: fields.duration_ms("timeout")?.unwrap_or_default(),
            retries: fields.integer("retries")?.unwrap_or_default(),
            start_period_ms: fields.duration_ms("start_period")?.unwrap_or_default(),
            start_interval_ms: fields.duration_ms("start_interval")?.unwrap_or_default(),
        };
        if !fields.flag("disable")? {
            return Ok(check);
        }
        // Only Compose's dialect allows a `test` beside `disable`.
        if !check.test.is_empty() && !is_compose {
            return Err(node.error("test and disable are both given"));
        }
        // The test `NONE` disables the check.
        Ok(HealthConfig { test: vec!["NONE".to_owned()], ..HealthConfig::default() })
    })
}

/// Reads a service's `ulimits`.
fn ulimits(fields: &mut Fields) -> Result<Vec<Ulimit>, Status> {
    let mut limits = Vec::new();
    for (name, node) in fields.named("ulimits")? {
        limits.push(ulimit(name, node)?);
    }
    Ok(limits)
}

/// Reads one entry of `ulimits`. A single number is both the soft and the hard limit.
fn ulimit(name: &str, node: &Node) -> Result<Ulimit, Status> {
    if !matches!(node.value, Value::Map(_)) {
        let limit = node.integer()?;
        return Ok(Ulimit { name: name.to_owned(), soft: limit, hard: limit });
    }
    fields::read(node, |fields| {
        let soft = fields.require("soft")?.integer()?;
        let hard = fields.require("hard")?.integer()?;
        Ok(Ulimit { name: name.to_owned(), soft, hard })
    })
}

const DEFAULT_NETWORK: &str = "default";

/// Keys that the stack dialect ignores with a warning. Either `docker stack deploy` ignores them too, or they only
/// control the Compose tool itself.
pub(super) const IGNORED_KEYS: &[&str] = &[
    "attach",
    "build",
    "cgroup_parent",
    "cgroupns_mode",
    "develop",
    "domainname",
    "expose",
    "external_links",
    "ipc",
    "mac_address",
    "pid",
    "pull_policy",
    "userns_mode",
];

/// Keys that the stack dialect ignores with a warning, but that take effect in Compose's dialect. `dropped` refuses
/// the values that restrict.
pub(super) const COMPOSE_KEYS: &[&str] = &[
    "container_name",
    "depends_on",
    "devices",
    "links",
    "network_mode",
    "oom_score_adj",
    "privileged",
    "security_opt",
    "shm_size",
    "tmpfs",
];

/// Keys of Compose that the stack dialect refuses, each with a hint that says what to write instead.
const REFUSED_KEYS: &[(&str, &str)] = &[
    ("cpus", "use deploy.resources.limits.cpus, or --compose"),
    ("extends", "use a YAML anchor, several -c, or --compose"),
    ("gpus", "use deploy.resources.reservations.generic_resources"),
    ("mem_limit", "use deploy.resources.limits.memory, or --compose"),
    ("mem_reservation", "use deploy.resources.reservations.memory, or --compose"),
    ("mem_swappiness", "it works with --compose"),
    ("memswap_limit", "it works with --compose"),
    ("pids_limit", "use deploy.resources.limits.pids, or --compose"),
    ("platform", "use deploy.placement.constraints with node.platform.arch"),
    ("runtime", "leave it out; skep cannot choose a container's runtime"),
    ("scale", "use deploy.replicas, or --compose"),
    ("volumes_from", "name the same volume in both services, or use --compose"),
];
