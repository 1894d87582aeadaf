//! `skep cluster init`: installs a swarm's first manager over ssh, saves a context for it, and chooses that context.
//!
//! The command keeps no state. A second run looks at the machine and at the saved contexts, and does what is left.
//!
//! Invariants: a machine that has a node keeps its binary, and a context of another swarm is never replaced. Every refusal comes
//! before the first change.

use clap::Args;
use serde_json::json;

use super::add::binary::in_directory;
use super::add::host::{Host, Logins, quote};
use super::add::machine::{Access, Machine, PROBE};
use super::add::sources::{SourceArgs, Sources};
use super::add::{destination, logins, parse_install_flags};
use super::contexts::warn_if_overridden;
use super::upgrade::target::{Found, Setup, Status, Target};
use skep_base::types::api::{Answer, QueryKind, ReportedState, StatusReport};
use skep_base::types::workload::backup::Standby;
use skep_base::types::{ClusterId, Code};
use skep_daemon::setup::options::{self, Flags};
use skep_daemon::setup::{VERSION, is_newer};
use skep_deploy::command::args::Common;
use skep_deploy::command::context::{OPTIONS_FILE, SYSTEM_DATA_DIR, unexpected};
use skep_deploy::command::exit::{DONE, Ended, Failure, refusal};
use skep_deploy::command::outside;
use skep_deploy::command::remote::{Context, SavedContexts, Selected};
use skep_deploy::command::ui::{Text, Ui};
use skep_manager::backup::standby::notice_of;
use skep_transport::client::Client;

#[derive(Clone, Debug, Args)]
pub struct InitArgs {
    /// The name of the context [default: HOST]
    #[arg(long, value_name = "CONTEXT")]
    name: Option<String>,
    #[command(flatten)]
    sources: SourceArgs,
    /// Install the packages that containers, HTTPS and encrypted traffic need on the machine
    #[arg(long)]
    install_packages: bool,
    /// A destination for ssh; the user is root, or may use sudo
    #[arg(value_name = "USER@HOST", value_parser = destination)]
    host: String,
    /// Flags for `skep install` on the machine
    #[arg(value_name = "FLAG", last = true)]
    flags: Vec<String>,
}

/// `skep cluster init`.
pub fn init(common: &Common, args: &InitArgs, ui: &Ui) -> Ended {
    set_up(common, args, ui).map_err(|failure| failure.while_attempting(|| format!("cannot set up {}", args.host)))
}

fn set_up(common: &Common, args: &InitArgs, ui: &Ui) -> Ended {
    let request = Request::of(args)?;
    let is_for_https = request.flags.has("https");
    let mut sources = Sources::new(&args.sources, ui)?;
    let saved = SavedContexts::of_user()?;
    let mut url = logins::url_of(&args.host, &request.flags)?;
    let name = match &args.name {
        Some(name) => name.clone(),
        None => default_name(&logins::parse(&url)?.destination),
    };
    let is_saved = saved.contains(&name).map_err(|failure| failure.with_hint("choose another name with --name"))?;
    let earlier = if is_saved { Some(saved.read(&name)?) } else { None };

    let (host, machine) = Host::log_in(&args.host, ui, Logins::Shared, PROBE, Machine::of)?;
    let target = Target::of(host, machine)?;
    let stored = stored_flags(&target)?;
    let is_new = stored.is_none();
    let swarm = match stored {
        None => {
            check_name(&name, earlier.as_ref(), None)?;
            install(&target, &mut sources, &request)?;
            check_manager(&target.look()?)?.cluster_id
        }
        Some(stored) => {
            let found = target.look()?;
            let swarm = check_manager(&found)?.cluster_id;
            check_name(&name, earlier.as_ref(), Some(swarm))?;
            finish(&target, &found, &stored, &request)?;
            url = logins::url_of(&args.host, &stored.overridden_by(request.flags))?;
            swarm
        }
    };
    if target.machine.access != Access::Root {
        // A login keeps the groups that the user had when it began.
        target.host.end_shared_login();
    }

    let context = earlier.unwrap_or(Context { swarm, managers: vec![url.clone()], user: None, advertised: Vec::new() });
    if !is_saved {
        saved.write(&name, &context)?;
    }
    let managers = context.managers.clone();
    let (client, status, standby) =
        ask_through(ui, &Selected { name: Some(name.clone()), context }, common).map_err(|failure| {
            with_remedy(failure, &name, &managers, &url)
                .while_attempting(|| format!("the manager runs, but the context {name} does not reach it"))
        })?;
    saved.set_current(&name)?;
    warn_if_overridden(ui, common);
    let state = if standby.is_some() { "is a manager" } else { "is ready: a manager" };
    let node = format!("{} {state} with skep {}", status.name, status.version);
    let mut text = Text::of([format!("{node}; commands now go to it, through the context {name}")]);
    match &standby {
        Some(standby) => {
            text.line(notice_of(standby));
            if !standby.is_drill {
                text.append(&Text::block(STEPS_ON_STANDBY));
            }
        }
        None => text.append(&Text::block(NEXT_STEPS)),
    }
    let document = json!({
        "context": name, "swarm": swarm, "managers": managers, "node_id": status.node_id, "name": status.name,
        "version": status.version, "created": is_new, "standby": standby.is_some(),
    });
    ui.report(&document, text)?;
    if is_for_https && let Some(unreached) = outside::call_new_node(&client) {
        unreached.warn(ui);
    }
    DONE
}

