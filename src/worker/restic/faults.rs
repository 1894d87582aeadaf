//! Interprets restic's error messages, and removes credentials from them.
//!
//! The messages must be parsed because before 0.17 every fatal error has the exit code 1 (restic's
//! `doc/075_scripting.rst`, "Exit codes").

use regex_lite::Regex;
use serde_json::Value;

use super::render::text;
use skep_base::types::workload::backup::repository::{Location, Part};
use skep_base::types::workload::backup::{Cause, Fault};

/// Carries a fault through an [`std::io::Error`].
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.message)]
pub struct FaultError(pub Fault);

/// Something that restic says only in its error output, whatever its exit code is.
#[derive(Clone, Copy, Debug)]
pub enum Remark {
    /// Version 0.14 exits with 0 even if it cannot list any snapshot (restic's `cmd/restic/find.go`).
    NoSnapshotListed,
    /// restic skips a snapshot that it cannot load, and still exits with 0.
    SnapshotSkipped,
    AlreadyInitialized,
    FileNotRestored,
    /// Some versions only warn about a file that they could not remove, and exit with 0.
    FileNotRemoved,
    /// A request to remove a snapshot has failed. A later attempt may have succeeded.
    SnapshotNotRemoved,
    NoLock,
    ReadOnlyFileSystem,
}

impl Remark {
    /// Whether restic's standard error has this remark.
    pub fn is_in(self, errors: &str) -> bool {
        match self {
            Self::NoSnapshotListed => errors.contains("could not load snapshots"),
            Self::SnapshotSkipped => {
                errors.lines().any(|line| line.starts_with("Ignoring") || line.contains("could not load snapshot"))
            }
            Self::AlreadyInitialized => contains_any(errors, &["already initialized", "already exists"]),
            Self::FileNotRestored => errors.contains("ignoring error"),
            Self::FileNotRemoved => errors.contains("unable to remove"),
            Self::SnapshotNotRemoved => errors.contains("Remove(<snapshot/"),
            Self::NoLock => contains_any(errors, &["create lock", "already locked", "Save(<lock/"]),
            Self::ReadOnlyFileSystem => errors.contains("read-only file system"),
        }
    }
}

/// Returns why restic has failed, from its exit code and its standard error. The codes are listed in restic's
/// `doc/075_scripting.rst`.
pub fn cause(code: Option<i32>, errors: &str) -> Cause {
    match code {
        Some(10) => return Cause::NoRepository,
        Some(11) => return Cause::Locked,
        Some(12) => return Cause::WrongKey,
        _ => {}
    }

    // Several of the following tests can match the same output. The first match wins.
    let errors = errors.to_lowercase();
    let says = |phrases: &[&str]| contains_any(&errors, phrases);
    if says(&["no space left on device", "disk quota exceeded"]) {
        Cause::DiskFull
    } else if code == Some(3) && !says(&["unable to remove"]) {
        // The code 3 means that a backup could not read some files, unless it comes from a failed removal (restic's
        // changelog of 0.19.0, issue 5233).
        Cause::Incomplete
    } else if says(&["out of memory", "cannot allocate memory"]) {
        Cause::OutOfMemory
    } else if says(&["repository is already locked"]) {
        Cause::Locked
    } else if says(&["wrong password or no key found"]) {
        Cause::WrongKey
    } else if errors.lines().any(lacks_pack) {
        Cause::Damaged
    } else if lacks_config_file(&errors) {
        Cause::NoRepository
    } else if says(NO_ANSWER) || says(REFUSED) || says(&["unable to open config file", "unable to open repo"]) {
        Cause::Unreachable
    } else if says(DAMAGED) {
        Cause::Damaged
    } else if says(&["(<config/", "(<lock/"]) {
        // A request for the config file or for a lock has failed. restic makes these requests before it reads any saved
        // data (restic's `cmd/restic/lock.go`).
        Cause::Unreachable
    } else {
        Cause::Other
    }
}

/// Whether the backend has said that the repository's config file does not exist. `errors` must be in lower case.
///
/// Only this shows that a repository is missing. restic's message "Is there a repository" proves nothing, because older
/// versions print it after every failure to open a repository.
fn lacks_config_file(errors: &str) -> bool {
    for line in errors.lines() {
        let is_about_config = contains_any(line, &["unable to open config file", "stat(<config/"]);
        if is_about_config && contains_any(line, ABSENT) && !contains_any(line, NO_ANSWER) {
            return true;
        }
    }
    // Azure's answer spans several lines, so the loop above does not find it.
    errors.contains("unable to open config file")
        && contains_any(errors, &["code: blobnotfound", "code: containernotfound"])
}

