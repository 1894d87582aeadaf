//! Describes everything that a task mounts from a disk or a file server, whether or not it can have a claim.

use std::collections::BTreeMap;

use super::expanded_name;
use super::tied::overlap;
use skep_base::template::NodeFields;
use skep_base::types::object::{Annotations, Driver, Mount, MountKind, Task};
pub use skep_base::types::workload::volumes::system::{device_of, host_path};
use skep_base::types::workload::volumes::{STACK_LABEL, path_name};

/// Returns each volume and bind mount of a task, with the name that its claim would have. The name of an anonymous
/// volume is `SERVICE at TARGET`.
pub fn of(task: &Task) -> impl Iterator<Item = (String, &Mount)> {
    let service = &task.service_annotations;
    task.spec.container().into_iter().flat_map(|it| &it.mounts).filter_map(move |mount| {
        let name = match mount.kind {
            MountKind::Bind(_) => {
                let stack = service.labels.get(STACK_LABEL);
                stack.map_or_else(|| mount.source.clone(), |stack| path_name(stack, &mount.source))
            }
            MountKind::Volume(_) if mount.source.is_empty() => format!("{} at {}", service.name, mount.target),
            MountKind::Volume(_) if mount.source.contains(".Node.") => mount.source.clone(),
            MountKind::Volume(_) | MountKind::Cluster => expanded_name(task, &NodeFields::default(), mount)?.into(),
            MountKind::Tmpfs(_) | MountKind::Npipe => return None,
        };
        Some((name, mount))
    })
}

/// Returns whether a task on the claim's node can change the claim's data, also through a path above or below it.
pub fn can_write(task: &Task, claim: &str) -> bool {
    of(task).any(|(name, mount)| !mount.read_only && (name == claim || overlap(&name, claim)))
}

/// Returns the service's stack if that stack owns the mounted volume, and the volume has no special driver or options.
///
/// A volume that a stack declares has the stack's label, and an external volume has none. A volume that `--compose`
/// names after its service has no label either, and is recognised by its name.
pub fn stack<'a>(service: &'a Annotations, mount: &Mount) -> Option<&'a str> {
    let stack = service.labels.get(STACK_LABEL)?;
    let MountKind::Volume(volume) = &mount.kind else { return None };
    let belongs_to_stack = match volume.labels.get(STACK_LABEL) {
        Some(label) => label == stack,
        None => mount.source.strip_prefix(&service.name).is_some_and(|rest| rest.starts_with('.')),
    };
    if belongs_to_stack && volume.driver.as_ref().is_none_or(is_plain) { Some(stack) } else { None }
}

/// Returns whether a volume with this driver is just a directory in the node's store.
pub fn is_plain(Driver { name, options }: &Driver) -> bool {
    ["", "local"].contains(&name.as_str()) && options.is_empty()
}

/// Returns the value to store in `Claim::stack` when `task` is the first task that runs with the volume `name`.
///
/// The value is `None` for a task outside any stack, and empty if the volume does not belong to the task's stack.
pub(super) fn claimant(task: &Task, name: &str) -> Option<String> {
    let (_, mount) = of(task).find(|(own, mount)| own == name && matches!(mount.kind, MountKind::Volume(_)))?;
    let service = &task.service_annotations;
    if !service.labels.contains_key(STACK_LABEL) {
        return None;
    }
    Some(stack(service, mount).unwrap_or_default().to_owned())
}

/// Returns text such as "; volume data may be waiting for its server nas". The caller appends it to the reason why a
/// task is slow to start or to stop. The text is empty if none of the task's volumes is on a file server.
///
/// While a server does not answer, mounting its share hangs without an error, and so does a program that uses the
/// share.
pub fn suspected_servers(task: &Task) -> String {
    let suspect = |mount: &Mount| {
        let MountKind::Volume(volume) = &mount.kind else { return None };
        let server = server(&volume.driver.as_ref()?.options)?;
        let name = if mount.source.is_empty() { &mount.target } else { &mount.source };
        Some(format!("; volume {name} may be waiting for its server {server:.80}"))
    };
    task.spec.container().iter().flat_map(|container| &container.mounts).filter_map(suspect).collect()
}

/// Returns the server and the share of a volume on a file server, whichever name the volume has.
pub fn export(mount: &Mount) -> Option<String> {
    let MountKind::Volume(volume) = &mount.kind else { return None };
    let options = &volume.driver.as_ref()?.options;
    let device = options.get("device")?;
    let share = match device.strip_prefix("//") {
        Some(rest) => rest.rsplit('@').next()?.split_once('/')?.1,
        None => device.split_once(":/")?.1,
    };
    Some(format!("{}:/{share}", server(options)?))
}

/// Returns the host of an NFS or SMB server, from the options of the `local` driver. A login is stripped, because
/// everybody who may list tasks can read the result.
fn server(options: &BTreeMap<String, String>) -> Option<&str> {
    let option = |key: &str| options.get(key).map_or("", String::as_str);
    let device = option("device");
    let host_in_device = match option("type") {
        // The device is `HOST:/EXPORT`.
        "nfs" | "nfs4" => device.split_once(":/").map(|(host, _)| host),
        // The device is `//[LOGIN@]HOST/SHARE`.
        "cifs" | "smb3" => device.strip_prefix("//").and_then(|rest| rest.rsplit('@').next()?.split('/').next()),
        _ => return None,
    };
    let address = option("o").split(',').find_map(|word| word.strip_prefix("addr="));
    address.or(host_in_device).filter(|host| !host.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_server_comes_from_the_address_or_the_device() {
        let check = |values: [&str; 3]| {
            let options = ["type", "device", "o"].map(str::to_owned).into_iter().zip(values.map(str::to_owned));
            server(&options.collect()).map(str::to_owned)
        };
        assert_eq!(check(["nfs", ":/export", "rw,addr=10.0.0.9"]).as_deref(), Some("10.0.0.9"));
        assert_eq!(check(["nfs4", "nas:/export", ""]).as_deref(), Some("nas"));
        assert_eq!(check(["cifs", "//me:se/cret@nas/share", "password=x"]).as_deref(), Some("nas"));
        assert_eq!([check(["none", "/srv", "bind"]), check(["nfs", ":/export", ""])], [None, None]);
    }
}
