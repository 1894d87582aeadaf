//! Decides, for each host, the next write or job that brings it a certificate.
//!
//! In one pass, the controller does one thing for a host: it writes the outcome of a job, corrects a record, starts a
//! job, or waits. The next pass begins when the write is committed, so a job always starts from committed state.

mod advice;
mod dns;
mod former;
mod host;
mod rotation;

use std::collections::BTreeMap;

use self::host::{HostProgress, Next, Pass};
use self::rotation::Rotations;
use super::jobs::{Authority, Job, JobFailure, JobOutcome, Loss, Runner, Subject};
use crate::controller::{Batch, Changed, Clock, Controller};
use crate::https;
use crate::records::{self, Rules, Writer};
use skep_base::types::object::Service;
use skep_base::types::record::{Record as _, StoredRecord};
use skep_base::types::workload::backup::Standby;
use skep_base::types::workload::https::certificate::{
    AcmeAccount, Certificate, ExternalAccount, Order, PrivateRoot, Source, is_private,
};
use skep_base::types::workload::https::dns::DnsSettings;
use skep_base::types::workload::https::renewal::{FormerCertificates, RenewalAdvice};
use skep_base::types::workload::https::{HttpsSettings, mounted, route};
use skep_consensus::store::State;

/// The controller that orders and renews certificates.
pub struct Issuer {
    runner: Box<dyn Runner>,
    /// The number of routes and mounted certificates of each host.
    routed: BTreeMap<String, usize>,
    /// The user's own certificates by name, without their keys.
    own: BTreeMap<String, Certificate>,
    /// The hosts that have a route or a record.
    hosts: BTreeMap<String, HostProgress>,
    /// The jobs under way.
    running: BTreeMap<Subject, JobClass>,
    /// The outcomes of jobs that have ended. An outcome stays here until a pass handles it.
    ended: BTreeMap<Subject, JobOutcome>,
    /// The subjects that have a write in the current batch. Each is paired with the job outcome that is being written,
    /// if any. If the batch fails, those outcomes go back into `ended`.
    written: Vec<(Subject, Option<JobOutcome>)>,
    /// Whether the authority has said that it does not know the account.
    is_registration_lost: bool,
    /// Whether the settings have changed since their email address was last compared with the account's address.
    is_contact_unchecked: bool,
    /// The ACME settings that were in force when the last job to register the account or change its key began.
    registering_with: Option<Authority>,
    /// The digest of the settings with which lego may be running.
    lego_settings_digest: String,
    rotations: Rotations,
    deadline_ms: Option<u64>,
    /// Whether the swarm was restored from a backup and is on standby. The controller then sets no deadline.
    is_on_standby: bool,
}

/// A class of jobs. Each class has its own limit of running jobs, so that slow jobs never delay another class.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JobClass {
    /// Jobs that only generate keys and sign.
    Signing,
    /// Jobs that talk to the ACME server.
    Authority,
    /// The leader's own checks of hosts.
    Check,
    /// The checks of hosts that have failed before, which tend to be slow.
    Recheck,
    /// The runs of lego.
    Lego,
    /// The requests for renewal information.
    Advice,
}

impl JobClass {
    const fn max_running(self) -> usize {
        match self {
            // Few jobs talk to the authority at once, because Let's Encrypt limits the requests per second.
            Self::Signing | Self::Authority => 8,
            Self::Check | Self::Recheck => 32,
            // A wildcard and its domain share one TXT record, and some providers rewrite the whole zone for a change.
            Self::Lego => 1,
            Self::Advice => 4,
        }
    }
}

impl Issuer {
    pub fn new(runner: Box<dyn Runner>) -> Self {
        Self {
            runner,
            routed: BTreeMap::new(),
            own: BTreeMap::new(),
            hosts: BTreeMap::new(),
            running: BTreeMap::new(),
            ended: BTreeMap::new(),
            written: Vec::new(),
            is_registration_lost: false,
            is_contact_unchecked: false,
            registering_with: None,
            lego_settings_digest: String::new(),
            rotations: Rotations::default(),
            deadline_ms: None,
            is_on_standby: false,
        }
    }

    /// Makes a host due for the next pass. The hosts under a wildcard become due with it.
    fn make_due(&mut self, host: &str) {
        self.make_covered_hosts_due(host);
        self.hosts.entry(host.to_owned()).or_default().next = Next::At(0);
        self.deadline_ms = Some(0);
    }

