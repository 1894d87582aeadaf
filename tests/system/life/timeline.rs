//! Compares what the visitor has seen with what the receiver of alerts has got. It reads no clock and does no I/O.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::Deserialize;

use super::judges::{Verdict, require, time};

/// A span of time, in seconds since 1970.
pub type Span = Range<u64>;

/// All that has happened in a life until `now_s`. Each list has its oldest item first.
#[derive(Default)]
pub struct Timeline {
    pub now_s: u64,
    /// The requests to each site that the visitor watches.
    pub requests: BTreeMap<String, Vec<Request>>,
    pub messages: Vec<Message>,
    pub diary: Diary,
}

#[derive(Clone)]
pub struct Request {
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
    pub service: Option<String>,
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
        for site in self.requests.keys() {
            for outage in self.outages(site) {
                self.judge_outage(site, &outage)?;
            }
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

    /// Returns the spans in which no request to a site was served, apart from those in which it was off.
    pub fn outages(&self, site: &str) -> Vec<Span> {
        let requests = &self.requests[site];
        let mut outages: Vec<Span> = Vec::new();
        for (index, request) in requests.iter().enumerate() {
            if !self.is_unserved(request) {
                continue;
            }
            let next_s = requests.get(index + 1).map_or(self.now_s, |next| next.began_s);
            for second in request.began_s..next_s {
                if self.diary.off.iter().any(|span| span.contains(&second)) {
                    continue;
                }
                match outages.last_mut() {
                    Some(last) if last.end == second => last.end += 1,
                    _ => outages.push(second..second + 1),
                }
            }
        }
        outages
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

    fn judge_outage(&self, site: &str, outage: &Span) -> Verdict {
        for second in outage.start + DUE_S..outage.end {
            let evidence = format!("{site} is down since {}, and has none at {}", time(outage.start), time(second));
            require(self.is_reported(site, second), MISSED, evidence)?;
        }
        Ok(())
    }

    fn judge_cause(&self, message: &Message) -> Verdict {
        let is_of_outage = message.kind == "site-down" || message.impact == "down";
        let watched: Vec<&String> = message.sites.iter().filter(|site| self.requests.contains_key(*site)).collect();
        if !is_of_outage || watched.is_empty() {
            return require(self.is_explained(message), UNEXPLAINED, message.describe());
        }
        // The visitor and skep do not see an outage begin and end at the same moments, so half the wait is enough.
        let least_s = if message.impact == "down" { WAIT_S / 2 } else { 1 };
        for site in watched {
            let down_s = self.downtime_s(site, message.arrived_s, DUE_S);
            let evidence = format!("{site} was down for {down_s} of the {DUE_S} s before {}", message.describe());
            require(down_s >= least_s, FALSE, evidence)?;
        }
        Ok(())
    }

    /// The message was the last word on its alert until `until_s`. One site that is still down keeps the alert open.
    fn judge_end(&self, message: &Message, until_s: u64) -> Verdict {
        let sites: Vec<&String> = self.requests.keys().filter(|site| message.says_down(site)).collect();
        let is_current = sites.is_empty() || sites.iter().any(|site| self.downtime_s(site, until_s, END_DUE_S) > 0);
        require(is_current, NO_END, format!("at {} nothing has followed {}", time(until_s), message.describe()))
    }

    fn is_explained(&self, message: &Message) -> bool {
        // No step causes this notice. On a busy machine, three backups in a row do pause their tasks for too long.
        if message.kind == "backup" && message.impact == "notice" && message.summary.contains("backed up only daily") {
            return true;
        }
        if message.kind == "flapping" {
            let has_repeated = |site: &String| {
                self.outages(site).iter().filter(|outage| outage.start <= message.arrived_s).count() > 1
            };
            if message.host.as_ref().is_some_and(|site| self.requests.contains_key(site) && has_repeated(site)) {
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

    /// Returns for how much of the `span_s` before `time_s` the site was down.
    fn downtime_s(&self, site: &str, time_s: u64, span_s: u64) -> u64 {
        let from_s = time_s.saturating_sub(span_s);
        self.outages(site).iter().map(|outage| outage.end.min(time_s).saturating_sub(outage.start.max(from_s))).sum()
    }
}

impl Message {
    pub fn describe(&self) -> String {
        let Self { status, kind, impact, sites, summary, .. } = self;
        format!("the message at {}: {status} {kind} {impact} {sites:?}: {summary}", time(self.arrived_s))
    }

    fn says_down(&self, site: &str) -> bool {
        self.impact == "down" && self.sites.iter().any(|named| named == site)
    }
}

pub const MISSED: &str = "a site that is down has an open alert";
pub const NO_END: &str = "the alert of a site that is back ends";
const FALSE: &str = "only a site that is down is reported as down";
const UNEXPLAINED: &str = "every alert has a cause in the life";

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
/// A request that takes this long hangs. A working `web` may wait 3 s for each of its two stores.
const HANG_S: u64 = 8;
/// The entry nodes hold requests for 30 s, and the visitor may arrive a little after the gap has begun.
pub const HELD_S: u64 = 25;
/// The alert of a failed deploy waits while the next command changes the stack.
const LONGEST_COMMAND_S: u64 = 180;

mod tests {
    use super::*;

    /// Returns 400 s with a request each second. Those in `down` fail.
    fn timeline(down: Span, messages: &[Message]) -> Timeline {
        let request = |began_s| Request { began_s, ended_s: Some(began_s), has_failed: down.contains(&began_s) };
        let requests = BTreeMap::from([("web".to_owned(), (0..400).map(request).collect())]);
        Timeline { now_s: 400, requests, messages: messages.to_vec(), ..Timeline::default() }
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
        life.requests.insert("web".to_owned(), vec![Request { began_s: 380, ended_s: None, has_failed: false }]);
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
    fn of_the_alerts_about_backups_only_the_notice_of_slow_ones_needs_no_step() {
        for (summary, broken) in [
            ("volume db is backed up only daily, because its backups pause its tasks for over 2 s", None),
            ("old backups of volume db are not removed", Some(UNEXPLAINED)),
        ] {
            let notice = Message { impact: "notice".to_owned(), summary: summary.to_owned(), ..other("backup", 130) };
            check(&timeline(0..0, &[notice]), broken);
        }
    }

    #[test]
    fn a_site_flaps_only_after_several_outages() {
        let mut life = timeline(100..105, &[Message { host: Some("web".to_owned()), ..other("flapping", 130) }]);
        check(&life, Some(UNEXPLAINED));
        life.requests.get_mut("web").unwrap()[120].has_failed = true;
        check(&life, None);
    }
}
