//! Answers the reads of a viewer or a deployer. Each read is answered as for an admin, and the answer is then narrowed.

use super::Scope;
use crate::control::redact::values;
use crate::control::workload::{self, explain};
use crate::control::{self, Context, findings};
use crate::diagnosis::Outline;
use crate::images::names;
use crate::records::requests::{self, RecordPage};
use crate::volumes;
use skep_base::types::alert::{Alert, AlertSettings};
use skep_base::types::api::{Answer, QueryKind};
use skep_base::types::finding::{Cause, Finding, Judgement};
use skep_base::types::object::Service;
use skep_base::types::preview::Preview;
use skep_base::types::receiver::{Delivery, Receiver, Silence, SilenceScope};
use skep_base::types::record::{Keys, Record, RecordRead};
use skep_base::types::user::User;
use skep_base::types::workload::backup::repository::GoodCopy;
use skep_base::types::workload::backup::{BackupState, Standby};
use skep_base::types::workload::defaults::ServiceDefaults;
use skep_base::types::workload::failover::FailoverSettings;
use skep_base::types::workload::harm::Harm;
use skep_base::types::workload::https::HttpsSettings;
use skep_base::types::workload::https::certificate::PrivateRoot;
use skep_base::types::workload::https::entry::EntryReport;
use skep_base::types::workload::https::status::RouteStatus;
use skep_base::types::workload::protected::ProtectedStack;
use skep_base::types::workload::pushed::PushedImage;
use skep_base::types::workload::revision::{RevisionSpec, StackHistory, StackLease};
use skep_base::types::workload::rollout::Rollout;
use skep_base::types::workload::variables::StackVariables;
use skep_base::types::workload::volumes::Claim;
use skep_base::types::workload::volumes::paths::StackData;
use skep_base::types::workload::wire::{Page, WorkloadAnswer, WorkloadRead};
use skep_base::types::workload::{Convergence, LogPosition, Reason, ReasonKind, ServiceSummary, TaskSummary};
use skep_base::types::{Kind, Object, ObjectId, Status};
use skep_consensus::store::State;

impl Scope {
    /// Answers a query like [`control::query`], with only the objects that the user may see.
    pub fn query(&self, state: &State, what: &QueryKind, context: &Context) -> Result<Answer, Status> {
        match what {
            QueryKind::Status | QueryKind::Members | QueryKind::Raft | QueryKind::RootCa | QueryKind::Change(..) => {}
            QueryKind::List(kind, ..) => self.check_kind(*kind)?,
            QueryKind::Inspect(kind, reference) => {
                self.check_kind(*kind)?;
                self.check_read(state, *kind, reference)?;
            }
            QueryKind::Token(_) | QueryKind::UnlockKey => return Err(self.for_admins("reading keys")),
        }
        let is_visible = self.objects(state);
        let narrow = |objects: Vec<Object>| -> Vec<Object> {
            objects.into_iter().filter(|object| is_visible(object)).map(|object| self.shown(object)).collect()
        };
        #[allow(clippy::wildcard_enum_match_arm, reason = "the match above has decided on the other answers")]
        let answer = match control::query(state, what, context)? {
            Answer::Object(object) => Answer::Object(Box::new(self.shown(*object))),
            Answer::Searched { objects, after } => Answer::Searched { objects: narrow(objects), after },
            // The client would continue after the page's last object, which narrowing may remove. So the answer becomes
            // `Searched`, which states where to continue.
            Answer::Objects { objects, more } => match objects.last().map(Object::id) {
                Some(after) if more => Answer::Searched { objects: narrow(objects), after },
                Some(_) | None => Answer::Objects { objects: narrow(objects), more: false },
            },
            other => other,
        };
        Ok(answer)
    }

