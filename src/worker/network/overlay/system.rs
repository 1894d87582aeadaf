//! Runs `ip`, `bridge` and `nft`, and enters network namespaces.
//!
//! A network namespace belongs to a thread, and programs inherit it. Inside [`in_namespace`] every function here therefore
//! acts on that namespace.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, Write as _};
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::AsFd as _;
use std::path::Path;
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::fs::MemfdFlags;
use rustix::process::{Pid, PidfdFlags};
use rustix::thread::{CapabilitySet, LinkNameSpaceType};
use serde::Deserialize;
use serde::de::DeserializeOwned;

pub use super::links::{Link, links};
use super::names::NAMESPACE_DIR;
use super::plan::FLOOD_MAC;
use crate::base::sys::netlink::{Netlink, text_attribute};
use crate::worker::linux::programs::find;

/// Says what this process lacks to build overlays.
pub fn check_requirements() -> Result<(), String> {
    let needed = CapabilitySet::NET_ADMIN | CapabilitySet::SYS_ADMIN;
    if !rustix::thread::capabilities(None).is_ok_and(|sets| sets.effective.contains(needed)) {
        return Err("overlay networks need root: the node's shim lacks CAP_NET_ADMIN or CAP_SYS_ADMIN".to_owned());
    }
    for (program, package) in [("ip", "iproute2"), ("bridge", "iproute2"), ("nft", "nftables")] {
        find(program).map_err(|_| format!("overlay networks need `{program}`: install {package} on the node"))?;
    }
    Ok(())
}

/// Runs `work` on a thread in the network namespace of that file. A socket stays in the namespace it was created in.
pub fn in_namespace<T: Send>(path: &Path, work: impl FnOnce() -> Result<T, String> + Send) -> Result<T, String> {
    let failed = |error: io::Error| format!("cannot enter the network namespace {}: {error}", path.display());
    let file = File::open(path).map_err(failed)?;
    let enter = || {
        let entered = rustix::thread::move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network));
        entered.map_err(|errno| failed(errno.into())).and_then(|()| work())
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("namespace".to_owned()).spawn_scoped(scope, enter);
        thread.map_err(failed)?.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// False also for the empty file that is left when a namespace's mount is gone.
pub fn is_namespace(path: &Path) -> bool {
    rustix::fs::statfs(path).is_ok_and(|filesystem| filesystem.f_type == NSFS_MAGIC)
}

pub fn namespaces() -> Vec<String> {
    let entries = fs::read_dir(NAMESPACE_DIR).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
}

/// Writes files below `/proc/sys/net`. A missing file belongs to a feature that the kernel does not have loaded.
pub fn set_sysctls(settings: &[(&str, &str)]) -> Result<(), String> {
    settings.iter().try_for_each(|(name, value)| match fs::write(Path::new("/proc/sys/net").join(name), value) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(format!("cannot set net/{name}: {error}")),
        _ => Ok(()),
    })
}

pub fn ip(script: &str) -> Result<(), String> {
    run_script("ip", &["-batch", "-"], script)
}

pub fn bridge(script: &str) -> Result<(), String> {
    run_script("bridge", &["-batch", "-"], script)
}

/// Runs a script as one transaction.
pub fn nft(script: &str) -> Result<(), String> {
    run_script("nft", &["-f", "-"], script)
}

/// Runs all lines of a script for `ip` or `bridge` that deletes things which may not exist.
pub fn attempt(program: &str, script: &str) {
    let _ = run_script(program, &["-force", "-batch", "-"], script);
}

/// Whether a chain exists and has a rule. `table` includes its family, `ip` or `inet`. It starts no program.
pub fn has_chain(table: &str, chain: &str) -> bool {
    let Some((family, table)) = table.split_once(' ') else { return false };
    let family = if family == "ip" { libc::NFPROTO_IPV4 } else { libc::NFPROTO_INET } as u8;
    let request =
        [vec![family, 0, 0, 0], text_attribute(RULE_TABLE, table), text_attribute(RULE_CHAIN, chain)].concat();
    let rules = Netlink::netfilter().and_then(|socket| socket.dump(GET_RULES, &request, |_| Some(())));
    rules.is_ok_and(|rules| !rules.is_empty())
}

/// Whether the kernel has loaded `br_netfilter`.
pub fn has_bridge_filter() -> bool {
    Path::new("/proc/sys/net/bridge").exists()
}