fn contains_any(text: &str, phrases: &[&str]) -> bool {
    phrases.iter().any(|phrase| text.contains(phrase))
}

/// Whether restic's error output shows that it is retrying a request that will never succeed. From 0.17 on, restic
/// would keep retrying for 15 minutes (restic's changelog of 0.17.0, issue 4627).
pub fn is_hopeless(errors: &str) -> bool {
    let mut opening_retries = 0;
    for line in errors.lines().filter(|line| is_retry(line)) {
        let line = line.to_lowercase();
        let is_permanent_error = contains_any(&line, &["specified bucket does not exist", "no space left on device"]);
        let is_refused_removal = line.starts_with("remove(<snapshot/") && contains_any(&line, REFUSED);
        if is_permanent_error || is_refused_removal {
            return true;
        }
        // Before a command begins its work, restic reads the config file, and saves a lock unless it runs with
        // `--no-lock` (restic's `cmd/restic/lock.go`).
        if line.contains("(<config/") || line.starts_with("save(<lock/") {
            opening_retries += 1;
        }
    }
    opening_retries >= OPENING_RETRIES || errors.lines().any(lacks_pack)
}

/// Whether a line of restic's error output announces that it will repeat a request.
pub fn is_retry(line: &str) -> bool {
    line.contains("retrying")
}

/// Whether a line reports a missing pack file, as `restic check` does (restic's `internal/repository/checker.go`), or as
/// a failed download does. After such a line, restic 0.14 spends a minute on retries for each missing pack.
fn lacks_pack(line: &str) -> bool {
    let line = line.to_lowercase();
    let is_missing_in_check = line.starts_with("pack ") && line.ends_with(": does not exist");
    let is_missing_in_download =
        line.starts_with("load(<data/") && contains_any(&line, ABSENT) && !contains_any(&line, NO_ANSWER);
    is_missing_in_check || is_missing_in_download
}

/// Whether all errors of an incomplete backup are about files that were deleted during the backup. `errors` is restic's
/// standard error. `is_gone(path)` must return whether the file no longer exists.
pub fn has_only_vanished(errors: &str, is_gone: impl Fn(&str) -> bool) -> bool {
    let messages = errors.lines().filter_map(|line| serde_json::from_slice::<Value>(line.as_bytes()).ok());
    let failures: Vec<_> = messages.filter(|message| message["message_type"] == "error").collect();
    !failures.is_empty() && failures.iter().all(|failure| is_about_deleted_file(failure, &is_gone))
}

/// Whether one of restic's JSON error messages is about a file that has been deleted. `is_gone(path)` must return
/// whether the file no longer exists.
fn is_about_deleted_file(failure: &Value, is_gone: impl Fn(&str) -> bool) -> bool {
    // Before 0.17.1, restic reports the error as a number at most. Later versions report it as text (restic's
    // `internal/ui/backup/json.go`).
    let error = &failure["error"];
    let error_text = error["message"].as_str().unwrap_or_default();
    if error["Err"] == libc::ENOENT || error_text.ends_with("no such file or directory") {
        return true;
    }

    let Some(path) = failure["item"].as_str() else { return false };
    // Do not look for a file whose name is not UTF-8. restic has altered the name in its JSON, so the file would always
    // seem to be gone.
    let is_name_altered = path.contains(char::REPLACEMENT_CHARACTER);
    !is_name_altered && is_gone(path)
}

