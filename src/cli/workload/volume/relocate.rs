//! `skep volume move`: moves a volume and the data that is tied to it to another node.
//!
//! The data passes through this command, from a stream of the source node to a stream of the target node.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use clap::Args;
use serde_json::json;

use super::nodes::{Peer, locate, not_found, resolve_name, subject};
use super::print_result;
use super::replaced;
use super::session::{Session, Upload, check_writers, listed};
use skep_base::types::workload::backup::order::{Job, Outcome};
use skep_base::types::workload::backup::repository::Part;
use skep_base::types::workload::backup::{BackupRequest, Work};
use skep_base::types::workload::stream::Message;
use skep_base::types::workload::volumes::transfer::{
    Action, CopyDetails, Inspection, Intent, Origin, Owners, Plan, Staging, Subject, Summary,
};
use skep_base::types::workload::volumes::{Claim, path_of};
use skep_base::types::{Code, Status};
use skep_deploy::command::backup_jobs::{self, Runner, SHARE_DIRECTORY};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::error::cannot;
use skep_deploy::command::exit::Failure;
use skep_transport::client::of_manager;
use skep_transport::stream::{Stream, unexpected};

#[derive(Clone, Debug, Args)]
pub struct MoveArgs {
    /// A volume, or a path that a stack mounts
    volume: String,
    /// The new node. After a change of --containers, name the volume's current node to move the data to the new runtime
    node: String,
    /// Do not ask if that node has data under this name
    #[arg(long)]
    yes: bool,
    /// Do not wait until the services run again
    #[arg(short, long)]
    detach: bool,
    /// Show no progress
    #[arg(short, long)]
    quiet: bool,
}

/// A volume or a path whose data a move has to copy. A path inside another moved path has no `MovePart` of its own.
struct MovePart {
    subject: Subject,
    source: Peer,
    /// The copy to read on the source, or `None` if no task has created the volume yet.
    origin: Option<Origin>,
    size_bytes: u64,
    /// Whether the target has data under this name.
    replaces: bool,
    /// Whether the target's data is known to be outdated, so that it can be replaced without a question.
    is_target_outdated: bool,
}

/// What a move would do.
pub struct Preview {
    pub plan: Plan,
    pub size_bytes: u64,
    /// The volumes and paths whose data on the target would be replaced. Data that is known to be outdated is left out.
    pub replaced: Vec<String>,
}

/// Checks that the claim can move to `target`, and returns what the move would do. It changes nothing.
pub fn preview(context: &mut CommandContext, claim: &Claim, target: &Peer) -> Result<Preview, Failure> {
    let intent = Intent { is_move: true, ..Intent::import(&claim.name, claim.node, target.id) };
    let plan = context.client.plan_transfer(&intent, context.timeout)?;
    let parts = MovePart::all(context, &plan, target)?;
    // Only the check matters here: nested paths must be on one node.
    rebound(&plan, &parts, target)?;
    let size_bytes = parts.iter().map(|part| part.size_bytes).sum();
    Ok(Preview { plan, size_bytes, replaced: replaced_names(&parts) })
}

/// Moves a volume on behalf of another command, and does not wait for its services. Unless `may_replace` is set, it
/// asks before it replaces data on the target.
pub fn move_to(context: &mut CommandContext, name: &str, target: &Peer, may_replace: bool) -> Result<(), Failure> {
    let node = target.id.to_string();
    let args = MoveArgs { volume: name.to_owned(), node, yes: may_replace, detach: true, quiet: false };
    let mut session = Session::new(context, args.quiet);
    let Moved { target, plan, .. } = relocate(&mut session, &args)?;
    session.note_host_ports(&plan.services, &target);
    Ok(())
}

pub fn run(context: &mut CommandContext, args: &MoveArgs) -> Result<(), Failure> {
    let mut session = Session::new(context, args.quiet);
    let Moved { name, target, plan } = relocate(&mut session, args).map_err(cannot("move volume", &args.volume))?;
    session.note_host_ports(&plan.services, &target);
    if !args.detach {
        session.await_services(&plan.services)?;
    }
    let names: Vec<_> = plan.claims.iter().map(|claim| &claim.name).collect();
    let document = json!({ "name": name, "node": target.hostname, "volumes": names, "services": plan.services });
    print_result(session.context, &name, &document)
}

