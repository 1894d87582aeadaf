//! A store and its leader on a virtual clock, with an authority that the test scripts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use raft::eraftpb::Entry;

use super::super::Issuer;
use super::super::jobs::{Job, JobFailure, JobOutcome, KeyChange, Loss, RenewalWindow, Runner, Subject};
use crate::controller::{Machine, Now};
use crate::records::{self, Rules};
use crate::term::Ended;
use skep_base::types::log::Command;
use skep_base::types::object::{Cluster, Profile, RootCa, Sensitive, Service};
use skep_base::types::workload::https::HttpsSettings;
use skep_base::types::workload::https::certificate::*;
use skep_base::types::{self, *};
use skep_consensus::apply::{self, Applier};
use skep_consensus::store::{State, Store};

pub const SECOND: u64 = 1000;
pub const MINUTE: u64 = 60 * SECOND;
pub const HOUR: u64 = 60 * MINUTE;
pub const DAY: u64 = 24 * HOUR;
/// How long a run of lego takes.
pub const LEGO_MS: u64 = 30 * SECOND;

pub struct Swarm {
    /// How far the leader's wall clock is ahead.
    pub clock_error_ms: i64,
    /// Every second proposal is declined.
    pub is_flaky: bool,
    /// Of the controller.
    pub writes: usize,
    outside: Arc<Mutex<Outside>>,
    applier: Applier,
    machine: Machine,
    term: Term,
}

/// The network and the authority.
#[derive(Default)]
pub struct Outside {
    pub now_ms: u64,
    pub lifetime_ms: u64,
    /// What the leader's own check finds, and what the authority finds.
    pub seen_by_leader: BTreeMap<String, OrderCause>,
    pub seen_by_authority: BTreeMap<String, OrderCause>,
    /// Their checks take three seconds.
    pub slow: BTreeSet<String>,
    /// The answer to each request.
    pub refusal: Option<JobFailure>,
    pub knows_account: bool,
    /// The thumbprint of the key that the authority holds.
    pub account_key: String,
    pub key_changes: usize,
    pub refuses_key_change: bool,
    /// The requests that were signed with another key.
    pub wrong_signatures: usize,
    /// No validation ends.
    pub is_validating_for_ever: bool,
    pub registrations: usize,
    pub orders: usize,
    /// The orders that have named the certificate which they replace.
    pub replacements: usize,
    /// The renewal window of every certificate, if the authority offers one.
    pub window: Option<RenewalWindow>,
    pub window_requests: usize,
    pub failed_validations_ms: Vec<u64>,
    /// The host of each run of lego, and how many of the runs were stopped.
    pub lego_runs: Vec<String>,
    pub stopped_legos: usize,
    /// How each run of lego fails.
    pub lego_failure: Option<JobFailure>,
    jobs: Vec<(u64, Subject, JobOutcome)>,
}

impl Swarm {
    /// HTTPS is on.
    pub fn new() -> Self {
        let store = Store::new(State::bootstrap(Lineage(1), NodeId(1), "a:1"), 8 << 20);
        let outside = Outside { now_ms: 1_800_000_000_000, lifetime_ms: 90 * DAY, ..Outside::default() };
        let mut swarm = Self {
            clock_error_ms: 0,
            is_flaky: false,
            writes: 0,
            outside: Arc::new(Mutex::new(outside)),
            applier: Applier::new(Arc::new(store)),
            machine: Machine::new(Term(1), 0, 0, Vec::new()),
            term: Term(1),
        };
        swarm.change_leader();
        let cluster = Cluster::new(ClusterId(1), RootCa::default(), Profile::Lan);
        swarm.commit(vec![Operation::Create(cluster.into())]);
        swarm.put(&settings("op@shop.test", "https://ca.test"));
        swarm
    }

