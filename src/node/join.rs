//! Joins a swarm: gets a certificate with a token, then Raft membership with the certificate.
//!
//! Both steps are idempotent, so a node repeats them after a crash. The id of the certificate request is saved before
//! the request is sent, and a repeated join returns the same Raft id.

use std::time::Duration;

use super::common::startup_server::Progress;
use super::common::{StartError, StartFailure};
use super::datadir::keys::Keys;
use super::datadir::{DataDir, NodeFile};
use skep_base::pki::keyfile::Lock;
use skep_base::pki::seal::DataKey;
use skep_base::pki::{self, JoinToken, KeyFile, NodeIdentity, Trust, UnlockKey};
use skep_base::sys::backoff::Backoff;
use skep_base::sys::entropy::{Entropy, OsEntropy};
use skep_base::sys::time::{Instant, monotonic, wall_ms};
use skep_base::types::api::{Answer, Call, FEATURE_LEVEL, Hello, IssueRequest, JoinAnswer, JoinRequest};
use skep_base::types::object::{Availability, NodeDescription, Sensitive};
use skep_base::types::{ChangeId, Code, Lineage, NodeId, Status, session};
use skep_manager::ca;
use skep_transport::client::{Client, ClientError, TlsTarget};
use skep_transport::net::requests::is_unreachable_joiner;
use skep_worker::agent::SharedIdentity;

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// The time limit for all attempts together. It restarts whenever a manager answers that the request awaits an
/// operator.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// The first pause between attempts, and the longest.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// How long to poll at the normal rate while waiting for an operator, who is most likely to act soon after the request.
const FAST_POLL_PERIOD: Duration = Duration::from_secs(600);
/// The longest pause while waiting for an operator, after [`FAST_POLL_PERIOD`].
const SLOW_POLL_PAUSE: Duration = Duration::from_secs(5);

fn what(addr: &str) -> String {
    format!("cannot join {addr}")
}

fn failed(addr: &str, status: Status) -> StartError {
    let failure = match status.code {
        Code::Unavailable | Code::DeadlineExceeded | Code::ResourceExhausted | Code::Unknown => {
            StartFailure::Unavailable
        }
        // A certificate that is invalid because of the clock is worth a retry: a machine without a clock battery starts
        // before its clock is set.
        Code::Unauthenticated if pki::blames_clocks(&status) => StartFailure::Unavailable,
        Code::Internal => StartFailure::Internal,
        _ => StartFailure::Refused,
    };
    StartError::new(failure, what(addr), status.message, status.hint)
}

/// Explains why the first contact with a manager has failed. The client's own hints are for commands that have a `--timeout`.
fn explain_unreachable(error: ClientError) -> ClientError {
    match error {
        ClientError::Unreachable(status) if matches!(status.code, Code::Unavailable | Code::DeadlineExceeded) => {
            let hint = "check that a manager listens there and that no firewall blocks the port (run \
                        `skep install --open-firewall` on it); if the manager is behind NAT, as on many clouds, run \
                        `skep install --advertise PUBLIC-ADDRESS` on it, and join that address";
            ClientError::Unreachable(status.with_hint(hint))
        }
        error => error,
    }
}

fn refused(addr: &str, error: &pki::PkiError) -> StartError {
    StartError::refused(what(addr), error, error.hint())
}

/// Decides when to retry and when to give up.
struct RetrySchedule {
    /// Whether to wait indefinitely for an operator's action, such as an approval.
    waits_for_operator: bool,
    /// When a wait for an operator switches to [`SLOW_POLL_PAUSE`].
    slow_poll_from: Instant,
    until: Instant,
    pause: Duration,
}

impl RetrySchedule {
    fn new(now: Instant, waits_for_operator: bool) -> Self {
        Self {
            waits_for_operator,
            slow_poll_from: now + FAST_POLL_PERIOD,
            until: now + RETRY_TIMEOUT,
            pause: FIRST_PAUSE,
        }
    }

