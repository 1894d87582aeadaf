//! Sends runtime commands to HAProxy's admin socket (management guide, section 9.3, "Unix Socket commands").

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use zeroize::Zeroizing;

use super::config::{CERTIFICATE_LIST, path};
use super::table::Position;
use skep_transport::client::connect_unix;

/// A connection to HAProxy's admin socket. During a graceful stop, HAProxy accepts no new admin connections, but an
/// open connection keeps working. An open connection also keeps the stopping process from exiting.
#[derive(Debug)]
pub struct Admin(pub UnixStream);

/// The request counters of one server: the columns `scur` and `stot` of `show stat` (management guide, section 9.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Requests {
    pub open: u64,
    pub total: u64,
}

/// What HAProxy has done with a certificate.
#[derive(Debug, PartialEq, Eq)]
pub enum Loading {
    Accepted,
    /// It has given this reason.
    Refused(String),
}

impl Admin {
    /// Connects, and waits up to `timeout` for HAProxy's first answer. A new process answers only once it has loaded
    /// its configuration.
    pub fn connect(socket: &Path, timeout: Duration) -> io::Result<Self> {
        let admin = Self(connect_unix(socket, TIMEOUT)?);
        admin.0.set_write_timeout(Some(TIMEOUT))?;
        admin.0.set_read_timeout(Some(timeout))?;
        // In interactive mode the connection stays open, and each answer ends with a prompt.
        admin.ask("prompt")?;
        admin.0.set_read_timeout(Some(TIMEOUT))?;
        Ok(admin)
    }

    /// Sends one command and returns its answer. After an error, the connection must not be used again.
    pub(super) fn ask(&self, command: &str) -> io::Result<String> {
        let mut stream = &self.0;
        // The line is wiped after use, because a command may contain a private key.
        stream.write_all(Zeroizing::new([command, "\n"].concat()).as_bytes())?;

        // Read until HAProxy shows its prompt again.
        let mut answer = Vec::new();
        let mut chunk = [0; 16_384];
        while !answer.ends_with(PROMPT) {
            let chunk_length = match stream.read(&mut chunk) {
                Ok(length) => length,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(_) if answer.len() > MAX_ANSWER_BYTES => return Err(io::ErrorKind::InvalidData.into()),
                Err(error) => return Err(error),
            };
            if chunk_length == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if answer.len() > MAX_ANSWER_BYTES {
                return Err(io::ErrorKind::InvalidData.into());
            }
            answer.extend_from_slice(&chunk[..chunk_length]);
        }

        // Drop the final prompt.
        answer.truncate(answer.len() - PROMPT.len());
        let text = String::from_utf8_lossy(&answer);

        // Drop the leading `+ ` prompts. HAProxy writes one for each line of a command that has several lines.
        Ok(text.trim_start_matches(['+', ' ', '\n']).trim_end().to_owned())
    }

    /// Runs the commands in order. An answer that is empty or contains "change" means success. Any other is an error.
    pub fn run(&self, commands: &[String]) -> io::Result<()> {
        for command in commands {
            let answer = self.ask(command)?;
            if !answer.is_empty() && !answer.contains("change") {
                return Err(io::Error::other(format!("`{command}` was answered with {answer:.200?}")));
            }
        }
        Ok(())
    }

    /// Loads a certificate into a new certificate store, and serves it for `hosts` (management guide, `add ssl
    /// crt-list`).
    pub fn add_certificate(&self, store: &str, pem: &str, hosts: &str) -> io::Result<Loading> {
        // Each step is a command, with the text that HAProxy's answer contains on success.
        let create = (format!("new ssl cert {store}"), "New empty");
        let [set, commit] = set_and_commit(store, pem);
        let add_to_list = (format!("add ssl crt-list {} <<\n{store} {hosts}\n", path(CERTIFICATE_LIST)), "Success!");
        let result = self.change_store(store, [create, set, commit, add_to_list])?;

        // Leave no unused store behind.
        if result != Loading::Accepted {
            self.ask(&format!("del ssl cert {store}"))?;
        }
        Ok(result)
    }

    /// Replaces the certificate in a store. If HAProxy refuses the new one, the former certificate stays.
    pub fn replace_certificate(&self, store: &str, pem: &str) -> io::Result<Loading> {
        self.change_store(store, set_and_commit(store, pem))
    }