    /// Makes the known hosts that meet the condition due for the next pass.
    fn make_due_where(&mut self, is_concerned: impl Fn(&str, &HostProgress) -> bool) {
        for (host, progress) in &mut self.hosts {
            if is_concerned(host, progress) {
                progress.next = Next::At(0);
                self.deadline_ms = Some(0);
            }
        }
    }

    /// Updates the number of routes of each host. `change` is 1 to add the service's routes, or -1 to subtract them.
    fn count_routes(&mut self, service: Option<&Service>, change: isize) {
        let Some(service) = service else { return };
        let labels = &service.spec.annotations.labels;
        let routes = route::of(labels).into_iter().filter(|route| !route.is_for_challenges() && !route.is_behind_front);
        let routed_hosts = routes.map(|route| route.host);
        for host in routed_hosts.chain(mounted::hosts(labels)) {
            self.make_due(&host);
            let old_count = self.routed.get(&host).copied().unwrap_or(0);
            let new_count = old_count.saturating_add_signed(change);
            if new_count == 0 {
                self.routed.remove(&host);
            } else {
                self.routed.insert(host, new_count);
            }
        }
    }

    /// Schedules the work that a changed record causes. `exists` is true for the record's new value, and false for
    /// a value that was removed or overwritten.
    fn note(&mut self, record: StoredRecord<'_>, exists: bool) {
        if let Some(order) = record.decode::<Order>() {
            self.make_due(&order.host);
        } else if let Some(advice) = record.decode::<RenewalAdvice>() {
            self.make_due(&advice.host);
        } else if let Some(former) = record.decode::<FormerCertificates>() {
            self.make_due(&former.host);
        } else if let Some(certificate) = record.decode::<Certificate>() {
            self.note_certificate(certificate, exists);
        } else if record.kind() == HttpsSettings::KIND || record.kind() == ExternalAccount::KIND {
            // New settings may affect the account's email address and every host.
            self.is_contact_unchecked = true;
            self.deadline_ms = Some(0);
            self.make_due_where(|_, _| true);
        } else if let Some(settings) = record.decode::<DnsSettings>() {
            self.note_dns_settings(&settings);
        } else if record.kind() == PrivateRoot::KIND {
            // The root may have a rotation to start, and it affects all private names.
            self.deadline_ms = Some(0);
            self.make_due_where(|host, _| is_private(host));
        } else if record.kind() == AcmeAccount::KIND {
            // The account may have a rotation to continue. That needs a pass, but no host is due.
            self.deadline_ms = Some(0);
        }
    }

    /// Makes the hosts of a changed certificate due. `exists` is false if the certificate was removed or overwritten.
    fn note_certificate(&mut self, certificate: Certificate, exists: bool) {
        if certificate.source != Source::Own {
            // The leader has obtained this certificate, so it has exactly one host.
            if let Some(host) = certificate.hosts.first() {
                self.make_due(host);
            }
            return;
        }
        // The user has added this certificate. It may cover many hosts, and is remembered without its key.
        self.make_due_where(|host, _| certificate.covers(host));
        // One that is meant for a proxy makes no order unnecessary.
        if exists && !certificate.is_for_front {
            self.own.insert(certificate.name.clone(), certificate.redacted());
        } else {
            self.own.remove(&certificate.name);
        }
    }

    /// Takes the outcomes of the jobs that have ended from the runner.
    fn collect(&mut self) {
        for (subject, outcome) in self.runner.take_ended() {
            self.running.remove(&subject);
            if let Subject::Host(host) = &subject {
                self.make_due(host);
            }
            if matches!(outcome, JobOutcome::Failed(JobFailure { loss: Loss::Registration, .. })) {
                self.is_registration_lost = true;
            }
            self.ended.insert(subject, outcome);
        }
    }

