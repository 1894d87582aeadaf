//! The judge of alerts. It gathers the timeline, waits for messages, and knows which alerts each step explains.

use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;

use super::judges::{RECOVERY, Verdict, require, time, within};
use super::known::KnownFailure;
use super::model::now_s;
use super::play::Life;
use super::project::{Quirk, SITES};
use super::steps::{Action, Change, Fault};
use super::timeline::{DUE_S, Explanation, MISSED, Message, Span, Timeline, WAIT_S};
use super::world::WEBHOOK;
use crate::frame::Receiver;

/// Counts what the judges have seen, to show that lives which pass have tested something.
#[derive(Default)]
pub struct Tally {
    pub outages: usize,
    /// The number of outages that lasted for longer than the wait.
    pub long_outages: usize,
    pub messages: usize,
    pub known_failures: Vec<KnownFailure>,
}

impl Life<'_> {
    pub fn judge_alerts(&self) -> Verdict {
        if self.options.has_judge("alerts") { self.timeline().judge() } else { Ok(()) }
    }

    /// Waits until a site that was just broken is down for the visitor, the receiver and `status`.
    pub fn await_outage(&self, site: &str) -> Verdict {
        let broken_s = now_s();
        within(RECOVERY, "the fault takes the site down", || match self.timeline().outages(site).pop() {
            Some(last) if last.end >= broken_s && last.end - last.start > WAIT_S => Ok(()),
            last => Err(format!("the last outage of {site} is {last:?}")),
        })?;
        if !self.options.has_judge("alerts") {
            return Ok(());
        }
        self.await_report(site)?;
        for node in &self.world.nodes {
            let ended = node.skep("--json status --timeout 1m");
            let status: Value = serde_json::from_str(&ended.stdout).unwrap_or_default();
            let row = status["sites"].as_array().into_iter().flatten().find(|row| row["address"] == site);
            let state = row.and_then(|row| row["state"].as_str());
            let evidence = format!("{site} is down, and {} has {}\n{}", node.name, status["sites"], ended.stderr);
            require(state.is_some_and(|state| state != "up"), "status shows a site that is down", evidence)?;
        }
        Ok(())
    }

    pub fn await_report(&self, site: &str) -> Verdict {
        self.await_messages(MISSED, DUE_S, |timeline| timeline.is_reported(site, timeline.now_s))
    }

    /// Waits for an open alert about the node, stack, service or volume with that name.
    pub fn await_alert(&self, kind: &str, name: &str) -> Verdict {
        self.world.note(&format!("an alert of the kind {kind} about {name} is due"));
        self.await_messages("a failure that lasts has an alert of its kind", DUE_S, |timeline| {
            timeline.open_at(timeline.now_s).any(|message| message.kind == kind && message.is_about(name))
        })
    }

    /// Waits until all alerts have ended, apart from that of a failed deploy which no good one has followed.
    pub fn await_ends(&self) -> Verdict {
        let stays = |message: &Message| self.model.has_failed_deploy && message.kind == "update-failed";
        self.await_messages("every alert ends once its cause is gone", QUIET_S + DUE_S, |timeline| {
            timeline.open_at(timeline.now_s).all(stays)
        })
    }

    fn await_messages(&self, rule: &'static str, due_s: u64, have_come: impl Fn(&Timeline) -> bool) -> Verdict {
        if !self.options.has_judge("alerts") {
            return Ok(());
        }
        within(Duration::from_secs(due_s), rule, || {
            let timeline = self.timeline();
            let open: Vec<String> = timeline.open_at(timeline.now_s).map(Message::describe).collect();
            if have_come(&timeline) { Ok(()) } else { Err(format!("after {due_s} s the open alerts are {open:#?}")) }
        })
    }

    /// Notes what a step that ran in `span` may have caused.
    pub fn explain(&mut self, action: Action, span: Span) {
        let explanations = explanations(action);
        let is_update = matches!(
            action,
            Action::Deploy(_)
                | Action::DeployWithoutBuild
                | Action::PruneAndDeploy
                | Action::RollBack
                | Action::Restart
                | Action::RestartWithDocker
        );
        if is_update && explanations.is_empty() {
            self.model.diary.updates.push(span.clone());
        }
        for explanation in explanations {
            self.model.diary.explanations.push((span.clone(), explanation));
        }
    }

    /// Adds the outages and messages to the transcript and the tally.
    pub fn record_alerts(&self, tally: &mut Tally) {
        let timeline = self.timeline();
        for (site, _) in SITES {
            for outage in timeline.outages(site) {
                let length_s = outage.end - outage.start;
                self.world.note(&format!("{site} was down for {length_s} s from {}", time(outage.start)));
                tally.outages += 1;
                tally.long_outages += usize::from(length_s > WAIT_S);
            }
        }
        for message in &timeline.messages {
            self.world.note(&message.describe());
        }
        tally.messages += timeline.messages.len();
    }

    fn timeline(&self) -> Timeline {
        let now_s = now_s();
        let mut messages = Vec::new();
        for (arrived_s, body) in Receiver::of(&self.world.lan).arrivals(WEBHOOK) {
            let body: Body = serde_json::from_str(&body).unwrap();
            messages.extend(body.alerts.into_iter().map(|message| Message { arrived_s, ..message }));
        }
        Timeline { now_s, requests: self.visitors.requests(), messages, diary: self.model.diary.clone() }
    }
}

