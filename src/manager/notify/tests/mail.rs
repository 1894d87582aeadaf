//! Tests e-mail against a scripted server on the loopback. The system tests have a real one, with TLS.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;

use super::super::jobs::{Job, Outcome, Refusal};
use super::super::mail::header_words;
use super::super::message::Message;
use super::super::send::send;
use super::http::{TIMEOUTS, entry, message, receiver};
use super::swarm::{HOUR, MINUTE, Swarm};
use skep_base::outbound::proxy::Proxies;
use skep_base::types::receiver::Format;

/// Returns the outcome, and all that the server has read. A `|` in `replies` begins those of the next connection.
fn exchange(login: &str, options: &str, replies: &str) -> (Outcome, String) {
    exchange_of(message(vec![entry("node n2 is down", "", None)]), login, options, replies)
}

fn exchange_of(message: Message, login: &str, options: &str, replies: &str) -> (Outcome, String) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let url = format!("smtp://{login}{address}?from=skep@a.test&to=a+b@a.test,c@a.test{options}");
    let job = Job { receiver: receiver(Format::Email, &url), message, asks_peers: false };
    std::thread::scope(|scope| {
        let server = scope.spawn(|| {
            let mut heard = String::new();
            for replies in replies.split('|') {
                let mut socket = listener.accept().unwrap().0;
                socket.write_all(replies.replace('\n', "\r\n").as_bytes()).unwrap();
                // A client that leaves replies unread resets the connection.
                let _ = socket.read_to_string(&mut heard);
            }
            heard
        });
        (send(&job, &Proxies::default(), TIMEOUTS), server.join().unwrap())
    })
}

#[test]
fn a_local_relay_gets_a_whole_e_mail_for_each_recipient() {
    let (outcome, heard) = exchange("", "&tls=off", "220 a\n250 a\n250 ok\n250 ok\n250 ok\n354 go\n250 ok\n221 bye\n");
    assert_eq!(outcome, Outcome::Sent);
    for part in [
        "RCPT TO:<a+b@a.test>\r\nRCPT TO:<c@a.test>\r\n",
        "\r\nDate: Thu, 01 Jan 1970 00:05:00 +0000\r\nMessage-ID: <",
        "\r\nSubject: node n2 is down [prod]\r\n",
        "\r\n.\r\nQUIT\r\n",
    ] {
        assert!(heard.contains(part), "{heard}");
    }
}

#[test]
fn a_server_without_starttls_gets_neither_the_password_nor_the_message() {
    let (outcome, heard) = exchange("me:secret@", "", "220 a\n250-a\n250 AUTH PLAIN LOGIN\n");
    assert!(format!("{outcome:?}").contains("offers no STARTTLS"), "{outcome:?}");
    assert_eq!(heard, "EHLO [127.0.0.1]\r\n");
}

#[test]
fn a_failure_names_its_step_and_quotes_no_reply() {
    let endless = "220-HIDE-ME\n".repeat(1500);
    for (replies, why) in [
        (
            "220 a\n250 a\n250 ok\n554 5.7.1 HIDE-ME\n550 HIDE-ME\n221 bye\n",
            "refuses a+b@a.test (554 5.7.1), c@a.test (550); it may need a login",
        ),
        ("220 a\n250 a\n530-5.7.0 HIDE-ME\n530 5.7.0 HIDE-ME\n", "530 5.7.0 to the sender"),
        ("220 a\n250 a\n250 ok\n250 ok\n421 4.3.HIDE-ME\n", "421 to a recipient"),
        ("220 a\n250 a\n250 ok\n250 ok\n250 ok\n354 go\n", "did not answer the message in time"),
        ("HIDE-ME\n", "not valid SMTP"),
        (endless.as_str(), "not valid SMTP"),
        ("220-HIDE-ME\n", "did not answer in time"),
    ] {
        let outcome = format!("{:?}", exchange("", "&tls=off", replies).0);
        assert!(outcome.contains(why) && !outcome.contains("HIDE-ME"), "{outcome}");
    }
}

fn refusal(address: &str, answer: &str) -> Refusal {
    Refusal { address: address.to_owned(), answer: answer.to_owned(), is_temporary: answer.starts_with('4') }
}

#[test]
fn a_refused_recipient_keeps_no_other_from_the_message() {
    let (outcome, heard) =
        exchange("", "&tls=off", "220 a\n250 a\n250 ok\n550 5.1.1 no\n250 ok\n354 go\n250 ok\n221 bye\n");
    assert_eq!(outcome, Outcome::SentExcept(vec![refusal("a+b@a.test", "550 5.1.1")]));
    assert!(heard.contains("RCPT TO:<c@a.test>\r\nDATA\r\n"), "{heard}");
}

#[test]
fn a_message_that_one_recipient_makes_fail_goes_to_each_recipient_alone() {
    let both = "220 a\n250 a\n250 ok\n250 ok\n250 ok\n354 go\n554 no\n";
    let rejected = "220 a\n250 a\n250 ok\n250 ok\n354 go\n554 no\n";
    let taken = "220 a\n250 a\n250 ok\n250 ok\n354 go\n250 ok\n221 bye\n";
    let (outcome, heard) = exchange("", "&tls=off", &format!("{both}|{rejected}|{taken}"));
    assert_eq!(outcome, Outcome::SentExcept(vec![refusal("a+b@a.test", "554")]));
    assert!(heard.contains("<skep@a.test>\r\nRCPT TO:<c@a.test>\r\nDATA\r\n"), "{heard}");

    let closed = "220 a\n250 a\n250 ok\n421 bye\n";
    let (outcome, _) = exchange("", "&tls=off", &format!("{closed}|{closed}|{taken}"));
    assert_eq!(outcome, Outcome::SentExcept(vec![refusal("a+b@a.test", "421")]));

    let (outcome, _) = exchange("", "&tls=off", &format!("{both}|{rejected}|{rejected}"));
    assert_eq!(outcome, Outcome::failed("the mail server answered 554 to the message"));
}

