//! Judges whether each manager keeps up with the leader, and whether the leader has work.

use super::round::{Round, Verdict};
use crate::records;
use skep_base::types::alert::Subject;
use skep_base::types::finding::{Cause, Finding, FindingKey};
use skep_base::types::lag::{IdleLead, LagCause, LagReport};

pub(super) fn judge(round: &mut Round<'_>) {
    let state = round.state;
    for node in state.members().values().filter_map(|member| state.node(member.node_id)) {
        let key = FindingKey::Lag(node.id);
        match records::get::<LagReport>(state, &node.id.to_string()) {
            None => round.conclude_undated(key, None),
            // A node that is down has a finding of its own.
            Some(_) if !node.takes_traffic() => {
                round.verdicts.insert(key, Verdict::Unclear);
            }
            Some(report) => {
                let stored_ms = records::meta(state, &report).map_or(0, |meta| meta.created_at.0);
                round.conclude(key, stored_ms, Some(of_lag(&node.description.hostname, report.cause)));
            }
        }
    }
    let idle = records::get::<IdleLead>(state, IdleLead::KEY).and_then(|idle| state.node(idle.node));
    round.conclude_undated(FindingKey::Lead, idle.map(|node| of_idle_lead(&node.description.hostname)));
}

fn of_idle_lead(hostname: &str) -> Finding {
    let subject = Subject { node: Some(hostname.to_owned()), ..Subject::default() };
    let summary =
        format!("manager {hostname} leads without work, while a program on another manager waits for the lead");
    let hint = "the lead moves five minutes after a `skep raft transfer`, and only to a manager that keeps up and has room \
                on its disk; `skep raft transfer NODE` moves it now";
    Finding::new(Cause::LeadWithoutWork, subject, summary, hint.to_owned())
}

/// Returns the finding for a manager that is behind.
pub fn of_lag(hostname: &str, cause: LagCause) -> Finding {
    let subject = Subject { node: Some(hostname.to_owned()), ..Subject::default() };
    Finding::new(Cause::ManagerBehind, subject, cause.summary(&format!("manager {hostname}")), cause.hint().to_owned())
}
