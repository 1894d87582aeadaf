//! `skep install`: writes what differs, starts the daemon, and rolls back if it does not start.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use std::{fs, io};

use serde_json::json;

use super::changes::Changes;
use super::firewall::{FirewallChange, Purpose, closed_by_plain_rules, members};
use super::mounts;
use super::packages::Package;
use super::record::Record;
use super::systemd::{self, Cursor, UnitState, systemctl};
use super::units::{self, DAEMON, SHIM, SHUTDOWN};
use super::{
    CONFIG_DIR, FOUNDER_SECRET_FILE, TOKEN_FILE, exceptions, floor, joining, packages, plan, requirements, sudo,
};
use crate::setup::install_args::InstallArgs;
use crate::setup::options::{self, Flags};
use crate::setup::registries::RegistrySettings;
use crate::setup::{OWN_BINARY, VERSION, is_newer, paths};
use crate::{run, socket_links};
use skep_base::sys::time::monotonic;
use skep_base::types::api::{Answer, QueryKind, RaftState, ReportedState, StatusReport};
use skep_base::types::object::Sensitive;
use skep_base::types::workload::backup::Standby;
use skep_base::types::{Code, NodeId};
use skep_deploy::command::args::Common;
use skep_deploy::command::context::{DOCKER_SOCKET_FILE, OPTIONS_FILE, SOCKET_FILE, SYSTEM_DATA_DIR};
use skep_deploy::command::escape::clean;
use skep_deploy::command::exit::{DONE, Ended, Exit, Failure, refusal};
use skep_deploy::command::ui::{Text, Ui};
use skep_manager::backup::standby::notice_of;
use skep_node::Phase;
use skep_transport::client::Client;
use skep_transport::links;
use skep_worker::network::kernel;

/// `skep install`.
pub fn install(common: &Common, args: &InstallArgs, ui: &Ui) -> Ended {
    if args.admit_nodes {
        let changes = members::admit(&[]).map_err(|it| it.while_attempting(|| "cannot admit nodes".to_owned()))?;
        ui.record(&json!(changes))?;
        return DONE;
    }
    let attempted = |failure: Failure| failure.while_attempting(|| "cannot install".to_owned());
    let lock = systemd::lock(common).map_err(attempted)?;
    let mut installation = Installation::prepare(ui, args).map_err(attempted)?;
    let missing = requirements::missing(&installation.flags, Path::new("/"));
    for warning in &missing.warnings {
        ui.warn(warning);
    }
    if installation.before.is_new
        && let Some(free_bytes) = requirements::free_bytes()
        && let Some(warning) = requirements::small_disk_warning(&installation.flags, free_bytes)
    {
        ui.warn(&warning);
    }
    installation.add_packages(args, &missing.packages).map_err(attempted)?;
    if missing.needs_networks {
        for lack in kernel::lacks() {
            ui.warn(&lack.with_remedy());
        }
    }
    let patience = if common.is_limited { common.timeout } else { READY_PATIENCE };
    let started = installation
        .write_files()
        .and_then(|()| installation.open_firewall())
        .and_then(|()| installation.start(patience));
    let status = started.map_err(|failure| attempted(installation.roll_back(failure)))?;
    installation.record_membership()?;
    let status = match status {
        Some(status) if status.is_in(ReportedState::Ready) => status,
        Some(status) if installation.is_waiting_founder(&status) => return report_waiting(&status, ui),
        status => return Err(not_ready(status.as_deref())),
    };
    // The shim must be able to change the firewall while the paths are tested.
    drop(lock);
    if installation.joins {
        joining::admit_earlier_nodes(&status, &installation.flags, ui);
    }
    if installation.before.is_new {
        joining::name_private_link(&installation.flags, ui);
    }
    installation.name_closed_ports(args);
    installation.report(&status, ui)?;
    if installation.joins && !args.for_node_add {
        let patience = if common.is_limited { common.timeout } else { paths::PATIENCE };
        joining::test_paths(installation.client(), &status, &installation.flags, patience, ui)?;
    }
    DONE
}

struct Installation {
    ui: Ui,
    binary: PathBuf,
    flags: Flags,
    token: Option<Sensitive>,
    /// What the command's `--founder-secret-file` holds.
    founder_secret: Option<Sensitive>,
    /// The command has `--join`.
    joins: bool,
    before: Before,
    changes: Changes,
    record: Record,
    registries: RegistrySettings,
    firewall: Option<FirewallChange>,
    /// The daemon looks for a runtime only when it starts.
    has_new_packages: bool,
    /// The manager's log between the stop of the old daemon and the start of the new one. `None` if there was no restart.
    log_at_restart: Option<LogFiles>,
}

