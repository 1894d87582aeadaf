//! What a swarm adds to the specs of new services, whichever client writes them. `manager::defaults` adds it.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::types::record::Record;

/// A swarm has at most one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceDefaults {
    /// Whether tasks stay with their local volumes without a label that asks for it.
    pub pin_volumes: bool,
}

impl Default for ServiceDefaults {
    fn default() -> Self {
        Self { pin_volumes: true }
    }
}

impl Record for ServiceDefaults {
    const KIND: &'static str = " skep.service-defaults";

    fn key(&self) -> String {
        Self::KEY.to_owned()
    }
}

impl ServiceDefaults {
    pub const KEY: &'static str = "default";
}

/// The uids that a swarm gives to processes. Each is also the number of that user's group.
///
/// `useradd` counts up from 1000, and Debian and systemd assign numbers from 60000 on. A user namespace of the usual size
/// has the whole range.
pub const PROCESS_UIDS: RangeInclusive<u32> = 55_000..=59_999;

/// The value of the label `skep.process-user`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessUser {
    /// The spec asks for a user. The manager never stores this value.
    Own,
    /// The manager has given the service this uid, which is one of [`PROCESS_UIDS`].
    Uid(u32),
}

impl ProcessUser {
    pub const OWN: &'static str = "own";

    pub fn parse(text: &str) -> Result<Self, String> {
        match text.parse() {
            Ok(uid) if PROCESS_UIDS.contains(&uid) => Ok(Self::Uid(uid)),
            _ if text == Self::OWN => Ok(Self::Own),
            _ => Err("it must be own; the setting `user` chooses a certain user".to_owned()),
        }
    }

    pub const fn uid(self) -> Option<u32> {
        match self {
            Self::Own => None,
            Self::Uid(uid) => Some(uid),
        }
    }
}

/// The record that keeps one of [`PROCESS_UIDS`] for its holder. It outlives the holder's services, as their volumes do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GivenUid {
    pub uid: u32,
    pub holder: UidHolder,
    /// Whether a process of the holder has ever had a volume, which may still have files of this user.
    pub has_had_volumes: bool,
}

/// Whose processes share a user.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UidHolder {
    Stack(String),
    /// A service that belongs to no stack.
    Service(String),
}

impl Record for GivenUid {
    const KIND: &'static str = " skep.given-uid";

    fn key(&self) -> String {
        self.uid.to_string()
    }
}
