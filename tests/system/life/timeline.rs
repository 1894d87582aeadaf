//! Compares what the visitors have seen with what the receiver of alerts has got. It reads no clock and does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde::Deserialize;

use super::judges::{Verdict, require, time};
use super::known::KnownFailure;

/// A span of time, in seconds since 1970.
pub type Span = Range<u64>;

/// All that has happened in a life until `now_s`. Each list has its oldest item first.
#[derive(Default)]
pub struct Timeline {
    pub now_s: u64,
    pub requests: Vec<Request>,
    pub messages: Vec<Message>,
    pub diary: Diary,
}

#[derive(Clone, Debug, Default)]
pub struct Request {
    pub site: &'static str,
    /// The name of the entry node.
    pub node: String,
    pub began_s: u64,
    /// It is `None` while the visitor waits for the answer.
    pub ended_s: Option<u64>,
    pub has_failed: bool,
}

/// One alert in the body of a webhook.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Message {
    pub arrived_s: u64,
    pub id: String,
    pub status: String,
    pub kind: String,
    pub impact: String,
    pub sites: Vec<String>,
    pub node: Option<String>,
    pub stack: Option<String>,
    pub service: Option<String>,
    pub volume: Option<String>,
    pub host: Option<String>,
    pub summary: String,
}

/// What the steps have done on purpose.
#[derive(Clone, Default)]
pub struct Diary {
    /// The sites were stopped or removed in these spans.
    pub off: Vec<Span>,
    /// Good updates ran in these spans, so the entry nodes could hold requests.
    pub updates: Vec<Span>,
    pub explanations: Vec<(Span, Explanation)>,
    /// The known failures that the steps have met.
    pub known_failures: Vec<KnownFailure>,
}

/// The alerts that a step may cause. For a watched site only the visitor's requests count.
#[derive(Clone, Copy)]
pub struct Explanation {
    pub kinds: &'static [&'static str],
    /// The name of the alert's service ends with this. An empty one also matches an alert without a service.
    pub service: &'static str,
}

impl Timeline {
    pub fn judge(&self) -> Verdict {
        for site in self.sites() {
            self.judge_outages(site)?;
        }
        for (index, message) in self.messages.iter().enumerate() {
            if message.status == "open" {
                self.judge_cause(message)?;
                let next = self.messages[index + 1..].iter().find(|next| next.id == message.id);
                self.judge_end(message, next.map_or(self.now_s, |next| next.arrived_s))?;
            }
        }
        Ok(())
    }

    /// Returns the spans in which no entry node served a site, apart from those in which it was off.
    pub fn outages(&self, site: &str) -> Vec<Span> {
        self.spans(site, |down, visited| down.len() == visited)
    }

    /// Returns the spans in which at least one entry node did not serve a site.
    fn troubles(&self, site: &str) -> Vec<Span> {
        self.spans(site, |_, _| true)
    }

    /// Joins the seconds in which a site fails somewhere and `counts` holds. That function gets the entry nodes at
    /// which the site fails, and the number of those that have a visitor.
    fn spans(&self, site: &str, counts: impl Fn(&[&str], usize) -> bool) -> Vec<Span> {
        // A request speaks for its entry node until the next one, unless the visitor leaves.
        let mut seconds: BTreeMap<u64, BTreeMap<&str, bool>> = BTreeMap::new();
        for request in self.requests.iter().filter(|request| request.site == site) {
            let is_unserved = self.is_unserved(request);
            let until_s = request.ended_s.unwrap_or(self.now_s) + PAUSE_S + 1;
            for second in request.began_s..until_s.min(self.now_s) {
                seconds.entry(second).or_default().insert(&request.node, is_unserved);
            }
        }
        let mut spans: Vec<Span> = Vec::new();
        for (second, nodes) in seconds {
            let down: Vec<&str> = nodes.iter().filter(|(_, is_down)| **is_down).map(|(node, _)| *node).collect();
            if down.is_empty()
                || !counts(&down, nodes.len())
                || self.diary.off.iter().any(|span| span.contains(&second))
            {
                continue;
            }
            match spans.last_mut() {
                Some(last) if last.end == second => last.end += 1,
                _ => spans.push(second..second + 1),
            }
        }
        spans
    }

