//! Decides the next step for one host.

use super::advice::{self, Polling};
use super::{Issuer, JobClass, dns, former};
use crate::controller::{Batch, Clock};
use crate::https::certificates::backoff;
use crate::https::certificates::jobs::{Authority, DnsOrder, Job, JobFailure, JobOutcome, Subject};
use crate::https::dns::settings_version;
use crate::records::{self, Rules, Writer};
use skep_base::types::workload::https::HttpsSettings;
use skep_base::types::workload::https::certificate::{
    AcmeAccount, Certificate, Order, OrderCause, PrivateRoot, is_private,
};
use skep_base::types::workload::https::dns::DnsSettings;
use skep_base::types::workload::https::renewal::{FormerCertificates, RenewalAdvice};
use skep_base::types::{Operation, Timestamp};
use skep_consensus::store::State;

/// The state of a host that is kept only in memory. A new leader does not need this state. All times are on the
/// controller's steady clock.
#[derive(Debug, Default)]
pub(super) struct HostProgress {
    pub next: Next,
    /// When the host was last reconciled.
    pub reconciled_ms: u64,
    /// The digest of the ACME settings at the start of the host's last job. If the settings have changed since then,
    /// the job's outcome is ignored, unless it is a new certificate.
    pub settings_digest: String,
    /// When the leader last checked that the host leads to an entry node. `None` means that a check is due now.
    pub checked_ms: Option<u64>,
    /// When the checks of the host began to fail. Failed checks are ignored for [`GRACE_MS`] after this time.
    pub check_failing_since_ms: Option<u64>,
    /// When the authority first answered that it is still working on the order.
    pub pending_ms: Option<u64>,
    /// No job begins before this time.
    pub paused_until_ms: u64,
    pub polling: Polling,
}

/// Says when a host is reconciled next. A change in the store or the end of a job can make the host due sooner.
#[derive(Debug, Default)]
pub(super) enum Next {
    /// Only an event makes the host due.
    #[default]
    OnEvent,
    /// The host is due at this time of the steady clock.
    At(u64),
    /// The host is due when this class of jobs has room.
    Queued(JobClass),
    /// The host waits for a job that works on the private root or the ACME account, and is due when that job ends.
    After(Subject),
}

/// What all hosts share in one pass of the controller.
pub(super) struct Pass<'a> {
    pub state: &'a State,
    pub batch: &'a mut Batch,
    /// The time on the steady clock.
    pub now_ms: u64,
    pub authority: Option<Authority>,
    pub account: Option<AcmeAccount>,
    pub root: Option<PrivateRoot>,
    /// The settings of DNS-01, if it is on.
    pub dns: Option<DnsSettings>,
    /// The time on the wall clock.
    pub wall: Timestamp,
    /// Whether HTTPS is on.
    is_on: bool,
    pub settings_digest: String,
    orders: Writer<'a, Order>,
    certificates: Writer<'a, Certificate>,
    advice: Writer<'a, RenewalAdvice>,
    former: Writer<'a, FormerCertificates>,
}

impl<'a> Pass<'a> {
    pub fn new(clock: &Clock, state: &'a State, settings: Option<&HttpsSettings>, batch: &'a mut Batch) -> Self {
        let authority = settings.and_then(|settings| Authority::of(state, settings));
        let mut settings_digest = authority.as_ref().map(Authority::digest).unwrap_or_default();
        if let Some(version) = settings_version(state) {
            settings_digest += &format!("+{version}");
        }
        Self {
            state,
            batch,
            now_ms: clock.now_ms(),
            account: records::get(state, AcmeAccount::KEY),
            root: records::get(state, PrivateRoot::KEY),
            wall: Timestamp(clock.wall_ms()),
            is_on: settings.is_some(),
            settings_digest,
            dns: records::get(state, DnsSettings::KEY),
            authority,
            orders: Writer::new(state),
            certificates: Writer::new(state),
            advice: Writer::new(state),
            former: Writer::new(state),
        }
    }

    /// Adds the write of a record to the batch.
    pub fn put<R: Rules>(&mut self, writer: &mut Writer<'_, R>, record: &R) -> Result<(), JobFailure> {
        self.push(writer.put(record))
    }

    /// Whether the private root has changed since the certificate was signed.
    fn is_outdated(&self, certificate: &Certificate) -> bool {
        self.root.as_ref().is_some_and(|root| certificate.predates(root))
    }

