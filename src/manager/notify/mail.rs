//! Reads the settings in an SMTP URL, and composes an e-mail. No error quotes the URL.

use email_address::{EmailAddress as Address, Options};

use super::endpoint::{Endpoint, MAIL_HINT};
use skep_base::types::date::mail_date;
use skep_base::types::{Code, Status, Timestamp, base64};

/// The settings in an SMTP URL: how to reach the mail server, and whom to write to.
///
/// It does not implement `Debug`, because that would show parts of the URL.
pub struct Account {
    /// The name or address of the server. An IPv6 address keeps its brackets.
    pub host: String,
    pub port: u16,
    pub security: Security,
    /// The login. It is always `None` with [`Security::Off`], because skep sends no password without TLS.
    pub credentials: Option<Credentials>,
    pub from: Address,
    pub to: Vec<Address>,
}

pub struct Credentials {
    pub user: String,
    pub password: String,
}

/// How the connection to a mail server is encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Security {
    /// The connection begins with TLS (RFC 8314).
    Tls,
    /// The server must offer STARTTLS (RFC 3207).
    StartTls,
    Off,
}

impl Account {
    /// Reads and checks the settings in an `smtp://` or `smtps://` URL.
    pub fn of(endpoint: &Endpoint) -> Result<Self, Status> {
        let uri = &endpoint.uri;
        if uri.path() != "/" {
            return Err(invalid("the URL of a mail server has no path"));
        }
        let Query { security, mut from, to } = Query::of(endpoint)?;

        let mut credentials = None;
        if let Some((user, password)) = &endpoint.login {
            if security == Security::Off {
                return Err(invalid("skep sends no password without TLS").with_hint("leave out tls=off or the login"));
            }
            let user = login_text(user)?;
            if from.is_none() {
                from = address(&user).ok();
            }
            credentials = Some(Credentials { user, password: login_text(password)? });
        }

        if to.is_empty() {
            return Err(invalid("the URL names no recipient with to="));
        }
        let from = from.ok_or_else(|| invalid("the URL names no sender with from="))?;
        let port = uri.port_u16().unwrap_or(match security {
            Security::Tls => 465,
            Security::StartTls => 587,
            Security::Off => 25,
        });
        Ok(Self { host: uri.host().unwrap_or_default().to_owned(), port, security, credentials, from, to })
    }

    /// Composes an e-mail (RFC 5322) in ASCII. `id` becomes its `Message-ID`.
    ///
    /// The text is encoded in Base64, so no line is too long for SMTP, and none begins with a dot.
    pub fn compose(&self, headers: &[(&str, String)], text: &str, now: Timestamp, id: u64) -> String {
        let recipients: Vec<String> = self.to.iter().map(Address::to_string).collect();
        let mut lines = vec![
            format!("From: skep <{}>", self.from),
            format!("To: {}", recipients.join(",\r\n ")),
            format!("Date: {}", mail_date(now.0).unwrap_or_default()),
            format!("Message-ID: <skep.{id:016x}@{}>", self.from.domain()),
            // This header tells mail programs not to send out-of-office replies (RFC 3834).
            "Auto-Submitted: auto-generated".to_owned(),
            "MIME-Version: 1.0".to_owned(),
            "Content-Transfer-Encoding: base64".to_owned(),
        ];
        lines.extend(headers.iter().map(|(name, value)| format!("{name}: {value}")));
        lines.push(String::new());
        lines.extend(text.replace('\n', "\r\n").as_bytes().chunks(LINE_BYTES).map(base64::encode));
        lines.join("\r\n") + "\r\n"
    }
}

/// The settings that the scheme and the query of an SMTP URL give.
struct Query {
    security: Security,
    from: Option<Address>,
    to: Vec<Address>,
}

impl Query {
    fn of(endpoint: &Endpoint) -> Result<Self, Status> {
        let mut security = if endpoint.uri.scheme_str() == Some("smtps") { Security::Tls } else { Security::StartTls };
        let mut from = None;
        let mut to = Vec::new();
        for (name, value) in endpoint.parameters() {
            match name {
                "from" => from = Some(address(&value)?),
                "to" => {
                    for recipient in value.split(',') {
                        to.push(address(recipient)?);
                    }
                }
                "tls" if value == "off" && security != Security::Tls => security = Security::Off,
                _ => return Err(invalid("the URL takes only from=, to=, and with smtp:// tls=off")),
            }
        }
        Ok(Self { security, from, to })
    }
}

/// Encodes a line for use in a header. Plain ASCII stays as it is. Other text becomes a list of RFC 2047's "encoded
/// words", such as `=?UTF-8?B?w6k=?=`.
///
/// ntfy accepts encoded words in its HTTP headers too (ntfy's `docs/publish.md`).
pub fn header_words(line: &str) -> Vec<String> {
    if line.is_ascii() && !line.contains("=?") {
        return vec![line.to_owned()];
    }
    let characters: Vec<char> = line.chars().collect();
    let mut words = Vec::new();
    for chunk in characters.chunks(WORD_CHARS) {
        let word: String = chunk.iter().collect();
        words.push(format!("=?UTF-8?B?{}?=", base64::encode(word.as_bytes())));
    }
    words
}

fn address(text: &str) -> Result<Address, Status> {
    match Address::parse_with_options(text, Options::default().without_display_text()) {
        Ok(address) if text.bytes().all(|byte| byte.is_ascii_graphic()) => Ok(address),
        _ => Err(invalid("an e-mail address in the URL is not NAME@DOMAIN in ASCII")),
    }
}

/// Converts the user or the password of a login to text.
fn login_text(bytes: &[u8]) -> Result<String, Status> {
    match str::from_utf8(bytes) {
        Ok(text) if !text.is_empty() && !text.contains('\0') => Ok(text.to_owned()),
        _ => Err(invalid("the login needs a user and a password, in UTF-8")),
    }
}

fn invalid(message: &str) -> Status {
    Status::new(Code::InvalidArgument, message).with_hint(MAIL_HINT)
}

/// The bytes of text in one line of Base64. They encode to 76 characters, which is the most that RFC 2045 allows.
const LINE_BYTES: usize = 57;
/// The number of characters that go into one encoded word of a header.
/// Even if each character takes four bytes, the subject line stays within RFC 2047's limit of 76 characters.
const WORD_CHARS: usize = 9;
