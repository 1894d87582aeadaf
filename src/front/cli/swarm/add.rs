//! `skep node add`: runs `skep install` on other machines through the system's `ssh`, whose configuration applies.

use std::io::{self, BufRead as _, BufReader, IsTerminal as _, Write as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use clap::Args;
use serde_json::json;

use super::tokens;
use crate::base::types::api::Write;
use crate::base::types::object::Sensitive;
use crate::base::types::{Code, Role};
use crate::front::cli::common::args::{RoleArg, WriteArgs};
use crate::front::cli::common::context::{CommandContext, read_data, unexpected};
use crate::front::cli::common::escape::clean;
use crate::front::cli::common::exit::{DONE, Ended, Failure};
use crate::front::cli::common::nodes;
use crate::front::cli::daemon::install::options::Flags;
use crate::front::cli::daemon::install::{OWN_BINARY, progress, refusal};

#[derive(Clone, Debug, Args)]
pub struct AddArgs {
    /// The role of the new nodes
    #[arg(long, value_name = "ROLE", ignore_case = true, default_value = "worker")]
    role: RoleArg,
    /// The binary to install, for machines with another processor [default: this one]
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Destinations for ssh; the user is root, or may use sudo
    #[arg(value_name = "USER@HOST", required = true, value_parser = destination)]
    hosts: Vec<String>,
    /// Flags for `skep install` on each machine
    #[arg(value_name = "FLAG", last = true)]
    flags: Vec<String>,
}

/// `skep node add`. One host at a time, because ssh may ask questions, and managers join one by one.
pub fn add_nodes(context: &mut CommandContext, args: &AddArgs) -> Ended {
    let binary = read_data(args.binary.as_deref().unwrap_or(Path::new(OWN_BINARY)), MAX_BINARY_BYTES)?;
    let processor = processor_of(&binary).ok_or_else(|| {
        Failure::usage("--binary is not a program for a known processor").with_hint("`scripts/dist` builds one")
    })?;
    let job = Job { binary, processor, flags: install_flags(context, &args.flags)?, role: args.role.into() };
    let (json, mut rows, mut failures) = (context.out.json, Vec::new(), Vec::new());
    for destination in &args.hosts {
        let host = Host { destination, json };
        let failure = job.add(context, &host).err();
        let failure = failure.map(|it| it.while_attempting(|| format!("cannot add {destination}")));
        if let Some(failure) = failure.as_ref().filter(|_| args.hosts.len() > 1) {
            progress(json, failure.text().trim_end());
        }
        rows.push(json!({ "host": destination, "error": failure.as_ref().map(Failure::json) }));
        failures.extend(failure.map(|failure| (destination.as_str(), failure)));
    }
    if json {
        context.out.document(&rows.into())?;
        context.out.flush()?;
    }
    let names = failures.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(", ");
    match failures.pop() {
        None => DONE,
        Some((_, failure)) if args.hosts.len() == 1 => Err(failure),
        Some((_, last)) => Err(Failure { attempted: "not added".to_owned(), message: names, ..last }
            .with_hint("remove the causes and repeat the command; it keeps the nodes that were added")),
    }
}

/// Parses an argument that ssh must not take for an option.
pub fn destination(text: &str) -> Result<String, String> {
    if text.is_empty() || text.starts_with('-') || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err("expected USER@HOST, or ssh://USER@HOST:PORT".to_owned());
    }
    // ssh would take the port for a part of the name.
    Ok(if text.matches(':').count() == 1 && !text.contains("://") { format!("ssh://{text}") } else { text.to_owned() })
}

/// The flags for `skep install`, without the token, quoted for a shell.
fn install_flags(context: &mut CommandContext, given: &[String]) -> Result<String, Failure> {
    let line = ["skep", "install"].map(str::to_owned).into_iter().chain(given.iter().cloned());
    let flags =
        Flags::of_command_line(line).map_err(|why| Failure::usage(why).with_hint("see `skep install --help`"))?;
    if flags.has("token") || flags.has("token-file") {
        return Err(Failure::usage("`skep node add` makes a token for each host").with_hint("give no token"));
    }
    let (own_id, mut words) = (context.client.hello().node_id, given.to_vec());
    let own = nodes::member_reports(context)?.into_iter().find(|it| it.node_id == own_id).ok_or_else(unexpected)?;
    if !flags.has("join") {
        if own.addr.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback()) {
            let why = format!("other machines cannot reach this manager at {}", own.addr);
            return Err(refusal(why, "give it another --listen and --advertise"));
        }
        words.extend(["--join".to_owned(), own.addr]);
    }
    Ok(words.iter().map(|word| quote(word)).collect::<Vec<_>>().join(" "))
}

/// What every host gets.
struct Job {
    binary: Vec<u8>,
    /// The starts of the names that `uname -m` prints where the binary runs.
    processor: &'static [&'static str],
    flags: String,
    role: Role,
}

