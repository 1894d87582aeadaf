//! `skep local up`: makes the nodes that are missing, and starts all.

use std::fs;
use std::net::Ipv4Addr;
use std::process::Stdio;

use super::cluster::{
    Cluster, Done, NEW_FILE, NO_ENGINE, OrFail as _, has_runtime, is_root, quoted, require_programs,
    write_lasting_line, write_line, write_secret_line,
};
use super::node::Node;
use super::processes::in_parallel;
use super::starting::{self, remembered_flags};
use super::{commands, context, host, localhost, machine, stopping};
use crate::local_args::UpArgs;
use skep_base::sys::child::find_program;
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::types::workload::volumes::paths::MANAGED_ROOT;
use skep_deploy::command::context::SEPARATE_DATA_FILE;
use skep_deploy::command::exit::{Failure, refusal};
use skep_deploy::command::ui::Text;
use skep_worker::network::kernel;
use skep_worker::network::sandbox::passage;

pub fn run(cluster: &Cluster, args: &UpArgs) -> Done {
    if let Some(count) = args.managers.into_iter().chain(args.workers).find(|count| *count > MAX_NODES) {
        return Err(Failure::usage(format!("{count} is not a number from 0 to {MAX_NODES}")));
    }
    if args.managers == Some(0) {
        return Err(Failure::usage("a swarm has at least one manager"));
    }
    if !cluster.is_checkout {
        skep_daemon::install::offer_haproxy(&cluster.ui);
    }
    let _lock = open_directory(cluster)?;
    stopping::end_orphans(cluster)?;
    if cluster.names().is_empty() {
        choose_kind(cluster, args)?;
    } else if !cluster.has_machines() && (args.machines || !cluster.is_owner()) {
        let why = format!("the cluster in {} was made without machines", cluster.dir.display());
        return Err(refusal(why, format!("delete it with `{} down --wipe`, and repeat this command", cluster.name())));
    }
    remember_flags(cluster, &args.flags)?;

    let default_managers = cluster.managers().is_empty().then_some(3);
    let mut nodes = wanted_nodes(cluster, 'm', args.managers.or(default_managers))?;
    if args.founders && !cluster.dir.join("founders").exists() {
        name_founders(cluster, &nodes)?;
    }
    nodes.extend(wanted_nodes(cluster, 'w', args.workers)?);
    host::connect(cluster)?;
    power_on_all(cluster, &nodes)?;
    let manager = start_all(cluster, &nodes)?;

    configure(&manager)?;
    let has_workers = !cluster.nodes().iter().all(Node::is_made_as_manager);
    manager.show(if has_workers { &["node", "ls"] } else { &["members"] });
    if !args.no_example {
        start_example(&manager)?;
    }
    cluster.ui.print(Text::block(&next_steps(&manager)))
}

/// Creates the cluster's directory, and returns its lock.
fn open_directory(cluster: &Cluster) -> Done<Option<fs::File>> {
    // The directories above the cluster's belong to the user, also under sudo.
    if let Some(parent) = cluster.dir.parent().filter(|parent| !parent.exists()) {
        let _ = cluster.command_of_caller("mkdir").arg("-p").arg(parent).stderr(Stdio::null()).status();
    }
    let failed = format!("cannot create {}", cluster.dir.display());
    fs::create_dir_all(&cluster.dir).or_fail(&failed)?;
    // Another user may have made the directory just now.
    cluster.check_directory()?;
    let lock = cluster.lock()?;
    // A wipe would take the user's own `m1` or `token` for the cluster's.
    let has_files =
        fs::read_dir(&cluster.dir).or_fail(&failed)?.flatten().any(|entry| entry.file_name() != "lost+found");
    if has_files && !cluster.is_checkout && !cluster.exists() {
        let why = format!("{} holds other files", cluster.dir.display());
        return Err(refusal(why, "name a new or empty directory in SKEP_CLUSTER_DIR"));
    }
    fs::create_dir_all(cluster.settings_dir()).or_fail(&failed)?;
    Ok(lock)
}

