//! The jobs that the controller gives its runner, and their outcomes.

use crate::records;
use skep_base::codec::digest128;
use skep_base::types::Timestamp;
use skep_base::types::workload::https::HttpsSettings;
use skep_base::types::workload::https::certificate::{
    AccountKey, AcmeAccount, Certificate, ExternalAccount, OrderCause, PlacedOrder, PrivateRoot,
};
use skep_base::types::workload::https::dns::DnsSettings;
use skep_consensus::store::State;

/// Runs jobs in the background. No method blocks, and each job that is started yields exactly one outcome.
pub trait Runner: Send {
    fn start(&mut self, subject: Subject, job: Job);

    /// Returns the outcomes of the jobs that have ended since the last call.
    fn take_ended(&mut self) -> Vec<(Subject, JobOutcome)>;

    /// Whether [`Self::take_ended`] would return anything.
    fn has_ended(&self) -> bool;

    /// Makes each [`Job::OrderByDns`] that is under way fail soon.
    fn stop_lego(&mut self);
}

/// What a job is about. Each subject has at most one job under way.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    Root,
    Account,
    Host(String),
}

/// A step that needs the network or random numbers. A job makes a few requests at most, and never waits for the
/// authority to make progress. The exception is [`Job::OrderByDns`].
#[derive(Clone, Debug)]
pub enum Job {
    /// Generates the private root.
    CreateRoot,
    /// Generates a new private root. The old one goes on signing for `overlap_ms`.
    RotateRoot { root: PrivateRoot, overlap_ms: u64 },
    /// Signs a certificate for a private name.
    Sign { root: PrivateRoot, host: String },
    /// Generates the key of a new ACME account.
    CreateAccount,
    /// Creates the account at the authority, or finds it and sets its contact.
    Register { authority: Authority, account: AcmeAccount },
    /// Generates the key that will replace the account's key.
    CreateNextKey,
    /// Gives the account the key `next`, unless the authority has it already.
    ChangeKey { authority: Authority, account: AcmeAccount, next: AccountKey },
    /// Fetches a made-up challenge from the host, to test that the authority would reach an entry node.
    Check { host: String, thumbprint: String },
    /// Asks the authority when the first certificate of `chain` should be renewed.
    AskRenewal { authority: Authority, chain: String },
    /// Places a new order at the authority. `replaced` is the chain of the host's present certificate from there.
    Place { authority: Authority, account: AcmeAccount, host: String, replaced: Option<String> },
    /// Takes an order as far as it goes without waiting. `is_answered` says that its validation was already requested.
    Advance { authority: Authority, account: AcmeAccount, host: String, order: PlacedOrder, is_answered: bool },
    /// Has lego do a whole order with DNS-01, which may take minutes.
    OrderByDns(Box<DnsOrder>),
}

/// What lego needs for an order.
#[derive(Clone, Debug)]
pub struct DnsOrder {
    pub host: String,
    /// The directory of the ACME server.
    pub acme_url: String,
    /// Additional roots for the server's TLS certificate, in PEM.
    pub roots: Option<String>,
    /// An account that is registered with that server.
    pub account: AcmeAccount,
    pub settings: DnsSettings,
}

/// The result of a [`Job`].
#[derive(Clone, Debug)]
pub enum JobOutcome {
    Root(PrivateRoot),
    Account(AcmeAccount),
    NextKey(AccountKey),
    KeyChange(KeyChange),
    /// The check has ended. `None` means that it has succeeded.
    Checked(Option<JobFailure>),
    /// The request for renewal information has ended. `Ok(None)` means that the authority offers none.
    Advised(Result<Option<RenewalWindow>, JobFailure>),
    Placed(PlacedOrder),
    /// The authority is still working on the order.
    Pending {
        retry_after_ms: Option<u64>,
    },
    Issued(Certificate),
    Failed(JobFailure),
}

/// The period in which the authority wants a certificate renewed.
#[derive(Clone, Debug)]
pub struct RenewalWindow {
    pub start: Timestamp,
    pub end: Timestamp,
    pub explanation_url: Option<String>,
    /// When the authority wants to be asked again.
    pub retry_after_ms: Option<u64>,
}

/// Says which key the authority holds after [`Job::ChangeKey`]. If that is not known, the job fails instead.
#[derive(Clone, Debug)]
pub enum KeyChange {
    /// The account has the new key.
    Done,
    /// The authority knows neither key, so the new one needs an account of its own.
    NoAccount,
    /// The account keeps the old key.
    Refused(JobFailure),
}

/// Why a job has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobFailure {
    pub cause: OrderCause,
    pub detail: String,
    /// The least pause before the next attempt, usually from the authority's `Retry-After`.
    pub retry_after_ms: Option<u64>,
    pub loss: Loss,
}

/// Says what a failure has made unusable, and so where the next attempt must begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The next attempt can go on where this one has failed.
    Nothing,
    /// The authority says that the order is unknown or not ready. The order is given up only if this keeps happening,
    /// because Let's Encrypt reads from replicas that may lag.
    Doubt,
    /// The order is lost.
    Order,
    /// The order is lost. The failure also counts towards the authority's limit of failed validations.
    Validation,
    /// The order is lost, and the account must be registered again.
    Registration,
}

impl JobFailure {
    pub fn new(cause: OrderCause, detail: impl Into<String>) -> Self {
        Self { cause, detail: detail.into(), retry_after_ms: None, loss: Loss::Nothing }
    }

    pub fn losing(self, loss: Loss) -> Self {
        Self { loss, ..self }
    }
}

/// The ACME server that the swarm uses, and the contact that it gives there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Authority {
    pub url: String,
    /// The contact. It is empty if the account has none.
    pub email: String,
    /// Additional roots for the server's TLS certificate, in PEM.
    pub roots: Option<String>,
    /// The external account that the swarm has at this server.
    pub binding: Option<ExternalAccount>,
}

impl Authority {
    /// Returns `None` if the terms of service are not accepted, because nothing is ordered then.
    pub fn of(state: &State, settings: &HttpsSettings) -> Option<Self> {
        if !settings.uses_authority() {
            return None;
        }
        let url = settings.directory_url().to_owned();
        let binding = records::get(state, &url);
        Some(Self { url, email: settings.email.clone().unwrap_or_default(), roots: settings.acme_ca.clone(), binding })
    }

    /// Returns a digest of these settings. An order stores it, to notice when they change.
    pub fn digest(&self) -> String {
        let text = format!("{} {} {}", self.url, self.email, self.roots.as_deref().unwrap_or_default());
        let mut parts = vec![text.as_bytes()];
        if let Some(binding) = &self.binding {
            parts.extend([binding.key_id.as_bytes(), binding.hmac_key.0.as_slice()]);
        }
        format!("{:032x}", digest128(&parts))
    }
}
