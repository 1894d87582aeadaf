//! Turns what lego has printed into a typed failure that holds no credential.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};

use crate::https::certificates::jobs::{JobFailure, Loss};
use crate::https::certificates::problem::ProblemDocument;
use skep_base::outbound::is_unsafe;
use skep_base::types::workload::https::certificate::OrderCause;

/// Classifies a run that has brought no certificate. `secrets` has the values to hide, each with its name.
pub(super) fn classify(output: &str, acme_url: &str, secrets: &[(&str, &[u8])]) -> JobFailure {
    let message = last_message(output);
    if let Some((before, problem)) = message.split_once(ACME_ERROR) {
        return of_authority(before, problem, secrets);
    }
    let has_request_failed = names_request_to(message, acme_url);
    let cause = if has_request_failed && message.contains("unexpected HTTP status 5") {
        OrderCause::AuthorityDown
    } else if has_request_failed || message.contains("get directory at") {
        OrderCause::AuthorityUnreachable
    } else if message.contains("unrecognized DNS provider") {
        OrderCause::LegoUnfit
    } else if message.contains("time limit exceeded") {
        OrderCause::DnsRecordUnseen
    } else {
        OrderCause::DnsProvider
    };
    let words = tidy(&hide_tokens(&hide_secrets(message, secrets)));
    if words.is_empty() {
        return JobFailure::new(OrderCause::LegoUnfit, "lego has ended without a certificate or a message");
    }
    JobFailure::new(cause, format!("lego says: {words}"))
}

/// Whether the last thing that lego has printed is a rate limit that it waits out. From version 4.28 on, lego says so,
/// and then sleeps for the whole `Retry-After`, which can be days (cmd/internal/retryable.go in version 5).
pub(super) fn waits_for_rate_limit(output: &str) -> bool {
    last_message(output).contains("retry: acme: error: 429 ")
}

/// Whether the message has Go's error of a request to the authority's server, which begins like `Post "URL":`. A log
/// may escape the quotes.
fn names_request_to(message: &str, acme_url: &str) -> bool {
    let server = acme_url.split('/').nth(2).unwrap_or_default();
    message.contains(&format!(" \"https://{server}/")) || message.contains(&format!(" \\\"https://{server}/"))
}

/// Classifies an error of the authority. lego writes it as `acme: error: STATUS :: METHOD :: URL :: TYPE :: DETAIL`,
/// and without the method and the URL if a validation has failed (lego's acme/errors.go). From version 4.28 on, a
/// refused request lacks them too, and is known by the words of the client that repeats requests.
fn of_authority(before: &str, problem: &str, secrets: &[(&str, &[u8])]) -> JobFailure {
    let (kind, detail) = problem.split_once(" :: ").unwrap_or((problem, ""));
    let detail = tidy(&hide_secrets(detail, secrets));
    let kind: String = kind.chars().take_while(char::is_ascii_alphabetic).take(40).collect();
    let head = before.rsplit("acme: error: ").next().unwrap_or_default();
    let status = head.get(..3).and_then(|digits| digits.parse().ok()).unwrap_or(400);

    let json = serde_json::json!({ "type": format!("{ACME_ERROR}{kind}"), "detail": detail });
    let document: ProblemDocument = serde_json::from_value(json).unwrap_or_default();
    let is_from_retries = before.contains(" giving up after ") || before.contains("retry: acme: error: ");
    if head.contains(" :: POST :: ") || is_from_retries {
        return document.of_request(status, None);
    }
    let cause = match kind.as_str() {
        "caa" | "rejectedIdentifier" => OrderCause::NameRefused,
        "rateLimited" => OrderCause::RateLimited,
        _ => OrderCause::DnsRecordUnseen,
    };
    JobFailure::new(cause, format!("the authority says: {detail}")).losing(Loss::Validation)
}

/// Returns lego's last log entry, without its time. An entry begins with a date, and may have several lines.
fn last_message(output: &str) -> &str {
    let mut start = 0;
    let mut offset = 0;
    for line in output.split_inclusive('\n') {
        if matches!(line.as_bytes(), [b'2', b'0'..=b'9', b'0'..=b'9', b'0'..=b'9', b'/' | b'-', ..]) {
            // Version 4 writes the date and the time as two words, and version 5 as one.
            let word_count = if line.as_bytes()[4] == b'/' { 2 } else { 1 };
            start = offset + line.split_inclusive(' ').take(word_count).map(str::len).sum::<usize>();
        }
        offset += line.len();
    }
    &output[start..]
}

