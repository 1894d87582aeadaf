//! Says who may read and write the records of certificates, and which nodes receive them.

use crate::https::{is_entry, settings};
use crate::records::{self, Limit, NodeFilter, Rules};
use skep_base::pki::site;
use skep_base::sys::time::wall_ms;
use skep_base::types::access::Permission;
use skep_base::types::object::Sensitive;
use skep_base::types::record::Record as _;
use skep_base::types::workload::backup::Standby;
use skep_base::types::workload::https::HttpsSettings;
use skep_base::types::workload::https::certificate::{
    AccountKey, AcmeAccount, Certificate, FormerRoot, KeyRotation, Order, PlacedOrder, PrivateRoot, Source,
};
use skep_base::types::workload::https::renewal::{FormerCertificates, RenewalAdvice};
use skep_base::types::{Code, Status, Timestamp};
use skep_consensus::store::State;

impl Rules for Certificate {
    const NOUN: &'static str = "certificate";
    const LIMIT: Limit =
        Limit { count: MAX_HOSTS, bytes: 64 << 10, hint: "`skep cert ls` lists them, and `skep cert rm` removes one" };
    const READ: Permission = Permission::Observe;
    const WRITE: Permission = Permission::Administer;
    const RECEIVERS: Option<NodeFilter> = Some(|state, node| settings(state).is_some_and(|it| is_entry(&it, node)));
    const DEPENDS_ON: &'static [&'static str] = &[HttpsSettings::KIND];

    fn redacted(self) -> Self {
        let Self {
            name: _,
            hosts: _,
            source: _,
            chain: _,
            private_key: _,
            issuer: _,
            not_before: _,
            not_after: _,
            acme_url: _,
            root_epoch: _,
            is_untrusted: _,
            is_for_front: _,
        } = &self;
        Self { private_key: Sensitive::default(), ..self }
    }

    /// Rebuilds a user's certificate from only its name, marks, chain and key. The PEM is encoded anew, because HAProxy would
    /// read any text after a blank line as commands.
    fn normalized(self) -> Result<Self, Status> {
        let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"._-".contains(&byte);
        let is_valid_name =
            (1..=253).contains(&self.name.len()) && self.name.bytes().all(is_allowed) && !self.name.starts_with('-');
        if !is_valid_name {
            let hint = "use lower-case letters, digits, `.`, `_` and `-`";
            return Err(invalid(format!("{:.80?} is not a name for a certificate", self.name)).with_hint(hint));
        }
        if self.chain.len() + self.private_key.0.len() > Self::LIMIT.bytes {
            return Err(invalid(format!("the chain and its key have more than {} bytes", Self::LIMIT.bytes)));
        }
        let certificate = site::from_chain(&self.chain, &self.private_key, Timestamp(wall_ms()))?;
        Ok(Self {
            name: self.name,
            source: Source::Own,
            is_untrusted: self.is_untrusted,
            is_for_front: self.is_for_front,
            ..certificate
        })
    }

    /// Refuses a certificate that has expired, or that would leave a site without a valid certificate.
    fn check_write(_: &State, old: Option<&Self>, new: Option<&Self>) -> Result<(), Status> {
        let Some(new) = new else { return Ok(()) };
        let now = Timestamp(wall_ms());
        if new.not_after <= now {
            return Err(invalid(format!("the certificate expired at {}", new.not_after)).with_hint("get a new one"));
        }
        let is_not_yet_valid = new.not_before.0 > now.0 + CLOCK_TOLERANCE_MS;
        let replaces_valid_certificate = old.is_some_and(|old| old.is_valid(now));
        if is_not_yet_valid && replaces_valid_certificate {
            let message = format!("it would replace a valid certificate, and is valid only from {}", new.not_before);
            return Err(invalid(message).with_hint("add it then, or now under another --name"));
        }
        Ok(())
    }
}

impl Rules for Order {
    const NOUN: &'static str = "certificate order";
    const LIMIT: Limit = Limit { count: MAX_HOSTS, bytes: 16 << 10, hint: "remove the routes that get no certificate" };
    const READ: Permission = Permission::Observe;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { host, failures, failure, retry_at, verdict, failed_validations, settings_digest, placed } = self;
        let placed = placed.map(|PlacedOrder { url, private_key: _, doubts, failing_since }| PlacedOrder {
            url,
            private_key: Sensitive::default(),
            doubts,
            failing_since,
        });
        Self { host, failures, failure, retry_at, verdict, failed_validations, settings_digest, placed }
    }

    /// Allows a client only one change: ending the back-off.
    fn check_write(_: &State, old: Option<&Self>, new: Option<&Self>) -> Result<(), Status> {
        if let (Some(old), Some(new)) = (old, new)
            && *new == (Self { retry_at: None, ..old.clone() })
        {
            return Ok(());
        }
        Err(invalid("only the leader changes an order".to_owned()).with_hint("use `skep cert retry HOST`"))
    }
}

impl Rules for FormerCertificates {
    const NOUN: &'static str = "former certificate";
    const LIMIT: Limit = Limit { count: MAX_HOSTS, bytes: 256 << 10, hint: "they are removed when they expire" };
    const READ: Permission = Permission::Observe;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { host, certificates } = self;
        Self { host, certificates: certificates.into_iter().map(Certificate::redacted).collect() }
    }

    /// Allows a client only to remove the certificates.
    fn check_write(_: &State, _: Option<&Self>, new: Option<&Self>) -> Result<(), Status> {
        match new {
            None => Ok(()),
            Some(_) => Err(invalid("only the leader keeps former certificates".to_owned())),
        }
    }
}

