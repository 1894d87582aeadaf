//! Services and tasks.
//!
//! A `service` argument is a name, an id or an unambiguous id prefix. Writes return when they are committed; the tasks
//! follow afterwards, and [`Client::wait_for_service`] waits for them.

use std::time::Duration;

use super::retry::WriteRetries;
use super::{Client, ClientError, Retries, WriteId, Written};
use skep_base::codec::envelope;
use skep_base::sys::time::monotonic;
use skep_base::types::api::{Call, Filter};
use skep_base::types::finding::Judgement;
use skep_base::types::object::{Sensitive, ServiceSpec, TaskState};
use skep_base::types::workload::harm::{self, GUARD_LEVEL, Harm, ServiceWrite};
use skep_base::types::workload::readiness::Readiness;
use skep_base::types::workload::wire::{
    Page, WorkloadAnswer, WorkloadQuery, WorkloadRead, WorkloadWrite, WorkloadWriteRequest,
};
use skep_base::types::workload::{
    Convergence, Explanation, Reason, ReasonKind, ServiceSummary, TaskFilter, TaskMove, TaskSummary,
};
use skep_base::types::{Code, ObjectId, Revision, Status, Timestamp};

impl Client {
    /// Creates a service. A reference to a secret or config may have the id 0: the leader then finds it by name.
    pub fn create_service(&mut self, spec: ServiceSpec, timeout: Duration) -> Result<Written, ClientError> {
        self.write_workload(WorkloadWrite::CreateService(Box::new(spec)), None, timeout)
    }

    /// Replaces the spec of a service, if the service still has the version `if_version`. Empty registry credentials
    /// keep the stored ones. Resumes a paused update. A job runs again if its tasks change.
    pub fn update_service(
        &mut self,
        service: &str,
        spec: ServiceSpec,
        if_version: Option<Revision>,
        timeout: Duration,
    ) -> Result<Written, ClientError> {
        let write = WorkloadWrite::UpdateService { service: service.to_owned(), spec: Box::new(spec), if_version };
        self.write_workload(write, None, timeout)
    }

    /// Works like [`Self::update_service`], and also accepts that the service leaves its pinned data behind. That is what
    /// `skep service update --yes` does.
    pub fn update_service_confirmed(
        &mut self,
        service: &str,
        spec: ServiceSpec,
        if_version: Option<Revision>,
        timeout: Duration,
    ) -> Result<Written, ClientError> {
        let write = WorkloadWrite::UpdateConfirmed { service: service.to_owned(), spec: Box::new(spec), if_version };
        self.write_workload(write, None, timeout)
    }

    /// Works like [`Self::rollback_service`] if the service still has `version`, and also accepts the risks to its data.
    /// That is what `skep service rollback --yes` does.
    pub fn rollback_service_confirmed(
        &mut self,
        service: &str,
        version: Revision,
        timeout: Duration,
    ) -> Result<Written, ClientError> {
        self.write_workload(WorkloadWrite::RollbackConfirmed { service: service.to_owned(), version }, None, timeout)
    }

    /// Asks the manager's guard what these writes, taken together, would put at risk.
    #[doc(hidden)]
    pub fn harms(&mut self, writes: Vec<ServiceWrite>, timeout: Duration) -> Result<Vec<Harm>, ClientError> {
        if self.hello().feature_level < GUARD_LEVEL {
            return Err(ClientError::Refused(harm::lacks_guard()));
        }
        match self.read_workload(WorkloadRead::Harms(writes), false, timeout)? {
            WorkloadAnswer::Harms(json) => serde_json::from_slice(json.as_bytes()).map_err(|_| self.unexpected()),
            _ => Err(self.unexpected()),
        }
    }

    /// Sets the replicas of a replicated service, or the completions of a replicated job, which then runs again.
    pub fn scale_service(&mut self, service: &str, replicas: u64, timeout: Duration) -> Result<Written, ClientError> {
        self.write_workload(WorkloadWrite::ScaleService { service: service.to_owned(), replicas }, None, timeout)
    }

