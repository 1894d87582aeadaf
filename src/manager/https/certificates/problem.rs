//! Reads an authority's errors (RFC 8555 section 6.7), and its `Retry-After` header (section 6.6).
//!
//! One type of error can have several remedies, and only the wording tells them apart. The phrases here are those of
//! Boulder, the server of Let's Encrypt. With other wording, the type alone decides.

use serde::Deserialize;

use super::jobs::{JobFailure, Loss};
use skep_base::outbound::printable_up_to;
pub use skep_base::outbound::retry_after_ms;
use skep_base::types::workload::https::certificate::OrderCause;

/// The JSON with which an authority describes an error.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct ProblemDocument {
    #[serde(rename = "type")]
    urn: String,
    detail: String,
    subproblems: Vec<ProblemDocument>,
}

impl ProblemDocument {
    /// Returns the error's type without its prefix, such as `badNonce`. It is empty for a type that is not ACME's.
    pub fn kind(&self) -> &str {
        self.specific().urn.strip_prefix("urn:ietf:params:acme:error:").unwrap_or_default()
    }

    /// Classifies a request that the authority has refused with this HTTP status.
    pub fn of_request(&self, status: u16, retry_after_ms: Option<u64>) -> JobFailure {
        use OrderCause::{AccountRefused, AuthorityDown, AuthorityUnreachable, NameRefused, Other, RateLimited};
        let (cause, loss) = match (self.kind(), status) {
            ("rateLimited", _) if self.says(PAUSED) => (OrderCause::NamePaused, Loss::Nothing),
            ("rateLimited", _) | (_, 429) => (RateLimited, Loss::Nothing),
            // Status 501 is no outage: the authority lacks a feature of ACME, and will lack it at the next attempt too.
            (_, 501) => (Other, Loss::Nothing),
            ("serverInternal" | "badNonce", _) | (_, 500..) => (AuthorityDown, Loss::Nothing),
            // The authority may look up the CAA records again when the order is finalized.
            ("caa" | "dns", _) if self.blames_name_servers() => (OrderCause::DnsBroken, Loss::Order),
            ("rejectedIdentifier" | "unsupportedIdentifier" | "caa", _) => (NameRefused, Loss::Order),
            ("invalidContact" | "unsupportedContact" | "userActionRequired", _) => (AccountRefused, Loss::Nothing),
            ("externalAccountRequired", _) => (OrderCause::BindingNeeded, Loss::Nothing),
            ("accountDoesNotExist" | "unauthorized", _) => (Other, Loss::Registration),
            ("orderNotReady", _) | (_, 404) => (Other, Loss::Doubt),
            ("", 410) => (Other, Loss::Order),
            // An answer without an ACME error comes from a proxy or a firewall.
            ("", _) => (AuthorityUnreachable, Loss::Nothing),
            _ => (Other, Loss::Order),
        };
        let detail = self.words().unwrap_or_else(|| format!("the authority answers with status {status}"));
        JobFailure { cause, detail, retry_after_ms, loss }
    }

    /// Classifies a challenge that the authority has tried and found wrong.
    pub fn of_validation(&self) -> JobFailure {
        let cause = match self.kind() {
            "dns" | "caa" if self.blames_name_servers() => OrderCause::DnsBroken,
            "dns" => OrderCause::NoAddress,
            "connection" | "unauthorized" | "incorrectResponse" | "tls" if self.says(SECONDARY) => {
                OrderCause::RegionsBlocked
            }
            "connection" if REFUSED_REDIRECTS.iter().any(|phrase| self.says(phrase)) => OrderCause::BadRedirect,
            // A validation begins with plain HTTP, so only a redirect leads to TLS.
            "tls" => OrderCause::BadRedirect,
            "connection" if self.says("Fetching https://") => OrderCause::BadRedirect,
            "connection" => OrderCause::PortClosed,
            "unauthorized" | "incorrectResponse" => OrderCause::PointsElsewhere,
            "serverInternal" => OrderCause::AuthorityDown,
            "caa" | "rejectedIdentifier" => OrderCause::NameRefused,
            "rateLimited" => OrderCause::RateLimited,
            _ => OrderCause::Other,
        };
        let detail = self.words().unwrap_or_else(|| "the authority cannot validate the name".to_owned());
        JobFailure::new(cause, detail).losing(Loss::Validation)
    }

    /// Returns the first subproblem (RFC 8555 section 6.7.1), or this problem if it has none. Subproblems are per name,
    /// and an order has only one name.
    fn specific(&self) -> &Self {
        self.subproblems.first().unwrap_or(self)
    }

    fn says(&self, phrase: &str) -> bool {
        self.specific().detail.contains(phrase)
    }

    /// Whether a look-up has failed for another reason than a missing name (bdns/problem.go). The text may describe
    /// two look-ups, for A and for AAAA.
    fn blames_name_servers(&self) -> bool {
        let mut lookups = self.specific().detail.split("DNS problem: ").skip(1);
        self.says("SERVFAIL") || lookups.any(|lookup| !lookup.starts_with("NXDOMAIN"))
    }

    /// Quotes the authority's explanation, or else the error's type.
    fn words(&self) -> Option<String> {
        let detail = self.specific().detail.as_str();
        let words = if detail.is_empty() { self.kind() } else { detail };
        if words.is_empty() {
            return None;
        }
        Some(format!("the authority says: {}", printable_up_to(words, MAX_QUOTED_CHARS)))
    }
}

/// From `NewOrder` in wfe2/wfe.go.
const PAUSED: &str = "temporarily prevented from requesting certificates";
/// From va/va.go. The main site has validated the name by then.
const SECONDARY: &str = "During secondary validation";
/// From va/http.go.
const REFUSED_REDIRECTS: [&str; 5] =
    ["in redirect target", "Too many redirects", "Redirect loop", "Redirect target too long", "redirect status code"];
/// The link that ends a pause holds a token of several hundred characters, and is useless if it is cut.
const MAX_QUOTED_CHARS: usize = 2000;
