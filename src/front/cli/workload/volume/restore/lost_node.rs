//! `skep volume restore --from-node`: restores all that a lost node had, after one question.

use super::super::nodes::Peer;
use super::super::session::Session;
use super::group::Group;
use super::pick::Moment;
use super::sets::Set;
use super::{RestoreArgs, Siblings, confirm, finish, install, prepare};
use crate::base::types::Code;
use crate::base::types::workload::backup::BackupState;
use crate::base::types::workload::backup::repository::Part;
use crate::base::types::workload::volumes::paths::quoted;
use crate::front::cli::workload::service::cannot;
use crate::front::command::context::CommandContext;
use crate::front::command::exit::Failure;

pub fn run(session: &mut Session<'_>, node: &str, args: &RestoreArgs) -> Result<(), Failure> {
    if let Some(Moment::Id(_)) = args.at {
        return Err(Failure::usage("an id names the copy of one volume").with_hint("give --at a time or an age"));
    }
    let names = lost_names(session.context, node)?;
    let states = session.context.client.records::<BackupState>("", false, session.context.timeout)?;
    let is_saved = |name: &str| {
        let state = states.iter().map(|stored| &stored.value).find(|state| state.part == Part::of_claim(name));
        state.is_some_and(|state| !state.is_left_out && (state.last_good.is_some() || state.former.is_some()))
    };
    let replicated: Vec<String> = Set::all(session.context)?.into_iter().flat_map(|set| set.volumes).collect();
    let mut groups: Vec<Group> = Vec::new();
    for name in names.iter().filter(|name| is_saved(name) && !replicated.contains(name)) {
        if !groups.iter().any(|group| group.has(name)) {
            groups.push(prepare(session, name, args, &Siblings::default()).map_err(cannot("restore volume", name))?);
        }
    }
    for name in names.iter().filter(|name| !groups.iter().any(|group| group.has(name))) {
        let why = if replicated.contains(name) { "is a replica, and is not restored alone" } else { "has no backup" };
        let target = args.node.as_deref().unwrap_or("NODE");
        session
            .warn(&format!("{name} {why}; `skep volume release {} --node {target}` lets it start empty", quoted(name)));
    }
    if groups.is_empty() {
        return Err(Failure::refused(Code::NotFound, "none of its volumes can be restored")
            .with_hint("`skep backup ls` shows what is saved"));
    }
    confirm(session, &groups, None, args.yes)?;
    // A group that was installed must get its dump also if a later one fails, because a repeated command no longer sees it.
    for index in 0..groups.len() {
        if let Err(failure) = install(session, &mut groups[index..=index]) {
            finish(session, &groups[..index], &RestoreArgs { detach: true, ..args.clone() })?;
            return Err(failure);
        }
    }
    finish(session, &groups, args)?;
    let out = &mut session.context.out;
    if out.json {
        return out.document(&groups.iter().map(Group::document).collect()).map(drop);
    }
    for (name, _) in groups.iter().flat_map(Group::copies) {
        out.line(name)?;
    }
    Ok(())
}

/// Returns the claims of a node that is down or was removed. A new machine may have its name.
fn lost_names(context: &mut CommandContext, node: &str) -> Result<Vec<String>, Failure> {
    let up = Peer::up(context)?;
    let claims = context.client.volumes(false, context.timeout)?.into_iter().map(|volume| volume.claim);
    let own = claims.filter(|claim| claim.hostname.eq_ignore_ascii_case(node) || claim.node.to_string() == node);
    let (present, lost): (Vec<_>, Vec<_>) = own.partition(|claim| up.iter().any(|peer| peer.id == claim.node));
    if !lost.is_empty() {
        Ok(lost.into_iter().map(|claim| claim.name).collect())
    } else if present.is_empty() {
        Err(Failure::refused(Code::NotFound, "no volume is pinned to such a node")
            .with_hint("`skep volume ls` names the node of each"))
    } else {
        Err(Failure::refused(Code::FailedPrecondition, "it is not down, and its data is newer than any copy")
            .with_hint("`skep volume move NAME NODE` moves a volume; a lost node is marked down within a minute"))
    }
}
