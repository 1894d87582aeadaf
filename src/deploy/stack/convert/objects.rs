//! Converts the top-level `networks`, `volumes`, `secrets` and `configs`.

use std::collections::BTreeMap;
use std::path::Path;

use super::compose_options::{MAX_DATA_NAME_LENGTH, MAX_NAME_LENGTH};
use super::{Converter, VolumeDefinition, refused_at};
use crate::stack::fields::{self, Fields};
use crate::stack::node::{Node, Value};
use crate::stack::storage::DeclaredVolume;
use crate::stack::{DataDefinition, DataSpec, Files, NetworkDefinition};
use skep_base::types::limits::{MAX_CONFIG_BYTES, MAX_SECRET_BYTES};
use skep_base::types::object::{Annotations, Driver, Ipam, IpamConfig, NetworkSpec, Sensitive, VolumeOptions};
use skep_base::types::workload::network::OVERLAY_DRIVER;
use skep_base::types::{Kind, Status};
use skep_manager::control::workload as checks;

impl Converter<'_> {
    pub(super) fn network(&mut self, key: &str, node: &Node) -> Result<NetworkDefinition, Status> {
        fields::read(node, |fields| {
            let (name, is_external) = self.identity(key, MAX_NAME_LENGTH, fields)?;
            let mut driver = driver(fields)?;
            if driver.name.is_empty() {
                OVERLAY_DRIVER.clone_into(&mut driver.name);
            }
            let mut spec = NetworkSpec {
                annotations: Annotations { name: name.clone(), labels: self.labels(fields)?, ..Default::default() },
                driver: Some(driver),
                ipv6: fields.flag("enable_ipv6")?,
                internal: fields.flag("internal")?,
                attachable: fields.flag("attachable")?,
                ipam: fields.nested("ipam", ipam)?,
                ..NetworkSpec::default()
            };
            if !fields.flag_or("enable_ipv4", true)? {
                self.warnings.remark(&node.location, "enable_ipv4: false has no effect: an overlay always has IPv4");
            }
            if spec.ipam == Some(Ipam::default()) {
                spec.ipam = None;
            }
            if self.is_compose {
                self.make_overlay(node, &mut spec);
            }
            let own_spec = if is_external { None } else { Some(spec) };
            Ok(NetworkDefinition { location: node.location.clone(), name, spec: own_spec })
        })
    }

    /// Turns a Compose network into an overlay. Under Compose the network is a bridge that any container can join. The
    /// overlay is therefore attachable, unless the file says otherwise.
    fn make_overlay(&mut self, node: &Node, spec: &mut NetworkSpec) {
        if let Some(driver) = &mut spec.driver
            && driver.name == "bridge"
        {
            OVERLAY_DRIVER.clone_into(&mut driver.name);
        }

        let asked_for_ipv6 = remove_ipv6(spec);
        if asked_for_ipv6 {
            self.warnings.remark(&node.location, "IPv6 has no effect: an overlay has only IPv4");
        }

        if node.get("attachable").is_none() {
            spec.attachable = true;
        }
    }

    /// Reads the top-level volume `key`.
    pub(super) fn volume(&self, key: &str, node: &Node) -> Result<VolumeDefinition, Status> {
        fields::read(node, |fields| {
            fields.refuse(&[("x-cluster-spec", "use a volume driver that is installed on each node")])?;
            // Unlike the name of a network, the name of a volume is never shortened.
            let (name, is_external) = self.identity(key, usize::MAX, fields)?;
            let driver = driver(fields)?;
            let labels = self.labels(fields)?;
            // The stack does not create an external volume, so the driver and the labels are only checked.
            let mut options = VolumeOptions::default();
            if !is_external {
                options.labels = labels;
                if driver != Driver::default() {
                    options.driver = Some(driver);
                }
            }
            let is_named = node.get("name").is_some();
            let declared = DeclaredVolume { location: node.location.clone(), is_external, is_named };
            Ok(VolumeDefinition { name, options, is_used: false, declared })
        })
    }

    /// Refuses secrets and configs whose files are too large together, before any of them is read into memory.
    pub(super) fn check_size_of_files<'n>(&self, declarations: impl Iterator<Item = &'n Node>) -> Result<(), Status> {
        let Some(files) = self.files else { return Ok(()) };
        let mut total_bytes = 0;
        for node in declarations {
            let path = node.get("file").and_then(|file| file.text().ok());
            let bytes = path.and_then(|path| files.size_bytes(Path::new(path))).unwrap_or(0);
            // A file that is too large by itself has a message of its own.
            total_bytes += bytes.min(MAX_CONFIG_BYTES as u64) as usize;
            check_total(total_bytes, node)?;
        }
        Ok(())
    }

    /// Reads the top-level secret or config `key`. Its data is read too, unless the project is only being checked.
    pub(super) fn secret_or_config(&mut self, kind: Kind, key: &str, node: &Node) -> Result<DataDefinition, Status> {
        let declaration = fields::read(node, |fields| self.data_declaration(kind, key, fields))?;
        let name = declaration.name.clone();
        let spec = if declaration.is_external { None } else { Some(self.data_spec(kind, node, declaration)?) };
        Ok(DataDefinition { location: node.location.clone(), kind, name, spec })
    }

    /// Reads the fields of the top-level secret or config `key`, without reading its data.
    fn data_declaration<'n>(
        &self,
        kind: Kind,
        key: &str,
        fields: &mut Fields<'n>,
    ) -> Result<DataDeclaration<'n>, Status> {
        let hint = "give its data with file or environment";
        fields.refuse(&[("driver", hint), ("driver_opts", hint)])?;
        let (name, is_external) = self.identity(key, MAX_DATA_NAME_LENGTH, fields)?;
        let template_driver = fields.parse("template_driver", |driver_name| Ok(driver_name.to_owned()))?;
        let mut sources = Vec::new();
        for &source_key in allowed_source_keys(kind) {
            if let Some(source) = fields.get(source_key) {
                sources.push((source_key, source));
            }
        }
        let labels = self.labels(fields)?;
        Ok(DataDeclaration { name, is_external, labels, template_driver, sources })
    }

    /// Returns the spec of a secret or config that the stack creates. Errors about the whole declaration point to `at`.
    fn data_spec(&mut self, kind: Kind, at: &Node, declaration: DataDeclaration) -> Result<DataSpec, Status> {
        let [(source_key, source)] = declaration.sources[..] else {
            let keys = allowed_source_keys(kind).join(", ");
            return Err(at.error(format!("a {kind} needs exactly one of {keys} and external")));
        };
        // The source must be a string, even if its data is not read.
        source.text()?;
        let mut spec = DataSpec {
            annotations: Annotations { name: declaration.name, labels: declaration.labels, ..Annotations::default() },
            templating: declaration.template_driver.map(|name| Driver { name, ..Driver::default() }),
            data: Sensitive::default(),
        };
        // `self.files` is `None` if the project is only being checked. The data then stays empty.
        if let Some(files) = self.files {
            let data = self.read_data(kind, source_key, source, files)?;
            self.store_data(kind, at, data, &mut spec)?;
        }
        Ok(spec)
    }

    /// Puts `data` into the `spec` of a secret or config, and checks the result. Errors point to `at`.
    fn store_data(&mut self, kind: Kind, at: &Node, data: Vec<u8>, spec: &mut DataSpec) -> Result<(), Status> {
        if self.is_compose && data.is_empty() {
            // Compose mounts an empty file, but the swarm cannot store empty data. So the data becomes a template that
            // expands to nothing.
            self.warnings.add(&at.location, format!("the {kind} is empty"));
            spec.data = Sensitive(EMPTY_TEMPLATE.into());
            spec.templating = Some(Driver { name: "golang".to_owned(), ..Driver::default() });
        } else {
            spec.data = Sensitive(data);
        }

        self.data_bytes += spec.data.0.len();
        check_total(self.data_bytes, at)?;
        checks::check_data(kind, &spec.annotations, spec.templating.as_ref(), &spec.data.0)
            .map_err(refused_at(&at.location))?;
        Ok(())
    }

    /// Reads the data of a secret or config. `key` is `file`, `environment` or `content`, and `source` is that key's
    /// value.
    fn read_data(&self, kind: Kind, key: &str, source: &Node, files: &dyn Files) -> Result<Vec<u8>, Status> {
        let text = source.text()?;
        match key {
            "file" => {
                let limit = if kind == Kind::Secret { MAX_SECRET_BYTES } else { MAX_CONFIG_BYTES };
                files.data(Path::new(text), limit).map_err(|status| source.error(status.message).with_hint(status.hint))
            }
            "environment" => {
                let variables = self.project.variables.at(source);
                let Some(value) = variables.use_at(text, &source.location) else {
                    let hint = "export it, store it with `skep env set`, or name a file that sets it with --env-file";
                    return Err(source.error(format!("the variable {text:.80} is not set")).with_hint(hint));
                };
                Ok(value.into())
            }
            // The key is `content`, whose value is the data itself.
            _ => Ok(text.into()),
        }
    }

    /// Returns the name of an object in the swarm, and whether the object is external. An external object is one that
    /// the stack does not create. `limit` is the maximum length of the name.
    fn identity(&self, key: &str, limit: usize, fields: &mut Fields) -> Result<(String, bool), Status> {
        let mut name = fields.text("name")?;
        let is_external = match fields.get("external") {
            // The older syntax `external: {name: NAME}` both marks the object as external and names it.
            Some(node) if matches!(node.value, Value::Map(_)) => {
                let external_name = fields::read(node, |fields| fields.text("name"))?;
                if name.is_empty() {
                    name = external_name;
                } else if !external_name.is_empty() {
                    return Err(node.error("name and external.name are both given").with_hint("keep name"));
                }
                true
            }
            Some(node) => node.boolean()?,
            None => false,
        };
        if name.is_empty() {
            name = if is_external { key.to_owned() } else { self.fitted(self.scoped(key), limit) };
        }
        Ok((name, is_external))
    }
}