impl Rules for RenewalAdvice {
    const NOUN: &'static str = "renewal time";
    const LIMIT: Limit = Limit { count: MAX_HOSTS, bytes: 16 << 10, hint: "`skep cert rm` removes a certificate" };
    const READ: Permission = Permission::Observe;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { host: _, acme_url: _, not_after: _, renew_at: _, explanation_url: _, failure: _ } = &self;
        self
    }
}

impl Rules for AcmeAccount {
    const NOUN: &'static str = "ACME account";
    const LIMIT: Limit = Limit { count: 1, bytes: 16 << 10, hint: "use an ACME server with a shorter URL" };
    const READ: Permission = Permission::Read;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { thumbprint, private_key: _, registration, rotation, rotation_failure, rotated_at } = self;
        let hide = |AccountKey { thumbprint, private_key: _ }| AccountKey { thumbprint, ..AccountKey::default() };
        let rotation = rotation.map(|KeyRotation { next }| KeyRotation { next: next.map(hide) });
        Self { thumbprint, private_key: Sensitive::default(), registration, rotation, rotation_failure, rotated_at }
    }

    /// Allows a client only one change: asking for a new key.
    fn check_write(state: &State, old: Option<&Self>, new: Option<&Self>) -> Result<(), Status> {
        // A client may write only the stored account with a rotation request added, and only if no rotation is running.
        let is_rotation_request = match (old, new) {
            (Some(old), Some(new)) if old.rotation.is_none() => {
                let mut allowed_account = old.clone();
                allowed_account.request_rotation();
                *new == allowed_account
            }
            _ => false,
        };
        if !is_rotation_request {
            let status = invalid("only the leader changes the ACME account".to_owned());
            return Err(status.with_hint("use `skep cert account --rotate`"));
        }
        check_rotation(state)?;
        if settings(state).is_none_or(|settings| !settings.uses_authority()) {
            return Err(Status::new(Code::FailedPrecondition, "the swarm uses no ACME server now")
                .with_hint("run `skep https enable --email ADDRESS` first"));
        }
        Ok(())
    }
}

impl Rules for PrivateRoot {
    const NOUN: &'static str = "private root";
    const LIMIT: Limit = Limit { count: 1, bytes: 16 << 10, hint: "`skep cert root` prints it" };
    const READ: Permission = Permission::Observe;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { certificate, private_key: _, epoch, former, requested_overlap_ms } = self;
        let former = former.map(|FormerRoot { certificate, private_key: _, cross_signed, until }| FormerRoot {
            certificate,
            private_key: Sensitive::default(),
            cross_signed,
            until,
        });
        Self { certificate, private_key: Sensitive::default(), epoch, former, requested_overlap_ms }
    }

    /// Allows a client only one change: asking for a new root.
    fn check_write(state: &State, old: Option<&Self>, new: Option<&Self>) -> Result<(), Status> {
        let only_leader = || {
            invalid("only the leader changes the private root".to_owned()).with_hint("use `skep cert root --rotate`")
        };
        let (Some(old), Some(new)) = (old, new) else { return Err(only_leader()) };
        let overlap_ms = new.requested_overlap_ms.ok_or_else(only_leader)?;
        let allowed_root = Self { requested_overlap_ms: Some(overlap_ms), ..old.clone() };
        if *new != allowed_root {
            return Err(only_leader());
        }
        check_rotation(state)?;
        if overlap_ms > Self::MAX_OVERLAP_MS {
            return Err(invalid("an overlap is at most 3650d".to_owned()).with_hint("give a shorter --overlap"));
        }
        if old.requested_overlap_ms.is_some() {
            return Err(Status::new(Code::FailedPrecondition, "another rotation is under way")
                .with_hint("run the command again in a moment"));
        }
        // While the overlap of the last rotation lasts, only an emergency rotation without an overlap is allowed.
        if let Some(former) = &old.former
            && overlap_ms > 0
        {
            let why = format!("clients may rely on the root before the last rotation until {}", former.until);
            return Err(Status::new(Code::FailedPrecondition, why)
                .with_hint("wait until then; if a key has leaked, `--overlap 0s` ends both roots now"));
        }
        Ok(())
    }
}

/// Checks that the swarm can rotate its private root or its account's key now.
fn check_rotation(state: &State) -> Result<(), Status> {
    // A swarm on standby may be a restore drill, which shares its ACME account with the real swarm.
    if records::get::<Standby>(state, Standby::KEY).is_some() {
        return Err(Status::new(Code::FailedPrecondition, "this swarm was restored from a backup, and is on standby")
            .with_hint("`skep backup resume` ends that, unless it is a drill"));
    }
    Ok(())
}

fn invalid(message: String) -> Status {
    Status::new(Code::InvalidArgument, message)
}

const MAX_HOSTS: usize = 5000;
/// How far in the future a certificate may begin. An authority's clock may be ahead of the leader's.
const CLOCK_TOLERANCE_MS: u64 = 300_000;
