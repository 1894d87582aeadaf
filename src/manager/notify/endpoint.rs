//! A receiver's URL, taken apart. No error quotes it.

use percent_encoding::percent_decode_str;
use ureq::http::Uri;

use crate::base::types::object::Sensitive;
use crate::base::types::receiver::Format;
use crate::base::types::{Code, Status, base64};

pub const MAX_URL_BYTES: usize = 2048;

/// It has no `Debug`, which would show the secret.
pub struct Endpoint {
    /// Without the login.
    pub(super) uri: Uri,
    /// The header for the login.
    pub(super) authorization: Option<String>,
}

impl Endpoint {
    pub fn parse(url: &Sensitive) -> Result<Self, Status> {
        if url.0.len() > MAX_URL_BYTES {
            return Err(Status::new(Code::InvalidArgument, format!("the URL has more than {MAX_URL_BYTES} bytes")));
        }
        str::from_utf8(&url.0).ok().and_then(Self::split).ok_or_else(|| {
            Status::new(
                Code::InvalidArgument,
                "the URL is not http:// or https:// and [USER:PASSWORD@]HOST[:PORT]/PATH",
            )
            .with_hint("put it in quotes, and percent-encode spaces, and any of / ? # in a password")
        })
    }

    pub fn guess_format(&self) -> Format {
        let (host, path) = (self.uri.host().unwrap_or_default().to_ascii_lowercase(), self.uri.path());
        let is_under = |domain: &str| host.strip_suffix(domain).is_some_and(|it| it.is_empty() || it.ends_with('.'));
        let is_discord = is_under("discord.com") || is_under("discordapp.com");
        if is_under("slack.com") || is_under("slack-gov.com") || is_discord && path.ends_with("/slack") {
            Format::Slack
        } else if is_discord {
            Format::Discord
        } else if host.starts_with("ntfy.") {
            Format::Ntfy
        } else if is_under("hc-ping.com") || path.starts_with(UPTIME_KUMA_PATH) {
            Format::Heartbeat
        } else {
            Format::Json
        }
    }

    pub(super) fn is_plain(&self) -> bool {
        self.uri.scheme_str() == Some("http")
    }

    fn split(url: &str) -> Option<Self> {
        let (scheme, rest) = url.split('#').next()?.split_once("://")?;
        let scheme = ["http", "https"].into_iter().find(|it| it.eq_ignore_ascii_case(scheme))?;
        let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let (login, address) = authority.rsplit_once('@').map_or((None, authority), |(login, it)| (Some(login), it));
        let uri: Uri = format!("{scheme}://{address}/{}", path.strip_prefix('/').unwrap_or(path)).parse().ok()?;
        let is_address = uri.host().is_some_and(|host| !host.is_empty() && (host == address || uri.port().is_some()));
        let authorization = login.map(|login| {
            let (user, password) = login.split_once(':').unwrap_or((login, ""));
            let pair = Vec::from_iter(percent_decode_str(user).chain([b':']).chain(percent_decode_str(password)));
            format!("Basic {}", base64::encode(&pair))
        });
        is_address.then_some(Self { uri, authorization })
    }
}

const UPTIME_KUMA_PATH: &str = "/api/push/";