    /// Adds the operations of a write to the batch, or converts the store's refusal of the write into a failure.
    fn push(&mut self, operations: Result<Vec<Operation>, skep_base::types::Status>) -> Result<(), JobFailure> {
        let operations = operations.map_err(|status| JobFailure::new(OrderCause::Other, status.message))?;
        for operation in operations {
            self.batch.push(operation);
        }
        Ok(())
    }

    /// Adds the write of an order to the batch. If the store refuses the write, the host is tried again in an hour.
    fn put_order(&mut self, order: &Order) -> Next {
        let operations = self.orders.put(order);
        let Err(failure) = self.push(operations) else { return Next::OnEvent };
        warn!("cannot get a certificate for {}: {}", order.host, failure.detail);
        Next::At(self.now_ms + FULL_PAUSE_MS)
    }

    /// Adds the write of a host's certificate to the batch. A certificate of another authority is kept aside.
    pub fn put_certificate(&mut self, host: &str, certificate: &Certificate) -> Result<(), JobFailure> {
        let operations = self.certificates.put(certificate);
        self.push(operations)?;
        former::keep_replaced(host, certificate, self);
        Ok(())
    }

    /// Adds the write of a host's former certificates to the batch.
    pub fn put_former(&mut self, former: &FormerCertificates) -> Result<(), JobFailure> {
        let operations = self.former.put(former);
        self.push(operations)
    }

    /// Adds the write of a time of renewal to the batch.
    pub fn put_advice(&mut self, advice: &RenewalAdvice) -> Result<(), JobFailure> {
        let operations = self.advice.put(advice);
        self.push(operations)
    }

    /// Adds the removal of a record to the batch, if the record exists.
    pub fn remove<R: Rules>(&mut self, key: &str) -> Next {
        if let Some(operation) = records::remove::<R>(self.state, key) {
            self.batch.push(operation);
        }
        Next::OnEvent
    }

    /// Converts a time of the wall clock to the steady clock. A time in the past becomes now.
    pub fn steady(&self, time: Timestamp) -> u64 {
        self.now_ms.saturating_add(time.0.saturating_sub(self.wall.0))
    }

    /// Returns the order with which the host continues. That is normally the `stored` order.
    fn current_order(&self, host: &str, stored: Option<&Order>) -> Order {
        let new_order =
            Order { host: host.to_owned(), settings_digest: self.settings_digest.clone(), ..Order::default() };
        let mut order = match stored {
            None => new_order,
            Some(stored) if stored.settings_digest == self.settings_digest => stored.clone(),
            // The ACME settings have changed, so the order starts afresh. The times of failed validations are kept,
            // because they still count towards the authority's limit.
            Some(stored) => Order { failed_validations: stored.failed_validations.clone(), ..new_order },
        };
        // If the clock was set back, the order's times are moved back too.
        backoff::follow_clock(&mut order, self.wall);
        order
    }
}

impl Issuer {
    /// Applies the `outcome` of the host's last job, and takes the next step. Returns `None` if the host can be
    /// forgotten until a route names it.
    pub(super) fn reconcile_host(
        &mut self,
        host: &str,
        progress: &mut HostProgress,
        outcome: Option<&JobOutcome>,
        pass: &mut Pass<'_>,
    ) -> Option<Next> {
        let certificate = records::get::<Certificate>(pass.state, &Certificate::managed_name(host));
        let stored_order = records::get::<Order>(pass.state, host);
        let mut order = pass.current_order(host, stored_order.as_ref());
        let expires_at = certificate.as_ref().map(|certificate| certificate.not_after);

        // Apply the outcome of the last job.
        if let Some(outcome) = outcome {
            // A new certificate is stored even if the route or the settings have changed, because an authority limits
            // how many certificates it issues.
            if let JobOutcome::Issued(issued) = outcome {
                return Some(store(issued, order, expires_at, pass));
            }
            if let JobOutcome::Advised(answer) = outcome
                && let Some(certificate) = &certificate
                && advice::note_answer(host, certificate, answer, &mut progress.polling, pass)
            {
                return Some(Next::OnEvent);
            }
            // Any other outcome is dropped if the settings have changed while the job ran.
            if progress.settings_digest == pass.settings_digest {
                apply(outcome, &mut order, progress, expires_at, pass);
            }
        }

        // If no certificate is needed now, remove the order and wait.
        let is_wanted = self.wants_certificate(host, pass);
        let needed_at = match &certificate {
            Some(certificate) => due_at(certificate, pass),
            None => pass.wall,
        };
        if !is_wanted || needed_at > pass.wall {
            progress.checked_ms = None;
            if stored_order.is_some() {
                return Some(pass.remove::<Order>(host));
            }
            if former::remove_expired(host, pass) {
                return Some(Next::OnEvent);
            }
            if is_wanted && let Some(certificate) = &certificate {
                return Some(self.await_renewal(host, certificate, &mut progress.polling, pass));
            }
            // The authority's advice is removed after the host's last certificate.
            if certificate.is_none() && records::get::<RenewalAdvice>(pass.state, host).is_some() {
                return Some(pass.remove::<RenewalAdvice>(host));
            }
            return self.expire_unwanted(host, certificate.as_ref(), pass).or_else(|| former::await_expiry(host, pass));
        }

        // No order is needed if the swarm has gone back to an authority whose certificate is kept.
        if former::restore(host, pass) {
            return Some(Next::OnEvent);
        }

        // Commit the order before the next job starts, so that a new leader can continue the order.
        let must_write_order = match &stored_order {
            Some(stored_order) => *stored_order != order,
            // A private name is signed at once, so it gets a stored order only after a failure.
            None => !is_private(host) || order.failure.is_some(),
        };
        if must_write_order {
            return Some(pass.put_order(&order));
        }

        // The order is committed, so start the next job.
        progress.settings_digest.clone_from(&pass.settings_digest);
        Some(self.attempt(order, progress, pass))
    }

