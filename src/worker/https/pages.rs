//! Renders the pages that HAProxy sends by itself: for 502, 503 and 504, and for a paused host. It does no I/O.

use super::protocol::Site;
use super::text::word;
use skep_base::types::workload::https::maintenance;

/// Returns the site's own page, unless HAProxy could not send it.
pub fn of(site: &Site) -> Option<&str> {
    maintenance::page(site.page.as_ref()?.as_bytes()).ok()
}

/// Returns the lines that answer errors with a user's page, or else with skep's.
pub fn error_lines(page: Option<&str>) -> Vec<String> {
    let line =
        |(status, detail)| format!("http-error status {status} {}", reply(page, "This site is not available", detail));
    ERRORS.map(line).into()
}

/// Returns the rules of a paused site. A task's ACME challenges pass, so that its certificate does not expire.
pub fn pause_lines(site: &Site) -> Vec<String> {
    let Some(pause) = &site.pause else { return Vec::new() };
    let mut lines = vec!["acl passes_pause var(txn.token) -m found".to_owned()];
    for network in &pause.allowed {
        lines.push(format!("acl passes_pause var(txn.client) -m ip {network}"));
    }
    let reply = reply(of(site), "This site is down for maintenance", "503 Service Unavailable");
    lines.push(format!("http-request return status 503 {reply} hdr retry-after {RETRY_AFTER_S} unless passes_pause"));
    lines
}

/// Returns the arguments that give an answer its body. `title` and `detail` fill in skep's page, if there is no other.
fn reply(page: Option<&str>, title: &str, detail: &str) -> String {
    let default = include_str!("page.html").replace("@title@", title).replace("@detail@", detail);
    // Each rule has its own copy, because `lf-string` would turn the line breaks of a variable into `%0A`.
    let body = word(page.unwrap_or(&default).as_bytes());
    format!("content-type 'text/html; charset=utf-8' string {body} hdr cache-control no-store")
}

const ERRORS: [(u16, &str); 3] = [
    (502, "502 Bad Gateway: the service has not answered properly"),
    (503, "503 Service Unavailable: no task of the service is ready"),
    (504, "504 Gateway Timeout: the service has not answered in time"),
];
const RETRY_AFTER_S: u32 = 300;
