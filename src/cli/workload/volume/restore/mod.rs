//! `skep volume restore`: restores a volume, and all volumes that belong with it, from their backups.
//!
//! A restore is an import whose data the target node downloads from the backup repository.
//!
//! ```text
//! choose the node -> pick the backups -> ask -> stage all -> stop the tasks -> install, commit -> load the dumps
//! ```
//!
//! If a dump does not load, the replaced data is put back.

pub mod dump;
mod group;
mod job;
mod loading;
mod lost_node;
pub mod pick;
mod sets;
pub mod stack;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{IsTerminal as _, stdin};

use clap::Args;

use self::group::ownership::ForeignData;
use self::group::{Group, Mode};
use self::pick::Moment;
use self::sets::ReplicaSet;
use super::nodes::{Peer, ask_each, claim_of, history, resolve_name, subject};
use super::print_result;
use super::session::{Session, listed};
use skep_base::sys::order::Order as _;
use skep_base::types::workload::backup::repository::{GoodCopy, Part};
use skep_base::types::workload::backup::{BackupSettings, BackupState, Cause, Fault, Standby};
use skep_base::types::workload::volumes::is_name;
use skep_base::types::workload::volumes::transfer::{Action, Inspection, Intent};
use skep_base::types::{Code, NodeId};
use skep_deploy::command::backup_jobs::failure_on;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::error::cannot;
use skep_deploy::command::exit::Failure;
use skep_deploy::command::ui::Text;
use skep_manager::backup::not_enabled;

#[derive(Clone, Debug, Args)]
pub struct RestoreArgs {
    /// A volume, or a path that a stack mounts
    #[arg(required_unless_present = "from_node")]
    volume: Option<String>,
    /// Restore everything that this lost node had
    #[arg(long, value_name = "NODE", conflicts_with_all = ["volume", "trial", "only"])]
    from_node: Option<String>,
    /// The node that gets the data [default: the volume's own, or if that is lost one that suits its services]
    #[arg(long)]
    node: Option<String>,
    /// The newest backup not after a time, a date or an age such as 2d; or an id from `skep backup ls VOLUME`
    #[arg(long, value_name = "TIME|ID")]
    at: Option<Moment>,
    /// Restore into a new volume of this name, and change nothing else
    #[arg(long = "as", value_name = "NEW_NAME")]
    trial: Option<String>,
    /// Take the backup of this other volume or path, such as production's for staging; implies --only
    #[arg(long, value_name = "VOLUME", conflicts_with_all = ["from_node", "trial"])]
    from: Option<String>,
    /// Restore nothing else, not even the other volumes that its services write to
    #[arg(long)]
    only: bool,
    /// Do not ask, unless the restore would also replace another stack's data
    #[arg(long)]
    yes: bool,
    /// Do not wait until the services run again; a dump is still loaded
    #[arg(short, long)]
    detach: bool,
    /// Show no progress
    #[arg(short, long)]
    quiet: bool,
}

impl RestoreArgs {
    /// Returns whether the restore may replace more than the volume or path that the user has named.
    const fn takes_related(&self) -> bool {
        !self.only && self.from.is_none() && self.trial.is_none()
    }
}

/// The choices already made for the other replicas of a replica set. Both fields are empty for any other volume.
#[derive(Default)]
struct Siblings {
    /// The backup that the user has chosen with `--at ID`. The other replicas get the backups that match it best.
    copy: Option<GoodCopy>,
    /// The nodes of the other replicas. A lost replica goes to a different node if it can.
    nodes: Vec<NodeId>,
}

pub fn run(context: &mut CommandContext, args: &RestoreArgs) -> Result<(), Failure> {
    let mut session = Session::new(context, args.quiet);
    if let Some(node) = &args.from_node {
        return lost_node::run(&mut session, node, args).map_err(cannot("restore the volumes of node", node));
    }
    let volume = args.volume.as_deref().expect("clap requires it without --from-node");
    let groups = restore(&mut session, volume, args).map_err(cannot("restore volume", volume))?;
    finish(&mut session, &groups, args)?;
    let first = &groups[0];
    let mut document = first.document();
    document["volumes"] = groups.iter().flat_map(Group::rows).collect();
    print_result(session.context, &first.intent.name, &document)
}