    /// Returns a service to its previous spec.
    pub fn rollback_service(&mut self, service: &str, timeout: Duration) -> Result<Written, ClientError> {
        self.write_workload(WorkloadWrite::RollbackService { service: service.to_owned() }, None, timeout)
    }

    /// Replaces the tasks that [`Self::plan_rebalance`] has named, in the service's update order.
    pub fn rebalance_service(
        &mut self,
        service: &str,
        moves: &[TaskMove],
        timeout: Duration,
    ) -> Result<Written, ClientError> {
        let tasks = moves.iter().map(|planned| planned.task).collect();
        self.write_workload(WorkloadWrite::RebalanceService { service: service.to_owned(), tasks }, None, timeout)
    }

    /// Removes a service. Its name is free at once, and its tasks stop afterwards.
    pub fn remove_service(&mut self, service: &str, timeout: Duration) -> Result<Written, ClientError> {
        let write = WorkloadWrite::RemoveService { service: service.to_owned(), if_version: None };
        self.write_workload(write, None, timeout)
    }

    /// Reads one service with its task counts. With `stale`, the manager answers from its local state.
    pub fn service(&mut self, service: &str, stale: bool, timeout: Duration) -> Result<ServiceSummary, ClientError> {
        match self.read_workload(WorkloadRead::Service(service.to_owned()), stale, timeout)? {
            WorkloadAnswer::Services(page) => page.items.into_iter().next().ok_or_else(|| self.unexpected()),
            _ => Err(self.unexpected()),
        }
    }

    /// The services that match, in order of id. Each page is read at its own revision and within `timeout`.
    pub fn services(
        &mut self,
        filter: &Filter,
        stale: bool,
        timeout: Duration,
    ) -> Result<Vec<ServiceSummary>, ClientError> {
        all_pages(|after| {
            match self.read_workload(WorkloadRead::Services { filter: filter.clone(), after }, stale, timeout)? {
                WorkloadAnswer::Services(page) => Ok(page),
                _ => Err(self.unexpected()),
            }
        })
    }

    /// Reads one task by id or id prefix. `SERVICE.SLOT` names the newest task of a slot.
    pub fn task(&mut self, task: &str, stale: bool, timeout: Duration) -> Result<TaskSummary, ClientError> {
        match self.read_workload(WorkloadRead::Task(task.to_owned()), stale, timeout)? {
            WorkloadAnswer::Tasks(page) => page.items.into_iter().next().ok_or_else(|| self.unexpected()),
            _ => Err(self.unexpected()),
        }
    }

    /// The tasks that match, in order of id. Each page is read at its own revision and within `timeout`.
    pub fn tasks(
        &mut self,
        filter: &TaskFilter,
        stale: bool,
        timeout: Duration,
    ) -> Result<Vec<TaskSummary>, ClientError> {
        self.tasks_as(filter, stale, timeout, |task| task)
    }

    /// Like [`Self::tasks`], but keeps only the result of `take` for each task.
    #[doc(hidden)]
    pub fn tasks_as<T>(
        &mut self,
        filter: &TaskFilter,
        stale: bool,
        timeout: Duration,
        mut take: impl FnMut(TaskSummary) -> T,
    ) -> Result<Vec<T>, ClientError> {
        all_pages(|after| {
            match self.read_workload(WorkloadRead::Tasks { filter: filter.clone(), after }, stale, timeout)? {
                WorkloadAnswer::Tasks(Page { items, after }) => {
                    Ok(Page { items: items.into_iter().map(&mut take).collect(), after })
                }
                _ => Err(self.unexpected()),
            }
        })
    }

    /// Why the tasks of a service do not run, or why its update waits.
    pub fn explain_service(
        &mut self,
        service: &str,
        stale: bool,
        timeout: Duration,
    ) -> Result<Explanation, ClientError> {
        self.explain(WorkloadRead::ExplainService(service.to_owned()), stale, timeout)
    }

