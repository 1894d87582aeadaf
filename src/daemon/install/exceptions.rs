//! Files that make other programs of the machine leave skep alone.
//!
//! They are written also where the program is not installed, because it may come later.

use std::fs;
use std::path::Path;

use super::systemd::{self, systemctl};
use skep_base::sys::child::find_program;
use skep_deploy::command::exit::Failure;
use skep_worker::network::overlay::names::{BRIDGE_PREFIX, GATEWAY_PREFIX, PATCH_PREFIX, TUNNEL_PREFIX};

pub struct Exception {
    pub path: &'static str,
    settings: fn() -> String,
    /// Makes the program read the file, if it runs.
    pub reload: fn() -> Result<(), Failure>,
}

pub const ALL: [Exception; 3] = [
    Exception { path: "/etc/needrestart/conf.d/skep.conf", settings: needrestart, reload: || Ok(()) },
    // The first file that matches a link applies, and netplan's begin with 10.
    Exception { path: "/etc/systemd/network/00-skep.network", settings: networkd, reload: reload_networkd },
    Exception {
        path: "/etc/NetworkManager/conf.d/90-skep.conf",
        settings: network_manager,
        reload: reload_network_manager,
    },
];

impl Exception {
    pub fn text(&self) -> String {
        format!("# Written by `skep install`.\n{}", (self.settings)())
    }
}

fn needrestart() -> String {
    r"# A restart of these units would stop tasks, and skep-task-ID is a task. `skep install` upgrades them without one.
$nrconf{override_rc}{qr(^skep-(shim|shutdown|task-))} = 0;
"
    .to_owned()
}

fn networkd() -> String {
    format!("[Match]\nName={}\n\n[Link]\nUnmanaged=yes\n", LINKS.map(|prefix| format!("{prefix}*")).join(" "))
}

/// A section of its own, because `unmanaged-devices` is one list that the operator may have set.
fn network_manager() -> String {
    let devices = LINKS.map(|prefix| format!("interface-name:{prefix}*")).join(",");
    format!("[device-skep]\nmatch-device={devices}\nmanaged=0\n")
}

/// A reload also configures each link again whose file is newer than the last reload, and netplan rewrites its files often. So
/// there is none unless a present file could take skep's links. A later file needs a reload itself, which reads skep's too.
fn reload_networkd() -> Result<(), Failure> {
    let files = NETWORKD_DIRS.into_iter().flat_map(|dir| fs::read_dir(dir).into_iter().flatten().flatten());
    let is_other = |path: &Path| {
        path.extension().is_some_and(|it| it == "network") && !ALL.iter().any(|own| path == Path::new(own.path))
    };
    let mut texts = files.map(|file| file.path()).filter(|it| is_other(it)).flat_map(fs::read_to_string);
    match texts.any(|text| may_match_own_links(&text)) {
        true => reload("systemd-networkd.service", "networkctl", &["reload"]),
        false => Ok(()),
    }
}

/// Only the configuration files, and neither the connections nor DNS.
fn reload_network_manager() -> Result<(), Failure> {
    reload("NetworkManager.service", "nmcli", &["general", "reload", "conf"])
}

fn reload(unit: &str, program: &str, arguments: &[&str]) -> Result<(), Failure> {
    match find_program(program) {
        Ok(program) if systemctl(&["is-active", "--quiet", unit]).is_ok() => systemd::run(program, arguments).map(drop),
        _ => Ok(()),
    }
}

/// False only if the `[Match]` of a file of systemd.network(5) certainly excludes skep's links.
fn may_match_own_links(file: &str) -> bool {
    let lines = file.lines().map(str::trim).skip_while(|line| *line != "[Match]").skip(1);
    let settings: Vec<_> =
        lines.take_while(|line| !line.starts_with('[')).filter_map(|line| line.split_once('=')).collect();
    let may_be = |key: &str, starts: &[&str]| {
        let values = settings.iter().filter(|(name, _)| name.trim() == key);
        let patterns: Vec<_> = values.flat_map(|(_, value)| value.split_whitespace()).collect();
        let is_possible = |pattern: &&str| {
            let literal = pattern.split(['*', '?', '[', '!', '"', '\'']).next().unwrap_or_default();
            starts.iter().any(|start| start.starts_with(literal) || literal.starts_with(start))
        };
        patterns.is_empty() || patterns.iter().any(is_possible)
    };
    let kinds = ["veth", "bridge", "wireguard", "tun"];
    may_be("Name", &LINKS)
        && may_be("Type", &["ether", "bridge", "wireguard", "none"])
        && may_be("Driver", &kinds)
        && may_be("Kind", &kinds)
        && ["MACAddress", "PermanentMACAddress", "Path"].into_iter().all(|key| may_be(key, &[]))
}

/// The starts of the names of all links that skep creates on the host.
const LINKS: [&str; 4] = [BRIDGE_PREFIX, GATEWAY_PREFIX, PATCH_PREFIX, TUNNEL_PREFIX];
const NETWORKD_DIRS: [&str; 5] = [
    "/etc/systemd/network",
    "/run/systemd/network",
    "/usr/local/lib/systemd/network",
    "/usr/lib/systemd/network",
    "/lib/systemd/network",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networkd_is_reloaded_only_for_a_file_that_could_take_skeps_links() {
        let check = |lines: &str| may_match_own_links(&format!("[Match]\n{lines}\n[Network]\nName=x\nDHCP=yes\n"));
        for lines in ["Type=ether", "Name=*", "Name=eth0\nName = s*", "Name=!eth0", "#Name=eth0", "Driver=veth", ""] {
            assert!(check(lines), "{lines}");
        }
        for lines in ["Name=en* eth*", "Type=wlan", "Name=ve-*\nDriver=veth", "PermanentMACAddress=52:54:00:00:00:01"] {
            assert!(!check(lines), "{lines}");
        }
    }
}
