//! Decides the daemon's flags from the stored ones, the given ones and the state of the data directory.

use std::path::Path;

use super::{FOUNDER_SECRET_FILE, TOKEN_FILE};
use crate::run::founders;
use crate::setup::options::Flags;
use skep_deploy::command::context::{OPTIONS_FILE, SHARED_DOCKER_SOCKET, SHARED_SOCKET, SYSTEM_DATA_DIR};
use skep_deploy::command::exit::{Failure, refusal};
use skep_node::Phase;

/// The flags for the next start. `phase` is `None` for an empty directory. With `has_token`, [`TOKEN_FILE`] will exist.
pub fn flags(stored: Flags, given: Flags, phase: Option<Phase>, has_token: bool) -> Result<Flags, Failure> {
    let given = for_daemon(given)?;
    let stored = stored.without_unset(&given)?;
    let stored = match (given.has("join"), given.has("founders")) {
        (true, _) if !is_member(phase) => stored.without(&["existing", "founders"]),
        (_, true) => stored.without(&["existing", "join", "token", "token-file"]),
        _ => stored,
    };
    let is_given_secret = given.has("founder-secret-file");
    let mut flags = stored.overridden_by(given.without(&["unset"])).without(&OF_UNIT);
    match (flags.has("founders"), flags.has("founder-secret-file")) {
        (true, false) => return Err(founders::needs_secret()),
        (true, true) if is_given_secret => flags.set("founder-secret-file", Some(FOUNDER_SECRET_FILE)),
        (false, true) if is_given_secret => return Err(founders::needs_list()),
        (false, _) => flags = flags.without(&["founder-secret-file"]),
        (true, true) => {}
    }
    if flags.has("socket-group") && !flags.has("socket") {
        flags.set("socket", Some(SHARED_SOCKET));
    }
    if flags.has("ui") && !flags.has("http") {
        return Err(Failure::usage("--ui needs --http")
            .with_hint("add an address, such as `--http 127.0.0.1:9100`, or `--unset ui`"));
    }
    if is_member(phase) {
        return Ok(of_member(flags));
    }
    if phase.is_none() && flags.has("existing") {
        return Err(refusal(
            format!("{SYSTEM_DATA_DIR} is empty, and this machine has been a node of a swarm"),
            format!(
                "mount its disk; or join again with --join and a token; or, for a new swarm, remove --existing from \
                 {OPTIONS_FILE}"
            ),
        ));
    }
    if has_token {
        flags = flags.without(&["token"]);
        flags.set("token-file", Some(TOKEN_FILE));
    }
    match (flags.has("join"), flags.has("token") || flags.has("token-file")) {
        (true, false) if phase.is_none() => Err(Failure::usage("--join needs a token")
            .with_hint("give --token-file FILE, with what `skep token show --role worker` prints on a manager")),
        (false, true) => Err(Failure::usage("a join token is given without --join")
            .with_hint("add --join with the address of a manager; to create a swarm, give no token")),
        _ => Ok(flags),
    }
}

pub const fn is_member(phase: Option<Phase>) -> bool {
    matches!(phase, Some(Phase::Member | Phase::Worker))
}

/// The flags of a node that belongs to a swarm. Two sets that are equal in this form run the same daemon.
pub fn of_member(flags: Flags) -> Flags {
    let mut flags = flags.without(&["join", "token", "token-file"]).without(&OF_UNIT);
    // One of several founders begins no second swarm on an empty disk either, and should join again by itself.
    if flags.all("founders").len() < 2 {
        flags.set("existing", None);
    }
    flags
}

/// Turns the flags of `skep install` into those of a daemon, which has another directory and no standard input.
fn for_daemon(mut given: Flags) -> Result<Flags, Failure> {
    if given.has("unlock-key-fd") || given.get("unlock-key-file") == Some("-") {
        return Err(Failure::usage("a service cannot read the unlock key from this command's input")
            .with_hint("run `skep unlock` afterwards, or name a file in /etc/skep with --unlock-key-file"));
    }
    for name in ["socket", "docker-socket", "engine-socket", "unlock-key-file"] {
        let path = given.get(name).filter(|path| *path != "none" && !path.contains("://"));
        if path.is_some_and(|path| Path::new(path).is_relative()) {
            return Err(Failure::usage(format!("--{name} is a relative path")).with_hint("begin it with /"));
        }
        if path.is_some_and(|path| HIDDEN.iter().any(|dir| Path::new(path).starts_with(dir))) {
            return Err(Failure::usage(format!("--{name}: the service does not see {}", HIDDEN.join(", ")))
                .with_hint("put files into /etc/skep, and sockets into /run/skep"));
        }
    }
    if let Some(group) = given.get("group").or(given.get("socket-group")).map(str::to_owned) {
        let is_plain = group.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte));
        if group.is_empty() || group.starts_with('-') || !is_plain {
            return Err(Failure::usage(format!("{group:?} is not the name of a group"))
                .with_hint("use letters, digits, `_`, `-` and `.`"));
        }
        given.set("socket-group", Some(&group));
    }
    if given.has("group") && !given.has("docker-socket") {
        given.set("docker-socket", Some(SHARED_DOCKER_SOCKET));
    }
    Ok(given.without(&["token", "token-file", "json", "stale", "timeout"]).without(&OF_INSTALL))
}

