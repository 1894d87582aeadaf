//! `skep cluster upgrade`: runs `skep install` on each node in turn, and waits for the node before it takes the next.
//! `skep cluster reboot` uses the same loop.
//!
//! The new binary runs this on a manager or a laptop, while the nodes still have the last release. It therefore asks daemons and installed binaries only
//! what that release answers. It keeps no state: a second run finds what is done by looking at the processes of each machine.
//!
//! A part may import only from parts above it.
//!
//! | part | charter |
//! |---|---|
//! | `view` | the swarm, as this manager sees it |
//! | `target` | a machine: what runs there, and the script that installs |
//! | `plan` | all decisions, without I/O |
//! | `survey` | the machines of an upgrade, each with its binary |
//! | `lock` | one run at a time in a swarm |
//! | `run` | the loop over the nodes, and its waits |
//! | `install` | the steps of one node's upgrade |
//! | `reboot` | `skep cluster reboot` |
//!
//! Invariants: nothing changes before all checks have passed and the backup is saved. An installation that has begun runs to its
//! end without this process. The last manager is the last node, so the feature level rises only at the end.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};

use self::install::Upgrade;
use self::lock::Lock;
use self::plan::{Plan, Progress};
use self::run::Run;
use self::survey::Survey;
use self::view::Swarm;
use super::add::sources::{SourceArgs, Sources};
use super::add::{destination, logins};
use super::backup::save::save_verified;
use super::unlock;
use skep_base::types::Code;
use skep_daemon::setup::BACKUP_DIR;
use skep_deploy::command::args::Common;
use skep_deploy::command::args::Freshness;
use skep_deploy::command::context::{CommandContext, SYSTEM_DATA_DIR};
use skep_deploy::command::exit::{DONE, Ended, Failure};
use skep_deploy::command::several::refuse;
use skep_deploy::command::ui::Text;
use skep_manager::volumes::given;

mod install;
mod lock;
mod plan;
pub mod reboot;
mod run;
mod survey;
pub(super) mod target;
mod view;

#[derive(Clone, Debug, Args)]
pub struct UpgradeArgs {
    #[command(flatten)]
    sources: SourceArgs,
    /// Check the machines and print the plan, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// The nodes, as destinations for ssh; the user is root, or may use sudo [default: the managers of an ssh:// context]
    #[arg(value_name = "USER@HOST", value_parser = destination)]
    hosts: Vec<String>,
}

/// `skep cluster upgrade`.
pub fn upgrade(context: &mut CommandContext, args: &UpgradeArgs) -> Ended {
    check_and_run(context, args).map_err(|failure| failure.while_attempting(|| "cannot upgrade the swarm".to_owned()))
}

/// Whether an upgrade is about this machine's own swarm, whatever context root has chosen. Only `--context` names another.
pub fn is_of_own_swarm(common: &Common) -> bool {
    let is_root_on_a_node =
        rustix::process::geteuid().is_root() && Path::new(SYSTEM_DATA_DIR).join("node.json").exists();
    cfg!(node) && is_root_on_a_node && common.context.is_none()
}

fn check_and_run(context: &mut CommandContext, args: &UpgradeArgs) -> Ended {
    let is_remote = context.is_remote();
    if !is_remote && !rustix::process::geteuid().is_root() {
        return Err(Failure::refused(Code::PermissionDenied, "it needs root").with_hint("run the command with sudo"));
    }
    let backup_dir = if is_remote { users_backup_dir()? } else { PathBuf::from(BACKUP_DIR) };
    let mut sources = Sources::new(&args.sources, &context.ui)?;
    let lock = Lock::of_machine(context)?;
    let swarm = Swarm::read(context)?;
    lock.check(context)?;

    let managers = if args.hosts.is_empty() { logins::managers(context) } else { Vec::new() };
    let mut survey = Survey::default();
    if !is_remote {
        survey.add_this_machine(&mut sources, &context.ui);
    }
    for host in &managers {
        survey.add_of_context(host, &swarm, &mut sources, &context.ui);
    }
    for host in &args.hosts {
        survey.add_named(host, &mut sources, &context.ui);
    }
    let version = survey.version()?;
    let binary_bytes = survey.largest_binary_bytes();
    let Survey { targets, candidates, mut problems } = survey;
    // A machine that has a problem is not also reported as unnamed.
    let has_hosts = !args.hosts.is_empty() || !problems.is_empty();
    // Again, because the machines may have taken minutes.
    let swarm = Swarm::read(context)?;
    let mut plan = match plan::plan(&swarm, &candidates, &version, binary_bytes, has_hosts) {
        Ok(plan) if problems.is_empty() => plan,
        planned => {
            problems.extend(planned.err().into_iter().flatten());
            return Err(refuse(problems, &context.ui));
        }
    };
    for warning in &plan.warnings {
        context.ui.warn(warning);
    }
    let mut report =
        json!({ "version": version, "backup": null, "feature_level": swarm.level, "nodes": rows(&plan, DONE_STATE) });
    context.ui.print(Text::table(&COLUMNS, &rows(&plan, DONE_STATE)))?;
    if args.dry_run {
        return conclude(context, &report, "dry run: all checks have passed; nothing was changed");
    }
    if plan.pending().is_empty() {
        lock.release(context);
        let level = swarm.level;
        return conclude(context, &report, &format!("nothing to upgrade; the swarm has feature level {level}"));
    }

    let key = unlock::current(context, Freshness::Current)?.0.map(|key| key.to_text());
    let key = key.as_ref().map(|text| text.as_str());
    let backup = save_backup(context, &backup_dir, &swarm, &version, key)
        .map_err(|failure| failure.while_attempting(|| format!("cannot save a backup in {}", backup_dir.display())))?;
    let upgrade = Upgrade { version: &version, unlock_key: key };
    let mut run = Run::new(context, &lock, PATIENCE);
    let outcome =
        run.each("upgrade", &mut plan, &targets, |run, target, id, progress| upgrade.node(run, target, id, progress));
    let level = run.last_look(&mut plan, outcome.is_ok());
    if outcome.is_ok() && swarm.level < given::LEVEL && level >= Some(given::LEVEL) {
        run.await_named_volumes(&plan);
    }
    report = json!({ "version": version, "backup": backup, "feature_level": level, "nodes": rows(&plan, DONE_STATE) });
    context.ui.print(Text::table(&COLUMNS, &rows(&plan, DONE_STATE)))?;
    if let Err(failure) = outcome {
        context.ui.print_json(&report)?;
        let hint = if failure.hint.is_empty() { String::new() } else { format!("{}; then ", failure.hint) };
        return Err(failure.with_hint(format!("{hint}repeat this command, which skips the nodes that are done")));
    }
    let level = level.map_or("is not known".to_owned(), |level| format!("is {level}"));
    let mut text =
        format!("upgraded to skep {version}; the feature level {level}\ndocs/releases/ lists what has changed");
    if !swarm.has_chosen_encryption {
        text.push_str(CHOOSE_ENCRYPTION);
    }
    conclude(context, &report, &text)
}

