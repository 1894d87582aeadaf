//! `ui/judgement.json`: the sites and the findings that `skep status` prints, and an index of them by stack, service and node.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use serde_json::{Value, json};

use super::access::Audience;
use super::public;
use skep_base::types::api::{Answer, QueryKind};
use skep_base::types::finding::{Cause, Finding, Impact, Judgement, Site, SiteState};
use skep_manager::notify;
use skep_transport::client::{Client, ClientError};
use skep_transport::stream::unexpected;

/// Holds the gravest impact on each stack, service and node that has any, by name.
#[derive(Default, Serialize)]
pub(super) struct Impacts<'a> {
    pub stacks: BTreeMap<&'a str, Impact>,
    pub services: BTreeMap<&'a str, Impact>,
    nodes: BTreeMap<&'a str, Impact>,
    /// The keys of the findings of the nodes that are down. Nobody knows the state of their tasks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    lost_nodes: Vec<&'a str>,
    /// The names of the managers that a manager without a majority cannot reach.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    absent_managers: Vec<&'a str>,
}

impl<'a> Impacts<'a> {
    pub fn of(judgement: &'a Judgement) -> Self {
        let mut impacts = Self::default();
        for finding in &judgement.findings {
            let Finding { subject, impact, cause, .. } = finding;
            for affected in finding.subjects() {
                raise(&mut impacts.stacks, affected.stack.as_deref(), *impact);
                raise(&mut impacts.services, affected.service.as_deref(), *impact);
            }
            match cause {
                // A backup names its node only as the place of the data.
                Cause::Backup | Cause::SlowBackup | Cause::UntriedBackup | Cause::UnusedRecipe => {}
                // The subject is the manager that is left to report it.
                Cause::MajorityLost => {
                    for name in finding.affects.iter().filter_map(|absent| absent.node.as_deref()) {
                        raise(&mut impacts.nodes, Some(name), *impact);
                        impacts.absent_managers.push(name);
                    }
                }
                _ => raise(&mut impacts.nodes, subject.node.as_deref(), *impact),
            }
            if *cause == Cause::NodeDown {
                impacts.lost_nodes.push(&finding.key);
            }
        }
        for site in &judgement.sites {
            if let Some(impact) = impact_of(site) {
                raise(&mut impacts.stacks, site.stack.as_deref(), impact);
                raise(&mut impacts.services, Some(site.service.as_str()), impact);
            }
        }
        impacts
    }
}

pub(super) fn read(client: &mut Client, timeout: Duration) -> Result<Judgement, ClientError> {
    let Answer::Status(status) = client.query(QueryKind::Status, true, timeout)? else {
        return Err(ClientError::Refused(unexpected()));
    };
    notify::judgement(client, &status, timeout)
}

/// The page calls the document out of date once it is older than `valid_for`.
pub(super) fn document(judgement: &Judgement, audience: Audience, now_ms: u64, valid_for: Duration) -> Value {
    let findings: Value = judgement.findings.iter().map(|finding| finding_row(finding, audience, now_ms)).collect();
    let sites: Value = judgement.sites.iter().map(site_row).collect();
    let (tone, headline) = headline(judgement);
    json!({
        "at_ms": now_ms,
        "valid_ms": valid_for.as_millis() as u64,
        "tone": tone,
        "headline": headline,
        "sites": sites,
        "site_count": judgement.sites.len() + judgement.omitted_sites,
        "site_counts": notify::site_counts(judgement),
        "findings": findings,
        "finding_count": judgement.findings.len() + judgement.omitted_findings,
        "impacts": Impacts::of(judgement),
    })
}

/// Returns the gravest impact or state of a site, which selects the colour, and the count of the sites or the findings.
fn headline(judgement: &Judgement) -> (&'static str, String) {
    let has_site = |tone: &&str| judgement.sites.iter().any(|site| site.state.name() == *tone);
    let of_findings = judgement.findings.iter().map(|finding| finding.impact);
    let gravest = of_findings.chain(judgement.sites.iter().filter_map(impact_of)).max();
    let mut milder =
        [SiteState::Unknown, SiteState::Starting, SiteState::Up, SiteState::Off].map(SiteState::name).into_iter();
    let tone = gravest.map(Impact::name).or_else(|| milder.find(has_site)).unwrap_or(SiteState::Up.name());
    let words = match (notify::site_counts(judgement), judgement.findings.len() + judgement.omitted_findings) {
        (Some(counts), _) if has_site(&tone) => format!("Sites: {counts}"),
        (_, 0) => "No findings".to_owned(),
        (_, 1) => "1 finding".to_owned(),
        (_, count) => format!("{count} findings"),
    };
    (tone, words)
}

const fn impact_of(site: &Site) -> Option<Impact> {
    match site.state {
        SiteState::Down => Some(Impact::Down),
        SiteState::Degraded => Some(Impact::Degraded),
        SiteState::Starting | SiteState::Off | SiteState::Up | SiteState::Unknown => None,
    }
}

fn raise<'a>(impacts: &mut BTreeMap<&'a str, Impact>, name: Option<&'a str>, impact: Impact) {
    if let Some(name) = name {
        let worst = impacts.entry(name).or_insert(impact);
        *worst = impact.max(*worst);
    }
}

pub(super) fn finding_row(finding: &Finding, audience: Audience, now_ms: u64) -> Value {
    let age_ms = finding.since.map(|since| now_ms.saturating_sub(since.0));
    let mut row = json!({ "cause": finding.cause, "impact": finding.impact, "age_ms": age_ms });
    match audience {
        Audience::Anonymous => {
            row["cause"] = json!(public::cause(finding));
            row["summary"] = json!(public::summary(finding));
            row["hint"] = json!(public::hint(finding));
        }
        Audience::User => {
            row["summary"] = json!(finding.summary);
            row["hint"] = json!(finding.hint);
            row["detail"] = json!(finding.detail);
        }
    }
    row
}

fn site_row(site: &Site) -> Value {
    json!({
        "address": site.address,
        "url": (!site.address.starts_with('*')).then_some(&site.url),
        "service": site.service,
        "stack": site.stack,
        "state": site.state,
        "cause": site.cause,
    })
}