impl Job {
    fn add(&self, context: &mut CommandContext, host: &Host<'_>) -> Result<(), Failure> {
        host.say("checking the machine");
        let access = self.check(&host.ask(PROBE, b"")?)?;
        host.say(&format!("copying skep ({} MB)", self.binary.len().div_ceil(1_000_000)));
        let dir = host.ask(COPY, &self.binary).map_err(|failure| {
            failure.with_hint("the user's home needs room for skep; `scripts/dist` builds one that needs no library")
        })?;
        let once = WriteArgs { change_id: None };
        let created = tokens::make(context).and_then(|token| {
            let (labels, ttl_ms, uses) = (Default::default(), Some(TOKEN_TTL_MS), Some(1));
            let write = Write::CreateToken { role: self.role, labels, ttl_ms, uses, token: token.clone() };
            Ok((context.write(&once, write)?.id, token))
        });
        let (id, token) = created.inspect_err(|_| drop(host.run(&in_directory(&dir, ":"), b"", |_| {})))?;
        let installed = self.install(host, access, &dir, &token);
        // It expires by itself if this fails.
        let _ = context.write(&once, Write::RemoveToken { token: id.to_string() });
        installed
    }

    /// Judges the answer to [`PROBE`].
    fn check(&self, answer: &str) -> Result<Access, Failure> {
        match *answer.split(' ').collect::<Vec<_>>() {
            ["Linux", machine, ..] if !self.processor.iter().any(|start| machine.starts_with(start)) => Err(refusal(
                format!("its processor is {machine}, and the binary is for {}", self.processor[0]),
                "build skep for it with `scripts/dist`, and give that file with --binary",
            )),
            ["Linux", _, "systemd", "root"] => Ok(Access::Root),
            ["Linux", _, "systemd", "sudo"] => Ok(Access::Sudo),
            ["Linux", _, "systemd", "password"] if io::stdin().is_terminal() => Ok(Access::Password),
            ["Linux", _, "systemd", _] => Err(refusal(
                "the user is not root, and cannot use sudo without a password",
                "connect as root; or, if sudo needs a password, run the command on a terminal",
            )),
            _ => Err(refusal("it does not run Linux with systemd", "on Linux, start `skep run --join` there")),
        }
    }

    fn install(&self, host: &Host<'_>, access: Access, dir: &str, token: &Sensitive) -> Result<(), Failure> {
        let script = |sudo: &str, input: &str| {
            in_directory(dir, &format!(r#"{sudo} "$dir/skep" install {} --token-file - {input}"#, self.flags))
        };
        match access {
            Access::Root => host.run(&script("", ""), &token.0, |line| host.say(line)),
            Access::Sudo => host.run(&script("sudo -n", ""), &token.0, |line| host.say(line)),
            // The terminal is needed for the password, so the token waits in the private directory.
            Access::Password => {
                host.run(&format!("cat >{}/token", quote(dir)), &token.0, |_| {})?;
                let mut ssh = host.command("-t", &script("sudo", r#"<"$dir/token""#));
                let status = ssh.stdout(io::stderr()).status().map_err(no_ssh)?;
                let why = "the node is not ready; the lines above say why";
                host.outcome(status.code(), why.to_owned(), String::new())
            }
        }
    }
}

/// How the user becomes root.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Access {
    Root,
    Sudo,
    Password,
}

struct Host<'a> {
    destination: &'a str,
    json: bool,
}

impl Host<'_> {
    fn say(&self, line: &str) {
        progress(self.json, &format!("{}: {}", self.destination, clean(line)));
    }

    /// The script runs in `sh`, whatever the user's shell is.
    fn command(&self, terminal_flag: &str, script: &str) -> Command {
        let mut ssh = Command::new("ssh");
        ssh.args([terminal_flag, "-o", "ConnectTimeout=30", "-o", "ServerAliveInterval=15", "--", self.destination]);
        ssh.arg(format!("sh -c {}", quote(script)));
        ssh
    }

    /// What a script prints after [`ANSWER`]. Banners and login scripts print other lines.
    fn ask(&self, script: &str, input: &[u8]) -> Result<String, Failure> {
        let mut answer = None;
        self.run(script, input, |line| answer = line.split_once(ANSWER).map(|it| it.1.to_owned()).or(answer.take()))?;
        answer.ok_or_else(|| refusal("it did not run the command", "check that the user has a shell there"))
    }

    /// Passes on each line of output, except skep's error and its hint, which become the failure.
    fn run(&self, script: &str, input: &[u8], mut on_line: impl FnMut(&str)) -> Result<(), Failure> {
        let (output, writer) = io::pipe().map_err(no_ssh)?;
        let errors = writer.try_clone().map_err(no_ssh)?;
        let spawned = self.command("-T", script).stdin(Stdio::piped()).stdout(writer).stderr(errors).spawn();
        let mut ssh = spawned.map_err(no_ssh)?;
        let (stdin, mut last, mut error, mut hint) = (ssh.stdin.take(), String::new(), None, String::new());
        std::thread::scope(|scope| {
            // If the other end stops reading, its exit code and its output say why.
            scope.spawn(move || stdin.map(|mut stdin| stdin.write_all(input)));
            for line in BufReader::new(output).split(b'\n').map_while(Result::ok) {
                String::from_utf8_lossy(&line).trim().clone_into(&mut last);
                match last.split_once(": ") {
                    Some(("skep", why)) if !why.starts_with("warning: ") => error = Some(why.to_owned()),
                    Some(("hint", text)) => text.clone_into(&mut hint),
                    _ => on_line(&last),
                }
            }
        });
        self.outcome(ssh.wait().map_err(no_ssh)?.code(), error.unwrap_or(last), hint)
    }

    /// By the exit code of ssh, which is that of the script if it has run.
    fn outcome(&self, code: Option<i32>, why: String, hint: String) -> Result<(), Failure> {
        match code {
            Some(0) => Ok(()),
            Some(SSH_FAILED) => Err(Failure::refused(Code::Unavailable, why).with_hint(format!(
                "`ssh {}` must work for this user; under sudo, `sudo --preserve-env=SSH_AUTH_SOCK` keeps your agent",
                self.destination
            ))),
            Some(2 | 3) => Err(refusal(why, hint)),
            Some(4) => Err(Failure::refused(Code::Unavailable, why).with_hint(hint)),
            _ => Err(Failure::internal(why).with_hint(hint)),
        }
    }
}

/// A script that has the directory of [`COPY`] in `$dir`, and deletes it afterwards.
fn in_directory(dir: &str, command: &str) -> String {
    let clean_up = r#"trap 'rm -f "$dir/skep" "$dir/token"; rmdir "$dir"' EXIT; trap 'exit 1' HUP INT"#;
    format!("dir={}; {clean_up}; {command}", quote(dir))
}

fn quote(word: &str) -> String {
    shlex::Quoter::new().allow_nul(true).quote(word).expect("only NUL is ever refused").into_owned()
}

fn no_ssh(error: io::Error) -> Failure {
    Failure::internal(format!("cannot run ssh: {error}")).with_hint("install the package openssh-client")
}

/// By `e_machine` in the ELF header (elf(5)).
fn processor_of(binary: &[u8]) -> Option<&'static [&'static str]> {
    let &[0x7f, b'E', b'L', b'F', _, order, .., first, second] = binary.first_chunk::<20>()? else { return None };
    Some(match u16::from_le_bytes(if order == libc::ELFDATA2LSB { [first, second] } else { [second, first] }) {
        libc::EM_X86_64 => &["x86_64"],
        libc::EM_386 => &["i686", "x86_64"],
        libc::EM_AARCH64 => &["aarch64"],
        // Raspberry Pi OS runs 32-bit programs on a 64-bit kernel.
        libc::EM_ARM => &["arm", "aarch64"],
        libc::EM_RISCV => &["riscv"],
        libc::EM_PPC64 => &["ppc64"],
        libc::EM_S390 => &["s390"],
        _ => return None,
    })
}

