//! The facts that 0.3.0 keeps as entries of a description's `plugins`. [`NodeFacts`] says what each means.

use std::ops::RangeInclusive;

use ipnet::IpNet;

use crate::types::object::NodeDescription;
use crate::types::workload::addresses::AddressCheck;
use crate::types::workload::facts::{ExecutorState, NodeFacts};
use crate::types::workload::printable;
use crate::types::workload::tunnel::{Encryption, End, Fault, PATH_MTUS, Report, is_key};

/// Adds the facts that have entries to `others`.
pub fn read(description: &NodeDescription, others: NodeFacts) -> NodeFacts {
    let names = |kind| description.entries(kind).map(str::to_owned);
    let reasons = |kind| description.pairs(kind, ": ").map(|(subject, why)| (subject.to_owned(), why.to_owned()));
    let unavailable = reasons(EXECUTOR_UNAVAILABLE).map(|(name, why)| (name, Err(why)));
    let missing = names(DEVICE_MISSING).map(|path| (path, false));
    NodeFacts {
        feature_level: description.stated_level(),
        task_ports: description.task_ports(),
        daemon_ports: description.daemon_ports().map(|(port, flag)| (port, flag.to_owned())).collect(),
        link_addresses: description.link_addresses().collect(),
        executors: unavailable.chain(names(EXECUTOR).map(|name| (name, Ok(())))).collect(),
        container_engine_version: description.container_engine_version().map(str::to_owned),
        devices: missing.chain(names(DEVICE).map(|path| (path, true))).collect(),
        tunnel: description.tunnel_report(),
        port_errors: reasons(PORT_UNAVAILABLE).collect(),
        address_check: description.address_check(),
        ..others
    }
}

/// Replaces the entries, in the order of 0.3.0. Long lists and texts are cut.
pub fn write(description: &mut NodeDescription, facts: &NodeFacts) {
    description.plugins.retain(|(kind, _)| !KINDS.contains(&kind.as_str()));
    let mut add = |kind: &str, value: String| description.plugins.push((kind.to_owned(), value));
    let reason = |subject: &str, why: &str| format!("{subject}: {}", printable(why, MAX_REASON_CHARS));
    if let Some(level) = &facts.feature_level {
        add(FEATURE_LEVEL, level.to_string());
    }
    if let Some(ports) = &facts.task_ports {
        add(TASK_PORTS, format!("{}-{}", ports.start(), ports.end()));
    }
    for (port, flag) in &facts.daemon_ports {
        add(DAEMON_PORT, format!("{port}: {flag}"));
    }
    for address in facts.link_addresses.iter().take(MAX_LINK_ADDRESSES) {
        add(LINK_ADDRESS, address.to_string());
    }
    for (name, readiness) in &facts.executors {
        match readiness {
            _ if facts.is_shutting_down => add(EXECUTOR_UNAVAILABLE, reason(name, SHUTTING_DOWN)),
            Ok(()) => add(EXECUTOR, name.clone()),
            Err(why) => add(EXECUTOR_UNAVAILABLE, reason(name, why)),
        }
    }
    if let Some(version) = &facts.container_engine_version {
        add(ENGINE_VERSION, version.chars().filter(char::is_ascii_graphic).collect());
    }
    for (path, is_there) in &facts.devices {
        add(if *is_there { DEVICE } else { DEVICE_MISSING }, path.clone());
    }
    let Report { end, error, follows, faults } = &facts.tunnel;
    if let Some(end) = end {
        add(TUNNEL_END, format!("{} {} {}", end.public_key, end.port, end.link_mtu));
    }
    if let Some(error) = error {
        add(TUNNEL_ERROR, printable(error, MAX_REASON_CHARS));
    }
    if let Some((mode, generation)) = follows {
        add(TUNNEL_FOLLOWS, format!("{} {generation}", mode.name()));
    }
    for (node, fault) in faults.iter().take(MAX_FAULTS) {
        add(TUNNEL_FAULT, format!("{node} {}", fault.name()));
    }
    for (port, why) in facts.port_errors.iter().take(MAX_PORT_ERRORS) {
        add(PORT_UNAVAILABLE, reason(port, why));
    }
    match &facts.address_check {
        AddressCheck::Trusted => {}
        AddressCheck::Unconfirmed => add(ADDRESS_UNCONFIRMED, "true".to_owned()),
        AddressCheck::Refused(stated) => add(ADDRESS_REFUSED, stated.clone()),
    }
}

