//! Installs what is missing with the machine's package manager, if the operator agrees. `uninstall` removes no package.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use super::systemd;
use skep_base::sys::child::find_program;
use skep_base::sys::time::{Instant, monotonic};
use skep_deploy::command::exit::Failure;
use skep_deploy::command::sudo::as_root;
use skep_deploy::command::ui::Ui;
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
    WireguardTools,
    WireguardGo,
}

/// What a node wants a package for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Purpose {
    Containers,
    Https,
    Backups,
    Encryption,
}

/// Returns whether the packages were installed. If not, a message has the command.
pub fn offer(packages: &[Package], is_requested: bool, ui: &Ui) -> Result<bool, Failure> {
    offer_with(packages, &[], is_requested, ui)
}

/// As [`offer`], with one question for `others` and for what only the tunnel between nodes needs.
pub fn offer_with(
    others: &[Package],
    for_encryption: &[Package],
    is_requested: bool,
    ui: &Ui,
) -> Result<bool, Failure> {
    let packages = &[others, for_encryption].concat();
    if packages.is_empty() {
        return Ok(false);
    }
    let is_in_use = |manager: &&Manager| manager.databases.iter().any(|path| Path::new(path).exists());
    let found = MANAGERS.iter().filter(is_in_use).find_map(|it| Some((it, find_program(it.program).ok()?)));
    let known = found.as_ref().map(|it| it.0);
    let names: Vec<_> = packages.iter().map(|package| package.name(known)).collect();
    let list = names.join(" ");
    let mut purposes: BTreeSet<Purpose> = others.iter().map(|package| package.purpose()).collect();
    if !for_encryption.is_empty() {
        purposes.insert(Purpose::Encryption);
    }
    let is_agreed = || is_requested || ui.offer(question(&purposes, &list));
    let agreed = if found.is_some() && is_agreed() { found } else { None };
    let Some((manager, program)) = agreed else {
        if let Some(first) = purposes.iter().find(|purpose| **purpose != Purpose::Encryption) {
            name_missing(*first, others, known, ui);
        }
        if !for_encryption.is_empty() {
            name_missing(Purpose::Encryption, for_encryption, known, ui);
        }
        return Ok(false);
    };
    ui.note(format!("installing the packages {list}"));
    manager.install(&program, packages, ui)?;
    // Debian starts a service with the package, but the shim runs these programs itself.
    for (_, name) in packages.iter().zip(names).filter(|(package, _)| package.purpose() == Purpose::Https) {
        if let Err(failure) = systemd::systemctl(&["disable", "--now", &format!("{name}.service")]) {
            ui.warn(&failure.message);
        }
    }
    Ok(true)
}

fn question(purposes: &BTreeSet<Purpose>, list: &str) -> String {
    let names: Vec<_> = purposes.iter().map(|purpose| purpose.name()).collect();
    format!("This node needs the packages {list}, for {}. Install them? [Y/n]", names.join(", "))
}

/// Says what the node cannot do without these packages, and how to get them.
fn name_missing(purpose: Purpose, packages: &[Package], manager: Option<&Manager>, ui: &Ui) {
    let names: Vec<_> = packages.iter().map(|package| package.name(manager)).collect();
    let list = names.join(" ");
    let restart = as_root("systemctl restart skep");
    match (purpose, manager.map(|manager| manager.command(packages))) {
        (Purpose::Backups, _) => ui.warn("no package manager is known here to install restic"),
        (Purpose::Https, None) => ui.warn(&format!("before this node serves HTTPS, install the packages {list}")),
        (Purpose::Https, Some(command)) => ui.note(format!("before this node serves HTTPS, run `{command}`")),
        (Purpose::Encryption, None) => ui.note(format!("{BEFORE_ENCRYPTION}, install the packages {list}")),
        (Purpose::Encryption, Some(command)) => ui.note(format!("{BEFORE_ENCRYPTION}, run `{command}`")),
        (Purpose::Containers, None) => {
            ui.warn(&format!("{NO_CONTAINERS}: install the packages {list}, and run `{restart}`"));
        }
        (Purpose::Containers, Some(command)) => {
            let remedy = format!("run `{command}` and `{restart}`, or `skep install --install-packages`");
            ui.warn(&format!("{NO_CONTAINERS}: {remedy}"));
        }
    }
}

/// Asks root at a terminal whether to install HAProxy, if it is missing. A local cluster works without it, but has no sites.
pub fn offer_haproxy(ui: &Ui) {
    let can_ask = rustix::process::geteuid().is_root() && ui.has_person();
    if can_ask
        && find_program("haproxy").is_err()
        && let Err(failure) = offer(&[Package::Haproxy], false, ui)
    {
        ui.warn(&failure.message);
    }
}