    /// Answers a read like [`workload::read`], with only what the user may see.
    pub fn read(&self, state: &State, now_ms: u64, what: &WorkloadRead) -> Result<WorkloadAnswer, Status> {
        let check_service = |reference: &String| self.check_read(state, Kind::Service, reference);
        match what {
            WorkloadRead::Service(service)
            | WorkloadRead::ExplainService(service)
            | WorkloadRead::Reasons(service)
            | WorkloadRead::Readiness(service)
            | WorkloadRead::PlanRebalance(service) => check_service(service)?,
            WorkloadRead::Tasks { filter, .. } => filter.services.iter().try_for_each(check_service)?,
            WorkloadRead::RunningTasks { services, .. } => services.iter().try_for_each(check_service)?,
            WorkloadRead::Task(task) | WorkloadRead::ExplainTask(task) => self.check_task(state, task)?,
            WorkloadRead::Network(name) => {
                if !self.sees_network(state, &*workload::find_network(state, name)?) {
                    return Err(self.outside(Kind::Network, name));
                }
            }
            // Only the secret's own stack may compare it, because the answer confirms a guess of its value.
            WorkloadRead::SecretEquals { secret, .. } => {
                self.resolve_own(state, Kind::Secret, &secret.to_string())?;
            }
            WorkloadRead::Images { after } => {
                let is_shown = |name: &str| self.is_viewer() || self.owns_image(name);
                let page = first_page(after, |after| names::list(state, after), |image| image.name.as_str(), is_shown);
                return Ok(WorkloadAnswer::Images(page));
            }
            WorkloadRead::Volumes { after } => {
                let list = |after: &str| volumes::list(state, after);
                let page = first_page(after, list, |volume| volume.claim.name.as_str(), self.claims(state));
                return Ok(WorkloadAnswer::Volumes(page));
            }
            WorkloadRead::Findings => {
                let judgement = self.judgement(findings::read(state, now_ms));
                return Ok(WorkloadAnswer::Findings(findings::encode(judgement)));
            }
            WorkloadRead::Records(read) => return self.records(state, read).map(WorkloadAnswer::Records),
            WorkloadRead::Services { .. }
            | WorkloadRead::Networks { .. }
            | WorkloadRead::FindImages(_)
            | WorkloadRead::TaskOfContainer(_)
            | WorkloadRead::HttpsStatus
            | WorkloadRead::HttpRoutes { .. } => {}
            WorkloadRead::Overview => {
                let overview = workload::overview(state, now_ms, &|labels| self.reads(labels));
                return Ok(WorkloadAnswer::Overview(Box::new(overview)));
            }
            WorkloadRead::Harms(writes) => {
                self.check_plan(state, writes)?;
                let mut harms = workload::harms(state, writes)?;
                for other in harms.iter_mut().filter_map(Harm::other_mut) {
                    if state.by_name(Kind::Service, other).is_some_and(|stored| !self.owns(stored.object.labels())) {
                        "a service".clone_into(other);
                    }
                }
                return Ok(WorkloadAnswer::Harms(serde_json::json!(harms).to_string()));
            }
            WorkloadRead::PlanTransfer(_) => return Err(self.for_admins("changing a volume")),
            WorkloadRead::BackupStatus { .. } => return Err(self.for_admins("reading the state of backups")),
            WorkloadRead::MapEntry { .. } | WorkloadRead::MapListing(_) => return Err(self.for_admins("reading a map")),
            WorkloadRead::ConfigSizes { filter, after } => {
                self.check_kind(Kind::Config)?;
                let is_visible = self.objects(state);
                let Page { items, after } = workload::config_sizes(state, filter, *after)?;
                let visible = items.into_iter().filter(|(config, _)| is_visible(config));
                let items = visible.map(|(config, bytes)| (self.shown(config), bytes)).collect();
                return Ok(WorkloadAnswer::ConfigSizes(Page { items, after }));
            }
            WorkloadRead::RecoveryKey => return Err(self.for_admins("reading keys")),
        }

        let mut answer = workload::read(state, now_ms, what)?;
        if self.is_viewer() {
            remove_values(state, now_ms, what, &mut answer)?;
        } else {
            self.remove_other_stacks(state, what, &mut answer);
        }
        Ok(answer)
    }

    /// Refuses a read of logs that names a task of another stack.
    ///
    /// A task that is no longer in the store is left out, because nothing says which stack it belonged to.
    pub fn narrow_logs(&self, state: &State, tasks: &mut Vec<(ObjectId, LogPosition)>) -> Result<(), Status> {
        tasks.retain(|(id, _)| state.task(*id).is_some());
        for (id, _) in tasks {
            let is_own = state.task(*id).is_some_and(|task| self.owns(&task.service_annotations.labels));
            if !is_own {
                return Err(self.outside(Kind::Task, &id.to_string()));
            }
        }
        Ok(())
    }

