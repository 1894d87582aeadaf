//! Lists the volumes and paths in which a project's services keep data. A caller can load the same files in two ways,
//! and compare the two lists.

use std::collections::{BTreeMap, BTreeSet};

use super::Project;
use super::expand::child;
use super::merge::text;
use super::node::{Node, Value};

/// Identifies one mount of one service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MountPoint {
    /// The service's key under `services`.
    pub service: String,
    pub target: String,
    is_bind: bool,
}

impl Project {
    /// Returns the source of each mount that can hold data: the name of a named volume, or the path of a writable bind
    /// mount.
    pub fn sources(&self, stack: &str) -> BTreeMap<MountPoint, String> {
        let mut sources = BTreeMap::new();
        for (service_key, service) in self.root.entries_of("services") {
            for mount in service.items_of("volumes") {
                let is_read_only = match mount.get("read_only") {
                    Some(flag) => flag.boolean().unwrap_or(false),
                    None => false,
                };
                let source = match (text(mount, "type"), text(mount, "source")) {
                    (_, "") => continue,
                    ("volume", volume_key) => self.volume_name(stack, volume_key),
                    ("bind", path) if !is_read_only => path.to_owned(),
                    _ => continue,
                };
                sources.insert(MountPoint::of(service_key, mount), source);
            }
        }
        sources
    }

    /// Changes the source of one of the mounts that [`Self::sources`] lists. For a volume, it changes the top-level
    /// `name`, which affects all services that mount the volume.
    pub fn set_source(&mut self, point: &MountPoint, source: &str) {
        let Some(source_node) = self.source_node(point) else { return };
        let new_source = source_node.with_text(source);
        if point.is_bind {
            *source_node = new_source;
        } else {
            // The source of a volume mount is the key of a top-level volume, which gets the new name.
            let volume_key = source_node.text().unwrap_or_default().to_owned();
            self.set_volume_name(&volume_key, new_source);
        }
    }

    /// Returns the value of the key `source` in the mount at `point`. If several mounts match, the last one counts.
    fn source_node(&mut self, point: &MountPoint) -> Option<&mut Node> {
        let services = child(&mut self.root, "services")?;
        let service = child(services, &point.service)?;
        let mount_list = child(service, "volumes")?;
        let Value::List(mounts) = &mut mount_list.value else { return None };
        let mount = mounts.iter_mut().rfind(|mount| MountPoint::of(&point.service, mount) == *point)?;
        child(mount, "source")
    }

    /// Sets the `name` of the top-level volume `volume_key`, if the files declare that volume.
    fn set_volume_name(&mut self, volume_key: &str, name: Node) {
        let Some(Node { value: Value::Map(volumes), .. }) = child(&mut self.root, "volumes") else { return };
        let Some(volume) = volumes.get_mut(volume_key) else { return };
        let mut fields = volume.map().cloned().unwrap_or_default();

        // The old form `external: {name: ...}` becomes `external: true`, because its name would conflict with `name`.
        if let Some(external) = fields.get_mut("external")
            && external.map().is_ok()
        {
            *external = external.with_plain(true);
        }
        fields.insert("name".to_owned(), name);
        volume.value = Value::Map(fields);
    }

    /// Returns two names for each external volume: its real name, and `STACK_KEY`. The volume would have the second
    /// name if it were not external.
    pub fn external_volumes(&self, stack: &str) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        for (key, volume) in self.root.entries_of("volumes") {
            if external_setting(volume).is_some() {
                names.insert(self.volume_name(stack, key));
                names.insert(format!("{stack}_{key}"));
            }
        }
        names
    }

    /// Returns the name in the swarm of the top-level volume `key`.
    fn volume_name(&self, stack: &str, key: &str) -> String {
        let default_name = format!("{stack}_{key}");
        let Some(volumes) = self.root.get("volumes") else { return default_name };
        let Some(volume) = volumes.get(key) else { return default_name };
        let written_name = text(volume, "name");
        if !written_name.is_empty() {
            return written_name.to_owned();
        }

        let Some(external) = external_setting(volume) else { return default_name };
        // The old form `external: {name: ...}` can give the name too.
        let external_name = text(external, "name");
        if external_name.is_empty() { key.to_owned() } else { external_name.to_owned() }
    }
}

/// Returns the value of the key `external` in a top-level volume, or `None` if the volume is not external.
fn external_setting(volume: &Node) -> Option<&Node> {
    let setting = volume.get("external")?;
    // The old form `external: {name: ...}` is not a boolean, and counts as true.
    let is_external = setting.boolean().unwrap_or(true);
    is_external.then_some(setting)
}

impl MountPoint {
    fn of(service: &str, mount: &Node) -> Self {
        let service = service.to_owned();
        let target = text(mount, "target").to_owned();
        Self { service, target, is_bind: text(mount, "type") == "bind" }
    }
}
