//! Turns the problems of DNS-01 into findings: a manager without a fit lego, and a wildcard that no route names.

use super::round::{Round, Verdict};
use crate::https::judge as https;
use crate::records;
use skep_base::types::alert::Subject;
use skep_base::types::finding::{Cause, Finding, FindingKey};
use skep_base::types::workload::https::status::{self, Severity};

/// Adds the verdicts on DNS-01. The round must already have the verdicts on the certificates of routes.
pub(super) fn judge(round: &mut Round<'_>) {
    let Some(dns) = https::dns_status(round.state, round.clock.wall_ms()) else { return };
    round.wake_for_aging();
    let written_ms = records::meta(round.state, &dns.settings).map_or(0, |meta| meta.updated_at.0);

    for manager in dns.managers {
        // Until the manager has tested its lego for new settings, an open alert stays as it is.
        if manager.problem.as_ref().is_some_and(|problem| problem.severity == Severity::Pending) {
            round.verdicts.insert(FindingKey::Lego(manager.id), Verdict::Unclear);
            continue;
        }
        let finding = manager.problem.map(|problem| {
            let summary = format!("manager {} could not renew certificates with DNS-01", manager.name);
            let subject = Subject { node: Some(manager.name), ..Subject::default() };
            Finding { detail: problem.text, ..Finding::new(Cause::LegoUnfit, subject, summary, problem.hint) }
        });
        round.conclude(FindingKey::Lego(manager.id), written_ms, finding);
    }

    for wildcard in dns.wildcards {
        let key = FindingKey::Certificate(wildcard.host.clone());
        if round.verdicts.contains_key(&key) {
            continue;
        }
        // An order that is under way is no failure, because lego has a deadline. Nor does it end an open alert.
        let is_pending = wildcard.problem.as_ref().is_some_and(|it| it.cause == status::Cause::CertificatePending);
        if is_pending {
            round.verdicts.insert(key, Verdict::Unclear);
            continue;
        }
        let finding = wildcard.problem.map(|problem| {
            let summary = format!("the certificate of {} cannot be ordered or renewed", wildcard.host);
            let subject = Subject { host: Some(wildcard.host), ..Subject::default() };
            Finding { detail: problem.text, ..Finding::new(Cause::Certificate, subject, summary, problem.hint) }
        });
        round.conclude(key, written_ms, finding);
    }
}