    /// Narrows the findings and sites to what the user may see.
    ///
    /// A viewer gets all findings without their details. A deployer gets those of its own stacks, a lost node for which
    /// they wait, a fault of a node on which they run, and a fault of the entry nodes if that takes its sites down.
    pub fn judgement(&self, mut judgement: Judgement) -> Judgement {
        let Judgement { findings, sites, .. } = &mut judgement;
        if self.is_viewer() {
            for finding in findings {
                finding.detail.clear();
            }
            return judgement;
        }

        let is_own = |stack: &Option<String>| stack.as_ref().is_some_and(|stack| self.has_stack(stack));
        sites.retain(|site| is_own(&site.stack));
        let has_outage = sites.iter().any(|site| site.cause == Some(Cause::NoEntryNode));
        for finding in findings.iter_mut() {
            finding.sites.retain(|address| sites.iter().any(|site| site.address == *address));
            finding.held_up.retain(|subject| is_own(&subject.stack));
            if !finding.held_up.is_empty() {
                describe_own_wait(finding);
            }
            finding.affects.retain(|subject| is_own(&subject.stack));
            if !finding.affects.is_empty() {
                describe_own_share(finding);
            }
            if finding.cause == Cause::Backup {
                finding.hint = format!("ask an admin: {}", finding.hint);
            }
        }
        findings.retain(|finding| {
            let is_outage = has_outage && finding.cause == Cause::NoEntryNode;
            finding.subjects().any(|subject| is_own(&subject.stack)) || is_outage
        });
        judgement
    }

    /// Refuses a reference to an object that the user may not read.
    fn check_read(&self, state: &State, kind: Kind, reference: &str) -> Result<(), Status> {
        self.resolve(state, kind, reference, self.objects(state)).map(drop)
    }

    /// Refuses a task that the user may not read. The reference is `ID`, `SERVICE.SLOT` or `SERVICE.SLOT.ID`.
    fn check_task(&self, state: &State, reference: &str) -> Result<(), Status> {
        let parts: Vec<&str> = reference.split('.').collect();
        match parts[..] {
            [service, _] => self.check_read(state, Kind::Service, service)?,
            [id] | [_, _, id] => self.check_read(state, Kind::Task, id)?,
            _ => {}
        }
        // Check the task itself too.
        // A service that an admin has moved into the stack keeps its tasks from before the move.
        let task = workload::find_task(state, reference)?;
        if self.sees_task(state, task.id) { Ok(()) } else { Err(self.outside(Kind::Task, reference)) }
    }

    /// Removes what belongs to other stacks from a deployer's answer.
    fn remove_other_stacks(&self, state: &State, what: &WorkloadRead, answer: &mut WorkloadAnswer) {
        let owns = |service: &Service| self.owns(&service.spec.annotations.labels);
        match answer {
            WorkloadAnswer::Services(page) => page.items.retain(|summary| owns(&summary.service)),
            WorkloadAnswer::Tasks(page) => page.items.retain(|summary| self.sees_task(state, summary.task.id)),
            WorkloadAnswer::RunningTasks(page) => page.items.retain(|task| self.sees_task(state, task.id)),
            WorkloadAnswer::Networks(page) => page.items.retain(|network| self.sees_network(state, network)),
            WorkloadAnswer::FoundImages(images) => {
                let has_image = self.images(state);
                for found in images {
                    if found.as_ref().is_some_and(|image| !has_image(&image.name)) {
                        *found = None;
                    }
                }
            }
            WorkloadAnswer::Https(_) if *what == WorkloadRead::HttpsStatus => {}
            WorkloadAnswer::Https(page) => page.items.retain(|json| {
                let routes: Vec<RouteStatus> = serde_json::from_slice(json.as_bytes()).unwrap_or_default();
                routes.first().and_then(|route| state.service(route.service_id)).is_some_and(owns)
            }),
            // These answers need no narrowing, because `read` has already checked their requests.
            WorkloadAnswer::Explanation(_)
            | WorkloadAnswer::Reasons(_)
            | WorkloadAnswer::Readiness(_)
            | WorkloadAnswer::Moves(_)
            | WorkloadAnswer::Equals(_)
            | WorkloadAnswer::Images(_)
            | WorkloadAnswer::Volumes(_)
            | WorkloadAnswer::Records(_)
            | WorkloadAnswer::Findings(_)
            | WorkloadAnswer::Overview(_)
            | WorkloadAnswer::TransferPlan(_)
            | WorkloadAnswer::BackupStatus(_)
            | WorkloadAnswer::RecoveryKey(_)
            | WorkloadAnswer::MapEntry(_)
            | WorkloadAnswer::Harms(_)
            | WorkloadAnswer::MapListing(_)
            | WorkloadAnswer::ConfigSizes(_)
            | WorkloadAnswer::Logs(_)
            | WorkloadAnswer::Raft(_) => {}
        }
    }

