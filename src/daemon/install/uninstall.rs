//! `skep uninstall`. What can be refused comes before the first task stops, and the binary goes last, so that a run that has
//! failed can be repeated.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::json;

use super::changes::Changes;
use super::mounts;
use super::record::Record;
use super::systemd::{self, UnitState, systemctl};
use super::units::{self, DAEMON};
use super::{CONFIG_DIR, FOUNDER_SECRET_FILE, TOKEN_FILE, exceptions, sudo};
use crate::setup::install_args::UninstallArgs;
use crate::setup::options::{self, Flags};
use crate::setup::{BACKUP_DIR, OWN_BINARY, PACKAGED_BINARY};
use skep_base::sys::time::monotonic;
use skep_base::sys::tree;
use skep_base::types::api::{Admin, Answer, Filter, QueryKind, RaftState, ReportedState};
use skep_base::types::workload::volumes::VolumeSummary;
use skep_base::types::workload::volumes::paths::MANAGED_ROOT;
use skep_base::types::{Code, Kind, Object, Role};
use skep_deploy::command::args::{Common, WriteArgs};
use skep_deploy::command::context::{CommandContext, DOCKER_SOCKET_FILE, OPTIONS_FILE, SYSTEM_DATA_DIR, unexpected};
use skep_deploy::command::exit::{DONE, Ended, Failure, refusal};
use skep_deploy::command::ui::{Text, Ui};
use skep_deploy::command::{live_data, nodes};
use skep_worker::docker::{Discovery, Leftovers};
use skep_worker::oci::volumes::Volumes;

/// `skep uninstall`.
pub fn uninstall(common: &Common, args: &UninstallArgs, ui: &Ui) -> Ended {
    remove_node(common, args, ui).map_err(|failure| failure.while_attempting(|| "cannot uninstall".to_owned()))
}

/// What the swarm loses with this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    Worker,
    /// One of several.
    Manager,
    /// The swarm ends with the node, or the node has none.
    Alone,
}

fn remove_node(common: &Common, args: &UninstallArgs, ui: &Ui) -> Ended {
    let _lock = systemd::lock(common)?;
    let dir = Path::new(SYSTEM_DATA_DIR);
    let binary = units::binary();
    let is_installed = DAEMON.path().exists();
    let was_installed = is_installed || Path::new(OPTIONS_FILE).exists();
    if !(is_installed || args.purge && (was_installed || dir.exists())) {
        return report(ui, false, "skep is not installed as a service");
    }
    // A unit with another data directory is not ours to remove.
    DAEMON.local_settings(&fs::read_to_string(DAEMON.path()).unwrap_or_default(), &binary)?;
    let flags = options::read(&fs::read_to_string(OPTIONS_FILE).unwrap_or_default()).unwrap_or_default();
    let unless_forced = |failure: Failure| match args.force {
        true => {
            ui.warn(&failure.message);
            Ok(())
        }
        false => Err(Failure { hint: format!("{}; --force goes on all the same", failure.hint), ..failure }),
    };
    let record = Record::load().or_else(|it| unless_forced(it).map(|()| Record::default()))?;
    let mut daemon = connect_settled(ui, common, &flags)?;
    if daemon.is_some() && UnitState::of(DAEMON)?.pid.is_none() {
        return Err(refusal(format!("a daemon that is not skep.service uses {SYSTEM_DATA_DIR}"), "stop it first"));
    }
    let standing = standing(daemon.as_mut(), is_installed).or_else(|it| unless_forced(it).map(|()| Standing::Alone))?;
    let leftovers = find_leftovers(&flags).or_else(|it| unless_forced(it).map(|()| Leftovers::default()))?;
    let volumes = [leftovers.volumes(), &Volumes::of(dir).names()].concat();
    // The last node takes the services with it, and the question says so.
    if args.purge && standing != Standing::Alone {
        let live = daemon.as_mut().and_then(|daemon| live_data::find(daemon, standing == Standing::Manager));
        check_unused(live.as_deref(), &volumes).or_else(unless_forced)?;
    }
    ui.confirm(consequences(args, standing, &volumes), args.yes)?;

    // The question may have outlasted the connection.
    let mut has_left = false;
    if let Some(daemon) = &mut connect_settled(ui, common, &flags)? {
        if standing == Standing::Manager && !skep_node::is_worker(dir) {
            ui.note("leaving the managers");
            demote(daemon).or_else(unless_forced)?;
        }
        ui.note("stopping the tasks");
        // What this misses is stopped below, without notice to the swarm.
        let _ = nodes::stop_tasks_for_good(daemon);
        if args.purge && standing != Standing::Alone {
            has_left = leave(daemon).inspect_err(|failure| ui.warn(&failure.message)).is_ok();
        }
    }
    stop(DAEMON)?;
    // The daemon has not deleted it if it did not run.
    skep_worker::tasks::delete_boot_file(dir);
    ui.note("removing containers, networks and rules");
    let stopped = systemd::run(OWN_BINARY, &["shim", "--stop", "--data-dir", SYSTEM_DATA_DIR]);
    stopped.map(drop).or_else(|it| unless_forced(it.with_hint("start the engine and skep, and repeat the command")))?;
    for warning in &leftovers.remove(args.purge) {
        ui.warn(warning);
    }
    restore_machine(record, &binary, args.purge, ui)?;
    remove_units(args.purge)?;
    if args.purge {
        for warning in &skep_node::purge(dir) {
            ui.warn(warning);
        }
        remove_options()?;
    }
    if was_installed && binary != Path::new(PACKAGED_BINARY) {
        remove(&binary)?;
    }
    let mut summary = match args.purge {
        true => "skep is uninstalled, and its data is deleted".to_owned(),
        false => format!("skep is uninstalled; `skep install` brings the node back from {SYSTEM_DATA_DIR}"),
    };
    let has_files = |dir: &str| Path::new(dir).read_dir().is_ok_and(|mut files| files.next().is_some());
    if args.purge && has_files(BACKUP_DIR) {
        summary += &format!("\nthe backups in {BACKUP_DIR} stay, and hold the swarm's secrets");
    }
    if args.purge && has_files(MANAGED_ROOT) {
        summary +=
            &format!("\nthe files of projects in {MANAGED_ROOT} stay; delete them before you give the machine away");
    }
    if standing != Standing::Alone && !has_left {
        summary.push_str("\nif `skep node ls` on a manager still lists this node, `skep node rm NODE` removes it");
    }
    report(ui, true, &summary)
}

