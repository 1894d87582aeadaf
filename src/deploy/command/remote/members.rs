//! Keeps a context's addresses in step with the swarm's managers.
//!
//! Each command asks its manager for the members, and compares their addresses with [`Context::advertised`]. A saved
//! context gains the new managers, and loses an address only if a manager that has left had advertised it. An address of
//! the user's choice therefore stays. A context that cannot be changed gets a warning once one of its managers has left.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use super::{Context, MAX_MANAGERS, SavedContexts, Selected, VARIABLE};
use crate::command::ui::Ui;
use skep_base::types::NodeId;
use skep_base::types::api::{Answer, QueryKind};
use skep_transport::client::{Client, SshTarget};

/// Asks for the members beside the command's first request. It never fails the command, which may well work with the
/// addresses that it has.
pub(super) fn follow(selected: &Selected, client: &mut Client, timeout: Duration, ui: &Ui) {
    let Some(place) = client.manager_in_use() else { return };
    let manager = client.hello().node_id;
    let selected = selected.clone();
    let ui = ui.clone();
    client.ask_aside(QueryKind::Members, timeout.min(TIMEOUT), move |answer| {
        if let Some(view) = View::of(answer, manager, place) {
            follow_view(&selected, &view, &ui);
        }
    });
}

fn follow_view(selected: &Selected, view: &View, ui: &Ui) {
    let context = &selected.context;
    let warning = match &selected.name {
        Some(name) => follow_saved(name, context, view),
        None => view.staleness(context).map(|stale| {
            let renewal = context.user.as_ref().map(|user| format!("`skep user renew {}`", user.name));
            let source = renewal.unwrap_or_else(|| "`skep context add`".to_owned());
            format!("the context in {VARIABLE} is going stale: {stale}; replace it with a new line of {source}")
        }),
    };
    if let Some(warning) = warning {
        ui.warn(&warning);
    }
}

/// Returns a warning.
fn follow_saved(name: &str, context: &Context, view: &View) -> Option<String> {
    let stale = |why: &str| {
        let stale = view.staleness(context)?;
        Some(format!(
            "context {name} is going stale: {stale}; {why}, so name the managers with `skep context add --force`"
        ))
    };
    let Some(updated) = view.update(context) else { return stale("skep cannot tell how ssh reaches the others") };
    if updated == *context {
        return None;
    }
    if let Err(failure) = SavedContexts::of_user().and_then(|saved| saved.update(name, context, &updated)) {
        return stale(&failure.message);
    }
    let added = missing_in(&updated.managers, &context.managers);
    if added.is_empty() || view.is_direct(context) {
        return None;
    }
    Some(format!(
        "the managers have changed, and context {name} now also has {}; if this machine reaches them at other addresses, \
         name those with `skep context add --force`",
        added.join(", ")
    ))
}

/// What one manager has said of the members.
struct View {
    /// The addresses that all managers advertise, sorted.
    advertised: Vec<String>,
    /// The address that the answering manager advertises.
    own: String,
    /// The place of the address in the context at which it has answered.
    place: usize,
}

impl View {
    fn of(answer: Answer, manager: NodeId, place: usize) -> Option<Self> {
        let Answer::Members(members) = answer else { return None };
        let own = members.iter().find(|it| it.node_id == manager)?;
        // A manager that is cut off from the leader may list the members of long ago.
        if !own.leader && !members.iter().any(|it| it.leader && it.reachable) {
            return None;
        }
        let mut advertised: Vec<String> = members.iter().map(|it| it.addr.clone()).collect();
        advertised.sort();
        Some(Self { advertised, own: own.addr.clone(), place })
    }

    /// Whether the context has reached the manager at the address that it advertises, and so probably reaches the others too.
    fn is_direct(&self, context: &Context) -> bool {
        leads_to(&context.managers[self.place], &self.own)
    }

    /// Returns the context as it should be. `None` if the managers have changed, and their logins cannot be derived.
    fn update(&self, context: &Context) -> Option<Context> {
        let mut updated = Context { advertised: self.advertised.clone(), ..context.clone() };
        let gone = missing_in(&context.advertised, &self.advertised);
        if gone.is_empty() && missing_in(&self.advertised, &context.advertised).is_empty() {
            return Some(context.clone());
        }
        // With a second login, ssh could no longer ask for a password.
        let is_derivable = self.is_direct(context) && (context.user.is_some() || context.managers.len() > 1);
        if !is_derivable && context.advertised.is_empty() {
            return Some(updated);
        }
        if !is_derivable && context.user.is_none() {
            // A name that leads to a newer manager is kept up to date by its owner.
            return (!context.advertised.contains(&self.own)).then_some(updated);
        }
        // The address that has answered goes first, so that no command waits for a chosen one that is dead.
        let answering = updated.managers.remove(self.place);
        updated.managers.retain(|manager| {
            let leads = |address: &String| leads_to(manager, address);
            !gone.iter().any(leads) || self.advertised.iter().any(leads)
        });
        updated.managers.insert(0, answering.clone());
        for address in &self.advertised {
            if *address == self.own || updated.managers.iter().any(|manager| leads_to(manager, address)) {
                continue;
            }
            // Managers that have long been gone may fill a context that has only chosen addresses.
            if updated.managers.len() == MAX_MANAGERS {
                updated.managers.remove(1);
            }
            match context.user {
                Some(_) => updated.managers.push(address.clone()),
                None => updated.managers.push(login_like(&answering, address)?),
            }
        }
        Some(updated)
    }

