//! Parses a receiver's URL, and guesses its format. No error quotes the URL, because it is a secret.

use percent_encoding::percent_decode_str;
use ureq::http::Uri;

use skep_base::types::object::Sensitive;
use skep_base::types::receiver::Format;
use skep_base::types::{Code, Status, base64};

pub const MAX_URL_BYTES: usize = 2048;
pub(super) const MAIL_HINT: &str =
    "write it in quotes, like 'smtp://USER:PASSWORD@HOST?from=skep@example.com&to=ops@example.com'";

/// A receiver's parsed URL. It does not implement `Debug`, because that would show the secret.
pub struct Endpoint {
    /// The URL without its login.
    pub(super) uri: Uri,
    /// The user and the password from the URL, after percent-decoding.
    pub(super) login: Option<(Vec<u8>, Vec<u8>)>,
}

impl Endpoint {
    /// Parses an `http`, `https`, `smtp` or `smtps` URL.
    pub fn parse(url: &Sensitive) -> Result<Self, Status> {
        if url.0.len() > MAX_URL_BYTES {
            return Err(Status::new(Code::InvalidArgument, format!("the URL has more than {MAX_URL_BYTES} bytes")));
        }
        if url.0.get(..7).is_some_and(|start| start.eq_ignore_ascii_case(b"mailto:")) {
            return Err(
                Status::new(Code::InvalidArgument, "e-mail needs the URL of a mail server").with_hint(MAIL_HINT)
            );
        }
        str::from_utf8(&url.0).ok().and_then(Self::split).ok_or_else(|| {
            Status::new(
                Code::InvalidArgument,
                "the URL is not http://, https://, smtp:// or smtps:// and [USER:PASSWORD@]HOST[:PORT]/PATH",
            )
            .with_hint("put it in quotes, and percent-encode spaces, and any of / ? # in a password")
        })
    }

    /// Guesses what the receiver expects from its host and path. An unknown service gets JSON.
    pub fn guess_format(&self) -> Format {
        let host = self.uri.host().unwrap_or_default().to_ascii_lowercase();
        let path = self.uri.path();
        let is_under = |domain: &str| is_in_domain(&host, domain);
        let is_discord = is_under("discord.com") || is_under("discordapp.com");
        if self.is_mail() {
            Format::Email
        } else if is_under("slack.com") || is_under("slack-gov.com") || (is_discord && path.ends_with("/slack")) {
            Format::Slack
        } else if is_discord {
            Format::Discord
        } else if host.starts_with("ntfy.") {
            Format::Ntfy
        } else if is_under("hc-ping.com") || path.starts_with(UPTIME_KUMA_PATH) || is_healthchecks(path) {
            Format::Heartbeat
        } else if host == "api.telegram.org" {
            Format::Telegram
        } else if TEAMS_DOMAINS.into_iter().any(is_under) {
            Format::Teams
        } else if host.starts_with("gotify.") || (path.ends_with("/message") && self.has_parameter("token")) {
            Format::Gotify
        } else {
            Format::Json
        }
    }

    /// Returns whether the URL is HTTP without TLS.
    pub(super) fn is_plain(&self) -> bool {
        self.uri.scheme_str() == Some("http")
    }

    pub(super) fn is_mail(&self) -> bool {
        matches!(self.uri.scheme_str(), Some("smtp" | "smtps"))
    }

    /// Returns the value of the `Authorization` header, if the URL has a login.
    pub(super) fn authorization(&self) -> Option<String> {
        let (user, password) = self.login.as_ref()?;
        Some(format!("Basic {}", base64::encode(&[user.as_slice(), password.as_slice()].join(&b':'))))
    }

    /// Returns the name and the percent-decoded value of each parameter in the URL's query.
    /// A `+` does not become a space, because e-mail addresses may contain `+`.
    pub(super) fn parameters(&self) -> impl Iterator<Item = (&str, String)> {
        self.uri.query().unwrap_or_default().split_terminator('&').map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            (name, percent_decode_str(value).decode_utf8_lossy().into_owned())
        })
    }

    /// Returns whether the query has a parameter with this name and a value that is not empty.
    pub(super) fn has_parameter(&self, wanted: &str) -> bool {
        self.parameters().any(|(name, value)| name == wanted && !value.is_empty())
    }

    /// Splits the login off a URL, and parses the rest. Returns `None` if the URL is malformed or has another scheme.
    fn split(url: &str) -> Option<Self> {
        let without_fragment = url.split('#').next()?;
        let (scheme, rest) = without_fragment.split_once("://")?;
        let scheme = ["http", "https", "smtp", "smtps"].into_iter().find(|known| known.eq_ignore_ascii_case(scheme))?;
        let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let (login, address) = match authority.rsplit_once('@') {
            Some((login, address)) => (Some(decode_login(login)), address),
            None => (None, authority),
        };

        let path = path.strip_prefix('/').unwrap_or(path);
        let uri: Uri = format!("{scheme}://{address}/{path}").parse().ok()?;
        let host = uri.host()?;
        let has_port_text = host != address;
        let has_bad_port = has_port_text && uri.port().is_none();
        if host.is_empty() || has_bad_port {
            return None;
        }
        Some(Self { uri, login })
    }
}

/// Splits `USER:PASSWORD`, and percent-decodes both parts. The password may be missing.
fn decode_login(login: &str) -> (Vec<u8>, Vec<u8>) {
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    (percent_decode_str(user).collect(), percent_decode_str(password).collect())
}

/// Returns whether `host` is `domain` itself or one of its subdomains.
fn is_in_domain(host: &str, domain: &str) -> bool {
    host.strip_suffix(domain).is_some_and(|prefix| prefix.is_empty() || prefix.ends_with('.'))
}

/// Returns whether the path is that of a ping URL of Healthchecks, a monitor that users can host themselves.
///
/// Such a path has the form `/ping/UUID`, or `/ping/KEY/SLUG` with a key of 22 characters.
fn is_healthchecks(path: &str) -> bool {
    let Some((_, check)) = path.trim_end_matches('/').split_once("/ping/") else { return false };
    match check.split_once('/') {
        Some((key, slug)) => key.len() == 22 && !slug.contains('/'),
        None => check.split('-').map(str::len).eq([8_usize, 4, 4, 4, 12]),
    }
}

const TEAMS_DOMAINS: [&str; 3] = ["api.powerplatform.com", "logic.azure.com", "webhook.office.com"];
const UPTIME_KUMA_PATH: &str = "/api/push/";