/// Loads the dumps of all groups, and then waits for their services. It waits only at the end, because the services of
/// different groups may need each other. If one group fails, the dumps of the other groups are still loaded.
fn finish(session: &mut Session<'_>, groups: &[Group], args: &RestoreArgs) -> Result<(), Failure> {
    let mut services = BTreeSet::new();
    let mut first_failure = None;
    // Several groups are the replicas of one set, and none of those may return to its former data alone.
    let may_put_back = groups.len() == 1;
    for group in groups {
        match start(session, group, args, may_put_back) {
            Ok(started) => services.extend(started),
            Err(failure) => {
                first_failure.get_or_insert(failure);
            }
        }
    }
    if let Some(failure) = first_failure {
        return Err(failure);
    }
    conclude(session, groups, &services, args)
}

/// Waits for the `services` of groups whose data is complete, has that data saved, and visits the sites that use it.
fn conclude(
    session: &mut Session<'_>,
    groups: &[Group],
    services: &BTreeSet<String>,
    args: &RestoreArgs,
) -> Result<(), Failure> {
    if args.detach || services.is_empty() {
        return Ok(());
    }
    session.await_services(services)?;
    for group in groups {
        if group.save_again(session.context) {
            session.note(&format!(
                "{} is saved again, because its newest backup has the replaced data",
                group.intent.name
            ));
        }
    }
    session.clear();
    groups.iter().try_for_each(|group| group.rewound.visit_sites(session.context))
}

/// Loads the dumps of an installed group, and returns the services that can run now. There are none after a restore
/// with `--as`, and none while the swarm is on standby.
fn start(
    session: &mut Session<'_>,
    group: &Group,
    args: &RestoreArgs,
    may_put_back: bool,
) -> Result<BTreeSet<String>, Failure> {
    let name = &group.intent.name;
    let target = &group.target;
    if args.trial.is_some() {
        session.note(&format!(
            "{name} is pinned to {}; a service with `--mount type=volume,source={name},target=/data` runs there, `skep volume \
             export {name}` reads it, and `skep volume rm {name}` deletes it",
            target.hostname
        ));
        return Ok(BTreeSet::new());
    }
    if session.context.client.record::<Standby>(Standby::KEY, false, session.context.timeout)?.is_some() {
        session.note("the swarm is on standby; `skep backup resume` starts the tasks, and loads dumps");
        return Ok(BTreeSet::new());
    }

    let mut first_failure = None;
    for (volume, _) in group.dumps() {
        let Err(failure) = dump::load(session, volume, target) else { continue };
        if may_put_back && group.can_put_back() {
            return Err(put_back(session, group, volume, failure));
        }
        // There is no way back, so the other dumps are still loaded.
        first_failure.get_or_insert(dump::left_empty(session.context, volume, failure));
    }
    if let Some(failure) = first_failure {
        return Err(failure);
    }
    let services = session.able_to_run(name, &group.plan, target);
    session.note_host_ports(&services, target);
    Ok(services)
}

/// Returns a group to its former data after the dump of `volume` has failed to load. Returns the error to report.
fn put_back(session: &mut Session<'_>, group: &Group, volume: &str, cause: Failure) -> Failure {
    session.warn(&format!("the dump of {volume} does not load, so the former data is put back"));
    if let Err(failure) = group.put_back(session) {
        session.warn(&format!("cannot put the former data back: {}", failure.message));
        return dump::left_empty(session.context, volume, cause);
    }
    if let Err(failure) = session.await_services(&group.plan.users) {
        session.warn(&format!("a service does not run again: {}", failure.message));
    }
    Failure { attempted: format!("cannot load the dump of {volume}"), ..cause }.with_hint(
        "the former data is back in place; correct the label skep.backup.load, choose another backup with --at, or get \
         the dump as a file with --as",
    )
}

/// Restores `names` on `node` in one change, with all claims that must stay on the same node. It asks no question, and
/// does not wait for tasks. The caller must call [`dump::load_dumps`] afterwards.
///
/// `copies` has the backup of each name. A claim without a backup starts empty. A claim that is already on `node` stays
/// as it is.
pub fn restore_claims(
    context: &mut CommandContext,
    names: &[String],
    node: NodeId,
    copies: &BTreeMap<String, GoodCopy>,
) -> Result<(), Failure> {
    let Some(name) = names.first() else { return Ok(()) };
    let intent = Intent { restored: names.iter().cloned().collect(), ..Intent::restore(name, node, true) };
    let mut session = Session::new(context, false);
    restore_intent(&mut session, intent, copies.clone()).map_err(cannot("restore volume", name))
}