/// Replaces each secret by its name. A part of a secret is replaced too, as are its forms in a URL and in base64,
/// because a provider's error may quote a request.
fn hide_secrets(text: &str, secrets: &[(&str, &[u8])]) -> String {
    let mut names_by_piece = BTreeMap::new();
    for &(name, value) in secrets {
        let forms = [
            value.to_vec(),
            form_urlencoded::byte_serialize(value).collect::<String>().into_bytes(),
            percent_encode(value, NON_ALPHANUMERIC).to_string().into_bytes(),
            STANDARD_NO_PAD.encode(value).into_bytes(),
        ];
        for form in &forms {
            let form = form.trim_ascii();
            for piece in form.windows(form.len().clamp(SHORTEST_SECRET_BYTES, PIECE_BYTES)) {
                names_by_piece.insert(piece.to_vec(), name);
            }
        }
    }

    let bytes = text.as_bytes();
    let mut shown = Vec::new();
    let mut hidden_until = None;
    for (index, byte) in bytes.iter().enumerate() {
        for length in SHORTEST_SECRET_BYTES..=PIECE_BYTES {
            let Some(name) = bytes.get(index..index + length).and_then(|piece| names_by_piece.get(piece)) else {
                continue;
            };
            // Hiding a short value inside a longer word would garble the text, and the word would give the value away.
            if length < PIECE_BYTES && is_inside_word(&bytes[..index], &bytes[index + length..]) {
                continue;
            }
            if hidden_until < Some(index) {
                shown.extend(format!("<{name}>").into_bytes());
            }
            hidden_until = hidden_until.max(Some(index + length));
        }
        if hidden_until <= Some(index) {
            shown.push(*byte);
        }
    }
    String::from_utf8_lossy(&shown).into_owned()
}

/// Whether a word goes on in the text `before` or `after` a place. An escape such as `%3D` or `\n` ends a word.
fn is_inside_word(before: &[u8], after: &[u8]) -> bool {
    let follows_escape = matches!(before, [.., b'%', _, _] | [.., b'\\', _] | [.., b'\\', b'u', _, _, _, _]);
    let follows_word = !follows_escape && before.last().is_some_and(u8::is_ascii_alphanumeric);
    follows_word || after.first().is_some_and(u8::is_ascii_alphanumeric)
}

/// Hides the words that look like tokens. lego derives some from the credentials, such as that of a session.
fn hide_tokens(text: &str) -> String {
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"+=_-".contains(c);
    let mut shown = String::new();
    for part in text.split_inclusive(is_separator) {
        let word = part.trim_end_matches(is_separator);
        let is_variable = word.contains('_') && !word.contains(char::is_lowercase);
        let is_random = word.contains(|c: char| c.is_ascii_digit() || c.is_ascii_uppercase());
        if word.len() >= SHORTEST_TOKEN_BYTES && is_random && !is_variable {
            shown += "<hidden>";
            shown += &part[word.len()..];
        } else {
            shown += part;
        }
    }
    shown
}

/// Makes one short line of a message, without the phrases that begin each error of lego.
fn tidy(message: &str) -> String {
    let mut line = message.replace(is_unsafe, " ");
    for phrase in ["Could not obtain certificates:", "error: one or more domains had a problem:"] {
        line = line.replace(phrase, "");
    }
    let words: Vec<&str> = line.split_whitespace().collect();
    words.join(" ").chars().take(MAX_CHARS).collect()
}

const ACME_ERROR: &str = "urn:ietf:params:acme:error:";
/// Any run of this many bytes of a secret is hidden.
const PIECE_BYTES: usize = 8;
/// A shorter value is a switch or a number. Hiding it would make every message unreadable.
const SHORTEST_SECRET_BYTES: usize = 3;
const SHORTEST_TOKEN_BYTES: usize = 20;
const MAX_CHARS: usize = 800;

#[cfg(test)]
mod tests {
    use super::*;

    fn check(message: &str) -> JobFailure {
        let output = format!("2026/01/02 03:04:05 [INFO] [*.a.test] acme: Trying\n2026/01/02 03:04:06 {message}\n");
        let secrets = [("API_TOKEN", b"s3cr3t/with space+more".as_slice()), ("PIN", b"4711".as_slice())];
        classify(&output, "https://ca.test/dir", &secrets)
    }

