//! Parses the text of a route's label. It is either `HOST:PORT`, or `KEY=VALUE` fields separated by commas.
//!
//! Every value that is accepted is printable ASCII of limited length.
//! Only a header's value may hold a space or a quote.

mod headers;
mod inherited;
mod international;
mod login;

use std::net::IpAddr;
use std::ops::RangeInclusive;

pub use self::inherited::Inherited;
pub use self::login::with_login_service;
use super::{CHALLENGE_PATH, HttpRoute, Scheme, Target};
use crate::types::Kind;
use crate::types::duration::any_duration;
use crate::types::workload::https::HEALTH_PATH;

/// Parses one label, and returns a route for each of its hosts. The routes' `name` is left empty.
pub fn parse(text: &str) -> Result<Vec<HttpRoute>, String> {
    if text.is_empty() {
        return Err("it is empty; write HOST:PORT, such as shop.example.com:80".into());
    }
    let label_fields = if text.contains('=') { fields(text)? } else { short_form(text)? };
    let options = Options(label_fields);
    options.check_counts()?;

    let mut hosts = options.all("host").map(host).collect::<Result<Vec<_>, _>>()?;
    if hosts.is_empty() {
        return Err("host= is missing".into());
    }
    hosts.sort();
    hosts.dedup();

    let path = path(options.one("path").unwrap_or("/"))?;
    let target = match options.one("redirect") {
        Some(url) => redirect_target(&options, url, &hosts, &path)?,
        None => port_target(&options, &path)?,
    };
    let auth_secret = match options.one("auth") {
        Some(value) => Some(object_name(value, AUTH_ADVICE)?),
        None => None,
    };
    let headers = headers::of_responses(options.all("header"))?;
    let allowed = options.all("allow").map(str::parse).collect::<Result<_, _>>()?;
    let timeout_ms = match options.one("timeout") {
        Some(value) => Some(timeout_ms(value)?),
        None => None,
    };

    // The routes of one label differ only in their host.
    let route = HttpRoute {
        path,
        target,
        auth_secret,
        headers,
        allowed,
        timeout_ms,
        is_shared: options.flag("shared")?,
        is_behind_front: is_behind_front(options.one("tls"))?,
        request_headers: headers::of_requests(options.all("request-header"))?,
        login: login::parse(&options)?,
        compresses: options.flag("compress")?,
        sticky_cookie: headers::sticky_cookie(options.one("sticky"))?,
        error_page: options.one("error-page").map(|name| object_name(name, PAGE_ADVICE)).transpose()?,
        is_public: options.flag("public")?,
        allows_bypass: options.flag("bypass")?,
        ..HttpRoute::default()
    };
    // If the option could stay in a protected route, that route would later lose its protection unnoticed.
    if route.is_public && route.is_protected() {
        return Err("public=true contradicts auth=, forward-auth= and allow=; to protect the route, remove it".into());
    }
    let copies = std::iter::repeat_n(route, hosts.len());
    Ok(copies.zip(hosts).map(|(route, host)| HttpRoute { host, ..route }).collect())
}

/// Returns the text of a valid label in the form to which options can be appended.
pub fn long_form(text: &str) -> String {
    if text.contains('=') { text.to_owned() } else { joined(short_form(text).unwrap_or_default()) }
}

/// Returns the secret of `auth=` and the config of `error-page=` in the text of a valid label.
pub fn data(text: &str) -> Vec<(Kind, String)> {
    if !text.contains('=') {
        return Vec::new();
    }
    let label_fields = fields(text).unwrap_or_default();
    label_fields.into_iter().filter_map(|(key, name)| Some((kind_named_by(key)?, name))).collect()
}

/// Rewrites the text of a valid label so that it names another secret or config.
pub fn with_data(text: &str, kind: Kind, name: &str) -> String {
    let mut label_fields = fields(text).unwrap_or_default();
    for (key, value) in &mut label_fields {
        if kind_named_by(key) == Some(kind) {
            name.clone_into(value);
        }
    }
    joined(label_fields)
}

fn kind_named_by(key: &str) -> Option<Kind> {
    match key {
        "auth" => Some(Kind::Secret),
        "error-page" => Some(Kind::Config),
        _ => None,
    }
}