    /// Whether the leader should get and renew a certificate for the host. The host must have a route or be in
    /// `--wildcard`, and the private root or the authority must be able to sign its name. A valid certificate from the
    /// user, or a wildcard that the leader orders, makes another one unnecessary.
    fn wants_certificate(&self, host: &str, pass: &Pass<'_>) -> bool {
        let is_wildcard = host.starts_with('*');
        let authority_can_sign = pass.authority.is_some() && (!is_wildcard || pass.dns.is_some());
        let can_be_signed = is_private(host) || authority_can_sign;
        let has_user_certificate = self.own.values().any(|own| own.covers(host) && own.is_valid(pass.wall));
        let is_named = self.routed.contains_key(host) || pass.lists_wildcard(host);
        pass.is_on && is_named && can_be_signed && !has_user_certificate && !self.is_under_wildcard(host, pass)
    }

    /// Handles a host that needs no new certificate. Removes the leader's old `certificate` if nobody can use it.
    /// Returns when to look at the host again, or `None` if the host can be forgotten.
    fn expire_unwanted(&self, host: &str, certificate: Option<&Certificate>, pass: &mut Pass<'_>) -> Option<Next> {
        let now = pass.wall;
        let is_routed = self.routed.contains_key(host) || pass.lists_wildcard(host);

        // Look at the host again when a certificate from the user becomes valid or expires.
        let mut wake_times: Vec<Timestamp> = Vec::new();
        let mut has_user_certificate = false;
        for user_certificate in self.own.values() {
            if user_certificate.covers(host) && user_certificate.not_after > now {
                has_user_certificate = true;
                if user_certificate.not_before > now {
                    wake_times.push(user_certificate.not_before);
                } else {
                    wake_times.push(user_certificate.not_after);
                }
            }
        }

        // Remove the leader's certificate, or look at the host again when that certificate expires.
        if let Some(certificate) = certificate {
            let is_expired = certificate.not_after <= now;
            // A route with no other certificate keeps the expired certificate, so that browsers show the real error.
            let is_last_resort = is_routed && !has_user_certificate && !self.is_under_wildcard(host, pass);
            // A certificate from a former root is removed at once, because clients would refuse it.
            if pass.is_outdated(certificate) || (is_expired && !is_last_resort) {
                return Some(pass.remove::<Certificate>(&Certificate::managed_name(host)));
            }
            if !is_expired {
                wake_times.push(certificate.not_after);
            }
        }

        match wake_times.into_iter().min() {
            Some(first_wake_time) => Some(Next::At(pass.steady(first_wake_time))),
            None if is_routed => Some(Next::OnEvent),
            None => None,
        }
    }