/// A top-level secret or config as the file declares it.
struct DataDeclaration<'a> {
    /// The object's name in the swarm.
    name: String,
    is_external: bool,
    labels: BTreeMap<String, String>,
    template_driver: Option<String>,
    /// Each key that says where the data comes from, such as `file`, with the key's value.
    sources: Vec<(&'static str, &'a Node)>,
}

fn check_total(data_bytes: usize, at: &Node) -> Result<(), Status> {
    if data_bytes <= MAX_DATA_BYTES {
        return Ok(());
    }
    let why = format!("the secrets and configs of a stack hold at most {} MiB", MAX_DATA_BYTES >> 20);
    Err(at.error(why).with_hint("declare a file once, and name it in each service"))
}

/// Returns the keys that can say where the data of a secret or config comes from. Only a config can have `content`.
fn allowed_source_keys(kind: Kind) -> &'static [&'static str] {
    if kind == Kind::Config { &["file", "environment", "content"] } else { &["file", "environment"] }
}

/// Switches IPv6 off in `spec`, and removes its IPv6 subnets. Returns whether `spec` had asked for IPv6 in either way.
fn remove_ipv6(spec: &mut NetworkSpec) -> bool {
    let had_ipv6_flag = spec.ipv6;
    spec.ipv6 = false;
    let Some(ipam) = &mut spec.ipam else { return had_ipv6_flag };

    let is_ipv6 = |config: &IpamConfig| config.subnet.contains(':');
    let had_ipv6_subnet = ipam.configs.iter().any(is_ipv6);
    ipam.configs.retain(|config| !is_ipv6(config));
    if *ipam == Ipam::default() {
        spec.ipam = None;
    }
    had_ipv6_flag || had_ipv6_subnet
}

fn driver(fields: &mut Fields) -> Result<Driver, Status> {
    Ok(Driver { name: fields.text("driver")?, options: fields.pairs("driver_opts")? })
}

fn ipam(fields: &mut Fields) -> Result<Ipam, Status> {
    let config = |fields: &mut Fields| {
        Ok(IpamConfig {
            subnet: fields.text("subnet")?,
            range: fields.text("ip_range")?,
            gateway: fields.text("gateway")?,
            reserved: fields.pairs("aux_addresses")?,
            ..IpamConfig::default()
        })
    };
    // The driver `default` gets an empty name, which is how the Docker API stores it.
    let mut name = fields.text("driver")?;
    if name == "default" {
        name.clear();
    }
    Ok(Ipam {
        driver: Driver { name, options: fields.pairs("options")? },
        configs: fields.list("config", |item| fields::read(item, config))?,
    })
}

pub const EMPTY_TEMPLATE: &str = r#"{{""}}"#;
const MAX_DATA_BYTES: usize = 256 << 20;
