//! Installs what is missing with the machine's package manager, if the operator agrees. `uninstall` removes no package.

use std::io::{self, IsTerminal as _};
use std::path::Path;
use std::process::Command;

use super::sudo::as_root;
use super::{progress, systemd};
use crate::front::command::exit::Failure;
use crate::front::command::output::{tell, warn};
use crate::worker::linux::programs;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Package {
    Crun,
    Runc,
    Iproute,
    Nftables,
    Catatonit,
}

/// Returns whether the packages were installed. If not, a warning has the command.
pub fn offer(packages: &[Package], is_requested: bool, json: bool) -> Result<bool, Failure> {
    if packages.is_empty() {
        return Ok(false);
    }
    let is_in_use = |manager: &&Manager| manager.databases.iter().any(|path| Path::new(path).exists());
    let found = MANAGERS.iter().filter(is_in_use).find_map(|it| Some((it, programs::find(it.program).ok()?)));
    let names = Vec::from_iter(packages.iter().map(|package| package.name(found.as_ref().map(|it| it.0))));
    let (list, restart) = (names.join(" "), as_root("systemctl restart skep"));
    let Some((manager, program)) = found else {
        warn(json, &format!("this node cannot run containers yet: install the packages {list}, and run `{restart}`"));
        return Ok(false);
    };
    let command = as_root(&format!("{} {} {list}", manager.program, manager.install));
    if !is_requested && (json || !agrees(&format!("Containers need the packages {list}. Install them? [Y/n]"))) {
        let remedy = format!("run `{command}` and `{restart}`, or repeat the command with --install-packages");
        warn(json, &format!("this node cannot run containers yet: {remedy}"));
        return Ok(false);
    }
    progress(json, &format!("installing the packages {list}"));
    let installed = manager.install(&program, &names);
    installed.map(|()| true).map_err(|it| it.with_hint(format!("make `{command}` work, and repeat the command")))
}

impl Package {
    fn name(self, manager: Option<&Manager>) -> &'static str {
        match self {
            Self::Crun => "crun",
            Self::Runc => "runc",
            Self::Iproute => manager.map_or("iproute2", |manager| manager.iproute),
            Self::Catatonit => "catatonit",
            Self::Nftables => "nftables",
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
