//! Placement constraints such as `node.labels.disk==ssd`, and the keys that spread preferences name.
//!
//! Values compare ignoring case. A label that a node lacks has the empty value, so `==` fails and `!=` holds.

pub mod platforms;

use std::borrow::Cow;
use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;

pub use self::platforms::has_platform;
use skep_base::types::api::OLDEST_LEVEL;
use skep_base::types::object::{Node, TaskSpec};

/// One condition on a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Constraint {
    key: Key,
    is_equality: bool,
    value: String,
}

/// A property of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Key {
    Id,
    Hostname,
    Ip,
    Role,
    Os,
    Architecture,
    NodeLabel(String),
    EngineLabel(String),
}

impl Constraint {
    pub fn parse(text: &str) -> Result<Self, String> {
        let operators = [(text.find("=="), true), (text.find("!="), false)];
        let first = operators.into_iter().filter_map(|(at, is_equality)| Some((at?, is_equality))).min();
        let (at, is_equality) = first.ok_or("it needs the operator == or !=")?;
        let key = Key::parse(&text[..at])?;
        let value = text[at + 2..].trim();
        if value.is_empty()
            || value.starts_with('=')
            || value.contains(|c: char| c.is_control() || c == '"' || c == '\'')
        {
            return Err("it needs a value after the operator, without quotes".to_owned());
        }
        match key {
            Key::Ip if network(value).is_none() => Err(format!("{value} is no IP address or network")),
            Key::Role if !["manager", "worker"].iter().any(|role| role.eq_ignore_ascii_case(value)) => {
                Err("a role is manager or worker".to_owned())
            }
            key => Ok(Self { key, is_equality, value: value.to_owned() }),
        }
    }

    /// The constraints of a spec. Control has refused any that do not parse.
    pub fn of(spec: &TaskSpec) -> Vec<Self> {
        let texts = spec.placement.iter().flat_map(|placement| &placement.constraints);
        texts.filter_map(|text| Self::parse(text).ok()).collect()
    }

    /// Returns whether no node could ever meet both constraints. Two networks may overlap, so addresses do not count.
    pub fn contradicts(&self, other: &Self) -> bool {
        if self.key != other.key || matches!(self.key, Key::Ip | Key::Architecture) {
            return false;
        }
        let is_same_value = self.value.eq_ignore_ascii_case(&other.value);
        match (self.is_equality, other.is_equality) {
            (true, true) => !is_same_value,
            (false, false) => false,
            (true, false) | (false, true) => is_same_value,
        }
    }

    pub fn holds(&self, node: &Node) -> bool {
        let actual = self.key.value(node);
        let is_equal = match self.key {
            Key::Ip => {
                network(&self.value).zip(actual.parse::<IpAddr>().ok()).is_some_and(|(net, ip)| net.contains(&ip))
            }
            Key::Architecture => architecture(&actual).eq_ignore_ascii_case(architecture(&self.value)),
            _ => actual.eq_ignore_ascii_case(&self.value),
        };
        is_equal == self.is_equality
    }
}

impl fmt::Display for Constraint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}{}", self.key, if self.is_equality { "==" } else { "!=" }, self.value)
    }
}

