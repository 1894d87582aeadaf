//! Judges the routes that have a CDN, tunnel or load balancer in front of the entry nodes.

use super::{Facts, Judge};
use skep_base::types::workload::https::HttpsSettings;
use skep_base::types::workload::https::certificate::Certificate;
use skep_base::types::workload::https::entry::StuckProxy;
use skep_base::types::workload::https::route::HttpRoute;
use skep_base::types::workload::https::status::{Cause, Problem, Scope, Severity, is_public};

/// Returns what keeps the visitors of a proxy from reaching the route.
pub(super) fn problems(judge: &Judge<'_>, route: &HttpRoute) -> Vec<Problem> {
    let Some(settings) = &judge.facts.settings else { return Vec::new() };
    let mut problems = Vec::new();
    if route.is_behind_front && settings.trusted_proxies.is_empty() {
        problems.push(Problem {
            cause: Cause::NoTrustedProxy,
            scope: Scope::Backend,
            severity: Severity::Error,
            text: format!("{} has tls=front, but no proxy is trusted, so every request gets 403", route.address()),
            hint: "run `skep https enable --trusted-proxy CIDR` with the addresses from which your proxy connects; \
                   `skep route logs` shows who has tried"
                .to_owned(),
        });
    }

    // An entry node reports a proxy for some minutes, so leave out those that a change has mended since.
    for proxy in judge.serving().flat_map(|(_, report)| &report.stuck_proxies) {
        if proxy.host == route.host && proxy.is_behind_front == route.is_behind_front && !is_mended(proxy, settings) {
            problems.push(stuck(proxy));
        }
    }
    problems.truncate(MAX_PROBLEMS);
    problems
}

/// Returns a warning if the settings name a default certificate that the entry nodes cannot serve.
pub(super) fn default_certificate_problem(facts: &Facts<'_>) -> Option<Problem> {
    let host = facts.settings.as_ref()?.default_host()?;
    let why = match Certificate::best_for(facts.certificates.covering(host), host, facts.now) {
        None => "has no certificate",
        Some(certificate) if !certificate.is_valid(facts.now) => "has no valid certificate",
        Some(Certificate { name, .. }) => {
            if !facts.reports.values().any(|report| report.refused_certificates.contains_key(name)) {
                return None;
            }
            "has a certificate that HAProxy refuses"
        }
    };
    Some(Problem {
        cause: Cause::NoDefaultCertificate,
        scope: Scope::Entry,
        severity: Severity::Warning,
        text: format!("{host} {why}, so a proxy that verifies the default certificate cannot connect"),
        hint: "add one with `skep cert add`, or name another host with `skep https enable --default-certificate HOST`"
            .to_owned(),
    })
}

/// Whether the proxy was reported as untrusted, and is trusted now.
fn is_mended(proxy: &StuckProxy, settings: &HttpsSettings) -> bool {
    let Some(address) = proxy.address else { return false };
    settings.trusted_proxies.iter().any(|network| network.0.contains(&address))
}

/// Describes a proxy whose requests do not get through. It is only a warning, because anybody can send such requests.
fn stuck(proxy: &StuckProxy) -> Problem {
    let host = &proxy.host;
    let warning = |cause, text, hint| Problem { cause, scope: Scope::Backend, severity: Severity::Warning, text, hint };
    let Some(address) = proxy.address else {
        let text = format!("{host} seems to redirect in a loop: a trusted proxy does not say that visitors use HTTPS");
        let hint = if proxy.is_behind_front {
            "the proxy sends `X-Forwarded-Proto: http`; if it ends TLS, make it send https"
        } else {
            "if the proxy ends TLS, make it send `X-Forwarded-Proto: https`, or add tls=front to the route"
        };
        return warning(Cause::RedirectLoop, text, hint.to_owned());
    };

    let mut hint = format!(
        "anybody can send such requests, and a trusted proxy can forge any client's address, so first make sure that \
         {address} is your own proxy; then run `skep https enable --trusted-proxy-add {address}`, or name all networks \
         of your CDN in that way"
    );
    if !proxy.is_behind_front && !proxy.claims_https {
        hint += "; also add tls=front to the route";
    }
    if !is_public(address) && !address.is_loopback() {
        hint += "; a container's address changes, so run a tunnel's client as a global service on the network host, \
                 and trust 127.0.0.1";
    }
    if proxy.is_behind_front {
        let text = format!("{host} refuses {address}, which seems to be a proxy, but is not trusted");
        return warning(Cause::UntrustedProxy, text, hint);
    }
    let text = format!("{host} seems to redirect in a loop: {address} acts as a proxy, but is not trusted");
    warning(Cause::RedirectLoop, text, hint)
}

const MAX_PROBLEMS: usize = 3;