/// Does the work of [`restore_claims`].
fn restore_intent(
    session: &mut Session<'_>,
    intent: Intent,
    mut copies: BTreeMap<String, GoodCopy>,
) -> Result<(), Failure> {
    for volume in session.context.client.volumes(false, session.context.timeout)? {
        if volume.claim.node == intent.to {
            copies.remove(&volume.claim.name);
        }
    }
    let target = Peer::named(session.context, &intent.to.to_string())?;
    let mut group = Group::new(session, intent, target, &copies, Mode::Own)?;
    if group.is_empty() { Ok(()) } else { group.install(session) }
}

/// Plans the restore of `volume`, asks the user, and installs the data. Returns the restored groups, beginning with the
/// group of `volume`. Only a replica set has several groups.
fn restore(session: &mut Session<'_>, volume: &str, args: &RestoreArgs) -> Result<Vec<Group>, Failure> {
    let name = resolve_name(session.context, volume)?;
    let sets = if args.trial.is_none() { ReplicaSet::all(session.context)? } else { Vec::new() };
    if let Some(set) = sets.iter().find(|set| set.volumes.contains(&name)) {
        return set.restore(session, &name, args);
    }
    let group = prepare(session, &name, args, &Siblings::default())?;
    let group = sets::check_apart(&sets, group)?;
    let mut remark = None;
    if group.copies().count() > 1 {
        remark = Some(format!("These belong together; --only restores {name} alone."));
    }
    let mut groups = vec![group];
    let foreign = foreign_data(session.context, &groups, args)?;
    confirm(session, &groups, remark, &foreign, args.yes || args.trial.is_some())?;
    install(session, &mut groups)?;
    Ok(groups)
}

/// Returns the data of other stacks that the groups replace beside the volume that the user has named.
fn foreign_data(context: &mut CommandContext, groups: &[Group], args: &RestoreArgs) -> Result<ForeignData, Failure> {
    if args.takes_related() { ForeignData::beside_volume(context, groups) } else { Ok(ForeignData::default()) }
}

/// Installs each group, and asks the former nodes to set their copies aside.
fn install(session: &mut Session<'_>, groups: &mut [Group]) -> Result<(), Failure> {
    for group in groups {
        group.install(session)?;
        group.retire(session);
    }
    Ok(())
}

/// Chooses the node and the backups for a volume, and for the volumes that are restored with it. It changes nothing.
fn prepare(session: &mut Session<'_>, name: &str, args: &RestoreArgs, siblings: &Siblings) -> Result<Group, Failure> {
    let timeout = session.context.timeout;
    session.context.client.record::<BackupSettings>(BackupSettings::KEY, false, timeout)?.ok_or_else(not_enabled)?;
    if let Some(new) = &args.trial {
        check_unused_name(session.context, new, name)?;
    }
    let source = &resolve_name(session.context, args.from.as_deref().unwrap_or(name))?;
    let intent_for = |node| Intent::restore(args.trial.as_deref().unwrap_or(name), node, args.takes_related());
    let (target, backups) = find_target(session, name, source, args.node.as_deref(), &siblings.nodes, &intent_for)?;
    let mut intent = intent_for(target.id);

    // Choose the backup of the named volume.
    let known = KnownBackups::read(session.context)?;
    let first = match &siblings.copy {
        Some(other) => pick::companion(&backups, &known.lineages, args.at.as_ref(), other),
        None => pick::choose(&backups, &known.lineages, args.at.as_ref()),
    };
    let first = first.ok_or_else(|| no_copy(source, &backups))?;
    warn_of_origin(session, source, first, &backups, &known.lineages);

    let mut copies = BTreeMap::from([(intent.name.clone(), first.clone())]);
    if intent.is_move {
        // Only its backups tell what a volume belongs to once no service mounts it, as after `skep stack rm`.
        let volumes = session.context.client.volumes(false, timeout)?;
        let is_mounted = |other: &str| volumes.iter().any(|it| it.claim.name == other && !it.services.is_empty());
        let former_companions = if is_mounted(name) { Vec::new() } else { known.saved_with(name) };
        for other in former_companions.into_iter().filter(|other| !is_mounted(other)) {
            if let Some(copy) = pick::of_run(&list(session, &target, other)?, first) {
                intent.restored.insert(other.to_owned());
                copies.insert(other.to_owned(), copy.clone());
            }
        }
        let plan = session.plan(&intent)?;
        for claim in plan.claims.iter().filter(|claim| !plan.bystanders.contains(&claim.name)) {
            if !copies.contains_key(&claim.name)
                && let Some(copy) = known.companion(session, &target, &claim.name, args.at.as_ref(), first)?
            {
                copies.insert(claim.name.clone(), copy);
            }
        }
    }

    let mut mode = Mode::Own;
    if args.from.is_some() {
        mode = Mode::From(source.clone());
        let others = known.saved_with(source).join(", ");
        if !others.is_empty() {
            session.warn(&format!("{source} was saved together with {others}, which this command leaves out"));
        }
    } else if args.trial.is_some() {
        // The plan only tells which store the original's tasks use, so a refusal is ignored.
        let plan = session.context.client.plan_transfer(&Intent::import(name, target.id, target.id), timeout);
        mode = Mode::NewVolume(subject(name, plan.ok().as_ref()));
    }
    let group = Group::new(session, intent, target, &copies, mode)?;
    if args.trial.is_some() && !group.plan.users.is_empty() {
        return Err(in_use(&group.intent.name, &format!("{} mounts it", listed(&group.plan.users))));
    }
    Ok(group)
}

