//! Users are people and CI jobs that reach the managers over the network. Each user has a key and a role.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::record::Record;
use super::workload::https::route::syntax::Inherited;
use super::{Code, ObjectId, Status, Timestamp, preview};

pub const MAX_NAME_BYTES: usize = 32;

/// The role decides what a user may do. New variants go at the end, because the encoding stores their position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum UserRole {
    Viewer,
    Deployer,
    Admin,
}

impl UserRole {
    pub const ALL: [Self; 3] = [Self::Viewer, Self::Deployer, Self::Admin];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Deployer => "deployer",
            Self::Admin => "admin",
        }
    }
}

impl fmt::Display for UserRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The stored record of a user. It contains no secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    pub name: String,
    /// A user who is removed and added again under the same name gets a new id.
    pub id: ObjectId,
    pub role: UserRole,
    /// The stacks that a deployer may change. It is empty for the other roles.
    pub stacks: BTreeSet<String>,
    /// The patterns through which a deployer may create previews, such as `shop-pr-*`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub stack_patterns: BTreeSet<String>,
    /// The hosts on which a deployer may have routes. Each is a host, or a pattern such as `*.preview.example.com`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub hosts: BTreeSet<String>,
    /// The digest of the user's newest public key.
    pub key: String,
    /// The time at which the newest key stops working.
    pub expires: Timestamp,
    /// The number of times that the key has been replaced.
    pub generation: u32,
    /// The key from before the last renewal, if it was given time to overlap with the new one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former: Option<FormerKey>,
    /// The lifetime of the newest key, which a renewal uses again. A user that 0.4.0 has stored has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// The text of the [`Inherited`] options of each entry in `hosts` that has any. Such an entry is only for previews.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub host_options: BTreeMap<String, String>,
}

/// A user's role, stacks and hosts, which together say what the user may do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rights {
    pub role: UserRole,
    /// The names of stacks, and the patterns.
    pub stacks: BTreeSet<String>,
    /// The grants of hosts, each with its options.
    pub hosts: BTreeSet<String>,
}

impl Rights {
    /// Returns whether these rights allow everything that `other` allows.
    pub fn includes(&self, other: &Self) -> bool {
        let has_all = self.stacks.is_superset(&other.stacks) && self.hosts.is_superset(&other.hosts);
        self.role == UserRole::Admin || (self.role == other.role && has_all)
    }
}

impl fmt::Display for Rights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.role)?;
        for (place, stack) in self.stacks.iter().enumerate() {
            let separator = if place == 0 { " of " } else { ", " };
            write!(f, "{separator}{}", stack.escape_debug())?;
        }
        for (place, host) in self.hosts.iter().enumerate() {
            let separator = if place == 0 { " on " } else { ", " };
            write!(f, "{separator}{}", host.escape_debug())?;
        }
        Ok(())
    }
}

/// A replaced key. It keeps working for a while, so that its holder has time to install the new one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerKey {
    pub key: String,
    pub expires: Timestamp,
}

impl Record for User {
    const KIND: &'static str = " skep.user";

    fn key(&self) -> String {
        self.name.clone()
    }
}

/// The root certificates that the swarm has had.
/// A user's client follows this chain from an old root to the present one.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Successions {
    /// Each root in PEM, cross-signed by the root before it. The oldest comes first.
    pub certificates: Vec<String>,
}

impl Successions {
    pub const KEY: &'static str = "swarm";
}

impl Record for Successions {
    const KIND: &'static str = " skep.successions";

    fn key(&self) -> String {
        Self::KEY.to_owned()
    }
}

impl User {
    /// Returns a reference to the user as the holder of the newest key.
    pub fn reference(&self) -> UserRef {
        let mut name = [0; MAX_NAME_BYTES];
        for (to, byte) in name.iter_mut().zip(self.name.bytes()) {
            *to = byte;
        }
        UserRef { id: self.id, role: self.role, generation: self.generation, name }
    }

