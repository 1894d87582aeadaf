//! Applies the flags that add to lists and remove from them.

use std::collections::BTreeMap;

use super::flags::{Additions, Removals};
use super::{container_of, edit, edit_access, routes};
use skep_base::sys::order::Order as _;
use skep_base::types::ObjectId;
use skep_base::types::object::{
    ConfigReference, ContainerSpec, DnsConfig, EndpointSpec, FileTarget, GenericResource, Placement,
    ResourceRequirements, ResourceReservations, SecretReference, ServiceSpec,
};
use skep_deploy::command::environment::{self, name_of};
use skep_deploy::command::exit::Failure;
use skep_deploy::syntax::ports::Ports;
use skep_deploy::syntax::values::{self, FileReference};
use skep_manager::settings::limits;

impl<const UPDATE: bool> Additions<UPDATE> {
    /// Reads the variables of `--env-file` and `--env`. This is no part of [`Self::apply`], which may run several
    /// times, because standard input can be read only once.
    pub(super) fn variables(&self, warnings: &mut Vec<String>) -> Result<Vec<String>, Failure> {
        environment::variables(&self.env_file, &self.env, warnings)
    }

    /// Adds the entries of the flags to `spec`. `variables` is the result of [`Self::variables`].
    pub(super) fn apply(&self, spec: &mut ServiceSpec, variables: &[String]) -> Result<(), Failure> {
        limits::check_port_count(self.publish.iter().map(Ports::count).sum())?;
        spec.annotations.labels.extend(self.label.iter().cloned());
        routes::check_guards(&spec.annotations.labels, &self.route)?;
        routes::add(&mut spec.annotations.labels, &self.route);
        edit_access(spec, |access| {
            for device in &self.device {
                access.add(device.clone());
            }
        });
        edit(&mut spec.endpoint, EndpointSpec::default(), |endpoint| {
            let ports = self.publish.iter().flat_map(Ports::iter).collect();
            replace(&mut endpoint.ports, ports, |old, new| {
                let is_taken = new.published_port != 0 && old.published_port == new.published_port;
                old == new || (is_taken && old.protocol == new.protocol)
            });
        });
        edit(&mut spec.task.placement, Placement::default(), |placement| {
            merge(&mut placement.constraints, &self.constraint, |text| without_spaces(text));
            merge(&mut placement.preferences, &self.placement_pref, String::clone);
        });
        edit(&mut spec.task.resources, ResourceRequirements::default(), |resources| {
            edit(&mut resources.reservations, ResourceReservations::default(), |reservations| {
                merge(&mut reservations.generic, &self.generic_resource, |resource| kind_of(resource).to_owned());
            });
        });
        let container = container_of(spec)?;
        merge(&mut container.env, variables, |variable| name_of(variable).to_owned());
        self.apply_files(container);
        self.apply_to_container(container);
        Ok(())
    }

    /// Returns a warning for each name of `--host-add` that also keeps another address.
    pub(super) fn host_warnings(&self, container: &ContainerSpec) -> Vec<String> {
        let warning = |(name, line): (&str, &String)| {
            let old = line.split_whitespace().next().unwrap_or_default();
            format!(
                "--host-add: {name} keeps the address {old}, after the new one; `--host-rm {name}:{old}` removes it"
            )
        };
        self.other_addresses(container).map(warning).collect()
    }