/// What the swarm's own records say about its backups.
struct KnownBackups {
    /// The swarm's own lineage, followed by those of the swarms that it was restored from.
    lineages: Vec<String>,
    /// The volumes that a label excludes from backups.
    left_out: Vec<Part>,
    /// The last good backup of each of the other volumes.
    last_good: Vec<GoodCopy>,
}

impl KnownBackups {
    fn read(context: &mut CommandContext) -> Result<Self, Failure> {
        let states = context.client.records::<BackupState>("", false, context.timeout)?;
        let own_lineage = context.client.hello().lineage.to_string();
        let mut known = Self { lineages: vec![own_lineage], left_out: Vec::new(), last_good: Vec::new() };
        for state in states.into_iter().map(|record| record.value) {
            if state.part == Part::swarm() {
                known.lineages.extend(state.lineages);
            }
            if state.is_left_out {
                known.left_out.push(state.part);
            } else {
                known.last_good.extend(state.last_good);
            }
        }
        Ok(known)
    }

    /// Chooses the backup of `name` to restore beside the backup `first`. Returns `None` if there is none, or if a label
    /// excludes the volume from backups. Its last backup may then be of any age, so the user must name it.
    fn companion(
        &self,
        session: &mut Session<'_>,
        target: &Peer,
        name: &str,
        at: Option<&Moment>,
        first: &GoodCopy,
    ) -> Result<Option<GoodCopy>, Failure> {
        if self.left_out.contains(&Part::of_claim(name)) {
            return Ok(None);
        }
        let all = list(session, target, name)?;
        if all.is_empty() && self.last_good(name).is_some() {
            return Err(missing_copy(name, target));
        }
        Ok(pick::companion(&all, &self.lineages, at, first).cloned())
    }

    fn last_good(&self, name: &str) -> Option<&GoodCopy> {
        self.last_good.iter().find(|copy| copy.name == name)
    }

    /// Returns the other volumes whose last good backup is from the same run as that of `name`.
    fn saved_with(&self, name: &str) -> Vec<&str> {
        let Some(own) = self.last_good(name) else { return Vec::new() };
        let of_run = self.last_good.iter().filter(|copy| copy.run == own.run);
        of_run.map(|copy| copy.name.as_str()).filter(|other| *other != name && !other.is_empty()).collect()
    }
}

/// Warns if one of a volume's backups is dated in the future, or was made by an unrelated swarm.
fn warn_of_origin(session: &mut Session<'_>, name: &str, chosen: &GoodCopy, all: &[GoodCopy], lineages: &[String]) {
    if let Some(warning) = pick::clock_warning(name, all) {
        session.warn(&warning);
    }
    if pick::is_foreign(chosen, all, lineages) {
        session.warn(&format!("the backup of {name} was made by another swarm, which this one does not come from"));
    } else if let Some(other) = all.iter().rfind(|copy| pick::is_foreign(copy, all, lineages)) {
        let id = &other.snapshot;
        let time = other.time;
        session.warn(&format!("another swarm has saved {name} too, last at {time}; --at {id:.8} takes that backup"));
    }
}

