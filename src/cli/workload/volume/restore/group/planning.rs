//! Decides what a restore does with each claim, and refuses a restore that cannot succeed.

use std::collections::BTreeMap;

use super::{Group, Member, Mode, NewData};
use crate::workload::volume::nodes::{Peer, subject};
use crate::workload::volume::relocate::owners_differ;
use crate::workload::volume::restore::dump;
use crate::workload::volume::session::{Session, check_writers};
use skep_base::types::Code;
use skep_base::types::workload::backup::Method;
use skep_base::types::workload::backup::repository::GoodCopy;
use skep_base::types::workload::volumes::transfer::{Intent, Subject};
use skep_base::types::workload::volumes::{Claim, path_of};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::Failure;
use skep_deploy::rewound::Rewound;
use skep_manager::volumes::stacks::written_mounts;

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
        let mut group = Self {
            considered: plan.claims.iter().map(|claim| claim.name.clone()).collect(),
            is_reversible: true,
            intent,
            plan,
            target,
            kept: BTreeMap::new(),
            mode,
            members: Vec::new(),
            rewound: Rewound::default(),
            _loading: None,
        };
        for claim in &group.plan.claims {
            let Some(member) = group.plan_member(session, claim, copies, &up)? else { continue };
            let was_emptied = dump::state_of(session.context, &claim.name)?.awaits_load_from.is_some();
            // Data that waits for a person's decision must not return as if it had been accepted.
            group.is_reversible &= claim.node == group.target.id && !was_emptied && claim.undecided_loss().is_none();
            group.members.push(member);
        }

        // Hold only the claims that change, so that the tasks of the others keep running.
        if !group.is_empty() {
            group.intent.restored = group.members.iter().map(|member| member.claim.name.clone()).collect();
            group.intent.is_move = false;
            group.plan = session.plan(&group.intent)?;
        }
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

        let mut copy = copies.get(&claim.name);
        if copy.is_some_and(|copy| self.needs_loading(copy))
            && let Some(inner) = self.database_within(session.context, &claim.name, copies)?
        {
            let outer = &claim.name;
            session.warn(&format!(
                "the dump of {outer} is left out, because the database is in {inner}, which is restored"
            ));
            copy = None;
        }
        let Some(copy) = copy else {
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

    /// Returns a restored volume that has a database, and that is mounted inside the volume `name`. For PostgreSQL 18,
    /// skep 0.7.0 has filed the dump under the outer volume. Loading that dump would overwrite the inner one's newer files.
    fn database_within(
        &self,
        context: &mut CommandContext,
        name: &str,
        copies: &BTreeMap<String, GoodCopy>,
    ) -> Result<Option<&str>, Failure> {
        if self.plan.loaders.contains_key(name) {
            return Ok(None);
        }
        for (inner, commands) in self.plan.loaders.iter().filter(|(inner, _)| copies.contains_key(*inner)) {
            let spec = context.client.service(&commands.service, false, context.timeout)?.service.spec;
            let mounts = written_mounts(&spec);
            let target_of = |name: &str| mounts.iter().find(|mount| mount.name == name).map(|mount| &mount.target);
            if target_of(inner).zip(target_of(name)).is_some_and(|(inner, outer)| inner.starts_with(outer)) {
                return Ok(Some(inner));
            }
        }
        Ok(None)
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
}