    /// Returns the pause after an attempt that failed with `status`, or `None` to give up.
    fn after(&mut self, now: Instant, status: &Status) -> Option<Duration> {
        // Retry after a timeout too: the next manager may answer.
        if !(status.code.is_transient() || status.code == Code::DeadlineExceeded) || status.hopeless {
            return None;
        }
        let mut longest = LONGEST_PAUSE;
        if ca::is_waiting(status) && self.waits_for_operator {
            self.until = now + RETRY_TIMEOUT;
            if now >= self.slow_poll_from {
                longest = SLOW_POLL_PAUSE;
            }
        }
        let pause = self.pause.min(longest);
        self.pause = Backoff::new(FIRST_PAUSE, SLOW_POLL_PAUSE).after(pause);
        (now + pause <= self.until).then_some(pause)
    }
}

/// Retries a call while its errors are transient, and reports them to `progress`. With `while_waiting`, a request that
/// needs an operator's action is retried indefinitely.
fn with_retries<T>(
    addr: &str,
    what_for: &str,
    progress: &Progress,
    mut while_waiting: Option<&mut dyn FnMut(&str)>,
    mut attempt: impl FnMut(Instant) -> Result<T, ClientError>,
) -> Result<T, StartError> {
    let asking = format!("asking {addr} for {what_for}");
    progress.set_status_text(asking.clone());
    let mut retries = RetrySchedule::new(monotonic(), while_waiting.is_some());
    let mut logged = None;
    loop {
        let status = match attempt(monotonic() + ATTEMPT_TIMEOUT) {
            Ok(value) => return Ok(value),
            Err(error) => error.into_status(),
        };
        let pause = match retries.after(monotonic(), &status) {
            Some(pause) if !progress.is_cancelled() => pause,
            _ => return Err(failed(addr, status)),
        };
        if ca::is_waiting(&status) {
            if logged.as_ref() != Some(&status.message) {
                info!("joining {addr}: {} ({})", status.message, status.hint);
                logged = Some(status.message.clone());
            }
            progress.set_status_text(format!("{asking}: {} ({})", status.message, status.hint));
            if let Some(tell) = &mut while_waiting {
                tell("joining: waiting for approval");
            }
        } else {
            let level = if logged.as_ref() == Some(&status.message) { log::Level::Debug } else { log::Level::Info };
            log!(level, "joining {addr}: {status}; trying again");
            logged = Some(status.message.clone());
            progress.set_status_text(format!("{asking}, without success so far: {}", status.message));
        }
        if !progress.sleep(pause) {
            return Err(failed(addr, status));
        }
    }
}

fn target(
    addr: &str,
    identity: Option<&NodeIdentity>,
    trust: Trust,
    hello: Option<Hello>,
) -> Result<TlsTarget, StartError> {
    let config = pki::client_config(identity, trust).map_err(|error| refused(addr, &error))?;
    Ok(TlsTarget { addr: addr.to_owned(), server_name: pki::manager_name(), config, expected: None, hello })
}