/// Returns the node that gets the data, and the backups of `source` as that node lists them. The listing also proves
/// that the node can reach the repository.
///
/// The first choice is the node `named` by the user. The second is the claim's node, if it is up. The third is the most
/// suitable node that has restic. `taken` has the nodes of other replicas, which are tried last.
fn find_target(
    session: &mut Session<'_>,
    name: &str,
    source: &str,
    named: Option<&str>,
    taken: &[NodeId],
    intent_for: &dyn Fn(NodeId) -> Intent,
) -> Result<(Peer, Vec<GoodCopy>), Failure> {
    let claim = claim_of(session.context, name)?;
    let own_node = claim.as_ref().map(|claim| claim.node);
    let given = match named {
        Some(node) => Some(Peer::named(session.context, node)?),
        None => Peer::up(session.context)?.into_iter().find(|peer| Some(peer.id) == own_node),
    };
    if let Some(target) = given {
        session.plan(&intent_for(target.id))?;
        let copies = list(session, &target, source)?;
        return Ok((target, copies));
    }

    let why = match &claim {
        Some(claim) => format!("its node {} is lost", claim.hostname),
        None => "it has no claim".to_owned(),
    };
    let mut suitable = suitable_nodes(session.context, name, intent_for)?;
    suitable.order_by_key(|peer| taken.contains(&peer.id));
    let mut first_without_restic = None;
    for target in suitable {
        match try_list(session, &target, source)? {
            Ok(copies) => {
                if !copies.is_empty() {
                    session.note(&format!("{name}: {why}, so it goes to {}; --node chooses another", target.hostname));
                }
                return Ok((target, copies));
            }
            Err(fault) if fault.cause == Cause::NoRestic => {
                first_without_restic.get_or_insert(failure_on(&target.hostname, fault));
            }
            Err(fault) => return Err(failure_on(&target.hostname, fault)),
        }
    }
    Err(first_without_restic.expect("there is a suitable node"))
}

/// Returns the nodes on which the leader would accept the restore, the best first. Fails if there is none.
fn suitable_nodes(
    context: &mut CommandContext,
    name: &str,
    intent_for: impl Fn(NodeId) -> Intent,
) -> Result<Vec<Peer>, Failure> {
    let last_node = history(context, name)?.map(|record| record.node);
    let volumes = context.client.volumes(false, context.timeout)?;
    let mut suitable = Vec::new();
    let mut refusals = Vec::new();
    for peer in Peer::up(context)? {
        match context.client.plan_transfer(&intent_for(peer.id), context.timeout) {
            Ok(plan) => {
                let rank = NodeRank {
                    tied_claims_elsewhere: plan.claims.iter().filter(|claim| claim.node != peer.id).count(),
                    is_new_to_volume: Some(peer.id) != last_node,
                    claims: volumes.iter().filter(|volume| volume.claim.node == peer.id).count(),
                    hostname: peer.hostname.clone(),
                };
                suitable.push((rank, peer));
            }
            Err(error) if error.status().code == Code::FailedPrecondition => {
                refusals.push(error.into_status());
            }
            Err(error) => return Err(error.into()),
        }
    }
    if suitable.is_empty() {
        // The reason may not depend on the target, as when the volume's own node is alive.
        refusals.dedup_by(|one, other| one.message == other.message);
        if refusals.len() == 1 {
            return Err(refusals.remove(0).into());
        }
        let mut reasons = vec!["no node can take it"];
        reasons.extend(refusals.iter().take(MAX_REFUSALS).map(|refusal| refusal.message.as_str()));
        return Err(Failure::refused(Code::FailedPrecondition, reasons.join("; "))
            .with_hint("add a node, or change the service's constraints first"));
    }
    suitable.order_by(|(one, _), (other, _)| one.cmp(other));
    Ok(suitable.into_iter().map(|(_, peer)| peer).collect())
}

/// How well a node suits a restore. The lowest rank is the best, and earlier fields count more.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct NodeRank {
    /// The number of claims in the restore that are now on another node.
    tied_claims_elsewhere: usize,
    /// Whether the volume was last used on another node.
    is_new_to_volume: bool,
    /// The number of claims that the node already has.
    claims: usize,
    hostname: String,
}

