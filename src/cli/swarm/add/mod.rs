//! `skep node add`: runs `skep install` on other machines through the system's `ssh`, whose configuration applies.
//!
//! `skep cluster init`, `upgrade` and `reboot` reach their machines through the same parts.
//!
//! | part | charter |
//! |---|---|
//! | `host` | runs scripts on a machine |
//! | `machine` | whether a machine can become a node |
//! | `binary` | a node's binary, and its copy to a machine |
//! | `release` | downloads a binary |
//! | `sources` | chooses each machine's binary |
//! | `logins` | the `ssh://` logins of a context |

use std::net::SocketAddr;
use std::path::Path;

use clap::{Args, ValueEnum};
use serde_json::json;

use self::binary::in_directory;
use self::host::{Host, quote};
use self::machine::{Access, Machine, PROBE};
use self::sources::{SourceArgs, Sources};
use super::tokens;
use skep_base::image::settings::SettingsDirs;
use skep_base::sys::lookup;
use skep_base::types::Role;
use skep_base::types::api::{Filter, Write};
use skep_base::types::object::{Node, Sensitive};
use skep_base::types::workload::node_list;
use skep_daemon::setup::options::Flags;
use skep_daemon::setup::registries::RegistrySettings;
use skep_daemon::setup::{VERSION, is_newer, paths};
use skep_deploy::command::args::Freshness;
use skep_deploy::command::args::{RoleArg, WriteArgs};
use skep_deploy::command::backup_jobs::{SHARE_DIRECTORY, local_directory};
use skep_deploy::command::context::{CommandContext, SHARED_SOCKET, SYSTEM_DATA_DIR, unexpected};
use skep_deploy::command::exit::{DONE, Ended, Failure, refusal};
use skep_deploy::command::firewall::{Source, admit_command};
use skep_deploy::command::ui::Text;
use skep_deploy::command::{nodes, placement};
use skep_manager::constraint::host as host_of_node;

pub(super) mod binary;
pub(super) mod host;
pub(super) mod logins;
pub(super) mod machine;
mod release;
pub(super) mod sources;

#[derive(Clone, Debug, Args)]
pub struct AddArgs {
    /// The role of the new nodes
    #[arg(long, value_name = "ROLE", ignore_case = true, default_value = "worker")]
    role: RoleArg,
    #[command(flatten)]
    sources: SourceArgs,
    /// Install the packages that containers, HTTPS and encrypted traffic need on each machine
    #[arg(long)]
    install_packages: bool,
    /// What to do with this machine's mirrors, insecure registries and certificates of registries [default: add; none for a
    /// machine that is a node already]
    #[arg(long, value_name = "MODE", ignore_case = true)]
    registry_settings: Option<SettingsMode>,
    /// Also copy this machine's logins and client certificates for registries
    #[arg(long)]
    with_registry_auth: bool,
    /// Destinations for ssh; the user is root, or may use sudo
    #[arg(value_name = "USER@HOST", required = true, value_parser = destination)]
    hosts: Vec<String>,
    /// Flags for `skep install` on each machine
    #[arg(value_name = "FLAG", last = true)]
    flags: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum SettingsMode {
    /// Copy the files that a machine lacks
    Add,
    /// Also replace those that differ
    Replace,
    /// Copy nothing
    None,
}

/// `skep node add`. One host at a time, because ssh may ask questions, and managers join one by one.
pub fn add_nodes(context: &mut CommandContext, args: &AddArgs) -> Ended {
    let sources = Sources::new(&args.sources, &context.ui)?;
    let given = parse_install_flags(&args.flags)?;
    let flags = install_flags(context, args, &given)?;
    let registries = registry_settings(context, args)?;
    let earlier = paths::nodes(&mut context.client)?;
    let swarm_version = version_of_managers(&earlier);
    let mut job = Job {
        args,
        sources: sources.for_swarm(swarm_version.clone(), logins::managers(context)),
        swarm_version,
        given,
        flags,
        registries,
        saved_context: if args.role == RoleArg::Manager { logins::saved_name(context) } else { None },
    };
    let mut rows = Vec::new();
    let mut failures = Vec::new();
    for destination in &args.hosts {
        let failure = job.add(context, destination).err();
        let failure = failure.map(|it| it.while_attempting(|| format!("cannot add {destination}")));
        if let Some(failure) = failure.as_ref()
            && args.hosts.len() > 1
        {
            context.ui.note(Text::block(&failure.text()));
        }
        rows.push(json!({ "host": destination, "error": failure.as_ref().map(Failure::json) }));
        failures.extend(failure.map(|failure| (destination.as_str(), failure)));
    }
    if failures.len() < args.hosts.len()
        && let Some(directory) = local_directory(context)
    {
        context.ui.warn(&format!(
            "backups go to {directory}, and a node without that directory makes none; {SHARE_DIRECTORY}"
        ));
    }
    let tested = if failures.len() < args.hosts.len() { conclude(context, args, &earlier) } else { Ok(()) };
    if let Err(failure) = &tested
        && !failures.is_empty()
    {
        context.ui.warn(&format!("{}; {}", failure.message, failure.hint));
    }
    context.ui.print_json(&rows.into())?;
    let names = failures.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(", ");
    match failures.pop() {
        None => tested.and(DONE),
        Some((_, failure)) if args.hosts.len() == 1 => Err(failure),
        Some((_, last)) => Err(Failure { attempted: "not added".to_owned(), message: names, ..last }
            .with_hint("remove the causes and repeat the command; it keeps the nodes that were added")),
    }
}

/// Parses an argument that ssh must not take for an option.
pub fn destination(text: &str) -> Result<String, String> {
    if text.is_empty() || text.starts_with('-') || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err("expected USER@HOST, or ssh://USER@HOST:PORT".to_owned());
    }
    // ssh would take the port for a part of the name.
    Ok(if text.matches(':').count() == 1 && !text.contains("://") { format!("ssh://{text}") } else { text.to_owned() })
}