    /// The reasons of [`Self::explain_service`] with their kinds, as the connected manager knows them.
    #[doc(hidden)]
    pub fn reasons(&mut self, service: &str, timeout: Duration) -> Result<Vec<(ReasonKind, Reason)>, ClientError> {
        match self.read_workload(WorkloadRead::Reasons(service.to_owned()), true, timeout)? {
            WorkloadAnswer::Reasons(reasons) => Ok(reasons),
            _ => Err(self.unexpected()),
        }
    }

    /// What a deploy must know of the service's new tasks.
    #[doc(hidden)]
    pub fn readiness(&mut self, service: &str, timeout: Duration) -> Result<Readiness, ClientError> {
        match self.read_workload(WorkloadRead::Readiness(service.to_owned()), false, timeout)? {
            WorkloadAnswer::Readiness(json) => serde_json::from_slice(json.as_bytes()).map_err(|_| self.unexpected()),
            _ => Err(self.unexpected()),
        }
    }

    /// Returns what the connected manager finds in its own copy of the store.
    #[doc(hidden)]
    pub fn findings(&mut self, timeout: Duration) -> Result<Judgement, ClientError> {
        match self.read_workload(WorkloadRead::Findings, true, timeout)? {
            WorkloadAnswer::Findings(json) => serde_json::from_slice(json.as_bytes()).map_err(|_| self.unexpected()),
            _ => Err(self.unexpected()),
        }
    }

    /// Why a task is in its state.
    pub fn explain_task(&mut self, task: &str, stale: bool, timeout: Duration) -> Result<Explanation, ClientError> {
        self.explain(WorkloadRead::ExplainTask(task.to_owned()), stale, timeout)
    }

    /// The tasks that a rebalance would replace now. A plan ends after about 1,000 tasks.
    pub fn plan_rebalance(
        &mut self,
        service: &str,
        stale: bool,
        timeout: Duration,
    ) -> Result<Vec<TaskMove>, ClientError> {
        match self.read_workload(WorkloadRead::PlanRebalance(service.to_owned()), stale, timeout)? {
            WorkloadAnswer::Moves(moves) => Ok(moves),
            _ => Err(self.unexpected()),
        }
    }

    /// Waits until the update and the tasks of a service have converged or failed, or until `timeout` has passed.
    /// Returns the last summary in each case, so `Ok` does not mean that the service runs. [`Self::ensure_service`] fails instead.
    pub fn wait_for_service(&mut self, service: &str, timeout: Duration) -> Result<ServiceSummary, ClientError> {
        let deadline = monotonic() + timeout;
        let mut retries = Retries::default();
        loop {
            let summary = self.service(service, false, deadline.since(monotonic()).max(SHORTEST_READ))?;
            let waits = matches!(
                (&summary.update, &summary.tasks),
                (Convergence::Converging { .. }, _) | (Convergence::Converged, Convergence::Converging { .. })
            );
            if !waits || !retries.wait(deadline) {
                return Ok(summary);
            }
        }
    }

    /// Creates the service, or gives the one of that name this spec, and waits for its tasks. An unchanged spec replaces no task.
    ///
    /// # Errors
    /// Also [`Code::FailedPrecondition`] with the reason, if the service does not run as specified within `timeout`. It stays.
    pub fn ensure_service(&mut self, spec: ServiceSpec, timeout: Duration) -> Result<ServiceSummary, ClientError> {
        let deadline = monotonic() + timeout;
        let left = || deadline.since(monotonic()).max(SHORTEST_READ);
        let name = spec.annotations.name.clone();
        match self.create_service(spec.clone(), timeout) {
            Err(ClientError::Refused(status)) if status.code == Code::AlreadyExists => {
                self.update_service(&name, spec, None, left())?;
            }
            created => drop(created?),
        }
        // A task that fails at its start counts as running for a moment. So the same tasks have to run at two looks.
        let mut running_before = None;
        let why = loop {
            let summary = self.wait_for_service(&name, left())?;
            if let Some(why) = why_not_running(&summary) {
                break why;
            }
            let running = self.running_since(&name, left())?;
            if running_before.as_ref() == Some(&running) && running.len() as u64 >= summary.running {
                return Ok(summary);
            }
            if running_before.replace(running).is_some() && monotonic() >= deadline {
                break "its tasks keep ending".to_owned();
            }
            std::thread::sleep(SETTLING_TIME);
        };
        Err(ClientError::Refused(Status::new(Code::FailedPrecondition, format!("service {name} does not run: {why}"))))
    }