    /// Handles the ended job of the private root or of the ACME account: writes its outcome, and wakes the hosts that
    /// wait for it.
    fn store_shared_outcome(&mut self, subject: Subject, pass: &mut Pass<'_>) {
        let Some(outcome) = self.ended.remove(&subject) else { return };
        let failure = self.write_shared_outcome(&subject, &outcome, pass).err();
        self.rotations.note_outcome(&subject, failure.as_ref(), pass.now_ms);

        // Wake the hosts that wait for this job.
        let mut waiting_hosts = Vec::new();
        for (host, progress) in &self.hosts {
            if matches!(&progress.next, Next::After(job_subject) if *job_subject == subject) {
                waiting_hosts.push(host.clone());
            }
        }
        for host in &waiting_hosts {
            self.make_due(host);
        }

        let Some(failure) = failure else {
            // Keep the outcome, so that it can be written again if the batch fails.
            self.written.push((subject, Some(outcome)));
            return;
        };

        // Each waiting host fails too. If no host waits, no order will show the failure, so it is logged.
        if waiting_hosts.is_empty() {
            let what = if subject == Subject::Root { "private root" } else { "ACME account" };
            warn!("cannot update the {what}: {}", failure.detail);
        }
        for host in waiting_hosts {
            self.ended.insert(Subject::Host(host), JobOutcome::Failed(failure.clone()));
        }
    }

    /// Writes what a job has produced for the private root or the ACME account. Returns an error if the job has failed,
    /// or if the store refuses the write.
    fn write_shared_outcome(
        &mut self,
        subject: &Subject,
        outcome: &JobOutcome,
        pass: &mut Pass<'_>,
    ) -> Result<(), JobFailure> {
        match outcome {
            JobOutcome::Root(root) => pass.put(&mut Writer::new(pass.state), root),
            JobOutcome::Account(account) => self.store_account(account, pass),
            JobOutcome::NextKey(next_key) => rotation::store_next_key(next_key, pass),
            JobOutcome::KeyChange(change) => rotation::store_key_change(change, pass),
            JobOutcome::Failed(failure) => {
                // A failure of the account's job is ignored if the ACME settings have changed since the job began.
                let is_obsolete = *subject != Subject::Root && self.registering_with != pass.authority;
                if is_obsolete {
                    return Ok(());
                }
                // The hosts that receive this failure keep their orders.
                Err(failure.clone().losing(Loss::Nothing))
            }
            // Only the jobs of hosts have other outcomes.
            _ => Ok(()),
        }
    }

    /// Writes an account that a job has created or registered.
    fn store_account(&mut self, account: &AcmeAccount, pass: &mut Pass<'_>) -> Result<(), JobFailure> {
        self.is_registration_lost = false;
        if account.registration.is_none() {
            // The key is new, and the entry nodes have yet to learn its thumbprint. So all checks must be repeated.
            for progress in self.hosts.values_mut() {
                progress.checked_ms = None;
            }
        }
        // The stored request for a rotation is kept, because an admin may have made it while the job ran.
        let rotation = pass.account.as_ref().and_then(|stored| stored.rotation.clone());
        pass.put(&mut Writer::new(pass.state), &AcmeAccount { rotation, ..account.clone() })
    }

    /// Starts a job, unless its subject has one under way.
    fn start(&mut self, subject: Subject, class: JobClass, job: Job) {
        // Remember the settings of a job for the account, so that its failure can be ignored if they change.
        if let Job::Register { authority, .. } | Job::ChangeKey { authority, .. } = &job {
            self.registering_with = Some(authority.clone());
        }
        let was_running = self.running.insert(subject.clone(), class).is_some();
        if !was_running {
            self.runner.start(subject, job);
        }
    }

    /// Whether another job of this class may start.
    fn has_room(&self, class: JobClass) -> bool {
        self.running.values().filter(|running| **running == class).count() < class.max_running()
    }

    /// Registers the account again if the settings have a new email address.
    fn update_contact(&mut self, pass: &Pass<'_>) {
        // The comparison of the addresses is postponed while the account is busy.
        let is_rotating = pass.account.as_ref().is_some_and(|account| account.rotation.is_some());
        if !self.is_contact_unchecked || is_rotating || self.running.contains_key(&Subject::Account) {
            return;
        }
        self.is_contact_unchecked = false;

        let Some(authority) = &pass.authority else { return };
        let Some(account) = &pass.account else { return };
        let Some(registration) = &account.registration else { return };
        if registration.acme_url == authority.url && registration.email != authority.email {
            let job = Job::Register { authority: authority.clone(), account: account.clone() };
            self.start(Subject::Account, JobClass::Authority, job);
        }
    }