/// The machine as it was found.
struct Before {
    options: String,
    phase: Option<Phase>,
    /// No node has run from the data directory.
    is_new: bool,
    version: Option<String>,
    daemon: UnitState,
    shim: UnitState,
}

type LogFiles = BTreeMap<PathBuf, Option<SystemTime>>;

impl Installation {
    /// Checks all that can be checked without a change.
    fn prepare(ui: &Ui, args: &InstallArgs) -> Result<Self, Failure> {
        let dir = Path::new(SYSTEM_DATA_DIR);
        let binary = units::binary();
        let before = Before::find(&binary)?;
        let stored = options::read(&before.options).map_err(bad_options)?;
        floor::check(&socket_of(&stored), dir)?;
        let typed = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
        let given = Flags::of_command_line(typed).map_err(Failure::usage)?;
        let token = match run::token(&args.run, std::env::var("SKEP_TOKEN").ok()) {
            Ok(Some(token)) if skep_node::is_member(dir) && run::is_foreign(&token, dir) => return Err(other_swarm()),
            // The command that joined a node can be repeated after its token file is gone.
            Ok(None) | Err(_) if plan::is_member(before.phase) && given.has("join") => {
                ui.warn("--join has no effect: this machine is a node already, and stays in its swarm");
                None
            }
            _ if plan::is_member(before.phase) => None,
            token => token?,
        };
        let joins = given.has("join");
        let mut flags = plan::flags(stored, given, before.phase, token.is_some())?;
        let founder_secret = args.run.founder_secret_file.as_deref().map(run::founders::read_secret).transpose()?;
        if let Some(stored) = flags.get("founder-secret-file") {
            let secret = founder_secret.clone().map_or_else(|| run::founders::read_secret(Path::new(stored)), Ok)?;
            run::founders::check(flags.all("founders"), &secret, ui)?;
        }
        if before.is_new {
            joining::choose_listen(&mut flags, ui);
        }
        flags.render().map_err(Failure::usage)?;
        let registries = args.registry_settings.as_deref().map(RegistrySettings::read).transpose()?.unwrap_or_default();
        let mut record = Record::load()?;
        // A later upgrade would open it again.
        record.firewall.take_if(|opened| args.no_firewall && opened.is_closed());
        let firewall = before.plan_firewall(args, &record, &flags).map_err(bad_firewall)?;
        if let Some(plan) = &firewall {
            record.firewall = Some(plan.opened.clone());
        }
        Ok(Self {
            ui: ui.clone(),
            binary,
            flags,
            token,
            founder_secret,
            joins,
            before,
            changes: Changes::default(),
            record,
            registries,
            firewall,
            has_new_packages: false,
            log_at_restart: None,
        })
    }

    /// Each new node is offered HAProxy and WireGuard, because it may become an entry node and get a peer. An upgrade brings
    /// them only on request.
    fn add_packages(&mut self, args: &InstallArgs, for_containers: &[Package]) -> Result<(), Failure> {
        let is_new = self.before.is_new && self.flags.get("executor") != Some("none");
        let mut for_https = requirements::missing_for_https(args.https || is_new, args.floating, Path::new("/"));
        if args.https {
            packages::offer(&std::mem::take(&mut for_https), true, &self.ui)?;
        }
        if args.backup {
            packages::add_restic(&self.ui);
        }
        let mut for_encryption = Vec::new();
        if is_new || args.install_packages {
            for_encryption = requirements::missing_for_encryption(&self.flags, links::has_wireguard, Path::new("/"));
            for_encryption.retain(|package| !for_containers.contains(package));
        }
        let is_installed = packages::offer_with(
            &[for_containers, &for_https].concat(),
            &for_encryption,
            args.install_packages,
            &self.ui,
        )?;
        self.has_new_packages = is_installed && !for_containers.is_empty();
        if let Some(fault) = requirements::fault_of_crun(&self.flags) {
            self.has_new_packages |= packages::add_runc(&fault, args.install_packages || is_installed, &self.ui);
        }
        Ok(())
    }