/// The installed daemon, whatever `--socket` and the environment name.
fn connect(ui: &Ui, common: &Common, flags: &Flags) -> Option<CommandContext> {
    let common = Common {
        socket: flags.get("socket").into_iter().map(PathBuf::from).collect(),
        timeout: if common.is_limited { common.timeout } else { PATIENCE },
        stale: false,
        ..common.clone()
    };
    CommandContext::open(&common, ui).ok()
}

/// As [`connect`], after a change of the node's role has ended. Meanwhile the daemon has no socket, no manager or no log, and would
/// pass for stopped, cut off or alone. A node that stays that way is returned as it is.
fn connect_settled(ui: &Ui, common: &Common, flags: &Flags) -> Result<Option<CommandContext>, Failure> {
    let deadline = monotonic() + SETTLING_PATIENCE;
    loop {
        let mut daemon = connect(ui, common, flags);
        if daemon.as_mut().is_some_and(is_settled) || UnitState::of(DAEMON)?.pid.is_none() || monotonic() >= deadline {
            return Ok(daemon);
        }
        std::thread::sleep(POLL);
    }
}

fn is_settled(daemon: &mut CommandContext) -> bool {
    let dir = Path::new(SYSTEM_DATA_DIR);
    let Ok(Answer::Status(status)) = daemon.client.query(QueryKind::Status, true, ASK_TIMEOUT) else { return false };
    if status.is_in(ReportedState::Locked) || !skep_node::is_member(dir) {
        return true;
    }
    if status.role == RaftState::Worker {
        return status.manager.is_some() && skep_node::is_worker(dir);
    }
    let own = daemon.client.query(
        QueryKind::Inspect(Kind::Node, status.node_id.to_string()),
        status.leader.is_none(),
        ASK_TIMEOUT,
    );
    let Ok(Answer::Object(own)) = own else { return false };
    matches!(&*own, Object::Node(node) if node.spec.desired_role == Role::Manager)
}

