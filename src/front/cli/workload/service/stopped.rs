//! Stops and starts a service through the label `skep.stopped`, for the commands of stacks and of volumes.

use std::time::Duration;

use crate::base::types::labels::STOPPED;
use crate::base::types::object::Service;
use crate::base::types::{Code, Revision};
use crate::transport::client::{Client, ClientError};

/// Changes nothing else, also if somebody writes the service meanwhile.
pub fn set_stopped(
    client: &mut Client,
    timeout: Duration,
    id: &str,
    is_stopped: bool,
) -> Result<Option<Revision>, ClientError> {
    let mut attempts = 1..ATTEMPTS;
    loop {
        let Service { mut spec, meta, .. } = client.service(id, false, timeout)?.service;
        let labels = &mut spec.annotations.labels;
        if STOPPED.of(labels) == is_stopped {
            return Ok(None);
        }
        labels.remove(STOPPED.key);
        labels.extend(is_stopped.then(|| (STOPPED.key.to_owned(), true.to_string())));
        match client.update_service(id, spec, Some(meta.version), timeout) {
            Err(error) if error.status().code == Code::Aborted && attempts.next().is_some() => {}
            result => return result.map(|written| Some(written.revision)),
        }
    }
}

const ATTEMPTS: u32 = 10;
