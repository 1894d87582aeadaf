//! The units and drop-ins of a node, and what an operator has added to an installed unit.

use std::fs;
use std::path::{Path, PathBuf};

use crate::setup::PACKAGED_BINARY;
use skep_deploy::command::context::{OPTIONS_FILE, SYSTEM_DATA_DIR};
use skep_deploy::command::exit::{Failure, refusal};

#[derive(Clone, Copy, Debug)]
pub struct Unit {
    pub name: &'static str,
    template: &'static str,
}

pub const DAEMON: Unit = Unit { name: "skep.service", template: include_str!("skep.service") };
pub const SHIM: Unit = Unit { name: "skep-shim.service", template: include_str!("skep-shim.service") };
pub const SHUTDOWN: Unit = Unit { name: "skep-shutdown.service", template: include_str!("skep-shutdown.service") };
const RETRY: Unit = Unit { name: "skep-retry.service", template: include_str!("skep-retry.service") };
pub const ALL: [Unit; 4] = [RETRY, SHUTDOWN, DAEMON, SHIM];

impl Unit {
    pub fn path(self) -> PathBuf {
        Path::new(UNIT_DIR).join(self.name)
    }

    pub fn drop_in_dir(self) -> PathBuf {
        Path::new(UNIT_DIR).join(format!("{}.d", self.name))
    }

    pub fn is_masked(self) -> bool {
        fs::read_link(self.path()).is_ok_and(|target| target == Path::new("/dev/null"))
    }

    pub fn text(self, binary: &Path) -> String {
        self.template.replace(DEFAULT_BINARY, &binary.to_string_lossy())
    }

    /// A drop-in with the settings of an installed unit that no release has had. Empty if there are none.
    pub fn local_settings(self, installed: &str, binary: &Path) -> Result<String, Failure> {
        let shipped =
            settings(&format!("{}{RETIRED}", self.template).replace(DEFAULT_BINARY, &binary.to_string_lossy()));
        let mut text = String::new();
        let mut open_section = String::new();
        for (section, line) in settings(installed).into_iter().filter(|setting| !shipped.contains(setting)) {
            match line.split('=').next().unwrap_or_default().trim() {
                "Description" | "Documentation" => continue,
                "ExecStart" | "StateDirectory" => return Err(self.cannot_take_over(&line)),
                _ => {}
            }
            if section != open_section {
                text.push_str(&format!("{section}\n"));
                open_section = section;
            }
            text.push_str(&format!("{line}\n"));
        }
        Ok(text)
    }

    pub fn cannot_take_over(self, setting: &str) -> Failure {
        refusal(
            format!("{} has a setting that skep cannot take over: {setting}", self.name),
            format!(
                "move its flags to SKEP_OPTIONS in {OPTIONS_FILE}, mount the data at {SYSTEM_DATA_DIR}, and delete the \
                 setting; `systemctl cat {}` shows its file",
                self.name
            ),
        )
    }
}

/// Where the binary is or will be: where the installed unit has it, else in the package if this is its binary.
pub fn binary() -> PathBuf {
    let installed = settings(&fs::read_to_string(DAEMON.path()).unwrap_or_default());
    let program = installed.iter().find_map(|(_, line)| line.strip_prefix("ExecStart=")?.split(' ').next());
    let is_packaged = std::env::current_exe().is_ok_and(|own| own == Path::new(PACKAGED_BINARY));
    let program = program.filter(|path| path.starts_with('/') && path.ends_with("/skep"));
    program.unwrap_or(if is_packaged { PACKAGED_BINARY } else { DEFAULT_BINARY }).into()
}

pub fn group_drop_in() -> PathBuf {
    DAEMON.drop_in_dir().join("50-skep-group.conf")
}

/// The daemon has no capabilities, so it can give its sockets only to a group that it is in.
pub fn group_text(group: &str) -> String {
    format!("# Written by `skep install`.\n[Service]\nSupplementaryGroups={group}\n")
}

/// The files for [`SCOPE_TEXT`]. Each applies to all scopes with the prefix in its directory's name.
pub fn scope_drop_ins() -> [PathBuf; 2] {
    ["docker", "libpod"].map(|engine| Path::new(UNIT_DIR).join(format!("{engine}-.scope.d/50-skep.conf")))
}

/// Each setting with its section.
fn settings(unit: &str) -> Vec<(String, String)> {
    let lines = unit.trim_start_matches('\u{feff}').lines().map(str::trim).filter(|it| !it.starts_with(['#', ';']));
    let joined = lines.collect::<Vec<_>>().join("\n").replace("\\\n", " ");
    let mut section = "";
    let mut found = Vec::new();
    for line in joined.lines().filter(|line| !line.is_empty()) {
        if line.starts_with('[') {
            section = line;
        } else {
            found.push((section.to_owned(), line.to_owned()));
        }
    }
    found
}

pub const UNIT_DIR: &str = "/etc/systemd/system";
const DEFAULT_BINARY: &str = "/usr/local/bin/skep";
pub const SCOPE_TEXT: &str = "\
# Written by `skep install`. At a shutdown, systemd stops containers only after skep has stopped its tasks.
[Unit]
Before=skep-shutdown.service
";
/// Settings of earlier releases. One that leaves a unit must be added here, or an upgrade would keep it as the operator's.
const RETIRED: &str = "\
[Service]
ExecStart=/usr/local/bin/skep run --data-dir ${STATE_DIRECTORY} $SKEP_OPTIONS
";

#[cfg(test)]
mod tests {
    use super::*;

    fn check(old: &str, new: &str) -> Result<String, Failure> {
        let binary = Path::new("/opt/skep");
        DAEMON.local_settings(&DAEMON.text(binary).replace(old, new), binary)
    }

    #[test]
    fn an_operators_settings_are_kept_and_those_of_releases_are_not() {
        assert_eq!(check(" --external-shim", ""), Ok(String::new()));
        assert_eq!(check("\n", "\r\n"), Ok(String::new()));
        let kept = check("WatchdogSec=30s", "WatchdogSec=90s\n# ours\nSupplementaryGroups=a\\\n  b");
        assert_eq!(kept.as_deref(), Ok("[Service]\nWatchdogSec=90s\nSupplementaryGroups=a b\n"));
    }

    #[test]
    fn a_unit_with_another_data_directory_is_not_taken_over() {
        assert!(check("${STATE_DIRECTORY}", "/srv/skep").is_err());
        assert!(check("StateDirectory=skep", "StateDirectory=swarm").is_err());
    }
}