/// Decides whether a new cluster has machines.
fn choose_kind(cluster: &Cluster, args: &UpArgs) -> Done {
    cluster.forget_settings();
    // An engine's containers are in the host's network, where a machine cannot connect them.
    let has_engine = cluster.engine != NO_ENGINE;
    let can_unshare = || {
        let mut command = cluster.command("unshare");
        command.args(["--net", "--mount", "true"]).output().is_ok_and(|output| output.status.success())
    };
    if args.machines && !is_root() {
        return Err(refusal("machines need root", format!("run `{} up --machines`", cluster.as_root())));
    } else if args.machines && has_engine {
        return Err(refusal("machines cannot use the host's engine", "unset SKEP_ENGINE_SOCKET"));
    } else if !args.machines && (cluster.is_checkout || !is_root() || has_engine) {
        return Ok(());
    } else if !args.machines && !can_unshare() {
        cluster.ui.warn("root may not create namespaces here, so the nodes get loopback addresses");
        return Ok(());
    }
    require_programs(&host::NETWORK_PROGRAMS)?;
    write_lasting_line(&cluster.setting(NEW_FILE), "")?;
    // A machine's own directory would hide such a cluster from it.
    if !cluster.dir.starts_with(MANAGED_ROOT) {
        write_lasting_line(&cluster.setting(SEPARATE_DATA_FILE), "")?;
    }
    write_lasting_line(&cluster.setting("subnet"), &host::free_subnet(cluster)?)
}

fn remember_flags(cluster: &Cluster, flags: &[String]) -> Done {
    if flags.is_empty() || flags == remembered_flags(cluster) {
        return Ok(());
    }
    if let Some(node) = cluster.nodes().iter().find(|node| node.is_running()) {
        let hint = format!("stop the cluster with `{} down`, and repeat this command", cluster.name());
        return Err(refusal(format!("{} runs with other flags", node.name), hint));
    }
    let text: String = flags.iter().map(|flag| format!("{flag}\0")).collect();
    fs::write(cluster.setting("flags"), text).or_fail("cannot remember the flags")
}

/// Returns `count` nodes whose names begin with `prefix`, and makes those that are missing. Without a count, it returns all.
fn wanted_nodes(cluster: &Cluster, prefix: char, count: Option<u8>) -> Done<Vec<Node<'_>>> {
    let existing = || -> Vec<_> { cluster.nodes().into_iter().filter(|node| node.name.starts_with(prefix)).collect() };
    let existing_count = existing().len();
    let count = count.map_or(existing_count, usize::from);
    if count < existing_count {
        let noun = if prefix == 'm' { "managers" } else { "workers" };
        let remedy = format!("`{} rm NODE` removes one", cluster.name());
        cluster
            .ui
            .note(format!("the cluster keeps its {existing_count} {noun}, and this starts only {count}; {remedy}"));
    }
    let names = cluster.names();
    let free_numbers = (1..=MAX_NODES).filter(|number| !names.contains(&format!("{prefix}{number}")));
    for number in free_numbers.take(count.saturating_sub(existing_count)) {
        make_node(&cluster.node(&format!("{prefix}{number}")), number)?;
    }
    Ok(existing().into_iter().take(count).collect())
}

fn make_node(node: &Node<'_>, number: u8) -> Done {
    let cluster = node.cluster;
    let is_manager = node.is_made_as_manager();
    let (address, port) = match cluster.address(if is_manager { number } else { 100 + number }) {
        Some(address) => (address, 4242),
        None => {
            let address = Ipv4Addr::new(127, loopback_network(cluster), if is_manager { 10 } else { 20 }, number);
            (address, free_port(cluster, address)?)
        }
    };
    fs::create_dir_all(cluster.dir.join(&node.name)).or_fail(&format!("cannot create the node {}", node.name))?;
    // The address must survive a power cut, because the node's peers have stored it.
    write_lasting_line(&node.file("host"), &address.to_string())?;
    write_lasting_line(&node.file("port"), &port.to_string())
}