    /// The running tasks of a service, each with the time of its status, which a restart on its node changes.
    fn running_since(&mut self, service: &str, timeout: Duration) -> Result<Vec<(ObjectId, Timestamp)>, ClientError> {
        let of_running = |TaskSummary { task, .. }: TaskSummary| {
            (task.status.state == TaskState::Running).then_some((task.id, task.status.timestamp))
        };
        Ok(self.tasks_as(&TaskFilter::of_service(service), false, timeout, of_running)?.into_iter().flatten().collect())
    }

    /// Whether a secret has this data. No read returns the data itself.
    #[doc(hidden)]
    pub fn secret_equals(&mut self, secret: ObjectId, data: Sensitive, timeout: Duration) -> Result<bool, ClientError> {
        let digest = Sensitive(ring::digest::digest(&ring::digest::SHA256, &data.0).as_ref().to_vec());
        match self.read_workload(WorkloadRead::SecretEquals { secret, digest }, false, timeout)? {
            WorkloadAnswer::Equals(equals) => Ok(equals),
            _ => Err(self.unexpected()),
        }
    }

    /// Sends a write under a new id, or retries the write `again`, whose outcome is unknown.
    #[doc(hidden)]
    pub fn write_workload(
        &mut self,
        write: WorkloadWrite,
        again: Option<WriteId>,
        timeout: Duration,
    ) -> Result<Written, ClientError> {
        let mut request = WorkloadWriteRequest { change: Default::default(), after: Revision(0), write };
        let encode = |id: WriteId| {
            request.change = id.change;
            request.after = id.after;
            envelope::encode_v2(&request)
        };
        let retries = if again.is_some() { WriteRetries::in_doubt() } else { WriteRetries::with_own_ids() };
        self.send_write(again, retries, encode, timeout)
    }

    fn explain(&mut self, what: WorkloadRead, stale: bool, timeout: Duration) -> Result<Explanation, ClientError> {
        match self.read_workload(what, stale, timeout)? {
            WorkloadAnswer::Explanation(explanation) => Ok(explanation),
            _ => Err(self.unexpected()),
        }
    }

    pub(super) fn read_workload(
        &mut self,
        what: WorkloadRead,
        stale: bool,
        timeout: Duration,
    ) -> Result<WorkloadAnswer, ClientError> {
        let body = envelope::encode_v2(&WorkloadQuery::Read { stale, what });
        self.read(timeout, |client, deadline| client.attempt_with(Call::Query, &body, deadline, envelope::decode_v2))
    }
}

fn why_not_running(summary: &ServiceSummary) -> Option<String> {
    match (&summary.update, &summary.tasks) {
        (Convergence::Failed { reason, .. }, _) | (_, Convergence::Failed { reason, .. }) => Some(reason.clone()),
        (Convergence::Converging { obstacle }, _) | (_, Convergence::Converging { obstacle }) => {
            let count = format!("{} of {} tasks run", summary.running, summary.desired);
            Some(if obstacle.is_empty() { count } else { format!("{count}: {obstacle}") })
        }
        _ => None,
    }
}

pub(super) fn all_pages<T>(
    mut read: impl FnMut(Option<ObjectId>) -> Result<Page<T>, ClientError>,
) -> Result<Vec<T>, ClientError> {
    let mut all = Vec::new();
    let mut after = None;
    loop {
        let page = read(after)?;
        all.extend(page.items);
        after = page.after;
        if after.is_none() {
            return Ok(all);
        }
    }
}

/// How long the tasks of [`Client::ensure_service`] must have run.
const SETTLING_TIME: Duration = Duration::from_secs(1);

/// The minimum timeout of each read in [`Client::wait_for_service`], even just before the deadline.
const SHORTEST_READ: Duration = Duration::from_secs(1);