const ANSWER: &str = "skep-answer ";
const PROBE: &str = "init=other; [ -d /run/systemd/system ] && init=systemd; access=none; \
    if [ $(id -u) = 0 ]; then access=root; elif sudo -n true 2>/dev/null; then access=sudo; \
    elif command -v sudo >/dev/null; then access=password; fi; echo skep-answer $(uname -sm) $init $access";
/// Into the home directory, because `/tmp` often forbids programs. It also shows that the binary runs there.
const COPY: &str = "dir=$(mktemp -d \"$HOME/.skep-add.XXXXXX\") || exit; \
    cat >\"$dir/skep\" && chmod 700 \"$dir/skep\" && \"$dir/skep\" --version && echo \"skep-answer $dir\" || \
    { rm -f \"$dir/skep\"; rmdir \"$dir\"; exit 1; }";
const SSH_FAILED: i32 = 255;
const TOKEN_TTL_MS: u64 = 15 * 60_000;
/// Above a binary with debug information.
const MAX_BINARY_BYTES: usize = 1 << 30;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_needs_the_binarys_processor_systemd_and_root() {
        let header = [b"\x7fELF\x02\x01".as_slice(), &[0; 12], &[183, 0]].concat();
        let processor = processor_of(&header).unwrap_or_default();
        let job = Job { binary: header, processor, flags: String::new(), role: Role::Worker };
        let check = |answer| job.check(answer).map_err(|failure| failure.message);
        assert_eq!(check("Linux aarch64 systemd sudo"), Ok(Access::Sudo));
        let other = check("Linux armv7l systemd root");
        assert_eq!(other, Err("its processor is armv7l, and the binary is for aarch64".to_owned()));
        assert!(check("Linux aarch64 other root").is_err() && check("Linux aarch64 systemd none").is_err());
        assert_eq!(processor_of(b"#!/bin/sh\nexec skep \"$@\"\n"), None);
    }

    #[test]
    fn a_destination_may_have_a_port_and_is_never_an_option() {
        assert_eq!(destination("op@host:2222").as_deref(), Ok("ssh://op@host:2222"));
        assert_eq!(destination("op@fd00::7").as_deref(), Ok("op@fd00::7"));
        assert!(destination("-v").is_err() && destination("a b").is_err());
    }
}