    pub fn outside(&self) -> MutexGuard<'_, Outside> {
        self.outside.lock().unwrap()
    }

    pub fn state(&self) -> State {
        self.applier.store().snapshot()
    }

    pub fn wall(&self) -> Timestamp {
        Timestamp(self.clocks().wall_ms)
    }

    pub fn certificate(&self, host: &str) -> Option<Certificate> {
        records::get(&self.state(), &Certificate::managed_name(host))
    }

    pub fn order(&self, host: &str) -> Option<Order> {
        records::get(&self.state(), host)
    }

    pub fn cause(&self, host: &str) -> Option<OrderCause> {
        Some(self.order(host)?.failure?.cause)
    }

    /// Both the leader and the authority see this, or nothing wrong.
    pub fn break_name(&self, host: &str, cause: Option<OrderCause>) {
        let outside = &mut *self.outside();
        for seen in [&mut outside.seen_by_leader, &mut outside.seen_by_authority] {
            seen.remove(host);
            seen.extend(cause.map(|cause| (host.to_owned(), cause)));
        }
    }

    pub fn route(&mut self, host: &str) {
        let mut service = Service { id: record::id("service", host), ..Service::default() };
        service.spec.annotations.name = service.id.to_string();
        service.spec.annotations.labels.insert("skep.route".to_owned(), format!("{host}:80"));
        self.commit(vec![Operation::Create(service.into())]);
    }

    pub fn unroute(&mut self, host: &str) {
        self.commit(vec![Operation::Remove { kind: Kind::Service, id: record::id("service", host), version: None }]);
    }

    pub fn put<R: Rules>(&mut self, record: &R) {
        self.commit(records::put(&self.state(), record).unwrap());
    }

    /// Changes a record as a client does, which has read it without its secrets.
    pub fn update<R: Rules>(&mut self, key: &str, change: impl FnOnce(&mut R)) -> Result<(), Status> {
        let mut read = records::get::<R>(&self.state(), key).unwrap().redacted();
        let before = read.to_json();
        change(&mut read);
        let edit = record::Edit::Update { before, after: read.to_json() };
        let write = record::RecordWrite { kind: R::KIND.to_owned(), key: key.to_owned(), expect: None, edit };
        let operations = records::requests::write(&self.state(), &write)?;
        self.commit(operations);
        Ok(())
    }

    pub fn remove<R: Rules>(&mut self, key: &str) {
        self.commit(vec![records::remove::<R>(&self.state(), key).unwrap()]);
    }

    /// The jobs of the former leader are lost.
    pub fn change_leader(&mut self) {
        self.outside().jobs.clear();
        self.term = self.term.next();
        let issuer = Box::new(Issuer::new(Box::new(self.outside.clone())));
        self.machine = Machine::new(self.term, self.machine.next_token(), self.term.0.into(), vec![issuer]);
    }

    pub fn run(&mut self, span_ms: u64) {
        self.run_until(span_ms, |_| false);
    }

    /// Returns whether `is_done` came to hold.
    pub fn run_until(&mut self, span_ms: u64, mut is_done: impl FnMut(&Self) -> bool) -> bool {
        let end_ms = self.outside().now_ms + span_ms;
        while !is_done(self) {
            let now = self.clocks();
            if now.monotonic_ms >= end_ms {
                return false;
            }
            let proposal = self.machine.step(now, self.applier.store()).pop();
            let is_busy = proposal.is_some();
            if let Some(proposal) = proposal {
                let ended = match self.is_flaky && proposal.token % 2 == 0 {
                    true => Ended::Declined(Status::new(Code::ResourceExhausted, "busy")),
                    false => Ended::Committed(self.apply(proposal.command)),
                };
                self.writes += 1;
                self.machine.ended(now, proposal.token, &ended);
            }
            let left_ms = if is_busy { Some(0) } else { self.machine.next_step_in_ms(now) };
            let outside = &mut *self.outside();
            let times = outside.jobs.iter().map(|job| job.0).chain(left_ms.map(|left_ms| now.monotonic_ms + left_ms));
            outside.now_ms = times.fold(end_ms, u64::min).max(now.monotonic_ms + 1);
        }
        true
    }

    #[track_caller]
    pub fn expect_certificate(&mut self, host: &str, within_ms: u64) -> Certificate {
        let former = self.certificate(host);
        let is_issued = self.run_until(within_ms, |it| it.certificate(host) != former);
        assert!(is_issued, "{:?}", self.order(host));
        self.certificate(host).unwrap()
    }

    /// Also under a new leader.
    #[track_caller]
    pub fn expect_silence(&mut self, span_ms: u64) {
        let before = self.writes;
        self.run(span_ms / 2);
        self.change_leader();
        self.run(span_ms / 2);
        assert_eq!(self.writes, before);
    }

    fn clocks(&self) -> Now {
        let monotonic_ms = self.outside().now_ms;
        Now { wall_ms: monotonic_ms.saturating_add_signed(self.clock_error_ms), monotonic_ms }
    }

    fn commit(&mut self, operations: Vec<Operation>) {
        let after = self.state().revision();
        let time = self.wall();
        let change = Change { id: ChangeId(after.0.into()), after, time, term: None, operations };
        self.apply(apply::encode(&Command::Change(change)).into());
    }

    fn apply(&mut self, data: Bytes) -> Revision {
        let entry = Entry { index: self.state().applied().index.0 + 1, term: self.term.0, data, ..Entry::default() };
        match self.applier.apply(&entry).unwrap() {
            apply::Effect::Outcome(types::Outcome::Committed(revision)) => revision,
            other => panic!("{other:?}"),
        }
    }
}

