//! A machine of an upgrade, a reboot or `cluster init`: what runs there, and the scripts that change it. All need root.

use std::rc::Rc;

use serde::Deserialize;
use zeroize::Zeroizing;

use crate::swarm::add::binary::{Binary, Copied, in_directory, is_version};
use crate::swarm::add::host::{Host, Logins, quote};
use crate::swarm::add::machine::{Access, Machine, PROBE};
use skep_base::image::digest::Digest;
use skep_base::types::api::ReportedState;
use skep_base::types::{ClusterId, Index, NodeId};
use skep_daemon::setup::PACKAGED_BINARY;
use skep_deploy::command::exit::{Exit, Failure, refusal};
use skep_deploy::command::ui::Ui;
use skep_deploy::command::unlock_key::read_unseen;

pub struct Target<'a> {
    pub host: Host<'a>,
    pub machine: Machine,
    /// For sudo, with a line break. It is asked for once, because the machine is looked at many times.
    password: Zeroizing<Vec<u8>>,
    /// The new binary, once an upgrade has chosen it.
    pub binary: Option<Rc<Binary>>,
}

/// A machine at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    pub setup: Setup,
    /// Of the installed file, which need not be what runs.
    pub file_version: String,
    /// The installed file is the new binary, byte for byte, and the daemon was started from it.
    pub is_daemon_new: bool,
    /// A shim runs, and from another file than the installed one.
    pub is_shim_behind: bool,
    /// The script of [`Target::install`] runs.
    pub is_installing: bool,
    /// The less of the user's home and the binary's directory.
    pub free_bytes: u64,
    /// `None` if the daemon does not answer.
    pub status: Option<Status>,
    /// systemd does not start the daemon at a boot.
    pub is_disabled: bool,
    /// A program such as apt has asked systemd not to shut down now. `systemctl reboot` ignores that for root.
    pub is_inhibited: bool,
    pub boot: Boot,
}

/// Tells one boot of one machine from all others. Containers share the id of their host, so the name belongs to it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Boot {
    pub id: String,
    pub hostname: String,
}

impl Boot {
    pub fn of_this_machine() -> Self {
        let id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        Self { id: id.trim().to_owned(), hostname: rustix::system::uname().nodename().to_string_lossy().into_owned() }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Setup {
    Install,
    Package,
    #[default]
    Other,
}

/// The fields of `skep status --json` that matter here.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Status {
    pub node_id: NodeId,
    pub cluster_id: ClusterId,
    pub state: String,
    pub version: String,
    pub applied: Index,
    #[serde(default)]
    pub role: String,
}

impl Status {
    /// Whether the node reports `state`.
    pub fn is_in(&self, state: ReportedState) -> bool {
        ReportedState::from_name(&self.state) == Some(state)
    }

    pub fn is_worker(&self) -> bool {
        self.role == "worker"
    }
}

impl<'a> Target<'a> {
    /// Logs in, and checks sudo. Without a destination it is this machine.
    pub fn open(destination: Option<&'a str>, ui: &Ui) -> Result<Self, Failure> {
        let judge = |answer: &str| match answer.contains(" systemd ") {
            true => Machine::of(answer),
            false => Err(not_installed()),
        };
        let (host, machine) = match destination {
            Some(destination) => Host::log_in(destination, ui, Logins::Shared, PROBE, judge)?,
            None => (Host::local(ui), judge(&Host::local(ui).ask(PROBE, b"")?)?),
        };
        Self::of(host, machine)
    }

    /// Asks for the password that sudo needs, if it needs one.
    pub fn of(host: Host<'a>, machine: Machine) -> Result<Self, Failure> {
        let mut password = Zeroizing::default();
        if machine.access == Access::Password {
            password =
                read_unseen(&host.ui, &format!("password for sudo on {}", host.destination), MAX_PASSWORD_BYTES)?;
            password.retain(|byte| *byte != b'\n');
            password.push(b'\n');
        }
        Ok(Self { host, machine, password, binary: None })
    }

    pub fn look(&self) -> Result<Found, Failure> {
        // Hashing takes seconds on a small machine, and serves only the comparison with a new binary.
        let hashed = if self.binary.is_some() { "$binary" } else { "/dev/null" };
        let answer = self.ask_as_root(&format!("{LOCATE}; hashed={hashed}; {LOOK}"))?;
        Found::of(&answer, self.binary.as_ref().map(|binary| &binary.digest))
            .ok_or_else(|| refusal("its answer cannot be read", "it needs the programs of coreutils and util-linux"))
    }

