//! Runs each job on a thread of its own. The controller limits how many run at once.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::acme::{self, AcmeClient};
use super::check::{Ports, check};
use super::jobs::{Authority, Job, JobFailure, JobOutcome, Runner, Subject};
use super::lego;
use crate::controller::JobThreads;
use skep_base::outbound::proxy::Proxies;
use skep_base::pki::site;
use skep_base::sys::entropy::OsEntropy;
use skep_base::sys::metrics::Gauge;
use skep_base::sys::mutex::lock;
use skep_base::sys::time::{Instant, monotonic, wall_ms};
use skep_base::types::Timestamp;
use skep_base::types::workload::https::certificate::OrderCause;

/// The runner for one term of leadership. A job that outlasts the term runs to its end, and its outcome is dropped.
/// Only lego is stopped, because it would remove the DNS record that the new leader has set.
pub struct CertificateRunner {
    threads: JobThreads<Subject, JobOutcome>,
    shared: Arc<JobContext>,
}

/// What the threads of all jobs use.
struct JobContext {
    /// The client of the present ACME server, and when it was made. Jobs share its connections, directory and nonces.
    client: Mutex<Option<(Arc<AcmeClient>, Instant)>>,
    /// Reads the machine's present proxy settings.
    proxies: fn() -> Proxies,
    /// The number of jobs that have started and not ended.
    running: Gauge,
    /// Counts the requests to stop lego. A lego stops when the count differs from that at the start of its job.
    lego_stops: AtomicU64,
}

impl CertificateRunner {
    /// Creates a runner that calls `wake` whenever a job ends. `wake` must not keep the controllers' thread alive.
    pub fn new(wake: impl Fn() + Send + Sync + 'static, proxies: fn() -> Proxies, running: Gauge) -> Self {
        let shared = JobContext { client: Mutex::default(), proxies, running, lego_stops: AtomicU64::new(0) };
        Self { threads: JobThreads::new("certificate", wake), shared: Arc::new(shared) }
    }
}

impl Runner for CertificateRunner {
    fn start(&mut self, subject: Subject, job: Job) {
        let shared = self.shared.clone();
        self.shared.running.add(1);
        let lego_stops = self.shared.lego_stops.load(Ordering::Relaxed);
        let run = move || {
            let outcome = shared.perform(job, lego_stops).unwrap_or_else(JobOutcome::Failed);
            shared.running.sub(1);
            outcome
        };
        if let Err(error) = self.threads.spawn(subject.clone(), run) {
            self.shared.running.sub(1);
            let failure = other(format!("the leader cannot start a thread: {error}"));
            self.threads.report(subject, JobOutcome::Failed(failure));
        }
    }

    fn take_ended(&mut self) -> Vec<(Subject, JobOutcome)> {
        self.threads.take_events()
    }

    fn has_ended(&self) -> bool {
        self.threads.has_events()
    }

    fn stop_lego(&mut self) {
        self.shared.lego_stops.fetch_add(1, Ordering::Relaxed);
    }
}

impl Drop for CertificateRunner {
    fn drop(&mut self) {
        self.stop_lego();
    }
}

impl JobContext {
    /// Does a job. `lego_stops` is the value that [`Self::lego_stops`] had when the job was started.
    fn perform(&self, job: Job, lego_stops: u64) -> Result<JobOutcome, JobFailure> {
        let now = Timestamp(wall_ms());
        Ok(match job {
            Job::CreateRoot => JobOutcome::Root(site::generate_root(now, &mut OsEntropy).map_err(other)?),
            Job::RotateRoot { root, overlap_ms } => {
                JobOutcome::Root(site::rotate_root(&root, overlap_ms, now, &mut OsEntropy)?)
            }
            Job::Sign { root, host } => JobOutcome::Issued(
                site::sign(&root, &host, now, &mut OsEntropy).map_err(|status| other(status.message))?,
            ),
            Job::OrderByDns(order) => {
                let must_stop = || self.lego_stops.load(Ordering::Relaxed) != lego_stops;
                JobOutcome::Issued(lego::obtain(&order, &(self.proxies)(), &must_stop)?)
            }
            Job::CreateAccount => JobOutcome::Account(acme::new_account()?),
            Job::CreateNextKey => JobOutcome::NextKey(acme::new_key()?),
            Job::ChangeKey { authority, account, next } => {
                JobOutcome::KeyChange(self.client(authority).change_key(&account, &next, now)?)
            }
            Job::Check { host, thumbprint } => JobOutcome::Checked(check(&host, Ports::STANDARD, &thumbprint).err()),
            Job::Register { authority, account } => JobOutcome::Account(self.client(authority).register(account)?),
            Job::AskRenewal { authority, chain } => JobOutcome::Advised(self.client(authority).renewal_window(&chain)),
            Job::Place { authority, account, host, replaced } => {
                JobOutcome::Placed(self.client(authority).place(&account, &host, replaced.as_deref())?)
            }
            Job::Advance { authority, account, host, order, is_answered } => {
                self.client(authority).advance(&account, &host, &order, is_answered)?
            }
        })
    }

    /// Returns the client for this authority. The last one is reused unless it is old, or the settings have changed.
    fn client(&self, authority: Authority) -> Arc<AcmeClient> {
        let mut cached_client = lock(&self.client);
        if let Some((client, made_at)) = cached_client.as_ref()
            && monotonic() < *made_at + CLIENT_LIFETIME
            && client.authority == authority
        {
            return client.clone();
        }
        let client = Arc::new(AcmeClient::new(authority, self.proxies));
        *cached_client = Some((client.clone(), monotonic()));
        client
    }
}

fn other(why: impl ToString) -> JobFailure {
    JobFailure::new(OrderCause::Other, why.to_string())
}

/// How long a client is reused. The next one reads the directory again, which may have gained or changed a URL.
const CLIENT_LIFETIME: Duration = Duration::from_secs(3600);
