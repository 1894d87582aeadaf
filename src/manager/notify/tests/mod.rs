//! The leader's controller on a virtual clock.

mod http;
mod mail;
mod outages;
mod swarm;
mod words;

use self::swarm::*;
use super::jobs::Outcome;
use crate::records::{self, Rules as _};
use skep_base::history::Recorder;
use skep_base::types::Timestamp;
use skep_base::types::alert::{Alert, AlertSettings, MAX_OPEN};
use skep_base::types::finding::Impact;
use skep_base::types::receiver::{Delivery, Format, Receiver, Silence, SilenceScope};
use skep_base::types::record::Record as _;
use skep_base::types::workload::backup::Standby;
use skep_base::types::workload::revision::{DeployOutcome, GitCommit, StackHistory, StackRevision};

#[test]
fn alerts_that_open_together_are_one_message_and_each_end_follows_once() {
    let swarm = &mut Swarm::new();
    let first = swarm.open("n1");
    swarm.check(3 * SECOND, &[]);
    let second = swarm.open("n2");
    swarm.check(MINUTE, &["+n1 +n2"]);
    swarm.put(&Alert { summary: "in other words".to_owned(), ..first.clone() });
    let writes = swarm.writes;
    swarm.check(HOUR, &[]);
    swarm.change_leader();
    swarm.check(HOUR, &[]);
    assert_eq!(swarm.writes, writes);
    swarm.end(first);
    swarm.open("n1");
    swarm.check(MINUTE, &["-n1 +n1"]);
    swarm.remove::<Alert>(&second.key());
    swarm.change_leader();
    swarm.check(HOUR, &["-n2"]);
}

#[test]
fn each_later_deploy_is_sent_once_also_after_a_failure_and_by_a_new_leader() {
    let mut history = StackHistory { stack: "shop".to_owned(), ..StackHistory::default() };
    let mut record = |swarm: &mut Swarm, outcome, restores| {
        let number = history.revisions.len() as u64 + 1;
        history.revisions.push(StackRevision {
            number,
            began: swarm.wall(),
            author: "ci".to_owned(),
            outcome,
            restores,
            spared: Default::default(),
            has_recovered: false,
            is_still_failing: false,
            changes: Vec::new(),
            commit: (number == 3).then(|| GitCommit { id: "ab".repeat(20), is_dirty: false }),
            inputs: None,
        });
        swarm.put(&history);
    };
    let swarm = &mut Swarm::new();
    record(swarm, DeployOutcome::Succeeded, None);
    swarm.check(MINUTE, &[]);
    let receiver = Receiver { wants_deploys: true, ..records::get(&swarm.state(), "chat").unwrap() };
    swarm.put(&receiver);
    swarm.check(MINUTE, &[]);

    record(swarm, DeployOutcome::Found, None);
    record(swarm, DeployOutcome::Succeeded, None);
    swarm.check(SECOND, &["shop: the deploy by ci has succeeded (revision 3, commit abababab)"]);

    swarm.network.set_down("chat");
    record(swarm, DeployOutcome::Failed, None);
    swarm.check(MINUTE, &[]);
    record(swarm, DeployOutcome::Succeeded, Some(3));
    swarm.change_leader();
    swarm.network.get().answers.clear();
    let undone = "shop: the rollback to revision 3 by ci has succeeded (revision 5)";
    swarm.check(HOUR, &["shop: the deploy by ci has failed (revision 4)", undone]);
}

#[test]
fn a_later_receiver_gets_what_is_open_and_a_name_that_is_used_again_starts_afresh() {
    let swarm = &mut Swarm::new();
    let over = swarm.open("n1");
    swarm.open("n2");
    swarm.check(MINUTE, &["+n1 +n2"]);
    swarm.end(over);
    swarm.add("chat", Format::Slack);
    swarm.check(MINUTE, &["+n2"]);
    swarm.remove::<Receiver>("chat");
    swarm.check(MINUTE, &[]);
    assert_eq!(swarm.delivery("chat"), None);
}

#[test]
fn a_receiver_that_was_down_learns_what_it_missed_in_order() {
    let swarm = &mut Swarm::new();
    let (history, events) = Recorder::for_test();
    swarm.history = history;
    swarm.change_leader();
    let known = swarm.open("n1");
    swarm.check(MINUTE, &["+n1"]);
    swarm.network.set_down("chat");
    swarm.end(known);
    let missed = swarm.open("n2");
    swarm.run(MINUTE);
    swarm.remove::<Alert>(&missed.key());
    swarm.open("n3");
    swarm.run(MINUTE);
    let writes = swarm.writes;
    swarm.check(10 * HOUR, &[]);
    assert!(swarm.network.get().attempts < 135 && swarm.writes == writes);
    assert_eq!(swarm.delivery("chat").unwrap().failure.unwrap().reason, "it is down");
    swarm.change_leader();
    swarm.run(HOUR);
    swarm.network.get().answers.clear();
    swarm.check(5 * MINUTE + SECOND, &["-n1 +-n2 +n3"]);
    assert_eq!(swarm.delivery("chat").unwrap().failure, None);
    let texts: Vec<_> = events().into_iter().map(|event| event.text).collect();
    assert_eq!(texts, ["cannot deliver to receiver chat: it is down", "receiver chat works again"]);
}

