//! The writes that change the cluster object: its settings, its unlock key and its join tokens.

use super::validate;
use super::write::{Reject, cluster_id, update};
use skep_base::types::api::{Autolock, WriteRequest};
use skep_base::types::object::{AcceptancePolicy, Cluster, Sensitive};
use skep_base::types::{Code, Kind, Object, Operation, Role, Status};
use skep_consensus::store::State;

/// The settings that `Write::UpdateCluster` changes. `None` leaves a setting as it is.
pub(super) struct NewSettings<'a> {
    pub snapshot_bytes: Option<u64>,
    pub keep_bytes: Option<u64>,
    pub node_certificate_expiry_ms: Option<u64>,
    pub expired_grace_ms: Option<u64>,
    pub approve_joins: Option<bool>,
    pub autolock: Option<&'a Autolock>,
}

impl NewSettings<'_> {
    fn validate(&self) -> Result<(), Status> {
        let numbers = [self.snapshot_bytes, self.keep_bytes, self.node_certificate_expiry_ms, self.expired_grace_ms];
        if numbers.iter().all(Option::is_none) && self.approve_joins.is_none() && self.autolock.is_none() {
            let status = Status::new(Code::InvalidArgument, "no setting was given");
            return Err(status.with_hint("`skep cluster update --help` lists the settings"));
        }
        if let Some(bytes) = self.snapshot_bytes {
            validate::log_bytes("--snapshot-bytes", bytes)?;
        }
        if let Some(bytes) = self.keep_bytes {
            validate::log_bytes("--keep-bytes", bytes)?;
        }
        if let Some(expiry_ms) = self.node_certificate_expiry_ms {
            validate::certificate_expiry(expiry_ms)?;
        }
        if let Some(Autolock::On { key }) = self.autolock {
            validate::unlock_key(&key.0)?;
        }
        if let Some(grace_ms) = self.expired_grace_ms {
            validate::expired_grace(grace_ms)?;
        }
        Ok(())
    }

    fn apply_to(&self, cluster: &mut Cluster) {
        let spec = &mut cluster.spec;
        spec.raft.snapshot_bytes = self.snapshot_bytes.unwrap_or(spec.raft.snapshot_bytes);
        spec.raft.keep_bytes = self.keep_bytes.unwrap_or(spec.raft.keep_bytes);
        spec.ca.node_certificate_expiry_ms =
            self.node_certificate_expiry_ms.unwrap_or(spec.ca.node_certificate_expiry_ms);
        spec.ca.expired_grace_ms = self.expired_grace_ms.unwrap_or(spec.ca.expired_grace_ms);
        if let Some(ask) = self.approve_joins {
            let policy = |role| AcceptancePolicy { role, autoaccept: !ask };
            spec.acceptance_policies = [Role::Worker, Role::Manager].map(policy).to_vec();
        }
        match self.autolock {
            None => {}
            Some(Autolock::Off) => cluster.set_unlock_key(None),
            // Keep the existing key, because operators have saved it.
            Some(Autolock::On { .. }) if cluster.unlock_key().is_some() => {}
            Some(Autolock::On { key }) => cluster.set_unlock_key(Some(key)),
        }
    }
}

pub(super) fn update_settings(
    state: &State,
    request: &WriteRequest,
    settings: &NewSettings<'_>,
) -> Result<Vec<Operation>, Reject> {
    settings.validate()?;
    update_cluster(state, request, |cluster| {
        settings.apply_to(cluster);
        Ok(())
    })
}

pub(super) fn rotate_unlock_key(
    state: &State,
    request: &WriteRequest,
    key: &Sensitive,
) -> Result<Vec<Operation>, Reject> {
    validate::unlock_key(&key.0)?;
    update_cluster(state, request, |cluster| {
        if cluster.unlock_key().is_none() {
            let status = Status::new(Code::FailedPrecondition, "autolock is off: there is no unlock key");
            return Err(status.with_hint("turn it on with `skep cluster update --autolock`"));
        }
        cluster.set_unlock_key(Some(key));
        Ok(())
    })
}

/// Replaces the join token of `role` with `token`, which the caller has validated.
pub(super) fn rotate_token(
    state: &State,
    request: &WriteRequest,
    role: Role,
    token: String,
) -> Result<Vec<Operation>, Reject> {
    update_cluster(state, request, |cluster| {
        let tokens = &mut cluster.root_ca.join_tokens;
        match role {
            Role::Worker => tokens.worker = token,
            Role::Manager => tokens.manager = token,
        }
        Ok(())
    })
}

fn update_cluster(
    state: &State,
    request: &WriteRequest,
    change: impl FnOnce(&mut Cluster) -> Result<(), Status>,
) -> Result<Vec<Operation>, Reject> {
    let id = cluster_id(state)?.to_string();
    update(state, request, Kind::Cluster, &id, |object| match object {
        Object::Cluster(cluster) => change(cluster),
        _ => Ok(()),
    })
}