/// Some distributions have no restic, or one that is too old, and a file in `/usr/local/bin` takes its place. The node works
/// without it.
pub fn add_restic(ui: &Ui) {
    if find_program("restic").is_err()
        && let Err(failure) = offer(&[Package::Restic], true, ui)
    {
        ui.warn(&failure.message);
    }
    if let Err(fault) = restic::installed() {
        ui.warn(&format!("this node cannot make backups yet: {}; {}", fault.message, fault.hint.unwrap_or_default()));
    }
}

/// Adds runc beside a crun that has failed its trial with `fault`, and returns whether that has worked. A failure only
/// warns, because crun may still run most containers.
pub fn add_runc(fault: &str, is_requested: bool, ui: &Ui) -> bool {
    let why = format!("crun cannot run containers with no-new-privileges here ({fault})");
    if !is_requested {
        ui.warn(&format!("{why}; `{}` adds runc", as_root("skep install --install-packages")));
        return false;
    }
    ui.note(&why);
    offer(&[Package::Runc], true, ui).inspect_err(|failure| ui.warn(&failure.message)).unwrap_or(false)
}

impl Purpose {
    const fn name(self) -> &'static str {
        match self {
            Self::Containers => "containers",
            Self::Https => "HTTPS",
            Self::Backups => "backups",
            Self::Encryption => "encrypted traffic",
        }
    }
}

impl Package {
    const fn purpose(self) -> Purpose {
        match self {
            Self::Crun | Self::Runc | Self::Iproute | Self::Nftables | Self::Catatonit => Purpose::Containers,
            Self::Haproxy | Self::Keepalived => Purpose::Https,
            Self::Restic => Purpose::Backups,
            Self::WireguardTools | Self::WireguardGo => Purpose::Encryption,
        }
    }

    /// Says what the package is for, if the installation goes on without it.
    const fn optional_use(self) -> Option<&'static str> {
        match self {
            Self::Catatonit => Some("only services with `init` need it"),
            Self::WireguardTools | Self::WireguardGo => Some("only a swarm of several machines needs it"),
            _ => None,
        }
    }

    /// The repository that has the package on RHEL 9 and its relatives, if that is off by default.
    const fn extra_repository(self) -> Option<&'static str> {
        match self {
            Self::Catatonit => Some("CRB"),
            Self::Restic => Some("EPEL"),
            _ => None,
        }
    }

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
            Self::WireguardTools => "wireguard-tools",
            Self::WireguardGo => "wireguard-go",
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
    /// A part of its error if another process holds one of its locks. `None` if it waits by itself.
    locked: Option<&'static str>,
    iproute: &'static str,
}

impl Manager {
    /// Returns what a person types. It leaves out catatonit, which some distributions lack, because one unknown name fails the whole command.
    fn command(&self, packages: &[Package]) -> String {
        let needed = packages.iter().filter(|package| **package != Package::Catatonit);
        let names: Vec<_> = needed.map(|package| package.name(Some(self))).collect();
        as_root(&format!("{} {} {}", self.program, self.install, names.join(" ")))
    }

    /// Installs the packages together, or else one by one. runc stands in for a crun that the distribution lacks.
    fn install(&self, program: &Path, packages: &[Package], ui: &Ui) -> Result<(), Failure> {
        let deadline = monotonic() + LOCK_PATIENCE;
        let run = |arguments: &str, packages: &[Package]| {
            let mut command = Command::new(program);
            // needrestart would restart services, among them a shim that has no exception yet.
            command.envs([("DEBIAN_FRONTEND", "noninteractive"), ("NEEDRESTART_SUSPEND", "1")]);
            command.args(arguments.split(' ')).args(packages.iter().map(|package| package.name(Some(self))));
            self.run_when_unlocked(&mut command, deadline, ui)
        };
        // It fails if any one source is away, and the packages may come from another.
        let failed_refresh = self.refresh.and_then(|refresh| run(refresh, &[]).err());
        if packages.len() > 1 && run(self.unattended, packages).is_ok() {
            return Ok(());
        }
        for &package in packages {
            let Err(mut failure) = run(self.unattended, &[package]) else { continue };
            if package == Package::Crun && run(self.unattended, &[Package::Runc]).is_ok() {
                ui.note(format!("installed runc in place of crun, because {}", failure.message));
                continue;
            }
            if let Some(refresh) = &failed_refresh {
                failure.message += &format!("; before that, {}", refresh.message);
            }
            if self.program == "dnf"
                && let Some(repository) = package.extra_repository()
            {
                failure.message += &format!("; RHEL and its relatives have it in the repository {repository}");
            }
            let Some(optional_use) = package.optional_use() else {
                return Err(
                    failure.with_hint(format!("make `{}` work, and repeat the command", self.command(&[package])))
                );
            };
            let name = package.name(Some(self));
            ui.warn(&format!("going on without {name}, because {optional_use}: {}", failure.message));
        }
        Ok(())
    }

