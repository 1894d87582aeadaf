//! Judges the certificate of a host.

use super::Judge;
use skep_base::types::Timestamp;
use skep_base::types::duration::short_duration;
use skep_base::types::workload::https::certificate::{Certificate, OrderCause, Source, is_private, is_staging};
use skep_base::types::workload::https::dns::wildcard_over;
use skep_base::types::workload::https::renewal::RenewalAdvice;
use skep_base::types::workload::https::status::{Cause, Problem, Scope, Severity};

/// What keeps a host from getting a certificate.
struct Obstacle {
    cause: Cause,
    /// The reason, for people.
    why: String,
    hint: String,
}

impl Obstacle {
    /// Makes a problem whose text is `consequence`, followed by the reason.
    fn into_problem(self, severity: Severity, consequence: &str) -> Problem {
        new_problem(self.cause, severity, format!("{consequence}: {}", self.why), &self.hint)
    }
}

/// Returns what is wrong with the host's certificate, if anything. `served` is the certificate that entry nodes use.
pub(super) fn problem(judge: &Judge<'_>, host: &str, served: Option<&Certificate>) -> Option<Problem> {
    // While HTTPS is off, certificates are not judged, because every route already has the problem "HTTPS is off".
    judge.facts.settings.as_ref()?;
    let Some(certificate) = served else { return Some(missing(judge, host)) };

    for (node, report) in judge.serving() {
        if let Some(why) = report.refused_certificates.get(&certificate.name) {
            let text = format!("HAProxy on {node} refuses the certificate of {host}: {why}");
            return Some(new_problem(Cause::CertificateRefused, Severity::Error, text, REPLACE_HINT));
        }
    }
    if judge.facts.now < certificate.not_before {
        let text = format!("the certificate of {host} is not valid before {}", time(certificate.not_before));
        return Some(new_problem(Cause::CertificateInvalid, Severity::Error, text, "check the managers' clocks"));
    }
    issuer_or_expiry(judge, host, certificate)
}

/// Returns what is wrong with the issuer or the renewal of a certificate, whether a route or a task uses it.
pub(super) fn issuer_or_expiry(judge: &Judge<'_>, host: &str, certificate: &Certificate) -> Option<Problem> {
    match (staging(judge, host, certificate), expiry(judge, host, certificate)) {
        (Some(staging), Some(expiry)) if staging.severity > expiry.severity => Some(staging),
        (_, Some(expiry)) => Some(expiry),
        (Some(staging), None) => Some(staging),
        (None, None) => lacks_advice(judge, host, certificate),
    }
}

/// Returns a problem if the certificate is from a test server. That is an error if it has replaced a certificate that
/// would still work, and otherwise a warning, because a new site is often tried this way.
fn staging(judge: &Judge<'_>, host: &str, certificate: &Certificate) -> Option<Problem> {
    if !certificate.is_from_staging() {
        return None;
    }
    let formers = judge.facts.former_certificates.covering(host);
    let was_trusted = formers.iter().any(|former| former.is_valid(judge.facts.now) && !former.is_from_staging());
    let severity = if was_trusted { Severity::Error } else { Severity::Warning };
    let text = format!("the certificate of {host} is from a staging server, so browsers refuse it");
    let hint = if is_staging(judge.facts.settings.as_ref()?.directory_url()) {
        "run `skep https enable --unset acme-url`, or give it the --acme-url of your authority"
    } else {
        "`skep cert ls` shows the order of its successor"
    };
    Some(new_problem(Cause::StagingCertificate, severity, text, hint))
}

/// Returns a warning if the leader has long been unable to ask the authority when to renew the certificate.
fn lacks_advice(judge: &Judge<'_>, host: &str, certificate: &Certificate) -> Option<Problem> {
    let failure = advice(judge, certificate)?.failure.as_ref()?;
    let text = format!(
        "the leader gets no renewal information for {host}, and would not notice a revocation ({})",
        failure.detail
    );
    let hint = match failure.cause {
        OrderCause::AuthorityUnreachable => explain(failure.cause, "").hint,
        _ => "see the authority's status page; the certificate is still renewed before it expires".to_owned(),
    };
    Some(new_problem(Cause::NoRenewalInfo, Severity::Warning, text, &hint))
}

