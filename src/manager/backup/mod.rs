//! Decides what is saved when, and orders the nodes to do it.

mod rules;
pub mod standby;

use crate::base::types::object::Sensitive;
use crate::base::types::workload::backup::order::{Access, Job, Order};
use crate::base::types::workload::backup::{BackupSettings, Standby};
use crate::base::types::{Code, Status};
use crate::consensus::store::State;
use crate::manager::records;

pub fn settings(state: &State) -> Option<BackupSettings> {
    records::get(state, BackupSettings::KEY)
}

pub fn is_on_standby(state: &State) -> bool {
    records::may_exist(state) && records::get::<Standby>(state, Standby::KEY).is_some()
}

/// What a node needs for this job, and no more.
pub fn access(settings: &BackupSettings, job: &Job) -> Access {
    let passwords = job.parts().into_iter().map(|part| (part.clone(), settings.key.password(&part))).collect();
    Access { location: settings.location.clone(), passwords, limits: settings.limits }
}

/// Completes the JSON of a client's order.
pub fn with_access(state: &State, json: &Sensitive) -> Result<Sensitive, Status> {
    let order = Order::from_json(json).ok_or_else(|| Status::new(Code::InvalidArgument, "the order cannot be read"))?;
    if order.access.is_some() {
        return Ok(json.clone());
    }
    let settings = settings(state).ok_or_else(not_enabled)?;
    Ok(Order { access: Some(access(&settings, &order.job)), ..order }.to_json())
}

pub fn not_enabled() -> Status {
    Status::new(Code::FailedPrecondition, "backups are not enabled")
        .with_hint("`skep backup enable REPOSITORY --key-file FILE` enables them")
}