pub fn settings(email: &str, acme_url: &str) -> HttpsSettings {
    HttpsSettings { email: Some(email.to_owned()), acme_url: Some(acme_url.to_owned()), ..HttpsSettings::default() }
}

pub fn certificate(host: &str, source: Source, from: Timestamp, lifetime_ms: u64) -> Certificate {
    let name = if source == Source::Own { "own".to_owned() } else { Certificate::managed_name(host) };
    let hosts = vec![host.to_owned()];
    let not_after = Timestamp(from.0 + lifetime_ms);
    Certificate { name, hosts, source, not_before: from, not_after, private_key: key(), ..Certificate::default() }
}

fn key() -> Sensitive {
    Sensitive(b"HIDE-ME".to_vec())
}

impl Outside {
    fn perform(&mut self, job: Job) -> JobOutcome {
        let now = Timestamp(self.now_ms);
        match job {
            Job::CreateRoot => {
                JobOutcome::Root(PrivateRoot { certificate: now.to_string(), private_key: key(), ..Default::default() })
            }
            Job::RotateRoot { root, overlap_ms } => {
                let until = Timestamp(now.0 + overlap_ms);
                let former =
                    FormerRoot { certificate: root.certificate, private_key: key(), until, ..Default::default() };
                JobOutcome::Root(PrivateRoot {
                    certificate: now.to_string(),
                    private_key: key(),
                    epoch: root.epoch + 1,
                    former: (overlap_ms > 0).then_some(former),
                    requested_overlap_ms: None,
                })
            }
            Job::Sign { host, root } => JobOutcome::Issued(Certificate {
                root_epoch: root.epoch,
                ..certificate(&host, Source::Private, now, 90 * DAY)
            }),
            Job::CreateNextKey => JobOutcome::NextKey(AccountKey { thumbprint: now.to_string(), private_key: key() }),
            Job::CreateAccount => JobOutcome::Account(AcmeAccount {
                thumbprint: now.to_string(),
                private_key: key(),
                ..Default::default()
            }),
            Job::Check { host, .. } => {
                JobOutcome::Checked(self.seen_by_leader.get(&host).map(|it| JobFailure::new(*it, "")))
            }
            Job::AskRenewal { .. } => {
                self.window_requests += 1;
                JobOutcome::Advised(match &self.refusal {
                    Some(refusal) => Err(refusal.clone()),
                    None => Ok(self.window.clone()),
                })
            }
            _ if self.refusal.is_some() => JobOutcome::Failed(self.refusal.clone().unwrap()),
            Job::Register { authority, account } => {
                self.knows_account = true;
                self.registrations += 1;
                self.account_key.clone_from(&account.thumbprint);
                let registration =
                    Registration { acme_url: authority.url, email: authority.email, ..Default::default() };
                JobOutcome::Account(AcmeAccount { registration: Some(registration), ..account })
            }
            Job::ChangeKey { .. } if !self.knows_account => JobOutcome::KeyChange(KeyChange::NoAccount),
            Job::ChangeKey { .. } if self.refuses_key_change => {
                JobOutcome::KeyChange(KeyChange::Refused(JobFailure::new(OrderCause::Other, "not implemented")))
            }
            Job::ChangeKey { next, .. } => {
                self.key_changes += usize::from(self.account_key != next.thumbprint);
                self.account_key = next.thumbprint;
                JobOutcome::KeyChange(KeyChange::Done)
            }
            _ if !self.knows_account => {
                JobOutcome::Failed(JobFailure::new(OrderCause::Other, "").losing(Loss::Registration))
            }
            Job::Place { account, .. } | Job::Advance { account, .. } if account.thumbprint != self.account_key => {
                self.wrong_signatures += 1;
                JobOutcome::Failed(JobFailure::new(OrderCause::Other, "").losing(Loss::Registration))
            }
            Job::OrderByDns(order) => {
                self.lego_runs.push(order.host.clone());
                match self.lego_failure.clone() {
                    Some(failure) => {
                        self.failed_validations_ms.extend((failure.loss == Loss::Validation).then_some(self.now_ms));
                        JobOutcome::Failed(failure)
                    }
                    None => JobOutcome::Issued(Certificate {
                        acme_url: Some(order.acme_url),
                        ..certificate(&order.host, Source::Acme, now, self.lifetime_ms)
                    }),
                }
            }
            Job::Advance { .. } if self.is_validating_for_ever => JobOutcome::Pending { retry_after_ms: Some(SECOND) },
            Job::Place { replaced, .. } => {
                self.replacements += usize::from(replaced.is_some());
                self.orders += 1;
                JobOutcome::Placed(PlacedOrder {
                    url: self.orders.to_string(),
                    private_key: key(),
                    ..PlacedOrder::default()
                })
            }
            Job::Advance { is_answered: false, .. } => JobOutcome::Pending { retry_after_ms: Some(SECOND) },
            Job::Advance { authority, host, .. } => match self.seen_by_authority.get(&host) {
                Some(cause) => {
                    self.failed_validations_ms.push(self.now_ms);
                    JobOutcome::Failed(JobFailure::new(*cause, "").losing(Loss::Validation))
                }
                None => JobOutcome::Issued(Certificate {
                    acme_url: Some(authority.url),
                    ..certificate(&host, Source::Acme, now, self.lifetime_ms)
                }),
            },
        }
    }
}