/// Returns a fault with a message and a hint for people. The message quotes restic's `errors` without credentials.
pub fn explain(cause: Cause, errors: &str, location: &Location, part: &Part) -> Fault {
    let place = format!("the repository {part} at {}", location.shown);
    let said = scrub(&gist(errors), location);
    // The first arm that matches wins. An arm with `_ if` recognizes a known message of restic, whatever its cause.
    let (message, hint) = match cause {
        Cause::NoRepository => (format!("{place} does not exist"), None),
        Cause::WrongKey => (
            format!("the key does not open {place}"),
            Some("use the key file that these backups were made with, or another address"),
        ),
        Cause::Locked => (
            format!("{place} is locked: {said}"),
            Some(
                "the lock ends with its restic; skep removes a dead one's after 30 minutes at the latest, and `restic unlock` on its machine at once; \
                 if that machine is off for good, run `restic unlock --remove-all` (docs/reference/volumes.md, \"Repositories and credentials\")",
            ),
        ),
        _ if said.contains("MakeBucket: Access Denied") => (
            format!("the bucket of {} does not exist, and the credentials may not create it", location.shown),
            Some("check the bucket's name, or create it"),
        ),
        Cause::Unreachable if said.contains("BucketExists: Access Denied") => (
            format!("cannot create {place}: {said}"),
            Some("allow s3:ListBucket on the whole bucket, or use restic 0.15 or later"),
        ),
        _ if location.address.0.starts_with(b"rest:") && said.contains("create repo") && said.contains("404") => (
            format!("cannot create {place}: {said}"),
            Some("rest-server allows two levels of directories, and skep adds one: use rest:https://HOST/USER"),
        ),
        Cause::Unreachable if said.contains("Host key verification failed") => (
            format!("cannot reach {place}: {said}"),
            Some("connect once with ssh, as the user that skep runs as, and accept the host's key"),
        ),
        Cause::Unreachable => (
            format!("cannot use {place}: {said}"),
            Some("check the address, the credentials, and the way from this machine"),
        ),
        Cause::Incomplete => (format!("restic could not read all files: {said}"), None),
        Cause::DiskFull => (format!("a disk is full: {said}"), Some("free some space on the node or the repository")),
        Cause::OutOfMemory => (
            "restic has run out of memory".to_owned(),
            Some("raise the memory limit with `skep backup enable`, or give the node more memory"),
        ),
        Cause::Damaged if said.contains("config or key") => (
            format!("{place} is damaged: {said}"),
            Some(
                "its creation may have been interrupted, or two swarms have created it at once; move its directory away, and \
                 the next backup makes a new one",
            ),
        ),
        Cause::Damaged => (
            format!("{place} is damaged: {said}"),
            Some(
                "if `skep backup check` confirms it and the node's data is sound, move that repository's directory away, and \
                 run `skep backup now` and `skep backup check`; else try an earlier backup, or repair it with restic",
            ),
        ),
        _ if said.contains("already contains keys") => (
            format!("the creation of {place} was interrupted"),
            Some("move its directory away, and the next backup makes a new one"),
        ),
        _ => (format!("restic has failed on {place}: {said}"), None),
    };
    Fault { cause, message, hint: hint.map(str::to_owned), part: None }
}

/// Shortens restic's standard error to its first and its last meaningful line.
fn gist(errors: &str) -> String {
    let plain_lines: Vec<String> = errors.lines().map(plain_line).collect();
    // A JSON message may contain line breaks, so the plain text is split into lines again.
    let plain_text = plain_lines.join("\n");

    let mut reasons = Vec::new();
    for line in plain_text.lines().map(str::trim) {
        // Cut the text off at restic's question, which is followed by the address, or at a Go stack trace.
        let is_stack_trace = line.starts_with("github.com/") || line.starts_with("goroutine ");
        if line.starts_with("Is there a repository") || is_stack_trace {
            break;
        }
        if !line.is_empty() && !contains_any(line, NOISE) {
            reasons.push(without_prefix(line));
        }
    }

    match reasons.as_slice() {
        [] => "it has given no reason".to_owned(),
        // Leave out the first line if the last line repeats it.
        [first, .., last] if !last.contains(*first) => format!("{first}; {last}"),
        [.., last] => (*last).to_owned(),
    }
}

/// Returns only the reason in a line of restic's standard error, without `… retrying after 1s: ` or `Fatal: `.
fn without_prefix(line: &str) -> &str {
    let mut reason = line;
    if let Some((_, delay_and_reason)) = line.split_once("retrying after ")
        && let Some((_delay, retry_reason)) = delay_and_reason.split_once(": ")
    {
        reason = retry_reason;
    }
    reason.trim_start_matches("Fatal: ")
}