    /// Reads a page of records, and keeps those that the user may see.
    ///
    /// A viewer reads every kind that its permissions allow, and a deployer only the kinds that are named here. Both
    /// see only their own `User` record.
    fn records(&self, state: &State, read: &RecordRead) -> Result<RecordPage, Status> {
        let page = requests::read(state, read)?;
        let is_own = |alert: &Alert| alert.subject.stack.as_ref().is_some_and(|stack| self.has_stack(stack));
        match read.kind.as_str() {
            User::KIND => Ok(retain(page, |user: User| user.id == self.user.id)),
            Alert::KIND if self.is_viewer() => Ok(rewrite(page, |alert: &mut Alert| alert.detail.clear())),
            Alert::KIND => Ok(retain(page, |alert: Alert| is_own(&alert))),
            StackVariables::KIND if self.is_viewer() => Ok(rewrite(page, StackVariables::hide_values)),
            StackVariables::KIND => Ok(retain(page, |StackVariables { stack, .. }| {
                self.has_stack(&stack) || self.user.stack_patterns.contains(&stack)
            })),
            kind if self.is_viewer() || SWARM_WIDE_RECORDS.contains(&kind) => Ok(page),
            Delivery::KIND => Ok(rewrite(page, |delivery: &mut Delivery| {
                delivery.entries.retain(|entry| is_own(&entry.alert));
                // These may name the recipients' addresses.
                delivery.refused.clear();
                let reasons = delivery.failure.iter_mut().map(|failure| &mut failure.reason);
                for reason in reasons.chain(&mut delivery.test_failure) {
                    "an admin can see why".clone_into(reason);
                }
            })),
            Silence::KIND => Ok(retain(page, |silence: Silence| match silence.scope {
                SilenceScope::All | SilenceScope::Kind(_) => true,
                SilenceScope::Stack(stack) => self.has_stack(&stack),
                SilenceScope::Node(_) | SilenceScope::Service(_) => false,
            })),
            StackData::KIND => Ok(retain(page, |data: StackData| self.has_stack(&data.stack))),
            Claim::KIND => {
                let has_claim = self.claims(state);
                Ok(retain(page, |claim: Claim| has_claim(&claim.name)))
            }
            BackupState::KIND => {
                let has_claim = self.claims(state);
                let awaits_dump = |known: BackupState| known.awaited_dump.is_some_and(|dump| has_claim(&dump.name));
                Ok(rewrite(retain(page, awaits_dump), reduce_to_awaited_dump))
            }
            EntryReport::KIND => Ok(rewrite(page, reduce_to_progress)),
            ProtectedStack::KIND => Ok(retain(page, |protected: ProtectedStack| self.has_stack(&protected.stack))),
            PushedImage::KIND => Ok(retain(page, |image: PushedImage| self.owns_image(&image.name))),
            Preview::KIND => {
                self.check_stack_key(state, &read.keys)?;
                Ok(retain(page, |preview: Preview| self.previews.contains(&preview.stack)))
            }
            StackLease::KIND => {
                self.check_stack_key(state, &read.keys)?;
                Ok(retain(page, |lease: StackLease| self.has_stack(&lease.stack)))
            }
            // The rollout of an admin may name other stacks. Only its own command knows its key.
            Rollout::KIND => {
                Ok(retain(page, |rollout: Rollout| matches!(read.keys, Keys::One(_)) && self.has_stack(&rollout.stack)))
            }
            StackHistory::KIND => {
                self.check_stack_key(state, &read.keys)?;
                Ok(retain(page, |history: StackHistory| self.has_stack(&history.stack)))
            }
            RevisionSpec::KIND => {
                self.check_stack_key(state, &read.keys)?;
                Ok(retain(page, |spec: RevisionSpec| self.has_stack(&spec.stack)))
            }
            kind => Err(self.for_admins(format_args!("reading {}", describe_records(kind)))),
        }
    }

