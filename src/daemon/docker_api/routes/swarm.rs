//! `/swarm`: settings, join tokens, the unlock key and the root certificate.

use serde_json::json;

use super::super::exchange::{Call, Reply, TIMEOUT};
use super::updated;
use crate::docker_model::error::{ApiError, Result};
use crate::docker_model::json::{model, non_default};
use crate::docker_model::swarm::{CaConfig, JoinTokens, Swarm, SwarmSpec};
use skep_base::pki::{JoinToken, UnlockKey};
use skep_base::sys::entropy::OsEntropy;
use skep_base::sys::time::wall_ms;
use skep_base::types::api::{self, Answer, Autolock, NewRoot, QueryKind, UnlockRequest, Write};
use skep_base::types::object::{Cluster, Sensitive};
use skep_base::types::workload::wire::WorkloadWrite;
use skep_base::types::{Kind, Object, Role};
use skep_deploy::command::args::Freshness;
use skep_deploy::command::sealing;
use skep_transport::client::{given_root, own_root};

model! {
    struct Join {
        "RemoteAddrs" managers: Vec<String>,
    }

    struct Unlock {
        "UnlockKey" key: String,
    }
}

pub fn inspect(call: &mut Call<'_>) -> Result<Reply> {
    let mut swarm = Swarm::from(cluster(call, Freshness::Current)?);
    swarm.join_tokens = Some(JoinTokens { worker: token(call, Role::Worker)?, manager: token(call, Role::Manager)? });
    Ok(Reply::json(200, &swarm))
}

/// Makes a write for each group of settings that changes. If one fails, the earlier ones stay.
pub fn update(call: &mut Call<'_>) -> Result<Reply> {
    let wanted: SwarmSpec = call.json()?;
    let cluster = cluster(call, Freshness::Current)?;
    let mut version = call.expect_version(cluster.meta.version)?;
    let current = &cluster.spec;
    let warnings = wanted.check_supported(current)?;

    let heartbeat_period_ms = changed(non_default(wanted.dispatcher.heartbeat_period.0), current.heartbeat_period_ms);
    let task_history_limit = changed(wanted.orchestration.task_history_limit, current.task_history_retention_limit);
    if heartbeat_period_ms.is_some() || task_history_limit.is_some() {
        let write = WorkloadWrite::UpdateCluster { heartbeat_period_ms, task_history_limit, if_version: Some(version) };
        version = call.manager()?.write_workload(write, None, TIMEOUT)?.revision;
    }

    let mut writes = Vec::new();
    let expiry_ms = changed(non_default(wanted.ca.node_certificate_expiry.0), current.ca.node_certificate_expiry_ms);
    let autolock = changed(wanted.encryption.autolock, current.auto_lock_managers);
    if expiry_ms.is_some() || autolock.is_some() {
        writes.push(Write::UpdateCluster {
            snapshot_bytes: None,
            keep_bytes: None,
            node_certificate_expiry_ms: expiry_ms,
            expired_grace_ms: None,
            approve_joins: None,
            if_version: Some(version),
            autolock: autolock.map(|on| if on { Autolock::On { key: new_unlock_key() } } else { Autolock::Off }),
        });
    }
    for (flag, role) in [("rotateWorkerToken", Role::Worker), ("rotateManagerToken", Role::Manager)] {
        if call.flag(flag) {
            let token = JoinToken::generate(&cluster.root_ca.certificate, &mut OsEntropy);
            writes.push(Write::RotateToken { role, token: Sensitive(token.to_string().into_bytes()) });
        }
    }
    if call.flag("rotateManagerUnlockKey") {
        writes.push(Write::RotateUnlockKey { key: new_unlock_key() });
    }
    let root = new_root(wanted.ca, cluster.root_ca.last_forced_rotation)?;
    writes.extend(root.map(|root| Write::RotateRoot { root, skip: Vec::new(), resume: false }));
    for write in writes {
        call.manager()?.write(write, TIMEOUT)?;
    }
    if autolock == Some(true) || call.flag("rotateManagerUnlockKey") {
        sealing::wait(call.manager()?, TIMEOUT).map_err(|error| {
            let why = error.into_status().message;
            ApiError::new(
                503,
                format!("{why}; autolock stays on, so save the key that `docker swarm unlock-key` prints"),
            )
        })?;
    }
    Ok(updated("the swarm", &warnings))
}

pub fn unlock_key(call: &mut Call<'_>) -> Result<Reply> {
    let Answer::UnlockKey { key, .. } = call.manager()?.query(QueryKind::UnlockKey, false, TIMEOUT)? else {
        return Err(ApiError::unexpected());
    };
    let text = key.and_then(|key| UnlockKey::from_bytes(&key.0)).map(|key| key.to_text()).unwrap_or_default();
    Ok(Reply::json(200, &json!({ "UnlockKey": *text })))
}

pub fn unlock(call: &mut Call<'_>) -> Result<Reply> {
    let key = call.json::<Unlock>()?.key.trim().parse::<UnlockKey>();
    let key = key.map_err(|_| ApiError::invalid("invalid key string: an unlock key begins with SWMKEY-1-"))?;
    call.client()?.call(api::Call::Unlock, &UnlockRequest { key: Sensitive(key.expose().to_vec()) }, TIMEOUT)?;
    Ok(Reply::empty(200))
}

/// `init` and `join`. The `docker` command itself writes the line that `docker swarm join-token` prints, so this names the
/// command that takes its token and address.
pub fn enter(call: &mut Call<'_>) -> Result<Reply> {
    let managers = call.json::<Join>().unwrap_or_default().managers;
    let manager = managers.first().map_or("HOST:PORT", String::as_str);
    Err(ApiError::new(
        503,
        format!(
            "This node is already part of a swarm. `skep run` creates a swarm, and `skep run --join {manager:.300} --token \
             TOKEN` on an empty data directory joins one, with the token of `docker swarm join-token`."
        ),
    ))
}

pub fn leave(_: &mut Call<'_>) -> Result<Reply> {
    Err(ApiError::new(503, "This node stays in its swarm while skep runs. Use `skep leave`, or `skep uninstall`."))
}

pub fn cluster(call: &mut Call<'_>, freshness: Freshness) -> Result<Cluster> {
    let id = call.manager()?.hello().cluster_id.to_string();
    match call.inspect(Kind::Cluster, &id, freshness)? {
        Object::Cluster(cluster) => Ok(*cluster),
        _ => Err(ApiError::unexpected()),
    }
}

fn token(call: &mut Call<'_>, role: Role) -> Result<String> {
    match call.manager()?.query(QueryKind::Token(role), true, TIMEOUT)? {
        Answer::Token(token) => Ok(String::from_utf8_lossy(&token.0).into_owned()),
        _ => Err(ApiError::unexpected()),
    }
}

/// The root that a spec asks to rotate to: the given one, or a new one if `ForceRotate` has changed.
fn new_root(ca: CaConfig, force_rotate: u64) -> Result<Option<NewRoot>> {
    if !ca.certificate.is_empty() || !ca.key.is_empty() {
        return Ok(Some(given_root(&ca.certificate, ca.key.into_bytes(), &mut OsEntropy)));
    }
    let root = (ca.force_rotate > force_rotate).then(|| own_root(wall_ms(), &mut OsEntropy));
    root.transpose().map_err(|error| ApiError::new(500, error.to_string()))
}

fn new_unlock_key() -> Sensitive {
    Sensitive(UnlockKey::generate(&mut OsEntropy).expose().to_vec())
}

fn changed<T: PartialEq>(wanted: Option<T>, current: T) -> Option<T> {
    wanted.filter(|wanted| *wanted != current)
}
