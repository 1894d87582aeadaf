//! What tasks will need of the machine. Nothing here fails an installation: a node without containers still runs processes.

use std::path::Path;

use super::options::Flags;

/// A warning for each thing that is missing. `exists` tests a path.
pub fn warnings(flags: &Flags, exists: impl Fn(&Path) -> bool) -> Vec<String> {
    let socket = flags.get("engine-socket").map(|path| path.trim_start_matches("unix://"));
    let kind = flags.get("containers").unwrap_or("auto").to_ascii_lowercase();
    let is_off = kind == "none" || socket == Some("none") && kind != "builtin";
    if is_off || flags.get("executor").is_some_and(|names| !names.contains("docker")) {
        return Vec::new();
    }
    let has = |program: &str| SERVICE_PATH.iter().any(|dir| exists(&Path::new(dir).join(program)));
    let has_runtime = has("crun") || has("runc");
    let remedy = match socket {
        _ if kind == "builtin" => (!has_runtime).then_some("install the package crun or runc"),
        Some(path) => (!exists(Path::new(path))).then_some("start the engine that --engine-socket names"),
        None if ["/run/docker.sock", "/run/podman/podman.sock"].iter().any(|it| exists(Path::new(it))) => None,
        None if has("dockerd") => Some("run `systemctl enable --now docker`"),
        None if has("podman") => Some("run `systemctl enable --now podman.socket`"),
        None if kind == "engine" => Some("install the package docker.io or podman"),
        None => (!has_runtime).then_some("install the package crun or runc, and run `systemctl restart skep`"),
    };
    let engine = remedy.map(|remedy| format!("this node cannot run containers yet: {remedy}"));
    let missing = [("ip", "iproute2"), ("nft", "nftables")].into_iter().filter(|(program, _)| !has(program));
    let programs = missing.map(|(program, package)| {
        format!("the networks of containers need the program `{program}`: install the package {package}")
    });
    engine.into_iter().chain(programs).collect()
}

/// Where systemd has a service look for programs.
const SERVICE_PATH: [&str; 6] = ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_missing_is_named_with_its_remedy() {
        let check = |flags: &Flags, present: &[&str]| {
            let said = warnings(flags, |path| present.iter().any(|name| path.ends_with(name)));
            said.iter().filter_map(|text| text.rsplit(' ').next()).collect::<Vec<_>>().join(" ")
        };
        let mut flags = Flags::default();
        assert_eq!(check(&flags, &[]), "skep` iproute2 nftables");
        assert_eq!(check(&flags, &["crun", "ip", "nft"]), "");
        assert_eq!(check(&flags, &["podman", "ip", "nft"]), "podman.socket`");
        assert_eq!(check(&flags, &["docker.sock", "ip", "nft"]), "");
        flags.set("containers", Some("builtin"));
        assert_eq!(check(&flags, &["docker.sock", "ip", "nft"]), "runc");
        flags.set("executor", Some("process"));
        assert_eq!(check(&flags, &[]), "");
    }
}