/// Rewrites the text of a valid label without the host `name`. Returns `None` if that leaves no host.
pub fn without_host(text: &str, name: &str) -> Option<String> {
    let mut kept_fields = Fields::new();
    let mut has_other_host = false;
    for (key, value) in fields(text).ok()? {
        if key != "host" {
            kept_fields.push((key, value));
        } else if host(&value).is_ok_and(|normalized_host| normalized_host != name) {
            has_other_host = true;
            kept_fields.push((key, value));
        }
    }
    if has_other_host { Some(joined(kept_fields)) } else { None }
}

/// Checks a host, and returns it in the form that routes have: in lower-case ASCII, and without a final dot.
pub fn host(text: &str) -> Result<String, String> {
    let refuse = |why: &str| Err(format!("host {text:.80?} {why}"));
    let without_slash = text.strip_suffix('/').unwrap_or(text);
    let without_dot = without_slash.strip_suffix('.').unwrap_or(without_slash);
    let host = international::to_ascii(without_dot).unwrap_or_else(|| without_dot.to_owned());
    let is_wildcard = host.starts_with("*.");
    // `name` is the host without the `*.` of a wildcard.
    let name = host.strip_prefix("*.").unwrap_or(&host);

    if host.contains("://") {
        refuse("is a URL; write the name alone, without http:// or https://")
    } else if looks_like_ip_address(name) {
        refuse("is an address; a route needs a DNS name, such as shop.example.com or shop.internal")
    } else if host.contains('/') {
        refuse("has a path; write host=NAME,path=/PATH,port=PORT")
    } else if host.contains(':') {
        refuse("has a port; clients always use 443, and port= is the port of the tasks")
    } else if !host.is_ascii() {
        refuse("cannot be converted to ASCII; write its xn-- form, which `idn2 NAME` prints")
    } else if name.contains('*') {
        refuse("has a star that is not its whole first label, as in *.example.com")
    } else if host.len() > 253 || !name.split('.').all(is_dns_label) {
        refuse("is not a DNS name: letters, digits and inner hyphens, at most 63 between dots and 253 in all")
    } else if !name.contains('.') && is_wildcard {
        refuse("covers a whole top-level domain, which no client accepts; write *.example.com")
    } else if !name.contains('.') && name != "localhost" {
        refuse(&format!("has no domain; for a private name write {name}.internal"))
    } else {
        Ok(host)
    }
}