    fn sites(&self) -> BTreeSet<&str> {
        self.requests.iter().map(|request| request.site).collect()
    }

    /// Returns the latest message of each alert that was open at that time.
    pub fn open_at(&self, time_s: u64) -> impl Iterator<Item = &Message> {
        let arrived = self.messages.iter().filter(|message| message.arrived_s <= time_s);
        let latest: BTreeMap<&String, &Message> = arrived.map(|message| (&message.id, message)).collect();
        latest.into_values().filter(|message| message.status == "open")
    }

    pub fn is_reported(&self, site: &str, time_s: u64) -> bool {
        self.open_at(time_s).any(|message| message.kind == "majority-lost" || message.says_down(site))
    }

    fn is_unserved(&self, request: &Request) -> bool {
        let ended_s = request.ended_s.unwrap_or(self.now_s);
        let may_be_held = self.diary.updates.iter().any(|span| span.contains(&request.began_s));
        request.has_failed || ended_s >= request.began_s + if may_be_held { HELD_S } else { HANG_S }
    }

    fn judge_outages(&self, site: &str) -> Verdict {
        require_alert(&self.outages(site), MISSED, site, |second| self.is_reported(site, second))?;
        let nodes: BTreeSet<&str> = self.requests.iter().map(|request| request.node.as_str()).collect();
        for node in nodes {
            let tells = |message: &Message| {
                let is_of_node = ["network", "node-down"].contains(&message.kind.as_str()) && message.is_about(node);
                is_of_node || message.kind == "majority-lost" || message.sites.iter().any(|named| named == site)
            };
            let outages = self.spans(site, |down, _| down.contains(&node));
            require_alert(&outages, MISSED_NODE, &format!("{site} at {node}"), |second| {
                self.open_at(second).any(tells)
            })?;
        }
        Ok(())
    }

    fn judge_cause(&self, message: &Message) -> Verdict {
        let is_of_outage = message.kind == "site-down" || message.impact == "down";
        let watched: Vec<&String> = message.sites.iter().filter(|site| self.sites().contains(site.as_str())).collect();
        if !is_of_outage || watched.is_empty() {
            return require(self.is_explained(message), UNEXPLAINED, message.describe());
        }
        for site in watched {
            // The visitors and skep do not see an outage begin and end at the same moments, so half the wait is enough.
            let (spans, least_s) =
                if message.impact == "down" { (self.outages(site), WAIT_S / 2) } else { (self.troubles(site), 1) };
            let down_s = downtime_s(&spans, message.arrived_s, DUE_S);
            let evidence = format!("{site} was down for {down_s} of the {DUE_S} s before {}", message.describe());
            require(down_s >= least_s, FALSE, evidence)?;
        }
        Ok(())
    }

    /// The message was the last word on its alert until `until_s`. One site that is still down keeps the alert open.
    fn judge_end(&self, message: &Message, until_s: u64) -> Verdict {
        let sites: Vec<&str> = self.sites().into_iter().filter(|site| message.says_down(site)).collect();
        let is_current =
            sites.is_empty() || sites.iter().any(|site| downtime_s(&self.troubles(site), until_s, END_DUE_S) > 0);
        require(is_current, NO_END, format!("at {} nothing has followed {}", time(until_s), message.describe()))
    }

    fn is_explained(&self, message: &Message) -> bool {
        if message.kind == "flapping" {
            let has_repeated = |site: &String| {
                self.troubles(site).iter().filter(|outage| outage.start <= message.arrived_s).count() > 1
            };
            if message.host.as_ref().is_some_and(has_repeated) {
                return true;
            }
        }
        let delay_s = if message.kind == "update-failed" { DUE_S + LONGEST_COMMAND_S } else { DUE_S };
        self.diary.explanations.iter().any(|(span, explanation)| {
            (span.start..=span.end + delay_s).contains(&message.arrived_s)
                && explanation.kinds.contains(&message.kind.as_str())
                && message.service.as_deref().unwrap_or_default().ends_with(explanation.service)
        })
    }
}

impl Message {
    pub fn describe(&self) -> String {
        let Self { status, kind, impact, sites, summary, .. } = self;
        format!("the message at {}: {status} {kind} {impact} {sites:?}: {summary}", time(self.arrived_s))
    }

