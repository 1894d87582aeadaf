//! `skep volume`: lists, claims, releases and removes pinned volumes. The submodules export, import, move and restore
//! their data.

mod accept;
mod archive;
pub mod nodes;
pub mod relocate;
mod replaced;
pub mod restore;
mod session;

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Subcommand;
use serde_json::{Value, json};

use skep_base::sys::metrics::Gauge;
use skep_base::sys::queue::{Received, bounded};
use skep_base::sys::thread;
use skep_base::sys::time::monotonic;
use skep_base::types::api::{Answer, Filter, QueryKind};
use skep_base::types::object::{Node, NodeState};
use skep_base::types::size::binary_size;
use skep_base::types::workload::stream::VolumeAction;
use skep_base::types::workload::survey::Query;
use skep_base::types::workload::volumes::{Claim, VolumeSummary, path_of};
use skep_base::types::workload::wire::WorkloadWrite;
use skep_base::types::{Code, Kind, NodeId, Object};
use skep_deploy::command::args::WriteArgs;
use skep_deploy::command::context::{CommandContext, unexpected};
use skep_deploy::command::error::cannot;
use skep_deploy::command::exit::{DONE, Ended, Failure};
use skep_deploy::command::format::FormatArg;
use skep_deploy::command::nodes::resolve_self;
use skep_deploy::command::ui::Text;
use skep_manager::volumes::holds::under_way;

#[derive(Clone, Debug, Subcommand)]
pub enum VolumeCommand {
    /// List the pinned volumes, with their nodes and sizes
    #[command(visible_alias = "list")]
    Ls {
        /// Print only the names
        #[arg(short, long)]
        quiet: bool,
        /// List the copies that moves, imports and restores have replaced instead
        #[arg(long)]
        replaced: bool,
        #[command(flatten)]
        format: FormatArg,
    },
    /// Write a volume to standard output as a tar archive
    Export(archive::ExportArgs),
    /// Fill a volume from a tar archive on standard input, plain or in gzip or zstd
    Import(archive::ImportArgs),
    /// Move a volume to another node, with its services and their other volumes
    Move(relocate::MoveArgs),
    /// Bring a volume back from its backup, with all that its services write to; also if its node is lost
    Restore(restore::RestoreArgs),
    /// Go on with a volume that has lost data: end its alert, and let its tasks start
    Accept {
        /// A volume, or a path that a stack mounts
        volume: String,
    },
    /// Pin a volume that has no claim yet to a node; its tasks get what that node has, or an empty volume
    Claim {
        /// The name of a volume, or STACK:/PATH for a path that a stack mounts
        volume: String,
        /// The node that has the data
        node: String,
        #[command(flatten)]
        write: WriteArgs,
    },
    /// Free a pinned volume, or bind it to another node; no data is moved or deleted
    Release {
        /// A volume, or a path that a stack mounts
        volume: String,
        /// The node on which its tasks run from now on
        #[arg(long)]
        node: Option<String>,
        /// Do not ask if the volume's node is down
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        write: WriteArgs,
    },
    /// Delete pinned volumes with their data; of a path, only free the claim
    #[command(visible_alias = "remove")]
    Rm {
        /// Volumes, or paths that stacks mount
        #[arg(value_name = "VOLUME", required = true)]
        volumes: Vec<String>,
        /// Delete only the copies that moves, imports and restores have replaced
        #[arg(long)]
        replaced: bool,
        /// Delete only this copy from `skep volume ls --replaced`
        #[arg(long, requires = "replaced")]
        id: Option<String>,
        /// Do not ask
        #[arg(long)]
        yes: bool,
    },
}

pub fn volume(context: &mut CommandContext, command: &VolumeCommand) -> Ended {
    match command {
        VolumeCommand::Ls { quiet, replaced: false, format } => list(context, *quiet, format)?,
        VolumeCommand::Ls { quiet, replaced: true, format } => replaced::list(context, *quiet, format)?,
        VolumeCommand::Export(args) => archive::export(context, args)?,
        VolumeCommand::Import(args) => archive::import(context, args)?,
        VolumeCommand::Move(args) => relocate::run(context, args)?,
        VolumeCommand::Restore(args) => restore::run(context, args)?,
        VolumeCommand::Accept { volume } => accept::run(context, volume).map_err(cannot("accept volume", volume))?,
        VolumeCommand::Claim { volume, node, write } => {
            claim(context, volume, node, write).map_err(cannot("claim volume", volume))?;
        }
        VolumeCommand::Release { volume, node, yes, write } => {
            release(context, volume, node.clone(), *yes, write).map_err(cannot("release volume", volume))?;
        }
        VolumeCommand::Rm { volumes, replaced: false, yes, .. } => remove(context, volumes, *yes)?,
        VolumeCommand::Rm { volumes, replaced: true, id, yes } => {
            replaced::remove(context, volumes, id.as_deref(), *yes)?
        }
    }
    DONE
}