    pub fn rights(&self) -> Rights {
        let stacks = self.stacks.union(&self.stack_patterns).cloned().collect();
        let with_options = |host: &String| match self.host_options.get(host) {
            Some(options) => format!("{host},{options}"),
            None => host.clone(),
        };
        Rights { role: self.role, stacks, hosts: self.hosts.iter().map(with_options).collect() }
    }

    /// Returns the options that the user's previews have on this host. Grants with different options never overlap.
    pub fn options_for(&self, host: &str) -> Option<Inherited> {
        let (_, text) = self.host_options.iter().find(|(pattern, _)| preview::matches_host(pattern, host))?;
        Inherited::parse(text).ok()
    }

    /// Returns whether the user may create previews, or has a grant of hosts.
    pub fn has_patterns_or_hosts(&self) -> bool {
        !self.stack_patterns.is_empty() || !self.hosts.is_empty()
    }

    /// Returns the pattern through which the user would create this stack, which is the longest that matches.
    /// A stack that the user has by its name needs no pattern.
    pub fn pattern_for(&self, stack: &str) -> Option<&str> {
        if self.stacks.contains(stack) {
            return None;
        }
        let matching = self.stack_patterns.iter().filter(|pattern| preview::matches_stack(pattern, stack));
        matching.max_by_key(|pattern| pattern.len()).map(String::as_str)
    }

    /// Returns when the key of this generation stops working, or `None` if the record no longer has that key.
    pub fn end_of(&self, generation: u32) -> Option<Timestamp> {
        match self.generation.checked_sub(generation)? {
            0 => Some(self.expires),
            1 => Some(self.former.as_ref()?.expires),
            _ => None,
        }
    }

    #[cfg(any(test, feature = "testing"))]
    pub fn for_test(name: &str, role: UserRole, stacks: &[&str]) -> Self {
        Self {
            name: name.to_owned(),
            id: super::record::id(Self::KIND, name),
            role,
            stacks: stacks.iter().map(|stack| (*stack).to_owned()).collect(),
            stack_patterns: BTreeSet::new(),
            hosts: BTreeSet::new(),
            key: "0".repeat(50),
            expires: Timestamp(4_000_000_000_000),
            generation: 0,
            former: None,
            ttl_ms: None,
            host_options: BTreeMap::new(),
        }
    }
}

/// Identifies a user who has proved to hold one of its keys.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct UserRef {
    pub id: ObjectId,
    /// The role that the store had for the user when the request arrived.
    pub role: UserRole,
    /// The [`User::generation`] of the key.
    pub generation: u32,
    /// The user's name, padded with zero bytes.
    name: [u8; MAX_NAME_BYTES],
}

impl UserRef {
    /// Returns the user's name. It is empty if a peer has sent an invalid name, because the name is written to the log.
    pub fn name(&self) -> &str {
        let name = str::from_utf8(&self.name).unwrap_or_default().trim_end_matches('\0');
        if is_name(name) { name } else { "" }
    }

    /// Returns the error that closes a connection after the user's rights have changed. A client then connects again.
    pub fn rights_changed(&self) -> Status {
        Status::new(Code::Unavailable, format!("the rights of user {} have changed", self.name()))
            .with_hint("run the command again")
    }
}

impl fmt::Debug for UserRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} ({}, key {})", self.role, self.name(), self.id, self.generation)
    }
}

/// Describes the names that [`is_name`] accepts, for error messages.
pub const NAME_RULE: &str =
    "a user's name has at most 32 letters, digits and `._@-`, and begins with a letter or a digit";

pub fn is_name(name: &str) -> bool {
    name.len() <= MAX_NAME_BYTES
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._@-".contains(c))
}

/// Describes the names that [`is_stack`] accepts, for error messages.
pub const STACK_RULE: &str = "a stack's name has letters, digits, - and _, and begins with a letter or a digit";

pub fn is_stack(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
}
