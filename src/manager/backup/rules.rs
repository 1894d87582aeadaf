//! The rules for the records of backups: their limits, and who may read and write them.

use std::collections::BTreeMap;

use super::{standby, validate};
use crate::records::Series;
use crate::records::{Limit, Rules};
use skep_base::types::access::Permission;
use skep_base::types::object::Sensitive;
use skep_base::types::workload::backup::deploy::AwaitedBackup;
use skep_base::types::workload::backup::repository::{Location, RecoveryKey};
use skep_base::types::workload::backup::{BackupRequest, BackupSettings, BackupState, Standby};
use skep_base::types::workload::rollout::ROLLOUT_LEVEL;
use skep_base::types::{Code, NodeId, Status};
use skep_consensus::store::State;

impl Rules for BackupSettings {
    const NOUN: &'static str = "backup setting";
    const LIMIT: Limit = Limit { count: 1, bytes: 128 << 10, hint: "give only the variables that restic needs" };
    const READ: Permission = Permission::View;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        // The pattern names every field, so that a new field cannot be added without deciding whether it is secret.
        let Self {
            location,
            key: _,
            schedule: _,
            is_hourly: _,
            is_append_only: _,
            time_zone: _,
            check_schedule: _,
            keep: _,
            limits: _,
            trial_limit_bytes: _,
        } = &self;
        let location = Location {
            shown: location.shown.clone(),
            environment: names_only(&location.environment),
            files: names_only(&location.files),
            ..Location::default()
        };
        Self { location, key: RecoveryKey::default(), ..self }
    }

    fn check_write(_: &State, _: Option<&Self>, new: Option<&Self>) -> Result<(), Status> {
        new.map_or(Ok(()), validate::check_settings)
    }
}

impl Rules for BackupState {
    const NOUN: &'static str = "backup state";
    const LIMIT: Limit = Limit { count: 4000, bytes: 64 << 10, hint: "`skep volume rm` deletes a volume" };
    const READ: Permission = Permission::Read;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        self
    }

    fn check_write(_: &State, old: Option<&Self>, new: Option<&Self>) -> Result<(), Status> {
        validate::check_state(old, new)
    }
}

impl Rules for AwaitedBackup {
    const NOUN: &'static str = "awaited backup";
    const LEVEL: u32 = ROLLOUT_LEVEL;
    const LIMIT: Limit = Limit { count: 1, bytes: 1 << 10, hint: "wait for those that are under way" };
    const READ: Permission = Permission::Read;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { part: _, renewed: _ } = &self;
        self
    }

    fn check_write(_: &State, _: Option<&Self>, _: Option<&Self>) -> Result<(), Status> {
        Ok(())
    }

    /// Nobody removes these records, so the new ones push out the old.
    fn series(&self) -> Option<Series> {
        Some(Series { name: String::new(), length: 64 })
    }
}

impl Rules for BackupRequest {
    const NOUN: &'static str = "requested backup";
    const LIMIT: Limit = Limit { count: 4002, bytes: 1 << 10, hint: "wait for those that are under way" };
    const READ: Permission = Permission::Read;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        // The pattern names every field, so that a new field cannot be added without deciding whether it is secret.
        let Self { part: _, work: _, is_forced: _, is_trial: _ } = &self;
        self
    }

    fn check_write(state: &State, _: Option<&Self>, new: Option<&Self>) -> Result<(), Status> {
        new.map_or(Ok(()), |request| validate::check_request(state, request))
    }
}

impl Rules for Standby {
    const NOUN: &'static str = "standby";
    const LIMIT: Limit = Limit { count: 1, bytes: 512 << 10, hint: "`skep backup resume` ends it" };
    const READ: Permission = Permission::View;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        self
    }

    /// Lets a client change or end a standby, but not begin one.
    fn check_write(_: &State, old: Option<&Self>, new: Option<&Self>) -> Result<(), Status> {
        let old = old.ok_or_else(|| Status::new(Code::FailedPrecondition, "the swarm is not on standby"))?;
        new.map_or(Ok(()), |new| standby::check_change(old, new))
    }

    fn check_report(state: &State, node: NodeId, old: Option<&Self>, new: &Self) -> Result<(), Status> {
        standby::check_report(state, node, old, new)
    }
}

/// Returns the same variables with their secret values emptied. The names are kept, so that a client which updates the
/// settings can replace the old variables instead of adding to them.
fn names_only(variables: &BTreeMap<String, Sensitive>) -> BTreeMap<String, Sensitive> {
    variables.keys().map(|name| (name.clone(), Sensitive::default())).collect()
}