/// Gets the root and a node certificate with a token, and writes them to the directory. The token determines the role.
pub fn certificate(
    dir: &DataDir,
    file: &mut NodeFile,
    addr: &str,
    token: Option<&Sensitive>,
    description: NodeDescription,
    progress: &Progress,
    while_waiting: Option<&mut dyn FnMut(&str)>,
) -> Result<Keys, StartError> {
    let Some(token) = token else {
        let hint = "give --token-file FILE; print a token on any manager with `skep token show --role worker`, or \
                    with `--role manager`";
        return Err(StartError::refused(what(addr), "a join token is needed", hint));
    };
    let text = String::from_utf8_lossy(&token.0).trim().to_owned();
    let parsed: JoinToken = text.parse().map_err(|error: pki::TokenError| {
        let hint = error.hint();
        StartError::refused(what(addr), error, hint)
    })?;

    // The server is untrusted until its root certificate matches the digest in the token.
    let root_pem = with_retries(addr, "the swarm's root certificate", progress, None, |deadline| {
        let target = target(addr, None, Trust::Anything, None)
            .map_err(|error| ClientError::Refused(Status::new(Code::Internal, error.to_string())))?;
        let mut client = Client::tls(target, deadline.since(monotonic())).map_err(explain_unreachable)?;
        match client.call(Call::GetRoot, &(), deadline.since(monotonic())) {
            Ok(Answer::Root { root }) => Ok(root),
            // Fetching the root needs no approval. An untrusted server must not be able to keep the node waiting.
            Err(ClientError::Refused(status)) if ca::is_waiting(&status) => Err(unexpected_answer()),
            Err(error) => Err(error),
            Ok(_) => Err(unexpected_answer()),
        }
    })?;
    parsed.verify_root(&root_pem).map_err(|error| refused(addr, &error))?;

    let store = match dir.open_keys(None)? {
        Some(store) => store,
        None => {
            let key = pki::generate_key(&mut OsEntropy);
            let data_key = DataKey::generate(&mut OsEntropy);
            dir.create_keys(KeyFile::new(key, data_key))?
        }
    };
    let key = store.file().node_key;
    let csr = pki::signing_request(&key).map_err(|error| refused(addr, &error))?;
    let connect = target(addr, None, Trust::Roots(root_pem.clone()), None)?;
    // `was_taken`: the swarm has accepted the request. `may_be_taken`: it may have done so before this start.
    let mut was_taken = false;
    let mut may_be_taken = file.request.is_some();
    let mut is_old = may_be_taken;
    let (node_id, chain) = with_retries(addr, "a certificate", progress, while_waiting, |deadline| {
        let mut client = Client::tls(connect.clone(), deadline.since(monotonic()))?;
        // Poll by node id, because a busy swarm soon forgets the ids of old requests.
        if let (Some((change, _)), true) = (file.request, was_taken || may_be_taken) {
            let node_id = ca::node_of_change(change);
            match client.call(Call::CertificateStatus, &node_id, deadline.since(monotonic())) {
                Ok(Answer::Certificate { node_id, chain, .. }) => return Ok((node_id, chain)),
                Err(ClientError::Refused(status)) if status.code == Code::NotFound => {
                    may_be_taken = false;
                    if was_taken {
                        forget_request(dir, file)?;
                        let message = format!("node {node_id} was removed while it waited for approval");
                        let hint = "start it again to send a new request; `skep node approve NODE` on a manager \
                             approves it";
                        return Err(refusal(Status::new(Code::FailedPrecondition, message).with_hint(hint)));
                    }
                }
                Err(error) => {
                    was_taken |= matches!(&error, ClientError::Refused(status) if ca::is_waiting(status));
                    return Err(error);
                }
                Ok(_) => return Err(unexpected_answer()),
            }
        }
        let (change, after) = match file.request {
            Some(request) => request,
            None => {
                let request = (ChangeId(OsEntropy.next_u128()), client.hello().revision);
                file.request = Some(request);
                dir.write(file)
                    .map_err(|error| ClientError::Refused(Status::new(Code::Internal, error.to_string())))?;
                request
            }
        };
        let request = IssueRequest {
            change,
            after,
            csr: csr.clone(),
            token: Sensitive(text.clone().into_bytes()),
            role: None,
            description: description.clone(),
            availability: Availability::Active,
        };
        let answer = client.call(Call::Issue, &request, deadline.since(monotonic()));
        if let Err(ClientError::Refused(status)) = &answer
            && (session::is_forgotten(status)
                || !status.code.is_transient() && !matches!(status.code, Code::Internal | Code::DeadlineExceeded))
        {
            // Drop the saved request id. A refused id stays refused, even if the next start has another token. An id
            // that the swarm has forgotten is safe to drop too: that request created no node, or the status call above
            // would have found the node.
            forget_request(dir, file)?;
            if (status.code == Code::NotFound || session::is_forgotten(status)) && std::mem::take(&mut is_old) {
                // The request is from an earlier start, and its node has been removed since.
                let message = "the join request of an earlier start is no longer valid: sending a new one";
                return Err(refusal(Status::new(Code::Unavailable, message)));
            }
        }
        was_taken |= matches!(&answer, Err(ClientError::Refused(status)) if ca::is_waiting(status));
        match answer? {
            Answer::Certificate { node_id, chain, .. } => Ok((node_id, chain)),
            _ => Err(unexpected_answer()),
        }
    })?;
    let identity = NodeIdentity::new(&chain, key).map_err(|error| refused(addr, &error))?;
    identity.verify_at_its_time(&root_pem, wall_ms()).map_err(|error| failed(addr, error.into()))?;
    file.node_id = Some(node_id);
    file.cluster_id = Some(identity.identity().cluster_id);
    let keys = Keys { identity, root_pem, store };
    dir.write_certificate(&keys.identity, &keys.root_pem)?;
    dir.write(file)?;
    Ok(keys)
}

