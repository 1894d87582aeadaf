//! The short commands of `skep local`.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::time::Duration;

use serde_json::{Value, json};

use super::cluster::{Cluster, Done, is_node_name, read_line};
use super::node::{Node, has_link};
use super::processes::kill_and_wait;
use super::{context, host, localhost, partitions, starting, stopping};
use skep_base::types::Code;
use skep_deploy::command::exit::{Failure, refusal};
use skep_deploy::command::ui::Text;

/// Stops the cluster, and returns its lock.
pub fn down(cluster: &Cluster) -> Done<Option<File>> {
    let lock = cluster.lock()?;
    stop_all(cluster)?;
    Ok(lock)
}

/// Like [`down`], for a caller that has the lock.
pub fn stop_all(cluster: &Cluster) -> Done {
    stopping::end_orphans(cluster)?;
    localhost::end(cluster)?;
    stopping::stop_nodes(&cluster.nodes())?;
    host::disconnect(cluster)
}

/// Stops the cluster, and removes its files. `SKEP_CLUSTER_DIR` may hold others too.
pub fn wipe(cluster: &Cluster) -> Done {
    let _lock = down(cluster)?;
    if !cluster.exists() {
        let _ = fs::remove_dir(&cluster.dir);
        return Ok(());
    }
    cluster.nodes().iter().try_for_each(stopping::delete)?;
    // An interrupted `up` can leave a node without a port.
    let entries = fs::read_dir(&cluster.dir).into_iter().flatten().flatten();
    for dir in entries.filter(|entry| is_node_name(&entry.file_name().to_string_lossy())).map(|entry| entry.path()) {
        let _ = (fs::remove_file(dir.join("host")), fs::remove_file(dir.join("port")), fs::remove_dir(dir));
    }
    cluster.forget_settings();
    let shared = ["token", "founders", "founder-secret"].map(|name| cluster.dir.join(name));
    let of_localhost = ["localhost.cfg", "localhost.lock", "localhost.log"].map(|name| cluster.setting(name));
    for file in shared.into_iter().chain(of_localhost) {
        let _ = fs::remove_file(file);
    }
    for dir in [cluster.setting("path"), cluster.settings_dir(), cluster.dir.clone()] {
        let _ = fs::remove_dir(dir);
    }
    if !cluster.is_checkout {
        cluster.ui.note(format!("deleted the cluster in {}", cluster.dir.display()));
    }
    Ok(())
}

/// Starts a node with `flags`, or else with those of `up`.
pub fn start(node: &Node<'_>, flags: &[String]) -> Done {
    let Node { cluster, name } = node;
    if !node.starts_alone() {
        return Err(refusal(format!("{name} is not a member yet"), format!("{} up", cluster.name())));
    }
    if !flags.is_empty() && node.is_running() {
        let hint = format!("stop it first with `{} stop {name}`", cluster.name());
        return Err(refusal(format!("{name} is running, so it cannot take these flags"), hint));
    }
    let lock = cluster.lock()?;
    host::connect(cluster)?;
    starting::power_on(node)?;
    starting::launch(node, &if flags.is_empty() { starting::remembered_flags(cluster) } else { flags.to_vec() })?;
    // This node may need another, which somebody starts meanwhile.
    drop(lock);
    starting::require_ready(node)
}

pub fn kill(node: &Node<'_>) -> Done {
    kill_and_wait(node.cluster, node.pid().ok_or_else(|| not_running(node))?)?;
    let _ = fs::remove_file(node.file("pid"));
    Ok(())
}

pub fn crash(node: &Node<'_>) -> Done {
    if stopping::crash(node)? { Ok(()) } else { Err(not_running(node)) }
}

fn not_running(Node { cluster, name }: &Node<'_>) -> Failure {
    refusal(format!("{name} is not running"), format!("start it with `{} start {name}`", cluster.name()))
}

pub fn remove(node: &Node<'_>) -> Done {
    let Node { cluster, name } = node;
    let _lock = cluster.lock()?;
    if matches!(&cluster.managers()[..], [only] if only.name == *name) {
        let hint = format!("delete the cluster with `{} down --wipe`", cluster.name());
        return Err(refusal(format!("{name} is the only manager"), hint));
    }
    let Some(manager) = cluster.working_manager(Some(name)) else {
        let hint = format!("start the cluster with `{} up`", cluster.name());
        return Err(Failure::internal("no other manager has a leader").with_hint(hint));
    };
    if let Some(id) = node.id()
        && node.is_listed(&manager)
    {
        let volumes = manager.client()?.volumes(false, Duration::from_secs(10))?;
        let claims = volumes.iter().map(|volume| &volume.claim).filter(|claim| claim.node.to_string() == id);
        let own: Vec<&str> = claims.map(|claim| claim.name.as_str()).collect();
        if !own.is_empty() {
            let hint = format!(
                "move them with `skep volume move`, or give them up with `skep node rm --force {name}`, and repeat this command"
            );
            return Err(refusal(format!("{name} has the only copy of these volumes: {}", own.join(" ")), hint));
        }
        manager.ask(&["node", "rm", "--force", "--wait", "--timeout", "60s", &id])?;
    }
    stopping::stop_nodes(std::slice::from_ref(node))?;
    stopping::delete(node)?;
    // The others may have dropped its frames, and a new machine would get the same address.
    partitions::load_all(cluster)?;
    if cluster.setting("context").exists() {
        context::renew(&manager)?;
    }
    if cluster.has_machines() { localhost::serve(cluster) } else { Ok(()) }
}