/// Checks the words after `--`, before any machine sees them.
pub(super) fn parse_install_flags(words: &[String]) -> Result<Flags, Failure> {
    let line = ["skep", "install"].map(str::to_owned).into_iter().chain(words.iter().cloned());
    Flags::of_command_line(line).map_err(|why| Failure::usage(why).with_hint("see `skep install --help`"))
}

/// Returns the oldest version among the managers, which a new node of either role can have.
fn version_of_managers(nodes: &[Node]) -> String {
    let managers = nodes.iter().filter(|node| node.role == Role::Manager);
    let versions = managers.map(|node| node.description.engine_version.as_str()).filter(|version| !version.is_empty());
    let oldest = versions.reduce(|oldest, version| if is_newer(oldest, version) { version } else { oldest });
    oldest.unwrap_or(VERSION).to_owned()
}

/// A Linux laptop installs its own binary, which is out of date if somebody else has upgraded the swarm.
fn warning_of_old_version(destination: &str, version: &str, swarm_version: &str) -> Option<String> {
    if !is_newer(swarm_version, version) {
        return None;
    }
    Some(format!(
        "{destination} has got skep {version}, and the managers have {swarm_version}; get that version here, and run \
         `skep cluster upgrade {}`",
        quote(destination)
    ))
}

/// The flags for `skep install`, without the token, quoted for a shell.
fn install_flags(context: &mut CommandContext, args: &AddArgs, flags: &Flags) -> Result<String, Failure> {
    if flags.has("token") || flags.has("token-file") {
        return Err(Failure::usage("`skep node add` makes a token for each host").with_hint("give no token"));
    }
    let own_id = context.client.hello().node_id;
    let mut words = args.flags.clone();
    let own = nodes::member_reports(context)?.into_iter().find(|it| it.node_id == own_id).ok_or_else(unexpected)?;
    words.extend((args.install_packages && !flags.has("install-packages")).then(|| "--install-packages".to_owned()));
    if !flags.has("join") {
        if own.addr.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback()) {
            let why = format!("other machines cannot reach this manager at {}", own.addr);
            return Err(refusal(why, "give it another --listen and --advertise"));
        }
        words.extend(["--join".to_owned(), own.addr]);
    }
    Ok(words.iter().map(|word| quote(word)).collect::<Vec<_>>().join(" "))
}

/// With `--socket ssh://`, this machine's settings are not the swarm's, and travel only on request.
fn registry_settings(context: &CommandContext, args: &AddArgs) -> Result<RegistrySettings, Failure> {
    if args.registry_settings == Some(SettingsMode::None) && args.with_registry_auth {
        return Err(
            Failure::usage("--with-registry-auth contradicts `--registry-settings none`").with_hint("leave out one")
        );
    }
    let is_remote = context.is_remote();
    if args.registry_settings == Some(SettingsMode::None) || is_remote && !args.names_registries() {
        return Ok(RegistrySettings::default());
    }
    let mut warnings = Vec::new();
    let mut settings = RegistrySettings::collect(&SettingsDirs::from_environment().dirs, &mut warnings);
    for warning in &warnings {
        context.ui.warn(warning);
    }
    settings.replaces = args.registry_settings == Some(SettingsMode::Replace);
    if !args.with_registry_auth && settings.remove_logins() {
        context.ui.note("this machine's logins for registries stay here; --with-registry-auth copies them");
    }
    Ok(settings)
}

impl AddArgs {
    const fn names_registries(&self) -> bool {
        self.registry_settings.is_some() || self.with_registry_auth
    }

    fn names_firewall(&self) -> bool {
        self.flags.iter().any(|flag| flag.starts_with("--open-firewall") || flag == "--no-firewall")
    }
}

