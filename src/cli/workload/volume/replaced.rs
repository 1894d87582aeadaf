//! Sets aside, lists and deletes the copies that a move, an import or a restore has replaced.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::nodes::{Peer, ask_each, history, resolve_name, subject};
use super::session::Session;
use skep_base::sys::order::Order as _;
use skep_base::types::size::binary_size;
use skep_base::types::workload::backup::BackupState;
use skep_base::types::workload::backup::repository::Part;
use skep_base::types::workload::volumes::transfer::{Action, Replaced, Retired, Step, Subject};
use skep_base::types::workload::volumes::{Claim, PLACE_PREFIX};
use skep_base::types::{Code, Timestamp};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::error::cannot;
use skep_deploy::command::exit::Failure;
use skep_deploy::command::format::FormatArg;
use skep_deploy::command::objects::word;
use skep_deploy::command::ui::Text;

/// Asks each node with an outdated copy to set it aside. No task uses such a copy, so a failure is only a warning.
///
/// `is_nested` means that the subject is a path inside another outdated path. The user hears only of the outer path.
pub fn retire(session: &mut Session<'_>, subject: &Subject, is_nested: bool) {
    let name = &subject.name;
    let mut failures = Vec::new();
    match outdated(session.context, name) {
        Ok(peers) => {
            for peer in &peers {
                if let Err(failure) = retire_on(session, peer, subject, is_nested) {
                    failures.push(failure);
                }
            }
        }
        Err(failure) => failures.push(failure),
    }
    for Failure { message, .. } in failures {
        session.warn(&format!(
            "an outdated copy of {name} is still in place, and no task uses it ({message}); `skep volume rm --replaced \
             {name}` deletes it later"
        ));
    }
}

/// Returns the nodes that have an outdated copy of `name`.
fn outdated(context: &mut CommandContext, name: &str) -> Result<Vec<Peer>, Failure> {
    let nodes = history(context, name)?.map(|record| record.outdated_on).unwrap_or_default();
    if nodes.is_empty() {
        return Ok(Vec::new());
    }
    let mut peers = Peer::all(context)?;
    peers.retain(|peer| nodes.contains(&peer.id));
    Ok(peers)
}

/// Asks one node to set its outdated copy aside, and then tells the leader.
///
/// The node's generation is read before the claim. If the volume moves back to this node meanwhile, either the claim no
/// longer lists the node as outdated, or the node refuses the old generation. So current data is never set aside.
fn retire_on(session: &mut Session<'_>, peer: &Peer, subject: &Subject, is_nested: bool) -> Result<(), Failure> {
    let name = &subject.name;
    let generation = peer.inspect(subject, false)?.generation;
    let Some(record) = history(session.context, name)? else { return Ok(()) };
    if record.hold.is_some() || !record.outdated_on.contains(&peer.id) {
        return Ok(());
    }

    let Retired { kept_at, left_at, is_left_empty } =
        peer.ask(Action::Retire { subject: subject.clone(), generation })?;
    if let Some(path) = kept_at {
        session.note_kept(name, peer, &path);
    }
    if is_left_empty {
        session.warn(&format!(
            "a stopped container on {} still mounts {name}, and would start on an empty volume; remove that container, as \
             with `docker compose down`",
            peer.hostname
        ));
    }
    // A host path keeps its outdated data, so the claim must go on listing the node in `outdated_on`.
    if let Some(path) = left_at {
        if !is_nested {
            session.note(&format!("{path} on {} is out of date; skep leaves it for you to delete", peer.hostname));
        }
        return Ok(());
    }
    session.write(0, Step::Retired { name: name.clone(), node: peer.id, generation: record.generation })?;
    Ok(())
}

/// Runs `skep volume ls --replaced`.
pub fn list(context: &mut CommandContext, is_quiet: bool, format: &FormatArg) -> Result<(), Failure> {
    let peers = Peer::all(context)?;
    warn_of_outdated_copies(context, &peers)?;
    let copies = copies(context, peers);
    if let Some(format) = format.unless_plain_table() {
        let documents: Vec<Value> = copies.iter().map(|(peer, copy)| row(peer, copy).0).collect();
        return format.print_documents(&context.ui, &documents).map(drop);
    }
    if context.ui.is_brief(is_quiet) {
        let names: BTreeSet<_> = copies.iter().map(|(_, copy)| &copy.name).collect();
        return context.ui.print(Text::of(names));
    }
    let columns = [
        ("NAME", "name"),
        ("NODE", "node"),
        ("STATE", "state"),
        ("SIZE", "size"),
        ("SINCE", "since"),
        ("PATH", "path"),
        ("ID", "id"),
    ];
    let (documents, rows): (Vec<_>, Vec<_>) = copies.iter().map(|(peer, copy)| row(peer, copy)).unzip();
    context.ui.report(&documents.into(), Text::table(&columns, &rows))
}

/// Warns of each outdated copy that a node has not set aside. `skep volume ls --replaced` does not list such a copy.
fn warn_of_outdated_copies(context: &mut CommandContext, peers: &[Peer]) -> Result<(), Failure> {
    for record in context.client.records::<Claim>("", false, context.timeout)? {
        let name = record.value.name.trim_start_matches(PLACE_PREFIX);
        for Peer { hostname, .. } in peers.iter().filter(|peer| record.value.outdated_on.contains(&peer.id)) {
            let text = format!(
                "{hostname} also has an outdated copy of {name} in its place; `skep volume export --node {hostname} {name}` reads it"
            );
            context.ui.warn(&text);
        }
    }
    Ok(())
}