    /// Takes the next step for each host that is due, until the batch is full.
    fn reconcile_hosts(&mut self, pass: &mut Pass<'_>) {
        for host in self.due_hosts(pass.now_ms) {
            if pass.batch.is_full() {
                break;
            }
            // A queued host stays queued while its class of jobs is full.
            if let Next::Queued(class) = self.hosts[&host].next
                && !self.has_room(class)
            {
                continue;
            }
            self.step_host(host, pass);
        }
    }

    /// Returns the hosts that are due or queued. The host that has waited longest comes first, so that no host starves.
    fn due_hosts(&self, now_ms: u64) -> Vec<String> {
        let mut due = Vec::new();
        for (host, progress) in &self.hosts {
            let is_due = match progress.next {
                Next::At(at_ms) => at_ms <= now_ms,
                Next::Queued(_) => true,
                Next::After(_) | Next::OnEvent => false,
            };
            if is_due {
                due.push((progress.reconciled_ms, host.clone()));
            }
        }
        due.sort();
        due.into_iter().map(|(_, host)| host).collect()
    }

    /// Takes the next step for one host, and records when the host is due again.
    fn step_host(&mut self, host: String, pass: &mut Pass<'_>) {
        let mut progress = self.hosts.remove(&host).unwrap_or_default();
        let subject = Subject::Host(host.clone());
        let outcome = self.ended.remove(&subject);

        let writes_before = pass.batch.len();
        let next = if self.running.contains_key(&subject) {
            // The host has a running job, so it waits for the end of that job.
            Some(Next::OnEvent)
        } else {
            self.reconcile_host(&host, &mut progress, outcome.as_ref(), pass)
        };

        // If the step has written something, keep the outcome. The step is repeated if the batch fails.
        if pass.batch.len() > writes_before {
            self.written.push((subject, outcome));
        }

        // A host without a next step is not put back, and so is forgotten.
        if let Some(next) = next {
            self.hosts.insert(host, HostProgress { next, reconciled_ms: pass.now_ms, ..progress });
        }
    }
}

impl Controller for Issuer {
    /// Rereads all routes and records. Running jobs and their outcomes are kept, because repeating a job could use up
    /// the authority's rate limit.
    fn rebuild(&mut self, state: &State) {
        self.is_on_standby = records::get::<Standby>(state, Standby::KEY).is_some();
        self.routed.clear();
        self.own.clear();
        self.make_due_where(|_, _| true);
        for service in state.services() {
            self.count_routes(Some(service), 1);
        }
        for kind in [
            Certificate::KIND,
            Order::KIND,
            RenewalAdvice::KIND,
            FormerCertificates::KIND,
            HttpsSettings::KIND,
            PrivateRoot::KIND,
            AcmeAccount::KIND,
        ] {
            for record in records::of_kind(state, kind) {
                self.note(record, true);
            }
        }
        for settings in records::list::<DnsSettings>(state) {
            self.note_dns_settings(&settings);
        }
    }

    fn changed(&mut self, _: &State, change: Changed<'_>) {
        match change {
            Changed::Service { old, new } => {
                let old_labels = old.map(|service| &service.spec.annotations.labels);
                let new_labels = new.map(|service| &service.spec.annotations.labels);
                if old_labels != new_labels {
                    self.count_routes(old, -1);
                    self.count_routes(new, 1);
                }
            }
            Changed::Record { old, new } => {
                if let Some(record) = old {
                    self.note(record, false);
                }
                if let Some(record) = new {
                    self.note(record, true);
                    log_change(old, record);
                }
            }
            _ => {}
        }
    }

    fn reconcile(&mut self, clock: &Clock, state: &State, batch: &mut Batch) {
        self.written.clear();
        self.collect();
        let mut pass = Pass::new(clock, state, https::settings(state).as_ref(), batch);

        self.stop_outdated_lego(&pass);

        // Write the outcomes of the jobs for the private root and the ACME account.
        self.store_shared_outcome(Subject::Root, &mut pass);
        self.store_shared_outcome(Subject::Account, &mut pass);

        // Each later step runs only if nothing was written so far. A step cannot see a root or an account that is
        // still in the batch, and would ask for a second one.
        let mut deadlines_ms = Vec::new();
        if pass.batch.is_empty() {
            deadlines_ms.extend(self.rotate_root(&mut pass));
            deadlines_ms.extend(self.rotate_account(&mut pass));
        }
        if pass.batch.is_empty() {
            self.update_contact(&pass);
            self.reconcile_hosts(&mut pass);
        }

        // The next pass begins at the earliest deadline of a rotation or a host.
        for progress in self.hosts.values() {
            match progress.next {
                Next::At(at_ms) => deadlines_ms.push(at_ms),
                // The queued host can start its job now.
                Next::Queued(class) if self.has_room(class) => deadlines_ms.push(0),
                Next::Queued(_) | Next::After(_) | Next::OnEvent => {}
            }
        }
        self.deadline_ms = deadlines_ms.into_iter().min();
    }