    pub fn ask_as_root(&self, script: &str) -> Result<String, Failure> {
        self.host.ask(&self.as_root(script), &self.password)
    }

    /// Shows the script's output. The script has the variables of [`LOCATE`].
    pub fn run_as_root(&self, script: &str) -> Result<(), Failure> {
        self.host.run(&self.as_root(&format!("{LOCATE}; {script}")), &self.password, |line| self.host.say(line))
    }

    /// Only a machine with the right processor can say.
    pub fn version_of(&self, binary: &Binary) -> Result<String, Failure> {
        let copied = binary.copy_to(&self.host)?;
        copied.remove(&self.host);
        // It becomes part of the backup's name.
        if !is_version(&copied.version) {
            return Err(Failure::usage("--binary prints no version of skep").with_hint("`scripts/dist` builds one"));
        }
        Ok(copied.version)
    }

    /// Runs `skep install` without flags, so the stored ones stay, and unlocks the daemon if there is a key.
    ///
    /// `must_restart` is for a new daemon beside an old shim, in which `install` finds nothing to do.
    pub fn install(&self, copied: &Copied, must_restart: bool, unlock_key: Option<&str>) -> Result<(), Failure> {
        let restart = if must_restart { "systemctl restart skep.service" } else { ":" };
        // Ignored signals stay ignored in `install`. The key is read first, so a lost connection cannot leave a manager locked.
        let script = format!(
            "trap '' HUP INT TERM PIPE; read -r key && exec 9</var/lib/skep && flock 9 || exit; {LOCATE}; \
             {{ \"$dir/skep\" install && {restart}; }} </dev/null 9<&-; code=$?; \
             [ -z \"$key\" ] || printf %s \"$key\" | \"$dir/skep\" --socket \"$socket\" unlock >/dev/null 2>&1; exit $code"
        );
        let script = in_directory(&copied.dir, &script);
        let input =
            Zeroizing::new([self.password.as_slice(), unlock_key.unwrap_or_default().as_bytes(), b"\n"].concat());
        self.host.run(&self.as_root(&script), &input, |line| self.host.say(line))
    }

    /// Asks systemd for a clean reboot. That may end the connection before the answer, so only the boot id tells whether it has happened.
    pub fn reboot(&self) -> Result<(), Failure> {
        match self.host.run(&self.as_root("systemctl reboot </dev/null"), &self.password, |line| self.host.say(line)) {
            Err(failure) if failure.exit != Exit::Unavailable => Err(failure),
            _ => Ok(()),
        }
    }

    pub fn unlock(&self, key: &str) -> Result<(), Failure> {
        let script = format!(
            r#"read -r key || exit; {LOCATE}; printf %s "$key" | "$binary" --socket "$socket" unlock >/dev/null"#
        );
        let input = Zeroizing::new([self.password.as_slice(), key.as_bytes(), b"\n"].concat());
        self.host.run(&self.as_root(&script), &input, |_| {})
    }