/// Takes this worker out of the swarm. The message of a failure says how to do that afterwards.
fn leave(daemon: &mut CommandContext) -> Result<(), Failure> {
    let id = daemon.client.hello().node_id;
    let deadline = monotonic() + SETTLING_PATIENCE;
    loop {
        let Err(error) = daemon.admin(&Admin::Leave { force: false }) else { return Ok(()) };
        // The leader refuses a node that it still counts as a manager.
        if monotonic() >= deadline {
            let why = error.into_status().message;
            let text =
                format!("the node could not leave the swarm: {why}; run `skep node rm --force {id}` on a manager");
            return Err(Failure::refused(Code::Unavailable, text));
        }
        std::thread::sleep(POLL);
    }
}

/// Refuses if the other nodes would have no manager, or if that cannot be ruled out.
fn standing(daemon: Option<&mut CommandContext>, is_installed: bool) -> Result<Standing, Failure> {
    let dir = Path::new(SYSTEM_DATA_DIR);
    if skep_node::is_worker(dir) {
        return Ok(Standing::Worker);
    }
    if !is_installed || !skep_node::is_member(dir) || !skep_node::has_raft_log(dir) {
        return Ok(Standing::Alone);
    }
    let unknown = |why: &str| {
        let why = format!("this node is a manager, and it is not known whether the swarm needs it: {why}");
        refusal(why, "start the managers that are down, this one or others; `skep doctor` names them")
    };
    let daemon = daemon.ok_or_else(|| unknown("its daemon does not answer"))?;
    let all = daemon.client.list_as(Kind::Node, &Filter::default(), false, daemon.timeout, drop);
    match (all.map_err(|it| unknown(&it.into_status().message))?.len(), nodes::member_reports(daemon)?.len()) {
        (..=1, _) => Ok(Standing::Alone),
        (_, 2..) => Ok(Standing::Manager),
        (count, _) => Err(refusal(
            format!("this is the only manager of a swarm of {count} nodes"),
            "promote another with `skep node promote NODE`, or remove the others with `skep node rm NODE`",
        )),
    }
}

/// Refuses if a service has data on this node, or if that cannot be ruled out for the volumes that would be deleted.
fn check_unused(live: Option<&[VolumeSummary]>, deleted: &[String]) -> Result<(), Failure> {
    match live {
        Some([]) => Ok(()),
        Some(live) => {
            let why = format!("services have their data on this node: {}", live_data::describe(live));
            Err(refusal(why, live_data::advice(live)))
        }
        None if deleted.is_empty() => Ok(()),
        None => Err(refusal(
            format!("no manager has said whether services need the volumes on this node: {}", deleted.join(", ")),
            "check with `skep volume ls` on a manager that none is pinned to this node",
        )),
    }
}

/// The leader refuses a demotion that would cost the majority.
fn demote(daemon: &mut CommandContext) -> Result<(), Failure> {
    let id = daemon.client.hello().node_id.to_string();
    daemon.write(&WriteArgs { change_id: None }, nodes::role_of(id, Role::Worker))?;
    let deadline = monotonic() + daemon.timeout;
    while monotonic() < deadline {
        let Answer::Status(status) = daemon.query(QueryKind::Status)? else { return Err(unexpected()) };
        if status.role == RaftState::Worker
            && status.manager.is_some()
            && skep_node::is_worker(Path::new(SYSTEM_DATA_DIR))
        {
            return Ok(());
        }
        std::thread::sleep(POLL);
    }
    Err(Failure::refused(Code::DeadlineExceeded, "the demotion of this manager has not finished")
        .with_hint("repeat the command when `skep status` shows a worker"))
}

fn find_leftovers(flags: &Flags) -> Result<Leftovers, Failure> {
    let discovery = match flags.get("engine-socket") {
        Some("none") => return Ok(Leftovers::default()),
        Some(socket) => Discovery::at(vec![socket.trim_start_matches("unix://").into()]),
        None => Discovery::usual(),
    };
    let own = Path::new(SYSTEM_DATA_DIR).join(DOCKER_SOCKET_FILE);
    Leftovers::find(&discovery.skipping(own), Path::new(SYSTEM_DATA_DIR))
        .map_err(|why| refusal(format!("cannot remove this node's containers: {why}"), "start the engine"))
}

fn consequences(args: &UninstallArgs, standing: Standing, volumes: &[String]) -> Text {
    let mut text = Text::from("This stops all tasks of this node, and removes its containers and skep's units.");
    text.line(match (args.purge, standing) {
        (false, Standing::Manager) => "The node becomes a worker. Its data directory and its volumes stay.".to_owned(),
        (false, _) => "Its data directory and its volumes stay.".to_owned(),
        (true, Standing::Alone) => {
            format!("It DELETES the swarm with its services and secrets: skep's files in {SYSTEM_DATA_DIR}.")
        }
        (true, _) => format!("The node leaves the swarm. It DELETES skep's files in {SYSTEM_DATA_DIR}."),
    });
    if args.purge {
        for name in volumes {
            text.line(format!("It DELETES the volume {name}."));
        }
    }
    text
}

