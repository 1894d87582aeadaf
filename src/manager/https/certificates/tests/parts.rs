//! The rules of the records, the leader's own check, and the reading of refusals.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;

use serde_json::json;

use super::super::backoff;
use super::super::check::{Ports, check};
use super::super::jobs::Loss;
use super::super::problem::{ProblemDocument, retry_after_ms};
use super::*;
use crate::records::{Rules as _, requests};
use skep_base::pki::site;
use skep_base::sys::entropy::OsEntropy;
use skep_base::sys::time::wall_ms;
use skep_base::types::Timestamp;
use skep_base::types::record::{Edit, Keys, RecordRead, RecordWrite};
use skep_base::types::workload::https::certificate::PlacedOrder;

#[test]
fn an_order_that_the_authority_does_not_find_is_kept_for_two_minutes() {
    let placed = PlacedOrder { url: "1".to_owned(), private_key: site::generate_key(), ..PlacedOrder::default() };
    let mut order = Order { placed: Some(placed), ..Order::default() };
    let mut now = Timestamp(0);
    while order.placed.is_some() && now.0 < DAY {
        now = order.retry_at.unwrap_or(now);
        backoff::fail(&mut order, &ProblemDocument::default().of_request(404, None), None, now);
    }
    assert_eq!(now.0, 122_000);
}

#[test]
fn an_order_that_never_finishes_is_given_up_after_some_hours() {
    let placed = PlacedOrder { url: "1".to_owned(), private_key: site::generate_key(), ..PlacedOrder::default() };
    let mut order = Order { placed: Some(placed), ..Order::default() };
    let mut now = Timestamp(0);
    while order.placed.is_some() && now.0 < DAY {
        now = order.retry_at.unwrap_or(now);
        backoff::fail(&mut order, &ProblemDocument::default().of_request(500, None), None, now);
    }
    assert!((DAY / 4..DAY / 2).contains(&now.0), "{now}");
}

#[test]
fn no_client_reads_a_key() {
    let swarm = &mut served(90 * DAY);
    for host in ["a.lan", "b.test"] {
        swarm.route(host);
    }
    swarm.run(500);
    for kind in [Certificate::KIND, Order::KIND, AcmeAccount::KIND, PrivateRoot::KIND] {
        let state = swarm.state();
        assert!(records::of_kind(&state, kind).any(|it| String::from_utf8_lossy(it.json()).contains("HIDE-ME")));
        let read = RecordRead { kind: kind.to_owned(), keys: Keys::WithPrefix { prefix: String::new(), after: None } };
        let items = requests::read(&state, &read).unwrap().items;
        assert!(!items.is_empty() && items.iter().all(|it| !String::from_utf8_lossy(&it.value.0).contains("HIDE")));
    }
}

#[test]
fn the_leader_takes_only_the_name_the_chain_and_the_key_of_a_client() {
    let now = Timestamp(wall_ms());
    let root = site::generate_root(now, &mut OsEntropy).unwrap();
    let sign = |at| Certificate { name: "a".to_owned(), ..site::sign(&root, "a.lan", at, &mut OsEntropy).unwrap() };
    let good = sign(now);
    let state = Swarm::new().state();
    let chain = format!("{}\n\nshutdown\n", good.chain);
    let forged = Certificate { hosts: vec!["bank.test".to_owned()], chain, ..good.clone() };
    assert_eq!(forged.normalized().unwrap(), Certificate { source: Source::Own, ..good.clone() });
    for (wrong, why) in [
        (Certificate { name: "auto:a.lan".to_owned(), ..good.clone() }, "is not a name"),
        (Certificate { private_key: site::generate_key(), ..good }, "does not belong"),
        (sign(Timestamp(now.0 - 91 * DAY)), "expired"),
    ] {
        let edit = Edit::Put(wrong.to_json());
        let write = RecordWrite { kind: Certificate::KIND.to_owned(), key: wrong.key(), expect: None, edit };
        let status = requests::write(&state, &write).unwrap_err();
        assert!(status.message.contains(why), "{status:?}");
    }
}

/// Checks a server on loopback that gives these answers in turn, and returns the fault.
fn fault_of(answers: Vec<String>) -> Option<JobFailure> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let server = std::thread::spawn(move || {
        for (answer, stream) in answers.into_iter().zip(listener.incoming()) {
            let mut stream = stream.unwrap();
            let head: Vec<_> =
                BufReader::new(&stream).lines().map(Result::unwrap).take_while(|it| !it.is_empty()).collect();
            let path = head[0].split(' ').nth(1).unwrap();
            let token = path.rsplit('/').next().unwrap();
            stream.write_all(answer.replace("TOKEN", token).as_bytes()).unwrap();
        }
    });
    let fault = check("127.0.0.1", Ports { http: port, https: port }, "print").err();
    server.join().unwrap();
    fault
}

const RIGHT_ANSWER: &str = "HTTP/1.1 200 OK\r\n\r\nTOKEN.print";

#[test]
fn the_check_tells_another_server_from_a_closed_port() {
    let answers = [RIGHT_ANSWER, "HTTP/1.1 200 OK\r\n\r\nTOKEN.other", "HTTP/1.1 404 x\r\n\r\n", ""];
    let verdicts = answers.map(|answer| fault_of(vec![answer.to_owned()]).map(|it| it.cause));
    assert_eq!(verdicts, [None, Some(PointsElsewhere), Some(PointsElsewhere), Some(PortClosed)]);
}