fn advice<'a>(judge: &'a Judge<'_>, certificate: &Certificate) -> Option<&'a RenewalAdvice> {
    judge.facts.advice.get(certificate.hosts.first()?).filter(|advice| advice.concerns(certificate))
}

/// Returns a remark if the authority has asked for an unusually early renewal or has explained its window, and that
/// time has come. Authorities do so for a certificate that they have revoked, or are about to revoke.
fn recall(judge: &Judge<'_>, certificate: &Certificate) -> Option<String> {
    let advice = advice(judge, certificate)?;
    let renew_at = advice.renew_at?;
    // Let's Encrypt's usual window for short-lived certificates lies around the middle of their life.
    let is_early = renew_at.0 < certificate.not_before.0 + certificate.lifetime_ms() * 45 / 100;
    if judge.facts.now < renew_at || (!is_early && advice.explanation_url.is_none()) {
        return None;
    }
    let page = advice.explanation_url.as_ref().map(|url| format!(" (see {url})")).unwrap_or_default();
    Some(format!(", may be revoked because its authority wants it replaced now{page}"))
}

/// Returns what is wrong with the certificate of a host whose TLS ends at a proxy in front.
///
/// Such a host needs no certificate. But if it has one, the proxy may verify that, and would fail when it expires.
pub(super) fn problem_behind_front(judge: &Judge<'_>, host: &str, served: Option<&Certificate>) -> Option<Problem> {
    judge.facts.settings.as_ref()?;
    let certificate = served?;
    if certificate.source == Source::Own {
        return problem(judge, host, served);
    }

    // A certificate that skep still renews never has so little time left.
    let left_ms = certificate.not_after.0.saturating_sub(judge.facts.now.0);
    if left_ms > OWN_NOTICE_MS.min(certificate.lifetime_ms() / 4) {
        return None;
    }
    let text = format!("{host} has tls=front, so its certificate ends at {}", time(certificate.not_after));
    let hint = format!(
        "if your proxy verifies it, add another with `skep cert add`; otherwise run `skep cert rm '{}'`",
        certificate.name
    );
    Some(new_problem(Cause::ExpiresSoon, Severity::Warning, text, &hint))
}

/// Says why the host has no certificate.
pub(super) fn missing(judge: &Judge<'_>, host: &str) -> Problem {
    if let Some(obstacle) = obstacle(judge, host) {
        return obstacle.into_problem(Severity::Error, &format!("{host} has no certificate"));
    }
    let verb = if is_private(host) { "made" } else { "ordered" };
    new_problem(Cause::CertificatePending, Severity::Pending, format!("the certificate of {host} is being {verb}"), "")
}

/// Returns a problem if the certificate has expired, or will expire without being renewed.
fn expiry(judge: &Judge<'_>, host: &str, certificate: &Certificate) -> Option<Problem> {
    let left_ms = certificate.not_after.0.saturating_sub(judge.facts.now.0);
    let lifetime_ms = certificate.lifetime_ms();
    let (severity, what) = match left_ms {
        0 => (Severity::Error, format!("the certificate of {host} expired at {}", time(certificate.not_after))),
        _ => (Severity::Warning, format!("the certificate of {host} expires in {}", short_duration(left_ms))),
    };

    // The user must replace their own certificate, so the warning comes some time before the expiry.
    if certificate.source == Source::Own {
        let notice_ms = OWN_NOTICE_MS.min(lifetime_ms / 4);
        if left_ms > notice_ms {
            return None;
        }
        let cause = if left_ms == 0 { Cause::CertificateInvalid } else { Cause::ExpiresSoon };
        return Some(new_problem(cause, severity, format!("{what}, and skep does not renew it"), REPLACE_HINT));
    }

    // An obstacle to the renewal is reported once the renewal has begun. A missing email address is reported at once.
    if let Some(obstacle) = obstacle(judge, host) {
        // A renewal begins when a third of the lifetime is left, or earlier if the host or its wildcard has an order.
        let orders = &judge.facts.orders;
        let has_order = orders.contains_key(host) || certificate.hosts.iter().any(|name| orders.contains_key(name));
        let is_renewing = left_ms <= lifetime_ms / 3 || has_order;
        if !is_renewing && obstacle.cause != Cause::NoEmail {
            return None;
        }
        let recall = recall(judge, certificate).unwrap_or_default();
        return Some(obstacle.into_problem(severity, &format!("{what}{recall}, and is not renewed")));
    }

    // Without a known obstacle, the renewal counts as overdue when only a sixth of the lifetime is left.
    if left_ms > lifetime_ms / 6 {
        return None;
    }
    let text = format!("{what}, and its renewal is overdue");
    Some(new_problem(Cause::NotRenewed, severity, text, "see the log of the leader"))
}