#[test]
fn what_is_missed_is_bounded_and_the_rest_is_counted() {
    let swarm = &mut Swarm::new();
    swarm.network.set_down("chat");
    for _ in 0..60 {
        let alert = swarm.open("n1");
        swarm.run(SECOND);
        swarm.end(alert);
    }
    swarm.run(SECOND);
    assert_eq!(swarm.delivery("chat").map(|it| (it.entries.len(), it.dropped)), Some((50, 10)));
    swarm.open("n2");
    swarm.run(25 * HOUR);
    swarm.network.get().answers.clear();
    swarm.check(HOUR, &["+n2 dropped=60"]);
    assert_eq!(swarm.delivery("chat").unwrap().dropped, 0);
}

#[test]
fn a_slow_receiver_delays_no_other_and_gets_the_end_after_the_beginning() {
    let swarm = &mut Swarm::new();
    swarm.add("slow", Format::Json);
    swarm.network.get().answers.insert("slow", (19 * SECOND, Outcome::Sent));
    let alert = swarm.open("n1");
    swarm.check(11 * SECOND, &["+n1"]);
    swarm.end(alert);
    swarm.check(11 * SECOND, &["-n1"]);
    swarm.run(MINUTE);
    assert_eq!(swarm.network.heard("slow"), ["+n1", "-n1"]);
}

#[test]
fn retry_after_is_obeyed_and_a_test_does_not_wait_for_it() {
    let swarm = &mut Swarm::new();
    let limited = Outcome::Failed { reason: "429".to_owned(), retry_after_ms: Some(20 * MINUTE) };
    swarm.network.get().answers.insert("chat", (0, limited));
    swarm.open("n1");
    swarm.run(19 * MINUTE);
    assert_eq!(swarm.network.get().attempts, 1);
    let test = |swarm: &mut Swarm, tests| {
        swarm.put(&Receiver { tests, ..records::get(&swarm.state(), "chat").unwrap() });
        swarm.run(SECOND);
        swarm.delivery("chat").map(|it| (it.tested, it.test_failure)).unwrap()
    };
    assert_eq!(test(swarm, 1), (1, Some("429".to_owned())));
    swarm.network.get().answers.clear();
    assert_eq!(test(swarm, 2), (2, None));
    swarm.check(MINUTE, &["test", "+n1"]);
}

#[test]
fn a_leader_that_cannot_write_repeats_nothing() {
    let swarm = &mut Swarm::new();
    swarm.open("n1");
    swarm.refuses_writes = true;
    swarm.check(5 * MINUTE, &["+n1"]);
    swarm.refuses_writes = false;
    swarm.run(MINUTE);
    swarm.change_leader();
    swarm.check(MINUTE, &[]);
}

#[test]
fn a_silence_holds_its_messages_and_what_outlasts_it_is_sent() {
    let swarm = &mut Swarm::new();
    let known = swarm.open("n1");
    swarm.check(MINUTE, &["+n1"]);
    let until = Timestamp(swarm.wall().0 + HOUR);
    for node in ["n1", "n2", "n3"] {
        swarm.put(&Silence { scope: SilenceScope::Node(node.to_owned()), until });
    }
    swarm.end(known);
    let passing = swarm.open("n2");
    swarm.open("n3");
    swarm.open("n4");
    swarm.check(MINUTE, &["+n4"]);
    swarm.end(passing);
    swarm.change_leader();
    swarm.check(58 * MINUTE, &[]);
    swarm.check(2 * MINUTE, &["-n1 +n3"]);
    assert_eq!(records::list::<Silence>(&swarm.state()).count(), 0);
}

#[test]
fn a_heartbeat_is_pinged_each_minute_without_a_write_and_despite_a_silence() {
    let swarm = &mut Swarm::new();
    swarm.add("pulse", Format::Heartbeat);
    swarm.put(&Silence { scope: SilenceScope::All, until: Timestamp(swarm.wall().0 + 2 * HOUR) });
    swarm.open("n1");
    swarm.check(SECOND, &[]);
    let writes = swarm.writes;
    swarm.run(HOUR);
    assert_eq!((swarm.network.heard("pulse"), swarm.writes), (vec![String::new(); 61], writes));
}

