//! Runs `ip`, `bridge` and `nft`, and enters network namespaces.
//!
//! A network namespace belongs to a thread, and programs inherit it. Inside [`in_namespace`] every function here therefore
//! acts on that namespace.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Seek as _, Write as _};
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::AsFd as _;
use std::path::Path;
use std::process::Command;

use rustix::fs::MemfdFlags;
use rustix::thread::{CapabilitySet, LinkNameSpaceType};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::names::NAMESPACE_DIR;
use super::plan::FLOOD_MAC;
use crate::worker::linux::programs::find;

/// A link, as `ip -json` shows it.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Link {
    pub ifindex: u32,
    /// The index of its other end, if that is in another namespace.
    pub link_index: u32,
    pub ifname: String,
    pub ifalias: String,
    pub master: String,
    pub mtu: u32,
    pub addr_info: Vec<LinkAddress>,
    pub linkinfo: LinkInfo,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct LinkInfo {
    pub info_kind: String,
}

#[derive(Clone, Debug, Deserialize)]
pub struct LinkAddress {
    pub local: Option<IpAddr>,
}

impl Link {
    pub fn has_address(&self, address: IpAddr) -> bool {
        self.addr_info.iter().any(|info| info.local == Some(address))
    }
}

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

/// `table` includes its family.
pub fn has_chain(table: &str, chain: &str) -> bool {
    run("nft", &[&format!("list chain {table} {chain}")], "").is_ok_and(|rules| rules.contains("drop"))
}

/// Whether the kernel has loaded `br_netfilter`.
pub fn has_bridge_filter() -> bool {
    Path::new("/proc/sys/net/bridge").exists()
}

pub fn links() -> Result<Vec<Link>, String> {
    query("ip", &["-json", "-details", "address", "show"])
}

pub fn addresses(link: &str) -> Result<BTreeSet<Ipv4Addr>, String> {
    let links: Vec<Link> = query("ip", &["-json", "address", "show", "dev", link])?;
    let addresses = links.into_iter().flat_map(|link| link.addr_info).filter_map(|info| match info.local? {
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

/// Returns the standard output. The input is a file, so that neither side can block on a pipe.
pub fn run(program: &str, args: &[&str], input: &str) -> Result<String, String> {
    let start = || {
        let mut file = File::from(rustix::fs::memfd_create("script", MemfdFlags::CLOEXEC)?);
        file.write_all(input.as_bytes())?;
        file.rewind()?;
        Command::new(find(program)?).args(args).env_clear().stdin(file).output()
    };
    let output = start().map_err(|error| format!("cannot run `{program}`: {error}"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    Err(explain(program, input, &String::from_utf8_lossy(&output.stderr)))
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
