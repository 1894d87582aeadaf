//! Gives tasks the certificates that their services mount with the label `skep.certificate`.
//!
//! 1. The orchestrator chooses a task's certificates, and notes them in the task's label [`LABEL`].
//! 2. The scheduler places the task only once it has that label.
//! 3. The dispatcher sends each chain and key as a secret of the task. A node of any version therefore keeps them in
//!    memory only, and needs to know nothing of certificates.
//! 4. The orchestrator replaces a task whose label names another certificate than it would choose now.
//!
//! No secret is stored, so a renewal leaves nothing behind, and no other service can ask for the key by a name.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::records;
use skep_base::codec::digest128;
use skep_base::types::object::{FileTarget, Runtime, SecretReference, Sensitive, Service, Task};
use skep_base::types::workload::https::certificate::Certificate;
use skep_base::types::workload::https::mounted;
use skep_base::types::workload::wire::AssignedFile;
use skep_base::types::{ObjectId, Timestamp};
use skep_consensus::store::State;

/// The label of a task that lists its [`TaskCertificate`]s as JSON.
pub const LABEL: &str = "skep.certificates";

/// The certificate that a task has for one host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskCertificate {
    pub host: String,
    /// The name of the certificate's record, which a renewal keeps.
    pub name: String,
    /// A digest of the chain.
    pub digest: u64,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
}

/// The stored certificates that the tasks of one service can get.
pub struct Candidates {
    certificates: Vec<Certificate>,
    now: Timestamp,
}

impl Candidates {
    /// Reads the certificates that cover a host of the service's present or previous spec.
    ///
    /// An expired certificate is among them, because a database must be able to restart while its renewal fails. One that
    /// had expired before the service was created is not, so that a first deploy waits for a valid one.
    pub fn of(state: &State, service: &Service, now_ms: u64) -> Self {
        Self::among(records::list::<Certificate>(state), service, now_ms)
    }

    /// Chooses as [`Self::of`] does, for a caller that has already read the certificates.
    pub fn among(all: impl Iterator<Item = Certificate>, service: &Service, now_ms: u64) -> Self {
        let mut hosts = mounted::hosts(&service.spec.annotations.labels);
        if let Some(previous) = &service.previous_spec {
            hosts.extend(mounted::hosts(&previous.annotations.labels));
        }
        let now = Timestamp(now_ms);
        let expired_before = service.meta.created_at.min(now);
        let mut certificates = Vec::new();
        for certificate in all {
            if certificate.not_after > expired_before && hosts.iter().any(|host| certificate.covers(host)) {
                certificates.push(certificate);
            }
        }
        Self { certificates, now }
    }

    /// Returns the certificate that a new task gets for the host.
    pub fn for_host(&self, host: &str) -> Option<&Certificate> {
        mounted::choose(&self.certificates, host, self.now)
    }

    /// Returns the certificates of a new task with these service labels. The list is empty if one of them is missing.
    pub fn for_task(&self, labels: &BTreeMap<String, String>) -> Vec<TaskCertificate> {
        let mut chosen = Vec::new();
        for host in mounted::hosts(labels) {
            let Some(Certificate { name, chain, not_before, not_after, .. }) = self.for_host(&host) else {
                return Vec::new();
            };
            let digest = digest128(&[chain.as_bytes()]) as u64;
            let name = name.clone();
            chosen.push(TaskCertificate { host, name, digest, not_before: *not_before, not_after: *not_after });
        }
        chosen
    }

    /// Returns the first host in these service labels that has no certificate.
    pub fn missing_host(&self, labels: &BTreeMap<String, String>) -> Option<String> {
        mounted::hosts(labels).into_iter().find(|host| self.for_host(host).is_none())
    }

    /// Returns the next time at which the choice may change without a write.
    pub fn next_change(&self) -> Option<Timestamp> {
        let mut times = Vec::new();
        for Certificate { not_before, not_after, .. } in &self.certificates {
            times.extend([*not_before, mounted::stale_at(*not_before, *not_after), *not_after]);
        }
        times.into_iter().filter(|time| *time > self.now).min()
    }
}

/// Returns the certificates that were chosen for the task.
pub fn of_task(task: &Task) -> Vec<TaskCertificate> {
    let Some(json) = task.annotations.labels.get(LABEL) else { return Vec::new() };
    serde_json::from_slice(json.as_bytes()).unwrap_or_default()
}

/// Whether the task mounts a certificate that does not exist yet.
pub fn is_waiting(task: &Task) -> bool {
    mounted::is_mounted(&task.service_annotations.labels) && !task.annotations.labels.contains_key(LABEL)
}

/// Returns the task as it is sent to its node: with a secret for each chain and each key.
pub fn with_secrets(mut task: Task) -> Task {
    let Runtime::Container(container) = &mut task.spec.runtime else { return task };
    for mount in mounted::of(&task.service_annotations.labels) {
        for target in [mount.chain, mount.key] {
            container.secrets.push(SecretReference {
                secret_id: file_id(task.id, &target),
                secret_name: format!("with the certificate of {}", mount.host),
                target: Some(target),
            });
        }
    }
    task
}

/// Returns the contents of the secrets that [`with_secrets`] adds. A certificate that was removed meanwhile is left out,
/// and the node rejects the task.
pub fn files(state: &State, task: &Task) -> Vec<AssignedFile> {
    let chosen = of_task(task);
    let mut files = Vec::new();
    for mount in mounted::of(&task.service_annotations.labels) {
        let Some(TaskCertificate { name, .. }) = chosen.iter().find(|it| it.host == mount.host) else { continue };
        let Some(certificate) = records::get::<Certificate>(state, name) else { continue };
        // `skep cert add` may have given the name to a certificate of other hosts.
        if !certificate.covers(&mount.host) {
            continue;
        }
        let chain = Sensitive(certificate.chain.into_bytes());
        for (target, data) in [(&mount.chain, chain), (&mount.key, certificate.private_key)] {
            files.push(AssignedFile { id: file_id(task.id, target), data, is_template: false });
        }
    }
    files
}

/// Returns the id under which a node holds one file of one task. Tasks share no file, because an old and a new task on a
/// node need different versions of it.
pub fn file_id(task: ObjectId, target: &FileTarget) -> ObjectId {
    ObjectId(digest128(&[LABEL.as_bytes(), &task.0.to_le_bytes(), target.name.as_bytes()]))
}