/// The result of a move.
struct Moved {
    /// The claim name of the volume that the user has named.
    name: String,
    target: Peer,
    /// The leader's plan. Its `services` are empty if nothing had to move.
    plan: Plan,
}

/// Moves a volume, and all data that must stay on the same node. Then asks the former nodes to set their copies aside.
fn relocate(session: &mut Session<'_>, args: &MoveArgs) -> Result<Moved, Failure> {
    let name = resolve_name(session.context, &args.volume)?;
    let target = Peer::named(session.context, &args.node)?;
    let from = locate(session.context, &name)?.ok_or_else(not_found)?.id;
    let intent = Intent { is_move: true, ..Intent::import(&name, from, target.id) };
    let mut plan = session.plan(&intent)?;
    let parts = MovePart::all(session.context, &plan, &target)?;
    let rebound = rebound(&plan, &parts, &target)?;
    if rebound.is_empty() {
        session.note(&format!("{name} is on {} already", target.hostname));
        plan.services.clear();
    } else {
        if rebound.keys().any(|other| *other != name) {
            session.note(&format!("{name} is tied to other data; moving {}", listed(rebound.keys())));
        }
        let unsavable = find_unsavable(session.context, &rebound, &target);
        confirm(session.context, &parts, &target, args.yes)?;
        let uploads = copy(session, &intent, &plan, &parts, &target)?;
        session.commit(uploads, rebound)?;
        // The failure of this backup raises the alert, which would otherwise wait for the schedule.
        for part in unsavable {
            let request = BackupRequest::new(part, Work::Save, false);
            if let Err(error) = session.context.client.put_record(&request, None, session.context.timeout) {
                session.warn(&format!("the alert comes with the next scheduled backup: {}", error.status().message));
            }
        }
    }
    for claim in &plan.claims {
        replaced::retire(session, &subject(&claim.name, Some(&plan)), outer(&plan, claim).is_some());
    }
    Ok(Moved { name, target, plan })
}

impl MovePart {
    /// Returns the volumes and paths that have to be copied. A path inside another path is copied with the outer path.
    fn all(context: &CommandContext, plan: &Plan, target: &Peer) -> Result<Vec<Self>, Failure> {
        let mut parts = Vec::new();
        for claim in plan.claims.iter().filter(|claim| outer(plan, claim).is_none()) {
            parts.extend(Self::of(context, plan, claim, target)?);
        }
        Ok(parts)
    }

    /// Inspects a claim's data on both nodes, and fails if it cannot be moved. Returns `None` if the data is already
    /// where the target's tasks look for it.
    fn of(context: &CommandContext, plan: &Plan, claim: &Claim, target: &Peer) -> Result<Option<Self>, Failure> {
        let source = Peer::of_claim(context, claim);
        let name = &claim.name;
        let is_volume = path_of(name).is_none();
        let stays = claim.node == target.id;
        let mut subject = subject(name, Some(plan));
        let on_source = source.inspect(&subject, true)?;
        let origin = origin_to_read(&on_source, stays);
        if stays && origin.is_none() {
            return Ok(None);
        }
        check_writers(&source, name, &on_source)?;

        let contents = origin.and_then(|origin| on_source.of(origin)).cloned().unwrap_or_default();
        subject.settings = contents.settings.clone();
        subject.follow_link(claim, plan.claims.iter());
        let on_target = target.inspect(&subject, false)?;
        check_portable(&contents, &source, on_target.owners, target)?;
        check_writers(target, name, &on_target)?;

        // If the source has no copy, refuse in two cases: the volume has vanished, or the target has unrelated data.
        let should_exist = claim.exists && is_volume;
        if origin.is_none() && (should_exist || on_target.has_data()) {
            let why = format!("{} has no {name}", source.hostname);
            let hostname = &target.hostname;
            return Err(Failure::refused(Code::FailedPrecondition, why)
                .with_hint(format!("`skep volume release {name} --node {hostname}` binds it to what {hostname} has")));
        }
        if !stays && on_target.data().is_some_and(|(_, copy)| copy.is_in_use) {
            let why = format!("a task on {} uses its own {name}", target.hostname);
            return Err(Failure::refused(Code::FailedPrecondition, why).with_hint("stop it first"));
        }

        let replaces =
            if stays { on_target.mounted.as_ref().is_some_and(|copy| !copy.is_empty) } else { on_target.has_data() };
        // Only an outdated volume is replaced without a question. A user may have edited an outdated path, such as a
        // project's configuration.
        let is_target_outdated = is_volume && claim.outdated_on.contains(&target.id);
        Ok(Some(Self { subject, source, origin, size_bytes: contents.size_bytes, replaces, is_target_outdated }))
    }
}

