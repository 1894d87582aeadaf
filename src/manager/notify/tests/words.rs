//! Tests what a message says to a person, and the fields that it has for a program.

use super::super::text::{inert, shortened_hint};
use super::http::{body, entry, message};
use skep_base::types::Timestamp;
use skep_base::types::finding::{Cause, Impact};
use skep_base::types::receiver::{DeliveryEntry, Format, Resend};

fn failure(cause: Cause, impact: Impact, summary: &str) -> DeliveryEntry {
    let mut entry = entry(summary, "", None);
    entry.alert.key = cause.name();
    entry.alert.kind = cause.kind();
    entry.alert.cause = cause;
    entry.alert.impact = impact;
    entry.alert.subject.service = Some("a_b".to_owned());
    entry
}

fn site() -> DeliveryEntry {
    let mut site = failure(Cause::NoTask, Impact::Down, "shop.test is down; no task is ready");
    site.alert.sites.push("shop.test".to_owned());
    site
}

#[test]
fn the_title_names_the_site_and_its_cause_stands_once() {
    let rollback = failure(Cause::RolledBack, Impact::Notice, "an update was rolled back");
    let mut service = failure(Cause::ReplicasMissing, Impact::Down, "service a_b is down; 1 task: exited with code 1");
    service.alert.detail = "1 task exited with code 1; exited with code 1: no database".to_owned();
    let body = body(Format::Json, vec![rollback, service, site()]);
    let expected = "shop.test is down (+1 more) [prod]\n\
        ALERT: shop.test is down; service a_b is down; 1 task: exited with code 1\n\
        Since 1970-01-01 00:00 UTC, for 5m.\nDetail: `no database`\nHint: `skep service why a_b`\n\n\
        ALERT: an update";
    assert!(body["text"].as_str().unwrap().starts_with(expected), "{body}");
    assert_eq!(body["alerts"][2]["sites"][0], "shop.test");
}

#[test]
fn the_priority_follows_the_impact() {
    for (impact, ntfy, gotify) in
        [(Impact::Down, "urgent", 8), (Impact::Degraded, "default", 5), (Impact::Notice, "low", 2)]
    {
        let entries = || vec![failure(Cause::CrashLoop, impact, "it fails")];
        assert!(message(entries()).body(Format::Ntfy).unwrap().headers.contains(&("X-Priority", ntfy.to_owned())));
        assert_eq!(body(Format::Gotify, entries())["priority"].as_u64(), Some(gotify));
        assert_eq!(body(Format::Telegram, entries())["disable_notification"], impact == Impact::Notice);
    }
}

#[test]
fn an_end_says_what_works_again_and_how_long_it_failed() {
    let mut over = DeliveryEntry { is_announced: true, ..site() };
    over.alert.recovered_at = Some(Timestamp(80_000));
    over.alert.ended = Some(Timestamp(380_000));
    let json = body(Format::Json, vec![over.clone()]);
    assert!(json["text"].as_str().unwrap().starts_with("shop.test is up again [prod]\nENDED after 80s"), "{json}");
    assert_eq!(json["alerts"][0]["failed_seconds"], 80);
    assert_eq!(json["alerts"][0]["duration_seconds"], 380);
    over.alert.is_moot = true;
    assert_eq!(message(vec![over]).title(), "shop.test was removed or stopped [prod]");
}

#[test]
fn an_alert_that_is_sent_again_stays_open_and_says_why() {
    for (again, name) in [(Resend::Worse, "worse"), (Resend::Reminder, "reminder")] {
        let json = body(Format::Json, vec![DeliveryEntry { is_announced: true, again: Some(again), ..site() }]);
        assert_eq!(json["alerts"][0]["status"], "open");
        assert_eq!(json["alerts"][0]["again"], name);
    }
}

#[test]
fn paths_and_commands_can_be_pasted() {
    let paths = "open /etc/app.conf: \"./a.yml\" src/app.js:3 /app/node_modules/@scope/a.js";
    assert_eq!(inert(paths), paths);
    for active in ["a.test/x", "//a.test", "/@here"] {
        assert_ne!(inert(active), active);
    }
    assert_eq!(shortened_hint("run `skep node rm w12`", 20), "run …");
}

#[test]
fn no_format_passes_a_control_of_bidirectional_text() {
    let mut entry = entry("a\u{202e}b", "c\u{2066}d", None);
    entry.alert.subject.stack = Some("e\u{202e}f".to_owned());
    let message = message(vec![entry]);
    assert_eq!(message.title(), "a b [prod]");
    for body in Format::ALL.into_iter().filter_map(|format| message.body(format)) {
        assert!(!body.text.contains(['\u{202e}', '\u{2066}']), "{}", body.text);
    }
}
