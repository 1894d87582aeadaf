//! Relays requests to attach containers to networks from a worker's control socket to a manager.
//!
//! The control socket's thread must not wait for a manager. It answers `Relaying` until the manager's answer is here,
//! and the caller repeats the request.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use crate::common::task_host::TaskHost;
use skep_base::sys::thread;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::workload::wire::{AttachmentProgress, AttachmentRequest};
use skep_base::types::{ChangeId, Code, Status};
use skep_transport::client::ClientError;

#[derive(Clone)]
pub struct AttachmentRelay {
    tasks: TaskHost,
    requests: Arc<Mutex<BTreeMap<ChangeId, Relayed>>>,
}

struct Relayed {
    began: Instant,
    answer: Option<Result<AttachmentProgress, Status>>,
}

impl AttachmentRelay {
    pub fn new(tasks: TaskHost) -> Self {
        Self { tasks, requests: Arc::default() }
    }

    pub fn answer(&self, request: AttachmentRequest) -> Result<AttachmentProgress, Status> {
        let mut requests = self.lock();
        let now = monotonic();
        let id = request.change;
        requests.retain(|_, relayed| relayed.answer.is_none() || now.since(relayed.began) < ANSWER_TTL);
        if let Some(relayed) = requests.get_mut(&id) {
            let Some(answer) = relayed.answer.take() else { return Ok(AttachmentProgress::Relaying) };
            requests.remove(&id);
            return answer;
        }
        if requests.len() >= MAX_REQUESTS {
            return Err(Status::new(Code::ResourceExhausted, "too many containers are being connected at once"));
        }
        let relay = self.clone();
        let ask = move || {
            let ask = |mut manager: skep_transport::client::Client| manager.attachment(&request, TIMEOUT);
            let answer = relay.tasks.connect().and_then(|manager| ask(manager).map_err(ClientError::into_status));
            relay.lock().entry(id).and_modify(|relayed| relayed.answer = Some(answer));
        };
        thread::spawn("relay", ask).map_err(|error| Status::new(Code::ResourceExhausted, error.to_string()))?;
        requests.insert(id, Relayed { began: now, answer: None });
        Ok(AttachmentProgress::Relaying)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ChangeId, Relayed>> {
        self.requests.lock().expect("no code panics while it holds this lock")
    }
}

/// The limit on concurrent requests. Each needs a thread and a connection.
const MAX_REQUESTS: usize = 32;
const TIMEOUT: Duration = Duration::from_secs(5);
/// An answer that its caller has not fetched after this time is dropped.
const ANSWER_TTL: Duration = Duration::from_secs(30);
