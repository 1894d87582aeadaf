//! Looks up the names of hosts, users and groups. No other code asks the C library for one.
//!
//! glibc loads a module for each source in `nsswitch.conf`. In a static binary, a module of another glibc version crashes
//! the process. A static binary therefore reads only files and DNS itself, which glibc has built in since 2.34. It leaves
//! other sources, such as mDNS and LDAP, to the machine's `getent`, which runs only if `nsswitch.conf` names one.

#![allow(unsafe_code)]

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fs, io};

use super::child;
use super::time::{Instant, monotonic};

/// Keeps a static glibc from loading modules for any name lookup in this process. Does nothing in other builds.
pub fn load_no_modules() {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    {
        use std::ffi::{c_char, c_int};

        unsafe extern "C" {
            fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
        }
        static DONE: std::sync::Once = std::sync::Once::new();
        DONE.call_once(|| {
            let accounts = [c"passwd", c"group", c"initgroups", c"shadow", c"gshadow", c"netgroup", c"aliases"];
            let others = [c"services", c"protocols", c"networks", c"ethers", c"rpc", c"publickey"];
            let of_files = accounts.into_iter().chain(others).map(|database| (database, c"files"));
            for (database, sources) in of_files.chain([(c"hosts", c"files dns")]) {
                // SAFETY: both strings end in a zero and are static. The call also stops reloads of `nsswitch.conf`.
                unsafe { __nss_configure_lookup(database.as_ptr(), sources.as_ptr()) };
            }
        });
    }
}

/// The addresses of `HOST:PORT`. The error is `InvalidInput` if the text has another form. May block for seconds.
pub fn socket_addresses(address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = address.parse() {
        return Ok(vec![address]);
    }
    let invalid = |why| io::Error::new(io::ErrorKind::InvalidInput, why);
    let (host, port) = address.rsplit_once(':').ok_or_else(|| invalid("invalid socket address"))?;
    resolve(host, port.parse().map_err(|_| invalid("invalid port value"))?)
}

/// The addresses of a name, or of an IP address without brackets. May block for seconds.
pub fn host(name: &str) -> io::Result<Vec<IpAddr>> {
    Ok(resolve(name, 0)?.iter().map(SocketAddr::ip).collect())
}

/// A user's line in the format of `/etc/passwd`, from the sources other than that file.
pub fn other_user(name: &str) -> Option<String> {
    account("passwd", name)
}

/// The groups of a user whom [`other_user`] has found.
pub fn other_memberships(user: &str) -> Vec<u32> {
    let line = account("initgroups", user).unwrap_or_default();
    line.strip_prefix(user).unwrap_or_default().split_whitespace().filter_map(|id| id.parse().ok()).collect()
}

/// The id of a group, from any source.
pub fn group_id(name: &str) -> Option<u32> {
    let id = |line: &str| line.split(':').nth(2)?.parse().ok();
    let table = read("/etc/group").unwrap_or_default();
    let own = table.lines().find(|line| line.trim_start().split(':').next() == Some(name));
    own.map_or_else(|| id(&account("group", name)?), id)
}

fn resolve(name: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = name.parse() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    load_no_modules();
    let own = || (name, port).to_socket_addrs().map(Iterator::collect::<Vec<_>>);
    let others = || Some(addresses(&getent("ahosts", name, HOST_TIMEOUT)?, port)).filter(|found| !found.is_empty());
    // Try mDNS first for a `.local` name, because a DNS server may take seconds to reject it.
    match name.trim_end_matches('.').to_ascii_lowercase().ends_with(".local") {
        true => others().map_or_else(own, Ok),
        false => own().or_else(|error| others().ok_or(error)),
    }
}

/// Reads the output of `getent ahosts`, which has a line for each address and type of socket.
fn addresses(output: &str, port: u16) -> Vec<SocketAddr> {
    let address = |line: &str| {
        let word = line.split_whitespace().next()?;
        word.split('%').next()?.parse::<IpAddr>().ok()?;
        // Use the C library, which can parse the interface name in `fe80::1%eth0`.
        (word, port).to_socket_addrs().ok()?.next()
    };
    let mut found: Vec<_> = output.lines().filter_map(address).collect();
    found.dedup();
    found
}

