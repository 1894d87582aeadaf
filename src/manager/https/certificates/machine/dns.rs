//! Decides which hosts get their certificates with DNS-01, and which need none because a wildcard covers them.

use super::Issuer;
use super::host::Pass;
use crate::records;
use skep_base::types::Timestamp;
use skep_base::types::workload::https::certificate::{Certificate, Order, is_private};
use skep_base::types::workload::https::dns::{DnsSettings, wildcard_over};

impl Issuer {
    /// Makes all hosts due after a change of the settings of DNS-01.
    pub(super) fn note_dns_settings(&mut self, settings: &DnsSettings) {
        for wildcard in &settings.wildcards {
            self.make_due(wildcard);
        }
        self.make_due_where(|_, _| true);
    }

    /// Makes the hosts under `host` due, if it is a wildcard.
    pub(super) fn make_covered_hosts_due(&mut self, host: &str) {
        let Some(domain) = host.strip_prefix("*.") else { return };
        self.make_due_where(|other, _| other.split_once('.').is_some_and(|(_, other_domain)| other_domain == domain));
    }

    /// Stops a lego that runs with outdated settings. Otherwise a corrected token would wait for that lego's time-out.
    pub(super) fn stop_outdated_lego(&mut self, pass: &Pass<'_>) {
        if self.lego_settings_digest != pass.settings_digest {
            self.lego_settings_digest.clone_from(&pass.settings_digest);
            self.runner.stop_lego();
        }
    }

    /// Whether the host needs no order of its own, because the leader orders the wildcard over it.
    pub(super) fn is_under_wildcard(&self, host: &str, pass: &Pass<'_>) -> bool {
        if pass.dns.is_none() || is_private(host) {
            return false;
        }
        let Some(wildcard) = wildcard_over(host) else { return false };
        if !pass.lists_wildcard(&wildcard) && !self.routed.contains_key(&wildcard) {
            return false;
        }
        // A host that has a certificate goes on renewing it until the wildcard has one. So a wrong token cannot take
        // down a site that has worked.
        let stored = |name: &str| records::get::<Certificate>(pass.state, &Certificate::managed_name(name));
        let Some(own) = stored(host) else { return true };
        let is_from_former_authority = |certificate: &Certificate| {
            pass.authority.as_ref().is_some_and(|authority| certificate.acme_url.as_ref() != Some(&authority.url))
        };
        // Tasks and entry nodes may prefer the host's own certificate, so a change of the authority replaces that too.
        if own.is_valid(pass.wall) && is_from_former_authority(&own) {
            return false;
        }
        stored(&wildcard).is_some_and(|it| it.is_valid(pass.wall) && !is_from_former_authority(&it))
    }
}

impl Pass<'_> {
    /// Whether `--wildcard` names the host.
    pub(super) fn lists_wildcard(&self, host: &str) -> bool {
        self.dns.as_ref().is_some_and(|dns| dns.wildcards.iter().any(|wildcard| wildcard == host))
    }
}

/// Whether the next attempt uses DNS-01, if the swarm has a provider.
pub(super) fn is_next_by_dns(order: &Order, now: Timestamp) -> bool {
    if order.host.starts_with('*') {
        return true;
    }
    let is_reached = order.verdict.is_none() && order.failed_validations.is_empty();
    if is_reached || order.placed.is_some() {
        return false;
    }

    // After DNS-01 has failed, HTTP-01 gets a turn: the provider may not have the host's zone, and behind NAT the
    // leader's check fails for a good name. These turns are few, because each may cost a failed validation.
    let has_dns_failed = order.failure.as_ref().is_some_and(|failure| failure.cause.concerns_dns());
    let recent_failures = order.failed_validations.iter().filter(|at| at.0 + HOUR_MS > now.0).count();
    let allowed_failures = if order.verdict.is_none() { 2 } else { 1 };
    !has_dns_failed || recent_failures >= allowed_failures
}

/// Ends the back-off of an order whose HTTP-01 has just failed to reach the swarm, so that DNS-01 follows at once.
pub(super) fn skip_pause_after_http(order: &mut Order, now: Timestamp) {
    let is_unreached = order.failure.as_ref().is_some_and(|failure| failure.cause.concerns_reach());
    if is_unreached && is_next_by_dns(order, now) {
        order.retry_at = None;
    }
}

const HOUR_MS: u64 = 3_600_000;
