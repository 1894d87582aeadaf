//! One question of a founder and its reply, on a TLS connection of their own.
//!
//! Certificates authenticate nobody here. Each message has an HMAC under the secret, over its direction, its text and key material
//! that is exported from the connection (RFC 8446, 7.5). The text holds the ordered list. A machine in the middle has two
//! connections with different key material, so it can pass nothing on.

use std::io;
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use ring::hmac;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use socket2::Socket;

use super::machine::{Answer, BoxId};
use super::second_swarm::Membership;
use crate::common::founders::Founders;
use skep_base::pki::tls::FOUNDERS_PROTOCOL;
use skep_base::pki::{self, Trust};
use skep_base::sys::error::describe;
use skep_base::sys::lookup;
use skep_base::sys::socket::WithoutSigpipe;
use skep_base::sys::time::monotonic;
use skep_base::types::Status;
use skep_base::types::object::Sensitive;
use skep_base::types::workload::stream::Message;
use skep_transport::stream::Stream;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Question {
    State,
    /// Asks a manager to admit the empty box `id`, which answers at this place of the list.
    Admission {
        id: BoxId,
        place: usize,
    },
    /// A founder of 0.8.0 asks this if the next question has failed. The reply leaves out a spare, because a founder below the
    /// oldest feature level asks it too, and would stop for a spare.
    Membership,
    DetailedMembership,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Reply {
    Empty(BoxId),
    Founding(BoxId),
    Swarm {
        leads: bool,
    },
    /// A token with which the box joins as a manager.
    Admitted(Sensitive),
    /// Why the manager does not admit the box now. It may need a person, or only time.
    NotYet {
        why: String,
    },
    Membership(Option<Membership>),
}

/// Why there is no reply.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Failure {
    #[error("has another secret")]
    OtherSecret,
    #[error("has the founders {}", .0.join(","))]
    OtherList(Vec<String>),
    #[error("{0}")]
    Silent(String),
}

/// Asks for the state of the box at `address`.
pub fn ask_state(founders: &Founders, address: &str) -> Answer {
    let unexpected = || Answer::Silent("it has sent an unexpected reply".to_owned());
    match ask(founders, address, Question::State) {
        Ok(Reply::Empty(id)) => Answer::Empty(id),
        Ok(Reply::Founding(id)) => Answer::Founding(id),
        Ok(Reply::Swarm { leads }) => match ask(founders, address, Question::DetailedMembership) {
            Ok(Reply::Membership(swarm)) => Answer::Swarm { leads, swarm },
            Ok(_) => unexpected(),
            Err(failure) => Answer::Silent(failure.to_string()),
        },
        Ok(Reply::Admitted(_) | Reply::NotYet { .. } | Reply::Membership(_)) => unexpected(),
        Err(Failure::Silent(why)) => Answer::Silent(why),
        Err(mismatch) => Answer::Mismatch(mismatch.to_string()),
    }
}

pub fn ask(founders: &Founders, address: &str, question: Question) -> Result<Reply, Failure> {
    let timeout = match question {
        Question::State | Question::Membership | Question::DetailedMembership => STEP_TIMEOUT,
        Question::Admission { .. } => ADMISSION_TIMEOUT,
    };
    let (socket, tls) = dial(address).map_err(|error| Failure::Silent(explain(&error)))?;
    let exchange = Exchange::begin(founders, socket, tls, Vec::new(), timeout)?;
    let reply = exchange.send(Direction::Question, Some(question)).and_then(|()| exchange.receive(Direction::Reply));
    exchange.stream.close();
    reply
}

/// Answers one question on a connection whose handshake is complete. `early` is the plaintext that was already read.
pub fn serve(
    founders: &Founders,
    socket: Socket,
    tls: rustls::Connection,
    early: Vec<u8>,
    reply_to: impl FnOnce(Question) -> Reply,
) {
    let Ok(exchange) = Exchange::begin(founders, socket, tls, early, ADMISSION_TIMEOUT) else { return };
    exchange.stream.set_silence(Some(STEP_TIMEOUT));
    let sent = match exchange.receive(Direction::Question) {
        Ok(question) => exchange.send(Direction::Reply, Some(reply_to(question))),
        // An HMAC lets its receiver test guesses of the secret, so a stranger that connects gets none. A question does give one
        // to whoever answers at a listed address.
        Err(Failure::OtherSecret) => exchange.send_signed(&Signed::default()),
        Err(Failure::OtherList(_)) => exchange.send::<Reply>(Direction::Reply, None),
        Err(silence) => Err(silence),
    };
    if let Err(failure) = sent {
        debug!("a founder's question was not answered: {failure}");
    }
    exchange.stream.finish(Ok(()));
}