/// `skep run` lacks these.
const OF_INSTALL: [&str; 9] = [
    "group",
    "install-packages",
    "https",
    "floating",
    "backup",
    "open-firewall",
    "no-firewall",
    "registry-settings",
    "for-node-add",
];
/// By the `ProtectHome=` and `PrivateTmp=` of the unit.
const HIDDEN: [&str; 4] = ["/home", "/root", "/tmp", "/var/tmp"];
/// The unit gives these itself.
const OF_UNIT: [&str; 2] = ["data-dir", "external-shim"];

#[cfg(test)]
mod tests {
    use super::*;

    /// The flags, or the message of the refusal.
    fn check(stored: &str, given: &str, phase: Option<Phase>) -> String {
        let parse = |line: String| Flags::of_command_line(shlex::split(&line).unwrap()).unwrap();
        let stored = parse(format!("skep run {stored}"));
        let given = parse(format!("skep --json install {given}"));
        let has_token = given.has("token");
        flags(stored, given, phase, has_token).map_or_else(|failure| failure.message, |it| it.render().unwrap())
    }

    #[test]
    fn given_flags_replace_their_stored_values_and_the_others_stay() {
        let stored = "--peer a --peer b --name n --join m --token-file /t";
        assert_eq!(
            check(stored, "--peer c --timeout 1m --open-firewall --install-packages", Some(Phase::Worker)),
            "--existing --name n --peer c"
        );
    }

    #[test]
    fn an_empty_disk_begins_no_second_swarm_and_may_join_one() {
        assert_eq!(check("", "", None), "");
        assert!(check("--existing", "", None).contains("is empty"));
        assert!(check("", "--token T", None).contains("without --join"));
        assert!(check("", "--join m", None).contains("needs a token"));
        assert_eq!(check("--existing", "--join m --token T", None), "--join m --token-file /etc/skep/token");
    }

    #[test]
    fn a_founder_has_the_same_flags_before_and_after_it_is_a_member() {
        let stored = "--founder-secret-file /etc/skep/founder-secret --founders a --founders b";
        for phase in [None, Some(Phase::Member)] {
            assert_eq!(check("", "--founders a,b --founder-secret-file secret", phase), stored);
            assert_eq!(check("--existing", "--founders a,b --founder-secret-file secret", phase), stored);
            assert_eq!(check(stored, "", phase), stored);
            assert_eq!(check(stored, "--founder-secret-file new", phase), stored);
        }
        assert!(check(stored, "--founders a", Some(Phase::Member)).starts_with("--existing "));
        assert_eq!(check(stored, "--unset founders", Some(Phase::Member)), "--existing");
        assert_eq!(check(stored, "--join m --token T", None), "--join m --token-file /etc/skep/token");
        assert_eq!(check("", "--founders a", None), "--founders needs --founder-secret-file");
        assert_eq!(check("", "--founder-secret-file f", None), "--founder-secret-file needs --founders");
    }

    #[test]
    fn flags_that_the_service_could_not_use_are_refused() {
        assert_eq!(
            [check("--http a:1", "--ui", None), check("", "--ui", None)],
            ["--http a:1 --ui", "--ui needs --http"]
        );
        assert!(check("", "--unlock-key-file /root/key", None).contains("does not see"));
    }

    #[test]
    fn a_group_gets_both_sockets() {
        let expected = "--docker-socket /run/skep/docker.sock --socket /run/skep/skep.sock --socket-group ops";
        assert_eq!(check("", "--group ops", None), expected);
        assert!(check("", "--group 'a b'", None).contains("not the name of a group"));
    }
}