#[derive(Deserialize)]
struct Body {
    alerts: Vec<Message>,
}

fn explanations(action: Action) -> Vec<Explanation> {
    let any = |kinds| Explanation { kinds, service: "" };
    let tasks_of = |service| Explanation { kinds: &["replicas-missing", "crash-loop"], service };
    // The visitor does not watch the site of the second stack.
    let second_site = Explanation { kinds: &["site-down", "replicas-missing"], service: "gallery_web" };
    // A scheduled run may go to a node whose daemon has just died. It then waits until that daemon is back or its node is
    // declared down, which takes longer than the wait of the alerts in a life.
    let late_run = Explanation { kinds: &["replicas-missing"], service: "shop_report" };
    match action {
        Action::Deploy(change) | Action::DeployWithoutRollback(change) => {
            let (Change::Code(quirk) | Change::DatabaseImageAndCode(quirk)) = change else { return Vec::new() };
            let broken = match quirk {
                Quirk::None | Quirk::MigratesSlowly => return Vec::new(),
                Quirk::BreaksFormerWeb => tasks_of("api"),
                Quirk::MigrationFails => Explanation { kinds: &["job-failed"], service: "migrate" },
                Quirk::Crashes(service) | Quirk::ListensElsewhere(service) | Quirk::AnswersErrors(service) => {
                    tasks_of(service)
                }
            };
            vec![any(&["update-failed"]), broken]
        }
        // A stack that is left half deployed is a finding.
        Action::KillDeploy(Quirk::None, _) => vec![any(&["update-failed"])],
        Action::KillDeploy(quirk, _) => explanations(Action::Deploy(Change::Code(quirk))),
        Action::FailInvoices => vec![Explanation { kinds: &["job-failed"], service: "invoices" }],
        Action::RollBackDuringDeploy => vec![any(&["update-failed"]), tasks_of("web")],
        Action::BreakAfterRollback | Action::BreakFormerCode => vec![any(&["update-failed"]), tasks_of("api")],
        Action::Preview(Quirk::Crashes(_)) => {
            // The visitor does not watch the site of a preview.
            let of_preview = Explanation { kinds: &["site-down", "replicas-missing", "crash-loop"], service: "web" };
            vec![any(&["update-failed"]), of_preview]
        }
        Action::Break(service, Fault::Exits) => vec![tasks_of(service)],
        Action::TakePort(_) => vec![any(&["network"])],
        Action::HideUploads => vec![any(&["backup"]), tasks_of("shop_web")],
        // The restore stops the second stack too.
        Action::EmptyUploads => vec![any(&["backup"]), second_site],
        Action::DeleteDatabase => vec![any(&["backup"]), tasks_of("db")],
        Action::RestoreDatabase => vec![tasks_of("db")],
        Action::MoveQueue => vec![tasks_of("queue")],
        Action::DrainMachine(..) | Action::RetireMachine(_) => {
            // A drain stops a scheduled run that has just begun on its node. That run has failed, and the alert must say so.
            let stopped_run = Explanation { kinds: &["job-failed"], service: "shop_report" };
            vec![tasks_of(""), second_site, stopped_run]
        }
        Action::AwaitSuccessor | Action::CutLink | Action::CutPower(_) | Action::LoseMachine(_) => {
            vec![any(&["node-down", "majority-lost", "network", "flapping", "backup"]), tasks_of(""), second_site]
        }
        // The daemon may die during a backup, and the queue may have to leave its node first.
        Action::DeployWithoutDaemon => vec![any(&["node-down", "flapping", "backup"]), tasks_of("queue"), late_run],
        Action::LoseDaemon(_) => vec![any(&["node-down", "flapping", "backup"]), late_run],
        Action::LoseMajority(_) => vec![any(&["majority-lost", "flapping"]), late_run],
        Action::AbandonDataWithDocker
        | Action::Break(..)
        | Action::Crawl
        | Action::DeployWithoutBuild
        | Action::DeployWithoutEnvFile
        | Action::KillContainer(_)
        | Action::Preview(_)
        | Action::PruneAndDeploy
        | Action::RemoveAndDeploy
        | Action::Restart
        | Action::RestartWithDocker
        | Action::RollBack
        | Action::SendInvoices
        | Action::ToggleGallery => Vec::new(),
    }
}

/// A series of short failures is over only after this long without another.
const QUIET_S: u64 = 60;