    pub fn is_about(&self, name: &str) -> bool {
        [&self.node, &self.stack, &self.service, &self.volume].into_iter().flatten().any(|subject| subject == name)
    }

    fn says_down(&self, site: &str) -> bool {
        self.impact == "down" && self.sites.iter().any(|named| named == site)
    }
}

/// Each outage must have an open alert from the time at which that is due.
fn require_alert(outages: &[Span], rule: &'static str, what: &str, is_open_at: impl Fn(u64) -> bool) -> Verdict {
    for outage in outages {
        for second in outage.start + DUE_S..outage.end {
            let evidence = format!("{what} is down since {}, and has none at {}", time(outage.start), time(second));
            require(is_open_at(second), rule, evidence)?;
        }
    }
    Ok(())
}

/// Returns how much of the `span_s` before `time_s` lies in these outages.
fn downtime_s(outages: &[Span], time_s: u64, span_s: u64) -> u64 {
    let from_s = time_s.saturating_sub(span_s);
    outages.iter().map(|outage| outage.end.min(time_s).saturating_sub(outage.start.max(from_s))).sum()
}

pub const MISSED: &str = "a site that is down has an open alert";
const MISSED_NODE: &str = "an entry node that does not serve a site has an open alert";
const NO_END: &str = "the alert of a site that is back ends";
const FALSE: &str = "only a site that is down is reported as down";
const UNEXPLAINED: &str = "every alert has a cause in the life";

/// A visitor waits this long after each answer. With three entry nodes, a site gets about one request each second.
pub const PAUSE_S: u64 = 3;
/// The value of `alert update --after`.
pub const WAIT_S: u64 = 10;
/// The entry nodes take about 15 s to notice errors or a hang, and a lost node its timeout. The rest is for the delivery,
/// on processors that ten lives share.
const ALLOWANCE_S: u64 = 40;
/// A message is due this long after a site has gone down or come back.
pub const DUE_S: u64 = WAIT_S + ALLOWANCE_S;
/// The end of an alert may take longer if the next step stops an entry node before it has seen that the site is back.
/// Its last report counts until the node is down, which takes up to 45 s.
const END_DUE_S: u64 = DUE_S + 10;
/// A request that takes this long hangs.
const HANG_S: u64 = 8;
/// The entry nodes hold requests for 30 s, and the visitor may arrive a little after the gap has begun.
const HELD_S: u64 = 25;
/// The alert of a failed deploy waits while the next command changes the stack.
const LONGEST_COMMAND_S: u64 = 180;

mod tests {
    use super::*;

    /// Returns 400 s with a request each second. Those in `down` fail.
    fn requests(node: &str, down: Span) -> Vec<Request> {
        let request = |began_s| Request {
            site: "web",
            node: node.to_owned(),
            began_s,
            ended_s: Some(began_s),
            has_failed: down.contains(&began_s),
        };
        (0..400).map(request).collect()
    }

    fn timeline(down: Span, messages: &[Message]) -> Timeline {
        Timeline { now_s: 400, requests: requests("m1", down), messages: messages.to_vec(), ..Timeline::default() }
    }

    fn open(arrived_s: u64) -> Message {
        Message { impact: "down".to_owned(), sites: vec!["web".to_owned()], ..other("site-down", arrived_s) }
    }

    fn ended(arrived_s: u64) -> Message {
        Message { status: "ended".to_owned(), ..open(arrived_s) }
    }

    fn other(kind: &str, arrived_s: u64) -> Message {
        Message {
            arrived_s,
            id: kind.to_owned(),
            kind: kind.to_owned(),
            status: "open".to_owned(),
            ..Message::default()
        }
    }

    #[track_caller]
    fn check(timeline: &Timeline, broken: Option<&str>) {
        assert_eq!(timeline.judge().err().map(|finding| finding.rule), broken);
    }

    #[test]
    fn an_outage_needs_an_open_alert_from_the_end_of_the_allowance_on() {
        check(&timeline(100..150, &[]), None);
        check(&timeline(100..151, &[]), Some(MISSED));
        check(&timeline(100..200, &[open(150), ended(210)]), None);
        check(&timeline(100..200, &[open(151), ended(210)]), Some(MISSED));
        check(&timeline(100..200, &[open(120), ended(180)]), Some(MISSED));
    }