    /// Starts the next job of a host that needs a certificate, or says how long the host waits.
    fn attempt(&mut self, order: Order, progress: &mut HostProgress, pass: &Pass<'_>) -> Next {
        let now_ms = pass.now_ms;
        if now_ms < progress.paused_until_ms {
            return Next::At(progress.paused_until_ms);
        }

        // Wait for the order's retry. If the host is rechecked during that wait, also wake for the next check.
        let retry_due_ms = order.retry_at.map_or(now_ms, |retry_at| pass.steady(retry_at));
        let check_due_ms = progress.checked_ms.map_or(now_ms, |checked_ms| checked_ms + CHECK_INTERVAL_MS);
        let is_rechecked = backoff::is_rechecked(&order);
        let wake_ms = if is_rechecked { retry_due_ms.min(check_due_ms) } else { retry_due_ms };
        if now_ms < wake_ms {
            return Next::At(wake_ms);
        }

        // Wait while the account's key is being replaced. The new key makes the last check of the host worthless.
        if let Some(next) = self.hold_for_account_key(&order, pass) {
            progress.checked_ms = None;
            return next;
        }

        // A private name is signed by the private root, and needs no authority.
        let host = order.host.clone();
        if is_private(&host) {
            return self.sign(host, pass);
        }
        // Without an authority, only the private root can sign.
        let Some(authority) = pass.authority.clone() else { return self.sign(host, pass) };

        // Create the account if there is none.
        let Some(account) = pass.account.clone() else {
            return self.wait_for(Subject::Account, JobClass::Signing, Job::CreateAccount);
        };

        // Before an order is placed, check that the host leads to an entry node.
        if order.placed.is_none() && check_due_ms <= now_ms && !host.starts_with('*') {
            let class = if is_rechecked { JobClass::Recheck } else { JobClass::Check };
            return self.start_or_queue(order.host, class, Job::Check { host, thumbprint: account.thumbprint });
        }

        // Register the account with the authority.
        if !self.is_registered(&account, &authority) {
            return self.wait_for(Subject::Account, JobClass::Authority, Job::Register { authority, account });
        }

        if let Some(settings) = &pass.dns
            && dns::is_next_by_dns(&order, pass.wall)
        {
            let Authority { url: acme_url, roots, .. } = authority;
            let job = DnsOrder { host, acme_url, roots, account, settings: settings.clone() };
            return self.start_or_queue(order.host, JobClass::Lego, Job::OrderByDns(Box::new(job)));
        }

        // Place the order, or advance it. If the authority is working on the order, the challenge was answered already.
        let is_answered = progress.pending_ms.is_some();
        let job = match order.placed {
            None => Job::Place { authority, account, replaced: advice::replaced_chain(&host, pass), host },
            Some(placed) => Job::Advance { authority, account, host, order: placed, is_answered },
        };
        self.start_or_queue(order.host, JobClass::Authority, job)
    }

    /// Starts the job that signs a certificate for the host with the private root. A missing root is created first.
    fn sign(&mut self, host: String, pass: &Pass<'_>) -> Next {
        match pass.root.clone() {
            Some(root) => self.start_or_queue(host.clone(), JobClass::Signing, Job::Sign { root, host }),
            None => self.wait_for(Subject::Root, JobClass::Signing, Job::CreateRoot),
        }
    }

    /// Whether this authority knows the account, with the present email address.
    fn is_registered(&self, account: &AcmeAccount, authority: &Authority) -> bool {
        let Some(registration) = &account.registration else { return false };
        !self.is_registration_lost && registration.acme_url == authority.url && registration.email == authority.email
    }

    /// Starts a host's job if its class is below its limit. Otherwise drops the job and queues the host.
    fn start_or_queue(&mut self, host: String, class: JobClass, job: Job) -> Next {
        if !self.has_room(class) {
            return Next::Queued(class);
        }
        self.start(Subject::Host(host), class, job);
        Next::OnEvent
    }

    /// Makes a host wait for a job that works on the private root or the ACME account. Starts the job if none runs.
    fn wait_for(&mut self, subject: Subject, class: JobClass, job: Job) -> Next {
        if !self.running.contains_key(&subject) {
            self.start(subject.clone(), class, job);
        }
        Next::After(subject)
    }
}

/// Returns the time at which a certificate must be replaced. Returns the current time if the swarm has changed its ACME
/// server or its private root since the certificate was issued.
fn due_at(certificate: &Certificate, pass: &Pass<'_>) -> Timestamp {
    let is_unfit = match &certificate.acme_url {
        // A certificate from an ACME server is unfit if the swarm now uses another server.
        Some(issuer_url) => pass.authority.as_ref().is_some_and(|authority| authority.url != *issuer_url),
        // A private certificate is unfit if it was signed while the clock was ahead, or if the root has changed.
        None => pass.wall < certificate.not_before || pass.is_outdated(certificate),
    };
    if is_unfit { pass.wall } else { advice::renew_at(certificate, pass) }
}