    /// The script has the user's home in `$1`. Its input must begin with the password.
    fn as_root(&self, script: &str) -> String {
        let sudo = match self.machine.access {
            Access::Root => "",
            Access::Sudo => "sudo -n",
            // With -k it always reads the password, which thus never reaches the script.
            Access::Password => "sudo -k -S -p ''",
        };
        format!(r#"exec {sudo} sh -c {} sh "$HOME""#, quote(script))
    }
}

impl Found {
    /// Reads the answer to [`LOOK`].
    fn of(answer: &str, new: Option<&Digest>) -> Option<Self> {
        let [binary, digest, version, free_kib, facts, status] = *answer.splitn(6, '|').collect::<Vec<_>>() else {
            return None;
        };
        let has = |fact: &str| facts.split(' ').any(|it| it == fact);
        let value = |name: &str| facts.split(' ').find_map(|it| it.strip_prefix(name)).unwrap_or_default().to_owned();
        let setup = match binary {
            "" => return Some(Self::default()),
            PACKAGED_BINARY if has("packaged") => Setup::Package,
            _ => Setup::Install,
        };
        Some(Self {
            setup,
            file_version: version.strip_prefix("skep ").unwrap_or_default().to_owned(),
            is_daemon_new: Some(&Digest::from_hex(digest)?) == new && has("daemon-runs-file"),
            is_shim_behind: has("shim-behind"),
            is_installing: has("installing"),
            free_bytes: free_kib.parse::<u64>().ok()?.saturating_mul(1024),
            status: serde_json::from_slice(status.as_bytes()).ok(),
            is_disabled: has("disabled"),
            is_inhibited: has("inhibited"),
            boot: Boot { id: value("boot="), hostname: value("host=") },
        })
    }
}

pub fn not_installed() -> Failure {
    refusal(
        "it has no node that `skep install` has set up",
        "leave it out; a node under another service manager is upgraded or rebooted by hand (docs/reference/machines.md)",
    )
}

/// Sets `$binary`, if the unit is one of skep's, and the daemon's `$pid` and `$socket`. A named socket comes before any context.
const LOCATE: &str = "unset SKEP_DATA_DIR SKEP_SOCKET SKEP_TOKEN SKEP_CONTEXT; \
    unit=$(systemctl show --property=MainPID,ExecStart skep.service); \
    pid=$(printf '%s\\n' \"$unit\" | sed -n 's/^MainPID=//p'); \
    binary=$(printf '%s\\n' \"$unit\" | sed -n 's|.*argv..=\\(/[^ ]*skep\\) run --data-dir .{STATE_DIRECTORY} .*|\\1|p'); \
    socket=$(cat /proc/$pid/cmdline 2>/dev/null | tr '\\0' '\\n' | sed -n '/^--socket$/{n;p;}; s/^--socket=//p'); \
    socket=${socket:-/var/lib/skep/skep.sock}";
/// `installing` is looked for first: if it is absent, all that follows is from after the installation.
const LOOK: &str = "[ -x \"$binary\" ] || { echo 'skep-answer |||||'; exit; }; facts=; \
    flock -ns -E 75 /var/lib/skep true; [ $? = 75 ] && facts=installing; \
    pid=$(systemctl show --property=MainPID skep.service | sed -n 's/^MainPID=//p'); \
    [ /proc/$pid/exe -ef \"$binary\" ] && facts=\"$facts daemon-runs-file\"; \
    shim=/proc/$(cat /var/lib/skep/shim/lock 2>/dev/null); \
    grep -qsxz shim $shim/cmdline && ! [ $shim/exe -ef \"$binary\" ] && facts=\"$facts shim-behind\"; \
    [ -e /var/lib/dpkg/info/skep.list ] && facts=\"$facts packaged\"; \
    systemctl show --property=UnitFileState skep.service | grep -q '^UnitFileState=enabled$' || facts=\"$facts disabled\"; \
    systemd-inhibit --list --no-legend 2>/dev/null | grep -q 'shutdown.* block[-a-z]* *$' && facts=\"$facts inhibited\"; \
    facts=\"$facts boot=$(cat /proc/sys/kernel/random/boot_id) host=$(uname -n)\"; \
    free=$(df -Pk \"$1\" \"$binary\" | sed -n 's/.* \\([0-9][0-9]*\\)  *[0-9]*% .*/\\1/p' | sort -n | head -n 1); \
    printf 'skep-answer %s|%s|%s|%s|%s|%s\\n' \"$binary\" \"$(sha256sum <\"$hashed\" | cut -c-64)\" \
    \"$(\"$binary\" --version)\" \"$free\" \"$facts\" \
    \"$(\"$binary\" --socket \"$socket\" --json status 2>/dev/null | tr -d '\\n')\"";
const MAX_PASSWORD_BYTES: usize = 1024;

#[cfg(test)]
mod tests {
    use super::*;

    fn check(binary: &str, contents: &[u8], facts: &str) -> Found {
        let answer = format!("{binary}|{}|skep 0.3.0|2|{facts}|", Digest::of(contents).hex());
        Found::of(&answer, Some(&Digest::of(b"new"))).expect("the answer is whole")
    }

    #[test]
    fn a_daemon_is_new_only_if_it_runs_a_file_with_the_new_bytes() {
        assert!(check("/opt/skep", b"new", " daemon-runs-file").is_daemon_new);
        assert!(!check("/opt/skep", b"new", "").is_daemon_new);
        assert!(!check("/opt/skep", b"another build", " daemon-runs-file").is_daemon_new);
    }

    #[test]
    fn the_package_counts_only_where_the_node_runs_its_binary() {
        assert_eq!(check("/usr/bin/skep", b"", " packaged").setup, Setup::Package);
        assert_eq!(check("/usr/local/bin/skep", b"", " packaged").setup, Setup::Install);
        assert_eq!(check("", b"", "").setup, Setup::Other);
        assert_eq!(Found::of("Welcome", None), None);
    }
}