/// Fails if the target's tasks would not see the data as the source's tasks do. That is the case if a file system is
/// mounted inside it, or if the target maps file `owners` in another way.
fn check_portable(contents: &CopyDetails, source: &Peer, owners: Owners, target: &Peer) -> Result<(), Failure> {
    if let Some(point) = &contents.inner_mount {
        let why = format!("a file system is mounted at {point} on {}", source.hostname);
        return Err(Failure::refused(Code::FailedPrecondition, why).with_hint("unmount it for the move"));
    }
    // Data that no task has created yet has no owners.
    if contents.owners == owners || *contents == CopyDetails::default() {
        return Ok(());
    }
    let why = owners_differ((contents.owners, &source.hostname), (owners, &target.hostname));
    Err(Failure::refused(Code::FailedPrecondition, why)
        .with_hint("export the volume, change the owners in the archive, and import it with --node"))
}

/// Describes how two nodes map file owners differently. Each argument is a node's mapping and its host name.
pub fn owners_differ(source: (Owners, &str), target: (Owners, &str)) -> String {
    let described = |(owners, hostname): (Owners, &str)| match owners {
        Owners::Same => format!("the ids of their tasks on {hostname}"),
        Owners::Remapped(uid, gid) => format!("ids that userns-remap shifts by {uid}:{gid} on {hostname}"),
        Owners::NodeUser => format!("the user of a node without root on {hostname}"),
    };
    format!("files belong to {}, and to {}", described(source), described(target))
}

/// Returns which copy to read on the source node, or `None` if there is nothing to copy.
///
/// `stays` means that the source is also the target. Then only a copy in the node's other store can move. It moves if
/// it has data, or if the tasks' store lacks the volume.
fn origin_to_read(found: &Inspection, stays: bool) -> Option<Origin> {
    if !stays {
        return found.data().map(|(origin, _)| origin);
    }
    let other = found.other_store.as_ref()?;
    if !other.is_empty || found.mounted.is_none() { Some(Origin::OtherStore) } else { None }
}

/// Returns the claim of the outermost path that contains this claim's path. Returns `None` if this claim is itself the
/// outermost path, or is a volume.
fn outer<'p>(plan: &'p Plan, claim: &Claim) -> Option<&'p Claim> {
    // A path sorts before the paths below it. If two stacks mount the same path, the first claim counts as the outer
    // one.
    let containing = plan.claims.iter().filter(|other| claim.lies_in(other));
    let outermost = containing.min_by_key(|other| path_of(&other.name))?;
    if outermost.name == claim.name { None } else { Some(outermost) }
}

/// Returns the names of the claims that the move changes. The value says whether the data will exist on the target.
/// Fails if a path and a path inside it are pinned to different nodes.
fn rebound(plan: &Plan, parts: &[MovePart], target: &Peer) -> Result<BTreeMap<String, bool>, Failure> {
    let mut rebound: BTreeMap<_, _> =
        parts.iter().map(|part| (part.subject.name.clone(), part.origin.is_some())).collect();
    for claim in &plan.claims {
        let Some(outer) = outer(plan, claim) else { continue };
        if claim.node != outer.node {
            let why = format!("{} lies in {}, and they are pinned to different nodes", claim.name, outer.name);
            return Err(Failure::refused(Code::FailedPrecondition, why).with_hint("`skep volume release` frees one"));
        }
        if claim.node != target.id {
            rebound.insert(claim.name.clone(), claim.exists);
        }
    }
    Ok(rebound)
}