    fn write_files(&mut self) -> Result<(), Failure> {
        self.write_units()?;
        let program =
            fs::read(OWN_BINARY).map_err(|it| Failure::internal(format!("cannot read {OWN_BINARY}: {it}")))?;
        self.changes.write(&self.binary, &program, 0o755)?;
        if let Some(token) = &self.token {
            self.changes.write(Path::new(TOKEN_FILE), &token.0, 0o600)?;
        } else if plan::is_member(self.before.phase) {
            self.changes.remove(Path::new(TOKEN_FILE))?;
        }
        if let Some(secret) = &self.founder_secret {
            self.changes.write(Path::new(FOUNDER_SECRET_FILE), &secret.0, 0o600)?;
        }
        write_options(&mut self.changes, &self.before.options, &self.flags)?;
        self.fit_to_machine()?;
        for path in self.changes.files() {
            self.ui.note(format!("{} {}", if path.exists() { "wrote" } else { "removed" }, path.display()));
        }
        // systemd does not always notice a new drop-in by itself.
        if !self.is_daemon_current() || self.changes.files().any(|path| path.starts_with(units::UNIT_DIR)) {
            systemctl(&["daemon-reload"])?;
        }
        let command = format!("ExecStart={}", UnitState::of(DAEMON)?.command);
        match DAEMON.text(&self.binary).lines().any(|line| line == command) {
            true => Ok(()),
            false => Err(DAEMON.cannot_take_over(&command)),
        }
    }

    /// Only a failure to write the record or the settings for registries fails the installation.
    fn fit_to_machine(&mut self) -> Result<(), Failure> {
        let earlier = self.changes.directories().count();
        let mut warnings = Vec::new();
        for exception in exceptions::ALL {
            let path = Path::new(exception.path);
            let written = self.changes.write(path, exception.text().as_bytes(), 0o644);
            let is_changed = self.changes.files().any(|changed| changed == path);
            let read = written.and_then(|()| if is_changed { (exception.reload)() } else { Ok(()) });
            warnings.extend(read.err().map(|failure| failure.message));
        }
        self.record.directories.extend(self.changes.directories().skip(earlier).map(Path::to_owned));
        if sudo::needs_link(&self.binary) {
            let linked = self.changes.link(Path::new(sudo::LINK), &self.binary);
            warnings.extend(
                linked.err().map(|it| format!("sudo finds skep only as {}: {}", self.binary.display(), it.message)),
            );
        }
        let write_file = |path: &Path, contents: &[u8], mode| self.changes.write(path, contents, mode);
        let created = self.registries.write(Path::new(CONFIG_DIR), write_file, &mut warnings)?;
        self.record.registry_files.extend(created);
        for warning in &warnings {
            self.ui.warn(warning);
        }
        self.record.save(&mut self.changes)
    }

    /// After the record is written, so that `uninstall` finds the rules of an interrupted run.
    fn open_firewall(&self) -> Result<(), Failure> {
        let Some(plan) = self.firewall.as_ref().filter(|plan| !plan.is_empty()) else { return Ok(()) };
        let lines = plan.apply().map_err(bad_firewall)?;
        for line in lines.iter().chain(&plan.advice()) {
            self.ui.note(line);
        }
        Ok(())
    }

    /// Names the operator's rules that close the ports which this run was to open.
    fn name_closed_ports(&self, args: &InstallArgs) {
        if args.no_firewall {
            return;
        }
        let further = args.open_firewall.as_deref().unwrap_or_default();
        let purposes = self.before.asked_purposes(args).into_iter();
        let warnings: Vec<_> = purposes.flat_map(|it| closed_by_plain_rules(it, &self.flags, further)).collect();
        for warning in &warnings {
            self.ui.warn(warning);
        }
        if warnings.is_empty() && self.firewall.is_none() && (args.open_firewall.is_some() || args.https) {
            let doubts = if args.https { super::firewall::closed_to_strangers() } else { Vec::new() };
            for doubt in &doubts {
                self.ui.note(doubt);
            }
            if doubts.is_empty() {
                self.ui.note("found no firewall on this machine that closes skep's ports");
            }
        }
    }