fn stop(unit: units::Unit) -> Result<(), Failure> {
    if unit.path().exists() { systemctl(&["stop", unit.name]) } else { Ok(()) }
}

/// The settings for registries are options, and so are the sources that the firewall has admitted. Both stay unless `purges`.
///
/// No program is told to read its files again: an exception for links that are gone has no effect.
fn restore_machine(mut record: Record, binary: &Path, purges: bool, ui: &Ui) -> Result<(), Failure> {
    if let Some(Err(failure)) = record.firewall.as_mut().map(|opened| opened.close()) {
        ui.warn(&format!("skep's rules may stay in the firewall: {}", failure.message));
    }
    exceptions::ALL.iter().try_for_each(|exception| remove(Path::new(exception.path)))?;
    record.remove_directories();
    if fs::read_link(sudo::LINK).is_ok_and(|target| target == binary) {
        remove(Path::new(sudo::LINK))?;
    }
    if purges {
        for name in std::mem::take(&mut record).registry_files {
            remove(&Path::new(CONFIG_DIR).join(&name))?;
            // They stay if they have other files.
            for dir in name.ancestors().skip(1) {
                let _ = fs::remove_dir(Path::new(CONFIG_DIR).join(dir));
            }
        }
    }
    record.save(&mut Changes::default())
}

/// An operator's drop-ins are options, and stay unless `purges`.
fn remove_units(purges: bool) -> Result<(), Failure> {
    for unit in units::ALL {
        stop(unit)?;
        // These fail for a unit that is masked or not loaded.
        let _ = (systemctl(&["reset-failed", unit.name]), systemctl(&["disable", "--no-reload", unit.name]));
    }
    for unit in units::ALL.into_iter().filter(|unit| purges || !unit.is_masked()) {
        remove(&unit.path())?;
        if purges {
            remove(&unit.drop_in_dir())?;
        }
    }
    for path in units::scope_drop_ins().into_iter().chain([units::group_drop_in()]).chain(mounts::drop_ins()) {
        remove(&path)?;
        // It stays if it has other drop-ins.
        let _ = path.parent().map(fs::remove_dir);
    }
    systemctl(&["daemon-reload"])
}

fn remove_options() -> Result<(), Failure> {
    [TOKEN_FILE, FOUNDER_SECRET_FILE, OPTIONS_FILE].into_iter().try_for_each(|file| remove(Path::new(file)))?;
    // It stays if it has files of the operator.
    let _ = fs::remove_dir(CONFIG_DIR);
    Ok(())
}

fn remove(path: &Path) -> Result<(), Failure> {
    tree::remove(path).map_err(|error| Failure::internal(format!("cannot remove {}: {error}", path.display())))
}

fn report(ui: &Ui, is_changed: bool, summary: &str) -> Ended {
    ui.report(&json!({ "changed": is_changed }), Text::block(summary)).and(DONE)
}

const PATIENCE: Duration = Duration::from_secs(30);
const SETTLING_PATIENCE: Duration = Duration::from_secs(15);
const ASK_TIMEOUT: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(200);

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::workload::volumes::Claim;

    #[test]
    fn a_purge_is_refused_while_a_service_has_data_on_the_node() {
        let claim = Claim { name: "data".to_owned(), ..Claim::default() };
        let live = [VolumeSummary { claim, services: vec!["db".to_owned()], is_node_removed: false }];
        let failure = check_unused(Some(&live), &[]).expect_err("a refusal");
        assert!(failure.message.ends_with("data (used by db)"), "{failure:?}");
        assert_eq!(failure.hint, "first run `skep volume move data NODE` on a manager");
        assert_eq!(check_unused(Some(&[]), &["unused".to_owned()]), Ok(()));
    }

    #[test]
    fn without_a_manager_only_a_node_without_volumes_is_purged() {
        assert_eq!(check_unused(None, &[]), Ok(()));
        assert!(check_unused(None, &["data".to_owned()]).is_err_and(|failure| failure.message.ends_with(": data")));
    }
}
