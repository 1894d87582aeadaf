//! `ui/judgement.json`: the sites and the findings of `notify::judgement`, with the headline and the colours that follow from them.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use serde_json::{Value, json};

use super::access::Audience;
use super::public;
use skep_base::types::api::{Answer, QueryKind, StatusReport};
use skep_base::types::finding::{Cause, Finding, Impact, Judgement, Site, SiteState};
use skep_manager::notify;
use skep_transport::client::{Client, ClientError};
use skep_transport::stream::unexpected;

/// Holds the gravest impact on each stack, service and node that has any, by name.
#[derive(Default, Serialize)]
pub(super) struct Impacts<'a> {
    pub stacks: BTreeMap<&'a str, Impact>,
    services: BTreeMap<&'a str, Impact>,
    nodes: BTreeMap<&'a str, Impact>,
    /// The keys of the findings of the nodes that do not answer. Nobody knows the state of their tasks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    lost_nodes: Vec<&'a str>,
}

impl<'a> Impacts<'a> {
    pub fn of(judgement: &'a Judgement) -> Self {
        let mut impacts = Self::default();
        for finding in &judgement.findings {
            let Finding { subject, impact, cause, .. } = finding;
            if *cause == Cause::NodeDown {
                impacts.lost_nodes.push(&finding.key);
            }
            for affected in finding.subjects() {
                raise(&mut impacts.stacks, affected.stack.as_deref(), *impact);
                raise(&mut impacts.services, affected.service.as_deref(), *impact);
            }
            // A backup names its node only as the place of the data.
            if !matches!(cause, Cause::Backup | Cause::SlowBackup | Cause::UntriedBackup | Cause::UnusedRecipe) {
                raise(&mut impacts.nodes, subject.node.as_deref(), *impact);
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
    let status = read_status(client, timeout)?;
    notify::judgement(client, &status, timeout)
}

pub(super) fn read_status(client: &mut Client, timeout: Duration) -> Result<Box<StatusReport>, ClientError> {
    match client.query(QueryKind::Status, true, timeout)? {
        Answer::Status(status) => Ok(status),
        _ => Err(ClientError::Refused(unexpected())),
    }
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
        "up_count": count(judgement, SiteState::Up),
        "findings": findings,
        "finding_count": judgement.findings.len() + judgement.omitted_findings,
        "impacts": Impacts::of(judgement),
    })
}

/// Returns the name of an impact or of a site's state, which selects the colour, and the words.
fn headline(judgement: &Judgement) -> (&'static str, String) {
    let site_count = judgement.sites.len() + judgement.omitted_sites;
    let noun = if site_count == 1 { "site" } else { "sites" };
    let of_sites = |state: SiteState| {
        (state.name(), format!("{} of {site_count} {noun} {}", count(judgement, state), state.name()))
    };
    let has = |state: SiteState| count(judgement, state) > 0;
    let of_findings = judgement.findings.iter().map(|finding| finding.impact);
    let Some(worst) = of_findings.chain(judgement.sites.iter().filter_map(impact_of)).max() else {
        let states = [SiteState::Unknown, SiteState::Starting, SiteState::Up, SiteState::Off];
        let state = states.into_iter().find(|state| has(*state));
        return state.map_or_else(|| (SiteState::Up.name(), "No findings".to_owned()), of_sites);
    };
    match (worst, judgement.findings.len() + judgement.omitted_findings) {
        (Impact::Down, _) if has(SiteState::Down) => of_sites(SiteState::Down),
        (Impact::Degraded, _) if has(SiteState::Degraded) => of_sites(SiteState::Degraded),
        (_, 1) => (worst.name(), "1 finding".to_owned()),
        (_, findings) => (worst.name(), format!("{findings} findings")),
    }
}

/// The worst sites are listed first, so the omitted ones are up if the last listed one is.
fn count(judgement: &Judgement, state: SiteState) -> usize {
    let listed = judgement.sites.iter().filter(|site| site.state == state).count();
    let has_the_rest = state == SiteState::Up && judgement.sites.last().is_some_and(|site| site.state == state);
    if has_the_rest { listed + judgement.omitted_sites } else { listed }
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

fn finding_row(finding: &Finding, audience: Audience, now_ms: u64) -> Value {
    let Finding { impact, summary, hint, detail, .. } = finding;
    let age_ms = finding.since.map(|since| now_ms.saturating_sub(since.0));
    if audience == Audience::Anonymous {
        let summary = public::summary(finding);
        return json!({ "impact": impact, "summary": summary, "hint": public::hint(finding), "age_ms": age_ms });
    }
    json!({
        "impact": impact,
        "summary": summary,
        "hint": hint,
        "detail": detail,
        "age_ms": age_ms,
        "stacks": finding.subjects().filter_map(|it| it.stack.as_deref()).collect::<Value>(),
        "services": finding.subjects().filter_map(|it| it.service.as_deref()).collect::<Value>(),
    })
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