/// Returns a laptop's directory for backups. It lies beside the user's default data directory, which a restore needs empty.
fn users_backup_dir() -> Result<PathBuf, Failure> {
    let absolute = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let state = absolute("XDG_STATE_HOME").or_else(|| absolute("HOME").map(|home| home.join(".local/state")));
    state.map(|state| state.join("skep-backups")).ok_or_else(|| {
        Failure::usage("HOME is not set, so there is no directory for the backup")
            .with_hint("set HOME or XDG_STATE_HOME")
    })
}

/// Each run saves a file of its own, so the first one keeps the state from before any change.
///
/// With autolock the unlock key is the passphrase: a plain file would open what the manager's disk keeps closed.
fn save_backup(
    context: &CommandContext,
    dir: &Path,
    swarm: &Swarm,
    version: &str,
    key: Option<&str>,
) -> Result<PathBuf, Failure> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
    created.map_err(|error| Failure::internal(error.to_string()))?;
    let path = |number: u32| dir.join(format!("{:.8}-before-{version}-{number}.skep", swarm.id));
    let number = (1..u32::MAX).find(|number| path(*number).symlink_metadata().is_err()).unwrap_or_default();
    let file = path(number);
    save_verified(context.client.backup(false, context.timeout)?, &file, key.map(str::as_bytes))?;

    let (protection, flag) = match key {
        Some(_) => ("its passphrase is the unlock key", " --passphrase-file KEY"),
        None => ("it holds all secrets unencrypted", ""),
    };
    let mut text = format!("saved and verified a backup, without volumes and pushed images; {protection}\n");
    if context.is_remote() {
        text.push_str(&format!(
            "to restore it, copy {} to a server, and run there (docs/reference/recovery.md):\n    \
             sudo skep backup restore FILE{flag}",
            file.display()
        ));
    } else {
        text.push_str(&format!(
            "to restore it into an empty data directory (docs/reference/recovery.md):\n    skep backup restore {}{flag}",
            file.display()
        ));
    }
    if number > 1 {
        text.push_str(&format!("\nthe backup from before the first run stays: {}", path(1).display()));
    }
    context.ui.note(Text::block(&text));
    Ok(file)
}

/// `done` is the state of a node that has had its turn.
fn rows(plan: &Plan, done: &str) -> Vec<Value> {
    let row = |step: &plan::Step| {
        let state = match step.progress {
            Progress::Pending => "pending",
            Progress::Current => "current",
            Progress::Done => done,
            Progress::Begun => "rebooting",
            Progress::Failed => "failed",
            Progress::LeftOut => "left-out",
        };
        json!({
            "id": step.member.id, "name": step.member.name, "host": step.host.as_ref().map(|(_, name)| name),
            "role": step.member.seat.name(), "version": step.member.version, "state": state,
        })
    };
    plan.steps.iter().map(row).collect()
}

fn conclude(context: &mut CommandContext, report: &Value, text: &str) -> Ended {
    context.ui.report(report, Text::block(text))?;
    DONE
}

const CHOOSE_ENCRYPTION: &str = "
A new swarm encrypts the traffic between its nodes, and this one does not. If their network is safe already, say so:
    skep cluster update --encrypt-traffic=false
Otherwise run `skep install --install-packages` on each node, which adds WireGuard, and then:
    skep cluster update --encrypt-traffic";
const DONE_STATE: &str = "upgraded";
const PATIENCE: Duration = Duration::from_secs(300);
const COLUMNS: [(&str, &str); 5] =
    [("NODE", "name"), ("HOST", "host"), ("ROLE", "role"), ("VERSION", "version"), ("STATE", "state")];