/// Returns a line of restic's standard error as plain text. A line in JSON becomes `ITEM: MESSAGE`.
fn plain_line(line: &str) -> String {
    let Ok(json) = serde_json::from_slice::<Value>(line.as_bytes()) else { return line.to_owned() };
    let item = json["item"].as_str().unwrap_or_default();
    let Some(message) = error_text(&json) else { return item.to_owned() };
    let needs_item = !item.is_empty() && !message.contains(item);
    if needs_item { format!("{item}: {message}") } else { message }
}

/// Returns the text of one of restic's JSON messages. If it has only an error number, returns that number's text.
fn error_text(json: &Value) -> Option<String> {
    if let Some(message) = json["message"].as_str() {
        return Some(message.to_owned());
    }
    if let Some(message) = json["error"]["message"].as_str() {
        return Some(message.to_owned());
    }
    let number = json["error"]["Err"].as_i64()?;
    let errno = i32::try_from(number).ok()?;
    Some(std::io::Error::from_raw_os_error(errno).to_string())
}

/// Removes credentials from a message: the logins and query strings of URLs, and the values of the user's variables.
/// Also turns the message into a single line of limited length.
pub fn scrub(message: &str, location: &Location) -> String {
    let mut message = message.to_owned();

    // Replace an address that may hold credentials with its public form. restic quotes an address with or without its
    // scheme, so both forms are replaced.
    let address = text(&location.address);
    if address.contains(['@', '=']) {
        let secret_address = address.as_str();
        let public_address = location.shown.as_str();
        let forms =
            [(secret_address, public_address), (without_scheme(secret_address), without_scheme(public_address))];
        for (secret, public) in forms {
            message = message.replace(secret.trim_end_matches('/'), public.trim_end_matches('/'));
        }
    }

    // Hide the values of the user's variables.
    for (name, value) in &location.environment {
        let is_public = contains_any(name, &["REGION", "NO_PROXY", "HOME", "SSL_CERT"]);
        let value = text(value);
        if !is_public && value.len() >= SHORTEST_SECRET {
            message = message.replace(&value, "***");
        }
    }

    // Remove the login and the query from every URL.
    let url_login = Regex::new(r#"://[^\s"/]*@"#).expect("it is valid");
    message = url_login.replace_all(&message, "://").into_owned();
    let url_with_query = Regex::new(r#"(://[^\s"?]*)\?[^\s"]*"#).expect("it is valid");
    message = url_with_query.replace_all(&message, "$1").into_owned();

    message.chars().map(|c| if c.is_control() { ' ' } else { c }).take(LONGEST_MESSAGE).collect()
}

/// Returns an address without its first colon and the scheme before that colon.
fn without_scheme(address: &str) -> &str {
    address.split_once(':').map_or(address, |(_scheme, rest)| rest)
}

/// Phrases with which a backend says that a file does not exist.
const ABSENT: &[&str] = &["no such file or directory", "does not exist", "doesn't exist", "object not found", ": 404"];
/// Phrases that show that a request has not reached the storage, because the connection or the login has failed.
const NO_ANSWER: &[&str] = &[
    "dial tcp",
    "dial unix",
    "connection refused",
    "connection reset",
    "i/o timeout",
    "no such host",
    "tls handshake",
    "x509:",
    "unable to start the sftp session",
    "ssh command exited",
    "access key id",
];
/// Phrases with which a backend refuses a request.
const REFUSED: &[&str] = &[
    "access denied",
    "forbidden",
    "unauthorized",
    "(401)",
    "(403)",
    "signature we calculated",
    "permission denied",
    "operation not permitted",
    "read-only file system",
];
const DAMAGED: &[&str] = &[
    "repository contains errors",
    "is damaged",
    "ciphertext verification failed",
    "not found in repository",
    "unknown blob",
    "wrong data returned",
    "invalid data returned",
    "returned invalid hash",
    "file is too short",
];
/// Phrases of lines that say nothing about the cause of a failure.
const NOISE: &[&str] = &["signal interrupt received", "context canceled", "the `unlock` command", "storage ID"];
/// The number of restic's retries after which skep gives up opening a repository. This many retries take a few seconds.
const OPENING_RETRIES: usize = 4;
/// The minimum length of a variable's value for `scrub` to remove it from messages. Shorter values would also match
/// ordinary words.
const SHORTEST_SECRET: usize = 6;
const LONGEST_MESSAGE: usize = 600;