/// What the command line asks of `skep install`.
struct Request {
    words: Vec<String>,
    flags: Flags,
}

impl Request {
    fn of(args: &InitArgs) -> Result<Self, Failure> {
        let flags = parse_install_flags(&args.flags)?;
        if ["join", "token", "token-file"].iter().any(|name| flags.has(name)) {
            return Err(Failure::usage("`skep cluster init` creates a swarm, and joins none")
                .with_hint("`skep node add` adds a machine to a swarm"));
        }
        let mut words: Vec<String> = args.flags.iter().map(|word| quote(word)).collect();
        if args.install_packages && !flags.has("install-packages") {
            words.push("--install-packages".to_owned());
        }
        Ok(Self { words, flags })
    }

    /// Returns the command for `binary`. It drops the standard output, whose next steps are for a person on that machine.
    fn command(&self, binary: &str) -> String {
        format!("{binary} install {} </dev/null >/dev/null", self.words.join(" "))
    }
}

/// Returns the flags of the machine's node, or `None` if it has no node's data.
fn stored_flags(target: &Target<'_>) -> Result<Option<Flags>, Failure> {
    let script = format!(
        "[ -e {SYSTEM_DATA_DIR}/node.json ] || {{ echo skep-answer new; exit; }}; \
         printf 'skep-answer node %s\\n' \"$(grep -s '^SKEP_OPTIONS=' {OPTIONS_FILE} | tail -n 1)\""
    );
    let answer = target.ask_as_root(&script)?;
    // A file that cannot be read is for the machine's own `skep install` to judge.
    Ok(answer.strip_prefix("node").map(|line| options::read(line).unwrap_or_default()))
}

