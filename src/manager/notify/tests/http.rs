//! URLs, bodies, and requests to a server on the loopback.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use serde_json::{Value, json};

use super::super::endpoint::Endpoint;
use super::super::jobs::{Job, Outcome};
use super::super::message::Message;
use super::super::rules::check_receiver;
use super::super::send::{Timeouts, send};
use super::super::smtp::Waits;
use crate::records::Rules as _;
use skep_base::outbound::proxy::Proxies;
use skep_base::types::Timestamp;
use skep_base::types::alert::Alert;
use skep_base::types::object::Sensitive;
use skep_base::types::receiver::{DeliveryEntry, Format, Receiver};
use skep_base::types::record::Record as _;

pub fn receiver(format: Format, url: &str) -> Receiver {
    Receiver { name: "ops".to_owned(), format, url: Sensitive(url.into()), ..Receiver::default() }
}

pub fn entry(summary: &str, detail: &str, ended_ms: Option<u64>) -> DeliveryEntry {
    let summary = summary.to_owned();
    let detail = detail.to_owned();
    let hint = "`skep service why a_b`".to_owned();
    DeliveryEntry {
        alert: Alert { summary, detail, hint, ended: ended_ms.map(Timestamp), ..Alert::default() },
        ..DeliveryEntry::default()
    }
}

pub fn message(entries: Vec<DeliveryEntry>) -> Message {
    Message {
        swarm: "prod".to_owned(),
        manager: "m1".to_owned(),
        now: Timestamp(300_000),
        entries,
        ..Message::default()
    }
}

pub fn body(format: Format, entries: Vec<DeliveryEntry>) -> Value {
    let text = message(entries).body(format).unwrap().text;
    serde_json::from_str(&text).unwrap_or(Value::String(text))
}

/// Returns the outcome, and the request with its head in lower case.
fn exchange(format: Format, login: &str, answer: impl FnOnce(&mut TcpStream) + Send) -> (Outcome, String) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{login}{}/HIDE-ME?a=b", listener.local_addr().unwrap());
    let serve = || {
        let mut reader = BufReader::new(listener.accept().unwrap().0);
        let mut head = String::new();
        while reader.read_line(&mut head).unwrap() > 2 {}
        let length = head.to_lowercase().lines().find_map(|it| it.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        reader.read_exact(&mut body).unwrap();
        answer(reader.get_mut());
        head.to_lowercase() + str::from_utf8(&body).unwrap()
    };
    std::thread::scope(|scope| {
        let server = scope.spawn(serve);
        let message = message(vec![entry("node n2 is down", "", None)]);
        let job = Job { receiver: receiver(format, &url), message, asks_peers: false };
        (send(&job, &Proxies::default(), TIMEOUTS), server.join().unwrap())
    })
}

fn says(answer: &'static str) -> impl FnOnce(&mut TcpStream) + Send {
    move |socket| socket.write_all(answer.as_bytes()).unwrap()
}

#[test]
fn the_format_is_guessed_from_the_url() {
    for (url, format) in [
        ("https://hooks.slack.com/services/T/B/x", Format::Slack),
        ("HTTPS://Discord.com/api/webhooks/1/x", Format::Discord),
        ("https://discord.com/api/webhooks/1/x/slack", Format::Slack),
        ("https://:tk_x@ntfy.example.com/ops", Format::Ntfy),
        ("https://hc-ping.com/x", Format::Heartbeat),
        ("http://[::1]:3001/api/push/x?status=up&msg=OK&ping=", Format::Heartbeat),
        ("https://hc.test/ping/5bf66975-d4c7-4bf5-bcc8-b8d8a82ea278", Format::Heartbeat),
        ("https://hc.test/ping/0123456789abcdefghijkl/swarm", Format::Heartbeat),
        ("https://hooks.test/ping/ops", Format::Json),
        ("https://push.test/message?token=x", Format::Gotify),
        ("https://api.telegram.org/bot1:x/sendMessage?chat_id=-1", Format::Telegram),
        ("https://a.environment.api.powerplatform.com:443/x", Format::Teams),
        ("smtps://mail.test?to=a@b.test", Format::Email),
        ("https://notdiscord.com?a#b", Format::Json),
    ] {
        assert_eq!(Endpoint::parse(&Sensitive(url.into())).unwrap().guess_format(), format, "{url}");
    }
}