    #[test]
    fn only_the_impact_down_for_that_site_or_a_lost_majority_reports_an_outage() {
        let mild = Message { impact: "degraded".to_owned(), ..open(110) };
        check(&timeline(100..400, &[mild.clone(), open(130)]), None);
        check(&timeline(100..400, &[mild]), Some(MISSED));
        check(&timeline(100..400, &[Message { sites: vec!["api".to_owned()], ..open(110) }]), Some(MISSED));
        check(&timeline(100..400, &[other("update-failed", 50)]), Some(MISSED));
        assert!(timeline(100..400, &[other("majority-lost", 120)]).is_reported("web", 150));
    }

    #[test]
    fn a_site_that_is_back_needs_its_end_in_time() {
        check(&timeline(100..200, &[open(120)]), Some(NO_END));
        check(&timeline(100..200, &[open(120), ended(259)]), None);
        check(&timeline(100..200, &[open(120), ended(261)]), Some(NO_END));
        check(&timeline(100..380, &[open(120)]), None);
    }

    #[test]
    fn a_message_after_a_blip_or_far_from_an_outage_is_false() {
        check(&timeline(100..112, &[open(115), ended(125)]), None);
        check(&timeline(100..103, &[open(115), ended(125)]), Some(FALSE));
        check(&timeline(100..130, &[open(90), ended(140)]), Some(FALSE));
        check(&timeline(100..130, &[open(190), ended(200)]), Some(FALSE));
    }

    #[test]
    fn a_site_that_is_off_has_no_outage_until_it_should_be_back() {
        let mut life = timeline(100..200, &[]);
        life.diary.off.push(100..190);
        check(&life, None);
        life.messages = vec![open(120), ended(210)];
        check(&life, Some(FALSE));
        life.diary.off[0].end = 140;
        life.messages.clear();
        check(&life, Some(MISSED));
    }

    #[test]
    fn a_request_that_hangs_is_an_outage_unless_an_update_holds_it() {
        let mut life = timeline(0..0, &[open(395)]);
        life.requests = vec![Request { site: "web", began_s: 380, ..Request::default() }];
        check(&life, None);
        life.diary.updates.push(370..400);
        check(&life, Some(FALSE));
        life.now_s = 410;
        check(&life, None);
    }

    #[test]
    fn a_step_explains_only_its_kinds_for_its_service_near_its_time() {
        for (kind, service, arrived_s, broken) in [
            ("crash-loop", "shop_db", 130, None),
            ("crash-loop", "shop_db", 90, Some(UNEXPLAINED)),
            ("crash-loop", "shop_db", 171, Some(UNEXPLAINED)),
            ("crash-loop", "shop_web", 130, Some(UNEXPLAINED)),
            ("backup", "shop_db", 130, Some(UNEXPLAINED)),
        ] {
            let mut life = timeline(0..0, &[Message { service: Some(service.to_owned()), ..other(kind, arrived_s) }]);
            life.diary.explanations.push((100..120, Explanation { kinds: &["crash-loop"], service: "db" }));
            check(&life, broken);
        }
    }

    #[test]
    fn one_entry_node_that_fails_needs_an_alert_but_is_no_outage_of_the_site() {
        let about = |node: &str| Message { node: Some(node.to_owned()), ..other("network", 120) };
        for (message, broken) in [(about("m1"), None), (about("m2"), Some(MISSED_NODE)), (open(120), Some(FALSE))] {
            let mut life = timeline(100..400, &[message]);
            life.requests.extend(requests("m2", 0..0));
            life.diary.explanations.push((100..400, Explanation { kinds: &["network"], service: "" }));
            check(&life, broken);
        }
    }

    #[test]
    fn an_entry_node_whose_visitor_has_left_hides_no_outage() {
        let mut life = timeline(100..200, &[]);
        life.requests.extend(requests("m2", 0..0).into_iter().take(90));
        check(&life, Some(MISSED));
    }

    #[test]
    fn a_site_flaps_only_after_several_outages() {
        let mut life = timeline(100..105, &[Message { host: Some("web".to_owned()), ..other("flapping", 130) }]);
        check(&life, Some(UNEXPLAINED));
        life.requests[120].has_failed = true;
        check(&life, None);
    }
}
