//! Checks of the kernel's tables, which drop packets without an error for the program when they are full, and of its version.

use super::{Facts, Found, ok, warn};
use crate::doctor::kernel::Table;
use crate::doctor::reboot::RebootNeed;
use skep_worker::network::kernel::Lack;

/// Warns at half of the limit, where by default the kernel begins to drop entries that are still in use.
pub(super) fn neighbours(facts: &Facts) -> Vec<Found> {
    let Some(Table { entries, limit }) = facts.kernel.neighbours else { return Vec::new() };
    let nodes = facts.addresses.nodes.len() as u64;
    let expected = nodes + facts.kernel.neighbours_of_containers.max(nodes * ENTRIES_PER_NODE);
    let needed = expected.max(entries);
    let text = format!("the kernel's neighbour table has {entries} of at most {limit} entries");
    let trouble = if facts.kernel.has_refused_neighbours && limit < LEAST_ADVISED {
        ", and has overflowed since the boot".to_owned()
    } else if 2 * entries >= limit {
        String::new()
    } else if 2 * expected >= limit {
        format!(", and this node needs about {expected} for the other nodes and its overlays")
    } else {
        return ok(text);
    };
    let advised = (4 * needed).next_power_of_two().max(LEAST_ADVISED);
    let settings = [("thresh2", advised / 2), ("thresh3", advised)];
    warn(
        format!("{text}{trouble}; a full table drops packets"),
        raise(&settings.map(|(name, value)| format!("net.ipv4.neigh.default.gc_{name}={value}")).join(" ")),
    )
}

pub(super) fn connections(facts: &Facts) -> Vec<Found> {
    let Some(Table { entries, limit }) = facts.kernel.connections else { return Vec::new() };
    let text = format!("the kernel tracks {entries} of at most {limit} connections");
    if 4 * entries < 3 * limit {
        return ok(text);
    }
    warn(
        format!("{text}; beyond that, it drops new ones"),
        raise(&format!("net.netfilter.nf_conntrack_max={}", 4 * limit)),
    )
}

pub(super) fn features(facts: &Facts) -> Vec<Found> {
    // A node works without an optional feature, and a daily warning about it could never be mended on WSL 2.
    let describe = |lack: &Lack| match lack.feature.is_optional() {
        true => ok(lack.to_string()),
        false => warn(lack.to_string(), lack.feature.remedy()),
    };
    facts.kernel.lacks.iter().flat_map(describe).collect()
}

pub(super) fn reboot(facts: &Facts) -> Vec<Found> {
    let why = match &facts.kernel.reboot {
        None => return Vec::new(),
        Some(RebootNeed::Kernel { running, installed }) => {
            format!("kernel {installed} is installed, and {running} runs")
        }
        Some(RebootNeed::Packages(names)) if names.is_empty() => "/run/reboot-required exists".to_owned(),
        Some(RebootNeed::Packages(names)) => format!("updates of {} wait for it", names.join(", ")),
    };
    warn(
        format!("the machine needs a reboot: {why}"),
        "`skep cluster reboot USER@HOST...` reboots machines one at a time",
    )
}

fn raise(settings: &str) -> String {
    format!("run `sysctl -w {settings}`, and keep the values in a file of /etc/sysctl.d")
}

/// What an overlay with two containers on every node takes on each of them, before there is one.
const ENTRIES_PER_NODE: u64 = 5;
const LEAST_ADVISED: u64 = 8192;