    /// Says which of the context's managers have left, if any has.
    fn staleness(&self, context: &Context) -> Option<String> {
        let is_direct = self.is_direct(context);
        let mut gone = missing_in(&context.advertised, &self.advertised);
        if context.advertised.is_empty() && is_direct {
            // A line of 0.4.0 does not say what was advertised. A name among its addresses may be the user's choice.
            gone = missing_in(&context.managers, &self.advertised);
            gone.retain(|address| address.parse::<SocketAddr>().is_ok());
        }
        let is_maintained = !is_direct && !context.advertised.contains(&self.own);
        if gone.is_empty() || is_maintained {
            return None;
        }
        Some(format!(
            "the swarm no longer has a manager at {}, and has {}",
            gone.join(", "),
            self.advertised.join(", ")
        ))
    }
}

/// The items of `all` that `others` lacks.
fn missing_in(all: &[String], others: &[String]) -> Vec<String> {
    all.iter().filter(|it| !others.contains(it)).cloned().collect()
}

/// Whether an address of a context is the one that a manager advertises, or a login at its host.
fn leads_to(manager: &str, advertised: &str) -> bool {
    match SshTarget::parse(Path::new(manager)) {
        Some(Ok(target)) => target.destination.rsplit('@').next() == Some(host_of(advertised).trim_matches(['[', ']'])),
        _ => manager == advertised,
    }
}

/// The login `model`, with its user, port and socket, at the host of `advertised`.
fn login_like(model: &str, advertised: &str) -> Option<String> {
    let url = model.strip_prefix("ssh://")?;
    let (authority, socket) = url.split_at(url.find('/').unwrap_or(url.len()));
    let (user, host_and_port) = authority.split_at(authority.rfind('@').map_or(0, |at| at + 1));
    let port = &host_and_port[host_of(host_and_port).len()..];
    let host = host_of(advertised);
    let login = format!("ssh://{user}{host}{port}{socket}");
    let is_valid = !host.contains(['@', '/']) && SshTarget::parse(Path::new(&login))?.is_ok();
    is_valid.then_some(login)
}

/// The host of `HOST[:PORT]`. An IPv6 address keeps its brackets.
fn host_of(address: &str) -> &str {
    match address.rsplit_once(':') {
        Some((host, port)) if !port.contains(']') => host,
        _ => address,
    }
}

const TIMEOUT: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::super::line::tests::context;
    use super::*;

    fn words(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    /// The context's last address has answered, and is that of the first member.
    fn situation(managers: &str, known: &str, members: &str) -> (Context, View) {
        let user = if managers.starts_with("ssh") { None } else { context().user };
        let context = Context { managers: words(managers), advertised: words(known), user, ..context() };
        let mut advertised = words(members);
        let own = advertised[0].clone();
        advertised.sort();
        let place = context.managers.len() - 1;
        (context, View { advertised, own, place })
    }

    #[test]
    fn a_context_gains_new_managers_and_loses_only_addresses_that_were_advertised() {
        // The context's addresses, what it knows to be advertised, the members, and its addresses afterwards.
        for (managers, known, members, expected) in [
            ("a:1 b:1", "b:1 a:1", "b:1 a:1", "a:1 b:1"),
            ("a:1 b:1", "a:1 b:1", "b:1 c:1", "b:1 c:1"),
            ("a:1 b:1", "", "b:1 c:1", "b:1 a:1 c:1"),
            ("b:1", "a:1 b:1", "b:1 a:1", "b:1"),
            ("nat:1 nat:2", "", "b:1 a:1", "nat:1 nat:2"),
            ("nat:1 nat:2", "a:1 b:1", "b:1 c:1", "nat:2 nat:1 c:1"),
            ("ssh://a ssh://op@b:22/s", "a:1 b:1", "b:1 [fd00::3]:1", "ssh://op@b:22/s ssh://op@[fd00::3]:22/s"),
            ("ssh://a ssh://[fd00::2]", "a:1 [fd00::2]:1", "[fd00::2]:1 c:1", "ssh://[fd00::2] ssh://c"),
            ("ssh://a ssh://b", "a:1 b:1", "b:1 a:2", "ssh://b ssh://a"),
            ("ssh://alias", "a:1", "c:1", "ssh://alias"),
        ] {
            let (context, view) = situation(managers, known, members);
            let updated = view.update(&context).unwrap();
            assert_eq!(updated.managers.join(" "), expected, "{managers}");
            assert_eq!(view.staleness(&updated), None, "{managers}");
        }
    }

    #[test]
    fn no_login_is_guessed_from_an_alias_a_single_login_or_an_odd_address() {
        for (managers, members) in
            [("ssh://one ssh://two", "b:1 c:1"), ("ssh://b", "b:1 c:1"), ("ssh://a ssh://b", "b:1 -oProxyCommand=x:1")]
        {
            let (context, view) = situation(managers, "a:1 b:1", members);
            assert_eq!(view.update(&context), None, "{managers}");
            assert!(view.staleness(&context).unwrap().contains("no longer has a manager at a:1,"));
        }
    }

    #[test]
    fn a_line_is_stale_once_a_manager_has_left_unless_its_name_follows_the_swarm() {
        for (managers, known, members, is_stale) in [
            ("a:1 b:1", "a:1 b:1", "b:1 a:1 c:1", false),
            ("a:1 b:1", "a:1 b:1", "b:1 c:1", true),
            ("10.0.0.1:1 b:1", "", "b:1 c:1", true),
            ("name:1 b:1", "", "b:1 c:1", false),
            ("name:1", "a:1 b:1", "b:1 c:1", true),
            ("name:1", "a:1 b:1", "c:1 b:1", false),
        ] {
            let (context, view) = situation(managers, known, members);
            assert_eq!(view.staleness(&context).is_some(), is_stale, "{managers}: {members}");
        }
    }
}
