//! Runs `ip`, `bridge` and `nft`, and enters network namespaces.
//!
//! A network namespace belongs to a thread, and programs inherit it. Inside [`in_namespace`] every function here therefore
//! acts on that namespace.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::AsFd as _;
use std::path::Path;

use rustix::thread::LinkNameSpaceType;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::programs::run;
use skep_base::sys::error::Context as _;
use skep_base::sys::netlink::{Netlink, text_attribute};
use skep_transport::links;

/// Where `ip netns` keeps namespaces.
pub const NAMESPACE_DIR: &str = "/var/run/netns";
/// Frames without a known destination go to every peer that is listed under this address.
pub const FLOOD_MAC: &str = "00:00:00:00:00:00";

/// Runs `work` on a thread in the network namespace of that file. A socket stays in the namespace it was created in.
pub fn in_namespace<T: Send>(path: &Path, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    let mut result = None;
    run_in_namespace(path, Box::new(|| result = Some(work())))?;
    result.expect("the work has run")
}

/// Not generic, so that the binary has one copy of it.
fn run_in_namespace(path: &Path, work: Box<dyn FnOnce() + Send + '_>) -> io::Result<()> {
    let failed =
        |error: io::Error| io::Error::other(format!("cannot enter the network namespace {}: {error}", path.display()));
    let file = File::open(path).map_err(failed)?;
    let enter = || {
        let entered = rustix::thread::move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network));
        entered.map_err(|errno| failed(errno.into())).map(|()| work())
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
pub fn set_sysctls(settings: &[(&str, &str)]) -> io::Result<()> {
    settings.iter().try_for_each(|(name, value)| match fs::write(Path::new("/proc/sys/net").join(name), value) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => bail!("cannot set net/{name}: {error}"),
        _ => Ok(()),
    })
}

pub fn ip(script: &str) -> io::Result<()> {
    run_script("ip", &["-batch", "-"], script)
}

pub fn bridge(script: &str) -> io::Result<()> {
    run_script("bridge", &["-batch", "-"], script)
}

/// Runs a script as one transaction.
pub fn nft(script: &str) -> io::Result<()> {
    run_script("nft", &["-f", "-"], script)
}

/// Runs all lines of a script for `ip` or `bridge` that deletes things which may not exist.
pub fn attempt(program: &str, script: &str) {
    let _ = run_script(program, &["-force", "-batch", "-"], script);
}

/// Whether a chain exists and has a rule. `table` includes its family: `ip`, `ip6`, `bridge` or `inet`. It starts no program.
pub fn has_chain(table: &str, chain: &str) -> bool {
    Netlink::netfilter().is_ok_and(|socket| has_chain_through(&socket, table, chain))
}

/// The same in the namespace of a socket.
pub fn has_chain_through(socket: &Netlink, table: &str, chain: &str) -> bool {
    let Some((family, table)) = table.split_once(' ') else { return false };
    let family = match family {
        "ip" => libc::NFPROTO_IPV4,
        "ip6" => libc::NFPROTO_IPV6,
        "bridge" => libc::NFPROTO_BRIDGE,
        _ => libc::NFPROTO_INET,
    } as u8;
    let request =
        [vec![family, 0, 0, 0], text_attribute(RULE_TABLE, table), text_attribute(RULE_CHAIN, chain)].concat();
    socket.dump(GET_RULES, &request, |_| Some(())).is_ok_and(|rules| !rules.is_empty())
}

/// Whether the kernel has loaded `br_netfilter`.
pub fn has_bridge_filter() -> bool {
    Path::new("/proc/sys/net/bridge").exists()
}

pub fn addresses(link: &str) -> io::Result<BTreeSet<Ipv4Addr>> {
    let found = links::list()?.into_iter().find(|it| it.ifname == link).context(format!("the link {link} is gone"))?;
    let addresses = found.addresses.into_iter().filter_map(|address| match address {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    });
    Ok(addresses.collect())
}

/// The hosts that a VXLAN device floods to.
pub fn peers(vxlan: &str) -> io::Result<BTreeSet<IpAddr>> {
    #[derive(Deserialize)]
    struct Entry {
        mac: String,
        dst: Option<IpAddr>,
    }
    let entries: Vec<Entry> = query("bridge", &["-json", "fdb", "show", "dev", vxlan])?;
    Ok(entries.into_iter().filter(|entry| entry.mac == FLOOD_MAC).filter_map(|entry| entry.dst).collect())
}

fn query<T: DeserializeOwned>(program: &str, args: &[&str]) -> io::Result<T> {
    serde_json::from_slice(run(program, args, "")?.as_bytes())
        .context(format!("cannot read the output of `{program} {}`", args.join(" ")))
}

fn run_script(program: &str, args: &[&str], script: &str) -> io::Result<()> {
    if script.is_empty() { Ok(()) } else { run(program, args, script).map(drop) }
}

const NSFS_MAGIC: rustix::fs::FsWord = 0x6e73_6673;
/// `NFT_MSG_GETRULE` of the subsystem nftables, and its attributes, from `nf_tables.h`.
const GET_RULES: u16 = 0xa07;
const RULE_TABLE: u16 = 1;
const RULE_CHAIN: u16 = 2;
