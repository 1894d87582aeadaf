//! Drives lego, which gets a certificate with the challenge DNS-01 (RFC 8555 section 8.4).
//!
//! One run of lego is one whole order. lego uses the swarm's registered account, so it needs no binding of its own. It
//! gets a signing request, and so never sees the certificate's key.
//!
//! What callers may rely on:
//!
//! - Credentials reach lego only in its environment and in files in memory, and are removed from what lego prints.
//! - lego ends at its deadline, when the caller says so, and when the daemon dies. It may then leave a TXT record.
//!
//! Not here: which hosts need DNS-01, and when a failed order is repeated (`machine`, `backoff`).

mod failure;
mod program;
mod render;
mod workspace;

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions};

use self::program::Lego;
pub use self::program::LegoWatch;
use self::workspace::Workspace;
use super::jobs::{DnsOrder, JobFailure};
use skep_base::outbound::proxy::Proxies;
use skep_base::pki::site;
use skep_base::sys::confined;
use skep_base::sys::error::describe;
use skep_base::sys::time::{monotonic, wall_ms};
use skep_base::types::Timestamp;
use skep_base::types::duration::short_duration;
use skep_base::types::object::Sensitive;
use skep_base::types::workload::https::certificate::{Certificate, OrderCause, Source};

/// Gets a certificate. This blocks for as long as lego runs, or until `must_stop` returns true.
pub fn obtain(order: &DnsOrder, proxies: &Proxies, must_stop: &dyn Fn() -> bool) -> Result<Certificate, JobFailure> {
    let lego = Lego::find(&order.settings)
        .map_err(|why| JobFailure::new(OrderCause::LegoUnfit, format!("on the leader, {why}")))?;
    let private_key = site::generate_key();
    let request = site::signing_request(&private_key, &order.host)?;
    let input = render::input(&lego, order, &request, proxies)?;

    let cannot_run =
        |error: io::Error| JobFailure::new(OrderCause::LegoUnfit, format!("cannot run lego: {}", describe(&error)));
    let workspace = Workspace::create().map_err(cannot_run)?;
    let chain_file = confined::memory_file(b"").map_err(cannot_run)?;
    let limit = TIME_LIMIT + Duration::from_millis(order.settings.wait_ms.unwrap_or(0));
    let (command, files) = workspace.prepare(&lego.path, &input, &chain_file).map_err(cannot_run)?;
    let ended = run(command, files, limit, must_stop).map_err(cannot_run)?;

    // A certificate is taken however lego has ended, because an authority limits how many it issues.
    let chain = read_end(&chain_file).map_err(cannot_run)?;
    if !chain.is_empty() {
        return accept(&chain, &private_key, order);
    }
    let mut failure = failure::classify(&ended.output, &order.acme_url, &input.secrets());
    if ended.was_killed && !failure::waits_for_rate_limit(&ended.output) {
        let limit = short_duration(limit.as_secs() * 1000);
        let detail = format!("lego has not finished in {limit}; {}", failure.detail);
        failure = JobFailure::new(OrderCause::DnsProvider, detail);
    }
    Err(failure)
}

/// Checks lego's chain against the host and the key, and makes the certificate's record.
fn accept(chain: &str, private_key: &Sensitive, order: &DnsOrder) -> Result<Certificate, JobFailure> {
    // The leader pauses for hours, because a new order would probably end the same way and counts towards a rate limit.
    let unusable = |why: &str| JobFailure {
        retry_after_ms: Some(UNUSABLE_PAUSE_MS),
        ..JobFailure::new(OrderCause::Other, format!("the authority's certificate is unusable: {why}"))
    };
    let certificate =
        site::from_chain(chain, private_key, Timestamp(wall_ms())).map_err(|status| unusable(&status.message))?;
    if !certificate.covers(&order.host) {
        return Err(unusable("it is for another name"));
    }
    Ok(Certificate {
        name: Certificate::managed_name(&order.host),
        hosts: vec![order.host.clone()],
        source: Source::Acme,
        acme_url: Some(order.acme_url.clone()),
        ..certificate
    })
}

/// How a run of lego has ended.
struct Ended {
    is_success: bool,
    was_killed: bool,
    /// The end of what lego has printed. It may contain credentials.
    output: String,
}