/// Returns the saved parts among `moved` if the target cannot open the backup repository, and tells the user so.
fn find_unsavable(context: &mut CommandContext, moved: &BTreeMap<String, bool>, target: &Peer) -> Vec<Part> {
    let status = context.client.backup_status(true, context.timeout).unwrap_or_default();
    let parts: Vec<_> = status.saved().filter(|part| moved.contains_key(&part.name)).collect();
    if status.settings.is_none() || parts.is_empty() {
        return Vec::new();
    }
    // A remote repository that does not answer must not hold up a move. Its backup follows within minutes.
    let Some(directory) = backup_jobs::local_directory(context) else { return Vec::new() };
    let why = match Runner::new(context, target.id, &target.hostname).run(Job::Find, None) {
        Ok(Outcome::Found(true)) => return Vec::new(),
        Ok(_) => format!("lacks the backups in {directory}; {SHARE_DIRECTORY}"),
        Err(fault) => format!("cannot open the backups in {directory}: {}", fault.message),
    };
    let names = listed(parts.iter().map(|part| &part.name));
    let hostname = &target.hostname;
    context.ui.warn(&format!("{names} will get no backup, which is an alert, because node {hostname} {why}"));
    parts.into_iter().map(|part| part.part.clone()).collect()
}

/// Returns the names whose data on the target is replaced only with the user's consent.
fn replaced_names(parts: &[MovePart]) -> Vec<String> {
    let replacing = parts.iter().filter(|part| part.replaces && !part.is_target_outdated);
    replacing.map(|part| part.subject.name.clone()).collect()
}

/// Asks the user before data on the target is replaced.
fn confirm(context: &CommandContext, parts: &[MovePart], target: &Peer, is_confirmed: bool) -> Result<(), Failure> {
    let names = replaced_names(parts).join(", ");
    let text = format!("Node {} has data in {names}. This replaces it, and keeps it as a copy.", target.hostname);
    context.ui.confirm(&text, is_confirmed || names.is_empty())
}

/// Stops the tasks, and stages all data on the target. The target must first accept the upload of each volume and path,
/// so that a refusal causes no downtime.
fn copy(
    session: &mut Session<'_>,
    intent: &Intent,
    plan: &Plan,
    parts: &[MovePart],
    target: &Peer,
) -> Result<Vec<Upload>, Failure> {
    let expected_bytes = parts.iter().map(|part| part.size_bytes).sum();
    let mut uploads = Vec::new();
    let with_data = || parts.iter().filter_map(|part| Some((part, part.origin?)));
    for (MovePart { subject, source, size_bytes, replaces, .. }, _) in with_data() {
        let staging = Staging { expected_bytes, may_replace: *replaces || source.id == target.id, is_move: true };
        let stream = target.open(Action::Write { subject: subject.clone(), staging })?;
        uploads.push(Upload { name: subject.name.clone(), peer: target.clone(), stream, expected_bytes: *size_bytes });
    }

    session.stop_tasks(intent, plan)?;
    // Check that each source still has the copy that was planned, now that no task runs.
    for MovePart { subject, source, origin, .. } in parts {
        let plain = Subject { settings: Default::default(), ..subject.clone() };
        let on_source = session.await_unused(source, &plain)?;
        if origin_to_read(&on_source, source.id == target.id) != *origin {
            let why = format!("a task has created {} meanwhile", subject.name);
            return Err(Failure::refused(Code::Aborted, why).with_hint("run the command again"));
        }
    }

    for ((part, origin), upload) in with_data().zip(&uploads) {
        let source = part.source.clone();
        let subject = Subject { settings: Default::default(), ..part.subject.clone() };
        session.upload(upload, move |to, sent| pass_on(&source, Action::Read { subject, origin }, to, sent))?;
    }
    Ok(uploads)
}

/// Forwards the archive of the action `read` from the source to the stream `to`, and adds its bytes to `sent`. Returns
/// the source's summary. Fails if files have changed while they were read.
fn pass_on(source: &Peer, read: Action, to: &Stream, sent: &AtomicU64) -> Result<Summary, Status> {
    let from = source.open(read)?;
    loop {
        let message = source.receive(&from)?;
        match &message {
            Message::Data(bytes) => sent.fetch_add(bytes.len() as u64, Relaxed),
            Message::End => break,
            _ => return Err(unexpected()),
        };
        to.send(&message).map_err(of_manager)?;
    }
    let summary: Summary = source.receive_json(&from)?;
    if summary.changed_files > 0 {
        let why = format!("files on {} changed while they were copied; nothing was replaced", source.hostname);
        return Err(Status::new(Code::Aborted, why).with_hint("stop the program on that node which writes to them"));
    }
    Ok(summary)
}