    fn write_units(&mut self) -> Result<(), Failure> {
        let read = |path: &Path| String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned();
        for unit in units::ALL.into_iter().filter(|unit| !unit.is_masked()) {
            let local = unit.local_settings(&read(&unit.path()), &self.binary)?;
            if !local.is_empty() {
                // Its name sorts first, so that other drop-ins still override it.
                let path = unit.drop_in_dir().join("00-local.conf");
                self.changes.write(&path, format!("{}\n{local}", read(&path)).trim_start().as_bytes(), 0o644)?;
            }
            self.changes.write(&unit.path(), unit.text(&self.binary).as_bytes(), 0o644)?;
        }
        for path in units::scope_drop_ins() {
            self.changes.write(&path, units::SCOPE_TEXT.as_bytes(), 0o644)?;
        }
        for (path, text) in mounts::drop_ins().iter().zip(mounts::drop_in_texts(Path::new(SYSTEM_DATA_DIR))) {
            match text {
                // An empty directory may be just the mount point of a disk that is missing.
                _ if self.before.phase.is_none() && path.exists() => {}
                Some(text) => self.changes.write(path, text.as_bytes(), 0o644)?,
                None => self.changes.remove(path)?,
            }
        }
        let Some(group) = self.flags.get("socket-group") else { return self.changes.remove(&units::group_drop_in()) };
        if systemd::run("getent", &["group", group]).is_err() {
            systemd::run("/usr/sbin/groupadd", &["--system", group])?;
            self.ui.note(format!("created the group {group}; add users with `usermod -aG {group} USER`"));
        }
        self.changes.write(&units::group_drop_in(), units::group_text(group).as_bytes(), 0o644)
    }

    /// Fails if the daemon does not run. Otherwise returns its last status, if it has answered.
    fn start(&mut self, patience: Duration) -> Result<Option<Box<StatusReport>>, Failure> {
        if !self.before.daemon.is_enabled {
            systemctl(&["enable", DAEMON.name])?;
        }
        let cursor = Cursor::now();
        if !self.is_daemon_current() {
            let step = match self.flags.get("join") {
                Some(manager) => format!("joining {manager}"),
                None if self.before.daemon.is_active => "restarting the daemon; its tasks keep running".to_owned(),
                None => "starting the daemon".to_owned(),
            };
            self.ui.note(&step);
            systemctl(&["stop", DAEMON.name])?;
            self.log_at_restart = Some(log_files());
        }
        // For a daemon that runs, this starts the units that it wants.
        systemctl(&["start", DAEMON.name]).map_err(|_| cursor.daemon_error())?;
        self.record_membership()?;
        let began = monotonic();
        let deadline = began + patience;
        let mut has_said_why = false;
        loop {
            let status = if let Some(Answer::Status(it)) = self.ask(QueryKind::Status) { Some(it) } else { None };
            if let Some(status) = &status
                && monotonic() >= began + SILENT_PATIENCE
            {
                if self.is_waiting_founder(status) {
                    // The first warning says what the box waits for. Any other one needs a person.
                    return match &status.warnings[..] {
                        [_, faults @ ..] if !faults.is_empty() => Err(refusal(faults.join("; "), FOUNDERS_HINT)),
                        _ => Ok(Some(status.clone())),
                    };
                }
                if !status.is_in(ReportedState::Ready) && !std::mem::replace(&mut has_said_why, true) {
                    self.ui.note(format!("the daemon runs; waiting until it is ready: {}", state_of(status)));
                }
            }
            match status.as_ref().map(|status| status.known_state()) {
                Some(Some(ReportedState::Ready | ReportedState::Locked)) => return Ok(status),
                None if !UnitState::of(DAEMON)?.is_active => return Err(cursor.daemon_error()),
                _ if monotonic() >= deadline => return Ok(status),
                _ => std::thread::sleep(POLL),
            }
        }
    }

    /// Whether the node is an empty founder. The others may be installed later, so that is no failure.
    fn is_waiting_founder(&self, status: &StatusReport) -> bool {
        self.flags.has("founders") && status.is_in(ReportedState::Joining) && status.node_id == NodeId(0)
    }

    /// Whether the daemon runs the installed binary, with the planned flags, under its present unit.
    fn is_daemon_current(&self) -> bool {
        let daemon = &self.before.daemon;
        if !daemon.is_active || daemon.needs_reload {
            return false;
        }
        let Some(pid) = daemon.pid else { return false };
        let identity = |path: &Path| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
        let line = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let running = Flags::of_command_line(line.split_terminator('\0').map(str::to_owned));
        identity(Path::new(&format!("/proc/{pid}/exe"))) == identity(&self.binary)
            && running.is_ok_and(|running| plan::of_member(running) == self.flags)
            && !self.changes.files().any(|path| path == DAEMON.path() || path.starts_with(DAEMON.drop_in_dir()))
            && !self.changes.files().any(|path| path == Path::new(FOUNDER_SECRET_FILE))
            && !self.has_new_packages
            && !self.is_shut_down()
    }