/// Returns a command for lego with an empty environment. `user` replaces the daemon's user and group.
fn command(program: &std::path::Path, user: Option<u32>) -> Command {
    let mut command = Command::new(program);
    command.env_clear().env("PATH", PATH).current_dir("/").stdin(Stdio::null());
    if let Some(user) = user {
        command.uid(user).gid(user);
    }
    command
}

/// Runs lego until it exits, `limit` has passed, `must_stop` returns true, or it sleeps after a rate limit. lego
/// inherits `files`.
fn run(mut command: Command, files: Vec<File>, limit: Duration, must_stop: &dyn Fn() -> bool) -> io::Result<Ended> {
    let output = confined::memory_file(b"")?;
    command.stdout(output.try_clone()?).stderr(output.try_clone()?);
    let deadline = monotonic() + limit;
    let mut child = confined::spawn(command, files)?;
    let mut was_killed = false;
    let mut printed_bytes = 0;
    let mut printed_at = monotonic();
    while !was_killed && !has_exited(&child) {
        std::thread::sleep(POLL);
        let length = output.metadata().map_or(printed_bytes, |metadata| metadata.len());
        if length != printed_bytes {
            printed_bytes = length;
            printed_at = monotonic();
        }
        // A lego that sleeps would hide the rate limit, and keep all other orders waiting.
        let is_silent = monotonic().since(printed_at) > LONGEST_RATE_LIMIT_WAIT;
        let is_limited = is_silent && read_end(&output).is_ok_and(|text| failure::waits_for_rate_limit(&text));
        was_killed = is_limited || printed_bytes > MAX_OUTPUT_BYTES || monotonic() >= deadline || must_stop();
    }
    // The whole group is killed, because the provider `exec` starts programs. lego has not been reaped yet, so no other
    // process can have its number.
    let _ = rustix::process::kill_process_group(Pid::from_child(&child), Signal::KILL);
    let is_success = child.wait()?.success();
    Ok(Ended { is_success, was_killed, output: read_end(&output)? })
}

/// Whether the child has exited. The child is not reaped.
fn has_exited(child: &Child) -> bool {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    !matches!(rustix::process::waitid(WaitId::Pid(Pid::from_child(child)), options), Ok(None))
}

/// Reads the last [`READ_BYTES`] of a file.
fn read_end(file: &File) -> io::Result<String> {
    let length = file.metadata()?.len();
    let start = length.saturating_sub(READ_BYTES);
    let mut bytes = vec![0; (length - start) as usize];
    file.read_exact_at(&mut bytes, start)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// How long an order may take, in addition to `--dns-wait`.
const TIME_LIMIT: Duration = Duration::from_secs(30 * 60);
/// How long lego may wait out a rate limit by itself. A limit of requests per second is over by then.
const LONGEST_RATE_LIMIT_WAIT: Duration = Duration::from_secs(20);
const POLL: Duration = Duration::from_millis(50);
const MAX_OUTPUT_BYTES: u64 = 16 << 20;
const READ_BYTES: u64 = 64 << 10;
const UNUSABLE_PAUSE_MS: u64 = 6 * 3_600_000;
/// The search path for a program of the provider `exec`.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/run/current-system/sw/bin";

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn check(script: &str, limit: Duration, must_stop: bool) -> Ended {
        let mut shell = command(Path::new("/bin/sh"), None);
        shell.args(["-c", script]);
        run(shell, Vec::new(), limit, &|| must_stop).expect("a shell")
    }

    #[test]
    fn the_program_has_no_capability_and_none_of_the_daemons_variables() {
        let ended = check("grep -E 'CapEff|NoNewPrivs' /proc/self/status; echo home=$HOME.", TIME_LIMIT, false);
        assert!(ended.is_success && !ended.was_killed);
        assert_eq!(ended.output, "CapEff:\t0000000000000000\nNoNewPrivs:\t1\nhome=.\n");
    }

    #[test]
    fn the_program_is_killed_at_its_deadline_and_when_its_leader_steps_down() {
        for (limit, must_stop) in [(Duration::ZERO, false), (TIME_LIMIT, true)] {
            let ended = check("sleep 600", limit, must_stop);
            assert!(ended.was_killed && !ended.is_success);
        }
    }
}