#[test]
fn neither_a_refusal_nor_a_read_shows_the_url() {
    let json = |url| receiver(Format::Json, url);
    let good = json("https://HIDE-ME.test/HIDE-ME");
    assert_eq!(check_receiver(&good), Ok(()));
    assert!(Receiver::from_json(&good.clone().redacted().to_json().0).unwrap().url.0.is_empty());
    for (bad, why) in [
        (json("HIDE-ME.test/a"), "is not http"),
        (json("ftp://HIDE-ME.test/a"), "is not http"),
        (json("https:///HIDE-ME"), "is not http"),
        (json("https://a.test/HIDE-ME now"), "is not http"),
        (json("https://me:HIDE-ME/x@a.test/"), "is not http"),
        (receiver(Format::Ntfy, "https://HIDE-ME.test"), "no topic"),
        (json("mailto:HIDE-ME@a.test"), "smtp://USER"),
        (json("smtp://HIDE-ME.test"), "only the type email"),
        (receiver(Format::Gotify, "https://HIDE-ME.test/message"), "a token"),
        (receiver(Format::Telegram, "https://a.test/botHIDE-ME/sendMessage"), "a chat"),
        (receiver(Format::Email, "smtp://me:HIDE-ME@a.test?tls=off"), "no password without TLS"),
        (receiver(Format::Email, "smtps://HIDE-ME.test?tls=off"), "takes only"),
        (receiver(Format::Email, "smtp://HIDE-ME.test?from=a@a.test"), "no recipient"),
        (receiver(Format::Email, "smtp://HIDE-ME.test?to=a@a.test"), "no sender"),
        (receiver(Format::Email, "smtp://a.test?to=HIDE-ME%0D%0A@a.test"), "NAME@DOMAIN"),
        (Receiver { name: "https://HIDE-ME.test".to_owned(), ..good.clone() }, "name has"),
        (Receiver { swarm_name: Some("a\r\nb".to_owned()), ..good.clone() }, "--swarm-name"),
        (Receiver { roots: Some("hello".to_owned()), ..good.clone() }, "no certificate"),
    ] {
        let refusal = format!("{:?}", check_receiver(&bad).unwrap_err());
        assert!(refusal.contains(why) && !refusal.contains("HIDE-ME"), "{refusal}");
    }
}

#[test]
fn a_message_says_what_is_wrong_since_when_and_what_to_type() {
    let over = DeliveryEntry { is_announced: true, ..entry("node n3 is down", "", Some(9_000_000)) };
    let body = body(Format::Json, vec![entry("a_b fails", "exit code 1", None), over, entry("gone", "", Some(61_000))]);
    let expected = "a_b fails [prod]\n\
        ALERT: a_b fails\nSince 1970-01-01 00:00 UTC, for 5m.\nDetail: `exit code 1`\nHint: `skep service why a_b`\n\n\
        ENDED after 2h30m: no longer true: node n3 is down\n\n\
        ENDED after 61s: no longer true: gone\n\
        It began at 1970-01-01 00:00 UTC, and ended before a message was delivered: gone\n\n\
        Sent by manager m1.";
    assert_eq!(body["text"], expected);
    let items = body["alerts"].as_array().unwrap().iter().map(|it| json!([it["status"], it["duration_seconds"]]));
    assert_eq!(items.collect::<Value>(), json!([["open", null], ["ended", 9000], ["open", null], ["ended", 61]]));
}

#[test]
fn the_text_of_a_task_mentions_nobody_and_makes_no_link_or_markup() {
    let entries = || vec![entry("a_b_c <!here> fails", "` @everyone <!channel> [x](https://a.test) **b**", None)];
    let slack = body(Format::Slack, entries());
    let discord = body(Format::Discord, entries());
    for text in [&slack["text"], &discord["content"], &body(Format::Ntfy, entries())] {
        let text = text.as_str().unwrap();
        assert!(["@everyone", "://", "a.test"].iter().all(|it| !text.contains(it)), "{text}");
        assert!(text.contains("Detail: `' ") && text.contains(" **b**`\nHint: `skep service why a_b`"), "{text}");
    }
    assert!(!slack["text"].as_str().unwrap().contains('<') && slack["mrkdwn"] == false);
    assert!(discord["content"].as_str().unwrap().contains(r"a\_b\_c \<!here\>"));
    assert_eq!(discord["allowed_mentions"], json!({ "parse": [] }));
}

#[test]
fn many_alerts_fit_each_limit_and_the_open_ones_come_first() {
    let mut entries = vec![entry("node n1 is down", "", Some(1000)); 50];
    entries.extend(vec![entry(&"é&_".repeat(20), &"@".repeat(300), None); 101]);
    for (format, field, limit) in
        [(Format::Slack, "/text", 2000), (Format::Discord, "/content", 2000), (Format::Ntfy, "", 2000)]
    {
        let body = body(format, entries.clone());
        let text = body.pointer(field).and_then(Value::as_str).unwrap();
        assert!(text.len() <= limit && text.contains("Hint: ") && text.contains(" more: `skep alert ls`"), "{text}");
    }
}