    /// A new server upgrades itself in its first minutes. apt's own `DPkg::Lock::Timeout` covers neither the lock of the
    /// lists nor that of the downloads.
    fn run_when_unlocked(&self, command: &mut Command, deadline: Instant, ui: &Ui) -> Result<(), Failure> {
        let mut has_said = false;
        loop {
            let Err(failure) = systemd::output(command) else { return Ok(()) };
            let is_locked = self.locked.is_some_and(|text| failure.message.contains(text));
            if !is_locked || monotonic() >= deadline {
                return Err(failure);
            }
            if !has_said {
                let minutes = LOCK_PATIENCE.as_secs() / 60;
                let program = self.program;
                ui.note(format!("another process holds the lock of {program}; waiting up to {minutes} minutes"));
                has_said = true;
            }
            std::thread::sleep(LOCK_POLL);
        }
    }
}

const LOCK_PATIENCE: Duration = Duration::from_secs(600);
const LOCK_POLL: Duration = Duration::from_secs(2);
const NO_CONTAINERS: &str = "this node cannot run containers yet";
const BEFORE_ENCRYPTION: &str = "before this node shares encrypted traffic with another";
const RPM_DATABASES: &[&str] = &["/var/lib/rpm", "/usr/lib/sysimage/rpm"];
const MANAGERS: [Manager; 4] = [
    Manager {
        program: "apt-get",
        databases: &["/var/lib/dpkg/info/dpkg.list"],
        install: "install",
        unattended: "install -y --no-remove --no-install-recommends",
        // Without the option, a mirror that cannot be reached is only a warning.
        refresh: Some("update -o APT::Update::Error-Mode=any"),
        locked: Some("Could not get lock"),
        iproute: "iproute2",
    },
    Manager {
        program: "zypper",
        databases: RPM_DATABASES,
        install: "install",
        unattended: "--non-interactive install",
        refresh: None,
        locked: Some("System management is locked"),
        iproute: "iproute2",
    },
    Manager {
        program: "dnf",
        databases: RPM_DATABASES,
        install: "install",
        unattended: "install -y",
        refresh: None,
        locked: None,
        iproute: "iproute",
    },
    Manager {
        program: "pacman",
        databases: &["/var/lib/pacman/local"],
        install: "-S",
        unattended: "-S --needed --noconfirm",
        // Arch supports none without an upgrade of the whole machine.
        refresh: None,
        locked: Some("unable to lock database"),
        iproute: "iproute2",
    },
];

#[cfg(test)]
mod tests {
    use super::*;
    use skep_deploy::command::ui::Form;

    /// Installs crun and catatonit with a `script` in the place of apt. Returns the calls that have succeeded.
    fn check(script: &str) -> Result<String, Failure> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("apt");
        let script =
            format!("cd {}; fail() {{ echo \"$@\" >&2; exit 100; }}\n{script}\necho $* >>calls", dir.path().display());
        std::fs::write(&path, script).unwrap();
        let arguments = |verb: &str| -> &'static str { format!("{} {verb}", path.display()).leak() };
        let [apt, ..] = MANAGERS;
        let apt = Manager { unattended: arguments("install"), refresh: Some(arguments("update")), ..apt };
        apt.install(Path::new("/bin/sh"), &[Package::Crun, Package::Catatonit], &Ui::new(Form::Text))?;
        Ok(std::fs::read_to_string(dir.path().join("calls")).unwrap())
    }

    #[test]
    fn a_missing_package_is_left_out_or_replaced_if_the_node_can_do_without() {
        let without = |name: &str| check(&format!("case $* in *{name}*) fail unknown; esac")).unwrap();
        assert_eq!(without("catatonit"), "update\ninstall crun\n");
        assert_eq!(without("crun"), "update\ninstall runc\ninstall catatonit\n");
    }

    #[test]
    fn a_lock_is_waited_for() {
        let calls = check("[ -e free ] || { touch free; fail E: Could not get lock; }");
        assert_eq!(calls.unwrap(), "update\ninstall crun catatonit\n");
    }

    #[test]
    fn a_failed_refresh_is_shown_only_if_the_installation_fails() {
        assert!(check("[ $1 = install ] || fail no mirror").is_ok());
        let message = check("[ $1 = install ] || fail no mirror; fail unknown").unwrap_err().message;
        assert!(message.contains("unknown; before that") && message.ends_with("no mirror"), "{message}");
    }
}