fn forget_request(dir: &DataDir, file: &mut NodeFile) -> Result<(), ClientError> {
    file.request = None;
    dir.write(file).map_err(|error| refusal(Status::new(Code::Internal, error.to_string())))
}

fn refusal(status: Status) -> ClientError {
    ClientError::Refused(status)
}

fn unexpected_answer() -> ClientError {
    refusal(Status::new(Code::Internal, "the manager sent an unexpected answer"))
}

/// Asks one of the managers at `addrs` to add this node to the Raft group. The node must already be listening, because
/// the leader dials back before it agrees.
///
/// `is_first` is true at a first start and false for a promotion; only a first start retries a failed dial-back.
/// `history` is the lineage that promoted the node, if any. Managers of other lineages are skipped, because they would
/// accept the node too.
pub fn membership(
    addrs: &[String],
    keys: &Keys,
    hello: &Hello,
    advertise: &str,
    is_first: bool,
    history: Option<Lineage>,
    progress: &Progress,
) -> Result<JoinAnswer, StartError> {
    let connect = |addr: &String| {
        let trust = Trust::Roots(keys.root_pem.clone());
        target(addr, Some(&keys.identity), trust, Some(hello.clone()))
    };
    let connects = addrs.iter().map(connect).collect::<Result<Vec<_>, _>>()?;
    let request = JoinRequest { advertise: advertise.to_owned(), feature_level: FEATURE_LEVEL };
    let addr = addrs.first().map_or("a manager", String::as_str);
    // Start at a random manager, so that repeated joins do not always fail on the same one.
    let mut turn = OsEntropy.next_u64() as usize % connects.len().max(1);
    with_retries(addr, "a place among the managers", progress, Some(&mut |_| ()), |deadline| {
        let Some(connect) = connects.get(turn % connects.len().max(1)) else {
            let status = Status::new(Code::FailedPrecondition, "no manager's address is known");
            return Err(ClientError::Unreachable(status));
        };
        turn += 1;
        let mut client = Client::tls(connect.clone(), deadline.since(monotonic()))?;
        let theirs = client.hello().lineage;
        if history.is_some_and(|own| theirs != own && theirs != Lineage(0)) {
            let message = format!("manager {} belongs to another history of this swarm", client.hello().node_id);
            return Err(refusal(Status::new(Code::Unavailable, message)));
        }
        let answer = client.call(Call::Join, &request, deadline.since(monotonic()));
        match answer.map_err(|error| if is_first { not_reached_yet(error) } else { error })? {
            Answer::Joined(answer) => Ok(*answer),
            // The node was already a member under another address, which the leader has now updated. Ask again.
            Answer::Done => Err(refusal(Status::new(Code::Unavailable, "its address was another one"))),
            _ => Err(unexpected_answer()),
        }
    })
    .map_err(|error| match is_unreachable_joiner(&error.why) {
        // Still unreachable after all retries, so the operator must act. The swarm forgets a node that has not joined
        // within an hour.
        true => StartError { failure: StartFailure::Refused, ..error },
        false => error,
    })
}

/// Makes the error retryable if the leader could not connect back to this node: DNS, routes or firewall rules may lag
/// behind a new machine.
fn not_reached_yet(error: ClientError) -> ClientError {
    match error {
        ClientError::Refused(status) if is_unreachable_joiner(&status.message) => {
            refusal(Status { code: Code::Unavailable, ..status })
        }
        error => error,
    }
}