    #[test]
    fn a_credential_is_hidden_in_each_form_in_which_lego_may_echo_it() {
        for (said, shown) in [
            ("bad key s3cr3t/with space+more.", "bad key <API_TOKEN>."),
            (
                "Get \"https://a.test/?k=s3cr3t%2Fwith+space%2Bmore&p=4711\"",
                "Get \"https://a.test/?k=<API_TOKEN>&p=<PIN>\"",
            ),
            ("key s3cr3t/wit... is unknown", "key <API_TOKEN>... is unknown"),
            ("Basic czNjcjN0L3dpdGggc3BhY2UrbW9yZQ", "Basic <API_TOKEN>"),
            ("session 0a1b2c3d4e5f60718293a4b5 has ended", "session <hidden> has ended"),
            ("port 47110 refuses p%3D4711", "port 47110 refuses p%3D<PIN>"),
            ("missing: CLOUDFLARE_DNS_API_TOKEN", "missing: CLOUDFLARE_DNS_API_TOKEN"),
        ] {
            assert_eq!(check(said).detail, format!("lego says: {shown}"));
        }
    }

    #[test]
    fn the_provider_the_name_servers_and_the_authority_are_told_apart() {
        let begins = "Could not obtain certificates:\n\terror: one or more domains had a problem:\n[*.a.test]";
        let post = "POST :: https://ca.test/new-order :: urn:ietf:params:acme:error";
        for (said, cause, loss) in [
            ("acme: error presenting token: rfc2136: NOTAUTH".to_owned(), OrderCause::DnsProvider, Loss::Nothing),
            ("time limit exceeded: last error: NXDOMAIN".to_owned(), OrderCause::DnsRecordUnseen, Loss::Nothing),
            (
                format!("acme: error: 403 :: {ACME_ERROR}unauthorized :: No TXT"),
                OrderCause::DnsRecordUnseen,
                Loss::Validation,
            ),
            (format!("acme: error: 400 :: {ACME_ERROR}dns :: SERVFAIL"), OrderCause::DnsRecordUnseen, Loss::Validation),
            (format!("acme: error: 429 :: {post}:rateLimited :: too many"), OrderCause::RateLimited, Loss::Nothing),
            (format!("acme: error: 400 :: {post}:accountDoesNotExist :: no"), OrderCause::Other, Loss::Registration),
        ] {
            let failure = check(&format!("{begins} {said}"));
            assert_eq!((failure.cause, failure.loss), (cause, loss), "{said}");
            assert!(!failure.detail.contains('\n') && !failure.detail.contains("Could not obtain"), "{said}");
        }
    }

    #[test]
    fn a_request_that_a_newer_lego_has_repeated_is_no_fault_of_dns() {
        let gave_up = |server: &str, why: &str| {
            let url = format!("https://{server}/new-order");
            format!("Could not obtain certificates:\n\tPost \"{url}\": POST {url} giving up after 1 attempt(s): {why}")
        };
        let unknown = format!("acme: error: 400 :: {ACME_ERROR}accountDoesNotExist :: no");
        let outage = "unexpected HTTP status 503 Service Unavailable";
        let limit = format!("[WARN] retry: acme: error: 429 :: {ACME_ERROR}rateLimited :: too many");
        for (said, cause, loss) in [
            (gave_up("ca.test", &unknown), OrderCause::Other, Loss::Registration),
            (gave_up("ca.test", outage), OrderCause::AuthorityDown, Loss::Nothing),
            (gave_up("ca.test", outage).replace('"', "\\\""), OrderCause::AuthorityDown, Loss::Nothing),
            (gave_up("ca.test", "connection refused"), OrderCause::AuthorityUnreachable, Loss::Nothing),
            (gave_up("provider.test", outage), OrderCause::DnsProvider, Loss::Nothing),
            (limit.clone(), OrderCause::RateLimited, Loss::Nothing),
        ] {
            let failure = check(&said);
            assert_eq!((failure.cause, failure.loss), (cause, loss), "{said}");
        }

        let waiting = format!("2026/01/02 03:04:05 {limit}\n");
        assert!(waits_for_rate_limit(&waiting));
        assert!(!waits_for_rate_limit(&format!("{waiting}2026/01/02 03:04:07 [INFO] acme: Trying\n")));
    }
}