/// What every host gets.
struct Job<'a> {
    args: &'a AddArgs,
    sources: Sources,
    /// The oldest version among the managers.
    swarm_version: String,
    /// The user's flags for `skep install`.
    given: Flags,
    flags: String,
    registries: RegistrySettings,
    /// The name of the context that gains the new managers.
    saved_context: Option<String>,
}

impl Job<'_> {
    fn add(&mut self, context: &mut CommandContext, destination: &str) -> Result<(), Failure> {
        let (host, machine) =
            Host::log_in(destination, &context.ui, host::Logins::OneForEachScript, PROBE, Machine::of)?;
        let copied = self.sources.for_machine(&machine)?.copy_to(&host)?;
        let dir = &copied.dir;
        let version = &copied.version;
        let known = paths::nodes(&mut context.client).unwrap_or_default();
        let once = WriteArgs { change_id: None };
        let prepared = self.further_flags(&host, &machine, dir, version, &known).and_then(|flags| {
            let token = tokens::make(context)?;
            let role = self.args.role.into();
            let labels = Default::default();
            let ttl_ms = Some(TOKEN_TTL_MS);
            let uses = Some(1);
            let write = Write::CreateToken { role, labels, ttl_ms, uses, token: token.clone() };
            Ok((flags, context.write(&once, write)?.id, token))
        });
        let (flags, id, token) = prepared.inspect_err(|_| copied.remove(&host))?;
        let mut flags = format!("{}{flags}", self.flags);
        let group = self.group_to_join(&machine);
        if let Some(group) = group
            && logins::group_of(&self.given).is_none()
        {
            flags.push_str(&format!(" --group {group}"));
        }
        let installed = install(&host, machine.access, dir, &flags, group, &token);
        // It expires by itself if this fails.
        let _ = context.write(&once, Write::RemoveToken { token: id.to_string() });
        admit_new_nodes(context, &known);
        installed?;
        if let Some(warning) = warning_of_old_version(destination, version, &self.swarm_version) {
            context.ui.warn(&warning);
        }
        if group.is_some() {
            // A login that an earlier command has left open lacks the group.
            host.end_shared_login();
        }
        self.add_to_context(context, &host);
        Ok(())
    }

    /// Returns the group that the user needs, so that the context can use the new manager. An upgrade opens no socket.
    fn group_to_join(&self, machine: &Machine) -> Option<&str> {
        if self.saved_context.is_none() || machine.access == Access::Root {
            return None;
        }
        let given = logins::group_of(&self.given);
        if machine.is_node { given } else { given.or(Some(logins::DEFAULT_GROUP)) }
    }

    /// Lets the context outlive the managers that it has. The node is added even if this fails.
    fn add_to_context(&self, context: &CommandContext, host: &Host<'_>) {
        let Some(name) = &self.saved_context else { return };
        let url = logins::url_of(host.destination, &self.given);
        match url.and_then(|url| logins::remember(context, name, &url)) {
            Ok(()) => host.say(&format!("the context {name} now also reaches the swarm through this manager")),
            Err(failure) => {
                let text = format!(
                    "the context {name} does not get {}: {}; name the managers with `skep context add --force`",
                    host.destination, failure.message
                );
                host.ui.warn(&text);
            }
        }
    }

    /// The flags that depend on the machine. An upgrade gets only what was asked for.
    fn further_flags(
        &self,
        host: &Host<'_>,
        machine: &Machine,
        dir: &str,
        version: &str,
        nodes: &[Node],
    ) -> Result<String, Failure> {
        let mut flags = String::new();
        let has_settings = !self.registries.is_empty() && (!machine.is_node || self.args.names_registries());
        // Another version may lack the flags.
        if version != VERSION {
            if has_settings {
                host.ui
                    .warn(&format!("the settings for registries stay here, because the binary is not skep {VERSION}"));
            }
            return Ok(flags);
        }
        if has_settings {
            host.run(&format!("cat >{}/registries", quote(dir)), &self.registries.encode(), |_| {})?;
            flags.push_str(r#" --registry-settings "$dir/registries""#);
        }
        // Without a list to follow, the machine admits the present nodes for good.
        if machine.has_firewall && !machine.is_node && !has_node_list(nodes) && !self.args.names_firewall() {
            let sources = addresses(nodes.iter());
            if !sources.is_empty() {
                flags.push_str(&format!(" --open-firewall {}", list(&sources)));
            }
        }
        flags.push_str(" --for-node-add");
        Ok(flags)
    }
}

