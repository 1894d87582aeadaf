//! Takes out of findings and events what a visitor without a login may not see: paths on nodes, and the names of authors,
//! secrets and receivers.
//!
//! A path may hold any character, so its end cannot be found in a sentence. A text is cut where a path begins.

use skep_base::types::event::{Event, Kind};
use skep_base::types::finding::{Cause, Finding};
use skep_base::types::workload::volumes::path_of;
use skep_base::types::workload::wording::reports::alert_cause;

/// The other kinds name authors, secrets, programs or directories.
pub(super) const EVENT_KINDS: [Kind; 7] =
    [Kind::Node, Kind::Leader, Kind::Update, Kind::Task, Kind::Job, Kind::Certificate, Kind::Alert];

pub(super) fn summary(finding: &Finding) -> String {
    if finding.cause == Cause::ReceiverFails {
        return "a receiver gets no alerts".to_owned();
    }
    if finding.cause == Cause::LoginOpen {
        return "a login service gives an unexpected answer".to_owned();
    }
    let Some(name) = directory(finding) else { return cut_at_path(&finding.summary) };
    let words = format!("a directory of {}", finding.subject.stack.as_deref().unwrap_or("a service"));
    cut_at_path(&finding.summary.replace(&format!("volume {name}"), &words))
}

/// Replaces a private hint as a whole, because a part of a command is not safe to paste.
pub(super) fn hint(finding: &Finding) -> &str {
    let has_private_name = matches!(
        finding.cause,
        Cause::ReceiverFails | Cause::NobodyAdmitted | Cause::ProxyStuck | Cause::GuardIgnored | Cause::LoginOpen
    );
    if has_private_name || directory(finding).is_some() || find_path(&finding.hint).is_some() {
        return "`skep status` on a manager says what to do";
    }
    &finding.hint
}

/// The page does not tell a visitor that a site can be entered without its login.
pub(super) fn cause(finding: &Finding) -> Cause {
    if finding.cause == Cause::LoginOpen { Cause::Other } else { finding.cause }
}

/// Returns `None` for an event that the page leaves out.
pub(super) fn event_text(event: &Event) -> Option<String> {
    let has_subject = [&event.stack, &event.service, &event.node].iter().any(|name| !name.is_empty());
    // An event about a delivery has no outcome, and the alert about a receiver has no subject.
    let may_name_receiver = event.kind == Kind::Alert && (event.outcome.is_empty() || !has_subject);
    let names_open_site = alert_cause(event) == Some(Cause::LoginOpen);
    if !EVENT_KINDS.contains(&event.kind) || !event.user.is_empty() || may_name_receiver || names_open_site {
        return None;
    }
    Some(cut_at_path(&event.text))
}

fn directory(finding: &Finding) -> Option<&str> {
    finding.subject.volume.as_deref().filter(|name| path_of(name).is_some())
}

fn cut_at_path(text: &str) -> String {
    find_path(text).map_or_else(|| text.to_owned(), |start| format!("{}…", &text[..start]))
}

/// Returns the position of the first slash that begins a path. Those within URLs, routes and images begin none.
fn find_path(text: &str) -> Option<usize> {
    text.match_indices('/').map(|(position, _)| position).find(|&position| match text[..position].chars().next_back() {
        Some(':') => !text[position..].starts_with("//"),
        Some(before) => !before.is_alphanumeric() && before != '/',
        None => true,
    })
}