    /// Returns the stored lines of the hosts file that give a name of `--host-add` another address of the same IP
    /// version. Each line comes with that name.
    fn other_addresses<'a>(&'a self, container: &'a ContainerSpec) -> impl Iterator<Item = (&'a str, &'a String)> {
        let stored = container.hosts.iter().filter(|line| !self.host.contains(line));
        stored.filter_map(|line| Some((self.name_with_other_address(line)?, line)))
    }

    /// Returns the first name of `--host-add` to which this line of a hosts file gives another address.
    fn name_with_other_address(&self, line: &str) -> Option<&str> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let (old_address, names) = words.split_first()?;
        for added in &self.host {
            let Some((address, name)) = added.split_once(' ') else { continue };
            let is_same_version = address.contains(':') == old_address.contains(':');
            if address != *old_address && is_same_version && names.contains(&name) {
                return Some(name);
            }
        }
        None
    }

    /// Adds the secrets, configs and mounts. A new reference has the id 0, and the leader finds its secret or config by
    /// name.
    fn apply_files(&self, container: &mut ContainerSpec) {
        let secret = |FileReference { source, target }| SecretReference {
            secret_id: ObjectId(0),
            secret_name: source,
            target: Some(target),
        };
        let config = |FileReference { source, target }| ConfigReference {
            config_id: ObjectId(0),
            config_name: source,
            target: Some(target),
        };
        let path = |target: &Option<FileTarget>| target.as_ref().map(|target| target.name.clone());
        let secrets = self.secret.iter().cloned().map(secret).collect();
        replace(&mut container.secrets, secrets, |old, new| path(&old.target) == path(&new.target));
        let configs = self.config.iter().cloned().map(config).collect();
        replace(&mut container.configs, configs, |old, new| path(&old.target) == path(&new.target));
        replace(&mut container.mounts, self.mount.clone(), |old, new| old.target == new.target);
    }

    fn apply_to_container(&self, container: &mut ContainerSpec) {
        container.labels.extend(self.container_label.iter().cloned());
        container.sysctls.extend(self.sysctl.iter().cloned());
        merge(&mut container.ulimits, &self.ulimit, |ulimit| ulimit.name.clone());
        merge(&mut container.groups, &self.group, String::clone);
        merge(&mut container.hosts, &self.host, String::clone);
        // The outdated lines move to the end, because most programs use the first line that has a name.
        let outdated: Vec<_> = self.other_addresses(container).map(|(_, line)| line.clone()).collect();
        container.hosts.order_by_key(|line| outdated.contains(line));
        edit(&mut container.dns, DnsConfig::default(), |dns| {
            let servers: Vec<String> = self.dns.iter().map(ToString::to_string).collect();
            merge(&mut dns.nameservers, &servers, String::clone);
            merge(&mut dns.options, &self.dns_option, String::clone);
            merge(&mut dns.search, &self.dns_search, String::clone);
        });
        let added = &mut container.capability_add;
        let dropped = &mut container.capability_drop;
        // A capability that is both added and dropped is added, as in `EffectiveCapAddCapDrop` of Docker's command
        // line.
        let drops = self.cap_drop.iter().filter(|name| !self.cap_add.contains(name));
        change_capabilities(dropped, added, drops);
        change_capabilities(added, dropped, self.cap_add.iter());
    }
}

/// Applies `--cap-add` or `--cap-drop`. A name that is in the `opposite` list is removed from it, and any other name is
/// added to `list`. The name `RESET` empties `list`.
fn change_capabilities<'a>(
    list: &mut Vec<String>,
    opposite: &mut Vec<String>,
    names: impl Iterator<Item = &'a String>,
) {
    for name in names {
        if name == "RESET" {
            list.clear();
        } else if opposite.contains(name) {
            opposite.retain(|other| other != name);
        } else if !list.contains(name) {
            list.push(name.clone());
        }
    }
}

impl Removals {
    /// Removes the entries that the flags name from `spec`. Returns a warning for each flag that has removed nothing.
    pub(super) fn apply(&self, spec: &mut ServiceSpec) -> Result<Vec<String>, Failure> {
        let mut remover = Remover::default();
        remover.keys("label", &mut spec.annotations.labels, &self.label_rm);
        for route in &self.route_rm {
            if !routes::remove(&mut spec.annotations.labels, route) {
                remover.warn("route", route);
            }
        }
        edit_access(spec, |access| {
            remover.entries("device", &mut access.devices, &self.device_rm, |old, path| {
                old.source == path || old.target == path
            });
        });
        edit(&mut spec.endpoint, EndpointSpec::default(), |endpoint| {
            for ports in &self.publish_rm {
                let hint = format!("{} (a port is named by its target and protocol)", ports.target_text());
                remover.entries("publish", &mut endpoint.ports, &[hint], |old, _| ports.contains(old));
            }
        });
        edit(&mut spec.task.placement, Placement::default(), |placement| {
            let is_same = |old: &String, name: &str| without_spaces(old) == without_spaces(name);
            remover.entries("constraint", &mut placement.constraints, &self.constraint_rm, is_same);
            remover.entries("placement-pref", &mut placement.preferences, &self.placement_pref_rm, is_same);
        });
        edit(&mut spec.task.resources, ResourceRequirements::default(), |resources| {
            edit(&mut resources.reservations, ResourceReservations::default(), |reservations| {
                let is_same = |old: &GenericResource, name: &str| kind_of(old) == name_of(name);
                remover.entries("generic-resource", &mut reservations.generic, &self.generic_resource_rm, is_same);
            });
        });
        self.apply_to_container(container_of(spec)?, &mut remover);
        Ok(remover.warnings)
    }