/// The user joins `group` afterwards.
fn install(
    host: &Host<'_>,
    access: Access,
    dir: &str,
    flags: &str,
    group: Option<&str>,
    token: &Sensitive,
) -> Result<(), Failure> {
    let script = |sudo: &str, input: &str| {
        let mut command = format!(r#"{sudo} "$dir/skep" install {flags} --token-file - {input}"#);
        if let Some(group) = group {
            command.push_str(&format!(" && {sudo} sh -c {}", quote(&logins::join_group(group))));
        }
        in_directory(dir, &command)
    };
    match access {
        Access::Root => host.run(&script("", ""), &token.0, |line| host.say(line)),
        Access::Sudo => host.run(&script("sudo -n", ""), &token.0, |line| host.say(line)),
        // The terminal is needed for the password, so the token waits in the private directory.
        Access::Password => {
            host.run(&format!("cat >{}/token", quote(dir)), &token.0, |_| {})?;
            host.run_on_terminal(&script("sudo", r#"<"$dir/token""#), "the node is not ready; the lines above say why")
        }
    }
}

/// Returns the addresses of the nodes. A host name is resolved here.
fn addresses<'a>(nodes: impl Iterator<Item = &'a Node>) -> Vec<Source> {
    let ips =
        nodes.map(host_of_node).filter(|host| !host.is_empty()).flat_map(|host| lookup::host(host).unwrap_or_default());
    ips.filter(|ip| !ip.is_loopback() && !ip.is_unspecified()).map(Source::from).collect()
}

/// Whether the swarm is small enough for the list that the firewalls of the nodes follow.
const fn has_node_list(nodes: &[Node]) -> bool {
    nodes.len() < node_list::MAX_NODES
}

/// Admits the new nodes in this machine's firewall, if it is the installed node that the command talks to.
/// The test of the paths names what stays closed elsewhere.
fn admit_new_nodes(context: &mut CommandContext, earlier: &[Node]) {
    let is_installed = context.socket.starts_with(SYSTEM_DATA_DIR) || context.socket == Path::new(SHARED_SOCKET);
    let Some(firewall) = context.firewall else { return };
    if !is_installed {
        return;
    }
    if firewall.follows_node_list() && has_node_list(earlier) {
        // This waits for the daemon's own change, which on a slow machine outlasts the test of the paths. It fails for
        // a user other than root, and that test reports any port that stays closed.
        let _ = firewall.admit(&[]);
        return;
    }
    let nodes = paths::nodes(&mut context.client).unwrap_or_default();
    let known = addresses(earlier.iter());
    let mut new = addresses(nodes.iter());
    new.retain(|address| !known.contains(address));
    if new.is_empty() {
        return;
    }
    match firewall.admit(&new) {
        Ok(lines) => {
            for line in lines {
                context.ui.note(&line);
            }
        }
        Err(failure) => {
            let command = admit_command(&list(&new));
            context.ui.warn(&format!("cannot open this machine's firewall: {}; run `{command}`", failure.message));
        }
    }
}

/// Says what the new nodes mean for the swarm, and tests the paths between all nodes.
fn conclude(context: &mut CommandContext, args: &AddArgs, earlier: &[Node]) -> Result<(), Failure> {
    if Role::from(args.role) == Role::Manager
        && let Ok(managers) = nodes::member_reports(context)
    {
        paths::warn_of_two_managers(managers.len(), &context.ui);
    }
    let mut joined = paths::nodes(&mut context.client).unwrap_or_default();
    joined.retain(|node| earlier.iter().all(|known| known.id != node.id));
    let joined = joined.iter().map(|node| node.id).collect();
    let patience = if context.is_limited { context.timeout } else { paths::PATIENCE };
    paths::test_all(&mut context.client, &joined, patience, &context.ui)?;
    let services = context.client.services(&Filter::default(), false, context.timeout).unwrap_or_default();
    for service in placement::on_one_node(&mut context.client, &services, Freshness::Current, context.timeout) {
        let (text, remedy) = placement::rebalance_advice(&service);
        context.ui.warn(&format!("{text}; {remedy}"));
    }
    Ok(())
}

fn list(addresses: &[Source]) -> String {
    addresses.iter().map(Source::to_string).collect::<Vec<_>>().join(",")
}

const TOKEN_TTL_MS: u64 = 15 * 60_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_that_is_older_than_the_managers_gets_a_warning() {
        let warning = |version| warning_of_old_version("op@w1", version, "0.10.0");
        assert!(warning("0.9.0").is_some_and(|text| text.starts_with("op@w1 has got skep 0.9.0")));
        assert_eq!(warning("0.10.0"), None);
        assert_eq!(warning("0.11.0"), None);
    }

    #[test]
    fn a_destination_may_have_a_port_and_is_never_an_option() {
        assert_eq!(destination("op@host:2222").as_deref(), Ok("ssh://op@host:2222"));
        assert_eq!(destination("op@fd00::7").as_deref(), Ok("op@fd00::7"));
        assert!(destination("-v").is_err() && destination("a b").is_err());
    }
}