/// Writes a new certificate, and removes its order. `expires_at` is the expiry of the host's previous certificate.
fn store(issued: &Certificate, mut order: Order, expires_at: Option<Timestamp>, pass: &mut Pass<'_>) -> Next {
    if let Err(failure) = pass.put_certificate(&order.host, issued) {
        // The store has refused the certificate, so the order stays and records the failure.
        backoff::fail(&mut order, &failure, expires_at, pass.wall);
        return pass.put_order(&order);
    }
    if issued.renew_at() > pass.wall {
        return pass.remove::<Order>(&order.host);
    }

    // The new certificate is already due for renewal. This is recorded as a failure with a pause. Otherwise the leader
    // would order certificate after certificate, until the authority's rate limit is used up.
    let detail = format!(
        "the new certificate ends at {}, and is due for renewal already; check the leader's clock, which shows {}",
        issued.not_after, pass.wall
    );
    let retry_after_ms = Some(issued.lifetime_ms() / 30);
    let failure = JobFailure { retry_after_ms, ..JobFailure::new(OrderCause::Other, detail) };
    order.placed = None;
    backoff::fail(&mut order, &failure, None, pass.wall);
    pass.put_order(&order)
}

/// Updates the order and the host's progress with the outcome of a job.
fn apply(
    outcome: &JobOutcome,
    order: &mut Order,
    progress: &mut HostProgress,
    expires_at: Option<Timestamp>,
    pass: &Pass<'_>,
) {
    let now_ms = pass.now_ms;
    // Every outcome except `Pending` ends the wait for the authority, so the start of that wait is cleared here.
    let pending_since_ms = progress.pending_ms.take();
    match outcome {
        JobOutcome::Checked(fault) => apply_check(fault.as_ref(), order, progress, pass),
        JobOutcome::Placed(placed) => order.placed = Some(placed.clone()),
        JobOutcome::Pending { retry_after_ms } => {
            let pending_since_ms = pending_since_ms.unwrap_or(now_ms);
            if now_ms > pending_since_ms + PENDING_TIMEOUT_MS {
                let detail = "the authority has not finished the order in 15 minutes";
                backoff::fail(order, &JobFailure::new(OrderCause::Other, detail), expires_at, pass.wall);
                return;
            }
            // The longer the authority has taken, the less often the leader polls it.
            progress.pending_ms = Some(pending_since_ms);
            let waited_ms = now_ms - pending_since_ms;
            let pause_ms = (waited_ms / 4).max(retry_after_ms.unwrap_or(0));
            progress.paused_until_ms = now_ms + pause_ms.clamp(SHORTEST_POLL_MS, PENDING_TIMEOUT_MS);
        }
        JobOutcome::Failed(failure) => {
            backoff::fail(order, failure, expires_at, pass.wall);
            if pass.dns.is_some() {
                dns::skip_pause_after_http(order, pass.wall);
            }
        }
        // These outcomes are stored elsewhere.
        JobOutcome::Root(_)
        | JobOutcome::Account(_)
        | JobOutcome::NextKey(_)
        | JobOutcome::KeyChange(_)
        | JobOutcome::Advised(_)
        | JobOutcome::Issued(_) => {}
    }
}

/// Records whether the host leads to an entry node. `fault` is the failure of that check, or `None` after a success.
fn apply_check(fault: Option<&JobFailure>, order: &mut Order, progress: &mut HostProgress, pass: &Pass<'_>) {
    let now_ms = pass.now_ms;
    // For a short grace period, a failed check is only repeated. The entry nodes may not know the route or account yet.
    if fault.is_some() && order.failure.is_none() {
        let failing_since_ms = *progress.check_failing_since_ms.get_or_insert(now_ms);
        let grace_ends_ms = failing_since_ms + GRACE_MS;
        if now_ms < grace_ends_ms {
            let pause_ms = SHORTEST_POLL_MS + (now_ms - failing_since_ms) / 2;
            progress.paused_until_ms = grace_ends_ms.min(now_ms + pause_ms);
            return;
        }
    }

    progress.checked_ms = Some(now_ms);
    if fault.is_none() {
        progress.check_failing_since_ms = None;
    }
    backoff::judge(order, fault, pass.wall);
}

/// How long the leader waits before it checks again that a host leads to an entry node.
const CHECK_INTERVAL_MS: u64 = 20_000;
/// How long the first failures of a check are ignored.
const GRACE_MS: u64 = 3000;
const SHORTEST_POLL_MS: u64 = 250;
/// How long the authority may work on an order before the attempt fails.
const PENDING_TIMEOUT_MS: u64 = 15 * 60_000;
/// The pause after the store had no room for an order.
const FULL_PAUSE_MS: u64 = 3_600_000;
