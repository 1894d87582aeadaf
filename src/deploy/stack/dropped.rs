//! Finds the settings that restrict a service, and that the conversion drops. `misread` refuses them.
//!
//! Two kinds of ignored keys only get a warning. One kind grants something, such as `pid: host`, so the service is more
//! isolated without it. The other kind limits a resource, such as `cpuset`, and nothing leaks without it.

use super::misread::{MisreadValue, Reading};
use super::node::Node;
use super::{Project, ServiceDefinition};
use skep_base::types::workload::network::HOST_NETWORK;
use skep_base::types::workload::tunnel;
use skep_manager::settings::restrictions::{self, Restriction};

/// Returns the dropped restrictions of `service`, whose mapping is `node`, and those of its networks.
pub(super) fn find(project: &Project, node: &Node, service: &ServiceDefinition) -> Vec<MisreadValue> {
    let mut found = Found { service: &service.spec.annotations.name, values: Vec::new() };
    found.add_namespaces(node);
    if service.is_compose {
        found.add_addresses_on_host_network(node);
    } else {
        found.add_keys_of_compose(node);
    }
    for Restriction { setting, hint } in restrictions::of_service(&service.spec) {
        let why = format!("{setting} would have no effect");
        found.add(node, &setting, why, &hint, Reading::Restriction(setting.clone()));
    }

    let uses_default = node.entries_of("networks").next().is_none() && !service.networks.is_empty();
    for (key, network) in project.root.entries_of("networks") {
        if (uses_default && key == "default") || node.entries_of("networks").any(|(used, _)| used == key) {
            found.add_network(key, network);
        }
    }
    found.values
}

/// The dropped restrictions of one service.
struct Found<'a> {
    service: &'a str,
    values: Vec<MisreadValue>,
}

impl Found<'_> {
    fn add(&mut self, at: &Node, setting: &str, why: impl Into<String>, hint: &str, reading: Reading) {
        self.values.push(MisreadValue {
            location: at.location.clone(),
            service: Some(self.service.to_owned()),
            name: format!("{} {setting}", self.service),
            why: why.into(),
            hint: hint.to_owned(),
            reading,
        });
    }

    /// Adds the keys that only Compose's dialect applies.
    fn add_keys_of_compose(&mut self, service: &Node) {
        const WHY: &str = "a plain `stack deploy` would drop this restriction";
        const HINT: &str = "add --compose, or delete the key";
        if let Some(mode) = service.get("network_mode") {
            let text = mode.text().unwrap_or_default();
            if text == "none" {
                self.add(mode, "network_mode", WHY, HINT, Reading::OnlyOfCompose);
            } else if text.starts_with("service:") || text.starts_with("container:") {
                let why = "a task cannot share the network of another, so its traffic would take its own way out";
                self.add(mode, "network_mode", why, "delete the key", Reading::Hidden);
            }
        }
        for option in service.get("security_opt").into_iter().flat_map(items) {
            if let Some(name) = confining_option(option) {
                self.add(option, &format!("security_opt {name:.40}"), WHY, HINT, Reading::OnlyOfCompose);
            }
        }
        // Without its tmpfs, a directory is on the node's disk, has no limit, and can hold programs.
        if let Some(mount) = service.get("tmpfs").into_iter().flat_map(items).next() {
            let target = mount.text().unwrap_or_default().split(':').next().unwrap_or_default();
            let hint = format!("write `{{type: tmpfs, target: {target:.200}}}` under volumes, {HINT}");
            self.add(mount, "tmpfs", WHY, &hint, Reading::OnlyOfCompose);
        }
    }

    /// Adds the keys that ask for more isolation than every container has. Neither dialect applies them.
    fn add_namespaces(&mut self, service: &Node) {
        for key in ["userns_mode", "ipc", "cgroup", "cgroupns_mode"] {
            let Some(node) = service.get(key) else { continue };
            let isolates = match (key, node.text().unwrap_or_default()) {
                ("userns_mode", mode) => !["", "host"].contains(&mode),
                ("ipc", mode) => mode == "none",
                (_, mode) => mode == "private",
            };
            if isolates {
                self.add(node, key, "skep cannot apply this restriction", "delete the key", Reading::Hidden);
            }
        }
    }

    /// Adds the address of a port on the network `host`, where the program listens wherever it wants.
    fn add_addresses_on_host_network(&mut self, service: &Node) {
        if service.get("network_mode").is_none_or(|mode| mode.text().ok() != Some(HOST_NETWORK)) {
            return;
        }
        for address in service.items_of("ports").iter().filter_map(|port| port.get("host_ip")) {
            if !["", "0.0.0.0", "::", "[::]"].contains(&address.text().unwrap_or_default()) {
                let why = "on the network host, a port cannot be limited to an address";
                let hint = "delete `network_mode`; or delete `ports`, and let the program listen at that address";
                self.add(address, "host_ip", why, hint, Reading::Hidden);
            }
        }
    }

    /// Adds the settings of the top-level network `key`.
    fn add_network(&mut self, key: &str, network: &Node) {
        let is_true = |node: &&Node| node.boolean().unwrap_or(false);
        if network.get("external").is_some_and(|external| external.map().is_ok() || is_true(&external)) {
            let mut options = network.entries_of("driver_opts");
            let encrypted = options.find(|(name, _)| *name == tunnel::OPTION).map(|(_, node)| node);
            let encrypted = encrypted.filter(|node| node.text().ok() != Some("false"));
            for node in network.get("internal").filter(is_true).into_iter().chain(encrypted) {
                let why = "the stack does not create an external network, so it cannot apply this restriction";
                let hint = "check the network with `skep network inspect`, and delete the key";
                self.add(node, &format!("{key} {}", node.location.key), why, hint, Reading::Hidden);
            }
            return;
        }
        for (name, node) in network.entries_of("driver_opts") {
            if let Some(Restriction { setting, hint }) =
                restrictions::of_network_option(name, node.text().unwrap_or_default())
            {
                let why = "an overlay network cannot apply this restriction";
                self.add(node, &format!("{key} {setting}"), why, &hint, Reading::Hidden);
            }
        }
    }
}

/// Returns the items of a list. A single value counts as a list of one.
fn items(node: &Node) -> &[Node] {
    if node.is_empty_text() { &[] } else { node.list().unwrap_or(std::slice::from_ref(node)) }
}

/// Returns the name of an item of `security_opt`, unless the item lifts a restriction or names a default.
fn confining_option(item: &Node) -> Option<&str> {
    // YAML reads `no-new-privileges: true` as a mapping.
    let (name, value) = match item.map().ok().and_then(|map| map.first_key_value()) {
        Some((name, value)) => (name.as_str(), value.text().unwrap_or_default()),
        None => {
            let text = item.text().ok()?;
            text.split_once([':', '=']).unwrap_or((text, "true"))
        }
    };
    let is_harmless = ["unconfined", "disable", "false", "builtin", "docker-default"].contains(&value.trim());
    (!is_harmless).then_some(name)
}