    /// After `skep shutdown`, only a new daemon takes tasks.
    fn is_shut_down(&self) -> bool {
        self.client().is_some_and(|mut client| client.is_shut_down(ASK_TIMEOUT).unwrap_or(false))
    }

    /// Once the node belongs to a swarm: replaces the token in its options by `--existing`. That ends the time for a rollback.
    fn record_membership(&mut self) -> Result<(), Failure> {
        let is_recorded = self.flags.has("existing") || plan::is_member(self.before.phase);
        if is_recorded || !plan::is_member(skep_node::phase(Path::new(SYSTEM_DATA_DIR))) {
            return Ok(());
        }
        self.changes = Changes::default();
        let mut last = Changes::default();
        write_options(&mut last, &self.before.options, &plan::of_member(self.flags.clone()))?;
        self.flags = plan::of_member(self.flags.clone());
        last.remove(Path::new(TOKEN_FILE))
    }

    /// Returns the failure, with what has become of the machine.
    fn roll_back(&mut self, mut failure: Failure) -> Failure {
        if self.changes.files().next().is_some() {
            let outcome = self.restore().unwrap_or_else(|it| format!("the rollback has failed too: {}", it.message));
            failure.message = format!("{}; {outcome}", failure.message);
        }
        failure
    }

    fn restore(&mut self) -> Result<String, Failure> {
        let dir = Path::new(SYSTEM_DATA_DIR);
        if let Some(log) = &self.log_at_restart {
            systemctl(&["stop", DAEMON.name])?;
            // The log may hold a higher feature level by now. All other files stay readable for the last release.
            if self.before.version.as_ref().is_some_and(|old| old != VERSION) && *log != log_files() {
                systemctl(&["start", "--no-block", DAEMON.name])?;
                return Ok("this version stays installed, because it has written to the log".to_owned());
            }
            // These fail for a unit that is masked, or not loaded any more.
            let _ = (systemctl(&["reset-failed", DAEMON.name]), systemctl(&["stop", SHUTDOWN.name]));
            if self.before.shim.pid.is_none() {
                let _ = systemctl(&["stop", SHIM.name]);
            }
            socket_links::remove_stale(dir);
            if self.before.phase.is_none() {
                skep_node::forget_failed_start(dir)?;
            }
        }
        if !self.before.daemon.is_enabled && DAEMON.path().exists() {
            systemctl(&["disable", "--no-reload", DAEMON.name])?;
        }
        if let Some(Err(failure)) = self.firewall.as_ref().map(FirewallChange::undo) {
            self.ui.warn(&failure.message);
        }
        self.changes.undo()?;
        systemctl(&["daemon-reload"])?;
        // The node keeps its certificate, so that the next attempt goes on as the same node.
        if !plan::is_member(self.before.phase) && skep_node::is_member(dir) {
            return Ok(String::from(
                "all changes were undone, but the swarm lists this machine as a node that has never connected: repeat \
                 the command, or run `skep node rm --force NODE` on a manager and `skep uninstall --purge` here",
            ));
        }
        if self.before.daemon.pid.is_none() || self.log_at_restart.is_none() {
            return Ok("all changes were undone".to_owned());
        }
        systemctl(&["start", DAEMON.name])?;
        Ok("all changes were undone, and the node runs as before".to_owned())
    }

    fn client(&self) -> Option<Client> {
        Client::local(&socket_of(&self.flags), ASK_TIMEOUT).ok()
    }

    fn ask(&self, query: QueryKind) -> Option<Answer> {
        self.client()?.query(query, true, ASK_TIMEOUT).ok()
    }

    /// Returns the standby of a restored swarm, if this node is one of its managers.
    fn standby(&self) -> Option<Standby> {
        let record = self.client()?.record::<Standby>(Standby::KEY, true, ASK_TIMEOUT).ok()??;
        Some(record.value)
    }

