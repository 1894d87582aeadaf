//! Names the file servers of a task's volumes. A mount, and a program that uses one, hangs without an error while the server is silent.

use std::collections::BTreeMap;

use crate::base::types::object::{Mount, MountKind, Task};

/// The end of a reason for a task that takes long to start or to stop. Empty if none of its volumes has a server.
pub fn suspected_servers(task: &Task) -> String {
    let suspect = |mount: &Mount| {
        let MountKind::Volume(volume) = &mount.kind else { return None };
        let server = server(&volume.driver.as_ref()?.options)?;
        let name = if mount.source.is_empty() { &mount.target } else { &mount.source };
        Some(format!("; volume {name} may be waiting for its server {server:.80}"))
    };
    task.spec.container().iter().flat_map(|container| &container.mounts).filter_map(suspect).collect()
}

/// From the options of the `local` driver. Everybody who may list tasks reads it, so it has no login.
fn server(options: &BTreeMap<String, String>) -> Option<&str> {
    let [kind, device, words] = ["type", "device", "o"].map(|key| options.get(key).map_or("", String::as_str));
    let of_device = match kind {
        "nfs" | "nfs4" => device.split_once(":/").map(|(host, _)| host),
        "cifs" | "smb3" => device.strip_prefix("//").and_then(|rest| rest.rsplit('@').next()?.split('/').next()),
        _ => return None,
    };
    words.split(',').find_map(|word| word.strip_prefix("addr=")).or(of_device).filter(|host| !host.is_empty())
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
