//! Renders `forward-auth=` as rules of a backend, around the script `login.lua`. It does no I/O.
//!
//! The script dials the tasks of the login service itself, and finds them in a map. A second frontend of HAProxy could
//! balance those requests too, but a former generation closes its listeners while it still has requests to judge.
//!
//! The last rule refuses every request that the script has not admitted, so any failure of the script closes the route.

use std::collections::BTreeSet;

use super::protocol::Server;
use super::text::{consists_of, delete_spellings, word};
use skep_base::types::workload::https::route::{HttpRoute, Login, Scheme};

/// Returns the key of the map's entry that lists the tasks of a service at this port.
pub fn endpoint(service: &str, port: u16, scheme: Scheme) -> String {
    let scheme = match scheme {
        Scheme::Http => "http",
        Scheme::Https => "https",
        Scheme::H2c => "h2c",
    };
    format!("login:{scheme}:{}:{port}", service.to_ascii_lowercase())
}

pub fn endpoint_of(login: &Login) -> String {
    endpoint(&login.service, login.port, login.scheme)
}

/// Returns the value of that entry, or `None` if there is nobody to ask. With `is_held`, requests wait for a new task.
pub fn entry(servers: &BTreeSet<Server>, is_held: bool) -> Option<String> {
    if is_held {
        return Some("held".to_owned());
    }
    let listed_servers = servers.iter().take(MAX_SERVERS);
    let addresses: Vec<_> =
        listed_servers.map(|server| format!("{}:{}", server.address.ip(), server.address.port())).collect();
    if addresses.is_empty() { None } else { Some(addresses.join(",")) }
}

/// Renders the rules that remove the reserved headers, and ask the route's login service. There are none for a route
/// of a service without `forward-auth=`. Returns `None` if a value is invalid.
pub fn rules(route: &HttpRoute) -> Option<Vec<String>> {
    let own_headers = route.login.as_ref().map(|login| login.headers.clone()).unwrap_or_default();
    let mut rules = Vec::new();
    for name in route.reserved_headers.union(&own_headers) {
        // The login service must see the client's credentials.
        if name != AUTHORIZATION {
            rules.push(delete_spellings(name)?);
        }
    }
    if let Some(login) = &route.login {
        rules.extend(asking_rules(login, route.error_page.is_some())?);
    }
    // The script replaces the headers of the route's own login.
    if route.reserved_headers.contains(AUTHORIZATION) && !own_headers.contains(AUTHORIZATION) {
        rules.push(delete_spellings(AUTHORIZATION)?);
    }
    Some(rules)
}

/// Whether the login's values are safe in a map, in a request and in the header `Location`.
pub fn is_valid(login: &Login) -> bool {
    let is_text = |text: &str| (1..=1024).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic());
    consists_of(&login.service, "-_")
        && login.scheme != Scheme::H2c
        && login.path.starts_with('/')
        && is_text(&login.path)
        && login.sign_in.as_deref().is_none_or(is_text)
}

fn asking_rules(login: &Login, has_error_page: bool) -> Option<Vec<String>> {
    if !is_valid(login) {
        return None;
    }
    // An argument cannot be empty, so a hyphen stands for nothing.
    let names: Vec<&str> = login.headers.iter().map(String::as_str).collect();
    let names = if names.is_empty() { "-".to_owned() } else { names.join(",") };
    let sign_in = login.sign_in.clone().unwrap_or_else(|| "-".to_owned());
    let arguments = [endpoint_of(login), login.path.clone(), names, sign_in].map(|text| word(text.as_bytes()));

    let failure = if has_error_page { "default-errorfiles" } else { UNAVAILABLE };
    let mut rules = vec![
        // The login service and the task could disagree on whether the path ends there.
        "http-request deny deny_status 400 if { pathq -m sub '#' }".to_owned(),
        format!("http-request lua.login {}", arguments.join(" ")),
        format!("http-request set-var(txn.route) {MARK_FAILED} unless {{ var(txn.login) -m str admitted abandoned }}"),
        format!("http-request return status 503 {failure} unless {{ var(txn.login) -m str admitted }}"),
    ];
    // A login service may refresh its cookies while it admits a request.
    for number in 1..=MAX_COOKIES {
        let cookie = format!("var(txn.login_cookie{number})");
        rules.push(format!("http-after-response add-header set-cookie %[{cookie}] if {{ {cookie} -m found }}"));
    }
    Some(rules)
}

pub const SCRIPT: &str = include_str!("login.lua");
/// The access log has these words in place of the backend's name, if the login service has refused or failed.
pub const REFUSED: &str = "login-refused";
pub const FAILED: &str = "login-failed";
const MARK_FAILED: &str = r#"'var(txn.route),regsub("^[^|]*",login-failed)'"#;
const UNAVAILABLE: &str = r#"content-type text/plain string "503 Service Unavailable: the login cannot be checked\n""#;
const AUTHORIZATION: &str = "authorization";
/// The most cookies in an answer that admits a request. oauth2-proxy splits a large session into several.
const MAX_COOKIES: usize = 6;
/// The most tasks of a login service that are asked. They must fit into one runtime command.
const MAX_SERVERS: usize = 32;