#[test]
fn a_swarm_on_standby_sends_nothing() {
    let swarm = &mut Swarm::new();
    swarm.put(&Standby { is_drill: true, ..Standby::default() });
    swarm.add("pulse", Format::Heartbeat);
    swarm.open("n1");
    swarm.run(HOUR);
    assert_eq!(swarm.network.get().attempts, 0);
    swarm.remove::<Standby>(Standby::KEY);
    swarm.check(30 * SECOND, &["+n1"]);
    assert_eq!(swarm.network.heard("pulse").len(), 1);
}

#[test]
fn an_alert_that_gets_worse_is_sent_again_also_while_its_message_is_under_way() {
    let swarm = &mut Swarm::new();
    swarm.network.get().answers.insert("chat", (19 * SECOND, Outcome::Sent));
    let alert = swarm.open("n1");
    swarm.check(11 * SECOND, &["+n1"]);
    swarm.put(&Alert { escalations: 1, ..alert.clone() });
    swarm.check(HOUR, &["!n1"]);
    swarm.put(&Alert { escalations: 2, ..alert });
    swarm.check(SECOND, &[]);
    swarm.change_leader();
    swarm.check(HOUR, &["!n1"]);
    swarm.change_leader();
    swarm.check(HOUR, &[]);
}

#[test]
fn a_receiver_of_outages_gets_an_alert_once_it_is_one_and_then_its_end() {
    let swarm = &mut Swarm::new();
    swarm.put(&Receiver { least_impact: Some(Impact::Down), ..records::get(&swarm.state(), "chat").unwrap() });
    let mild = swarm.open("n1");
    let mut alert = swarm.open("n2");
    swarm.check(MINUTE, &[]);
    swarm.end(mild);
    alert.escalations = 1;
    swarm.put(&Alert { impact: Impact::Down, ..alert.clone() });
    swarm.check(MINUTE, &["+n2"]);
    swarm.put(&alert);
    swarm.check(MINUTE, &[]);
    swarm.end(alert);
    swarm.check(MINUTE, &["-n2"]);
}

#[test]
fn reminders_come_together_keep_their_time_across_an_election_and_can_be_stopped() {
    let swarm = &mut Swarm::new();
    swarm.put(&AlertSettings { repeat_ms: Some(HOUR), ..AlertSettings::default() });
    swarm.open("n1");
    swarm.check(10 * MINUTE, &["+n1"]);
    swarm.open("n2");
    swarm.check(30 * MINUTE, &["+n2"]);
    swarm.change_leader();
    swarm.check(19 * MINUTE, &[]);
    swarm.check(2 * MINUTE, &["*n1 *n2"]);
    swarm.put(&Silence { scope: SilenceScope::Node("n1".to_owned()), until: Timestamp(swarm.wall().0 + 2 * HOUR) });
    swarm.check(HOUR, &["*n2"]);
    swarm.put(&AlertSettings::default());
    swarm.check(5 * HOUR, &[]);
}

#[test]
fn a_dead_receiver_is_reported_to_the_others_and_its_failure_clears_by_itself() {
    let swarm = &mut Swarm::new();
    swarm.put(&Receiver { least_impact: Some(Impact::Down), ..records::get(&swarm.state(), "chat").unwrap() });
    swarm.add("dead", Format::Json);
    swarm.network.set_down("dead");
    swarm.put(&Receiver { tests: 1, ..records::get(&swarm.state(), "dead").unwrap() });
    let mut alert = swarm.open("dead");
    alert.subject.receiver = Some("dead".to_owned());
    swarm.put(&alert);
    swarm.check(HOUR, &["+dead"]);
    assert!(swarm.delivery("dead").unwrap().failure.is_some());
    swarm.network.get().answers.clear();
    swarm.run(HOUR);
    assert_eq!(swarm.network.heard("dead"), ["test"]);
    assert_eq!(swarm.delivery("dead").unwrap().failure, None);
}

#[test]
fn the_record_of_a_receiver_stays_within_its_limit_and_keeps_all_open_alerts() {
    let swarm = &mut Swarm::new();
    swarm.network.set_down("chat");
    for _ in 0..MAX_OPEN {
        let alert = swarm.open("n1");
        swarm.put(&Alert { sites: vec!["a".repeat(400); 16], summary: "\"".repeat(600), ..alert });
    }
    swarm.run(MINUTE);
    let delivery = swarm.delivery("chat").unwrap();
    assert!(delivery.to_json().0.len() <= Delivery::LIMIT.bytes);
    assert_eq!(delivery.entries.len(), MAX_OPEN);
}

#[test]
fn newer_types_stay_readable_for_an_older_command_line() {
    for format in [Format::Email, Format::Gotify, Format::Telegram, Format::Teams] {
        let receiver = Receiver { format, ..Receiver::default() };
        assert_eq!(serde_json::json!(receiver)["format"], "json");
        assert_eq!(Receiver::from_json(&receiver.to_json().0), Some(receiver));
    }
}