    /// Refuses the read of a single record whose key begins with the name of another stack.
    fn check_stack_key(&self, state: &State, keys: &Keys) -> Result<(), Status> {
        let Keys::One(key) = keys else { return Ok(()) };
        let stack = key.split('/').next().unwrap_or_default();
        self.check_present_or_future_stack(state, stack)
    }
}

/// Rewrites the finding of a lost node, whose texts name the services of all stacks.
fn describe_own_wait(finding: &mut Finding) {
    let node = finding.subject.node.as_deref().unwrap_or_default();
    let services: Vec<&str> = finding.held_up.iter().filter_map(|subject| subject.service.as_deref()).collect();
    finding.summary = format!("node {node} does not answer; it holds up {}", services.join(", "));
    finding.hint = "ask an admin to bring the node back, or to restore its volumes on another".to_owned();
    finding.detail.clear();
}

/// Rewrites the finding of a node's disk, whose texts may name the services and volumes of any stack.
fn describe_own_share(finding: &mut Finding) {
    let services: Vec<&str> = finding.affects.iter().filter_map(|subject| subject.service.as_deref()).collect();
    let node = finding.subject.node.as_deref().unwrap_or_default();
    let fault = if finding.cause == Cause::DiskNearlyFull { "is nearly full" } else { "is full, or takes no writes" };
    finding.summary = format!("a disk of node {node} {fault}; the node runs {}", services.join(", "));
    finding.hint = "ask an admin; `skep status` on a manager says what to do".to_owned();
    finding.detail.clear();
}

/// Names the records of a kind as a user knows them.
fn describe_records(kind: &str) -> String {
    let kind = kind.trim_start();
    if kind.starts_with("skep.acme-") || kind.contains("certificate") {
        return "certificates and their orders".to_owned();
    }
    format!("the records {kind}")
}

/// Removes the values from a viewer's answer.
///
/// Every text that may quote a task is replaced with the plain cause that the status page shows.
fn remove_values(state: &State, now_ms: u64, what: &WorkloadRead, answer: &mut WorkloadAnswer) -> Result<(), Status> {
    match answer {
        WorkloadAnswer::Services(page) => {
            for summary in &mut page.items {
                remove_service_values(summary);
            }
        }
        WorkloadAnswer::Tasks(page) => {
            for summary in &mut page.items {
                remove_task_values(summary);
            }
        }
        WorkloadAnswer::Explanation(explanation) if explanation.reasons.is_empty() => {}
        WorkloadAnswer::Explanation(explanation) => {
            explanation.reasons = plain_reasons(state, now_ms, what)?;
            explanation.reasons.push(Reason::default().with_text(NO_DETAILS.to_owned()));
        }
        WorkloadAnswer::Reasons(all) => {
            let reasons = plain_reasons(state, now_ms, what)?;
            *all = reasons.into_iter().map(|reason| (ReasonKind::Obstacle, reason)).collect();
        }
        // A viewer gets an empty readiness report. The report quotes health checks, and only a deploy needs it.
        WorkloadAnswer::Readiness(json) => "{}".clone_into(json),
        // These answers contain no values.
        WorkloadAnswer::Moves(_)
        | WorkloadAnswer::Networks(_)
        | WorkloadAnswer::Overview(_)
        | WorkloadAnswer::Images(_)
        | WorkloadAnswer::FoundImages(_)
        | WorkloadAnswer::RunningTasks(_)
        | WorkloadAnswer::Volumes(_)
        | WorkloadAnswer::Records(_)
        | WorkloadAnswer::Findings(_)
        | WorkloadAnswer::Https(_)
        | WorkloadAnswer::Raft(_) => {}
        // `read` never gives a viewer one of these answers.
        WorkloadAnswer::Logs(_)
        | WorkloadAnswer::Equals(_)
        | WorkloadAnswer::TransferPlan(_)
        | WorkloadAnswer::RecoveryKey(_)
        | WorkloadAnswer::MapEntry(_)
        | WorkloadAnswer::Harms(_)
        | WorkloadAnswer::MapListing(_)
        | WorkloadAnswer::ConfigSizes(_)
        | WorkloadAnswer::BackupStatus(_) => {}
    }
    Ok(())
}