    /// Runs the commands in order. If a command fails, aborts the transaction.
    fn change_store<const N: usize>(&self, store: &str, steps: [StoreCommand; N]) -> io::Result<Loading> {
        // The commands are wiped after use, because one of them contains a private key.
        let steps = steps.map(|(command, success_text)| (Zeroizing::new(command), success_text));
        for (command, success_text) in steps {
            let answer = self.ask(&command)?;
            if !answer.contains(success_text) {
                self.ask(&format!("abort ssl cert {store}"))?;
                return Ok(Loading::Refused(refusal_reason(&answer, store)));
            }
        }
        Ok(Loading::Accepted)
    }

    /// Stops serving the certificate in `store`, and deletes the store.
    pub fn remove_certificate(&self, store: &str) -> io::Result<()> {
        let answer = self.ask(&format!("del ssl crt-list {} {store}", path(CERTIFICATE_LIST)))?;
        if !answer.contains("deleted in") {
            return Err(io::Error::other(format!("a certificate was not removed: {answer:.200?}")));
        }
        self.ask(&format!("del ssl cert {store}"))?;
        Ok(())
    }

    /// Returns the request counters of the servers in these backends. With more than [`MAX_SINGLE_QUERIES`] backends,
    /// the result includes the servers of all other backends too.
    pub fn requests(&self, backends: &BTreeSet<usize>) -> io::Result<BTreeMap<Position, Requests>> {
        // In `show stat PROXY TYPE SERVER`, -1 means all, and type 4 means servers (management guide, `show stat`).
        let names = if backends.len() <= MAX_SINGLE_QUERIES {
            backends.iter().map(|number| format!("b{number}")).collect()
        } else {
            vec!["-1".to_owned()]
        };
        let mut requests = BTreeMap::new();
        for name in names {
            let answer = self.ask(&format!("show stat {name} 4 -1"))?;
            requests.extend(answer.lines().filter_map(parse_stat_line));
        }
        Ok(requests)
    }

    /// Whether any client has an open request or WebSocket (management guide, `show sess`).
    pub fn has_requests(&self) -> io::Result<bool> {
        Ok(self.ask("show sess")?.contains(" fe=entry "))
    }

    /// Returns the number of open client connections.
    pub fn connections(&self) -> io::Result<u64> {
        let info = self.ask("show info")?;
        for line in info.lines() {
            if let Some(value) = line.strip_prefix("CurrConns: ")
                && let Ok(count) = value.parse()
            {
                return Ok(count);
            }
        }
        Err(io::ErrorKind::InvalidData.into())
    }
}

/// A pair of a command and the text that HAProxy's answer contains on success.
type StoreCommand = (String, &'static str);

/// Returns the commands that put a certificate into a store, in one transaction (management guide, `set ssl cert`).
fn set_and_commit(store: &str, pem: &str) -> [StoreCommand; 2] {
    let set = ["set ssl cert ", store, " <<\n", pem].concat();
    let commit = format!("commit ssl cert {store}");
    [(set, "Transaction"), (commit, "Success!")]
}

/// Turns HAProxy's answer about a refused certificate into one short line for the node's report.
fn refusal_reason(answer: &str, store: &str) -> String {
    // The store's name is removed. It differs with each attempt, and would change the report each time.
    let reason = answer.replace(&format!("Committing {store}"), "").replace(store, "certificate");
    let words: Vec<_> = reason.split_ascii_whitespace().collect();
    format!("{:.200}", words.join(" "))
}

/// Parses a line of the CSV that `show stat` prints. Returns `None` unless the line is about a server `bN/sM`.
fn parse_stat_line(line: &str) -> Option<(Position, Requests)> {
    let fields: Vec<_> = line.splitn(9, ',').collect();
    let [backend, server, _, _, open, _, _, total, _] = fields[..] else { return None };
    let backend = backend.strip_prefix('b')?.parse().ok()?;
    let slot = server.strip_prefix('s')?.parse().ok()?;
    Some(((backend, slot), Requests { open: open.parse().ok()?, total: total.parse().ok()? }))
}

/// Above this many backends, one query for all servers replaces a query for each backend.
const MAX_SINGLE_QUERIES: usize = 16;
const PROMPT: &[u8] = b"\n> ";
pub const TIMEOUT: Duration = Duration::from_secs(5);
const MAX_ANSWER_BYTES: usize = 64 << 20;