/// Whether the name is an IP address, with or without brackets, or ends in a number as an IPv4 address does.
fn looks_like_ip_address(name: &str) -> bool {
    let last_label = name.rsplit('.').next().unwrap_or_default();
    last_label.parse::<u64>().is_ok() || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

/// Whether the text may stand between two dots of a DNS name.
fn is_dns_label(label: &str) -> bool {
    let has_outer_hyphen = label.starts_with('-') || label.ends_with('-');
    (1..=63).contains(&label.len()) && !has_outer_hyphen && consists_of(label, "-")
}

/// The keys and values of a label, in their written order.
type Fields = Vec<(&'static str, String)>;

/// Looks up the fields of a label by their keys.
struct Options(Fields);

impl Options {
    fn all(&self, key: &'static str) -> impl Iterator<Item = &str> {
        self.0.iter().filter(move |(own, _)| *own == key).map(|(_, value)| value.as_str())
    }

    fn one(&self, key: &'static str) -> Option<&str> {
        self.all(key).next()
    }

    /// Reads a value that is `true` or `false`. A missing one is false.
    fn flag(&self, key: &'static str) -> Result<bool, String> {
        let Some(text) = self.one(key) else { return Ok(false) };
        text.to_ascii_lowercase().parse().map_err(|_| format!("{key}= must be true or false"))
    }

    /// Checks that no key is given more often than [`KEYS`] allows.
    fn check_counts(&self) -> Result<(), String> {
        for &(key, limit) in KEYS {
            let count = self.all(key).count();
            if count <= limit {
                continue;
            }
            if limit == 1 {
                return Err(format!("{key}= is given twice; another route needs a label of its own"));
            }
            return Err(format!("{key}= is given {count} times, and the limit is {limit}"));
        }
        Ok(())
    }
}

/// Reads the target of a route that leads to tasks.
fn port_target(options: &Options, path: &str) -> Result<Target, String> {
    let number = options.one("port").ok_or("port= is missing: the port on which the tasks listen")?;
    if options.one("status").is_some() {
        return Err("status= is only for a redirect".into());
    }
    let strips_path = options.flag("strip")?;
    if strips_path && path.is_empty() {
        return Err("strip=true needs a path=".into());
    }
    Ok(Target::Port { port: port(number)?, scheme: scheme(options.one("scheme"))?, strips_path })
}

/// Reads the target of a route that has `redirect=` with the value `url`.
fn redirect_target(options: &Options, url: &str, hosts: &[String], path: &str) -> Result<Target, String> {
    for key in ["port", "scheme", "strip", "timeout", "request-header", "compress", "sticky"] {
        if options.one(key).is_some() {
            return Err(format!("a redirect reaches no task, so it takes no {key}="));
        }
    }
    let url = redirect(url)?;
    if let Some((_, address)) = url.split_once("://")
        && hosts.iter().any(|host| address == format!("{host}{path}"))
    {
        return Err("the route redirects to itself; port 80 always redirects to HTTPS".into());
    }
    Ok(Target::Redirect { url, status: status(options.one("status"))? })
}

/// Turns `HOST:PORT` into fields.
fn short_form(text: &str) -> Result<Fields, String> {
    if text.contains(',') {
        return Err("for several hosts write host=NAME,host=NAME,port=PORT".into());
    }
    // A URL or an IPv6 address has colons that do not introduce a port. The call to `host` below refuses such a text.
    let has_other_colon = text.contains("://") || text.parse::<IpAddr>().is_ok();
    if !has_other_colon && let Some((name, port)) = text.rsplit_once(':') {
        return Ok(vec![("host", name.to_owned()), ("port", port.to_owned())]);
    }
    Err(format!("the port on which the tasks listen is missing, as in {}:80", host(text)?))
}

/// Splits a label into its fields, and checks their keys.
fn fields(text: &str) -> Result<Fields, String> {
    let mut fields = Fields::new();
    let mut rest = text.trim();
    while !rest.is_empty() {
        let (field, after) = first_field(rest)?;
        rest = after;
        if field.is_empty() {
            continue;
        }
        let previous_key = fields.last().map(|(key, _)| *key);
        let Some((written_key, value)) = field.split_once('=') else {
            let has_value = false;
            return Err(unknown_field(&field, has_value, previous_key));
        };
        let Some((known_key, _)) = KEYS.iter().find(|(key, _)| key.eq_ignore_ascii_case(written_key.trim())) else {
            let has_value = true;
            return Err(unknown_field(written_key, has_value, previous_key));
        };
        fields.push((*known_key, value.trim().to_owned()));
    }
    Ok(fields)
}

/// Returns the first field without its quotes, and the text after the comma that ends it.
///
/// As in CSV, a field that contains a comma is quoted, and quotes inside it are doubled. The opening quote may also
/// come right after the `=`. A quote anywhere else is an ordinary character, because header values contain quotes.
fn first_field(text: &str) -> Result<(String, &str), String> {
    let before_comma = text.split(',').next().unwrap_or_default();
    let value_start = before_comma.find('=').map(|equals_at| equals_at + 1);
    let (field, after_field) = match before_comma.find('"') {
        // The field or its value is quoted, so the field ends at the closing quote.
        Some(quote_at) if quote_at == 0 || Some(quote_at) == value_start => {
            let before_quote = &text[..quote_at];
            let (quoted_text, after_closing_quote) = unquoted(&text[quote_at + 1..])?;
            (format!("{before_quote}{quoted_text}"), after_closing_quote)
        }
        // The field is not quoted, so it ends at the first comma.
        _ => (before_comma.to_owned(), &text[before_comma.len()..]),
    };

    // Skip the comma that separates this field from the next.
    let after_field = after_field.trim_start();
    if after_field.is_empty() {
        return Ok((field, ""));
    }
    let after_comma = after_field.strip_prefix(',').ok_or("a comma must follow a closing quote")?;
    Ok((field, after_comma.trim_start()))
}

/// Writes fields as the text of a label, with quotes where they are needed.
fn joined(fields: Fields) -> String {
    let mut texts = Vec::new();
    for (key, value) in fields {
        if value.contains([',', '"']) {
            texts.push(format!("\"{key}={}\"", value.replace('"', "\"\"")));
        } else {
            texts.push(format!("{key}={value}"));
        }
    }
    texts.join(",")
}

/// Reads a quoted text from just after its opening quote. Returns its content, and what follows the closing quote.
fn unquoted(mut text: &str) -> Result<(String, &str), String> {
    let mut content = String::new();
    loop {
        let (before_quote, after_quote) = text.split_once('"').ok_or("a quote is not closed")?;
        content += before_quote;
        // A single quote character ends the text. Two in a row stand for one quote character in the content.
        let Some(after_second_quote) = after_quote.strip_prefix('"') else { return Ok((content, after_quote)) };
        content.push('"');
        text = after_second_quote;
    }
}

/// Returns the error message for a field without a known key. `previous` is the key of the field before it, which
/// often shows what the user meant.
fn unknown_field(key: &str, has_value: bool, previous: Option<&str>) -> String {
    let keys = KEYS.iter().map(|(key, _)| *key).collect::<Vec<_>>().join(", ");
    match previous {
        // The message does not repeat the field, because the field may be the hash of a password.
        Some("auth") if !has_value => AUTH_ADVICE.to_owned(),
        Some(list @ ("header" | "request-header")) => format!(
            "{key:.40?} is not one of {keys}; a header with a comma stands in quotes: \"{list}=Vary: Origin, Cookie\""
        ),
        Some(list @ ("host" | "allow" | "forward-auth-header")) if !has_value => {
            format!("{key:.40?} has no key; repeat {list}= for each")
        }
        None if !has_value => "with options, write the host and the port as host=NAME,port=PORT".to_owned(),
        _ if !has_value => format!("{key:.40?} is not KEY=VALUE"),
        _ => format!("{key:.40?} is not one of {keys}"),
    }
}

/// Parses the number of a port.
fn port(text: &str) -> Result<u16, String> {
    // `parse` alone would accept 0 and a leading plus sign.
    if let Ok(number) = text.parse::<u16>()
        && number != 0
        && !text.starts_with('+')
    {
        return Ok(number);
    }
    // A text such as `80/api` suggests that the user wants a path. A text such as `80/tcp` does not.
    if let Some((_, after_slash)) = text.split_once('/')
        && !matches!(after_slash, "tcp" | "udp" | "")
    {
        return Err("for a path write host=NAME,path=/PATH,port=PORT".to_owned());
    }
    Err(format!("port {text:.40?} is not a number from 1 to 65535"))
}

/// Checks the value of `path=`, and returns it without a final slash.
fn path(text: &str) -> Result<String, String> {
    let refuse = |why: &str| Err(format!("path {text:.80?} {why}"));
    let path = text.strip_suffix('/').unwrap_or(text);
    // The path begins with a slash, so the empty text before that slash is no segment.
    let mut segments = path.split('/').skip(1);
    if !text.starts_with('/') {
        refuse("must begin with a slash")
    } else if path.contains('*') {
        refuse("has a star; a path matches all below it without one")
    } else if path.len() > MAX_PATH_BYTES || !consists_of(path, "/-._~@:+") {
        refuse(&format!("must be at most {MAX_PATH_BYTES} letters, digits and characters of /-._~@:+"))
    } else if segments.any(|segment| ["", ".", ".."].contains(&segment)) {
        refuse("has a segment that is empty or only dots, which no request keeps")
    } else if is_at_or_below(path, HEALTH_PATH) {
        refuse("is answered by the entry nodes themselves")
    } else if is_at_or_below(path, CHALLENGE_PATH) && path != CHALLENGE_PATH {
        refuse(&format!("is one challenge; a route takes all of them, with path={CHALLENGE_PATH}"))
    } else {
        Ok(path.to_owned())
    }
}

/// Whether `path` is `parent` itself, or `parent` followed by further segments.
pub(super) fn is_at_or_below(path: &str, parent: &str) -> bool {
    let Some(rest) = path.strip_prefix(parent) else { return false };
    rest.is_empty() || rest.starts_with('/')
}

fn scheme(text: Option<&str>) -> Result<Scheme, String> {
    match text.map(str::to_ascii_lowercase).as_deref() {
        None | Some("http") => Ok(Scheme::Http),
        Some("https") => Ok(Scheme::Https),
        Some("h2c") => Ok(Scheme::H2c),
        Some(_) => Err("scheme= must be http, https or h2c; gRPC is h2c, and WebSockets need none".into()),
    }
}

/// Reads the value of `tls=`.
fn is_behind_front(text: Option<&str>) -> Result<bool, String> {
    match text {
        None => Ok(false),
        Some(value) if value.eq_ignore_ascii_case("front") => Ok(true),
        Some(_) => Err("tls= must be front, for a proxy in front that ends TLS; without tls= skep ends it".into()),
    }
}

/// Checks the URL of a redirect, and returns it without a final slash. The proxy appends the request's path, which
/// brings its own slash.
fn redirect(text: &str) -> Result<String, String> {
    let refuse = |why: &str| Err(format!("redirect {text:.80?} {why}"));
    let Some((scheme @ ("http" | "https"), rest)) = text.split_once("://") else {
        return refuse("must begin with https:// or http://");
    };
    let path_start = rest.find('/').unwrap_or(rest.len());
    let (authority, path) = rest.split_at(path_start);
    let authority = ascii_authority(authority);
    // A URL without a port is valid. Any valid port can stand in for the check below, and is not added to the result.
    let (host_name, port_text) = authority.split_once(':').unwrap_or((authority.as_str(), "443"));
    if text.contains(['?', '#', '$', '{']) {
        refuse("has a query, a fragment or a variable; the rest of the request's path and its query are appended")
    } else if host_name.is_empty() || !consists_of(host_name, "-.") || port(port_text).is_err() {
        refuse("has no valid host and port")
    } else if text.len() > MAX_URL_BYTES || !consists_of(path, "/-._~@:+=%") {
        refuse(&format!("must be at most {MAX_URL_BYTES} letters, digits and characters of /-._~@:+=%"))
    } else {
        Ok(format!("{scheme}://{}{}", authority.to_ascii_lowercase(), path.trim_end_matches('/')))
    }
}

/// Converts the host in `HOST[:PORT]` to ASCII. A host that cannot be converted stays as it is.
fn ascii_authority(authority: &str) -> String {
    let (name, port_suffix) = authority.split_at(authority.find(':').unwrap_or(authority.len()));
    international::to_ascii(name).unwrap_or_else(|| name.to_owned()) + port_suffix
}

/// Reads the status of a redirect. The default is the temporary 302, because browsers remember a permanent redirect
/// even after its route is gone.
fn status(text: Option<&str>) -> Result<u16, String> {
    match text.unwrap_or("302").parse() {
        Ok(status @ (301 | 302 | 307 | 308)) => Ok(status),
        _ => Err("status= must be 301, 302, 307 or 308".into()),
    }
}

fn object_name(text: &str, advice: &str) -> Result<String, String> {
    let is_name = (1..=64).contains(&text.len()) && consists_of(text, "-_.");
    if is_name { Ok(text.to_owned()) } else { Err(advice.into()) }
}

fn timeout_ms(text: &str) -> Result<u64, String> {
    if let Some(duration) = any_duration(text)
        && let Ok(duration_ms) = u64::try_from(duration.as_millis())
        && TIMEOUTS_MS.contains(&duration_ms)
    {
        return Ok(duration_ms);
    }
    Err("timeout= must be from 1s to 24h, such as 5m".into())
}

/// Whether the text has only ASCII letters, digits and `others`.
fn consists_of(text: &str, others: &str) -> bool {
    text.chars().all(|c| c.is_ascii_alphanumeric() || others.contains(c))
}

/// Each key, and how often a label may have it.
const KEYS: &[(&str, usize)] = &[
    ("host", 20),
    ("port", 1),
    ("path", 1),
    ("strip", 1),
    ("scheme", 1),
    ("redirect", 1),
    ("status", 1),
    ("auth", 1),
    ("forward-auth", 1),
    ("forward-auth-header", 16),
    ("forward-auth-sign-in", 1),
    ("header", 16),
    ("request-header", 16),
    ("compress", 1),
    ("sticky", 1),
    ("allow", 64),
    ("timeout", 1),
    ("shared", 1),
    ("tls", 1),
    ("error-page", 1),
    ("public", 1),
    ("bypass", 1),
];
const AUTH_ADVICE: &str = "auth= takes the name of a secret that holds the lines of an htpasswd file";
const PAGE_ADVICE: &str = "error-page= takes the name of a config that holds an HTML file, and not a path or a URL";
const MAX_PATH_BYTES: usize = 200;
const MAX_URL_BYTES: usize = 500;
const TIMEOUTS_MS: RangeInclusive<u64> = 1000..=86_400_000;

#[cfg(test)]
mod tests;
