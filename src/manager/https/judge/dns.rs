//! Judges DNS-01: the lego of each manager, and the wildcards of `--wildcard`.

use super::{Facts, Judge, certificates, is_down};
use crate::https::dns;
use crate::records::{self, Rules as _};
use skep_base::sys::order::Order as _;
use skep_base::types::object::Node;
use skep_base::types::workload::https::dns::{DnsStatus, ManagerStatus, WildcardStatus};
use skep_base::types::workload::https::status::{Cause, Problem, Scope, Severity};
use skep_base::types::{Revision, Role};
use skep_consensus::store::State;

/// Returns the state of DNS-01, or `None` while it is off.
pub fn status(state: &State, now_ms: u64) -> Option<DnsStatus> {
    let settings = dns::settings(state)?.redacted();
    let written = records::meta(state, &settings)?;

    let is_late = now_ms >= written.updated_at.0 + REPORT_TIMEOUT_MS;
    let mut managers = Vec::new();
    for node in state.nodes().filter(|node| node.role == Role::Manager) {
        let problem = of_manager(node, &settings.provider, written.version, is_late);
        managers.push(ManagerStatus { id: node.id, name: node.description.hostname.clone(), problem });
    }
    managers.order_by(|one, other| one.name.cmp(&other.name));

    // An order from before the settings is about to start afresh, so its failure says nothing about them.
    let mut facts = Facts::of_routes(state, now_ms);
    let ordered_hosts: Vec<String> = facts.orders.keys().cloned().collect();
    let are_settings_new = now_ms < written.updated_at.0 + TRIAL_MS;
    facts.orders.retain(|_, order| records::meta(state, &*order).is_some_and(|meta| meta.version > written.version));
    let judge = Judge::new(facts);
    let mut wildcards = Vec::new();
    for host in &settings.wildcards {
        let served = judge.facts.served(host);
        // The problem is only a warning here. A route that suffers from it has an error of its own.
        let mut problem = certificates::problem(&judge, host, served);
        // A renewal shows whether new settings work, so `skep https enable` waits for it.
        if problem.is_none() && are_settings_new && ordered_hosts.contains(host) {
            problem = Some(renewing(host));
        }
        let problem = problem.map(|problem| Problem { severity: Severity::Warning, ..problem });
        wildcards.push(WildcardStatus { host: host.clone(), problem });
    }
    Some(DnsStatus { settings, managers, wildcards })
}

fn renewing(host: &str) -> Problem {
    let text = format!("the certificate of {host} is being renewed with the new settings");
    Problem {
        cause: Cause::CertificatePending,
        scope: Scope::Certificate,
        severity: Severity::Pending,
        text,
        hint: String::new(),
    }
}

/// Returns why the manager could not order with DNS-01 if it led. `is_late` says that it has had time to report.
fn of_manager(node: &Node, provider: &str, settings_version: Revision, is_late: bool) -> Option<Problem> {
    let name = &node.description.hostname;
    let (severity, text, hint) = match node.description.facts().lego {
        Some(report) if report.settings_version == settings_version => {
            let text = format!("manager {name} cannot get certificates with DNS-01: {}", report.fault?);
            let hint = if provider == "exec" {
                format!("on {name}, install lego and the program of EXEC_PATH, outside /root, /home and /tmp")
            } else {
                install_hint(name)
            };
            (Severity::Warning, text, hint)
        }
        // A manager that is down has a finding of its own, and reports when it returns.
        _ if is_down(node) => return None,
        _ => {
            let severity = if is_late { Severity::Warning } else { Severity::Pending };
            let text = format!("manager {name} has not reported whether its lego can use the DNS provider");
            (severity, text, format!("if this lasts, see the daemon's log on {name}"))
        }
    };
    Some(Problem { cause: Cause::LegoUnfit, scope: Scope::Certificate, severity, text, hint })
}

/// Says how `machines` get a lego that has the provider.
pub(super) fn install_hint(machines: &str) -> String {
    format!(
        "on {machines}, put lego from https://github.com/go-acme/lego/releases into /usr/local/bin; the lego of \
         `apt-get install lego` lacks providers such as cloudflare; `lego dnshelp` lists the codes for --dns"
    )
}

/// How long a manager may take to test its lego after a change of the settings.
const REPORT_TIMEOUT_MS: u64 = 20_000;
/// For how long after a change of the settings a renewal is shown as their trial.
const TRIAL_MS: u64 = 5 * 60_000;