fn list(context: &mut CommandContext, is_quiet: bool, format: &FormatArg) -> Result<(), Failure> {
    let volumes = context.client.volumes(context.stale, context.timeout)?;
    if let Some(format) = format.unless_plain_table() {
        let sizes = measure(context, &volumes);
        let documents: Vec<Value> = volumes.iter().map(|volume| row(volume, &sizes).0).collect();
        return format.print_documents(&context.ui, &documents).map(drop);
    }
    if context.ui.is_brief(is_quiet) {
        return context.ui.print(Text::of(volumes.iter().map(|volume| &volume.claim.name)));
    }
    let sizes = measure(context, &volumes);
    let (documents, rows): (Vec<_>, Vec<_>) = volumes.iter().map(|volume| row(volume, &sizes)).unzip();
    let columns = [("NAME", "name"), ("NODE", "node"), ("STATE", "state"), ("SIZE", "size"), ("SERVICES", "services")];
    context.ui.report(&documents.into(), Text::table(&columns, &rows))
}

/// Returns a volume's row in `skep volume ls`. `sizes` is the result of [`measure`].
/// Returns the volume as JSON has it, and as the table has it.
fn row(volume: &VolumeSummary, sizes: &BTreeMap<String, Option<u64>>) -> (Value, Value) {
    let VolumeSummary { claim, services, is_node_removed } = volume;
    let answer = sizes.get(&claim.name);
    let state = match answer {
        _ if *is_node_removed => "node removed",
        None => "unknown",
        Some(Some(_)) => "present",
        Some(None) if claim.exists => "vanished",
        Some(None) => "not created",
    };
    let size_bytes = answer.copied().flatten();
    let mut row = json!({ "name": claim.name, "node": claim.hostname, "state": state });
    let mut document = row.clone();
    document["services"] = json!(services);
    document["size_bytes"] = json!(size_bytes);
    document["node_id"] = json!(claim.node);
    row["services"] = services.join(",").into();
    row["size"] = size_bytes.map(binary_size).into();
    (document, row)
}

/// Asks all nodes at once for the sizes of their volumes. Returns a map from each volume's name to its size in bytes.
/// The size is `None` if the node does not have the volume. If a node does not answer in time, this prints a warning
/// and leaves that node's volumes out.
pub fn measure(context: &CommandContext, volumes: &[VolumeSummary]) -> BTreeMap<String, Option<u64>> {
    // The nodes that have not answered yet, each with its host name and its volumes.
    let mut pending = BTreeMap::<NodeId, (&str, Vec<String>)>::new();
    for VolumeSummary { claim, .. } in volumes.iter().filter(|volume| !volume.is_node_removed) {
        let (_, names) = pending.entry(claim.node).or_insert((&claim.hostname, Vec::new()));
        names.push(claim.name.clone());
    }

    let (sender, answers) = bounded(pending.len().max(1), Gauge::default());
    for (node, (_, names)) in &pending {
        let dialer = context.client.dialer();
        let sender = sender.clone();
        let node = *node;
        let names = names.clone();
        let ask = move || {
            let sizes = dialer.ask_for_volumes::<BTreeMap<_, _>>(node, VolumeAction::Measure(names), CONNECT_TIMEOUT);
            // The queue has room for the answer of each node.
            let _ = sender.try_send((node, sizes));
        };
        // If the thread cannot start, the node counts as silent.
        let _ = thread::spawn("volumes", ask);
    }

    let deadline = monotonic() + context.timeout;
    let mut sizes = BTreeMap::new();
    let complain = |node: &str, why: &str| context.ui.warn(&format!("no sizes from node {node}: {why}"));
    while !pending.is_empty()
        && let Received::Item((node, answer)) = answers.recv_until(deadline)
    {
        let hostname = pending.remove(&node).map_or("", |(hostname, _)| hostname);
        match answer {
            Ok(of_node) => sizes.extend(of_node),
            Err(status) => complain(hostname, &status.message),
        }
    }
    for (hostname, _) in pending.values() {
        complain(hostname, "it has not answered within --timeout");
    }
    sizes
}