/// Returns why the leader cannot get a certificate for the host: the settings do not allow it, or its order has failed.
fn obstacle(judge: &Judge<'_>, host: &str) -> Option<Obstacle> {
    let facts = &judge.facts;
    let settings = facts.settings.as_ref()?;
    if !is_private(host) && host.starts_with("*.") && !facts.has_dns_provider {
        return Some(Obstacle {
            cause: Cause::WildcardUncovered,
            why: "an authority signs a wildcard only after a challenge in DNS".to_owned(),
            hint: "run `skep https enable --dns PROVIDER --dns-env-file FILE`, or add your own with `skep cert add`"
                .to_owned(),
        });
    }
    if !is_private(host) && !settings.uses_authority() {
        return Some(Obstacle {
            cause: Cause::NoEmail,
            why: "without an email address none is ordered".to_owned(),
            hint:
                "run `skep https enable` with --email ADDRESS or --accept-terms, or add your own with `skep cert add`"
                    .to_owned(),
        });
    }

    // The settings allow a certificate, so the only possible obstacle is a failed order.
    // A host without an order of its own depends on the order of the wildcard over it.
    let order = facts.orders.get(host).or_else(|| facts.orders.get(&wildcard_over(host)?))?;
    let failure = order.failure.as_ref()?;
    let mut obstacle = explain(failure.cause, &judge.status.dns_target());
    let next = match order.retry_at {
        Some(at) if at > facts.now => {
            format!("the next attempt is at {}, in {}", time(at), short_duration(at.0 - facts.now.0))
        }
        _ => "the next attempt is due".to_owned(),
    };
    // The text of a pause ends with a link, and a terminal could take the bracket for a part of it.
    let gap = if failure.cause == OrderCause::NamePaused { " " } else { "" };
    obstacle.why += &format!(" ({}{gap}); {next}", failure.detail);
    if order.verdict.is_none() && matches!(failure.cause, OrderCause::PortClosed | OrderCause::PointsElsewhere) {
        obstacle.hint += "; the leader's own check succeeds, so look at the public DNS and at firewalls further out";
    }
    // A retry by hand does not help against a rate limit or an outage.
    if !matches!(obstacle.cause, Cause::RateLimited | Cause::AuthorityDown) {
        let quote = if order.host.starts_with('*') { "'" } else { "" };
        obstacle.hint += &format!("; then run `skep cert retry {quote}{}{quote}`", order.host);
    }
    Some(obstacle)
}