/// Completes the handshake on a blocking socket.
pub fn shake_hands(socket: &TcpStream, tls: &mut rustls::Connection) -> io::Result<()> {
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(STEP_TIMEOUT))?;
    socket.set_write_timeout(Some(STEP_TIMEOUT))?;
    while tls.is_handshaking() || tls.wants_write() {
        tls.complete_io(&mut WithoutSigpipe(socket))?;
    }
    match tls.alpn_protocol() {
        Some(FOUNDERS_PROTOCOL) => Ok(()),
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}

fn dial(address: &str) -> io::Result<(Socket, rustls::Connection)> {
    let mut socket = Err(io::Error::other("the name has no address"));
    for resolved in lookup::socket_addresses(address)? {
        socket = socket.or_else(|_| TcpStream::connect_timeout(&resolved, STEP_TIMEOUT));
    }
    let socket = socket?;
    let mut config = Arc::unwrap_or_clone(pki::client_config(None, Trust::Anything).map_err(io::Error::other)?);
    config.alpn_protocols = vec![FOUNDERS_PROTOCOL.to_vec()];
    let mut tls = rustls::ClientConnection::new(config.into(), pki::manager_name()).map_err(io::Error::other)?.into();
    shake_hands(&socket, &mut tls)?;
    Ok((socket.into(), tls))
}

fn explain(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock => "no answer".to_owned(),
        io::ErrorKind::InvalidData => NO_FOUNDER.to_owned(),
        _ => describe(error).to_lowercase(),
    }
}

struct Exchange<'a> {
    founders: &'a Founders,
    stream: Stream,
    /// Key material that only the two ends of this connection know.
    binding: [u8; 32],
}

#[derive(Clone, Copy)]
enum Direction {
    Question = 1,
    Reply = 2,
}

#[derive(Default, Serialize, Deserialize)]
struct Signed {
    /// The JSON of a [`Text`].
    text: String,
    proof: Vec<u8>,
}

#[derive(Serialize, Deserialize)]
struct Text<T> {
    founders: Vec<String>,
    /// `None` in the reply to a box that has another list.
    body: Option<T>,
}

impl<'a> Exchange<'a> {
    fn begin(
        founders: &'a Founders,
        socket: Socket,
        tls: rustls::Connection,
        early: Vec<u8>,
        timeout: Duration,
    ) -> Result<Self, Failure> {
        let binding = tls.export_keying_material([0; 32], EXPORTER_LABEL, None);
        let binding = binding.map_err(|error| Failure::Silent(error.to_string()))?;
        let stream = Stream::new(socket, Some(tls), early);
        stream.set_silence(Some(timeout));
        let deadline = monotonic() + timeout;
        stream.guard(move || if monotonic() < deadline { Ok(()) } else { Err("no answer".to_owned()) });
        Ok(Self { founders, stream, binding })
    }

    fn send<T: Serialize>(&self, direction: Direction, body: Option<T>) -> Result<(), Failure> {
        let text = Text { founders: self.founders.addresses().to_vec(), body };
        let text = serde_json::to_string(&text).expect("plain data");
        let proof = hmac::sign(self.founders.key(), &self.covered(direction, &text)).as_ref().to_vec();
        self.send_signed(&Signed { text, proof })
    }

    fn send_signed(&self, signed: &Signed) -> Result<(), Failure> {
        self.stream.send(&Message::Json(serde_json::to_string(signed).expect("plain data"))).map_err(broken)
    }

    fn receive<T: DeserializeOwned>(&self, direction: Direction) -> Result<T, Failure> {
        let unreadable = || Failure::Silent(NO_FOUNDER.to_owned());
        let Message::Json(json) = self.stream.receive().map_err(broken)? else { return Err(unreadable()) };
        let signed: Signed = serde_json::from_str(&json).map_err(|_| unreadable())?;
        hmac::verify(self.founders.key(), &self.covered(direction, &signed.text), &signed.proof)
            .map_err(|_| Failure::OtherSecret)?;
        let text: Text<T> = serde_json::from_str(&signed.text).map_err(|_| unreadable())?;
        if !self.founders.has_list(&text.founders) {
            return Err(Failure::OtherList(text.founders));
        }
        text.body.ok_or_else(unreadable)
    }