/// Runs `skep volume claim`. An operator uses it to name the node that has a volume, when the swarm cannot find out.
fn claim(context: &mut CommandContext, name: &str, node: &str, args: &WriteArgs) -> Result<(), Failure> {
    let wanted = resolve_self(context, node)?;
    let Answer::Object(object) = context.query(QueryKind::Inspect(Kind::Node, wanted))? else {
        return Err(unexpected());
    };
    let Object::Node(node) = &*object else { return Err(unexpected()) };

    let query = Query { sources: [name.to_owned()].into(), ..Query::default() };
    let mut answers = context.client.dialer().survey(&query, &[node.id].into(), context.timeout);
    let generation = match answers.remove(&node.id) {
        Some(Ok(survey)) => survey.found.get(name).map(|found| found.generation),
        _ => None,
    };
    let write = WorkloadWrite::ClaimVolume { name: name.to_owned(), node: node.id.to_string(), found: generation };
    context.write_workload(args, write)?;

    let hostname = &node.description.hostname;
    if generation.is_none() {
        let text = format!("node {hostname} has shown no volume {name}, so its tasks may get an empty one");
        context.ui.warn(&text);
    }
    print_result(context, name, &json!({ "name": name, "node": hostname }))
}

/// Runs `skep volume release`: frees a claim, or binds it to `node`. It asks first if the claim's node is down.
fn release(
    context: &mut CommandContext,
    name: &str,
    node: Option<String>,
    is_confirmed: bool,
    args: &WriteArgs,
) -> Result<(), Failure> {
    let former = find_pinned(context, name)?.filter(|volume| !volume.is_node_removed).map(|volume| volume.claim);
    if let Some(claim) = &former
        && let Some(absent) = node_if_down(context, claim.node)?
    {
        let hostname = &claim.hostname;
        let mut text = format!("Node {hostname} is down, and may still run a task that writes to {name}.");
        if absent.description.facts().boots_alone {
            text.push_str(" It has --boot-alone, so it may also resume that task after a boot.");
        }
        context.confirm_as_admin(&text, is_confirmed)?;
    }
    context.write_workload(args, WorkloadWrite::ReleaseVolume { name: name.to_owned(), node })?;

    // If the claim has a new node, say what the tasks will find there.
    if let Some(pinned) = find_pinned(context, name)?
        && former.is_none_or(|former| former.node != pinned.claim.node)
    {
        let outlook = match measure(context, std::slice::from_ref(&pinned)).get(name) {
            Some(Some(bytes)) => format!("has a volume {name} of {} already, which its tasks get", binary_size(*bytes)),
            _ => format!("has shown no volume {name}, so its tasks may get an empty one"),
        };
        context.ui.warn(&format!("no data was moved; node {} {outlook}", pinned.claim.hostname));
    }
    print_result(context, name, &json!({ "name": name }))
}

fn find_pinned(context: &mut CommandContext, name: &str) -> Result<Option<VolumeSummary>, Failure> {
    let all = context.client.volumes(false, context.timeout)?;
    Ok(all.into_iter().find(|volume| volume.claim.name == name))
}

/// Returns the node if it is down.
fn node_if_down(context: &mut CommandContext, node: NodeId) -> Result<Option<Box<Node>>, Failure> {
    let filter = Filter { id_prefixes: vec![node.to_string()], ..Filter::default() };
    let found = context.client.list(Kind::Node, &filter, false, context.timeout)?;
    Ok(found.into_iter().find_map(|object| match object {
        Object::Node(node) if node.status.state == NodeState::Down => Some(node),
        _ => None,
    }))
}

/// Prints the result of a command: `document` with `--json`, and otherwise the volume's name.
fn print_result(context: &mut CommandContext, name: &str, document: &Value) -> Result<(), Failure> {
    context.ui.report(document, name)
}

/// Runs `skep volume rm`. Each claim is released only after its data is deleted, so a removal that fails can be
/// repeated.
fn remove(context: &mut CommandContext, references: &[String], is_confirmed: bool) -> Result<(), Failure> {
    let mut names = Vec::new();
    for reference in references {
        if path_of(reference).is_some() {
            names.push(nodes::resolve_name(context, reference).map_err(cannot("remove volume", reference))?);
        } else {
            names.push(reference.clone());
        }
    }

    let to_remove = find_all_unused(context, &names)?;
    let mut lines = Vec::new();
    for VolumeSummary { claim, .. } in &to_remove {
        if path_of(&claim.name).is_none() {
            lines.push(format!("This DELETES the volume {} on {}.", claim.name, claim.hostname));
        }
    }
    context.confirm_as_admin(Text::of(&lines), is_confirmed || lines.is_empty())?;
    // Check the volumes again, because the user may have taken a long time to answer.
    if find_all_unused(context, &names)? != to_remove {
        return Err(Failure::refused(Code::Aborted, "the volumes have changed meanwhile; nothing was deleted"));
    }

    for VolumeSummary { claim, .. } in &to_remove {
        let path = path_of(&claim.name);
        if path.is_none() {
            delete_data_when_unused(context, claim).map_err(cannot("remove volume", &claim.name))?;
        }
        let write = WorkloadWrite::ReleaseVolume { name: claim.name.clone(), node: None };
        context.client.write_workload(write, None, context.timeout).map_err(cannot("release volume", &claim.name))?;
        if let Some(path) = path {
            let text = format!("only the claim was freed; skep never deletes {path} on {}", claim.hostname);
            context.ui.warn(&text);
        }
        context.ui.print(&claim.name)?;
    }
    let rows = to_remove.iter().map(|volume| json!({ "name": volume.claim.name, "node": volume.claim.hostname }));
    context.ui.print_json(&rows.collect())
}

