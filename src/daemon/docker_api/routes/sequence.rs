//! The version that an update of a service must name.
//!
//! The swarm's own progress, such as the end of an update, raises a service's version, and Docker's clients do not try again.
//! So an earlier version is taken if the spec has not changed since. The manager's watch ring shows that; a version that has
//! left the ring is out of sequence.

use super::super::exchange::{Call, TIMEOUT};
use crate::docker_model::error::Result;
use skep_base::sys::time::monotonic;
use skep_base::types::api::{Filter, WatchEvent, WatchItem, WatchRequest};
use skep_base::types::object::Service;
use skep_base::types::workload::wire::WorkloadWrite;
use skep_base::types::{Code, Kind, Object, Revision};
use skep_transport::client::{Client, ClientError, Written};

/// The version of `current`, if the request names one with the same spec.
pub fn check(call: &mut Call<'_>, current: &Service) -> Result<Revision> {
    if let Some(given) = call.version().filter(|given| *given < current.meta.version) {
        match is_unchanged_since(call.manager()?, current, given) {
            Ok(true) => return Ok(current.meta.version),
            Err(error) if error.status().code != Code::OutOfRange => return Err(error.into()),
            _ => {}
        }
    }
    call.expect_version(current.meta.version)
}

/// Writes at a version from [`check`], and checks anew if another write comes between.
pub fn write(
    call: &mut Call<'_>,
    id: &str,
    mut version: Revision,
    at: impl Fn(Revision) -> WorkloadWrite,
) -> Result<Written> {
    let deadline = monotonic() + TIMEOUT;
    loop {
        match call.manager()?.write_workload(at(version), None, TIMEOUT) {
            Err(ClientError::Refused(status)) if status.code == Code::Aborted && monotonic() < deadline => {
                let current = call.manager()?.service(id, false, TIMEOUT)?.service;
                version = check(call, &current)?;
            }
            written => return Ok(written?),
        }
    }
}

fn is_unchanged_since(
    client: &Client,
    current: &Service,
    mut version: Revision,
) -> std::result::Result<bool, ClientError> {
    let request = WatchRequest {
        from: Some((client.hello().lineage, version)),
        kinds: vec![Kind::Service],
        filter: Filter { id_prefixes: vec![current.id.to_string()], ..Filter::default() },
        include_old: true,
        ..WatchRequest::default()
    };
    let mut watch = client.watch(request, TIMEOUT)?;
    let deadline = monotonic() + TIMEOUT;
    while version < current.meta.version {
        let Some(item) = watch.next_until(Some(deadline))? else { return Ok(false) };
        let WatchItem::Change { events, .. } = item else { continue };
        for WatchEvent { old, object, .. } in events {
            let (Some(Object::Service(old)), Object::Service(new)) = (old, object) else { return Ok(false) };
            if old.meta.version != version || old.spec != new.spec {
                return Ok(false);
            }
            version = new.meta.version;
        }
    }
    Ok(true)
}