    fn clock_stepped(&mut self, _: &State) {
        self.deadline_ms = Some(0);
        self.make_due_where(|_, _| true);
    }

    /// Undoes the last pass after its batch has failed, so that the next pass makes the same writes again.
    fn retry(&mut self) {
        self.deadline_ms = Some(0);
        for (subject, outcome) in std::mem::take(&mut self.written) {
            if let Subject::Host(host) = &subject {
                self.make_due(host);
            }
            if let Some(outcome) = outcome {
                self.ended.insert(subject, outcome);
            }
        }
    }

    fn next_deadline(&self) -> Option<u64> {
        if self.runner.has_ended() {
            Some(0)
        } else if self.is_on_standby {
            None
        } else {
            self.deadline_ms
        }
    }
}

/// Logs a change of a record. This function runs after the commit, so that a retried write is logged only once.
fn log_change(old: Option<StoredRecord<'_>>, new: StoredRecord<'_>) {
    if let Some(Certificate { source, hosts, issuer, not_after, .. }) = new.decode() {
        // A certificate that the user has added is not logged.
        if source != Source::Own {
            info!("{} has a new certificate from {issuer}, valid until {not_after}", hosts.join(", "));
        }
    } else if let Some(order) = new.decode::<Order>() {
        let old_order = old.and_then(StoredRecord::decode).unwrap_or_default();
        log_order(&old_order, &order);
    } else if let Some(RenewalAdvice { host, renew_at: Some(renew_at), explanation_url, .. }) = new.decode() {
        let explanation = explanation_url.map(|url| format!("; see {url}")).unwrap_or_default();
        info!("the certificate of {host} is due for renewal at {renew_at}, as its authority advises{explanation}");
    } else if let Some(root) = new.decode::<PrivateRoot>() {
        let old_root = old.and_then(StoredRecord::decode);
        log_root(old_root, &root);
    } else if let Some(account) = new.decode::<AcmeAccount>() {
        let old_account = old.and_then(StoredRecord::decode).unwrap_or_default();
        log_account(&old_account, &account);
    }
}

/// Logs the failure of an order. Repeated failures with the same cause are not logged.
fn log_order(old: &Order, new: &Order) {
    let Some(failure) = &new.failure else { return };
    let is_first_failed_attempt = old.failures == 0 && new.failures > 0;
    let old_cause = old.failure.as_ref().map(|old_failure| old_failure.cause);
    if is_first_failed_attempt || old_cause != Some(failure.cause) {
        warn!("cannot get a certificate for {}: {}", new.host, failure.detail);
    }
}

fn log_root(old: Option<PrivateRoot>, new: &PrivateRoot) {
    let Some(old) = old else {
        info!("the swarm has a root for private names; `skep cert root` prints it");
        return;
    };
    if old.certificate != new.certificate {
        info!("the swarm has a new root for private names; `skep cert root` prints it");
    }
    if old.former.is_some() && new.former.is_none() {
        info!("the overlap of the private roots has ended; clients that trust only the former root fail from now on");
    }
}

fn log_account(old: &AcmeAccount, new: &AcmeAccount) {
    let has_rotation_ended = old.rotation.is_some() && new.rotation.is_none();
    if has_rotation_ended {
        match &new.rotation_failure {
            Some(failure) => warn!("the ACME account keeps its key: {}", failure.detail),
            None => info!("the ACME account has a new key, with the thumbprint {}", new.thumbprint),
        }
    }
    if old.registration != new.registration
        && let Some(registration) = &new.registration
    {
        match registration.email.as_str() {
            "" => info!("the swarm has the ACME account {}, without a contact", registration.account_url),
            email => info!("the swarm has the ACME account {}, with the contact {email}", registration.account_url),
        }
    }
}