/// Fetches the swarm's unlock key, so that a new manager never stores its data key in plaintext. Returns `None` if
/// autolock is off or no manager answers. The manager then takes the setting from its own store, once it has one.
pub fn lock(addrs: &[String], keys: &Keys, hello: &Hello) -> Option<Lock> {
    for addr in addrs {
        let trust = Trust::Roots(keys.root_pem.clone());
        let connect = target(addr, Some(&keys.identity), trust, Some(hello.clone())).ok()?;
        match Client::tls(connect, ATTEMPT_TIMEOUT)
            .and_then(|mut client| client.call(Call::GetUnlockKey, &(), ATTEMPT_TIMEOUT))
        {
            Ok(Answer::UnlockKey { key: Some(key), version }) => {
                let key = UnlockKey::from_bytes(&key.0)?;
                return Some(Lock { key: Some(key), version });
            }
            Ok(_) => return None,
            Err(error) => warn!("{addr} did not report whether autolock is on: {}", error.into_status()),
        }
    }
    None
}

/// Dials `--peer` addresses and learns each manager's id from its hello. Calls `found` for each manager, and `failed`
/// for each failed or rejected attempt. Retries the failed addresses until `ended` returns true.
pub fn find_peers(
    addrs: Vec<String>,
    own: &SharedIdentity,
    hello: &dyn Fn() -> Hello,
    found: impl Fn(NodeId, String),
    failed: impl Fn(Status),
    ended: impl Fn() -> bool,
) -> Result<(), StartError> {
    let mut left = addrs;
    let backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
    let mut pause = Duration::ZERO;
    while !left.is_empty() && !ended() {
        let mut silent = Vec::new();
        for addr in left {
            // Use the current certificate: it may have been renewed since the last attempt.
            let connect = own.target(&addr, wall_ms(), hello).map_err(|error| refused(&addr, &error))?;
            match Client::tls(connect, Duration::from_secs(2)) {
                Ok(client) => found(client.hello().node_id, addr),
                Err(error) => {
                    let status = error.into_status();
                    debug!("--peer {addr}: {status}");
                    failed(status);
                    silent.push(addr);
                }
            }
        }
        left = silent;
        pause = backoff.after(pause);
        std::thread::sleep(pause);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manager_that_does_not_answer_a_join_may_be_behind_nat() {
        let silence = Status::new(Code::DeadlineExceeded, "10.0.0.1:4242 did not answer in time");
        let hint = explain_unreachable(ClientError::Unreachable(silence)).into_status().hint;
        assert!(hint.contains("skep install --advertise"), "{hint}");
    }

    #[test]
    fn people_are_waited_for_as_long_as_they_take_and_machines_for_half_a_minute() {
        let at = |seconds: u64| Instant::from_nanos(seconds * 1_000_000_000);
        let approval = Status::new(Code::Unavailable, "node x waits until a person approves it");
        let signature = Status::new(Code::Unavailable, "the certificate of node x is not issued yet: no key");
        let silence = Status::new(Code::Unavailable, "no answer");
        let mut retries = RetrySchedule::new(at(0), true);
        assert_eq!(retries.after(at(0), &silence), Some(FIRST_PAUSE));
        assert_eq!(retries.after(at(29), &silence), Some(FIRST_PAUSE * 2));
        assert_eq!(retries.after(at(30), &silence), None);
        let mut retries = RetrySchedule::new(at(0), true);
        for seconds in (0..100_000).step_by(10) {
            let status = if seconds % 20 == 0 { &approval } else { &signature };
            assert!(retries.after(at(seconds), status).is_some(), "after {seconds} s");
        }
        assert_eq!(retries.after(at(100_000), &approval), Some(SLOW_POLL_PAUSE));
        // A manager that goes away meanwhile may come back.
        assert_eq!(retries.after(at(100_028), &silence), Some(LONGEST_PAUSE));
        assert_eq!(retries.after(at(100_031), &silence), None);
        assert_eq!(retries.after(at(0), &Status::new(Code::InvalidArgument, "no")), None);
        assert_eq!(retries.after(at(0), &Status { hopeless: true, ..silence }), None);
    }

    #[test]
    fn a_first_start_that_cannot_be_called_back_asks_again() {
        let check = |message: &str, pause| {
            let refused = Status::new(Code::FailedPrecondition, message);
            let status = not_reached_yet(refusal(refused)).into_status();
            assert_eq!(RetrySchedule::new(Instant::default(), true).after(Instant::default(), &status), pause);
        };
        check("the managers cannot reach the new manager at a:1: nothing answers there", Some(FIRST_PAUSE));
        check("the swarm's data has format 9", None);
    }
}
