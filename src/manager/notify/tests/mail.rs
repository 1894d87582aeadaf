//! Tests e-mail against a scripted server on the loopback. The system tests have a real one, with TLS.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::time::Duration;

use super::super::jobs::{Job, Outcome};
use super::super::mail::header_words;
use super::super::send::send;
use super::http::{entry, message, receiver};
use skep_base::outbound::proxy::Proxies;
use skep_base::types::receiver::Format;

/// Returns the outcome, and all that the server has read.
fn exchange(login: &str, options: &str, replies: &str) -> (Outcome, String) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let url = format!("smtp://{login}{address}?from=skep@a.test&to=a+b@a.test,c@a.test{options}");
    let message = message(vec![entry("node n2 is down", "", None)]);
    let job = Job { receiver: receiver(Format::Email, &url), message, asks_peers: false };
    std::thread::scope(|scope| {
        let server = scope.spawn(|| {
            let mut socket = listener.accept().unwrap().0;
            socket.write_all(replies.replace('\n', "\r\n").as_bytes()).unwrap();
            let mut heard = String::new();
            // A client that leaves replies unread resets the connection.
            let _ = socket.read_to_string(&mut heard);
            heard
        });
        (send(&job, &Proxies::default(), Duration::from_secs(2)), server.join().unwrap())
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
        ("220 a\n250 a\n250 ok\n550 HIDE-ME\n", "550 to a recipient"),
        ("HIDE-ME\n", "not valid SMTP"),
        (endless.as_str(), "not valid SMTP"),
        ("220-HIDE-ME\n", "did not answer in time"),
    ] {
        let outcome = format!("{:?}", exchange("", "&tls=off", replies).0);
        assert!(outcome.contains(why) && !outcome.contains("HIDE-ME"), "{outcome}");
    }
}

#[test]
fn a_title_outside_ascii_is_encoded() {
    assert_eq!(header_words("é"), ["=?UTF-8?B?w6k=?="]);
}