    fn apply_to_container(&self, container: &mut ContainerSpec, remover: &mut Remover) {
        remover.entries("env", &mut container.env, &self.env_rm, |old, name| name_of(old) == name_of(name));
        remover.entries("secret", &mut container.secrets, &self.secret_rm, |old, name| old.secret_name == name);
        remover.entries("config", &mut container.configs, &self.config_rm, |old, name| old.config_name == name);
        remover.entries("mount", &mut container.mounts, &self.mount_rm, |old, path| old.target == path);
        remover.entries("ulimit", &mut container.ulimits, &self.ulimit_rm, |old, name| old.name == name_of(name));
        remover.entries("group", &mut container.groups, &self.group_rm, |old, name| old == name);
        remover.keys("container-label", &mut container.labels, &self.container_label_rm);
        remover.keys("sysctl", &mut container.sysctls, &self.sysctl_rm);
        for host in &self.host_rm {
            if !remove_host(&mut container.hosts, host) {
                remover.warn("host", host);
            }
        }
        edit(&mut container.dns, DnsConfig::default(), |dns| {
            remover.entries("dns", &mut dns.nameservers, &self.dns_rm, |old, name| old == name);
            remover.entries("dns-option", &mut dns.options, &self.dns_option_rm, |old, name| old == name);
            remover.entries("dns-search", &mut dns.search, &self.dns_search_rm, |old, name| old == name);
        });
    }
}

/// Removes entries from lists and maps, and collects a warning for each flag that matches no entry.
#[derive(Default)]
struct Remover {
    warnings: Vec<String>,
}

impl Remover {
    fn entries<T>(&mut self, flag: &str, list: &mut Vec<T>, names: &[String], matches: impl Fn(&T, &str) -> bool) {
        for name in names {
            if list.extract_if(.., |entry| matches(entry, name)).count() == 0 {
                self.warn(flag, name);
            }
        }
    }

    fn keys(&mut self, flag: &str, map: &mut BTreeMap<String, String>, keys: &[String]) {
        for key in keys {
            if map.remove(name_of(key)).is_none() {
                self.warn(flag, key);
            }
        }
    }

    fn warn(&mut self, flag: &str, name: &str) {
        self.warnings.push(format!("--{flag}-rm {name}: the service has no such entry"));
    }
}

/// Adds entries to `list` one by one. An entry takes the place of an earlier one with the same key.
fn merge<T: Clone>(list: &mut Vec<T>, entries: &[T], key: impl Fn(&T) -> String) {
    let mut places: BTreeMap<String, usize> = list.iter().map(&key).zip(0..).collect();
    for entry in entries {
        let place = *places.entry(key(entry)).or_insert(list.len());
        match list.get_mut(place) {
            Some(old) => old.clone_from(entry),
            None => list.push(entry.clone()),
        }
    }
}

/// Adds entries to `list`, each in place of the stored entries that it clashes with. New entries that clash with each
/// other are all kept, so that the leader refuses them.
fn replace<T>(list: &mut Vec<T>, entries: Vec<T>, clash: impl Fn(&T, &T) -> bool) {
    let successors: Vec<Option<usize>> =
        list.iter().map(|old| entries.iter().position(|new| clash(old, new))).collect();
    let mut unplaced: Vec<Option<T>> = entries.into_iter().map(Some).collect();

    // A new entry takes the position of the old one, because the order matters: `$PORT` is the first port.
    for (old, successor) in std::mem::take(list).into_iter().zip(successors) {
        match successor {
            None => list.push(old),
            Some(index) => list.extend(unplaced[index].take()),
        }
    }
    list.extend(unplaced.into_iter().flatten());
}

/// Removes `NAME` or `NAME:IP` from the lines of a hosts file, each of which may have several names. Returns false if
/// no line had it.
fn remove_host(lines: &mut Vec<String>, host: &str) -> bool {
    let entry = values::host(host).unwrap_or_default();
    let (address, name) = entry.split_once(' ').map_or((None, host), |(address, name)| (Some(address), name));
    let mut is_found = false;
    lines.retain_mut(|line| {
        let mut words: Vec<&str> = line.split_whitespace().collect();
        let has_name = words.iter().skip(1).any(|word| *word == name);
        if !has_name || address.is_some_and(|address| address != words[0]) {
            return true;
        }
        is_found = true;
        words.retain(|word| *word != name);
        let has_names = words.len() > 1;
        *line = words.join(" ");
        has_names
    });
    is_found
}

fn kind_of(resource: &GenericResource) -> &str {
    let (GenericResource::Discrete { kind, .. } | GenericResource::Named { kind, .. }) = resource;
    kind
}

fn without_spaces(text: &str) -> String {
    text.split_whitespace().collect()
}
