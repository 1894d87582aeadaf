//! Hands one e-mail to a server (RFC 5321).
//!
//! Each command and its whole reply share one deadline, so a server that answers byte by byte cannot hold the connection.

use std::cell::Cell;
use std::io::{self, Read, Write};
use std::net::{IpAddr, TcpStream};
use std::rc::Rc;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use email_address::EmailAddress;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use super::jobs::Refusal;
use super::mail::{Account, Credentials, Security};
use skep_base::outbound::dial::alternate;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::sys::{lookup, thread};
use skep_base::types::base64;

/// The reason why a server did not take an e-mail. No message quotes the server.
#[derive(Debug, thiserror::Error)]
pub enum SmtpError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("cannot reach the mail server: its name has no address, or no name server answers")]
    NoAddress,
    #[error("the mail server's answer is not valid SMTP")]
    Malformed,
    #[error("the mail server offers no STARTTLS; use smtps://, or tls=off for a local relay without a login")]
    NoStartTls,
    #[error("the mail server offers no login by PLAIN or LOGIN")]
    NoLogin,
    #[error("the mail server answered {answer} to {step}")]
    Refused { step: &'static str, answer: String },
    /// The server has read the message, and refused it for good. No recipient has got it.
    #[error("the mail server answered {answer} to the message")]
    Rejected { answer: String },
    #[error("the mail server did not answer in time; your provider may block its port (try 2525)")]
    NoConnection,
    #[error("the mail server did not answer in time; its port may need smtps://")]
    NoGreeting,
    #[error("the mail server did not answer {step} in time")]
    NoReply { step: &'static str },
}

/// How long a session waits for each of its steps.
#[derive(Clone, Copy)]
pub struct Waits {
    /// The wait for the server's address and a connection.
    pub connection: Duration,
    /// The wait for the greeting, a TLS handshake, or the reply to a command.
    pub reply: Duration,
    /// The wait for the reply to the message. A client that gives up sooner sends it twice (RFC 1047).
    pub confirmation: Duration,
}

impl Waits {
    /// Section 4.5.3.2 asks for these waits for replies.
    pub const RFC_5321: Self = Self {
        connection: Duration::from_secs(20),
        reply: Duration::from_secs(5 * 60),
        confirmation: Duration::from_secs(10 * 60),
    };
}

/// Sends `mail`, which [`Account::compose`] has made, to each recipient that the server accepts. Returns the others.
pub fn submit(
    account: &Account,
    mail: &str,
    trust: Arc<ClientConfig>,
    waits: Waits,
) -> Result<Vec<Refusal>, SmtpError> {
    let mut session = begin(account, trust.clone(), waits)?;
    let failure = match session.deliver(&account.to, mail, waits) {
        Err(failure) if account.to.len() > 1 && !session.may_have_delivered => failure,
        result => return result,
    };
    drop(session);

    // Some servers hang up on one bad recipient, or reject the whole message for it. So each recipient gets its own.
    let mut refusals = Vec::new();
    for recipient in &account.to {
        let address = recipient.as_str().to_owned();
        let session = begin(account, trust.clone(), waits);
        match session.and_then(|mut session| session.deliver(std::slice::from_ref(recipient), mail, waits)) {
            Ok(refusal) => refusals.extend(refusal),
            Err(SmtpError::Rejected { answer }) => refusals.push(Refusal { address, answer, is_temporary: false }),
            Err(SmtpError::Refused { answer, .. }) => refusals.push(Refusal { address, answer, is_temporary: true }),
            Err(_) => refusals.push(Refusal { address, answer: "no answer".to_owned(), is_temporary: true }),
        }
    }
    if refusals.len() == account.to.len() { Err(failure) } else { Ok(refusals) }
}

/// Connects, logs in, and names the sender.
fn begin(account: &Account, trust: Arc<ClientConfig>, waits: Waits) -> Result<Session, SmtpError> {
    let socket = connect(account, monotonic() + waits.connection).map_err(timeout_as(SmtpError::NoConnection))?;
    let hello = match socket.stream.local_addr()?.ip() {
        IpAddr::V4(address) => format!("EHLO [{address}]"),
        IpAddr::V6(address) => format!("EHLO [IPv6:{address}]"),
    };

    // Greet the server. Depending on the account, TLS begins before the greeting, after it, or never.
    let mut session = Session {
        deadline: socket.deadline.clone(),
        stream: Box::new(socket),
        wait: waits.reply,
        may_have_delivered: false,
    };
    if account.security == Security::Tls {
        session = session.encrypt(&account.host, trust.clone())?;
    }
    session.begin_wait();
    session.reply().map_err(timeout_as(SmtpError::NoGreeting))?.require("the connection", &[220])?;
    let mut server = session.ask(&hello, "EHLO", &[250])?;
    if account.security == Security::StartTls {
        if server.extension("STARTTLS").next().is_none() {
            return Err(SmtpError::NoStartTls);
        }
        session.ask("STARTTLS", "STARTTLS", &[220])?;
        session = session.encrypt(&account.host, trust)?;
        server = session.ask(&hello, "EHLO", &[250])?;
    }

    if let Some(credentials) = &account.credentials {
        session.log_in(&server, credentials)?;
    }
    session.ask(&format!("MAIL FROM:<{}>", account.from), "the sender", &[250])?;
    Ok(session)
}

/// Returns a function that replaces a timeout with `timeout`, and leaves any other error as it is.
fn timeout_as(timeout: SmtpError) -> impl FnOnce(SmtpError) -> SmtpError {
    |error| match error {
        SmtpError::Io(error) if matches!(error.kind(), io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock) => timeout,
        error => error,
    }
}

/// A connection to a mail server, with or without TLS.
///
/// It has no read buffer, so bytes that arrived before STARTTLS cannot be mistaken for an encrypted reply.
struct Session {
    stream: Box<dyn Stream>,
    /// The deadline of the [`Socket`] at the bottom of `stream`.
    deadline: Rc<Cell<Instant>>,
    /// How long the next step may take.
    wait: Duration,
    /// Whether the message was sent and not rejected. Another session might then repeat it.
    may_have_delivered: bool,
}

trait Stream: Read + Write {}

impl<T: Read + Write> Stream for T {}

impl Session {
    fn begin_wait(&self) {
        self.deadline.set(monotonic() + self.wait);
    }

    /// Runs the TLS handshake, and returns the encrypted session.
    fn encrypt(self, host: &str, trust: Arc<ClientConfig>) -> Result<Self, SmtpError> {
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(|_| SmtpError::NoAddress)?;
        let mut connection = ClientConnection::new(trust, name).map_err(io::Error::other)?;
        self.begin_wait();
        let mut plain = self.stream;
        let handshake = connection.complete_io(&mut plain).map_err(SmtpError::Io);
        handshake.map_err(timeout_as(SmtpError::NoReply { step: "the TLS handshake" }))?;
        Ok(Self { stream: Box::new(StreamOwned::new(connection, plain)), ..self })
    }

    /// Logs in with PLAIN (RFC 4616) or LOGIN. The reply 235 means success, and 334 asks for the next step.
    fn log_in(&mut self, server: &Reply, Credentials { user, password }: &Credentials) -> Result<(), SmtpError> {
        let offers = |mechanism: &str| server.extension("AUTH").any(|word| word.eq_ignore_ascii_case(mechanism));
        let steps = if offers("PLAIN") {
            vec![format!("AUTH PLAIN {}", base64::encode(format!("\0{user}\0{password}").as_bytes()))]
        } else if offers("LOGIN") {
            vec!["AUTH LOGIN".to_owned(), base64::encode(user.as_bytes()), base64::encode(password.as_bytes())]
        } else {
            return Err(SmtpError::NoLogin);
        };
        for step in steps {
            if self.ask(&step, "the login", &[235, 334])?.code == 235 {
                return Ok(());
            }
        }
        Err(SmtpError::Malformed)
    }

    /// Hands over the recipients and the message, and ends the session. Returns the recipients that were refused.
    fn deliver(&mut self, recipients: &[EmailAddress], mail: &str, waits: Waits) -> Result<Vec<Refusal>, SmtpError> {
        let mut refusals = Vec::new();
        for recipient in recipients {
            refusals.extend(self.add_recipient(recipient.as_str())?);
        }
        if refusals.len() < recipients.len() {
            self.ask("DATA", "the message", &[354])?;
            self.wait = waits.confirmation;
            self.may_have_delivered = true;
            let reply = self.exchange(&format!("{mail}."), "the message")?;
            if reply.code >= 500 {
                self.may_have_delivered = false;
                return Err(SmtpError::Rejected { answer: reply.codes() });
            }
            reply.require("the message", &[250])?;
        }
        // A failure of QUIT is ignored, because the outcome is already known.
        self.wait = waits.reply.min(QUIT_WAIT);
        let _ = self.ask("QUIT", "QUIT", &[221]);
        Ok(refusals)
    }

    /// Names one recipient of the message. Returns the refusal, if the server does not accept it.
    fn add_recipient(&mut self, address: &str) -> Result<Option<Refusal>, SmtpError> {
        let step = "a recipient";
        let reply = self.exchange(&format!("RCPT TO:<{address}>"), step)?;
        match reply.code {
            250 | 251 => Ok(None),
            // 421 ends the session, and says nothing about this recipient.
            ..400 | 421 => Err(SmtpError::Refused { step, answer: reply.codes() }),
            code => Ok(Some(Refusal { address: address.to_owned(), answer: reply.codes(), is_temporary: code < 500 })),
        }
    }

    /// Sends a command and reads the reply. It fails unless the reply's code is one of `good_codes`.
    fn ask(&mut self, command: &str, step: &'static str, good_codes: &[u16]) -> Result<Reply, SmtpError> {
        self.exchange(command, step)?.require(step, good_codes)
    }

    /// Sends a command and reads the reply. `step` names the command in an error.
    fn exchange(&mut self, command: &str, step: &'static str) -> Result<Reply, SmtpError> {
        self.begin_wait();
        let written = self.stream.write_all(format!("{command}\r\n").as_bytes()).and_then(|()| self.stream.flush());
        written.map_err(SmtpError::Io).and_then(|()| self.reply()).map_err(timeout_as(SmtpError::NoReply { step }))
    }

    fn reply(&mut self) -> Result<Reply, SmtpError> {
        let text = String::from_utf8_lossy(&self.read_reply()?).into_owned();
        let digits = text.get(..3).filter(|digits| text.lines().all(|line| line.starts_with(digits)));
        let Some(Ok(code @ 200..600)) = digits.map(str::parse) else { return Err(SmtpError::Malformed) };
        Ok(Reply { code, text })
    }

    /// Reads all lines of one reply. It reads one byte at a time, so that it consumes nothing after the reply.
    fn read_reply(&mut self) -> Result<Vec<u8>, SmtpError> {
        let mut bytes = Vec::new();
        let mut line_start = 0;
        while bytes.len() < MAX_REPLY_BYTES {
            let mut byte = [0_u8];
            self.stream.read_exact(&mut byte)?;
            bytes.push(byte[0]);
            if byte[0] == b'\n' {
                // A hyphen after the three digits of the code means that another line follows.
                if bytes.get(line_start + 3) != Some(&b'-') {
                    return Ok(bytes);
                }
                line_start = bytes.len();
            }
        }
        Err(SmtpError::Malformed)
    }
}

struct Reply {
    code: u16,
    /// All lines, each of which begins with the code and one further character.
    text: String,
}

impl Reply {
    /// Fails unless the code is one of `good_codes`. `step` names the command in the error.
    fn require(self, step: &'static str, good_codes: &[u16]) -> Result<Self, SmtpError> {
        if good_codes.contains(&self.code) { Ok(self) } else { Err(SmtpError::Refused { step, answer: self.codes() }) }
    }

    /// Returns the code, followed by the enhanced status code of RFC 3463 if the reply has one, such as `550 5.1.1`.
    fn codes(&self) -> String {
        let first_word = self.text.get(4..).and_then(|text| text.split_whitespace().next()).unwrap_or_default();
        let is_number = |part: &str| (1..=3).contains(&part.len()) && part.bytes().all(|byte| byte.is_ascii_digit());
        let is_enhanced_code = first_word.split('.').count() == 3 && first_word.split('.').all(is_number);
        if is_enhanced_code { format!("{} {first_word}", self.code) } else { self.code.to_string() }
    }

    /// The words of the lines in a reply to EHLO that begin with this keyword, the keyword included.
    fn extension(&self, keyword: &'static str) -> impl Iterator<Item = &str> {
        let lines = self.text.lines().skip(1).filter_map(|line| line.get(4..)).map(str::split_whitespace);
        lines
            .filter(move |words| words.clone().next().is_some_and(|first| first.eq_ignore_ascii_case(keyword)))
            .flatten()
    }
}

/// A connection whose reads and writes share one deadline.
struct Socket {
    stream: TcpStream,
    deadline: Rc<Cell<Instant>>,
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.set_read_timeout(Some(time_left(self.deadline.get())?))?;
        self.stream.read(buffer)
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.set_write_timeout(Some(time_left(self.deadline.get())?))?;
        self.stream.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}

/// Connects to the first address of the mail server that answers.
fn connect(account: &Account, deadline: Instant) -> Result<Socket, SmtpError> {
    // The name is resolved on another thread, so that a slow lookup cannot outlast the deadline.
    let name = format!("{}:{}", account.host, account.port);
    let (sender, answer) = mpsc::sync_channel(1);
    thread::spawn("resolve", move || drop(sender.send(lookup::socket_addresses(&name))))?;
    let Ok(Ok(addresses)) = answer.recv_timeout(time_left(deadline)?) else { return Err(SmtpError::NoAddress) };

    let mut failure = None;
    for address in alternate(addresses) {
        match TcpStream::connect_timeout(&address, time_left(deadline)?.min(CONNECT_TIMEOUT)) {
            Ok(stream) => return Ok(Socket { stream, deadline: Rc::new(Cell::new(deadline)) }),
            // "Network unreachable" may only mean that this host lacks IPv6 or IPv4.
            // Keep the more useful earlier error.
            Err(error) if failure.is_some() && error.kind() == io::ErrorKind::NetworkUnreachable => {}
            Err(error) => failure = Some(error),
        }
    }
    Err(failure.map_or(SmtpError::NoAddress, SmtpError::Io))
}

/// Returns the time until `deadline`, or a timeout error if it has passed.
fn time_left(deadline: Instant) -> io::Result<Duration> {
    let left = deadline.since(monotonic());
    if left.is_zero() { Err(io::ErrorKind::TimedOut.into()) } else { Ok(left) }
}

/// The time limit for connecting to one address, so that a dead address leaves time for the next.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const QUIT_WAIT: Duration = Duration::from_secs(5);
const MAX_REPLY_BYTES: usize = 16 << 10;
