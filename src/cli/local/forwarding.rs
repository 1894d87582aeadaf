//! Lets the machines reach whatever the host reaches, without making the host a router.
//!
//! Replies need forwarding on the host's own links. `ip_forward` stays as it is, and forwarding is turned on for single links and
//! for the default of new ones. NetworkManager gives a link that default whenever it connects it, as after each sleep
//! (`_dev_ipforwarding4_set` in its `nm-device.c`). A rule keeps those links from forwarding anything else.
//!
//! All clusters share these settings, and [`RECORD`] says which were changed. A reboot removes it with them.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::IpAddr;
use std::{fs, io};

use ipnet::Ipv4Net;

use skep_transport::links;
use skep_worker::linux::net::{nft, set_sysctls};
use skep_worker::network::overlay::{Chain, set, table};

/// Turns forwarding on where it is off, and loads the table `name` for the machines in `subnet`.
pub fn begin(name: &str, subnet: Ipv4Net) -> io::Result<()> {
    let mut record = Record::read();
    let host_setting = setting("ip_forward");
    let addressed = links::list()?.into_iter().filter(|link| link.addresses.iter().any(IpAddr::is_ipv4));
    let mut closed: Vec<String> =
        addressed.map(|link| link.ifname).filter(|link| link != "lo" && is_off(link)).collect();
    if is_off(DEFAULT) {
        if !record.has_changed_default() {
            record.open = all_links()?.into_iter().filter(|link| !is_off(link)).collect();
        }
        closed.push(DEFAULT.to_owned());
    }
    record.changed.extend(closed.iter().map(|link| (link.clone(), host_setting)));
    record.write()?;

    let masquerade = format!("ip saddr {subnet} ip daddr != {{ {subnet}, 224.0.0.0/4 }} masquerade");
    let chains = [
        Chain { name: "postrouting", hook: "nat hook postrouting priority 100", rules: vec![masquerade] },
        Chain { name: "forward", hook: "filter hook forward priority 0", rules: record.guard() },
    ];
    nft(&table(name, &chains))?;
    closed.iter().try_for_each(|link| set_forwarding(link, "1"))
}

/// Takes back the settings of all clusters.
pub fn end() -> io::Result<()> {
    let record = Record::read();
    let host_setting = setting("ip_forward");
    for (link, before) in &record.changed {
        // A program that has since turned on forwarding for the whole host relies on it, as Docker does.
        if host_setting > *before {
            continue;
        }
        set_forwarding(link, "0")?;
        if link == DEFAULT {
            for heir in all_links()?.difference(&record.open) {
                set_forwarding(heir, "0")?;
            }
        }
    }
    Record::default().write()
}

pub fn set_forwarding(link: &str, value: &str) -> io::Result<()> {
    set_sysctls(&[(&format!("ipv4/conf/{link}/forwarding"), value)])
}

#[derive(Debug, Default)]
struct Record {
    /// The links on which a cluster has turned on forwarding, each with the value that `ip_forward` had then.
    changed: BTreeSet<(String, u8)>,
    /// The links that forwarded before a cluster changed the default.
    open: BTreeSet<String>,
}

impl Record {
    fn read() -> Self {
        let mut record = Self::default();
        for line in fs::read_to_string(RECORD).unwrap_or_default().lines() {
            match line.split_once(' ') {
                Some((link, OPEN)) => record.open.extend([link.to_owned()]),
                Some((link, before)) => record.changed.extend([(link.to_owned(), before.parse().unwrap_or(0))]),
                None => {}
            }
        }
        record
    }

    fn write(&self) -> io::Result<()> {
        if self.changed.is_empty() {
            return if fs::exists(RECORD)? { fs::remove_file(RECORD) } else { Ok(()) };
        }
        let mut text = String::new();
        for (link, before) in &self.changed {
            let _ = writeln!(text, "{link} {before}");
        }
        for link in &self.open {
            let _ = writeln!(text, "{link} {OPEN}");
        }
        fs::write(RECORD, text)
    }

    fn has_changed_default(&self) -> bool {
        self.changed.iter().any(|(link, _)| link == DEFAULT)
    }

    /// Returns the rules under which a link that had no forwarding forwards only replies, and connections to the ports of a
    /// container engine that starts later.
    fn guard(&self) -> Vec<String> {
        let mut rules = vec!["ct state established,related accept".to_owned(), "ct status dnat accept".to_owned()];
        let changed: BTreeSet<&String> =
            self.changed.iter().map(|(link, _)| link).filter(|link| *link != DEFAULT).collect();
        rules.extend(from_links(changed, "drop"));
        if self.has_changed_default() {
            rules.extend(from_links(&self.open, "accept"));
            // Such a link of a later program leads to its containers or guests, and that program wants it to forward.
            rules.extend(["bridge", "veth"].map(|kind| format!("meta iifkind \"{kind}\" accept")));
            rules.push("drop".to_owned());
        }
        rules
    }
}

fn from_links<'a>(links: impl IntoIterator<Item = &'a String>, verdict: &str) -> Option<String> {
    // `nft` has no way to write such a name.
    let quoted: Vec<_> =
        links.into_iter().filter(|link| !link.contains('"')).map(|link| format!("\"{link}\"")).collect();
    (!quoted.is_empty()).then(|| format!("iifname {} {verdict}", set(&quoted)))
}

fn all_links() -> io::Result<BTreeSet<String>> {
    Ok(links::list()?.into_iter().map(|link| link.ifname).collect())
}

fn is_off(link: &str) -> bool {
    fs::read_to_string(format!("/proc/sys/net/ipv4/conf/{link}/forwarding")).is_ok_and(|value| value.trim() == "0")
}

fn setting(name: &str) -> u8 {
    let text = fs::read_to_string(format!("/proc/sys/net/ipv4/{name}")).unwrap_or_default();
    text.trim().parse().unwrap_or(0)
}

const RECORD: &str = "/run/skep-local.forwarding";
const OPEN: &str = "open";
/// The kernel keeps the settings of new links under this name.
const DEFAULT: &str = "default";