impl Key {
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let label = |prefix: &str| {
            let (head, name) = text.split_at_checked(prefix.len())?;
            let is_name = !name.is_empty() && !name.contains(|c: char| c.is_control() || c.is_whitespace());
            (head.eq_ignore_ascii_case(prefix) && is_name).then(|| name.to_owned())
        };
        let fixed = [Self::Id, Self::Hostname, Self::Ip, Self::Role, Self::Os, Self::Architecture];
        let found = fixed.into_iter().find(|key| key.to_string().eq_ignore_ascii_case(text));
        found
            .or_else(|| label("node.labels.").map(Self::NodeLabel))
            .or_else(|| label("engine.labels.").map(Self::EngineLabel))
            .ok_or_else(|| format!("the key {text:.80} is unknown"))
    }

    /// The key of a spread preference. As in Swarm, only a label counts.
    pub fn of_preference(text: &str) -> Option<Self> {
        Self::parse(text).ok().filter(|key| matches!(key, Self::NodeLabel(_) | Self::EngineLabel(_)))
    }

    pub fn value<'a>(&self, node: &'a Node) -> Cow<'a, str> {
        Cow::Borrowed(match self {
            Self::Id => return Cow::Owned(node.id.to_string()),
            Self::Hostname => &node.description.hostname,
            Self::Ip => host(node),
            Self::Role => node.role.name(),
            Self::Os => &node.description.os,
            Self::Architecture => &node.description.architecture,
            Self::NodeLabel(name) => node.spec.annotations.labels.get(name).map_or("", String::as_str),
            Self::EngineLabel(name) => node.description.engine_labels.get(name).map_or("", String::as_str),
        })
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Id => "node.id",
            Self::Hostname => "node.hostname",
            Self::Ip => "node.ip",
            Self::Role => "node.role",
            Self::Os => "node.platform.os",
            Self::Architecture => "node.platform.arch",
            Self::NodeLabel(name) => return write!(f, "node.labels.{name}"),
            Self::EngineLabel(name) => return write!(f, "engine.labels.{name}"),
        })
    }
}

/// The keys, for hints.
pub const KEYS: &str = "node.id, node.hostname, node.ip, node.role, node.platform.os, node.platform.arch, node.labels.NAME, engine.labels.NAME";

/// The IP address or host name at which others reach a node, without port and brackets.
pub fn host(node: &Node) -> &str {
    host_of(&node.status.addr)
}

/// Whether the node has described itself since it joined.
pub fn is_described(node: &Node) -> bool {
    node.description.feature_level().is_some()
}

/// Whether the node has this feature level. Every node that runs has [`OLDEST_LEVEL`], whatever its stored description says.
pub fn has_level(node: &Node, level: u32) -> bool {
    level <= OLDEST_LEVEL || node.description.feature_level() >= Some(level)
}

/// The host of `HOST`, `HOST:PORT` or `[HOST]:PORT`.
pub fn host_of(addr: &str) -> &str {
    match addr.strip_prefix('[') {
        Some(bracketed) => bracketed.split(']').next().unwrap_or(bracketed),
        None => addr.split_once(':').filter(|(_, port)| !port.contains(':')).map_or(addr, |(host, _)| host),
    }
}

/// Images and `uname -m` name the same processors differently.
pub fn architecture(name: &str) -> &str {
    match name {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "armv6l" | "armv7l" => "arm",
        other => other,
    }
}

fn network(text: &str) -> Option<IpNet> {
    text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::{NodeId, Role};

    fn check(text: &str) -> Result<bool, String> {
        let mut node = Node::new(NodeId(1), Role::Worker);
        node.description.hostname = "w1".to_owned();
        node.description.architecture = "x86_64".to_owned();
        node.status.addr = "10.1.2.3:4242".to_owned();
        node.spec.annotations.labels.insert("Disk".to_owned(), "SSD".to_owned());
        Constraint::parse(text).map(|constraint| constraint.holds(&node))
    }

    #[test]
    fn constraints_hold_as_in_swarm() {
        for (text, expected) in [
            ("node.labels.Disk == ssd", true),
            ("node.labels.disk==ssd", false),
            ("node.labels.none!=x", true),
            ("Node.Role==Worker", true),
            ("node.hostname!=W1", false),
            ("node.ip==10.1.0.0/16", true),
            ("node.ip==10.1.2.4", false),
            ("node.platform.arch==amd64", true),
            ("node.id==0000000000000000000000001", true),
        ] {
            assert_eq!(check(text), Ok(expected), "{text}");
        }
    }

    #[test]
    fn a_constraint_that_could_never_hold_is_an_error() {
        for text in
            ["node.label.a==b", "node.role=worker", "node.role==leader", "node.ip==x", "node.labels.==a", "node.id=="]
        {
            assert!(check(text).is_err(), "{text}");
        }
    }
}
