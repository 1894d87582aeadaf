//! Installs what is missing with the machine's package manager, if the operator agrees. `uninstall` removes no package.

use std::io::{self, IsTerminal as _};
use std::path::Path;
use std::process::Command;

use super::systemd;
use crate::command::exit::Failure;
use crate::command::output::{progress, tell, warn};
use crate::command::sudo::as_root;
use skep_base::sys::child::find_program;
use skep_worker::restic;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Package {
    Crun,
    Runc,
    Iproute,
    Nftables,
    Catatonit,
    Haproxy,
    Keepalived,
    Restic,
}

/// Returns whether the packages were installed. If not, a warning has the command.
pub fn offer(packages: &[Package], is_requested: bool, json: bool) -> Result<bool, Failure> {
    if packages.is_empty() {
        return Ok(false);
    }
    let is_in_use = |manager: &&Manager| manager.databases.iter().any(|path| Path::new(path).exists());
    let found = MANAGERS.iter().filter(is_in_use).find_map(|it| Some((it, find_program(it.program).ok()?)));
    let names: Vec<_> = packages.iter().map(|package| package.name(found.as_ref().map(|it| it.0))).collect();
    let list = names.join(" ");
    let restart = as_root("systemctl restart skep");
    let command = found.as_ref().map(|(it, _)| as_root(&format!("{} {} {list}", it.program, it.install)));
    let is_for_https = |package: &Package| matches!(package, Package::Haproxy | Package::Keepalived);
    let (is_only_https, needs) = match packages.iter().filter(|it| is_for_https(it)).count() {
        0 => (false, "Containers need"),
        count if count == packages.len() => (true, "HTTPS needs"),
        _ => (false, "Containers and HTTPS need"),
    };
    let is_agreed = || is_requested || !json && agrees(&format!("{needs} the packages {list}. Install them? [Y/n]"));
    let possible = found.zip(command.clone());
    let agreed = if possible.is_some() && is_agreed() { possible } else { None };
    let Some(((manager, program), command)) = agreed else {
        match (is_only_https, command) {
            _ if packages == [Package::Restic] => warn(json, "no package manager is known here to install restic"),
            (true, None) => warn(json, &format!("before this node serves HTTPS, install the packages {list}")),
            (true, Some(command)) => progress(json, &format!("before this node serves HTTPS, run `{command}`")),
            (false, None) => warn(json, &format!("{NO_CONTAINERS}: install the packages {list}, and run `{restart}`")),
            (false, Some(command)) => {
                let remedy = format!("run `{command}` and `{restart}`, or `skep install --install-packages`");
                warn(json, &format!("{NO_CONTAINERS}: {remedy}"));
            }
        }
        return Ok(false);
    };
    progress(json, &format!("installing the packages {list}"));
    let installed = manager.install(&program, &names);
    installed.map_err(|it| it.with_hint(format!("make `{command}` work, and repeat the command")))?;
    // Debian starts a service with the package, but the shim runs these programs itself.
    for (_, name) in packages.iter().zip(names).filter(|(package, _)| is_for_https(package)) {
        if let Err(failure) = systemd::systemctl(&["disable", "--now", &format!("{name}.service")]) {
            warn(json, &failure.message);
        }
    }
    Ok(true)
}

/// Some distributions have no restic, or one that is too old, and a file in `/usr/local/bin` takes its place. The node works
/// without it.
pub fn add_restic(json: bool) {
    if find_program("restic").is_err()
        && let Err(failure) = offer(&[Package::Restic], true, json)
    {
        warn(json, &failure.message);
    }
    if let Err(fault) = restic::installed() {
        warn(
            json,
            &format!("this node cannot make backups yet: {}; {}", fault.message, fault.hint.unwrap_or_default()),
        );
    }
}

impl Package {
    fn name(self, manager: Option<&Manager>) -> &'static str {
        match self {
            Self::Crun => "crun",
            Self::Runc => "runc",
            Self::Iproute => manager.map_or("iproute2", |manager| manager.iproute),
            Self::Catatonit => "catatonit",
            Self::Nftables => "nftables",
            Self::Haproxy => "haproxy",
            Self::Keepalived => "keepalived",
            Self::Restic => "restic",
        }
    }
}

struct Manager {
    program: &'static str,
    /// One of them exists where it manages the machine. Other distributions have the program too, as a tool or as a game.
    databases: &'static [&'static str],
    /// The arguments that a person gives.
    install: &'static str,
    /// Those with which it asks nothing.
    unattended: &'static str,
    /// Fetches the list of packages, which a new machine lacks.
    refresh: Option<&'static str>,
    iproute: &'static str,
}

impl Manager {
    fn install(&self, program: &Path, names: &[&str]) -> Result<(), Failure> {
        let run = |arguments: &str, names: &[&str]| {
            let mut command = Command::new(program);
            // needrestart would restart services, among them a shim that has no exception yet.
            command.envs([("DEBIAN_FRONTEND", "noninteractive"), ("NEEDRESTART_SUSPEND", "1")]);
            systemd::output(command.args(arguments.split(' ')).args(names)).map(drop)
        };
        // It fails if any one source is away, and the packages may come from another.
        let _ = self.refresh.map(|refresh| run(refresh, &[]));
        run(self.unattended, names)
    }
}

/// Only a person at a terminal is asked.
fn agrees(question: &str) -> bool {
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return false;
    }
    tell(question);
    let mut answer = String::new();
    // The end of the input is no answer.
    io::stdin().read_line(&mut answer).is_ok_and(|length| length > 0)
        && ["", "y", "yes"].contains(&answer.trim().to_ascii_lowercase().as_str())
}

const NO_CONTAINERS: &str = "this node cannot run containers yet";
const RPM_DATABASES: &[&str] = &["/var/lib/rpm", "/usr/lib/sysimage/rpm"];
const MANAGERS: [Manager; 4] = [
    Manager {
        program: "apt-get",
        databases: &["/var/lib/dpkg/info/dpkg.list"],
        install: "install",
        // The automatic upgrades of a new machine may hold the lock.
        unattended: "install -y --no-remove --no-install-recommends -o DPkg::Lock::Timeout=300",
        refresh: Some("update"),
        iproute: "iproute2",
    },
    Manager {
        program: "zypper",
        databases: RPM_DATABASES,
        install: "install",
        unattended: "--non-interactive install",
        refresh: None,
        iproute: "iproute2",
    },
    Manager {
        program: "dnf",
        databases: RPM_DATABASES,
        install: "install",
        unattended: "install -y",
        refresh: None,
        iproute: "iproute",
    },
    Manager {
        program: "pacman",
        databases: &["/var/lib/pacman/local"],
        install: "-S",
        unattended: "-S --needed --noconfirm",
        // Arch supports none without an upgrade of the whole machine.
        refresh: None,
        iproute: "iproute2",
    },
];