/// Returns the good backups of a volume, as a node finds them in the repository.
fn list(session: &mut Session<'_>, peer: &Peer, name: &str) -> Result<Vec<GoodCopy>, Failure> {
    try_list(session, peer, name)?.map_err(|fault| failure_on(&peer.hostname, fault))
}

/// Does what [`list`] does, but returns the node's own failure as the inner error.
fn try_list(session: &mut Session<'_>, peer: &Peer, name: &str) -> Result<Result<Vec<GoodCopy>, Fault>, Failure> {
    let runner = peer.runner(session.context);
    let part = Part::of_claim(name);
    session.during(|| format!("{name}: looking for its backups"), move || Ok(runner.list(&part, None)))
}

/// Shows what the restore of these groups will do, and asks for confirmation. `assumes_yes` skips the question unless
/// there is `foreign` data. `remark` is an extra line at the end of the description.
fn confirm(
    session: &mut Session<'_>,
    groups: &[Group],
    remark: Option<String>,
    foreign: &ForeignData,
    assumes_yes: bool,
) -> Result<(), Failure> {
    let lines: Vec<String> = groups.iter().flat_map(Group::describe).chain(foreign.describe()).chain(remark).collect();
    let refusal = foreign.refusal(&groups[0].alternatives());
    let is_confirmed = assumes_yes && refusal.is_none();
    // The prompt shows the lines itself, so print them here only if there is no prompt.
    let is_asked = !is_confirmed && stdin().is_terminal();
    if !is_asked {
        for line in &lines {
            session.note(line);
        }
    }
    for group in groups {
        for warning in group.warnings(session.context)? {
            session.warn(&warning);
        }
    }
    session.clear();
    if let Some(refusal) = refusal {
        return session.context.ui.confirm_at_terminal(Text::of(lines), refusal);
    }
    if !is_confirmed && !is_asked {
        return Err(Failure::refused(Code::FailedPrecondition, "there is no terminal to ask on; nothing was changed")
            .with_hint("add --yes"));
    }
    session.context.ui.confirm(Text::of(lines), is_confirmed)
}

/// Checks that `new`, the value of `--as`, is a valid volume name and is not in use. A node that does not answer is
/// ignored, because its failure may be the very reason for the restore.
fn check_unused_name(context: &mut CommandContext, new: &str, original: &str) -> Result<(), Failure> {
    if !is_name(new) || new == original {
        return Err(Failure::usage("--as needs another name for a volume").with_hint("use letters, digits and `_.-`"));
    }
    if let Some(claim) = claim_of(context, new)? {
        return Err(in_use(new, &format!("it is pinned to {}", claim.hostname)));
    }
    let inspect = Action::Inspect { subject: subject(new, None), measures: false };
    for (peer, answer) in ask_each::<Inspection>(Peer::up(context)?, &inspect) {
        if answer.is_ok_and(|found| found.data().is_some()) {
            return Err(in_use(new, &format!("node {} has such a volume", peer.hostname)));
        }
    }
    Ok(())
}

fn in_use(name: &str, why: &str) -> Failure {
    Failure::refused(Code::AlreadyExists, format!("the name {name} is in use: {why}"))
        .with_hint("give --as another name")
}

/// Returns the error for a volume that was backed up, but for which the target finds no backup. The volume must not
/// start empty instead, because the repository may just be unmounted.
fn missing_copy(name: &str, target: &Peer) -> Failure {
    let why = format!("{name} is tied to it and was saved, but node {} finds no backup of that", target.hostname);
    Failure::refused(Code::FailedPrecondition, why).with_hint(format!(
        "check that the node reaches the repository; else add --only, and start with an empty one after `skep volume release \
         {name} --node {}`",
        target.hostname
    ))
}

/// Returns the error for a request that matches no backup. `copies` has all good backups of the volume.
fn no_copy(name: &str, copies: &[GoodCopy]) -> Failure {
    match copies.first() {
        None => Failure::refused(Code::NotFound, format!("the repository has no good backup of {name}")).with_hint(
            "`skep backup ls` shows what is saved; the name of a stack's volume begins with that of the stack",
        ),
        Some(oldest) => Failure::refused(
            Code::NotFound,
            format!("no backup is that old, or has that id; the oldest is of {}", oldest.time),
        )
        .with_hint(format!("`skep backup ls {name}` lists them")),
    }
}

/// The most reasons that an error lists when no node can take a volume.
const MAX_REFUSALS: usize = 3;