    fn report(&self, status: &StatusReport, ui: &Ui) -> Ended {
        let members = if let Some(Answer::Members(all)) = self.ask(QueryKind::Members) { all } else { Vec::new() };
        let address = members.iter().find(|member| member.node_id == status.node_id).map(|it| it.addr.clone());
        let role = if status.role == RaftState::Worker { "worker" } else { "manager" };
        let is_changed = self.log_at_restart.is_some()
            || self.changes.files().next().is_some()
            || !self.before.daemon.is_enabled
            || self.firewall.as_ref().is_some_and(|plan| !plan.is_empty());
        let standby = self.standby();
        if let Some(standby) = &standby {
            self.ui.warn(notice_of(standby));
        }
        let document = json!({
            "node_id": status.node_id, "name": status.name, "role": role, "addr": address,
            "version": VERSION, "changed": is_changed,
        });
        let place = address.as_ref().map(|address| format!(" at {address}")).unwrap_or_default();
        let remark = if is_changed { "" } else { "; nothing was changed" };
        let mut text = Text::of([format!("{} is ready: a {role}{place}, with skep {VERSION}{remark}", status.name)]);
        let is_new_swarm = !plan::is_member(self.before.phase)
            && members.len() == 1
            && standby.is_none()
            && self.flags.all("founders").len() < 2;
        if is_new_swarm && let Some(address) = address {
            let default = format!("{SYSTEM_DATA_DIR}/{DOCKER_SOCKET_FILE}");
            text.append(&Text::block(&next_steps(
                &clean(&address),
                self.flags.get("docker-socket").unwrap_or(&default),
            )));
        }
        ui.report(&document, text)?;
        DONE
    }
}

impl Before {
    fn find(binary: &Path) -> Result<Self, Failure> {
        let dir = Path::new(SYSTEM_DATA_DIR);
        let daemon = UnitState::of(DAEMON)?;
        let shim = UnitState::of(SHIM)?;
        if DAEMON.is_masked() {
            return Err(refusal("skep.service is masked", "run `systemctl unmask skep`"));
        }
        if dir.is_symlink() && !daemon.is_active {
            let why = format!("{SYSTEM_DATA_DIR} is a symbolic link, which systemd does not take as a state directory");
            return Err(refusal(why, "make it a directory, and mount the disk there or use `mount --bind`"));
        }
        if daemon.command.is_empty() && dir.join("LOCK").exists() && skep_node::lock_data_dir(dir).is_err() {
            let hint = "stop that daemon, and its tasks with `skep shim --stop`; the node's data is then taken over";
            return Err(refusal(format!("a daemon that is not skep.service uses {SYSTEM_DATA_DIR}"), hint));
        }
        let version = systemd::run(binary, &["--version"]).ok();
        let version = version.and_then(|line| Some(line.strip_prefix("skep ")?.to_owned()));
        if let Some(newer) = version.as_ref().filter(|version| is_newer(version, VERSION)) {
            let why = format!("skep {newer} is installed, and this binary is the older {VERSION}");
            return Err(refusal(why, format!("a node cannot be downgraded; run `{} install`", binary.display())));
        }
        let options = match fs::read_to_string(OPTIONS_FILE) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(bad_options(error.to_string())),
            text => text.unwrap_or_default(),
        };
        // A `node.json` that cannot be read is no empty directory. The daemon says what is wrong with it.
        let phase = skep_node::phase(dir).or(dir.join("node.json").exists().then_some(Phase::Member));
        let is_new = !plan::is_member(phase) || skep_node::is_just_restored(dir);
        Ok(Self { options, phase, is_new, version, daemon, shim })
    }

    /// Returns what the command is to open ports for.
    fn asked_purposes(&self, args: &InstallArgs) -> BTreeSet<Purpose> {
        let for_swarm = args.open_firewall.is_some() || self.is_new;
        let asked = [(for_swarm, Purpose::Swarm), (args.https, Purpose::Https), (args.floating, Purpose::Vrrp)];
        asked.into_iter().filter(|it| it.0).map(|it| it.1).collect()
    }

    /// An upgrade opens nothing. A node that moves to another address takes its rules along.
    fn plan_firewall(
        &self,
        args: &InstallArgs,
        record: &Record,
        flags: &Flags,
    ) -> Result<Option<FirewallChange>, Failure> {
        let opened = record.firewall.as_ref();
        let stored = options::read(&self.options).unwrap_or_default();
        let has_moved =
            opened.is_some() && ["listen", "advertise"].iter().any(|name| flags.get(name) != stored.get(name));
        let mut purposes = self.asked_purposes(args);
        let for_swarm = purposes.contains(&Purpose::Swarm);
        if has_moved && let Some(opened) = opened {
            purposes.extend(&opened.purposes);
        }
        match opened {
            _ if args.no_firewall => Ok(None),
            _ if !purposes.is_empty() => {
                let further = args.open_firewall.as_deref().unwrap_or_default();
                FirewallChange::open(opened, flags, further, &purposes, for_swarm)
            }
            Some(opened) => FirewallChange::follow(opened, flags, &[]),
            None => Ok(None),
        }
    }
}

