//! Plans, describes and installs a group: the claims that one restore changes together, in one commit.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::super::nodes::{Peer, subject};
use super::super::relocate::owners_differ;
use super::super::replaced;
use super::super::session::{Session, StagedData, check_writers, listed};
use super::loading::Loading;
use super::{dump, job};
use skep_base::sys::time::wall_ms;
use skep_base::types::duration::short_duration;
use skep_base::types::object::NodeState;
use skep_base::types::size::binary_size;
use skep_base::types::workload::backup::order::Job;
use skep_base::types::workload::backup::repository::{GoodCopy, Part};
use skep_base::types::workload::backup::{BackupRequest, BackupState, Method, Work};
use skep_base::types::workload::volumes::transfer::{Action, Intent, Plan, RELOAD_LEVEL, Staging, Subject};
use skep_base::types::workload::volumes::{Claim, path_of};
use skep_base::types::{Code, NodeId, Timestamp};
use skep_deploy::command::backup_jobs::nodes;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::error::cannot;
use skep_deploy::command::exit::Failure;
use skep_deploy::rewound::Rewound;

/// The claims that are restored together on one node.
pub struct Group {
    pub intent: Intent,
    pub plan: Plan,
    pub target: Peer,
    /// The path at which the target keeps the replaced data of each name. It is filled by [`Self::install`].
    pub kept: BTreeMap<String, String>,
    mode: Mode,
    /// The claims that the restore changes. The plan's other claims stay as they are.
    members: Vec<Member>,
    /// Whether the target has the volumes' current and complete data before the restore, and is able to put it back.
    is_reversible: bool,
    /// The nodes that are down only because their daemon does not run.
    unattended: Vec<NodeId>,
    /// The nodes that are down, and resume their tasks if they boot without a leader.
    may_resume: Vec<NodeId>,
    /// What the restore means for the stacks that use the data.
    pub rewound: Rewound,
    /// The warnings about failed trials of the volumes' backups.
    failed_trials: Vec<String>,
    _loading: Option<Loading>,
}

/// Whose backups a group gets, and what for.
pub enum Mode {
    /// Each volume gets its own backup.
    Own,
    /// Each volume gets its own backup, in a rollback. The rollback brings and starts the services that load dumps.
    Rollback,
    /// With `--from`, the volume gets the backup of this other volume.
    From(String),
    /// With `--as`, a new volume gets the backup of this volume. A dump becomes a file in it.
    NewVolume(Subject),
}

/// One claim that the restore changes.
struct Member {
    claim: Claim,
    subject: Subject,
    new_data: NewData,
    /// Whether the target already has data under this name.
    has_data: bool,
}

/// Where a claim's data comes from in a restore.
enum NewData {
    /// The data comes from this backup.
    Restored(Box<GoodCopy>),
    /// The claim is a path inside another path. Its data comes from the backup of the outer path.
    Nested,
    /// The claim has no backup, and its data is lost.
    Empty,
}

