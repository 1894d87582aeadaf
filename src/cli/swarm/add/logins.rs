//! The `ssh://` logins of a context: their destinations for ssh, and what a new manager needs to become one.
//!
//! Such a login runs `skep dial-stdio` without sudo. A user who is not root must therefore be in the group of the control socket.

use std::path::Path;

use super::host::quote;
use skep_base::sys::time::monotonic;
use skep_daemon::setup::options::Flags;
use skep_deploy::command::context::{CommandContext, SHARED_SOCKET};
use skep_deploy::command::exit::{Failure, refusal};
use skep_deploy::command::remote::{MAX_MANAGERS, SavedContexts};
use skep_transport::client::{Client, SshTarget};

/// Returns the destinations of the managers that the command reaches by `ssh://`.
pub fn managers(context: &CommandContext) -> Vec<String> {
    let Some(selected) = &context.selected else {
        return context.socket.to_str().and_then(destination_of).into_iter().collect();
    };
    // Connecting may have brought the saved context up to date.
    let saved = selected.name.as_ref().and_then(|name| SavedContexts::of_user().ok()?.read(name).ok());
    saved.as_ref().unwrap_or(&selected.context).managers.iter().filter_map(|url| destination_of(url)).collect()
}

/// Returns the name of the command's context, if that is a saved one with `ssh://` logins.
pub fn saved_name(context: &CommandContext) -> Option<String> {
    context.selected.as_ref().filter(|selected| selected.context.user.is_none())?.name.clone()
}

/// Adds a manager's login to a saved context, if it works.
pub fn remember(context: &CommandContext, name: &str, url: &str) -> Result<(), Failure> {
    let saved = SavedContexts::of_user()?;
    let old = saved.read(name)?;
    if old.managers.iter().any(|manager| manager == url) {
        return Ok(());
    }
    if old.managers.len() >= MAX_MANAGERS {
        return Err(Failure::usage(format!("a context has at most {MAX_MANAGERS} managers")));
    }
    let target = parse(url)?.with_connect_timeout();
    // With several managers ssh may ask nothing. So a login that needs a password must not become the second.
    let _batch_login = target.connect(Some(monotonic() + context.timeout))?;
    let hello = Client::ssh(target, context.timeout)?.hello().clone();
    if hello.raft_id.is_none() || hello.cluster_id != old.swarm {
        return Err(refusal("it is not a running manager of the swarm", ""));
    }
    let mut new = old.clone();
    new.managers.push(url.to_owned());
    // The next command would otherwise take the manager for an unknown one, and guess another login for it.
    if !new.advertised.is_empty() && !new.advertised.contains(&hello.advertise) {
        new.advertised.push(hello.advertise);
        new.advertised.sort();
    }
    saved.update(name, &old, &new)
}

/// Returns the login of a context for a destination. `flags` are those of the node there.
pub fn url_of(destination: &str, flags: &Flags) -> Result<String, Failure> {
    let (user, host) = destination.split_at(destination.rfind('@').map_or(0, |at| at + 1));
    let authority = match destination.strip_prefix("ssh://") {
        Some(authority) => authority.trim_end_matches('/').to_owned(),
        None if host.contains(':') => format!("{user}[{host}]"),
        None => destination.to_owned(),
    };
    let socket = flags.get("socket").filter(|path| path.starts_with('/') && *path != SHARED_SOCKET);
    let url = format!("ssh://{authority}{}", socket.unwrap_or_default());
    parse(&url)?;
    Ok(url)
}

pub fn parse(url: &str) -> Result<SshTarget, Failure> {
    let target = SshTarget::parse(Path::new(url)).and_then(Result::ok);
    target.ok_or_else(|| Failure::usage("the machine is not [USER@]HOST[:PORT]"))
}

fn destination_of(url: &str) -> Option<String> {
    let target = parse(url).ok()?;
    let authority = url.strip_prefix("ssh://")?.split('/').next()?;
    let has_port = authority.replace(['[', ']'], "") != target.destination;
    Some(if has_port { format!("ssh://{authority}") } else { target.destination })
}

/// Returns the group to which the flags of `skep install` or `skep run` open the control socket.
pub fn group_of(flags: &Flags) -> Option<&str> {
    flags.get("group").or(flags.get("socket-group"))
}

/// Returns a script for sudo that puts the calling user into a group. Only later logins are in the group.
pub fn join_group(group: &str) -> String {
    format!("group={}; {JOIN_GROUP}", quote(group))
}

/// A new manager gets this group if its user is not root, and the flags name no other.
pub const DEFAULT_GROUP: &str = "skep";
const JOIN_GROUP: &str = "case \" $(id -nG \"$SUDO_USER\") \" in *\" $group \"*) ;; *) \
    gpasswd -a \"$SUDO_USER\" \"$group\" >/dev/null && \
    echo \"added $SUDO_USER to the group $group, whose members control the swarm and can run anything as root\" ;; esac";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_destination_becomes_a_login_and_that_the_same_destination() {
        for (destination, url) in [
            ("m1", "ssh://m1"),
            ("op@m1.example", "ssh://op@m1.example"),
            ("op@fd00::7", "ssh://op@[fd00::7]"),
            ("ssh://op@m1:2222", "ssh://op@m1:2222"),
        ] {
            assert_eq!(url_of(destination, &Flags::default()).unwrap(), url);
            assert_eq!(destination_of(url).unwrap(), destination);
        }
        let flags = Flags::of_run(vec!["--socket=/run/own.sock".to_owned()]).unwrap();
        assert_eq!(url_of("op@m1", &flags).unwrap(), "ssh://op@m1/run/own.sock");
        assert_eq!(destination_of("ssh://op@m1/run/own.sock").unwrap(), "op@m1");
        assert_eq!(destination_of("m1:4242"), None);
    }
}