fn socket_of(flags: &Flags) -> PathBuf {
    flags.get("socket").map_or(Path::new(SYSTEM_DATA_DIR).join(SOCKET_FILE), PathBuf::from)
}

fn write_options(changes: &mut Changes, former: &str, flags: &Flags) -> Result<(), Failure> {
    // Other variables in the file may be secret.
    let mode = fs::metadata(OPTIONS_FILE).map_or(0o644, |file| file.mode() & 0o777);
    changes.write(Path::new(OPTIONS_FILE), options::with_flags(former, flags).map_err(bad_options)?.as_bytes(), mode)
}

fn log_files() -> LogFiles {
    let entries = fs::read_dir(Path::new(SYSTEM_DATA_DIR).join("raft")).into_iter().flatten().flatten();
    entries.map(|entry| (entry.path(), entry.metadata().and_then(|file| file.modified()).ok())).collect()
}

fn next_steps(address: &str, docker_socket: &str) -> String {
    format!(
        "
To add a machine over ssh, run here:
    skep node add --install-packages USER@HOST
Or save the output of `skep token show --role worker` on that machine, and run there:
    skep install --join {address} --token-file FILE
If other machines reach this one at another address:
    skep install --advertise ADDRESS
To serve sites over HTTPS:
    skep https enable --email ADDRESS
To back up the swarm and its volumes, with restic from `skep install --backup` on each machine:
    skep backup enable REPOSITORY --key-file FILE
To get a message when something fails:
    skep alert add NAME URL
To use the docker command with this swarm:
    export DOCKER_HOST=unix://{docker_socket}
"
    )
}

fn bad_options(why: String) -> Failure {
    refusal(format!("{OPTIONS_FILE}: {why}"), "correct the file; it is UTF-8, with a line SKEP_OPTIONS=FLAGS")
}

fn bad_firewall(failure: Failure) -> Failure {
    // A refusal has its own way out.
    if failure.exit == Exit::Refused {
        return failure;
    }
    failure.with_hint("repair the firewall, or give --no-firewall and open the swarm's ports yourself")
}

/// It names the machine, because `skep node add` shows it on another.
fn other_swarm() -> Failure {
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    refusal(
        format!("{host} is a node already, and the token is of another swarm or older than the root certificate"),
        format!(
            "to delete that node with its data and volumes, run `skep uninstall --purge` on {host}; then join again"
        ),
    )
}

fn report_waiting(status: &StatusReport, ui: &Ui) -> Ended {
    let waits_for = status.warnings.join("; ");
    let document = json!({
        "node_id": null, "name": status.name, "role": "manager", "addr": null,
        "version": VERSION, "changed": true, "waiting": waits_for,
    });
    let state = format!("{} has skep {VERSION}, and is {waits_for}", status.name);
    ui.report(&document, Text::of([&state, "It goes on by itself; `skep status` shows how far it is."]))?;
    DONE
}

fn state_of(status: &StatusReport) -> String {
    [&status.state].into_iter().chain(&status.warnings).cloned().collect::<Vec<_>>().join("; ")
}

fn not_ready(status: Option<&StatusReport>) -> Failure {
    let why = status.map_or("it does not answer".to_owned(), state_of);
    Failure::refused(Code::Unavailable, format!("the node is installed and runs, but is not ready: {why}"))
        .with_hint("it keeps trying; `skep status` and `skep doctor` show what it waits for")
}

const READY_PATIENCE: Duration = Duration::from_secs(60);
/// After this long the command says what the node waits for.
const SILENT_PATIENCE: Duration = Duration::from_secs(10);
const FOUNDERS_HINT: &str = "every founder needs the same secret, and the same addresses in the same order";
const ASK_TIMEOUT: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(200);
