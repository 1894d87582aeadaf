//! The rules for receivers, deliveries and silences: who may read and write them, and which values are valid.

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::endpoint::{Endpoint, MAIL_HINT};
use super::mail::{Account, Security};
use crate::records::{Limit, Rules};
use skep_base::sys::time::wall_ms;
use skep_base::types::access::Permission;
use skep_base::types::object::Sensitive;
use skep_base::types::receiver::{Delivery, Format, Receiver, Silence};
use skep_base::types::{Code, Status};
use skep_consensus::store::State;

pub const MAX_ROOTS_BYTES: usize = 32 << 10;

impl Rules for Receiver {
    const NOUN: &'static str = "receiver";
    const LIMIT: Limit = Limit { count: MAX_RECEIVERS, bytes: 64 << 10, hint: "`skep alert rm` removes one" };
    const READ: Permission = Permission::Observe;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { name, id, format, url: _, roots: _, swarm_name, tests, least_impact, wants_deploys } = self;
        // Hide the root certificates as well as the URL. A self-signed certificate would reveal the receiver's host.
        Self {
            name,
            id,
            format,
            url: Sensitive::default(),
            roots: None,
            swarm_name,
            tests,
            least_impact,
            wants_deploys,
        }
    }

    fn check_write(_: &State, _: Option<&Self>, new: Option<&Self>) -> Result<(), Status> {
        let Some(receiver) = new else { return Ok(()) };
        check_receiver(receiver)
    }
}

impl Rules for Delivery {
    const NOUN: &'static str = "delivery record";
    const LIMIT: Limit = Limit { count: MAX_RECEIVERS, bytes: 512 << 10, hint: "`skep alert rm` removes a receiver" };
    const READ: Permission = Permission::Observe;
    const WRITE: Permission = Permission::Administer;

    fn redacted(mut self) -> Self {
        let Self {
            receiver: _,
            receiver_id: _,
            entries,
            dropped: _,
            last_success: _,
            failure: _,
            tested: _,
            test_failure: _,
            deploys,
            refused: _,
            deferred,
        } = &mut self;
        // A reader may not be allowed to know of all stacks.
        *deploys = None;
        deferred.clear();
        for entry in entries {
            entry.alert.detail.clear();
        }
        self
    }
}

impl Rules for Silence {
    const NOUN: &'static str = "silence";
    const LIMIT: Limit = Limit { count: 100, bytes: 1 << 10, hint: "`skep alert unsilence` ends one" };
    const READ: Permission = Permission::Observe;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { scope: _, until: _ } = &self;
        self
    }

    fn check_write(_: &State, _: Option<&Self>, new: Option<&Self>) -> Result<(), Status> {
        let Some(silence) = new else { return Ok(()) };

        let hint = "compare the clocks of this machine and the leader";
        let left_ms = silence.until.0.saturating_sub(wall_ms());
        if left_ms == 0 {
            return Err(invalid("it would be over already", hint));
        }
        if left_ms > Self::LONGEST_MS + CLOCK_TOLERANCE_MS {
            return Err(invalid("a silence lasts at most 30 days", hint));
        }
        Ok(())
    }
}

/// Checks the name of a receiver.
/// The error does not quote `name`, which may be a secret URL typed in the wrong place.
pub fn check_name(name: &str) -> Result<(), Status> {
    if !is_name(name, "._-") {
        return Err(invalid("a receiver's name has up to 63 letters, digits, `.`, `_` and `-`", ""));
    }
    Ok(())
}

/// Checks the name, the URL and the options of a receiver. The client and the leader both call it.
pub fn check_receiver(receiver: &Receiver) -> Result<(), Status> {
    check_name(&receiver.name)?;
    let endpoint = Endpoint::parse(&receiver.url)?;
    check_format(receiver, &endpoint)?;
    if receiver.swarm_name.as_ref().is_some_and(|name| !is_name(name, "._- ")) {
        return Err(invalid("--swarm-name has up to 63 ASCII letters, digits, spaces, `.`, `_` and `-`", ""));
    }
    match &receiver.roots {
        Some(pem) => check_roots(pem, &endpoint),
        None => Ok(()),
    }
}

/// Checks that the file of `--ca` holds only usable certificates, and that the URL uses TLS.
fn check_roots(pem: &str, endpoint: &Endpoint) -> Result<(), Status> {
    if endpoint.is_plain() {
        return Err(invalid("--ca has no effect on an http:// URL", "use https://"));
    }
    let hint = "give a PEM file with only the root certificate of the receiver";
    if pem.contains("PRIVATE KEY") {
        return Err(invalid("--ca: the file holds a private key", hint));
    }
    let roots: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let (usable, damaged) = RootCertStore::empty().add_parsable_certificates(roots.unwrap_or_default());
    if usable == 0 || damaged > 0 {
        return Err(invalid("--ca: the file holds no certificate, or a damaged one", hint));
    }
    Ok(())
}

/// Checks that the URL and the options suit the receiver's format.
fn check_format(receiver: &Receiver, endpoint: &Endpoint) -> Result<(), Status> {
    let path = endpoint.uri.path().to_ascii_lowercase();
    match receiver.format {
        Format::Email if !endpoint.is_mail() => Err(invalid("e-mail needs an smtp:// or smtps:// URL", MAIL_HINT)),
        Format::Email => match Account::of(endpoint)?.security {
            Security::Off if receiver.roots.is_some() => {
                Err(invalid("--ca has no effect with tls=off", "leave one out"))
            }
            _ => Ok(()),
        },
        _ if endpoint.is_mail() => Err(invalid("a mail server takes only the type email", "leave out --type")),
        Format::Ntfy if path == "/" => Err(invalid("the URL names no topic", "write it like https://ntfy.sh/TOPIC")),
        Format::Gotify if !path.ends_with("/message") || !endpoint.has_parameter("token") => Err(invalid(
            "Gotify needs /message and a token in the URL",
            "write it like 'https://HOST/message?token=TOKEN'",
        )),
        Format::Telegram if !path.ends_with("/sendmessage") || !endpoint.has_parameter("chat_id") => Err(invalid(
            "Telegram needs /sendMessage and a chat in the URL",
            "write it like 'https://api.telegram.org/botTOKEN/sendMessage?chat_id=ID'",
        )),
        Format::Heartbeat if receiver.wants_deploys => {
            Err(invalid("a heartbeat gets no messages, so --deploys has no effect", "leave it out"))
        }
        Format::Heartbeat if receiver.least_impact.is_some() => {
            Err(invalid("a heartbeat gets no alerts, so --impact has no effect", "leave it out"))
        }
        _ => Ok(()),
    }
}

/// Returns whether `name` is valid: up to 63 bytes of letters, digits and `punctuation`, with no punctuation first.
fn is_name(name: &str, punctuation: &str) -> bool {
    name.len() <= 63
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || punctuation.contains(c))
}

fn invalid(message: &str, hint: &str) -> Status {
    Status::new(Code::InvalidArgument, message).with_hint(hint)
}

const MAX_RECEIVERS: usize = 16;
/// How far the client's clock may be ahead of the leader's.
/// This matters because the client computes when a silence ends.
const CLOCK_TOLERANCE_MS: u64 = 3_600_000;