pub fn has_ready_executor(description: &NodeDescription) -> bool {
    description.entries(EXECUTOR).next().is_some()
}

pub fn says_shutting_down(description: &NodeDescription) -> bool {
    description.entries(EXECUTOR_UNAVAILABLE).any(|entry| entry.ends_with(SHUTTING_DOWN))
}

/// Single facts. Those that the scheduler asks for allocate nothing.
impl NodeDescription {
    /// `None` if the node has not described itself.
    #[doc(hidden)]
    pub fn feature_level(&self) -> Option<u32> {
        self.stated_level().or_else(|| (!self.engine_version.is_empty()).then_some(UNSTATED_LEVEL))
    }

    #[doc(hidden)]
    pub fn task_ports(&self) -> Option<RangeInclusive<u16>> {
        let (first, last) = self.pairs(TASK_PORTS, "-").next()?;
        Some(first.parse().ok()?..=last.parse().ok()?)
    }

    #[doc(hidden)]
    pub fn daemon_ports(&self) -> impl Iterator<Item = (u16, &str)> {
        self.pairs(DAEMON_PORT, ": ").filter_map(|(port, flag)| Some((port.parse().ok()?, flag)))
    }

    /// A node below feature level 4 states none.
    #[doc(hidden)]
    pub fn link_addresses(&self) -> impl Iterator<Item = IpNet> {
        self.entries(LINK_ADDRESS).filter_map(|address| address.parse().ok())
    }

    #[doc(hidden)]
    pub fn executor(&self, name: &str) -> ExecutorState<'_> {
        if self.entries(EXECUTOR).any(|ready| ready == name) {
            return ExecutorState::Ready;
        }
        self.reason(EXECUTOR_UNAVAILABLE, name).map_or(ExecutorState::Missing, ExecutorState::Unavailable)
    }

    #[doc(hidden)]
    pub fn container_engine_version(&self) -> Option<&str> {
        self.entries(ENGINE_VERSION).next()
    }

    /// `None` until the node has looked.
    #[doc(hidden)]
    pub fn has_device(&self, path: &str) -> Option<bool> {
        let is_listed = |kind| self.entries(kind).any(|listed| listed == path);
        is_listed(DEVICE).then_some(true).or(is_listed(DEVICE_MISSING).then_some(false))
    }

    pub(crate) fn has_tunnel_end(&self) -> bool {
        self.entries(TUNNEL_END).next().is_some()
    }

    /// `None` also for an end that is malformed. Its key becomes an argument of `wg` on other nodes.
    #[doc(hidden)]
    pub fn tunnel_end(&self) -> Option<End> {
        let mut words = self.entries(TUNNEL_END).next()?.split(' ');
        let public_key = words.next().filter(|key| is_key(key))?.to_owned();
        let port = words.next()?.parse().ok().filter(|port| *port > 0)?;
        let link_mtu = words.next()?.parse::<u32>().ok()?.clamp(*PATH_MTUS.start(), *PATH_MTUS.end());
        Some(End { public_key, port, link_mtu })
    }

    #[doc(hidden)]
    pub fn tunnel_error(&self) -> Option<&str> {
        self.entries(TUNNEL_ERROR).next()
    }

    #[doc(hidden)]
    pub fn tunnel_report(&self) -> Report {
        let pairs = |kind| self.pairs(kind, " ");
        let fault = |name: &str| Fault::ALL.into_iter().find(|fault| fault.name() == name);
        Report {
            end: self.tunnel_end(),
            error: self.tunnel_error().map(str::to_owned),
            follows: pairs(TUNNEL_FOLLOWS).find_map(|(mode, number)| Encryption::parse(mode).zip(number.parse().ok())),
            faults: pairs(TUNNEL_FAULT).filter_map(|(node, name)| node.parse().ok().zip(fault(name))).collect(),
        }
    }

    #[doc(hidden)]
    pub fn has_port_error(&self) -> bool {
        self.entries(PORT_UNAVAILABLE).next().is_some()
    }

    #[doc(hidden)]
    pub fn port_error(&self, port: &str) -> Option<&str> {
        self.reason(PORT_UNAVAILABLE, port)
    }

    #[doc(hidden)]
    pub fn address_check(&self) -> AddressCheck {
        let unconfirmed = self.entries(ADDRESS_UNCONFIRMED).next().map(|_| AddressCheck::Unconfirmed);
        let refused = || self.entries(ADDRESS_REFUSED).next().map(|stated| AddressCheck::Refused(stated.to_owned()));
        unconfirmed.or_else(refused).unwrap_or_default()
    }

    fn stated_level(&self) -> Option<u32> {
        self.entries(FEATURE_LEVEL).find_map(|level| level.parse().ok())
    }

    fn pairs(&self, kind: &'static str, separator: &'static str) -> impl Iterator<Item = (&str, &str)> {
        self.entries(kind).filter_map(move |entry| entry.split_once(separator))
    }

    fn reason(&self, kind: &'static str, subject: &str) -> Option<&str> {
        self.entries(kind).find_map(|entry| entry.strip_prefix(subject)?.strip_prefix(": "))
    }
}