#[test]
fn the_check_follows_only_the_redirects_that_an_authority_follows() {
    let redirect = |status: u16, location: &str| format!("HTTP/1.1 {status} x\r\nlocation: {location}\r\n\r\n");
    let chain = |length: usize| (0..length).map(|step| redirect(302, &format!("/{step}/TOKEN"))).collect::<Vec<_>>();
    assert_eq!(fault_of([chain(10), vec![RIGHT_ANSWER.to_owned()]].concat()), None);
    for (answers, cause, words) in [
        (chain(11), BadRedirect, "more than 10 times"),
        (vec![redirect(301, "TOKEN")], BadRedirect, "in a loop"),
        (vec![redirect(303, "/other")], PointsElsewhere, "status 303"),
        (vec![redirect(307, "ftp://127.0.0.1/")], BadRedirect, "malformed"),
        (vec![redirect(308, "http://127.0.0.1:1/")], BadRedirect, "only to the ports"),
        (vec![redirect(301, &"/a".repeat(1001))], BadRedirect, "too long"),
        (vec![redirect(301, "http://127.0.0.2/")], BadRedirect, "no public address"),
        (vec![redirect(301, "/a"), "HTTP/1.1 404 x\r\n\r\n".to_owned()], PointsElsewhere, "on to http://127.0.0.1,"),
    ] {
        let fault = fault_of(answers).unwrap();
        assert!(fault.cause == cause && fault.detail.contains(words), "{fault:?}");
    }
}

#[test]
fn a_refusal_has_the_cause_that_an_operator_acts_on() {
    let document = |kind: &str| json!({ "type": format!("urn:ietf:params:acme:error:{kind}"), "detail": "a\u{1b}b" });
    let problem = |document| serde_json::from_value::<ProblemDocument>(document).unwrap();
    for (kind, status, expected) in [
        ("rateLimited", 429, (RateLimited, Loss::Nothing)),
        ("serverInternal", 500, (AuthorityDown, Loss::Nothing)),
        ("invalidContact", 400, (AccountRefused, Loss::Nothing)),
        ("accountDoesNotExist", 400, (Other, Loss::Registration)),
        ("malformed", 400, (Other, Loss::Order)),
        ("malformed", 404, (Other, Loss::Doubt)),
        ("orderNotReady", 403, (Other, Loss::Doubt)),
    ] {
        let failure = problem(document(kind)).of_request(status, None);
        assert_eq!(((failure.cause, failure.loss), failure.detail.as_str()), (expected, "the authority says: a b"));
    }
    let compound = problem(json!({ "type": "compound", "subproblems": [document("rejectedIdentifier")] }));
    assert_eq!(compound.of_request(400, None).cause, NameRefused);
    let causes = ["dns", "connection", "unauthorized", "caa"].map(|kind| problem(document(kind)).of_validation().cause);
    assert_eq!(causes, [NoAddress, PortClosed, PointsElsewhere, NameRefused]);
}

#[test]
fn the_wording_of_lets_encrypt_tells_errors_of_one_type_apart() {
    let problem = |kind: &str, detail: &str| {
        let document = json!({ "type": format!("urn:ietf:params:acme:error:{kind}"), "detail": detail });
        serde_json::from_value::<ProblemDocument>(document).unwrap()
    };
    for (kind, detail, expected) in [
        ("dns", "DNS problem: NXDOMAIN looking up A for a.test; DNS problem: NXDOMAIN looking up AAAA", NoAddress),
        ("dns", "no valid A records found for a.test; no valid AAAA records found for a.test", NoAddress),
        ("dns", "DNS problem: SERVFAIL looking up CAA for a.test", DnsBroken),
        ("dns", "DNS problem: looking up A for a.test: DNSSEC: Bogus", DnsBroken),
        ("dns", "During secondary validation: DNS problem: query timed out looking up A for a.test", DnsBroken),
        ("caa", "CAA record for a.test prevents issuance", NameRefused),
        ("connection", "Fetching http://redirect.test/x: Timeout during connect", PortClosed),
        ("connection", "During secondary validation: Fetching http://a.test/x: Timeout", RegionsBlocked),
        ("unauthorized", "During secondary validation: Invalid response from http://a.test/x: 403", RegionsBlocked),
        ("connection", "Fetching http://a.test/x: Redirect loop detected", BadRedirect),
        ("connection", "Fetching https://a.test/x: Connection refused", BadRedirect),
    ] {
        assert_eq!(problem(kind, detail).of_validation().cause, expected, "{detail}");
    }

    let link = format!("https://portal.test/sfe/v1/unpause?jwt={}", "x".repeat(700));
    let words = "Your account is temporarily prevented from requesting certificates for a.test and possibly others.";
    let paused = problem("rateLimited", &format!("{words} Please visit: {link}")).of_request(429, None);
    assert!(paused.cause == NamePaused && paused.detail.ends_with(&link), "{paused:?}");
}

#[test]
fn retry_after_is_seconds_or_a_date() {
    let date = Some("Tue, 29 Dec 2026 12:00:00 GMT");
    let later = "Tue, 29 Dec 2026 13:00:00 GMT";
    assert_eq!(["3600", later, "soon"].map(|it| retry_after_ms(it, date, 0)), [Some(HOUR), Some(HOUR), None]);
}
