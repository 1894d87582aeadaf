//! The single steps in the plan of a deploy, a rollback or a removal.

use std::borrow::Borrow;
use std::collections::BTreeMap;

use serde::{Serialize, Serializer};

use super::jobs::JobPlan;
use super::{Condition, DataSpec, ServiceDefinition};
use skep_base::types::object::{NetworkSpec, Service, ServiceSpec, UpdateState};
use skep_base::types::workload::rollout::{PlanStep, StepWrite};
use skep_base::types::{Kind, ObjectId};
use skep_manager::revisions::rollback::has_failed_update;
use skep_manager::settings::gaps::GapCause;

/// What a plan does with one service, network, secret or config.
pub struct Step {
    pub kind: Kind,
    pub name: String,
    /// The object's id, or `None` until the object is created.
    pub id: Option<ObjectId>,
    /// The reasons for an update. The list is empty for any other action.
    pub changes: Vec<Change>,
    pub replaces_tasks: bool,
    /// The reason why the update leaves the service without a running task for a while, or `None` if it does not.
    pub gap: Option<GapCause>,
    /// The services that this step waits for, by name, each with the condition that it must reach.
    pub after: BTreeMap<String, Condition>,
    /// When the service will run. It is set only for a job in the plan of a deploy.
    pub job: Option<JobPlan>,
    pub(super) operation: Operation,
}

/// A reason for an update. In JSON it is the name of a field.
pub enum Change {
    /// A field has changed. Only its name is kept, because its value may be a password.
    Field(String),
    /// The service's last update was paused or rolled back. Writing the spec again clears that status.
    UpdateStatus(UpdateState),
    /// `stack stop` has stopped the service, and the update starts it again.
    Start,
    /// The number of replicas changes, as the text says. In JSON it is the field `mode`.
    Replicas(String),
}

impl Change {
    /// Returns a reason for an update if the last update of `service` was paused or rolled back. Any write resumes a
    /// paused update and clears the status of a rollback, even if the spec is unchanged.
    pub(super) fn of_update_status(service: &Service) -> Option<Self> {
        let state = service.update_status.as_ref()?.state;
        has_failed_update(service).then_some(Self::UpdateStatus(state))
    }

    /// Returns the name of the field that changes.
    pub fn field(&self) -> &str {
        match self {
            Self::Field(name) => name,
            Self::UpdateStatus(_) => "update_status",
            Self::Start => "stopped",
            Self::Replicas(_) => "mode",
        }
    }
}

/// Borrows a change as the text to show to the user, so that `join` works on a list of changes.
impl Borrow<str> for Change {
    fn borrow(&self) -> &str {
        match self {
            Self::Field(text) | Self::Replicas(text) => text,
            Self::Start => "starts it",
            Self::UpdateStatus(UpdateState::Paused) => "resumes the paused update",
            Self::UpdateStatus(UpdateState::RollbackPaused) => "replaces the paused rollback",
            Self::UpdateStatus(_) => "clears the status of the last rollback",
        }
    }
}

impl Serialize for Change {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.field())
    }
}

/// The write that a step makes, with its data.
pub(super) enum Operation {
    Keep,
    CreateNetwork(Box<NetworkSpec>),
    CreateData(Box<DataSpec>),
    Relabel {
        set: BTreeMap<String, String>,
        remove: Vec<String>,
    },
    CreateService(Box<ServiceDefinition>),
    UpdateService(Box<ServiceDefinition>),
    Remove,
    /// A step of an undo, which the leader has planned. It is only shown.
    OfLeader(Action),
}

/// The kind of a step, as the user sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Keep,
    Create,
    Update,
    Remove,
}

impl Action {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Keep => "keep",
            Self::Create => "create",
            Self::Update => "update",
            Self::Remove => "remove",
        }
    }
}

impl Step {
    pub(super) fn new(kind: Kind, name: &str, id: Option<ObjectId>, operation: Operation) -> Self {
        Self {
            kind,
            name: name.to_owned(),
            id,
            changes: Vec::new(),
            replaces_tasks: false,
            gap: None,
            after: BTreeMap::new(),
            job: None,
            operation,
        }
    }

    /// Returns the step that removes an object.
    pub(super) fn removal(kind: Kind, name: &str, id: ObjectId) -> Self {
        Self::new(kind, name, Some(id), Operation::Remove)
    }

    /// Returns a step of a rollback as the user sees it.
    pub fn of_leader(step: &PlanStep) -> Self {
        let action = match step.write {
            StepWrite::None => Action::Keep,
            StepWrite::Remove => Action::Remove,
            _ if step.id.is_none() => Action::Create,
            _ => Action::Update,
        };
        let fields = step.fields.iter().cloned().map(Change::Field);
        Self {
            changes: fields.chain(step.cleared_status.map(Change::UpdateStatus)).collect(),
            replaces_tasks: step.replaces_tasks,
            gap: step.gap,
            after: step.after.clone(),
            ..Self::new(step.kind, &step.name, step.id, Operation::OfLeader(action))
        }
    }

    /// Returns the clause that begins the error of this step's write.
    pub fn failure(&self) -> String {
        format!("cannot {} {} {}", self.action().name(), self.kind, self.name)
    }

    /// Returns the spec of the service that this step creates, if it creates one.
    pub fn created(&self) -> Option<&ServiceSpec> {
        if let Operation::CreateService(service) = &self.operation { Some(&service.spec) } else { None }
    }

    /// Returns the spec that this step gives to a new or an existing service.
    pub fn written_spec(&self) -> Option<&ServiceSpec> {
        match &self.operation {
            Operation::CreateService(service) | Operation::UpdateService(service) => Some(&service.spec),
            _ => None,
        }
    }

    /// Returns whether the step creates, updates or removes a service.
    pub fn writes_service(&self) -> bool {
        self.kind == Kind::Service && self.action() != Action::Keep
    }

    pub const fn action(&self) -> Action {
        match self.operation {
            Operation::Keep => Action::Keep,
            Operation::CreateNetwork(_) | Operation::CreateData(_) | Operation::CreateService(_) => Action::Create,
            Operation::Relabel { .. } | Operation::UpdateService(_) => Action::Update,
            Operation::Remove => Action::Remove,
            Operation::OfLeader(action) => action,
        }
    }
}