impl Group {
    /// Plans a restore. `copies` has the chosen backup of each name. It asks the nodes what they have, so that a
    /// restore that cannot succeed fails before it changes anything.
    pub fn new(
        session: &mut Session<'_>,
        intent: Intent,
        target: Peer,
        copies: &BTreeMap<String, GoodCopy>,
        mode: Mode,
    ) -> Result<Self, Failure> {
        let plan = session.plan(&intent)?;
        let up = Peer::up(session.context)?;
        let mut is_reversible = can_reload(session.context, &target)?;
        for claim in &plan.claims {
            let was_emptied = dump::state_of(session.context, &claim.name)?.awaits_load_from.is_some();
            // Data that waits for a person's decision must not return as if it had been accepted.
            is_reversible &= claim.node == target.id && !was_emptied && claim.undecided_loss().is_none();
        }
        let all_nodes = nodes(session.context)?;
        let mut group = Self {
            intent,
            plan,
            target,
            kept: BTreeMap::new(),
            mode,
            members: Vec::new(),
            is_reversible,
            unattended: all_nodes.iter().filter(|it| it.is_unattended()).map(|it| it.id).collect(),
            may_resume: all_nodes
                .iter()
                .filter(|it| it.status.state == NodeState::Down && it.description.facts().boots_alone)
                .map(|it| it.id)
                .collect(),
            rewound: Rewound::default(),
            failed_trials: Vec::new(),
            _loading: None,
        };
        let mut members = Vec::new();
        for claim in &group.plan.claims {
            if let Some(member) = group.plan_member(session, claim, copies, &up)? {
                members.push(member);
            }
        }
        group.members = members;
        let mut failed_trials = Vec::new();
        for source in group.members.iter().filter(|member| member.copy().is_some()).map(|it| group.source_of(it)) {
            failed_trials.extend(dump::state_of(session.context, source)?.trials.failure_warning(source));
        }
        group.failed_trials = failed_trials;
        // A rollback brings the code that belongs to the data.
        if matches!(group.mode, Mode::Own | Mode::From(_)) {
            group.rewound = Rewound::find(session.context, group.copies())?;
        }
        Ok(group)
    }

    /// Decides what the restore does with one claim. Returns `None` if the claim stays as it is.
    fn plan_member(
        &self,
        session: &mut Session<'_>,
        claim: &Claim,
        copies: &BTreeMap<String, GoodCopy>,
        up: &[Peer],
    ) -> Result<Option<Member>, Failure> {
        let mut subject = subject(&claim.name, Some(&self.plan));
        let with_backup = || self.plan.claims.iter().filter(|other| copies.contains_key(&other.name));

        let containing = with_backup().filter(|outer| claim.lies_in(outer));
        // If two stacks mount the same path, the claim that the user has named counts as the outer one.
        let outermost = containing.min_by_key(|outer| (path_of(&outer.name), outer.name != self.intent.name));
        if outermost.is_some_and(|outer| outer.name != claim.name) {
            return Ok(Some(Member { claim: claim.clone(), subject, new_data: NewData::Nested, has_data: false }));
        }

        let Some(copy) = copies.get(&claim.name) else {
            if !self.is_lost(claim, &subject, up)? {
                return Ok(None);
            }
            let has_data = self.target.inspect(&subject, false).is_ok_and(|found| found.has_data());
            return Ok(Some(Member { claim: claim.clone(), subject, new_data: NewData::Empty, has_data }));
        };
        // A volume never gets the options of another one. Those may bind the very directory that the other's tasks use.
        match &self.mode {
            Mode::NewVolume(original) => subject.is_of_process = original.is_of_process,
            Mode::From(_) => {}
            Mode::Own | Mode::Rollback => subject.settings = copy.settings.clone(),
        }
        subject.follow_link(claim, with_backup());
        let has_data = self.check_copy(session, &subject, copy)?;
        Ok(Some(Member {
            claim: claim.clone(),
            subject,
            new_data: NewData::Restored(Box::new(copy.clone())),
            has_data,
        }))
    }

    /// Fails if the backup cannot be restored on the target. Otherwise returns whether the target has data under this
    /// name.
    fn check_copy(&self, session: &mut Session<'_>, subject: &Subject, copy: &GoodCopy) -> Result<bool, Failure> {
        let found = self.target.inspect(subject, false)?;
        let hostname = &self.target.hostname;
        check_writers(&self.target, &subject.name, &found)?;
        if self.needs_loading(copy) {
            self.check_loadable(session.context, &subject.name)?;
        } else if copy.method != Method::Dump && copy.owners != found.owners {
            let why = owners_differ((copy.owners, &copy.hostname), (found.owners, hostname));
            if self.replaces_data() {
                return Err(Failure::refused(Code::FailedPrecondition, why).with_hint(
                    "choose another node; or restore it with --as, export that, change the owners, and import it",
                ));
            }
            session.warn(&why);
        }
        Ok(found.has_data())
    }