#[test]
fn each_format_makes_its_request() {
    for (format, login, parts) in [
        (Format::Json, "", &["post /hide-me?a=b ", "content-type: application/json", "\"status\":\"open\""][..]),
        (Format::Discord, "", &["post /hide-me?a=b&wait=true "][..]),
        // `:tk/1` in Base64.
        (
            Format::Ntfy,
            ":tk%2F1@",
            &["authorization: basic onrrlze=", "x-title: node n2 is down [prod]", "\nALERT: "][..],
        ),
        (Format::Gotify, "", &["\"message\":\"ALERT: node n2", "\"title\":\"node n2"][..]),
        (Format::Telegram, "", &["post /hide-me?a=b ", "\"text\":\"node n2"][..]),
        (Format::Teams, "", &["\"attachments\":[", "\"AdaptiveCard\"", "\"text\":\"ALERT: node n2"][..]),
        (Format::Heartbeat, "", &["get /hide-me?a=b "][..]),
    ] {
        let (outcome, request) = exchange(format, login, says("HTTP/1.1 204 No Content\r\n\r\n"));
        assert!(outcome == Outcome::Sent && parts.iter().all(|part| request.contains(part)), "{outcome:?} {request}");
    }
}

#[test]
fn a_failure_is_told_without_the_answer_s_words() {
    for (answer, why, pause_ms) in [
        ("HTTP/1.1 404 HIDE-ME\r\nContent-Length: 8\r\n\r\n/HIDE-ME", "404 Not Found", None),
        ("HTTP/1.1 302 Found\r\nLocation: /HIDE-ME\r\nContent-Length: 0\r\n\r\n", "no redirect", None),
        ("HTTP/1.1 429 No\r\nRetry-After: 1.5\r\nContent-Length: 0\r\n\r\n", "429", Some(1500)),
        ("HTTP/1.1 429 No\r\nRetry-After: 1900\r\nX-RateLimit-Reset-After: 1.9\r\n\r\n", "429", Some(1900)),
        ("HTTP/1.1 200 OK\r\nContent-Length: 14\r\n\r\nOK (not found)", "no such check", None),
        ("GET /HIDE-ME\r\n\r\n", "not valid HTTP", None),
        ("", "cut", None),
    ] {
        let Outcome::Failed { reason, retry_after_ms } = exchange(Format::Heartbeat, "", says(answer)).0 else {
            panic!("{answer}")
        };
        assert!(reason.contains(why) && !reason.contains("HIDE-ME") && !reason.contains("127."), "{reason}");
        assert_eq!(retry_after_ms, pause_ms);
    }
}

#[test]
fn a_request_ends_although_the_receiver_hangs_drips_or_never_stops() {
    let repeats = |start: &'static str, pause: Duration| {
        move |socket: &mut TcpStream| {
            socket.write_all(start.as_bytes()).unwrap();
            while socket.write_all(b"a").is_ok() {
                std::thread::sleep(pause);
            }
        }
    };
    let late = Outcome::failed("cannot reach the receiver: it did not answer in time");
    assert_eq!(exchange(Format::Json, "", |socket| drop(socket.read(&mut [0]))).0, late);
    assert_eq!(exchange(Format::Json, "", repeats("HTTP/1.1 200 OK\r\nA: ", Duration::from_millis(50))).0, late);
    assert_eq!(exchange(Format::Heartbeat, "", repeats("HTTP/1.1 200 OK\r\n\r\n", Duration::ZERO)).0, Outcome::Sent);
}

#[test]
fn open_alerts_come_before_the_ends_of_others() {
    let keyed = |key: &str, summary, ended_ms| {
        let mut entry = entry(summary, "", ended_ms);
        entry.alert.key = key.to_owned();
        entry
    };
    let entries = vec![keyed("a", "mended", Some(1)), keyed("b", "former", Some(1)), keyed("b", "present", None)];
    let text = message(entries).body(Format::Ntfy).unwrap().text;
    assert!(["former", "present", "mended"].map(|word| text.find(word).unwrap()).is_sorted(), "{text}");
}

#[test]
fn a_number_in_a_detail_stays_whole_and_a_host_does_not() {
    let text = message(vec![entry("full", "7.5GiB at a.example", None)]).body(Format::Ntfy).unwrap().text;
    assert!(text.contains("7.5GiB at a.\u{200b}example"), "{text}");
}

const TIMEOUT: Duration = Duration::from_secs(2);
pub const TIMEOUTS: Timeouts =
    Timeouts { http: TIMEOUT, mail: Waits { connection: TIMEOUT, reply: TIMEOUT, confirmation: TIMEOUT } };