pub fn cut(cluster: &Cluster, names: &[String]) -> Done {
    let names: BTreeSet<&String> = names.iter().collect();
    let side = names.iter().map(|name| cluster.existing_node(name)).collect::<Done<Vec<_>>>()?;
    require_machines(cluster)?;
    if side.len() == cluster.names().len() {
        return Err(Failure::usage("the named nodes stay together, so this would separate nothing")
            .with_hint("name one side of the partition"));
    }
    partitions::cut(cluster, &side)
}

pub fn freeze(node: &Node<'_>) -> Done {
    require_machines(node.cluster)?;
    partitions::freeze(node, node.machine_pid().ok_or_else(|| not_running(node))?)
}

pub fn heal(cluster: &Cluster) -> Done {
    require_machines(cluster)?;
    partitions::heal(cluster)
}

pub fn require_machines(cluster: &Cluster) -> Done {
    cluster.require_nodes()?;
    if !cluster.has_machines() {
        let hint =
            format!("delete it with `{} down --wipe`, and start machines with `sudo skep local up`", cluster.name());
        return Err(refusal("the nodes of this cluster share one network, which cannot be cut", hint));
    }
    if !has_link(&cluster.bridge()) {
        return Err(refusal("the cluster is stopped", format!("start it with `{} up`", cluster.as_root())));
    }
    Ok(())
}

/// Replaces this process with `tail`, and returns only if that fails.
pub fn logs(node: &Node<'_>, flags: &[String]) -> Failure {
    let mut tail = node.cluster.command("tail");
    if flags.is_empty() {
        tail.args(["-n", "100"]);
    }
    Failure::internal(format!("cannot run tail: {}", tail.args(flags).arg(node.file("log")).exec()))
}

/// Returns the leader's name, from the first running node that knows it.
pub fn leader(cluster: &Cluster) -> Done<String> {
    let name = if cluster.may_control() {
        let statuses = cluster.nodes().into_iter().filter_map(|node| node.status());
        // The others take a moment to notice that their leader is frozen.
        let mut names = statuses.filter(|status| status.leader.is_some()).map(|status| status.leader_name);
        names.find(|name| !name.is_empty() && !cluster.node(name).is_frozen())
    } else {
        // This read goes on to a manager that has the majority.
        let words = ["node", "ls", "--timeout", "5s", "--format", "{{.Hostname}} {{.ManagerStatus}}"];
        let listing = cluster.node("m1").ask(&words).unwrap_or_default();
        listing.lines().find_map(|line| line.strip_suffix(" Leader")).map(str::to_owned)
    };
    let hint = format!("`{} status` shows which nodes run", cluster.name());
    name.ok_or_else(|| Failure::refused(Code::Unavailable, "no leader").with_hint(hint))
}

pub fn status(cluster: &Cluster) -> Done {
    let nodes = cluster.nodes();
    let line = |[name, state, pid, address, socket]: [&str; 5]| {
        format!("{name:<6} {state:<8} {pid:<8} {address:<20} {socket}")
    };
    let mut text = Text::of([line(["NAME", "STATE", "PID", "ADDRESS", "SOCKET"])]);
    let mut rows = Vec::new();
    for node in &nodes {
        let pid = node.pid();
        let daemon_state = if pid.is_some() { "running" } else { "stopped" };
        let state = match pid {
            _ if node.is_frozen() => "frozen",
            Some(_) if node.is_cut() => "cut",
            _ => daemon_state,
        };
        let address = node.endpoint().to_string();
        let socket = node.socket().display().to_string();
        text.line(line([&node.name, state, &pid.map_or("-".to_owned(), |pid| pid.to_string()), &address, &socket]));
        rows.push(json!({
            "name": node.name, "state": daemon_state, "cut": node.is_cut(), "frozen": node.is_frozen(), "pid": pid,
            "ip": node.address().to_string(), "address": address, "socket": socket,
        }));
    }
    cluster.ui.report(&Value::Array(rows), text)?;
    // The JSON form has only the processes.
    if cluster.ui.pick(false, true) { show_members(cluster, &nodes) } else { Ok(()) }
}

fn show_members(cluster: &Cluster, nodes: &[Node<'_>]) -> Done {
    let answers = |node: &&Node<'_>| node.is_running() && !node.is_frozen();
    if !cluster.may_control() {
        let has_key = read_line(&cluster.setting("context")).is_some();
        if let Some(manager) = nodes.iter().filter(answers).find(|node| has_key && node.is_made_as_manager()) {
            cluster.print_line("")?;
            // `members` shows the view of any manager, also of one that is cut off. `node ls` seeks the majority.
            match manager.ask(&["node", "ls", "--timeout", "5s"]) {
                Ok(listing) => cluster.print_line(listing.trim_end())?,
                Err(_) => {
                    manager.show(&["members"]);
                }
            }
        }
        return Ok(());
    }
    let Some(manager) = cluster.working_manager(None).or_else(|| nodes.iter().find(answers).cloned()) else {
        return Ok(());
    };
    cluster.print_line("")?;
    manager.show(&["members"]);
    if !nodes.iter().all(Node::is_made_as_manager) {
        cluster.print_line("")?;
        manager.show(&["node", "ls", "--stale"]);
    }
    Ok(())
}