#[test]
fn a_repeat_for_one_recipient_names_only_that_one_to_the_server() {
    let repeat = Message { id: 0xabc, only_to: Some("c@a.test".to_owned()), ..message(Vec::new()) };
    let (outcome, heard) =
        exchange_of(repeat.clone(), "", "&tls=off", "220 a\n250 a\n250 ok\n450 4.2.0 wait\n221 bye\n");
    assert_eq!(outcome, Outcome::SentExcept(vec![refusal("c@a.test", "450 4.2.0")]));
    assert!(heard.ends_with("<skep@a.test>\r\nRCPT TO:<c@a.test>\r\nQUIT\r\n"), "{heard}");
    let (outcome, heard) =
        exchange_of(repeat, "", "&tls=off", "220 a\n250 a\n250 ok\n250 ok\n354 go\n250 ok\n221 bye\n");
    assert_eq!(outcome, Outcome::Sent);
    assert!(heard.contains("Message-ID: <skep.0000000000000abc@a.test>"), "{heard}");
}

/// Lets each further attempt end with `outcome`.
fn answer(swarm: &Swarm, outcome: Outcome) {
    swarm.network.get().answers.insert("chat", (0, outcome));
}

/// Takes the id and the chosen recipients of each attempt since the last call.
fn attempts(swarm: &Swarm) -> Vec<(u64, Option<String>)> {
    std::mem::take(&mut swarm.network.get().started).into_iter().map(|message| (message.id, message.only_to)).collect()
}

fn refusals(swarm: &Swarm) -> Option<String> {
    swarm.delivery("chat").unwrap().refusals().map(|refusals| refusals.reason)
}

#[test]
fn a_mailbox_that_is_gone_is_named_until_it_is_accepted_and_causes_no_repeat() {
    let swarm = &mut Swarm::new();
    answer(swarm, Outcome::SentExcept(vec![refusal("gone@a.test", "550 5.1.1")]));
    let alert = swarm.open("n1");
    swarm.run(HOUR);
    swarm.change_leader();
    swarm.run(HOUR);
    assert_eq!(attempts(swarm).len(), 1);
    assert_eq!(refusals(swarm).as_deref(), Some("the mail server refuses gone@a.test (550 5.1.1)"));

    answer(swarm, Outcome::Sent);
    swarm.end(alert);
    swarm.run(MINUTE);
    assert_eq!(refusals(swarm), None);
}

#[test]
fn a_greylisted_recipient_alone_gets_the_same_e_mail_later_and_is_named_only_if_that_lasts() {
    for (refused_for_ms, is_named) in [(6 * MINUTE, false), (HOUR, true)] {
        let swarm = &mut Swarm::new();
        answer(swarm, Outcome::SentExcept(vec![refusal("grey@a.test", "450 4.2.0")]));
        swarm.open("n1");
        swarm.run(refused_for_ms);
        assert_eq!(refusals(swarm).is_some(), is_named);
        let refused = attempts(swarm);
        let repeat = (refused[0].0, Some("grey@a.test".to_owned()));
        assert_eq!(refused[0].1, None);
        assert!((3..20).contains(&refused.len()) && refused[1..].iter().all(|it| *it == repeat), "{refused:?}");

        answer(swarm, Outcome::Sent);
        // The next leader knows what is owed, and to whom.
        swarm.change_leader();
        swarm.run(2 * HOUR);
        assert_eq!(attempts(swarm), [repeat]);
        assert_eq!(refusals(swarm), None);
    }
}

#[test]
fn a_deferred_recipient_gets_the_beginning_before_the_end_and_a_failed_repeat_alarms_nobody() {
    let swarm = &mut Swarm::new();
    let grey = || "grey@a.test".to_owned();
    answer(swarm, Outcome::SentExcept(vec![refusal(&grey(), "450 4.2.0")]));
    let alert = swarm.open("n1");
    swarm.run(MINUTE / 2);
    answer(swarm, Outcome::failed("the server is down"));
    swarm.run(10 * MINUTE);
    assert_eq!(swarm.delivery("chat").unwrap().failure, None);
    let beginning = attempts(swarm)[0].0;

    answer(swarm, Outcome::Sent);
    swarm.end(alert);
    swarm.run(HOUR);
    let sent = std::mem::take(&mut swarm.network.get().started);
    let to_grey: Vec<u64> = sent.iter().filter(|message| message.is_for(&grey())).map(|message| message.id).collect();
    assert_eq!((sent.len(), to_grey), (3, vec![beginning, sent[0].id]));
}

#[test]
fn a_repeat_keeps_its_id_also_under_a_new_leader_and_the_next_message_gets_another() {
    let swarm = &mut Swarm::new();
    answer(swarm, Outcome::failed("no confirmation"));
    let alert = swarm.open("n1");
    swarm.run(MINUTE);
    swarm.change_leader();
    answer(swarm, Outcome::Sent);
    swarm.run(MINUTE);
    let repeats = attempts(swarm);
    assert!(repeats.len() > 2 && repeats.iter().all(|repeat| *repeat == repeats[0]), "{repeats:?}");

    swarm.end(alert);
    swarm.run(MINUTE);
    assert_ne!(attempts(swarm)[0], repeats[0]);
}

#[test]
fn a_title_outside_ascii_is_encoded() {
    assert_eq!(header_words("é"), ["=?UTF-8?B?w6k=?="]);
}