/// Returns the copy as JSON has it, and as the table has it.
fn row(peer: &Peer, copy: &Replaced) -> (Value, Value) {
    let state = if copy.is_unfinished { "unfinished" } else { "replaced" };
    let at = Timestamp(copy.replaced_ms);
    let mut row = json!({ "name": copy.name, "node": peer.hostname, "state": state, "since": at, "path": copy.path });
    row["id"] = copy.id().into();
    let mut document = row.clone();
    document["size_bytes"] = json!(copy.size_bytes);
    document["node_id"] = json!(peer.id);
    row["size"] = binary_size(copy.size_bytes).into();
    (document, row)
}

/// Runs `skep volume rm --replaced`: deletes the replaced copies of these volumes, or only the copy with this `id`.
pub fn remove(
    context: &mut CommandContext,
    names: &[String],
    id: Option<&str>,
    is_confirmed: bool,
) -> Result<(), Failure> {
    let resolve = |name: &String| resolve_name(context, name).map_err(cannot("remove the copies of", name));
    let names = names.iter().map(resolve).collect::<Result<BTreeSet<_>, _>>()?;
    // Outdated copies that are still in place are set aside first, so that they are deleted too.
    let mut session = Session::new(context, false);
    for name in &names {
        retire(&mut session, &subject(name, None), false);
    }
    drop(session);

    let peers = Peer::all(context)?;
    let mut copies = copies(context, peers);
    copies.retain(|(_, copy)| names.contains(&copy.name));
    if let Some(id) = id {
        copies = vec![with_id(copies, id)?];
    }
    warn_of_awaited_dumps(context, &names)?;
    let lines: Vec<String> = copies.iter().map(|(peer, copy)| describe_deletion(peer, copy)).collect();
    context.ui.confirm(Text::of(lines), is_confirmed || copies.is_empty())?;

    // One request deletes all of a node's copies of one name.
    let mut done = BTreeSet::new();
    for (peer, Replaced { name, path, .. }) in &copies {
        let is_first_copy = done.insert((peer.id, name));
        if !is_first_copy {
            continue;
        }
        let action = match id {
            Some(_) => Action::DeleteCopy { name: name.clone(), path: path.clone() },
            None => Action::DeleteReplaced { name: name.clone() },
        };
        peer.ask::<usize>(action).map_err(cannot("remove the copies of", name))?;
    }

    let deleted: BTreeSet<&String> = copies.iter().map(|(_, copy)| &copy.name).collect();
    for name in &names {
        if !deleted.contains(name) {
            context.ui.warn(&format!("no node has shown a replaced copy of {name}"));
        }
    }
    let row = |(peer, copy): &(Peer, Replaced)| json!({ "name": copy.name, "node": peer.hostname, "path": copy.path });
    context.ui.report(&copies.iter().map(row).collect(), Text::of(deleted))
}

/// Warns of each volume that is empty because an interrupted restore has not loaded its dump.
fn warn_of_awaited_dumps(context: &mut CommandContext, names: &BTreeSet<String>) -> Result<(), Failure> {
    for name in names {
        let state = context.client.record::<BackupState>(Part::of_claim(name).as_str(), false, context.timeout)?;
        if state.is_some_and(|state| state.value.awaits_load_from.is_some()) {
            let text =
                format!("{name} awaits a dump that has not been loaded, so a replaced copy may be its ONLY data");
            context.ui.warn(&text);
        }
    }
    Ok(())
}

/// Returns the line that describes one copy in the confirmation prompt.
fn describe_deletion(peer: &Peer, copy: &Replaced) -> String {
    let Replaced { name, path, .. } = copy;
    let hostname = &peer.hostname;
    let size = binary_size(copy.size_bytes);
    let since = word(&json!(Timestamp(copy.replaced_ms)));
    format!("This DELETES the copy of {name} that {hostname} has kept since {since}: {size} in {path}.")
}

/// Returns the replaced copy with this `id`, or the newest copy if there is no id. `only` restricts the search to one
/// node.
pub fn choose(
    context: &mut CommandContext,
    name: &str,
    id: Option<&str>,
    only: Option<Peer>,
) -> Result<(Peer, Replaced), Failure> {
    let peers = match only {
        Some(peer) => vec![peer],
        None => Peer::all(context)?,
    };
    let mut own = copies(context, peers);
    own.retain(|(_, copy)| copy.name == name && !copy.is_unfinished);
    if let Some(id) = id {
        return with_id(own, id);
    }
    if own.len() > 1 {
        let text = format!("this is the newest of {} replaced copies; {LISTED}, and --id chooses one", own.len());
        context.ui.warn(&text);
    }
    own.pop().ok_or_else(|| Failure::refused(Code::NotFound, "it has no replaced copy").with_hint(LISTED))
}

/// Returns the copy with this id.
fn with_id(copies: Vec<(Peer, Replaced)>, id: &str) -> Result<(Peer, Replaced), Failure> {
    copies.into_iter().find(|(_, copy)| copy.id() == id).ok_or_else(|| {
        Failure::refused(Code::NotFound, format!("it has no replaced copy with the id {id:.40}")).with_hint(LISTED)
    })
}

/// Returns the replaced copies on these nodes, in order of name and then oldest first. It warns of each node that does
/// not answer.
fn copies(context: &CommandContext, peers: Vec<Peer>) -> Vec<(Peer, Replaced)> {
    let mut all = Vec::new();
    for (peer, answer) in ask_each::<Vec<Replaced>>(peers, &Action::ListReplaced) {
        match answer {
            Ok(copies) => all.extend(copies.into_iter().map(|copy| (peer.clone(), copy))),
            Err(status) => context.ui.warn(&format!("copies may be missing: {}", status.message)),
        }
    }
    all.order_by_key(|(_, copy)| (copy.name.clone(), copy.replaced_ms));
    all
}

const LISTED: &str = "`skep volume ls --replaced` lists them";