/// Returns the second number of the addresses of a cluster without machines. A new one avoids those at which another listens.
fn loopback_network(cluster: &Cluster) -> u8 {
    if let Some(first) = cluster.nodes().first() {
        return first.address().octets()[1];
    }
    let sockets = fs::read_to_string("/proc/net/tcp").unwrap_or_default();
    let is_taken = |second: u8| {
        let listed = format!("{:08X}:", u32::from_ne_bytes([127, second, 10, 1]));
        sockets.lines().any(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
            [_, local, _, LISTENING, ..] => local.starts_with(&listed),
            _ => false,
        })
    };
    (0..=u8::MAX).find(|second| cluster.is_checkout || !is_taken(*second)).unwrap_or(0)
}

/// Returns a port that has no listener and belongs to no other node.
fn free_port(cluster: &Cluster, address: Ipv4Addr) -> Done<u16> {
    let taken: Vec<u16> = cluster.nodes().iter().map(|node| node.endpoint().port()).collect();
    // These lie below the ports of tasks, the published ports, and those that the kernel gives out.
    let mut candidates = (0..200).map(|_| 15_000 + (OsEntropy.next_u128() % 5000) as u16);
    let free = candidates.find(|port| !taken.contains(port) && !localhost::is_listening((address, *port)));
    free.ok_or_else(|| Failure::internal("no free port on the loopback"))
}