/// Puts the cause of a failed order into words. `addresses` says where the host's DNS records should point.
fn explain(cause: OrderCause, addresses: &str) -> Obstacle {
    let (cause, why, hint) = match cause {
        OrderCause::NoAddress => {
            (Cause::NoAddress, "the name has no address", format!("add a DNS record that points to {addresses}"))
        }
        OrderCause::DnsBroken => (
            Cause::DnsBroken,
            "its name servers or its DNSSEC are broken",
            "have your DNS provider answer queries for its A, AAAA and CAA records from everywhere, and check the \
             domain's DS record at the registrar"
                .to_owned(),
        ),
        OrderCause::PointsElsewhere => (
            Cause::PointsElsewhere,
            "the name points to another server",
            format!("point all its A and AAAA records to {addresses}"),
        ),
        OrderCause::PortClosed => (
            Cause::PortClosed,
            "port 80 of its address is closed",
            format!(
                "remove its A and AAAA records that do not lead to {addresses}; \
                 open TCP ports 80 and 443 at the provider, and on each entry node with `skep install --https`"
            ),
        ),
        OrderCause::BadRedirect => (
            Cause::BadRedirect,
            "its challenge is redirected to where the authority cannot follow",
            format!("have the server that redirects pass /.well-known/acme-challenge/ on to port 80 of {addresses}"),
        ),
        OrderCause::RegionsBlocked => (
            Cause::RegionsBlocked,
            "the authority reaches it from some regions, but not from all",
            "let all countries and networks reach /.well-known/acme-challenge/, in firewalls and in a CDN".to_owned(),
        ),
        OrderCause::NamePaused => (
            Cause::NamePaused,
            "the authority has paused the name after many failed validations",
            "fix what made them fail, and open the authority's link, because waiting does not end a pause".to_owned(),
        ),
        OrderCause::RateLimited => (
            Cause::RateLimited,
            "the authority's rate limit is reached",
            "wait, or add your own with `skep cert add`".to_owned(),
        ),
        OrderCause::NameRefused => (
            Cause::NameRefused,
            "the authority refuses the name",
            "check its spelling and its CAA records, or add your own with `skep cert add`".to_owned(),
        ),
        OrderCause::AuthorityUnreachable => (
            Cause::AuthorityUnreachable,
            "the leader cannot reach the authority",
            "let the managers connect to it, and check --acme-url and --acme-ca of `skep https enable`".to_owned(),
        ),
        OrderCause::AuthorityDown => (
            Cause::AuthorityDown,
            "the authority is down or in maintenance",
            "wait, because the leader tries again by itself".to_owned(),
        ),
        OrderCause::AccountRefused => (
            Cause::AccountRefused,
            "the authority refuses the account",
            "give `skep https enable` a real --email, or `--unset email --accept-terms`".to_owned(),
        ),
        OrderCause::LegoUnfit => {
            (Cause::LegoUnfit, "DNS-01 needs a lego that has the provider", super::dns::install_hint("each manager"))
        }
        OrderCause::DnsProvider => (
            Cause::DnsProviderFailed,
            "lego cannot set the challenge at the DNS provider",
            "check that the credentials may edit the name's zone, and give new ones with `skep https enable \
             --dns-env-file FILE`; with split DNS, add --dns-resolver; if a wildcard CNAME leads into another zone, add \
             LEGO_DISABLE_CNAME_SUPPORT=true to that file"
                .to_owned(),
        ),
        OrderCause::DnsRecordUnseen => (
            Cause::DnsRecordUnseen,
            "the challenge's DNS record is not found",
            "check that the provider serves the public zone; with split DNS or slow name servers, give \
             --dns-resolver or --dns-wait to `skep https enable`"
                .to_owned(),
        ),
        OrderCause::BindingNeeded => (
            Cause::BindingNeeded,
            "the authority needs a valid external account binding",
            "get a key and its identifier from the authority, and run \
             `skep https enable --eab-kid ID --eab-key-file FILE`"
                .to_owned(),
        ),
        OrderCause::Other => (Cause::OrderFailed, "the order has failed", "see the log of the leader".to_owned()),
    };
    Obstacle { cause, why: why.to_owned(), hint }
}

fn new_problem(cause: Cause, severity: Severity, text: String, hint: &str) -> Problem {
    Problem { cause, scope: Scope::Certificate, severity, text, hint: hint.to_owned() }
}

/// Formats a time without its milliseconds.
fn time(at: Timestamp) -> String {
    Timestamp(at.0 / 1000 * 1000).to_string().replace(".000Z", "Z")
}

const REPLACE_HINT: &str = "replace it with `skep cert add`";
/// The warning about a user's own certificate begins at most this long before the certificate expires.
const OWN_NOTICE_MS: u64 = 21 * 86_400_000;