const FEATURE_LEVEL: &str = "FeatureLevel";
const TASK_PORTS: &str = "TaskPorts";
const DAEMON_PORT: &str = "DaemonPort";
const LINK_ADDRESS: &str = "LinkAddress";
const EXECUTOR: &str = "Executor";
const EXECUTOR_UNAVAILABLE: &str = "ExecutorUnavailable";
const ENGINE_VERSION: &str = "EngineVersion";
const DEVICE: &str = "Device";
const DEVICE_MISSING: &str = "DeviceMissing";
const TUNNEL_END: &str = "TunnelEnd";
const TUNNEL_ERROR: &str = "TunnelError";
const TUNNEL_FOLLOWS: &str = "TunnelFollows";
const TUNNEL_FAULT: &str = "TunnelFault";
const PORT_UNAVAILABLE: &str = "PortUnavailable";
const ADDRESS_UNCONFIRMED: &str = "AddressUnconfirmed";
const ADDRESS_REFUSED: &str = "AddressRefused";
const KINDS: [&str; 16] = [
    FEATURE_LEVEL,
    TASK_PORTS,
    DAEMON_PORT,
    LINK_ADDRESS,
    EXECUTOR,
    EXECUTOR_UNAVAILABLE,
    ENGINE_VERSION,
    DEVICE,
    DEVICE_MISSING,
    TUNNEL_END,
    TUNNEL_ERROR,
    TUNNEL_FOLLOWS,
    TUNNEL_FAULT,
    PORT_UNAVAILABLE,
    ADDRESS_UNCONFIRMED,
    ADDRESS_REFUSED,
];

/// Why the executors of a node that shuts down are unavailable. In this form, managers of every release give it no tasks.
const SHUTTING_DOWN: &str = "the node is shutting down";
/// The level of the releases that do not state theirs.
const UNSTATED_LEVEL: u32 = 2;

// A description has at most 16 KiB.
const MAX_LINK_ADDRESSES: usize = 96;
const MAX_FAULTS: usize = 16;
const MAX_PORT_ERRORS: usize = 16;
const MAX_REASON_CHARS: usize = 200;