/// Returns the reasons for the task or service that a read asks about, in words that quote no task.
fn plain_reasons(state: &State, now_ms: u64, what: &WorkloadRead) -> Result<Vec<Reason>, Status> {
    if let WorkloadRead::ExplainTask(task) = what {
        return Ok(explain::task_for_viewer(state, now_ms, workload::find_task(state, task)?));
    }
    if let WorkloadRead::ExplainService(name) | WorkloadRead::Reasons(name) = what {
        return Ok(explain::for_viewer(state, now_ms, workload::find_service(state, name)?));
    }
    Ok(Vec::new())
}

fn remove_service_values(summary: &mut ServiceSummary) {
    summary.service = values::service(std::mem::take(&mut summary.service));
    for convergence in [&mut summary.tasks, &mut summary.update] {
        match convergence {
            Convergence::Converging { obstacle } => obstacle.clear(),
            Convergence::Failed { reason, .. } => NO_DETAILS.clone_into(reason),
            Convergence::Converged => {}
            // A new variant reveals nothing until it has an arm here.
            _ => *convergence = Convergence::Converging { obstacle: String::new() },
        }
    }
}

/// Removes a task's values.
/// Its error is replaced and not cleared, because a running task without one counts as healthy.
fn remove_task_values(summary: &mut TaskSummary) {
    let task = &mut summary.task;
    let error = if task.status.error.is_empty() { String::new() } else { Outline::of_error(task).to_string() };
    *task = values::task(task);
    task.status.error = error;
}

/// Returns the shown items of the first page after `after` that has any.
///
/// Pages without a shown item are skipped, because a client takes an empty page for the end of the list.
fn first_page<T>(
    after: &str,
    list: impl Fn(&str) -> Vec<T>,
    name: fn(&T) -> &str,
    is_shown: impl Fn(&str) -> bool,
) -> Vec<T> {
    let mut page = list(after);
    while let Some(last) = page.last()
        && !page.iter().any(|item| is_shown(name(item)))
    {
        page = list(name(last));
    }
    page.retain(|item| is_shown(name(item)));
    page
}

/// Keeps the records of a page that `keeps` accepts. A record that cannot be decoded is removed.
fn retain<R: Record>(mut page: RecordPage, keeps: impl Fn(R) -> bool) -> RecordPage {
    page.items.retain(|item| R::from_json(&item.value.0).is_some_and(&keeps));
    page
}

/// Applies `change` to each record of a page. A record that cannot be decoded is replaced with the default.
fn rewrite<R: Record + Default>(mut page: RecordPage, change: impl Fn(&mut R)) -> RecordPage {
    for item in &mut page.items {
        let mut record = R::from_json(&item.value.0).unwrap_or_default();
        change(&mut record);
        item.value = record.to_json();
    }
    page
}

/// Keeps what a deploy must know of an unfinished restore. `skep service why` tells a deployer the same.
fn reduce_to_awaited_dump(known: &mut BackupState) {
    let BackupState { part, awaits_load_from, awaited_dump, awaited_source, undone_jobs, .. } = std::mem::take(known);
    let awaited_dump =
        awaited_dump.map(|dump| GoodCopy { name: dump.name, snapshot: dump.snapshot, ..GoodCopy::default() });
    *known =
        BackupState { part, awaits_load_from, awaited_dump, awaited_source, undone_jobs, ..BackupState::default() };
}

/// Keeps what `skep route pause` waits for. The rest of a report is about the routes of all stacks.
fn reduce_to_progress(report: &mut EntryReport) {
    *report = EntryReport { node: report.node, applied: report.applied, ..EntryReport::default() };
}

/// The kinds of record that belong to the whole swarm, and that every deployer may read.
const SWARM_WIDE_RECORDS: [&str; 7] = [
    FailoverSettings::KIND,
    ServiceDefaults::KIND,
    HttpsSettings::KIND,
    PrivateRoot::KIND,
    Standby::KIND,
    AlertSettings::KIND,
    Receiver::KIND,
];
const NO_DETAILS: &str = "the details are not shown to a viewer";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_calls_the_records_about_certificates_by_that_name() {
        assert_eq!(describe_records(" skep.acme-order"), "certificates and their orders");
        assert_eq!(describe_records(" skep.entry-report"), "the records skep.entry-report");
    }
}