/// Returns the pinned volumes with these names. Fails if one of them cannot be removed.
fn find_all_unused(context: &mut CommandContext, names: &[String]) -> Result<Vec<VolumeSummary>, Failure> {
    let all = context.client.volumes(false, context.timeout)?;
    names.iter().map(|name| find_unused(&all, name).map_err(cannot("remove volume", name))).collect()
}

/// Deletes one volume and its claim without asking. Fails if a service mounts the volume by now, or if it has moved
/// since the caller read `claim`.
pub fn delete(context: &mut CommandContext, claim: &Claim) -> Result<(), Failure> {
    check_removable(context, claim)?;
    delete_data(context, claim)?;
    let write = WorkloadWrite::ReleaseVolume { name: claim.name.clone(), node: None };
    context.client.write_workload(write, None, context.timeout)?;
    Ok(())
}

/// Fails if a service mounts the volume, if the volume has moved since the caller read `claim`, or if a transfer or a
/// backup holds the claim.
fn check_removable(context: &mut CommandContext, claim: &Claim) -> Result<(), Failure> {
    let all = context.client.volumes(false, context.timeout)?;
    if find_unused(&all, &claim.name)?.claim.node != claim.node {
        return Err(Failure::refused(Code::Aborted, "it has moved to another node meanwhile"));
    }
    if nodes::history(context, &claim.name)?.is_some_and(|stored| stored.hold.is_some()) {
        return Err(under_way(&claim.name).into());
    }
    Ok(())
}

/// Asks the claim's node to delete the volume.
fn delete_data(context: &mut CommandContext, claim: &Claim) -> Result<(), Failure> {
    let action = VolumeAction::Remove(claim.name.clone());
    Ok(context.client.dialer().ask_for_volumes(claim.node, action, context.timeout)?)
}

/// Deletes the volume's data, and retries for a while if the node refuses. The container of a service that was just
/// removed uses the volume until it has stopped.
fn delete_data_when_unused(context: &mut CommandContext, claim: &Claim) -> Result<(), Failure> {
    let deadline = monotonic() + CONTAINER_REMOVAL.min(context.timeout);
    loop {
        check_removable(context, claim)?;
        let Err(failure) = delete_data(context, claim) else { return Ok(()) };
        let is_in_use = failure.code == Code::FailedPrecondition.name();
        if !is_in_use || monotonic() >= deadline {
            return Err(failure);
        }
        std::thread::sleep(REMOVAL_PAUSE);
    }
}

/// Returns the volume `name` from `all`. Fails if it is not pinned, if its node was removed, or if a service mounts it.
fn find_unused(all: &[VolumeSummary], name: &str) -> Result<VolumeSummary, Failure> {
    let refused = |why: String| Failure::refused(Code::FailedPrecondition, why);
    match all.iter().find(|volume| volume.claim.name == name) {
        None => Err(Failure::refused(Code::NotFound, "no volume with this name is pinned")
            .with_hint("`skep volume ls` lists those; `docker volume rm` on its node deletes another")),
        Some(volume) if volume.is_node_removed => Err(refused("its node was removed from the swarm".to_owned())
            .with_hint(format!("`skep volume release {name}` frees its name"))),
        Some(volume) if !volume.services.is_empty() => {
            Err(refused(format!("it is mounted by {}", volume.services.join(", ")))
                .with_hint("remove those services first"))
        }
        Some(volume) => Ok(volume.clone()),
    }
}

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// This is long enough for a task with the default grace period to stop.
const CONTAINER_REMOVAL: Duration = Duration::from_secs(15);
const REMOVAL_PAUSE: Duration = Duration::from_secs(1);