/// Looks up an account with `getent`. Results are cached, because the shim asks for every task that it starts.
fn account(database: &'static str, name: &str) -> Option<String> {
    let key = (database, name.to_owned());
    if let Some((_, line)) = recent_accounts().get(&key) {
        return line.clone();
    }
    let line = getent(database, name, ACCOUNT_TIMEOUT).and_then(|output| output.lines().next().map(str::to_owned));
    recent_accounts().insert(key, (monotonic() + ACCOUNT_LIFETIME, line.clone()));
    line
}

/// Cached lookups by database and name, each with its expiry time.
type Answers = BTreeMap<(&'static str, String), (Instant, Option<String>)>;

fn recent_accounts() -> MutexGuard<'static, Answers> {
    static ANSWERS: Mutex<Answers> = Mutex::new(BTreeMap::new());
    let mut answers = ANSWERS.lock().unwrap_or_else(PoisonError::into_inner);
    answers.retain(|_, (expires, _)| monotonic() < *expires);
    answers
}

fn getent(database: &str, key: &str, timeout: Duration) -> Option<String> {
    let line = match database {
        "ahosts" => "hosts",
        "initgroups" => "group",
        other => other,
    };
    // `getent` would parse a key with a leading dash as an option, and some versions do not support `--`.
    if key.is_empty() || key.starts_with('-') || !has_other_sources(&SWITCH_FILES.into_iter().find_map(read)?, line) {
        return None;
    }
    let mut command = Command::new(PROGRAMS.into_iter().find(|path| Path::new(path).is_file())?);
    command.args([database, key]).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let output = command.spawn().and_then(|running| child::output(running, monotonic() + timeout));
    let output = output.inspect_err(|error| warn!("`getent {database} {key:.80}` has failed: {error}")).ok()?;
    Some(String::from_utf8_lossy(&output).into_owned())
}

/// Whether the text of `nsswitch.conf` gives `database` a source other than files and DNS.
fn has_other_sources(switch: &str, database: &str) -> bool {
    let lines = switch.lines().filter_map(|line| line.split('#').next()?.split_once(':'));
    let sources = lines.filter(|(name, _)| name.trim() == database).map(|(_, sources)| sources);
    // Every second part is an action, such as `[NOTFOUND=return]`.
    let mut names = sources.flat_map(|sources| sources.split(['[', ']']).step_by(2)).flat_map(str::split_whitespace);
    names.any(|name| !matches!(name, "files" | "dns"))
}

fn read(path: &str) -> Option<String> {
    Some(String::from_utf8_lossy(&fs::read(path).ok()?).into_owned())
}

/// The locations of `nsswitch.conf`. openSUSE keeps its default in the second.
const SWITCH_FILES: [&str; 2] = ["/etc/nsswitch.conf", "/usr/etc/nsswitch.conf"];
const PROGRAMS: [&str; 3] = ["/usr/bin/getent", "/bin/getent", "/run/current-system/sw/bin/getent"];
/// Longer than the 5 s that Avahi waits when a host lacks an IPv4 or IPv6 address.
const HOST_TIMEOUT: Duration = Duration::from_secs(8);
const ACCOUNT_TIMEOUT: Duration = Duration::from_secs(5);
const ACCOUNT_LIFETIME: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn getent_is_needed_only_for_sources_other_than_files_and_dns() {
        for (switch, expected) in [
            ("hosts: files mdns4_minimal [NOTFOUND=return] dns", true),
            ("  hosts :\tresolve[!UNAVAIL=return]dns\r\n", true),
            ("passwd: files systemd\nhosts: dns [ !UNAVAIL = return ] files # mdns", false),
            ("#hosts: mdns\n", false),
        ] {
            assert_eq!(has_other_sources(switch, "hosts"), expected, "{switch}");
        }
    }

    #[test]
    fn each_address_that_getent_prints_counts_once() {
        let output = "192.0.2.7  STREAM pi.local\n192.0.2.7  DGRAM\nfe80::1%1 STREAM\nnonsense\n\n";
        let found: Vec<_> = addresses(output, 80).iter().map(SocketAddr::to_string).collect();
        assert_eq!(found, ["192.0.2.7:80", "[fe80::1%1]:80"]);
    }

    #[test]
    fn an_address_needs_a_port() {
        assert_eq!(socket_addresses("[::1]:7").unwrap(), ["[::1]:7".parse().unwrap()]);
        for address in ["pi.local", "pi.local:http", "pi.local:65536"] {
            assert_eq!(socket_addresses(address).unwrap_err().kind(), io::ErrorKind::InvalidInput);
        }
    }
}