fn name_founders(cluster: &Cluster, founders: &[Node<'_>]) -> Done {
    if cluster.nodes().iter().any(Node::is_member) {
        let hint = format!("begin a new one after `{} down --wipe`", cluster.name());
        return Err(refusal("the swarm exists, and has no founders", hint));
    }
    if founders.len() > 7 {
        return Err(Failure::usage("a swarm has at most 7 founders"));
    }
    let secret = format!("{:032x}{:032x}", OsEntropy.next_u128(), OsEntropy.next_u128());
    write_secret_line(&cluster.dir.join("founder-secret"), &secret)?;
    let endpoints: Vec<String> = founders.iter().map(|node| node.endpoint().to_string()).collect();
    write_line(&cluster.dir.join("founders"), &endpoints.join(","))
}

/// Starts the machines, and tries the kernel and one connection before any node has to.
fn power_on_all(cluster: &Cluster, nodes: &[Node<'_>]) -> Done {
    let was_stopped = cluster.has_machines() && !cluster.nodes().iter().any(Node::is_running);
    // Each machine that starts beside a cut changes the rules of all, so they would get in each other's way.
    let is_whole = !nodes.iter().any(|node| node.is_cut() || node.is_frozen());
    if is_whole {
        in_parallel(nodes, starting::power_on)?;
    } else {
        for node in nodes {
            starting::power_on(node)?;
        }
    }
    if let [first, .., last] = nodes
        && cluster.has_machines()
        && is_whole
        && let Err(error) = machine::try_connection(last, first)
    {
        let failure = blocked(&format!("{} cannot connect to {}: {error}", last.name, first.name), cluster);
        if was_stopped {
            commands::stop_all(cluster)?;
        }
        return Err(failure);
    }
    Ok(())
}

/// Returns the failure for machines that do not reach each other.
fn blocked(why: &str, cluster: &Cluster) -> Failure {
    let chains: Vec<String> = passage::dropping_chains().iter().map(ToString::to_string).collect();
    let place = if chains.is_empty() { "this machine's firewall".to_owned() } else { chains.join(" and ") };
    let hint =
        format!("put the rule `iifname \"{}\" accept` first in {place}, and repeat this command", cluster.bridge());
    refusal(format!("a firewall separates the machines: {why}"), hint)
}

/// Starts the daemons, and returns a manager that has a leader.
fn start_all<'a>(cluster: &'a Cluster, nodes: &[Node<'a>]) -> Done<Node<'a>> {
    let flags = remembered_flags(cluster);
    // No member is ready until a majority runs, so all start before the first wait.
    let (members, mut newcomers): (Vec<_>, Vec<_>) = nodes.iter().cloned().partition(Node::starts_alone);
    in_parallel(&members, |node| starting::launch(node, &flags))?;
    let mut ended = Vec::new();
    for node in &members {
        if !starting::await_ready(node)? {
            ended.push(node);
        }
    }
    let manager = cluster.working_manager(None);
    for node in ended {
        if !node.is_member() || manager.as_ref().is_none_or(|manager| node.is_listed(manager)) {
            return Err(starting::report_end(node));
        }
        let name = &node.name;
        cluster.ui.note(format!(
            "{name} was removed from the swarm, and stays stopped; `{} rm {name}` deletes it",
            cluster.name()
        ));
    }

    let manager = match manager {
        Some(manager) => manager,
        // A new node without a manager to join would found a second swarm.
        None if cluster.nodes().iter().any(Node::is_member) || newcomers.is_empty() => cluster.require_manager()?,
        None => {
            let first = newcomers.remove(0);
            starting::launch(&first, &flags)?;
            starting::require_ready(&first)?;
            first
        }
    };
    let join = |node: &Node<'_>| starting::join(node, &manager, &flags).and_then(|()| starting::require_ready(node));
    for some in newcomers.chunks(JOINS_AT_ONCE) {
        in_parallel(some, join)?;
    }
    Ok(manager)
}

/// Makes the settings that a cluster needs once its nodes run. They do not depend on each other.
fn configure(manager: &Node<'_>) -> Done {
    let cluster = manager.cluster;
    let turn_encryption_off = || {
        // The links between the machines never leave this one, so they need no WireGuard.
        let mark = cluster.setting(NEW_FILE);
        if mark.exists() {
            manager.ask(&["cluster", "update", "--encrypt-traffic=false"])?;
            fs::remove_file(mark).or_fail("cannot finish the cluster")?;
        }
        Ok(())
    };
    let make_key = || {
        // Only root can make a key, so the caller of sudo could not get one later.
        if cluster.sudo_uid.is_some() || cluster.setting("context").exists() { context::renew(manager) } else { Ok(()) }
    };
    let serve_sites = || if cluster.has_machines() { serve_sites(manager) } else { Ok(()) };
    let try_kernel = || {
        let lacks = if cluster.has_machines() { kernel::lacks() } else { Vec::new() };
        for lack in lacks {
            cluster.ui.warn(&lack.with_remedy());
        }
        Ok(())
    };
    let steps: [&(dyn Fn() -> Done + Sync); 4] = [&turn_encryption_off, &make_key, &serve_sites, &try_kernel];
    in_parallel(&steps, |step| step()).map(drop)
}

/// Turns on HTTPS once, so that it stays off after `skep https disable`.
fn serve_sites(manager: &Node<'_>) -> Done {
    let mark = manager.cluster.setting("https");
    if find_program("haproxy").is_ok() && !mark.exists() && manager.ask(&["https", "enable", "--detach"]).is_ok() {
        write_line(&mark, "")?;
    }
    localhost::serve(manager.cluster)
}

fn has_example(manager: &Node<'_>) -> bool {
    manager.ask(&["service", "inspect", "hello"]).is_ok()
}

fn start_example(manager: &Node<'_>) -> Done {
    if manager.ask(&["service", "ls", "--quiet"])?.is_empty() {
        let mut words: Vec<&str> = EXAMPLE.split(' ').collect();
        words.push(EXAMPLE_SCRIPT);
        manager.ask(&words).map_err(|failure| {
            Failure::internal(format!("the nodes run, but the example service was refused: {}", failure.message))
                .with_hint("leave it out with --no-example")
        })?;
    }
    if has_example(manager) {
        manager.cluster.print_line("")?;
        // The user may have changed the example so that it cannot converge. That must not fail `up`.
        manager.show(&["service", "wait", "hello", "--quiet", "--timeout", "30s"]);
        manager.show(&["service", "ps", "hello", "--filter", "desired-state=running"]);
    }
    Ok(())
}

fn next_steps(manager: &Node<'_>) -> String {
    let cluster = manager.cluster;
    let control = match cluster.sudo_uid {
        Some(_) => cluster.as_root(),
        None if cluster.is_checkout => cluster.name().to_owned(),
        None => cluster.with_variable(),
    };
    let mut lines = vec![String::new()];
    lines
        .push(format!("Published ports are at the addresses of the nodes, such as http://{}:PORT.", manager.address()));
    lines.extend(notes_on_projects(cluster).into_iter().map(str::to_owned));
    lines.extend([String::new(), "Try:".to_owned(), format!("  eval \"$({} env)\"", cluster.with_variable())]);
    let suggestions = if cluster.has_machines() {
        vec!["skep up    # in the directory of a Compose project".to_owned(), format!("{control} faults")]
    } else if has_example(manager) {
        let last = cluster.names().pop().unwrap_or_default();
        vec![
            "skep service logs hello".to_owned(),
            "skep service scale hello=6".to_owned(),
            "skep service update --env-add GREETING=hi hello".to_owned(),
            format!("{control} crash {last}    # its tasks move when it has missed six heartbeats: 30 s"),
            "skep service ps hello".to_owned(),
        ]
    } else {
        let leader = commands::leader(cluster).unwrap_or_else(|_| manager.name.clone());
        vec![
            "skep service create --name nap --replicas 3 host sleep 1000".to_owned(),
            format!("{control} kill {leader}"),
            format!("{} status", cluster.name()),
        ]
    };
    lines.extend(suggestions.into_iter().chain([format!("{control} down")]).map(|command| format!("  {command}")));
    if cluster.is_checkout && !cluster.has_machines() {
        lines.extend([
            String::new(),
            format!("In place of the first line, these point skep at {} alone:", manager.name),
        ]);
        lines.push(format!("  export SKEP_SOCKET={}", quoted(manager.socket())));
        lines.push(format!("  export PATH={}:$PATH", quoted(cluster.binary.parent().unwrap_or(&cluster.binary))));
    }
    lines.join("\n")
}

/// Says what a Compose project still needs, and how to open its sites.
fn notes_on_projects(cluster: &Cluster) -> Vec<&'static str> {
    if !cluster.has_machines() {
        return vec!["These nodes share one network. A Compose project needs the machines of `sudo skep local up`."];
    }
    let mut notes = Vec::new();
    if !has_runtime() {
        notes.push("Containers need the package crun. Install it, and run `down` and `up`.");
    }
    notes.push(if localhost::serves_https(cluster) {
        "A site with a name such as shop.localhost opens in this machine's browser."
    } else if find_program("haproxy").is_ok() {
        "Port 443 of localhost is taken. To open a site, give its name that address in /etc/hosts."
    } else {
        "Sites need the package haproxy. Install it, and repeat this command."
    });
    notes
}

/// Of each role.
const MAX_NODES: u8 = 99;
/// More would only compete for the processors.
const JOINS_AT_ONCE: usize = 4;
/// The state of a socket in `/proc/net/tcp`.
const LISTENING: &str = "0A";
const EXAMPLE: &str = "service create --detach --name hello --replicas 3 --restart-delay 1s --update-monitor 1s \
                       --env GREETING=hello host /bin/sh -c";
const EXAMPLE_SCRIPT: &str = "while echo \"$GREETING from $SKEP_NODE_NAME\"; do sleep 5; done";