    /// Fails if no task could load a dump into the volume `name`.
    fn check_loadable(&self, context: &mut CommandContext, name: &str) -> Result<(), Failure> {
        if matches!(self.mode, Mode::From(_)) && !can_reload(context, &self.target)? {
            let why =
                format!("another volume's dump needs skep 0.6.0 on every manager and on {}", self.target.hostname);
            return Err(Failure::refused(Code::FailedPrecondition, why)
                .with_hint("upgrade them, or get the dump as a file with --as"));
        }
        if matches!(self.mode, Mode::Rollback) || dump::is_postponed(context, &self.plan, name)? {
            return Ok(());
        }
        dump::check_startable(context, &dump::loader(&self.plan, name)?.service)
    }

    /// Returns whether a claim without a backup has lost its data, and must start empty. `up` has the nodes that are
    /// not down. Fails if the claim would leave a running node that still has its data, because that would drop data.
    fn is_lost(&self, claim: &Claim, subject: &Subject, up: &[Peer]) -> Result<bool, Failure> {
        let name = &claim.name;
        let target = &self.target;
        if !self.intent.is_move {
            return Ok(false);
        }
        if claim.node == target.id {
            let should_exist = claim.exists && path_of(name).is_none();
            return Ok(should_exist && target.inspect(subject, false).is_ok_and(|found| found.data().is_none()));
        }
        match up.iter().find(|peer| peer.id == claim.node) {
            Some(source) if source.inspect(subject, false)?.has_data() => {
                let why = format!("{name} is tied to it, has no backup, and has data on {}", source.hostname);
                Err(Failure::refused(Code::FailedPrecondition, why).with_hint(format!(
                    "restore it where it is, and then run `skep volume move {name} {}`",
                    target.hostname
                )))
            }
            _ => Ok(true),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Returns each name that is restored from a backup, with that backup.
    pub fn copies(&self) -> impl Iterator<Item = (&String, &GoodCopy)> {
        self.members.iter().filter_map(|member| Some((&member.claim.name, member.copy()?)))
    }

    /// Returns the command's result for `--json`.
    pub fn document(&self) -> Value {
        let node = &self.target.hostname;
        json!({ "name": self.intent.name, "node": node, "volumes": self.rows(), "services": self.plan.users })
    }

    /// Returns the JSON for each restored volume.
    pub fn rows(&self) -> Vec<Value> {
        let row = |(name, copy): (&String, &GoodCopy)| {
            let replaced = self.kept.get(name);
            json!({ "name": name, "id": copy.snapshot, "time": copy.time, "replaced": replaced })
        };
        self.copies().map(row).collect()
    }

    /// Returns whether the group's plan includes this claim, even if the restore does not change it.
    pub fn has(&self, name: &str) -> bool {
        self.plan.claims.iter().any(|claim| claim.name == name)
    }

    /// Returns the lines that tell the user what the restore will do.
    pub fn describe(&self) -> Vec<String> {
        let hostname = &self.target.hostname;
        let mut lines = vec![format!("This restores on node {hostname}:")];
        for Member { claim, new_data, .. } in &self.members {
            match new_data {
                NewData::Restored(copy) => lines.push(format!("  {}: {}", claim.name, describe_copy(copy))),
                NewData::Nested => lines.push(format!("  {}: with the path that it lies in", claim.name)),
                NewData::Empty => {}
            }
        }

        let replacing = self.members.iter().filter(|member| member.has_data && member.copy().is_some());
        let replaced = listed(replacing.map(|member| &member.claim.name));
        if !replaced.is_empty() {
            lines.push(format!("It REPLACES what {hostname} has in {replaced}, and keeps that as a copy."));
        }
        let moving: Vec<&Claim> =
            self.members.iter().map(|member| &member.claim).filter(|claim| claim.node != self.target.id).collect();
        if !moving.is_empty() {
            let left = listed(moving.iter().map(|claim| &claim.name));
            let former_nodes = listed(moving.iter().map(|claim| &claim.hostname).collect::<BTreeSet<_>>());
            lines.push(format!(
                "What {former_nodes} has in {left} may be newer. It is kept, and no task uses it again."
            ));
        }
        if let Mode::From(source) = &self.mode {
            lines
                .push(format!("The backup is that of {source}, and brings the accounts and passwords that are in it."));
        }
        if !self.plan.users.is_empty() && !matches!(self.mode, Mode::Rollback) {
            lines.push(format!("Once the data is downloaded, it restarts {}.", listed(&self.plan.users)));
        }
        lines.extend(self.rewound.describe());
        lines
    }

    /// Returns the warnings that the user must see before the restore.
    pub fn warnings(&self) -> Vec<String> {
        let hostname = &self.target.hostname;
        let named_copy = self.copies().find(|(name, _)| **name == self.intent.name).map(|(_, copy)| copy);
        let mut warnings = self.failed_trials.clone();
        for Member { claim, new_data, has_data, .. } in &self.members {
            let name = &claim.name;
            if self.unattended.contains(&claim.node) {
                warnings.push(format!(
                    "{name} is not lost: only the daemon of {} is down; start that daemon to keep the writes since the backup",
                    claim.hostname
                ));
            }
            if self.may_resume.contains(&claim.node) {
                warnings.push(format!(
                    "{} has --boot-alone: if it boots and reaches no manager, it resumes its tasks on the old {name}",
                    claim.hostname
                ));
            }
            match new_data {
                NewData::Nested => {}
                NewData::Empty if *has_data => {
                    warnings.push(format!("{name} has no backup, and gets what {hostname} has under that name"));
                }
                NewData::Empty => warnings.push(format!("{name} has no backup, and starts EMPTY")),
                NewData::Restored(copy) => {
                    for doubt in doubts(copy, named_copy) {
                        warnings.push(format!("the backup of {name} {doubt}"));
                    }
                    warnings.extend(copy.link_warning());
                    if let Some(loss) = copy.loss
                        && loss.is_recent(Timestamp(wall_ms()))
                    {
                        warnings.push(format!("this backup is from after a loss: {}", loss.describe(&copy.name)));
                    }
                }
            }
        }
        for (name, _) in self.dumps() {
            let clients = if self.plan.isolates_loads && !self.plan.of_processes.contains(name) {
                "its service has no network until then"
            } else {
                "stop the programs that write to that database first"
            };
            warnings.push(format!("{name} is empty until its dump is loaded; {clients}"));
        }
        warnings
    }

    /// Stages all backups, stops the tasks, and commits the new data. The tasks keep running until all data is staged.
    pub fn install(&mut self, session: &mut Session<'_>) -> Result<(), Failure> {
        let staged = self.stage(session)?;
        self.commit(session, staged)
    }

    /// Stops the tasks, and replaces their data with the result of [`Self::stage`].
    pub fn commit(&mut self, session: &mut Session<'_>, staged: Vec<StagedData>) -> Result<(), Failure> {
        // Refresh only the plan's services. Keep the claims that the user has confirmed, so that the leader refuses the
        // hold if a claim has changed since.
        self.plan.services = session.plan(&self.intent)?.services;
        session.stop_tasks(&self.intent, &self.plan)?;
        for member in self.members.iter().filter(|member| member.copy().is_some()) {
            session.await_unused(&self.target, &member.subject)?;
        }
        for member in &self.members {
            if let Some(copy) = self.dump_of(member) {
                // If the claim stays on its node, the volume is emptied while the claim still has its old generation.
                let empty_from =
                    if member.claim.node == self.target.id { member.claim.generation } else { session.generation() };
                dump::mark(session, &member.claim.name, self.source_of(member), copy, empty_from)?;
            }
        }
        for (name, jobs) in self.rewound.undone_jobs() {
            let note = |state: &mut BackupState| state.undone_jobs.extend(jobs.clone());
            dump::change(&mut session.context.client, session.context.timeout, name, note)?;
        }
        self._loading = Loading::announce(session.context, self.dumps().map(|(name, _)| name.clone()).collect())?;

        self.kept = session.commit(staged, self.rebound())?;
        for member in &self.members {
            if self.dump_of(member).is_none() {
                dump::clear(session, &member.claim.name)?;
            }
        }
        Ok(())
    }

    /// Asks for a backup of each volume whose newest backup has the data that the restore has rejected. A recovery would
    /// otherwise bring that data back. It does not wait, and stops no service. Returns whether it has asked for any.
    pub fn save_again(&self, context: &mut CommandContext) -> bool {
        let mut has_asked = false;
        for (name, copy) in self.copies() {
            let newest = dump::state_of(context, name).ok().and_then(|state| state.last_good);
            if newest.is_some_and(|newest| newest.snapshot != copy.snapshot && newest.method != Method::Stop) {
                // If the request fails, the leader makes the backup a few minutes later.
                let request = BackupRequest::new(Part::of_claim(name), Work::Save, false);
                has_asked |= context.client.put_record(&request, None, context.timeout).is_ok();
            }
        }
        has_asked
    }

    /// Returns whether [`Self::put_back`] would give every database of an installed group its former data.
    pub fn can_put_back(&self) -> bool {
        self.is_reversible && self.dumps().all(|(name, _)| self.kept.contains_key(name))
    }

    /// Undoes the installation of the whole group. What the restore has written is kept as a replaced copy.
    pub fn put_back(&self, session: &mut Session<'_>) -> Result<(), Failure> {
        let plan = session.plan(&self.intent)?;
        session.stop_tasks(&self.intent, &plan)?;
        let mut former = Vec::new();
        for member in &self.members {
            let name = member.claim.name.clone();
            let Some(path) = self.kept.get(&name).cloned() else { continue };
            session.await_unused(&self.target, &member.subject)?;
            let subject = member.subject.clone();
            let peer = self.target.clone();
            let install =
                move |generation: u64| peer.ask::<Option<String>>(Action::Reinstate { subject, path, generation });
            former.push(StagedData { name, peer: self.target.clone(), install: Box::new(install) });
        }
        session.commit(former, self.rebound())?;
        for (name, _) in self.dumps() {
            dump::clear(session, name)?;
        }
        for (name, commands) in &plan.loaders {
            dump::await_release(session.context, &commands.service, name)?;
        }
        Ok(())
    }

    /// Returns the claims that the restore changes, each with whether its data exists afterwards.
    fn rebound(&self) -> BTreeMap<String, bool> {
        self.members.iter().map(|member| (member.claim.name.clone(), member.exists())).collect()
    }

    /// Returns the name of the volume whose repository has the member's backup.
    fn source_of<'g>(&'g self, member: &'g Member) -> &'g str {
        match &self.mode {
            Mode::From(name) | Mode::NewVolume(Subject { name, .. }) => name,
            Mode::Own | Mode::Rollback => &member.claim.name,
        }
    }

    const fn replaces_data(&self) -> bool {
        !matches!(self.mode, Mode::NewVolume(_))
    }

    /// Asks the target to download and stage each backup. For a dump, the target stages an empty volume.
    pub fn stage(&self, session: &mut Session<'_>) -> Result<Vec<StagedData>, Failure> {
        let staged_bytes = |copy: &GoodCopy| if self.needs_loading(copy) { 0 } else { copy.size_bytes };
        // Each job checks that the target has room for all backups that are still to come.
        let mut expected_bytes: u64 = self.copies().map(|(_, copy)| staged_bytes(copy)).sum();
        let mut staged = Vec::new();
        for member in &self.members {
            let Some(copy) = member.copy() else { continue };
            let subject = &member.subject;
            let part = Part::of_claim(self.source_of(member));
            let staging = Staging { expected_bytes, may_replace: self.replaces_data(), is_move: true };
            let restore = Job::Restore { part, copy: Box::new(copy.clone()), subject: subject.clone(), staging };
            // The error names this volume, which may not be the one that the user has named.
            let result = job::stage(session, &subject.name, &self.target, restore);
            staged.push(result.map_err(cannot("restore volume", &subject.name))?);
            expected_bytes -= staged_bytes(copy);
        }
        Ok(staged)
    }

    /// Asks the former nodes to set their outdated copies aside.
    pub fn retire(&self, session: &mut Session<'_>) {
        for member in &self.members {
            let plain = Subject { settings: Default::default(), ..member.subject.clone() };
            replaced::retire(session, &plain, matches!(member.new_data, NewData::Nested));
        }
    }

    /// Returns each name whose backup is a dump that a task has to load, with that dump.
    pub fn dumps(&self) -> impl Iterator<Item = (&String, &GoodCopy)> {
        self.copies().filter(|(_, copy)| self.needs_loading(copy))
    }

    /// Returns the member's backup if it is a dump that a task has to load.
    fn dump_of<'m>(&self, member: &'m Member) -> Option<&'m GoodCopy> {
        member.copy().filter(|copy| self.needs_loading(copy))
    }