pub fn addresses(link: &str) -> Result<BTreeSet<Ipv4Addr>, String> {
    let found = links()?.into_iter().find(|it| it.ifname == link).ok_or_else(|| format!("the link {link} is gone"))?;
    let addresses = found.addresses.into_iter().filter_map(|address| match address {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    });
    Ok(addresses.collect())
}

/// The hosts that a VXLAN device floods to.
pub fn peers(vxlan: &str) -> Result<BTreeSet<IpAddr>, String> {
    #[derive(Deserialize)]
    struct Entry {
        mac: String,
        dst: Option<IpAddr>,
    }
    let entries: Vec<Entry> = query("bridge", &["-json", "fdb", "show", "dev", vxlan])?;
    Ok(entries.into_iter().filter(|entry| entry.mac == FLOOD_MAC).filter_map(|entry| entry.dst).collect())
}

fn query<T: DeserializeOwned>(program: &str, args: &[&str]) -> Result<T, String> {
    serde_json::from_str(&run(program, args, "")?)
        .map_err(|error| format!("cannot read the output of `{program} {}`: {error}", args.join(" ")))
}

fn run_script(program: &str, args: &[&str], script: &str) -> Result<(), String> {
    if script.is_empty() { Ok(()) } else { run(program, args, script).map(drop) }
}

/// Returns the standard output.
pub fn run(program: &str, args: &[&str], input: &str) -> Result<String, String> {
    run_within(program, args, input, PATIENCE)
}

/// Kills the program after `patience`. Its input and output are files, so that neither side can block on a pipe.
pub fn run_within(program: &str, args: &[&str], input: &str, patience: Duration) -> Result<String, String> {
    let file = || io::Result::Ok(File::from(rustix::fs::memfd_create("script", MemfdFlags::CLOEXEC)?));
    let read = |mut file: File| {
        let mut bytes = Vec::new();
        file.rewind().and_then(|()| file.read_to_end(&mut bytes)).map(|_| String::from_utf8_lossy(&bytes).into_owned())
    };
    let run = || {
        let (mut stdin, stdout, stderr) = (file()?, file()?, file()?);
        stdin.write_all(input.as_bytes())?;
        stdin.rewind()?;
        let mut command = Command::new(find(program)?);
        command.args(args).env_clear().stdin(stdin).stdout(stdout.try_clone()?).stderr(stderr.try_clone()?);
        io::Result::Ok(match wait(command.spawn()?, patience)?.success() {
            true => Ok(read(stdout)?),
            false => Err(explain(program, input, &read(stderr)?)),
        })
    };
    run().map_err(|error| format!("cannot run `{program}`: {error}"))?
}

/// Before Linux 5.3 there is no descriptor to wait on, and so no deadline.
fn wait(mut child: Child, patience: Duration) -> io::Result<ExitStatus> {
    if let Ok(process) = rustix::process::pidfd_open(Pid::from_child(&child), PidfdFlags::empty()) {
        let timeout = Timespec::try_from(patience).ok();
        let poll = || rustix::event::poll(&mut [PollFd::new(&process, PollFlags::IN)], timeout.as_ref());
        if rustix::io::retry_on_intr(poll) == Ok(0) {
            child.kill().and_then(|()| child.wait())?;
            return Err(io::Error::other(format!("it has not ended within {patience:?}")));
        }
    }
    child.wait()
}

/// Names the line that failed: `ip` and `bridge` give its number, and `nft` quotes it.
pub(super) fn explain(program: &str, script: &str, stderr: &str) -> String {
    let mut lines = stderr.lines();
    let cause = lines.next().unwrap_or("it was killed");
    let cause = cause.split_once("Error: ").map_or(cause, |(_, cause)| cause).trim_end_matches('.');
    let number = stderr.lines().find_map(|line| line.strip_prefix("Command failed -:")?.parse::<usize>().ok());
    match number.map_or_else(|| lines.next(), |number| script.lines().nth(number.saturating_sub(1))) {
        Some(line) => format!("`{program} {line}` failed: {cause}"),
        None => format!("`{program}` failed: {cause}"),
    }
}

const NSFS_MAGIC: rustix::fs::FsWord = 0x6e73_6673;
const PATIENCE: Duration = Duration::from_secs(60);
/// `NFT_MSG_GETRULE` of the subsystem nftables, and its attributes, from `nf_tables.h`.
const GET_RULES: u16 = 0xa07;
const RULE_TABLE: u16 = 1;
const RULE_CHAIN: u16 = 2;