    fn covered(&self, direction: Direction, text: &str) -> Vec<u8> {
        [&[direction as u8], &self.binding[..], text.as_bytes()].concat()
    }
}

/// A manager without founders closes the connection after the handshake.
fn broken(status: Status) -> Failure {
    debug!("a connection between founders has ended: {status}");
    Failure::Silent("it ends the connection, so it may have been started without founders".to_owned())
}

const EXPORTER_LABEL: &[u8] = b"EXPORTER-skep-founders";
const NO_FOUNDER: &str = "something other than a founder answers";
/// For connecting, or for one round trip. It allows for a link with a round trip of 2 s.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);
/// A manager dials the box and writes to the store before it replies.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(40);
/// The most questions that a box answers at once.
pub const MOST_CONNECTIONS: usize = 16;

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::net::UnixStream;
    use std::path::Path;

    use serde_json::json;

    use super::*;
    use skep_base::types::{ClusterId, Lineage, NodeId};

    #[test]
    fn the_questions_of_a_release_keep_their_text_and_their_proofs() {
        let questions = [Question::State, Question::Admission { id: BoxId(u64::MAX), place: 2 }, Question::Membership];
        check("founders-questions", Direction::Question, &questions.map(Some));
    }

    #[test]
    fn the_replies_of_a_release_keep_their_text_and_their_proofs() {
        let replies = [
            Some(Reply::Empty(BoxId(3))),
            Some(Reply::Founding(BoxId(4))),
            Some(Reply::Swarm { leads: true }),
            Some(Reply::Admitted(Sensitive(b"token".to_vec()))),
            Some(Reply::NotYet { why: "no leader".to_owned() }),
            Some(Reply::Membership(None)),
            None,
        ];
        check("founders-replies", Direction::Reply, &replies);
    }

    #[test]
    fn a_membership_keeps_its_fields() {
        let details =
            json!({"node": NodeId(2), "name": "b2", "lineage": Lineage(5), "services": 0, "was_recovered": false});
        let expected = json!({"id": ClusterId(5), "is_alone": true, "details": details});
        assert_eq!(json!(Membership::sample(5, 2, true)), expected);
    }

    #[test]
    fn the_names_in_the_handshake_never_change() {
        assert_eq!(FOUNDERS_PROTOCOL, b"skep-founders/1");
        assert_eq!(EXPORTER_LABEL, b"EXPORTER-skep-founders");
    }

    /// Checks that each body is sent as its line of a golden file from 0.7.0, and that the line is received as that body.
    fn check<T: Serialize + DeserializeOwned>(file: &str, direction: Direction, bodies: &[Option<T>]) {
        let addresses = ["10.0.0.1:4242", "[fd00::2]:4242", "c.lan:4242"].map(str::to_owned);
        let founders = Founders::new(addresses.into(), b"q3JxT0mYb7Zk1VwLp9RfAg==\n").unwrap();
        let (near, far) = UnixStream::pair().unwrap();
        let exchange = Exchange { founders: &founders, stream: Stream::new(near, None, Vec::new()), binding: [7; 32] };
        let peer = Stream::new(far, None, Vec::new());

        let mut sent = String::new();
        for body in bodies {
            exchange.send(direction, body.as_ref()).unwrap();
            let Message::Json(json) = peer.receive().unwrap() else { panic!("founders send only JSON") };
            sent += &format!("{json}\n");
        }
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/golden").join(file);
        if std::env::var_os("SKEP_WRITE_GOLDEN").is_some() && !path.exists() {
            fs::write(&path, &sent).unwrap();
        }
        let golden = fs::read_to_string(path).unwrap();
        // One line is a membership without details, which is no reply to a question that skep asks.
        let golden: Vec<&str> = golden.lines().filter(|line| !line.contains("is_alone")).collect();
        assert_eq!(sent.lines().collect::<Vec<_>>(), golden);

        for (line, body) in golden.into_iter().zip(bodies) {
            peer.send(&Message::Json(line.to_owned())).unwrap();
            let received = exchange.receive::<T>(direction).ok();
            assert_eq!(json!(received), json!(body), "{line}");
        }
    }
}