    /// Returns whether a task loads this backup. With `--as`, a dump is restored as a plain file instead.
    fn needs_loading(&self, copy: &GoodCopy) -> bool {
        copy.method == Method::Dump && self.replaces_data()
    }
}

impl Member {
    /// Returns the backup from which the member is restored.
    fn copy(&self) -> Option<&GoodCopy> {
        if let NewData::Restored(copy) = &self.new_data { Some(&**copy) } else { None }
    }

    /// Returns whether the member's data exists on the target after the restore.
    const fn exists(&self) -> bool {
        match self.new_data {
            NewData::Restored(_) => true,
            NewData::Nested => self.claim.exists,
            NewData::Empty => self.has_data,
        }
    }
}

/// Returns whether the managers and the node `target` have [`RELOAD_LEVEL`].
fn can_reload(context: &mut CommandContext, target: &Peer) -> Result<bool, Failure> {
    let node = nodes(context)?.into_iter().find(|node| node.id == target.id);
    let level = node.and_then(|node| node.description.feature_level());
    Ok(level >= Some(RELOAD_LEVEL) && context.swarm_has_level(RELOAD_LEVEL)?)
}

fn describe_copy(copy: &GoodCopy) -> String {
    let kind = if copy.method == Method::Dump { "dump" } else { "backup" };
    let age = short_duration(wall_ms().saturating_sub(copy.time.0));
    let mut size = binary_size(copy.size_bytes);
    if let Some(census) = &copy.census {
        size += &format!(" with {}", census.totals);
    }
    format!(
        "the {kind} {:.8} of {:.19}Z ({age} ago), {size}, from {}",
        copy.snapshot,
        copy.time.to_string(),
        copy.hostname
    )
}

/// Returns the reasons to distrust a backup, each as the end of a sentence about it. `named` is the backup of the
/// volume that the user has named.
fn doubts(copy: &GoodCopy, named: Option<&GoodCopy>) -> Vec<&'static str> {
    let mut doubts = Vec::new();
    if copy.is_empty {
        doubts.push("is EMPTY; --at chooses an earlier one");
    }
    if copy.has_new_id {
        doubts.push("has a new id from restic; after `rewrite` or `repair` it may lack files");
    }
    if copy.method == Method::Live {
        doubts.push("was made without a pause, so a database that was running may be corrupt in it");
    }
    if named.is_some_and(|named| named.run != copy.run) {
        doubts.push("is not from the same moment as the others");
    }
    doubts
}