impl Runner for Arc<Mutex<Outside>> {
    fn start(&mut self, subject: Subject, job: Job) {
        let outside = &mut *self.lock().unwrap();
        assert!(outside.jobs.iter().all(|job| job.1 != subject));
        let takes_ms = match &job {
            Job::CreateRoot | Job::RotateRoot { .. } | Job::Sign { .. } => 2,
            Job::Check { host, .. } if outside.slow.contains(host) => 3 * SECOND,
            Job::OrderByDns(_) => LEGO_MS,
            _ => 100,
        };
        let outcome = outside.perform(job);
        outside.jobs.push((outside.now_ms + takes_ms, subject, outcome));
    }

    fn take_ended(&mut self) -> Vec<(Subject, JobOutcome)> {
        let Outside { now_ms, jobs, .. } = &mut *self.lock().unwrap();
        jobs.extract_if(.., |job| job.0 <= *now_ms).map(|(_, subject, outcome)| (subject, outcome)).collect()
    }

    fn stop_lego(&mut self) {
        let Outside { now_ms, jobs, stopped_legos, .. } = &mut *self.lock().unwrap();
        // Only lego takes this long.
        for job in jobs.iter_mut().filter(|job| job.0 > *now_ms + 3 * SECOND) {
            job.0 = *now_ms;
            job.2 = JobOutcome::Failed(JobFailure::new(OrderCause::DnsProvider, "stopped"));
            *stopped_legos += 1;
        }
    }

    fn has_ended(&self) -> bool {
        let outside = self.lock().unwrap();
        outside.jobs.iter().any(|job| job.0 <= outside.now_ms)
    }
}