fn install(target: &Target<'_>, sources: &mut Sources, request: &Request) -> Result<(), Failure> {
    let copied = sources.for_machine(&target.machine)?.copy_to(&target.host)?;
    let mut command = request.command(r#""$dir/skep""#);
    if target.machine.access != Access::Root {
        let group = logins::group_of(&request.flags);
        if group.is_none() {
            command = format!("{command} --group {}", logins::DEFAULT_GROUP);
        }
        command = format!("{command} && {{ {}; }}", logins::join_group(group.unwrap_or(logins::DEFAULT_GROUP)));
    }
    target.run_as_root(&in_directory(&copied.dir, &command)).map_err(then_repeat)
}

/// Does what is left on a machine that is a manager already, with the binary that it has.
fn finish(target: &Target<'_>, found: &Found, stored: &Flags, request: &Request) -> Result<(), Failure> {
    let version = &check_manager(found)?.version;
    let needs_group = target.machine.access != Access::Root;
    let group = logins::group_of(&request.flags).or(logins::group_of(stored));
    if needs_group && group.is_none() {
        return Err(refusal(
            "it is a manager already, and only root may use its control socket",
            "connect as root; or end the command with `-- --group skep`, which restarts the daemon and keeps its tasks",
        ));
    }
    // The last step of an installation stores `--existing`.
    let needs_install = !request.words.is_empty() || !stored.has("existing");
    if needs_install && found.file_version != *version {
        let why = format!("its daemon has skep {version}, and would restart with the installed {}", found.file_version);
        return Err(refusal(why, "run `sudo skep install` there to finish that upgrade, and repeat this command"));
    }

    target.host.say(&format!("it is a manager already, and keeps its swarm and its skep {version}"));
    if needs_install {
        target.run_as_root(&request.command(r#""$binary""#)).map_err(then_repeat)?;
    }
    if needs_group && let Some(group) = group {
        target.run_as_root(&logins::join_group(group))?;
    }
    if is_newer(VERSION, version) {
        target.host.ui.warn(&format!("this program is the newer {VERSION}; `skep cluster upgrade` installs that"));
    }
    Ok(())
}

/// Returns the status of a manager that is ready.
fn check_manager(found: &Found) -> Result<&Status, Failure> {
    let Some(status) = &found.status else {
        // `skep uninstall` keeps the data, and removes the binary.
        let first = if found.setup == Setup::Other { "if skep is gone there, get it with install.sh; " } else { "" };
        let hint = format!(
            "{first}run `sudo skep install` there to start that node, or `sudo skep uninstall --purge` to delete it with \
             its volumes; then repeat this command"
        );
        return Err(refusal("it has the data of a node, and no installed daemon answers", hint));
    };
    if status.is_worker() {
        return Err(refusal(
            "it is a worker of a swarm",
            "name one of that swarm's managers; or delete the node with `sudo skep uninstall --purge` there",
        ));
    }
    if status.is_in(ReportedState::Locked) {
        return Err(then_repeat(refusal("it is a manager that is locked", "run `sudo skep unlock` there")));
    }
    if !status.is_in(ReportedState::Ready) {
        return Err(then_repeat(not_ready(&status.state)));
    }
    Ok(status)
}

/// Refuses a name that belongs to another swarm. `swarm` is `None` for one that is still to be created.
fn check_name(name: &str, earlier: Option<&Context>, swarm: Option<ClusterId>) -> Result<(), Failure> {
    if earlier.is_none_or(|context| Some(context.swarm) == swarm) {
        return Ok(());
    }
    let why = format!("the context {name} belongs to another swarm; nothing was changed");
    let hint = format!("choose another name with --name; or, if that swarm is gone, run `skep context rm {name}`");
    Err(Failure::refused(Code::AlreadyExists, why).with_hint(hint))
}

/// Connects as every later command will. Also returns the status, and the standby of a swarm that was restored.
fn ask_through(
    ui: &Ui,
    selected: &Selected,
    common: &Common,
) -> Result<(Client, Box<StatusReport>, Option<Standby>), Failure> {
    let mut client = selected.connect(common, ui)?;
    let Answer::Status(status) = client.query(QueryKind::Status, false, common.timeout)? else {
        return Err(unexpected());
    };
    if !status.is_in(ReportedState::Ready) {
        return Err(not_ready(&status.state));
    }
    let standby = client.record::<Standby>(Standby::KEY, false, common.timeout)?.map(|record| record.value);
    Ok((client, status, standby))
}

fn not_ready(state: &str) -> Failure {
    Failure::refused(Code::Unavailable, format!("its node is not ready: {state}"))
        .with_hint("see `sudo skep doctor` there")
}

/// Adds what helps if a context has failed. A saved one is never changed, so repeating cannot give it the login `url`.
fn with_remedy(failure: Failure, name: &str, managers: &[String], url: &str) -> Failure {
    if managers.iter().any(|manager| manager == url) {
        return then_repeat(failure);
    }
    failure.with_hint(format!(
        "it lacks this login; replace it with `skep context add --force {name} {}`, or choose another name with --name",
        quote(url)
    ))
}

fn then_repeat(failure: Failure) -> Failure {
    let first = if failure.hint.is_empty() { String::new() } else { format!("{}; then ", failure.hint) };
    failure.with_hint(format!("{first}repeat this command, which does what is left"))
}

/// Returns the host of `[USER@]HOST`, in the form that a context's name must have.
fn default_name(destination: &str) -> String {
    let host = destination.rsplit('@').next().unwrap_or(destination);
    let host = if host.len() > MAX_HOST_LENGTH { host.split('.').next().unwrap_or(host) } else { host };
    host.replace([':', '%'], "-").trim_start_matches('-').to_owned()
}

/// A longer host loses its domain.
const MAX_HOST_LENGTH: usize = 32;
const NEXT_STEPS: &str = "
To serve sites over HTTPS, where private names need no --email:
    skep https enable --email ADDRESS
To deploy the Compose project in this directory:
    skep up
To add a machine:
    skep node add --install-packages USER@HOST
";
const STEPS_ON_STANDBY: &str = "
The sites stay down until then. First add the other machines, if the swarm had any:
    skep node add --install-packages USER@HOST -- --backup
Then bring back the volumes and the services:
    skep backup resume
";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_context_is_named_after_its_host() {
        for (destination, name) in [
            ("op@m1.example", "m1.example"),
            ("192.0.2.7", "192.0.2.7"),
            ("op@2001:db8::7", "2001-db8--7"),
            ("op@host-192-0-2-7.eu-central-1.compute.example", "host-192-0-2-7"),
        ] {
            assert_eq!(default_name(destination), name);
        }
    }

    #[test]
    fn only_a_ready_manager_gets_a_context() {
        let check = |role: &str, state: &str| {
            let status = Status { role: role.to_owned(), state: state.to_owned(), ..Status::default() };
            let found = Found { status: Some(status), ..Found::default() };
            check_manager(&found).err().map(|failure| failure.message).unwrap_or_default()
        };
        assert_eq!(check("leader", "ready"), "");
        assert_eq!(check("worker", "ready"), "it is a worker of a swarm");
        assert_eq!(check("follower", "locked"), "it is a manager that is locked");
        assert_eq!(check("follower", "no leader"), "its node is not ready: no leader");
    }

    #[test]
    fn a_machine_with_only_the_data_of_a_node_is_told_where_skep_comes_from() {
        let hint = |setup| check_manager(&Found { setup, ..Found::default() }).expect_err("no daemon answers").hint;
        assert!(hint(Setup::Other).contains("install.sh"));
        assert!(hint(Setup::Install).starts_with("run `sudo skep install`"));
    }

    #[test]
    fn repeating_is_not_advised_for_a_context_that_lacks_the_login() {
        let hint = |url| with_remedy(refusal("no answer", ""), "prod", &["ssh://op@m1".to_owned()], url).hint;
        assert!(hint("ssh://op@m1").starts_with("repeat this command"));
        let other = hint("ssh://op@m2");
        assert!(other.contains("skep context add --force prod") && !other.contains("repeat"), "{other}");
    }
}
