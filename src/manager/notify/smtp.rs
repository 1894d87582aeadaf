//! Hands one e-mail to a server (RFC 5321).
//!
//! All reads and writes share one deadline, so a server that answers very slowly cannot hold the connection.

use std::io::{self, Read, Write};
use std::net::{IpAddr, TcpStream};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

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
    #[error("the mail server answered {code} to {step}")]
    Refused { step: &'static str, code: u16 },
}

/// Sends `mail`, which [`Account::compose`] has made. It returns within `timeout`.
pub fn submit(account: &Account, mail: &str, trust: Arc<ClientConfig>, timeout: Duration) -> Result<(), SmtpError> {
    let socket = connect(account, monotonic() + timeout)?;
    let hello = match socket.stream.local_addr()?.ip() {
        IpAddr::V4(address) => format!("EHLO [{address}]"),
        IpAddr::V6(address) => format!("EHLO [IPv6:{address}]"),
    };

    // Greet the server. Depending on the account, TLS begins before the greeting, after it, or never.
    let mut session = Session(Box::new(socket));
    if account.security == Security::Tls {
        session = session.encrypt(&account.host, trust.clone())?;
    }
    session.reply("the connection", &[220])?;
    let mut server = session.ask(&hello, "EHLO", &[250])?;
    if account.security == Security::StartTls {
        if server.extension("STARTTLS").next().is_none() {
            return Err(SmtpError::NoStartTls);
        }
        session.ask("STARTTLS", "STARTTLS", &[220])?;
        session = session.encrypt(&account.host, trust)?;
        server = session.ask(&hello, "EHLO", &[250])?;
    }

    // Log in, and hand over the sender, the recipients and the message.
    if let Some(credentials) = &account.credentials {
        session.log_in(&server, credentials)?;
    }
    session.ask(&format!("MAIL FROM:<{}>", account.from), "the sender", &[250])?;
    for recipient in &account.to {
        session.ask(&format!("RCPT TO:<{recipient}>"), "a recipient", &[250, 251])?;
    }
    session.ask("DATA", "the message", &[354])?;
    session.ask(&format!("{mail}."), "the message", &[250])?;
    // A failure of QUIT is ignored, because the server has already taken the message.
    let _ = session.ask("QUIT", "QUIT", &[221]);
    Ok(())
}

/// A connection to a mail server, with or without TLS.
///
/// It has no read buffer, so bytes that arrived before STARTTLS cannot be mistaken for an encrypted reply.
struct Session(Box<dyn Stream>);

trait Stream: Read + Write {}

impl<T: Read + Write> Stream for T {}

impl Session {
    /// Runs the TLS handshake, and returns the encrypted session.
    fn encrypt(self, host: &str, trust: Arc<ClientConfig>) -> Result<Self, SmtpError> {
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(|_| SmtpError::NoAddress)?;
        let mut connection = ClientConnection::new(trust, name).map_err(io::Error::other)?;
        let mut plain = self.0;
        connection.complete_io(&mut plain)?;
        Ok(Self(Box::new(StreamOwned::new(connection, plain))))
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

    /// Sends a command and reads the reply. It fails unless the reply's code is one of `good_codes`.
    fn ask(&mut self, command: &str, step: &'static str, good_codes: &[u16]) -> Result<Reply, SmtpError> {
        self.0.write_all(format!("{command}\r\n").as_bytes())?;
        self.0.flush()?;
        self.reply(step, good_codes)
    }

    /// Reads one reply, and fails unless its code is one of `good_codes`. `step` names the command in the error.
    fn reply(&mut self, step: &'static str, good_codes: &[u16]) -> Result<Reply, SmtpError> {
        let text = String::from_utf8_lossy(&self.read_reply()?).into_owned();
        let digits = text.get(..3).filter(|digits| text.lines().all(|line| line.starts_with(digits)));
        let Some(Ok(code @ 200..600)) = digits.map(str::parse) else { return Err(SmtpError::Malformed) };
        if good_codes.contains(&code) { Ok(Reply { code, text }) } else { Err(SmtpError::Refused { step, code }) }
    }

    /// Reads all lines of one reply. It reads one byte at a time, so that it consumes nothing after the reply.
    fn read_reply(&mut self) -> Result<Vec<u8>, SmtpError> {
        let mut bytes = Vec::new();
        let mut line_start = 0;
        while bytes.len() < MAX_REPLY_BYTES {
            let mut byte = [0_u8];
            self.0.read_exact(&mut byte)?;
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
    deadline: Instant,
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.set_read_timeout(Some(time_left(self.deadline)?))?;
        self.stream.read(buffer)
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.set_write_timeout(Some(time_left(self.deadline)?))?;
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
            Ok(stream) => return Ok(Socket { stream, deadline }),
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
const MAX_REPLY_BYTES: usize = 16 << 10;
