//! `skep volume restore --from-node`: restores all volumes of a lost node, after one question.

use std::collections::{BTreeMap, BTreeSet};

use super::super::nodes::Peer;
use super::super::session::Session;
use super::group::Group;
use super::group::ownership::ForeignData;
use super::pick::Moment;
use super::sets::{self, ReplicaSet};
use super::{RestoreArgs, Siblings, conclude, confirm, install, prepare, start};
use skep_base::types::Code;
use skep_base::types::workload::backup::BackupState;
use skep_base::types::workload::backup::repository::Part;
use skep_base::types::workload::volumes::paths::quoted;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::error::cannot;
use skep_deploy::command::exit::Failure;
use skep_deploy::command::ui::Text;

pub fn run(session: &mut Session<'_>, node: &str, args: &RestoreArgs) -> Result<(), Failure> {
    if let Some(Moment::Id(_)) = args.at {
        return Err(Failure::usage("an id names the backup of one volume").with_hint("give --at a time or an age"));
    }
    let names = lost_names(session.context, node)?;
    let states = session.context.client.records::<BackupState>("", false, session.context.timeout)?;
    let is_left_out = |name: &str| {
        let part = Part::of_claim(name);
        states.iter().any(|state| state.value.part == part && state.value.is_left_out)
    };
    let sets = ReplicaSet::all(session.context)?;
    let is_replica = |name: &String| sets.iter().any(|set| set.volumes.contains(name));

    // Plan one group for each volume that no earlier group includes.
    let mut groups: Vec<Group> = Vec::new();
    let mut failures = BTreeMap::new();
    for name in names.iter().filter(|name| !is_left_out(name) && !is_replica(name)) {
        if groups.iter().any(|group| group.has(name)) {
            continue;
        }
        match prepare(session, name, args, &Siblings::default()).and_then(|group| sets::check_apart(&sets, group)) {
            Ok(group) => groups.push(group),
            Err(failure) => {
                failures.insert(name, failure);
            }
        }
    }
    // Drop the failure of a volume if a later group includes that volume after all.
    failures.retain(|name, _| !groups.iter().any(|group| group.has(name)));

    // Tell the user about each volume that is not restored.
    for name in names.iter().filter(|name| !groups.iter().any(|group| group.has(name))) {
        let target = args.node.as_deref().unwrap_or("NODE");
        let release = format!("`skep volume release {} --node {target}` lets it start empty", quoted(name));
        let warning = match failures.get(name) {
            Some(Failure { message, hint, .. }) => format!("{name} is not restored: {message}; {hint}"),
            None if is_replica(name) => format!(
                "{name} is a replica, and is not restored alone; if another replica has survived, {release}; if none \
                 has, `skep volume restore {name}` restores all"
            ),
            None => format!("{name} has no backup; {release}"),
        };
        session.warn(&warning);
    }
    if groups.is_empty() {
        if let Some((_, failure)) = failures.pop_first() {
            return Err(failure);
        }
        return Err(Failure::refused(Code::NotFound, "none of its volumes can be restored")
            .with_hint("`skep backup ls` shows what is saved"));
    }
    // The user has asked for everything on the node, whichever stack it belongs to.
    confirm(session, &groups, None, &ForeignData::default(), args.yes)?;

    // Load each group's dumps right after installing the group. A repeated command would not load them, because the
    // group is then no longer on the lost node. If one group fails, the other groups are still restored.
    let mut services = BTreeSet::new();
    let mut first_failure = None;
    for group in &mut groups {
        match install(session, std::slice::from_mut(group)).and_then(|()| start(session, group, args, true)) {
            Ok(started) => services.extend(started),
            Err(failure) => {
                first_failure.get_or_insert(failure);
            }
        }
    }
    if let Some(failure) = first_failure {
        return Err(failure);
    }
    if let Some((name, failure)) = failures.pop_first() {
        return Err(cannot("restore volume", name)(failure));
    }
    conclude(session, &groups, &services, args)?;
    let names = groups.iter().flat_map(Group::copies).map(|(name, _)| name);
    session.context.ui.report(&groups.iter().map(Group::document).collect(), Text::of(names))
}

/// Returns the names of the claims on a node that is down or was removed. Claims on running nodes are left out, because
/// a new node may have the same host name as the lost node.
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
        Err(Failure::refused(Code::FailedPrecondition, "it is not down, and its data is newer than any backup")
            .with_hint("`skep volume move NAME NODE` moves a volume; a lost node is marked down within a minute"))
    }
}
